//! Sync merge: appends records from other stores, and resolves forks.
//!
//! Each store writes to its own *part* of a journal. Records are numbered within their part, and
//! each store's journal has its own order. For example, with two stores A and B:
//!
//! ```text
//! store A: A1 A2 A3 B1        store B: B1 B2 A1
//! A has {A: 3, B: 1}          B has {B: 2, A: 1}
//! A takes B2                  B takes A2 A3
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
//! original: A1 A2 A3 A4 A5 F4       {A: 5, F: 4}, goes on with A6
//! copy:     A1 A2 A3 F4 A4 A5       {A: 5, F: 4}, goes on with F5
//! ```

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use redb::{ReadableTable, Table, WriteTransaction};

use super::schema::Failure;
use super::version_vector::{OWN, PARTS, Part, RUNS, Run, parts, time_of};
use super::writer::{Open, Tail, Writer};
use crate::store::delta::{MOST_NUMBER, RecordId};
use crate::store::{Outcome, Passed, begin_of, part_of};

/// The parts of a journal, opened for modification.
struct Parts<'a> {
    journal: u32,
    by_index: BTreeMap<u32, Part>,
    indices: HashMap<u128, u32>,
    /// The first record numbers of the parts created by forks.
    begins: HashSet<u64>,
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
    new: u64,
    /// Whether an incoming record did not continue the local history.
    differs: bool,
}

impl<'a> Parts<'a> {
    /// Loads the parts, and stores the trailing local records as an explicit run, because the next
    /// record may belong to another writer.
    fn open(transaction: &'a WriteTransaction, tail: &Tail, store: u128) -> Result<Self, Failure> {
        let (table, runs) = (transaction.open_table(PARTS)?, transaction.open_table(RUNS)?);
        let by_index = parts(&table, tail.journal, store)?;
        let indices = by_index.iter().map(|(index, part)| (part.id, *index)).collect();
        let begins = by_index.values().map(|part| begin_of(part.id)).collect();
        let (journal, changed, parts) = (tail.journal, BTreeSet::new(), table);
        let mut parts = Self { journal, by_index, indices, begins, changed, parts, runs };
        let own = parts.by_index.get(&OWN).copied();
        if let Some((own, run)) =
            own.and_then(|it| Some((it, it.tail(tail.last, tail.head.written)?)))
        {
            parts.add(OWN, run)?;
            parts.set(OWN, Part { last: run.last_id(), covered: tail.last, ..own });
            // Save the part together with the run, even if the caller saves nothing later.
            parts.save()?;
        }
        Ok(parts)
    }

    /// Extends `run` with the record `id`, whose journal number is `at`. If the record is not
    /// consecutive, stores `run` and returns a new run.
    fn go_on(
        &mut self,
        part: u32,
        run: Option<Run>,
        id: RecordId,
        at: u64,
    ) -> Result<Run, Failure> {
        match run {
            Some(run) if run.last + 1 == id.number => {
                Ok(Run { last: id.number, time: id.time, ..run })
            }
            before => {
                before.map_or(Ok(()), |run| self.add(part, run))?;
                Ok(Run { first: id.number, last: id.number, at, time: id.time })
            }
        }
    }

    /// Stores a run, merging the run with the part's previous run if both are adjacent in the
    /// journal.
    fn add(&mut self, part: u32, run: Run) -> Result<(), Failure> {
        let mut whole = run;
        let before = self.runs.remove((self.journal, part, run.first - 1))?;
        if let Some(before) = before.map(|it| Run::of(run.first - 1, it.value())) {
            if before.at + (run.first - before.first) == run.at {
                whole = Run { first: before.first, at: before.at, ..run };
            } else {
                self.insert(part, before)?;
            }
        }
        self.insert(part, whole)
    }

    fn insert(&mut self, part: u32, run: Run) -> Result<(), Failure> {
        self.runs.insert((self.journal, part, run.last), (run.first, run.at, run.time))?;
        Ok(())
    }

    /// Returns the index and state of a part, assigning an index to a new part.
    fn find(&mut self, id: u128) -> (u32, Part) {
        let known = self.indices.get(&id).and_then(|index| self.by_index.get_key_value(index));
        if let Some((index, part)) = known {
            return (*index, *part);
        }
        let index = self.by_index.keys().next_back().map_or(OWN, |last| *last) + 1;
        let part = Part { id, last: RecordId::NONE, covered: 0 };
        self.set(index, part);
        // A new part is saved only once the part has records.
        self.changed.remove(&index);
        (index, part)
    }

    fn set(&mut self, index: u32, part: Part) {
        self.by_index.insert(index, part);
        self.indices.insert(part.id, index);
        self.begins.insert(begin_of(part.id));
        self.changed.insert(index);
    }

    /// Replaces the part at `index`, including its runs.
    fn put(
        &mut self,
        index: u32,
        (id, last): (u128, RecordId),
        runs: impl IntoIterator<Item = Run>,
    ) -> Result<(), Failure> {
        self.take(index)?;
        runs.into_iter().try_for_each(|run| self.insert(index, run))?;
        // `covered` belongs to the local part, whose index never changes.
        let covered = self.by_index.get(&index).map_or(0, |before| before.covered);
        self.set(index, Part { id, last, covered });
        Ok(())
    }

    /// Removes and returns the runs of a part.
    fn take(&mut self, part: u32) -> Result<Vec<Run>, Failure> {
        let range = (self.journal, part, 0)..=(self.journal, part, u64::MAX);
        let runs = self.runs.range(range)?;
        let runs = runs.map(|run| run.map(|(key, value)| Run::of(key.value().2, value.value())));
        let taken = runs.collect::<Result<Vec<_>, _>>()?;
        for run in &taken {
            self.runs.remove((self.journal, part, run.last))?;
        }
        Ok(taken)
    }

    /// Returns whether the part's record with the same number has the same timestamp. A deleted
    /// record has the timestamp 0, which matches any timestamp.
    fn has(&self, open: &Open<'_>, index: u32, record: RecordId) -> Result<bool, Failure> {
        let here = match self.by_index.get(&index) {
            Some(part) if part.last.number == record.number => part.last.time,
            _ => self.time_of(open, index, record.number)?,
        };
        Ok(record.time == 0 || here == 0 || record.time == here)
    }

    /// Returns the timestamp of a record in a part, or 0 if the record was deleted.
    fn time_of(&self, open: &Open<'_>, index: u32, number: u64) -> Result<u64, Failure> {
        time_of(&self.runs, &open.records, (self.journal, index), number)
    }

    /// Returns whether an incoming record for `part` already exists in a different part. Such a
    /// duplicate occurs when another sync has already detected a fork.
    fn has_elsewhere(
        &self,
        open: &Open<'_>,
        part: u32,
        RecordId { number, time }: RecordId,
    ) -> Result<bool, Failure> {
        if !self.begins.contains(&number) {
            return Ok(false);
        }
        let others = || self.by_index.iter().filter(|(index, _)| **index != part);
        let begins = others().any(|(_, other)| {
            other.last.number > 0
                && begin_of(other.id) == number
                && other.id == part_of(number, time)
        });
        let is_begin = self.by_index.get(&part).is_some_and(|it| begin_of(it.id) == number);
        if begins || !is_begin {
            return Ok(begins);
        }
        for (index, _) in others().filter(|(_, other)| other.last.number >= number) {
            if self.time_of(open, *index, number)? == time {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn save(&mut self) -> Result<(), Failure> {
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
    pub(super) fn merge(
        &mut self,
        open: &mut Open<'_>,
        journal: &Arc<str>,
        formats: &[String],
        passed: &[Passed],
    ) -> Result<Outcome, Failure> {
        let numbers = formats.iter().map(|name| open.format_number(name));
        let numbers = numbers.collect::<Result<Vec<_>, _>>()?;
        let tail = self.tail_or_new(open, journal)?;
        let mut parts = Parts::open(open.transaction, &tail, self.store)?;
        let mut merge = Merge { journal, formats: &numbers, tail, new: 0, differs: false };
        for passed in passed {
            self.merge_part(open, &mut parts, &mut merge, passed)?;
            if merge.differs {
                // The remaining records may causally depend on the omitted records.
                break;
            }
        }
        let Merge { tail, new, differs, .. } = merge;
        if let Some(own) = parts.by_index.get(&OWN).copied() {
            parts.set(OWN, Part { covered: tail.last, ..own });
        }
        if tail.last > 0 {
            parts.save()?;
        }
        Ok(Outcome::Merged { new, differs })
    }

    /// Appends the records of a single writer, stopping at the first record that does not continue
    /// the local history.
    fn merge_part(
        &mut self,
        open: &mut Open<'_>,
        parts: &mut Parts<'_>,
        merge: &mut Merge<'_>,
        passed: &Passed,
    ) -> Result<(), Failure> {
        let (index, mut part) = parts.find(passed.part);
        let (mut id, mut run) = (passed.before, None);
        merge.differs = part.last.number < id.number || !parts.has(open, index, id)?;
        for record in &passed.records {
            id = id.next(record);
            let format = merge.formats.get(usize::from(record.format));
            let Some(format) = format.filter(|_| !merge.differs && id.number < MOST_NUMBER) else {
                break;
            };
            if id.number <= part.last.number {
                merge.differs = !parts.has(open, index, id)?;
                continue;
            }
            if parts.has_elsewhere(open, index, id)? {
                merge.differs = true;
                break;
            }
            let format = (*format, Some(id.time));
            merge.tail = self.push(open, merge.journal, merge.tail, format, &record.message.0)?;
            (part.last, merge.new) = (id, merge.new + 1);
            run = Some(parts.go_on(index, run, id, merge.tail.last)?);
        }
        run.map_or(Ok(()), |run| parts.add(index, run))?;
        if part.last.number > 0 {
            parts.set(index, part);
        }
        Ok(())
    }

    /// Resolves a fork by moving the records of `part` after the number `after` to the new part
    /// `new`.
    ///
    /// The moved records are the later of two branches written by copies of the same file. If this
    /// store wrote the records, the store appends to the new part from now on.
    pub(super) fn split(
        &mut self,
        open: &mut Open<'_>,
        journal: &Arc<str>,
        part: u128,
        after: u64,
        new: u128,
    ) -> Result<(), Failure> {
        let Some(tail) = self.tail(open, journal)? else { return Ok(()) };
        let mut parts = Parts::open(open.transaction, &tail, self.store)?;
        let ((index, old), (new_index, known)) = (parts.find(part), parts.find(new));
        if old.last.number <= after || index == new_index {
            return Ok(());
        }
        // Since the fork was detected, the part may have been split and received different records.
        if new != part_of(after + 1, parts.time_of(open, index, after + 1)?) {
            return Ok(());
        }
        let last = RecordId { number: after, time: parts.time_of(open, index, after)? };
        let runs = parts.take(index)?;
        let kept = runs.iter().filter_map(|run| run.up_to(last));
        let moved = runs.iter().filter_map(|run| run.behind(after));
        if index == OWN {
            parts.put(new_index, (part, last), kept)?;
            parts.put(OWN, (new, old.last), moved)?;
        } else {
            parts.put(index, (part, last), kept)?;
            // The new part may already have arrived from a store that knew of the fork. Keep only a
            // single copy of the records in this case.
            if known.last.number == 0 {
                parts.put(new_index, (new, old.last), moved)?;
            }
        }
        parts.save()
    }

    /// Removes the runs that end before `first_kept`, after retention has deleted their records.
    pub(super) fn forget_runs(
        open: &Open<'_>,
        tail: &Tail,
        first_kept: u64,
    ) -> Result<(), Failure> {
        let mut runs = open.transaction.open_table(RUNS)?;
        let parts: Vec<u32> = {
            let parts = open.transaction.open_table(PARTS)?;
            let parts = parts.range((tail.journal, 0)..=(tail.journal, u32::MAX))?;
            parts.map(|part| Ok(part?.0.value().1)).collect::<Result<_, Failure>>()?
        };
        for part in parts {
            loop {
                let range = (tail.journal, part, 0)..=(tail.journal, part, u64::MAX);
                let first = runs.range(range)?.next().transpose()?;
                let first = first.map(|(key, value)| Run::of(key.value().2, value.value()));
                let gone = first.filter(|run| run.end() < first_kept);
                let Some(run) = gone else { break };
                runs.remove((tail.journal, part, run.last))?;
            }
        }
        Ok(())
    }
}
