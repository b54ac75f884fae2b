//! The reads of journals, offsets and syncs.

use std::ops::RangeInclusive;
use std::sync::Arc;

use parking_lot::MappedRwLockReadGuard;

use crate::deterministic::HashMap;
use crate::store::{
    ParkedEntry, ParkedRun, PartDelta, Position, Progress, ReadLimit, Record, RecordStamp,
    Snapshot, StoreError, StoredPosition, StoredRecord, Term, VersionEntry,
};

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
    pub(crate) first: u64,
    pub(crate) last: u64,
    /// The time of the last record, by which the file backend detects a replaced file.
    pub(crate) time: u64,
    /// The format of the first record, if known.
    pub(crate) format: Option<Arc<str>>,
    /// The last record that each follower has confirmed.
    pub(crate) confirmed: HashMap<Arc<str>, u64>,
}

/// The format that marks a journal as deleted. The SQL of the PostgreSQL backend repeats the value.
pub(crate) const DELETED_FORMAT: &str = "tellwire:deleted";

impl JournalInfo {
    pub(crate) fn deleted() -> Self {
        Self { format: Some(DELETED_FORMAT.into()), ..Self::default() }
    }

    pub(crate) fn is_deleted(&self) -> bool {
        self.format.as_deref() == Some(DELETED_FORMAT)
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
    /// Like [`read`](Self::read), but returns `None` if a failover has lost the record `after`. A
    /// time of 0 matches every record.
    fn read_after_checked(
        &self,
        journal: &str,
        after: RecordStamp,
        limit: ReadLimit,
    ) -> Result<Option<Vec<StoredRecord>>, StoreError>;
    /// Returns the last record that survived a failover, among the records up to the number and the
    /// time in `up_to`. Returns 0 if there is no such record. A time of 0 matches every record.
    fn last_surviving(&self, journal: &str, up_to: RecordStamp) -> Result<u64, StoreError>;
    /// Like [`JournalCache::first_format`], but current.
    fn read_first_format(&self, journal: &str) -> Result<Option<Arc<str>>, StoreError>;
    /// Like [`JournalCache::last`], but current.
    fn read_last(&self, journal: &str) -> Result<u64, StoreError>;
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
    /// Returns the positions of local actors in the journals that they follow, by key. Cached, and
    /// empty in a shared store.
    fn positions(&self) -> HashMap<Arc<str>, Position> {
        HashMap::default()
    }
    /// Returns the last handled record of each exact position among the
    /// [`positions`](Self::positions), by its [key without the
    /// term](crate::store::key_without_term). Cached.
    fn exact_positions(&self) -> HashMap<String, u64> {
        HashMap::default()
    }
    /// Returns the position of an actor that is stored under `key`.
    fn position(&self, key: &str) -> Result<StoredPosition, StoreError>;
    /// Returns the key of the earliest position that is past `record`, among the positions that
    /// differ from `key` only in their term.
    fn first_position_past(
        &self,
        key: &str,
        record: RecordStamp,
    ) -> Result<Option<String>, StoreError>;
    /// Like [`JournalCache::confirmed`], but current.
    fn read_confirmed(&self, journal: &str, follower: &str) -> Result<Option<u64>, StoreError>;
    /// Like [`JournalCache::followers`], but current.
    fn read_followers(&self, journal: &str) -> Result<Vec<String>, StoreError>;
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
    #[cfg_attr(not(feature = "admin"), allow(dead_code, reason = "only operators count them"))]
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
    /// process serves.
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
