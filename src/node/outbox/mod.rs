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
mod descriptions;
mod flow;
mod flow_control;
mod held;
mod lanes;
mod message;
mod metrics;
mod names;
mod ordinary;
mod overflow;
mod queued;
pub(crate) mod send_budget;
pub(crate) mod send_window;
mod undecided;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

pub(crate) use self::lanes::Batch;
pub(crate) use self::message::{AskHeader, Outgoing, OutgoingReply, ReplyName};
pub(crate) use self::metrics::OutboxMetrics;
pub use self::metrics::Queued;
pub(crate) use self::names::{Untyped, WireName};
pub(crate) use self::queued::Undelivered;
pub(crate) use self::undecided::Form;

use self::lanes::Lanes;
use self::message::Message;
use crate::association::LinkId;
use crate::association::control::{ControlPdu, Grant, Stalled, Standing};
use crate::codec::CodecRegistry;
use crate::event::Reason;
use crate::format::Interned;
use crate::node::outbox::acks::{LaneCounts, LossAccounting, Position};
use crate::node::schedule::cork::Cork;
use crate::settings::OutboxSettings;
use crate::wire::Failure;
use crate::{frame, wire};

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

/// Whether a link is the first link to the peer's current incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IsFirstLink {
    /// No message has been sent to this incarnation yet.
    Yes,
    /// The peer will report how much it received over earlier links.
    No,
}

/// The effect on the outbox of switching to a new incarnation of the peer.
#[derive(Debug)]
pub(crate) struct IncarnationChange {
    /// The number of frames that the old incarnation may not have received.
    pub(crate) lost: u64,
    /// The correlation ids of asks that were removed from their lane, and whose positions are no
    /// longer valid.
    pub(crate) asks: Vec<u64>,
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

    /// Appends a control PDU. Fails if the control lane is full.
    pub(crate) fn offer_control(&self, pdu: &ControlPdu) -> Result<(), OfferError> {
        let limit = self.settings.max_control_bytes;
        self.append_control(limit, |out| frame::encode_control(pdu, out))
    }

    /// Appends the failure of an ask from the peer.
    ///
    /// A failure replaces a reply, so failures may fill the control lane up to the byte limit for
    /// replies. A caller that is not notified would wait until its timeout.
    pub(crate) fn offer_failure(&self, correlation: u64, reason: Reason) -> Result<(), OfferError> {
        let pdu = ControlPdu::AskFailed { correlation, reason };
        self.append_control(self.failures_limit(), |out| frame::encode_control(&pdu, out))
    }

    /// Appends the actor's error message for a failed ask from the peer.
    pub(crate) fn offer_failure_text(&self, failure: Failure<'_>) -> Result<(), OfferError> {
        self.append_control(self.failures_limit(), |out| frame::encode_failure(failure, out))
    }

    fn failures_limit(&self) -> usize {
        self.settings.max_control_bytes.max(self.settings.max_bytes)
    }

    /// Appends the cancellation of an ask to the peer. Cancellations may fill only half of the
    /// control lane, so that a burst leaves room for gossip.
    pub(crate) fn offer_cancel(&self, correlation: u64) -> Result<(), OfferError> {
        let limit = self.settings.max_control_bytes / 2;
        self.append_control(limit, |out| frame::encode_cancel(correlation, out))
    }

    /// Appends a gossip PDU to the control lane.
    pub(crate) fn offer_gossip(&self, pdu: &[u8]) -> Result<(), OfferError> {
        if self.inner.lock().is_closed {
            return Err(OfferError::Closed);
        }
        let limit = self.settings.max_control_bytes;
        self.append_control(limit, |out| frame::encode_gossip(pdu, out))
    }

    /// Appends a PDU of the failover protocol to the control lane.
    pub(crate) fn offer_roster(&self, pdu: &[u8]) -> Result<(), OfferError> {
        self.append_control(self.settings.max_control_bytes, |out| frame::encode_roster(pdu, out))
    }

    /// Appends a PDU about succession to the control lane.
    pub(crate) fn offer_succession(&self, pdu: &[u8]) -> Result<(), OfferError> {
        let limit = self.settings.max_control_bytes;
        self.append_control(limit, |out| frame::encode_succession(pdu, out))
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
    pub(crate) fn format(&self, name: wire::TextRef<'_>) -> Option<String> {
        self.inner.lock().names.format(name).map(str::to_owned)
    }

    /// Moves the next frames into `batch` for delivery on this node, where definitions are looked
    /// up directly.
    pub(crate) fn take_local(&self, batch: &mut Batch, defined: &mut usize) {
        let mut inner = self.inner.lock();
        inner.take(batch, defined, &self.settings);
        self.wake_if_capacity(inner);
    }

    /// Moves the contents of the control lane to `out`. Returns `false`, without taking any frames,
    /// if `link` is not the active link.
    pub(crate) fn take_control_for(&self, link: LinkId, out: &mut Vec<u8>) -> bool {
        let mut inner = self.inner.lock();
        if !inner.is_active(link) {
            return false;
        }
        out.append(&mut inner.control);
        inner.control_frames = 0;
        true
    }

    /// Takes the remaining control frames, to be written as the link closes.
    pub(crate) fn take_control(&self) -> Vec<u8> {
        let mut inner = self.inner.lock();
        inner.control_frames = 0;
        std::mem::take(&mut inner.control)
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

    /// Sets the maximum message size to `max_bytes`. Removes larger queued messages and passes
    /// them to `on_undelivered`.
    pub(crate) fn set_max_message_size(
        &self,
        max_bytes: usize,
        on_undelivered: impl FnMut(Undelivered<'_>),
    ) {
        let mut inner = self.inner.lock();
        inner.max_message_bytes = Some(max_bytes);
        let removed = inner.bulk.remove_larger_than(max_bytes);
        let held = inner.remove_held_larger_than(max_bytes);
        if removed.is_empty() && held.is_empty() {
            return;
        }
        let texts = inner.names.texts();
        self.wake_if_capacity(inner);
        visit_frames(removed.iter().map(Arc::as_ref).chain(&held), &texts, on_undelivered);
    }

    /// Makes `link` the active link. From now on, only the writer of `link` takes frames.
    pub(crate) fn activate(&self, link: LinkId, writer: Arc<Cork>, is_first: IsFirstLink) {
        let mut inner = self.inner.lock();
        inner.acks.begin_link();
        inner.flow.has_announced = false;
        match is_first {
            IsFirstLink::Yes => inner.reset_credit(),
            IsFirstLink::No => inner.begin_link_credit(),
        }
        writer.wake();
        inner.active = Some((link, writer));
    }

    /// Deactivates the active link, so that no writer takes frames. Returns the number of frames
    /// that have left each lane.
    pub(crate) fn deactivate(&self) -> LaneCounts {
        let mut inner = self.inner.lock();
        inner.active = None;
        if !inner.is_empty() || inner.flow.held.frames() > 0 {
            self.demand.wake();
        }
        if inner.flow.take_credit_wakeup() {
            // No grant can arrive without a link, so wake the senders that are waiting for credit.
            self.capacity_available.notify_waiters();
        }
        inner.dequeued()
    }

    /// Restarts a large message whose transfer was interrupted by a broken link. After too many
    /// attempts, passes the message to `on_undelivered` instead.
    ///
    /// Must be called only while no link is active.
    pub(crate) fn rewind(&self, on_undelivered: impl FnMut(Undelivered<'_>)) {
        let mut inner = self.inner.lock();
        let Some(removed) = inner.bulk.rewind() else { return };
        let texts = inner.names.texts();
        self.wake_if_capacity(inner);
        visit_frames([removed.as_ref()].into_iter(), &texts, on_undelivered);
    }

    /// Records the peer's acknowledgement. `received` is the peer's cumulative count of frames.
    pub(crate) fn acknowledge(&self, received: u64) {
        self.inner.lock().acks.acknowledge(received);
    }

    /// Records that the peer has received the frames up to `received` in each lane, and all frames
    /// written before them.
    ///
    /// Only frames written to the peer's current incarnation are affected. A count of 0 carries no
    /// information about its lane.
    pub(crate) fn record_answered(&self, received: LaneCounts) {
        if received == LaneCounts::default() {
            return;
        }
        let mut inner = self.inner.lock();
        let dequeued = inner.dequeued();
        let last = [Position::Ordinary(received.ordinary), Position::Bulk(received.bulk)];
        for position in last {
            inner.acks.record_answer(position, dequeued);
        }
    }

    /// Marks the loss of frames as handled, because their senders have already been notified of a
    /// failure.
    pub(crate) fn mark_loss_handled(&self, positions: &[Position]) {
        let mut inner = self.inner.lock();
        for &position in positions {
            inner.mark_loss_handled(position, LossAccounting::Counted);
        }
    }

    /// Marks a frame as internal to tellwire, so that its loss is not reported.
    ///
    /// The service either resends the message or, for an ask, is notified that the link broke.
    pub(crate) fn mark_service_frame(&self, position: Position) {
        self.inner.lock().mark_loss_handled(position, LossAccounting::Ignored);
    }

    /// Returns the number of handled losses that were reported since the last call.
    pub(crate) fn take_handled_losses(&self) -> u64 {
        self.inner.lock().acks.take_handled_losses()
    }

    /// Reconciles all earlier links with the peer's receive count, and returns the number of lost
    /// frames.
    pub(crate) fn reconcile(&self, received: u64) -> u64 {
        let mut inner = self.inner.lock();
        let lost = inner.acks.reconcile(received);
        inner.count_lost(lost)
    }

    /// Treats every unacknowledged written frame as lost, and returns the number of newly lost
    /// frames.
    pub(crate) fn mark_unacked_lost(&self) -> u64 {
        let mut inner = self.inner.lock();
        let lost = inner.acks.mark_unacked_lost();
        inner.count_lost(lost)
    }

    /// Returns the number of written frames that the peer did not accept, after the peer has sent
    /// its final receive count.
    ///
    /// The outcome of these frames is known, so they are not counted as possibly lost.
    pub(crate) fn mark_unacked_refused(&self) -> u64 {
        self.inner.lock().acks.mark_unacked_lost()
    }

    /// Marks all written frames as received. Called after both sides have sent a goodbye.
    pub(crate) fn mark_all_received(&self) {
        self.inner.lock().acks.mark_all_received();
    }

    /// Resets acknowledgement tracking for a new incarnation of the peer, and holds the queued
    /// tells until the new incarnation grants credit.
    pub(crate) fn new_incarnation(&self) -> IncarnationChange {
        let lost = self.mark_unacked_lost();
        let mut inner = self.inner.lock();
        inner.acks.reset();
        let asks = inner.hold_all();
        inner.reset_credit();
        // The new incarnation would misinterpret acknowledgements and ask failures that were meant
        // for the old incarnation.
        inner.control.clear();
        inner.control_frames = 0;
        IncarnationChange { lost, asks }
    }

    /// Refuses further tells, replies and gossip. Queued frames remain for the writer or for
    /// `discard`.
    pub(crate) fn close(&self) {
        self.inner.lock().is_closed = true;
        self.capacity_available.notify_waiters();
        self.demand.wake();
    }

    /// Empties the outbox, and passes each queued tell and reply to `on_undelivered` with its
    /// dictionary ids resolved.
    ///
    /// Returns the total number of frames that have been taken or discarded from each lane.
    pub(crate) fn discard(&self, on_undelivered: impl FnMut(Undelivered<'_>)) -> LaneCounts {
        let mut inner = self.inner.lock();
        inner.refund();
        inner.acks.unmark_unwritten();
        let held = inner.flow.drain();
        let ordinary = inner.ordinary.drain();
        let bulk = inner.bulk.drain();
        inner.control.clear();
        inner.control_frames = 0;
        self.release_overflow(&mut inner);
        let dequeued = inner.dequeued();
        let texts = inner.names.texts();
        drop(inner);
        self.capacity_available.notify_waiters();
        visit_frames(
            ordinary.iter().chain(bulk.iter().map(Arc::as_ref)).chain(&held),
            &texts,
            on_undelivered,
        );
        dequeued
    }

    /// Returns the text for a dictionary id of this outbox.
    #[cfg(feature = "admin")]
    pub(crate) fn text(&self, id: wire::TextId) -> Option<String> {
        Some(self.inner.lock().names.text(wire::TextRef::Id(id)).to_owned())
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

    fn append_control(
        &self,
        limit: usize,
        encode: impl FnOnce(&mut Vec<u8>) -> Result<(), frame::FrameFault>,
    ) -> Result<(), OfferError> {
        // Control frames are accepted even after `close`, because the node must keep reporting
        // refused messages until it has sent its goodbye.
        let mut inner = self.inner.lock();
        if inner.control.len() >= limit {
            return Err(OfferError::Full);
        }
        let was_empty = inner.is_empty();
        encode(&mut inner.control).map_err(|_| OfferError::Unframeable)?;
        inner.control_frames += 1;
        if was_empty {
            self.wake_now(inner);
        }
        Ok(())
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

/// Passes each tell and reply in `unwritten` to `on_undelivered`.
fn visit_frames<'a>(
    unwritten: impl Iterator<Item = &'a Vec<u8>>,
    texts: &[String],
    mut on_undelivered: impl FnMut(Undelivered<'_>),
) {
    for bytes in unwritten {
        let mut rest = bytes.as_slice();
        while let Some((raw, remaining)) = wire::split_frame(rest) {
            if let Some(undelivered) = Undelivered::parse(raw, texts) {
                on_undelivered(undelivered);
            }
            rest = remaining;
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
