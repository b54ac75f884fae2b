//! What the nodes at both ends of a journal that is followed tell each other, to `/system/journal`.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::versions::{V1, Versioned, remove_hashes};
pub(super) use crate::codec::Bytes;
use crate::codec::{Bincode, CodecFault, Encoding, RemoteMessage};
use crate::event::{OneLine, Reason};
use crate::store::Record;

/// Records for an actor, in their order. Who asks is told [`Handled`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Batch {
    /// What the records are known by: the term in which one store has appended them, or that store
    /// if they are shared; and the name of the journal there.
    pub(super) source: u128,
    pub(super) journal: String,
    /// The local path of the actor.
    pub(super) follower: String,
    /// Whether other actors get records of the same journal, so that their times say nothing of
    /// what this one has handled.
    pub(super) is_shared: bool,
    /// The [formats](crate::format) that the records refer to by their place here.
    pub(super) formats: Vec<String>,
    /// None if the actor is new to the journal: its node is to forget what it has handled before.
    /// None, and shared: it is to [say](Handled::in_term) how far the actor has come in that term.
    /// Older versions refuse that as malformed.
    pub(super) records: Vec<Record>,
}

/// What has become of a batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Handled {
    /// The last record that is handled, as all before it; 0 if the first one is not. One before the
    /// batch, together with trouble: the follower has [lost](super::restored) what is behind that.
    pub(super) through: u64,
    /// What has kept the actor from the next one.
    pub(super) trouble: Option<Trouble>,
    /// The milliseconds that it took.
    pub(super) took: u32,
}

/// Why a record is not handled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Trouble {
    pub(super) reason: Reason,
    pub(super) why: Option<String>,
}

impl Trouble {
    /// Makes one that nobody has put into words.
    pub(super) fn of(reason: Reason) -> Self {
        Self { reason, why: None }
    }

    /// Makes one for which the record never got to its actor.
    pub(super) fn in_words(why: String) -> Self {
        Self { reason: Reason::Unreachable, why: Some(why) }
    }

    /// Says that an actor is still at work with a record that it got before.
    pub(super) fn busy(number: u64, next: Option<&Record>) -> Self {
        let is_same = next.is_some_and(|next| next.number == number);
        let which = if is_same { "this record".to_owned() } else { format!("record {number}") };
        let why = Some(format!("it is still at work with {which}"));
        Self { reason: Reason::MailboxFull, why }
    }

    /// Returns whether an actor is still at work, or has no room.
    pub(super) fn is_busy(&self) -> bool {
        self.reason == Reason::MailboxFull
    }

    /// Says that a record may be what ends the process of its actor.
    pub(super) fn fatal() -> Self {
        let why = "the node of its actor has ended, or was cut off, while that had it";
        Self { reason: Reason::NoReply, why: Some(why.to_owned()) }
    }

    /// Returns whether nobody has answered for the batch.
    pub(super) fn is_unreached(&self) -> bool {
        self.reason == Reason::Unreachable || self.is_link_lost()
    }

    /// Returns whether the link has ended while its node had the batch.
    pub(super) fn is_link_lost(&self) -> bool {
        self.reason == Reason::LinkLost
    }

    /// Returns whether the actor has had the record, and may fail with it for ever.
    pub(super) fn is_its_fault(&self) -> bool {
        matches!(
            self.reason,
            Reason::Panicked | Reason::NoReply | Reason::Undecodable | Reason::TooLarge
        )
    }

    /// Returns whether the actor takes no such record, or its program knows no such type.
    pub(super) fn is_unfit(&self) -> bool {
        matches!(
            self.reason,
            Reason::NotAccepted | Reason::UnknownManifest | Reason::SchemaMismatch
        )
    }

    /// Returns whether the record may have ended the actor. Not each framework tells of a panic,
    /// but an error that an actor returns has words.
    pub(super) fn may_have_ended_it(&self) -> bool {
        self.reason == Reason::Panicked || self.reason == Reason::NoReply && self.why.is_none()
    }
}

impl From<Trouble> for Handled {
    /// Says why none of a batch is handled.
    fn from(trouble: Trouble) -> Self {
        Self { through: 0, trouble: Some(trouble), took: 0 }
    }
}

impl fmt::Display for Trouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = match self.reason {
            Reason::Panicked => "the actor panicked",
            // Not each framework tells of a panic.
            Reason::NoReply => "the actor has given no reply, and may have panicked",
            Reason::UnknownPath => "there is no actor at this path",
            Reason::UnknownManifest => {
                "unknown manifest: its program lacks this type, or this version"
            }
            Reason::NodeStopped => "its node is about to stop",
            _ => self.reason.text(),
        };
        OneLine(self.why.as_deref().unwrap_or(reason)).fmt(f)
    }
}

impl RemoteMessage for Batch {
    const MANIFEST: &'static str = "tellwire.v2.Records";
    type Codec = Bincode;
    const ENCODINGS: &'static [&'static [Encoding<Self>]] = &[
        &[Encoding::new::<Bincode>(Self::MANIFEST, None)],
        &[Encoding::new::<V1>(Self::V1, None)],
    ];
}

impl Versioned for Batch {
    const V1: &'static str = "tellwire.v1.Records";

    fn remove_hashes(&mut self) -> Result<(), CodecFault> {
        remove_hashes(&mut self.formats);
        Ok(())
    }
}

impl RemoteMessage for Handled {
    const MANIFEST: &'static str = "tellwire.v1.Handled";
    type Codec = Bincode;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::encode;

    #[test]
    fn what_nodes_of_other_versions_say_about_journals_stays_the_same() {
        let record = Record { number: 3, time: 4, format: 0, message: Bytes(vec![5, 6]) };
        let (journal, follower) = ("j".to_owned(), "/a".to_owned());
        let (formats, records) = (vec!["b:m".to_owned()], vec![record]);
        let mut bytes = Vec::new();
        let batch = Batch { source: 2, journal, follower, is_shared: false, formats, records };
        encode(&batch, &mut bytes).unwrap();
        assert_eq!(bytes, b"\x02\x01j\x02/a\x00\x01\x03b:m\x01\x03\x04\x00\x02\x05\x06");
        let trouble = Some(Trouble { reason: Reason::Panicked, why: Some("w".to_owned()) });
        let mut bytes = Vec::new();
        encode(&Handled { through: 1, trouble, took: 9 }, &mut bytes).unwrap();
        assert_eq!(bytes, b"\x01\x01\x06\x01\x01w\x09");
    }
}
