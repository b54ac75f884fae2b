//! Backpressure for replies.
//!
//! An actor cannot wait when replying, and has already done its work by then. A reply is therefore
//! appended even if its lane is full, as *overflow*, and backpressure is applied at an earlier
//! stage:
//!
//! 1. When the overflow reaches `outbox.max_bytes`, the outbox is *backed up*. Actors then pause
//!    the peer's asks instead of starting them (`mailbox/paused.rs`), and serve other peers.
//! 2. While an actor has paused messages, the peer gets no new credit for that actor.
//! 3. When half of the overflow has been written, the actors resume.
//!
//! The node cannot pause asks that have already started, or that wait in a custom, Python or
//! framework mailbox. Their replies are bounded by `outbox.max_reply_bytes` for each peer, and by
//! four times as much for all peers. Beyond that limit, the ask fails with `OutboxFull`.
//! `AssociationSnapshot::reply_overflow` shows the overflow.
//!
//! Overflow does not count against the limits of its lane, so overflow cannot starve tells. A reply
//! to the sender of a tell is itself a tell, and can return `Full`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::MutexGuard;

use super::acks::Position;
use super::lanes::Lanes;
use super::message::Message;
use super::{OfferError, Outbox, OutgoingReply, QUANTUM, Queued, bulk};
use crate::lane::Lane;
use crate::settings::OutboxSettings;

/// Tracks the replies that were appended beyond the limits of their lanes.
#[derive(Debug, Default)]
pub(super) struct Overflow {
    ordinary: LaneOverflow,
    bulk: LaneOverflow,
    /// The overflow of all outboxes of the node, in bytes.
    node_total: Arc<AtomicUsize>,
}

#[derive(Debug, Default)]
struct LaneOverflow {
    /// The overflow replies, oldest first.
    entries: VecDeque<Entry>,
    bytes: usize,
}

#[derive(Debug)]
struct Entry {
    /// The position of the reply in its lane.
    number: u64,
    bytes: usize,
}

impl Outbox {
    /// Makes a new outbox count its overflow in the node-wide total `node_total`.
    pub(crate) fn share_overflow(&self, node_total: &Arc<AtomicUsize>) {
        self.inner.lock().overflow.node_total = Arc::clone(node_total);
    }

    /// Returns whether so many replies are queued that no further ask from the peer should start.
    /// [`capacity_available`](Self::capacity_available) completes when the condition clears.
    #[inline]
    pub(crate) fn is_backed_up(&self) -> bool {
        self.is_backed_up.load(Ordering::Acquire)
    }

    /// Appends a reply as overflow, after the lane has refused the reply.
    #[cold]
    pub(super) fn offer_overflow(&self, reply: &OutgoingReply<'_>) -> Result<Position, OfferError> {
        let size = reply.payload.len();
        let lane = if size > QUANTUM { Lane::Bulk } else { Lane::Ordinary };
        let mut inner = self.inner.lock();
        inner.admit_overflow(lane, &self.settings)?;
        let mut chunks = None;
        if lane == Lane::Bulk {
            let mut header = Vec::new();
            reply.header(&mut inner.names, &mut header)?;
            let message_id = inner.bulk.reserve(size);
            let split =
                || bulk::split_into_chunks(message_id, OutgoingReply::KIND, &header, reply.payload);
            chunks = Some(MutexGuard::unlocked(&mut inner, split));
            inner.bulk.release(size);
        }
        let was_empty = inner.is_empty();
        let position = inner.append_overflow(reply, chunks)?;
        if inner.overflow.memory_bytes() >= pause_threshold(&self.settings) {
            self.is_backed_up.store(true, Ordering::Release);
        }
        if was_empty {
            self.wake_now(inner);
        }
        Ok(position)
    }

    /// Stops tracking the overflow replies that have left the lanes. Returns whether paused actors
    /// may resume.
    #[cold]
    pub(super) fn release_overflow(&self, inner: &mut Lanes) -> bool {
        let dequeued = inner.dequeued();
        let overflow = &mut inner.overflow;
        let freed = overflow.ordinary.remove_up_to(dequeued.ordinary)
            + overflow.bulk.remove_up_to(dequeued.bulk);
        overflow.node_total.fetch_sub(freed, Ordering::Relaxed);
        overflow.memory_bytes() <= pause_threshold(&self.settings) / 2
            && self.is_backed_up.swap(false, Ordering::AcqRel)
    }
}

impl Lanes {
    /// Returns the load that counts against a lane's limits, which excludes the overflow.
    pub(super) fn load(&self, lane: Lane) -> Queued {
        let (bytes, frames, overflow) = match lane {
            Lane::Control | Lane::Ordinary => {
                (self.ordinary.bytes(), self.ordinary.frames(), &self.overflow.ordinary)
            }
            Lane::Bulk => (self.bulk.bytes(), self.bulk.frames(), &self.overflow.bulk),
        };
        Queued {
            bytes: bytes.saturating_sub(overflow.bytes),
            frames: frames.saturating_sub(overflow.entries.len()),
        }
    }

    fn admit_overflow(&self, lane: Lane, settings: &OutboxSettings) -> Result<(), OfferError> {
        if self.is_closed {
            return Err(OfferError::Closed);
        }
        let limit = settings.max_reply_bytes;
        // Also check the size of the lane, because a restart of the peer renumbers the lane's
        // frames, which turns overflow into regular load.
        let excess = match lane {
            Lane::Bulk => self.bulk.bytes().saturating_sub(settings.max_bulk_bytes),
            Lane::Control | Lane::Ordinary => {
                self.ordinary.bytes().saturating_sub(settings.max_bytes)
            }
        };
        let memory_bytes = self.overflow.memory_bytes();
        // Every peer may fill its overflow up to the pause threshold, regardless of how much other
        // peers use.
        let node_has_capacity = memory_bytes < pause_threshold(settings)
            || self.overflow.node_total.load(Ordering::Relaxed)
                < limit.saturating_mul(NODE_LIMIT_FACTOR);
        if memory_bytes.max(excess) < limit && node_has_capacity {
            Ok(())
        } else {
            Err(OfferError::Full)
        }
    }

    /// Appends a reply to the bulk lane if the reply was split into `chunks`, and to the ordinary
    /// lane otherwise.
    fn append_overflow(
        &mut self,
        reply: &OutgoingReply<'_>,
        chunks: Option<Result<Vec<u8>, OfferError>>,
    ) -> Result<Position, OfferError> {
        let before = self.bytes();
        let position = match chunks {
            // A reply needs no credit, so it always gets a position.
            Some(chunks) => self.push(chunks, reply)?.ok_or(OfferError::Unframeable)?,
            None => {
                let Self { ordinary, names, .. } = self;
                let number = ordinary.append(reply.payload.len(), |out| reply.frame(names, out))?;
                self.replies += 1;
                Position::Ordinary(number)
            }
        };
        let bytes = self.bytes() - before;
        self.overflow.add(position, bytes);
        Ok(position)
    }
}

impl Overflow {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.ordinary.bytes | self.bulk.bytes == 0
    }

    pub(super) fn queued(&self) -> Queued {
        Queued {
            bytes: self.ordinary.bytes + self.bulk.bytes,
            frames: self.ordinary.entries.len() + self.bulk.entries.len(),
        }
    }

    /// Returns the memory used by the overflow in bytes, including bookkeeping.
    fn memory_bytes(&self) -> usize {
        let queued = self.queued();
        queued.bytes + queued.frames * size_of::<Entry>()
    }

    fn add(&mut self, position: Position, bytes: usize) {
        let (lane, number) = match position {
            Position::Ordinary(number) => (&mut self.ordinary, number),
            Position::Bulk(number) => (&mut self.bulk, number),
        };
        lane.entries.push_back(Entry { number, bytes });
        lane.bytes += bytes;
        self.node_total.fetch_add(bytes, Ordering::Relaxed);
    }
}

impl Drop for Overflow {
    fn drop(&mut self) {
        self.node_total.fetch_sub(self.queued().bytes, Ordering::Relaxed);
    }
}

impl LaneOverflow {
    /// Removes the replies up to position `dequeued`, and returns their size in bytes.
    fn remove_up_to(&mut self, dequeued: u64) -> usize {
        let count = self.entries.partition_point(|entry| entry.number <= dequeued);
        let freed = self.entries.drain(..count).map(|entry| entry.bytes).sum();
        self.bytes -= freed;
        if self.entries.is_empty() {
            self.entries = VecDeque::new();
        }
        freed
    }
}

/// Returns the overflow size in bytes at which a peer's asks are paused.
fn pause_threshold(settings: &OutboxSettings) -> usize {
    settings.max_bytes.min(settings.max_reply_bytes / 2)
}

/// The limit on the total overflow of all peers, as a multiple of the per-peer limit.
const NODE_LIMIT_FACTOR: usize = 4;
