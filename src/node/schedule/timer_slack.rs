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

/// A rule that rounds timers up to the next multiple of `step` after `origin`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TimerSlack {
    origin: Instant,
    step: Duration,
}

impl TimerSlack {
    /// Creates a rule whose `step` is an eighth of the ping interval of an idle link.
    pub(crate) fn new(origin: Instant, ping_interval: Duration) -> Self {
        Self { origin, step: ping_interval / STEPS_PER_INTERVAL }
    }

    /// Returns the first common instant at or after `due`.
    pub(crate) fn round_up(&self, due: Instant) -> Instant {
        let step = self.step.as_nanos();
        let elapsed = due.saturating_duration_since(self.origin).as_nanos();
        let remainder = elapsed.checked_rem(step).unwrap_or(0);
        let delay = if remainder == 0 { 0 } else { step - remainder };
        due.checked_add(Duration::from_nanos(u64::try_from(delay).unwrap_or(0))).unwrap_or(due)
    }
}

/// The number of steps in a ping interval. The two sides of an idle link ping alternately, a
/// quarter of an interval apart. A quarter is two steps, so rounding preserves the alternation.
const STEPS_PER_INTERVAL: u32 = 8;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadline_between_steps_rounds_up() {
        let origin = Instant::now();
        let at = |millis| origin + Duration::from_millis(millis);
        let slack = TimerSlack::new(origin, Duration::from_millis(800));
        let due = [0, 1, 50, 100, 101, 199, 200, 123_401];
        let delayed = [0, 100, 100, 100, 200, 200, 200, 123_500];
        assert_eq!(due.map(|due| slack.round_up(at(due))), delayed.map(at));
    }

    #[test]
    fn interval_too_short_to_divide_adds_no_delay() {
        let origin = Instant::now();
        let slack = TimerSlack::new(origin, Duration::from_nanos(7));
        let due = origin + Duration::from_nanos(7);
        assert_eq!(slack.round_up(due), due);
    }

    #[test]
    fn deadline_before_origin_is_unchanged() {
        let origin = Instant::now() + Duration::from_secs(1);
        let slack = TimerSlack::new(origin, Duration::from_secs(3));
        let due = origin - Duration::from_millis(999);
        assert_eq!(slack.round_up(due), due);
    }
}
