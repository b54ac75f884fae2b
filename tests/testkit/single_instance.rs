//! Tests that a singleton never runs twice, also across clusters, in each configuration that
//! accepts a singleton.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

mod slow_disks;
mod voters;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tellwire::Node;
use tellwire::diagnostic::Code;
use tellwire::membership::downing::StableAfter;
use tellwire::membership::{ClusterSettings, Phase};
use tellwire::node::cluster::UpError;
use tellwire::node::{Actor, Context, NodeBuilder};
use tellwire::settings::Preset;
use tellwire::singleton::{Singleton, SingletonError};
use tellwire::testkit::cluster::Seeds;
use tellwire::testkit::network::NetworkBuilder;
use tellwire::testkit::{Leases, Network};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// Guarantee: seed-restart.
#[tokio::test(start_paused = true)]
async fn restarted_seeds_cause_no_overlap_with_members_files() {
    check_random_restarts(Guard::MembersFiles).await;
}

/// Guarantee: seed-restart.
#[tokio::test(start_paused = true)]
async fn restarted_seeds_cause_no_overlap_on_one_machine() {
    check_random_restarts(Guard::OneMachine).await;
}

/// Guarantee: seed-restart.
#[tokio::test(start_paused = true)]
async fn restarted_seeds_cause_no_overlap_with_backend() {
    check_random_restarts(Guard::Backend).await;
}

#[tokio::test(start_paused = true)]
async fn random_faults_cause_no_overlap_with_members_files() {
    check_random_faults(Guard::MembersFiles).await;
}

#[tokio::test(start_paused = true)]
async fn random_faults_cause_no_overlap_with_backend() {
    check_random_faults(Guard::Backend).await;
}

#[tokio::test(start_paused = true)]
async fn members_find_restarted_seeds_on_one_machine_in_time() {
    let (network, runs) = start_hosts(lan(5).seeds([0, 1]).on_one_machine()).await;
    for down_for in [0, 700, 20_000, 20_600, 21_300] {
        for seed in [0, 1] {
            network.crash(seed).await.unwrap();
        }
        sleep(Duration::from_millis(down_for)).await;
        for seed in [0, 1] {
            runs.host(&network.restart(seed).await.unwrap()).unwrap();
        }
        runs.wait_for_recovery(&network).await;
        assert_eq!(runs.overlaps(), 0, "after {down_for} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn members_find_restarted_first_seed_that_lists_only_itself() {
    for is_single_node in [false, true] {
        let each = move |index, node: NodeBuilder| {
            let node = node.preset(Preset::Lan);
            if is_single_node && index == 0 {
                return node.single_node();
            }
            node.seeds([0, index].map(|seed| format!("mem://Test@node-{seed}:1")))
        };
        let (network, runs) = start_hosts(lan(3).on_one_machine().each(each)).await;
        network.crash(0).await.unwrap();
        sleep(Duration::from_secs(20)).await;
        runs.host(&network.restart(0).await.unwrap()).unwrap();
        runs.wait_for_recovery(&network).await;
        assert_eq!(runs.overlaps(), 0, "single node: {is_single_node}");
    }
}

#[tokio::test(start_paused = true)]
async fn members_find_sole_seed_that_restarts_with_empty_members_file() {
    let (network, runs) = start_hosts(lan(5).seeds([0])).await;
    for down_for in [0, 3_000, 20_600] {
        network.crash(0).await.unwrap();
        network.delete_members_file(0).unwrap();
        sleep(Duration::from_millis(down_for)).await;
        runs.host(&network.restart(0).await.unwrap()).unwrap();
        runs.wait_for_recovery(&network).await;
        assert_eq!(runs.overlaps(), 0, "after {down_for} ms");
    }
}

/// Members keep contacting an unreachable first seed, which must not conclude that it was removed.
#[tokio::test(start_paused = true)]
async fn first_seed_stays_member_when_partition_heals() {
    for guard in [Guard::OneMachine, Guard::MembersFiles] {
        let mut settings = ClusterSettings::lan();
        settings.downing.stable_after = StableAfter::Fixed(60 * MINUTE);
        let builder = guard.apply(lan(5).seeds([0]), 5).0;
        let builder = builder
            .each(move |_, node| node.preset(Preset::Lan).cluster_settings(settings.clone()));
        let network = builder.start().await.unwrap();
        network.members().all_up(5).await;
        let incarnations = || Vec::from_iter(network.nodes().iter().map(Node::unique_address));
        let before = incarnations();
        network.cut(0, 4).unwrap();
        sleep(Duration::from_secs(10)).await;
        // The seed misses some heartbeat replies from the other members, but not enough to suspect
        // them.
        network.isolate(0).unwrap();
        sleep(Duration::from_secs(3)).await;
        network.recover();
        sleep(Duration::from_secs(10)).await;
        assert_eq!(incarnations(), before, "{guard:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn first_seed_on_one_machine_waits_for_silent_seed_but_not_for_absent_seed() {
    let network = lan(2).seeds([0, 1]).on_one_machine().start().await.unwrap();
    network.isolate(1).unwrap();
    let first = network.restart(0).await.unwrap();
    sleep(MINUTE).await;
    assert_eq!(first.cluster().phase(), Phase::Joining);

    network.crash(1).await.unwrap();
    network.recover();
    until("the first seed forms a cluster", || first.cluster().phase() == Phase::Member).await;
}

#[tokio::test(start_paused = true)]
async fn first_seed_without_record_waits_for_all_seeds_or_for_command() {
    let network = lan(3).seeds([0, 1]).start().await.unwrap();
    network.members().all_up(3).await;
    for node in 0..3 {
        network.crash(node).await.unwrap();
    }
    network.delete_members_file(0).unwrap();
    let first = network.restart(0).await.unwrap();
    sleep(5 * MINUTE).await;
    assert_eq!(first.cluster().phase(), Phase::Joining);
    let explanation = first.cluster().explain().await.unwrap().to_string();
    assert!(explanation.contains("members file"), "{explanation}");

    first.cluster().join([first.address()]).await.unwrap();
    until("the first seed forms a cluster", || first.cluster().phase() == Phase::Member).await;
}

#[tokio::test(start_paused = true)]
async fn singleton_is_refused_without_members_file() {
    let network = lan(2).seeds([0]).without_members_files(0..2).start().await.unwrap();
    network.members().all_up(2).await;
    for node in network.nodes() {
        let error = Runs::default().host(&node).unwrap_err();
        assert!(matches!(error, SingletonError::NoMembersFile { .. }), "{error}");
        for remedy in ["members_file", "lease", "single_node"] {
            assert!(error.to_string().contains(remedy), "{error}");
        }
    }
}

#[cfg(feature = "entities")]
#[tokio::test(start_paused = true)]
async fn kind_is_refused_without_members_file_unless_hosted_elsewhere() {
    use tellwire::entity::EntitiesError;

    let network = lan(1).seeds([0]).without_members_files([0]).start().await.unwrap();
    let node = network.node(0).unwrap();
    let kind = || node.entities::<u64, _>("idle", |_| Idle);
    assert!(matches!(kind().start(), Err(EntitiesError::NoMembersFile { .. })));
    kind().role("host").start().unwrap();
}

#[tokio::test(start_paused = true)]
async fn cluster_formed_without_members_file_runs_no_work() {
    let network = lan(3).seeds([0, 1]).without_members_files([0]).start().await.unwrap();
    let runs = Runs::default();
    for host in [1, 2] {
        runs.host(&network.node(host).unwrap()).unwrap();
    }
    sleep(MINUTE).await;
    assert_eq!(runs.started(), 0);
    let explanation = network.node(1).unwrap().cluster().explain().await.unwrap();
    let founder = network.address(0).unwrap().to_string();
    assert!(explanation.diagnostics().iter().any(|problem| {
        problem.code == Code::SingletonSuspended && problem.message.contains(&founder)
    }));

    // A seed that merely joins needs no file.
    network.restart(0).await.unwrap();
    runs.wait_for_recovery(&network).await;
}

#[tokio::test(start_paused = true)]
async fn single_node_without_members_file_works_and_admits_no_member() {
    let each = |node, builder: NodeBuilder| if node == 0 { builder.single_node() } else { builder };
    let network = Network::builder(2).without_members_files(0..2).each(each).start().await.unwrap();
    let single = network.node(0).unwrap();
    let runs = Runs::default();
    runs.host(&single).unwrap();
    until("the singleton runs", || runs.started() == 1).await;

    let other = network.node(1).unwrap();
    other.cluster().join([single.address()]).await.unwrap();
    let error = other.cluster().when_up().await.unwrap_err();
    assert!(matches!(error, UpError::Refused { .. }), "{error}");
    assert!(error.to_string().contains("members file"), "{error}");

    // The node does not merge with another cluster either.
    other.cluster().join([other.address()]).await.unwrap();
    until("a second cluster forms", || other.cluster().phase() == Phase::Member).await;
    single.cluster().join([other.address()]).await.unwrap();
    sleep(MINUTE).await;
    assert_eq!(single.cluster().members().len(), 1);
    assert_eq!(runs.started(), 1);
}

/// What keeps a second cluster from running work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Guard {
    MembersFiles,
    OneMachine,
    Backend,
}

impl Guard {
    /// Configures a network of `size` nodes. Also returns each node's connection to the backend.
    fn apply(self, builder: NetworkBuilder, size: usize) -> (NetworkBuilder, Vec<Leases>) {
        let backend = Leases::new();
        let connections: Vec<_> = (0..size).map(|_| backend.another_way()).collect();
        let leases = connections.clone();
        let builder = match self {
            Self::MembersFiles => builder,
            Self::OneMachine => builder.on_one_machine(),
            Self::Backend => builder
                .without_members_files(0..size)
                .each(move |index, node| node.preset(Preset::Lan).lease(leases[index].clone())),
        };
        (builder, connections)
    }
}

/// Crashes any of the seeds, and restarts them after a random time, with or without a partition.
/// Any node may lose its lease backend meanwhile.
async fn check_random_restarts(guard: Guard) {
    for seed in Seeds::from_environment(3).range() {
        let mut rng = fastrand::Rng::with_seed(seed);
        let size = rng.usize(3..=5);
        let seeds = rng.usize(1..=3);
        let (builder, connections) = guard.apply(lan(size).seed(seed).seeds(0..seeds), size);
        let (network, runs) = start_hosts(builder).await;
        for round in 0..3 {
            let mut restarted: Vec<_> = (0..seeds).filter(|_| rng.u8(..4) > 0).collect();
            rng.shuffle(&mut restarted);
            for &node in &restarted {
                network.crash(node).await.unwrap();
            }
            sleep(random_duration(&mut rng)).await;
            // A machine has no partitions.
            if guard != Guard::OneMachine && rng.u8(..4) > 0 {
                let is_cut_off = |node: &usize| restarted.contains(node) != (rng.u8(..6) == 0);
                let (one, other): (Vec<_>, Vec<_>) = (0..size).partition(is_cut_off);
                network.split(&[&one, &other]).unwrap();
            }
            for &node in &restarted {
                runs.host(&network.restart(node).await.unwrap()).unwrap();
            }
            for connection in &connections {
                connection.set_away(rng.u8(..3) == 0);
            }
            sleep(random_duration(&mut rng)).await;
            network.recover();
            for connection in &connections {
                connection.set_away(false);
            }
            runs.wait_for_recovery(&network).await;
            assert_eq!(runs.overlaps(), 0, "TELLWIRE_SEED={seed}, round {round}: {restarted:?}");
        }
    }
}

/// Draws the order and the delays of partitions, crashes, shutdowns and restarts of any nodes. Then
/// heals the network and restarts the stopped nodes, after which the cluster must recover.
///
/// With members files, a run may also have a minimum size, slow disks, or a singleton that first
/// starts during the faults.
#[expect(clippy::print_stdout, reason = "a failure shows the seed and its faults")]
async fn check_random_faults(guard: Guard) {
    for seed in Seeds::from_environment(3).range() {
        let mut rng = fastrand::Rng::with_seed(seed);
        let size = rng.choice([2, 3, 3, 4, 5, 5, 5, 6, 7]).unwrap();
        let builder = lan(size).seed(seed).seeds(0..rng.usize(1..=size.min(3)));
        let (mut builder, connections) = guard.apply(builder, size);
        let has_files = guard == Guard::MembersFiles;
        let count = rng.usize(2..=8);
        let minimum = if has_files && rng.u8(..4) == 0 { rng.usize(2..=size) } else { 0 };
        if minimum > 0 {
            builder = with_minimum(builder, minimum);
        }
        let first_work = if has_files && rng.bool() { rng.usize(1..=count) } else { 0 };
        let (network, runs) = if first_work == 0 {
            start_hosts(builder).await
        } else {
            (builder.start().await.unwrap(), Runs::default())
        };
        network.members().all_up(size).await;
        let disks = (0..size).map(|_| rng.choice([0, 0, 0, 30, 2_000, 2_000, 30_000]).unwrap());
        let disks = Vec::from_iter(disks.map(Duration::from_millis));
        for (node, delay) in disks.iter().enumerate() {
            network.delay_members_file(node, *delay).unwrap();
        }
        let mut faults = Faults {
            network: &network,
            runs: &runs,
            connections,
            rng,
            side: Vec::new(),
            has_work: first_work == 0,
            shutdowns: BTreeMap::new(),
        };
        let mut history =
            vec![format!("minimum {minimum}, work after {first_work} faults, disks {disks:?}")];
        for step in 1..=count {
            let fault = faults.inject().await;
            // A second cluster needs about half a minute before it runs the singleton.
            let is_quiet = faults.rng.u8(..4) == 0;
            let delay = if is_quiet { MINUTE / 2 } else { critical_delay(&mut faults.rng) };
            sleep(delay).await;
            if step == first_work {
                faults.start_work();
            }
            history.push(format!("{fault}, {delay:?}, {} overlaps", runs.overlaps()));
        }
        println!("TELLWIRE_SEED={seed}, {size} nodes: {history:#?}");
        faults.restart(Vec::from_iter((0..size).filter(|node| !faults.is_running(*node)))).await;
        // A write must be faster than the timeouts of the protocol, or the cluster cannot recover.
        for (node, delay) in disks.into_iter().enumerate() {
            network.delay_members_file(node, delay.min(Duration::from_secs(2))).unwrap();
        }
        for connection in &faults.connections {
            connection.set_away(false);
        }
        runs.check_and_heal(&network).await;
    }
}

/// The source of the random faults of one run.
struct Faults<'a> {
    network: &'a Network,
    runs: &'a Runs,
    /// Each node's connection to the backend.
    connections: Vec<Leases>,
    rng: fastrand::Rng,
    /// The nodes that are separated from the rest.
    side: Vec<usize>,
    /// Whether the nodes host the singleton.
    has_work: bool,
    /// The graceful shutdowns of the nodes that have not been restarted yet.
    shutdowns: BTreeMap<usize, JoinHandle<()>>,
}

impl Faults<'_> {
    /// Injects a fault, and returns its description.
    async fn inject(&mut self) -> String {
        let size = self.network.size();
        let mut some: Vec<_> = (0..size).collect();
        self.rng.shuffle(&mut some);
        // Favour a node of the larger side, and groups that a single node would make a majority.
        let is_on_larger_side =
            |node: &&usize| self.side.contains(node) == (2 * self.side.len() > size);
        let candidates = if self.rng.u8(..4) > 0 { size } else { 1 };
        let node = *some[..candidates].iter().find(is_on_larger_side).unwrap_or(&some[0]);
        some.truncate(if self.rng.bool() { size / 2 } else { self.rng.usize(1..=size) });
        let is_whole = self.side.is_empty();
        match self.rng.u8(..15) {
            0..=5 if is_whole => self.side.clone_from(&some),
            0 => self.side.clone_from(&some),
            1 => self.side.clear(),
            2 => self.switch_sides(node),
            3..=5 => {
                self.crash(node).await;
                sleep(critical_delay(&mut self.rng)).await;
                self.switch_sides(node);
                separate(self.network, &self.side);
                self.restart([node]).await;
                return format!("restart {node} on the other side: {:?}", self.side);
            }
            6 | 7 => {
                self.crash(node).await;
                return format!("crash {node}");
            }
            8 => {
                for &node in &some {
                    self.crash(node).await;
                }
                return format!("crash {some:?}");
            }
            9 => {
                for (node, connection) in self.connections.iter().enumerate() {
                    connection.set_away(some.contains(&node));
                }
                return format!("no backend for {some:?}");
            }
            10 | 11 => {
                for &node in &some {
                    self.shut_down(node);
                }
                return format!("shut down {some:?}");
            }
            _ => {
                self.restart(some.clone()).await;
                return format!("restart {some:?}");
            }
        }
        separate(self.network, &self.side);
        format!("separate {:?}", self.side)
    }

    /// Starts a graceful shutdown, which later faults may interrupt.
    fn shut_down(&mut self, index: usize) {
        if self.is_running(index) {
            let node = self.network.node(index).unwrap();
            let shutdown = tokio::spawn(async move { _ = node.shutdown(MINUTE).await });
            self.shutdowns.insert(index, shutdown);
        }
    }

    async fn crash(&mut self, node: usize) {
        self.network.crash(node).await.unwrap();
        if let Some(shutdown) = self.shutdowns.remove(&node) {
            shutdown.abort();
        }
    }

    fn is_running(&self, node: usize) -> bool {
        self.network.is_live(node) && !self.shutdowns.contains_key(&node)
    }

    /// Restarts nodes with a working connection to the backend, without which they do not start.
    async fn restart(&mut self, nodes: impl IntoIterator<Item = usize>) {
        for node in nodes {
            self.crash(node).await;
            self.connections[node].set_away(false);
            let node = self.network.restart(node).await.unwrap();
            if self.has_work {
                self.runs.host(&node).unwrap();
            }
        }
    }

    fn start_work(&mut self) {
        self.has_work = true;
        for node in (0..self.network.size()).filter(|node| self.is_running(*node)) {
            self.runs.host(&self.network.node(node).unwrap()).unwrap();
        }
    }

    fn switch_sides(&mut self, node: usize) {
        match self.side.iter().position(|other| *other == node) {
            Some(index) => drop(self.side.remove(index)),
            None => self.side.push(node),
        }
    }
}

/// Replaces the current partition with one between `side` and all other nodes.
fn separate(network: &Network, side: &[usize]) {
    network.recover();
    network.split(&[side]).unwrap();
}

/// Draws a delay that is likely to end around a vote, an eviction, a formation or a downing.
fn critical_delay(rng: &mut fastrand::Rng) -> Duration {
    let ranges = [0..20, 0..1_500, 3_000..7_000, 3_000..7_000, 7_000..18_000, 18_000..40_000];
    let range = rng.choice(ranges).unwrap();
    Duration::from_millis(rng.u64(range))
}

/// Draws a duration that is shorter than an eviction, shorter than a downing, or longer.
fn random_duration(rng: &mut fastrand::Rng) -> Duration {
    let limit = rng.choice([1_000, 15_000, 60_000, 60_000]).unwrap();
    Duration::from_millis(rng.u64(..limit))
}

fn lan(size: usize) -> NetworkBuilder {
    let builder = Network::builder(size).trace_lines(0).invariants(Vec::new());
    builder.each(|_, node| node.preset(Preset::Lan))
}

fn with_minimum(builder: NetworkBuilder, members: usize) -> NetworkBuilder {
    let mut settings = ClusterSettings::lan();
    settings.minimum.members = members;
    builder.each(move |_, node| node.preset(Preset::Lan).cluster_settings(settings.clone()))
}

/// Starts a cluster in which every node is on standby for the singleton.
async fn start_hosts(builder: NetworkBuilder) -> (Network, Runs) {
    let network = builder.start().await.unwrap();
    let runs = Runs::default();
    for node in network.nodes() {
        runs.host(&node).unwrap();
    }
    runs.wait_for_recovery(&network).await;
    (network, runs)
}

/// The counters that all runs of the singleton share.
#[derive(Default, Clone)]
struct Runs {
    started: Arc<AtomicU32>,
    /// The number of steps of the latest runs.
    steps: Arc<AtomicU32>,
    /// The number of steps that a run has taken after the start of a later run.
    overlaps: Arc<AtomicU32>,
}

impl Runs {
    fn host(&self, node: &Node) -> Result<Singleton, SingletonError> {
        let runs = self.clone();
        let singleton = node.singleton::<u64, _>("one", move |run| {
            tokio::spawn(run.guard(runs.clone().work()));
            Idle
        });
        singleton.start()
    }

    async fn restart(&self, network: &Network, nodes: impl IntoIterator<Item = usize>) {
        for node in nodes {
            self.host(&network.restart(node).await.unwrap()).unwrap();
        }
    }

    /// Gives a second cluster time to run the singleton, and then expects a recovery.
    async fn check_and_heal(&self, network: &Network) {
        sleep(Duration::from_secs(40)).await;
        assert_eq!(self.overlaps(), 0, "before the network heals");
        network.recover();
        self.wait_for_recovery(network).await;
        assert_eq!(self.overlaps(), 0, "after the network has healed");
    }

    async fn work(self) {
        let number = self.started.fetch_add(1, Ordering::Relaxed) + 1;
        loop {
            let counter = if self.started() == number { &self.steps } else { &self.overlaps };
            counter.fetch_add(1, Ordering::Relaxed);
            sleep(STEP).await;
        }
    }

    fn started(&self) -> u32 {
        self.started.load(Ordering::Relaxed)
    }

    fn overlaps(&self) -> u32 {
        self.overlaps.load(Ordering::Relaxed)
    }

    /// Waits until all nodes are up in one cluster, and a run is working.
    async fn wait_for_recovery(&self, network: &Network) {
        let is_complete = |node: &Node| {
            let members = node.cluster().members();
            let is_up = |other: &Node| {
                members.iter().any(|member| {
                    *member.node() == other.unique_address() && member.up_number().is_some()
                })
            };
            members.len() == network.size() && network.nodes().iter().all(is_up)
        };
        until("all nodes are up", || network.nodes().iter().all(is_complete)).await;
        let steps = || self.steps.load(Ordering::Relaxed) + self.overlaps();
        let before = steps();
        until("the singleton works", || steps() > before + 30).await;
    }
}

struct Idle;

impl Actor<u64> for Idle {
    async fn receive(&mut self, _: u64, _: &mut Context) {}
}

async fn until(description: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + 5 * MINUTE;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {description}");
        sleep(STEP).await;
    }
}

const STEP: Duration = Duration::from_millis(100);
const MINUTE: Duration = Duration::from_secs(60);
