//! The times of a node's requests. No decision about safety depends on them.

use std::time::{Duration, Instant};

use super::duty::Duty;
use super::pace::Pace;
use crate::lease::{LeaseError, RETRY_INTERVAL};

#[derive(Debug, Default)]
pub(super) struct Schedule {
    pub(super) duty: Duty,
    pub(super) pace: Pace,
    /// `None` if the next request is due at once.
    pub(super) last_request: Option<Instant>,
    /// The time of the request that has last renewed the lease for this node's cluster.
    pub(super) renewed_at: Option<Instant>,
}

impl Schedule {
    /// Returns the time of the duty's next request, while `pending` requests are in flight.
    pub(super) fn next_request(
        &self,
        now: Instant,
        pending: usize,
        last_error: Option<&LeaseError>,
    ) -> Option<Instant> {
        // Requests overlap, because an answer may be slow, or may never come.
        let is_prompt = pending == 0 && last_error.is_none();
        let pause = match self.duty {
            Duty::None => return None,
            Duty::Contend if is_prompt => READ_INTERVAL,
            Duty::Contend if pending == 0 => RETRY_INTERVAL / 2,
            Duty::Contend => RETRY_INTERVAL,
            Duty::Check(interval) if is_prompt => interval,
            Duty::Check(interval) => interval / 5,
            Duty::Renew { interval, .. } => (interval / 5).max(READ_INTERVAL),
        };
        let Some(last) = self.last_request else { return Some(now) };
        Some(match (self.duty, self.renewed_at) {
            (Duty::Renew { interval, .. }, Some(at)) => (last + pause).max(at + interval),
            _ => last + pause,
        })
    }
}

/// The interval at which a contender reads the leases.
const READ_INTERVAL: Duration = Duration::from_millis(250);
