//! Storage types shared by all backends: records, snapshots and retention policies.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::codec::Bytes;

/// The retention policy of a journal, which determines when old records are deleted. Set with
/// [`Journal::set_retention`](crate::service::journal::Journal::set_retention).
///
/// Records are deleted in the background, oldest first. The last record is always kept, and the
/// remaining records keep their numbers. The policy is not persisted, so set the policy each time
/// the store is opened.
///
/// # Deleted records
///
/// With [`For`](Self::For) and [`Bytes`](Self::Bytes), records can be deleted before they are read.
/// A reader then continues with the oldest retained record, and a follower does the same and logs a
/// warning. A fold that lacks a deleted record
/// [fails](crate::service::journal::JournalError::Gone).
///
/// Deleted records remain readable in the raw file for some time.
///
/// # Examples
///
/// ```no_run
/// use std::time::Duration;
///
/// use tellwire::journal::{Journal, Retention, StoreError};
///
/// async fn keep_one_week(visits: &Journal<String>) -> Result<(), StoreError> {
///     visits.set_retention(Retention::For(Duration::from_secs(7 * 24 * 60 * 60))).await
/// }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Retention {
    /// Retains all records.
    #[default]
    All,
    /// Retains records until every follower has confirmed them, and retains all records if the
    /// journal has never had a follower.
    ///
    /// A follower or group protects records as soon as `start` has returned, and a fold as soon as
    /// `fold` has returned. In PostgreSQL, other nodes see a follower only once its row is written,
    /// a moment later, and a fold after its first `state` call.
    ///
    /// A journal that is [synced](crate::service::journal::Journal::sync) refuses this policy,
    /// because its peers confirm no records.
    UntilConfirmed,
    /// Retains records for the given duration. Older records are deleted even if a follower has not
    /// handled them.
    ///
    /// A clock that is briefly wrong neither deletes records early nor keeps them too long. After a
    /// reboot, the deletion resumes five minutes after a wrong clock has been corrected.
    For(Duration),
    /// Retains the newest records whose messages add up to the given number of bytes. Older records
    /// are deleted even if a follower has not handled them.
    Bytes(u64),
}

/// A record as delivered to a follower. Part of the wire format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) number: u64,
    /// The timestamp, always later than the previous record's. Distinguishes records with the same
    /// number after a journal was restored from a backup.
    pub(crate) time: u64,
    pub(crate) format: u16,
    pub(crate) message: Bytes,
}

/// A record as read from a journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StoredRecord {
    pub(crate) number: u64,
    /// Microseconds since 1970, later than the time of the previous record.
    pub(crate) time: u64,
    /// The timestamp of the append in the store where the record originated.
    pub(crate) origin_time: u64,
    pub(crate) format: u16,
    pub(crate) message: Vec<u8>,
}

/// Identifies a record of a journal. After a restore or a failover, another record can take the
/// same number, and only the time distinguishes the two records.
///
/// Stamps are ordered by time and then by number, so `time` must remain the first field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct RecordStamp {
    pub(crate) time: u64,
    pub(crate) number: u64,
}

/// The maximum size of a read. The first record is returned even if it exceeds `bytes`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadLimit {
    pub(crate) records: usize,
    /// The total size of the messages.
    pub(crate) bytes: usize,
}

/// The progress of a receiver that may handle records out of order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Progress {
    /// The last record that the receiver has reached.
    pub(crate) last: u64,
    /// The records up to `last` that the receiver has not handled.
    pub(crate) unhandled: Vec<u64>,
}

/// A run of consecutive parked records of one follower.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct ParkedRun {
    /// The last record that the follower handled before the run.
    pub(crate) after: u64,
    /// The last record of the run.
    pub(crate) last: u64,
}

/// The stored state of a fold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Snapshot {
    /// The number of the last record included in the state.
    pub(crate) number: u64,
    /// The [format](crate::format) of the state. Empty if the snapshot was stored without one.
    pub(crate) format: String,
    pub(crate) state: Vec<u8>,
}

/// A parked record: a record for which a follower has used up all attempts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ParkedEntry {
    pub(crate) follower: String,
    /// When the record was parked, in microseconds since 1970.
    pub(crate) parked_at: u64,
    pub(crate) reason: String,
    pub(crate) record: Record,
}

/// A term: the records appended to a journal during a single run of a program.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Term {
    pub(crate) id: u128,
    /// The first record of the term, or 0 if unknown.
    pub(crate) first: u64,
    /// The first record of the next term, if any.
    pub(crate) until: Option<u64>,
}

impl RecordStamp {
    /// The stamp that precedes the first record.
    pub(crate) const NONE: Self = Self { time: 0, number: 0 };
}

impl Record {
    pub(crate) fn stamp(&self) -> RecordStamp {
        RecordStamp { time: self.time, number: self.number }
    }

    /// Returns the approximate size in memory, in bytes.
    pub(crate) fn size(&self) -> usize {
        size_of::<Self>() + self.message.0.len()
    }
}
