//! Online compaction: incrementally copies a mostly empty store into a smaller file.
//!
//! Batches of records are copied to a sibling file between commits. The other tables are copied
//! with the last batch, and the sibling file then replaces the current file.
//!
//! ```text
//! record batches ─▶ sibling file ─ other tables ─▶ replaces the current file
//! ```

use std::io::{self, ErrorKind};

use redb::{Database, ReadTransaction, ReadableTable, ReadableTableMetadata};

use super::copy::{next_batch, write_batch};
use super::entities::ENTITIES;
use super::parked::{PARKED, open_optional};
use super::pending::PENDING;
use super::schema::{DbError, JOURNALS, RECORDS, RecordHeader, RedbBackend};
use super::writer::{RESERVE_BYTES, Writer};
use crate::deterministic::HashMap;
use crate::store::StoreError;

/// The schedule and progress of compaction.
#[derive(Default)]
pub(super) struct CompactionState {
    running: Option<Compaction>,
    /// The value of `Writer::deleted_records` at which to check again whether the file is mostly
    /// free space.
    next_check: u64,
}

/// A compaction in progress.
struct Compaction {
    target: RedbBackend,
    /// The last record number copied so far, by journal.
    last_copied: HashMap<u32, u64>,
}

/// The amount of data that a store retains.
struct RetainedSize {
    records: u64,
    /// The total size of the data, without the overhead of its tables.
    bytes: u64,
}

/// The location of a record within its journal.
#[derive(Clone, Copy)]
struct RecordExtent {
    number: u64,
    /// The cumulative end offset, as in `RecordHeader::end`.
    end: u64,
    /// The size of the message in bytes.
    size: u64,
}

impl Writer {
    /// Performs the next step of a compaction, starting a compaction if the file is mostly free
    /// space. Returns whether more steps remain.
    pub(super) fn compaction_step(&mut self, backend: &RedbBackend) -> bool {
        let result = match self.compaction.running.take() {
            Some(compaction) => {
                // The step may switch to the new file, whose last commit then needs sealing.
                let result = compaction.copy_batch(backend);
                self.schedule_seal(backend);
                result
            }
            None if self.deleted_records < self.compaction.next_check => return false,
            None => self.start_compaction(backend),
        };
        self.compaction.running = result.unwrap_or_else(|error| {
            tracing::debug!(store = %backend, %error, "store compaction failed");
            backend.remove_sibling();
            if !matches!(error, StoreError::Full { .. }) {
                // Never try again: the cause may be permanent, such as a bind-mounted file.
                self.compaction.next_check = u64::MAX;
            }
            None
        });
        self.compaction.running.is_some()
    }

    /// Cancels a running compaction, and deletes the sibling file.
    pub(super) fn cancel_compaction(&mut self, backend: &RedbBackend) {
        if self.compaction.running.take().is_some() {
            backend.remove_sibling();
        }
    }

    fn start_compaction(
        &mut self,
        backend: &RedbBackend,
    ) -> Result<Option<Compaction>, StoreError> {
        let RetainedSize { records, bytes } =
            backend.with_database(|database| retained_size(&database.begin_read()?))?;
        self.compaction.next_check = self.deleted_records + (records / 2).max(MIN_DELETED_RECORDS);
        // On a full disk, compact even a small file.
        let is_full = backend.reserve_space(RESERVE_BYTES.start, 0)? < RESERVE_BYTES.start;
        let min_bytes = if is_full { 0 } else { backend.disk.small_file_bytes() };
        let length = backend.length()?;
        let record_bytes = bytes + records * RECORD_OVERHEAD_BYTES;
        if length < min_bytes.max(COMPACTION_RATIO * record_bytes) {
            return Ok(None);
        }
        // Measuring these tables reads all of them, so they are considered last.
        let entities = backend.with_database(|database| entity_size(&database.begin_read()?))?;
        self.compaction.next_check += entities.records / 2;
        if length < COMPACTION_RATIO * (record_bytes + entities.bytes) {
            return Ok(None);
        }
        backend.begin_verified_read()?;
        // The new file may need the reserved space.
        backend.release_reserve()?;
        Ok(Some(Compaction { target: backend.create_sibling()?, last_copied: HashMap::default() }))
    }
}

impl Compaction {
    /// Copies the next batch of records. After the last batch, copies the other tables, switches
    /// the store to the new file and returns `None`.
    fn copy_batch(mut self, source: &RedbBackend) -> Result<Option<Self>, StoreError> {
        let copy = |old: &Database| {
            let old = old.begin_read()?;
            let (records, is_last_batch) = next_batch(&old, &self.last_copied)?;
            write_batch(&self.target, &records, is_last_batch.then_some(&old)).map_err(
                |error| match error {
                    StoreError::Full { .. } => io::Error::from(ErrorKind::StorageFull),
                    error => io::Error::other(error),
                },
            )?;
            Ok((records.into_iter().map(|(key, _)| key).collect::<Vec<_>>(), is_last_batch))
        };
        let (copied, is_last_batch) = source.with_database(copy)?;
        self.last_copied.extend(copied);
        if !is_last_batch {
            return Ok(Some(self));
        }
        source.switch_to(self.target)?;
        Ok(None)
    }
}

fn retained_size(read: &ReadTransaction) -> Result<RetainedSize, DbError> {
    let parked = open_optional(read, PARKED)?.map(|table| table.stats()).transpose()?;
    let table = read.open_table(RECORDS)?;
    let bytes = parked.map_or(0, |stats| stats.stored_bytes());
    let mut totals = RetainedSize { records: 0, bytes };
    for journal in read.open_table(JOURNALS)?.iter()? {
        let journal = journal?.1.value().0;
        let mut records = table.range((journal, 0)..=(journal, u64::MAX))?;
        let first = records.next().transpose()?;
        let last = records.next_back().transpose()?;
        let first = first.and_then(|(key, value)| record_extent(key.value().1, value.value()));
        let Some(first) = first else { continue };
        let last = last.and_then(|(key, value)| record_extent(key.value().1, value.value()));
        let last = last.unwrap_or(first);
        totals = RetainedSize {
            records: totals.records + last.number + 1 - first.number,
            bytes: totals.bytes + last.end - first.end + first.size,
        };
    }
    Ok(totals)
}

/// Returns the number and the size of the entity states and stored messages.
fn entity_size(read: &ReadTransaction) -> Result<RetainedSize, DbError> {
    let mut totals = RetainedSize { records: 0, bytes: 0 };
    let states = open_optional(read, ENTITIES)?;
    let pending = open_optional(read, PENDING)?;
    let states = states.iter().map(|table| table as &dyn ReadableTableMetadata);
    for table in states.chain(pending.iter().map(|table| table as _)) {
        totals.records += table.len()?;
        totals.bytes += table.stats()?.stored_bytes() + table.len()? * RECORD_OVERHEAD_BYTES;
    }
    Ok(totals)
}

/// Returns the extent of a stored record, or `None` if `value` is too short.
fn record_extent(number: u64, value: &[u8]) -> Option<RecordExtent> {
    let (header, message) = RecordHeader::decode(value)?;
    Some(RecordExtent { number, end: header.end, size: message.len() as u64 })
}

/// The minimum number of records deleted between two checks for compaction.
const MIN_DELETED_RECORDS: u64 = 16;
/// The ratio of file size to data size at which compaction starts. Even a new file can be three
/// times as large as its data.
const COMPACTION_RATIO: u64 = 8;
/// The approximate storage overhead per record, in bytes.
const RECORD_OVERHEAD_BYTES: u64 = 64;
