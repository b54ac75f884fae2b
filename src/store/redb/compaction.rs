//! Moving a store of which most is free into a smaller file, a part at a time, while it is in use.
//!
//! ```text
//! records, some between two commits ─▶ file beside ─ all the rest at last ─▶ takes the place of the present one
//! ```

use std::collections::HashMap;
use std::io::{self, ErrorKind};

use redb::{AccessGuard, Database, ReadTransaction, ReadableTable, ReadableTableMetadata};

use super::aside::{ASIDE, optional};
use super::copying::{add, lacking};
use super::schema::{Failure, Head, JOURNALS, RECORDS, Tables};
use super::writer::{SPARE, Writer};
use crate::store::StoreError;

/// When a store is moved into a smaller file, and how far that is.
#[derive(Default)]
pub(super) struct Shrinking {
    moving: Option<Moving>,
    /// How many records have to be removed before it is looked again whether most is free.
    look_at: u64,
}

/// A store on its way into another file.
struct Moving {
    to: Tables,
    /// The last record of each journal that it has.
    reached: HashMap<u32, u64>,
}

impl Writer {
    /// Brings the store a part further into a smaller file, if most of the present one is free.
    /// Returns whether there is more to do.
    pub(super) fn shrink(&mut self, tables: &Tables) -> bool {
        let moved = match self.shrinking.moving.take() {
            Some(moving) => {
                // It may be in the other file then.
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
                // As for a file that is mounted alone.
                self.shrinking.look_at = u64::MAX;
            }
            None
        });
        self.shrinking.moving.is_some()
    }

    /// Leaves the store where it is.
    pub(super) fn stop_to_shrink(&mut self, tables: &Tables) {
        if self.shrinking.moving.take().is_some() {
            tables.clear();
        }
    }

    fn begin_to_shrink(&mut self, tables: &Tables) -> Result<Option<Moving>, StoreError> {
        let (records, bytes) = tables.with(|database| kept(&database.begin_read()?))?;
        self.shrinking.look_at = self.removed + (records / 2).max(LEAST);
        // On a full disk, each file gives back what it can.
        let is_full = tables.set_aside(SPARE.start, 0)? < SPARE.start;
        let small = if is_full { 0 } else { tables.disk.small() };
        if tables.length()? < small.max(MOSTLY * (bytes + records * RECORD)) {
            return Ok(None);
        }
        tables.read_checked()?;
        // The new file may need it.
        tables.release()?;
        Ok(Some(Moving { to: tables.beside()?, reached: HashMap::new() }))
    }
}

impl Moving {
    /// Copies the next records, and with the last ones the rest of the store, which then goes on
    /// there.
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

/// Returns how many records there are, and the bytes of their messages and of those that were set
/// aside.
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

/// Returns the number of a record, where it ends, and the bytes of its message.
fn place(
    (key, value): &(AccessGuard<'_, (u32, u64)>, AccessGuard<'_, &'static [u8]>),
) -> Option<(u64, u64, u64)> {
    let (head, message) = Head::of(value.value())?;
    Some((key.value().1, head.end, message.len() as u64))
}

/// Records that have to be removed at least before it is looked again.
const LEAST: u64 = 16;
/// How many times larger than what it has a file is of which most is free. A new one may have three
/// times the bytes.
const MOSTLY: u64 = 8;
/// Bytes that a record takes beside its message, roughly.
const RECORD: u64 = 64;
