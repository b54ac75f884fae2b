//! Missed records: counts the records that retention deleted before a follower received them, for
//! the log.

use std::ops::Range;
use std::time::{Duration, Instant};

use crate::store::Progress;

/// Accumulates the number of missed records until the follower's offset advances.
#[derive(Default)]
pub(super) struct MissedRecords {
    /// The progress before this delivery started.
    handled: Progress,
    /// The record after which the latest read started.
    latest_after: u64,
    /// The number of missing records found by the latest read.
    latest_count: u64,
    /// The number of missing records found by earlier reads.
    earlier_count: u64,
    /// The time at which `take` last returned a count.
    last_taken: Option<Instant>,
}

impl MissedRecords {
    /// Excludes the records that were handled before this delivery started.
    pub(super) fn exclude_handled(&mut self, handled: Progress) {
        self.handled = handled;
    }

    /// Notes that `next` is the first remaining record after `after`. Repeated reads at the same
    /// position are counted only once.
    pub(super) fn observe(&mut self, after: u64, next: u64) {
        if self.latest_after != after {
            self.earlier_count += self.latest_count;
        }
        self.latest_after = after;
        self.latest_count = self.count_unhandled(after + 1..next);
    }

    /// Returns and resets the number of missed records. Returns `None` if no records were missed,
    /// or if a count was returned within the last `LOG_INTERVAL`.
    pub(super) fn take(&mut self, now: Instant) -> Option<u64> {
        let count = self.earlier_count + self.latest_count;
        if count == 0 || self.last_taken.is_some_and(|taken| now < taken + LOG_INTERVAL) {
            return None;
        }
        (self.earlier_count, self.latest_count, self.last_taken) = (0, 0, Some(now));
        Some(count)
    }

    fn count_unhandled(&self, deleted: Range<u64>) -> u64 {
        let Progress { last, unhandled } = &self.handled;
        let unhandled =
            unhandled.iter().filter(|number| **number <= *last && deleted.contains(number)).count();
        deleted.end.saturating_sub(deleted.start.max(last + 1)) + unhandled as u64
    }
}

/// The minimum interval between two log messages. A slow follower may miss records continuously.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_record_counts_once_unless_already_handled() {
        let mut missed = MissedRecords::default();
        let mut now = Instant::now();
        let mut take = |missed: &mut MissedRecords| {
            now += LOG_INTERVAL;
            missed.take(now)
        };
        missed.observe(0, 1);
        assert_eq!(take(&mut missed), None);
        // The follower fails on the next record, and more records are deleted in the meantime.
        missed.observe(5, 8);
        missed.observe(5, 11);
        assert_eq!((take(&mut missed), take(&mut missed)), (Some(5), None));
        // A group reads ahead before the first records are handled.
        missed.observe(20, 23);
        missed.observe(30, 31);
        missed.observe(40, 42);
        assert_eq!((take(&mut missed), take(&mut missed)), (Some(3), None));
        missed.exclude_handled(Progress { last: 60, unhandled: vec![52, 57] });
        missed.observe(50, 63);
        assert_eq!(take(&mut missed), Some(4));
        // Records that are missed right after a log message are included in the next message.
        missed.observe(70, 72);
        assert_eq!(missed.take(Instant::now()), None);
        missed.observe(80, 83);
        assert_eq!(take(&mut missed), Some(3));
    }
}
