//! Deployments for the tests of stored messages: a node whose clocks can be moved, and clusters.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tellwire::Node;
use tellwire::Store;
use tellwire::settings::Preset;
use tellwire::testkit::{Network, TestClock};
use tellwire::transport::InProcessNetwork;

use crate::fixtures::{Backend, WAIT};
use crate::recorder::{Observer, Options, host, system_time, unix_ms};

/// A single host of the recorder on a real store.
pub(crate) struct Deployment {
    pub(crate) node: Node,
    pub(crate) clock: TestClock,
    pub(crate) observer: Arc<Observer>,
    /// The options for the next restart.
    pub(crate) options: Options,
    /// How far the clocks are ahead of the system's clock, in milliseconds.
    offset: u64,
    pub(crate) backend: Backend,
}

impl Deployment {
    pub(crate) async fn start(backend: Backend, options: Options) -> Self {
        Self::boot(backend, options, Observer::new(), 0).await
    }

    /// Stops the node, and starts another one after an outage of `outage` milliseconds.
    pub(crate) async fn restart_after(self, outage: u64) -> Self {
        let offset = self.offset + outage;
        let options = self.options;
        let observer = Arc::clone(&self.observer);
        let backend = self.stop().await;
        set_server_offset(&backend, signed(offset));
        Self::boot(backend, options, observer, offset).await
    }

    pub(crate) async fn stop(self) -> Backend {
        self.node.shutdown(WAIT).await;
        self.backend
    }

    /// Starts a node whose clock is ahead by `offset` milliseconds, regardless of the server's.
    pub(crate) async fn boot(
        backend: Backend,
        options: Options,
        observer: Arc<Observer>,
        offset: u64,
    ) -> Self {
        let clock = clock_ahead_by(offset);
        let node = start_cluster(1, &clock).await.remove(0);
        host(&node, &backend.open().await, &observer, options);
        Self { node, clock, observer, options, offset, backend }
    }

    pub(crate) fn now(&self) -> u64 {
        unix_ms(self.clock.time())
    }

    /// Asserts the number of stored messages that match an SQL condition. Ignores a file.
    #[track_caller]
    pub(crate) fn assert_rows(&self, condition: &str, expected: usize) {
        let query = format!("SELECT count(*) FROM tellwire.pending WHERE {condition}");
        if let Some(count) = self.backend.sql(&query) {
            assert_eq!(count, expected.to_string(), "{condition}");
        }
    }
}

pub(crate) fn clock_ahead_by(offset: u64) -> TestClock {
    TestClock::new(system_time(unix_ms(SystemTime::now()) + offset))
}

/// Sets how far a database server's clock is ahead of the system's clock, in milliseconds.
pub(crate) fn set_server_offset(backend: &Backend, offset: i64) {
    backend.sql(&format!(
        "CREATE OR REPLACE FUNCTION tellwire.now_2() RETURNS bigint LANGUAGE sql VOLATILE AS $$
            SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::bigint
                + ({offset})::bigint * 1000 $$"
    ));
}

pub(crate) fn signed(millis: u64) -> i64 {
    millis.try_into().unwrap()
}

/// Returns `count` handles to the store. A file is opened once, and a database once per handle.
pub(crate) async fn open_shared(backend: &Backend, count: usize) -> Vec<Store> {
    let mut stores = vec![backend.open().await];
    while stores.len() < count {
        stores.push(match backend {
            Backend::File(_) => stores[0].clone(),
            Backend::Database { .. } => backend.open().await,
        });
    }
    stores
}

/// Starts a cluster on a network of its own.
pub(crate) async fn start_cluster(size: usize, clock: &TestClock) -> Vec<Node> {
    let network = InProcessNetwork::new();
    // A busy machine must not cause the removal of a member.
    let preset = if size == 1 { Preset::Local } else { Preset::Lan };
    let mut nodes: Vec<Node> = Vec::new();
    for index in 1..=size {
        let builder = Node::builder("Test").preset(preset).transport(network.clone());
        let builder = builder.wall_clock(clock).listen(format!("mem://node:{index}").as_str());
        let node = builder.start().await.unwrap();
        node.cluster().join([nodes.first().unwrap_or(&node).address()]).await.unwrap();
        node.cluster().when_up().await.unwrap();
        nodes.push(node);
    }
    nodes
}

/// Starts a cluster on a simulated network.
pub(crate) async fn simulated_cluster(size: usize, seed: u64) -> Network {
    let network = Network::builder(size).seed(seed).seeds(0..size).trace_lines(0);
    // The link invariants are tested separately, and assume shorter timeouts.
    let network = network.invariants(Vec::new()).each(|_, node| node.preset(Preset::Lan));
    let network = network.latency(Duration::from_millis(1)).start().await.unwrap();
    network.members().all_up(size).await;
    network
}
