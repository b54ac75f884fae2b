//! Model state: two machines, the packets in flight between them, and the remaining event budget.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use super::driver::{Effect, Packet, TestDriver};
use super::model::{Bounds, Step};
use super::{ADA, BOB, Side, unique};
use crate::address::Uid;
use crate::association::state::State;
use crate::association::{AssociationState, LinkId};
use crate::settings::{AssociationSettings, Settings};

/// Identifies a wire by the dialler's side, UID and link id.
pub(super) type WireId = (Side, Uid, LinkId);

#[derive(Debug, Clone)]
pub(super) struct Wire {
    pub(super) uids: [Uid; 2],
    pub(super) links: [Option<LinkId>; 2],
    pub(super) is_open: [bool; 2],
    /// The packets in flight to each side.
    pub(super) queues: [VecDeque<Packet>; 2],
}

#[derive(Debug, Clone)]
pub(super) struct World {
    pub(super) clocks: [Instant; 2],
    pub(super) drivers: [TestDriver; 2],
    pub(super) wires: BTreeMap<WireId, Wire>,
    pub(super) dials: BTreeSet<WireId>,
    pub(super) flushes: BTreeSet<(Side, LinkId)>,
    pub(super) budget: Bounds,
    /// The inboxes of terminated incarnations, by UID.
    pub(super) terminated: Vec<(Uid, Vec<(Uid, u64)>)>,
    pub(super) violation: Option<String>,
}

impl World {
    pub(super) fn new(budget: Bounds) -> Self {
        let now = Instant::now();
        let drivers = [ADA, BOB].map(|side| {
            let uid = |side: Side| 1 + side as u64;
            TestDriver::new(settings(), unique(side, uid(side)), &unique(1 - side, uid(1 - side)))
        });
        Self {
            clocks: [now; 2],
            drivers,
            wires: BTreeMap::new(),
            dials: BTreeSet::new(),
            flushes: BTreeSet::new(),
            budget,
            terminated: Vec::new(),
            violation: None,
        }
    }

    pub(super) fn steps(&self, steps: &mut Vec<Step>) {
        for side in [ADA, BOB] {
            if self.budget.tells[side] > 0 {
                steps.push(Step::Tell(side));
            }
            if self.budget.restarts > 0 {
                steps.push(Step::Restart(side));
            }
            if self.budget.stops > 0 && !self.drivers[side].machine.is_stopping {
                steps.push(Step::Stop(side));
            }
            if self.may_time_out(side) {
                steps.push(Step::Timeout(side));
            }
        }
        for dial in &self.dials {
            steps.push(Step::Dial(*dial, true));
            if self.budget.failed_dials > 0 {
                steps.push(Step::Dial(*dial, false));
            }
        }
        steps.extend(self.flushes.iter().map(|(side, link)| Step::Flush(*side, *link)));
        for (id, wire) in &self.wires {
            let waiting = [ADA, BOB].into_iter().filter(|side| !wire.queues[*side].is_empty());
            steps.extend(waiting.map(|side| Step::Deliver(*id, side)));
            if self.budget.breaks > 0 {
                steps.push(Step::Break(*id));
            }
        }
    }

    fn may_time_out(&self, side: Side) -> bool {
        match &self.drivers[side].machine.state {
            State::Backoff { .. } => {
                self.budget.retries > 0 && self.drivers[side].machine.poll_timeout().is_some()
            }
            State::Pending(_) | State::Draining(_) => self.budget.timeouts > 0,
            State::Up(up) => up.incoming.is_some() && self.budget.timeouts > 0,
            State::Idle => false,
        }
    }

    pub(super) fn apply_step(&mut self, step: Step) {
        match step {
            Step::Tell(side) => {
                self.budget.tells[side] -= 1;
                self.run(side, |driver, now| driver.tell(now));
            }
            Step::Stop(side) => {
                self.budget.stops -= 1;
                self.run(side, |driver, now| driver.stop(now));
            }
            Step::Timeout(side) => self.time_out(side),
            Step::Dial(dial, succeeded) => self.dialled(dial, succeeded),
            Step::Flush(side, link) => {
                self.flushes.remove(&(side, link));
                self.run(side, |driver, _| driver.flushed(link));
            }
            Step::Deliver(id, to) => self.deliver(id, to),
            Step::Break(id) => {
                self.budget.breaks -= 1;
                let Some(wire) = self.wires.get_mut(&id) else { return };
                wire.queues = [ADA, BOB].map(|_| VecDeque::from([Packet::End]));
            }
            Step::Restart(side) => self.restart(side),
        }
        self.wires.retain(|_, wire| wire.is_open.contains(&true));
        self.check();
    }

    fn time_out(&mut self, side: Side) {
        let driver = &self.drivers[side];
        match &driver.machine.state {
            State::Backoff { .. } => self.budget.retries -= 1,
            _ => self.budget.timeouts -= 1,
        }
        let due = driver.machine.poll_timeout().unwrap_or(self.clocks[side]);
        self.clocks[side] = self.clocks[side].max(due);
        self.run(side, |driver, now| driver.timeout(now));
    }

    fn dialled(&mut self, dial: WireId, succeeded: bool) {
        let (side, _, link) = dial;
        self.dials.remove(&dial);
        if !succeeded {
            self.budget.failed_dials -= 1;
            return self.run(side, |driver, now| driver.dial_failed(now, link));
        }
        let uids = [ADA, BOB].map(|side| self.drivers[side].uid());
        let mut links = [None; 2];
        links[side] = Some(link);
        let queues = [VecDeque::new(), VecDeque::new()];
        self.wires.insert(dial, Wire { uids, links, is_open: [true; 2], queues });
        self.run(side, |driver, now| driver.dialled(now, link));
    }

    fn deliver(&mut self, id: WireId, to: Side) {
        let Some(wire) = self.wires.get_mut(&id) else { return };
        let Some(packet) = wire.queues[to].pop_front() else { return };
        if !wire.is_open[to] {
            return;
        }
        wire.is_open[to] = packet != Packet::End;
        match (wire.links[to], packet) {
            (None, Packet::Hello(hello)) => {
                let now = self.clocks[to];
                let (link, effects) = self.drivers[to].hello(now, &hello);
                wire.links[to] = Some(link);
                self.apply(to, effects);
            }
            (None, _) => {}
            (Some(link), packet) => self.run(to, |driver, now| driver.packet(now, link, packet)),
        }
    }

    fn restart(&mut self, side: Side) {
        self.budget.restarts -= 1;
        let uid = self.drivers[side].uid().get() + 10;
        let remote = self.drivers[1 - side].identity.local.clone();
        let new = TestDriver::new(settings(), unique(side, uid), &remote);
        let old = std::mem::replace(&mut self.drivers[side], new);
        self.dials.retain(|(dialler, ..)| *dialler != side);
        self.flushes.retain(|(flusher, _)| *flusher != side);
        for wire in self.wires.values_mut().filter(|wire| wire.uids[side] == old.uid()) {
            wire.close(side);
        }
        self.terminated.push((old.uid(), old.inbox));
    }

    fn run(&mut self, side: Side, input: impl FnOnce(&mut TestDriver, Instant) -> Vec<Effect>) {
        let now = self.clocks[side];
        let effects = input(&mut self.drivers[side], now);
        self.apply(side, effects);
    }

    fn apply(&mut self, side: Side, effects: Vec<Effect>) {
        let uid = self.drivers[side].uid();
        for effect in effects {
            match effect {
                Effect::Dial(link) => {
                    self.dials.insert((side, uid, link));
                }
                Effect::Flush(link) => {
                    self.flushes.insert((side, link));
                }
                Effect::Send(link, packet) => {
                    if let Some(wire) = self.wire(side, link).filter(|wire| wire.is_open[side]) {
                        wire.queues[1 - side].push_back(packet);
                    }
                }
                Effect::Close(link) => {
                    if let Some(wire) = self.wire(side, link) {
                        wire.close(side);
                    }
                }
            }
        }
    }

    fn wire(&mut self, side: Side, link: LinkId) -> Option<&mut Wire> {
        let uid = self.drivers[side].uid();
        let mut wires = self.wires.values_mut();
        wires.find(|wire| wire.uids[side] == uid && wire.links[side] == Some(link))
    }

    fn check(&mut self) {
        for side in [ADA, BOB] {
            let mut violation = self.drivers[side].violation();
            let from = self.drivers[side].uid();
            for report in std::mem::take(&mut self.drivers[side].loss_reports) {
                let peer = &self.drivers[1 - side];
                let terminated = self.terminated.iter().map(|(uid, inbox)| (*uid, inbox));
                if !report.is_accurate(from, terminated.chain([(peer.uid(), &peer.inbox)])) {
                    violation = Some(format!("{report:?}"));
                }
            }
            self.violation = self.violation.take().or(violation);
            self.drivers[side].log.clear();
        }
    }

    /// Returns whether no dial, flush or packet is in flight, and only liveness timers are pending.
    pub(super) fn is_quiescent(&self) -> bool {
        let is_busy = |driver: &TestDriver| {
            let has_timer = driver.machine.poll_timeout().is_some();
            has_timer && driver.machine.state() != AssociationState::Up
        };
        self.dials.is_empty()
            && self.flushes.is_empty()
            && self.wires.values().all(|wire| wire.queues.iter().all(VecDeque::is_empty))
            && !self.drivers.iter().any(is_busy)
    }

    pub(super) fn is_consistent(&self) -> bool {
        let active = |side: Side| {
            let link = self.drivers[side].active?.0;
            let uid = self.drivers[side].uid();
            let mut wires = self.wires.iter();
            wires.find(|(_, wire)| wire.uids[side] == uid && wire.links[side] == Some(link))
        };
        let [ada, bob] = [ADA, BOB].map(|side| active(side).map(|(id, _)| id));
        let is_accounted = |side: Side| {
            let driver = &self.drivers[side];
            let peer = &self.drivers[1 - side];
            driver.outbox.is_empty()
                && (ada.is_none() || peer.received + driver.lost == driver.written.len() as u64)
        };
        ada == bob && is_accounted(ADA) && is_accounted(BOB)
    }
}

impl Wire {
    fn close(&mut self, side: Side) {
        if std::mem::take(&mut self.is_open[side]) {
            self.queues[1 - side].push_back(Packet::End);
            self.queues[side].clear();
        }
    }
}

/// Returns settings under which only the dial, handshake and backoff timers can expire.
fn settings() -> AssociationSettings {
    let mut settings = Settings::lan().association;
    settings.give_up_after = Duration::MAX;
    settings.ping_interval = Duration::from_secs(1_000_000);
    settings.liveness_timeout = Duration::MAX;
    settings
}
