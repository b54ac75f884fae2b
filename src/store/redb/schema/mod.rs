//! Database schema of store format 6. Format 5 lacks collections, format 4 also indexes, format 3
//! also receipts, format 2 also stored messages, and format 1 also lacks the tables `snapshots`,
//! `parts` and `runs`.
//!
//! | table | key | value |
//! |---|---|---|
//! | `about` | `version`, `id`, `changes` | the format version, the random store ID, and the [change counter](CHANGES_KEY) |
//! | `journals` | name | the journal number, and the format of the first record |
//! | `formats` | number | `codec:manifest` |
//! | `records` | journal, number | timestamp, cumulative message size, format, encoded message |
//! | `confirmed` | journal, full path of a follower | the follower's offset: the last record handled |
//! | `handled` | position key of a local actor | the timestamp and number of the last record handled |
//! | `snapshots` | journal, name | the last record included in a fold's state, and the encoded state |
//! | `parts`, `runs` | | the writer of each record: [`version_vector`](super::sync::version_vector) |
//! | `aside`, `asked`, `done` | | parked records and out-of-order acknowledgements: [`parked`](super::offsets::parked) |
//! | `skipped` | | the parked records that a follower skipped last: [`skipped`](super::offsets::skipped) |
//! | `exact` | | whether a position in `handled` is exact: [`exact`](super::offsets::exact) |
//! | `gaps` | | the records that local actors skipped: `gaps` |
//! | `seen`, `looks` | | the ages of records with wrong timestamps: [`ages`](super::log::ages) |
//! | `stays`, `states` | | shard epochs and entity states: [`entities`](super::entities::states) |
//! | `pending`, `pending by bucket`, `reminders` | | stored messages: [`pending`](super::entities::pending) |
//! | `receipts`, `receipts by expiry` | | the replies to idempotent asks: [`receipts`](super::entities::receipts) |
//! | `indexes`, `index entries`, `index entries by key` | | [`indexes`](super::entities::indexes) over states |
//! | `revisions`, `rows`, `dropped` | | the [`collections`](super::entities::collections) of entities |
//! | `terms` | | the program run that appended each record: [`terms`](super::log::terms) |
//! | `state schemas`, `snapshot schemas` | | schema hashes: [`schema_hashes`](self::hashes) |
//!
//! The tables from `aside` onwards are created on demand. Opening a file for writing raises its
//! version to 6, whichever of these tables it has.
//!
//! In a record from another store, the highest bit of the format is set, and the original timestamp
//! follows the format. A journal always retains its last record, from which the number and
//! timestamp of the next record are derived.

pub(super) mod hashes;

use std::fmt;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use redb::{ReadTransaction, ReadableTable, TableDefinition};

use super::cache::MetadataCache;
use super::file::io::disk::{Disk, is_disk_full};
use super::file::io::mount::Mount;
use super::file::recovery::State;
use crate::store::StoreError;
use crate::store::backend::{Backend, Capabilities, DELETED_FORMAT};
use crate::store::health::Health;
use crate::store::id_types::{IdPage, IdQuery};
use crate::store::identity::Identity;
use crate::store::layouts::Layouts;

/// The tables of an open store.
pub(crate) struct RedbBackend {
    /// `None` for an in-memory store.
    pub(super) path: Option<PathBuf>,
    pub(super) disk: Box<dyn Disk>,
    pub(super) state: RwLock<State>,
    /// The mount during which a write failed to reach the disk. Cleared when the file is reopened
    /// successfully.
    pub(super) unsynced: Mutex<Option<Mount>>,
    pub(super) cache: MetadataCache,
    pub(crate) health: Arc<Health>,
    /// Whether the file hit a file size limit, which can happen even if the disk has free space.
    pub(super) hit_size_limit: AtomicBool,
    /// The number of writes that have queued parked records for a retry.
    pub(super) retry_generation: AtomicU64,
    pub(super) identity: Identity,
    pub(super) layouts: Layouts,
}

/// A boxed redb error.
#[derive(Debug)]
pub(crate) struct DbError(Box<redb::Error>);

/// The header of a stored record, which precedes the encoded message.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct RecordHeader {
    pub(super) time: u64,
    /// The cumulative size in bytes of all messages up to and including this record, counting
    /// deleted records too.
    pub(super) end: u64,
    pub(super) format: u16,
    /// The timestamp assigned by the record's original writer, which may be another store.
    pub(super) origin_time: u64,
}

pub(super) const ABOUT: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("about");
/// The key in `about` of the change counter: the number of commits with changes [other than
/// records](crate::store::Write::bumps_change_counter).
///
/// Only a running store compares the counter, so a file may lack it.
pub(super) const CHANGES_KEY: &str = "changes";
pub(super) const JOURNALS: TableDefinition<'_, &str, (u32, &str)> =
    TableDefinition::new("journals");
pub(super) const FORMATS: TableDefinition<'_, u16, &str> = TableDefinition::new("formats");
pub(super) const RECORDS: TableDefinition<'_, (u32, u64), &[u8]> = TableDefinition::new("records");
pub(super) const CONFIRMED: TableDefinition<'_, (u32, &str), u64> =
    TableDefinition::new("confirmed");
pub(super) const HANDLED: TableDefinition<'_, &str, (u64, u64)> = TableDefinition::new("handled");
pub(super) const SNAPSHOTS: TableDefinition<'_, (u32, &str), (u64, &[u8])> =
    TableDefinition::new("snapshots");

impl RedbBackend {
    /// Converts a redb error into a `StoreError`.
    pub(super) fn db_error(&self, error: impl Into<DbError>) -> StoreError {
        match *error.into().0 {
            redb::Error::DatabaseAlreadyOpen => StoreError::InUse { path: self.path() },
            redb::Error::Io(error) => self.io_error(&error),
            error @ (redb::Error::PreviousIo | redb::Error::ValueTooLarge(_)) => {
                self.file_error(&error.to_string())
            }
            error => self.damaged(&error.to_string()),
        }
    }

    /// Converts an I/O error into a `StoreError`.
    pub(super) fn io_error(&self, error: &io::Error) -> StoreError {
        if error.kind() == ErrorKind::FileTooLarge {
            self.hit_size_limit.store(true, Ordering::Relaxed);
        }
        match error.kind() {
            _ if is_disk_full(error) => StoreError::Full { path: self.path() },
            ErrorKind::InvalidData | ErrorKind::UnexpectedEof => self.damaged(&error.to_string()),
            _ => self.file_error(&error.to_string()),
        }
    }

    pub(super) fn damaged(&self, reason: &str) -> StoreError {
        StoreError::Damaged { path: self.path(), why: reason.to_owned() }
    }

    pub(super) fn file_error(&self, reason: &str) -> StoreError {
        StoreError::File { path: self.path(), why: reason.to_owned() }
    }

    pub(super) fn path(&self) -> PathBuf {
        self.path.clone().unwrap_or_default()
    }
}

impl Backend for RedbBackend {
    fn capabilities(&self) -> Capabilities {
        Capabilities::default()
    }

    fn health(&self) -> &Health {
        &self.health
    }

    fn layouts(&self) -> &Layouts {
        &self.layouts
    }

    fn about(&self, name: &str) -> Result<Option<String>, StoreError> {
        self.with_database(|database| {
            let text = database.begin_read()?.open_table(ABOUT)?.get(name)?;
            Ok(text.map(|text| String::from_utf8_lossy(text.value()).into_owned()))
        })
    }

    fn id_types(&self, query: &IdQuery) -> Result<IdPage, StoreError> {
        self.read_id_types(query)
    }

    fn store_error(&self, reason: &str) -> StoreError {
        RedbBackend::file_error(self, reason)
    }

    fn back_up(&self, destination: &Path, is_wanted: &dyn Fn() -> bool) -> Result<(), StoreError> {
        self.write_backup(destination, is_wanted)
    }

    fn is_file(&self) -> bool {
        self.path.is_some()
    }

    fn has_local_states(&self, kind: &str) -> bool {
        self.keys(kind, &(0..=u16::MAX), "", 1).is_ok_and(|keys| !keys.is_empty())
            || self.pending_kinds().is_ok_and(|kinds| kinds.iter().any(|other| **other == *kind))
    }
}

impl<E: Into<redb::Error>> From<E> for DbError {
    fn from(error: E) -> Self {
        Self(Box::new(error.into()))
    }
}

impl RecordHeader {
    const ENCODED_LEN: usize = 18;
    /// The bit in the format number indicating that the original writer's timestamp follows.
    const FOREIGN_FLAG: u16 = 1 << 15;
    pub(super) const MAX_FORMATS: u16 = Self::FOREIGN_FLAG;

    /// Splits a stored value into the header and the message. Returns `None` if the value is too
    /// short.
    pub(super) fn decode(value: &[u8]) -> Option<(Self, &[u8])> {
        let (time, rest) = value.split_first_chunk()?;
        let (end, rest) = rest.split_first_chunk()?;
        let (format, message) = rest.split_first_chunk()?;
        let time = u64::from_le_bytes(*time);
        let end = u64::from_le_bytes(*end);
        let format = u16::from_le_bytes(*format);
        if format & Self::FOREIGN_FLAG == 0 {
            return Some((Self { time, end, format, origin_time: time }, message));
        }
        let (origin_time, message) = message.split_first_chunk()?;
        let origin_time = u64::from_le_bytes(*origin_time);
        Some((Self { time, end, format: format & !Self::FOREIGN_FLAG, origin_time }, message))
    }

    /// Encodes the header and the message into `value`, replacing the previous contents.
    pub(super) fn encode(self, message: &[u8], value: &mut Vec<u8>) {
        value.clear();
        value.reserve(Self::ENCODED_LEN + message.len());
        value.extend(self.time.to_le_bytes());
        value.extend(self.end.to_le_bytes());
        let is_foreign = self.origin_time != self.time;
        value.extend((self.format | if is_foreign { Self::FOREIGN_FLAG } else { 0 }).to_le_bytes());
        if is_foreign {
            value.extend(self.origin_time.to_le_bytes());
        }
        value.extend(message);
    }
}

pub(super) fn corrupted(reason: String) -> DbError {
    redb::Error::Corrupted(reason).into()
}

/// Fails if records are missing between `previous` and `next`. Retention deletes only from the
/// start of a journal, so any other gap is corruption.
pub(super) fn check_contiguous(
    records: &impl ReadableTable<(u32, u64), &'static [u8]>,
    journal: u32,
    previous: u64,
    next: u64,
) -> Result<(), DbError> {
    let is_in_order = match next.checked_sub(previous) {
        Some(1) => true,
        Some(2..) => {
            records.range((journal, 0)..=(journal, previous))?.next().transpose()?.is_none()
        }
        _ => false,
    };
    if is_in_order { Ok(()) } else { Err(missing_record(previous)) }
}

pub(super) fn missing_record(previous: u64) -> DbError {
    corrupted(format!("the record after {previous} is missing"))
}

/// Returns the number of a journal, or `None` if the journal has no records or was deleted.
pub(super) fn journal_number(
    read: &ReadTransaction,
    journal: &str,
) -> Result<Option<u32>, DbError> {
    let entry = read.open_table(JOURNALS)?.get(journal)?;
    Ok(entry.filter(|entry| entry.value().1 != DELETED_FORMAT).map(|entry| entry.value().0))
}

impl fmt::Display for RedbBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.path {
            Some(path) => path.display().fmt(f),
            None => f.write_str("memory"),
        }
    }
}

/// The current store format version.
pub(super) const FORMAT_VERSION: u32 = 6;
