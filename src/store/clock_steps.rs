//! Protects deletions by age from steps of the wall clock.
//!
//! Each sample of the wall clock implies the time at which a monotonic clock was zero. A step
//! changes that estimate, and nobody knows which side of the step is right. Deletions therefore
//! follow the earliest estimate.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::clock::micros;
use crate::time::CLOCK_TOLERANCE_MS;

/// A summary of clock samples. Times are microseconds since the Unix epoch.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClockSamples {
    /// The uptime at the first sample.
    pub(super) first_uptime: Duration,
    /// The earliest estimate of the boot time.
    earliest: u64,
    /// The latest estimate of the boot time.
    latest: u64,
}

/// Ignores a forward step of a clock until everything from before the step has expired anyway.
/// Times are milliseconds since the Unix epoch.
#[derive(Debug, Default)]
pub(crate) struct StepGuard {
    samples: Option<ClockSamples>,
    step: Option<ClockStep>,
}

/// A forward step that deletions ignore. Times are those of the clock after the step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClockStep {
    noticed_at: u64,
    /// The size of the step in milliseconds.
    pub(crate) size: u64,
    /// The time from which deletions follow the clock again.
    pub(crate) until: u64,
}

impl ClockSamples {
    /// Adds an estimate of the boot time to `samples`, and returns the result.
    pub(super) fn add(samples: &mut Option<Self>, uptime: Duration, boot_time: u64) -> Self {
        let first = Self { first_uptime: uptime, earliest: boot_time, latest: boot_time };
        let known = samples.get_or_insert(first);
        known.first_uptime = known.first_uptime.min(uptime);
        known.earliest = known.earliest.min(boot_time);
        known.latest = known.latest.max(boot_time);
        *known
    }

    /// Returns the lower and the upper bound of the wall-clock time at `uptime`.
    pub(super) fn bounds(&self, uptime: Duration) -> (u64, u64) {
        (self.earliest.saturating_add(micros(uptime)), self.latest.saturating_add(micros(uptime)))
    }

    /// Returns whether `CLOCK_SYNC_GRACE_PERIOD` or `retention`, whichever is shorter, has passed
    /// since the first sample. The delay allows a clock that was wrong at boot to be corrected.
    pub(super) fn is_settled(&self, uptime: Duration, retention: Duration) -> bool {
        uptime.saturating_sub(self.first_uptime) >= retention.min(CLOCK_SYNC_GRACE_PERIOD)
    }
}

impl StepGuard {
    /// Samples the clock, and returns the time that deletions may assume. A new step is ignored for
    /// `retention`.
    pub(crate) fn sample(&mut self, uptime: Duration, now: u64, retention: Duration) -> u64 {
        let earliest = self.add(uptime, now);
        let size = now - earliest;
        match self.step.filter(|step| step.size.abs_diff(size) <= CLOCK_TOLERANCE_MS) {
            _ if size <= CLOCK_TOLERANCE_MS => self.step = None,
            Some(step) if now < step.until => {}
            Some(_) => {
                *self = Self::default();
                return self.add(uptime, now);
            }
            None => {
                let until = now.saturating_add(micros(retention.min(MAX_HOLD)) / 1_000);
                self.step = Some(ClockStep { noticed_at: now, size, until });
            }
        }
        earliest
    }

    /// Returns the step that is being ignored, unless it is at most a minute.
    pub(crate) fn step(&self) -> Option<ClockStep> {
        self.step
    }

    /// Returns whether a clock that was wrong at the first sample has had time to be corrected.
    pub(crate) fn is_settled(&self, uptime: Duration, retention: Duration) -> bool {
        self.samples.is_some_and(|samples| samples.is_settled(uptime, retention))
    }

    /// Also ignores a step that another guard has noticed. Must follow a sample at the same time.
    pub(crate) fn adopt(&mut self, uptime: Duration, now: u64, other: ClockStep) {
        let size = now - self.add(uptime, now.saturating_sub(other.size));
        let own = self.step.unwrap_or(other);
        self.step = Some(ClockStep { size, until: own.until.max(other.until), ..own });
    }

    /// Adds a sample, and returns the lower bound of the time, which is at most `now`.
    fn add(&mut self, uptime: Duration, now: u64) -> u64 {
        let boot_time = now.saturating_mul(1_000).saturating_sub(micros(uptime));
        let (earliest, _) = ClockSamples::add(&mut self.samples, uptime, boot_time).bounds(uptime);
        now.min(earliest / 1_000)
    }
}

impl ClockStep {
    /// Returns whether the step has neither been undone nor become harmless by the time `now`.
    pub(crate) fn applies_at(&self, now: u64) -> bool {
        (self.noticed_at.saturating_sub(CLOCK_TOLERANCE_MS)..self.until).contains(&now)
    }

    /// Returns whether ignoring this step also protects from `other`.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        other.size.saturating_sub(self.size) <= CLOCK_TOLERANCE_MS
            && other.until.saturating_sub(self.until) <= CLOCK_TOLERANCE_MS
    }
}

/// The time allowed for a machine to synchronize its clock after booting.
const CLOCK_SYNC_GRACE_PERIOD: Duration = Duration::from_secs(300);
/// The longest time for which a step is ignored, so that an unlimited retention does not delay the
/// other deletions forever.
const MAX_HOLD: Duration = Duration::from_secs(366 * 24 * 3_600);
