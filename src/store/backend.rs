//! Storage backend traits, implemented by the file store and the PostgreSQL store.
//!
//! The traits only read. Changes go to the backend's writer thread as [`Write`](super::Write)s.
//!
//! The methods of [`JournalCache`], and methods documented as cached, read from memory and never
//! block. All other methods may perform I/O and must run on a blocking thread.

use std::fmt;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::MappedRwLockReadGuard;

use super::health::Health;
use super::indexes::{IndexChange, IndexStatus, IndexedState, PageQuery, PageResult};
use super::layouts::Layouts;
use super::pending::{DueKeys, DueRows, DueScan, Timed};
use super::pending_listing::{Backlog, ListedRow, Selection};
use super::receipts::{ReceiptQuery, StoredReplies};
use super::transfer::Transfer;
use super::{
    EncodedState, ParkedEntry, ParkedRun, PartDelta, Position, Progress, ReadLimit, Record,
    RecordStamp, RedbBackend, SharedPosition, Snapshot, StoreError, StoredRecord, Term,
    VersionEntry,
};
use crate::deterministic::HashMap;
use crate::lease::Lease;

/// A follower that has not confirmed the last record of its journal.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LaggingFollower {
    pub(crate) journal: Arc<str>,
    pub(crate) follower: Arc<str>,
    /// The last record that the follower has confirmed.
    pub(crate) confirmed: u64,
}

/// The cached metadata of a journal.
#[derive(Debug, Default)]
pub(crate) struct JournalInfo {
    /// The first record that retention has not removed, or 0 if unknown.
    pub(super) first: u64,
    pub(super) last: u64,
    /// The time of the last record, by which the file backend detects a replaced file.
    pub(super) time: u64,
    /// The format of the first record, if known.
    pub(super) format: Option<Arc<str>>,
    /// The last record that each follower has confirmed.
    pub(super) confirmed: HashMap<Arc<str>, u64>,
}

/// The format that marks a journal as deleted. The SQL of the PostgreSQL backend repeats the value.
pub(crate) const DELETED_FORMAT: &str = "tellwire:deleted";

impl JournalInfo {
    pub(super) fn deleted() -> Self {
        Self { format: Some(DELETED_FORMAT.into()), ..Self::default() }
    }

    pub(super) fn is_deleted(&self) -> bool {
        self.format.as_deref() == Some(DELETED_FORMAT)
    }
}

/// A complete storage backend.
pub(crate) trait Backend:
    LogStorage + OffsetStorage + SyncStorage + Transfer + fmt::Display + Send + Sync + 'static
{
    /// Returns the random ID that was chosen when the store was created. Cached.
    fn id(&self) -> u128;
    /// Returns the status of the most recent write. Cached.
    #[cfg_attr(not(feature = "admin"), allow(dead_code, reason = "only used by the admin service"))]
    fn health(&self) -> &Health;
    /// Returns what this process knows about the stored layouts. Cached.
    fn layouts(&self) -> &Layouts;
    /// Reads a text from the table `about`.
    fn about(&self, name: &str) -> Result<Option<String>, StoreError>;
    /// Creates an error that names this store.
    fn store_error(&self, reason: &str) -> StoreError;
    /// Copies the store into a new file. Aborts as soon as `is_wanted` returns `false`.
    fn back_up(&self, to: &Path, is_wanted: &dyn Fn() -> bool) -> Result<(), StoreError>;

    /// Fails if the store was opened read-only. Cached.
    fn check_not_read_only(&self) -> Result<(), StoreError> {
        if self.identity().is_read_only() {
            return Err(StoreError::ReadOnly { store: self.to_string() });
        }
        Ok(())
    }

    /// Returns the additional operations of a store that several nodes share.
    fn shared(&self) -> Option<&dyn SharedBackend> {
        None
    }

    /// Returns the tables of a store in a file or in memory.
    #[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only used for entity states"))]
    fn local(&self) -> Option<&RedbBackend> {
        None
    }
}

/// The in-memory cache of journal metadata. In a shared store, the server may have newer values.
pub(crate) trait JournalCache {
    /// Returns the metadata of a journal. Drop the guard promptly, because the guard blocks the
    /// writer.
    fn journal(&self, name: &str) -> Option<MappedRwLockReadGuard<'_, JournalInfo>>;

    /// Returns the number of the last record, or 0 if there is none.
    fn last(&self, journal: &str) -> u64 {
        self.journal(journal).map_or(0, |info| info.last)
    }

    /// Returns the numbers of the records that retention has not removed.
    fn retained(&self, journal: &str) -> RangeInclusive<u64> {
        let range =
            self.journal(journal).map(|info| info.first.clamp(1, info.last + 1)..=info.last);
        range.unwrap_or(RangeInclusive::new(1, 0))
    }

    /// Returns the format of the first record as `codec:manifest`, if there is a record.
    fn first_format(&self, journal: &str) -> Option<Arc<str>> {
        self.journal(journal)?.format.clone()
    }

    fn is_deleted(&self, journal: &str) -> bool {
        self.journal(journal).is_some_and(|info| info.is_deleted())
    }

    /// Returns the last record that a follower has confirmed, or `None` for an unknown follower.
    fn confirmed(&self, journal: &str, follower: &str) -> Option<u64> {
        self.journal(journal)?.confirmed.get(follower).copied()
    }

    /// Returns the followers for which the journal retains records.
    fn followers(&self, journal: &str) -> Vec<String> {
        let Some(info) = self.journal(journal) else { return Vec::new() };
        info.confirmed.keys().map(ToString::to_string).collect()
    }
}

impl<T: JournalCache> JournalCache for Arc<T> {
    fn journal(&self, name: &str) -> Option<MappedRwLockReadGuard<'_, JournalInfo>> {
        T::journal(self, name)
    }
}

/// Read access to journal records, and to the snapshots of folds.
pub(crate) trait LogStorage: JournalCache {
    /// Reads the records after the record number `after`, up to `limit`.
    fn read(
        &self,
        journal: &str,
        after: u64,
        limit: ReadLimit,
    ) -> Result<Vec<StoredRecord>, StoreError>;
    /// Returns the number of the first retained record, or 1 if there is none.
    fn first(&self, journal: &str) -> Result<u64, StoreError>;
    /// Returns a [format](crate::format) with its layouts. Cached once a record in the format has
    /// been read.
    fn format(&self, number: u16) -> Result<Arc<str>, StoreError>;
    /// Returns the snapshot of a fold, if one was written.
    fn snapshot(&self, journal: &str, name: &str) -> Result<Option<Snapshot>, StoreError>;
    /// Returns the term that contains a record.
    fn term(&self, journal: &str, number: u64) -> Result<Term, StoreError>;
}

/// Read access to the offsets and parked records of followers, and to the positions of local
/// actors.
pub(crate) trait OffsetStorage {
    /// Returns the positions of local actors in the journals that they follow, by key. Cached.
    fn positions(&self) -> HashMap<Arc<str>, Position>;
    /// Returns the last handled record of each exact position, by its [key without the
    /// term](super::key_without_term). Cached.
    fn exact_positions(&self) -> HashMap<String, u64>;
    /// Returns a counter that increases whenever a retry of parked records is requested. Cached.
    fn retry_generation(&self) -> u64;
    /// Returns a follower's latest run of consecutive parked records, or zeros if there is none.
    fn last_parked_run(&self, journal: &str, follower: &str) -> Result<ParkedRun, StoreError>;
    /// Returns the first parked records of one follower, or of all followers, up to `limit`.
    fn parked(
        &self,
        journal: &str,
        follower: Option<&str>,
        limit: ReadLimit,
    ) -> Result<Vec<ParkedEntry>, StoreError>;
    /// Counts the parked records of a follower, up to `limit`.
    #[cfg(feature = "admin")]
    fn count_parked(
        &self,
        journal: &str,
        follower: &str,
        limit: usize,
    ) -> Result<usize, StoreError>;
    /// Returns the next parked record whose retry was requested, except for the numbers in
    /// `except`.
    fn next_retry(
        &self,
        journal: &str,
        follower: &str,
        except: &[u64],
    ) -> Result<Option<Record>, StoreError>;
    /// Counts the parked records of a follower whose retry was requested.
    fn count_retries(&self, journal: &str, follower: &str) -> Result<u64, StoreError>;
    /// Returns the lagging followers of the given journals, except for followers that another
    /// process serves. Blocks only in a shared store.
    fn lagging(&self, journals: &[Arc<str>]) -> Result<Vec<LaggingFollower>, StoreError>;
    /// Returns the stored progress of a receiver, or the default if there is none.
    fn receiver_progress(&self, journal: &str, receiver: &str) -> Result<Progress, StoreError>;
}

/// The reads needed to synchronize a journal with another store.
pub(crate) trait SyncStorage {
    /// Returns the version vector of a journal.
    fn version_vector(&self, journal: &str) -> Result<Vec<VersionEntry>, StoreError>;
    /// Returns the number of parts of a journal.
    fn writer_count(&self, journal: &str) -> Result<usize, StoreError>;
    /// Returns the time of a record, given its number within its part. Returns 0 if the record does
    /// not exist.
    fn record_time(&self, journal: &str, part: u128, number: u64) -> Result<u64, StoreError>;
    /// Returns the records of each part after `after` and up to `until`, in the order of this
    /// journal. Returns at most `max_bytes` bytes, but at least one record.
    ///
    /// The result ends before the first record beyond `until`, because the writers of later records
    /// may have seen that record.
    fn deltas(
        &self,
        journal: &str,
        after: &HashMap<u128, u64>,
        until: &HashMap<u128, u64>,
        max_bytes: usize,
    ) -> Result<Vec<PartDelta>, StoreError>;
}

/// The additional operations of a database that several nodes share. All methods may block, except
/// for `leases` and the async methods.
#[async_trait]
pub(crate) trait SharedBackend: Send + Sync {
    /// Returns the stored state of an entity, if any.
    #[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only used for entity states"))]
    async fn entity(
        &self,
        kind: Arc<str>,
        key: Arc<str>,
    ) -> Result<Option<EncodedState>, StoreError>;
    /// Lists entity keys as `Store::keys` does.
    #[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only used for entity states"))]
    async fn keys(
        &self,
        kind: Arc<str>,
        slots: RangeInclusive<u16>,
        after: Arc<str>,
        limit: usize,
    ) -> Result<Vec<Arc<str>>, StoreError>;
    /// Runs a scan of the stored messages.
    #[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only used by entities"))]
    async fn due_keys(&self, scan: DueScan) -> Result<Timed<DueKeys>, StoreError>;
    /// Returns the stored messages of an entity that are due by the server's clock, without the
    /// immediate rows up to the ID `posts_after`.
    #[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only used by entities"))]
    async fn due_rows(
        &self,
        kind: Arc<str>,
        key: Arc<str>,
        posts_after: u64,
    ) -> Result<Timed<DueRows>, StoreError>;
    /// Looks up receipts of an entity.
    #[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only used by entities"))]
    async fn receipts(&self, query: ReceiptQuery) -> Result<StoredReplies, StoreError>;

    /// Deletes a bounded number of the receipts that have expired by the time `now`. Returns their
    /// count.
    #[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only used by entities"))]
    async fn expire_receipts(&self, now: u64) -> Result<u64, StoreError>;

    /// Returns whether an entity has any receipt.
    #[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only used by entities"))]
    async fn has_receipts(&self, kind: &str, key: &str) -> Result<bool, StoreError>;

    /// Reads a page of states.
    #[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only used by entities"))]
    async fn state_page(&self, query: PageQuery) -> Result<PageResult, StoreError>;

    /// Returns the registered indexes of a kind, sorted by name.
    #[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only used by entities"))]
    async fn indexes(&self, kind: &str) -> Result<Vec<IndexStatus>, StoreError>;

    /// Returns the entries of some states in an index, with the states' versions in the same
    /// snapshot. Keys without a state are left out.
    #[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only used by entities"))]
    async fn index_entries(
        &self,
        kind: &str,
        name: &str,
        keys: &[String],
    ) -> Result<Vec<IndexedState>, StoreError>;

    /// Changes an index, and returns whether the change has applied.
    #[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only used by entities"))]
    async fn change_index(
        &self,
        kind: &str,
        name: &str,
        change: IndexChange,
    ) -> Result<bool, StoreError>;

    /// Returns the kinds that have stored messages.
    #[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only used by entities"))]
    async fn pending_kinds(&self) -> Result<Vec<Arc<str>>, StoreError>;
    /// Lists stored messages of a kind.
    #[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only used by entities"))]
    async fn list_pending(
        &self,
        kind: &str,
        selection: Selection,
    ) -> Result<Vec<ListedRow>, StoreError>;
    /// Returns the payload of a listed message, or `None` if its row has changed.
    #[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only used by entities"))]
    async fn pending_payload(
        &self,
        kind: &str,
        row: &ListedRow,
    ) -> Result<Option<Vec<u8>>, StoreError>;

    /// Summarizes the stored messages of a kind.
    #[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only used by entities"))]
    async fn backlog(&self, kind: &str) -> Result<Timed<Backlog>, StoreError>;
    /// Returns the leases that all users of the store share.
    fn leases(&self) -> Arc<dyn Lease>;
    /// Like [`JournalCache::first_format`], but queries the server.
    fn read_first_format(&self, journal: &str) -> Result<Option<Arc<str>>, StoreError>;
    /// Like [`JournalCache::last`], but queries the server.
    fn read_last(&self, journal: &str) -> Result<u64, StoreError>;
    /// Marks a journal as deleted, and removes a bounded number of its rows. Returns their count.
    fn delete_chunk(&self, journal: &str) -> Result<u64, StoreError>;
    /// Registers a follower, and returns the last record that the follower has confirmed.
    fn register_follower(&self, journal: &str, follower: &str) -> Result<u64, StoreError>;
    /// Returns the last record that a follower has confirmed, or `None` if the follower was
    /// forgotten.
    fn read_confirmed(&self, journal: &str, follower: &str) -> Result<Option<u64>, StoreError>;
    /// Stores a follower with the offset `number`, unless the follower exists.
    fn insert_follower(&self, journal: &str, follower: &str, number: u64)
    -> Result<(), StoreError>;
    /// Returns the names of all followers of a journal, including those that the cache lacks.
    fn read_followers(&self, journal: &str) -> Result<Vec<String>, StoreError>;
    /// Returns the last record that survived a failover, among the records up to the number and the
    /// time in `up_to`. Returns 0 if there is no such record. A time of 0 matches every record.
    fn last_surviving(&self, journal: &str, up_to: RecordStamp) -> Result<u64, StoreError>;
    /// Like [`LogStorage::read`], but returns `None` if a failover has lost the record `after`.
    /// A time of 0 matches every record.
    fn read_after_checked(
        &self,
        journal: &str,
        after: RecordStamp,
        limit: ReadLimit,
    ) -> Result<Option<Vec<StoredRecord>>, StoreError>;
    /// Returns the position of an actor that is stored under `key`.
    fn position(&self, key: &str) -> Result<SharedPosition, StoreError>;
}
