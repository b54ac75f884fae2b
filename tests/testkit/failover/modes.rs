//! Opening and closing a roster, and the settings that affect failover.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tellwire::Node;
use tellwire::membership::downing::{Alone, KeepMajority, KeepOldest};
use tellwire::membership::failover::FailoverStatus;
use tellwire::membership::settings::ClusterSettingsError;
use tellwire::node::StartError;
use tellwire::testkit::Network;
use tellwire::transport::InProcessNetwork;
use tokio::time::sleep;

use super::workload::Target;
use super::{Cluster, LONG, SECOND};
use crate::simulated::without_roster;

#[tokio::test(start_paused = true)]
async fn no_roster_frame_is_sent_unless_all_members_need_and_support_a_roster() {
    for (has_work, has_old_member) in [(false, false), (true, true), (true, false)] {
        let network = Network::builder(3).seeds([0]).each(move |number, node| {
            let is_enabled = !(has_old_member && number == 2);
            node.setting("failover.enabled", &is_enabled.to_string()).unwrap()
        });
        let cluster =
            Cluster { network: network.start().await.unwrap(), polls: Default::default() };
        cluster.network.members().all_up(3).await;
        if has_work {
            cluster.polls.run_on(1, &cluster.node(1));
        }
        sleep(3 * SECOND).await;
        let status = cluster.status(1).await;
        match (has_work, has_old_member) {
            (false, _) => assert_eq!(status, FailoverStatus::Unused),
            (true, true) => {
                assert!(status.to_string().contains(cluster.node(2).address().as_str()))
            }
            (true, false) => assert!(status.is_active(), "{status}"),
        }
        assert_eq!(cluster.network.trace().contains("kind 14,"), status.is_active());
    }
}

#[tokio::test(start_paused = true)]
async fn other_strategies_and_data_centres_have_no_roster() {
    for has_centres in [true, false] {
        let cluster = Cluster::start_idle(2, move |number, node| {
            if has_centres {
                node.data_centre(format!("c{number}"))
            } else {
                node.downing(KeepOldest::new(Alone::Keep))
            }
        })
        .await;
        cluster.polls.run_on(0, &cluster.node(0));
        Target::Singleton.ask(&cluster.node(1)).await;
        assert!(matches!(cluster.status(0).await, FailoverStatus::Unavailable { .. }));
    }
}

#[tokio::test(start_paused = true)]
async fn roster_closes_for_a_member_without_support_and_reopens_afterwards() {
    // The partition begins before, during or after the closing.
    for cut_after in [None, Some(0), Some(300), Some(1_200), Some(2_500)] {
        let is_old = Arc::new(AtomicBool::new(false));
        let is_old_now = Arc::clone(&is_old);
        let cluster = Cluster::start_with(5, move |number, node| {
            if is_old_now.load(Ordering::Relaxed) { without_roster(number, node) } else { node }
        })
        .await;
        let before = Target::Singleton.ask(&cluster.node(1)).await;
        cluster.node(4).shutdown(LONG).await;
        is_old.store(true, Ordering::Relaxed);
        cluster.restart(4).await;
        if let Some(milliseconds) = cut_after {
            sleep(Duration::from_millis(milliseconds)).await;
            cluster.network.isolate(0).unwrap();
            Target::Singleton.wait_until_moved(&cluster.node(1), 0).await;
            is_old.store(false, Ordering::Relaxed);
            cluster.network.recover();
        }
        cluster.network.members().all_up(5).await;
        assert!(matches!(cluster.status(1).await, FailoverStatus::Unavailable { .. }));
        for target in Target::by_kind().concat() {
            target.ask(&cluster.node(4)).await;
        }
        is_old.store(false, Ordering::Relaxed);
        cluster.node(4).shutdown(LONG).await;
        cluster.wait_until_active(0..4).await;
        if cut_after.is_none() {
            assert_eq!(Target::Singleton.ask(&cluster.node(1)).await, before);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn partition_during_the_opening_runs_nothing_twice() {
    for milliseconds in [0, 1, 2, 3, 4, 6, 10] {
        let cluster = Cluster::start_idle(3, |_, node| node).await;
        sleep(3 * SECOND).await;
        for node in 0..3 {
            cluster.polls.run_on(node, &cluster.node(node));
        }
        sleep(Duration::from_millis(milliseconds)).await;
        cluster.network.isolate(0).unwrap();
        Target::Singleton.wait_until_moved(&cluster.node(2), 0).await;
        cluster.wait_until_active(1..3).await;
    }
}

#[tokio::test(start_paused = true)]
async fn members_without_the_counted_role_run_work_but_do_not_vote() {
    let cluster = Cluster::start_with(5, |number, node| {
        node.roles((number >= 3).then_some("db")).downing(KeepMajority::new().with_role("db"))
    })
    .await;
    // Three of five members crash, but none of the two voters.
    let crash = async {
        for node in 0..3 {
            cluster.network.crash(node).await.unwrap();
        }
    };
    assert!(cluster.time_failover((0, 4), crash).await < SECOND);
}

#[tokio::test(start_paused = true)]
async fn tolerant_downing_also_delays_the_eviction_of_a_silent_member() {
    let cluster = Cluster::start_with(3, |_, node| {
        node.setting("downing.stable_after", "fixed=60s").unwrap()
    })
    .await;
    cluster.network.isolate(2).unwrap();
    sleep(50 * SECOND).await;
    assert_eq!(cluster.evictions(), 0);
    cluster.wait_until_active(0..2).await;
}

#[tokio::test]
async fn wrong_settings_are_refused_at_startup() {
    let start = async |name: &str, value: &str| {
        let node = Node::builder("Test").transport(InProcessNetwork::new()).listen("mem://a:1");
        node.setting(name, value).unwrap().start().await.unwrap_err()
    };
    for (name, value, minimum) in [
        ("failover.lease", "10ms", 100),
        ("failover.lease", "2min", 100),
        ("failover.silence", "0s", 500),
    ] {
        let error = start(name, value).await;
        let StartError::Cluster(ClusterSettingsError::OutOfRange { knob, least, .. }) = error
        else {
            panic!("{error}")
        };
        assert_eq!((knob, least), (name, Duration::from_millis(minimum)));
    }
}

#[tokio::test(start_paused = true)]
async fn longer_lease_of_a_relay_applies_to_the_whole_roster() {
    let lease = |number| if number == 2 { "2s" } else { "700ms" };
    let configure = move |number, node: tellwire::node::NodeBuilder| {
        node.setting("failover.lease", lease(number)).unwrap()
    };
    let status = Cluster::start_with(3, configure).await.status(0).await;
    assert!(matches!(status, FailoverStatus::Active { lease, .. } if lease == 2 * SECOND));
}
