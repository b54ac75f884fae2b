//! The age of a member's seeds. A seed that was listed while the process was paused may have formed
//! another cluster, so the member depends on the cluster's lease until it has read its seeds again.

use std::time::{Duration, Instant};

/// Detects the pauses after which the seeds are outdated.
#[derive(Debug)]
pub(super) struct SeedAge {
    checked_at: Instant,
    outdated_until: Instant,
}

impl SeedAge {
    pub(super) fn new(now: Instant) -> Self {
        Self { checked_at: now, outdated_until: now }
    }

    /// Returns whether the seeds may be outdated, if they are read at `interval`. A long time
    /// between two calls counts as a pause.
    pub(super) fn is_outdated(&mut self, now: Instant, interval: Duration) -> bool {
        if now > std::mem::replace(&mut self.checked_at, now) + MIN_PAUSE {
            self.outdated_until = now + interval;
        }
        now < self.outdated_until
    }
}

const MIN_PAUSE: Duration = Duration::from_secs(2);
