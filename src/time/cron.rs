//! Cron schedules in an IANA time zone.

use std::fmt;
use std::sync::Arc;

use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use jiff::Timestamp;
use jiff::tz::{TimeZone, TimeZoneDatabase};

use super::recurrence::Advance;
use super::{MAX_MS, Recurrence, Schedule, Timing};

/// The error returned by [`Schedule::cron`].
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ScheduleError {
    /// The expression is not a valid cron expression.
    #[error("invalid cron expression `{expression}`: {reason}")]
    Syntax {
        /// The expression.
        expression: String,
        /// What is wrong with the expression.
        reason: String,
    },
    /// The time zone is not in the IANA database.
    #[error("unknown time zone `{zone}`; expected an IANA name such as `Europe/Berlin` or `UTC`")]
    Zone {
        /// The name of the time zone.
        zone: String,
    },
    /// The expression matches no date, as with 30 February.
    #[error("the cron expression `{expression}` never matches")]
    Never {
        /// The expression.
        expression: String,
    },
}

debug_in_words!(ScheduleError);

/// A parsed cron expression with its time zone.
#[derive(Debug)]
pub(crate) struct Cron {
    /// The zone and the expression in normal form, which identifies the schedule.
    text: String,
    pattern: croner::Cron,
    zone: TimeZone,
}

impl Schedule {
    /// Fires whenever the local time in the IANA time zone `zone` matches a cron expression.
    ///
    /// The expression has five fields (minute, hour, day of month, month, day of week), or six with
    /// seconds first. Aliases such as `@daily` are accepted too. Requires the `cron` feature.
    ///
    /// Days of the week are names, or numbers from 0 for Sunday. Quartz counts from 1, so an
    /// expression with Quartz's `?` has to use names.
    ///
    /// When daylight saving time begins, a fixed time that is skipped runs at the end of the gap.
    /// When it ends, a fixed time that occurs twice runs once. An expression with a wildcard or a
    /// step in its time fields follows the clock instead, and runs in both passes of a repeated
    /// hour.
    ///
    /// ```
    /// use tellwire::time::Schedule;
    ///
    /// let weekday_evenings = Schedule::cron("0 18 * * MON-FRI", "Europe/Berlin")?;
    /// # Ok::<(), tellwire::time::ScheduleError>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`ScheduleError`] if the expression is invalid or never matches, or if the zone is
    /// unknown.
    pub fn cron(expression: &str, zone: &str) -> Result<Self, ScheduleError> {
        check_dialect(expression)?;
        let cron = Cron::parse(expression, zone)?;
        Ok(Self(Timing::Recurring(Recurrence::Cron(Arc::new(cron)))))
    }
}

impl Cron {
    pub(super) fn parse(expression: &str, zone: &str) -> Result<Self, ScheduleError> {
        let syntax_error =
            |reason: String| ScheduleError::Syntax { expression: expression.to_owned(), reason };
        let mut fields = Vec::from_iter(expression.split_whitespace());
        // If both day fields restrict the day, either may match. `*/1` restricts nothing.
        for field in fields.iter_mut().rev().take(3) {
            if *field == "*/1" {
                *field = "*";
            }
        }
        let normal = fields.join(" ").to_uppercase();
        if normal.len() > MAX_EXPRESSION_BYTES || !normal.is_ascii() {
            let reason = format!("expected at most {MAX_EXPRESSION_BYTES} ASCII characters");
            return Err(syntax_error(reason));
        }
        let parser = CronParser::builder()
            .seconds(Seconds::Optional)
            .year(Year::Disallowed)
            .sloppy_ranges(true)
            .fixed_time_rule(FixedTimeRule::NoWildcard);
        let pattern = parser.build().parse(&normal);
        let pattern = pattern.map_err(|error| syntax_error(error.to_string()))?;
        let unknown_zone = || ScheduleError::Zone { zone: zone.to_owned() };
        let zone = find_zone(jiff::tz::db(), zone.trim()).ok_or_else(unknown_zone)?;
        let text = format!("{} {normal}", zone.iana_name().ok_or_else(unknown_zone)?);
        let cron = Self { text, pattern, zone };
        // Without a year field, an expression that matches once matches again.
        if cron.next_after(0) == MAX_MS {
            return Err(ScheduleError::Never { expression: expression.to_owned() });
        }
        Ok(cron)
    }

    pub(super) fn advance(&self, scheduled: u64, now: u64) -> Advance {
        let mut advance = Advance { next: self.next_after(scheduled), missed: 0 };
        while advance.next <= now && advance.next < MAX_MS {
            advance.missed += 1;
            let after = if advance.missed < MAX_COUNTED { advance.next } else { now };
            advance.next = self.next_after(after);
        }
        advance
    }

    /// Returns the first occurrence after `time`, or [`MAX_MS`] if there is none.
    fn next_after(&self, time: u64) -> u64 {
        self.find_next(time).filter(|next| *next > time).unwrap_or(MAX_MS)
    }

    /// Searches the pattern for the first occurrence after the second that contains `time`.
    fn find_next(&self, time: u64) -> Option<u64> {
        let seconds = i64::try_from(time / 1_000).ok()?;
        let start = Timestamp::from_second(seconds).ok()?.to_zoned_datetime(self.zone.clone());
        let next = self.pattern.find_next_occurrence(&start, false).ok()?;
        u64::try_from(next.timestamp().as_millisecond()).ok()
    }
}

/// Refuses a Quartz expression whose weekdays would be off by one day. Stored schedules are not
/// checked, because they have to keep running.
fn check_dialect(expression: &str) -> Result<(), ScheduleError> {
    let weekdays = expression.split_whitespace().last().unwrap_or_default().split(',');
    let mut days = weekdays.filter_map(|item| item.split(['#', '/']).next());
    if !expression.contains('?') || !days.any(|day| day.contains(|c: char| c.is_ascii_digit())) {
        return Ok(());
    }
    let reason = "weekday numbers are ambiguous together with `?`, because Quartz counts from 1 \
        for Sunday and cron from 0; use names such as `MON-FRI`";
    Err(ScheduleError::Syntax { expression: expression.to_owned(), reason: reason.to_owned() })
}

/// Prefers the system's database, which receives updates. Some systems omit older names such as
/// `Asia/Calcutta`, which the bundled database has.
fn find_zone(system: &TimeZoneDatabase, name: &str) -> Option<TimeZone> {
    system.get(name).or_else(|_| TimeZoneDatabase::bundled().get(name)).ok()
}

impl PartialEq for Cron {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Cron {}

impl fmt::Display for Cron {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// The longest accepted expression, which is enough to list every value of every field.
const MAX_EXPRESSION_BYTES: usize = 1_024;
/// The number of missed occurrences at which counting stops, because each costs a search.
const MAX_COUNTED: u64 = 1_000;

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first `N` occurrences after `start`, as local times with their offsets.
    fn occurrences<const N: usize>(expression: &str, zone: &str, start: &str) -> [String; N] {
        let cron = Cron::parse(expression, zone).unwrap();
        let mut time = u64::try_from(start.parse::<Timestamp>().unwrap().as_millisecond()).unwrap();
        [(); N].map(|()| {
            time = cron.advance(time, time).next;
            let next = Timestamp::from_millisecond(time.try_into().unwrap()).unwrap();
            next.to_zoned_datetime(cron.zone.clone()).strftime("%m-%d %H:%M%:z").to_string()
        })
    }

    #[test]
    fn fixed_time_in_daylight_saving_gap_runs_at_end_of_gap() {
        assert_eq!(
            occurrences("30 2 * * *", "Europe/Berlin", "2027-03-27T00:00Z"),
            ["03-27 02:30+01:00", "03-28 03:00+02:00", "03-29 02:30+02:00"]
        );
        assert_eq!(
            occurrences("15 2 * * *", "Australia/Lord_Howe", "2027-10-01T00:00Z"),
            ["10-02 02:15+10:30", "10-03 02:30+11:00", "10-04 02:15+11:00"]
        );
    }

    #[test]
    fn fixed_time_in_repeated_hour_runs_once() {
        assert_eq!(
            occurrences("30 2,14 * * *", "Europe/Berlin", "2027-10-30T23:00Z"),
            ["10-31 02:30+02:00", "10-31 14:30+01:00", "11-01 02:30+01:00"]
        );
        assert_eq!(
            occurrences("45 1 * * *", "Australia/Lord_Howe", "2027-04-03T00:00Z"),
            ["04-04 01:45+11:00", "04-05 01:45+10:30"]
        );
    }

    #[test]
    fn wildcard_hour_runs_in_both_passes_of_repeated_hour() {
        assert_eq!(
            occurrences("30 * * * *", "Europe/Berlin", "2027-10-31T00:00Z"),
            ["10-31 02:30+02:00", "10-31 02:30+01:00", "10-31 03:30+01:00"]
        );
    }

    #[test]
    fn missed_occurrences_are_counted_up_to_a_limit() {
        let cron = Cron::parse("* * * * * *", "UTC").unwrap();
        assert_eq!(cron.advance(5_000, 14_500), Advance { next: 15_000, missed: 9 });
        let year = 365 * 86_400_000;
        assert_eq!(cron.advance(0, year), Advance { next: year + 1_000, missed: MAX_COUNTED });
        assert_eq!(cron.advance(0, u64::MAX).next, MAX_MS);
    }

    #[test]
    fn spelling_does_not_change_identity_of_schedule() {
        let schedule = Schedule::cron("0 18 * * MON-FRI", "Europe/Berlin").unwrap();
        assert_eq!(Schedule::cron(" 0  18 * *\tmon-fri\n", " europe/berlin "), Ok(schedule));
        for expression in ["@daily", "0/15 * * * *", "0 0 29 2 *", "0 12 L * ?"] {
            assert!(Schedule::cron(expression, "UTC").is_ok(), "{expression}");
        }
    }

    #[test]
    fn quartz_weekday_numbers_are_refused_unless_already_stored() {
        for expression in ["0 0 9 ? * 2-6", "0 9 ? * MON,6L"] {
            let error = Schedule::cron(expression, "UTC").unwrap_err().to_string();
            assert!(error.contains("use names such as `MON-FRI`"), "{error}");
            assert!(Cron::parse(expression, "UTC").is_ok());
        }
        for expression in ["0 0 9 ? * MON-FRI", "0 9 ? * MON#2", "0 9 15 * ?", "0 9 * * 1-5"] {
            assert!(Schedule::cron(expression, "UTC").is_ok(), "{expression}");
        }
    }

    #[test]
    fn step_of_one_does_not_restrict_the_day() {
        let start = "2027-01-01T00:00Z";
        let monthly = ["01-15 09:00+00:00", "02-15 09:00+00:00"];
        assert_eq!(occurrences("0 9 15 * */1", "UTC", start), monthly);
        let mondays = ["01-04 09:00+00:00", "01-11 09:00+00:00"];
        assert_eq!(occurrences("0 9 */1 * MON", "UTC", start), mondays);
    }

    #[test]
    fn zone_that_the_system_lacks_comes_from_the_bundled_database() {
        for name in ["Asia/Calcutta", "US/Eastern"] {
            let zone = find_zone(&TimeZoneDatabase::none(), name).unwrap();
            assert_eq!(zone.iana_name(), Some(name));
        }
    }

    #[test]
    fn invalid_schedules_get_typed_errors() {
        for expression in
            ["", "* * *", "61 * * * *", "0 0 0 1 1 * 2030", "é * * * *", "*/0 * * * *"]
        {
            let error = Schedule::cron(expression, "UTC").unwrap_err();
            assert!(matches!(error, ScheduleError::Syntax { .. }), "{expression}: {error}");
        }
        assert!(matches!(Schedule::cron("0 0 30 2 *", "UTC"), Err(ScheduleError::Never { .. })));
        for zone in ["", "Mars/Olympus", "+02:00", "../../etc/passwd", "Etc/Unknown"] {
            let error = Schedule::cron("0 0 * * *", zone);
            assert!(matches!(error, Err(ScheduleError::Zone { .. })), "{zone}");
        }
    }
}
