//! The sinks: traits through which inbound tells and gossip leave the links.

use std::fmt;
use std::sync::Arc;

use crate::address::{Address, UniqueAddress};
use crate::codec::{CodecFault, DecodeError};
use crate::event::Reason;
use crate::node::peer::reply_to::ReplyTo;
use crate::path::ActorPath;
#[cfg(feature = "otel")]
use crate::trace::TraceParent;

/// The receiver of every inbound tell of a node, still encoded.
///
/// The default is the [`Directory`](crate::node::Directory), which leads to mailboxes; replace it
/// with [`NodeBuilder::sink`](crate::node::NodeBuilder::sink). A sink is called on the task that
/// reads the peer's link, one tell after the other, so it must not block: a slow sink stalls that
/// peer's tells. A panic loses only the tell at hand.
pub trait RemoteMessageSink: Send + Sync + 'static {
    /// Takes one tell.
    ///
    /// # Errors
    /// [`DeliverError`] turns the tell into one dead letter with its reason; an ask is answered
    /// with it.
    fn deliver(&self, tell: InboundTell<'_>) -> Result<(), DeliverError>;
}

/// The receiver of the gossip PDUs that share the associations with the tells.
///
/// Called like a [`RemoteMessageSink`]; `from` is the verified peer of the association.
pub trait GossipSink: Send + Sync + 'static {
    /// Takes one PDU.
    fn receive(&self, from: &UniqueAddress, pdu: &[u8]);

    /// Returns whether a node is a member of the cluster that the sink keeps, for actors that take
    /// messages of [members](crate::node::Peers::Members) only. By default nobody is.
    fn is_member(&self, node: &UniqueAddress) -> bool {
        let _ = node;
        false
    }

    /// Returns whether a member is at an address: no client is let in under that. By default none
    /// is.
    fn has_member_at(&self, address: &Address) -> bool {
        let _ = address;
        false
    }

    /// Returns a number that is another one after each change of the members, so that a link looks
    /// again what its peer may send. Without one, which is the default, it looks whenever it has
    /// read something.
    fn generation(&self) -> Option<u64> {
        None
    }
}

/// A tell as it came in.
#[derive(Debug)]
#[non_exhaustive]
pub struct InboundTell<'a> {
    /// The local path it is for, such as `/user/echo`; checked against the grammar.
    pub target: &'a str,
    /// The wire name of the payload, `codec:manifest`.
    pub wire_name: &'a str,
    /// The encoded message: a slice of the link's buffer.
    pub payload: &'a [u8],
    /// The actor that sent it, if it said so.
    pub sender: Option<Arc<ActorPath>>,
    /// The handle to reply with, if it is an ask. Dropping it ends the ask with
    /// [`Reason::NoReply`].
    pub reply: Option<ReplyTo>,
    /// The span that it was sent in, if that is in a trace.
    #[cfg(feature = "otel")]
    pub trace_parent: Option<TraceParent>,
    /// The node it came from.
    pub peer: &'a UniqueAddress,
    /// The names in that node's certificate, none if its link has no certificates.
    pub peer_names: &'a [String],
}

/// Why a sink refused a tell.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct DeliverError {
    /// The reason that the dead letter carries.
    pub reason: Reason,
    /// The details in words, for people.
    pub detail: Option<String>,
}

impl DeliverError {
    /// Returns the error for `reason`, without details.
    #[must_use]
    pub fn new(reason: Reason) -> Self {
        Self { reason, detail: None }
    }
}

impl From<Reason> for DeliverError {
    fn from(reason: Reason) -> Self {
        Self::new(reason)
    }
}

impl From<DecodeError> for DeliverError {
    fn from(error: DecodeError) -> Self {
        let reason = match &error {
            DecodeError::Unknown { .. } => Reason::UnknownManifest,
            DecodeError::Codec(error) if *error.fault() == CodecFault::Panicked => Reason::Panicked,
            _ => Reason::Undecodable,
        };
        Self { reason, detail: Some(error.to_string()) }
    }
}

impl fmt::Debug for dyn RemoteMessageSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RemoteMessageSink")
    }
}

impl fmt::Debug for dyn GossipSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GossipSink")
    }
}
