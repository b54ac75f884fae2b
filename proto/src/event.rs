//! What happened on a node: reasons, dead letters and events.
//!
//! Floor 0: words only. `node/observers.rs` counts and publishes them.

mod one_line;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::one_line::OneLine;
#[doc(hidden)]
pub use self::one_line::{Words, brief};
#[doc(hidden)]
#[expect(deprecated, reason = "the released paths of these items")]
pub use crate::compat::{CALLED_FROM, CHECKED_AT, cause};

use crate::address::{Address, Uid, UniqueAddress};
use crate::path::ActorPath;

/// Why a message became a dead letter.
///
/// The reasons travel on the wire when a peer refuses an ask; their order is frozen, new ones go to
/// the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Reason {
    /// No actor is registered at the path.
    UnknownPath,
    /// No codec is registered for the `codec:manifest` name: the program of the node that gets the
    /// message needs a line for it in [`remote_messages!`](crate::remote_messages).
    UnknownManifest,
    /// The actor at the path does not take messages of this type.
    NotAccepted,
    /// The payload is not what its manifest promises.
    Undecodable,
    /// The actor's mailbox has no room.
    MailboxFull,
    /// The actor's mailbox is closed: its receiver was dropped.
    MailboxGone,
    /// The mailbox, sink or decoder panicked on it.
    Panicked,
    /// A custom sink refused it.
    SinkRefused,
    /// The actor dropped an ask without a reply.
    NoReply,
    /// The actor stopped while the message waited in its mailbox.
    ActorStopped,
    /// The peer could not be reached until the give-up time was over.
    Unreachable,
    /// The peer refused the handshake.
    HandshakeRefused,
    /// The link broke after the frame was written: the peer has not received it, or this node does
    /// not know whether it has.
    LinkLost,
    /// The peer came back as a new incarnation; what the old one held is gone.
    NewIncarnation,
    /// The peer said goodbye while the message waited here.
    PeerStopped,
    /// This node stopped while the message waited here.
    NodeStopped,
    /// The frame breaks the rules of the wire or of the paths.
    Malformed,
    /// The reply has no room in the outbox towards the asker.
    OutboxFull,
    /// This node has quarantined the peer's incarnation.
    Quarantined,
    /// The message is larger than the peer accepts.
    TooLarge,
    /// Sender and receiver know the manifest with different schemas.
    SchemaMismatch,
    /// The timeout of an ask passed while the ask was queued, so the actor skipped it. Only the
    /// actor's node reports this reason; the asker gets its timeout.
    Expired,
}

impl Reason {
    /// All reasons, in the order of their counters.
    ///
    /// The array grows when a reason is added; write `Reason::ALL.len()` where a length is needed.
    pub const ALL: [Self; 22] = [
        Self::UnknownPath,
        Self::UnknownManifest,
        Self::NotAccepted,
        Self::Undecodable,
        Self::MailboxFull,
        Self::MailboxGone,
        Self::Panicked,
        Self::SinkRefused,
        Self::NoReply,
        Self::ActorStopped,
        Self::Unreachable,
        Self::HandshakeRefused,
        Self::LinkLost,
        Self::NewIncarnation,
        Self::PeerStopped,
        Self::NodeStopped,
        Self::Malformed,
        Self::OutboxFull,
        Self::Quarantined,
        Self::TooLarge,
        Self::SchemaMismatch,
        Self::Expired,
    ];

    /// Returns the reason as a short phrase.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::UnknownPath => "unknown path",
            Self::UnknownManifest => "unknown manifest",
            Self::NotAccepted => "not accepted by the actor",
            Self::Undecodable => "undecodable payload",
            Self::MailboxFull => "mailbox full",
            Self::MailboxGone => "mailbox gone",
            Self::Panicked => "panicked",
            Self::SinkRefused => "refused by the sink",
            Self::NoReply => "no reply",
            Self::ActorStopped => "actor stopped",
            Self::Unreachable => "peer unreachable",
            Self::HandshakeRefused => "handshake refused",
            Self::LinkLost => "link lost",
            Self::NewIncarnation => "peer restarted",
            Self::PeerStopped => "peer stopped",
            Self::NodeStopped => "node stopped",
            Self::Malformed => "malformed frame",
            Self::OutboxFull => "outbox full",
            Self::Quarantined => "peer quarantined",
            Self::TooLarge => "too large for the peer",
            Self::SchemaMismatch => "schema mismatch",
            Self::Expired => "ask expired",
        }
    }

    /// Returns whether an actor may have processed the ask that failed for it.
    #[must_use]
    pub const fn may_have_run(self) -> bool {
        match self {
            Self::LinkLost
            | Self::NewIncarnation
            | Self::NoReply
            | Self::Panicked
            // These two may be about the reply.
            | Self::TooLarge
            | Self::OutboxFull => true,
            Self::UnknownPath
            | Self::UnknownManifest
            | Self::NotAccepted
            | Self::Undecodable
            | Self::MailboxFull
            | Self::MailboxGone
            | Self::SinkRefused
            | Self::ActorStopped
            | Self::Unreachable
            | Self::HandshakeRefused
            | Self::PeerStopped
            | Self::NodeStopped
            | Self::Malformed
            | Self::Quarantined
            | Self::SchemaMismatch
            | Self::Expired => false,
        }
    }

    /// Returns the reason to report to a peer in place of this one. Older nodes cannot decode a
    /// reason that they do not know, so such a reason travels as the closest one that they know.
    #[must_use]
    pub const fn for_peer(self) -> Self {
        match self {
            Self::Expired => Self::MailboxFull,
            known => known,
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}

/// A dead letter: one or more tells that were not delivered, and why.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetter {
    /// Why they were not delivered.
    pub reason: Reason,
    /// The actor they were for; none if a broken link lost several at once.
    pub target: Option<ActorPath>,
    /// Their `codec:manifest` name; none if a broken link lost several at once.
    pub manifest: Option<String>,
    /// The node at the other end: the sender's on the receiving side, the target's on the sending
    /// side.
    pub peer: Option<Address>,
    /// How many tells this stands for, at least 1.
    pub count: u64,
    /// What went wrong in words, for example the codec's error.
    pub detail: Option<String>,
    /// The peer that refused them and said so; none for what ended on this node.
    pub refused_by: Option<Address>,
}

impl DeadLetter {
    /// Creates the dead letter of one tell, with nothing known but the reason.
    #[must_use]
    pub fn new(reason: Reason) -> Self {
        Self {
            reason,
            target: None,
            manifest: None,
            peer: None,
            count: 1,
            detail: None,
            refused_by: None,
        }
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ", self.count)?;
        f.write_str(self.manifest.as_deref().unwrap_or("of several types"))?;
        match (&self.target, &self.peer) {
            (Some(target), _) => write!(f, " for {target}")?,
            (None, Some(peer)) => write!(f, " between this node and {peer}")?,
            (None, None) => {}
        }
        write!(f, ": {}", self.reason)?;
        self.detail.as_ref().map_or(Ok(()), |detail| write!(f, ", {detail}"))
    }
}

/// On one line, whatever its sender wrote.
impl fmt::Display for DeadLetter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        OneLine(Words(|f| self.write(f))).fmt(f)
    }
}

/// A change in a node's associations or membership that an operator may want to see.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeEvent {
    /// A link to the peer is up: tells flow.
    AssociationUp {
        /// The peer's incarnation.
        peer: UniqueAddress,
    },
    /// The link to the peer is gone; it is dialled again while something waits for it.
    AssociationDown {
        /// The peer's address.
        peer: Address,
        /// What ended the link, in words.
        why: String,
    },
    /// Another incarnation answers at the peer's address.
    NewIncarnation {
        /// The incarnation that is gone.
        previous: UniqueAddress,
        /// The one that answers.
        current: UniqueAddress,
    },
    /// Frames were written to a link that broke. The peer has not received them, or this node does
    /// not know whether it has.
    PossiblyLost {
        /// The peer's address.
        peer: Address,
        /// How many tells and replies.
        count: u64,
    },
    /// The peer was unreachable for `give_up_after`: what waited for it became dead letters.
    GaveUp {
        /// The peer's address.
        peer: Address,
        /// What the last attempt failed with, in words.
        why: String,
    },
    /// This node never talks to the incarnation again.
    Quarantined {
        /// The incarnation.
        peer: UniqueAddress,
    },
    /// The peer never talks to this node's incarnation again; if it is a member of its cluster,
    /// this node has been removed there, and ends its membership.
    QuarantinedBy {
        /// The peer's address.
        peer: Address,
    },
    /// A handshake was refused, by this node or by the peer.
    HandshakeRefused {
        /// The peer, as far as it is known.
        peer: Option<Address>,
        /// The incarnation that asked, where this node refused.
        uid: Option<Uid>,
        /// The reason, in words.
        why: String,
    },
    /// Another node than the one asked for has answered and said who it is, as behind another
    /// spelling of its address. A seed is known by the address of the answer from then on.
    Introduced {
        /// The address that was dialled.
        asked: Address,
        /// The address that the node which answered advertises; this node's own if it has dialled
        /// itself.
        answered: Address,
    },
    /// An actor of this node panicked, and is stopped.
    ActorPanicked {
        /// Its path.
        path: ActorPath,
    },
    /// This node is no longer in a cluster. Unless it has left by itself, it shuts down if
    /// [`when_downed`](crate::settings::ClusterTaskSettings::when_downed) says so.
    MembershipEnded {
        /// What ended it, in words.
        why: String,
    },
    /// The certificate of this node has expired or soon will, or does not name the node's address.
    Certificate {
        /// What is wrong with it, in words.
        why: String,
    },
    /// The peer's codec registry differs from this node's.
    RegistryDiffers {
        /// The peer's incarnation.
        peer: UniqueAddress,
        /// What differs.
        difference: RegistryDifference,
    },
}

/// On one line, whatever a peer wrote.
impl fmt::Display for NodeEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        OneLine(Words(|f| self.write(f))).fmt(f)
    }
}

impl NodeEvent {
    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AssociationUp { peer } => write!(f, "the association with {peer} is up"),
            Self::AssociationDown { peer, why } => {
                write!(f, "the association with {peer} has ended: {why}")
            }
            Self::NewIncarnation { previous, current } => {
                write!(f, "{current} has restarted, and was {} before", previous.uid())
            }
            Self::PossiblyLost { peer, count } => {
                write!(f, "tells and replies to {peer} that may be lost: {count}")
            }
            Self::GaveUp { peer, why } => write!(f, "gave up reaching {peer}: {why}"),
            Self::Quarantined { peer } => write!(f, "{peer} is quarantined"),
            Self::QuarantinedBy { peer } => write!(f, "{peer} has quarantined this node"),
            Self::HandshakeRefused { peer: Some(peer), why, .. } => {
                write!(f, "a handshake with {peer} was refused: {why}")
            }
            Self::HandshakeRefused { peer: None, why, .. } => {
                write!(f, "a handshake was refused: {why}")
            }
            Self::Introduced { asked, answered } => write!(f, "{answered} answers at {asked}"),
            Self::ActorPanicked { path } => write!(f, "{path} panicked, and is stopped"),
            Self::MembershipEnded { why } => write!(f, "this node is in no cluster: {why}"),
            Self::Certificate { why } => f.write_str(why),
            Self::RegistryDiffers { peer, difference } => {
                write!(f, "the codec registry of {peer} differs: {difference}")
            }
        }
    }
}

/// How a peer's codec registry differs from this node's. Each list is cut off at
/// [`MAX_LISTED`](Self::MAX_LISTED).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RegistryDifference {
    /// Names, as `codec:manifest`, that only the peer accepts.
    pub unknown_here: Vec<String>,
    /// Names that only this node accepts.
    pub unknown_there: Vec<String>,
    /// Names that both know with different schemas: tells of them are refused on either side.
    pub mismatches: Vec<SchemaMismatch>,
    /// How many names the three lists left out.
    pub more: usize,
}

impl RegistryDifference {
    /// The most names in each list.
    pub const MAX_LISTED: usize = 32;
}

impl fmt::Display for RegistryDifference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let only = |side: &str, names: &[String]| {
            (!names.is_empty()).then(|| format!("only {side} accepts {}", names.join(", ")))
        };
        let here = only("this node", &self.unknown_there);
        let there = only("the peer", &self.unknown_here);
        let schemas = self.mismatches.iter().map(SchemaMismatch::to_string);
        let more = (self.more > 0).then(|| format!("{} more names differ", self.more));
        let parts: Vec<_> = here.into_iter().chain(there).chain(schemas).chain(more).collect();
        f.write_str(&parts.join("; "))
    }
}

/// A manifest that two nodes know with different schemas.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SchemaMismatch {
    /// The name, as `codec:manifest`.
    pub wire_name: String,
    /// The schema hash on this node.
    pub here: u64,
    /// The schema hash on the peer.
    pub there: u64,
}

impl SchemaMismatch {
    #[doc(hidden)]
    pub fn new(wire_name: String, here: u64, there: u64) -> Self {
        Self { wire_name, here, there }
    }
}

impl fmt::Display for SchemaMismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { wire_name, here, there } = self;
        write!(f, "`{wire_name}` has the schema {here:016x} here and {there:016x} at the peer")
    }
}

#[cfg(test)]
mod tests {
    use super::{NodeEvent, RegistryDifference, SchemaMismatch};

    #[test]
    fn an_event_is_shown_in_words() {
        let peer = "mem://A@h.test:10#0000000000000007".parse().unwrap();
        let difference = RegistryDifference {
            unknown_here: vec!["json:a.v1.A".to_owned(), "json:a.v1.B".to_owned()],
            unknown_there: Vec::new(),
            mismatches: vec![SchemaMismatch::new("json:a.v1.C".to_owned(), 1, 2)],
            more: 3,
        };
        let event = NodeEvent::RegistryDiffers { peer, difference };
        let expected = "the codec registry of mem://A@h.test:10#0000000000000007 differs: \
                        only the peer accepts json:a.v1.A, json:a.v1.B; \
                        `json:a.v1.C` has the schema 0000000000000001 here and 0000000000000002 \
                        at the peer; 3 more names differ";
        assert_eq!(event.to_string(), expected);
    }
}
