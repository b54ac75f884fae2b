//! Wire messages of publishing, which are sent to `/system/publish`.

use serde::{Deserialize, Serialize};

use super::super::service::MAX_NAME_BYTES;
use crate::codec::{Bincode, Bytes, RemoteMessage};

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum PublishPdu {
    /// An ask from a subscribing node. The reply is a [`RoundReply`].
    Round(Round),
    /// The next batch of a session, for the subscribing node.
    Batch { session: u64, number: u64, batch: Batch },
    /// The messages that a client publishes through this member.
    Uplink(Batch),
    /// The subscribing node has ended the session.
    Close { session: u64 },
}

/// Opens a session, changes its interests, or only keeps it alive.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Round {
    /// A random number that the subscribing node has chosen.
    pub(super) session: u64,
    pub(super) is_first: bool,
    /// Whether the sender is a client, which also gets the messages of other members.
    pub(super) is_client: bool,
    /// The number of batches that have arrived.
    pub(super) received: u64,
    pub(super) changes: Vec<(Interest, Change)>,
}

/// Any reply but `Accepted` ends the session.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum RoundReply {
    /// `refused` has the indexes of the changes for which a relay has no room. None of them is
    /// late.
    Accepted {
        refused: Vec<usize>,
    },
    /// The node does not know the session, or cannot serve the sender at present.
    Unavailable,
    NotAllowed,
    TooMany,
}

/// Something that a node wants to receive, or wants others to know.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Interest {
    pub(super) group: Box<str>,
    pub(super) subject: Subject,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum Subject {
    Messages,
    /// The labels of the group. Only clients send this, because members have all labels.
    Presence,
    Label(Box<str>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Change {
    Remove,
    Add,
    /// Like `Add`, for a subscriber that already relies on the interest, and may have missed
    /// messages.
    AddLate,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Batch {
    /// For each message type in the batch, the [formats](crate::format) of its forms.
    pub(super) formats: Vec<Vec<String>>,
    pub(super) records: Vec<Record>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) group: Box<str>,
    pub(super) content: Content,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Content {
    /// Consecutive messages of a type. `formats` is an index into the batch's formats.
    Messages {
        formats: usize,
        numbers: Numbers,
        items: Bytes,
    },
    Gap,
    /// All labels of the group follow, up to `Listed`.
    Listing,
    Listed,
    Present(Box<str>),
    Absent(Box<str>),
}

/// The lowest and the highest number that a member has given to some messages. A member numbers
/// the messages of all groups together.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Numbers {
    /// A random number that identifies the member's process.
    pub(super) origin: u64,
    pub(super) first: u64,
    pub(super) last: u64,
}

/// A message for all actors of the receiving node that have joined a group.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ForActors {
    pub(super) group: Box<str>,
    /// The local path of the sending actor.
    pub(super) sender: Option<String>,
    pub(super) formats: Vec<String>,
    pub(super) item: Bytes,
}

impl Interest {
    pub(super) fn messages(group: &str) -> Self {
        Self { group: group.into(), subject: Subject::Messages }
    }

    pub(super) fn is_valid(&self) -> bool {
        is_valid_name(&self.group) && self.label().len() <= MAX_LABEL_BYTES
    }

    /// Returns an upper bound for the size of a change on the wire.
    pub(super) fn size(&self) -> usize {
        self.group.len() + self.label().len() + 8
    }

    /// Returns the bytes that count towards `publish.max_subscription_bytes`.
    pub(super) fn cost(&self) -> usize {
        INTEREST_BYTES + self.group.len() + self.label().len()
    }

    fn label(&self) -> &str {
        match &self.subject {
            Subject::Label(label) => label,
            Subject::Messages | Subject::Presence => "",
        }
    }
}

pub(super) fn is_valid_name(group: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&group.len())
}

impl RemoteMessage for PublishPdu {
    const MANIFEST: &'static str = "tellwire.v1.Publish";
    type Codec = Bincode;
}

impl RemoteMessage for RoundReply {
    const MANIFEST: &'static str = "tellwire.v1.PublishReply";
    type Codec = Bincode;
}

impl RemoteMessage for ForActors {
    const MANIFEST: &'static str = "tellwire.v1.Published";
    type Codec = Bincode;
}

/// The path of this service on each node.
pub(super) const SERVICE_PATH: &str = "/system/publish";
/// The maximum length of a label. With the longest name, a change fits into the smallest message.
pub(super) const MAX_LABEL_BYTES: usize = 256;
/// The memory that an interest takes in addition to its strings.
pub(super) const INTEREST_BYTES: usize = 512;

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(message: &impl RemoteMessage) -> Vec<u8> {
        let mut bytes = Vec::new();
        crate::codec::encode(message, &mut bytes).unwrap();
        bytes
    }

    #[test]
    fn wire_format_is_stable() {
        let label = Interest { group: "g".into(), subject: Subject::Label("a".into()) };
        let changes = vec![(Interest::messages("g"), Change::AddLate), (label, Change::Remove)];
        let round = Round { session: 7, is_first: true, is_client: false, received: 3, changes };
        assert_eq!(
            encoded(&PublishPdu::Round(round)),
            b"\0\x07\x01\0\x03\x02\x01g\0\x02\x01g\x02\x01a\0"
        );
        assert_eq!(encoded(&PublishPdu::Close { session: 7 }), [3, 7]);
        assert_eq!(encoded(&RoundReply::Accepted { refused: vec![5] }), [0, 1, 5]);
        assert_eq!(encoded(&RoundReply::TooMany), [3]);

        let numbers = Numbers { origin: 9, first: 1, last: 2 };
        let messages = Content::Messages { formats: 0, numbers, items: Bytes(vec![0; 4]) };
        let contents = [messages, Content::Gap, Content::Listed, Content::Absent("a".into())];
        let records = contents.map(|content| Record { group: "g".into(), content }).into();
        let batch = Batch { formats: vec![vec!["a:b".to_owned()]], records };
        assert_eq!(
            encoded(&PublishPdu::Batch { session: 7, number: 1, batch }),
            b"\x01\x07\x01\x01\x01\x03a:b\x04\x01g\0\0\x09\x01\x02\x04\0\0\0\0\
              \x01g\x01\x01g\x03\x01g\x05\x01a"
        );
        let formats = vec!["a:b".to_owned()];
        let copy = ForActors { group: "g".into(), sender: None, formats, item: Bytes(vec![0; 4]) };
        assert_eq!(encoded(&copy), b"\x01g\0\x01\x03a:b\x04\0\0\0\0");
    }
}
