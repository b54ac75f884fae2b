//! What the nodes of a cluster tell each other about their tables, all of it to `/system/state`.

use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::codec::{Bincode, Codec, RemoteMessage};

/// What one key of a state has, or that it has nothing any more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) state: String,
    pub(crate) key: String,
    pub(crate) version: u64,
    pub(crate) content: Content,
}

/// The content of an entry. The order decides between two of one version.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Content {
    /// A message, and the wire name of its codec. A node keeps and passes on what it cannot read.
    Value { by: String, bytes: Vec<u8> },
    /// Nothing since this second after 1970, by which members of the first versions forget it.
    /// Second 0 says that the removal with this version is over, and need not be remembered any
    /// more.
    Removed { at: u64 },
}

impl Content {
    /// No value any more. It is dated when it is written.
    pub(crate) const NOTHING: Self = Self::Removed { at: 0 };
    /// What a member is told that still shares a removal which is over.
    pub(super) const OVER: Self = Self::NOTHING;

    /// Encodes a value that a service stores under `wire_name`.
    pub(crate) fn encode<T: Serialize + DeserializeOwned + 'static>(
        wire_name: &str,
        value: &T,
    ) -> Self {
        let mut bytes = Vec::new();
        // Services store only numbers, strings and sequences, for which encoding cannot fail.
        drop(Bincode::encode(value, &mut bytes));
        Self::Value { by: wire_name.to_owned(), bytes }
    }

    /// Decodes the value of a service. Returns `None` for a removal, another wire name or
    /// malformed bytes.
    pub(crate) fn decode<T: Serialize + DeserializeOwned + 'static>(
        &self,
        wire_name: &str,
    ) -> Option<T> {
        match self {
            Self::Value { by, bytes } if by == wire_name => Bincode::decode(bytes).ok(),
            _ => None,
        }
    }

    /// Returns the content of a removal with this version. All members date it alike.
    pub(super) fn removed(version: u64) -> Self {
        Self::Removed { at: ((version >> COUNTER_BITS) / 1000).max(1) }
    }
}

/// A message between the services of two members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum StatePdu {
    /// New entries, as soon as they are written.
    News(Vec<Shared>),
    /// The sum of a table. Begins a comparison; who asks is told [`Stored`]. Members of the first
    /// versions say until which second after 1970 they have forgotten removals, and forget as many
    /// as they are told: so others say 0, and go by no number that they are told.
    Sum { sum: u64, forgotten: u64 },
    /// The sums of the parts, since the sum is another one here.
    Sums(Vec<u64>),
    /// The hashes in parts whose sums differ; who asks is told [`Stored`].
    Have(Vec<(u8, Vec<u64>)>),
    /// The hashes of entries that are not here.
    Want(Vec<u64>),
    /// Entries that are not there, and whether that was all.
    Missing { entries: Vec<Shared>, is_all: bool },
    /// An entry to be kept; the reply is [`Stored`].
    Store(Shared),
}

/// What a member says to an entry, or to a part of a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stored {
    /// Whether the member has all of it, or later ones.
    pub(super) is_there: bool,
    /// Whether the asker has all that the member has.
    pub(super) is_here: bool,
}

/// An entry that travels without being copied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Shared(pub(super) Arc<Entry>);

impl Serialize for Shared {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Shared {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Entry::deserialize(deserializer).map(|entry| Self(Arc::new(entry)))
    }
}

impl RemoteMessage for StatePdu {
    const MANIFEST: &'static str = "tellwire.v1.State";
    type Codec = Bincode;
}

impl RemoteMessage for Stored {
    const MANIFEST: &'static str = "tellwire.v1.Stored";
    type Codec = Bincode;
}

/// The bits of a version that count within one millisecond.
pub(super) const COUNTER_BITS: u32 = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::encode;

    #[test]
    fn what_nodes_of_other_versions_say_about_states_stays_the_same() {
        let entry = |content| {
            let (state, key) = ("s".to_owned(), "k".to_owned());
            Shared(Arc::new(Entry { state, key, version: 7, content }))
        };
        let value = || Content::Value { by: "b:m".to_owned(), bytes: vec![1, 2] };
        let cases: [(StatePdu, &[u8]); 7] = [
            (
                StatePdu::News(vec![entry(value())]),
                b"\x00\x01\x01s\x01k\x07\x00\x03b:m\x02\x01\x02",
            ),
            (StatePdu::Sum { sum: 5, forgotten: 6 }, b"\x01\x05\x06"),
            (StatePdu::Sums(vec![1, 2]), b"\x02\x02\x01\x02"),
            (StatePdu::Have(vec![(9, vec![1])]), b"\x03\x01\x09\x01\x01"),
            (StatePdu::Want(vec![3]), b"\x04\x01\x03"),
            (StatePdu::Missing { entries: vec![], is_all: true }, b"\x05\x00\x01"),
            (StatePdu::Store(entry(Content::Removed { at: 4 })), b"\x06\x01s\x01k\x07\x01\x04"),
        ];
        for (pdu, expected) in cases {
            let mut bytes = Vec::new();
            encode(&pdu, &mut bytes).unwrap();
            assert_eq!(bytes, expected, "{pdu:?}");
        }
        let mut bytes = Vec::new();
        encode(&Stored { is_there: true, is_here: false }, &mut bytes).unwrap();
        assert_eq!(bytes, [1, 0]);
    }
}
