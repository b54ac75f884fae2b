//! Wire messages of the journal delivery protocol, which uses the path `/system/journal`.

use std::fmt;

use serde::{Deserialize, Serialize};

pub(super) use crate::codec::Bytes;
use crate::codec::{Bincode, RemoteMessage};
use crate::event::{OneLine, Reason};
use crate::store::Record;

/// A request that delivers records to an actor, in order. The reply is a [`BatchResult`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Batch {
    /// The ID of the term in which the records were appended, or the ID of the store if the batch
    /// is shared. Together with the journal's name, the ID identifies the origin of the records.
    pub(super) source: u128,
    pub(super) journal: String,
    /// The local path of the actor.
    pub(super) follower: String,
    /// Whether other actors receive records of the same journal. If so, the timestamps of the
    /// records do not show which records this actor has handled.
    pub(super) is_shared: bool,
    /// The [formats](crate::format) of the records. Each record refers to its format by an index
    /// into this list. A further entry [marks](Self::mark_as_retry) a retry.
    pub(super) formats: Vec<String>,
    /// The records. An empty list turns the batch into a control request:
    ///
    /// - If the batch is not shared, the actor is new to the journal, and its node must reset the
    ///   actor's position.
    /// - If the batch is shared, the node must [report](BatchResult::in_term) the actor's position
    ///   in the term `source`.
    pub(super) records: Vec<Record>,
    /// The name of the follower, if the batch has arrived as a [`NamedBatch`].
    #[serde(skip)]
    pub(super) name: Option<String>,
}

/// A batch for a [named](super::FollowerBuilder::named) follower. The actor's node keeps the
/// position under that name instead of its own address.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct NamedBatch {
    pub(super) name: String,
    pub(super) batch: Batch,
}

/// The result of a batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BatchResult {
    /// The number of the record up to which all records are handled, or 0 if the first record of
    /// the batch is not handled.
    ///
    /// A number before the batch, together with `failure`, means that the follower has
    /// [lost](super::restored) the records after that number.
    pub(super) through: u64,
    /// The reason why the actor did not handle the next record.
    pub(super) failure: Option<Failure>,
    /// The processing time in milliseconds.
    pub(super) elapsed_ms: u32,
}

/// The reason why a record was not handled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Failure {
    pub(super) reason: Reason,
    pub(super) why: Option<String>,
}

impl Batch {
    /// Marks a shared batch as a single follower's retry of one parked record. The mark is an
    /// unused entry of `formats`, which nodes that do not know the mark ignore.
    pub(super) fn mark_as_retry(&mut self) {
        self.formats.push(RETRY_MARK.to_owned());
    }

    pub(super) fn is_retry(&self) -> bool {
        self.records.len() == 1 && self.formats.get(1).is_some_and(|entry| entry == RETRY_MARK)
    }
}

impl Failure {
    /// Creates a failure without a description.
    pub(super) fn new(reason: Reason) -> Self {
        Self { reason, why: None }
    }

    /// Creates a failure for a record that never reached the actor.
    pub(super) fn undelivered(detail: String) -> Self {
        Self { reason: Reason::Unreachable, why: Some(detail) }
    }

    /// Creates a failure for an actor that is still processing the previously delivered record
    /// `number`.
    pub(super) fn busy(number: u64, next: Option<&Record>) -> Self {
        let is_same = next.is_some_and(|next| next.number == number);
        let which = if is_same { "this record".to_owned() } else { format!("record {number}") };
        let detail = Some(format!("the actor is still processing {which}"));
        Self { reason: Reason::MailboxFull, why: detail }
    }

    /// Returns whether the actor is still processing a record or has no capacity.
    pub(super) fn is_busy(&self) -> bool {
        self.reason == Reason::MailboxFull
    }

    /// Creates a failure for a record that may be crashing the actor's process.
    pub(super) fn suspected_crash() -> Self {
        let detail = "the actor's node terminated or was disconnected while the actor was \
             processing the record";
        Self { reason: Reason::NoReply, why: Some(detail.to_owned()) }
    }

    /// Returns whether the batch got no answer from the actor's node.
    pub(super) fn is_unanswered(&self) -> bool {
        self.reason == Reason::Unreachable || self.is_link_lost()
    }

    /// Returns whether the link was lost while the batch was in flight.
    pub(super) fn is_link_lost(&self) -> bool {
        self.reason == Reason::LinkLost
    }

    /// Returns whether the failure counts as an attempt: the record itself may be the cause, and
    /// could fail forever.
    pub(super) fn counts_as_attempt(&self) -> bool {
        matches!(
            self.reason,
            Reason::Panicked | Reason::NoReply | Reason::Undecodable | Reason::TooLarge
        )
    }

    /// Returns whether the actor does not accept the record's type, or its program does not know
    /// the type or the schema.
    pub(super) fn is_type_rejected(&self) -> bool {
        matches!(
            self.reason,
            Reason::NotAccepted | Reason::UnknownManifest | Reason::SchemaMismatch
        )
    }

    /// Returns whether the record may have terminated the actor.
    ///
    /// Some frameworks do not report panics. An error returned by the actor always has a
    /// description, so a missing reply without a description may be a panic.
    pub(super) fn may_have_stopped_actor(&self) -> bool {
        self.reason == Reason::Panicked || self.reason == Reason::NoReply && self.why.is_none()
    }
}

impl From<Failure> for BatchResult {
    /// Creates the result of a batch in which no record was handled.
    fn from(failure: Failure) -> Self {
        Self { through: 0, failure: Some(failure), elapsed_ms: 0 }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = match self.reason {
            Reason::Panicked => "the actor panicked",
            // Some frameworks do not report panics.
            Reason::NoReply => "the actor did not reply and may have panicked",
            Reason::UnknownPath => "there is no actor at this path",
            Reason::UnknownManifest => {
                "unknown manifest: the actor's program does not have this type or version"
            }
            Reason::NodeStopped => "the actor's node is shutting down",
            _ => self.reason.text(),
        };
        OneLine(self.why.as_deref().unwrap_or(reason)).fmt(f)
    }
}

impl RemoteMessage for Batch {
    const MANIFEST: &'static str = "tellwire.v2.Records";
    type Codec = Bincode;
}

impl RemoteMessage for NamedBatch {
    const MANIFEST: &'static str = "tellwire.v1.NamedRecords";
    type Codec = Bincode;
}

impl RemoteMessage for BatchResult {
    const MANIFEST: &'static str = "tellwire.v1.Handled";
    type Codec = Bincode;
}

const RETRY_MARK: &str = "retry";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::encode;

    #[test]
    fn journal_wire_format_is_stable() {
        let record = Record { number: 3, time: 4, format: 0, message: Bytes(vec![5, 6]) };
        let journal = "j".to_owned();
        let follower = "/a".to_owned();
        let formats = vec!["b:m".to_owned()];
        let records = vec![record];
        let mut bytes = Vec::new();
        let batch =
            Batch { source: 2, journal, follower, is_shared: false, formats, records, name: None };
        encode(&batch, &mut bytes).unwrap();
        assert_eq!(bytes, b"\x02\x01j\x02/a\x00\x01\x03b:m\x01\x03\x04\x00\x02\x05\x06");
        let failure = Some(Failure { reason: Reason::Panicked, why: Some("w".to_owned()) });
        let mut bytes = Vec::new();
        encode(&BatchResult { through: 1, failure, elapsed_ms: 9 }, &mut bytes).unwrap();
        assert_eq!(bytes, b"\x01\x01\x06\x01\x01w\x09");
    }
}
