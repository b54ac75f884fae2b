//! Leases on slow networks and with slow members.

use std::time::Duration;

use tellwire::membership::failover::FailoverStatus;
use tellwire::testkit::network::Conditions;
use tokio::time::sleep;

use super::workload::Target;
use super::{Cluster, SECOND};

#[tokio::test(start_paused = true)]
async fn lease_grows_in_one_step_on_a_slow_network_and_shrinks_afterwards() {
    for latency in [SECOND * 2 / 5, SECOND] {
        let cluster = Cluster::start(3).await;
        let before = cluster.ask_all(2).await;
        for node in 0..3 {
            cluster.set_latency(node, latency);
        }
        sleep(30 * SECOND).await;
        assert!((10 * latency..11 * latency).contains(&cluster.lease().await));
        let suspended = cluster.node(2).stats().suspended;
        assert!(suspended < 6 * latency, "{suspended:?}");
        sleep(30 * SECOND).await;
        assert_eq!(cluster.node(2).stats().suspended, suspended);
        for node in 0..3 {
            cluster.set_latency(node, SECOND / 1_000);
        }
        sleep(70 * SECOND).await;
        assert_eq!(cluster.lease().await, Duration::from_millis(700));
        assert_eq!((cluster.ask_all(2).await, cluster.evictions()), (before, 0));
    }
}

/// Guarantee: slow-members.
#[tokio::test(start_paused = true)]
async fn single_slow_member_keeps_its_work() {
    for slow in [0, 4] {
        let cluster = Cluster::start(5).await;
        let before = cluster.ask_all(1).await;
        cluster.set_latency(slow, SECOND * 2 / 5);
        sleep(5 * SECOND).await;
        assert_eq!(cluster.ask_all(1).await, before);
        let suspended = cluster.node(slow).stats().suspended;
        assert!(suspended < 3 * SECOND, "node {slow}: {suspended:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn single_outage_does_not_lengthen_the_lease() {
    let cluster = Cluster::start(5).await;
    cluster.network.isolate(4).unwrap();
    sleep(2 * SECOND).await;
    cluster.network.recover();
    sleep(5 * SECOND).await;
    assert_eq!(cluster.lease().await, Duration::from_millis(700));
}

#[tokio::test(start_paused = true)]
async fn shrinking_lease_does_not_delay_a_new_singleton() {
    let cluster = Cluster::start(3).await;
    cluster.set_latency(2, SECOND);
    sleep(20 * SECOND).await;
    cluster.set_latency(2, SECOND / 1_000);
    while cluster.lease().await > SECOND {
        sleep(SECOND / 10).await;
    }
    let node = cluster.node(0);
    let echo = async |number: u64, cx: &mut tellwire::node::Context| cx.reply(&number);
    node.singleton::<u64, _>("late", move |_| echo).start().unwrap();
    assert_eq!(node.group("late").ask_any::<u64, u64>(&7, SECOND).await.unwrap(), 7);
    Target::Singleton.ask(&node).await;
}

impl Cluster {
    /// Sets the latency of all links of a node, in both directions.
    fn set_latency(&self, node: usize, latency: Duration) {
        let mut conditions = Conditions::default();
        conditions.latency = latency;
        for other in (0..self.network.nodes().len()).filter(|other| *other != node) {
            self.network.set_conditions(node, other, conditions.clone()).unwrap();
            self.network.set_conditions(other, node, conditions.clone()).unwrap();
        }
    }

    async fn lease(&self) -> Duration {
        match self.status(1).await {
            FailoverStatus::Active { lease, .. } => lease,
            status => panic!("{status}"),
        }
    }
}
