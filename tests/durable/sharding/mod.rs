//! Tests of sharded entities on a simulated network: placement, handoff, and message delivery while
//! shards move.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

mod allocation;
mod backlogs;
mod commits;
mod crashes;
mod file_hosts;
mod first_commits;
mod handoffs;
mod logs;
mod messages;
mod outages;
mod partitions;
mod passivation;
mod persistence;
mod random_faults;
mod rebalancing;
mod remembered;
mod rolling_updates;
mod simulation;
mod start_orders;
mod watches;

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tellwire::Node;
use tellwire::entity::Entities;
use tellwire::node::{Context, NodeBuilder};
use tellwire::settings::Preset;
use tellwire::testkit::Network;
use tokio::time::{Instant, sleep};

const WAIT: Duration = Duration::from_secs(5);

/// The invariant checker shared by all entities of a test. No entity may run on two nodes at once,
/// and the epoch of an entity must never decrease.
#[derive(Debug, Default)]
struct OwnershipChecker {
    latest_turns: Mutex<HashMap<String, Turn>>,
}

/// One run of an entity's handler.
#[derive(Debug, Default)]
struct Turn {
    epoch: u64,
    is_running: bool,
}

impl OwnershipChecker {
    fn begin_turn(&self, key: &str, epoch: u64) {
        let turn = Turn { epoch, is_running: true };
        let before = self.latest_turns.lock().unwrap().insert(key.to_owned(), turn);
        let Turn { epoch: last, is_running } = before.unwrap_or_default();
        assert!(!is_running, "`{key}` is running twice, in epochs {last} and {epoch}");
        assert!(last <= epoch, "`{key}` is in epoch {epoch} after epoch {last}");
    }

    fn end_turn(&self, key: &str) {
        // `reset_checker` may have cleared the map during the turn.
        if let Some(turn) = self.latest_turns.lock().unwrap().get_mut(key) {
            turn.is_running = false;
        }
    }
}

/// The unit of delay in a message to `add`. The handler sleeps for `number / DELAY_UNIT`
/// milliseconds, and adds `number % DELAY_UNIT` to the total.
const DELAY_UNIT: u64 = 1 << 32;

async fn add(total: &mut u64, number: u64, cx: &mut Context) -> Result<(), String> {
    let entity = cx.entity().unwrap().clone();
    let checker = CHECKER.with(Arc::clone);
    checker.begin_turn(&entity.key, entity.number);
    if number >= DELAY_UNIT {
        sleep(Duration::from_millis(number / DELAY_UNIT)).await;
    }
    *total += number % DELAY_UNIT;
    checker.end_turn(&entity.key);
    if cx.is_ask() {
        cx.reply(total).map_err(|error| error.to_string())?;
    }
    Ok(())
}

thread_local! {
    /// The checker of the current test. Each test runs on its own thread.
    static CHECKER: Arc<OwnershipChecker> = Arc::default();
}

/// Clears `OwnershipChecker`, for example before the test uses another cluster.
fn reset_checker() {
    CHECKER.with(|checker| checker.latest_turns.lock().unwrap().clear());
}

fn host(node: &Node) -> Entities {
    node.entities_with("k", 0_u64, add).in_memory().shards(64).start().unwrap()
}

/// Starts a cluster of `nodes` nodes, which all host the entity kind `k`.
async fn start(nodes: usize) -> (Network, Vec<Entities>) {
    start_with(nodes, |_, node| node.preset(Preset::Lan)).await
}

/// Like `start`, but the entities of a failed node wait for downing.
async fn start_without_roster(nodes: usize) -> (Network, Vec<Entities>) {
    start_with(nodes, crate::simulated::without_roster).await
}

async fn start_with(
    nodes: usize,
    configure: fn(usize, NodeBuilder) -> NodeBuilder,
) -> (Network, Vec<Entities>) {
    let network =
        Network::builder(nodes).seed(7).seeds(0..nodes.min(2)).latency(Duration::from_millis(1));
    let network = network.each(configure).start().await.unwrap();
    network.members().all_up(nodes).await;
    let hosts = network.nodes().iter().map(host).collect();
    (network, hosts)
}

fn shard_counts(hosts: &[Entities]) -> Vec<usize> {
    hosts.iter().map(|host| host.shards().len()).collect()
}

/// Waits until the shard counts of the hosts, sorted in ascending order, equal `expected`.
async fn settle(hosts: &[Entities], expected: &[usize]) {
    let started_at = Instant::now();
    loop {
        let mut counts = shard_counts(hosts);
        counts.sort_unstable();
        if counts == expected {
            return;
        }
        assert!(
            started_at.elapsed() < Duration::from_secs(90),
            "{counts:?} instead of {expected:?}"
        );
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
    for task in asks.collect::<Vec<_>>() {
        sums.push(task.await.unwrap());
    }
    sums
}

fn dead_letters(network: &Network) -> u64 {
    network.nodes().iter().map(|node| node.stats().dead_letters_total()).sum()
}
