//! The delays that the attempts of a task have chosen, which use no attempts up to a total.
//!
//! A row counts all failed attempts, and keeps its account of delays behind its last error:
//!
//! ```text
//! too many requests @delays=<attempts that were not used>,<total of all delays in milliseconds>
//! ```
//!
//! The account thus needs no new column, which would prevent a rollback. A host that does not know
//! the account overwrites it, after which all earlier failures count.

use std::time::Duration;

use crate::store::pending::RowStatus;

/// The account of a task's chosen delays.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ChosenDelays {
    /// The failed attempts that do not count towards `max_attempts`.
    pub(crate) excused: u32,
    total_ms: u64,
}

impl ChosenDelays {
    pub(crate) fn of(status: &RowStatus) -> Self {
        status.error.as_deref().and_then(split).map(|(_, delays)| delays).unwrap_or_default()
    }

    /// Returns the account after one more delay.
    pub(crate) fn plus(self, delay_ms: u64) -> Self {
        let total_ms = self.total_ms.saturating_add(delay_ms);
        let is_excused = total_ms <= MAX_EXCUSED_MS;
        Self { excused: self.excused.saturating_add(is_excused.into()), total_ms }
    }

    /// Returns the stored form of an error. An error that merely looks as if it had an account gets
    /// an empty one, so that no handler can forge an account.
    pub(crate) fn append_to(self, error: String) -> String {
        if self == Self::default() && split(&error).is_none() {
            return error;
        }
        format!("{error}{SEPARATOR}{},{}", self.excused, self.total_ms)
    }
}

/// Returns the error of a row's last attempt, without the account.
pub(crate) fn last_error(status: &RowStatus) -> Option<&str> {
    let stored = status.error.as_deref()?;
    Some(split(stored).map_or(stored, |(error, _)| error))
}

/// Returns how long a chosen delay lasts, in whole milliseconds.
pub(crate) fn chosen_ms(delay: Duration) -> u64 {
    let ms = u64::try_from(delay.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
    ms.clamp(MIN_DELAY_MS, MAX_DELAY_MS)
}

fn split(stored: &str) -> Option<(&str, ChosenDelays)> {
    let (error, numbers) = stored.rsplit_once(SEPARATOR)?;
    let (excused, total_ms) = numbers.split_once(',')?;
    Some((error, ChosenDelays { excused: excused.parse().ok()?, total_ms: total_ms.parse().ok()? }))
}

const SEPARATOR: &str = " @delays=";
/// The total up to which chosen delays use no attempts. A day covers a provider's daily quota.
const MAX_EXCUSED_MS: u64 = 24 * 3_600_000;
/// The shortest delay. A task that always chose no delay would never reach the total.
const MIN_DELAY_MS: u64 = 100;
const MAX_DELAY_MS: u64 = 365 * 24 * 3_600_000;
