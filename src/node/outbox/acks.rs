//! Acknowledgement tracking: determines which frames written to a peer arrived, and which were lost
//! with a broken link.
//!
//! Frames are counted from 1 for each incarnation of the peer. Links preserve order and only one
//! link is active at a time, so the peer's cumulative receive count is sufficient: a frame that was
//! written before the current link and is not included in the count was lost.
//!
//! A frame is identified by its *position* in its lane, because the interleaving of the lanes is
//! not known in advance. A frame's *place* is its number among the written frames of both lanes.
//! The tracker records the place of each bulk frame.

use std::collections::{BTreeSet, VecDeque};

/// The sequence number of a frame in its lane, counted from 1 over the lifetime of the outbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Position {
    Ordinary(u64),
    Bulk(u64),
}

/// The number of frames that have left each lane, whether taken by the writer or discarded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LaneCounts {
    pub(crate) ordinary: u64,
    pub(crate) bulk: u64,
}

impl LaneCounts {
    /// Advances the count to include the frame at `position` and all earlier frames in the same
    /// lane.
    pub(crate) fn advance_to(&mut self, position: Option<Position>) {
        match position {
            Some(Position::Ordinary(number)) => self.ordinary = self.ordinary.max(number),
            Some(Position::Bulk(number)) => self.bulk = self.bulk.max(number),
            None => {}
        }
    }

    /// Returns whether the counts include the frame at `position`.
    pub(crate) fn covers(&self, position: Position) -> bool {
        match position {
            Position::Ordinary(number) => number <= self.ordinary,
            Position::Bulk(number) => number <= self.bulk,
        }
    }
}

/// How to account for a *handled* loss: the loss of a frame whose sender retries or has already
/// been notified, so that no message disappears silently.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LossAccounting {
    /// The frame is included in the count of lost frames.
    Counted,
    /// The frame is excluded from the count of lost frames.
    Ignored,
}

/// Tracks the frames written to the peer's current incarnation, and how many were acknowledged or
/// lost.
#[derive(Debug, Default)]
pub(crate) struct AckTracker {
    written: LaneCounts,
    /// The places of the most recent bulk frames.
    bulk_places: VecDeque<u64>,
    /// The number of ordinary frames written before the last bulk frame that was evicted from
    /// `bulk_places`.
    ordinary_before_evicted: Option<u64>,
    received: u64,
    /// The number of frames already reported as lost. After `reconcile`, exactly the number of
    /// frames that the peer did not count.
    reported_lost: u64,
    /// The number of frames in the peer's count that were written before this tracker was created.
    baseline: u64,
    /// The number of frames written before the current link was activated. `reconcile` applies only
    /// to these frames.
    written_before_link: u64,
    /// The frames whose loss is handled; see `LossAccounting`. These positions count only the
    /// frames written to this incarnation.
    loss_handled: Vec<(Position, LossAccounting)>,
    /// The number of frames in `loss_handled` that were reported as lost since the last
    /// `take_handled_losses`.
    handled_losses: u64,
}

impl AckTracker {
    /// Resets the counts for a new incarnation of the peer.
    pub(crate) fn reset(&mut self) {
        *self = Self { handled_losses: self.handled_losses, ..Self::default() };
    }

    /// Records that ordinary frames were handed to a link.
    pub(crate) fn write_ordinary(&mut self, frames: u64) {
        self.written.ordinary += frames;
    }

    /// Records that bulk frames were handed to a link completely, including their last chunk.
    pub(crate) fn write_bulk(&mut self, frames: u64) {
        for _ in 0..frames {
            self.written.bulk += 1;
            self.bulk_places.push_back(self.written());
            if self.bulk_places.len() > MAX_TRACKED_BULK_FRAMES {
                let bulk = self.written.bulk - MAX_TRACKED_BULK_FRAMES as u64;
                self.ordinary_before_evicted =
                    self.bulk_places.pop_front().map(|place| place - bulk);
            }
        }
    }

    /// Records that a new link has become active.
    pub(crate) fn begin_link(&mut self) {
        self.written_before_link = self.written();
    }

    /// Records the peer's acknowledgement. `received` is the cumulative count over all links.
    pub(crate) fn acknowledge(&mut self, received: u64) {
        let received = received.saturating_sub(self.baseline);
        self.record_received(received);
    }

    fn record_received(&mut self, received: u64) {
        self.received = self.received.max(received.min(self.written()));
    }

    /// Records an answer to the frame at `position`, which implicitly acknowledges that frame and
    /// all earlier frames.
    ///
    /// `dequeued` is the total number of frames that have left each lane. Frames that were not
    /// written to this incarnation are assumed to be the earliest. If the assumption is wrong, too
    /// few frames count as received, never too many.
    pub(crate) fn record_answer(&mut self, position: Position, dequeued: LaneCounts) {
        let rebase = |number: u64, dequeued: u64, written: u64| {
            number.saturating_sub(dequeued.saturating_sub(written)).min(written)
        };
        let written = self.written;
        let place = match position {
            Position::Ordinary(number) => {
                self.place_of_ordinary(rebase(number, dequeued.ordinary, written.ordinary))
            }
            Position::Bulk(number) => {
                self.place_of_bulk(rebase(number, dequeued.bulk, written.bulk))
            }
        };
        self.record_received(place.saturating_sub(self.reported_lost));
    }

    /// Marks the loss of the frame at `position` as handled, because its sender retries or has been
    /// notified.
    ///
    /// The frame need not have been written yet. `dequeued` has the same meaning as in
    /// `record_answer`.
    pub(crate) fn mark_loss_handled(
        &mut self,
        position: Position,
        dequeued: LaneCounts,
        accounting: LossAccounting,
    ) {
        if self.loss_handled.len() == self.loss_handled.capacity() {
            self.prune_marks(self.received + self.reported_lost);
            self.loss_handled.reserve(self.loss_handled.len() + 1);
        }
        let rebase = |number: u64, dequeued: u64, written: u64| {
            number.saturating_sub(dequeued.saturating_sub(written))
        };
        let written = self.written;
        let position = match position {
            Position::Ordinary(number) => {
                Position::Ordinary(rebase(number, dequeued.ordinary, written.ordinary))
            }
            Position::Bulk(number) => Position::Bulk(rebase(number, dequeued.bulk, written.bulk)),
        };
        self.loss_handled.push((position, accounting));
    }

    /// Returns the number of handled losses that were reported since the last call.
    pub(crate) fn take_handled_losses(&mut self) -> u64 {
        std::mem::take(&mut self.handled_losses)
    }

    /// Removes the `loss_handled` entries of frames that have not been written, and will never be
    /// written at their recorded positions.
    pub(crate) fn unmark_unwritten(&mut self) {
        let written = self.written;
        self.loss_handled.retain(|(position, _)| written.covers(*position));
    }

    /// Returns the place of a frame in `loss_handled`, or `None` if the frame has not been written
    /// yet.
    fn place_if_written(&self, position: Position) -> Option<u64> {
        self.written.covers(position).then(|| match position {
            Position::Ordinary(number) => self.place_of_ordinary(number),
            Position::Bulk(number) => self.place_of_bulk(number),
        })
    }

    /// Removes the `loss_handled` entries among the first `written` frames.
    fn prune_marks(&mut self, written: u64) {
        let mut marks = std::mem::take(&mut self.loss_handled);
        marks.retain(|(position, _)| {
            self.place_if_written(*position).is_none_or(|place| place > written)
        });
        self.loss_handled = marks;
    }

    /// Reconciles all earlier links with the peer's final receive count, and returns the number of
    /// lost frames.
    ///
    /// The peer's count becomes the new baseline, even if the count disagrees with the tracker:
    ///
    /// - The count has decreased if the peer evicted this node and restarted counting from 0.
    /// - The count exceeds the number of written frames if this node evicted the peer.
    /// - Frames that were reported as lost for lack of an acknowledgement may have arrived after
    ///   all.
    ///
    /// In each case, later reports cover exactly the frames that are lost from this point on.
    pub(crate) fn reconcile(&mut self, received: u64) -> u64 {
        self.baseline = if received < self.baseline { 0 } else { self.baseline };
        self.baseline += (received - self.baseline).saturating_sub(self.written_before_link);
        let counted = received - self.baseline;
        self.record_received(counted);
        let lost = self.mark_lost(self.written_before_link);
        self.received = counted;
        self.reported_lost = self.written_before_link - counted;
        lost
    }

    /// Treats every unacknowledged written frame as lost, and returns the number of newly lost
    /// frames.
    pub(crate) fn mark_unacked_lost(&mut self) -> u64 {
        self.mark_lost(self.written())
    }

    /// Returns whether every written frame was acknowledged or reported as lost.
    pub(crate) fn is_settled(&self) -> bool {
        self.received + self.reported_lost >= self.written()
    }

    /// Marks all written frames as received. Called after both sides have sent a goodbye.
    pub(crate) fn mark_all_received(&mut self) {
        self.received = self.written();
    }

    /// Marks as lost the frames among the first `written` that were neither received nor already
    /// reported.
    ///
    /// Returns the number of these frames, excluding frames marked with `LossAccounting::Ignored`.
    fn mark_lost(&mut self, written: u64) -> u64 {
        let lost = written.saturating_sub(self.received).saturating_sub(self.reported_lost);
        let is_lost =
            |place: &u64| (self.received + self.reported_lost + 1..=written).contains(place);
        // Deduplicate, because a service's ask is marked a second time if the link closes while the
        // ask is pending.
        let mut counted = BTreeSet::new();
        let mut count = |accounting: LossAccounting| {
            let marks = self.loss_handled.iter().filter(|(_, marked)| *marked == accounting);
            let places = marks.filter_map(|(position, _)| self.place_if_written(*position));
            places.filter(|place| is_lost(place) && counted.insert(*place)).count() as u64
        };
        let ignored = count(LossAccounting::Ignored);
        let handled = count(LossAccounting::Counted);
        self.handled_losses += handled;
        self.prune_marks(written);
        self.reported_lost += lost;
        lost.saturating_sub(ignored)
    }

    fn written(&self) -> u64 {
        self.written.ordinary + self.written.bulk
    }

    /// Returns the place of the ordinary frame `number`, or a lower bound if the frame is too old.
    fn place_of_ordinary(&self, number: u64) -> u64 {
        if self.ordinary_before_evicted.is_some_and(|before| number <= before) {
            return number;
        }
        let first = self.written.bulk - self.bulk_places.len() as u64;
        // The bulk frame numbered `bulk` at `place` is preceded by `place - bulk` ordinary frames.
        let places = self.bulk_places.iter().zip(first + 1..);
        number + first + places.take_while(|(place, bulk)| **place - bulk < number).count() as u64
    }

    /// Returns the place of the bulk frame `number`, or a lower bound if the frame is too old.
    fn place_of_bulk(&self, number: u64) -> u64 {
        let first = self.written.bulk - self.bulk_places.len() as u64;
        let index = number.checked_sub(first + 1).and_then(|index| usize::try_from(index).ok());
        index.and_then(|index| self.bulk_places.get(index)).copied().unwrap_or(number)
    }
}

/// The number of bulk frames whose places are retained, at 8 bytes each. An answer to an older
/// frame acknowledges fewer frames than were actually received.
const MAX_TRACKED_BULK_FRAMES: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    fn written(frames: u64) -> AckTracker {
        let mut acks = AckTracker::default();
        acks.write_ordinary(frames);
        acks
    }

    #[test]
    fn answer_acknowledges_earlier_frames_in_both_lanes() {
        let mut dequeued = LaneCounts::default();
        let mut acks = AckTracker::default();
        for _ in 0..10 {
            acks.write_ordinary(3);
            acks.write_bulk(1);
            (dequeued.ordinary, dequeued.bulk) = (dequeued.ordinary + 3, dequeued.bulk + 1);
        }
        let cases = [
            (Position::Ordinary(1), 1),
            (Position::Ordinary(3), 3),
            (Position::Bulk(1), 4),
            (Position::Ordinary(4), 5),
            (Position::Ordinary(30), 39),
            (Position::Bulk(10), 40),
        ];
        for (position, place) in cases {
            acks.record_answer(position, dequeued);
            assert_eq!(acks.received, place, "{position:?}");
        }
    }

    #[test]
    fn lane_counts_advance_to_highest_position() {
        let mut dequeued = LaneCounts::default();
        let added = [Position::Bulk(2), Position::Ordinary(7), Position::Ordinary(3)];
        for position in added {
            dequeued.advance_to(Some(position));
        }
        dequeued.advance_to(None);
        assert_eq!(dequeued, LaneCounts { ordinary: 7, bulk: 2 });
    }

    #[test]
    fn answer_to_old_frame_never_acknowledges_too_many() {
        let mut acks = AckTracker::default();
        let rounds = 2 * MAX_TRACKED_BULK_FRAMES as u64;
        for _ in 0..rounds {
            acks.write_ordinary(1);
            acks.write_bulk(1);
        }
        let dequeued = LaneCounts { ordinary: rounds, bulk: rounds };
        for (number, place) in [(10, 10), (rounds - 10, 2 * (rounds - 10) - 1)] {
            acks.record_answer(Position::Ordinary(number), dequeued);
            assert_eq!(acks.received, place);
        }
        acks.record_answer(Position::Bulk(5), dequeued);
        acks.record_answer(Position::Bulk(rounds - 4), dequeued);
        assert_eq!(acks.received, 2 * (rounds - 4));
    }

    #[test]
    fn reconcile_covers_only_earlier_links_and_reports_loss_once() {
        let mut acks = written(100);
        acks.begin_link();
        acks.write_ordinary(50);
        assert_eq!(acks.reconcile(90), 10);
        acks.begin_link();
        assert_eq!(acks.reconcile(140), 0);
        acks.write_ordinary(5);
        assert_eq!(acks.mark_unacked_lost(), 5);
        assert_eq!(acks.mark_unacked_lost(), 0);
    }

    #[test]
    fn losses_after_giving_up_are_reported_exactly() {
        let mut acks = written(100);
        acks.acknowledge(90);
        assert_eq!(acks.mark_unacked_lost(), 10);
        acks.begin_link();
        assert_eq!(
            acks.reconcile(97),
            0,
            "seven arrived, and the others were already reported as lost"
        );
        acks.write_ordinary(50);
        acks.begin_link();
        assert_eq!(acks.reconcile(97 + 45), 5);
    }

    #[test]
    fn tracker_follows_peer_count_restart_after_eviction() {
        let mut acks = written(100);
        acks.acknowledge(90);
        acks.begin_link();
        assert_eq!(acks.reconcile(0), 10, "the last ten frames were never acknowledged");
        for round in 1..4 {
            acks.write_ordinary(50);
            acks.begin_link();
            assert_eq!(acks.reconcile(49 * round), 1);
        }
        acks.write_ordinary(7);
        acks.acknowledge(49 * 3 + 7);
        assert_eq!(acks.mark_unacked_lost(), 0);
    }

    #[test]
    fn peer_count_from_before_eviction_hides_no_loss() {
        let mut acks = AckTracker::default();
        acks.begin_link();
        assert_eq!(acks.reconcile(1000), 0);
        acks.write_ordinary(50);
        acks.acknowledge(1020);
        acks.begin_link();
        assert_eq!(acks.reconcile(1045), 5);
        acks.write_ordinary(10);
        assert_eq!(acks.mark_unacked_lost(), 10);
    }

    #[test]
    fn acknowledgement_is_capped_at_written_frames() {
        let mut acks = written(10);
        acks.acknowledge(u64::MAX);
        acks.write_ordinary(10);
        assert_eq!(acks.mark_unacked_lost(), 10);
    }

    #[test]
    fn handled_losses_are_counted_separately() {
        let mut acks = written(10);
        let dequeued = LaneCounts { ordinary: 15, bulk: 0 };
        for number in [7, 12, 14, 14] {
            acks.mark_loss_handled(Position::Ordinary(number), dequeued, LossAccounting::Counted);
        }
        acks.acknowledge(5);
        assert_eq!(
            (acks.mark_unacked_lost(), acks.take_handled_losses(), acks.take_handled_losses()),
            (5, 2, 0)
        );
        acks.mark_loss_handled(Position::Ordinary(17), dequeued, LossAccounting::Counted);
        assert_eq!(
            (acks.mark_unacked_lost(), acks.take_handled_losses()),
            (0, 0),
            "the frame is not written yet"
        );
        acks.write_ordinary(3);
        assert_eq!((acks.mark_unacked_lost(), acks.take_handled_losses()), (3, 1));
        for number in 1..10_000 {
            acks.write_ordinary(1);
            acks.acknowledge(5 + number);
            acks.mark_loss_handled(
                Position::Ordinary(18 + number),
                LaneCounts { ordinary: 18 + number, bulk: 0 },
                LossAccounting::Ignored,
            );
        }
        assert!(acks.loss_handled.capacity() < 100, "marks of received frames must be removed");
    }

    #[test]
    fn goodbye_marks_all_frames_received() {
        let mut acks = written(10);
        acks.mark_all_received();
        assert_eq!(acks.mark_unacked_lost(), 0);
    }
}
