//! Failover after crashes and graceful shutdowns.

use tellwire::membership::{Member, MemberStatus};
use tellwire::node::NodeBuilder;
use tellwire::settings::Preset;
use tellwire::testkit::Leases;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::workload::Target;
use super::{Cluster, HOLD, LONG, SECOND};

/// Guarantee: failover-time.
#[tokio::test(start_paused = true)]
async fn work_of_a_crashed_node_resumes_within_a_second() {
    let cluster = Cluster::start(5).await;
    // Node 0 has the singleton and the coordinator, and is a relay.
    for crashed in [0, 1, 2] {
        let crash = async { cluster.network.crash(crashed).await.unwrap() };
        let time = cluster.time_failover((crashed, 4), crash).await;
        assert!(time < SECOND, "node {crashed}: {time:?}");
        sleep(10 * SECOND).await;
    }
}

#[cfg(feature = "entities")]
#[tokio::test(start_paused = true)]
async fn entities_of_an_ordinary_seat_resume_within_a_second() {
    let cluster = Cluster::start(5).await;
    let crash = async { cluster.network.crash(4).await.unwrap() };
    let time = cluster.time_failover((4, 3), crash).await;
    assert!(time < SECOND, "{time:?}");
}

#[tokio::test(start_paused = true)]
async fn singleton_with_a_fast_timer_moves_to_an_older_member() {
    let cluster = Cluster::start_idle(2, |_, node| node).await;
    cluster.polls.singleton(1, &cluster.node(1)).start().unwrap();
    assert_eq!(Target::Singleton.ask(&cluster.node(1)).await.host, 1);
    cluster.polls.singleton(0, &cluster.node(0)).start().unwrap();
    sleep(3 * SECOND).await;
    assert_eq!(Target::Singleton.ask(&cluster.node(1)).await.host, 0);
}

#[tokio::test(start_paused = true)]
async fn restart_at_the_same_address_does_not_delay_failover() {
    let cluster = Cluster::start(5).await;
    let time = cluster.time_failover((0, 4), cluster.restart(0)).await;
    assert!(time < SECOND, "{time:?}");
    cluster.wait_until_active(0..5).await;
}

/// Guarantee: entity-ask-once.
#[cfg(feature = "entities")]
#[tokio::test(start_paused = true)]
async fn ask_during_a_crash_is_handled_at_most_once_despite_a_restart() {
    use std::sync::{Arc, Mutex};

    use tellwire::node::Context;

    let cluster = Cluster::start(3).await;
    let handled = Arc::new(Mutex::new(Vec::new()));
    let host = |node: usize| {
        let handled = Arc::clone(&handled);
        let create = move |_| {
            let handled = Arc::clone(&handled);
            move |id: u64, cx: &mut Context| {
                handled.lock().unwrap().push(id);
                std::future::ready(cx.reply(&id))
            }
        };
        cluster.node(node).entities::<u64, _>("ids", create).shards(16).start().unwrap()
    };
    let _hosts = [0, 1, 2].map(host);
    sleep(10 * SECOND).await;

    cluster.network.crash(0).await.unwrap();
    let mut asks = JoinSet::new();
    // Some asks are sent after the link has ended, but before the next dial has failed.
    for id in 0..400_u64 {
        let entity = cluster.node(2).entity("ids", &(id % 20).to_string());
        asks.spawn(async move {
            sleep(SECOND / 1_000 * u32::try_from(id / 20).unwrap()).await;
            entity.ask::<u64, u64>(&id, 10 * SECOND).await
        });
    }
    sleep(2 * SECOND).await;
    cluster.restart(0).await;
    let _restarted = host(0);
    sleep(30 * SECOND).await;

    let mut handled = handled.lock().unwrap().clone();
    handled.sort_unstable();
    assert!(handled.windows(2).all(|pair| pair[0] != pair[1]), "{handled:?}");
    // Only the asks that were written to the link before its end may have failed.
    assert!((200..400).all(|id| handled.contains(&id)), "{handled:?}");
}

#[tokio::test(start_paused = true)]
async fn tokens_grow_when_the_successor_is_an_hour_behind() {
    let cluster = Cluster::start_idle(5, |_, node| node).await;
    for node in 1..5 {
        cluster.network.clock(node).unwrap().step_back(3_600 * SECOND);
    }
    sleep(70 * SECOND).await;
    for node in 0..5 {
        cluster.polls.run_on(node, &cluster.node(node));
    }
    cluster.wait_until_active(0..5).await;
    sleep(3 * SECOND).await;
    let crash = async { cluster.network.crash(0).await.unwrap() };
    let time = cluster.time_failover((0, 4), crash).await;
    assert!(time < SECOND, "{time:?}");
}

#[tokio::test(start_paused = true)]
async fn slow_takeover_waits_until_the_old_actor_has_stopped() {
    let cluster = Cluster::start_idle(3, |_, node| node).await;
    let start =
        |node| cluster.polls.singleton(node, &cluster.node(node)).takes_over_slowly().start();
    let singletons = [0, 1, 2].map(|node| start(node).unwrap());
    cluster.wait_until_active(0..3).await;
    Target::Singleton.ask(&cluster.node(2)).await;
    let began = Instant::now();
    cluster.network.isolate(0).unwrap();
    sleep(5 * SECOND).await;
    assert!(singletons[0].local_run().is_some(), "suspended, but not yet stopped");
    sleep(SECOND).await;
    assert_eq!(singletons[0].local_run(), None);
    Target::Singleton.wait_until_moved(&cluster.node(2), 0).await;
    assert!((10 * SECOND..11 * SECOND).contains(&began.elapsed()), "{:?}", began.elapsed());
}

#[cfg(feature = "entities")]
#[tokio::test(start_paused = true)]
async fn slow_entities_stop_before_their_shards_reopen() {
    let cluster = Cluster::start_idle(3, |_, node| node).await;
    let start =
        |node| cluster.polls.entities(node, &cluster.node(node)).takes_over_slowly().start();
    let hosts = [0, 1, 2].map(|node| start(node).unwrap());
    cluster.wait_until_active(0..3).await;
    sleep(5 * SECOND).await;
    let remaining = || hosts[1].shards().len() + hosts[2].shards().len();
    cluster.network.isolate(0).unwrap();
    sleep(6 * SECOND).await;
    assert_eq!(hosts[0].shards(), []);
    sleep(4 * SECOND).await;
    assert!(remaining() < 16);
    sleep(SECOND).await;
    assert_eq!(remaining(), 16);
}

#[tokio::test(start_paused = true)]
async fn either_of_two_nodes_survives_the_other_with_a_lease() {
    for (crashed, survivor) in [(0, 1), (1, 0)] {
        let leases = Leases::new();
        let cluster = Cluster::start_with(2, move |_, node| node.lease(leases.clone())).await;
        let incarnation = cluster.node(survivor).unique_address();
        let began = Instant::now();
        cluster.network.crash(crashed).await.unwrap();
        for target in Target::by_kind().concat() {
            target.wait_until_moved(&cluster.node(survivor), crashed).await;
        }
        assert!(began.elapsed() < SECOND * 3 / 2, "{:?}", began.elapsed());
        sleep(30 * SECOND).await;
        assert_eq!(cluster.node(survivor).unique_address(), incarnation);
    }
}

#[tokio::test(start_paused = true)]
async fn new_member_takes_over_as_soon_as_it_is_up() {
    // The time from joining to becoming `Up` depends on the phase of the leader's rounds.
    for phase in 0..20 {
        let leases = Leases::new();
        let configure =
            move |_, node: NodeBuilder| node.preset(Preset::Local).lease(leases.clone());
        let cluster = Cluster::start_with(2, configure).await;
        cluster.network.crash(1).await.unwrap();
        sleep(5 * SECOND + SECOND / 40 * phase).await;
        cluster.restart(1).await;
        cluster.node(1).cluster().when_up().await.unwrap();
        cluster.network.crash(0).await.unwrap();
        Target::Singleton.wait_until_moved(&cluster.node(1), 0).await;
    }
}

#[tokio::test(start_paused = true)]
async fn new_member_counts_before_gossip_has_spread_its_promotion() {
    for is_crash in [true, false] {
        let cluster = Cluster::start(3).await;
        // Node 1 becomes the oldest member, and node 0 stays the leader.
        for node in [0, 2] {
            cluster.network.crash(node).await.unwrap();
            sleep(10 * SECOND).await;
            cluster.restart(node).await;
            let newcomer = cluster.node(node).unique_address();
            let is_up =
                |member: &Member| *member.node() == newcomer && member.status() == MemberStatus::Up;
            while !cluster.node(0).cluster().members().iter().any(is_up) {
                sleep(SECOND / 1_000).await;
            }
            sleep(if node == 0 { 10 * SECOND } else { SECOND / 50 }).await;
        }
        let survivors = || [0, 2].map(|node| cluster.node(node).unique_address());
        let before = survivors();
        let began = Instant::now();
        if is_crash {
            cluster.network.crash(1).await.unwrap();
        } else {
            cluster.network.isolate(1).unwrap();
        }
        Target::Singleton.wait_until_moved(&cluster.node(0), 1).await;
        assert!(began.elapsed() < 5 * SECOND, "{:?}", began.elapsed());
        sleep(30 * SECOND).await;
        assert_eq!(survivors(), before);
        assert!(is_crash || cluster.node(1).cluster().self_member().is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_older_of_two_nodes_survives_alone_without_a_lease() {
    let cluster = Cluster::start(2).await;
    cluster.network.crash(1).await.unwrap();
    cluster.wait_until_active([0]).await;
    cluster.restart(1).await;
    cluster.wait_until_active(0..2).await;

    cluster.network.crash(0).await.unwrap();
    assert_eq!(Target::Singleton.try_ask(&cluster.node(1), 30 * SECOND).await, None);
    cluster.restart(0).await;
    cluster.wait_until_active(0..2).await;
    Target::Singleton.ask(&cluster.node(1)).await;
}

#[tokio::test(start_paused = true)]
async fn cluster_forms_again_after_a_quorum_restarts_at_once() {
    for (size, restarted) in [(5, 0..3), (5, 2..5), (2, 0..1)] {
        let cluster = Cluster::start(size).await;
        let began = Instant::now();
        for node in restarted.clone() {
            cluster.network.crash(node).await.unwrap();
        }
        for node in restarted {
            cluster.restart(node).await;
        }
        cluster.wait_until_active(0..size).await;
        for target in Target::by_kind().concat() {
            target.ask(&cluster.node(size - 1)).await;
        }
        assert!(began.elapsed() < 30 * SECOND, "{:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn rolling_restart_evicts_no_member_and_waits_for_no_hold() {
    let cluster = Cluster::start(5).await;
    for node in 0..5 {
        let observer = cluster.node((node + 1) % 5);
        let leaving = cluster.node(node);
        let shutdown = tokio::spawn(async move { leaving.shutdown(LONG / 3).await });
        while !shutdown.is_finished() {
            for target in Target::by_kind().concat() {
                let asked_at = Instant::now();
                target.ask(&observer).await;
                assert!(target == Target::Singleton || asked_at.elapsed() < HOLD, "{target:?}");
            }
            sleep(SECOND / 10).await;
        }
        assert!(shutdown.await.unwrap().is_clean());
        cluster.restart(node).await;
        cluster.network.members().all_up(5).await;
        cluster.wait_until_active(0..5).await;
        assert_eq!(cluster.evictions(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn last_member_continues_when_all_others_leave_together() {
    let cluster = Cluster::start(5).await;
    let last = cluster.node(4);
    let incarnation = last.unique_address();
    let mut shutdowns = JoinSet::new();
    for node in (0..4).map(|node| cluster.node(node)) {
        shutdowns.spawn(async move { node.shutdown(LONG / 3).await });
    }
    assert!(shutdowns.join_all().await.iter().all(|report| report.is_clean()));
    cluster.wait_until_active([4]).await;
    for target in Target::by_kind().concat() {
        assert_eq!(target.ask(&last).await.host, 4);
    }
    sleep(30 * SECOND).await;
    assert_eq!((last.unique_address(), last.stats().evictions), (incarnation, 0));
    assert_eq!(last.cluster().self_member().unwrap().status(), MemberStatus::Up);
}
