//! Version vectors and deltas: the values exchanged between two stores to synchronize a journal.
//!
//! Each store appends to its own *part* of a journal. A record has the same number within its part
//! in every store. These types belong to the wire format.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::codec::Bytes;

/// An entry of a version vector: the last record that a store holds of a writer's part.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VersionEntry {
    pub(crate) part: u128,
    pub(crate) last: u64,
    /// The time of the last record, which differs between diverged copies of a store.
    pub(crate) time: u64,
}

/// Identifies a record within a part. Diverged copies of a store reuse numbers, but not times.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct RecordId {
    pub(crate) number: u64,
    /// The time of the record, or 0 if the record was removed.
    pub(crate) time: u64,
}

/// Consecutive records of one writer, in the form sent to another store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartDelta {
    pub(crate) part: u128,
    /// The ID of the record that precedes `records`.
    pub(crate) before: RecordId,
    pub(crate) records: Vec<DeltaRecord>,
}

/// A record, delta-encoded against the previous record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeltaRecord {
    /// The number of records that retention has removed between the previous record and this
    /// record.
    pub(crate) skipped: u64,
    pub(crate) later: u64,
    pub(crate) format: u16,
    pub(crate) message: Bytes,
}

impl RecordId {
    /// The predecessor of the first record.
    pub(super) const NONE: Self = Self { number: 0, time: 0 };

    /// Returns the ID of `record`, which follows the record with this ID.
    pub(super) fn next(self, record: &DeltaRecord) -> Self {
        Self {
            number: self.number.saturating_add(record.skipped).saturating_add(1),
            time: self.time.wrapping_add(record.later),
        }
    }
}

/// Returns the ID of the part that starts at a record where two copies of a store have diverged.
/// The upper half is a hash, and the lower half is the number of the record.
pub(crate) fn fork_part_id(number: u64, time: u64) -> u128 {
    let digest = Sha256::new().chain_update(number.to_le_bytes()).chain_update(time.to_le_bytes());
    let hash = digest.finalize().iter().take(8).fold(0, |id, byte| id << 8 | u128::from(*byte));
    hash << 64 | u128::from(number)
}

/// Returns the record number in an ID from [`fork_part_id`]. For the ID of a store, the result is
/// random and far above any record number.
pub(crate) fn fork_start(part: u128) -> u64 {
    u64::try_from(part & u128::from(u64::MAX)).unwrap_or(0)
}

/// The upper bound on record numbers from other stores. The bound leaves headroom for later
/// appends.
pub(super) const MAX_RECORD_NUMBER: u64 = 1 << 62;
