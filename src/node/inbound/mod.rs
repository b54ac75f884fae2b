//! Inbound frame dispatcher: routes control frames, gossip, tells and replies.
//!
//! The dispatcher is synchronous and never waits for a mailbox. The dispatcher holds the peer's
//! gate while processing the frames of one read, so that a replacement link delivers strictly after
//! the link that it replaces.

mod by_name;
mod completed_asks;
mod control;
pub(crate) mod copies;
mod credit;
mod descriptions;
mod gossip;
mod large;
mod link_peer;
pub(crate) mod loopback;
pub(crate) mod reassembly;
mod routes;
mod senders;
mod sink_types;
mod tells;
mod to_sink;
mod unbatched;

use std::sync::Arc;
use std::time::Instant;

use parking_lot::MutexGuard;

use self::completed_asks::CompletedAsks;
use self::link_peer::LinkPeer;
use self::reassembly::Reassembly;
use self::routes::RouteKey;
use self::tells::Tells;
use crate::association::LinkId;
use crate::association::control::ControlPdu;
use crate::event::Reason;
use crate::frame::{ClusterFrame, Describe, FrameFault};
use crate::node::ask::{Answer, EncodedReply};
use crate::node::core::Core;
use crate::node::mailbox::Envelope;
use crate::node::mailbox::directory::MessageOrigin;
use crate::node::mailbox::route::MAX_ENCODED;
use crate::node::observers::Counters;
use crate::node::observers::log_invalid_own_frame;
use crate::node::peer::negotiation::ListAssembler;
#[cfg(feature = "admin")]
use crate::node::peer::tap::CapturedFrame;
use crate::node::peer::{Gate, Peer};
use crate::secret::ProofPdu;
use crate::transport::PeerNames;
use crate::wire::{
    ChunkHeader, Failure, FrameDecoder, FrameKind, RawFrame, ReplyHeader, TellHeader,
};

/// The dispatcher of one link's frames.
pub(crate) struct Dispatcher {
    core: Arc<Core>,
    from: LinkPeer,
    /// Whether the link may deliver the frames that are being dispatched.
    is_active: bool,
    /// Whether the peer has sent its `Activate` on this link.
    has_peer_activated: bool,
    /// The time of the last report that the peer is excluded from the cluster.
    client_only_reported_at: Option<Instant>,
    tells: Tells,
    completed: CompletedAsks,
    listing: ListAssembler,
    /// The chunks of an incomplete message. The message is dropped if the link ends.
    reassembly: Reassembly,
    /// A reference count of deferred replies. Each reply that is being decoded on another thread
    /// holds a clone.
    deferred_replies: Arc<()>,
    counts: ReadCounts,
}

/// The number of tells and replies in one read. The node's counters are updated at the end of the
/// read.
#[derive(Debug, Default)]
struct ReadCounts {
    tells: u64,
    replies: u64,
}

/// The reason why dispatching stopped.
#[derive(Debug)]
pub(crate) enum Pause {
    /// All complete frames are dispatched, and the link has to read more data.
    NeedMoreData,
    /// The reader should yield, so that callers whose asks were answered can run before more
    /// replies are dispatched.
    Yield,
    /// A PDU that the association must handle before any later frame on the link.
    Control(ControlPdu),
    /// The peer accepts compressed frames.
    #[cfg(feature = "lz4")]
    CompressionAccepted,
    /// The decompressed frames of a `PACKED` frame, which must be dispatched before any later frame
    /// on the link.
    #[cfg(feature = "lz4")]
    Decompressed(Vec<u8>),
    /// The given number of bytes from the bulk stream take effect at this position. 0 announces
    /// that the peer reads the bulk stream.
    Bulk(u32),
    /// A step of the shared secret exchange, which the link handles itself.
    Proof(ProofPdu),
    /// A frame arrived on a link that may not deliver, because another link has replaced it.
    Replaced,
    /// The peer's list of codecs shows that its version is too old. The link must end.
    Outdated,
}

impl Dispatcher {
    pub(crate) fn new(
        core: Arc<Core>,
        peer: Arc<Peer>,
        link: Option<LinkId>,
        names: Option<PeerNames>,
    ) -> Self {
        let (sender, node) = match link {
            Some(_) => (MessageOrigin::Peer, None),
            None => (MessageOrigin::ThisNode, Some(core.local())),
        };
        let max_frame = core.settings.inbound.max_message + MAX_FRAME_OVERHEAD;
        Self {
            tells: Tells::new(Arc::clone(&core), Arc::clone(&peer), sender),
            core,
            from: LinkPeer::new(peer, link, node, names),
            is_active: false,
            has_peer_activated: false,
            client_only_reported_at: None,
            completed: CompletedAsks::default(),
            listing: ListAssembler::new(),
            reassembly: Reassembly::new(max_frame),
            deferred_replies: Arc::default(),
            counts: ReadCounts::default(),
        }
    }

    /// Dispatches the frames in the decoder until the frames run out or the caller has to act, for
    /// example on a PDU for the association.
    pub(crate) fn dispatch(&mut self, decoder: &mut FrameDecoder) -> Result<Pause, FrameFault> {
        let peer = Arc::clone(&self.from.peer);
        let gate = peer.gate();
        self.is_active = self.from.enter(&gate);
        self.tells.revalidate_routes();
        let pause = self.dispatch_all(decoder, &peer);
        self.finish(gate);
        pause
    }

    fn dispatch_all(
        &mut self,
        decoder: &mut FrameDecoder,
        peer: &Peer,
    ) -> Result<Pause, FrameFault> {
        #[cfg(feature = "admin")]
        let is_tapped = peer.tap.is_attached();
        #[cfg(not(feature = "admin"))]
        let is_tapped = false;
        #[cfg(not(feature = "admin"))]
        let _ = peer;
        let may_batch = self.is_active && !is_tapped;
        while self.counts.replies < MAX_REPLIES_PER_TURN {
            if may_batch {
                if let Some(tells) = decoder.next_plain_tells(MAX_TELL_RUN, MAX_ENCODED) {
                    let count = tells.count as u64;
                    // An undefined id fails on the first tell, so an error leaves no tell of the
                    // run uncounted.
                    self.tells.push_all(&self.from, tells)?;
                    self.counts.tells += count;
                    continue;
                }
            }
            let Some(raw) = decoder.next_frame()? else { return Ok(Pause::NeedMoreData) };
            #[cfg(feature = "admin")]
            if is_tapped {
                let text = |id| Some(self.from.dictionary.get(id).ok()?.to_owned());
                let format = |name: crate::wire::TextRef<'_>| {
                    Some(self.from.descriptions.get(name)?.format().to_owned())
                };
                peer.tap.capture(CapturedFrame {
                    is_outbound: false,
                    frame: raw,
                    resolve_text: &text,
                    resolve_format: &format,
                });
            }
            if let Some(pause) = self.dispatch_frame(raw)? {
                return Ok(pause);
            }
        }
        Ok(Pause::Yield)
    }

    /// Dispatches frames that this node has sent to itself. A fault indicates a bug, so it is
    /// logged and only the affected frame is skipped.
    pub(crate) fn dispatch_local(&mut self, mut bytes: &[u8]) {
        let peer = Arc::clone(&self.from.peer);
        let gate = peer.gate();
        self.is_active = self.from.enter(&gate);
        while let Some((raw, rest)) = crate::wire::split_frame(bytes) {
            if let Err(fault) = self.dispatch_frame(raw) {
                log_invalid_own_frame(&fault);
            }
            bytes = rest;
        }
        self.finish(gate);
    }

    /// Returns how many asks were answered since the last call.
    pub(crate) fn take_completed_count(&mut self) -> u64 {
        self.completed.take_count()
    }

    /// Returns the number of the chunked message that is being reassembled, if any.
    pub(crate) fn partial(&self) -> Option<u32> {
        self.reassembly.partial()
    }

    #[inline]
    fn dispatch_frame(&mut self, raw: RawFrame<'_>) -> Result<Option<Pause>, FrameFault> {
        if raw.kind == FrameKind::TELL && self.is_active && self.core.sink.is_none() {
            if let Some((target, manifest, payload)) = TellHeader::parse_plain(raw.body) {
                let key = RouteKey::of_ids(target, manifest);
                self.tells.push(&self.from, key, payload, Envelope::default())?;
                self.counts.tells += 1;
                return Ok(None);
            }
        }
        self.dispatch_frame_slow(raw)
    }

    #[inline(never)]
    fn dispatch_frame_slow(&mut self, raw: RawFrame<'_>) -> Result<Option<Pause>, FrameFault> {
        match ClusterFrame::parse(raw)? {
            ClusterFrame::Roster(pdu) => self.handle_roster(pdu),
            ClusterFrame::Succession(pdu) => {
                if let Some(from) = self.possible_member() {
                    self.core.gossip.receive_succession(from, pdu);
                }
            }
            ClusterFrame::Cancel(ask) => {
                if self.is_active {
                    self.from.peer.handle_cancel(ask);
                }
            }
            ClusterFrame::Describe(describe) => self.handle_describe(describe)?,
            ClusterFrame::Control(pdu) => return self.handle_control(pdu),
            ClusterFrame::Proof(pdu) => return Ok(Some(Pause::Proof(pdu))),
            ClusterFrame::Hello(..) => return Err(FrameFault::OutOfTurn),
            #[cfg(feature = "lz4")]
            ClusterFrame::Packs if self.accepts_compression() => {
                return Ok(Some(Pause::CompressionAccepted));
            }
            #[cfg(feature = "lz4")]
            ClusterFrame::Packed(body) if self.accepts_compression() => {
                return Ok(Some(Pause::Decompressed(crate::pack::unpack(body)?)));
            }
            ClusterFrame::Unknown | ClusterFrame::Packs | ClusterFrame::Packed(_) => {
                self.skip_frame();
            }
            // All remaining frame kinds require the link to be active.
            _ if !self.is_active => {
                Counters::add(&self.core.observers.counters.fenced_links, 1);
                return Ok(Some(Pause::Replaced));
            }
            ClusterFrame::Bulk(bytes) => return Ok(Some(Pause::Bulk(bytes))),
            ClusterFrame::Chunk(header, bytes) => return self.handle_chunk(header, bytes),
            ClusterFrame::Define(define) => self.from.dictionary.define(define.id, define.text)?,
            ClusterFrame::Gossip(pdu) => self.handle_gossip(pdu),
            ClusterFrame::Tell(header, payload) => {
                self.tells.handle_tell(&mut self.from, &header, payload)?;
                self.counts.tells += 1;
            }
            ClusterFrame::Reply(header, payload) => self.handle_reply(&header, payload)?,
            ClusterFrame::Failure(Failure { correlation, text }) => {
                self.complete_ask(correlation, Answer::ActorFailed(text));
            }
            ClusterFrame::Last(received) => {
                self.from.peer.outbox.acknowledge(received);
                self.from.peer.view().link.has_final_count = true;
            }
            _ => self.skip_frame(),
        }
        Ok(None)
    }

    fn handle_describe(&mut self, describe: Describe<'_>) -> Result<(), FrameFault> {
        if describe.id.is_none() {
            // The literal may already have routes, which read its messages without this format.
            self.tells.deliver(&self.from);
            self.tells.routes.evict_manifest(crate::format::wire_name(describe.format));
        }
        self.from.descriptions.add(describe)
    }

    fn skip_frame(&self) {
        Counters::add(&self.core.observers.counters.unknown_frames, 1);
    }

    #[cfg(feature = "lz4")]
    fn accepts_compression(&self) -> bool {
        self.core.compression && self.is_active
    }

    fn handle_reply(&mut self, header: &ReplyHeader<'_>, payload: &[u8]) -> Result<(), FrameFault> {
        let Self { core, from, completed, .. } = self;
        let wire_name = from.dictionary.resolve(header.manifest)?;
        let answer = match from.describe(&core.registry, header.manifest, wire_name) {
            Ok(described) => {
                let codec = completed.codec(header.manifest, || core.registry.find(wire_name));
                Answer::Reply(EncodedReply { wire_name, codec, described, payload })
            }
            Err(_) => Answer::Failed(Reason::SchemaMismatch),
        };
        completed.complete(&from.peer, header.correlation, answer);
        self.counts.replies += 1;
        Ok(())
    }

    fn complete_ask(&mut self, correlation: u64, outcome: Answer<'_>) {
        self.completed.complete(&self.from.peer, correlation, outcome);
    }

    fn handle_chunk(
        &mut self,
        header: ChunkHeader,
        bytes: &[u8],
    ) -> Result<Option<Pause>, FrameFault> {
        match self.reassembly.add(header, bytes)? {
            Some((kind, body)) => self.dispatch_reassembled(kind, body),
            None => Ok(None),
        }
    }

    /// Finishes a dispatch turn: delivers the batches, updates the counters, reports refusals to
    /// the peer, and wakes the callers of completed asks.
    fn finish(&mut self, gate: MutexGuard<'_, Gate>) {
        let peer = &self.from.peer;
        self.tells.deliver(&self.from);
        self.tells.routes.tidy();
        peer.send_refusals();
        let counts = std::mem::take(&mut self.counts);
        let counters = &self.core.observers.counters;
        Counters::add(&counters.tells_in, counts.tells);
        Counters::add(&counters.replies_in, counts.replies);
        Counters::add(&counters.delivered, self.tells.take_delivered());
        peer.outbox.record_answered(self.completed.take_acknowledged());
        peer.add_received(counts.tells + counts.replies);
        drop(gate);
        self.completed.wake();
    }
}

/// The number of replies after which the reader yields to the waiting callers.
///
/// The callers' next small asks are then enough to justify a write, and the peer can answer them
/// while this node dispatches the remaining replies.
const MAX_REPLIES_PER_TURN: u64 = 40;
/// The maximum number of tells added to a batch between two checks of whether the batch is full.
const MAX_TELL_RUN: usize = 1024;
/// The maximum size, in bytes, of a frame's overhead besides the payload: header, strings and
/// extensions.
pub(crate) const MAX_FRAME_OVERHEAD: usize = 64 * 1024;
