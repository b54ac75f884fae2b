//! The duties of every member: answering pulses, and keeping track of its own lease.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::voting::Record;
use super::{Departure, Failover};
use crate::address::{Uid, UniqueAddress};
use crate::roster::pdu::{Body, Echo, Grant, MAX_VOUCHED_RELAYS, Pulse};

/// A relay whose pulses reach this node.
#[derive(Debug)]
pub(super) struct HeardRelay {
    pub(super) heard_at: Instant,
    /// The seats that the relay misses, or for which a roster in shadow mode waits.
    pub(super) missed: BTreeSet<Uid>,
    has_quorum: bool,
    /// Whether the relay grants nothing although it has a quorum.
    pub(super) is_stalled: bool,
}

impl Failover {
    /// Records that the link to an incarnation has ended.
    pub fn handle_link_loss(&mut self, now: Instant, uid: Uid) {
        if self.heard_relays.remove(&uid).is_some() {
            // The other relays do not evict a relay for which this node vouches.
            self.report_status(now);
        }
        if let Some(contact) = self.relay.as_mut().and_then(|relay| relay.contacts.get_mut(&uid)) {
            contact.record_link_loss(now);
            self.start_probes(now);
        }
    }

    pub(super) fn record_pulse(&mut self, now: Instant, from: Uid, pulse: &Pulse) {
        if let Some(grant) = pulse.grant {
            self.take_grant(now, grant);
        }
        let is_seat = self.roster.as_ref().is_some_and(|roster| roster.seat(from).is_some());
        if is_seat && from != self.own.uid() {
            let missed: BTreeSet<_> = pulse.missed.iter().copied().collect();
            self.needs_review |= !missed.is_empty();
            let has_quorum = pulse.has_quorum;
            let is_stalled = has_quorum && pulse.grant.is_none();
            let relay = HeardRelay { heard_at: now, missed, has_quorum, is_stalled };
            self.heard_relays.insert(from, relay);
        }
    }

    pub(super) fn take_grant(&mut self, now: Instant, grant: Grant) {
        let Some(roster) = self.roster.as_ref().filter(|_| self.is_seated()) else { return };
        let since = self.origin.checked_add(Duration::from_nanos(grant.since));
        if let Some(since) = since.filter(|since| (self.readings_valid_from..=now).contains(since))
        {
            self.extend_lease(since + grant.duration.min(roster.terms().lease));
        }
    }

    pub(super) fn extend_lease(&mut self, until: Instant) {
        self.lease_until = self.lease_until.max(until);
        self.resumed_at = self.resumed_at.filter(|resumed_at| *resumed_at >= until);
    }

    /// Sends this node's status to the relays, without waiting for their next pulses.
    pub(super) fn report_status(&mut self, now: Instant) {
        let Some(roster) = self.roster.clone() else { return };
        let own = self.relay.as_ref().map(|_| self.own.uid());
        let relays: Vec<_> = self.heard_relays.keys().copied().chain(own).collect();
        for seat in relays.into_iter().filter_map(|uid| roster.seat(uid)) {
            self.send_echo(now, &seat.node, None);
        }
    }

    pub(super) fn send_echo(&mut self, now: Instant, to: &UniqueAddress, round: Option<u64>) {
        // The echo of a member without a seat is a request for a seat.
        let may_echo = self.is_seated() || self.departure.is_none();
        let Some(roster) = self.roster.as_ref().filter(|_| may_echo) else { return };
        let margin_until = self.members.margin_until.max(self.carried_holds.long);
        let vouched = self.heard_relays.iter().filter(|(_, relay)| relay.has_quorum);
        let clock = now.saturating_duration_since(self.origin).as_nanos();
        let echo = Echo {
            round,
            clock: u64::try_from(clock).unwrap_or(u64::MAX),
            confirms: !self.vote.acceptor.has_accepted(),
            needs_lease: self.lease_until < now + roster.terms().lease / 2,
            is_ready: self.is_settled
                && self.record == Record::Current
                && margin_until.is_none_or(|until| until <= now),
            is_resigning: self.departure == Some(Departure::Resigning),
            token: self.token,
            hears: vouched.map(|(uid, _)| *uid).take(MAX_VOUCHED_RELAYS).collect(),
        };
        self.send(to, Body::Echo(echo));
    }

    /// Returns the time at which work outside the gate must stop, unless the lease is renewed.
    /// After a process pause, the node first gets time to renew the lease.
    pub(super) fn overdue_at(&self) -> Option<Instant> {
        let lease = self.roster.as_ref()?.terms().lease;
        let after_pause = self.resumed_at.map(|resumed_at| resumed_at + lease);
        after_pause.max(Some(self.lease_until + STOP_UNGATED_AFTER))
    }
}

/// How long work outside the gate continues without a lease.
const STOP_UNGATED_AFTER: Duration = Duration::from_secs(5);
/// How much longer than the hold a successor waits for work outside the gate. The extra second
/// allows for clock drift, and for the time needed to stop the work.
pub(super) const LONG_HOLD_EXTRA: Duration = Duration::from_secs(6);
