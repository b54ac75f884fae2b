//! Node metrics: counters of inbound traffic and dead letters, and a histogram of round-trip times.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::event::Reason;

/// A histogram of round-trip times.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RoundTrips {
    /// The cumulative buckets in ascending order. Each pair is an upper bound and the number of
    /// round trips that took at most that long.
    pub within: Vec<(Duration, u64)>,
    /// The total number of round trips.
    pub count: u64,
    /// The sum of all round-trip times.
    pub total: Duration,
}

/// Records round-trip times in a histogram.
#[derive(Debug, Default)]
pub(crate) struct RoundTripCounter {
    /// The non-cumulative count for each bound in `ROUND_TRIP_BUCKETS_MICROS`: round trips up to
    /// that bound and above the previous bound.
    buckets: [AtomicU64; ROUND_TRIP_BUCKETS_MICROS.len()],
    overflow: AtomicU64,
    total_micros: AtomicU64,
}

impl RoundTripCounter {
    pub(crate) fn add(&self, elapsed: Duration) {
        let micros = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
        let bucket = ROUND_TRIP_BUCKETS_MICROS.iter().position(|bound| micros <= *bound);
        Counters::add(bucket.map_or(&self.overflow, |index| &self.buckets[index]), 1);
        Counters::add(&self.total_micros, micros);
    }

    pub(crate) fn counts(&self) -> RoundTrips {
        let mut count = 0;
        let accumulate = |(bound, counter): (&u64, &AtomicU64)| {
            count += counter.load(Ordering::Relaxed);
            (Duration::from_micros(*bound), count)
        };
        let within = ROUND_TRIP_BUCKETS_MICROS.iter().zip(&self.buckets).map(accumulate).collect();
        let total = Duration::from_micros(self.total_micros.load(Ordering::Relaxed));
        RoundTrips { within, count: count + self.overflow.load(Ordering::Relaxed), total }
    }
}

/// The upper bounds of the histogram's buckets, in microseconds. The range covers a fast link
/// within a rack to a slow intercontinental link.
const ROUND_TRIP_BUCKETS_MICROS: [u64; 12] =
    [100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000];

/// A node's traffic counters.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) delivered: AtomicU64,
    /// The tells counted in `delivered` that the actor later failed to decode.
    pub(crate) decode_failures: AtomicU64,
    pub(crate) tells_in: AtomicU64,
    /// The notices that this node has sent to its own actors without using an outbox.
    pub(crate) notices: AtomicU64,
    pub(crate) replies_in: AtomicU64,
    pub(crate) gossip_in: AtomicU64,
    pub(crate) roster_refused: AtomicU64,
    pub(crate) evictions: AtomicU64,
    pub(crate) actor_restarts: AtomicU64,
    /// The time without a lease, in microseconds.
    pub(crate) suspended_micros: AtomicU64,
    pub(crate) round_trips: RoundTripCounter,
    pub(crate) unknown_frames: AtomicU64,
    pub(crate) fenced_links: AtomicU64,
    pub(crate) handshakes_refused: AtomicU64,
    /// The bytes currently waiting in front of mailboxes, summed over all peers.
    pub(crate) held_bytes: AtomicU64,
    /// Outbound tells and replies that became dead letters on this node or may have been lost.
    /// Excludes asks, whose callers are notified.
    pub(crate) unsent: AtomicU64,
}

impl Counters {
    pub(crate) fn add(counter: &AtomicU64, count: u64) {
        if count > 0 {
            counter.fetch_add(count, Ordering::Relaxed);
        }
    }

    /// Returns the number of tells that a mailbox or the sink accepted, minus the tells that later
    /// failed to decode.
    pub(crate) fn delivered(&self) -> u64 {
        let decode_failures = self.decode_failures.load(Ordering::Acquire);
        self.delivered.load(Ordering::Relaxed).saturating_sub(decode_failures)
    }
}

/// A counter for each dead letter reason.
#[derive(Debug, Default)]
pub(super) struct ReasonCounters([AtomicU64; Reason::ALL.len()]);

impl ReasonCounters {
    pub(super) fn add(&self, reason: Reason, count: u64) {
        if let Some(counter) = self.0.get(reason as usize) {
            counter.fetch_add(count, Ordering::Relaxed);
        }
    }

    pub(super) fn non_zero(&self) -> Vec<(Reason, u64)> {
        let counts = self.0.iter().map(|counter| counter.load(Ordering::Relaxed));
        Reason::ALL.into_iter().zip(counts).filter(|(_, count)| *count > 0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reason_has_its_own_counter() {
        for (index, reason) in Reason::ALL.into_iter().enumerate() {
            assert_eq!(reason as usize, index);
        }
    }
}
