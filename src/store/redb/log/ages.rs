//! Record ages for time-based retention, tolerant of a wrong wall clock.
//!
//! Timestamps never decrease, so a single timestamp from a clock that was ahead makes all later
//! timestamps wrong. The age of a record is therefore determined as follows:
//!
//! - A record appended by this process is aged by the monotonic clock, from the time when the
//!   process first saw the record.
//! - For an earlier record, the timestamp is compared with the earliest estimate of the current
//!   time that any clock sample supports. The store persists the sample until the machine reboots,
//!   so setting the clock ahead in the meantime does not expire records.
//! - While timestamps are ahead of the clock, the writer stores *age marks*: the wall-clock time at
//!   which a record existed. A mark can expire a record regardless of the timestamp.
//!
//! A record appended while the clock was behind has about the same timestamp as the previous
//! record, so later processes consider both records equally old.

use std::collections::VecDeque;
use std::time::Duration;

use redb::{ReadableTable, TableDefinition};

use crate::store::clock::{boot_id, micros, uptime, wall_micros};
use crate::store::clock_steps::ClockSamples;
use crate::store::redb::schema::{DbError, RecordHeader};
use crate::store::redb::writer::apply::CLOCK_SKEW_TOLERANCE_MICROS;
use crate::store::redb::writer::{Tail, WriteTables, Writer};

/// Bounds on the wall-clock time, derived from all clock samples of this process and the earliest
/// sample of previous processes.
#[derive(Default)]
pub(crate) struct WallClockBounds {
    samples: Option<ClockSamples>,
    /// The boot time estimate persisted in the store.
    pub(crate) persisted_boot_time: Option<u64>,
}

/// The ages of a journal's records, as observed by this process.
#[derive(Default)]
pub(crate) struct Ages {
    /// Samples of the journal's last record number, each with the uptime of the sample.
    samples: VecDeque<(u64, Duration)>,
    /// The highest record number observed at least a full retention period ago.
    last_expired: u64,
    /// The highest record number with an age mark.
    last_marked: u64,
}

/// Age marks: maps a journal and record number to a wall-clock time at which the record existed.
pub(crate) const AGE_MARKS: TableDefinition<'_, (u32, u64), u64> = TableDefinition::new("seen");
/// The persisted clock sample: maps the current boot ID to the uptime at the first sample and the
/// earliest boot time estimate, both in microseconds.
pub(crate) const CLOCK_SAMPLES: TableDefinition<'_, u128, (u64, u64)> =
    TableDefinition::new("looks");

impl Writer {
    /// Returns the number of the first record younger than `retention`, or of the last record if
    /// all records are older.
    pub(crate) fn first_unexpired(
        &mut self,
        tables: &WriteTables<'_>,
        tail: &Tail,
        retention: Duration,
        first: u64,
    ) -> Result<u64, DbError> {
        let Some(uptime) = uptime() else { return Ok(first) };
        self.persist_clock_sample(tables)?;
        let ages = self.ages.entry(tail.journal).or_default();
        let mut last_expired = ages.sample(tail.last, uptime, retention);
        if let Some((earliest, latest)) = self.wall_clock.sample(uptime, retention) {
            let cutoff = earliest.saturating_sub(micros(retention));
            let mut marks = tables.transaction.open_table(AGE_MARKS)?;
            for mark in marks.range((tail.journal, 0)..=(tail.journal, u64::MAX))? {
                let (key, marked_at) = mark?;
                last_expired = if marked_at.value() < cutoff {
                    last_expired.max(key.value().1)
                } else {
                    last_expired
                };
            }
            let is_ahead = tail.header.time > latest + CLOCK_SKEW_TOLERANCE_MICROS;
            if let Some(number) = is_ahead.then(|| ages.take_unmarked()).flatten() {
                marks.insert((tail.journal, number), latest)?;
                self.marks_written += 1;
            }
            last_expired = last_expired.max(last_record_before(tables, tail, first, cutoff)?);
        }
        Ok(first.max(last_expired + 1).min(tail.last))
    }

    /// Loads the persisted clock sample, and persists an earlier boot time estimate for processes
    /// that open the store later.
    ///
    /// A sample is not persisted while the clock is behind a journal's last record, because either
    /// the clock is about to be corrected or the timestamps are wrong.
    pub(crate) fn persist_clock_sample(&mut self, tables: &WriteTables<'_>) -> Result<(), DbError> {
        let (Some(boot_id), Some(uptime)) = (boot_id(), uptime()) else { return Ok(()) };
        let mut samples = tables.transaction.open_table(CLOCK_SAMPLES)?;
        if self.wall_clock.persisted_boot_time.is_none() {
            let stored = samples.get(boot_id)?.map(|entry| entry.value());
            self.wall_clock.persisted_boot_time = stored.map(|(first_uptime, boot_time)| {
                self.wall_clock.merge_sample(first_uptime, boot_time)
            });
        }
        let boot_time = estimate_boot_time(uptime);
        let now = wall_micros();
        let is_behind =
            self.journals.values().any(|tail| tail.header.time > now + CLOCK_SKEW_TOLERANCE_MICROS);
        if !is_behind
            && self
                .wall_clock
                .persisted_boot_time
                .is_none_or(|persisted| boot_time + CLOCK_SKEW_TOLERANCE_MICROS < persisted)
        {
            let first_uptime = self.wall_clock.samples.map_or(uptime, |known| known.first_uptime);
            samples.retain(|_, _| false)?;
            samples.insert(boot_id, (micros(first_uptime), boot_time))?;
            self.wall_clock.persisted_boot_time = Some(boot_time);
            self.marks_written += 1;
        }
        Ok(())
    }

    /// Removes the age marks of the deleted records before `until`.
    pub(crate) fn remove_age_marks(
        tables: &WriteTables<'_>,
        tail: &Tail,
        until: u64,
    ) -> Result<(), DbError> {
        let mut marks = tables.transaction.open_table(AGE_MARKS)?;
        marks.retain_in((tail.journal, 0)..(tail.journal, until), |_, _| false)?;
        Ok(())
    }
}

/// Returns the last record that predates this process and has a timestamp before `cutoff`. Returns
/// `first - 1` if there is no such record.
fn last_record_before(
    tables: &WriteTables<'_>,
    tail: &Tail,
    first: u64,
    cutoff: u64,
) -> Result<u64, DbError> {
    let mut low = first;
    let mut high = tail.initial_last + 1;
    while low < high {
        let middle = low + (high - low) / 2;
        let record = tables.records.get((tail.journal, middle))?;
        let header = record.and_then(|record| Some(RecordHeader::decode(record.value())?.0));
        if header.is_some_and(|header| header.time < cutoff) {
            low = middle + 1
        } else {
            high = middle
        }
    }
    Ok(low - 1)
}

/// Estimates the boot time: the wall-clock time at which the uptime was zero, assuming that the
/// wall clock is correct.
fn estimate_boot_time(uptime: Duration) -> u64 {
    wall_micros().saturating_sub(micros(uptime))
}

impl WallClockBounds {
    /// Merges a clock sample from a previous process, and returns the sample's boot time estimate.
    fn merge_sample(&mut self, first_uptime: u64, boot_time: u64) -> u64 {
        ClockSamples::add(&mut self.samples, Duration::from_micros(first_uptime), boot_time);
        boot_time
    }

    /// Samples the clock, and returns the lower and upper bound of the current wall-clock time.
    /// Returns `None` until the samples are [settled](ClockSamples::is_settled).
    fn sample(&mut self, uptime: Duration, retention: Duration) -> Option<(u64, u64)> {
        let samples = ClockSamples::add(&mut self.samples, uptime, estimate_boot_time(uptime));
        samples.is_settled(uptime, retention).then(|| samples.bounds(uptime))
    }
}

impl Ages {
    /// Samples the last record number, and returns the highest number observed at least `retention`
    /// ago.
    fn sample(&mut self, last: u64, uptime: Duration, retention: Duration) -> u64 {
        let age = |sampled_at: Duration| uptime.saturating_sub(sampled_at);
        let is_due = |(number, sampled_at): &(u64, Duration)| {
            *number < last && age(*sampled_at) >= retention / MAX_SAMPLES
        };
        if self.samples.back().is_none_or(is_due) && last > self.last_expired {
            self.samples.push_back((last, uptime));
        }
        while let Some((number, _)) =
            self.samples.front().filter(|(_, sampled_at)| age(*sampled_at) >= retention)
        {
            self.last_expired = *number;
            self.samples.pop_front();
        }
        self.last_expired
    }

    /// Returns the most recently sampled record number unless the record already has an age mark,
    /// and treats the record as marked from now on.
    fn take_unmarked(&mut self) -> Option<u64> {
        let (number, _) = self.samples.back().filter(|(number, _)| *number > self.last_marked)?;
        self.last_marked = *number;
        Some(*number)
    }
}

/// The maximum number of samples per journal and retention period.
const MAX_SAMPLES: u32 = 1_000;
