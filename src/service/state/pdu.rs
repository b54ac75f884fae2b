//! Wire messages of the shared state protocol. All messages are sent to `/system/state`.

use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::codec::{Bincode, Codec, RemoteMessage};

/// The versioned value or tombstone of a key in a state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) state: String,
    pub(crate) key: String,
    pub(crate) version: u64,
    pub(crate) content: Content,
    /// The writer's [format](crate::format), if it has a layout. Only [version
    /// 2](super::described) of the messages carries it.
    #[serde(skip)]
    pub(crate) format: Option<&'static str>,
}

/// The part of an entry that a writer supplies.
pub(crate) struct NewValue {
    pub(crate) content: Content,
    pub(crate) format: Option<&'static str>,
}

impl From<Content> for NewValue {
    fn from(content: Content) -> Self {
        Self { content, format: None }
    }
}

/// The content of an entry. The ordering of this type breaks ties between entries with the same
/// version.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Content {
    /// An encoded message, with its wire name (`codec:manifest`). A node stores and
    /// replicates values even if the node cannot decode them.
    Value { wire_name: String, bytes: Vec<u8> },
    /// A tombstone. `at` is the time of the removal in seconds since the Unix epoch.
    ///
    /// An `at` of 0 means that the tombstone with this version has expired and can be dropped.
    Removed { at: u64 },
}

impl Content {
    /// The content to pass when removing a key. The table sets the timestamp during the write.
    pub(crate) const TOMBSTONE: Self = Self::Removed { at: 0 };
    /// The content sent to a member that still replicates an expired tombstone.
    pub(super) const EXPIRED: Self = Self::TOMBSTONE;

    /// Encodes a value that a service stores under `wire_name`.
    pub(crate) fn encode<T: Serialize + DeserializeOwned + 'static>(
        wire_name: &str,
        value: &T,
    ) -> Self {
        let mut bytes = Vec::new();
        // Services store only numbers, strings and sequences, for which encoding cannot fail.
        drop(Bincode::encode(value, &mut bytes));
        Self::Value { wire_name: wire_name.to_owned(), bytes }
    }

    /// Decodes the value of a service. Returns `None` for a removal, another wire name or
    /// malformed bytes.
    pub(crate) fn decode<T: Serialize + DeserializeOwned + 'static>(
        &self,
        wire_name: &str,
    ) -> Option<T> {
        match self {
            Self::Value { wire_name: name, bytes } if name == wire_name => {
                Bincode::decode(bytes).ok()
            }
            _ => None,
        }
    }

    /// Returns the tombstone for a removal with this version. The timestamp is derived from the
    /// version, so that all members compute the same tombstone.
    pub(super) fn removed(version: u64) -> Self {
        Self::Removed { at: ((version >> COUNTER_BITS) / 1000).max(1) }
    }
}

/// A message between the shared state services of two members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum StatePdu {
    /// New entries, pushed as soon as they are written.
    Push(Vec<SharedEntry>),
    /// The checksum of the sender's table, which starts a comparison. If sent as an ask, the reply
    /// is [`SyncStatus`].
    ///
    /// `forgotten` is sent as 0 and ignored, so that no member can force tombstones to expire.
    Checksum { checksum: u64, forgotten: u64 },
    /// The checksum of each bucket, sent in response to a `Checksum` that differs.
    BucketChecksums(Vec<u64>),
    /// The entry hashes of the buckets whose checksums differ. If sent as an ask, the reply is
    /// [`SyncStatus`].
    Hashes(Vec<(u8, Vec<u64>)>),
    /// A request for the entries with these hashes, which the sender lacks.
    Want(Vec<u64>),
    /// Entries that the receiver lacks. `is_last` marks the last batch.
    Missing { entries: Vec<SharedEntry>, is_last: bool },
    /// A request to store an entry. The reply is [`SyncStatus`].
    Store(SharedEntry),
}

/// A member's reply about an entry, a table, or some buckets of a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SyncStatus {
    /// Whether the replying member has all of the entries in question, or later versions of them.
    pub(super) remote_has_all: bool,
    /// Whether the asking member has all of the replying member's entries.
    pub(super) local_has_all: bool,
}

/// A reference-counted entry, which can be put into a message without copying.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SharedEntry(pub(super) Arc<Entry>);

impl Serialize for SharedEntry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for SharedEntry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Entry::deserialize(deserializer).map(|entry| Self(Arc::new(entry)))
    }
}

impl RemoteMessage for StatePdu {
    const MANIFEST: &'static str = "tellwire.v1.State";
    type Codec = Bincode;
}

impl RemoteMessage for SyncStatus {
    const MANIFEST: &'static str = "tellwire.v1.Stored";
    type Codec = Bincode;
}

/// The number of low bits of a version that count writes within a millisecond.
pub(super) const COUNTER_BITS: u32 = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::encode;

    #[test]
    fn wire_format_is_stable() {
        let entry = |content| {
            let state = "s".to_owned();
            let key = "k".to_owned();
            SharedEntry(Arc::new(Entry { state, key, version: 7, content, format: None }))
        };
        let value = || Content::Value { wire_name: "b:m".to_owned(), bytes: vec![1, 2] };
        let cases: [(StatePdu, &[u8]); 7] = [
            (
                StatePdu::Push(vec![entry(value())]),
                b"\x00\x01\x01s\x01k\x07\x00\x03b:m\x02\x01\x02",
            ),
            (StatePdu::Checksum { checksum: 5, forgotten: 6 }, b"\x01\x05\x06"),
            (StatePdu::BucketChecksums(vec![1, 2]), b"\x02\x02\x01\x02"),
            (StatePdu::Hashes(vec![(9, vec![1])]), b"\x03\x01\x09\x01\x01"),
            (StatePdu::Want(vec![3]), b"\x04\x01\x03"),
            (StatePdu::Missing { entries: vec![], is_last: true }, b"\x05\x00\x01"),
            (StatePdu::Store(entry(Content::Removed { at: 4 })), b"\x06\x01s\x01k\x07\x01\x04"),
        ];
        for (pdu, expected) in cases {
            let mut bytes = Vec::new();
            encode(&pdu, &mut bytes).unwrap();
            assert_eq!(bytes, expected, "{pdu:?}");
        }
        let mut bytes = Vec::new();
        encode(&SyncStatus { remote_has_all: true, local_has_all: false }, &mut bytes).unwrap();
        assert_eq!(bytes, [1, 0]);
    }
}
