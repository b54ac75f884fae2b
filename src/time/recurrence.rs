//! Recurring schedules: the computation of occurrences, and the text form that stores keep.

use std::fmt;

use super::{CLOCK_TOLERANCE_MS, MAX_MS};

/// The rule by which a schedule repeats.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Recurrence {
    /// A period in milliseconds, at least 1.
    Every(u64),
    #[cfg(feature = "cron")]
    Cron(std::sync::Arc<super::cron::Cron>),
}

/// The result of [`Recurrence::advance`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Advance {
    /// The first occurrence in the future.
    pub(crate) next: u64,
    /// The number of occurrences that were skipped to get there.
    pub(crate) missed: u64,
}

impl Recurrence {
    /// Moves past the occurrence `scheduled` and all further occurrences up to `now`. Times are
    /// milliseconds since the Unix epoch.
    pub(crate) fn advance(&self, scheduled: u64, now: u64) -> Advance {
        match self {
            Self::Every(period) => {
                let missed = now.saturating_sub(scheduled) / period;
                let distance = missed.saturating_add(1).saturating_mul(*period);
                Advance { next: scheduled.saturating_add(distance).min(MAX_MS), missed }
            }
            #[cfg(feature = "cron")]
            Self::Cron(cron) => cron.advance(scheduled, now),
        }
    }

    /// Returns the first occurrence after `now`, if `scheduled` lies beyond it and was thus
    /// computed by a clock that was ahead.
    pub(crate) fn pull_back(&self, scheduled: u64, now: u64) -> Option<u64> {
        let latest = now.saturating_add(CLOCK_TOLERANCE_MS);
        (scheduled > self.advance(latest, latest).next).then(|| match self {
            Self::Every(period) => now + 1 + (scheduled - now - 1) % period,
            #[cfg(feature = "cron")]
            Self::Cron(cron) => cron.advance(now, now).next,
        })
    }

    /// Returns whether the occurrences are times of the wall clock.
    pub(crate) fn is_cron(&self) -> bool {
        !matches!(self, Self::Every(_))
    }

    /// Parses the text form, which is `every <ms>` or `cron <zone> <expression>`.
    #[cfg(feature = "entities")]
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let invalid = || format!("invalid schedule `{text}`");
        match text.split_once(' ').ok_or_else(invalid)? {
            ("every", period) => {
                let period = period.parse().ok().filter(|period| (1..=MAX_MS).contains(period));
                period.map(Self::Every).ok_or_else(invalid)
            }
            #[cfg(feature = "cron")]
            ("cron", rest) => {
                let (zone, expression) = rest.split_once(' ').ok_or_else(invalid)?;
                let cron = super::cron::Cron::parse(expression, zone);
                Ok(Self::Cron(cron.map_err(|error| error.to_string())?.into()))
            }
            #[cfg(not(feature = "cron"))]
            ("cron", _) => Err(format!("the schedule `{text}` requires the `cron` feature")),
            _ => Err(invalid()),
        }
    }
}

impl fmt::Display for Recurrence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Every(period) => write!(f, "every {period}"),
            #[cfg(feature = "cron")]
            Self::Cron(cron) => write!(f, "cron {cron}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fixed_rate_keeps_its_phase_and_counts_missed_occurrences() {
        let every = Recurrence::Every(100);
        assert_eq!(every.advance(1_030, 1_030), Advance { next: 1_130, missed: 0 });
        assert_eq!(every.advance(1_030, 1_999), Advance { next: 2_030, missed: 9 });
        assert_eq!(every.advance(1_030, 5), Advance { next: 1_130, missed: 0 });
    }

    #[cfg(feature = "entities")]
    #[test]
    fn text_form_round_trips_and_rejects_invalid_periods() {
        assert_eq!(Recurrence::Every(250).to_string(), "every 250");
        assert_eq!(Recurrence::parse("every 250"), Ok(Recurrence::Every(250)));
        for text in ["", "every", "every 0", "every -1", "every 1e99", "cron", "daily 5"] {
            assert!(Recurrence::parse(text).is_err(), "{text}");
        }
    }
}
