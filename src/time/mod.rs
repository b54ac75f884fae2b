//! Schedules for timers and reminders: a delay, a point in time, a fixed rate or a cron expression.

#[cfg(feature = "cron")]
mod cron;
mod recurrence;

use std::iter;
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

    /// Lists the times that one message of this schedule stands for: the occurrence `scheduled`,
    /// and the `missed` later occurrences that were coalesced into it.
    ///
    /// Take both arguments from `Context::stored`. A schedule that fires once has a single time.
    ///
    /// ```
    /// use std::time::{Duration, SystemTime};
    ///
    /// use tellwire::time::Schedule;
    ///
    /// let day = Duration::from_secs(86_400);
    /// let scheduled = SystemTime::UNIX_EPOCH + 20_000 * day;
    /// let times: Vec<_> = Schedule::every(day).occurrences(scheduled, 2).collect();
    /// assert_eq!(times, [scheduled, scheduled + day, scheduled + 2 * day]);
    /// ```
    pub fn occurrences(
        &self,
        scheduled: SystemTime,
        missed: u64,
    ) -> impl Iterator<Item = SystemTime> + use<> {
        let recurrence = self.recurrence().cloned();
        let times = iter::successors(Some(unix_ms(scheduled)), move |time| {
            Some(recurrence.as_ref()?.advance(*time, *time).next).filter(|next| *next < MAX_MS)
        });
        (0..=missed).zip(times).map(|(_, time)| system_time(time))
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
    fn schedule_that_fires_once_has_one_occurrence() {
        let time = system_time(5_000);
        assert!(Schedule::at(time).occurrences(time, 3).eq([time]));
    }

    #[cfg(feature = "cron")]
    #[test]
    fn missed_occurrences_of_a_cron_schedule_follow_the_calendar() {
        let monthly = Schedule::cron("0 0 1 * *", "UTC").unwrap();
        let days = [0, 31, 59, 90].map(|day| system_time(day * 86_400_000));
        assert!(monthly.occurrences(days[0], 3).eq(days));
    }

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
