//! Whole nodes get orders at any moment of any trouble. Once that is over they are one cluster with
//! one singleton, and none of them says that anything is wrong.
//!
//! `TELLWIRE_SEEDS` runs more stories, and `TELLWIRE_SEED` one of them again.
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
    // A newcomer's only acquaintances are one that is started again, and one that leaves.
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
    // Each side is left with one founder, and gets enough newcomers.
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
    // A Welcome is lost, and the only member that is left is no seed.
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
    // A node is Down when its own decision is due.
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
    // Two nodes form a cluster at the same moment.
    let setting = Setting { seeds: 6, has_files: true, rare: &[343, 489], ..USUAL };
    play(setting, async |story| {
        // Once, as nodes that change sides may count for both. So may one that reaches both, with
        // an old file: that takes a lease, and fails about one story in a thousand (1079).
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
    // Two of three data centres are started again behind the cut.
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
    // In 3, the coordinator is killed before the next one has heard of all newcomers.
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
    // The node that has formed a cluster without a member is killed while it waits for that.
    // Two newcomers that do not know each other outlive all full members.
    play(
        Setting { seeds: 6, has_files: true, is_drawn: true, rare: &[440, 635], ..USUAL },
        async |story| {
            story.add_services().await;
            story.change_network();
            story.kill_and_start().await;
        },
    );
}

/// Draws what a cluster of this size has in place of the usual settings.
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

/// Gives a node one of the strategies; 0 is the usual one.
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

/// Plays the usual stories, and those with a `rare` turn unless a variable says which.
fn play(setting: Setting, plot: impl AsyncFn(&mut Story)) {
    let play = |seed| {
        let runtime = Builder::new_current_thread().enable_all().start_paused(true).build();
        runtime.unwrap().block_on(async { plot(&mut Story::begin(seed, setting).await).await });
        Ok(())
    };
    Seeds::from_environment(SEEDS).run("orders", play);
    if Seeds::from_environment(0) == Seeds::from_environment(1) {
        return;
    }
    setting.rare.iter().copied().try_for_each(play).unwrap();
}

#[derive(Clone, Copy)]
struct Setting {
    /// The most data centres.
    centres: usize,
    /// The most nodes that are seeds.
    seeds: usize,
    /// Whether the nodes have members files.
    has_files: bool,
    /// Members that it takes for any to come up, unless there are fewer nodes.
    minimum: usize,
    /// Whether the strategy and the settings of the cluster are drawn, `minimum` among them.
    is_drawn: bool,
    rare: &'static [u64],
}

#[derive(Default)]
struct Stays {
    /// The number with which each entity has handled its last message.
    last: BTreeMap<String, u64>,
    /// The first one that went on after a later stay had begun, and its node.
    twice: Option<(String, usize)>,
}

/// A cluster, and what was done to it.
struct Story {
    rng: Rng,
    size: usize,
    minimum: usize,
    /// The nodes are dealt out to so many data centres.
    centres: usize,
    /// Whether the cluster and the singleton have a lease.
    is_leased: bool,
    /// A bit for each node that has another strategy when it is started.
    unlike: Arc<AtomicU8>,
    network: Network,
    books: Arc<Books>,
    singletons: BTreeMap<usize, Singleton>,
    /// The kinds of entities, if the story has any, and what each node has of them.
    kinds: &'static [&'static str],
    hosts: BTreeMap<(usize, &'static str), Entities>,
    stays: Arc<Mutex<Stays>>,
    /// The nodes that were told to leave or to end since they were started: whether to end, and
    /// that order.
    sent_off: BTreeMap<usize, (bool, JoinHandle<()>)>,
    /// The longest pauses between two orders, in milliseconds: one is drawn each time.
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
        // The singleton of a second cluster waits a while.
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

    /// Has all nodes run entities, join a group, and write into a state.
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

    /// Lets time pass, in which all nodes keep some entities busy.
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

    /// Draws two nodes.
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

    /// Has a node hear all others and not be heard, or the other way round.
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

    /// Kills some nodes at once, and starts them again.
    async fn cut_power(&mut self) {
        for node in Vec::from_iter((0..self.size).filter(|_| self.rng.bool())) {
            self.restart(node).await;
        }
    }

    /// Tells a node to leave and run on, or to end.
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

    /// Starts a node that is out, or else any, again.
    async fn start(&mut self) {
        let (staying, any) = (self.staying(), self.rng.usize(..self.size));
        let out = Vec::from_iter((0..self.size).filter(|node| !staying.contains_key(node)));
        let node = self.rng.choice(out).unwrap_or(any);
        self.restart(node).await;
    }

    /// Starts the nodes again that have done as they were told, as a supervisor does.
    async fn start_who_has_gone(&mut self) {
        let gone = self.sent_off.iter().filter(|(_, (_, order))| order.is_finished());
        for node in Vec::from_iter(gone.map(|(node, _)| *node)) {
            self.restart(node).await;
        }
    }

    /// Gives the singleton some seconds of work.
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

    /// Returns the nodes that run, and were not sent off.
    fn staying(&self) -> BTreeMap<usize, Node> {
        let staying = (0..self.size).filter(|node| !self.sent_off.contains_key(node));
        staying.filter_map(|node| Some((node, self.network.node(node).ok()?))).collect()
    }

    /// Mends the network, and then starts the nodes that are out.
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
            // The last members of a data centre stay until they are back, or downed by hand.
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
            // Two nodes have no quorum with one to spare.
            problems.retain(|problem| {
                self.size >= 3 * self.centres || problem.code != Code::ClusterFragile
            });
            self.require(problems.is_empty(), &(node.address(), problems));
        }
    }

    /// Checks that no decision stays due, while the trouble lasts.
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

    /// Checks that those that stay are Up, and no others, and that all reach the one singleton.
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

    /// Checks that those that are out know no groups of others, and knock nowhere.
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
/// Stories of each kind.
const SEEDS: u64 = 6;
/// Time in which all is decided, and nothing is said any more of what is over.
const LONG: Duration = Duration::from_secs(75);
