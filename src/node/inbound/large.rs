//! Large message dispatch: messages that arrived in chunks are decoded on another thread if they
//! are large enough.
//!
//! Decoding cannot be deferred for the following tells, which are dispatched normally:
//!
//! - Tells on a node with a custom sink, because the sink runs on the reading task.
//! - Tells whose target or type is unknown, or whose sender has another layout.
//! - Tells for a registration with `WhenFull::Refuse`, which has no backlog.
//! - Tells from a peer that has exhausted its credit.

use std::sync::Arc;

use super::{Dispatcher, Pause};
use crate::association::control::Amount;
use crate::event::Reason;
use crate::format::{Described, Description};
use crate::frame::{ClusterFrame, FrameFault};
use crate::node::ask::{Answer, EncodedReply};
use crate::node::inbound::link_peer::LinkPeer;
use crate::node::inbound::routes::RouteKey;
use crate::node::inbound::tells::Tells;
use crate::node::mailbox::Envelope;
use crate::node::mailbox::deferred::EncodedFrame;
use crate::wire::{FrameKind, RawFrame, TellHeader};

impl Dispatcher {
    /// Dispatches a frame that was reassembled from chunks.
    pub(super) fn dispatch_reassembled(
        &mut self,
        kind: FrameKind,
        body: Vec<u8>,
    ) -> Result<Option<Pause>, FrameFault> {
        let raw = RawFrame { kind, body: &body };
        match ClusterFrame::parse(raw)? {
            ClusterFrame::Tell(header, payload) if payload.len() > MAX_INLINE_BYTES => {
                let tells = &mut self.tells;
                let from = &mut self.from;
                let size = payload.len();
                if let Some(key) = tells.deferrable_key(from, &header, size)? {
                    let envelope = from.envelope(&header)?;
                    tells.defer(from, key, EncodedFrame::new(body, size), envelope);
                } else {
                    tells.handle_tell(from, &header, payload)?;
                }
                self.counts.tells += 1;
                Ok(None)
            }
            ClusterFrame::Reply(header, payload) if self.may_defer_reply(payload.len()) => {
                let correlation = header.correlation;
                let size = payload.len();
                let wire_name = self.from.dictionary.resolve(header.manifest)?.to_owned();
                let description = self.from.descriptions.get(header.manifest).cloned();
                self.defer_reply(
                    correlation,
                    wire_name,
                    description,
                    EncodedFrame::new(body, size),
                );
                self.counts.replies += 1;
                Ok(None)
            }
            _ => self.dispatch_frame(raw),
        }
    }

    /// Returns whether a reply is large enough to decode on another thread, and the limit on
    /// deferred replies allows another.
    fn may_defer_reply(&self, size: usize) -> bool {
        size > MAX_INLINE_BYTES && Arc::strong_count(&self.deferred_replies) <= MAX_DEFERRED_REPLIES
    }

    /// Decodes a reply and completes its ask on another thread.
    ///
    /// The ask stays pending, and can time out, until decoding starts. A reply without a pending
    /// ask is not decoded.
    fn defer_reply(
        &mut self,
        correlation: u64,
        wire_name: String,
        description: Option<Arc<Description>>,
        encoded: EncodedFrame,
    ) {
        let peer = Arc::clone(&self.from.peer);
        if peer.negotiation.mismatch(&wire_name, description.as_ref()).is_some() {
            let failed = Answer::Failed(Reason::SchemaMismatch);
            return self.completed.complete(&peer, correlation, failed);
        }
        let Some(position) = peer.asks.mark_replied(correlation) else { return };
        self.completed.acknowledge(position);
        let core = Arc::clone(&self.core);
        let slot = Arc::clone(&self.deferred_replies);
        self.core.tasks.decode(Box::new(move || {
            let registry = &core.registry;
            let reply = EncodedReply {
                wire_name: &wire_name,
                codec: registry.find(&wire_name),
                described: description
                    .as_ref()
                    .map(|description| Described { description, registry }),
                payload: encoded.payload(),
            };
            peer.asks.complete(correlation, Answer::Reply(reply));
            drop(slot);
        }));
    }
}

impl Tells {
    /// Returns the route key of a tell if the tell may wait in a backlog while it is decoded.
    /// Delivers all earlier messages first, to preserve their order.
    fn deferrable_key(
        &mut self,
        from: &LinkPeer,
        header: &TellHeader<'_>,
        size: usize,
    ) -> Result<Option<RouteKey>, FrameFault> {
        if self.core.sink.is_some() {
            return Ok(None);
        }
        self.deliver(from);
        let Some(key) = self.key(from, header)? else { return Ok(None) };
        if !self.routes.contains(key) && self.resolve_route(from, key)?.is_err() {
            return Ok(None);
        }
        let account = self.routes.account(key);
        let is_allowed = self.routes.can_defer(key)
            && self.core.may_hold_more(&from.peer)
            && from.peer.recv_window().may_defer(account, size as u64);
        Ok(is_allowed.then_some(key))
    }

    /// Puts a tell into the backlog, and schedules its decoding on another thread.
    fn defer(&mut self, from: &LinkPeer, key: RouteKey, encoded: EncodedFrame, envelope: Envelope) {
        let account = self.routes.account(key);
        let size = encoded.payload().len();
        let Some((registered, pending, decoding)) = self.routes.defer(key, encoded, envelope)
        else {
            return;
        };
        self.charges.charge(account, Amount::one(size as u64));
        let path = registered.local();
        match self.charges.push_to_backlog(&self.core, account, path, &registered, pending) {
            Ok(()) => self.core.tasks.decode(decoding),
            Err(rejected) => self.report(from, [self.rejected_tell(from, key, rejected)]),
        }
        self.charges.settle(|_| Some(&registered));
    }
}

/// The maximum size, in bytes, of a message that is decoded on the reading task. Decoding this size
/// takes about 0.1 ms.
const MAX_INLINE_BYTES: usize = 128 * 1024;
/// The maximum number of replies per link that are being decoded on other threads or are waiting
/// for a thread.
const MAX_DEFERRED_REPLIES: usize = 2;
