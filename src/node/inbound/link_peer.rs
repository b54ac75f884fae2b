//! Per-link peer state: the peer's incarnation, and the dictionary that maps the peer's ids to
//! strings.

use std::sync::Arc;
use std::time::Duration;

use crate::address::UniqueAddress;
use crate::association::LinkId;
use crate::codec::{CodecRegistry, DecodeError, FRAMED};
use crate::event::SchemaMismatch;
use crate::format::{Described, Description};
use crate::frame::{FrameFault, deadline, reply_formats, reply_limit, trace};
use crate::node::core::Core;
use crate::node::inbound::descriptions::Descriptions;
use crate::node::inbound::senders::Senders;
use crate::node::lineage::OWN_PREFIX;
use crate::node::mailbox::Envelope;
use crate::node::mailbox::route::{AuthorizedRoute, ConvertingRoute, Route};
use crate::node::mailbox::sink::DeliverError;
use crate::node::peer::reply_to::{Deadline, ReplyTo};
use crate::node::peer::{Gate, Peer};
use crate::path::ActorPath;
use crate::transport::PeerNames;
use crate::wire::{Dictionary, TellHeader, TextRef};

/// The peer at the other end of one link.
pub(super) struct LinkPeer {
    pub(super) peer: Arc<Peer>,
    /// The id of the link. `None` for the loopback, whose frames always pass the gate.
    link: Option<LinkId>,
    /// The incarnation of the peer, known once the link is activated.
    pub(super) node: Option<UniqueAddress>,
    /// The peer's authenticated names, which are passed to a custom sink.
    pub(super) names: Option<PeerNames>,
    /// The strings for which the peer has defined ids on this link.
    pub(super) dictionary: Dictionary,
    pub(super) descriptions: Descriptions,
    senders: Senders,
    /// The deadline of the latest ask in the current read. Later asks with the same timeout share
    /// the deadline, which saves a clock read per ask.
    deadline: Option<Deadline>,
}

/// The sender that a frame names.
#[derive(Default)]
struct Sender {
    path: Option<Arc<ActorPath>>,
    /// Whether the frame is marked as its target's own message.
    is_own: bool,
}

impl LinkPeer {
    pub(super) fn new(
        peer: Arc<Peer>,
        link: Option<LinkId>,
        node: Option<UniqueAddress>,
        names: Option<PeerNames>,
    ) -> Self {
        let dictionary = Dictionary::new();
        let descriptions = Descriptions::default();
        let senders = Senders::default();
        Self { peer, link, node, names, dictionary, descriptions, senders, deadline: None }
    }

    /// Returns whether the gate allows this link to deliver frames. On the first success, copies
    /// the peer's incarnation from the gate.
    pub(super) fn enter(&mut self, gate: &Gate) -> bool {
        self.deadline = None;
        let is_active = self.link.is_none() || gate.active == self.link;
        if is_active && self.node.is_none() {
            self.node.clone_from(&gate.peer);
        }
        is_active
    }

    /// Returns the peer's description of the messages that refer to `wire_name` as `manifest`, if
    /// it has sent one. Fails if the peer has a different schema for the type, whose payloads are
    /// then never decoded.
    #[inline]
    pub(super) fn describe<'a>(
        &'a self,
        registry: &'a CodecRegistry,
        manifest: TextRef<'_>,
        wire_name: &str,
    ) -> Result<Option<Described<'a>>, SchemaMismatch> {
        let description = self.descriptions.get(manifest);
        match self.peer.negotiation.mismatch(wire_name, description) {
            Some(mismatch) => Err(mismatch),
            None => Ok(description.map(|description| Described { description, registry })),
        }
    }

    /// Creates a route for the messages with `wire_name`, which converts them if necessary.
    pub(super) fn route(
        &self,
        core: &Core,
        target: &str,
        wire_name: &str,
        described: Option<Described<'_>>,
    ) -> Result<AuthorizedRoute, DeliverError> {
        let codec = core.codec(target, wire_name);
        let mut grant = core.route(target, codec, &self.peer)?;
        let Some(codec) = codec else { return Ok(grant) };
        let has_names = matches!(codec.codec(), "json" | "messagepack" | "cbor" | FRAMED);
        let conversion =
            described.map(|it| it.conversion(codec)).transpose().map_err(unreadable)?;
        if let Some((described, conversion)) = described.zip(conversion.flatten()) {
            let mut route = ConvertingRoute::new(grant.route, described.description, conversion);
            if has_names {
                route.keep_originals(Arc::clone(described.description));
            }
            grant.route = Box::new(route);
        } else if has_names {
            let description = described.map(|it| Arc::clone(it.description));
            let bare = || Arc::new(Description::new(wire_name));
            grant.route.keep_originals(description.unwrap_or_else(bare));
        }
        Ok(grant)
    }

    /// Builds the envelope of a message, including the sender and the reply handle.
    #[inline(always)]
    pub(super) fn envelope(&mut self, header: &TellHeader<'_>) -> Result<Envelope, FrameFault> {
        let Sender { path: sender, is_own } = match header.sender {
            Some(sender) => self.sender(sender)?,
            None => Sender::default(),
        };
        let mut reply = header.correlation.map(|id| {
            let deadline = deadline(header.extensions).map(|wait| self.deadline(wait));
            ReplyTo::new(Arc::clone(&self.peer), id, deadline)
        });
        if let (Some(reply), Some(_)) = (&mut reply, header.sender) {
            reply.set_reply_formats(reply_formats(header.extensions));
            reply.set_reply_limit(reply_limit(header.extensions));
        }
        Ok(Envelope {
            sender,
            reply,
            is_own,
            trace: trace(header.extensions),
            #[cfg(feature = "entities")]
            key: crate::frame::key(header.extensions).map(Arc::from),
            ..Envelope::default()
        })
    }

    fn deadline(&mut self, wait: Duration) -> Deadline {
        match self.deadline {
            Some(deadline) if deadline.timeout == wait => deadline,
            _ => *self.deadline.insert(Deadline::starting_now(wait)),
        }
    }

    #[inline]
    fn sender(&mut self, text: TextRef<'_>) -> Result<Sender, FrameFault> {
        match self.senders.get(text) {
            Some(path) => Ok(Sender { path: Some(Arc::clone(path)), is_own: false }),
            None => self.parse_sender(text),
        }
    }

    /// Parses the sender. Only the loopback may name a sender on another node, or mark a message as
    /// its target's own; such a sender from a peer is ignored.
    fn parse_sender(&mut self, text: TextRef<'_>) -> Result<Sender, FrameFault> {
        let name = self.dictionary.resolve(text)?;
        let unmarked = name.strip_prefix(OWN_PREFIX).filter(|_| self.link.is_none());
        let is_own = unmarked.is_some();
        let parsed = unmarked.unwrap_or(name).parse::<ActorPath>().ok();
        let path = match parsed {
            Some(path) if path.is_local() => path.at(&self.peer.address).ok(),
            Some(path) if self.link.is_none() => Some(path),
            Some(_) | None => None,
        };
        let path = path.map(Arc::new);
        if let Some(path) = path.as_ref().filter(|_| !is_own) {
            self.senders.insert(text, path);
        }
        Ok(Sender { path, is_own })
    }
}

/// Returns the rejection of a message that cannot be read in its sender's format.
pub(super) fn unreadable(error: DecodeError) -> DeliverError {
    match error {
        DecodeError::SchemaMismatch { wire_name, stored, here } => {
            SchemaMismatch::new(wire_name, here, stored).into()
        }
        error => error.into(),
    }
}
