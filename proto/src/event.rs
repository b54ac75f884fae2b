//! Node events and dead letters.
//!
//! This module contains only plain values (layer 0). `node/observers/` counts and publishes the
//! events.

mod one_line;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::one_line::OneLine;
use self::one_line::Words;
#[doc(hidden)]
pub use self::one_line::brief;

use crate::address::{Address, Uid, UniqueAddress};
use crate::path::ActorPath;

/// The reason why a message became a dead letter.
///
/// A reason is sent on the wire when a peer refuses an ask. The order of the variants is therefore
/// fixed, and new variants must be appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Reason {
    /// No actor is registered at the path.
    UnknownPath,
    /// No codec is registered for the `codec:manifest` name. The receiving program must list the
    /// message type in [`remote_messages!`](crate::remote_messages).
    UnknownManifest,
    /// The actor at the path does not accept messages of this type.
    NotAccepted,
    /// The payload cannot be decoded as the type that its manifest names.
    Undecodable,
    /// The actor's mailbox is full.
    MailboxFull,
    /// The actor's mailbox is closed, because its receiver was dropped.
    MailboxGone,
    /// The mailbox, sink or decoder panicked while processing the message.
    Panicked,
    /// A custom sink refused the message.
    SinkRefused,
    /// The actor dropped an ask without replying.
    NoReply,
    /// The actor stopped while the message was in its mailbox.
    ActorStopped,
    /// The peer remained unreachable for `give_up_after`.
    Unreachable,
    /// The peer refused the handshake.
    HandshakeRefused,
    /// The link broke after the frame was written. Either the peer did not receive the frame, or
    /// the outcome is unknown.
    LinkLost,
    /// The peer restarted as a new incarnation, and the messages held by the previous incarnation
    /// are lost. A message that was not yet acknowledged may still have been handled.
    NewIncarnation,
    /// The peer shut down gracefully while the message was queued on this node.
    PeerStopped,
    /// This node stopped while the message was still queued.
    NodeStopped,
    /// The frame violates the wire format or the rules for actor paths.
    Malformed,
    /// The reply does not fit into the outbox for the asking node.
    OutboxFull,
    /// This node has quarantined the peer's incarnation.
    Quarantined,
    /// The message is larger than the peer accepts.
    TooLarge,
    /// The sender and the receiver have different schemas for the manifest.
    SchemaMismatch,
    /// The timeout of an ask expired while the ask was queued, so the actor skipped the ask. Only
    /// the actor's node reports this reason; the caller sees a timeout.
    ///
    /// The timeout counts from the ask's arrival, so clocks need not agree. Tells never expire. An
    /// ask that is already in the mailbox of kameo, ractor or actix still runs. A custom mailbox
    /// can check `ReplyTo::is_cancelled`.
    Expired,
    /// The caller dropped an ask while the ask was queued, so the actor skipped the ask. Only the
    /// actor's node reports this reason, and does not log it.
    Cancelled,
}

impl Reason {
    /// All reasons, in the order of their counters.
    ///
    /// The array grows when a reason is added; write `Reason::ALL.len()` where a length is needed.
    pub const ALL: [Self; 23] = [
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
        Self::Cancelled,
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
            Self::Cancelled => "ask cancelled",
        }
    }

    /// Returns the remedy, if this reason usually indicates a mistake in a program. The result is
    /// `None` for other reasons, such as overload or a network fault.
    #[must_use]
    pub const fn remedy(self) -> Option<&'static str> {
        match self {
            Self::UnknownPath => Some("check the spelling, and that the actor is running"),
            Self::UnknownManifest => Some("register the message type in the receiving program"),
            Self::NotAccepted => Some(
                "add the message type with `accept` where the actor is registered, or allow the \
                 sender in `only_from`",
            ),
            Self::Undecodable | Self::SchemaMismatch => Some(
                "define the message type identically in both programs, or give the changed type a \
                 new manifest",
            ),
            _ => None,
        }
    }

    /// Returns whether an ask that failed for this reason may have been processed by the actor.
    #[must_use]
    pub const fn may_have_run(self) -> bool {
        match self {
            Self::LinkLost
            | Self::NewIncarnation
            | Self::NoReply
            | Self::Panicked
            // The next two reasons may refer to the reply instead of the request.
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
            | Self::Expired
            | Self::Cancelled => false,
        }
    }

    /// Returns the reason to report to a peer.
    ///
    /// [`Expired`](Self::Expired) and [`Cancelled`](Self::Cancelled) stay on the actor's node. A
    /// caller that still waits learns only that the actor was too busy, and may retry.
    #[doc(hidden)]
    #[must_use]
    pub const fn for_peer(self) -> Self {
        match self {
            Self::Expired | Self::Cancelled => Self::MailboxFull,
            known => known,
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}

/// A dead letter: the record of one or more undelivered tells, with the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetter {
    /// The reason why the tells were not delivered.
    pub reason: Reason,
    /// The target actor, or `None` if a broken link lost several tells at once.
    pub target: Option<ActorPath>,
    /// The `codec:manifest` name of the tells, or `None` if a broken link lost several tells at
    /// once.
    pub manifest: Option<String>,
    /// The remote node: the sending node on the receiving side, and the target's node on the
    /// sending side.
    pub peer: Option<Address>,
    /// The number of tells that this record represents, at least 1.
    pub count: u64,
    /// A human-readable description of the failure, such as the codec's error.
    pub detail: Option<String>,
    /// The peer that reported refusing the tells, or `None` if the failure occurred on this node.
    pub refused_by: Option<Address>,
}

impl DeadLetter {
    /// Creates a dead letter for a single tell, with only the reason set.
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
        f.write_str(self.manifest.as_deref().unwrap_or("messages of several types"))?;
        match (&self.target, &self.peer) {
            (Some(target), _) => write!(f, " for {target}")?,
            (None, Some(peer)) => write!(f, " between this node and {peer}")?,
            (None, None) => {}
        }
        write!(f, ": {}", self.reason)?;
        self.detail.as_ref().map_or(Ok(()), |detail| write!(f, ", {detail}"))
    }
}

/// Formats the dead letter on a single line, escaping control characters in the sender's text.
impl fmt::Display for DeadLetter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        OneLine(Words(|f| self.write(f))).fmt(f)
    }
}

/// A change in a node's associations or membership that is relevant to operators.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeEvent {
    /// A link to the peer is established, and messages can flow.
    AssociationUp {
        /// The peer's incarnation.
        peer: UniqueAddress,
    },
    /// The link to the peer was lost. The node redials as long as it has pending work for the peer.
    AssociationDown {
        /// The peer's address.
        peer: Address,
        /// A human-readable reason why the link ended.
        why: String,
    },
    /// A new incarnation has answered at the peer's address.
    NewIncarnation {
        /// The previous incarnation.
        previous: UniqueAddress,
        /// The incarnation that now answers.
        current: UniqueAddress,
    },
    /// A link broke after frames were written to it. Either the peer did not receive the frames, or
    /// the outcome is unknown.
    PossiblyLost {
        /// The peer's address.
        peer: Address,
        /// The number of affected tells and replies.
        count: u64,
    },
    /// The peer was unreachable for `give_up_after`, so the messages queued for the peer became
    /// dead letters.
    GaveUp {
        /// The peer's address.
        peer: Address,
        /// A human-readable error from the last connection attempt.
        why: String,
    },
    /// This node has quarantined an incarnation, and refuses all further contact with the
    /// incarnation.
    Quarantined {
        /// The quarantined incarnation.
        peer: UniqueAddress,
    },
    /// The peer has quarantined this node's incarnation. If the peer is a member of the same
    /// cluster, the cluster has removed this node, and this node ends its membership.
    QuarantinedBy {
        /// The peer's address.
        peer: Address,
    },
    /// A handshake was refused, by this node or by the peer.
    HandshakeRefused {
        /// The peer's address, if known.
        peer: Option<Address>,
        /// The UID of the dialling incarnation, if this node refused the handshake.
        uid: Option<Uid>,
        /// A human-readable reason for the refusal.
        why: String,
    },
    /// The answering node advertises a different address than the dialled address, for example
    /// because the same host has several names. From then on, a seed is identified by its
    /// advertised address.
    Introduced {
        /// The address that was dialled.
        asked: Address,
        /// The address that the answering node advertises. If this node has dialled itself, the
        /// value is its own address.
        answered: Address,
    },
    /// A local actor panicked and was stopped.
    ActorPanicked {
        /// The actor's path.
        path: ActorPath,
    },
    /// This node is no longer in a cluster. Unless the node left voluntarily,
    /// [`when_downed`](crate::settings::ClusterTaskSettings::when_downed) determines whether the
    /// node shuts down.
    MembershipEnded {
        /// A human-readable reason why the membership ended.
        why: String,
    },
    /// This node's certificate has expired, expires soon, or does not name the node's address.
    Certificate {
        /// A human-readable description of the problem.
        why: String,
    },
    /// The peer's codec registry differs from this node's.
    RegistryDiffers {
        /// The peer's incarnation.
        peer: UniqueAddress,
        /// The differences between the registries.
        difference: RegistryDifference,
    },
    /// A local actor has failed, and starts again with a new state.
    ActorRestarted {
        /// The actor's path.
        path: ActorPath,
        /// The number of failures since the actor last handled a message.
        failures: u32,
    },
}

/// Formats the event on a single line, escaping control characters in the peer's text.
impl fmt::Display for NodeEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        OneLine(Words(|f| self.write(f))).fmt(f)
    }
}

impl NodeEvent {
    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AssociationUp { peer } => write!(f, "the association with {peer} is up"),
            Self::AssociationDown { peer, why: reason } => {
                write!(f, "the association with {peer} has ended: {reason}")
            }
            Self::NewIncarnation { previous, current } => {
                write!(f, "{current} has restarted; its previous UID was {}", previous.uid())
            }
            Self::PossiblyLost { peer, count } => {
                write!(f, "tells and replies to {peer} may have been lost: {count}")
            }
            Self::GaveUp { peer, why: reason } => write!(f, "gave up reaching {peer}: {reason}"),
            Self::Quarantined { peer } => write!(f, "{peer} is quarantined"),
            Self::QuarantinedBy { peer } => write!(f, "{peer} has quarantined this node"),
            Self::HandshakeRefused { peer: Some(peer), why: reason, .. } => {
                write!(f, "a handshake with {peer} was refused: {reason}")
            }
            Self::HandshakeRefused { peer: None, why: reason, .. } => {
                write!(f, "a handshake was refused: {reason}")
            }
            Self::Introduced { asked, answered } => {
                write!(f, "the node at {asked} advertises the address {answered}")
            }
            Self::ActorPanicked { path } => write!(f, "{path} panicked and was stopped"),
            Self::ActorRestarted { path, .. } => write!(f, "{path} failed and was restarted"),
            Self::MembershipEnded { why: reason } => {
                write!(f, "cluster membership ended: {reason}")
            }
            Self::Certificate { why: reason } => f.write_str(reason),
            Self::RegistryDiffers { peer, difference } => {
                write!(f, "the codec registry of {peer} differs: {difference}")
            }
        }
    }
}

/// The differences between a peer's codec registry and this node's. Each list is truncated to
/// [`MAX_LISTED`](Self::MAX_LISTED) entries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RegistryDifference {
    /// The `codec:manifest` names that only the peer accepts.
    pub unknown_here: Vec<String>,
    /// The names that only this node accepts.
    pub unknown_there: Vec<String>,
    /// The names for which the nodes have different schemas. Both nodes refuse tells of these
    /// types.
    pub mismatches: Vec<SchemaMismatch>,
    /// The number of names omitted from the three lists.
    pub more: usize,
}

impl RegistryDifference {
    /// The maximum number of names in each list.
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

/// A manifest for which two nodes have different schemas.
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
    fn registry_difference_event_lists_all_differences() {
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
