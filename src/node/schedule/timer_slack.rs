//! Timer coalescing: rounds the timers of idle links up to common instants, so that one wake-up
//! serves many links.
//!
//! A node with thousands of idle links pings a few hundred peers per second. Each separate Ping
//! would wake a thread, and wake both sides of its link twice. After rounding, many Pings are due
//! at once and share those wake-ups. A Ping can safely be late by an eighth of its interval.
//!
//! ```text
//! due       |  . .   |    .   |        |.  . .  |
//! woken     |        |2       |1       |        |3
//! ```

use std::time::{Duration, Instant};

/// A rule that rounds timers up to the next multiple of `length` after `begin`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TimerSlack {
    begin: Instant,
    length: Duration,
}

impl TimerSlack {
    /// Creates a rule whose `length` is an eighth of the ping interval of an idle link.
    pub(crate) fn new(begin: Instant, ping_interval: Duration) -> Self {
        Self { begin, length: ping_interval / STEPS_IN_AN_INTERVAL }
    }

    /// Returns the first common instant at or after `due`.
    pub(crate) fn round_up(&self, due: Instant) -> Instant {
        let length = self.length.as_nanos();
        let since = due.saturating_duration_since(self.begin).as_nanos();
        let beyond = since.checked_rem(length).unwrap_or(0);
        let late = if beyond == 0 { 0 } else { length - beyond };
        due.checked_add(Duration::from_nanos(u64::try_from(late).unwrap_or(0))).unwrap_or(due)
    }
}

/// The number of steps in a ping interval. The two sides of an idle link ping alternately, a
/// quarter of an interval apart. A quarter is two steps, so rounding preserves the alternation.
const STEPS_IN_AN_INTERVAL: u32 = 8;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_due_between_two_steps_comes_with_the_later_one() {
        let begin = Instant::now();
        let at = |millis| begin + Duration::from_millis(millis);
        let slack = TimerSlack::new(begin, Duration::from_millis(800));
        let due = [0, 1, 50, 100, 101, 199, 200, 123_401];
        let delayed = [0, 100, 100, 100, 200, 200, 200, 123_500];
        assert_eq!(due.map(|due| slack.round_up(at(due))), delayed.map(at));
    }

    #[test]
    fn an_interval_too_short_to_part_delays_nothing() {
        let begin = Instant::now();
        let slack = TimerSlack::new(begin, Duration::from_nanos(7));
        let due = begin + Duration::from_nanos(7);
        assert_eq!(slack.round_up(due), due);
    }

    #[test]
    fn what_was_due_before_the_first_step_is_due() {
        let begin = Instant::now() + Duration::from_secs(1);
        let slack = TimerSlack::new(begin, Duration::from_secs(3));
        let due = begin - Duration::from_millis(999);
        assert_eq!(slack.round_up(due), due);
    }
}
