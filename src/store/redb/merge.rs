//! Taking records that other stores have written.
//!
//! Two stores, A and B, each with a part of its own. Numbers count within a part; the journal has
//! its own order:
//!
//! ```text
//! store A: A1 A2 A3 B1        store B: B1 B2 A1
//! A has {A: 3, B: 1}          B has {B: 2, A: 1}
//! A takes B2                  B takes A2 A3
//! ```
//!
//! If a file is copied, and both copies go on, they write different records under the same numbers.
//! Here that is A4, at two times:
//!
//! ```text
//! original: A1 A2 A3 A4 A5          A4 was written at 10:05
//! copy:     A1 A2 A3 A4             A4 was written at 10:07
//! ```
//! The next sync sees that by the times, and gives the later end to a part of its own, F: a fork.
//! Its id follows from its first record, so that all stores come to the same one. Then each takes
//! what it lacks:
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

/// The parts of one journal, while they change.
struct Parts<'a> {
    journal: u32,
    by_index: BTreeMap<u32, Part>,
    indices: HashMap<u128, u32>,
    /// The numbers with which parts begin that were split from others.
    begins: HashSet<u64>,
    changed: BTreeSet<u32>,
    parts: Table<'a, (u32, u32), (u128, u64, u64, u64)>,
    runs: Table<'a, (u32, u32, u64), (u64, u64, u64)>,
}

/// How far the records of other stores are appended to a journal.
struct Merge<'a> {
    journal: &'a Arc<str>,
    /// The numbers here of the formats that the records have.
    formats: &'a [u16],
    tail: Tail,
    new: u64,
    /// Whether there is one that does not follow on what is here.
    differs: bool,
}

impl<'a> Parts<'a> {
    /// Reads them, and notes whose the last records are: what comes next may be another one's.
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
            // With the run, whatever becomes of the rest.
            parts.save()?;
        }
        Ok(parts)
    }

    /// Returns a run with one more record, which is at `at` in the journal; a new one if that does
    /// not follow.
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

    /// Notes a run; as one with that before, if there is nothing between the two.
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

    /// Returns a part and its index, which a new one gets.
    fn find(&mut self, id: u128) -> (u32, Part) {
        let known = self.indices.get(&id).and_then(|index| self.by_index.get_key_value(index));
        if let Some((index, part)) = known {
            return (*index, *part);
        }
        let index = self.by_index.keys().next_back().map_or(OWN, |last| *last) + 1;
        let part = Part { id, last: RecordId::NONE, covered: 0 };
        self.set(index, part);
        // To be saved once it has records.
        self.changed.remove(&index);
        (index, part)
    }

    fn set(&mut self, index: u32, part: Part) {
        self.by_index.insert(index, part);
        self.indices.insert(part.id, index);
        self.begins.insert(begin_of(part.id));
        self.changed.insert(index);
    }

    /// Puts a part at an index, in place of what was there.
    fn put(
        &mut self,
        index: u32,
        (id, last): (u128, RecordId),
        runs: impl IntoIterator<Item = Run>,
    ) -> Result<(), Failure> {
        self.take(index)?;
        runs.into_iter().try_for_each(|run| self.insert(index, run))?;
        // That is about the own records, whose index is always the same.
        let covered = self.by_index.get(&index).map_or(0, |before| before.covered);
        self.set(index, Part { id, last, covered });
        Ok(())
    }

    /// Removes the runs of a part, and returns them.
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

    /// Returns whether a part has this very record, as far as that can be told: the time is 0 of
    /// one that is gone.
    fn has(&self, open: &Open<'_>, index: u32, record: RecordId) -> Result<bool, Failure> {
        let here = match self.by_index.get(&index) {
            Some(part) if part.last.number == record.number => part.last.time,
            _ => self.time_of(open, index, record.number)?,
        };
        Ok(record.time == 0 || here == 0 || record.time == here)
    }

    /// Returns the time of a record of a part; 0 if it is gone.
    fn time_of(&self, open: &Open<'_>, index: u32, number: u64) -> Result<u64, Failure> {
        time_of(&self.runs, &open.records, (self.journal, index), number)
    }

    /// Returns whether a record that is to be added to a part is here already, in another one: so
    /// it is while another sync has found that two stores have gone on with copies of one file.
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
    /// Appends what the journal lacks of other writers, up to the first record that does not follow
    /// on what it has.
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
                // Who has written the rest may have seen what was left out.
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

    /// Appends records of one writer, up to the first one that does not follow on what is here.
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

    /// Gives the records of a part behind one to a part of their own, whose id is `new`: two stores
    /// have gone on with copies of one file, and these are the later ones. If they are this store's
    /// own, it goes on with the new part.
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
        // It may have been split, and have got other records, since that was found out.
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
            // The store may have got them from another one already, which knew of the split: then
            // once will do.
            if known.last.number == 0 {
                parts.put(new_index, (new, old.last), moved)?;
            }
        }
        parts.save()
    }

    /// Forgets whose the records before one were, once those are gone.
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
