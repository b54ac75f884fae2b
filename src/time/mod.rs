//! Schedules for timers and reminders: a delay, a point in time, a fixed rate or a cron expression.

#[cfg(feature = "cron")]
mod cron;
mod recurrence;

use std::time::{Duration, SystemTime};

#[cfg(feature = "cron")]
pub use self::cron::ScheduleError;
pub(crate) use self::recurrence::Recurrence;

/// When a [timer](crate::node::Context::start_timer) or a reminder fires.
///
/// The resolution is one millisecond, and times are rounded up so that nothing fires early. Times
/// after the year 9999 are treated as the end of that year.
///
/// If several occurrences of a recurring schedule are overdue, they are coalesced into one message.
///
/// # Examples
///
/// ```
/// use std::time::{Duration, SystemTime};
///
/// use tellwire::time::Schedule;
///
/// let timeout = Schedule::after(Duration::from_secs(30));
/// let deadline = Schedule::at(SystemTime::now() + Duration::from_secs(3_600));
/// let heartbeat = Schedule::every(Duration::from_secs(5));
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Schedule(pub(crate) Timing);

/// The forms of a schedule. All numbers are milliseconds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Timing {
    After(u64),
    /// A time since the Unix epoch.
    At(u64),
    Recurring(Recurrence),
}

impl Schedule {
    /// Fires once, after `delay`.
    #[must_use]
    pub fn after(delay: Duration) -> Self {
        Self(Timing::After(ceil_ms(delay)))
    }

    /// Fires once, at `time`. A time in the past fires immediately.
    #[must_use]
    pub fn at(time: SystemTime) -> Self {
        Self(Timing::At(unix_ms(time)))
    }

    /// Fires repeatedly, starting one `period` from now. The shortest period is one millisecond.
    ///
    /// The rate is fixed: a late or slow message does not shift the later occurrences.
    #[must_use]
    pub fn every(period: Duration) -> Self {
        Self(Timing::Recurring(Recurrence::Every(ceil_ms(period).max(1))))
    }

    /// Returns the first occurrence of a schedule that starts at `now`, in milliseconds since the
    /// Unix epoch.
    pub(crate) fn first(&self, now: u64) -> u64 {
        match &self.0 {
            Timing::After(delay) => now.saturating_add(*delay).min(MAX_MS),
            Timing::At(time) => *time,
            Timing::Recurring(recurrence) => recurrence.advance(now, now).next,
        }
    }

    pub(crate) fn recurrence(&self) -> Option<&Recurrence> {
        match &self.0 {
            Timing::Recurring(recurrence) => Some(recurrence),
            Timing::After(_) | Timing::At(_) => None,
        }
    }
}

/// Returns a time in milliseconds since the Unix epoch, rounded up and limited to the supported
/// range.
pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    ceil_ms(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
}

/// Reverses [`unix_ms`].
pub(crate) fn system_time(unix_ms: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms.min(MAX_MS))
}

fn ceil_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).map_or(MAX_MS, |ms| ms.min(MAX_MS))
}

/// The difference in milliseconds up to which two clocks count as agreeing.
pub(crate) const CLOCK_TOLERANCE_MS: u64 = 60_000;
/// The latest supported time, the end of the year 9999, in milliseconds since the Unix epoch.
pub(crate) const MAX_MS: u64 = 253_402_300_799_999;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_occurrence_is_rounded_up_and_never_overflows() {
        assert_eq!(Schedule::after(Duration::ZERO).first(7), 7);
        assert_eq!(Schedule::after(Duration::from_micros(1_001)).first(7), 9);
        assert_eq!(Schedule::every(Duration::ZERO).first(7), 8);
        assert_eq!(Schedule::at(SystemTime::UNIX_EPOCH - Duration::from_secs(1)).first(7), 0);
        for schedule in [Schedule::after(Duration::MAX), Schedule::every(Duration::MAX)] {
            assert_eq!(schedule.first(u64::MAX), MAX_MS);
        }
    }
}
