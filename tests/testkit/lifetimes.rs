//! Randomized tests of children, pipes and watches. After any faults:
//!
//! - No child outlives its parent, and no piped future outlives the start that has piped it.
//! - Each piped future yields at most one message, and only to that start. If the start lives on,
//!   the message arrives.
//! - A registry that watches its sessions equals the live sessions.
//!
//! `TELLWIRE_SEEDS` runs more scenarios, and `TELLWIRE_SEED` replays a single scenario.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

mod actors;
mod ledger;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fastrand::Rng;
use tellwire::Node;
use tellwire::membership::MemberStatus;
use tellwire::node::{NodeBuilder, RegisterError};
use tellwire::settings::Preset;
use tellwire::testkit::cluster::Seeds;
use tellwire::testkit::{Leases, Network};
use tokio::runtime::Builder;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use self::actors::{List, Load, Poke, Registry, Session, Sessions, TIMEOUT, Worker};
use self::ledger::Ledger;

/// Guarantee: actor-lifetimes.
#[test]
fn children_pipes_and_watches_end_with_their_actors_after_random_faults() {
    Seeds::from_environment(3).run("lifetimes", |seed| {
        let runtime = Builder::new_current_thread().enable_all().start_paused(true).build();
        runtime.unwrap().block_on(async {
            let mut scenario = Scenario::new(seed).await;
            for _ in 0..scenario.rng.u8(1..=8) {
                scenario.inject_fault().await;
                scenario.wait().await;
            }
            scenario.heal_and_verify().await;
            scenario.stop_and_verify().await;
        });
        Ok(())
    });
}

/// A cluster in which each node has devices, and can run the registry and a singleton session.
struct Scenario {
    rng: Rng,
    network: Network,
    ledger: Ledger,
    load: Load,
    /// The number of devices on each node.
    devices: usize,
    /// The upper bound for the duration of a device's connection.
    connection_ms: u64,
    /// The graceful shutdowns of the nodes that have not been restarted yet.
    shutdowns: BTreeMap<usize, JoinHandle<()>>,
    history: Vec<String>,
}

impl Scenario {
    async fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let size = rng.usize(1..=5);
        let leases = (rng.u8(..3) == 0).then(Leases::new);
        let [latency, jitter] = [[0, 1, 20], [0, 5, 60]].map(|ms| rng.choice(ms).unwrap());
        let load = Load::draw(&mut rng);
        let devices = rng.usize(1..=3);
        let connection_ms = rng.choice([2_000, 15_000, 600_000]).unwrap();
        let header = format!(
            "TELLWIRE_SEED={seed}: {size} nodes, backend: {}, latency {latency}+{jitter} ms, \
             {devices} devices for up to {connection_ms} ms, {load:?}",
            leases.is_some()
        );
        let each = move |_, node: NodeBuilder| match &leases {
            Some(leases) => node.preset(Preset::Lan).lease(leases.another_way()),
            None => node.preset(Preset::Lan),
        };
        let network = Network::builder(size)
            .seed(seed)
            .seeds(0..size.min(3))
            .each(each)
            .latency(Duration::from_millis(latency))
            .jitter(Duration::from_millis(jitter))
            .invariants(Vec::new())
            .trace_lines(0);
        let mut scenario = Self {
            ledger: Ledger::new(rng.fork()),
            rng,
            network: network.start().await.unwrap(),
            load,
            devices,
            connection_ms,
            shutdowns: BTreeMap::new(),
            history: vec![header],
        };
        for node in scenario.network.nodes() {
            scenario.host(&node);
        }
        scenario.network.members().all_up(size).await;
        scenario.wait().await;
        scenario
    }

    fn host(&self, node: &Node) {
        let ledger = self.ledger.clone();
        let registry = node.singleton_with("registry", move |node, run| {
            node.serve(Registry, run.path, Sessions::factory(&ledger)).spawn()
        });
        registry.start().unwrap();

        let ledger = self.ledger.clone();
        let load = self.load;
        let parent = node.singleton_with("parent", move |node, run| {
            let actor = ledger.lock().add_run(format!("the singleton on {}", node.address()));
            node.serve(Session, run.path, Worker::factory(&ledger, actor, load)).spawn()
        });
        parent.start().unwrap();

        for device in 0..self.devices {
            let path = format!("/user/sessions/{device}");
            let ledger = self.ledger.clone();
            tokio::spawn(reconnect(node.clone(), path, ledger, load, self.connection_ms));
        }
    }

    async fn inject_fault(&mut self) {
        let size = self.network.size();
        // The first node usually runs the singletons.
        let node = if self.rng.u8(..3) == 0 { 0 } else { self.rng.usize(..size) };
        let other = self.rng.usize(..size);
        let fault = match self.rng.u8(..12) {
            0..=2 => {
                let side =
                    Vec::from_iter((0..size).filter(|i| *i == node || self.rng.u8(..4) == 0));
                self.network.recover();
                self.network.split(&[&side]).unwrap();
                format!("separate {side:?}")
            }
            3 if node != other => {
                self.network.cut_one_way(node, other).unwrap();
                format!("cut from {node} to {other}")
            }
            4 if node != other => {
                self.network.reset(node, other).unwrap();
                format!("reset the link from {node} to {other}")
            }
            5 => {
                self.network.crash(node).await.unwrap();
                format!("crash {node}")
            }
            6 => {
                self.restart(node).await;
                format!("restart {node}")
            }
            7 | 8 => self.shut_down(node),
            9 if self.is_running(other) => {
                let issuer = self.network.node(other).unwrap();
                let result = issuer.cluster().down(&self.network.address(node).unwrap()).await;
                format!("{other} downs {node}: {result:?}")
            }
            _ => {
                self.heal().await;
                "heal".to_owned()
            }
        };
        self.history.push(fault);
    }

    /// Starts a graceful shutdown, which later faults may interrupt.
    fn shut_down(&mut self, index: usize) -> String {
        let deadline = self.draw_duration();
        if self.is_running(index) {
            let node = self.network.node(index).unwrap();
            let shutdown = tokio::spawn(async move { _ = node.shutdown(deadline).await });
            self.shutdowns.insert(index, shutdown);
        }
        format!("shut down {index} within {deadline:?}")
    }

    async fn restart(&mut self, index: usize) {
        let node = self.network.restart(index).await.unwrap();
        self.shutdowns.remove(&index);
        self.host(&node);
    }

    async fn heal(&mut self) {
        self.network.recover();
        for node in 0..self.network.size() {
            if !self.is_running(node) {
                self.restart(node).await;
            }
        }
    }

    /// Ends the faults, and compares the registry with the sessions that are alive.
    async fn heal_and_verify(&mut self) {
        self.ledger.lock().is_calm = true;
        self.heal().await;
        self.history.push("calm".to_owned());
        self.wait_for_cluster().await;
        sleep(QUIET).await;
        self.ledger.lock().check_at_rest();
        self.require_no_violations();

        let registry = self.network.node(0).unwrap().group("registry").typed::<Registry>();
        let known = registry.ask_any(&List, TIMEOUT).await;
        let known = known.unwrap_or_else(|error| panic!("{error}\n{:#?}", self.history));
        let known = BTreeSet::from_iter(known.0);
        let mut record = self.ledger.lock();
        let live = record.live_actors();
        for &actor in live.symmetric_difference(&known) {
            let fault = if live.contains(&actor) { "lacks the live" } else { "has the dead" };
            let name = record.name(actor);
            record.violate(format!("the registry {fault} session {name}"));
        }
        // Without sessions and messages, the properties would hold trivially.
        let expected = (self.devices * self.network.size() + 1) * self.load.family_size();
        if live.len() != expected || record.deliveries < expected {
            record.violate(format!("{} of {expected} sessions are alive", live.len()));
        }
        drop(record);
        self.require_no_violations();
    }

    /// Waits until all nodes are up in one cluster.
    async fn wait_for_cluster(&self) {
        let nodes = self.network.nodes();
        let is_complete = |node: &Node| {
            let members = node.cluster().members();
            let is_up = |other: &Node| {
                members.iter().any(|member| {
                    *member.node() == other.unique_address() && member.status() == MemberStatus::Up
                })
            };
            members.len() == nodes.len() && nodes.iter().all(is_up)
        };
        for second in 0.. {
            assert!(second < 300, "the cluster has not healed\n{}", self.history.join("; "));
            sleep(Duration::from_secs(1)).await;
            if nodes.iter().all(is_complete) {
                return;
            }
        }
    }

    /// Shuts all nodes down, after which no actor and no future may remain.
    async fn stop_and_verify(&mut self) {
        for node in 0..self.network.size() {
            let shutdown = self.shut_down(node);
            self.history.push(shutdown);
        }
        for shutdown in std::mem::take(&mut self.shutdowns).into_values() {
            shutdown.await.unwrap();
        }
        sleep(Duration::from_millis(1)).await;
        let mut record = self.ledger.lock();
        record.check_at_rest();
        for actor in record.live_actors() {
            let name = record.name(actor);
            record.violate(format!("{name} has outlived its node"));
        }
        drop(record);
        self.require_no_violations();
    }

    async fn wait(&mut self) {
        let duration = self.draw_duration();
        self.history.push(format!("wait {duration:?}"));
        sleep(duration).await;
        self.require_no_violations();
    }

    /// Draws a duration that is shorter than a lease, an eviction or a downing, or longer.
    fn draw_duration(&mut self) -> Duration {
        let limit = self.rng.choice([20, 1_000, 7_000, 7_000, 18_000, 50_000]).unwrap();
        Duration::from_millis(self.rng.u64(..limit))
    }

    fn is_running(&self, node: usize) -> bool {
        self.network.is_live(node) && !self.shutdowns.contains_key(&node)
    }

    #[track_caller]
    fn require_no_violations(&self) {
        let violations = Vec::from_iter(self.ledger.lock().violations.iter().take(5).cloned());
        assert!(violations.is_empty(), "{}\n{violations:#?}", self.history.join("; "));
    }
}

/// Plays a device, which starts a new session at the same path as soon as its session has ended.
async fn reconnect(node: Node, path: String, ledger: Ledger, load: Load, connection_ms: u64) {
    loop {
        let actor = ledger.lock().add_actor(format!("{}{path}", node.address()), None);
        let session = node.serve(Session, path.as_str(), Worker::factory(&ledger, actor, load));
        let session = match session.max_restarts(load.max_restarts).spawn() {
            Ok(session) => session,
            Err(RegisterError::Stopped) => return,
            Err(error) => return ledger.lock().violate(error.to_string()),
        };
        // A node that is shutting down stops new sessions at once.
        let pause = sleep(Duration::from_millis(100));
        drop(session.tell(&Poke));
        let duration = Duration::from_millis(ledger.lock().rng.u64(..connection_ms));
        if timeout(duration, session.stopped()).await.is_err() && !ledger.lock().is_calm {
            session.stop();
        }
        session.stopped().await;
        ledger.lock().stopped(actor, "stopped");
        pause.await;
    }
}

/// A period long enough for all pipes to complete, and for all sessions to register.
const QUIET: Duration = Duration::from_secs(30);
