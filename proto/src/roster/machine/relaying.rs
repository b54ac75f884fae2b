//! The duties of a relay: sending pulses, granting leases, and dialling silent seats.
//!
//! A seat acts as a relay while it hears fewer than three older relays, so normally the three
//! oldest seats are the relays. A seat that reaches the lease backend does not count relays that
//! have a quorum but grant nothing, so one member with the backend is enough to keep the cluster
//! serving.
//!
//! A relay sends a pulse every 3/14 of a lease (150 ms by default). Each answer to a pulse carries
//! a reading of the seat's clock. The relay sends that reading back, together with the time that
//! remained of its own lease when the answer arrived. The seat adds the two, so its lease never
//! outlasts the relay's, and the clocks need not agree. A seat needs grants from only one relay.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::Failover;
use crate::address::Uid;
use crate::roster::interface::{Output, ProbeResult};
use crate::roster::pdu::{Body, Echo, Pulse};
use crate::roster::relay::{Relay, grant};
use crate::roster::value::{Mode, Roster};

/// The roster's lease in the backend.
#[derive(Debug, Clone, Copy)]
pub(super) struct Anchor {
    pub(super) token: u64,
    /// The time until which this seat relies on the lease.
    pub(super) until: Instant,
}

/// The times of the external lease, from the time of a request.
#[derive(Debug, Clone, Copy)]
pub(super) struct AnchorTiming {
    /// How long a relay relies on the lease. The rest of its duration allows for drift, and for
    /// steps of the backend's clock.
    relied_on: Duration,
    renew_after: Duration,
    retry_after: Duration,
}

impl AnchorTiming {
    pub(super) const ANY_BACKEND: Self = Self {
        relied_on: Duration::from_secs(10),
        renew_after: Duration::from_secs(5),
        retry_after: Duration::from_secs(1),
    };

    /// A request waits for the next pulse, so the requests come about once per second.
    const WATCHED: Self = Self {
        relied_on: WATCHED_ANCHOR_RELIED_ON,
        renew_after: Duration::from_millis(880),
        retry_after: Duration::from_millis(880),
    };
}

impl Failover {
    /// Renews the external lease every second, because contenders watch it for changes.
    pub fn use_watched_anchor(&mut self) {
        self.anchor_timing = AnchorTiming::WATCHED;
    }

    /// Records the result of an [`Output::Probe`].
    pub fn handle_probe(&mut self, now: Instant, uid: Uid, result: ProbeResult) {
        let Some((roster, relay)) = self.roster.clone().zip(self.relay.as_mut()) else { return };
        let Some(contact) = relay.contacts.get_mut(&uid) else { return };
        let was_missed = contact.is_missed();
        contact.record_probe(result, now + self.config.silence / 8);
        self.needs_review = true;
        if contact.is_missed() && !was_missed {
            // The other relays need this relay's agreement for an eviction.
            self.send_pulses(now, &roster);
        }
    }

    /// Records that the request of an [`Output::RenewAnchor`] for the roster `id` has succeeded.
    /// `token` is the fencing token of the external lease.
    pub fn handle_anchor(&mut self, requested_at: Instant, id: u64, token: u64) {
        let Some(roster) = self.roster.clone().filter(|roster| roster.id() == id) else { return };
        if requested_at >= self.readings_valid_from {
            let AnchorTiming { relied_on, renew_after, .. } = self.anchor_timing;
            let renewed = Anchor { token, until: requested_at + relied_on };
            // Requests overlap, so an answer may be older than the previous answer.
            self.anchor = self.anchor.filter(|known| known.until > renewed.until).or(Some(renewed));
            self.renew_anchor_at = self.renew_anchor_at.max(requested_at + renew_after);
            self.needs_review = true;
            self.use_relay_lease(&roster);
        }
    }

    /// Starts or stops relaying. A seat relays while it hears fewer than three older relays. If the
    /// seat reaches the lease backend, it does not count relays that lack the backend's leases.
    /// Younger seats wait longer, so that only a few of them step in at once.
    pub(super) fn update_role(&mut self, now: Instant, roster: &Roster) {
        let Some(rank) = roster.rank(self.own.uid()) else { return };
        let is_older = |uid: Uid| roster.rank(uid).is_some_and(|other| other < rank);
        let older = self.heard_relays.iter().filter(|(uid, _)| is_older(**uid));
        let heard = older.clone().count();
        let working = older.filter(|(_, relay)| !relay.is_stalled).count();
        if working < heard && working < RELAYS {
            self.renew_anchor_if_due(now, roster);
        }
        let relays = if self.has_backend_leases(now) { working } else { heard };
        if relays >= RELAYS {
            self.needs_relay_since = None;
            self.relay = None;
            return;
        }
        let rounds = if rank < RELAYS { 0 } else { (rank - 1).ilog2() };
        if now >= *self.needs_relay_since.get_or_insert(now) + roster.period() * rounds {
            self.relay.get_or_insert_with(|| Relay::new(now));
        }
    }

    pub(super) fn run_relay_round(&mut self, now: Instant, roster: &Roster) {
        let Some(relay) = &mut self.relay else { return };
        let has_takeover = self.holds.short.is_some_and(|until| now < until);
        for contact in relay.contacts.values_mut() {
            contact.record_round(roster.period(), has_takeover);
        }
        if relay.has_quorum(now) {
            self.renew_anchor_if_due(now, roster);
        }
        self.send_pulses(now, roster);
        self.start_probes(now);
        self.needs_review = true;
    }

    pub(super) fn send_pulses(&mut self, now: Instant, roster: &Roster) {
        let Some(mut relay) = self.relay.take() else { return };
        self.round += 1;
        relay.update_contacts(now, roster, &self.members);
        relay.begin_round(now, self.round);
        let until = self.relay_lease(&relay, roster);
        let is_shadow = roster.terms().mode == Mode::Shadow;
        let missed: Vec<_> = if is_shadow {
            relay.unready_seats(roster).take(MAX_REPORTED_SEATS).collect()
        } else {
            let missed = relay.contacts.iter().filter(|(_, contact)| contact.is_missed());
            missed.map(|(uid, _)| *uid).filter(|uid| roster.seat(*uid).is_some()).collect()
        };
        for (uid, contact) in &relay.contacts {
            let is_relay = self.heard_relays.contains_key(uid);
            let pulse = Pulse {
                round: self.round,
                grant: grant(contact, until, roster),
                has_quorum: relay.has_quorum(now),
                missed: if is_relay || is_shadow { missed.clone() } else { Vec::new() },
            };
            self.send(&contact.node, Body::Pulse(pulse));
        }
        self.relay = Some(relay);
    }

    pub(super) fn start_probes(&mut self, now: Instant) {
        let roster = self.roster.as_ref().filter(|roster| roster.terms().mode == Mode::Active);
        let Some((roster, relay)) = roster.zip(self.relay.as_mut()) else { return };
        let timeout = self.config.silence / 3;
        for (uid, contact) in &mut relay.contacts {
            if roster.seat(*uid).is_some() && contact.begin_probe(now) {
                self.outputs.push_back(Output::Probe { node: contact.node.clone(), timeout });
            }
        }
    }

    /// Records the parts of an echo that are valid in any epoch.
    pub(super) fn record_echo(&mut self, now: Instant, from: Uid, roster: &Roster, echo: &Echo) {
        let Some(relay) = &mut self.relay else { return };
        self.needs_review |= relay.tuner.record_answer(now, from, echo, roster);
        if let Some(contact) = relay.contacts.get_mut(&from) {
            contact.reading = Some((echo.clock, now));
            // Only an answer shows that the link works in both directions.
            if echo.round.is_some() {
                contact.record_answer();
            }
        }
    }

    /// Processes an echo from the current epoch.
    pub(super) fn process_echo(&mut self, now: Instant, from: Uid, roster: &Roster, echo: Echo) {
        let has_backend = self.config.has_backend;
        let Some(relay) = &mut self.relay else { return };
        let Some(contact) = relay.contacts.get_mut(&from) else { return };
        let terms = roster.terms();
        self.needs_review |= echo.is_resigning
            || echo.token >= terms.token_limit
            || terms.mode == Mode::Shadow
            || roster.seat(from).is_none()
            || contact.status.as_ref().is_some_and(|status| status.hears != echo.hears);
        if !echo.confirms {
            self.vote.unfinished_since.get_or_insert(now);
        }
        let round = echo.round.filter(|_| echo.confirms && roster.is_voter(from));
        contact.status = Some(echo);
        // Either half may win the tie lease, so only a majority intersects every deciding quorum.
        let is_quorum = |voters: &BTreeSet<Uid>| {
            if has_backend { roster.is_majority(voters) } else { roster.is_quorum(voters) }
        };
        if round.is_some_and(|round| relay.confirm((from, round), terms.lease, is_quorum)) {
            let members: Vec<_> = relay.contacts.keys().copied().collect();
            self.use_relay_lease(roster);
            for uid in members {
                self.grant_if_needed(now, uid, roster);
            }
        } else {
            self.grant_if_needed(now, from, roster);
        }
    }

    /// Requests the anchor. The roster must have a quorum, and its cluster must hold the cluster's
    /// lease, or the roster would delay its successor.
    fn renew_anchor_if_due(&mut self, now: Instant, roster: &Roster) {
        let needs_anchor = self.config.has_backend
            && roster.terms().mode == Mode::Active
            && self.has_cluster_lease(now);
        if needs_anchor && self.renew_anchor_at <= now {
            self.renew_anchor_at = now + self.anchor_timing.retry_after;
            self.outputs.push_back(Output::RenewAnchor(roster.id()));
        }
    }

    /// Returns whether this seat has recently renewed the backend's leases that grants depend on.
    fn has_backend_leases(&self, now: Instant) -> bool {
        self.anchor.is_some_and(|anchor| now < anchor.until) && self.has_cluster_lease(now)
    }

    fn has_cluster_lease(&self, now: Instant) -> bool {
        self.cluster_lease.is_none_or(|until| now < until)
    }

    /// Returns the end of the lease that a relay may use and pass on, which outlasts neither of the
    /// backend's leases.
    fn relay_lease(&self, relay: &Relay, roster: &Roster) -> Option<Instant> {
        let mut until = relay.confirmed_until()?;
        if self.needs_anchor() {
            let anchor =
                self.anchor.filter(|anchor| roster.terms().anchor == Some(anchor.token))?;
            until = until.min(anchor.until);
        }
        Some(self.cluster_lease.map_or(until, |cluster_lease| until.min(cluster_lease)))
    }

    /// Extends this node's lease to the lease that it holds as a relay.
    pub(super) fn use_relay_lease(&mut self, roster: &Roster) {
        let until = self.relay.as_ref().and_then(|relay| self.relay_lease(relay, roster));
        if let Some(until) = until {
            self.extend_lease(until);
        }
    }

    /// Sends a lease to a seat that cannot wait for the next pulse.
    fn grant_if_needed(&mut self, now: Instant, uid: Uid, roster: &Roster) {
        let until = self.relay.as_ref().and_then(|relay| self.relay_lease(relay, roster));
        let Some(relay) = &mut self.relay else { return };
        let Some(contact) = relay.contacts.get_mut(&uid) else { return };
        let Some(grant) = grant(contact, until.filter(|until| now < *until), roster) else {
            return;
        };
        // A short grant does not settle the request, so the next confirmation sends another one.
        let is_short = grant.duration < roster.terms().lease / 2;
        if let Some(status) = contact.status.as_mut().filter(|status| status.needs_lease) {
            status.needs_lease = is_short;
            let to = contact.node.clone();
            self.send(&to, Body::Grant(grant));
        }
    }
}

/// The usual number of relays.
const RELAYS: usize = 3;
/// The maximum number of unready seats in a pulse, which every member receives.
const MAX_REPORTED_SEATS: usize = 8;
/// The duration for which the roster's lease in the backend is acquired.
pub const ANCHOR_TTL: Duration = Duration::from_secs(15);
/// How long a relay relies on an external lease that contenders watch.
pub const WATCHED_ANCHOR_RELIED_ON: Duration = Duration::from_secs(6);
