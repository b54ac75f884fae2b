//! Deterministic simulation of busy, persistent entities under handoffs and faults.
//!
//! One node only sends tells; three nodes host and ask the entities. Each round starts a handoff,
//! and injects a fault at a random step of the handoff. Afterwards [`Ledger::verify`] checks that
//! every acknowledged write is stored, and that every tell was handled once or reported as lost.
//!
//! `TELLWIRE_SEED` is the first seed, and `TELLWIRE_SEEDS` is the number of seeds. Odd seeds use
//! group commit.

mod ledger;

use std::sync::Arc;
use std::time::Duration;

use tellwire::Node;
use tellwire::entity::Entities;
use tellwire::node::NodeBuilder;
use tellwire::settings::Preset;
use tellwire::testkit::network::Conditions;
use tellwire::testkit::{DatabaseConnection, Network, SimulatedDatabase};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep};

use self::ledger::{KEYS, KIND, Ledger, Losses};

const SENDER: usize = 0;
const HOSTS: [usize; 3] = [1, 2, 3];
const ROUNDS: usize = 2;
const SLOW_LATENCY: Duration = Duration::from_millis(150);

/// The class of faults that a run injects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Faults {
    /// Handoffs and short outages of the whole database, which must lose nothing.
    Ordinary,
    /// Outages of the whole database, including long outages, and outages of a single host's
    /// connection.
    Database,
    /// Partitions that last until the cluster removes a member.
    Partitions,
    /// Crashes, partitions and outages of any length.
    All,
}

/// The step of a handoff at which a fault is injected.
#[derive(Debug, Clone, Copy)]
enum Step {
    Pausing,
    Holding,
    Arrived,
}

struct Host {
    connection: DatabaseConnection,
    entities: Option<Entities>,
    callers: JoinSet<()>,
}

struct Simulation {
    groups_commits: bool,
    random: fastrand::Rng,
    faults: Faults,
    network: Network,
    /// The latency of links that are not slowed down.
    latency: Duration,
    /// The hosts, indexed by node number. The sender's entry is unused.
    hosts: Vec<Host>,
    ledger: Arc<Ledger>,
}

impl Simulation {
    async fn start(seed: u64) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        let faults = [Faults::Ordinary, Faults::Database, Faults::Partitions, Faults::All]
            [random.usize(..4)];
        let lan = |_, node: NodeBuilder| node.preset(Preset::Lan);
        let network = Network::builder(4).seed(seed).seeds([0, 1]).each(lan).trace_lines(0);
        // The link invariants are tested separately, and assume shorter timeouts.
        let network = network.invariants(Vec::new());
        let latency = millis(random.u64(1..20));
        let network = network.latency(latency).start().await.unwrap();
        network.members().all_up(4).await;
        let database = SimulatedDatabase::new().latency(millis(random.u64(1..10)));
        let host =
            |_| Host { connection: database.connect(), entities: None, callers: JoinSet::new() };
        let hosts = (0..4).map(host).collect();
        let ledger = Arc::default();
        let mut simulation =
            Self { groups_commits: seed % 2 == 1, random, faults, network, latency, hosts, ledger };
        simulation.ledger.count_dead_letters(&simulation.node(SENDER), Losses::AtSender);
        for host in HOSTS {
            simulation.boot(host);
        }
        simulation.wait_for_all_shards().await;
        simulation
    }

    fn node(&self, node: usize) -> Node {
        self.network.node(node).unwrap()
    }

    /// Starts the workload of a host: the entity kind, and a task that keeps asking the entities.
    fn boot(&mut self, host: usize) {
        let node = self.node(host);
        self.ledger.count_dead_letters(&node, Losses::AtHost);
        self.hosts[host].entities =
            Some(ledger::host(&node, &self.hosts[host].connection.store(), self.groups_commits));
        let caller = Arc::clone(&self.ledger).keep_asking(node, self.random.fork());
        self.hosts[host].callers.spawn(caller);
    }

    async fn round(&mut self) {
        let index = self.random.usize(..3);
        let moving = HOSTS[index];
        let other = HOSTS[(index + self.random.usize(1..3)) % 3];
        let is_join = self.random.bool();
        if is_join {
            self.start_leaving(moving).await.unwrap();
        }
        self.ledger.tell_backlogs(&self.node(SENDER), &mut self.random).await;
        // Slow links widen the window between a step of the handoff and its confirmation.
        let is_slow = self.random.bool();
        self.set_latency(moving, if is_slow { SLOW_LATENCY } else { self.latency });
        sleep(millis(self.random.u64(..300))).await;
        let leaving = (!is_join).then(|| self.start_leaving(moving));
        if is_join {
            self.restart_stopped().await;
        }
        let step = [Step::Pausing, Step::Holding, Step::Arrived][self.random.usize(..3)];
        self.wait_for(step).await;
        self.ledger.tell_backlogs(&self.node(SENDER), &mut self.random).await;
        let (victim, peer) = if self.random.bool() { (moving, other) } else { (other, moving) };
        let duration = self.inject_fault(victim, peer).await;
        eprintln!("  {moving} joins: {is_join}; at {step:?}, {victim} or {peer} for {duration:?}");
        sleep(duration).await;
        self.network.recover();
        self.set_latency(moving, self.latency);
        for host in &self.hosts {
            host.connection.restore();
        }
        if let Some(leaving) = leaving {
            drop(leaving.await);
        }
        self.restart_stopped().await;
        self.wait_for_all_shards().await;
    }

    /// Sets the latency of a host's links, in both directions.
    fn set_latency(&self, host: usize, latency: Duration) {
        let mut conditions = Conditions::default();
        conditions.latency = latency;
        for peer in (0..self.network.size()).filter(|peer| *peer != host) {
            self.network.set_conditions(host, peer, conditions.clone()).unwrap();
            self.network.set_conditions(peer, host, conditions.clone()).unwrap();
        }
    }

    /// Stops the entities of a host, or shuts its node down.
    fn start_leaving(&mut self, host: usize) -> JoinHandle<()> {
        let entities = self.hosts[host].entities.take().unwrap();
        // Long enough to outlast a short outage.
        let long = self.faults == Faults::Ordinary || self.random.bool();
        let deadline = Duration::from_secs(if long { 70 } else { 4 });
        let keeps_node = self.random.bool();
        eprintln!("  {host} leaves within {deadline:?}; its node stays: {keeps_node}");
        if keeps_node {
            return tokio::spawn(entities.stop(deadline));
        }
        let node = self.node(host);
        self.hosts[host].callers.abort_all();
        self.hosts[host].callers.detach_all();
        tokio::spawn(async move {
            node.shutdown(deadline).await;
        })
    }

    /// Restarts the hosts that have left or crashed.
    async fn restart_stopped(&mut self) {
        for host in HOSTS {
            let Host { connection, entities, callers } = &self.hosts[host];
            if entities.is_some() {
                continue;
            }
            if callers.is_empty() {
                if self.network.is_live(host) {
                    self.network.crash(host).await.unwrap();
                }
                self.network.restart(host).await.unwrap();
                self.boot(host);
            } else {
                self.hosts[host].entities =
                    Some(ledger::host(&self.node(host), &connection.store(), self.groups_commits));
            }
        }
    }

    /// Waits until a handoff has reached `step`, for at most ten seconds, and then for a short
    /// random delay.
    async fn wait_for(&mut self, step: Step) {
        let sender = self.node(SENDER);
        let entities: Vec<_> = (0..KEYS).map(|key| sender.entity(KIND, &key.to_string())).collect();
        let shards = |hosts: &[Host]| -> Vec<_> {
            hosts.iter().flat_map(|host| &host.entities).flat_map(Entities::shards).collect()
        };
        let before = shards(&self.hosts);
        let deadline = Instant::now() + Duration::from_secs(10);
        while Instant::now() < deadline {
            let has_reached = match step {
                Step::Pausing => true,
                Step::Holding => entities.iter().any(|entity| entity.location().is_none()),
                Step::Arrived => shards(&self.hosts).iter().any(|shard| !before.contains(shard)),
            };
            if has_reached {
                break;
            }
            sleep(millis(2)).await;
        }
        let spread = if matches!(step, Step::Pausing) { 150 } else { 15 };
        sleep(millis(self.random.u64(..spread))).await;
    }

    /// Injects a random fault, and returns how long the fault should last.
    async fn inject_fault(&mut self, victim: usize, peer: usize) -> Duration {
        let choices = match self.faults {
            Faults::Ordinary => 0..2,
            Faults::Database => 2..5,
            Faults::Partitions => 6..9,
            Faults::All => 4..10,
        };
        let choice = self.random.u8(choices);
        eprintln!("  fault {choice}");
        let cut_all = || {
            for host in &self.hosts {
                host.connection.cut();
            }
        };
        let max_seconds = match choice {
            0 => 1,
            1 => {
                cut_all();
                24
            }
            2 => {
                cut_all();
                45
            }
            3 | 4 => {
                self.hosts[victim].connection.cut();
                20
            }
            5 => {
                drop(self.network.reset(victim, peer));
                1
            }
            6 => {
                self.network.cut(victim, peer).unwrap();
                30
            }
            7 | 8 => {
                self.network.isolate(victim).unwrap();
                40
            }
            _ => {
                self.ledger.exempt_tells_on(&self.node(victim), &self.node(SENDER));
                self.hosts[victim].entities = None;
                self.hosts[victim].callers.shutdown().await;
                self.network.crash(victim).await.unwrap();
                5
            }
        };
        let min_seconds = if self.faults == Faults::Partitions { 25 } else { 0 };
        millis(self.random.u64(min_seconds * 1_000..max_seconds * 1_000))
    }

    async fn wait_for_all_shards(&self) {
        self.network.members().all_up(4).await;
        let deadline = Instant::now() + Duration::from_secs(120);
        loop {
            let entities = self.hosts.iter().flat_map(|host| &host.entities);
            let counts: Vec<_> = entities.map(|entities| entities.shards().len()).collect();
            if counts.iter().sum::<usize>() == 16 && !counts.contains(&0) {
                return;
            }
            if Instant::now() >= deadline {
                for node in self.network.nodes() {
                    eprintln!("{}", node.cluster().explain().await.unwrap());
                }
                panic!("the shards are not allocated: {counts:?}");
            }
            sleep(millis(100)).await;
        }
    }

    async fn finish(mut self) {
        for host in &mut self.hosts {
            host.callers.shutdown().await;
        }
        let allowed: &[Losses] = match self.faults {
            Faults::Ordinary => &[],
            Faults::Database => &[Losses::AtSender],
            // A dead letter report cannot cross a partition.
            Faults::Partitions | Faults::All => &[Losses::AtSender, Losses::AtHost],
        };
        self.ledger.verify(&self.node(SENDER), allowed).await;
    }
}

fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Guarantee: faulty-handoffs.
#[test]
fn acknowledged_writes_are_stored_and_each_tell_is_handled_once_or_reported() {
    let variable = |name| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let first = variable("TELLWIRE_SEED").unwrap_or(0);
    let run = |seed| {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().start_paused(true).build().unwrap().block_on(async {
            let mut simulation = Simulation::start(seed).await;
            eprintln!("seed {seed}: {:?}", simulation.faults);
            for _ in 0..ROUNDS {
                simulation.round().await;
            }
            simulation.finish().await;
        });
    };
    let seeds = first..first + variable("TELLWIRE_SEEDS").unwrap_or(20);
    let failed: Vec<_> =
        seeds.filter(|seed| std::panic::catch_unwind(|| run(*seed)).is_err()).collect();
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
}
