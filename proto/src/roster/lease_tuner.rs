//! The adaptive lease. With a fixed lease, a seat's work would stop once its grants arrive expired.
//!
//! The lease follows the slowest seat that lacks a lease, in a single step, because each change of
//! the roster costs a round trip during which that seat runs nothing.
//!
//! A relay proposes a longer lease when a seat lacks a lease, and the seat's round trips have
//! exceeded a third of the lease for at least one pulse interval. The longer lease counts from the
//! relay's latest confirmed pulse, so work resumes soon after the change.
//!
//! The new duration is five times the slow member's round-trip time, but at most 30 s or eight
//! times the configured lease, whichever is longer. With a lease backend, the limit is 10 s. The
//! longer lease takes effect after about three round trips. The lease shrinks again, in one step,
//! once half of it would have been enough for all members for 30 s.
//!
//! All seats share one lease length. A separate length for each seat would keep the failover of the
//! other seats fast while one member is slow, but would need new fields in messages that released
//! nodes must understand.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use super::interface::Config;
use super::pdu::Echo;
use super::value::{MAX_LEASE_GROWTH, MAX_LEASE_WITH_BACKEND, Roster};
use crate::address::Uid;

/// Chooses the duration of the lease from the round trips between a relay and the seats.
#[derive(Debug)]
pub(super) struct LeaseTuner {
    /// The numbers and the send times of the latest rounds, oldest first.
    rounds: VecDeque<(u64, Instant)>,
    /// The time of each seat's first slow answer since the seat last had a sufficient lease.
    slow_since: BTreeMap<Uid, Instant>,
    /// The longest round trip of a seat that has remained slow.
    slow_round_trip: Duration,
    /// The time since which half of the lease would have been enough for all seats.
    fast_since: Instant,
    /// The longest round trip in the second half of that time, when earlier delays have drained.
    fast_round_trip: Duration,
}

impl LeaseTuner {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            rounds: VecDeque::new(),
            slow_since: BTreeMap::new(),
            slow_round_trip: Duration::ZERO,
            fast_since: now,
            fast_round_trip: Duration::ZERO,
        }
    }

    pub(super) fn record_round(&mut self, now: Instant, number: u64) {
        if self.rounds.len() == MAX_ROUNDS {
            self.rounds.pop_front();
        }
        self.rounds.push_back((number, now));
    }

    /// Returns the time at which a recent round was sent.
    fn sent_at(&self, round: u64) -> Option<Instant> {
        self.rounds.iter().rev().find(|(number, _)| *number == round).map(|(_, sent_at)| *sent_at)
    }

    /// Records a seat's answer to a pulse. Returns whether the lease must grow.
    pub(super) fn record_answer(
        &mut self,
        now: Instant,
        from: Uid,
        echo: &Echo,
        roster: &Roster,
    ) -> bool {
        let sent_at = echo.round.and_then(|round| self.sent_at(round));
        let Some(sent_at) = sent_at.filter(|_| roster.seat(from).is_some()) else { return false };
        let round_trip = now.saturating_duration_since(sent_at);
        let lease = roster.terms().lease;
        if round_trip * ROUND_TRIPS_PER_LEASE > lease / 2 {
            (self.fast_since, self.fast_round_trip) = (now, Duration::ZERO);
        } else if now > self.fast_since + FAST_PERIOD / 2 {
            self.fast_round_trip = self.fast_round_trip.max(round_trip);
        }
        if !echo.needs_lease {
            self.slow_since.remove(&from);
        } else if round_trip > lease / 3 {
            // The answers that a single stall has delayed arrive together, and change nothing.
            if now >= *self.slow_since.entry(from).or_insert(now) + roster.period() {
                self.slow_round_trip = self.slow_round_trip.max(round_trip);
                return true;
            }
        }
        false
    }

    /// Forgets the seats that `roster` lacks, and starts over if the lease has changed.
    pub(super) fn begin_epoch(&mut self, now: Instant, previous: &Roster, roster: &Roster) {
        self.slow_since.retain(|uid, _| roster.seat(*uid).is_some());
        if previous.terms().lease != roster.terms().lease {
            *self = Self { rounds: std::mem::take(&mut self.rounds), ..Self::new(now) };
        }
    }

    /// Returns the lease that should follow `current`.
    pub(super) fn next(&self, now: Instant, current: Duration, config: &Config) -> Duration {
        let next = if now > self.fast_since + FAST_PERIOD {
            self.fast_round_trip * ROUND_TRIPS_PER_LEASE
        } else {
            // With a lease backend, no grant outlasts the time in which a successor could form.
            let longest = if config.has_backend {
                MAX_LEASE_WITH_BACKEND
            } else {
                (config.lease * MAX_LEASE_GROWTH).max(LONGEST_GROWN_LEASE)
            };
            (self.slow_round_trip * ROUND_TRIPS_PER_LEASE).min(longest).max(current)
        };
        next.max(config.lease)
    }
}

/// A grant is two round trips old when the next one arrives, and a change of the roster delays the
/// next grant by up to two more.
const ROUND_TRIPS_PER_LEASE: u32 = 5;
/// The limit of the growth, unless the configured lease allows more. Members with longer round
/// trips are found unreachable.
const LONGEST_GROWN_LEASE: Duration = Duration::from_secs(30);
/// The time with only fast answers after which the lease shrinks.
const FAST_PERIOD: Duration = Duration::from_secs(30);
/// The number of rounds whose answers can be timed, which covers about 14 leases.
const MAX_ROUNDS: usize = 64;
