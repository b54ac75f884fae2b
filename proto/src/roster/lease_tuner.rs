//! The adaptive lease. With a fixed lease, all work would stop once round trips exceed the lease.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::value::MAX_LEASE_GROWTH;

/// Chooses the duration of the lease from the time that a relay needs to reach a quorum.
#[derive(Debug)]
pub(super) struct LeaseTuner {
    /// The times at which the latest slow rounds reached their quorum.
    slow_rounds: VecDeque<Instant>,
    /// The time since which all rounds have been fast.
    fast_since: Instant,
}

impl LeaseTuner {
    pub(super) fn new(now: Instant) -> Self {
        Self { slow_rounds: VecDeque::new(), fast_since: now }
    }

    /// Records that a quorum has confirmed the pulse that was sent at `sent_at`.
    pub(super) fn record(&mut self, now: Instant, sent_at: Instant, lease: Duration) {
        let elapsed = now.saturating_duration_since(sent_at);
        if elapsed > lease / 8 {
            self.fast_since = now;
        }
        // A single stall delays many overlapping rounds, and counts only once.
        let is_new_stall = self.slow_rounds.back().is_none_or(|last| *last <= sent_at);
        if elapsed > lease / 3 && is_new_stall {
            if self.slow_rounds.len() == SLOW_ROUNDS {
                self.slow_rounds.pop_front();
            }
            self.slow_rounds.push_back(now);
        }
    }

    /// Returns the lease that should follow `current`. `shortest` is the configured lease.
    pub(super) fn next(&self, now: Instant, current: Duration, shortest: Duration) -> Duration {
        let window = SLOW_WINDOW.max(10 * current);
        let is_slow = self.slow_rounds.len() == SLOW_ROUNDS
            && self.slow_rounds.front().is_some_and(|first| now < *first + window);
        let next = if is_slow {
            (2 * current).min(shortest * MAX_LEASE_GROWTH).max(current)
        } else if now > self.fast_since + FAST_PERIOD {
            current / 2
        } else {
            current
        };
        next.max(shortest)
    }
}

/// The number of slow rounds that doubles the lease, if they occur within `SLOW_WINDOW` or ten
/// leases.
const SLOW_ROUNDS: usize = 3;
const SLOW_WINDOW: Duration = Duration::from_secs(10);
/// The time with only fast rounds after which the lease is halved.
const FAST_PERIOD: Duration = Duration::from_secs(60);
