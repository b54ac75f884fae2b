//! A discrete-event simulation of several nodes, each with its own clock.
//!
//! After every event, the world checks that:
//!
//! - all nodes agree on the roster of each epoch;
//! - no evicted node has a lease once the hold has ended on any node;
//! - the tokens that a roster allows exceed all tokens of former seats.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use fastrand::Rng;

use crate::address::{Uid, UniqueAddress};
use crate::roster::pdu::{Body, Pdu};
use crate::roster::{
    Config, Failover, Member, Members, Mode, Output, ProbeResult, Roster, TieRequest,
};

pub(super) const CONFIG: Config = Config {
    lease: Duration::from_millis(700),
    silence: Duration::from_millis(3_500),
    has_backend: false,
};

pub(super) struct World {
    pub(super) rng: Rng,
    pub(super) now: Duration,
    pub(super) nodes: Vec<Node>,
    /// The result of dialling over each broken direction.
    pub(super) cuts: BTreeMap<(usize, usize), ProbeResult>,
    /// Returns the delay of a message.
    pub(super) delay: fn(&mut Rng) -> Duration,
    /// The additional delay of a request for the tie lease.
    pub(super) tie_delay: Duration,
    /// Whether messages can overtake each other, and are sometimes duplicated.
    pub(super) reorders: bool,
    /// The probability that a probe wrongly reports a dead process.
    pub(super) false_probes: f64,
    /// Selects a message after which its sender crashes, once.
    pub(super) crashes_after: Option<fn(&Body) -> bool>,
    /// Whether the check of tokens ignores the floor, as nodes without that rule would.
    pub(super) ignores_token_floor: bool,
    pub(super) violation: Option<&'static str>,
    pub(super) rosters: BTreeMap<(u64, u64), Arc<Roster>>,
    config: Config,
    drift: f64,
    origin: Instant,
    events: BTreeMap<(Duration, u64), (usize, Event)>,
    sequence: u64,
    last_arrival: BTreeMap<(usize, usize), Duration>,
    ties: BTreeMap<(u64, u64), BTreeSet<Uid>>,
}

pub(super) struct Node {
    pub(super) machine: Failover,
    /// The result of dialling the node, if it has crashed.
    pub(super) crashed: Option<ProbeResult>,
    pub(super) paused_until: Duration,
    pub(super) frames_sent: u64,
    /// The members that this node regards as `Down`.
    pub(super) down: BTreeSet<usize>,
    /// The members that this node regards as `Exiting`.
    exiting: BTreeSet<usize>,
    votes: bool,
    rate: f64,
    timer: Option<Duration>,
    /// The highest token that the node could have used.
    highest_token: u64,
    /// The seats of earlier epochs that this node knows to be gone.
    former_seats: BTreeSet<usize>,
    /// The id and the epoch of the node's roster, now and when the node first knew of its seat.
    epoch: Option<(u64, u64)>,
    seated_since: Option<(u64, u64)>,
}

enum Event {
    Timer,
    Message(usize, Vec<u8>),
    Probed(usize, ProbeResult),
    LinkLost(usize),
    Tie(TieRequest),
    /// The backend has renewed a roster's lease, which was requested at this time.
    Anchor(u64, Instant),
    MembersChanged,
}

impl World {
    /// Creates a world of `size` voters. Each clock runs fast or slow by the fraction `drift`.
    pub(super) fn new(seed: u64, size: usize, config: Config, drift: f64) -> Self {
        let mut world = Self {
            rng: Rng::with_seed(seed),
            now: Duration::ZERO,
            nodes: Vec::new(),
            cuts: BTreeMap::new(),
            delay: |rng| Duration::from_micros(rng.u64(200..2_000)),
            tie_delay: Duration::ZERO,
            reorders: false,
            false_probes: 0.0,
            crashes_after: None,
            ignores_token_floor: false,
            violation: None,
            rosters: BTreeMap::new(),
            config,
            drift,
            origin: Instant::now(),
            events: BTreeMap::new(),
            sequence: 0,
            last_arrival: BTreeMap::new(),
            ties: BTreeMap::new(),
        };
        for _ in 0..size {
            world.add_node(true);
        }
        world.run(Duration::from_secs(2));
        assert!(world.nodes.iter().all(|node| node.machine.standing(world.origin).is_active()));
        world
    }

    pub(super) fn add_node(&mut self, votes: bool) {
        let index = self.nodes.len();
        let rate = if self.rng.bool() { 1.0 + self.drift } else { 1.0 - self.drift };
        let now = self.origin + self.now.mul_f64(rate);
        let mut machine = Failover::new(now, address(index), self.config, self.rng.u64(..));
        machine.handle_demand(now);
        self.nodes.push(Node {
            machine,
            crashed: None,
            paused_until: Duration::ZERO,
            frames_sent: 0,
            down: BTreeSet::new(),
            exiting: BTreeSet::new(),
            votes,
            rate,
            timer: None,
            highest_token: 0,
            former_seats: BTreeSet::new(),
            epoch: None,
            seated_since: None,
        });
        for node in 0..=index {
            self.schedule(Duration::ZERO, node, Event::MembersChanged);
        }
    }

    /// Crashes a node. If its address then refuses connections, the others see their links end.
    pub(super) fn crash(&mut self, node: usize, dial_result: ProbeResult) {
        self.nodes[node].crashed = Some(dial_result);
        if dial_result == ProbeResult::Refused {
            for other in 0..self.nodes.len() {
                self.end_link(other, node);
            }
        }
    }

    /// Breaks both directions between two nodes.
    pub(super) fn cut(&mut self, one: usize, other: usize, dial_result: ProbeResult) {
        for (from, to) in [(one, other), (other, one)] {
            self.cuts.insert((from, to), dial_result);
            if dial_result == ProbeResult::Refused {
                self.end_link(from, to);
            }
        }
    }

    pub(super) fn mark_down(&mut self, observer: usize, node: usize) {
        self.nodes[observer].down.insert(node);
        self.schedule(Duration::ZERO, observer, Event::MembersChanged);
    }

    pub(super) fn mark_exiting(&mut self, observer: usize, node: usize) {
        self.nodes[observer].exiting.insert(node);
        self.schedule(Duration::ZERO, observer, Event::MembersChanged);
    }

    /// Returns the current time on a node's clock.
    pub(super) fn clock(&self, node: usize) -> Instant {
        self.origin + self.now.mul_f64(self.nodes[node].rate)
    }

    pub(super) fn has_lease(&self, node: usize) -> bool {
        let Node { machine, crashed, .. } = &self.nodes[node];
        crashed.is_none() && machine.lease_until().is_some_and(|until| self.clock(node) < until)
    }

    /// Returns whether `node` may start the work of `former`.
    pub(super) fn may_replace(&self, node: usize, former: usize) -> bool {
        self.has_waited(node)
            && self.has_lease(node)
            && self.nodes[node].former_seats.contains(&former)
    }

    pub(super) fn latest_roster(&self) -> &Roster {
        self.rosters.values().max_by_key(|roster| roster.epoch()).unwrap()
    }

    pub(super) fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        while let Some(entry) = self.events.first_entry().filter(|entry| entry.key().0 <= end) {
            let ((time, sequence), (node, event)) = entry.remove_entry();
            self.now = time;
            let Node { crashed, paused_until, .. } = self.nodes[node];
            if paused_until > time {
                self.events.insert((paused_until, sequence), (node, event));
            } else if crashed.is_none() {
                self.handle(node, event);
                self.check(node);
            }
        }
        self.now = end;
    }

    fn schedule(&mut self, delay: Duration, node: usize, event: Event) {
        self.sequence += 1;
        self.events.insert((self.now + delay, self.sequence), (node, event));
    }

    fn end_link(&mut self, node: usize, peer: usize) {
        let delay = (self.delay)(&mut self.rng);
        self.schedule(delay, node, Event::LinkLost(peer));
    }

    fn handle(&mut self, node: usize, event: Event) {
        let now = self.clock(node);
        let members = matches!(event, Event::MembersChanged).then(|| self.members(node));
        let machine = &mut self.nodes[node].machine;
        match event {
            Event::Timer | Event::MembersChanged => {}
            Event::Message(from, bytes) => {
                machine.handle_pdu(now, &address(from), Pdu::decode(&bytes).unwrap()).unwrap();
            }
            Event::Probed(peer, result) => machine.handle_probe(now, uid(peer), result),
            Event::LinkLost(peer) => machine.handle_link_loss(now, uid(peer)),
            Event::Anchor(roster, requested_at) => machine.handle_anchor(requested_at, roster, 1),
            Event::Tie(request) => {
                let key = (request.roster, request.epoch);
                let is_won = *self.ties.entry(key).or_insert(request.half.clone()) == request.half;
                machine.handle_tie(request, is_won);
            }
        }
        if let Some(members) = members {
            machine.handle_members(now, members);
        }
        machine.advance(now, &|_| true);
        while machine.poll_record() {
            machine.handle_recorded(now);
            machine.advance(now, &|_| true);
        }
        while let Some(output) = self.nodes[node].machine.poll_output() {
            if self.nodes[node].crashed.is_none() {
                self.carry_out(node, output);
            }
        }
        self.set_timer(node);
    }

    /// Schedules the node's next timeout, or the end of its hold, at which the invariants matter.
    fn set_timer(&mut self, node: usize) {
        let now = self.clock(node);
        let Node { machine, rate, timer, .. } = &mut self.nodes[node];
        let hold_until = machine.standing(now).hold_until.filter(|until| now < *until);
        let Some(due) = machine.poll_timeout(now).into_iter().chain(hold_until).min() else {
            return;
        };
        let delay = due.saturating_duration_since(now).div_f64(*rate) + Duration::from_micros(1);
        if timer.is_none_or(|timer| timer <= self.now || self.now + delay + MIN_GAP < timer) {
            *timer = Some(self.now + delay);
            self.schedule(delay, node, Event::Timer);
        }
    }

    fn members(&self, observer: usize) -> Members {
        let down = &self.nodes[observer].down;
        let member = |node: usize| {
            let vote = self.nodes[node].votes.then_some(u32::try_from(node).unwrap());
            let is_leaving = self.nodes[observer].exiting.contains(&node);
            (
                uid(node),
                Member { node: address(node), vote: vote.filter(|_| !is_leaving), is_leaving },
            )
        };
        Members {
            alive: (0..self.nodes.len()).filter(|node| !down.contains(node)).map(member).collect(),
            gone: down.iter().copied().map(uid).collect(),
            is_eligible: true,
            is_converged: self.rosters.is_empty(),
            margin_until: None,
        }
    }

    fn carry_out(&mut self, node: usize, output: Output) {
        match output {
            Output::Send(to, pdu) => self.send(node, index(to.uid()), &pdu),
            Output::Probe { node: peer, timeout } => {
                let peer = index(peer.uid());
                let cut = self.cuts.get(&(node, peer)).or(self.cuts.get(&(peer, node))).copied();
                let result = cut.or(self.nodes[peer].crashed).unwrap_or(ProbeResult::Accepted);
                let is_false = self.rng.f64() < self.false_probes;
                let result = if is_false { ProbeResult::Refused } else { result };
                let delay = match result {
                    ProbeResult::Refused => (self.delay)(&mut self.rng),
                    ProbeResult::Accepted => timeout / 4,
                    ProbeResult::Unreachable => timeout,
                };
                self.schedule(delay, node, Event::Probed(peer, result));
            }
            Output::RequestTie(request) => {
                let delay = (self.delay)(&mut self.rng);
                self.schedule(delay + self.tie_delay, node, Event::Tie(request));
            }
            Output::Evicted(nodes) => {
                for (evicted, _) in &nodes {
                    self.mark_down(node, index(evicted.uid()));
                }
            }
            Output::RenewAnchor(roster) => {
                let delay = (self.delay)(&mut self.rng);
                self.schedule(delay, node, Event::Anchor(roster, self.clock(node)));
            }
            Output::Ended(_) => {}
        }
    }

    fn send(&mut self, from: usize, to: usize, pdu: &Pdu) {
        self.nodes[from].frames_sent += 1;
        let mut bytes = Vec::new();
        pdu.encode(&mut bytes).unwrap();
        let copies = if self.reorders && self.rng.u8(..20) == 0 { 2 } else { 1 };
        for _ in 0..if self.cuts.contains_key(&(from, to)) { 0 } else { copies } {
            let mut arrival = self.now + (self.delay)(&mut self.rng);
            if !self.reorders {
                let last = self.last_arrival.entry((from, to)).or_default();
                arrival = arrival.max(*last);
                *last = arrival;
            }
            self.schedule(arrival - self.now, to, Event::Message(from, bytes.clone()));
        }
        if self.crashes_after.take_if(|matches| matches(&pdu.body)).is_some() {
            self.crash(from, ProbeResult::Refused);
        }
    }

    fn has_waited(&self, node: usize) -> bool {
        let now = self.clock(node);
        self.nodes[node].machine.standing(now).hold_until.is_none_or(|until| until <= now)
    }

    /// Checks the invariants that an event on `node` may have broken.
    fn check(&mut self, node: usize) {
        if let Some(roster) = self.nodes[node].machine.roster().cloned() {
            if self.nodes[node].epoch != Some((roster.id(), roster.epoch())) {
                self.check_new_epoch(node, &roster);
            }
        }
        let outlives = |former: usize, successor: usize| {
            // A node that never knew of its seat can get another, and is then a newcomer.
            self.nodes[successor].former_seats.contains(&former)
                && self.nodes[former].seated_since < self.nodes[successor].epoch
                && self.has_waited(successor)
                && self.has_lease(former)
        };
        if (0..self.nodes.len()).any(|other| outlives(node, other) || outlives(other, node)) {
            self.violation.get_or_insert("a lease outlives the hold");
        }
    }

    fn check_new_epoch(&mut self, node: usize, roster: &Arc<Roster>) {
        let key = (roster.id(), roster.epoch());
        if self.rosters.entry(key).or_insert_with(|| Arc::clone(roster)) != roster {
            self.violation.get_or_insert("two rosters in one epoch");
        }
        let earlier = self.rosters.range((key.0, 0)..key).map(|(_, earlier)| earlier);
        let active = earlier.filter(|earlier| earlier.terms().mode == Mode::Active);
        let seats = active.flat_map(|earlier| earlier.seats());
        let former: BTreeSet<_> = seats
            .filter(|seat| !roster.contains(&seat.node))
            .map(|seat| index(seat.node.uid()))
            .collect();
        let floor = if self.ignores_token_floor { 1 } else { roster.terms().token_floor };
        // A node that never knew of its seat may have got another seat in a later epoch.
        let reaches_floor = |former: &usize| {
            let former = &self.nodes[*former];
            former.seated_since < Some(key) && former.highest_token >= floor
        };
        if former.iter().any(reaches_floor) {
            self.violation.get_or_insert("a token may be reused");
        }
        let node = &mut self.nodes[node];
        if node.machine.is_seated() {
            node.seated_since = node.seated_since.filter(|(id, _)| *id == key.0).or(Some(key));
            node.highest_token = roster.terms().token_limit.saturating_sub(1);
        }
        node.former_seats = former;
        node.epoch = Some(key);
    }
}

fn uid(node: usize) -> Uid {
    Uid::new(node as u64 + 1)
}

fn index(uid: Uid) -> usize {
    usize::try_from(uid.get()).unwrap() - 1
}

pub(super) fn address(node: usize) -> UniqueAddress {
    thread_local! {
        static ADDRESSES: Vec<UniqueAddress> = (0..1_000)
            .map(|node| UniqueAddress::new(format!("mem://Test@node:{}", node + 1).parse().unwrap(), uid(node)))
            .collect();
    }
    ADDRESSES.with(|addresses| addresses[node].clone())
}

/// Timers that differ by less than this are rounding errors of the same timer.
const MIN_GAP: Duration = Duration::from_micros(10);
