//! The outcome of written frames: the acknowledgements and losses that the node reports to the
//! tracker in `acks.rs`.

use super::Outbox;
use super::acks::{LaneCounts, LossAccounting, Position};

impl Outbox {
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
}
