//! Sinks: the traits through which links deliver inbound tells and gossip.

use std::fmt;
use std::sync::Arc;

use crate::address::{Address, UniqueAddress};
use crate::codec::{CodecEntry, CodecFault, DecodeError, RemoteMessage};
use crate::event::{Reason, SchemaMismatch, brief};
use crate::format::check_decoding;
use crate::node::mailbox::directory::Directory;
use crate::node::peer::reply_to::ReplyTo;
use crate::path::ActorPath;
#[cfg(feature = "otel")]
use crate::trace::TraceParent;

/// A receiver of all inbound tells of a node, in encoded form.
///
/// The default sink is the [`Directory`], which delivers to mailboxes. Use
/// [`NodeBuilder::wrap_sink`](crate::node::NodeBuilder::wrap_sink) to put a sink in front of the
/// directory, and [`NodeBuilder::sink`](crate::node::NodeBuilder::sink) to replace the directory.
///
/// A sink must not block. The task that reads the peer's link calls the sink for each tell in
/// sequence, so a slow sink stalls all tells from that peer. If the sink panics, only the tell
/// being delivered is lost.
///
/// Asks are also delivered to the sink, with a [reply handle](InboundTell::reply). Messages of the
/// node's built-in services are not.
///
/// # Examples
///
/// ```
/// use tellwire::Node;
/// use tellwire::event::Reason;
/// use tellwire::node::{DeliverError, InboundTell, RemoteMessageSink};
/// use tellwire::transport::InProcessNetwork;
/// use tokio::sync::mpsc;
///
/// /// Records the target path of each tell.
/// struct Recorder(mpsc::Sender<String>);
///
/// impl RemoteMessageSink for Recorder {
///     fn deliver(&self, tell: InboundTell<'_>) -> Result<(), DeliverError> {
///         let target = tell.target.to_owned();
///         self.0.try_send(target).map_err(|_| DeliverError::new(Reason::MailboxFull))
///     }
/// }
///
/// #[tokio::main]
/// async fn main() -> Result<(), Box<dyn std::error::Error>> {
///     let network = InProcessNetwork::new();
///     let builder = || Node::builder("Shop").transport(network.clone());
///     let (sender, mut targets) = mpsc::channel(16);
///     let gateway = builder().listen("mem://gateway:1").sink(Recorder(sender)).start().await?;
///     let node = builder().listen("mem://shop:1").start().await?;
///
///     node.resolve(gateway.path("/user/orders")?)?.tell(&7_u64)?;
///     assert_eq!(targets.recv().await.as_deref(), Some("/user/orders"));
///     Ok(())
/// }
/// ```
pub trait RemoteMessageSink: Send + Sync + 'static {
    /// Delivers a single tell.
    ///
    /// # Errors
    ///
    /// Returns [`DeliverError`] if the sink refuses the tell. The tell becomes a single dead letter
    /// with the error's reason, and an ask fails with the same reason.
    fn deliver(&self, tell: InboundTell<'_>) -> Result<(), DeliverError>;
}

/// A receiver of gossip PDUs, which travel on the same associations as tells.
///
/// A gossip sink is called in the same way as a [`RemoteMessageSink`], and must not block.
pub trait GossipSink: Send + Sync + 'static {
    /// Receives a PDU. `from` is the verified peer of the association.
    fn receive(&self, from: &UniqueAddress, pdu: &[u8]);

    /// Returns whether `node` is a member of the cluster that the sink maintains. The default is
    /// `false`.
    ///
    /// The result controls access to actors that accept only
    /// [members](crate::node::Peers::Members).
    fn is_member(&self, node: &UniqueAddress) -> bool {
        let _ = node;
        false
    }

    /// Returns whether a member has `address`. The default is `false`.
    ///
    /// No client is admitted under a member's address.
    fn has_member_at(&self, address: &Address) -> bool {
        let _ = address;
        false
    }

    /// Returns a number that changes whenever the membership changes.
    ///
    /// When the number changes, each link checks its peer's permissions again. With the default,
    /// `None`, a link checks the permissions after every read.
    fn generation(&self) -> Option<u64> {
        None
    }

    /// Receives a message of the failover protocol, and returns whether the message was queued.
    #[doc(hidden)]
    fn receive_roster(&self, from: &UniqueAddress, pdu: &[u8]) -> bool {
        let _ = (from, pdu);
        false
    }

    /// Receives a message about possible successors of the cluster.
    #[doc(hidden)]
    fn receive_succession(&self, from: &UniqueAddress, pdu: &[u8]) {
        let _ = (from, pdu);
    }
}

/// An inbound tell in its encoded form.
#[derive(Debug)]
#[non_exhaustive]
pub struct InboundTell<'a> {
    /// The local target path, such as `/user/echo`. The syntax has already been validated.
    pub target: &'a str,
    /// The wire name of the payload, `codec:manifest`.
    pub wire_name: &'a str,
    /// The encoded message, borrowed from the link's buffer.
    pub payload: &'a [u8],
    /// The key of the target entity, if the message is for an entity.
    #[cfg(feature = "entities")]
    pub key: Option<Arc<str>>,
    /// The path of the sending actor, if the message names a sender.
    pub sender: Option<Arc<ActorPath>>,
    /// The reply handle, if the message is an ask. Dropping the handle fails the ask with
    /// [`Reason::NoReply`].
    pub reply: Option<ReplyTo>,
    /// The span in which the message was sent, if the span is part of a trace.
    #[cfg(feature = "otel")]
    pub trace_parent: Option<TraceParent>,
    /// The sending node.
    pub peer: &'a UniqueAddress,
    /// The names in the sending node's certificate. Empty if the link uses no certificates.
    pub peer_names: &'a [String],
    pub(crate) arrival: &'a dyn Arrival,
}

/// The link by which a tell has arrived. It keeps what a sink must not change: the peer's identity,
/// its format and its credit.
pub(crate) trait Arrival: Sync {
    /// Returns the receiving node's codec entry for a message to `target`.
    fn codec(&self, target: &str, wire_name: &str) -> Option<&'static CodecEntry>;

    /// Passes the tell to its mailbox in `directory`.
    fn deliver(&self, directory: &Directory, tell: InboundTell<'_>) -> Result<(), DeliverError>;
}

/// The error returned when a sink refuses a tell.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct DeliverError {
    /// The reason that the dead letter carries.
    pub reason: Reason,
    /// A human-readable explanation.
    pub detail: Option<String>,
}

/// Delivers a tell to the mailbox at its target path, with the access rules and the backpressure of
/// that mailbox. Refuses a tell that another node has received.
impl RemoteMessageSink for Directory {
    fn deliver(&self, tell: InboundTell<'_>) -> Result<(), DeliverError> {
        tell.arrival.deliver(self, tell)
    }
}

impl<S: RemoteMessageSink + ?Sized> RemoteMessageSink for Arc<S> {
    fn deliver(&self, tell: InboundTell<'_>) -> Result<(), DeliverError> {
        (**self).deliver(tell)
    }
}

impl InboundTell<'_> {
    /// Decodes the payload with the codecs of the receiving node.
    ///
    /// # Errors
    ///
    /// Returns [`DecodeError`] if the wire name is unknown or belongs to another type than `M`, or
    /// if the payload is malformed or may have a renamed field.
    pub fn decode<M: RemoteMessage>(&self) -> Result<M, DecodeError> {
        let Self { target, wire_name, payload, .. } = *self;
        let codec = self.arrival.codec(target, wire_name).or_else(|| M::ENTRY(wire_name));
        let unknown = || DecodeError::Unknown { wire_name: brief(wire_name, MAX_NAME_BYTES) };
        check_decoding(codec, wire_name, payload, || {
            Ok(codec.ok_or_else(unknown)?.for_type::<M>().decode(payload)?)
        })
    }
}

impl DeliverError {
    /// Creates an error with `reason` and no detail.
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

impl From<SchemaMismatch> for DeliverError {
    fn from(mismatch: SchemaMismatch) -> Self {
        Self { reason: Reason::SchemaMismatch, detail: Some(mismatch.to_string()) }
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

impl fmt::Debug for dyn Arrival + '_ {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Arrival")
    }
}

/// The length at which an error shortens a wire name.
const MAX_NAME_BYTES: usize = 128;
