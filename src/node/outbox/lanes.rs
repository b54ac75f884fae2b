//! Lane scheduling: selects the lane for each frame, and the frames for each write.
//!
//! The outbox's lock protects all state in this module.

use std::sync::Arc;

use super::bulk::{BulkLane, Piece};
use super::flow_control::FlowControl;
use super::message::Message;
use super::names::NameTable;
use super::ordinary::OrdinaryLane;
use super::overflow::Overflow;
use super::{OfferError, QUANTUM};
use crate::association::LinkId;
use crate::lane::Lane;
use crate::node::outbox::acks::{AckTracker, LaneCounts, LossAccounting, Position};
use crate::node::schedule::cork::Cork;
use crate::settings::OutboxSettings;
use crate::wire::FrameKind;

/// The lanes of an outbox, with their counters.
#[derive(Debug, Default)]
pub(super) struct Lanes {
    pub(super) control: Vec<u8>,
    pub(super) control_frames: usize,
    pub(super) ordinary: OrdinaryLane,
    pub(super) bulk: BulkLane,
    pub(super) overflow: Overflow,
    is_bulk_next: bool,
    /// Whether the ordinary lane has refused a frame since senders were last woken.
    has_refused_ordinary: bool,
    has_refused_bulk: bool,
    pub(super) flow: FlowControl,
    pub(super) names: NameTable,
    pub(super) active: Option<(LinkId, Arc<Cork>)>,
    pub(super) is_closed: bool,
    /// The peer's maximum message size in bytes, once the peer has announced the limit.
    pub(super) max_message_bytes: Option<usize>,
    pub(super) tells: u64,
    pub(super) replies: u64,
    pub(super) acks: AckTracker,
    pub(super) lost: u64,
}

/// The content of a single write: all control frames, and up to a quantum from either the ordinary
/// or the bulk lane.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) control: Vec<u8>,
    pub(crate) ordinary: Vec<u8>,
    pub(crate) bulk: Option<Piece>,
    /// The correlation ids and positions of the held asks that were released while this batch was
    /// taken.
    pub(crate) asks: Vec<(u64, Position)>,
}

impl Lanes {
    /// Returns whether `link` is the active link. Only the active link's writer takes frames.
    pub(super) fn is_active(&self, link: LinkId) -> bool {
        self.active.as_ref().is_some_and(|(active, _)| *active == link)
    }

    /// Checks that a lane has capacity.
    #[inline]
    pub(super) fn admit(
        &mut self,
        lane: Lane,
        settings: &OutboxSettings,
    ) -> Result<(), OfferError> {
        if self.is_closed {
            return Err(OfferError::Closed);
        }
        let (bytes, frames, max_bytes) = match lane {
            Lane::Control | Lane::Ordinary => {
                (self.ordinary.bytes(), self.ordinary.frames(), settings.max_bytes)
            }
            Lane::Bulk => (self.bulk.bytes(), self.bulk.frames(), settings.max_bulk_bytes),
        };
        if bytes < max_bytes && frames < settings.max_frames {
            return Ok(());
        }
        self.admit_excluding_overflow(lane, max_bytes, settings.max_frames)
    }

    /// Repeats the capacity check, excluding the overflow replies in the lane.
    #[cold]
    fn admit_excluding_overflow(
        &mut self,
        lane: Lane,
        max_bytes: usize,
        max_frames: usize,
    ) -> Result<(), OfferError> {
        let load = self.load(lane);
        if load.bytes < max_bytes && load.frames < max_frames {
            return Ok(());
        }
        self.has_refused_ordinary |= lane != Lane::Bulk;
        self.has_refused_bulk |= lane == Lane::Bulk;
        Err(OfferError::Full)
    }

    /// Appends a frame whose credit has been spent.
    ///
    /// The frame goes to the ordinary lane, unless the frame would then overtake a frame for the
    /// same target in the bulk lane.
    #[inline]
    pub(super) fn append_charged<M: Message>(
        &mut self,
        message: &M,
        settings: &OutboxSettings,
    ) -> Result<Position, OfferError> {
        let size = message.payload().len();
        Ok(match message.target() {
            Some(target) if self.bulk.has_frame_for(target) => {
                self.admit(Lane::Bulk, settings)?;
                let names = &mut self.names;
                Position::Bulk(self.bulk.push_small(target, size, |out| message.frame(names, out))?)
            }
            Some(_) | None => {
                self.admit(Lane::Ordinary, settings)?;
                let names = &mut self.names;
                Position::Ordinary(self.ordinary.append(size, |out| message.frame(names, out))?)
            }
        })
    }

    /// Appends a chunked message, or holds the message if the target has no credit.
    ///
    /// Fails if the outbox was closed during chunking, or if the message exceeds the peer's size
    /// limit.
    pub(super) fn push<M: Message>(
        &mut self,
        chunks: Result<Vec<u8>, OfferError>,
        message: &M,
    ) -> Result<Option<Position>, OfferError> {
        if self.is_closed {
            return Err(OfferError::Closed);
        }
        let size = message.payload().len();
        if let Some(limit) = self.max_message_bytes.filter(|limit| size > *limit) {
            return Err(OfferError::TooLarge { limit });
        }
        let chunks = chunks?;
        self.count_message::<M>();
        let Some(chunks) = self.spend_or_hold(chunks, message) else { return Ok(None) };
        let ordinary = self.ordinary.enqueued();
        let number = self.bulk.push(chunks, size, message.target(), ordinary);
        Ok(Some(Position::Bulk(number)))
    }

    /// Moves the whole control lane and up to a quantum of another lane into `batch`. Recycles the
    /// buffers that `batch` still owns.
    pub(super) fn take(
        &mut self,
        batch: &mut Batch,
        defined: &mut usize,
        settings: &OutboxSettings,
    ) {
        // Other senders can keep the lane filled to its limit. Allow held tells to exceed the
        // limit, so that held tells are not starved.
        let limit = settings.max_bytes.saturating_add(2 * QUANTUM);
        if self.flow.is_ready() && self.load(Lane::Ordinary).bytes < limit {
            self.release(&mut batch.asks);
        }
        std::mem::swap(&mut self.control, &mut batch.control);
        self.control_frames = 0;
        self.names.define(defined, &mut batch.control);
        if self.names.has_literal_targets {
            self.flow.announce(&mut batch.control);
        }
        self.ordinary.recycle(std::mem::take(&mut batch.ordinary));
        if self.is_bulk_next || self.ordinary.is_empty() {
            if let Some((piece, frames)) = self.bulk.take(self.ordinary.dequeued()) {
                batch.bulk = Some(piece);
                self.acks.write_bulk(frames);
                self.is_bulk_next = false;
                return;
            }
        }
        if !self.ordinary.is_empty() {
            let frames = self.ordinary.take(&mut batch.ordinary);
            self.acks.write_ordinary(frames);
            self.is_bulk_next = true;
        }
    }

    /// Returns whether waiting senders should retry, and clears the corresponding refusal flags.
    ///
    /// Senders retry when a lane that refused a frame has drained to half of its limits, or when
    /// released tells have freed capacity in the held table.
    pub(super) fn take_capacity_wakeup(&mut self, settings: &OutboxSettings) -> bool {
        let is_half_empty = |lane, max_bytes: usize| {
            let load = self.load(lane);
            load.bytes <= max_bytes / 2 && load.frames <= settings.max_frames / 2
        };
        let ordinary =
            self.has_refused_ordinary && is_half_empty(Lane::Ordinary, settings.max_bytes);
        let bulk = self.has_refused_bulk && is_half_empty(Lane::Bulk, settings.max_bulk_bytes);
        self.has_refused_ordinary &= !ordinary;
        self.has_refused_bulk &= !bulk;
        let held = self.flow.take_capacity_wakeup(settings);
        ordinary || bulk || held
    }

    pub(super) fn count_message<M: Message>(&mut self) {
        match M::KIND {
            FrameKind::REPLY => self.replies += 1,
            _ => self.tells += 1,
        }
    }

    /// Marks the loss of the frame at `position` as handled, because its sender retries or has been
    /// notified.
    pub(super) fn mark_loss_handled(&mut self, position: Position, accounting: LossAccounting) {
        let mut dequeued = self.dequeued();
        if let Position::Bulk(number) = position {
            dequeued.bulk += self.bulk.placeholders_before(number);
        }
        self.acks.mark_loss_handled(position, dequeued, accounting);
    }

    pub(super) fn dequeued(&self) -> LaneCounts {
        LaneCounts { ordinary: self.ordinary.dequeued(), bulk: self.bulk.dequeued() }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.ordinary.is_empty()
            && self.control.is_empty()
            && self.bulk.is_empty()
            && !self.flow.is_ready()
    }

    /// Returns the number of bytes that are ready for the writer.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.control.len() + self.ordinary.bytes() + self.bulk.waiting_bytes()
    }

    pub(super) fn count_lost(&mut self, lost: u64) -> u64 {
        self.lost += lost;
        lost
    }
}

impl Batch {
    pub(crate) fn clear(&mut self) {
        self.control.clear();
        self.ordinary.clear();
        self.bulk = None;
        self.asks.clear();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.control.is_empty() && self.ordinary.is_empty() && self.bulk.is_none()
    }

    /// Returns the size of the write in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.pieces().iter().map(|piece| piece.len()).sum()
    }

    /// Returns the pieces in the order in which they are written.
    pub(crate) fn pieces(&self) -> [&[u8]; 3] {
        [&self.control, &self.ordinary, self.bulk.as_deref().unwrap_or_default()]
    }
}
