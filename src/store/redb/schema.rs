//! What stands in a store, in format 2. Format 1 had no `snapshots`, `parts` and `runs`.
//!
//! | table | key | value |
//! |---|---|---|
//! | `about` | `version`, `id`, `changes` | the format's version, a random number, and [a count](CHANGES) |
//! | `journals` | name | number, and the format of its first record |
//! | `formats` | number | `codec:manifest` |
//! | `records` | journal, number | time, size of all up to here, format, the encoded message |
//! | `confirmed` | journal, whole path of a follower | the last record that it has handled |
//! | `handled` | what an actor here follows | time and number of the last record that it has handled |
//! | `snapshots` | journal, name | the last record that a folded state has, and the encoded state |
//! | `parts`, `runs` | | whose the records are: [`version_vector`](super::version_vector) |
//! | `aside`, `asked`, `done` | | what followers have failed with, and who has what: [`aside`](super::aside) |
//! | `skipped` | | followers that have gone on without some records: [`skipped`](super::skipped) |
//! | `exact` | | whether `handled` says all: [`exact`](super::exact) |
//! | `seen`, `looks` | | how old records are whose times are wrong: [`ages`](super::ages) |
//! | `stays`, `states` | | states of entities: [`entities`](super::entities) |
//! | `terms` | | which run of a program has appended a record: [`terms`](super::terms) |
//! | `state schemas`, `snapshot schemas` | | schema hashes: [`schema_hashes`](super::schema_hashes) |
//!
//! The tables of the last seven lines are there only if they were needed.
//!
//! A record that another store has written has the time there behind the format, whose highest bit
//! says so. A journal always keeps its last record, which has the number and the time that the next
//! one follows.

use std::fmt;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use redb::{ReadTransaction, ReadableTable, TableDefinition};

use super::cache::Known;
use super::io::disk::{Disk, is_full};
use super::io::mount::Mount;
use super::recovery::State;
use crate::store::StoreError;
use crate::store::backend::Backend;
use crate::store::health::Health;

/// The tables of an open store.
pub(crate) struct Tables {
    /// None in memory.
    pub(super) path: Option<PathBuf>,
    pub(super) disk: Box<dyn Disk>,
    pub(super) state: RwLock<State>,
    /// The mount in which the disk has missed some of what the file seems to have, since that was
    /// open the last time.
    pub(super) unsynced: Mutex<Option<Mount>>,
    pub(super) known: Known,
    pub(crate) health: Arc<Health>,
    /// Whether the file was refused to become larger, though the disk may have room.
    pub(super) has_outgrown: AtomicBool,
    /// Counts the writes by which something is to be tried again.
    pub(super) asked_times: AtomicU64,
    /// Random, drawn when the store was made.
    pub(crate) id: u128,
}

/// What the database reports.
#[derive(Debug)]
pub(super) struct Failure(Box<redb::Error>);

/// The front of the value of a record; the encoded message follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) time: u64,
    /// Bytes of all messages up to this one, those that are gone included.
    pub(super) end: u64,
    pub(super) format: u16,
    /// The time at which its writer has written it, which may be another store.
    pub(super) written: u64,
}

pub(super) const ABOUT: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("about");
/// The key there of the number of commits that have changed something [beside the
/// records](crate::store::Write::is_counted). Only a running store goes by it, so earlier versions
/// need not count.
pub(super) const CHANGES: &str = "changes";
pub(super) const JOURNALS: TableDefinition<'_, &str, (u32, &str)> =
    TableDefinition::new("journals");
pub(super) const FORMATS: TableDefinition<'_, u16, &str> = TableDefinition::new("formats");
pub(super) const RECORDS: TableDefinition<'_, (u32, u64), &[u8]> = TableDefinition::new("records");
pub(super) const CONFIRMED: TableDefinition<'_, (u32, &str), u64> =
    TableDefinition::new("confirmed");
pub(super) const HANDLED: TableDefinition<'_, &str, (u64, u64)> = TableDefinition::new("handled");
pub(super) const SNAPSHOTS: TableDefinition<'_, (u32, &str), (u64, &[u8])> =
    TableDefinition::new("snapshots");

impl Tables {
    /// Says what the database has reported.
    pub(super) fn error(&self, error: impl Into<Failure>) -> StoreError {
        match *error.into().0 {
            redb::Error::DatabaseAlreadyOpen => StoreError::InUse { path: self.path() },
            redb::Error::Io(error) => self.failed(&error),
            error @ (redb::Error::PreviousIo | redb::Error::ValueTooLarge(_)) => {
                self.error_of(&error.to_string())
            }
            error => self.damaged(&error.to_string()),
        }
    }

    /// Says what the system has reported.
    pub(super) fn failed(&self, error: &io::Error) -> StoreError {
        if error.kind() == ErrorKind::FileTooLarge {
            self.has_outgrown.store(true, Ordering::Relaxed);
        }
        match error.kind() {
            _ if is_full(error) => StoreError::Full { path: self.path() },
            ErrorKind::InvalidData | ErrorKind::UnexpectedEof => self.damaged(&error.to_string()),
            _ => self.error_of(&error.to_string()),
        }
    }

    pub(super) fn damaged(&self, why: &str) -> StoreError {
        StoreError::Damaged { path: self.path(), why: why.to_owned() }
    }

    pub(super) fn error_of(&self, why: &str) -> StoreError {
        StoreError::File { path: self.path(), why: why.to_owned() }
    }

    pub(super) fn path(&self) -> PathBuf {
        self.path.clone().unwrap_or_default()
    }
}

impl Backend for Tables {
    fn id(&self) -> u128 {
        self.id
    }

    fn health(&self) -> &Health {
        &self.health
    }

    fn error_of(&self, why: &str) -> StoreError {
        Tables::error_of(self, why)
    }

    fn back_up(&self, to: &Path, is_wanted: &dyn Fn() -> bool) -> Result<(), StoreError> {
        self.write_backup(to, is_wanted)
    }

    fn local(&self) -> Option<&Tables> {
        Some(self)
    }
}

impl<E: Into<redb::Error>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self(Box::new(error.into()))
    }
}

impl Head {
    const LENGTH: usize = 18;
    /// Set in the number of a format if the time of the writer follows.
    const FOREIGN: u16 = 1 << 15;
    pub(super) const MOST_FORMATS: u16 = Self::FOREIGN;

    /// Splits the value of a record.
    pub(super) fn of(value: &[u8]) -> Option<(Self, &[u8])> {
        let (time, rest) = value.split_first_chunk()?;
        let (end, rest) = rest.split_first_chunk()?;
        let (format, message) = rest.split_first_chunk()?;
        let (time, end) = (u64::from_le_bytes(*time), u64::from_le_bytes(*end));
        let format = u16::from_le_bytes(*format);
        if format & Self::FOREIGN == 0 {
            return Some((Self { time, end, format, written: time }, message));
        }
        let (written, message) = message.split_first_chunk()?;
        let written = u64::from_le_bytes(*written);
        Some((Self { time, end, format: format & !Self::FOREIGN, written }, message))
    }

    /// Writes the value of a record.
    pub(super) fn write(self, message: &[u8], value: &mut Vec<u8>) {
        value.clear();
        value.reserve(Self::LENGTH + message.len());
        value.extend(self.time.to_le_bytes());
        value.extend(self.end.to_le_bytes());
        let is_foreign = self.written != self.time;
        value.extend((self.format | if is_foreign { Self::FOREIGN } else { 0 }).to_le_bytes());
        if is_foreign {
            value.extend(self.written.to_le_bytes());
        }
        value.extend(message);
    }
}

pub(super) fn corrupted(why: String) -> Failure {
    redb::Error::Corrupted(why).into()
}

/// Fails if records are missing between one and the next one that was found: only the first ones of
/// a journal are ever removed.
pub(super) fn check_next(
    records: &impl ReadableTable<(u32, u64), &'static [u8]>,
    (journal, before): (u32, u64),
    next: u64,
) -> Result<(), Failure> {
    let is_in_order = match next.checked_sub(before) {
        Some(1) => true,
        Some(2..) => records.range((journal, 0)..=(journal, before))?.next().transpose()?.is_none(),
        _ => false,
    };
    if is_in_order { Ok(()) } else { Err(missing(before)) }
}

pub(super) fn missing(before: u64) -> Failure {
    corrupted(format!("the record behind {before} is missing"))
}

/// Returns the number of a journal that has records.
pub(super) fn number_of(read: &ReadTransaction, journal: &str) -> Result<Option<u32>, Failure> {
    Ok(read.open_table(JOURNALS)?.get(journal)?.map(|it| it.value().0))
}

impl fmt::Display for Tables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.path {
            Some(path) => path.display().fmt(f),
            None => f.write_str("memory"),
        }
    }
}

/// The version of the tables above.
pub(super) const VERSION: u32 = 2;
