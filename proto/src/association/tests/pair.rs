//! Deterministic simulation of two machines over virtual links in virtual time, with fault
//! injection.
//!
//! A *wire* simulates a transport connection as two ordered queues with the same latency. When a
//! wire is cut, only the notified sides see the cut; for the other side, the wire is half-open. The
//! simulation never sleeps, and the same seed reproduces the same run.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::driver::{Effect, Packet, TestDriver};
use super::{ADA, BOB, Side, unique};
use crate::address::Uid;
use crate::association::LinkId;
use crate::settings::{AssociationSettings, Settings};

/// The outcome of a side's dials.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DialOutcome {
    Connected,
    Refused,
    /// The dial neither succeeds nor fails.
    Blackhole,
}

/// A simulated transport connection.
#[derive(Debug, Clone)]
pub(super) struct Wire {
    pub(super) ends: [End; 2],
    latency: Duration,
    /// Whether the wire drops all packets.
    is_cut: bool,
}

#[derive(Debug, Clone)]
pub(super) struct End {
    uid: Uid,
    link: Option<LinkId>,
    pub(super) is_open: bool,
    /// The earliest time at which the next packet may arrive at this end, which preserves packet
    /// order.
    not_before: Instant,
}

#[derive(Debug)]
pub(super) enum Event {
    Dialled { side: Side, uid: Uid, link: LinkId, outcome: DialOutcome },
    Arrive { wire: usize, to: Side, packet: Packet },
    Lost { wire: usize, side: Side },
    Flushed { side: Side, uid: Uid, link: LinkId },
}

/// Two machines and the simulated network between them.
pub(super) struct Pair {
    pub(super) now: Instant,
    pub(super) drivers: [TestDriver; 2],
    /// The drivers of terminated incarnations.
    pub(super) terminated: Vec<(Side, TestDriver)>,
    pub(super) dial_outcomes: [DialOutcome; 2],
    /// The latency range for new wires and dials, in milliseconds.
    pub(super) latency: std::ops::Range<u64>,
    settings: AssociationSettings,
    rng: fastrand::Rng,
    pub(super) wires: Vec<Wire>,
    pub(super) events: BTreeMap<(Instant, u64), Event>,
    event_count: u64,
    /// The number of steps since the clock last advanced, used to detect livelocks.
    idle_steps: u32,
}

impl Pair {
    pub(super) fn new(seed: u64) -> Self {
        let settings = Settings::lan().association;
        let names = [unique(ADA, 1), unique(BOB, 2)];
        let ada = TestDriver::new(settings.clone(), names[ADA].clone(), &names[BOB]);
        let bob = TestDriver::new(settings.clone(), names[BOB].clone(), &names[ADA]);
        Self {
            now: Instant::now(),
            drivers: [ada, bob],
            terminated: Vec::new(),
            dial_outcomes: [DialOutcome::Connected; 2],
            latency: 1..10,
            settings,
            rng: fastrand::Rng::with_seed(seed),
            wires: Vec::new(),
            events: BTreeMap::new(),
            event_count: 0,
            idle_steps: 0,
        }
    }

    /// Returns a pair that is up on a link dialled by `dialler`, with no packets in flight.
    pub(super) fn up(dialler: Side) -> Self {
        let mut pair = Self::new(1);
        pair.tell(dialler);
        pair.run_for(Duration::from_millis(100));
        assert_eq!(pair.agreed_wire(), Some(0));
        pair
    }

    pub(super) fn tell(&mut self, side: Side) {
        let effects = self.drivers[side].tell(self.now);
        self.apply(side, effects);
    }

    pub(super) fn stop(&mut self, side: Side) {
        let effects = self.drivers[side].stop(self.now);
        self.apply(side, effects);
    }

    pub(super) fn reconnect_hint(&mut self, side: Side) {
        let effects = self.drivers[side].reconnect_hint(self.now);
        self.apply(side, effects);
    }

    pub(super) fn quarantine(&mut self, side: Side, uid: Uid) {
        let effects = self.drivers[side].quarantine(self.now, uid);
        self.apply(side, effects);
    }

    /// Gives a side a new UID without restarting the side.
    pub(super) fn rejoin(&mut self, side: Side, uid: u64) {
        let local = unique(side, uid);
        let effects = self.drivers[side].rejoin(self.now, local.clone());
        self.apply(side, effects);
        self.drivers[side].identity.local = local;
    }

    /// Cuts all wires. `notified` selects the sides that notice the cut immediately.
    pub(super) fn cut(&mut self, notified: [bool; 2]) {
        for wire in 0..self.wires.len() {
            self.cut_wire(wire, notified);
        }
    }

    pub(super) fn cut_wire(&mut self, wire: usize, notified: [bool; 2]) {
        self.wires[wire].is_cut = true;
        for side in [ADA, BOB] {
            if notified[side] && self.wires[wire].ends[side].is_open {
                self.schedule(Duration::ZERO, Event::Lost { wire, side });
            }
        }
    }

    /// Replaces the process of a side with a new incarnation. Packets already sent by the old
    /// process still arrive, followed by the end of each wire.
    pub(super) fn restart(&mut self, side: Side, uid: u64) {
        let local = unique(side, uid);
        let remote = self.drivers[1 - side].identity.local.clone();
        let new = TestDriver::new(self.settings.clone(), local, &remote);
        let old = std::mem::replace(&mut self.drivers[side], new);
        for wire in 0..self.wires.len() {
            if self.wires[wire].ends[side].uid == old.uid() {
                self.close_end(wire, side);
            }
        }
        self.terminated.push((side, old));
    }

    /// Injects `packet` on `wire`, for immediate delivery to the side `to`.
    pub(super) fn inject(&mut self, wire: usize, to: Side, packet: Packet) {
        self.arrive(wire, to, packet);
        self.check();
    }

    pub(super) fn run_for(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.step(end) {}
        self.now = end;
    }

    /// Runs until `is_done` returns true, and returns the elapsed virtual time.
    pub(super) fn run_until(&mut self, timeout: Duration, is_done: fn(&Self) -> bool) -> Duration {
        let start = self.now;
        while !is_done(self) {
            assert!(
                self.step(start + timeout),
                "condition not met within {timeout:?}: {:?}",
                self.states()
            );
        }
        self.now - start
    }

    /// Processes the next event or timer. Returns `false` if none is due by `end`.
    pub(super) fn step(&mut self, end: Instant) -> bool {
        let event = self.events.keys().next().copied();
        let timer = [ADA, BOB]
            .into_iter()
            .filter_map(|side| Some((self.drivers[side].machine.poll_timeout()?, side)))
            .min();
        let timer = timer.filter(|(at, _)| event.is_none_or(|(due, _)| *at < due));
        let Some(at) = timer.map(|(at, _)| at).or(event.map(|(due, _)| due)) else { return false };
        if at > end {
            return false;
        }
        self.idle_steps = if at > self.now { 0 } else { self.idle_steps + 1 };
        assert!(
            self.idle_steps < 10_000,
            "livelock: the clock does not advance in {:?}",
            self.states()
        );
        self.now = self.now.max(at);
        match timer {
            Some((_, side)) => {
                let effects = self.drivers[side].timeout(self.now);
                self.apply(side, effects);
            }
            None => self.next_event(),
        }
        self.check();
        true
    }

    /// Opens a wire without a dial, so that a test can act as the dialler.
    pub(super) fn connect(&mut self) -> usize {
        let latency = self.random_latency();
        let end = |side: Side| End {
            uid: self.drivers[side].uid(),
            link: None,
            is_open: true,
            not_before: self.now,
        };
        let wire = Wire { ends: [end(ADA), end(BOB)], latency, is_cut: false };
        self.wires.push(wire);
        self.wires.len() - 1
    }

    fn next_event(&mut self) {
        let Some((_, event)) = self.events.pop_first() else { return };
        match event {
            Event::Dialled { side, uid, link, outcome } if self.drivers[side].uid() == uid => {
                self.dialled(side, link, outcome);
            }
            Event::Flushed { side, uid, link } if self.drivers[side].uid() == uid => {
                let effects = self.drivers[side].flushed(link);
                self.apply(side, effects);
            }
            Event::Dialled { .. } | Event::Flushed { .. } => {}
            Event::Arrive { wire, to, packet } if !self.wires[wire].is_cut => {
                self.arrive(wire, to, packet);
            }
            Event::Arrive { .. } => {}
            Event::Lost { wire, side } => self.arrive(wire, side, Packet::End),
        }
    }

    fn dialled(&mut self, side: Side, link: LinkId, outcome: DialOutcome) {
        let effects = match outcome {
            DialOutcome::Connected => {
                let wire = self.connect();
                self.wires[wire].ends[side].link = Some(link);
                self.drivers[side].dialled(self.now, link)
            }
            DialOutcome::Refused => self.drivers[side].dial_failed(self.now, link),
            DialOutcome::Blackhole => return,
        };
        self.apply(side, effects);
    }

    fn arrive(&mut self, wire: usize, to: Side, packet: Packet) {
        let now = self.now;
        let end = &mut self.wires[wire].ends[to];
        if !end.is_open {
            return;
        }
        if packet == Packet::End {
            end.is_open = false;
        }
        let effects = match (end.link, packet) {
            (None, Packet::Hello(hello)) => {
                let (link, effects) = self.drivers[to].hello(now, &hello);
                self.wires[wire].ends[to].link = Some(link);
                effects
            }
            (None, _) => return,
            (Some(link), packet) => self.drivers[to].packet(now, link, packet),
        };
        self.apply(to, effects);
    }

    fn apply(&mut self, side: Side, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Dial(link) => {
                    let uid = self.drivers[side].uid();
                    let outcome = self.dial_outcomes[side];
                    let wait = self.random_latency();
                    self.schedule(wait, Event::Dialled { side, uid, link, outcome });
                }
                Effect::Flush(link) => {
                    let uid = self.drivers[side].uid();
                    let wait = self.random_latency();
                    self.schedule(wait, Event::Flushed { side, uid, link });
                }
                Effect::Send(link, packet) => {
                    if let Some(wire) = self.wire_of(side, link) {
                        self.send(wire, side, packet);
                    }
                }
                Effect::Close(link) => {
                    if let Some(wire) = self.wire_of(side, link) {
                        self.close_end(wire, side);
                    }
                }
            }
        }
        self.check();
    }

    fn close_end(&mut self, wire: usize, side: Side) {
        if std::mem::take(&mut self.wires[wire].ends[side].is_open) {
            self.deliver_later(wire, 1 - side, Packet::End);
        }
    }

    fn send(&mut self, wire: usize, from: Side, packet: Packet) {
        if self.wires[wire].ends[from].is_open {
            self.deliver_later(wire, 1 - from, packet);
        }
    }

    fn deliver_later(&mut self, wire: usize, to: Side, packet: Packet) {
        let latency = self.wires[wire].latency;
        let end = &mut self.wires[wire].ends[to];
        end.not_before = end.not_before.max(self.now + latency);
        let wait = end.not_before - self.now;
        self.schedule(wait, Event::Arrive { wire, to, packet });
    }

    fn schedule(&mut self, wait: Duration, event: Event) {
        self.event_count += 1;
        self.events.insert((self.now + wait, self.event_count), event);
    }

    fn random_latency(&mut self) -> Duration {
        Duration::from_millis(self.rng.u64(self.latency.clone()))
    }

    pub(super) fn wire_of(&self, side: Side, link: LinkId) -> Option<usize> {
        let uid = self.drivers[side].uid();
        self.wires.iter().position(|wire| {
            let end = &wire.ends[side];
            end.uid == uid && end.link == Some(link)
        })
    }
}
