//! Planning: a relay's choice of the next change of the roster.
//!
//! A relay proposes to evict a seat only if all of these conditions hold:
//!
//! - Every other relay that this relay hears also misses the seat.
//! - No other seat receives pulses from the suspected seat.
//! - The downing strategy would keep the side that remains.
//!
//! Partial partitions are thus left to downing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use super::Failover;
use super::seat::LONG_HOLD_EXTRA;
use crate::address::Uid;
use crate::roster::contact::Contact;
use crate::roster::pdu::Echo;
use crate::roster::relay::Relay;
use crate::roster::value::{Cause, Change, Mode, Roster, Seat, Terms};

/// A function that returns whether downing would keep the given members, and down all others.
pub(super) type SurvivalCheck<'a> = &'a dyn Fn(&BTreeSet<Uid>) -> bool;

impl Failover {
    /// Returns the change that this relay would propose now. The change may be empty.
    pub(super) fn plan(
        &self,
        now: Instant,
        (roster, relay): (&Roster, &Relay),
        survives: SurvivalCheck<'_>,
    ) -> Change {
        let current = roster.terms();
        let removed = self.plan_removals(roster, relay, survives);
        let mut seated = self.plan_seats(roster, relay, &removed);
        seated.extend(self.plan_retirements(roster, &removed));
        let [hold, long_hold] = self.carried_holds.remaining(now);
        let anchor = current.anchor.or(self.anchor.map(|anchor| anchor.token));
        let mut terms = Terms {
            mode: self.plan_mode(roster, relay, &removed, &seated),
            lease: relay.tuner.next(now, current.lease, &self.config),
            hold,
            long_hold,
            anchor,
            ..*current
        };
        // A shorter lease needs a hold too, because a later eviction waits only for the new lease.
        let evicts = removed.values().any(|cause| *cause != Cause::Resigned);
        if evicts || terms.lease < current.lease {
            terms.hold = terms.hold.max(current.lease * 8 / 7);
            terms.long_hold = terms.long_hold.max(terms.hold + LONG_HOLD_EXTRA);
        }
        if anchor != current.anchor {
            // The previous holder of the anchor may still be stopping its work outside the gate.
            terms.long_hold = terms.long_hold.max(LONG_HOLD_EXTRA);
        }
        let is_new = |seat: &Seat| roster.seat(seat.node.uid()).is_none();
        let changes_seats = !removed.is_empty() || seated.iter().any(is_new);
        (terms.token_floor, terms.token_limit) = plan_tokens(roster, relay, changes_seats);
        Change { terms, removed: removed.into_iter().collect(), seated }
    }

    fn plan_removals(
        &self,
        roster: &Roster,
        relay: &Relay,
        survives: SurvivalCheck<'_>,
    ) -> BTreeMap<Uid, Cause> {
        let seats = || roster.seats().iter().map(|seat| seat.node.uid());
        let anchors = roster.terms().anchor.zip(self.anchor);
        if anchors.is_some_and(|(recorded, anchor)| recorded != anchor.token) {
            return seats().map(|uid| (uid, Cause::Superseded)).collect();
        }
        let mut removed = self.suspects(roster, relay, survives);
        for uid in seats() {
            if status(relay, uid).is_some_and(|status| status.is_resigning) {
                removed.insert(uid, Cause::Resigned);
            } else if self.members.gone.contains(&uid) {
                removed.insert(uid, Cause::Down);
            }
        }
        removed
    }

    /// Returns the seats to evict because they seem to have failed.
    ///
    /// A seat is spared if another relay hears it, or if another seat hears its pulses. Only some
    /// links have failed then, and downing finds the fewest members to remove.
    fn suspects(
        &self,
        roster: &Roster,
        relay: &Relay,
        survives: SurvivalCheck<'_>,
    ) -> BTreeMap<Uid, Cause> {
        let verdict = |(uid, contact): (&Uid, &Contact)| {
            roster.seat(*uid)?;
            Some((*uid, contact.verdict(self.config.silence)?))
        };
        let mut suspects: BTreeMap<_, _> = relay.contacts.iter().filter_map(verdict).collect();
        if suspects.is_empty() || roster.terms().mode != Mode::Active {
            return BTreeMap::new();
        }
        let responsive = relay.contacts.iter().filter(|(_, contact)| contact.is_responsive());
        let responsive: BTreeSet<_> = responsive.map(|(uid, _)| *uid).collect();
        for (_, other) in self.heard_relays.iter().filter(|(uid, _)| responsive.contains(uid)) {
            suspects.retain(|uid, _| other.missed.contains(uid));
        }
        for status in responsive.iter().filter_map(|uid| status(relay, *uid)) {
            for uid in &status.hears {
                suspects.remove(uid);
            }
        }
        if suspects.is_empty() || survives(&responsive) { suspects } else { BTreeMap::new() }
    }

    /// Returns the seats to add or to give a vote.
    ///
    /// A member gets a seat only after it has echoed. The member has then adopted the roster, and
    /// runs nothing without a lease, so the member can safely be evicted.
    fn plan_seats(
        &self,
        roster: &Roster,
        relay: &Relay,
        removed: &BTreeMap<Uid, Cause>,
    ) -> Vec<Seat> {
        let mut seated = Vec::new();
        for (uid, member) in &self.members.alive {
            // Another relay may already know that a leaving member is `Exiting`.
            let vote = member.vote.filter(|_| !member.is_leaving);
            let is_due = roster.seat(*uid).is_none_or(|seat| seat.vote.is_none() && vote.is_some());
            let is_responsive = relay.contacts.get(uid).is_some_and(Contact::is_responsive);
            let stays = status(relay, *uid).is_some_and(|status| !status.is_resigning);
            if is_due && is_responsive && stays && !removed.contains_key(uid) {
                seated.push(Seat { node: member.node.clone(), vote });
            }
        }
        seated
    }

    /// Returns the seats that lose their vote, because downing no longer counts their members.
    ///
    /// The last voters keep their votes until they resign, because their work still needs a lease.
    fn plan_retirements(&self, roster: &Roster, removed: &BTreeMap<Uid, Cause>) -> Vec<Seat> {
        let is_exiting = |seat: &&Seat| {
            let member = self.members.alive.get(&seat.node.uid());
            member.is_some_and(|member| member.is_leaving && member.vote.is_none())
        };
        let voters = roster.voters().iter().filter(|seat| !removed.contains_key(&seat.node.uid()));
        if voters.clone().all(|seat| is_exiting(&seat)) {
            return Vec::new();
        }
        voters.filter(is_exiting).map(|seat| Seat { node: seat.node.clone(), vote: None }).collect()
    }

    fn plan_mode(
        &self,
        roster: &Roster,
        relay: &Relay,
        removed: &BTreeMap<Uid, Cause>,
        seated: &[Seat],
    ) -> Mode {
        let mode = roster.terms().mode;
        let stays = |seat: &&Seat| !removed.contains_key(&seat.node.uid());
        let has_voters =
            roster.voters().iter().filter(stays).chain(seated).any(|seat| seat.vote.is_some());
        let is_superseded = removed.values().any(|cause| *cause == Cause::Superseded);
        let has_rivals = mode == Mode::Shadow && !self.rivals.is_empty();
        if !has_voters || !self.members.is_eligible || is_superseded || has_rivals {
            return Mode::Closed;
        }
        if relay.unready_seats(roster).next().is_none() { Mode::Active } else { mode }
    }
}

impl Change {
    /// Returns whether the change would alter more than the holds, which shrink with time.
    pub(super) fn is_needed(&self, roster: &Roster) -> bool {
        let Terms { hold, long_hold, .. } = *roster.terms();
        !self.removed.is_empty()
            || !self.seated.is_empty()
            || *roster.terms() != Terms { hold, long_hold, ..self.terms }
    }
}

fn status(relay: &Relay, uid: Uid) -> Option<&Echo> {
    relay.contacts.get(&uid)?.status.as_ref()
}

/// Returns the floor and the limit of the next range of fencing tokens.
///
/// Without ranges, a seat could only take the highest token that the other seats report, plus one,
/// which fails if every node that knew the last token is gone.
///
/// The members of a new roster report the limits of their former rosters. Its range begins above
/// all of them, and therefore waits for their answers.
fn plan_tokens(roster: &Roster, relay: &Relay, changes_seats: bool) -> (u64, u64) {
    let Terms { mode, token_floor, token_limit, .. } = *roster.terms();
    let statuses = relay.contacts.values().filter_map(|contact| contact.status.as_ref());
    let wanted = statuses.map(|status| status.token).fold(token_floor, u64::max);
    let is_awaited = |(uid, contact): (&Uid, &Contact)| {
        contact.status.is_none() && contact.is_responsive() && roster.seat(*uid).is_some()
    };
    let is_opening = mode == Mode::Shadow;
    if !changes_seats
        && (wanted < token_limit || is_opening && relay.contacts.iter().any(is_awaited))
    {
        return (token_floor, token_limit);
    }
    let highest = wanted.max(token_limit);
    let floor = if changes_seats || is_opening { highest } else { token_floor };
    (floor, highest.saturating_add(TOKENS_IN_ADVANCE))
}

/// How many fencing tokens a roster allows beyond the highest requested token. Tokens are derived
/// from the wall clock in milliseconds, and a small number keeps them close to the clock.
const TOKENS_IN_ADVANCE: u64 = 64;
