//! Sync deltas: reads the records of a journal that another store lacks.
//!
//! Runs of different writers alternate in a journal, and the missing records are read run by run in
//! journal order. In this example, A and B have two runs each, and the other store has the version
//! vector `{A: 1, B: 2}`:
//!
//! ```text
//! this journal:  A1 A2 ╎ B1 B2 ╎ A3 ╎ B3 B4
//! missing:          A2 ╎       ╎ A3 ╎ B3 B4    read run by run, in journal order
//! ```

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use redb::Range;

use super::version_vector::{JournalView, Run};
use crate::codec::Bytes;
use crate::deterministic::HashMap;
use crate::store::delta::{DeltaRecord, RecordId};
use crate::store::redb::schema::{DbError, RecordHeader, check_contiguous, corrupted};
use crate::store::{PartDelta, VersionEntry};

/// The range of records to send: for each part, the records after `after`, up to and including
/// `until`.
#[derive(Clone, Copy)]
pub(crate) struct DeltaRange<'a> {
    pub(crate) after: &'a HashMap<u128, u64>,
    pub(crate) until: &'a HashMap<u128, u64>,
}

/// An iterator over the wanted records in journal order. Stops at the first record beyond
/// `DeltaRange::until`.
struct DeltaRecords<'a> {
    view: &'a JournalView,
    range: DeltaRange<'a>,
    /// A cursor for each part, ordered so that the earliest position in the journal is read first.
    cursors: BinaryHeap<Reverse<PartCursor>>,
    /// The run currently being read.
    current: Option<(PartCursor, RecordRange)>,
}

/// A range of the `records` table, keyed by journal and record number.
type RecordRange = Range<'static, (u32, u64), &'static [u8]>;

/// The read position in a part.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PartCursor {
    /// The journal number of the next record. Must be the first field, because the derived ordering
    /// sorts cursors by position.
    position: u64,
    index: u32,
    part: u128,
    run: Run,
    /// The last record that the other store already has or is about to receive.
    last_sent: RecordId,
}

impl JournalView {
    pub(crate) fn missing_records(
        &self,
        range: DeltaRange<'_>,
        max_bytes: usize,
    ) -> Result<Vec<PartDelta>, DbError> {
        // If a part was split after the range was determined, the missing records are unknown, as
        // are the records of other writers that depend on them.
        if self.progress().any(|(_, progress)| range.includes(progress.part, progress.last + 1)) {
            return Ok(Vec::new());
        }
        let mut deltas = Vec::<PartDelta>::new();
        let mut bytes = 0;
        for record in self.records_in(range)? {
            let (part, before, record) = record?;
            bytes += record.message.0.len() + RECORD_OVERHEAD_BYTES;
            if !deltas.is_empty() && bytes > max_bytes {
                break;
            }
            match deltas.last_mut().filter(|last| last.part == part) {
                Some(last) => last.records.push(record),
                None => deltas.push(PartDelta { part, before, records: vec![record] }),
            }
        }
        Ok(deltas)
    }

    fn records_in<'a>(&'a self, range: DeltaRange<'a>) -> Result<DeltaRecords<'a>, DbError> {
        let mut cursors = BinaryHeap::new();
        for (index, VersionEntry { part, last, .. }) in self.progress() {
            let after = range.after.get(&part).copied().unwrap_or(0);
            if after >= last || !range.includes(part, after + 1) {
                continue;
            }
            let last_sent = RecordId { number: after, time: self.time_of(index, after)? };
            if let Some(run) = self.run(index, after + 1)?.and_then(|run| run.after(after)) {
                cursors.push(Reverse(PartCursor {
                    position: run.position,
                    index,
                    part,
                    run,
                    last_sent,
                }));
            }
        }
        Ok(DeltaRecords { view: self, range, cursors, current: None })
    }
}

impl DeltaRange<'_> {
    fn includes(&self, part: u128, number: u64) -> bool {
        self.until.get(&part).is_some_and(|until| number <= *until)
    }
}

impl DeltaRecords<'_> {
    /// Returns the next record, together with its part and the ID of the preceding record in the
    /// part.
    fn read(&mut self) -> Result<Option<(u128, RecordId, DeltaRecord)>, DbError> {
        loop {
            if let Some((cursor, records)) = &mut self.current {
                let journal = self.view.journal;
                let previous = cursor.position.saturating_sub(1);
                if let Some(record) = records.next() {
                    let (key, value) = record?;
                    let position = key.value().1;
                    let before = cursor.last_sent;
                    check_contiguous(&self.view.records, journal, previous, position)?;
                    cursor.position = position + 1;
                    if !self.range.includes(cursor.part, cursor.run.number(position)) {
                        return Ok(None);
                    }
                    return Ok(Some((
                        cursor.part,
                        before,
                        cursor.advance(position, value.value())?,
                    )));
                }
                check_contiguous(&self.view.records, journal, previous, cursor.run.end() + 1)?;
                if let Some(run) = self.view.run(cursor.index, cursor.run.last + 1)? {
                    self.cursors.push(Reverse(PartCursor {
                        position: run.position,
                        run,
                        ..*cursor
                    }));
                }
            }
            let Some(Reverse(cursor)) = self.cursors.pop() else { return Ok(None) };
            let journal = self.view.journal;
            let run = (journal, cursor.position)..=(journal, cursor.run.end());
            self.current = Some((cursor, self.view.records.range(run)?));
        }
    }
}

impl Iterator for DeltaRecords<'_> {
    type Item = Result<(u128, RecordId, DeltaRecord), DbError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}

impl PartCursor {
    /// Advances the cursor to the record with journal number `position`, and returns the record in
    /// its sync representation.
    fn advance(&mut self, position: u64, value: &[u8]) -> Result<DeltaRecord, DbError> {
        let Some((header, message)) = RecordHeader::decode(value) else {
            return Err(corrupted(format!("record {position} is too short")));
        };
        let number = self.run.number(position);
        let previous = self.last_sent;
        let Some(skipped) = number.checked_sub(previous.number + 1) else {
            return Err(corrupted(format!("record {position} belongs to two parts")));
        };
        self.last_sent = RecordId { number, time: header.origin_time };
        let time_delta = header.origin_time.wrapping_sub(previous.time);
        Ok(DeltaRecord {
            skipped,
            later: time_delta,
            format: header.format,
            message: Bytes(message.to_vec()),
        })
    }
}

/// The approximate overhead per transferred record, in bytes.
const RECORD_OVERHEAD_BYTES: usize = 8;
