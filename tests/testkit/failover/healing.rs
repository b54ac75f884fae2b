//! Clusters that serve again without an operator, after losing a majority or a part of one.

use tellwire::membership::{MemberStatus, Phase};
use tellwire::node::Context;
use tellwire::testkit::Leases;
use tokio::time::{Instant, sleep};

use super::workload::Target;
use super::{Cluster, SECOND};

/// Starts a cluster with a lease backend, and returns each node's connection to the backend.
pub(super) async fn start_with_backend(size: usize) -> (Cluster, Vec<Leases>) {
    let backend = Leases::new();
    let connections = Vec::from_iter((0..size).map(|_| backend.another_way()));
    let shared = connections.clone();
    let cluster = Cluster::start_with(size, move |number, node| node.lease(shared[number].clone()));
    (cluster.await, connections)
}

#[tokio::test(start_paused = true)]
async fn exiting_members_that_are_killed_cost_no_quorum() {
    let cluster = Cluster::start(5).await;
    let before = Target::Singleton.ask(&cluster.node(1)).await;
    for node in (2..5).map(|node| cluster.node(node)) {
        let busy = async |(): (), _: &mut Context| sleep(20 * SECOND).await;
        node.spawn::<(), _>("/user/job", busy).unwrap();
        node.resolve(node.path("/user/job").unwrap()).unwrap().tell(&()).unwrap();
        tokio::spawn(async move { node.shutdown(30 * SECOND).await });
    }
    sleep(10 * SECOND).await;
    for node in 2..5 {
        assert_eq!(
            cluster.node(node).cluster().self_member().unwrap().status(),
            MemberStatus::Exiting
        );
        cluster.network.crash(node).await.unwrap();
    }
    for _ in 0..40 {
        sleep(SECOND).await;
        assert_eq!(Target::Singleton.try_ask(&cluster.node(1), SECOND / 10).await, Some(before));
    }
}

#[tokio::test(start_paused = true)]
async fn restarts_in_quick_succession_rejoin_without_waiting_for_a_member_that_has_left() {
    for gap in [0, 300, 600, 900].map(std::time::Duration::from_millis) {
        let cluster = Cluster::start(3).await;
        cluster.node(0).shutdown(30 * SECOND).await;
        sleep(gap).await;
        let leaver = cluster.node(1);
        tokio::join!(cluster.restart(0), leaver.shutdown(30 * SECOND));
        let began = Instant::now();
        cluster.node(0).cluster().when_up().await.unwrap();
        assert!(began.elapsed() < 5 * SECOND, "{gap:?}: {:?}", began.elapsed());
    }
}

/// Guarantee: healing.
#[tokio::test(start_paused = true)]
async fn last_node_succeeds_its_cluster_with_higher_tokens() {
    let (cluster, _) = start_with_backend(3).await;
    cluster.network.clock(0).unwrap().step_ahead(3_600 * SECOND);
    // The next activations take their tokens from the clock that is ahead.
    cluster.network.crash(1).await.unwrap();
    sleep(5 * SECOND).await;
    cluster.restart(1).await;
    cluster.wait_until_active(0..3).await;
    sleep(10 * SECOND).await;
    cluster.ask_all(2).await;
    for node in 0..2 {
        cluster.network.crash(node).await.unwrap();
    }
    let began = Instant::now();
    cluster.wait_until_active([2]).await;
    assert!(cluster.ask_all(2).await.iter().all(|activation| activation.host == 2));
    assert!(began.elapsed() < 30 * SECOND, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn last_member_to_leave_releases_the_lease_of_the_cluster() {
    let (cluster, connections) = start_with_backend(3).await;
    for node in 0..3 {
        assert!(connections[0].holder("cluster/Test").is_some());
        cluster.node(node).shutdown(30 * SECOND).await;
    }
    assert_eq!(connections[0].holder("cluster/Test"), None);
    assert_eq!(connections[0].holder("roster/Test"), None);
}

#[tokio::test(start_paused = true)]
async fn members_that_leave_together_release_the_lease_of_the_cluster() {
    let (cluster, connections) = start_with_backend(3).await;
    let [first, second, third] = [0, 1, 2].map(|node| cluster.node(node));
    let deadline = 30 * SECOND;
    tokio::join!(first.shutdown(deadline), second.shutdown(deadline), third.shutdown(deadline));
    assert_eq!(connections[0].holder("cluster/Test"), None);
    assert_eq!(connections[0].holder("roster/Test"), None);
}

/// Guarantee: healing.
#[tokio::test(start_paused = true)]
async fn majority_without_the_backend_yields_to_a_minority_with_the_backend() {
    for regains_backend_first in [true, false] {
        let (cluster, connections) = start_with_backend(3).await;
        let set_away = |is_away| {
            for connection in &connections[..2] {
                connection.set_away(is_away);
            }
        };
        cluster.network.isolate(2).unwrap();
        set_away(true);
        sleep(40 * SECOND).await;
        // The record of polls shows that the majority's instance has stopped first, and for good.
        let successor = Target::Singleton.try_ask(&cluster.node(2), SECOND).await;
        assert_eq!(successor.unwrap().host, 2);
        set_away(!regains_backend_first);
        assert_eq!(Target::Singleton.try_ask(&cluster.node(0), 30 * SECOND).await, None);
        cluster.network.recover();
        cluster.wait_until_active(0..3).await;
        assert_eq!(Target::Singleton.try_ask(&cluster.node(0), 5 * SECOND).await, successor);
    }
}

#[tokio::test(start_paused = true)]
async fn member_without_the_backend_keeps_its_work_while_another_member_is_missing() {
    let (cluster, connections) = start_with_backend(4).await;
    let before = Target::Singleton.ask(&cluster.node(0)).await;
    connections[0].set_away(true);
    cluster.network.crash(3).await.unwrap();
    sleep(60 * SECOND).await;
    assert_eq!(Target::Singleton.try_ask(&cluster.node(1), SECOND).await, Some(before));
}

#[tokio::test(start_paused = true)]
async fn minority_does_not_take_the_lease_right_after_an_outage_of_the_backend() {
    let (cluster, connections) = start_with_backend(3).await;
    let before = Target::Singleton.ask(&cluster.node(0)).await;
    cluster.network.isolate(2).unwrap();
    for connection in &connections {
        connection.set_away(true);
    }
    sleep(60 * SECOND).await;
    for connection in connections.iter().rev() {
        connection.set_away(false);
        sleep(2 * SECOND).await;
    }
    sleep(30 * SECOND).await;
    assert_eq!(cluster.node(2).cluster().phase(), Phase::Joining);
    assert_eq!(Target::Singleton.try_ask(&cluster.node(0), SECOND).await, Some(before));
}

/// Guarantee: slow-members.
#[tokio::test(start_paused = true)]
async fn host_in_a_crash_loop_does_not_block_slow_takeovers() {
    let cluster = Cluster::start_idle(3, |_, node| node).await;
    let run_on = |host: usize| {
        let node = cluster.node(host);
        cluster.polls.singleton(host, &node).takes_over_slowly().start().unwrap();
        #[cfg(feature = "entities")]
        cluster.polls.entities(host, &node).takes_over_slowly().start().unwrap();
    };
    for host in 0..3 {
        run_on(host);
    }
    cluster.wait_until_active(0..3).await;
    sleep(10 * SECOND).await;
    cluster.ask_all(2).await;
    let crash_loop = async {
        loop {
            cluster.network.crash(0).await.unwrap();
            sleep(SECOND).await;
            cluster.network.restart(0).await.unwrap();
            run_on(0);
            sleep(4 * SECOND).await;
        }
    };
    let observe = async {
        sleep(8 * SECOND).await;
        let began = Instant::now();
        let first = cluster.ask_all(2).await;
        assert!(began.elapsed() < SECOND, "{:?}", began.elapsed());
        sleep(20 * SECOND).await;
        assert_eq!(cluster.ask_all(2).await, first);
    };
    tokio::select! { biased; () = crash_loop => {}, () = observe => {} }
}
