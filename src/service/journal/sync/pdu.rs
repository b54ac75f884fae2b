//! What the two nodes of a sync tell each other, to `/system/journal`.

use serde::{Deserialize, Serialize};

use crate::codec::{Bincode, CodecFault, Encoding, RemoteMessage};
use crate::service::journal::pdu::Bytes;
use crate::service::journal::versions::{V1, Versioned};
use crate::store::Progress;

/// What the caller asks of the node there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SyncPdu {
    pub(super) journal: String,
    pub(super) request: Request,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Request {
    /// How far the caller has each part. The answer says the same, and in which the two differ.
    /// In `room` bytes at most.
    Greet { have: Vec<Progress>, room: u64 },
    /// Records for the node there, which answers with those that the caller lacks, in `room` bytes
    /// at most.
    Exchange { encoded: EncodedDelta, lacks: Vec<Lack>, room: u64, unpacks: bool },
    /// Asks for the time of a record of a part; 0 if it is gone.
    TimeOf { part: u128, number: u64 },
    /// Asks to give the records of a part behind one to a part of their own; the first of them has
    /// this time.
    Split { part: u128, after: u64, time: u64 },
}

/// What the caller lacks of a part: what is behind one record, up to the last one that there was
/// when the two began.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Lack {
    pub(super) part: u128,
    pub(super) after: u64,
    pub(super) until: u64,
}

/// What the node there answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum SyncAnswer {
    Greeted { have: Vec<Progress>, differing: Vec<u128> },
    Exchanged { encoded: EncodedDelta, next: u64, differs: bool },
    Time(u64),
    Split,
    Refused(Refusal),
}

/// Why the node there does not go on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Refusal {
    Closed,
    /// The journal has no messages of this format.
    OtherType(String),
    /// The answer has so many bytes.
    Room(u64),
    Failed(String),
}

/// Records, packed if `size` is not 0: then it is their length before.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct EncodedDelta {
    pub(super) size: u64,
    pub(super) bytes: Bytes,
}

impl Request {
    /// Returns the bytes that it takes in memory, roughly.
    pub(super) fn size(&self) -> usize {
        let (encoded, parts) = match self {
            Self::Greet { have, .. } => (0, have.len()),
            Self::Exchange { encoded, lacks, .. } => (encoded.bytes.0.len(), lacks.len()),
            Self::TimeOf { .. } | Self::Split { .. } => (0, 0),
        };
        TASK + encoded + parts * size_of::<Progress>()
    }

    /// Returns the bytes that its answer has at most.
    pub(super) fn largest_answer(&self) -> u64 {
        match self {
            Self::Greet { room, .. } => *room,
            // Its fields beside the records are numbers of up to 4 GiB.
            Self::Exchange { room, .. } => room.saturating_add(17),
            Self::TimeOf { .. } => 10,
            Self::Split { .. } => 1,
        }
    }
}

impl EncodedDelta {
    /// Returns the bytes that it takes.
    pub(super) fn size(&self) -> u64 {
        self.bytes.0.len() as u64
    }
}

impl RemoteMessage for SyncPdu {
    const MANIFEST: &'static str = "tellwire.v2.Sync";
    type Codec = Bincode;
    const ENCODINGS: &'static [&'static [Encoding<Self>]] = &[
        &[Encoding::new::<Bincode>(Self::MANIFEST, None)],
        &[Encoding::new::<V1>(Self::V1, None)],
    ];
}

impl Versioned for SyncPdu {
    const V1: &'static str = "tellwire.v1.Sync";

    fn remove_hashes(&mut self) -> Result<(), CodecFault> {
        match &mut self.request {
            Request::Exchange { encoded, .. } => encoded.remove_hashes(),
            _ => Ok(()),
        }
    }
}

impl RemoteMessage for SyncAnswer {
    const MANIFEST: &'static str = "tellwire.v2.Synced";
    type Codec = Bincode;
    const ENCODINGS: &'static [&'static [Encoding<Self>]] = &[
        &[Encoding::new::<Bincode>(Self::MANIFEST, None)],
        &[Encoding::new::<V1>(Self::V1, None)],
    ];
}

impl Versioned for SyncAnswer {
    const V1: &'static str = "tellwire.v1.Synced";

    fn remove_hashes(&mut self) -> Result<(), CodecFault> {
        match self {
            Self::Exchanged { encoded, .. } => encoded.remove_hashes(),
            _ => Ok(()),
        }
    }
}

/// Bytes that any request takes while it waits, roughly.
const TASK: usize = 1_024;
