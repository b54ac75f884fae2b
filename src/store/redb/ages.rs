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

use super::apply::SET_BACK;
use super::schema::{Failure, Head};
use super::writer::{Open, Tail, Writer};
use crate::store::clock::{boot, micros, present, uptime};

/// Bounds on the wall-clock time, derived from all clock samples of this process and the earliest
/// sample of previous processes.
#[derive(Default)]
pub(super) struct Day {
    /// The uptime at the first sample, and the earliest and latest estimate of the boot time in
    /// microseconds since 1970.
    looks: Option<(Duration, u64, u64)>,
    /// The boot time estimate persisted in the store.
    pub(super) kept: Option<u64>,
}

/// The ages of a journal's records, as observed by this process.
#[derive(Default)]
pub(super) struct Ages {
    /// Samples of the journal's last record number, each with the uptime of the sample.
    seen: VecDeque<(u64, Duration)>,
    /// The highest record number observed at least a full retention period ago.
    old: u64,
    /// The highest record number with an age mark.
    marked: u64,
}

/// Age marks: maps a journal and record number to a wall-clock time at which the record existed.
pub(super) const SEEN: TableDefinition<'_, (u32, u64), u64> = TableDefinition::new("seen");
/// The persisted clock sample: maps the current boot ID to the uptime at the first sample and the
/// earliest boot time estimate, both in microseconds.
pub(super) const LOOKS: TableDefinition<'_, u128, (u64, u64)> = TableDefinition::new("looks");

impl Writer {
    /// Returns the number of the first record younger than `time`, or of the last record if all
    /// records are older.
    pub(super) fn first_young(
        &mut self,
        open: &Open<'_>,
        tail: &Tail,
        time: Duration,
        first: u64,
    ) -> Result<u64, Failure> {
        let Some(uptime) = uptime() else { return Ok(first) };
        self.keep_look(open)?;
        let ages = self.ages.entry(tail.journal).or_default();
        let mut old = ages.look(tail.last, uptime, time);
        if let Some((earliest, latest)) = self.day.look(uptime, time) {
            let since = earliest.saturating_sub(micros(time));
            let mut marks = open.transaction.open_table(SEEN)?;
            for mark in marks.range((tail.journal, 0)..=(tail.journal, u64::MAX))? {
                let (key, at) = mark?;
                old = if at.value() < since { old.max(key.value().1) } else { old };
            }
            let is_ahead = tail.head.time > latest + SET_BACK;
            if let Some(number) = is_ahead.then(|| ages.unmarked()).flatten() {
                marks.insert((tail.journal, number), latest)?;
                self.marks += 1;
            }
            old = old.max(last_before(open, tail, first, since)?);
        }
        Ok(first.max(old + 1).min(tail.last))
    }

    /// Loads the persisted clock sample, and persists an earlier boot time estimate for processes
    /// that open the store later.
    ///
    /// A sample is not persisted while the clock is behind a journal's last record, because either
    /// the clock is about to be corrected or the timestamps are wrong.
    pub(super) fn keep_look(&mut self, open: &Open<'_>) -> Result<(), Failure> {
        let (Some(boot), Some(uptime)) = (boot(), uptime()) else { return Ok(()) };
        let mut kept = open.transaction.open_table(LOOKS)?;
        if self.day.kept.is_none() {
            let before = kept.get(boot)?.map(|it| it.value());
            self.day.kept = before.map(|(first, begin)| self.day.hear(first, begin));
        }
        let (begin, present) = (begin(uptime), present());
        let is_behind = self.journals.values().any(|tail| tail.head.time > present + SET_BACK);
        if !is_behind && self.day.kept.is_none_or(|kept| begin + SET_BACK < kept) {
            let first = self.day.looks.map_or(uptime, |(first, ..)| first);
            kept.retain(|_, _| false)?;
            kept.insert(boot, (micros(first), begin))?;
            self.day.kept = Some(begin);
            self.marks += 1;
        }
        Ok(())
    }

    /// Removes the age marks of the deleted records before `until`.
    pub(super) fn forget_marks(open: &Open<'_>, tail: &Tail, until: u64) -> Result<(), Failure> {
        let mut marks = open.transaction.open_table(SEEN)?;
        marks.retain_in((tail.journal, 0)..(tail.journal, until), |_, _| false)?;
        Ok(())
    }
}

/// Returns the last record that predates this process and has a timestamp before `since`. Returns
/// `first - 1` if there is no such record.
fn last_before(open: &Open<'_>, tail: &Tail, first: u64, since: u64) -> Result<u64, Failure> {
    let (mut low, mut high) = (first, tail.before + 1);
    while low < high {
        let middle = low + (high - low) / 2;
        let record = open.records.get((tail.journal, middle))?;
        let head = record.and_then(|it| Some(Head::of(it.value())?.0));
        if head.is_some_and(|head| head.time < since) { low = middle + 1 } else { high = middle }
    }
    Ok(low - 1)
}

/// Estimates the boot time: the wall-clock time at which the uptime was zero, assuming that the
/// wall clock is correct.
fn begin(uptime: Duration) -> u64 {
    present().saturating_sub(micros(uptime))
}

impl Day {
    /// Merges a clock sample from a previous process, and returns the sample's boot time estimate.
    fn hear(&mut self, first: u64, begin: u64) -> u64 {
        let first = Duration::from_micros(first);
        let (other, earliest, latest) = self.looks.unwrap_or((first, begin, begin));
        self.looks = Some((first.min(other), earliest.min(begin), latest.max(begin)));
        begin
    }

    /// Samples the clock, and returns the lower and upper bound of the current wall-clock time.
    ///
    /// Returns `None` until `SET_AFTER` or the retention period `time`, whichever is shorter, has
    /// passed since the first sample. The delay allows a clock that was wrong at boot to be
    /// corrected.
    fn look(&mut self, uptime: Duration, time: Duration) -> Option<(u64, u64)> {
        let begin = begin(uptime);
        let (first, earliest, latest) = self.looks.get_or_insert((uptime, begin, begin));
        (*earliest, *latest) = (begin.min(*earliest), begin.max(*latest));
        let is_settled = uptime.saturating_sub(*first) >= time.min(SET_AFTER);
        is_settled.then_some((*earliest + micros(uptime), *latest + micros(uptime)))
    }
}

impl Ages {
    /// Samples the last record number, and returns the highest number observed at least `time` ago.
    fn look(&mut self, last: u64, uptime: Duration, time: Duration) -> u64 {
        let since = |at: Duration| uptime.saturating_sub(at);
        let is_due = |(number, at): &(u64, Duration)| *number < last && since(*at) >= time / MOST;
        if self.seen.back().is_none_or(is_due) && last > self.old {
            self.seen.push_back((last, uptime));
        }
        while let Some((number, _)) = self.seen.front().filter(|(_, at)| since(*at) >= time) {
            self.old = *number;
            self.seen.pop_front();
        }
        self.old
    }

    /// Returns the most recently sampled record number unless the record already has an age mark,
    /// and treats the record as marked from now on.
    fn unmarked(&mut self) -> Option<u64> {
        let (number, _) = self.seen.back().filter(|(number, _)| *number > self.marked)?;
        self.marked = *number;
        Some(*number)
    }
}

/// The time allowed for a machine to synchronize its clock after booting.
const SET_AFTER: Duration = Duration::from_secs(300);
/// The maximum number of samples per journal and retention period.
const MOST: u32 = 1_000;
