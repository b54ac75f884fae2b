//! Write operations of a store, and their outcomes.

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use tokio::sync::oneshot;

use super::collections::{RowChange, SweepScope};
use super::indexes::{Entries, IndexChange};
use super::layouts::StoredLayout;
use super::pending::PendingChange;
use super::receipts::Receipt;
use super::{EncodedState, Gaps, PartDelta, Progress, Record, Retention, StoreError, Version};

/// A group of operations that is applied atomically.
pub(crate) struct Write {
    pub(crate) ops: Vec<WriteOp>,
    /// The channel for the outcome, or `None` for a best-effort write that no caller awaits.
    pub(crate) done: Option<oneshot::Sender<Result<Outcome, WriteError>>>,
}

/// The failure of a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WriteError {
    pub(crate) error: StoreError,
    /// Whether the store has rejected this particular write, and has stored nothing of it.
    pub(crate) is_rejected: bool,
}

impl From<StoreError> for WriteError {
    fn from(error: StoreError) -> Self {
        Self { is_rejected: matches!(error, StoreError::Deleted { .. }), error }
    }
}

/// A single operation within a write.
///
/// `RegisterFollower`, `AddFollower`, `Delete`, `ExpireReceipts`, `SweepRows` and `Index` must be
/// the only operation of their write.
#[derive(Clone)]
pub(crate) enum WriteOp {
    /// Appends a message.
    Append { journal: Arc<str>, format: FormatName, message: Vec<u8> },
    /// Refuses the whole write unless the next record would have this number.
    Expect { journal: Arc<str>, number: u64 },
    /// Stores a new follower with the [marker](new_follower_marker), even if the journal has no
    /// records. The outcome is the follower's offset. Only for a shared store, because the format
    /// of a file has no journal without records.
    RegisterFollower { journal: Arc<str>, follower: Arc<str> },
    /// Stores a follower with the offset `number`, unless the follower exists.
    AddFollower { journal: Arc<str>, follower: Arc<str>, number: u64 },
    /// Advances a follower's offset: the follower has handled record `number` and all earlier
    /// records.
    ///
    /// A shared store ignores the operation if the record now has a different `time`, which means
    /// that a failover has lost the handled record. A `time` of 0 matches every record.
    Confirm { journal: Arc<str>, follower: Arc<str>, number: u64, time: u64 },
    /// Rewinds a follower's offset to record `number`, so that later records are delivered again.
    /// Used when the follower's work on those records was lost.
    Rewind { journal: Arc<str>, follower: Arc<str>, number: u64 },
    /// Marks a journal as deleted, and removes a bounded number of its rows. The outcome is their
    /// count. Has no effect on a journal that never had a record.
    Delete { journal: Arc<str> },
    /// Deletes a follower. The outcome is 1 if the follower existed.
    Forget { journal: Arc<str>, follower: Arc<str> },
    /// Stores the position of a local actor. With `is_first`, the whole write is refused if the
    /// record was already marked as handled.
    ///
    /// A shared store also refuses the write if the stored position is before record
    /// `previous_committed`, which means that a failover has lost earlier transactions.
    SetPosition {
        key: Arc<str>,
        time: u64,
        number: u64,
        /// The earlier records that the actor is not known to have handled.
        gaps: Gaps,
        is_first: bool,
        previous_committed: u64,
    },
    /// Evicts the [positions](super::position) of actors that exceed their size limit.
    Trim,
    /// Sets the retention policy of a journal.
    SetRetention { journal: Arc<str>, retention: Retention },
    /// Appends records from other stores. Each record refers to its format by an index into
    /// `formats`. Apart from layouts, this must be the only operation of its write.
    Merge { journal: Arc<str>, formats: Vec<String>, deltas: Vec<PartDelta> },
    /// Splits a part of a synced journal in two. The records with numbers above `after` move from
    /// the part with the ID `part` to a part with the ID `new`. Has no effect unless `new` is the
    /// ID derived from the first moved record.
    Split { journal: Arc<str>, part: u128, after: u64, new: u128 },
    /// Parks a record that a follower has failed to handle too many times.
    ///
    /// If `after` is set, the follower continues with the next record, and `after` is the
    /// follower's previous offset.
    Park {
        journal: Arc<str>,
        follower: Arc<str>,
        record: Record,
        reason: String,
        after: Option<u64>,
    },
    /// Requests a retry of a follower's parked records.
    Retry { journal: Arc<str>, follower: Arc<str>, numbers: RangeInclusive<u64> },
    /// Deletes parked records.
    Discard { journal: Arc<str>, follower: Arc<str>, numbers: RangeInclusive<u64> },
    /// Stores out-of-order progress: the last record that a receiver has reached, and the earlier
    /// records that the receiver still lacks.
    ///
    /// `progress` is `None` if the receiver's offset alone describes the progress. `time` has the
    /// same meaning as in `Confirm`.
    SaveProgress { journal: Arc<str>, receiver: Arc<str>, progress: Option<Progress>, time: u64 },
    /// Stores the snapshot of a fold over the records up to `number`.
    Snapshot { journal: Arc<str>, name: Arc<str>, number: u64, format: String, state: Vec<u8> },
    /// Starts a new epoch of an entity shard. Refused if the shard already has a later epoch. If
    /// `key` is set, the outcome is the [`Version`] of that entity's state in the new epoch.
    BeginEpoch { kind: Arc<str>, shard: u16, epoch: u64, key: Option<Arc<str>> },
    /// Writes or removes the state of an entity. The whole write is refused unless `epoch` is the
    /// shard's current epoch and the stored state is at the version `base`.
    WriteEntity {
        kind: Arc<str>,
        shard: u16,
        epoch: u64,
        key: Arc<str>,
        base: Version,
        state: Option<EncodedState>,
        /// `None` if the writer knows no index of the kind.
        entries: Option<Entries>,
    },
    /// Checks the conditions of `WriteEntity` without writing a state. Without `base`, only the
    /// epoch is checked.
    CheckEntity { kind: Arc<str>, shard: u16, epoch: u64, key: Arc<str>, base: Option<Version> },
    /// Changes the stored messages of an entity.
    Pending { kind: Arc<str>, key: Arc<str>, change: PendingChange },
    /// Adds a receipt. If the receipt exists, the whole write is [stale](Outcome::Stale).
    AddReceipt { kind: Arc<str>, key: Arc<str>, receipt: Receipt },
    /// Deletes a bounded number of the receipts that have expired by the time `now`. The outcome is
    /// their count.
    ExpireReceipts { now: u64 },
    /// Deletes a bounded number of the receipts of an entity.
    DeleteReceipts { kind: Arc<str>, key: Arc<str> },
    /// Changes the rows of an entity's [collections](super::collections).
    Rows { kind: Arc<str>, key: Arc<str>, change: RowChange },
    /// Deletes a bounded number of the rows of dropped generations, and each generation that has no
    /// rows left. The outcome is the count of both.
    SweepRows { scope: SweepScope },
    /// Changes an index. The outcome is 1 if the change has applied.
    Index { kind: Arc<str>, name: Arc<str>, change: IndexChange },
    /// Stores a [layout](super::layouts), unless it is already stored.
    AddLayout(StoredLayout),
    /// Tests whether a commit succeeds. The outcome is the number of missing privileges for writing
    /// entity states.
    Probe,
}

/// The [format](crate::format) of an appended message, split at its first colon so that an append
/// need not allocate the name.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct FormatName {
    pub(crate) codec: &'static str,
    /// The manifest, followed by the other words of the format.
    pub(crate) manifest: &'static str,
}

/// Identifies a stored value for which only the latest write matters.
#[derive(PartialEq, Eq, Hash)]
pub(super) enum CoalescingKey {
    Offset { journal: Arc<str>, follower: Arc<str> },
    Position { key: Arc<str> },
}

/// The outcome of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The write is durable. The value is the number of the last appended record, or 0 if no record
    /// was appended. For operations on parked records, the value is the number of records affected.
    /// For [`WriteOp::BeginEpoch`], the value is a [`Version`].
    Written(u64),
    /// Nothing was written, because the record had already been handled.
    AlreadyHandled,
    /// Nothing was written, because the next record would not have had the expected number, or the
    /// shard has a different epoch. `highest` is the last record or the current epoch.
    Refused { highest: u64 },
    /// Nothing was written, because the state or the rows of an entity or a stored message changed
    /// since they were read, because a receipt exists, or because a journal was deleted.
    Stale,
    /// A merge added `new` records from other stores. `has_conflict` is set if records were skipped
    /// because they conflict with local records.
    Merged { new: u64, has_conflict: bool },
}

impl Write {
    /// Returns whether the caller has stopped waiting for the outcome.
    pub(super) fn is_abandoned(&self) -> bool {
        self.done.as_ref().is_some_and(oneshot::Sender::is_closed)
    }

    /// Returns whether this write adds data to the file.
    pub(super) fn adds_data(&self) -> bool {
        self.ops.iter().any(|op| match op {
            WriteOp::Append { .. }
            | WriteOp::Merge { .. }
            | WriteOp::Split { .. }
            | WriteOp::Park { .. }
            | WriteOp::Snapshot { .. }
            | WriteOp::AddLayout(_)
            | WriteOp::BeginEpoch { .. }
            | WriteOp::AddReceipt { .. }
            | WriteOp::Index { .. }
            | WriteOp::WriteEntity { state: Some(_), .. }
            | WriteOp::Rows { change: RowChange::Set { value: Some(_), .. }, .. }
            | WriteOp::Pending { change: PendingChange::Put(_), .. } => true,
            WriteOp::Expect { .. }
            | WriteOp::CheckEntity { .. }
            | WriteOp::Pending { .. }
            | WriteOp::RegisterFollower { .. }
            | WriteOp::AddFollower { .. }
            | WriteOp::Confirm { .. }
            | WriteOp::Rewind { .. }
            | WriteOp::Forget { .. }
            | WriteOp::Delete { .. }
            | WriteOp::Retry { .. }
            | WriteOp::Discard { .. }
            | WriteOp::SaveProgress { .. }
            | WriteOp::SetPosition { .. }
            | WriteOp::WriteEntity { state: None, .. }
            | WriteOp::Rows { .. }
            | WriteOp::SweepRows { .. }
            | WriteOp::DeleteReceipts { .. }
            | WriteOp::ExpireReceipts { .. }
            | WriteOp::Probe
            | WriteOp::Trim
            | WriteOp::SetRetention { .. } => false,
        })
    }

    /// Returns whether this write changes durable data other than records.
    ///
    /// Such writes increment a change counter, which is the only way to detect that a copy of the
    /// file lacks the change.
    pub(super) fn bumps_change_counter(&self) -> bool {
        self.ops.iter().any(|op| match op {
            WriteOp::Park { .. }
            | WriteOp::Retry { .. }
            | WriteOp::Discard { .. }
            | WriteOp::Rewind { .. }
            | WriteOp::Forget { .. }
            | WriteOp::Delete { .. }
            | WriteOp::BeginEpoch { .. }
            | WriteOp::WriteEntity { .. }
            | WriteOp::DeleteReceipts { .. }
            | WriteOp::AddReceipt { .. }
            | WriteOp::Index { .. }
            | WriteOp::Rows { change: RowChange::Set { .. } | RowChange::Remove { .. }, .. }
            | WriteOp::SweepRows { .. }
            | WriteOp::Pending { .. } => true,
            // These operations either concern records, or store data that is written again if lost.
            WriteOp::Append { .. }
            | WriteOp::AddLayout(_)
            | WriteOp::CheckEntity { .. }
            | WriteOp::Rows { .. }
            | WriteOp::Expect { .. }
            | WriteOp::Merge { .. }
            | WriteOp::Split { .. }
            | WriteOp::Snapshot { .. }
            | WriteOp::RegisterFollower { .. }
            | WriteOp::AddFollower { .. }
            | WriteOp::Confirm { .. }
            | WriteOp::SaveProgress { .. }
            | WriteOp::SetPosition { .. }
            | WriteOp::ExpireReceipts { .. }
            | WriteOp::Probe
            | WriteOp::Trim
            | WriteOp::SetRetention { .. } => false,
        })
    }

    /// Returns whether this write belongs to a sync. Such a write is not batched with other writes.
    pub(super) fn is_sync(&self) -> bool {
        let is_sync = |op: &WriteOp| matches!(op, WriteOp::Merge { .. } | WriteOp::Split { .. });
        self.ops.iter().any(is_sync)
    }

    /// Returns whether this write only parks records. Such a write may use reserved disk space,
    /// because followers would otherwise stall on a full disk.
    pub(super) fn is_park_only(&self) -> bool {
        let is_park = |op: &WriteOp| matches!(op, WriteOp::Park { .. });
        !self.ops.is_empty() && self.ops.iter().all(is_park)
    }

    /// Returns whether this write only sets retention policies, which are not persisted.
    pub(super) fn is_retention_only(&self) -> bool {
        self.ops.iter().all(|op| matches!(op, WriteOp::SetRetention { .. }))
    }
}

impl WriteOp {
    /// Returns the journal to which this operation adds records.
    pub(super) fn appends_to(&self) -> Option<&Arc<str>> {
        match self {
            Self::Append { journal, .. }
            | Self::Expect { journal, .. }
            | Self::Merge { journal, .. } => Some(journal),
            _ => None,
        }
    }

    /// Returns the approximate payload size of this operation in bytes.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Append { message, .. } => message.len(),
            Self::Merge { deltas, .. } => {
                let records = deltas.iter().flat_map(|delta| &delta.records);
                records.map(|record| record.message.0.len()).sum()
            }
            Self::Snapshot { state, .. } | Self::WriteEntity { state: Some((_, state)), .. } => {
                state.len()
            }
            Self::Pending { change: PendingChange::Put(row), .. } => row.message.len(),
            Self::AddReceipt { receipt, .. } => receipt.reply.len(),
            Self::Rows { change: RowChange::Set { id, value, .. }, .. } => {
                id.len() + value.as_ref().map_or(0, |(_, bytes)| bytes.len())
            }
            Self::Rows { change: RowChange::Remove { ids, .. }, .. } => {
                ids.iter().map(|id| id.len() + REMOVAL_BYTES).sum()
            }
            Self::Park { record, .. } => record.message.0.len(),
            _ => 0,
        }
    }

    /// Returns the key under which this operation can be coalesced, if only the latest operation
    /// for that key matters.
    pub(super) fn coalescing_key(&self) -> Option<CoalescingKey> {
        match self {
            Self::Confirm { journal, follower, .. } => Some(CoalescingKey::Offset {
                journal: Arc::clone(journal),
                follower: Arc::clone(follower),
            }),
            Self::SetPosition { key, .. } => Some(CoalescingKey::Position { key: Arc::clone(key) }),
            _ => None,
        }
    }
}

impl fmt::Display for FormatName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.codec, self.manifest)
    }
}

/// Returns the [`WriteOp::SaveProgress`] marker of a new follower whose node has not yet reset its
/// position. The marker lists only record 0, which never exists.
pub(crate) fn new_follower_marker() -> Progress {
    Progress { last: 0, unhandled: vec![0] }
}

/// Returns the receiver whose progress in a shared store is the time at which `follower` was last
/// removed. The nodes that stand by for the follower learn of the removal from that time.
pub(crate) fn removal_marker(follower: &str) -> String {
    format!("\0removed {follower}")
}

/// Returns the follower name under which the fold `name` is registered.
pub(crate) fn snapshot_follower(name: &str) -> String {
    format!("fold {name}")
}

/// Returns whether a follower name belongs to a fold.
pub(crate) fn is_snapshot_follower(follower: &str) -> bool {
    snapshot_name(follower).is_some()
}

/// Reverses [`snapshot_follower`].
pub(crate) fn snapshot_name(follower: &str) -> Option<&str> {
    follower.strip_prefix("fold ")
}

/// The follower that marks a journal as synced. It has the prefix of a fold, because no version of
/// this library reports an idle fold as stalled.
pub(crate) const SYNC_FOLLOWER: &str = "fold (sync)";

/// The size that each removed row adds to its ID, so that a limit on bytes also bounds the rows.
const REMOVAL_BYTES: usize = 64;
