//! Compares commits on three hosts with and without observers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tellwire::testkit::Postgres;
use tellwire::{Node, Store};
use tokio::task::JoinSet;

use crate::common::BoxError;
use crate::counter::{self, Command, Counter, key};
use crate::load::{self, CALLERS};
use crate::sql::Rates;
use crate::{SHARDS, TIMEOUT, check, node, print_header, wait_until};

/// An observer's counter, and the latest count that the observer has seen.
struct Observation {
    number: u64,
    count: AtomicU64,
}

/// Alternates between rounds of the given duration, which also scales the number of keys.
pub(crate) async fn run(server: &Postgres, round: Duration) -> Result<(), BoxError> {
    let nodes = start_hosts(&server.database()?).await?;
    let many = (KEYS_PER_MS * u64::try_from(round.as_millis())?).clamp(OBSERVERS, MAX_KEYS);
    let first = nodes[0].clone();
    load::sweep(many, move |number| counter::request(&first, number, Command::Add)).await?;

    let title = format!("observers: {OBSERVERS} observers on {HOSTS} hosts, on PostgreSQL");
    print_header(&title, &["Load", "With observers", "Without", "Ratio", "Target"]);
    let spread = format!("256 callers, {many} keys, of which {OBSERVERS} are observed");
    for (name, keys) in [("256 callers, one observed key", 1), (spread.as_str(), many)] {
        let mut rates = Rates::default();
        for _ in 0..ROUNDS {
            rates.measured.push(measure_observed(&nodes, keys, round).await?);
            rates.baseline.push(measure(&nodes, keys, round).await?);
        }
        rates.print(name, Some(0.9));
    }
    for node in &*nodes {
        node.shutdown(TIMEOUT).await;
    }
    Ok(())
}

async fn start_hosts(url: &str) -> Result<Arc<[Node]>, BoxError> {
    let mut nodes = Vec::new();
    for _ in 0..HOSTS {
        nodes.push(node(nodes.first()).await?);
    }
    let mut hosts = Vec::new();
    for node in &nodes {
        let store = Store::connect(url).await?;
        let deliveries = Arc::default();
        let counters = node.entities_of(move |_| Counter::new(&deliveries));
        hosts.push(counters.persist_in(&store).readable().start()?);
    }
    let is_balanced = || hosts.iter().all(|host| host.shards().len() >= SHARDS / HOSTS);
    wait_until("the rebalance", is_balanced).await?;
    Ok(nodes.into())
}

/// Returns the rate of increments of random counters, from callers on random hosts.
async fn measure(nodes: &Arc<[Node]>, keys: u64, round: Duration) -> Result<f64, BoxError> {
    let before = counter::total(&nodes[0], keys).await?;
    let hosts = Arc::clone(nodes);
    let increment = move |_| {
        counter::request(&hosts[fastrand::usize(..HOSTS)], fastrand::u64(..keys), Command::Add)
    };
    // Meanwhile, the long polls of the observers begin, or those of the last round are cancelled.
    let warm_up = load::repeat(CALLERS, round / 5, increment.clone()).await?;
    let completed = load::repeat(CALLERS, round, increment).await?;
    let added = counter::total(&nodes[0], keys).await? - before;
    check("the sum of the increments", added, warm_up.requests + completed.requests)?;
    Ok(completed.rate())
}

/// Like [`measure`], but with observers, each of which must reach the final state.
async fn measure_observed(
    nodes: &Arc<[Node]>,
    keys: u64,
    round: Duration,
) -> Result<f64, BoxError> {
    let mut observers = JoinSet::new();
    let mut observations = Vec::new();
    for (observer, node) in (0..OBSERVERS).zip(nodes.iter().cycle()) {
        let observation = Arc::new(Observation { number: observer % keys, count: 0.into() });
        observers.spawn(observe(node.clone(), Arc::clone(&observation)));
        observations.push(observation);
    }
    let measuring = async {
        wait_for_observers(&nodes[0], &observations).await?;
        let rate = measure(nodes, keys, round).await?;
        wait_for_observers(&nodes[0], &observations).await.map(|()| rate)
    };
    let rate = tokio::select! {
        biased;
        Some(ended) = observers.join_next() => Err(format!("an observer ended: {ended:?}").into()),
        rate = measuring => rate,
    };
    observers.shutdown().await;
    rate
}

async fn observe(node: Node, observation: Arc<Observation>) -> Result<(), BoxError> {
    let mut states = node.entity_of::<Counter>(&key(observation.number)).observe(TIMEOUT).await?;
    while let Some(state) = states.next().await {
        observation.count.store(state?.unwrap_or(0), Ordering::Relaxed);
    }
    Ok(())
}

async fn wait_for_observers(
    node: &Node,
    observations: &[Arc<Observation>],
) -> Result<(), BoxError> {
    for observation in observations {
        let current = counter::request(node, observation.number, Command::Get).await?;
        wait_until("an observer", || observation.count.load(Ordering::Relaxed) == current).await?;
    }
    Ok(())
}

const HOSTS: usize = 3;
const OBSERVERS: u64 = 1_000;
/// The number of written keys for each millisecond of a round, which keeps a smoke test short.
const KEYS_PER_MS: u64 = 20;
const MAX_KEYS: u64 = 20_000;
const ROUNDS: usize = 5;
