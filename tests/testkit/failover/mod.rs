//! Tests of failover with a roster, in virtual time and with default settings.
//!
//! Every test records each poll of its singleton and its entities, and checks that no activation is
//! polled after a later activation has started.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

mod backend;
mod crashes;
mod healing;
mod modes;
mod partitions;
mod slowness;
mod succession;
mod workload;

use std::time::Duration;

use tellwire::Node;
use tellwire::membership::failover::FailoverStatus;
use tellwire::node::NodeBuilder;
use tellwire::settings::Preset;
use tellwire::testkit::Network;
use tokio::time::{Instant, sleep};

use self::workload::{Activation, Polls, Target};
use crate::simulated::HOLD;

const SECOND: Duration = Duration::from_secs(1);
/// A timeout that never expires in a passing test.
const LONG: Duration = Duration::from_secs(90);

/// A cluster in which every node runs the workload. Node 0 is the oldest.
struct Cluster {
    network: Network,
    polls: Polls,
}

impl Cluster {
    async fn start(size: usize) -> Self {
        Self::start_with(size, |_, node| node).await
    }

    async fn start_with(
        size: usize,
        configure: impl Fn(usize, NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
    ) -> Self {
        let cluster = Self::start_idle(size, configure).await;
        for node in 0..size {
            cluster.polls.run_on(node, &cluster.node(node));
        }
        cluster.wait_until_active(0..size).await;
        // Allow for rebalancing.
        sleep(3 * SECOND).await;
        cluster
    }

    /// Starts the nodes, but not the workload.
    async fn start_idle(
        size: usize,
        configure: impl Fn(usize, NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
    ) -> Self {
        let network = Network::builder(size).seed(size as u64).seeds(0..size.min(3)).trace_lines(0);
        let network = network.latency(Duration::from_millis(1)).invariants(Vec::new());
        let network = network.each(move |number, node| configure(number, node.preset(Preset::Lan)));
        let network = network.start().await.unwrap();
        network.members().all_up(size).await;
        Self { network, polls: Polls::default() }
    }

    fn node(&self, node: usize) -> Node {
        self.network.node(node).unwrap()
    }

    async fn status(&self, node: usize) -> FailoverStatus {
        self.node(node).cluster().explain().await.unwrap().failover
    }

    /// Waits until exactly these nodes have seats in an active roster.
    async fn wait_until_active(&self, nodes: impl IntoIterator<Item = usize>) {
        let nodes = Vec::from_iter(nodes);
        let deadline = Instant::now() + LONG;
        for node in &nodes {
            loop {
                let status = self.status(*node).await;
                if matches!(status, FailoverStatus::Active { seats, .. } if seats == nodes.len()) {
                    break;
                }
                assert!(Instant::now() < deadline, "node {node}: {status}");
                sleep(SECOND / 10).await;
            }
        }
    }

    async fn restart(&self, node: usize) {
        self.polls.run_on(node, &self.network.restart(node).await.unwrap());
    }

    /// Returns the singleton and an entity, as far as they run on `host`.
    async fn work_on(&self, host: usize, observer: usize) -> Vec<Target> {
        let mut targets = Vec::new();
        for group in Target::by_kind() {
            for target in group {
                if target.ask(&self.node(observer)).await.host == host {
                    targets.push(target);
                    break;
                }
            }
        }
        assert!(!targets.is_empty(), "nothing runs on node {host}");
        targets
    }

    /// Asks the singleton and all entities from a node.
    async fn ask_all(&self, observer: usize) -> Vec<Activation> {
        let mut activations = Vec::new();
        for target in Target::by_kind().concat() {
            activations.push(target.ask(&self.node(observer)).await);
        }
        activations
    }

    /// Injects a fault, and returns how long the work of `host` is unavailable to `observer`.
    async fn time_failover(
        &self,
        (host, observer): (usize, usize),
        fault: impl Future<Output = ()>,
    ) -> Duration {
        let targets = self.work_on(host, observer).await;
        let began = Instant::now();
        fault.await;
        let mut times = Vec::new();
        for target in targets {
            target.wait_until_moved(&self.node(observer), host).await;
            times.push(began.elapsed());
        }
        assert!(times[0] >= HOLD, "{times:?}");
        began.elapsed()
    }

    fn evictions(&self) -> u64 {
        self.network.nodes().iter().map(|node| node.stats().evictions).sum()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.polls.verify();
        }
    }
}
