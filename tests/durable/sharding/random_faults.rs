//! Randomized fault injection for entities: no key ever runs on two nodes at once, and every entity
//! answers once the faults have ended.

use std::time::Duration;

use tellwire::Node;
use tellwire::entity::Entities;
use tellwire::testkit::Network;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::{WAIT, add_to, host, reset_checker, settle};

const NODES: usize = 5;
const KEYS: usize = 100;

struct Scenario {
    seed: u64,
    random: fastrand::Rng,
    network: Network,
    hosts: Vec<Option<Entities>>,
    load: JoinSet<()>,
}

impl Scenario {
    async fn start(seed: u64) -> Self {
        reset_checker();
        let network = Network::builder(NODES).seed(seed).seeds([0, 1, 2]);
        let network = network.latency(Duration::from_millis(1)).start().await.unwrap();
        network.members().all_up(NODES).await;
        let hosts = network.nodes().iter().map(|node| Some(host(node))).collect();
        Self { seed, random: fastrand::Rng::with_seed(seed), network, hosts, load: JoinSet::new() }
    }

    /// Applies a random fault or recovery, and returns a description.
    async fn inject_fault(&mut self) -> String {
        let node = self.random.usize(..NODES);
        let other = (node + self.random.usize(1..NODES)) % NODES;
        let live = (0..NODES).filter(|node| self.network.is_live(*node)).count();
        match (self.network.is_live(node), self.random.u8(..8)) {
            (false, _) => {
                self.hosts[node] = Some(host(&self.network.restart(node).await.unwrap()));
                format!("{node} starts")
            }
            (true, 0 | 1) if live > 3 => {
                self.hosts[node] = None;
                self.network.crash(node).await.unwrap();
                format!("{node} crashes")
            }
            (true, 2) if live > 3 => {
                let leaving = self.network.node(node).unwrap();
                leaving.shutdown(Duration::from_secs(self.random.u64(1..20))).await;
                self.hosts[node] = None;
                self.network.crash(node).await.unwrap();
                format!("{node} has shut down")
            }
            (true, 3) => {
                self.network.cut(node, other).unwrap();
                format!("{node} and {other} are partitioned from each other")
            }
            (true, 4) => {
                self.network.split(&[&[0, 1], &[2, 3, 4]]).unwrap();
                "the network splits in two".to_owned()
            }
            (true, 5) => {
                self.network.reset(node, other).unwrap();
                format!("the link from {node} to {other} breaks")
            }
            (true, 6) if self.hosts[node].is_some() => {
                self.hosts[node].take().unwrap().stop(WAIT).await;
                self.hosts[node] = Some(host(&self.network.node(node).unwrap()));
                format!("{node} has restarted its entities")
            }
            _ => {
                self.network.recover();
                "the network heals".to_owned()
            }
        }
    }

    /// Spawns a task that keeps adding to all sums from `node` until the task is aborted.
    fn spawn_load(&mut self, node: Node) {
        self.load.spawn(async move {
            let entities: Vec<_> =
                (0..KEYS).map(|key| node.entity("k", &key.to_string())).collect();
            loop {
                for entity in &entities {
                    drop(entity.tell(&1_u64));
                }
                drop(entities[0].ask::<u64, u64>(&1, Duration::from_secs(1)).await);
                sleep(Duration::from_millis(50)).await;
            }
        });
    }

    async fn recover_and_verify(&mut self) {
        self.network.recover();
        for node in 0..NODES {
            if !self.network.is_live(node) {
                self.hosts[node] = Some(host(&self.network.restart(node).await.unwrap()));
            }
        }
        self.network.members().all_up(NODES).await;
        let hosts: Vec<_> = self.hosts.iter().flatten().cloned().collect();
        let started_at = Instant::now();
        settle(&hosts, &[12, 13, 13, 13, 13]).await;
        eprintln!("seed {}: balanced after {:?}", self.seed, started_at.elapsed());
        for node in self.network.nodes() {
            add_to(&node, KEYS, 1).await;
        }
    }
}

/// Guarantee: rosterless-entity.
#[tokio::test(start_paused = true)]
async fn no_entity_runs_twice_and_all_recover_after_random_faults() {
    let seeds = std::env::var("TELLWIRE_SEEDS").ok().and_then(|text| text.parse().ok());
    let first = std::env::var("TELLWIRE_SEED").ok().and_then(|text| text.parse().ok());
    let first = first.unwrap_or(0);
    let count = seeds.unwrap_or(3_u64);
    for seed in first..first + count {
        let mut scenario = Scenario::start(seed).await;
        for node in scenario.network.nodes() {
            scenario.spawn_load(node);
        }
        for _ in 0..12 {
            let description = scenario.inject_fault().await;
            eprintln!("seed {seed}: {description}");
            sleep(Duration::from_millis(scenario.random.u64(..4_000))).await;
        }
        scenario.recover_and_verify().await;
        scenario.load.shutdown().await;
        for node in scenario.network.nodes() {
            node.shutdown(Duration::from_secs(1)).await;
        }
    }
}
