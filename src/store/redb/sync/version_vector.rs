//! Version vectors: track the last record that a store has from each writer of a journal, so that
//! two stores can compute which records the other lacks.
//!
//! Each store appends to its own *part* of the journal. In addition to its journal number, a record
//! has a number within its part, which is the same in every store. A *run* is a sequence of records
//! from the same part that are also consecutive in the journal.
//!
//! | table | key | value |
//! |---|---|---|
//! | `parts` | journal, index | ID, last number, timestamp of the last record, and for the local part the last journal number covered by `runs` |
//! | `runs` | journal, index, last number | first number, journal number of the first record, timestamp of the last record |
//!
//! All records after the last run implicitly belong to the local part, so an append need not update
//! either table.

use std::collections::BTreeMap;

use redb::{Database, ReadOnlyTable, ReadableTable, TableDefinition};

use super::delta::DeltaRange;
use crate::deterministic::HashMap;
use crate::store::backend::SyncStorage;
use crate::store::delta::RecordId;
use crate::store::redb::schema::{DbError, RECORDS, RecordHeader, RedbBackend, journal_number};
use crate::store::{PartDelta, StoreError, VersionEntry};

/// A row of the `parts` table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Part {
    pub(crate) id: u128,
    pub(crate) last: RecordId,
    /// The last journal number covered by `runs`. Used only for the local part.
    pub(crate) covered: u64,
}

/// A sequence of records from the same part that are also consecutive in the journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Run {
    pub(crate) first: u64,
    pub(crate) last: u64,
    /// The journal number of the first record.
    pub(crate) position: u64,
    /// The timestamp of the last record.
    pub(crate) time: u64,
}

/// A consistent view of a journal within a read transaction.
pub(crate) struct JournalView {
    pub(crate) journal: u32,
    parts: BTreeMap<u32, Part>,
    /// The trailing local records, which are not stored in `runs`.
    tail: Option<Run>,
    runs: ReadOnlyTable<(u32, u32, u64), RunValue>,
    pub(crate) records: ReadOnlyTable<(u32, u64), &'static [u8]>,
}

/// The stored value of a [`Run`]: its fields `first`, `position` and `time`.
pub(crate) type RunValue = (u64, u64, u64);

pub(crate) const PARTS: TableDefinition<'_, (u32, u32), (u128, u64, u64, u64)> =
    TableDefinition::new("parts");
pub(crate) const RUNS: TableDefinition<'_, (u32, u32, u64), RunValue> =
    TableDefinition::new("runs");

impl SyncStorage for RedbBackend {
    fn version_vector(&self, journal: &str) -> Result<Vec<VersionEntry>, StoreError> {
        self.with_view(journal, Vec::new(), |view| {
            Ok(view.progress().map(|(_, progress)| progress).collect())
        })
    }

    fn writer_count(&self, journal: &str) -> Result<usize, StoreError> {
        self.with_view(journal, 0, |view| Ok(view.parts.len()))
    }

    fn record_time(&self, journal: &str, part: u128, number: u64) -> Result<u64, StoreError> {
        self.with_view(journal, 0, |view| {
            let index = view
                .parts
                .iter()
                .find(|(_, candidate)| candidate.id == part)
                .map(|(index, _)| *index);
            index.map_or(Ok(0), |index| view.time_of(index, number))
        })
    }

    fn deltas(
        &self,
        journal: &str,
        after: &HashMap<u128, u64>,
        until: &HashMap<u128, u64>,
        max_bytes: usize,
    ) -> Result<Vec<PartDelta>, StoreError> {
        self.with_view(journal, Vec::new(), |view| {
            view.missing_records(DeltaRange { after, until }, max_bytes)
        })
    }
}

impl RedbBackend {
    fn with_view<T>(
        &self,
        journal: &str,
        default: T,
        read: impl Fn(&JournalView) -> Result<T, DbError>,
    ) -> Result<T, StoreError> {
        let view = |database: &Database| {
            JournalView::open(database, journal, self.identity.id())?
                .map(|view| read(&view))
                .transpose()
        };
        Ok(self.with_database(view)?.unwrap_or(default))
    }
}

impl JournalView {
    /// Opens a view, or returns `None` if the journal has no records.
    fn open(database: &Database, journal: &str, store: u128) -> Result<Option<Self>, DbError> {
        let read = database.begin_read()?;
        let Some(journal) = journal_number(&read, journal)? else { return Ok(None) };
        let parts = read_parts(&read.open_table(PARTS)?, journal, store)?;
        let runs = read.open_table(RUNS)?;
        let records = read.open_table(RECORDS)?;
        let last = records.range((journal, 0)..=(journal, u64::MAX))?.next_back().transpose()?;
        let last = last
            .and_then(|(key, value)| Some((key.value().1, RecordHeader::decode(value.value())?.0)));
        let tail =
            last.and_then(|(last, header)| parts.get(&LOCAL_PART)?.tail(last, header.origin_time));
        Ok(Some(Self { journal, parts, tail, runs, records }))
    }

    pub(crate) fn progress(&self) -> impl Iterator<Item = (u32, VersionEntry)> {
        let progress = |(index, part): (&u32, &Part)| {
            let end = self.tail.filter(|_| *index == LOCAL_PART).map(|tail| tail.last_id());
            let RecordId { number, time } = end.unwrap_or(part.last);
            (*index, VersionEntry { part: part.id, last: number, time })
        };
        self.parts.iter().map(progress).filter(|(_, progress)| progress.last > 0)
    }

    /// Returns the run containing record `number` of a part, or else the part's next run.
    pub(crate) fn run(&self, part: u32, number: u64) -> Result<Option<Run>, DbError> {
        let runs = (self.journal, part, number)..=(self.journal, part, u64::MAX);
        let run = self.runs.range(runs)?.next().transpose()?;
        let run = run.map(|(key, value)| Run::from_row(key.value().2, value.value()));
        Ok(run.or(self.tail.filter(|tail| part == LOCAL_PART && tail.last >= number)))
    }

    pub(crate) fn time_of(&self, part: u32, number: u64) -> Result<u64, DbError> {
        match self
            .tail
            .filter(|tail| part == LOCAL_PART && tail.first <= number && number <= tail.last)
        {
            Some(tail) => tail.time_of(&self.records, self.journal, number),
            None => time_of(&self.runs, &self.records, self.journal, part, number),
        }
    }
}

impl Part {
    /// Returns the implicit run of trailing local records, given the number and timestamp of the
    /// journal's last record.
    pub(crate) fn tail(&self, last: u64, time: u64) -> Option<Run> {
        let count = last.checked_sub(self.covered).filter(|count| *count > 0)?;
        let previous = self.last.number;
        Some(Run { first: previous + 1, last: previous + count, position: self.covered + 1, time })
    }
}

impl Run {
    /// Decodes a row of `runs`. `last` is the last element of the key.
    pub(crate) fn from_row(last: u64, value: RunValue) -> Self {
        let (first, position, time) = value;
        Self { first, last, position, time }
    }

    pub(crate) fn last_id(&self) -> RecordId {
        RecordId { number: self.last, time: self.time }
    }

    /// Returns the prefix of the run up to and including `last`, or `None` if the run starts later.
    pub(crate) fn up_to(&self, last: RecordId) -> Option<Self> {
        match last.number {
            number if number >= self.last => Some(*self),
            number if number >= self.first => Some(Self { last: number, time: last.time, ..*self }),
            _ => None,
        }
    }

    /// Returns the suffix of the run after `number`, or `None` if the run ends at or before
    /// `number`.
    pub(crate) fn after(&self, number: u64) -> Option<Self> {
        let first = self.first.max(number.saturating_add(1));
        let rest = || Self { first, position: self.position + (first - self.first), ..*self };
        (first <= self.last).then(rest)
    }

    /// Returns the journal number of the last record.
    pub(crate) fn end(&self) -> u64 {
        self.position + (self.last - self.first)
    }

    /// Converts a journal number into the record's number within its part.
    pub(crate) fn number(&self, position: u64) -> u64 {
        self.first + (position - self.position)
    }

    /// Returns the timestamp of a record in the run, or 0 if the record was deleted.
    fn time_of(
        &self,
        records: &impl ReadableTable<(u32, u64), &'static [u8]>,
        journal: u32,
        number: u64,
    ) -> Result<u64, DbError> {
        if self.last == number {
            return Ok(self.time);
        }
        let record = records.get((journal, self.position + (number - self.first)))?;
        Ok(record
            .and_then(|record| Some(RecordHeader::decode(record.value())?.0.origin_time))
            .unwrap_or(0))
    }
}

/// Returns the timestamp of record `number` of a part, or 0 if the record was deleted.
pub(crate) fn time_of(
    runs: &impl ReadableTable<(u32, u32, u64), RunValue>,
    records: &impl ReadableTable<(u32, u64), &'static [u8]>,
    journal: u32,
    part: u32,
    number: u64,
) -> Result<u64, DbError> {
    let run =
        runs.range((journal, part, number)..=(journal, part, u64::MAX))?.next().transpose()?;
    let run = run.map(|(key, value)| Run::from_row(key.value().2, value.value()));
    match run.filter(|run| run.first <= number) {
        Some(run) => run.time_of(records, journal, number),
        None => Ok(0),
    }
}

/// Reads the parts of a journal. The local part is always included, even if not stored yet.
pub(crate) fn read_parts(
    table: &impl ReadableTable<(u32, u32), (u128, u64, u64, u64)>,
    journal: u32,
    store: u128,
) -> Result<BTreeMap<u32, Part>, DbError> {
    let mut parts =
        BTreeMap::from([(LOCAL_PART, Part { id: store, last: RecordId::NONE, covered: 0 })]);
    for part in table.range((journal, 0)..=(journal, u32::MAX))? {
        let (key, value) = part?;
        let (id, number, time, covered) = value.value();
        parts.insert(key.value().1, Part { id, last: RecordId { number, time }, covered });
    }
    Ok(parts)
}

/// The index of the local part, to which this store appends.
pub(crate) const LOCAL_PART: u32 = 0;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_can_be_split_after_any_record() {
        let whole = Run { first: 3, last: 5, position: 10, time: 9 };
        let split = |number| (whole.up_to(RecordId { number, time: 7 }), whole.after(number));
        let prefix = Run { first: 3, last: 4, position: 10, time: 7 };
        let suffix = Run { first: 5, last: 5, position: 12, time: 9 };
        assert_eq!(split(2), (None, Some(whole)));
        assert_eq!(split(4), (Some(prefix), Some(suffix)));
        assert_eq!(split(5), (Some(whole), None));
        assert_eq!(split(u64::MAX), (Some(whole), None));
    }
}
