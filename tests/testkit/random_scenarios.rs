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
use tellwire::membership::downing::{
    Alone, DownAll, KeepMajority, KeepOldest, StableAfter, StaticQuorum, Unstable,
};
use tellwire::membership::settings::ClusterSettings;
use tellwire::membership::{MemberStatus, Phase};
use tellwire::node::{Context, NodeBuilder, Peers};
use tellwire::service::entity::Entities;
use tellwire::service::singleton::Singleton;
use tellwire::settings::Preset;
use tellwire::testkit::cluster::Seeds;
use tellwire::testkit::{Leases, Network};
use tokio::runtime::Builder;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};

use crate::singletons::{Books, Only, SLOW};

#[test]
fn whatever_is_ordered_in_trouble_nothing_is_wrong_in_the_end() {
    // Seed 2088: a joining node knows only two members, of which the first restarts and the second
    // leaves.
    let setting = Setting { rare: &[2088], ..USUAL };
    play(setting, async |story| {
        story.order_anything().await;
    });
}

#[test]
fn with_a_minimum_whatever_is_ordered_nothing_is_wrong_in_the_end() {
    let setting = Setting { seeds: 2, minimum: 4, ..USUAL };
    play(setting, async |story| story.order_anything().await);
}

#[test]
fn however_nodes_come_to_a_parted_cluster_below_its_minimum_the_singleton_never_runs_twice() {
    // Seed 11: each side keeps one founding member, and gains enough new nodes to reach the
    // minimum.
    let setting = Setting { seeds: 6, minimum: 3, rare: &[11], ..USUAL };
    play(setting, async |story| {
        for node in 0..story.size {
            story.network.crash(node).await.unwrap();
        }
        story.restart(0).await;
        story.restart(1).await;
        story.pass(LONG / 4).await;
        let parted_at = story.rng.usize(2..=3);
        for node in 2..story.size {
            if node == parted_at {
                let (here, there): (Vec<_>, Vec<_>) = (0..story.size).partition(|it| it % 2 == 0);
                story.network.split(&[&here, &there]).unwrap();
                story.told.push("split".to_owned());
                story.wait().await;
            }
            story.restart(node).await;
            story.wait().await;
        }
        story.pass(LONG).await;
        story.mend().await;
        story.has_run_once_at_a_time();
    });
}

#[test]
fn whoever_comes_and_goes_within_seconds_nothing_is_wrong_in_the_end() {
    // Seed 1869: a `Welcome` is lost, and the only remaining member is not a seed node.
    let setting = Setting { rare: &[1869], ..USUAL };
    play(setting, async |story| {
        story.waits = &[200, 1_000, 2_000, 6_000];
        for _ in 0..story.rng.u8(6..=20) {
            match story.rng.u8(0..12) {
                0 | 1 => story.change_network(),
                2 => story.declare_dead().await,
                3..=5 => story.send_off(),
                _ => story.start().await,
            }
            story.wait().await;
        }
        story.mend().await;
    });
}

#[test]
fn whoever_leaves_in_trouble_the_singleton_never_runs_twice() {
    // Seed 1838: a node is already `Down` when its own downing decision is due.
    let setting = Setting { rare: &[1838], ..USUAL };
    play(setting, async |story| {
        for _ in 0..story.rng.u8(2..=6) {
            match story.rng.u8(0..3) {
                0 => story.change_network(),
                _ => story.send_off(),
            }
            story.wait().await;
        }
        story.network.recover();
        sleep(LONG).await;
        story.has_run_once_at_a_time();
    });
}

#[test]
fn however_nodes_are_started_again_in_order_a_busy_singleton_never_runs_twice() {
    restart_in_order(1);
}

#[test]
fn with_data_centres_a_busy_singleton_never_runs_twice_however_nodes_are_started_again() {
    restart_in_order(3);
}

fn restart_in_order(centres: usize) {
    let setting = Setting { centres, seeds: 6, ..USUAL };
    play(setting, async |story| {
        story.waits = &[200, 1_000, 4_000];
        for _ in 0..story.rng.u8(8..=24) {
            match story.rng.u8(0..5) {
                0 => story.keep_busy(),
                1 | 2 => story.send_off(),
                _ => story.start_who_has_gone().await,
            }
            story.wait().await;
        }
        story.mend().await;
        story.has_run_once_at_a_time();
    });
}

#[test]
fn with_members_files_the_singleton_never_runs_twice_whoever_is_killed_and_started() {
    // Seeds 343 and 489: two nodes form a cluster at the same moment.
    let setting = Setting { seeds: 6, has_files: true, rare: &[343, 489], ..USUAL };
    play(setting, async |story| {
        // Change the network only once, because a node that changes sides may count for both sides.
        // So may a node that reaches both sides and has an outdated members file. Preventing the
        // latter requires a lease, and about one scenario in a thousand fails (seed 1079).
        story.change_network();
        story.kill_and_start().await;
    });
}

#[test]
fn with_members_files_the_singleton_never_runs_twice_whoever_has_another_strategy() {
    let setting = Setting { seeds: 6, has_files: true, ..USUAL };
    play(setting, async |story| {
        for _ in 0..story.rng.u8(3..=10) {
            match story.rng.u8(0..8) {
                0 => story.crash().await,
                1 | 2 => story.cut_power().await,
                3 => story.send_off(),
                4 | 5 => story.change_strategies(),
                _ => story.start().await,
            }
            story.wait().await;
        }
        sleep(LONG / 2).await;
        story.has_run_once_at_a_time();
    });
}

#[test]
fn with_data_centres_the_singleton_never_runs_twice_whoever_is_killed_and_started() {
    // Seed 71: two of three data centres are restarted during the partition.
    let setting = Setting { centres: 3, seeds: 6, has_files: true, rare: &[71], ..USUAL };
    play(setting, async |story| {
        if story.rng.bool() {
            story.cut_centre_off()
        } else {
            story.change_network()
        }
        story.kill_and_start().await;
    });
}

#[test]
fn with_data_centres_whatever_is_ordered_nothing_is_wrong_in_the_end() {
    let setting = Setting { centres: 3, ..USUAL };
    play(setting, async |story| {
        story.cut_centre_off();
        story.order_anything().await;
    });
}

#[test]
fn whatever_is_ordered_all_entities_groups_and_states_are_there_in_the_end() {
    for centres in [1, 3] {
        play(Setting { centres, ..USUAL }, async |story| {
            story.add_services().await;
            story.order_anything().await;
        });
    }
}

#[test]
fn with_members_files_no_entity_runs_twice_whoever_is_killed_and_started() {
    // Seed 3: the coordinator is killed before its successor has learned of all new members.
    for centres in [1, 3] {
        play(Setting { centres, seeds: 6, has_files: true, ..USUAL }, async |story| {
            story.add_services().await;
            match centres > 1 && story.rng.bool() {
                true => story.cut_centre_off(),
                false => story.change_network(),
            }
            story.kill_and_start().await;
        });
    }
}

#[test]
fn whoever_is_mute_or_deaf_nothing_runs_twice() {
    play(Setting { seeds: 6, has_files: true, ..USUAL }, async |story| {
        story.add_services().await;
        story.cut_one_direction();
        story.wait().await;
        story.kill_and_start().await;
    });
}

#[test]
fn whatever_is_set_and_ordered_all_is_decided_and_nothing_is_wrong_in_the_end() {
    play(Setting { is_drawn: true, ..USUAL }, async |story| {
        story.give_orders().await;
        if story.rng.bool() {
            story.is_all_decided().await;
        }
        story.mend().await;
    });
}

#[test]
fn whatever_is_set_nothing_runs_twice_with_members_files() {
    // These seeds cover two cases. A node forms a cluster without a former member, and is killed
    // while waiting for the member. Two new nodes that do not know each other outlive all full
    // members.
    play(
        Setting { seeds: 6, has_files: true, is_drawn: true, rare: &[440, 635], ..USUAL },
        async |story| {
            story.add_services().await;
            story.change_network();
            story.kill_and_start().await;
        },
    );
}

/// Returns random cluster settings for a cluster of `size` nodes.
fn draw_settings(rng: &mut Rng, size: usize) -> ClusterSettings {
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

/// Runs the scenario for the default seeds and then for the `rare` seeds. If an environment
/// variable selects the seeds, runs only the selected seeds.
fn play(setting: Setting, plot: impl AsyncFn(&mut Story)) {
    let play = |seed| {
        let runtime = Builder::new_current_thread().enable_all().start_paused(true).build();
        runtime.unwrap().block_on(async { plot(&mut Story::begin(seed, setting).await).await });
        Ok(())
    };
    Seeds::from_environment(SEEDS).run("random_scenarios", play);
    if Seeds::from_environment(0) == Seeds::from_environment(1) {
        return;
    }
    setting.rare.iter().copied().try_for_each(play).unwrap();
}

#[derive(Clone, Copy)]
struct Setting {
    /// The maximum number of data centres.
    centres: usize,
    /// The maximum number of seed nodes.
    seeds: usize,
    /// Whether the nodes have members files.
    has_files: bool,
    /// The number of members required before any member becomes `Up`, capped at the number of
    /// nodes.
    minimum: usize,
    /// Whether the downing strategy and the cluster settings, including `minimum`, are chosen at
    /// random.
    is_drawn: bool,
    rare: &'static [u64],
}

#[derive(Default)]
struct Stays {
    /// For each entity, the epoch in which the latest message was handled.
    last: BTreeMap<String, u64>,
    /// The first entity that handled a message after a later epoch had begun, and the entity's
    /// node.
    twice: Option<(String, usize)>,
}

/// A scenario: a cluster and the history of the actions applied to the cluster.
struct Story {
    rng: Rng,
    size: usize,
    minimum: usize,
    /// The number of data centres, to which the nodes are assigned in round-robin order.
    centres: usize,
    /// Whether the cluster and the singleton use a lease.
    is_leased: bool,
    /// A bit mask of the nodes that use a different downing strategy from their next start.
    unlike: Arc<AtomicU8>,
    network: Network,
    books: Arc<Books>,
    singletons: BTreeMap<usize, Singleton>,
    /// The entity kinds of the scenario, if any. `hosts` has the handle for each node and kind.
    kinds: &'static [&'static str],
    hosts: BTreeMap<(usize, &'static str), Entities>,
    stays: Arc<Mutex<Stays>>,
    /// The nodes that were told to leave or to shut down since their last start. Each entry has a
    /// flag that is true for a shutdown, and the task that runs the command.
    sent_off: BTreeMap<usize, (bool, JoinHandle<()>)>,
    /// Upper bounds for the delay between two commands, in milliseconds. Each delay uses a randomly
    /// chosen bound.
    waits: &'static [u64],
    told: Vec<String>,
}

impl Story {
    async fn begin(seed: u64, setting: Setting) -> Self {
        let Setting { centres, seeds, has_files, minimum, is_drawn, .. } = setting;
        let mut rng = Rng::with_seed(seed);
        let (size, is_leased) = (rng.usize(2..=6), rng.u8(0..3) == 0);
        let jitter = Duration::from_millis(rng.choice([0, 20, 150]).unwrap());
        let (leases, folder) = (Leases::new(), tempfile::tempdir().unwrap());
        let unlike = Arc::<AtomicU8>::default();
        let bits = Arc::clone(&unlike);
        let centres = if centres > 1 { rng.usize(2..=centres) } else { 1 };
        let (mut settings, mut strategy) = (ClusterSettings::default(), 0);
        settings.minimum.members = minimum.min(size);
        let mut start =
            format!("TELLWIRE_SEED={seed}: {size} nodes in {centres}, lease: {is_leased}");
        if is_drawn {
            (settings, strategy) = (draw_settings(&mut rng, size), rng.u8(0..7));
            let drawn = (&settings.minimum.members, settings.weakly_up_after, &settings.downing);
            start = format!("{start}, strategy {strategy}, {drawn:?}");
        }
        let minimum = settings.minimum.members;
        let each = move |number: usize, node: NodeBuilder| {
            let node =
                node.preset(Preset::Lan).cluster_settings(settings.clone()).admin(Peers::Any);
            let node = node.roles((is_drawn && (number / centres) % 2 == 0).then_some("even"));
            let node = with_strategy(node, strategy, size.div_ceil(centres));
            let node =
                if centres > 1 { node.data_centre(format!("c{}", number % centres)) } else { node };
            let file = folder.path().join(number.to_string());
            let node = if has_files { node.members_file(file) } else { node };
            let is_unlike = bits.load(Ordering::Relaxed) >> number & 1 == 1;
            let node = if is_unlike { node.downing(KeepOldest::new(Alone::Keep)) } else { node };
            if is_leased { node.lease(leases.another_way()) } else { node }
        };
        let network = Network::builder(size).seed(seed).seeds(0..seeds.min(size)).each(each);
        let network =
            network.jitter(jitter).invariants(Vec::new()).trace_lines(0).start().await.unwrap();
        network.members().all_up(size).await;
        let mut story = Self {
            rng,
            size,
            minimum,
            centres,
            is_leased,
            unlike,
            network,
            books: Arc::default(),
            singletons: BTreeMap::new(),
            kinds: &[],
            hosts: BTreeMap::new(),
            stays: Arc::default(),
            sent_off: BTreeMap::new(),
            waits: &[500, 3_000, 10_000, 30_000],
            told: vec![start],
        };
        (0..size).for_each(|node| story.offer_singleton(node));
        sleep(Duration::from_secs(5)).await;
        story
    }

    async fn order_anything(&mut self) {
        self.give_orders().await;
        self.mend().await;
        if self.is_leased {
            self.has_run_once_at_a_time();
        }
    }

    async fn give_orders(&mut self) {
        for _ in 0..self.rng.u8(3..=10) {
            match self.rng.u8(0..10) {
                0..=2 => self.change_network(),
                3 => self.declare_dead().await,
                4 => self.crash().await,
                5 | 6 => self.send_off(),
                _ => self.start().await,
            }
            self.wait().await;
        }
    }

    async fn kill_and_start(&mut self) {
        for _ in 0..self.rng.u8(3..=10) {
            match self.rng.u8(0..8) {
                0 => self.crash().await,
                1 | 2 => self.cut_power().await,
                3 | 4 => self.send_off(),
                _ => self.start().await,
            }
            self.wait().await;
            self.has_run_once_at_a_time();
        }
        // The singleton of a second cluster would start only after a delay.
        self.pass(LONG / 2).await;
        self.mend().await;
        self.has_run_once_at_a_time();
        let twice = self.stays.lock().unwrap().twice.clone();
        self.require(twice.is_none(), &twice);
    }

    fn offer_singleton(&mut self, number: usize) {
        let (node, books) = (self.network.node(number).unwrap(), Arc::clone(&self.books));
        let singleton = node.singleton::<u32, _>("only", move |run| Only::begin(&run, &books));
        let singleton = if self.is_leased { singleton.leased() } else { singleton };
        self.singletons.insert(number, singleton.start().unwrap());
    }

    /// Makes every node host entities, join a group, and write to a shared state.
    async fn add_services(&mut self) {
        self.kinds = if self.centres > 1 { &["anywhere", "c0"] } else { &["anywhere"] };
        (0..self.size).for_each(|node| self.offer_services(node));
        sleep(Duration::from_secs(5)).await;
    }

    fn offer_services(&mut self, number: usize) {
        let node = self.network.node(number).unwrap();
        if !self.kinds.is_empty() {
            node.spawn("/user/each", async |_: u32, _: &mut Context| {}).unwrap();
            node.group("each").join("/user/each").unwrap();
            node.state::<u32>("started").set(&number.to_string(), &1).unwrap();
        }
        for kind in self.kinds {
            let stays = Arc::clone(&self.stays);
            let echo = move |_: &mut u32, said: u32, cx: &mut Context| {
                let (entity, mut stays) = (cx.entity().unwrap(), stays.lock().unwrap());
                let key = format!("{kind}/{}", entity.key);
                if stays.last.insert(key.clone(), entity.number) > Some(entity.number) {
                    stays.twice.get_or_insert((key, number));
                }
                drop(cx.reply(&said));
                std::future::ready(())
            };
            let host = node.entities_with(kind, 0, echo).shards(16);
            let host = if *kind == "anywhere" { host } else { host.data_centre(*kind) };
            self.hosts.insert((number, kind), host.start().unwrap());
        }
    }

    /// Waits for `time`, while all nodes keep sending tells to a few entities.
    async fn pass(&mut self, time: Duration) {
        let end = Instant::now() + time;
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
        let (here, there): (Vec<_>, Vec<_>) = (0..self.size).partition(|_| self.rng.bool());
        let (done, told) = match self.rng.u8(0..6) {
            0 | 1 => (self.network.split(&[&here, &there]), format!("split {here:?} {there:?}")),
            2 => (self.network.cut(one, other), format!("cut {one} {other}")),
            3 => (self.network.cut_one_way(one, other), format!("cut from {one} to {other}")),
            _ => {
                self.network.recover();
                (Ok(()), "recover".to_owned())
            }
        };
        done.unwrap();
        self.told.push(told);
    }

    /// Cuts either all outgoing or all incoming traffic of a random node.
    fn cut_one_direction(&mut self) {
        let (node, is_mute) = (self.rng.usize(..self.size), self.rng.bool());
        for other in (0..self.size).filter(|other| *other != node) {
            let (from, to) = if is_mute { (node, other) } else { (other, node) };
            self.network.cut_one_way(from, to).unwrap();
        }
        self.told.push(format!("{node} is {}", if is_mute { "mute" } else { "deaf" }));
    }

    fn cut_centre_off(&mut self) {
        let centre = self.rng.usize(..self.centres);
        let (here, there): (Vec<_>, Vec<_>) =
            (0..self.size).partition(|it| it % self.centres == centre);
        self.network.split(&[&here, &there]).unwrap();
        self.told.push(format!("split {here:?} {there:?}"));
    }

    fn change_strategies(&mut self) {
        let bits = self.rng.u8(..1 << self.size);
        self.told.push(format!("other strategies: {bits:06b}"));
        self.unlike.store(bits, Ordering::Relaxed);
    }

    async fn declare_dead(&mut self) {
        let (by, dead) = self.pair();
        let Ok(node) = self.network.node(by) else { return };
        let done = node.cluster().down(&self.network.address(dead).unwrap()).await;
        self.told.push(format!("{by} declares {dead} dead: {done:?}"));
    }

    async fn crash(&mut self) {
        let node = self.rng.usize(..self.size);
        self.told.push(format!("crash {node}"));
        self.network.crash(node).await.unwrap();
    }

    /// Simulates a power failure: kills and immediately restarts a random subset of the nodes.
    async fn cut_power(&mut self) {
        for node in Vec::from_iter((0..self.size).filter(|_| self.rng.bool())) {
            self.restart(node).await;
        }
    }

    /// Tells a random node either to leave the cluster and keep running, or to shut down.
    fn send_off(&mut self) {
        let (number, ends) = (self.rng.usize(..self.size), self.rng.bool());
        let Some(node) = self.staying().remove(&number) else { return };
        self.told.push(format!("{} {number}", if ends { "shut down" } else { "leave" }));
        let order = async move {
            match ends {
                true => _ = node.shutdown(Duration::from_secs(30)).await,
                false => drop(node.cluster().leave().await),
            }
        };
        self.sent_off.insert(number, (ends, tokio::spawn(order)));
    }

    /// Restarts a random node that has crashed or was told to leave, or any node if there is no
    /// such node.
    async fn start(&mut self) {
        let (staying, any) = (self.staying(), self.rng.usize(..self.size));
        let out = Vec::from_iter((0..self.size).filter(|node| !staying.contains_key(node)));
        let node = self.rng.choice(out).unwrap_or(any);
        self.restart(node).await;
    }

    /// Restarts the nodes that have finished leaving or shutting down, as a process supervisor
    /// would.
    async fn start_who_has_gone(&mut self) {
        let gone = self.sent_off.iter().filter(|(_, (_, order))| order.is_finished());
        for node in Vec::from_iter(gone.map(|(node, _)| *node)) {
            self.restart(node).await;
        }
    }

    /// Gives the singleton six seconds of work.
    fn keep_busy(&mut self) {
        let Some((number, node)) = self.staying().pop_first() else { return };
        self.told.push(format!("{number} keeps it busy"));
        (0..6).for_each(|_| drop(node.group("only").tell_any(&SLOW)));
    }

    async fn restart(&mut self, node: usize) {
        self.told.push(format!("start {node}"));
        self.sent_off.remove(&node);
        self.network.restart(node).await.unwrap();
        self.offer_singleton(node);
        self.offer_services(node);
    }

    async fn wait(&mut self) {
        let longest = *self.rng.choice(self.waits).unwrap();
        let time = Duration::from_millis(self.rng.u64(..longest));
        self.told.push(format!("wait {time:?}"));
        self.pass(time).await;
    }

    /// Returns the running nodes that were not told to leave or to shut down.
    fn staying(&self) -> BTreeMap<usize, Node> {
        let staying = (0..self.size).filter(|node| !self.sent_off.contains_key(node));
        staying.filter_map(|node| Some((node, self.network.node(node).ok()?))).collect()
    }

    /// Heals the network, restarts the nodes that have crashed or left, and checks that the cluster
    /// recovers.
    async fn mend(&mut self) {
        self.network.recover();
        sleep(LONG).await;
        for (number, (ends, order)) in &self.sent_off {
            let phase = self.network.node(*number).ok().map(|node| node.cluster().phase());
            let is_out = *ends || matches!(phase, None | Some(Phase::Stopped(_)));
            self.require(order.is_finished() && is_out, &("is not out", number, phase));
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
            self.are_one_cluster().await;
        }
        self.leave_each_other_alone().await;
        for node in (0..self.size).filter(|node| !staying.contains_key(node)) {
            self.restart(node).await;
        }
        sleep(LONG).await;
        self.are_one_cluster().await;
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
    async fn is_all_decided(&self) {
        sleep(LONG).await;
        for node in self.staying().values() {
            for second in 0.. {
                let explanation = node.cluster().explain().await.unwrap();
                if explanation.downing.as_ref().is_none_or(|it| !it.due_in.is_zero()) {
                    break;
                }
                self.require(second < 20, &explanation.to_string());
                sleep(Duration::from_secs(1)).await;
            }
        }
    }

    /// Checks that the remaining nodes are the only members and are all `Up`, and that every node
    /// reaches the only singleton instance.
    async fn are_one_cluster(&self) {
        let staying = self.staying();
        for node in staying.values() {
            let members = node.cluster().members();
            let is_up = members.iter().all(|member| member.status() == MemberStatus::Up);
            let explanation = node.cluster().explain().await.unwrap().to_string();
            self.require(is_up && members.len() == staying.len(), &explanation);
            let answer = node.group("only").ask_any::<u32, u32>(&1, Duration::from_secs(5)).await;
            self.require(answer.is_ok(), &(answer, &explanation));
            if !self.kinds.is_empty() {
                let (each, started) = (node.group("each").members(), node.state::<u32>("started"));
                self.require(each.len() == staying.len(), &(each, &explanation));
                let is_known = |it: &usize| started.get(&it.to_string()).unwrap().is_some();
                self.require(staying.keys().all(is_known), &("lacks a state", &explanation));
            }
            let has_first_centre = staying.keys().any(|it| it % self.centres == 0);
            for kind in self.kinds.iter().take(1 + usize::from(has_first_centre)) {
                for key in 0..24 {
                    let entity = node.entity(kind, &key.to_string());
                    let answer = entity.ask::<u32, u32>(&1, Duration::from_secs(5)).await;
                    self.require(answer.is_ok(), &(answer, &explanation));
                }
            }
        }
        let runs = staying.keys().filter(|node| self.singletons[*node].runs_here().is_some());
        let runs = Vec::from_iter(runs);
        self.require(runs.len() == 1, &("it runs on", &runs));
    }

    /// Checks that the nodes that have left know no members of remote groups, and make no further
    /// refused handshakes.
    async fn leave_each_other_alone(&self) {
        let out = self.sent_off.iter().filter(|(_, (ends, _))| !ends);
        let out = Vec::from_iter(out.filter_map(|(node, _)| self.network.node(*node).ok()));
        let refused = || out.iter().map(|node| node.stats().handshakes_refused).sum::<u64>();
        let before = refused();
        sleep(Duration::from_secs(20)).await;
        self.require(refused() == before, &"one that is out is refused again and again");
        for node in &out {
            let known = node.group("only").members();
            self.require(known.is_empty(), &(node.address(), known));
        }
    }

    fn has_run_once_at_a_time(&self) {
        let faults = self.books.faults.lock().unwrap().clone();
        self.require(faults.is_empty(), &faults);
    }

    #[track_caller]
    fn require(&self, is_so: bool, instead: &dyn std::fmt::Debug) {
        assert!(is_so, "{}\ninstead: {instead:?}", self.told.join("; "));
    }
}

const USUAL: Setting =
    Setting { centres: 1, seeds: 3, has_files: false, minimum: 0, is_drawn: false, rare: &[] };
/// The default number of seeds for each test.
const SEEDS: u64 = 6;
/// A period long enough for all membership decisions to complete, and for the diagnostics of
/// resolved problems to clear.
const LONG: Duration = Duration::from_secs(75);
