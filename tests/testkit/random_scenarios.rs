//! Randomized cluster tests: complete nodes receive operator commands at arbitrary moments during
//! crashes and partitions.
//!
//! Once the faults have ended, the nodes must form a single cluster with a single singleton
//! instance, and no node may report a diagnostic.
//!
//! `TELLWIRE_SEEDS` runs more scenarios, and `TELLWIRE_SEED` replays a single scenario.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fastrand::Rng;
use tellwire::Node;
use tellwire::admin::Admin;
use tellwire::diagnostic::Code;
use tellwire::entity::Entities;
use tellwire::membership::downing::{
    Alone, DownAll, KeepMajority, KeepOldest, StableAfter, StaticQuorum, Unstable,
};
use tellwire::membership::settings::ClusterSettings;
use tellwire::membership::{MemberStatus, Phase};
use tellwire::node::{Context, NodeBuilder, Peers};
use tellwire::settings::Preset;
use tellwire::singleton::Singleton;
use tellwire::testkit::cluster::Seeds;
use tellwire::testkit::{Leases, Network};
use tokio::runtime::Builder;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};

use crate::singletons::{CheckedSingleton, InstanceChecker, SLOW};

#[test]
fn cluster_recovers_from_random_commands_and_faults() {
    // Seed 2088: a joining node knows only two members, of which the first restarts and the second
    // leaves.
    let config = ScenarioConfig { regression_seeds: &[2088], ..DEFAULT_CONFIG };
    run_scenario(config, async |scenario| {
        scenario.run_commands_and_verify().await;
    });
}

#[test]
fn cluster_with_minimum_size_recovers_from_random_commands() {
    let config = ScenarioConfig { seeds: 2, minimum: 4, ..DEFAULT_CONFIG };
    run_scenario(config, async |scenario| scenario.run_commands_and_verify().await);
}

#[test]
fn singleton_is_unique_when_nodes_join_split_cluster_below_minimum() {
    // Seed 11: each side keeps one founding member, and gains enough new nodes to reach the
    // minimum.
    let config = ScenarioConfig { seeds: 6, minimum: 3, regression_seeds: &[11], ..DEFAULT_CONFIG };
    run_scenario(config, async |scenario| {
        for node in 0..scenario.size {
            scenario.network.crash(node).await.unwrap();
        }
        scenario.restart(0).await;
        scenario.restart(1).await;
        scenario.wait_under_load(LONG / 4).await;
        let split_index = scenario.rng.usize(2..=3);
        for node in 2..scenario.size {
            if node == split_index {
                let (one_side, other_side): (Vec<_>, Vec<_>) =
                    (0..scenario.size).partition(|index| index % 2 == 0);
                scenario.network.split(&[&one_side, &other_side]).unwrap();
                scenario.history.push("split".to_owned());
                scenario.wait().await;
            }
            scenario.restart(node).await;
            scenario.wait().await;
        }
        scenario.wait_under_load(LONG).await;
        scenario.heal_and_verify().await;
        scenario.assert_singleton_never_overlapped();
    });
}

#[test]
fn cluster_recovers_from_rapid_membership_churn() {
    // Seed 1869: a `Welcome` is lost, and the only remaining member is not a seed node.
    let config = ScenarioConfig { regression_seeds: &[1869], ..DEFAULT_CONFIG };
    run_scenario(config, async |scenario| {
        scenario.max_delays_ms = &[200, 1_000, 2_000, 6_000];
        for _ in 0..scenario.rng.u8(6..=20) {
            match scenario.rng.u8(0..12) {
                0 | 1 => scenario.change_network(),
                2 => scenario.down_random_member().await,
                3..=5 => scenario.leave_or_shut_down(),
                _ => scenario.restart_random_node().await,
            }
            scenario.wait().await;
        }
        scenario.heal_and_verify().await;
    });
}

#[test]
fn singleton_is_unique_when_nodes_leave_during_partitions() {
    // Seed 1838: a node is already `Down` when its own downing decision is due.
    let config = ScenarioConfig { regression_seeds: &[1838], ..DEFAULT_CONFIG };
    run_scenario(config, async |scenario| {
        for _ in 0..scenario.rng.u8(2..=6) {
            match scenario.rng.u8(0..3) {
                0 => scenario.change_network(),
                _ => scenario.leave_or_shut_down(),
            }
            scenario.wait().await;
        }
        scenario.network.recover();
        sleep(LONG).await;
        scenario.assert_singleton_never_overlapped();
    });
}

#[test]
fn busy_singleton_is_unique_during_graceful_restarts() {
    run_graceful_restarts(1);
}

#[test]
fn busy_singleton_is_unique_during_restarts_across_data_centres() {
    run_graceful_restarts(3);
}

fn run_graceful_restarts(centres: usize) {
    let config = ScenarioConfig { centres, seeds: 6, ..DEFAULT_CONFIG };
    run_scenario(config, async |scenario| {
        scenario.max_delays_ms = &[200, 1_000, 4_000];
        for _ in 0..scenario.rng.u8(8..=24) {
            match scenario.rng.u8(0..5) {
                0 => scenario.keep_busy(),
                1 | 2 => scenario.leave_or_shut_down(),
                _ => scenario.restart_departed_nodes().await,
            }
            scenario.wait().await;
        }
        scenario.heal_and_verify().await;
        scenario.assert_singleton_never_overlapped();
    });
}

#[test]
fn singleton_is_unique_across_crashes_with_members_files() {
    // Seeds 343 and 489: two nodes form a cluster at the same moment.
    let config = ScenarioConfig {
        seeds: 6,
        has_members_files: true,
        regression_seeds: &[343, 489],
        ..DEFAULT_CONFIG
    };
    run_scenario(config, async |scenario| {
        // Change the network only once, because a node that changes sides may count for both sides.
        // So may a node that reaches both sides and has an outdated members file. Preventing the
        // latter requires a lease, and about one scenario in a thousand fails (seed 1079).
        scenario.change_network();
        scenario.run_crashes_and_verify().await;
    });
}

#[test]
fn singleton_is_unique_with_mixed_strategies_and_members_files() {
    let config = ScenarioConfig { seeds: 6, has_members_files: true, ..DEFAULT_CONFIG };
    run_scenario(config, async |scenario| {
        for _ in 0..scenario.rng.u8(3..=10) {
            match scenario.rng.u8(0..8) {
                0 => scenario.crash().await,
                1 | 2 => scenario.cut_power().await,
                3 => scenario.leave_or_shut_down(),
                4 | 5 => scenario.change_strategies(),
                _ => scenario.restart_random_node().await,
            }
            scenario.wait().await;
        }
        sleep(LONG / 2).await;
        scenario.assert_singleton_never_overlapped();
    });
}

#[test]
fn singleton_is_unique_across_crashes_with_data_centres() {
    // Seed 71: two of three data centres are restarted during the partition.
    let config = ScenarioConfig {
        centres: 3,
        seeds: 6,
        has_members_files: true,
        regression_seeds: &[71],
        ..DEFAULT_CONFIG
    };
    run_scenario(config, async |scenario| {
        if scenario.rng.bool() {
            scenario.isolate_data_centre()
        } else {
            scenario.change_network()
        }
        scenario.run_crashes_and_verify().await;
    });
}

#[test]
fn cluster_with_data_centres_recovers_from_random_commands() {
    let config = ScenarioConfig { centres: 3, ..DEFAULT_CONFIG };
    run_scenario(config, async |scenario| {
        scenario.isolate_data_centre();
        scenario.run_commands_and_verify().await;
    });
}

#[test]
fn entities_groups_and_states_recover_from_random_commands() {
    for centres in [1, 3] {
        run_scenario(ScenarioConfig { centres, ..DEFAULT_CONFIG }, async |scenario| {
            scenario.add_services().await;
            scenario.run_commands_and_verify().await;
        });
    }
}

#[test]
fn entities_are_unique_across_crashes_with_members_files() {
    // Seed 3: the coordinator is killed before its successor has learned of all new members.
    for centres in [1, 3] {
        run_scenario(
            ScenarioConfig { centres, seeds: 6, has_members_files: true, ..DEFAULT_CONFIG },
            async |scenario| {
                scenario.add_services().await;
                if centres > 1 && scenario.rng.bool() {
                    scenario.isolate_data_centre()
                } else {
                    scenario.change_network()
                }
                scenario.run_crashes_and_verify().await;
            },
        );
    }
}

#[test]
fn nothing_runs_twice_during_one_way_partition() {
    run_scenario(
        ScenarioConfig { seeds: 6, has_members_files: true, ..DEFAULT_CONFIG },
        async |scenario| {
            scenario.add_services().await;
            scenario.cut_one_direction();
            scenario.wait().await;
            scenario.run_crashes_and_verify().await;
        },
    );
}

#[test]
fn cluster_with_random_settings_completes_downing_and_recovers() {
    run_scenario(
        ScenarioConfig { has_random_settings: true, ..DEFAULT_CONFIG },
        async |scenario| {
            scenario.run_random_commands().await;
            if scenario.rng.bool() {
                scenario.assert_no_overdue_downing().await;
            }
            scenario.heal_and_verify().await;
        },
    );
}

#[test]
fn nothing_runs_twice_with_random_settings_and_members_files() {
    // These seeds cover two cases. A node forms a cluster without a former member, and is killed
    // while waiting for the member. Two new nodes that do not know each other outlive all full
    // members.
    run_scenario(
        ScenarioConfig {
            seeds: 6,
            has_members_files: true,
            has_random_settings: true,
            regression_seeds: &[440, 635],
            ..DEFAULT_CONFIG
        },
        async |scenario| {
            scenario.add_services().await;
            scenario.change_network();
            scenario.run_crashes_and_verify().await;
        },
    );
}

/// Returns random cluster settings for a cluster of `size` nodes.
fn random_settings(rng: &mut Rng, size: usize) -> ClusterSettings {
    let mut settings = ClusterSettings::default();
    let seconds = Duration::from_secs;
    settings.minimum.members = if rng.u8(0..3) == 0 { rng.usize(2..=size) } else { 0 };
    settings.weakly_up_after = rng.choice([None, Some(1), Some(7), Some(30)]).unwrap().map(seconds);
    settings.downing.unstable = if rng.bool() { Unstable::Wait } else { Unstable::DownAll };
    if rng.bool() {
        settings.downing.stable_after = StableAfter::Fixed(seconds(rng.u64(6..=12)));
    }
    settings
}

/// Configures the downing strategy with the index `strategy`. Index 0 is the default strategy.
fn with_strategy(node: NodeBuilder, strategy: u8, size: usize) -> NodeBuilder {
    match strategy {
        0 => node,
        1 => node.downing(KeepMajority::new().with_role("even")),
        2 => node.downing(StaticQuorum::new((size / 2 + 1).try_into().unwrap())),
        3 => node.downing(KeepOldest::new(Alone::Keep)),
        4 => node.downing(KeepOldest::new(Alone::Down)),
        5 => node.downing(KeepOldest::new(Alone::Down).with_role("even")),
        _ => node.downing(DownAll),
    }
}

/// Runs the scenario for the default seeds and then for `regression_seeds`. If an environment
/// variable selects the seeds, runs only the selected seeds.
fn run_scenario(config: ScenarioConfig, script: impl AsyncFn(&mut Scenario)) {
    let run_seed = |seed| {
        let runtime = Builder::new_current_thread().enable_all().start_paused(true).build();
        runtime.unwrap().block_on(async { script(&mut Scenario::new(seed, config).await).await });
        Ok(())
    };
    Seeds::from_environment(SEEDS).run("random_scenarios", run_seed);
    if Seeds::from_environment(0) == Seeds::from_environment(1) {
        return;
    }
    config.regression_seeds.iter().copied().try_for_each(run_seed).unwrap();
}

#[derive(Clone, Copy)]
struct ScenarioConfig {
    /// The maximum number of data centres.
    centres: usize,
    /// The maximum number of seed nodes.
    seeds: usize,
    /// Whether the nodes have members files.
    has_members_files: bool,
    /// The number of members required before any member becomes `Up`, capped at the number of
    /// nodes.
    minimum: usize,
    /// Whether the downing strategy and the cluster settings, including `minimum`, are chosen at
    /// random.
    has_random_settings: bool,
    regression_seeds: &'static [u64],
}

#[derive(Default)]
struct Epochs {
    /// For each entity, the epoch in which the latest message was handled.
    last: BTreeMap<String, u64>,
    /// The first entity that handled a message after a later epoch had begun, and the entity's
    /// node.
    violation: Option<(String, usize)>,
}

/// A command that tells a node to leave or to shut down.
struct Departure {
    is_shutdown: bool,
    /// The task that runs the command.
    task: JoinHandle<()>,
}

/// A scenario: a cluster and the history of the actions applied to the cluster.
struct Scenario {
    rng: Rng,
    size: usize,
    minimum: usize,
    /// The number of data centres, to which the nodes are assigned in round-robin order.
    centres: usize,
    /// Whether the cluster and the singleton use a lease.
    is_leased: bool,
    /// A bit mask of the nodes that use a different downing strategy from their next start.
    other_strategy_mask: Arc<AtomicU8>,
    network: Network,
    checker: Arc<InstanceChecker>,
    singletons: BTreeMap<usize, Singleton>,
    /// The entity kinds of the scenario, if any. `hosts` has the handle for each node and kind.
    kinds: &'static [&'static str],
    hosts: BTreeMap<(usize, &'static str), Entities>,
    epochs: Arc<Mutex<Epochs>>,
    /// The nodes that were told to leave or to shut down since their last start.
    departures: BTreeMap<usize, Departure>,
    /// Upper bounds for the delay between two commands, in milliseconds. Each delay uses a randomly
    /// chosen bound.
    max_delays_ms: &'static [u64],
    history: Vec<String>,
}

impl Scenario {
    async fn new(seed: u64, config: ScenarioConfig) -> Self {
        let ScenarioConfig {
            centres, seeds, has_members_files, minimum, has_random_settings, ..
        } = config;
        let mut rng = Rng::with_seed(seed);
        let size = rng.usize(2..=6);
        let is_leased = rng.u8(0..3) == 0;
        let jitter = Duration::from_millis(rng.choice([0, 20, 150]).unwrap());
        let leases = Leases::new();
        let folder = tempfile::tempdir().unwrap();
        let other_strategy_mask = Arc::<AtomicU8>::default();
        let bits = Arc::clone(&other_strategy_mask);
        let centres = if centres > 1 { rng.usize(2..=centres) } else { 1 };
        let mut settings = ClusterSettings::default();
        let mut strategy = 0;
        settings.minimum.members = minimum.min(size);
        let mut header =
            format!("TELLWIRE_SEED={seed}: {size} nodes in {centres}, lease: {is_leased}");
        if has_random_settings {
            settings = random_settings(&mut rng, size);
            strategy = rng.u8(0..7);
            let chosen = (&settings.minimum.members, settings.weakly_up_after, &settings.downing);
            header = format!("{header}, strategy {strategy}, {chosen:?}");
        }
        // The checker counts instances, and with a roster, a suspended instance outlives the start
        // of its successor. The simulation suite checks the polls instead.
        settings.failover.enabled = false;
        let minimum = settings.minimum.members;
        let each = move |number: usize, node: NodeBuilder| {
            let node =
                node.preset(Preset::Lan).cluster_settings(settings.clone()).admin(Peers::Any);
            let node =
                node.roles((has_random_settings && (number / centres) % 2 == 0).then_some("even"));
            let node = with_strategy(node, strategy, size.div_ceil(centres));
            let node =
                if centres > 1 { node.data_centre(format!("c{}", number % centres)) } else { node };
            let file = folder.path().join(number.to_string());
            let node = if has_members_files { node.members_file(file) } else { node };
            let has_other_strategy = bits.load(Ordering::Relaxed) >> number & 1 == 1;
            let node =
                if has_other_strategy { node.downing(KeepOldest::new(Alone::Keep)) } else { node };
            if is_leased { node.lease(leases.another_way()) } else { node }
        };
        let network = Network::builder(size).seed(seed).seeds(0..seeds.min(size)).each(each);
        let network =
            network.jitter(jitter).invariants(Vec::new()).trace_lines(0).start().await.unwrap();
        network.members().all_up(size).await;
        let mut scenario = Self {
            rng,
            size,
            minimum,
            centres,
            is_leased,
            other_strategy_mask,
            network,
            checker: Arc::default(),
            singletons: BTreeMap::new(),
            kinds: &[],
            hosts: BTreeMap::new(),
            epochs: Arc::default(),
            departures: BTreeMap::new(),
            max_delays_ms: &[500, 3_000, 10_000, 30_000],
            history: vec![header],
        };
        for node in 0..size {
            scenario.register_singleton(node);
        }
        sleep(Duration::from_secs(5)).await;
        scenario
    }

    async fn run_commands_and_verify(&mut self) {
        self.run_random_commands().await;
        self.heal_and_verify().await;
        if self.is_leased {
            self.assert_singleton_never_overlapped();
        }
    }

    async fn run_random_commands(&mut self) {
        for _ in 0..self.rng.u8(3..=10) {
            match self.rng.u8(0..10) {
                0..=2 => self.change_network(),
                3 => self.down_random_member().await,
                4 => self.crash().await,
                5 | 6 => self.leave_or_shut_down(),
                _ => self.restart_random_node().await,
            }
            self.wait().await;
        }
    }

    async fn run_crashes_and_verify(&mut self) {
        for _ in 0..self.rng.u8(3..=10) {
            match self.rng.u8(0..8) {
                0 => self.crash().await,
                1 | 2 => self.cut_power().await,
                3 | 4 => self.leave_or_shut_down(),
                _ => self.restart_random_node().await,
            }
            self.wait().await;
            self.assert_singleton_never_overlapped();
        }
        // The singleton of a second cluster would start only after a delay.
        self.wait_under_load(LONG / 2).await;
        self.heal_and_verify().await;
        self.assert_singleton_never_overlapped();
        let violation = self.epochs.lock().unwrap().violation.clone();
        self.require(violation.is_none(), &violation);
    }

    fn register_singleton(&mut self, number: usize) {
        let node = self.network.node(number).unwrap();
        let checker = Arc::clone(&self.checker);
        let singleton =
            node.singleton::<u32, _>("only", move |run| CheckedSingleton::start(&run, &checker));
        let singleton = if self.is_leased { singleton.leased() } else { singleton };
        self.singletons.insert(number, singleton.start().unwrap());
    }

    /// Makes every node host entities, join a group, and write to a shared state.
    async fn add_services(&mut self) {
        self.kinds = if self.centres > 1 { &["anywhere", "c0"] } else { &["anywhere"] };
        for node in 0..self.size {
            self.register_services(node);
        }
        sleep(Duration::from_secs(5)).await;
    }

    fn register_services(&mut self, number: usize) {
        let node = self.network.node(number).unwrap();
        if !self.kinds.is_empty() {
            node.spawn("/user/each", async |_: u32, _: &mut Context| {}).unwrap();
            node.group("each").join("/user/each").unwrap();
            node.state::<u32>("started").set(&number.to_string(), &1).unwrap();
        }
        for kind in self.kinds {
            let epochs = Arc::clone(&self.epochs);
            let echo = move |_: &mut u32, message: u32, cx: &mut Context| {
                let entity = cx.entity().unwrap();
                let mut epochs = epochs.lock().unwrap();
                let key = format!("{kind}/{}", entity.key);
                if epochs.last.insert(key.clone(), entity.number) > Some(entity.number) {
                    epochs.violation.get_or_insert((key, number));
                }
                drop(cx.reply(&message));
                std::future::ready(())
            };
            let host = node.entities_with(kind, 0, echo).in_memory().shards(16);
            let host = if *kind == "anywhere" { host } else { host.data_centre(*kind) };
            self.hosts.insert((number, kind), host.start().unwrap());
        }
    }

    /// Waits for `duration`, while all nodes keep sending tells to a few entities.
    async fn wait_under_load(&mut self, duration: Duration) {
        let end = Instant::now() + duration;
        while Instant::now() < end && !self.kinds.is_empty() {
            for (node, kind) in self.hosts.keys() {
                let Ok(node) = self.network.node(*node) else { continue };
                for key in ["a", "b", "c", "d", "e"] {
                    drop(node.entity(kind, key).tell(&0_u32));
                }
            }
            sleep_until(end.min(Instant::now() + Duration::from_millis(500))).await;
        }
        sleep_until(end).await;
    }

    /// Returns two distinct random nodes.
    fn pair(&mut self) -> (usize, usize) {
        let one = self.rng.usize(..self.size);
        (one, (one + self.rng.usize(1..self.size)) % self.size)
    }

    fn change_network(&mut self) {
        let (one, other) = self.pair();
        let (one_side, other_side): (Vec<_>, Vec<_>) =
            (0..self.size).partition(|_| self.rng.bool());
        let (result, description) = match self.rng.u8(0..6) {
            0 | 1 => (
                self.network.split(&[&one_side, &other_side]),
                format!("split {one_side:?} {other_side:?}"),
            ),
            2 => (self.network.cut(one, other), format!("cut {one} {other}")),
            3 => (self.network.cut_one_way(one, other), format!("cut from {one} to {other}")),
            _ => {
                self.network.recover();
                (Ok(()), "recover".to_owned())
            }
        };
        result.unwrap();
        self.history.push(description);
    }

    /// Cuts either all outgoing or all incoming traffic of a random node.
    fn cut_one_direction(&mut self) {
        let node = self.rng.usize(..self.size);
        let cuts_outgoing = self.rng.bool();
        for other in (0..self.size).filter(|other| *other != node) {
            let (from, to) = if cuts_outgoing { (node, other) } else { (other, node) };
            self.network.cut_one_way(from, to).unwrap();
        }
        self.history.push(format!(
            "{node} is {}",
            if cuts_outgoing { "unable to send" } else { "unable to receive" }
        ));
    }

    fn isolate_data_centre(&mut self) {
        let centre = self.rng.usize(..self.centres);
        let (one_side, other_side): (Vec<_>, Vec<_>) =
            (0..self.size).partition(|node| node % self.centres == centre);
        self.network.split(&[&one_side, &other_side]).unwrap();
        self.history.push(format!("split {one_side:?} {other_side:?}"));
    }

    fn change_strategies(&mut self) {
        let bits = self.rng.u8(..1 << self.size);
        self.history.push(format!("other strategies: {bits:06b}"));
        self.other_strategy_mask.store(bits, Ordering::Relaxed);
    }

    async fn down_random_member(&mut self) {
        let (issuer, target) = self.pair();
        let Ok(node) = self.network.node(issuer) else { return };
        let result = node.cluster().down(&self.network.address(target).unwrap()).await;
        self.history.push(format!("{issuer} downs {target}: {result:?}"));
    }

    async fn crash(&mut self) {
        let node = self.rng.usize(..self.size);
        self.history.push(format!("crash {node}"));
        self.network.crash(node).await.unwrap();
    }

    /// Simulates a power failure: kills and immediately restarts a random subset of the nodes.
    async fn cut_power(&mut self) {
        for node in Vec::from_iter((0..self.size).filter(|_| self.rng.bool())) {
            self.restart(node).await;
        }
    }

    /// Tells a random node either to leave the cluster and keep running, or to shut down.
    fn leave_or_shut_down(&mut self) {
        let number = self.rng.usize(..self.size);
        let is_shutdown = self.rng.bool();
        let Some(node) = self.staying().remove(&number) else { return };
        self.history.push(format!("{} {number}", if is_shutdown { "shut down" } else { "leave" }));
        let command = async move {
            if is_shutdown {
                _ = node.shutdown(Duration::from_secs(30)).await
            } else {
                drop(node.cluster().leave().await)
            }
        };
        self.departures.insert(number, Departure { is_shutdown, task: tokio::spawn(command) });
    }

    /// Restarts a random node that has crashed or was told to leave, or any node if there is no
    /// such node.
    async fn restart_random_node(&mut self) {
        let staying = self.staying();
        let any = self.rng.usize(..self.size);
        let departed = Vec::from_iter((0..self.size).filter(|node| !staying.contains_key(node)));
        let node = self.rng.choice(departed).unwrap_or(any);
        self.restart(node).await;
    }

    /// Restarts the nodes that have finished leaving or shutting down, as a process supervisor
    /// would.
    async fn restart_departed_nodes(&mut self) {
        let gone = self.departures.iter().filter(|(_, departure)| departure.task.is_finished());
        for node in Vec::from_iter(gone.map(|(node, _)| *node)) {
            self.restart(node).await;
        }
    }

    /// Gives the singleton six seconds of work.
    fn keep_busy(&mut self) {
        let Some((number, node)) = self.staying().pop_first() else { return };
        self.history.push(format!("{number} keeps the singleton busy"));
        for _ in 0..6 {
            drop(node.group("only").tell_any(&SLOW));
        }
    }

    async fn restart(&mut self, node: usize) {
        self.history.push(format!("start {node}"));
        self.departures.remove(&node);
        self.network.restart(node).await.unwrap();
        self.register_singleton(node);
        self.register_services(node);
    }

    async fn wait(&mut self) {
        let max_millis = *self.rng.choice(self.max_delays_ms).unwrap();
        let duration = Duration::from_millis(self.rng.u64(..max_millis));
        self.history.push(format!("wait {duration:?}"));
        self.wait_under_load(duration).await;
    }

    /// Returns the running nodes that were not told to leave or to shut down.
    fn staying(&self) -> BTreeMap<usize, Node> {
        let staying = (0..self.size).filter(|node| !self.departures.contains_key(node));
        staying.filter_map(|node| Some((node, self.network.node(node).ok()?))).collect()
    }

    /// Heals the network, restarts the nodes that have crashed or left, and checks that the cluster
    /// recovers.
    async fn heal_and_verify(&mut self) {
        self.network.recover();
        sleep(LONG).await;
        for (number, Departure { is_shutdown, task }) in &self.departures {
            let phase = self.network.node(*number).ok().map(|node| node.cluster().phase());
            let is_out = *is_shutdown || matches!(phase, None | Some(Phase::Stopped(_)));
            self.require(task.is_finished() && is_out, &("the node has not left", number, phase));
        }
        let staying = self.staying();
        if self.centres > 1 {
            // The last members of a data centre remain members until they return or are downed
            // manually.
            for gone in (0..self.size).filter(|node| !staying.contains_key(node)) {
                for node in staying.values() {
                    drop(node.cluster().down(&self.network.address(gone).unwrap()).await);
                }
            }
            sleep(LONG).await;
        }
        let are_enough = staying.len() >= self.minimum;
        if are_enough && staying.values().any(|node| node.cluster().phase() == Phase::Member) {
            self.assert_one_cluster().await;
        }
        self.assert_departed_nodes_are_quiet().await;
        for node in (0..self.size).filter(|node| !staying.contains_key(node)) {
            self.restart(node).await;
        }
        sleep(LONG).await;
        self.assert_one_cluster().await;
        for node in self.staying().values() {
            let mut problems =
                Admin::new(node, &node.address()).unwrap().diagnostics().await.unwrap();
            // Two nodes cannot keep a quorum after a failure, so `ClusterFragile` is expected in
            // small clusters.
            problems.retain(|problem| {
                self.size >= 3 * self.centres || problem.code != Code::ClusterFragile
            });
            self.require(problems.is_empty(), &(node.address(), problems));
        }
    }

    /// Checks that no downing decision stays overdue while the faults persist.
    async fn assert_no_overdue_downing(&self) {
        sleep(LONG).await;
        for node in self.staying().values() {
            for second in 0.. {
                let explanation = node.cluster().explain().await.unwrap();
                if explanation.downing.as_ref().is_none_or(|downing| !downing.due_in.is_zero()) {
                    break;
                }
                self.require(second < 20, &explanation.to_string());
                sleep(Duration::from_secs(1)).await;
            }
        }
    }

    /// Checks that the remaining nodes are the only members and are all `Up`, and that every node
    /// reaches the only singleton instance.
    async fn assert_one_cluster(&self) {
        let staying = self.staying();
        for node in staying.values() {
            let members = node.cluster().members();
            let is_up = members.iter().all(|member| member.status() == MemberStatus::Up);
            let explanation = node.cluster().explain().await.unwrap().to_string();
            self.require(is_up && members.len() == staying.len(), &explanation);
            let reply = node.group("only").ask_any::<u32, u32>(&1, Duration::from_secs(5)).await;
            self.require(reply.is_ok(), &(reply, &explanation));
            if !self.kinds.is_empty() {
                let each = node.group("each").members();
                let started = node.state::<u32>("started");
                self.require(each.len() == staying.len(), &(each, &explanation));
                let is_known = |number: &usize| started.get(&number.to_string()).unwrap().is_some();
                self.require(
                    staying.keys().all(is_known),
                    &("a shared state entry is missing", &explanation),
                );
            }
            let has_first_centre = staying.keys().any(|number| number % self.centres == 0);
            for kind in self.kinds.iter().take(1 + usize::from(has_first_centre)) {
                for key in 0..24 {
                    let entity = node.entity(kind, &key.to_string());
                    let reply = entity.ask::<u32, u32>(&1, Duration::from_secs(5)).await;
                    self.require(reply.is_ok(), &(reply, &explanation));
                }
            }
        }
        let runs = staying.keys().filter(|node| self.singletons[*node].local_run().is_some());
        let runs = Vec::from_iter(runs);
        self.require(runs.len() == 1, &("the singleton runs on", &runs));
    }

    /// Checks that the nodes that have left know no members of remote groups, and make no further
    /// refused handshakes.
    async fn assert_departed_nodes_are_quiet(&self) {
        let departed = self.departures.iter().filter(|(_, departure)| !departure.is_shutdown);
        let departed =
            Vec::from_iter(departed.filter_map(|(node, _)| self.network.node(*node).ok()));
        let refused = || departed.iter().map(|node| node.stats().handshakes_refused).sum::<u64>();
        let before = refused();
        sleep(Duration::from_secs(20)).await;
        self.require(refused() == before, &"handshakes of a departed node keep being refused");
        for node in &departed {
            let known = node.group("only").members();
            self.require(known.is_empty(), &(node.address(), known));
        }
    }

    fn assert_singleton_never_overlapped(&self) {
        let faults = self.checker.violations.lock().unwrap().clone();
        self.require(faults.is_empty(), &faults);
    }

    #[track_caller]
    fn require(&self, condition: bool, actual: &dyn std::fmt::Debug) {
        assert!(condition, "{}\nactual: {actual:?}", self.history.join("; "));
    }
}

const DEFAULT_CONFIG: ScenarioConfig = ScenarioConfig {
    centres: 1,
    seeds: 3,
    has_members_files: false,
    minimum: 0,
    has_random_settings: false,
    regression_seeds: &[],
};
/// The default number of seeds for each test.
const SEEDS: u64 = 6;
/// A period long enough for all membership decisions to complete, and for the diagnostics of
/// resolved problems to clear.
const LONG: Duration = Duration::from_secs(75);
