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

pub(crate) use super::attributes::Attributes;
use super::attributes::compared_format;
use super::slot_of;
use crate::codec::format::without_layouts;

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
    pub(crate) attributes: Attributes,
}

/// The part of a row that changes with each attempt.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct RowStatus {
    /// The time of the next attempt, [`IMMEDIATE`] or [`PARKED`].
    pub(crate) due: u64,
    /// The occurrence that the row stands for. For an immediate post, the time of its creation.
    /// PostgreSQL replaces 0 in a new immediate post by the server's time.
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
    /// Adds the row with a new ID, and replaces a reminder of the same name unless that reminder is
    /// only [set again](PendingRow::set_again).
    Put(PendingRow),
    /// Deletes a reminder, if it exists.
    Cancel { name: Arc<str> },
    /// Deletes the work that the entity has scheduled for itself: its reminders and its own posts,
    /// but not the [declared schedule](SCHEDULE_NAME).
    CancelAll,
    /// Updates a row, or deletes the row if `status` is `None`. Unless the row exists with this due
    /// time, the whole write is [stale](super::Outcome::Stale).
    Settle { id: u64, due: u64, status: Option<RowStatus> },
}

/// A query for the entities that have the earliest rows in some ranges of slots.
#[derive(Debug, Clone, Default)]
pub(crate) struct DueScan {
    pub(crate) kind: Arc<str>,
    pub(crate) ranges: Vec<ScanRange>,
    /// The maximum number of immediate rows per range, and also of timed rows.
    pub(crate) limit: usize,
    /// The keys whose rows are skipped.
    pub(crate) except: Vec<Arc<str>>,
    /// The horizon of the previous scan.
    pub(crate) horizon: Horizon,
}

/// A range of slots within one [bucket](bucket_of), and the rows to read from it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ScanRange {
    pub(crate) slots: RangeInclusive<u16>,
    /// The ID after which to read immediate rows, or `None` to read no immediate rows.
    pub(crate) posts_after: Option<u64>,
    pub(crate) reads_timed: bool,
}

/// The result of a [`DueScan`].
#[derive(Debug, Default)]
pub(crate) struct DueKeys {
    pub(crate) keys: Vec<DueKey>,
    pub(crate) horizon: Horizon,
}

/// A row that a [`DueScan`] has found. The row may be due in the future, but is not parked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DueKey {
    pub(crate) key: Arc<str>,
    pub(crate) due: u64,
    pub(crate) id: u64,
}

/// A query for the first buckets of a kind that have rows. Its cost depends only on their number.
#[derive(Debug, Clone)]
pub(crate) struct BucketQuery {
    pub(crate) kind: Arc<str>,
    pub(crate) limit: usize,
}

/// A [bucket](bucket_of) that has rows, with their earliest due time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DueBucket {
    pub(crate) bucket: u16,
    pub(crate) due: u64,
}

/// The IDs that a later read may skip. A database assigns IDs before the commit, so a row can
/// appear after rows with higher IDs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Horizon {
    /// Every row up to this ID was committed before the scan, or is never committed.
    pub(crate) settled: u64,
    /// A later ID, and the number of the first transaction that cannot have a row up to that ID.
    pub(super) next: Option<(u64, u64)>,
}

/// A query for the [`DueRows`] of one entity.
#[derive(Debug, Clone)]
pub(crate) struct DueQuery {
    pub(crate) kind: Arc<str>,
    pub(crate) key: Arc<str>,
    /// The ID after which to read immediate rows.
    pub(crate) posts_after: u64,
    /// The IDs of the rows that are skipped.
    pub(crate) except: Vec<u64>,
    /// The current time, which a store with a clock ignores.
    pub(crate) now: u64,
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

impl PendingRow {
    /// Creates the row of a post from its format and its bytes.
    pub(crate) fn post(
        status: RowStatus,
        (format, message): (String, Vec<u8>),
        attributes: Attributes,
    ) -> Self {
        Self { id: 0, name: None, status, recurrence: None, format, message, attributes }
    }

    /// Returns this reminder after `new` has been set under the same name, or `None` if `new`
    /// replaces it. `writes/messages.sql` applies the same rule.
    ///
    /// A reminder with the same schedule keeps its ID, and thus its token and its attempts. A
    /// recurring reminder that is waiting after crashes returns to its schedule if the message has
    /// changed.
    pub(super) fn set_again(self, new: &Self) -> Option<Self> {
        // Layouts are compared only if both rows have them, because old rows have none.
        let is_same_format = compared_format(&self.format) == compared_format(&new.format)
            || self.format == without_layouts(&new.format)
            || new.format == without_layouts(&self.format);
        let is_same_message = is_same_format && self.message == new.message;
        if self.recurrence != new.recurrence {
            return None;
        } else if self.recurrence.is_none() {
            let is_same_time = self.status.scheduled == new.status.scheduled;
            return (is_same_time && is_same_message).then_some(self);
        }
        let mut status = self.status;
        if status.due == PARKED {
            status.attempts = 0;
            status.takeovers = status.takeovers.min(TRIAL_TAKEOVERS);
        }
        if status.due == PARKED || !is_same_message {
            status.due = status.due.min(new.status.due);
        }
        Some(Self { id: self.id, status, ..new.clone() })
    }

    /// Returns whether [`PendingChange::CancelAll`] deletes the row.
    pub(crate) fn is_own_work(&self) -> bool {
        self.name.as_deref().map_or(self.attributes.is_own, |name| name != SCHEDULE_NAME)
    }
}

impl Horizon {
    /// Returns the horizon of a scan in a database. Before the scan, `last_id` was the last ID in
    /// use, and `running` covered the numbers of all unfinished transactions.
    #[cfg(feature = "postgres")]
    pub(super) fn advance(self, last_id: u64, running: std::ops::Range<u64>) -> Self {
        let current = Some((last_id, running.end));
        match self.next {
            _ if running.is_empty() => Self { settled: last_id, next: None },
            // A restore has moved the sequence back.
            next if next.map_or(self.settled, |(id, _)| id) > last_id => {
                Self { settled: 0, next: current }
            }
            Some((id, end)) if end <= running.start => Self { settled: id, next: current },
            next => Self { settled: self.settled, next: next.or(current) },
        }
    }
}

impl DueRows {
    /// Returns whether one of the two lists has reached a limit, so that more rows may follow it.
    pub(crate) fn is_full(list: &[PendingRow]) -> bool {
        let bytes: usize = list.iter().map(|row| row.message.len()).sum();
        list.len() >= MAX_ROWS || bytes >= MAX_ROW_BYTES
    }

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
/// The due time of a row that precedes all other timed rows of its entity.
pub(crate) const URGENT: u64 = IMMEDIATE + 1;
/// The due time of a parked row: the largest `bigint`.
pub(crate) const PARKED: u64 = i64::MAX.unsigned_abs();
/// The takeovers of a reminder that gets one more trial after it has crashed its hosts.
pub(crate) const TRIAL_TAKEOVERS: u32 = 2;
/// The name of the reminder that implements a declared schedule. Users cannot choose this name.
pub(crate) const SCHEDULE_NAME: &str = "";
/// The maximum number of rows in each list of [`DueRows`].
pub(super) const MAX_ROWS: usize = 32;
/// The size of messages in bytes at which a list of [`DueRows`] ends.
pub(super) const MAX_ROW_BYTES: usize = 32 << 10;
