//! Sync merge: appends records from other stores, and resolves forks.
//!
//! Each store writes to its own *part* of a journal. Records are numbered within their part, and
//! each store's journal has its own order. For example, with two stores A and B:
//!
//! ```text
//! store A: A1 A2 A3 B1        store B: B1 B2 A1
//! A has {A: 3, B: 1}          B has {B: 2, A: 1}
//! A receives B2               B receives A2 A3
//! ```
//!
//! If a file is copied and both copies are appended to, the copies write different records under
//! the same numbers. Here, both copies have written a record A4:
//!
//! ```text
//! original: A1 A2 A3 A4 A5          A4 was written at 10:05
//! copy:     A1 A2 A3 A4             A4 was written at 10:07
//! ```
//!
//! The next sync detects the fork by comparing timestamps, and moves the later branch to a new part
//! F. The ID of F is derived from the branch's first record, so all stores compute the same ID.
//! Each store then receives the records that it lacks:
//!
//! ```text
//! original: A1 A2 A3 A4 A5 F4       {A: 5, F: 4}, continues with A6
//! copy:     A1 A2 A3 F4 A4 A5       {A: 5, F: 4}, continues with F5
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use redb::{ReadableTable, Table, WriteTransaction};

use super::version_vector::{LOCAL_PART, PARTS, Part, RUNS, Run, read_parts, time_of};
use crate::deterministic::{HashMap, HashSet};
use crate::store::delta::{MAX_RECORD_NUMBER, RecordId};
use crate::store::redb::schema::DbError;
use crate::store::redb::writer::{Tail, WriteTables, Writer};
use crate::store::{Outcome, PartDelta, fork_part_id, fork_start};

/// The parts of a journal, opened for modification.
struct JournalParts<'a> {
    journal: u32,
    by_index: BTreeMap<u32, Part>,
    indices: HashMap<u128, u32>,
    /// The first record numbers of the parts created by forks.
    fork_starts: HashSet<u64>,
    changed: BTreeSet<u32>,
    parts: Table<'a, (u32, u32), (u128, u64, u64, u64)>,
    runs: Table<'a, (u32, u32, u64), (u64, u64, u64)>,
}

/// The progress of a merge into a journal.
struct Merge<'a> {
    journal: &'a Arc<str>,
    /// The local format numbers, indexed by the format field of the incoming records.
    formats: &'a [u16],
    tail: Tail,
    appended: u64,
    /// Whether an incoming record did not continue the local history.
    diverged: bool,
}

impl<'a> JournalParts<'a> {
    /// Loads the parts, and stores the trailing local records as an explicit run, because the next
    /// record may belong to another writer.
    fn open(transaction: &'a WriteTransaction, tail: &Tail, store: u128) -> Result<Self, DbError> {
        let table = transaction.open_table(PARTS)?;
        let runs = transaction.open_table(RUNS)?;
        let by_index = read_parts(&table, tail.journal, store)?;
        let indices = by_index.iter().map(|(index, part)| (part.id, *index)).collect();
        let fork_starts = by_index.values().map(|part| fork_start(part.id)).collect();
        let journal = tail.journal;
        let changed = BTreeSet::new();
        let parts = table;
        let mut parts = Self { journal, by_index, indices, fork_starts, changed, parts, runs };
        let local = parts.by_index.get(&LOCAL_PART).copied();
        if let Some((local, run)) =
            local.and_then(|part| Some((part, part.tail(tail.last, tail.header.origin_time)?)))
        {
            parts.add_run(LOCAL_PART, run)?;
            parts.set(LOCAL_PART, Part { last: run.last_id(), covered: tail.last, ..local });
            // Save the part together with the run, even if the caller saves nothing later.
            parts.save()?;
        }
        Ok(parts)
    }

    /// Extends `run` with the record `id`, whose journal number is `position`. If the record is not
    /// consecutive, stores `run` and returns a new run.
    fn extend_run(
        &mut self,
        part: u32,
        run: Option<Run>,
        id: RecordId,
        position: u64,
    ) -> Result<Run, DbError> {
        match run {
            Some(run) if run.last + 1 == id.number => {
                Ok(Run { last: id.number, time: id.time, ..run })
            }
            previous => {
                previous.map_or(Ok(()), |run| self.add_run(part, run))?;
                Ok(Run { first: id.number, last: id.number, position, time: id.time })
            }
        }
    }

    /// Stores a run, merging the run with the part's previous run if both are adjacent in the
    /// journal.
    fn add_run(&mut self, part: u32, run: Run) -> Result<(), DbError> {
        let mut merged = run;
        let previous = self.runs.remove((self.journal, part, run.first - 1))?;
        if let Some(previous) = previous.map(|entry| Run::from_row(run.first - 1, entry.value())) {
            if previous.position + (run.first - previous.first) == run.position {
                merged = Run { first: previous.first, position: previous.position, ..run };
            } else {
                self.insert_run(part, previous)?;
            }
        }
        self.insert_run(part, merged)
    }

    fn insert_run(&mut self, part: u32, run: Run) -> Result<(), DbError> {
        self.runs.insert((self.journal, part, run.last), (run.first, run.position, run.time))?;
        Ok(())
    }

    /// Returns the index and state of a part, assigning an index to a new part.
    fn find_or_create(&mut self, id: u128) -> (u32, Part) {
        let known = self.indices.get(&id).and_then(|index| self.by_index.get_key_value(index));
        if let Some((index, part)) = known {
            return (*index, *part);
        }
        let index = self.by_index.keys().next_back().map_or(LOCAL_PART, |last| *last) + 1;
        let part = Part { id, last: RecordId::NONE, covered: 0 };
        self.set(index, part);
        // A new part is saved only once the part has records.
        self.changed.remove(&index);
        (index, part)
    }

    fn set(&mut self, index: u32, part: Part) {
        self.by_index.insert(index, part);
        self.indices.insert(part.id, index);
        self.fork_starts.insert(fork_start(part.id));
        self.changed.insert(index);
    }

    /// Replaces the part at `index`, including its runs.
    fn replace(
        &mut self,
        index: u32,
        id: u128,
        last: RecordId,
        runs: impl IntoIterator<Item = Run>,
    ) -> Result<(), DbError> {
        self.take_runs(index)?;
        runs.into_iter().try_for_each(|run| self.insert_run(index, run))?;
        // `covered` belongs to the local part, whose index never changes.
        let covered = self.by_index.get(&index).map_or(0, |previous| previous.covered);
        self.set(index, Part { id, last, covered });
        Ok(())
    }

    /// Removes and returns the runs of a part.
    fn take_runs(&mut self, part: u32) -> Result<Vec<Run>, DbError> {
        let range = (self.journal, part, 0)..=(self.journal, part, u64::MAX);
        let runs = self.runs.range(range)?;
        let runs =
            runs.map(|run| run.map(|(key, value)| Run::from_row(key.value().2, value.value())));
        let taken = runs.collect::<Result<Vec<_>, _>>()?;
        for run in &taken {
            self.runs.remove((self.journal, part, run.last))?;
        }
        Ok(taken)
    }

    /// Returns whether the part's record with the same number has the same timestamp. A deleted
    /// record has the timestamp 0, which matches any timestamp.
    fn matches(
        &self,
        tables: &WriteTables<'_>,
        index: u32,
        record: RecordId,
    ) -> Result<bool, DbError> {
        let local_time = match self.by_index.get(&index) {
            Some(part) if part.last.number == record.number => part.last.time,
            _ => self.time_of(tables, index, record.number)?,
        };
        Ok(record.time == 0 || local_time == 0 || record.time == local_time)
    }

    /// Returns the timestamp of a record in a part, or 0 if the record was deleted.
    fn time_of(&self, tables: &WriteTables<'_>, index: u32, number: u64) -> Result<u64, DbError> {
        time_of(&self.runs, &tables.records, self.journal, index, number)
    }

    /// Returns whether an incoming record for `part` already exists in a different part. Such a
    /// duplicate occurs when another sync has already detected a fork.
    fn is_in_other_part(
        &self,
        tables: &WriteTables<'_>,
        part: u32,
        RecordId { number, time }: RecordId,
    ) -> Result<bool, DbError> {
        if !self.fork_starts.contains(&number) {
            return Ok(false);
        }
        let others = || self.by_index.iter().filter(|(index, _)| **index != part);
        let starts_other_part = others().any(|(_, other)| {
            other.last.number > 0
                && fork_start(other.id) == number
                && other.id == fork_part_id(number, time)
        });
        let starts_this_part =
            self.by_index.get(&part).is_some_and(|current| fork_start(current.id) == number);
        if starts_other_part || !starts_this_part {
            return Ok(starts_other_part);
        }
        for (index, _) in others().filter(|(_, other)| other.last.number >= number) {
            if self.time_of(tables, *index, number)? == time {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn save(&mut self) -> Result<(), DbError> {
        for index in std::mem::take(&mut self.changed) {
            if let Some(Part { id, last, covered }) = self.by_index.get(&index) {
                let part = (*id, last.number, last.time, *covered);
                self.parts.insert((self.journal, index), part)?;
            }
        }
        Ok(())
    }
}

impl Writer {
    /// Appends the missing records of other writers, stopping at the first record that does not
    /// continue the local history.
    pub(crate) fn merge(
        &mut self,
        tables: &mut WriteTables<'_>,
        journal: &Arc<str>,
        formats: &[String],
        deltas: &[PartDelta],
    ) -> Result<Outcome, DbError> {
        let numbers = formats.iter().map(|name| tables.format_number(name));
        let numbers = numbers.collect::<Result<Vec<_>, _>>()?;
        let tail = self.tail_or_new(tables, journal)?;
        let mut parts = JournalParts::open(tables.transaction, &tail, self.store)?;
        let mut merge = Merge { journal, formats: &numbers, tail, appended: 0, diverged: false };
        for delta in deltas {
            self.merge_part(tables, &mut parts, &mut merge, delta)?;
            if merge.diverged {
                // The remaining records may causally depend on the omitted records.
                break;
            }
        }
        let Merge { tail, appended, diverged, .. } = merge;
        if let Some(local) = parts.by_index.get(&LOCAL_PART).copied() {
            parts.set(LOCAL_PART, Part { covered: tail.last, ..local });
        }
        if tail.last > 0 {
            parts.save()?;
        }
        Ok(Outcome::Merged { new: appended, has_conflict: diverged })
    }

    /// Appends the records of a single writer, stopping at the first record that does not continue
    /// the local history.
    fn merge_part(
        &mut self,
        tables: &mut WriteTables<'_>,
        parts: &mut JournalParts<'_>,
        merge: &mut Merge<'_>,
        delta: &PartDelta,
    ) -> Result<(), DbError> {
        let (index, mut part) = parts.find_or_create(delta.part);
        let mut id = delta.before;
        let mut run = None;
        merge.diverged = part.last.number < id.number || !parts.matches(tables, index, id)?;
        for record in &delta.records {
            id = id.next(record);
            let format = merge.formats.get(usize::from(record.format));
            let Some(format) = format.filter(|_| !merge.diverged && id.number < MAX_RECORD_NUMBER)
            else {
                break;
            };
            if id.number <= part.last.number {
                merge.diverged = !parts.matches(tables, index, id)?;
                continue;
            }
            if parts.is_in_other_part(tables, index, id)? {
                merge.diverged = true;
                break;
            }
            let message = &record.message.0;
            merge.tail =
                self.push(tables, merge.journal, merge.tail, *format, Some(id.time), message)?;
            (part.last, merge.appended) = (id, merge.appended + 1);
            run = Some(parts.extend_run(index, run, id, merge.tail.last)?);
        }
        run.map_or(Ok(()), |run| parts.add_run(index, run))?;
        if part.last.number > 0 {
            parts.set(index, part);
        }
        Ok(())
    }

    /// Resolves a fork by moving the records of `part` after the number `after` to the new part
    /// `new_part`.
    ///
    /// The moved records are the later of two branches written by copies of the same file. If this
    /// store wrote the records, the store appends to the new part from now on.
    pub(crate) fn split(
        &mut self,
        tables: &mut WriteTables<'_>,
        journal: &Arc<str>,
        part: u128,
        after: u64,
        new_part: u128,
    ) -> Result<(), DbError> {
        let Some(tail) = self.tail(tables, journal)? else { return Ok(()) };
        let mut parts = JournalParts::open(tables.transaction, &tail, self.store)?;
        let (index, old) = parts.find_or_create(part);
        let (new_index, existing) = parts.find_or_create(new_part);
        if old.last.number <= after || index == new_index {
            return Ok(());
        }
        // Since the fork was detected, the part may have been split and received different records.
        if new_part != fork_part_id(after + 1, parts.time_of(tables, index, after + 1)?) {
            return Ok(());
        }
        let last = RecordId { number: after, time: parts.time_of(tables, index, after)? };
        let runs = parts.take_runs(index)?;
        let retained = runs.iter().filter_map(|run| run.up_to(last));
        let moved = runs.iter().filter_map(|run| run.after(after));
        if index == LOCAL_PART {
            parts.replace(new_index, part, last, retained)?;
            parts.replace(LOCAL_PART, new_part, old.last, moved)?;
        } else {
            parts.replace(index, part, last, retained)?;
            // The new part may already have arrived from a store that knew of the fork. Keep only a
            // single copy of the records in this case.
            if existing.last.number == 0 {
                parts.replace(new_index, new_part, old.last, moved)?;
            }
        }
        parts.save()
    }

    /// Removes the runs that end before `first_retained`, after retention has deleted their
    /// records.
    pub(crate) fn remove_runs(
        tables: &WriteTables<'_>,
        tail: &Tail,
        first_retained: u64,
    ) -> Result<(), DbError> {
        let mut runs = tables.transaction.open_table(RUNS)?;
        let parts: Vec<u32> = {
            let parts = tables.transaction.open_table(PARTS)?;
            let parts = parts.range((tail.journal, 0)..=(tail.journal, u32::MAX))?;
            parts.map(|part| Ok(part?.0.value().1)).collect::<Result<_, DbError>>()?
        };
        for part in parts {
            loop {
                let range = (tail.journal, part, 0)..=(tail.journal, part, u64::MAX);
                let first = runs.range(range)?.next().transpose()?;
                let first = first.map(|(key, value)| Run::from_row(key.value().2, value.value()));
                let obsolete = first.filter(|run| run.end() < first_retained);
                let Some(run) = obsolete else { break };
                runs.remove((tail.journal, part, run.last))?;
            }
        }
        Ok(())
    }
}
