//! Opening a roster, learning its epochs, and passing them on to members that are behind.
//!
//! Every message names its epoch, so that a node that is behind can catch up.
//!
//! A cluster starts without a roster. A roster is opened in shadow mode, normally becomes active,
//! and is closed only if necessary:
//!
//! | Mode | Begins when | Effect |
//! |---|---|---|
//! | Shadow | A member needs a roster, gossip has converged, and all members have the role `tellwire.4` and share a data centre | The gate applies in addition to the rules for clusters without a roster |
//! | Active | Every seat follows the roster, and no safety margin is pending | Seats can be evicted, and holds replace the safety margin |
//! | Closed | A member appears that cannot follow a roster | Work needs no lease. Work without an owner still waits for the remaining holds. |
//!
//! The oldest voter opens the roster. That member has a seat in any existing roster, so a newcomer
//! cannot open a second roster.
//!
//! In a cluster that can have a roster, no work starts before the first roster is active. A member
//! that was paused before then could otherwise resume its work without a lease.
//!
//! The rules by which a node stops its own work in a cluster without a roster stay in force in all
//! modes. They act later than the gate, and need no special case when the mode changes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::voting::{Record, Vote};
use super::{Departure, Failover};
use crate::address::UniqueAddress;
use crate::roster::interface::{End, Output};
use crate::roster::pdu::{Body, Pdu};
use crate::roster::value::{Cause, Change, Mode, Roster, Seat, Terms};

impl Failover {
    /// Opens a roster if this node is the oldest voter, and otherwise asks that member to do so.
    ///
    /// If a roster exists, the oldest voter has a seat in it. A newcomer that has not heard of the
    /// roster therefore cannot open a second one.
    pub(super) fn open_if_wanted(&mut self, now: Instant) {
        let is_needed = self.is_wanted && self.roster.is_none() && self.departure.is_none();
        if !is_needed || !self.members.is_eligible {
            return;
        }
        let members = self.members.alive.values();
        let oldest = members.filter_map(|member| Some((member.vote?, &member.node))).min();
        let Some((_, oldest)) = oldest else { return };
        if *oldest == self.own {
            if self.members.is_converged {
                self.open(now);
            }
        } else if self.next_tick.is_none() {
            self.send(&oldest.clone(), Body::Open);
            self.next_tick = Some(now + self.config.lease / 2);
        }
    }

    fn open(&mut self, now: Instant) {
        let terms = Terms {
            mode: Mode::Shadow,
            lease: self.config.lease,
            hold: Duration::ZERO,
            long_hold: Duration::ZERO,
            token_floor: 0,
            token_limit: 0,
            anchor: None,
        };
        let members = self.members.alive.values();
        let seats = members.map(|member| Seat { node: member.node.clone(), vote: member.vote });
        let roster = Roster::new(self.rng.u64(1..), 0, terms, seats);
        for seat in roster.seats() {
            self.send_in((roster.id(), 0), &seat.node, Body::Snapshot(roster.clone()));
        }
        self.learn(now, roster, None);
    }

    /// Processes a message that does not belong to this node's current roster.
    pub(super) fn process_foreign(&mut self, now: Instant, from: &UniqueAddress, pdu: Pdu) {
        if let Some(closed) = self.closed.iter().find(|closed| closed.id() == pdu.roster).cloned() {
            if pdu.epoch < closed.epoch() {
                self.send_snapshot(from, &closed);
            }
            return;
        }
        match (self.roster.clone(), pdu.body) {
            (Some(roster), Body::Fetch | Body::Open) if pdu.roster == 0 => {
                self.send_snapshot(from, &roster);
            }
            (Some(roster), Body::Pulse(_)) if roster.contains(from) => {
                self.needs_review |= self.rivals.insert(from.uid());
            }
            (None, _) if self.departure.is_some() => {}
            (None, Body::Open) => self.handle_demand(now),
            (None, Body::Pulse(_)) => self.fetch(from),
            (None, Body::Snapshot(roster)) if roster.terms().mode != Mode::Closed => {
                self.learn(now, roster, None);
            }
            _ => {}
        }
    }

    /// Processes a message from another epoch of this node's roster. The node that is behind
    /// catches up.
    pub(super) fn process_other_epoch(
        &mut self,
        now: Instant,
        from: &UniqueAddress,
        roster: &Arc<Roster>,
        pdu: Pdu,
    ) {
        if pdu.epoch > roster.epoch() {
            match pdu.body {
                Body::Decided(change) if pdu.epoch - 1 == roster.epoch() => {
                    self.learn(now, roster.apply(&change), Some(change));
                }
                Body::Snapshot(newer) => self.learn(now, newer, None),
                _ => self.fetch(from),
            }
        } else if matches!(pdu.body, Body::Pulse(_) | Body::Echo(_) | Body::Fetch) {
            match self.last_change.clone().filter(|_| pdu.epoch + 1 == roster.epoch()) {
                Some(change) => self.send(from, Body::Decided(change)),
                None => self.send_snapshot(from, roster),
            }
        }
    }

    /// Asks a random seat for a newer roster, if no relay sends pulses to this node.
    pub(super) fn fetch_if_unheard(&mut self, roster: &Roster) {
        if self.heard_relays.is_empty() && self.departure.is_none() {
            if let Some(seat) = self.rng.choice(roster.seats()) {
                self.fetch(&seat.node);
            }
        }
    }

    fn fetch(&mut self, from: &UniqueAddress) {
        // Without a roster there are no ticks, so only the rate of the pulses limits the requests.
        if self.roster.is_none() || self.recently_synced.insert(from.uid()) {
            self.send(from, Body::Fetch);
        }
    }

    fn send_snapshot(&mut self, to: &UniqueAddress, roster: &Roster) {
        if self.roster.is_none() || self.recently_synced.insert(to.uid()) {
            self.send_in((roster.id(), roster.epoch()), to, Body::Snapshot(roster.clone()));
        }
    }

    /// Enters a later epoch. `change` is the difference from the current epoch, if known.
    pub(super) fn learn(&mut self, now: Instant, roster: Roster, change: Option<Change>) {
        let roster = Arc::new(roster);
        let terms = roster.terms();
        let was_seated = self.is_seated();
        let previous = self.roster.replace(Arc::clone(&roster));
        self.carried_holds.extend(now, terms);
        let step = previous.as_ref().zip(change.as_ref());
        if step.is_none_or(|(previous, change)| may_orphan_work(previous, change)) {
            self.holds.extend(now, terms);
        }
        if let Some((previous, change)) = step {
            self.report_evictions(previous, change);
        }
        if was_seated && !self.is_seated() {
            let mut removed = change.iter().flat_map(|change| &change.removed);
            let cause = removed.find(|(uid, _)| *uid == self.own.uid()).map(|(_, cause)| *cause);
            self.end(End::Evicted(cause));
            self.relay = None;
        }
        self.last_change = change;
        self.vote = Vote::default();
        self.record = Record::Outdated;
        self.needs_review = true;
        if terms.mode == Mode::Closed {
            // An active roster closes with voters only if a member cannot follow it. Gossip may
            // bring that news later, and running work must continue meanwhile.
            let was_active = previous.is_some_and(|previous| previous.terms().mode == Mode::Active);
            self.is_exempt |= was_active && !roster.voters().is_empty();
            self.close(roster);
            return self.update_exemption();
        }
        self.settle();
        self.update_exemption();
        match (previous, &mut self.relay) {
            (Some(previous), Some(relay)) => {
                relay.begin_epoch(now, &previous, &roster);
                self.send_pulses(now, &roster);
            }
            (Some(_), None) => {}
            (None, _) => {
                self.lease_until = now;
                self.renew_anchor_at = now;
                self.next_tick = Some(now);
            }
        }
        self.use_relay_lease(&roster);
        if !was_seated || self.departure == Some(Departure::Resigning) {
            self.report_status(now);
        }
    }

    fn report_evictions(&mut self, previous: &Roster, change: &Change) {
        let evicted = change.removed.iter().filter(|(uid, cause)| {
            *uid != self.own.uid() && matches!(cause, Cause::Refusing | Cause::Silent)
        });
        let evicted: Vec<_> = evicted
            .filter_map(|(uid, cause)| Some((previous.seat(*uid)?.node.clone(), *cause)))
            .collect();
        if !evicted.is_empty() {
            self.outputs.push_back(Output::Evicted(evicted));
        }
    }

    fn close(&mut self, roster: Arc<Roster>) {
        if self.closed.len() == MAX_CLOSED {
            self.closed.pop_front();
        }
        self.closed.push_back(roster);
        self.roster = None;
        self.relay = None;
        self.anchor = None;
        self.is_settled = false;
        self.needs_relay_since = None;
        self.rivals.clear();
        self.heard_relays.clear();
    }

    /// Begins or ends the time in which work runs without the anchor.
    pub(super) fn update_exemption(&mut self) {
        let is_active = self.roster.iter().any(|roster| roster.terms().mode == Mode::Active);
        self.is_exempt = !is_active && (self.is_exempt || !self.members.is_eligible);
    }

    /// Switches from the members to the seats, as soon as no member without a seat can own work.
    pub(super) fn settle(&mut self) {
        if let Some(roster) = self.roster.as_ref().filter(|_| !self.is_settled) {
            let is_seated = |uid| roster.seat(uid).is_some();
            self.is_settled = roster.terms().mode == Mode::Active
                || self.members.alive.keys().copied().all(is_seated);
        }
    }
}

/// Returns whether a change may leave work with an owner that no longer answers claims. The hold of
/// any other change only serves later evictions, and nodes that have missed earlier ones.
fn may_orphan_work(previous: &Roster, change: &Change) -> bool {
    change.removed.iter().any(|(_, cause)| *cause != Cause::Resigned)
        || change.terms.anchor != previous.terms().anchor
        || change.terms.mode == Mode::Closed
}

/// The number of closed rosters that a node remembers.
const MAX_CLOSED: usize = 4;
