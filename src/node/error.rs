//! Error types for resolving paths, sending tells and making asks.

use std::time::Duration;

use crate::codec::{CodecError, DecodeError};
use crate::event::{OneLine, Reason};
use crate::path::PathError;
use crate::transport::missing_transport_hint;

/// The error returned when a path cannot be resolved to a reference.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ResolveError {
    /// The caller passed a syntactically invalid path.
    #[error(transparent)]
    Path(#[from] PathError),
    /// This node has no transport for the scheme of the path's address.
    #[error("no transport for scheme `{scheme}`: {}", missing_transport_hint(scheme))]
    UnknownScheme {
        /// The unsupported scheme.
        scheme: String,
    },
    /// The path belongs to another actor system. Nodes communicate only within their own system.
    #[error("the path belongs to system `{theirs}`, but this node belongs to `{ours}`")]
    OtherSystem {
        /// The name of this node's system.
        ours: String,
        /// The name of the system in the path.
        theirs: String,
    },
    /// This node has reached its maximum number of peers (`inbound.max_peers`).
    #[error("too many peers (limit {limit}, set by `inbound.max_peers`)")]
    TooManyPeers {
        /// The maximum number of peers.
        limit: usize,
    },
    /// The address is this node's own, but the operation requires a peer.
    #[error("the address is this node's own")]
    Own,
    /// This node has stopped.
    #[error("this node has stopped")]
    Stopped,
}

/// The error returned when a tell is refused. Nothing was sent.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TellError {
    /// The peer's outbox is full, or the limit of messages queued for a slow actor has been
    /// reached.
    ///
    /// Retry later, or use [`RemoteRef::send`](crate::RemoteRef::send) to wait for capacity.
    #[error(
        "the peer's outbox or the queue for a slow actor is full (limits set by the `outbox` \
         settings); use `send` to wait for capacity"
    )]
    Full,
    /// The encoded message exceeds the size limit of this node or of the peer. Do not retry.
    #[error(
        "a message of {size} bytes exceeds the limit of {limit} (`inbound.max_message` of either \
         node)"
    )]
    TooLarge {
        /// The size of the encoded message, in bytes.
        size: usize,
        /// The size limit, in bytes: the smaller of the two nodes' `inbound.max_message`.
        limit: usize,
    },
    /// The message cannot be encoded. Do not retry.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// The peer accepts the message type in none of the versions and formats that this program has.
    ///
    /// Retries fail until the peer is restarted with a build that lists the type in
    /// [`remote_messages!`](crate::remote_messages).
    #[error("the peer does not accept `{manifest}`, nor any older version or other format of it")]
    UnknownToPeer {
        /// The manifest of the message.
        manifest: &'static str,
    },
    /// Both nodes know the manifest, but with different schemas, so the peer would decode the
    /// message incorrectly.
    ///
    /// Retries fail until one of the nodes is restarted with a different build.
    #[error("schema mismatch for `{manifest}`: {here:016x} on this node, {there:016x} on the peer")]
    SchemaMismatch {
        /// The manifest of the message.
        manifest: &'static str,
        /// The schema hash on this node.
        here: u64,
        /// The schema hash on the peer.
        there: u64,
    },
    /// The peer accepts the message type only in other formats.
    ///
    /// Enable a common format where the message type is registered, for example with
    /// `codecs = [Bincode, Json]`.
    #[error(
        "the peer accepts `{manifest}` as {}, not as {codec}: add that format to the type's \
         `codecs` on the peer, or one of the peer's formats on this node",
        formats.join(", ")
    )]
    OtherFormats {
        /// The manifest of the message.
        manifest: &'static str,
        /// The format in which the message would have been sent.
        codec: String,
        /// The formats that the peer accepts.
        formats: Vec<String>,
    },
    /// The caller passed a text that is not a valid wire name.
    #[error(
        "invalid wire name `{}`; expected a format and a manifest, such as `json:shop.v1.AddItem`",
        crate::event::OneLine(wire_name)
    )]
    WireName {
        /// The beginning of the invalid text.
        wire_name: String,
    },
    /// This program has reached the limit on distinct wire names for [untyped
    /// messages](crate::RemoteRef::tell_encoded).
    #[error("too many distinct wire names for untyped messages (limit {limit})")]
    TooManyNames {
        /// The maximum number of distinct wire names.
        limit: u16,
    },
    /// This node has stopped. Do not retry.
    #[error("this node has stopped")]
    Stopped,
    /// There is no room to tell the peer how the message was written, so the peer could misread it.
    /// Types that were sent to this peer before are not affected. Do not retry.
    #[error(
        "the layout of the message cannot be announced, because the layouts for this peer have \
         reached their limit (2 MiB, or 1 MiB for forwarded messages); use fewer or smaller types"
    )]
    TooManyFormats,
}

impl TellError {
    /// Returns the reason to report for a missing reply, if this error prevented the reply from
    /// being sent.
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
            | Self::TooManyFormats
            | Self::Stopped => Reason::NoReply,
        }
    }
}

/// The error returned when an ask does not get a reply.
///
/// Use [`may_have_run`](Self::may_have_run) to find out whether the actor may have processed the
/// ask anyway.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AskError {
    /// The ask was refused. Nothing was sent.
    #[error(transparent)]
    Tell(#[from] TellError),
    /// Too many asks to the peer are pending (`outbox.max_asks`). Nothing was sent.
    #[error("too many pending asks to this peer (limit {limit}, set by `outbox.max_asks`)")]
    TooManyAsks {
        /// The maximum number of pending asks per peer.
        limit: usize,
    },
    /// The ask timed out. The actor may or may not have processed the ask.
    #[error("no reply within {0:?}")]
    Timeout(Duration),
    /// The ask ended without a reply.
    ///
    /// With [`Reason::LinkLost`], [`Reason::NewIncarnation`], [`Reason::NoReply`] and
    /// [`Reason::Panicked`], the actor may have processed the ask. The same applies to
    /// [`Reason::TooLarge`] and [`Reason::OutboxFull`], which may refer to the reply. With any
    /// other reason, the ask was not processed.
    ///
    /// If the reason has a [remedy](Reason::remedy), the caller's node also logs a warning with the
    /// actor's path and the message type.
    // Programs match on this variant, so it cannot gain fields for the path and the message type.
    #[error("the ask failed: {}{}", .0, hint(*.0))]
    Failed(Reason),
    /// The peer could not be reached in time. A queued message may still be delivered if the peer
    /// becomes reachable soon.
    #[error("{}{}", crate::phrase::NOT_REACHED, OneLine(.why))]
    Unreached {
        /// The error message of the last connection attempt.
        why: String,
    },
    /// The actor failed with the given error message. The actor may have done part of the work.
    #[error("the actor failed: {}", OneLine(.0))]
    ActorFailed(String),
    /// The reply arrived, but this node could not decode it.
    #[error("the reply cannot be decoded: {0}")]
    Reply(DecodeError),
    /// A built-in actor or an entity has asked itself. Nothing was sent.
    ///
    /// The actor could never reply, because an actor handles one message at a time.
    #[error("an actor cannot ask itself, because it handles one message at a time; use `tell`")]
    SelfAsk,
}

impl AskError {
    /// Returns whether the actor may have processed the ask, or may still do so.
    ///
    /// If the result is `false`, the ask can be retried on the same or another actor without being
    /// processed twice.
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

    /// Returns whether the ask may have succeeded, so that a persistent entity may have stored its
    /// change.
    ///
    /// Unlike [`may_have_run`](Self::may_have_run), the result is `false` if the handler has
    /// returned an error or panicked, or if the store has refused the commit.
    #[must_use]
    pub fn may_have_succeeded(&self) -> bool {
        match self {
            Self::ActorFailed(error) => crate::phrase::says_outcome_is_unknown(error),
            Self::Failed(Reason::Panicked) => false,
            _ => self.may_have_run(),
        }
    }
}

/// Returns the remedy for `reason` in parentheses, or a hint on where to find the underlying cause.
fn hint(reason: Reason) -> String {
    let hint = match reason {
        Reason::HandshakeRefused => {
            Some("for the cause, see the log or `NodeEvent::HandshakeRefused`")
        }
        Reason::Unreachable => Some("for the cause, see the log or `explain`"),
        _ => reason.remedy(),
    };
    hint.map(|hint| format!(" ({hint})")).unwrap_or_default()
}

debug_in_words!(ResolveError, TellError, AskError);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_without_details_refers_to_log() {
        for reason in [Reason::HandshakeRefused, Reason::Unreachable] {
            assert!(AskError::Failed(reason).to_string().contains("see the log"), "{reason}");
        }
    }

    #[test]
    fn may_have_run_distinguishes_uncertain_from_unprocessed_asks() {
        let unreached = AskError::Unreached { why: "Connection refused".to_owned() };
        for error in [
            AskError::Timeout(Duration::from_secs(1)),
            unreached,
            AskError::ActorFailed("no tea".to_owned()),
            AskError::Failed(Reason::LinkLost),
            AskError::Failed(Reason::TooLarge),
        ] {
            assert!(error.may_have_run(), "{error}");
        }
        for error in [
            AskError::Tell(TellError::Full),
            AskError::TooManyAsks { limit: 1 },
            AskError::Failed(Reason::UnknownPath),
            AskError::Failed(Reason::PeerStopped),
        ] {
            assert!(!error.may_have_run(), "{error}");
        }
    }
}
