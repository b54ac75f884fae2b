//! Why there is no way to an actor, why a message was not sent, and why an ask has no reply.

use std::time::Duration;

use crate::codec::{CodecError, DecodeError};
use crate::event::{OneLine, Reason};
use crate::path::PathError;
use crate::transport::how_to_add;

/// Why a path gives no ref.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ResolveError {
    /// The path breaks the grammar; the caller's fault.
    #[error(transparent)]
    Path(#[from] PathError),
    /// No transport of this node speaks the scheme of the path's address; the caller's fault.
    #[error("no transport for scheme `{scheme}`: {}", how_to_add(scheme))]
    UnknownScheme {
        /// The scheme.
        scheme: String,
    },
    /// The path belongs to another actor system, which this node does not talk to.
    #[error("the path is in system `{theirs}`, this node in `{ours}`")]
    OtherSystem {
        /// This node's system.
        ours: String,
        /// The path's system.
        theirs: String,
    },
    /// This node knows as many peers as it may (`inbound.max_peers`).
    #[error("this node knows {limit} peers or more, and takes no other (`inbound.max_peers`)")]
    TooManyPeers {
        /// The bound.
        limit: usize,
    },
    /// This node itself is meant where only a peer can be.
    #[error("the address is this node's own")]
    Own,
    /// This node has stopped.
    #[error("this node has stopped")]
    Stopped,
}

/// Why a tell was refused; nothing was sent.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TellError {
    /// The outbox to the peer is full, or the actor is slow and as much waits for it as may. Try
    /// again later, or wait with [`RemoteRef::send`](crate::RemoteRef::send).
    #[error(
        "the outbox to the peer or the slow actor has no room, which the `outbox` settings bound; `send` waits \
         for some"
    )]
    Full,
    /// The encoded message is larger than either node takes. The caller's fault; do not retry.
    #[error(
        "a message of {size} bytes is larger than {limit} (`inbound.max_message` of either node)"
    )]
    TooLarge {
        /// Its encoded size in bytes.
        size: usize,
        /// The bound in bytes: the smaller of both nodes' `inbound.max_message`.
        limit: usize,
    },
    /// The message cannot be encoded. The caller's fault; do not retry.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// The peer's registry accepts the type in no version and format that this program has. Nothing
    /// was sent; a retry is refused until the peer is restarted with another build, which has a
    /// line for it in [`remote_messages!`](crate::remote_messages).
    #[error("the peer does not accept `{manifest}`, nor any older version or other format of it")]
    UnknownToPeer {
        /// The manifest of the message.
        manifest: &'static str,
    },
    /// Both nodes know the manifest, with different schemas: the peer would decode nonsense.
    /// Nothing was sent; a retry is refused until one of the two is restarted with another build.
    #[error("`{manifest}` has the schema {here:016x} here and {there:016x} at the peer")]
    SchemaMismatch {
        /// The manifest.
        manifest: &'static str,
        /// The schema hash on this node.
        here: u64,
        /// The schema hash on the peer.
        there: u64,
    },
    /// The peer takes the message in other formats than the one at hand; nothing was sent. The
    /// format is allowed where the message is registered: `codecs = [Bincode, Json]`.
    #[error(
        "the peer takes `{manifest}` as {}, not as {codec}: add that format to its `codecs` there, or \
         one of theirs here",
        formats.join(", ")
    )]
    OtherFormats {
        /// The manifest.
        manifest: &'static str,
        /// The format at hand.
        codec: String,
        /// Those that the peer takes.
        formats: Vec<String>,
    },
    /// A text that is no wire name; the caller's fault.
    #[error(
        "`{}` is no wire name: write format and manifest, as in `json:shop.v1.AddItem`",
        crate::event::OneLine(wire_name)
    )]
    WireName {
        /// The beginning of the text.
        wire_name: String,
    },
    /// This program has sent messages of so many [other names](crate::RemoteRef::tell_encoded), as
    /// many as it may.
    #[error("{limit} names of messages without a type are in use, as many as may be")]
    TooManyNames {
        /// The bound.
        limit: u16,
    },
    /// This node has stopped. Do not retry.
    #[error("this node has stopped")]
    Stopped,
}

impl TellError {
    /// Returns why there is no reply if this is why it was not sent.
    pub(crate) fn reason(&self) -> Reason {
        match self {
            Self::Full => Reason::OutboxFull,
            Self::TooLarge { .. } => Reason::TooLarge,
            Self::SchemaMismatch { .. } => Reason::SchemaMismatch,
            Self::Codec(_)
            | Self::UnknownToPeer { .. }
            | Self::OtherFormats { .. }
            | Self::WireName { .. }
            | Self::TooManyNames { .. }
            | Self::Stopped => Reason::NoReply,
        }
    }
}

/// Why an ask has no reply. [`may_have_run`](Self::may_have_run) says whether it was processed all
/// the same.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AskError {
    /// The ask was refused; nothing was sent.
    #[error(transparent)]
    Tell(#[from] TellError),
    /// Too many asks to the peer wait for their reply (`outbox.max_asks`); nothing was sent.
    #[error("{limit} asks to the peer wait, as many as may (`outbox.max_asks`)")]
    TooManyAsks {
        /// The bound.
        limit: usize,
    },
    /// The deadline is over. Whether the ask was processed is not known.
    #[error("no reply within {0:?}")]
    Timeout(Duration),
    /// The ask ended without a reply. With [`Reason::LinkLost`], [`Reason::NewIncarnation`],
    /// [`Reason::NoReply`] and [`Reason::Panicked`] it may have been processed, and with
    /// [`Reason::TooLarge`] and [`Reason::OutboxFull`], which may be about the reply; with the
    /// others it was not.
    #[error("the ask has failed: {}{}", .0, where_to_look(*.0))]
    Failed(Reason),
    /// The peer was not reached at all in that time, for this reason. A message that waits for it
    /// may still arrive if it comes back soon.
    #[error("{}{}", crate::compat::phrase::NOT_REACHED, OneLine(.why))]
    Unreached {
        /// What the last attempt failed with, in words.
        why: String,
    },
    /// The actor has failed, and says why in these words. It may have done part of its work.
    #[error("the actor has failed: {}", OneLine(.0))]
    ActorFailed(String),
    /// The reply came and could not be decoded here.
    #[error("the reply cannot be decoded: {0}")]
    Reply(DecodeError),
    /// A built-in actor or an entity has asked itself. It could never reply, because it handles one
    /// message at a time. Nothing was sent.
    #[error("an actor cannot ask itself, because it handles one message at a time; use `tell`")]
    SelfAsk,
}

impl AskError {
    /// Returns whether the actor may have processed the ask, or may still do so. If not, it can be
    /// asked again, or another one, and nothing is done twice.
    #[must_use]
    pub fn may_have_run(&self) -> bool {
        match self {
            Self::Tell(_) | Self::TooManyAsks { .. } | Self::SelfAsk => false,
            Self::Timeout(_) | Self::Unreached { .. } | Self::ActorFailed(_) | Self::Reply(_) => {
                true
            }
            Self::Failed(reason) => reason.may_have_run(),
        }
    }
}

/// Says where the cause is that a reason has no room for.
fn where_to_look(reason: Reason) -> &'static str {
    match reason {
        Reason::HandshakeRefused => " (the log says why, as does `NodeEvent::HandshakeRefused`)",
        Reason::Unreachable => " (the log says why, or `explain`)",
        _ => "",
    }
}

debug_in_words!(ResolveError, TellError, AskError);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_that_has_no_room_for_its_cause_says_where_that_is() {
        for reason in [Reason::HandshakeRefused, Reason::Unreachable] {
            assert!(AskError::Failed(reason).to_string().contains("the log says why"), "{reason}");
        }
    }

    #[test]
    fn an_ask_that_surely_did_not_run_is_told_from_one_that_may_have() {
        let unreached = AskError::Unreached { why: "Connection refused".to_owned() };
        for may in [
            AskError::Timeout(Duration::from_secs(1)),
            unreached,
            AskError::ActorFailed("no tea".to_owned()),
            AskError::Failed(Reason::LinkLost),
            AskError::Failed(Reason::TooLarge),
        ] {
            assert!(may.may_have_run(), "{may}");
        }
        for no in [
            AskError::Tell(TellError::Full),
            AskError::TooManyAsks { limit: 1 },
            AskError::Failed(Reason::UnknownPath),
            AskError::Failed(Reason::PeerStopped),
        ] {
            assert!(!no.may_have_run(), "{no}");
        }
    }
}
