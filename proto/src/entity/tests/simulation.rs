//! Sharding simulation in virtual time: the messages in transit, each member's view, and the
//! location of each shard.

mod network;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::network::Message;
use crate::address::UniqueAddress;
use crate::entity::pdu::{Order, Shards};
use crate::entity::{Ask, Coordinator, Duty, Host, Offer, Standing, View};

/// A membership event. All members learn the events in the same order, but at different times.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Event {
    Joined(usize),
    Up(usize),
    Duty(usize, Duty),
    Removed(usize),
}

pub(super) struct Member {
    host: Host,
    coordinator: Option<(u64, Coordinator)>,
    /// The shards running on this member, with their epochs.
    pub(super) open: BTreeMap<u16, u64>,
    finishing: BTreeSet<u16>,
    /// The number of log entries that the member has seen. `removed_at` is when the member last saw
    /// a removal.
    seen: usize,
    removed_at: Option<Instant>,
    unreachable: BTreeSet<usize>,
    pub(super) is_alive: bool,
    /// The member's side of a partition. Messages are delivered only within a side.
    pub(super) side: u8,
    pub(super) paused_until: Option<Instant>,
    /// Whether the member has had a process pause, and may not have caught up with the log yet.
    pub(super) is_dazed: bool,
    /// Whether the member has ever been unreachable, so that other hosts may have taken over its
    /// shards.
    pub(super) was_away: bool,
    /// When the member notices its own removal.
    pub(super) notices_at: Option<Instant>,
    /// How far the member's clock is ahead, in milliseconds.
    skew: u64,
    version: Arc<str>,
}

pub(super) struct World {
    pub(super) seed: u64,
    pub(super) now: Instant,
    begun: Instant,
    pub(super) random: fastrand::Rng,
    pub(super) log: Vec<Event>,
    pub(super) members: Vec<Member>,
    /// The messages in transit, keyed by arrival time and sequence number.
    messages: BTreeMap<(Instant, u64), (usize, usize, Message)>,
    sent: u64,
    pub(super) is_calm: bool,
    /// The member on which the singleton runs the coordinator. `run` is the coordinator's fencing
    /// token.
    pub(super) runs_at: Option<usize>,
    run: u64,
    pub(super) removed_at: Option<Instant>,
    /// The highest epoch in which each shard has been open.
    numbers: BTreeMap<u16, u64>,
    /// The latest epoch in which each shard has written its states, if the members share a store. A
    /// store also enables early takeover.
    pub(super) store: Option<BTreeMap<u16, u64>>,
    /// The highest coordinator fencing token that each member has obeyed.
    obeyed: BTreeMap<usize, u64>,
    last_change: Instant,
    trace: VecDeque<String>,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let now = Instant::now();
        let store = (seed % 2 == 1).then(BTreeMap::new);
        let mut world = Self {
            seed,
            now,
            begun: now,
            random: fastrand::Rng::with_seed(seed),
            log: Vec::new(),
            members: Vec::new(),
            messages: BTreeMap::new(),
            sent: 0,
            is_calm: false,
            runs_at: None,
            run: 0,
            removed_at: None,
            numbers: BTreeMap::new(),
            store,
            obeyed: BTreeMap::new(),
            last_change: now,
            trace: VecDeque::new(),
        };
        (0..world.random.usize(1..5)).for_each(|_| world.join());
        world
    }

    pub(super) fn join(&mut self) {
        let index = self.members.len();
        self.log.push(Event::Joined(index));
        // Some hosts simulate an older release, which does not pause first.
        let host = Host::new(name(index));
        self.members.push(Member {
            host: if index % 3 == 2 { host } else { host.pausing_first() },
            coordinator: None,
            open: BTreeMap::new(),
            finishing: BTreeSet::new(),
            seen: self.log.len(),
            removed_at: None,
            unreachable: BTreeSet::new(),
            is_alive: true,
            side: 0,
            paused_until: None,
            is_dazed: false,
            was_away: false,
            notices_at: None,
            skew: self.random.u64(..5_000),
            version: "1".into(),
        });
        self.note(|| format!("{index} joins"));
    }

    pub(super) fn begin_to_host(&mut self, member: usize) {
        self.members[member].host.offer(Offer { of: SHARDS, store: 0 });
        self.log.push(Event::Duty(member, Duty::Host));
        self.note(|| format!("{member} hosts"));
    }

    pub(super) fn begin_to_leave(&mut self, member: usize) {
        self.members[member].host.leave();
        self.log.push(Event::Duty(member, Duty::Leaving));
        self.note(|| format!("{member} leaves"));
    }

    pub(super) fn remove(&mut self, member: usize) {
        self.log.push(Event::Removed(member));
        self.removed_at = Some(self.now);
        self.note(|| format!("{member} is removed"));
    }

    pub(super) fn is_removed(&self, member: usize) -> bool {
        self.log.contains(&Event::Removed(member))
    }

    pub(super) fn duty(&self, member: usize) -> Duty {
        let duty = |event: &Event| match event {
            Event::Duty(it, duty) if *it == member => Some(*duty),
            _ => None,
        };
        self.log.iter().rev().find_map(duty).unwrap_or(Duty::None)
    }

    pub(super) fn is_up(&self, member: usize) -> bool {
        self.log.contains(&Event::Up(member)) && !self.is_removed(member)
    }

    pub(super) fn has_shards(&self, member: usize) -> bool {
        !self.members[member].host.stays().is_empty()
    }

    /// Starts a new coordinator instance. The previous instance has stopped, or runs on a removed
    /// member.
    pub(super) fn coordinate(&mut self, member: usize) {
        self.run += 1;
        let mut coordinator = Coordinator::new(self.now, MARGIN);
        if self.store.is_some() {
            coordinator = coordinator.taking_over_after(PATIENCE);
        }
        self.members[member].coordinator = Some((self.run, coordinator));
        self.runs_at = Some(member);
        self.note(|| format!("{member} coordinates"));
    }

    pub(super) fn end_coordinator(&mut self, member: usize) {
        self.members[member].coordinator = None;
        if self.runs_at == Some(member) {
            self.runs_at = None;
        }
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.step();
        }
    }

    pub(super) fn step(&mut self) {
        let next = self.now + if self.is_calm { 4 * TICK } else { TICK };
        while let Some(entry) = self.messages.first_entry().filter(|it| it.key().0 <= next) {
            self.now = entry.key().0;
            let (from, to, message) = entry.remove();
            self.deliver(from, to, message);
        }
        self.now = next;
        self.promote();
        self.rule_singleton();
        for member in 0..self.members.len() {
            if self.wakes(member) {
                self.learn(member);
                self.look(member);
                self.write(member);
            }
        }
    }

    /// Ends a member's process pause if it is due, and returns whether the member is running.
    fn wakes(&mut self, member: usize) -> bool {
        let it = &mut self.members[member];
        if it.paused_until.is_some_and(|until| until <= self.now) {
            it.paused_until = None;
        }
        it.is_alive && it.paused_until.is_none()
    }

    /// Simulates the leader by promoting a member to `Up` once all members have seen it join.
    fn promote(&mut self) {
        for place in 0..self.log.len() {
            let Event::Joined(member) = self.log[place] else { continue };
            let is_waiting = !self.log.contains(&Event::Up(member)) && !self.is_removed(member);
            let has_seen = |it: usize| self.is_removed(it) || self.members[it].seen > place;
            if is_waiting && (0..self.members.len()).all(has_seen) {
                self.log.push(Event::Up(member));
            }
        }
    }

    /// Updates a member's reachability information, and shows the member a random number of new log
    /// entries.
    fn learn(&mut self, member: usize) {
        let (before, all) = (self.members[member].seen, self.log.len());
        if !self.is_calm && self.random.u8(..3) > 0 {
            return;
        }
        let side = self.members[member].side;
        let is_away = |it: &usize| {
            let it = &self.members[*it];
            !it.is_alive || it.side != side || it.paused_until.is_some()
        };
        self.members[member].unreachable = (0..self.members.len()).filter(is_away).collect();
        if side != 0 {
            return;
        }
        let seen = if self.is_calm { all } else { self.random.usize(before..=all) };
        let is_gone = |it: &Event| matches!(it, Event::Removed(_));
        if self.log[before..seen].iter().any(is_gone) {
            self.members[member].removed_at = Some(self.now);
        }
        let it = &mut self.members[member];
        it.seen = seen;
        if seen == all {
            it.is_dazed = false;
        }
    }

    fn view(&self, member: usize) -> View {
        let (it, mut members) = (&self.members[member], BTreeMap::new());
        for (place, event) in self.log[..it.seen].iter().enumerate() {
            let place = u32::try_from(place).unwrap();
            match event {
                Event::Joined(other) => {
                    let is_reachable = !it.unreachable.contains(other);
                    let (age, duty, version) = (u32::MAX, Duty::None, it.version.clone());
                    let standing = Standing { age, is_reachable, duty, version };
                    members.insert(name(*other), standing);
                }
                Event::Up(other) => members.get_mut(&name(*other)).unwrap().age = place,
                Event::Duty(other, duty) => {
                    if let Some(it) = members.get_mut(&name(*other)) {
                        it.duty = *duty;
                    }
                }
                Event::Removed(other) => drop(members.remove(&name(*other))),
            }
        }
        if it.notices_at.is_some_and(|at| at <= self.now) {
            members.clear();
        }
        let overtaken = self.overtaken(it.side);
        View { members, removed_at: it.removed_at, overtaken, ..View::default() }
    }

    /// Returns the shards taken by another cluster, as reported by the members on one side of a
    /// partition.
    fn overtaken(&self, side: u8) -> BTreeMap<u16, u64> {
        let there = || self.members.iter().filter(|it| it.is_alive && it.side == side);
        let mut overtaken = BTreeMap::new();
        for (shard, number) in there().flat_map(|it| it.host.overtaken()) {
            let has_it = |it: &Member| it.host.stays().get(shard).is_some_and(|own| own > number);
            if !there().any(has_it) {
                overtaken.insert(*shard, *number);
            }
        }
        overtaken
    }

    /// Writes the states of a member's open shards, if there is a store.
    fn write(&mut self, member: usize) {
        let Some(store) = &mut self.store else { return };
        let (mut refused, mut steps) = (Shards::new(), Vec::new());
        for (shard, number) in &self.members[member].open {
            let last = store.entry(*shard).or_default();
            if *last > *number {
                refused.push((*shard, *last));
            } else if self.is_calm || self.random.u8(..8) == 0 {
                *last = *number;
            }
        }
        self.members[member].host.refused(&refused, &mut steps);
        self.carry_out(member, steps);
    }

    /// Simulates another cluster that takes a random shard through the same store.
    pub(super) fn rob(&mut self) {
        let (shard, ahead) = (self.random.u16(..SHARDS), self.random.u64(..20_000));
        let number = u64::try_from((self.now - self.begun).as_millis()).unwrap() + ahead;
        if let Some(store) = &mut self.store {
            let last = store.entry(shard).or_default();
            *last = number.max(*last + 1);
        }
        self.note(|| format!("another cluster takes {shard} with {number}"));
    }

    fn look(&mut self, member: usize) {
        let (view, mut steps, mut asks) = (self.view(member), Vec::new(), Vec::new());
        let is_out = !view.members.contains_key(&name(member));
        let clock = u64::try_from((self.now - self.begun).as_millis()).unwrap();
        let it = &mut self.members[member];
        if is_out {
            it.coordinator = None;
        }
        if let Some((_, coordinator)) = &mut it.coordinator {
            coordinator.look(self.now, clock + it.skew, view.clone(), &mut asks);
        }
        let hosts = view.members.iter().filter(|(_, it)| it.duty == Duty::Host);
        let heirs: Vec<_> = hosts.map(|(heir, _)| heir.clone()).collect();
        it.host.look(self.now, view, &mut steps);
        it.host.give_unasked(self.now, &heirs, &mut steps);
        self.order(member, asks);
        self.carry_out(member, steps);
        if is_out {
            self.members[member].is_alive = false;
        } else if self.random.u8(..20) == 0 {
            let stays = &self.members[member].host.stays();
            let entry: Shards = stays.iter().map(|(shard, number)| (*shard, *number)).collect();
            (0..self.members.len()).for_each(|to| {
                self.send(member, to, Message::Entry(entry.clone()));
            });
        }
    }

    fn order(&mut self, member: usize, asks: Vec<Ask>) {
        let Some((run, _)) = self.members[member].coordinator else { return };
        for Ask { to, order } in asks {
            if !matches!(order, Order::Report { .. }) {
                self.last_change = self.now;
            }
            self.send(member, index(&to), Message::Order { run, order });
        }
    }

    /// Asserts the steady state: every shard has exactly one owner, the hosts are balanced, and no
    /// shard has moved for 20 s.
    pub(super) fn check_rest(&self) {
        let hosts =
            (0..self.members.len()).filter(|it| self.is_up(*it) && self.duty(*it) == Duty::Host);
        let open: Vec<_> = hosts.map(|it| &self.members[it].open).collect();
        let counts: Vec<_> = open.iter().map(|it| it.len()).collect();
        let all: BTreeSet<_> = open.iter().flat_map(|it| it.keys()).collect();
        assert_eq!(all.len(), usize::from(SHARDS), "shards without a home: {counts:?}");
        assert_eq!(counts.iter().sum::<usize>(), all.len(), "two homes: {counts:?}");
        let (most, fewest) = (counts.iter().max().unwrap(), counts.iter().min().unwrap());
        assert!(most - fewest < 2, "uneven: {counts:?}");
        let since = self.now - self.last_change;
        assert!(since > ms(20_000), "something has moved {since:?} ago");
    }

    pub(super) fn note(&mut self, line: impl FnOnce() -> String) {
        if std::env::var_os("TELLWIRE_SEED").is_some() {
            let time = (self.now - self.begun).as_secs_f32();
            self.trace.push_back(format!("{time:>7.3} {}", line()));
        }
    }
}

impl Drop for World {
    /// Prints the command that reproduces a failure.
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.trace.iter().for_each(|line| eprintln!("{line}"));
            let test = "no_shard_is_open_twice";
            eprintln!("TELLWIRE_SEED={} cargo test --workspace --all-features {test}", self.seed);
        }
    }
}

fn name(member: usize) -> UniqueAddress {
    NAMES.with(|names| names[member].clone())
}

fn index(name: &UniqueAddress) -> usize {
    usize::try_from(name.uid().get()).unwrap() - 1
}

pub(super) fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

thread_local! {
    static NAMES: Vec<UniqueAddress> =
        (1..99).map(|it| format!("mem://Test@n:{it}#{it:016x}").parse().unwrap()).collect();
}

const SHARDS: u16 = 16;
const TICK: Duration = Duration::from_millis(200);
/// The time that a removed node may need to notice its removal.
pub(super) const MARGIN: Duration = Duration::from_millis(5_500);
/// The early takeover timeout, which applies if the members share a store.
const PATIENCE: Duration = Duration::from_secs(4);
