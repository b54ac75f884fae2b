//! Sync deltas: reads the records of a journal that another store lacks.
//!
//! Runs of different writers alternate in a journal, and the missing records are read run by run in
//! journal order. In this example, A and B have two runs each, and the other store has the version
//! vector `{A: 1, B: 2}`:
//!
//! ```text
//! this journal:  A1 A2 ╎ B1 B2 ╎ A3 ╎ B3 B4
//! it lacks:         A2 ╎       ╎ A3 ╎ B3 B4    read run by run, as they stand here
//! ```

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};

use redb::Range;

use super::schema::{Failure, Head, check_next, corrupted};
use super::version_vector::{Run, View};
use crate::codec::Bytes;
use crate::store::delta::{PassedRecord, RecordId};
use crate::store::{Passed, Progress};

/// The range of records to send: for each part, the records after `behind`, up to and including
/// `until`.
#[derive(Clone, Copy)]
pub(super) struct Wanted<'a> {
    pub(super) behind: &'a HashMap<u128, u64>,
    pub(super) until: &'a HashMap<u128, u64>,
}

/// An iterator over the wanted records in journal order. Stops at the first record beyond
/// `Wanted::until`.
struct Records<'a> {
    view: &'a View,
    wanted: Wanted<'a>,
    /// A cursor for each part, ordered so that the earliest position in the journal is read first.
    next: BinaryHeap<Reverse<PartCursor>>,
    /// The run currently being read.
    reading: Option<(PartCursor, RecordRange)>,
}

/// A range of the `records` table, keyed by journal and record number.
type RecordRange = Range<'static, (u32, u64), &'static [u8]>;

/// The read position in a part.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PartCursor {
    /// The journal number of the next record. Must be the first field, because the derived ordering
    /// sorts cursors by position.
    at: u64,
    index: u32,
    part: u128,
    run: Run,
    /// The last record that the other store already has or is about to receive.
    reached: RecordId,
}

impl View {
    pub(super) fn lacking(&self, wanted: Wanted<'_>, most: usize) -> Result<Vec<Passed>, Failure> {
        // If a part was split after the range was determined, the missing records are unknown, as
        // are the records of other writers that depend on them.
        if self.progress().any(|(_, it)| wanted.has(it.part, it.last + 1)) {
            return Ok(Vec::new());
        }
        let (mut passed, mut bytes) = (Vec::<Passed>::new(), 0);
        for record in self.records_behind(wanted)? {
            let (part, before, record) = record?;
            bytes += record.message.0.len() + RECORD;
            if !passed.is_empty() && bytes > most {
                break;
            }
            match passed.last_mut().filter(|last| last.part == part) {
                Some(last) => last.records.push(record),
                None => passed.push(Passed { part, before, records: vec![record] }),
            }
        }
        Ok(passed)
    }

    fn records_behind<'a>(&'a self, wanted: Wanted<'a>) -> Result<Records<'a>, Failure> {
        let mut next = BinaryHeap::new();
        for (index, Progress { part, last, .. }) in self.progress() {
            let after = wanted.behind.get(&part).copied().unwrap_or(0);
            if after >= last || !wanted.has(part, after + 1) {
                continue;
            }
            let reached = RecordId { number: after, time: self.time_of(index, after)? };
            if let Some(run) = self.run(index, after + 1)?.and_then(|run| run.behind(after)) {
                next.push(Reverse(PartCursor { at: run.at, index, part, run, reached }));
            }
        }
        Ok(Records { view: self, wanted, next, reading: None })
    }
}

impl Wanted<'_> {
    fn has(&self, part: u128, number: u64) -> bool {
        self.until.get(&part).is_some_and(|until| number <= *until)
    }
}

impl Records<'_> {
    /// Returns the next record, together with its part and the ID of the preceding record in the
    /// part.
    fn read(&mut self) -> Result<Option<(u128, RecordId, PassedRecord)>, Failure> {
        loop {
            if let Some((part, records)) = &mut self.reading {
                let last = (self.view.journal, part.at.saturating_sub(1));
                if let Some(record) = records.next() {
                    let (key, value) = record?;
                    let (at, before) = (key.value().1, part.reached);
                    check_next(&self.view.records, last, at)?;
                    part.at = at + 1;
                    if !self.wanted.has(part.part, part.run.number(at)) {
                        return Ok(None);
                    }
                    return Ok(Some((part.part, before, part.pass(at, value.value())?)));
                }
                check_next(&self.view.records, last, part.run.end() + 1)?;
                if let Some(run) = self.view.run(part.index, part.run.last + 1)? {
                    self.next.push(Reverse(PartCursor { at: run.at, run, ..*part }));
                }
            }
            let Some(Reverse(part)) = self.next.pop() else { return Ok(None) };
            let journal = self.view.journal;
            let run = (journal, part.at)..=(journal, part.run.end());
            self.reading = Some((part, self.view.records.range(run)?));
        }
    }
}

impl Iterator for Records<'_> {
    type Item = Result<(u128, RecordId, PassedRecord), Failure>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}

impl PartCursor {
    /// Advances the cursor to the record with journal number `at`, and returns the record in its
    /// sync representation.
    fn pass(&mut self, at: u64, value: &[u8]) -> Result<PassedRecord, Failure> {
        let Some((head, message)) = Head::of(value) else {
            return Err(corrupted(format!("record {at} is too short")));
        };
        let (number, before) = (self.run.number(at), self.reached);
        let Some(skipped) = number.checked_sub(before.number + 1) else {
            return Err(corrupted(format!("record {at} is in two parts")));
        };
        self.reached = RecordId { number, time: head.written };
        let later = head.written.wrapping_sub(before.time);
        Ok(PassedRecord { skipped, later, format: head.format, message: Bytes(message.to_vec()) })
    }
}

/// The approximate overhead per transferred record, in bytes.
const RECORD: usize = 8;
