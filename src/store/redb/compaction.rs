//! Online compaction: incrementally copies a mostly empty store into a smaller file.
//!
//! Batches of records are copied to a sibling file between commits. The other tables are copied
//! with the last batch, and the sibling file then replaces the current file.
//!
//! ```text
//! records, some between two commits ─▶ file beside ─ all the rest at last ─▶ takes the place of the present one
//! ```

use std::collections::HashMap;
use std::io::{self, ErrorKind};

use redb::{AccessGuard, Database, ReadTransaction, ReadableTable, ReadableTableMetadata};

use super::copy::{add, lacking};
use super::parked::{ASIDE, optional};
use super::schema::{Failure, Head, JOURNALS, RECORDS, Tables};
use super::writer::{SPARE, Writer};
use crate::store::StoreError;

/// The schedule and progress of compaction.
#[derive(Default)]
pub(super) struct Shrinking {
    moving: Option<Moving>,
    /// The value of `Writer::removed` at which to check again whether the file is mostly free
    /// space.
    look_at: u64,
}

/// A compaction in progress.
struct Moving {
    to: Tables,
    /// The last record number copied so far, by journal.
    reached: HashMap<u32, u64>,
}

impl Writer {
    /// Performs the next step of a compaction, starting a compaction if the file is mostly free
    /// space. Returns whether more steps remain.
    pub(super) fn shrink(&mut self, tables: &Tables) -> bool {
        let moved = match self.shrinking.moving.take() {
            Some(moving) => {
                // The step may switch to the new file, whose last commit then needs sealing.
                let moved = moving.go_on(tables);
                self.seal_soon(tables);
                moved
            }
            None if self.removed < self.shrinking.look_at => return false,
            None => self.begin_to_shrink(tables),
        };
        self.shrinking.moving = moved.unwrap_or_else(|error| {
            tracing::debug!(store = %tables, %error, "its file does not become smaller");
            tables.clear();
            if !matches!(error, StoreError::Full { .. }) {
                // Never try again: the cause may be permanent, such as a bind-mounted file.
                self.shrinking.look_at = u64::MAX;
            }
            None
        });
        self.shrinking.moving.is_some()
    }

    /// Cancels a running compaction, and deletes the sibling file.
    pub(super) fn stop_to_shrink(&mut self, tables: &Tables) {
        if self.shrinking.moving.take().is_some() {
            tables.clear();
        }
    }

    fn begin_to_shrink(&mut self, tables: &Tables) -> Result<Option<Moving>, StoreError> {
        let (records, bytes) = tables.with(|database| kept(&database.begin_read()?))?;
        self.shrinking.look_at = self.removed + (records / 2).max(LEAST);
        // On a full disk, compact even a small file.
        let is_full = tables.set_aside(SPARE.start, 0)? < SPARE.start;
        let small = if is_full { 0 } else { tables.disk.small() };
        if tables.length()? < small.max(MOSTLY * (bytes + records * RECORD)) {
            return Ok(None);
        }
        tables.read_checked()?;
        // The new file may need the reserved space.
        tables.release()?;
        Ok(Some(Moving { to: tables.beside()?, reached: HashMap::new() }))
    }
}

impl Moving {
    /// Copies the next batch of records. After the last batch, copies the other tables, switches
    /// the store to the new file and returns `None`.
    fn go_on(mut self, from: &Tables) -> Result<Option<Self>, StoreError> {
        let copy = |old: &Database| {
            let old = old.begin_read()?;
            let (records, are_last) = lacking(&old, &self.reached)?;
            add(&self.to, &records, are_last.then_some(&old)).map_err(|error| match error {
                StoreError::Full { .. } => io::Error::from(ErrorKind::StorageFull),
                error => io::Error::other(error),
            })?;
            Ok((records.into_iter().map(|(key, _)| key).collect::<Vec<_>>(), are_last))
        };
        let (copied, are_last) = from.with(copy)?;
        self.reached.extend(copied);
        if !are_last {
            return Ok(Some(self));
        }
        from.go_on_in(self.to)?;
        Ok(None)
    }
}

/// Returns the number of retained records, and the total size in bytes of their messages and of the
/// parked records.
fn kept(read: &ReadTransaction) -> Result<(u64, u64), Failure> {
    let aside = optional(read, ASIDE)?.map(|aside| aside.stats()).transpose()?;
    let (table, mut kept) =
        (read.open_table(RECORDS)?, (0, aside.map_or(0, |it| it.stored_bytes())));
    for journal in read.open_table(JOURNALS)?.iter()? {
        let journal = journal?.1.value().0;
        let mut records = table.range((journal, 0)..=(journal, u64::MAX))?;
        let (first, last) = (records.next().transpose()?, records.next_back().transpose()?);
        let Some((number, end, size)) = first.as_ref().and_then(place) else { continue };
        let (last, last_end, _) = last.as_ref().and_then(place).unwrap_or((number, end, size));
        kept = (kept.0 + last + 1 - number, kept.1 + last_end - end + size);
    }
    Ok(kept)
}

/// Returns a record's number, cumulative end offset (`Head::end`) and message size in bytes.
fn place(
    (key, value): &(AccessGuard<'_, (u32, u64)>, AccessGuard<'_, &'static [u8]>),
) -> Option<(u64, u64, u64)> {
    let (head, message) = Head::of(value.value())?;
    Some((key.value().1, head.end, message.len() as u64))
}

/// The minimum number of records deleted between two checks for compaction.
const LEAST: u64 = 16;
/// The ratio of file size to data size at which compaction starts. Even a new file can be three
/// times as large as its data.
const MOSTLY: u64 = 8;
/// The approximate storage overhead per record, in bytes.
const RECORD: u64 = 64;
