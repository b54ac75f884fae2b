//! Missed records: counts the records that retention deleted before a follower received them, for
//! the log.

use std::ops::Range;
use std::time::{Duration, Instant};

/// Accumulates the number of missed records until the follower's offset advances.
#[derive(Default)]
pub(super) struct Missed {
    /// The progress before this delivery started: all records up to a number were handled, except
    /// for the listed records.
    done: (u64, Vec<u64>),
    /// The record after which the latest read started, and the number of records missing after that
    /// record.
    latest: (u64, u64),
    /// The number of missing records found by earlier reads.
    before: u64,
    /// The time at which `take` last returned a count.
    taken: Option<Instant>,
}

impl Missed {
    /// Excludes the records that were handled before this delivery started: all records up to
    /// `done.0`, except for those in `done.1`.
    pub(super) fn leave_out(&mut self, done: (u64, Vec<u64>)) {
        self.done = done;
    }

    /// Notes that `next` is the first remaining record after `after`. Repeated reads at the same
    /// position are counted only once.
    pub(super) fn look(&mut self, after: u64, next: u64) {
        if self.latest.0 != after {
            self.before += self.latest.1;
        }
        self.latest = (after, self.lost(after + 1..next));
    }

    /// Returns and resets the number of missed records. Returns `None` if no records were missed,
    /// or if a count was returned within the last `TELL_EVERY`.
    pub(super) fn take(&mut self, now: Instant) -> Option<u64> {
        let count = self.before + self.latest.1;
        if count == 0 || self.taken.is_some_and(|taken| now < taken + TELL_EVERY) {
            return None;
        }
        (self.before, self.latest.1, self.taken) = (0, 0, Some(now));
        Some(count)
    }

    fn lost(&self, gone: Range<u64>) -> u64 {
        let (done, left) = &self.done;
        let left = left.iter().filter(|number| **number <= *done && gone.contains(number)).count();
        gone.end.saturating_sub(gone.start.max(done + 1)) + left as u64
    }
}

/// The minimum interval between two log messages. A slow follower may miss records continuously.
const TELL_EVERY: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_record_that_is_gone_counts_once_unless_it_was_handled() {
        let (mut missed, mut now) = (Missed::default(), Instant::now());
        let mut take = |missed: &mut Missed| {
            now += TELL_EVERY;
            missed.take(now)
        };
        missed.look(0, 1);
        assert_eq!(take(&mut missed), None);
        // The follower fails on the next record, and more records are deleted in the meantime.
        missed.look(5, 8);
        missed.look(5, 11);
        assert_eq!((take(&mut missed), take(&mut missed)), (Some(5), None));
        // A group reads ahead before the first records are handled.
        missed.look(20, 23);
        missed.look(30, 31);
        missed.look(40, 42);
        assert_eq!((take(&mut missed), take(&mut missed)), (Some(3), None));
        missed.leave_out((60, vec![52, 57]));
        missed.look(50, 63);
        assert_eq!(take(&mut missed), Some(4));
        // Records that are missed right after a log message are included in the next message.
        missed.look(70, 72);
        assert_eq!(missed.take(Instant::now()), None);
        missed.look(80, 83);
        assert_eq!(take(&mut missed), Some(3));
    }
}
