//! Counters of what came in, what ended nowhere, and how long round trips took.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::event::Reason;

/// How long round trips took.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RoundTrips {
    /// Bounds from the shortest to the longest, each with the number of round trips that took at
    /// most so long.
    pub within: Vec<(Duration, u64)>,
    /// The number of all.
    pub count: u64,
    /// Their times together.
    pub total: Duration,
}

/// Counts round trips by how long they took.
#[derive(Debug, Default)]
pub(crate) struct RoundTripCounter {
    /// How many took at most as long as the bound at the same place, and longer than the one
    /// before.
    within: [AtomicU64; ROUND_TRIPS.len()],
    longer: AtomicU64,
    micros: AtomicU64,
}

impl RoundTripCounter {
    pub(crate) fn add(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let place = ROUND_TRIPS.iter().position(|bound| micros <= *bound);
        Counters::add(place.map_or(&self.longer, |place| &self.within[place]), 1);
        Counters::add(&self.micros, micros);
    }

    pub(crate) fn counts(&self) -> RoundTrips {
        let mut count = 0;
        let up_to = |(bound, counter): (&u64, &AtomicU64)| {
            count += counter.load(Ordering::Relaxed);
            (Duration::from_micros(*bound), count)
        };
        let within = ROUND_TRIPS.iter().zip(&self.within).map(up_to).collect();
        let total = Duration::from_micros(self.micros.load(Ordering::Relaxed));
        RoundTrips { within, count: count + self.longer.load(Ordering::Relaxed), total }
    }
}

/// The bounds by which round trips are counted, in microseconds: from a good link within a rack to
/// a bad one around the world.
const ROUND_TRIPS: [u64; 12] =
    [100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000];

/// Counts what comes in.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) delivered: AtomicU64,
    /// Among those, tells that their actor could not decode.
    pub(crate) undecoded: AtomicU64,
    pub(crate) tells_in: AtomicU64,
    pub(crate) replies_in: AtomicU64,
    pub(crate) gossip_in: AtomicU64,
    pub(crate) round_trips: RoundTripCounter,
    pub(crate) unknown_frames: AtomicU64,
    pub(crate) fenced_links: AtomicU64,
    pub(crate) handshakes_refused: AtomicU64,
    /// Bytes that wait in front of mailboxes at the moment, of all peers.
    pub(crate) held: AtomicU64,
    /// Tells and replies to peers that became dead letters here, or may be lost, and that somebody
    /// may miss.
    pub(crate) unsent: AtomicU64,
}

impl Counters {
    pub(crate) fn add(counter: &AtomicU64, count: u64) {
        if count > 0 {
            counter.fetch_add(count, Ordering::Relaxed);
        }
    }

    /// Counts the tells that a mailbox or the sink took, less those that turned out not to be
    /// decodable.
    pub(crate) fn delivered(&self) -> u64 {
        let undecoded = self.undecoded.load(Ordering::Acquire);
        self.delivered.load(Ordering::Relaxed).saturating_sub(undecoded)
    }
}

/// One counter for each reason.
#[derive(Debug, Default)]
pub(super) struct ByReason([AtomicU64; Reason::ALL.len()]);

impl ByReason {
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
