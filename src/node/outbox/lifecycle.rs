//! The changes of an outbox when a link begins or ends, the peer restarts, or the association ends.

use std::sync::Arc;

use super::acks::LaneCounts;
use super::{Outbox, Undelivered};
use crate::association::LinkId;
use crate::node::schedule::cork::Cork;
use crate::wire;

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
