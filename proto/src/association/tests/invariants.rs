//! Invariants of the state machine, checked after each step.

use std::collections::BTreeSet;

use super::driver::TestDriver;
use super::pair::Pair;
use super::{ADA, BOB, Side};
use crate::address::Uid;
use crate::association::{Action, AssociationState, LinkId, State};
use crate::event::Reason;

/// The result of a `Settle` action: `lost` of the frames `written` to the incarnation `to` did not
/// arrive.
#[derive(Debug, Clone)]
pub(super) struct LossReport {
    pub(super) to: Uid,
    pub(super) written: Vec<u64>,
    pub(super) lost: u64,
}

impl LossReport {
    /// Returns whether the reported loss matches the frames that the target incarnation actually
    /// received from `from`.
    pub(super) fn is_accurate<'a>(
        &self,
        from: Uid,
        inboxes: impl Iterator<Item = (Uid, &'a Vec<(Uid, u64)>)>,
    ) -> bool {
        let arrived = inboxes
            .filter(|(uid, _)| *uid == self.to)
            .flat_map(|(_, inbox)| inbox)
            .filter(|(uid, number)| *uid == from && self.written.contains(number))
            .count();
        arrived as u64 + self.lost == self.written.len() as u64
    }
}

impl TestDriver {
    /// Returns the links that the machine still tracks.
    pub(super) fn tracked_links(&self) -> BTreeSet<LinkId> {
        match &self.machine.state {
            State::Idle | State::Backoff { .. } => BTreeSet::new(),
            State::Draining(draining) => BTreeSet::from([draining.link]),
            State::Pending(pending) => {
                let outgoing = pending.outgoing.iter().map(|link| link.id);
                outgoing.chain(pending.incoming.iter().map(|link| link.id)).collect()
            }
            State::Up(up) => up.incoming.iter().map(|link| link.id).chain([up.link]).collect(),
        }
    }

    /// Describes the first violated invariant, if any. Valid only between two inputs.
    pub(super) fn violation(&self) -> Option<String> {
        if let Some(violation) = self.violations.first() {
            return Some(violation.clone());
        }
        let tracked = self.tracked_links();
        if tracked != self.open {
            return Some(format!("open links {:?}, tracked links {tracked:?}", self.open));
        }
        let machine_active = match &self.machine.state {
            State::Up(up) => Some(up.link),
            State::Draining(draining) => Some(draining.link),
            State::Idle | State::Pending(_) | State::Backoff { .. } => None,
        };
        if let Some((_, uid)) =
            self.active.filter(|(_, uid)| self.machine.quarantine.contains(*uid))
        {
            return Some(format!("{uid} is quarantined and active"));
        }
        if self.active.map(|(link, _)| link) != machine_active {
            return Some(format!(
                "active link is {:?} in the driver, but {machine_active:?} in the machine",
                self.active
            ));
        }
        let is_waiting = !self.outbox.is_empty() || !matches!(self.tracked_links().len(), 0);
        if is_waiting && self.machine.poll_timeout().is_none() {
            return Some(format!("stuck without a timer in {:?}", self.machine.state));
        }
        None
    }
}

impl Pair {
    pub(super) fn states(&self) -> [AssociationState; 2] {
        [ADA, BOB].map(|side| self.drivers[side].machine.state())
    }

    /// Returns the wire that both sides consider active.
    pub(super) fn agreed_wire(&self) -> Option<usize> {
        let [ada, bob] = [ADA, BOB].map(|side| self.active_wire(side));
        ada.filter(|_| ada == bob)
    }

    pub(super) fn active_wire(&self, side: Side) -> Option<usize> {
        let (link, _) = self.drivers[side].active?;
        self.wire_of(side, link)
    }

    pub(super) fn is_quiet(&self) -> bool {
        self.events.is_empty()
    }

    /// Counts the actions of a side's machine that match the predicate.
    pub(super) fn count(&self, side: Side, predicate: fn(&Action) -> bool) -> usize {
        self.drivers[side].log.iter().filter(|action| predicate(action)).count()
    }

    pub(super) fn has_given_up(&self, side: Side, expected: Reason) -> bool {
        let mut log = self.drivers[side].log.iter();
        log.any(|action| matches!(action, Action::GiveUp { reason, .. } if *reason == expected))
    }

    /// Returns the sequence numbers of the frames delivered to a side.
    pub(super) fn delivered_to(&self, side: Side) -> Vec<u64> {
        self.drivers[side].inbox.iter().map(|(_, number)| *number).collect()
    }

    /// Counts the wires that are open at both ends.
    pub(super) fn open_wires(&self) -> usize {
        self.wires.iter().filter(|wire| wire.ends.iter().all(|end| end.is_open)).count()
    }

    /// Asserts the invariants that must hold between any two inputs.
    pub(super) fn check(&mut self) {
        for side in [ADA, BOB] {
            if let Some(violation) = self.drivers[side].violation() {
                panic!("side {side}: {violation}; {:#?}", self.drivers[side].log);
            }
            let from = self.drivers[side].uid();
            for report in std::mem::take(&mut self.drivers[side].loss_reports) {
                let terminated = self.terminated.iter().filter(|(owner, _)| *owner == 1 - side);
                let peers = terminated.map(|(_, driver)| driver).chain([&self.drivers[1 - side]]);
                let inboxes = peers.map(|peer| (peer.uid(), &peer.inbox));
                assert!(report.is_accurate(from, inboxes), "side {side}: {report:?}");
            }
        }
    }
}

pub(super) fn is_dial(action: &Action) -> bool {
    matches!(action, Action::Dial { .. })
}
