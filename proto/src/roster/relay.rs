//! The state of a relay: its rounds, its lease, and its records of the other members.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use super::contact::Contact;
use super::interface::Members;
use super::lease_tuner::LeaseTuner;
use super::pdu::Grant;
use super::value::Roster;
use crate::address::Uid;

/// A seat that obtains leases from a quorum, and passes them on.
#[derive(Debug)]
pub(super) struct Relay {
    /// The seats, including this node, and the members that are waiting for a seat.
    pub(super) contacts: BTreeMap<Uid, Contact>,
    pub(super) tuner: LeaseTuner,
    /// The rounds of the current epoch that have not reached a quorum, oldest first.
    rounds: VecDeque<Round>,
    /// The time at which the latest confirmed round was sent.
    confirmed_at: Option<Instant>,
    /// The end of the longest lease that a confirmed round has given.
    confirmed_until: Option<Instant>,
}

#[derive(Debug)]
struct Round {
    number: u64,
    sent_at: Instant,
    confirmed_by: BTreeSet<Uid>,
}

impl Relay {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            contacts: BTreeMap::new(),
            tuner: LeaseTuner::new(now),
            rounds: VecDeque::new(),
            confirmed_at: None,
            confirmed_until: None,
        }
    }

    /// Updates the set of members that receive pulses.
    pub(super) fn update_contacts(&mut self, now: Instant, roster: &Roster, members: &Members) {
        let is_candidate = |uid: &Uid| members.is_eligible && members.alive.contains_key(uid);
        self.contacts.retain(|uid, _| roster.seat(*uid).is_some() || is_candidate(uid));
        let seats = roster.seats().iter().map(|seat| &seat.node);
        let candidates = members.alive.values().map(|member| &member.node);
        for node in seats.chain(candidates.filter(|_| members.is_eligible)) {
            self.contacts.entry(node.uid()).or_insert_with(|| Contact::new(now, node.clone()));
        }
    }

    /// Discards the state that applies only to the previous epoch.
    ///
    /// The latest confirmed round also precedes the end of the new epoch, so a lease that has grown
    /// applies to that round at once.
    pub(super) fn begin_epoch(&mut self, now: Instant, previous: &Roster, roster: &Roster) {
        let grown_until = self.confirmed_at.map(|sent_at| sent_at + roster.terms().lease);
        self.confirmed_until = self.confirmed_until.max(grown_until);
        self.tuner.begin_epoch(now, previous, roster);
        self.rounds.clear();
        for contact in self.contacts.values_mut() {
            contact.status = None;
        }
    }

    pub(super) fn begin_round(&mut self, now: Instant, number: u64) {
        if self.rounds.len() == MAX_OPEN_ROUNDS {
            self.rounds.pop_front();
        }
        self.rounds.push_back(Round { number, sent_at: now, confirmed_by: BTreeSet::new() });
        self.tuner.record_round(now, number);
    }

    /// Records a voter's confirmation of a round. Returns whether the round has reached a quorum.
    pub(super) fn confirm(
        &mut self,
        (voter, number): (Uid, u64),
        lease: Duration,
        is_quorum: impl Fn(&BTreeSet<Uid>) -> bool,
    ) -> bool {
        let Some(round) = self.rounds.iter_mut().find(|round| round.number == number) else {
            return false;
        };
        round.confirmed_by.insert(voter);
        if !is_quorum(&round.confirmed_by) {
            return false;
        }
        let sent_at = round.sent_at;
        self.rounds.retain(|round| round.number > number);
        self.confirmed_until = self.confirmed_until.max(Some(sent_at + lease));
        self.confirmed_at = self.confirmed_at.max(Some(sent_at));
        true
    }

    pub(super) fn has_quorum(&self, now: Instant) -> bool {
        self.confirmed_until.is_some_and(|until| now < until)
    }

    /// Returns the end of the lease that a quorum has confirmed.
    pub(super) fn confirmed_until(&self) -> Option<Instant> {
        self.confirmed_until
    }

    /// Forgets all times, because the clock has stood still for an unknown duration.
    pub(super) fn forget_leases(&mut self, now: Instant) {
        self.rounds.clear();
        (self.confirmed_at, self.confirmed_until) = (None, None);
        self.tuner = LeaseTuner::new(now);
        for contact in self.contacts.values_mut() {
            contact.reading = None;
        }
    }

    /// Returns the seats that have not agreed that the roster becomes active.
    pub(super) fn unready_seats(&self, roster: &Roster) -> impl Iterator<Item = Uid> {
        let is_ready =
            |contact: &Contact| contact.status.as_ref().is_some_and(|echo| echo.is_ready);
        let seats = roster.seats().iter().map(|seat| seat.node.uid());
        seats.filter(move |uid| !self.contacts.get(uid).is_some_and(is_ready))
    }

    /// Returns the voters that are answering pulses.
    pub(super) fn responsive_voters(&self, roster: &Roster) -> BTreeSet<Uid> {
        let is_responsive = |uid: &Uid| self.contacts.get(uid).is_some_and(Contact::is_responsive);
        roster.voters().iter().map(|seat| seat.node.uid()).filter(is_responsive).collect()
    }
}

/// Returns the part of a relay's lease, which ends at `until`, that the relay can pass on.
///
/// The seat read its clock before the reading arrived, so the seat's lease ends first.
pub(super) fn grant(contact: &Contact, until: Option<Instant>, roster: &Roster) -> Option<Grant> {
    roster.seat(contact.node.uid())?;
    let (since, arrived_at) = contact.reading?;
    let duration = until?.checked_duration_since(arrived_at)?.min(roster.terms().lease);
    Some(Grant { since, duration })
}

/// The number of unconfirmed rounds that a relay remembers, which covers about 14 leases.
const MAX_OPEN_ROUNDS: usize = 64;
