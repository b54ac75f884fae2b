//! Wire messages of the sync protocol, which uses the path `/system/journal`.

use serde::{Deserialize, Serialize};

use crate::codec::{Bincode, RemoteMessage};
use crate::service::journal::pdu::Bytes;
use crate::store::VersionEntry;

/// A request from the caller to the serving node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SyncPdu {
    pub(super) journal: String,
    pub(super) request: Request,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Request {
    /// Sends the caller's version vector. The answer contains the serving node's version vector and
    /// the forked parts, in at most `room` bytes.
    Greet { have: Vec<VersionEntry>, room: u64 },
    /// Sends records to the serving node. The answer contains at most `room` bytes of the records
    /// that the caller lacks.
    Exchange { encoded: EncodedDelta, lacks: Vec<MissingRange>, room: u64, unpacks: bool },
    /// Queries the timestamp of a record in a part. The answer is 0 if the record was deleted.
    TimeOf { part: u128, number: u64 },
    /// Moves the records of `part` that follow the record `after` into a new part. `time` is the
    /// timestamp of the first moved record.
    Split { part: u128, after: u64, time: u64 },
}

/// A range of records that the caller lacks in a part. The range starts after `after` and ends at
/// `until`, the part's last record at the time of the greeting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MissingRange {
    pub(super) part: u128,
    pub(super) after: u64,
    pub(super) until: u64,
}

/// The serving node's answer to a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum SyncAnswer {
    Greeted { have: Vec<VersionEntry>, differing: Vec<u128> },
    Exchanged { encoded: EncodedDelta, next: u64, differs: bool },
    Time(u64),
    Split,
    Refused(Refusal),
}

/// The reason why the serving node refuses a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Refusal {
    Closed,
    /// The journal's message type does not match this format.
    OtherType(String),
    /// The answer needs this many bytes, which is more than the request allows.
    Room(u64),
    Failed(String),
}

/// An encoded delta. If `size` is not 0, the bytes are compressed and `size` is their uncompressed
/// length.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct EncodedDelta {
    pub(super) size: u64,
    pub(super) bytes: Bytes,
}

impl Request {
    /// Returns the approximate memory use of the request in bytes.
    pub(super) fn size(&self) -> usize {
        let (encoded, parts) = match self {
            Self::Greet { have, .. } => (0, have.len()),
            Self::Exchange { encoded, lacks: missing, .. } => {
                (encoded.bytes.0.len(), missing.len())
            }
            Self::TimeOf { .. } | Self::Split { .. } => (0, 0),
        };
        REQUEST_OVERHEAD_BYTES + encoded + parts * size_of::<VersionEntry>()
    }

    /// Returns the maximum size of the answer in bytes.
    pub(super) fn max_answer_bytes(&self) -> u64 {
        match self {
            Self::Greet { room: budget, .. } => *budget,
            // Apart from the records, the answer contains only numbers of up to 4 GiB.
            Self::Exchange { room: budget, .. } => budget.saturating_add(17),
            Self::TimeOf { .. } => 10,
            Self::Split { .. } => 1,
        }
    }
}

impl EncodedDelta {
    /// Returns the encoded size in bytes.
    pub(super) fn size(&self) -> u64 {
        self.bytes.0.len() as u64
    }
}

impl RemoteMessage for SyncPdu {
    const MANIFEST: &'static str = "tellwire.v2.Sync";
    type Codec = Bincode;
}

impl RemoteMessage for SyncAnswer {
    const MANIFEST: &'static str = "tellwire.v2.Synced";
    type Codec = Bincode;
}

/// The approximate memory overhead of a waiting request in bytes.
const REQUEST_OVERHEAD_BYTES: usize = 1_024;
