//! Parked records: listing, retrying and discarding the records that have exhausted their delivery
//! attempts.
//!
//! A parked record stays in the store until a retry succeeds or the record is discarded.

use std::ops::{Bound, RangeBounds, RangeInclusive};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::records::Formats;
#[cfg(feature = "admin")]
use super::status::DeliveryRegistry;
use super::{Journal, JournalError};
use crate::codec::RemoteMessage;
#[cfg(feature = "admin")]
use crate::diagnostic::{Code, Diagnostic, Subject};
use crate::format;
#[cfg(feature = "admin")]
use crate::node::core::Core;
use crate::store::{ParkedEntry, ReadLimit, StoreError, WriteOp};
#[cfg(feature = "admin")]
use crate::store::{Store, is_snapshot_follower};

/// A parked record: a record that is excluded from delivery to a follower after too many failed
/// attempts.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ParkedRecord<M> {
    /// The [name](super::Follower::name) of the follower.
    pub follower: String,
    /// The number of the record.
    pub number: u64,
    /// The time at which the record was parked.
    pub time: SystemTime,
    /// The reason for the last failure.
    pub why: String,
    /// The message, or `None` if this program cannot decode the record.
    pub message: Option<M>,
}

/// A summary of a parked record for the admin interface.
#[cfg(feature = "admin")]
pub(crate) struct ParkedSummary {
    pub(crate) number: u64,
    /// The time at which the record was parked, in microseconds since the Unix epoch.
    pub(crate) parked_at: u64,
    pub(crate) reason: String,
}

/// The admin interface's handle to the parked records of one follower of a journal.
#[cfg(feature = "admin")]
#[derive(Clone)]
pub(crate) struct ParkedRecords {
    store: Store,
    pub(crate) journal: Arc<str>,
    pub(crate) follower: Arc<str>,
}

impl<M: RemoteMessage> Journal<M> {
    /// Returns the parked records of all followers. Only the first 1,000 records are returned, or
    /// fewer if the records are large.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError::Store`] if the store cannot be read.
    pub async fn parked(&self) -> Result<Vec<ParkedRecord<M>>, JournalError> {
        let store = self.store.clone();
        let name = Arc::clone(&self.name);
        let read = self
            .store
            .run_blocking(&self.core, move || store.backend().parked(&name, None, READ_LIMIT))
            .await;
        let mut formats = Formats::default();
        let mut all = Vec::new();
        for ParkedEntry { follower, parked_at, reason, record } in
            read.unwrap_or_else(|| Ok(Vec::new()))?
        {
            let format_name = formats.name(&self.store, record.format)?;
            let message = format::decode(&self.core.registry, &format_name, &record.message.0).ok();
            let time = SystemTime::UNIX_EPOCH.checked_add(Duration::from_micros(parked_at));
            let time = time.unwrap_or(SystemTime::UNIX_EPOCH);
            all.push(ParkedRecord { follower, number: record.number, time, why: reason, message });
        }
        Ok(all)
    }
}

impl<M> Journal<M> {
    /// Schedules a follower's parked records in the range `numbers` for another attempt, and
    /// returns the number of scheduled records.
    ///
    /// The retries are interleaved with new records. A record that fails again is parked again.
    /// After a crash during a retry, the follower may receive the record once more.
    ///
    /// Each record gets a single attempt, and counts as waiting until then. A group spreads the
    /// attempts over all its workers. A record is also parked again if the connection to the
    /// actor's node breaks. Only the first parking of a record produces a dead letter.
    ///
    /// ```no_run
    /// # use tellwire::journal::Journal;
    /// # async fn start(photos: Journal<String>) -> Result<(), Box<dyn std::error::Error>> {
    /// for record in photos.parked().await? {
    ///     println!("record {} of {} failed: {}", record.number, record.follower, record.why);
    ///     photos.retry(&record.follower, record.number..=record.number).await?;
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`StoreError`] if the store cannot be written.
    pub async fn retry(
        &self,
        follower: &str,
        numbers: impl RangeBounds<u64>,
    ) -> Result<u64, StoreError> {
        let journal = Arc::clone(&self.name);
        let follower = follower.into();
        self.store
            .write_and_count(WriteOp::Retry {
                journal,
                follower,
                numbers: to_inclusive_range(&numbers),
            })
            .await
    }

    /// Deletes a follower's parked records in the range `numbers`, and returns the number of
    /// deleted records.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError`] if the store cannot be written.
    pub async fn discard(
        &self,
        follower: &str,
        numbers: impl RangeBounds<u64>,
    ) -> Result<u64, StoreError> {
        let journal = Arc::clone(&self.name);
        let follower = follower.into();
        self.store
            .write_and_count(WriteOp::Discard {
                journal,
                follower,
                numbers: to_inclusive_range(&numbers),
            })
            .await
    }
}

#[cfg(feature = "admin")]
impl ParkedRecords {
    /// Returns a handle for each follower of the node's open journals, regardless of which node
    /// delivers to the follower. Folds are excluded.
    pub(crate) fn all(core: &Core) -> Vec<Self> {
        let mut all = Vec::new();
        for store in DeliveryRegistry::of(core).open_stores() {
            let followers = store.followers().into_iter();
            all.extend(followers.filter(|(_, name)| !is_snapshot_follower(name)).map(
                |(journal, name)| Self { store: store.clone(), journal, follower: name.into() },
            ));
        }
        all
    }

    /// Returns the follower's parked records, up to the limits of `READ_LIMIT`.
    pub(crate) async fn records(&self, core: &Core) -> Result<Vec<ParkedSummary>, StoreError> {
        let Self { store, journal, follower } = self.clone();
        let read = move || store.backend().parked(&journal, Some(&follower), READ_LIMIT);
        let parked = self.store.run_blocking(core, read).await.unwrap_or_else(|| Ok(Vec::new()))?;
        let summarize = |ParkedEntry { parked_at, reason, record, .. }| ParkedSummary {
            number: record.number,
            parked_at,
            reason,
        };
        Ok(parked.into_iter().map(summarize).collect())
    }

    /// Returns a diagnostic with the number of parked records, or `None` if no records are parked.
    /// The message is identical on all nodes that share the store.
    pub(crate) async fn diagnostic(&self, core: &Core) -> Option<Diagnostic> {
        let Self { store, journal, follower } = self.clone();
        let count = move || store.backend().count_parked(&journal, &follower, READ_LIMIT.records);
        // An unreadable store has its own diagnostic.
        let count =
            self.store.run_diagnostic(core, count).await?.ok().filter(|count| *count > 0)?;
        let Self { store, journal, follower } = self;
        let node = core.address();
        let records = match count {
            1 => "record",
            _ if count == READ_LIMIT.records => "or more records",
            _ => "records",
        };
        let mut message =
            format!("{follower} has records that were parked after repeated failures");
        // All nodes that share a store report the same problem.
        if !store.capabilities().is_shared {
            message += &format!(", in the store of {node}");
        }
        let detail = format!("{count} {records}; see `tellwire parked` on {node}");
        let subject = Subject::journal(journal);
        Some(Diagnostic::new(Code::JournalRecordsParked, subject, message).with_detail(detail))
    }

    /// Schedules the parked record `number` for another attempt, or all parked records if `number`
    /// is `None`. Returns the number of scheduled records.
    pub(crate) async fn retry(&self, number: Option<u64>) -> Result<u64, StoreError> {
        let Self { store, journal, follower } = self.clone();
        let numbers = number.map_or(0..=u64::MAX, |number| number..=number);
        store.write_and_count(WriteOp::Retry { journal, follower, numbers }).await
    }
}

fn to_inclusive_range(numbers: &impl RangeBounds<u64>) -> RangeInclusive<u64> {
    let first = match numbers.start_bound() {
        Bound::Included(first) => *first,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let last = match numbers.end_bound() {
        Bound::Included(last) => *last,
        Bound::Excluded(end) => end.saturating_sub(1),
        Bound::Unbounded => u64::MAX,
    };
    // No record has the number 0, so `0..=0` selects nothing.
    if first <= last { first..=last } else { 0..=0 }
}

/// The maximum number of records and bytes in a single read.
const READ_LIMIT: ReadLimit = ReadLimit { records: 1_000, bytes: 16 << 20 };
