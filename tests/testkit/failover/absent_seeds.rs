//! Seeds that are no members, and could form the successor of a cluster.

use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;
use tellwire::Address;
use tellwire::seeds::{Seeds, SeedsError};
use tellwire::settings::Preset;
use tellwire::testkit::{Leases, Network};
use tokio::time::sleep;

use super::healing::start_with_backend;
use super::succession::set_away;
use super::workload::Polls;
use super::{Cluster, SECOND};

/// A source of seeds that the test changes.
#[derive(Debug, Clone, Default)]
struct Listing(Arc<Mutex<Vec<String>>>);

#[async_trait]
impl Seeds for Listing {
    async fn find(&self) -> Result<Vec<String>, SeedsError> {
        Ok(self.0.lock().clone())
    }
}

/// Starts three of four seeds. The fourth is isolated, and no member has heard from it.
async fn start_without_last_seed(is_exclusive: &'static str) -> (Cluster, Vec<Leases>) {
    let backend = Leases::new();
    let connections = Vec::from_iter((0..4).map(|_| backend.another_way()));
    let shared = connections.clone();
    let network = Network::builder(4).seeds(0..4).trace_lines(0).invariants(Vec::new());
    let network = network.each(move |number, node| {
        let node = node.preset(Preset::Lan).lease(shared[number].clone());
        node.setting("failover.exclusive", is_exclusive).unwrap()
    });
    let network = network.start().await.unwrap();
    for node in 0..4 {
        network.crash(node).await.unwrap();
    }
    network.isolate(3).unwrap();
    let cluster = Cluster { network, polls: Polls::default() };
    for node in 0..3 {
        cluster.restart(node).await;
    }
    cluster.wait_until_active(0..3).await;
    sleep(5 * SECOND).await;
    (cluster, connections)
}

impl Cluster {
    fn address(&self, node: usize) -> Address {
        self.network.address(node).unwrap()
    }

    async fn restart_gracefully(&self, node: usize) {
        self.node(node).shutdown(30 * SECOND).await;
        self.restart(node).await;
        self.node(node).cluster().when_up().await.unwrap();
        sleep(5 * SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_without_the_backend_yields_to_a_seed_that_was_never_a_member() {
    let (cluster, connections) = start_without_last_seed("false").await;
    assert!(cluster.serves(0).await);
    set_away(&connections[..3], true);
    cluster.restart(3).await;
    sleep(40 * SECOND).await;
    assert!(cluster.serves(3).await && !cluster.serves(0).await);
}

#[tokio::test(start_paused = true)]
async fn new_members_inherit_the_dismissal_of_a_seed() {
    let (cluster, connections) = start_without_last_seed("false").await;
    assert_eq!(cluster.missed(0).await, [cluster.address(3)]);
    cluster.node(1).cluster().down(&cluster.address(3)).await.unwrap();
    for node in 0..3 {
        cluster.restart_gracefully(node).await;
        assert_eq!(cluster.missed(node).await, []);
    }
    set_away(&connections, true);
    sleep(30 * SECOND).await;
    assert!(cluster.serves(0).await);
}

#[tokio::test(start_paused = true)]
async fn seed_that_has_left_is_not_missed() {
    let (cluster, _) = start_with_backend(4).await;
    cluster.node(2).shutdown(30 * SECOND).await;
    sleep(5 * SECOND).await;
    cluster.restart_gracefully(1).await;
    for node in 0..2 {
        assert_eq!(cluster.missed(node).await, []);
    }
}

#[tokio::test(start_paused = true)]
async fn seed_is_missed_only_while_its_source_lists_it() {
    let (backend, listing) = (Leases::new(), Listing::default());
    let source = listing.clone();
    let cluster = Cluster::start_idle(2, move |_, node| {
        node.lease(backend.clone()).seeds_from(source.clone())
    })
    .await;
    let own = cluster.address(0);
    let absent = Address::new(own.scheme(), own.system(), "absent", 1).unwrap();
    listing.0.lock().push(absent.to_string());
    sleep(15 * SECOND).await;
    cluster.node(0).cluster().down(&absent).await.unwrap();
    listing.0.lock().clear();
    sleep(75 * SECOND).await;
    // The dismissed address is reused for another node.
    listing.0.lock().push(absent.to_string());
    sleep(15 * SECOND).await;
    assert_eq!(cluster.missed(0).await, std::slice::from_ref(&absent));
    listing.0.lock().clear();
    sleep(15 * SECOND).await;
    assert_eq!(cluster.missed(0).await, []);
}

#[tokio::test(start_paused = true)]
async fn exclusive_mode_misses_no_seed() {
    let (cluster, _) = start_without_last_seed("true").await;
    assert_eq!(cluster.missed(0).await, []);
    assert!(cluster.node(0).cluster().down(&cluster.address(3)).await.is_err());
}

#[cfg(feature = "tcp")]
#[tokio::test]
async fn alias_of_a_member_or_of_a_seed_that_has_left_is_not_missed() {
    let backend = Leases::new();
    let builder = || {
        let node = tellwire::Node::builder("Test").listen("127.0.0.1:0").preset(Preset::Local);
        node.lease(backend.another_way())
    };
    let seed = builder().single_node().start().await.unwrap();
    let alias = format!("localhost:{}", seed.address().port());
    let node = builder().seeds([alias]).start().await.unwrap();
    node.cluster().when_up().await.unwrap();
    assert_eq!(node.cluster().explain().await.unwrap().missed, []);
    seed.shutdown(30 * SECOND).await;
    while node.cluster().state().members().len() > 1 {
        sleep(SECOND / 20).await;
    }
    assert_eq!(node.cluster().explain().await.unwrap().missed, []);
    node.shutdown(30 * SECOND).await;
}
