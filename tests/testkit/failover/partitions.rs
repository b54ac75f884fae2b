//! Failover during partitions and pauses.

use std::time::Duration;

use tellwire::diagnostic::Code;
use tellwire::membership::failover::FailoverStatus;
use tellwire::testkit::Leases;
use tokio::time::{Instant, advance, sleep};

use super::workload::Target;
use super::{Cluster, HOLD, SECOND};
use crate::diagnostics::explained;

/// Guarantee: failover-time.
#[tokio::test(start_paused = true)]
async fn work_of_a_minority_is_suspended_first_and_resumes_within_five_seconds() {
    for minority in [&[0][..], &[0, 1]] {
        let cluster = Cluster::start(5).await;
        let majority = Vec::from_iter(minority.len()..5);
        let targets = cluster.work_on(0, 4).await;
        // These handlers never finish, so only the gate can keep them from being polled.
        for target in &targets {
            target.hang(&cluster.node(4));
        }
        sleep(SECOND).await;
        let began = Instant::now();
        cluster.network.split(&[minority, &majority]).unwrap();
        sleep(3 * SECOND).await;
        for target in &targets {
            assert!(cluster.polls.latest(*target).1 < began + HOLD, "{target:?}");
        }
        let problems = explained(&cluster.node(0)).await;
        assert!(problems.iter().any(|problem| problem.code == Code::FailoverNoLease));
        assert_eq!(cluster.status(0).await, FailoverStatus::Suspended);
        let status = cluster.status(2).await;
        let FailoverStatus::Active { without_lease, .. } = status else { panic!("{status}") };
        assert!(without_lease.contains(&cluster.node(0).address()), "{without_lease:?}");
        for target in &targets {
            target.wait_until_moved(&cluster.node(4), 0).await;
        }
        assert!(began.elapsed() < 5 * SECOND, "{:?}", began.elapsed());
        // The old handlers must not continue when their node gets a lease again.
        cluster.network.recover();
        cluster.wait_until_active(0..5).await;
        sleep(5 * SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn short_partition_suspends_work_but_keeps_its_state() {
    let cluster = Cluster::start(5).await;
    let before = Target::Singleton.ask(&cluster.node(0)).await;
    cluster.network.isolate(0).unwrap();
    sleep(SECOND).await;
    assert_eq!(Target::Singleton.try_ask(&cluster.node(0), 2 * SECOND).await, None);
    cluster.network.recover();
    assert_eq!(Target::Singleton.try_ask(&cluster.node(0), SECOND).await, Some(before));
    sleep(20 * SECOND).await;
    assert_eq!(cluster.evictions(), 0);
    let suspended = cluster.node(0).stats().suspended;
    assert!((2 * SECOND..3 * SECOND).contains(&suspended), "{suspended:?}");
}

#[tokio::test(start_paused = true)]
async fn outage_that_evicts_no_member_keeps_all_state() {
    // The nodes expect to be downed after this outage, but none has decided yet.
    let cluster =
        Cluster::start_with(6, |_, node| node.setting("downing.unstable", "wait").unwrap()).await;
    let before = cluster.ask_all(4).await;
    cluster.network.split(&[&[0], &[1], &[2], &[3], &[4], &[5]]).unwrap();
    sleep(11 * SECOND).await;
    // Each node that returns restarts the wait of downing.
    cluster.network.recover();
    cluster.network.split(&[&[0, 1], &[2, 3], &[4, 5]]).unwrap();
    sleep(5 * SECOND).await;
    cluster.network.recover();
    sleep(20 * SECOND).await;
    assert_eq!(cluster.ask_all(4).await, before);
}

#[tokio::test(start_paused = true)]
async fn pause_of_all_nodes_evicts_no_member_and_keeps_slow_actors() {
    let cluster = Cluster::start_idle(3, |_, node| node).await;
    for node in 0..3 {
        cluster.polls.singleton(node, &cluster.node(node)).takes_over_slowly().start().unwrap();
    }
    cluster.wait_until_active(0..3).await;
    let before = Target::Singleton.ask(&cluster.node(2)).await;
    for seconds in [1, 3, 8] {
        advance(seconds * SECOND).await;
        sleep(5 * SECOND).await;
        assert_eq!(Target::Singleton.ask(&cluster.node(2)).await, before, "{seconds} s");
    }
    assert_eq!(cluster.evictions(), 0);
}

#[tokio::test(start_paused = true)]
async fn broken_links_are_left_to_downing() {
    // In the second case, the node reaches no relay, but is still part of a majority.
    for (size, relays) in [(5, 0..1), (7, 0..3)] {
        let cluster = Cluster::start(size).await;
        for relay in relays {
            cluster.network.cut(relay, size - 1).unwrap();
        }
        sleep(10 * SECOND).await;
        let evicted_relays = (0..3).filter(|relay| {
            let relay = cluster.node(*relay);
            relay.cluster().self_member().is_none_or(|member| member.status().is_ending())
        });
        assert_eq!(evicted_relays.count(), 0);
        assert_eq!(cluster.evictions(), 0, "{size} nodes");
        cluster.wait_until_active(0..size - 1).await;
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_only_sends_or_only_receives_is_evicted() {
    for is_mute in [true, false] {
        let cluster = Cluster::start(5).await;
        let cut = async {
            for other in 1..5 {
                let (from, to) = if is_mute { (0, other) } else { (other, 0) };
                cluster.network.cut_one_way(from, to).unwrap();
            }
        };
        let time = cluster.time_failover((0, 4), cut).await;
        assert!(time < 5 * SECOND, "{time:?}");
        cluster.network.recover();
        cluster.wait_until_active(0..5).await;
    }
}

/// Guarantee: manual-down.
#[tokio::test(start_paused = true)]
async fn manual_down_gives_a_minority_no_quorum() {
    let cluster = Cluster::start(5).await;
    let before = Target::Singleton.ask(&cluster.node(0)).await;
    cluster.network.split(&[&[0, 1, 2], &[3, 4]]).unwrap();
    for node in 0..3 {
        let address = cluster.node(node).address();
        let warnings = cluster.node(3).cluster().down(&address).await.unwrap();
        assert_eq!(warnings.len(), 1, "{warnings:?}");
    }
    for _ in 0..6 {
        assert_eq!(Target::Singleton.try_ask(&cluster.node(3), 10 * SECOND).await, None);
    }
    assert_eq!(Target::Singleton.ask(&cluster.node(0)).await, before);
    cluster.network.recover();
    cluster.wait_until_active(0..5).await;
}

#[tokio::test(start_paused = true)]
async fn manual_down_of_the_older_of_two_nodes_keeps_the_younger() {
    let cluster = Cluster::start(2).await;
    let younger = cluster.node(1);
    let incarnation = younger.unique_address();
    let down = async {
        younger.cluster().down(&cluster.node(0).address()).await.unwrap();
    };
    let time = cluster.time_failover((0, 1), down).await;
    assert!(time < SECOND, "{time:?}");
    cluster.wait_until_active(0..2).await;
    assert_eq!(younger.unique_address(), incarnation);
}

#[tokio::test(start_paused = true)]
async fn one_half_survives_an_even_split() {
    for leases in [None, Some(Leases::new())] {
        let cluster = Cluster::start_with(4, move |_, node| match &leases {
            Some(leases) => node.lease(leases.clone()),
            None => node,
        })
        .await;
        cluster.network.split(&[&[0, 1], &[2, 3]]).unwrap();
        sleep(60 * SECOND).await;
        let mut answers = Vec::new();
        for node in [0, 3] {
            answers.extend(Target::Singleton.try_ask(&cluster.node(node), SECOND).await);
        }
        assert_eq!(answers.len(), 1, "{answers:?}");
        cluster.network.recover();
        cluster.wait_until_active(0..4).await;
    }
}

#[tokio::test(start_paused = true)]
async fn moving_partition_leaves_one_cluster_after_healing() {
    let all = [0, 1, 2, 3, 4];
    for step in [2_000, 3_700, 4_500, 7_000].map(Duration::from_millis) {
        let cluster = Cluster::start(5).await;
        for boundary in [3, 2, 1, 2, 3, 4] {
            cluster.network.recover();
            cluster.network.split(&[&all[..boundary], &all[boundary..]]).unwrap();
            sleep(step).await;
        }
        cluster.network.recover();
        cluster.network.members().within(30 * SECOND).all_up(5).await;
        cluster.wait_until_active(all).await;
        Target::Singleton.ask(&cluster.node(4)).await;
    }
}
