//! Stored messages: the reminders and posts that wait for delivery to entities.
//!
//! A stored message is a row that is identified by its entity, its due time and its ID. The
//! receiver deletes the row in the transaction that saves its state, so the message takes effect
//! exactly once. Times are milliseconds since the Unix epoch.
//!
//! The due time puts each row into one of three ranges:
//!
//! | `due` | rows | order of delivery |
//! |---|---|---|
//! | [`IMMEDIATE`] | posts that have not been attempted | by ID, which is the commit order |
//! | a time | reminders, delayed posts and retries | by time |
//! | [`PARKED`] | messages whose attempts are used up | none |

use std::ops::RangeInclusive;
use std::sync::Arc;

use super::slot_of;

/// A stored message, without the kind and key of its entity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PendingRow {
    pub(crate) id: u64,
    /// The name of a reminder, or `None` for a post.
    pub(crate) name: Option<Arc<str>>,
    pub(crate) status: RowStatus,
    /// The text form of a recurring schedule.
    pub(crate) recurrence: Option<String>,
    /// The [format](crate::format) of the message.
    pub(crate) format: String,
    pub(crate) message: Vec<u8>,
}

/// The part of a row that changes with each attempt.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RowStatus {
    /// The time of the next attempt, [`IMMEDIATE`] or [`PARKED`].
    pub(crate) due: u64,
    /// The occurrence that the row stands for. For an immediate post, the time of its creation.
    pub(crate) scheduled: u64,
    /// The number of failed attempts.
    pub(crate) attempts: u32,
    /// The number of consecutive hosts that began to deliver the row, and recorded no outcome.
    pub(crate) takeovers: u32,
    /// The error of the last attempt.
    pub(crate) error: Option<String>,
}

/// A change to the stored messages of one entity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PendingChange {
    /// Adds the row with a new ID, and replaces a reminder of the same name. If that reminder has
    /// the same recurrence, only its message is replaced.
    Put(PendingRow),
    /// Deletes a reminder, if it exists.
    Cancel { name: Arc<str> },
    /// Deletes all reminders, except for the [declared schedule](SCHEDULE_NAME).
    CancelAll,
    /// Updates a row, or deletes the row if `status` is `None`. Unless the row exists with this due
    /// time, the whole write is [stale](super::Outcome::Stale).
    Settle { id: u64, due: u64, status: Option<RowStatus> },
}

/// A query for the entities that have the earliest rows in some ranges of slots.
#[derive(Debug)]
pub(crate) struct DueScan {
    pub(crate) kind: Arc<str>,
    /// Each range lies within one [bucket](bucket_of).
    pub(crate) ranges: Vec<RangeInclusive<u16>>,
    /// The maximum number of immediate rows per range, and also of timed rows.
    pub(crate) limit: usize,
    /// The keys whose rows are skipped.
    pub(crate) except: Vec<Arc<str>>,
}

/// A row that a [`DueScan`] has found. The row may be due in the future, but is not parked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DueKey {
    pub(crate) key: Arc<str>,
    pub(crate) due: u64,
}

/// The earliest due rows of one entity: up to [`MAX_ROWS`] immediate rows and as many timed rows.
/// Each of the two lists ends early once it holds [`MAX_ROW_BYTES`].
#[derive(Debug, Default)]
pub(crate) struct DueRows {
    /// The immediate rows in order, followed by the timed rows in order.
    pub(crate) rows: Vec<PendingRow>,
    /// The earliest due time among the entity's other rows that are not parked.
    pub(crate) next_due: Option<u64>,
}

/// The result of a read, with the time of the database server at the read.
#[derive(Debug)]
pub(crate) struct Timed<T> {
    pub(crate) value: T,
    /// `None` if the store has no clock of its own.
    pub(crate) server_time: Option<u64>,
}

impl DueRows {
    /// Adds one of the two lists, given the first rows of its range in order. `rows` must extend
    /// beyond [`MAX_ROWS`] if the range does.
    pub(super) fn extend<E>(
        &mut self,
        rows: impl Iterator<Item = Result<PendingRow, E>>,
        now: u64,
    ) -> Result<(), E> {
        let mut bytes = 0;
        for (index, row) in rows.enumerate() {
            let row = row?;
            if index == MAX_ROWS || bytes >= MAX_ROW_BYTES || row.status.due > now {
                self.note_due(row.status.due);
                break;
            }
            bytes += row.message.len();
            self.rows.push(row);
        }
        Ok(())
    }

    /// Records that the entity has another row with this due time.
    pub(crate) fn note_due(&mut self, due: u64) {
        self.next_due = Some(self.next_due.map_or(due, |next| next.min(due)));
    }
}

/// Returns the bucket of a key: the upper 10 bits of its slot. Rows are indexed by bucket and due
/// time, so the index does not depend on the number of shards.
pub(super) fn bucket_of(key: &str) -> u16 {
    slot_of(key) >> BUCKET_SHIFT
}

/// The number of slot bits below the bucket.
pub(crate) const BUCKET_SHIFT: u32 = 6;
/// The due time of a post that has not been attempted.
pub(crate) const IMMEDIATE: u64 = 0;
/// The due time of a parked row: the largest `bigint`.
pub(crate) const PARKED: u64 = i64::MAX.unsigned_abs();
/// The name of the reminder that implements a declared schedule. Users cannot choose this name.
pub(crate) const SCHEDULE_NAME: &str = "";
/// The maximum number of rows in each list of [`DueRows`].
pub(super) const MAX_ROWS: usize = 32;
/// The size of messages in bytes at which a list of [`DueRows`] ends.
pub(super) const MAX_ROW_BYTES: usize = 32 << 10;
