//! Online compaction: incrementally copies a mostly empty store into a smaller file.
//!
//! Batches of records are copied to a sibling file between commits. The other tables are copied
//! with the last batch, and the sibling file then replaces the current file.
//!
//! ```text
//! record batches ─▶ sibling file ─ other tables ─▶ replaces the current file
//! ```

use std::io::{self, ErrorKind};

use redb::Database;

use super::data_size::DataSize;
use crate::deterministic::HashMap;
use crate::store::StoreError;
use crate::store::redb::schema::RedbBackend;
use crate::store::redb::transfer::copy::{next_batch, write_batch};
use crate::store::redb::writer::{RESERVE_BYTES, Writer};

/// The schedule and progress of compaction.
#[derive(Default)]
pub(crate) struct CompactionState {
    running: Option<Compaction>,
    /// The value of `Writer::deleted_records` at which to check again whether the file is mostly
    /// free space.
    next_check: u64,
    /// The number of commits since the last check that may have removed other data.
    unchecked_commits: u64,
    size: DataSize,
    /// The last measurement, which is repeated only when records were deleted, the file has more
    /// than doubled, or the data has shrunk by a quarter. Ordinary updates soon grow a compacted
    /// file back to its former length, and another compaction would gain nothing.
    last_attempt: Option<Attempt>,
    /// Whether a compaction has failed for a reason that may be permanent, such as a bind-mounted
    /// file.
    is_disabled: bool,
}

#[derive(Clone, Copy)]
struct Attempt {
    /// The length of the file before any compaction, in bytes.
    length: u64,
    /// The largest size of the data since the measurement, in bytes.
    bytes: u64,
}

/// A compaction in progress.
struct Compaction {
    target: RedbBackend,
    /// The last record number copied so far, by journal.
    last_copied: HashMap<u32, u64>,
}

impl Writer {
    /// Performs the next step of a compaction, starting a compaction if the file is mostly free
    /// space. Returns whether more steps remain.
    pub(crate) fn compaction_step(&mut self, backend: &RedbBackend) -> bool {
        let result = match self.compaction.running.take() {
            Some(compaction) => {
                // The step may switch to the new file, whose last commit then needs sealing.
                let result = compaction.copy_batch(backend);
                self.schedule_seal(backend);
                result
            }
            None if self.compaction.is_disabled => return false,
            None => match self.needs_compaction(backend) {
                Ok(true) => Compaction::start(backend).map(Some),
                // If the file cannot be read, the next write reports the failure.
                Ok(false) | Err(_) => return false,
            },
        };
        self.compaction.running = result.unwrap_or_else(|error| {
            tracing::debug!(store = %backend, %error, "store compaction failed");
            backend.remove_sibling();
            self.compaction.is_disabled = !matches!(error, StoreError::Full { .. });
            None
        });
        self.compaction.running.is_some()
    }

    /// Cancels a running compaction, and deletes the sibling file.
    pub(crate) fn cancel_compaction(&mut self, backend: &RedbBackend) {
        if self.compaction.running.take().is_some() {
            backend.remove_sibling();
        }
    }

    /// Returns whether the file is mostly free space, if a check is due.
    fn needs_compaction(&mut self, backend: &RedbBackend) -> Result<bool, StoreError> {
        let state = &mut self.compaction;
        let has_deleted_records = self.deleted_records >= state.next_check;
        let is_idle = backend.disk.seal_delay().is_some() && self.seal_at.is_none();
        let min_commits = if is_idle { 1 } else { MIN_COMMITS };
        if !has_deleted_records && state.unchecked_commits < min_commits {
            return Ok(false);
        }
        state.unchecked_commits = 0;
        let mut min_bytes = backend.disk.small_file_bytes();
        if has_deleted_records {
            // A failed check is not repeated at once.
            state.next_check = self.deleted_records + MIN_DELETED_RECORDS;
            let records = state.size.measure_records(backend)?;
            state.next_check = self.deleted_records + (records / 2).max(MIN_DELETED_RECORDS);
            state.last_attempt = None;
            // On a full disk, compact even a small file.
            if backend.reserve_space(RESERVE_BYTES.start, 0)? < RESERVE_BYTES.start {
                min_bytes = 0;
            }
        }
        let length = backend.length()?;
        Ok(length >= min_bytes && state.is_mostly_free(backend, length)?)
    }
}

impl CompactionState {
    /// Records a commit that may have removed data other than records, and that has changed the
    /// total size of the states and rows by `state_growth` bytes.
    pub(crate) fn record_commit(&mut self, state_growth: i64) {
        self.unchecked_commits += 1;
        self.size.record_growth(state_growth);
    }

    /// Measures the data only if the estimate suggests a compaction, because measuring reads all
    /// tables while the writes wait.
    fn is_mostly_free(&mut self, backend: &RedbBackend, length: u64) -> Result<bool, StoreError> {
        let fits = |bytes: u64| bytes.saturating_mul(COMPACTION_RATIO) <= length;
        let estimate = self.size.estimate(backend)?;
        if let Some(last) = &mut self.last_attempt {
            last.bytes = last.bytes.max(estimate);
        }
        let has_changed =
            |last: Attempt| length / 2 > last.length || estimate <= last.bytes / 4 * 3;
        if !fits(estimate) || !self.last_attempt.is_none_or(has_changed) {
            return Ok(false);
        }
        // The records are cheap to measure, and may have grown.
        self.size.measure_records(backend)?;
        if !fits(self.size.estimate(backend)?) {
            return Ok(false);
        }
        let bytes = self.size.measure_tables(backend)?;
        self.last_attempt = Some(Attempt { length, bytes });
        Ok(fits(bytes))
    }
}

impl Compaction {
    fn start(backend: &RedbBackend) -> Result<Self, StoreError> {
        backend.begin_verified_read()?;
        // The new file may need the reserved space.
        backend.release_reserve()?;
        Ok(Self { target: backend.create_sibling()?, last_copied: HashMap::default() })
    }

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

/// The minimum number of records deleted between two checks for compaction.
const MIN_DELETED_RECORDS: u64 = 16;
/// The number of commits between two checks of a busy store. A check opens every table.
const MIN_COMMITS: u64 = 16;
/// The ratio of file size to data size at which compaction starts. Even a new file can be three
/// times as large as its data.
const COMPACTION_RATIO: u64 = 8;
