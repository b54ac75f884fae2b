//! Outbox: the send queues for a peer, organized in lanes that are each bounded in bytes and
//! frames.
//!
//! Callers append whole frames under a single, briefly held lock. For each write, the active link's
//! writer takes the whole control lane and at most a quantum from either the ordinary or the bulk
//! lane, which alternate. A control frame therefore never waits behind more than a quantum. The
//! writer is woken when a frame is added to an empty outbox. Frames carry dictionary ids, and
//! definitions that a link has not seen are written before the frames that use them.
//!
//! A tell is held outside the lanes if the receiver has granted no flow control credit
//! (`outbox/flow.rs`), or if the tell's version and format cannot be chosen yet
//! (`outbox/undecided.rs`). A reply is appended even if its lane is full, and the excess pauses the
//! peer's asks (`outbox/overflow.rs`).
//!
//! Every accepted frame is either discarded as a dead letter, or written to a link and then tracked
//! until acknowledged or lost (`acks.rs`). A frame that was completely written is never sent again.
//! A large message, above 68 KiB, counts as written when its last chunk is taken. If the link
//! breaks earlier, the message is resent from its first chunk on the next link, and becomes a dead
//! letter after five broken links.
//!
//! While there is no link, messages wait in order. After `association.give_up_after` without a
//! link, they become dead letters, and the next message triggers a new dial.

pub(crate) mod acks;
mod bulk;
mod control;
mod descriptions;
mod flow;
mod flow_control;
mod held;
mod lanes;
mod lifecycle;
mod message;
mod metrics;
mod names;
mod ordinary;
mod overflow;
mod queued;
pub(crate) mod send_budget;
pub(crate) mod send_window;
mod undecided;
mod written;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

pub(crate) use self::lanes::Batch;
pub(crate) use self::lifecycle::IsFirstLink;
pub(crate) use self::message::{AskHeader, Outgoing, OutgoingReply, ReplyName};
pub(crate) use self::metrics::OutboxMetrics;
pub use self::metrics::Queued;
pub(crate) use self::names::{Untyped, WireName};
pub(crate) use self::queued::Undelivered;
pub(crate) use self::undecided::Form;

use self::lanes::Lanes;
use self::message::Message;
use crate::association::LinkId;
use crate::association::control::{Grant, Stalled, Standing};
use crate::codec::CodecRegistry;
use crate::format::Interned;
use crate::node::outbox::acks::Position;
use crate::node::schedule::cork::Cork;
use crate::settings::OutboxSettings;
#[cfg(feature = "admin")]
use crate::wire::{TextId, TextRef};

/// The frames waiting to be sent to a peer.
#[derive(Debug)]
pub(crate) struct Outbox {
    inner: Mutex<Lanes>,
    settings: OutboxSettings,
    /// Wakes senders that are waiting for capacity.
    capacity_available: Notify,
    /// Wakes the association's driver, or the loopback, when frames are queued and no link is
    /// active.
    demand: Cork,
    /// Whether the peer's asks are paused. Written only under the lock.
    is_backed_up: AtomicBool,
}

/// The reason why the outbox refused a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OfferError {
    /// A lane or the table of held tells is full, or a sender that can wait has no credit.
    Full,
    /// The association has ended.
    Closed,
    /// The message does not fit the wire format.
    Unframeable,
    /// The message exceeds the peer's maximum size of `limit` bytes.
    TooLarge { limit: usize },
    /// There is no room to announce the message's format.
    TooManyFormats,
}

impl Outbox {
    pub(crate) fn new(settings: OutboxSettings) -> Self {
        Self {
            inner: Mutex::default(),
            settings,
            capacity_available: Notify::new(),
            demand: Cork::default(),
            is_backed_up: AtomicBool::new(false),
        }
    }

    /// Appends a tell or ask, and returns its position.
    ///
    /// Returns `Ok(None)` if the message is held for lack of credit. A held message gets its
    /// position when released.
    pub(crate) fn offer_tell(&self, tell: &Outgoing<'_>) -> Result<Option<Position>, OfferError> {
        self.offer(tell)
    }

    /// Appends a tell or ask of a built-in service. Services retry lost messages, so a loss is not
    /// reported as a dead letter.
    pub(crate) fn offer_service_message(
        &self,
        tell: &Outgoing<'_>,
    ) -> Result<Option<Position>, OfferError> {
        // Record the manifest first, because the message may be held and then released immediately.
        self.inner.lock().names.mark_service_manifest(tell.manifest);
        self.offer(tell).inspect(|position| {
            if let Some(position) = *position {
                self.mark_service_frame(position);
            }
        })
    }

    /// Appends a reply to an ask from the peer. If the lane is full, the reply is appended as
    /// overflow.
    pub(crate) fn offer_reply(
        &self,
        reply: &OutgoingReply<'_>,
    ) -> Result<Option<Position>, OfferError> {
        match self.offer(reply) {
            Err(OfferError::Full) => self.offer_overflow(reply).map(Some),
            offered => offered,
        }
    }

    /// Returns a future that completes when a refused offer should be retried.
    ///
    /// The future completes when a lane that refused a frame has drained to half of its limits, or
    /// when credit arrives for a refused tell. Create the future before the offer, so that no
    /// wakeup is missed.
    pub(crate) fn capacity_available(&self) -> Notified<'_> {
        self.capacity_available.notified()
    }

    /// Waits until a frame is offered while no link is active. Only one task may wait. This method
    /// is cancel safe.
    pub(crate) fn demand(&self) -> impl Future<Output = ()> + '_ {
        self.demand.woken()
    }

    /// Moves the frames for the next write into `batch`. Returns `false`, without taking any
    /// frames, if `link` is not the active link.
    ///
    /// `defined` is the number of definitions and descriptions that the link has seen.
    pub(crate) fn take(&self, link: LinkId, batch: &mut Batch, defined: &mut usize) -> bool {
        let mut inner = self.inner.lock();
        if !inner.is_active(link) {
            return false;
        }
        inner.take(batch, defined, &self.settings);
        self.wake_if_capacity(inner);
        true
    }

    /// Sets the types that describe untyped messages.
    pub(crate) fn set_registry(&self, registry: &CodecRegistry) {
        self.inner.lock().names.registry = Some(registry.clone());
    }

    /// Returns the name under which messages of another build's format can be forwarded, or `None`
    /// if there is no room to announce the format.
    pub(crate) fn name_of(&self, format: &'static Interned) -> Option<WireName> {
        Some(format.into()).filter(|name| self.inner.lock().names.describes(*name))
    }

    /// Returns the format that belongs to a wire name in a written header.
    #[cfg(feature = "admin")]
    pub(crate) fn format(&self, name: TextRef<'_>) -> Option<String> {
        self.inner.lock().names.format(name).map(str::to_owned)
    }

    /// Moves the next frames into `batch` for delivery on this node, where definitions are looked
    /// up directly.
    pub(crate) fn take_local(&self, batch: &mut Batch, defined: &mut usize) {
        let mut inner = self.inner.lock();
        inner.take(batch, defined, &self.settings);
        self.wake_if_capacity(inner);
    }

    /// Applies the receiver's flow-control grants.
    pub(crate) fn grant(&self, grants: &[Grant]) {
        let mut inner = self.inner.lock();
        inner.grant(grants);
        self.wake_for_credit(inner);
    }

    /// Applies the receiver's list of the stalled targets of an account.
    pub(crate) fn stall(&self, stalled: &Stalled) {
        let mut inner = self.inner.lock();
        inner.flow.stall(stalled);
        self.wake_for_credit(inner);
    }

    /// Applies the receiver's account totals at the beginning of a link.
    pub(crate) fn reconcile_credit(&self, accounts: &[Standing], is_last: bool) {
        let mut inner = self.inner.lock();
        inner.reconcile_credit(accounts, is_last);
        self.wake_for_credit(inner);
    }

    /// Wakes the writer, or the driver if no link is active, to send data that is stored outside
    /// the lanes.
    pub(crate) fn wake_writer(&self) {
        self.wake_now(self.inner.lock());
    }

    /// Returns the text for a dictionary id of this outbox.
    #[cfg(feature = "admin")]
    pub(crate) fn text(&self, id: TextId) -> Option<String> {
        Some(self.inner.lock().names.text(TextRef::Id(id)).to_owned())
    }

    /// Returns a snapshot of the outbox's metrics.
    pub(crate) fn metrics(&self) -> OutboxMetrics {
        let inner = self.inner.lock();
        OutboxMetrics {
            tells: inner.tells,
            replies: inner.replies,
            lost: inner.lost,
            control: Queued { bytes: inner.control.len(), frames: inner.control_frames },
            ordinary: Queued { bytes: inner.ordinary.bytes(), frames: inner.ordinary.frames() },
            bulk: Queued { bytes: inner.bulk.bytes(), frames: inner.bulk.frames() },
            held: Queued { bytes: inner.flow.held.bytes(), frames: inner.flow.held.frames() },
            overflow: inner.overflow.queued(),
        }
    }

    /// Returns whether the lanes and the table of held tells are all empty.
    pub(crate) fn is_empty(&self) -> bool {
        let inner = self.inner.lock();
        inner.is_empty() && inner.flow.held.frames() == 0
    }

    /// Returns whether the outbox is empty and every written frame has been acknowledged or
    /// reported as lost.
    pub(crate) fn is_settled(&self) -> bool {
        self.is_empty() && self.inner.lock().acks.is_settled()
    }

    /// Returns the number of bytes that are ready for the writer.
    pub(crate) fn writable_bytes(&self) -> usize {
        self.inner.lock().bytes()
    }

    /// Returns whether the writer has no frames to take. Tells may still be waiting for credit.
    pub(crate) fn is_drained(&self) -> bool {
        self.inner.lock().is_empty()
    }

    /// Releases memory left over from an earlier burst. Intended for idle peers.
    pub(crate) fn shrink(&self) {
        let mut inner = self.inner.lock();
        inner.ordinary.shrink();
        inner.bulk.shrink();
        if inner.control.is_empty() {
            inner.control.shrink_to(RETAINED_BYTES);
        }
    }

    #[inline]
    fn offer<M: Message>(&self, message: &M) -> Result<Option<Position>, OfferError> {
        let mut inner = self.inner.lock();
        if message.payload().len() > QUANTUM {
            return self.offer_large(inner, message);
        }
        let was_empty = inner.is_empty();
        let position = inner.append(message, &self.settings)?;
        // A held tell cannot be written yet, so the writer is not woken. If no link is active, the
        // driver is woken to open a link.
        let should_wake = position.is_some() || inner.active.is_none();
        if was_empty && should_wake {
            self.wake_now(inner);
        }
        Ok(position)
    }

    /// Splits a large message into chunks and appends the chunks.
    ///
    /// Chunking copies the payload, which takes as long as queueing thousands of small tells. The
    /// method therefore reserves capacity first, and releases the lock during the copy.
    #[cold]
    fn offer_large<M: Message>(
        &self,
        mut inner: MutexGuard<'_, Lanes>,
        message: &M,
    ) -> Result<Option<Position>, OfferError> {
        let mut header = Vec::new();
        let size = message.payload().len();
        inner.admit_large(message, &self.settings)?;
        message.header(&mut inner.names, &mut header)?;
        let message_id = inner.bulk.reserve(size);
        drop(inner);
        let chunks = bulk::split_into_chunks(message_id, M::KIND, &header, message.payload());
        let mut inner = self.inner.lock();
        inner.bulk.release(size);
        let was_empty = inner.is_empty();
        let pushed = inner.push(chunks, message);
        match pushed {
            Ok(_) if was_empty => self.wake_now(inner),
            Ok(_) => {}
            Err(_) => self.wake_if_capacity(inner),
        }
        pushed
    }

    /// Wakes the writer, or the driver if no link is active. Needed only if the outbox was empty.
    #[cold]
    fn wake_now(&self, inner: MutexGuard<'_, Lanes>) {
        let writer = inner.active.as_ref().map(|(_, writer)| Arc::clone(writer));
        drop(inner);
        match writer {
            Some(writer) => writer.wake(),
            None => self.demand.wake(),
        }
    }

    /// Wakes the writer if held tells have received credit, and wakes the senders that are waiting
    /// for credit.
    fn wake_for_credit(&self, mut inner: MutexGuard<'_, Lanes>) {
        let is_ready = inner.flow.is_ready();
        let has_credit = inner.flow.take_credit_wakeup();
        if is_ready {
            self.wake_now(inner);
        } else {
            drop(inner);
        }
        if has_credit {
            self.capacity_available.notify_waiters();
        }
    }

    /// Wakes waiting senders if capacity is available again.
    fn wake_if_capacity(&self, mut inner: MutexGuard<'_, Lanes>) {
        let may_resume = !inner.overflow.is_empty() && self.release_overflow(&mut inner);
        let has_capacity = inner.take_capacity_wakeup(&self.settings);
        drop(inner);
        if has_capacity || may_resume {
            self.capacity_available.notify_waiters();
        }
    }
}

/// The maximum number of bytes written before the control lane is checked again. Larger payloads
/// are split into chunks of this size.
///
/// The value is 64 KiB, plus an allowance for the other fields of a message with 64 KiB of content.
/// A quantum takes half a millisecond on a gigabit link, and is large enough to make the fixed cost
/// of a write small relative to the cost of the bytes.
const QUANTUM: usize = 68 * 1024;
/// The number of queued bytes that justifies an immediate write, even if more frames may follow.
///
/// With a single thread per process, thresholds of 2 KiB and 3 KiB achieve 87 % and 93 % of the ask
/// throughput of 4 KiB.
pub(crate) const FLUSH_THRESHOLD_BYTES: usize = 4 * 1024;
/// The capacity in bytes that an idle outbox retains in each buffer.
const RETAINED_BYTES: usize = 4 * 1024;

#[cfg(test)]
mod tests;
