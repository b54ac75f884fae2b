//! Tests of sharded entities on a simulated network: placement, handoff, and message delivery while
//! shards move.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

mod allocation;
mod backlogs;
#[cfg(feature = "store")]
mod commits;
mod crashes;
mod handoffs;
mod logs;
mod messages;
#[cfg(feature = "store")]
mod outages;
mod partitions;
mod passivation;
#[cfg(feature = "store")]
mod persistence;
mod random_faults;
mod rebalancing;
#[cfg(feature = "store")]
mod remembered;
mod rolling_updates;
#[cfg(feature = "store")]
mod simulation;
mod watches;

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tellwire::Node;
use tellwire::node::{Context, NodeBuilder};
use tellwire::service::entity::Entities;
use tellwire::settings::Preset;
use tellwire::testkit::Network;
use tokio::time::{Instant, sleep};

const WAIT: Duration = Duration::from_secs(5);

/// The invariant checker shared by all entities of a test. No entity may run on two nodes at once,
/// and the epoch of an entity must never decrease.
#[derive(Debug, Default)]
struct Books {
    /// For each key, the latest epoch and whether a turn is in progress.
    stays: Mutex<HashMap<String, (u64, bool)>>,
}

impl Books {
    fn begin(&self, key: &str, number: u64) {
        let before = self.stays.lock().unwrap().insert(key.to_owned(), (number, true));
        let (last, is_at_work) = before.unwrap_or_default();
        assert!(!is_at_work, "`{key}` runs twice, as {last} and {number}");
        assert!(last <= number, "`{key}` has number {number} after {last}");
    }

    fn end(&self, key: &str) {
        // `forget_all` may have cleared the map during the turn.
        if let Some(stay) = self.stays.lock().unwrap().get_mut(key) {
            stay.1 = false;
        }
    }
}

/// The unit of delay in a message to `add`. The handler sleeps for `number / SLOW` milliseconds,
/// and adds `number % SLOW` to the total.
const SLOW: u64 = 1 << 32;

async fn add(total: &mut u64, number: u64, cx: &mut Context) -> Result<(), String> {
    let entity = cx.entity().unwrap().clone();
    let books = BOOKS.with(Arc::clone);
    books.begin(&entity.key, entity.number);
    if number >= SLOW {
        sleep(Duration::from_millis(number / SLOW)).await;
    }
    *total += number % SLOW;
    books.end(&entity.key);
    if cx.is_ask() {
        cx.reply(total).map_err(|error| error.to_string())?;
    }
    Ok(())
}

thread_local! {
    /// The checker of the current test. Each test runs on its own thread.
    static BOOKS: Arc<Books> = Arc::default();
}

/// Clears `Books`, for example before the test uses another cluster.
fn forget_all() {
    BOOKS.with(|books| books.stays.lock().unwrap().clear());
}

fn host(node: &Node) -> Entities {
    node.entities_with("k", 0_u64, add).shards(64).start().unwrap()
}

/// Starts a cluster of `nodes` nodes, which all host the entity kind `k`.
async fn start(nodes: usize) -> (Network, Vec<Entities>) {
    let lan = |_, node: NodeBuilder| node.preset(Preset::Lan);
    let network =
        Network::builder(nodes).seed(7).seeds(0..nodes.min(2)).latency(Duration::from_millis(1));
    let network = network.each(lan).start().await.unwrap();
    network.members().all_up(nodes).await;
    let hosts = network.nodes().iter().map(host).collect();
    (network, hosts)
}

fn counts(hosts: &[Entities]) -> Vec<usize> {
    hosts.iter().map(|host| host.shards().len()).collect()
}

/// Waits until the shard counts of the hosts, sorted in ascending order, equal `expected`.
async fn settle(hosts: &[Entities], expected: &[usize]) {
    let begun = Instant::now();
    loop {
        let mut counts = counts(hosts);
        counts.sort_unstable();
        if counts == expected {
            return;
        }
        assert!(begun.elapsed() < Duration::from_secs(90), "{counts:?} instead of {expected:?}");
        sleep(Duration::from_millis(10)).await;
    }
}

/// Restarts `node` as an entity host, and waits until all members are `Up`.
async fn join(network: &Network, node: usize) -> Entities {
    let host = host(&network.restart(node).await.unwrap());
    network.members().all_up(network.nodes().len()).await;
    host
}

/// Asks the first `keys` entities concurrently from `node` to add `number`, and returns their sums.
async fn add_to(node: &Node, keys: usize, number: u64) -> Vec<u64> {
    let asks = (0..keys).map(|key| {
        let entity = node.entity("k", &key.to_string());
        tokio::spawn(async move { entity.ask::<u64, u64>(&number, 10 * WAIT).await.unwrap() })
    });
    let mut sums = Vec::new();
    for asked in asks.collect::<Vec<_>>() {
        sums.push(asked.await.unwrap());
    }
    sums
}

fn dead_letters(network: &Network) -> u64 {
    network.nodes().iter().map(|node| node.stats().dead_letters_total()).sum()
}
