//! Sharding simulation in virtual time: the messages in transit, each member's view, and the
//! location of each shard.

mod network;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::network::{InFlight, Message};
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
    pub(super) is_stale: bool,
    /// Whether the member has ever been unreachable, so that other hosts may have taken over its
    /// shards.
    pub(super) was_unreachable: bool,
    /// When the member notices its own removal.
    pub(super) notices_removal_at: Option<Instant>,
    /// How far the member's clock is ahead, in milliseconds.
    skew: u64,
    version: Arc<str>,
}

pub(super) struct Simulation {
    pub(super) seed: u64,
    pub(super) now: Instant,
    started_at: Instant,
    pub(super) rng: fastrand::Rng,
    pub(super) log: Vec<Event>,
    pub(super) members: Vec<Member>,
    /// The messages in transit, keyed by arrival time and sequence number.
    messages: BTreeMap<(Instant, u64), InFlight>,
    sent: u64,
    pub(super) is_fault_free: bool,
    /// The member on which the singleton runs the coordinator. `coordinator_token` is the
    /// coordinator's fencing token.
    pub(super) coordinator_host: Option<usize>,
    coordinator_token: u64,
    pub(super) removed_at: Option<Instant>,
    /// The highest epoch in which each shard has been open.
    epochs: BTreeMap<u16, u64>,
    /// The latest epoch in which each shard has written its states, if the members share a store. A
    /// store also enables early takeover.
    pub(super) store: Option<BTreeMap<u16, u64>>,
    /// The highest coordinator fencing token that each member has obeyed.
    accepted_tokens: BTreeMap<usize, u64>,
    last_change: Instant,
    trace: VecDeque<String>,
}

impl Simulation {
    pub(super) fn new(seed: u64) -> Self {
        let now = Instant::now();
        let store = (seed % 2 == 1).then(BTreeMap::new);
        let mut simulation = Self {
            seed,
            now,
            started_at: now,
            rng: fastrand::Rng::with_seed(seed),
            log: Vec::new(),
            members: Vec::new(),
            messages: BTreeMap::new(),
            sent: 0,
            is_fault_free: false,
            coordinator_host: None,
            coordinator_token: 0,
            removed_at: None,
            epochs: BTreeMap::new(),
            store,
            accepted_tokens: BTreeMap::new(),
            last_change: now,
            trace: VecDeque::new(),
        };
        for _ in 0..simulation.rng.usize(1..5) {
            simulation.join();
        }
        simulation
    }

    pub(super) fn join(&mut self) {
        let index = self.members.len();
        self.log.push(Event::Joined(index));
        self.members.push(Member {
            host: Host::new(name(index)),
            coordinator: None,
            open: BTreeMap::new(),
            finishing: BTreeSet::new(),
            seen: self.log.len(),
            removed_at: None,
            unreachable: BTreeSet::new(),
            is_alive: true,
            side: 0,
            paused_until: None,
            is_stale: false,
            was_unreachable: false,
            notices_removal_at: None,
            skew: self.rng.u64(..5_000),
            version: "1".into(),
        });
        self.record_trace(|| format!("{index} joins"));
    }

    pub(super) fn start_hosting(&mut self, member: usize) {
        self.members[member].host.offer(Offer { of: SHARDS, store: 0 });
        self.log.push(Event::Duty(member, Duty::Host));
        self.record_trace(|| format!("{member} hosts"));
    }

    pub(super) fn start_leaving(&mut self, member: usize) {
        self.members[member].host.leave();
        self.log.push(Event::Duty(member, Duty::Leaving));
        self.record_trace(|| format!("{member} leaves"));
    }

    pub(super) fn remove(&mut self, member: usize) {
        self.log.push(Event::Removed(member));
        self.removed_at = Some(self.now);
        self.record_trace(|| format!("{member} is removed"));
    }

    pub(super) fn is_removed(&self, member: usize) -> bool {
        self.log.contains(&Event::Removed(member))
    }

    pub(super) fn duty(&self, member: usize) -> Duty {
        let duty = |event: &Event| match event {
            Event::Duty(other, duty) if *other == member => Some(*duty),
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
    pub(super) fn start_coordinator(&mut self, member: usize) {
        self.coordinator_token += 1;
        let mut coordinator = Coordinator::new(self.now, MARGIN);
        if self.store.is_some() {
            coordinator = coordinator.taking_over_after(TAKEOVER_TIMEOUT);
        }
        self.members[member].coordinator = Some((self.coordinator_token, coordinator));
        self.coordinator_host = Some(member);
        self.record_trace(|| format!("{member} coordinates"));
    }

    pub(super) fn stop_coordinator(&mut self, member: usize) {
        self.members[member].coordinator = None;
        if self.coordinator_host == Some(member) {
            self.coordinator_host = None;
        }
    }

    pub(super) fn run_for(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            self.step();
        }
    }

    pub(super) fn step(&mut self) {
        let next = self.now + if self.is_fault_free { 4 * TICK } else { TICK };
        while let Some(entry) = self.messages.first_entry().filter(|entry| entry.key().0 <= next) {
            self.now = entry.key().0;
            let InFlight { from, to, message } = entry.remove();
            self.deliver(from, to, message);
        }
        self.now = next;
        self.promote();
        self.place_coordinator();
        for member in 0..self.members.len() {
            if self.resume_if_due(member) {
                self.receive_gossip(member);
                self.poll_member(member);
                self.write_states(member);
            }
        }
    }

    /// Ends a member's process pause if it is due, and returns whether the member is running.
    fn resume_if_due(&mut self, member: usize) -> bool {
        let state = &mut self.members[member];
        if state.paused_until.is_some_and(|until| until <= self.now) {
            state.paused_until = None;
        }
        state.is_alive && state.paused_until.is_none()
    }

    /// Simulates the leader by promoting a member to `Up` once all members have seen it join.
    fn promote(&mut self) {
        for position in 0..self.log.len() {
            let Event::Joined(member) = self.log[position] else { continue };
            let is_waiting = !self.log.contains(&Event::Up(member)) && !self.is_removed(member);
            let has_seen =
                |other: usize| self.is_removed(other) || self.members[other].seen > position;
            if is_waiting && (0..self.members.len()).all(has_seen) {
                self.log.push(Event::Up(member));
            }
        }
    }

    /// Updates a member's reachability information, and shows the member a random number of new log
    /// entries.
    fn receive_gossip(&mut self, member: usize) {
        let before = self.members[member].seen;
        let all = self.log.len();
        if !self.is_fault_free && self.rng.u8(..3) > 0 {
            return;
        }
        let side = self.members[member].side;
        let is_unreachable = |other: &usize| {
            let state = &self.members[*other];
            !state.is_alive || state.side != side || state.paused_until.is_some()
        };
        self.members[member].unreachable = (0..self.members.len()).filter(is_unreachable).collect();
        if side != 0 {
            return;
        }
        let seen = if self.is_fault_free { all } else { self.rng.usize(before..=all) };
        let is_removal = |event: &Event| matches!(event, Event::Removed(_));
        if self.log[before..seen].iter().any(is_removal) {
            self.members[member].removed_at = Some(self.now);
        }
        let state = &mut self.members[member];
        state.seen = seen;
        if seen == all {
            state.is_stale = false;
        }
    }

    fn view(&self, member: usize) -> View {
        let state = &self.members[member];
        let mut members = BTreeMap::new();
        for (position, event) in self.log[..state.seen].iter().enumerate() {
            let position = u32::try_from(position).unwrap();
            match event {
                Event::Joined(other) => {
                    let is_reachable = !state.unreachable.contains(other);
                    let age = u32::MAX;
                    let duty = Duty::None;
                    let version = state.version.clone();
                    let info = Standing { age, is_reachable, duty, version };
                    members.insert(name(*other), info);
                }
                Event::Up(other) => members.get_mut(&name(*other)).unwrap().age = position,
                Event::Duty(other, duty) => {
                    if let Some(info) = members.get_mut(&name(*other)) {
                        info.duty = *duty;
                    }
                }
                Event::Removed(other) => drop(members.remove(&name(*other))),
            }
        }
        if state.notices_removal_at.is_some_and(|at| at <= self.now) {
            members.clear();
        }
        let overtaken = self.foreign_epochs(state.side);
        View { members, removed_at: state.removed_at, overtaken, ..View::default() }
    }

    /// Returns the shards taken by another cluster, as reported by the members on one side of a
    /// partition.
    fn foreign_epochs(&self, side: u8) -> BTreeMap<u16, u64> {
        let side_members =
            || self.members.iter().filter(|member| member.is_alive && member.side == side);
        let mut overtaken = BTreeMap::new();
        for (shard, epoch) in side_members().flat_map(|member| member.host.overtaken()) {
            let has_higher_epoch = |member: &Member| {
                member.host.stays().get(shard).is_some_and(|current| current > epoch)
            };
            if !side_members().any(has_higher_epoch) {
                overtaken.insert(*shard, *epoch);
            }
        }
        overtaken
    }

    /// Writes the states of a member's open shards, if there is a store.
    fn write_states(&mut self, member: usize) {
        let Some(store) = &mut self.store else { return };
        let mut refused = Shards::new();
        let mut steps = Vec::new();
        for (shard, epoch) in &self.members[member].open {
            let last = store.entry(*shard).or_default();
            if *last > *epoch {
                refused.push((*shard, *last));
            } else if self.is_fault_free || self.rng.u8(..8) == 0 {
                *last = *epoch;
            }
        }
        self.members[member].host.refused(&refused, &mut steps);
        self.perform_steps(member, steps);
    }

    /// Simulates another cluster that takes a random shard through the same store.
    pub(super) fn steal_shard(&mut self) {
        let shard = self.rng.u16(..SHARDS);
        let ahead = self.rng.u64(..20_000);
        let epoch = u64::try_from((self.now - self.started_at).as_millis()).unwrap() + ahead;
        if let Some(store) = &mut self.store {
            let last = store.entry(shard).or_default();
            *last = epoch.max(*last + 1);
        }
        self.record_trace(|| format!("another cluster takes shard {shard} with epoch {epoch}"));
    }

    fn poll_member(&mut self, member: usize) {
        let view = self.view(member);
        let mut steps = Vec::new();
        let mut asks = Vec::new();
        let is_removed = !view.members.contains_key(&name(member));
        let clock = u64::try_from((self.now - self.started_at).as_millis()).unwrap();
        let state = &mut self.members[member];
        if is_removed {
            state.coordinator = None;
        }
        if let Some((_, coordinator)) = &mut state.coordinator {
            coordinator.look(self.now, clock + state.skew, view.clone(), &mut asks);
        }
        let hosts = view.members.iter().filter(|(_, info)| info.duty == Duty::Host);
        let candidates: Vec<_> = hosts.map(|(host, _)| host.clone()).collect();
        state.host.look(self.now, view, &mut steps);
        state.host.give_unasked(self.now, &candidates, &mut steps);
        self.send_commands(member, asks);
        self.perform_steps(member, steps);
        if is_removed {
            self.members[member].is_alive = false;
        } else if self.rng.u8(..20) == 0 {
            let epochs = &self.members[member].host.stays();
            let entry: Shards = epochs.iter().map(|(shard, epoch)| (*shard, *epoch)).collect();
            for to in 0..self.members.len() {
                self.send(member, to, Message::Entry(entry.clone()));
            }
        }
    }

    fn send_commands(&mut self, member: usize, asks: Vec<Ask>) {
        let Some((token, _)) = self.members[member].coordinator else { return };
        for Ask { to, order } in asks {
            if !matches!(order, Order::Report { .. }) {
                self.last_change = self.now;
            }
            self.send(member, index(&to), Message::Order { token, order });
        }
    }

    /// Asserts the steady state: every shard has exactly one owner, the hosts are balanced, and no
    /// shard has moved for 20 s.
    pub(super) fn assert_steady_state(&self) {
        let hosts = (0..self.members.len())
            .filter(|member| self.is_up(*member) && self.duty(*member) == Duty::Host);
        let open: Vec<_> = hosts.map(|member| &self.members[member].open).collect();
        let counts: Vec<_> = open.iter().map(|shards| shards.len()).collect();
        let all: BTreeSet<_> = open.iter().flat_map(|shards| shards.keys()).collect();
        assert_eq!(all.len(), usize::from(SHARDS), "shards without an owner: {counts:?}");
        assert_eq!(counts.iter().sum::<usize>(), all.len(), "a shard has two owners: {counts:?}");
        let max = counts.iter().max().unwrap();
        let min = counts.iter().min().unwrap();
        assert!(max - min < 2, "hosts are imbalanced: {counts:?}");
        let elapsed = self.now - self.last_change;
        assert!(elapsed > ms(20_000), "a shard moved {elapsed:?} ago");
    }

    pub(super) fn record_trace(&mut self, line: impl FnOnce() -> String) {
        if std::env::var_os("TELLWIRE_SEED").is_some() {
            let time = (self.now - self.started_at).as_secs_f32();
            self.trace.push_back(format!("{time:>7.3} {}", line()));
        }
    }
}

impl Drop for Simulation {
    /// Prints the command that reproduces a failure.
    fn drop(&mut self) {
        if std::thread::panicking() {
            for line in &self.trace {
                eprintln!("{line}");
            }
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
        (1..99).map(|id| format!("mem://Test@n:{id}#{id:016x}").parse().unwrap()).collect();
}

const SHARDS: u16 = 16;
const TICK: Duration = Duration::from_millis(200);
/// The time that a removed node may need to notice its removal.
pub(super) const MARGIN: Duration = Duration::from_millis(5_500);
/// The early takeover timeout, which applies if the members share a store.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(4);
