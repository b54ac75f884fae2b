//! Who takes the leases of a cluster.

use tellwire::membership::{MemberStatus, Phase};
use tellwire::node::Context;
use tellwire::testkit::Leases;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::healing::start_with_backend;
use super::workload::Target;
use super::{Cluster, SECOND};

impl Cluster {
    pub(super) async fn serves(&self, node: usize) -> bool {
        Target::Singleton.try_ask(&self.node(node), SECOND).await.is_some()
    }
}

pub(super) fn set_away(connections: &[Leases], is_away: bool) {
    for connection in connections {
        connection.set_away(is_away);
    }
}

#[tokio::test(start_paused = true)]
async fn restarted_members_without_the_backend_yield_to_a_member_that_was_lost_before() {
    let (cluster, connections) = start_with_backend(4).await;
    cluster.network.isolate(3).unwrap();
    cluster.wait_until_active(0..3).await;
    sleep(15 * SECOND).await;
    for node in 0..3 {
        cluster.node(node).shutdown(30 * SECOND).await;
        cluster.restart(node).await;
        cluster.node(node).cluster().when_up().await.unwrap();
        sleep(5 * SECOND).await;
    }
    set_away(&connections[..3], true);
    sleep(40 * SECOND).await;
    assert!(cluster.serves(3).await && !cluster.serves(0).await);
}

#[tokio::test(start_paused = true)]
async fn young_members_grant_leases_while_the_oldest_lack_the_backend() {
    let (cluster, connections) = start_with_backend(6).await;
    let mut by_age = Vec::from_iter(0..6);
    by_age.sort_by_key(|node| cluster.node(*node).cluster().self_member().unwrap().up_number());
    cluster.network.crash(by_age[5]).await.unwrap();
    sleep(6 * SECOND).await;
    let before = Target::Singleton.ask(&cluster.node(by_age[3])).await;
    for node in &by_age[..3] {
        connections[*node].set_away(true);
    }
    sleep(15 * SECOND).await;
    for _ in 0..30 {
        sleep(SECOND).await;
        let answer = Target::Singleton.try_ask(&cluster.node(by_age[3]), SECOND / 10).await;
        assert_eq!(answer, Some(before));
    }
}

#[tokio::test(start_paused = true)]
async fn joiner_breaks_the_tie_for_a_member_without_the_backend() {
    let (cluster, connections) = start_with_backend(2).await;
    connections[1].set_away(true);
    cluster.network.crash(0).await.unwrap();
    cluster.restart(0).await;
    sleep(30 * SECOND).await;
    assert_eq!(cluster.node(0).cluster().self_member().unwrap().status(), MemberStatus::Up);
    assert!(cluster.serves(0).await);
}

#[tokio::test(start_paused = true)]
async fn node_that_reaches_only_part_of_a_cluster_without_the_backend_succeeds_it() {
    let (cluster, connections) = start_with_backend(3).await;
    cluster.network.cut(1, 2).unwrap();
    set_away(&connections[..2], true);
    sleep(70 * SECOND).await;
    assert!(cluster.serves(2).await && !cluster.serves(1).await);
}

#[tokio::test(start_paused = true)]
async fn first_seed_that_reconnects_first_leaves_the_lease_to_the_members() {
    let (cluster, connections) = start_with_backend(3).await;
    cluster.network.isolate(0).unwrap();
    cluster.network.crash(0).await.unwrap();
    cluster.restart(0).await;
    sleep(15 * SECOND).await;
    let holder = connections[0].holder("cluster/Test");
    set_away(&connections, true);
    sleep(20 * SECOND).await;
    connections[0].set_away(false);
    sleep(5 * SECOND).await;
    set_away(&connections, false);
    sleep(10 * SECOND).await;
    assert_eq!(connections[0].holder("cluster/Test"), holder);
    assert_eq!(cluster.node(0).cluster().phase(), Phase::Joining);
    assert!(cluster.serves(1).await);
}

#[tokio::test(start_paused = true)]
async fn named_data_centre_heals_only_if_it_was_the_only_one() {
    for (first_centre, heals) in [("north", true), ("south", false)] {
        let backend = Leases::new();
        let cluster = Cluster::start_idle(3, move |number, node| {
            let centre = if number == 0 { first_centre } else { "north" };
            node.lease(backend.clone()).data_centre(centre)
        })
        .await;
        sleep(5 * SECOND).await;
        let explanation = cluster.node(1).cluster().explain().await.unwrap();
        assert_eq!(explanation.cannot_heal.is_none(), heals, "{explanation}");
        for node in 0..3 {
            cluster.network.crash(node).await.unwrap();
        }
        let node = cluster.network.restart(1).await.unwrap();
        sleep(30 * SECOND).await;
        assert_eq!(node.cluster().phase() == Phase::Member, heals);
    }
}

#[tokio::test(start_paused = true)]
async fn no_work_starts_before_the_first_roster_is_active() {
    let cluster = Cluster::start_idle(3, |_, node| node).await;
    sleep(5 * SECOND).await;
    let node = cluster.node(0);
    let (sender, mut started) = mpsc::unbounded_channel();
    let create = move |_| {
        sender.send(()).unwrap();
        async |_: u64, _: &mut Context| {}
    };
    node.singleton::<u64, _>("only", create).start().unwrap();
    started.recv().await.unwrap();
    assert!(cluster.status(0).await.is_active());
}

#[tokio::test(start_paused = true)]
async fn node_has_left_once_a_member_knows_that_it_is_exiting() {
    let cluster = Cluster::start(3).await;
    let leaver = cluster.node(2);
    let busy = async |(): (), _: &mut Context| sleep(8 * SECOND).await;
    leaver.spawn::<(), _>("/user/job", busy).unwrap();
    leaver.resolve("/user/job").unwrap().tell(&()).unwrap();
    let slowdown = async {
        sleep(7 * SECOND).await;
        assert_eq!(leaver.cluster().phase(), Phase::Exiting);
        cluster.network.isolate(2).unwrap();
    };
    let (report, ()) = tokio::join!(leaver.shutdown(12 * SECOND), slowdown);
    assert!(report.has_left, "{report}");
}

#[cfg(feature = "entities")]
#[tokio::test(start_paused = true)]
async fn send_waits_for_a_host_that_waits_for_the_first_roster() {
    let cluster = Cluster::start_idle(3, |_, node| node).await;
    sleep(5 * SECOND).await;
    let node = cluster.node(0);
    let ignore = async |(): &mut (), _: u64, _: &mut Context| {};
    node.entities_with("cart", (), ignore).start().unwrap();
    node.entity("cart", "ada").send(&1_u64).await.unwrap();
    assert!(cluster.status(0).await.is_active());
}
