//! Records, snapshots and retention policies, as all backends store them.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::codec::Bytes;

/// The retention policy of a journal. The last record is always kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Keep {
    /// All.
    #[default]
    All,
    /// Those that some follower has not handled yet; all, if nobody has ever followed. A
    /// [sync](crate::service::journal::Journal::sync) is no follower: nothing is kept for the other
    /// node.
    UntilConfirmed,
    /// Those of this time, whether followers have had the others or not.
    For(Duration),
    /// The last ones whose messages have so many bytes together, whether followers have had the
    /// others or not.
    Bytes(u64),
}

/// A record as it is delivered to a follower. Part of the wire format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) number: u64,
    /// Later than the time of the previous record. Distinguishes records with the same number after
    /// a journal was restored from a backup.
    pub(crate) time: u64,
    pub(crate) format: u16,
    pub(crate) message: Bytes,
}

/// A record as it is read from a journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Stored {
    pub(crate) number: u64,
    /// Microseconds since 1970, later than the time of the previous record.
    pub(crate) time: u64,
    /// The time of the append in the store that first had the record.
    pub(crate) written: u64,
    pub(crate) format: u16,
    pub(crate) message: Vec<u8>,
}

/// The stored state of a fold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Snapshot {
    /// The last record that the state includes.
    pub(crate) number: u64,
    /// Its [format](crate::format); empty if an earlier release wrote it.
    pub(crate) format: String,
    pub(crate) state: Vec<u8>,
}

/// A parked record: one whose follower has used up all attempts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Aside {
    pub(crate) follower: String,
    /// When the record was parked, in microseconds since 1970.
    pub(crate) at: u64,
    pub(crate) why: String,
    pub(crate) record: Record,
}

/// The records that one run of a program has appended to a journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Term {
    pub(crate) id: u128,
    /// The first record of the term, or 0 if it is unknown.
    pub(crate) first: u64,
    /// The first record of the next term, if there is one.
    pub(crate) until: Option<u64>,
}

impl Record {
    /// Returns the time and the number of the record.
    pub(crate) fn at(&self) -> (u64, u64) {
        (self.time, self.number)
    }

    /// Returns the approximate size in memory, in bytes.
    pub(crate) fn size(&self) -> usize {
        size_of::<Self>() + self.message.0.len()
    }
}
