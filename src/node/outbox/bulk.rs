//! Bulk lane: a FIFO queue of large, chunked messages, and of later small messages to the same
//! targets, which must not overtake the large messages.
//!
//! A message stays in the lane until its last chunk is taken, so that the message can be resent
//! from its first chunk if the link breaks during the transfer.

use std::collections::VecDeque;
use std::ops::{Deref, Range};
use std::sync::Arc;

use super::{OfferError, QUANTUM};
use crate::deterministic::HashMap;
use crate::wire::{self, ChunkHeader, ChunkStart, FrameKind};

/// The queue of the bulk lane.
#[derive(Debug, Default)]
pub(super) struct BulkLane {
    /// The queued items, oldest first.
    items: VecDeque<BulkItem>,
    /// The number of bytes of the first item that have already been taken.
    offset: usize,
    bytes: usize,
    frames: usize,
    /// The size in bytes of messages that have been admitted but are still being split into chunks.
    reserved: usize,
    /// The number of frames taken or discarded over the lifetime of the outbox.
    dequeued: u64,
    /// The id of the most recently chunked message.
    last_message_id: u32,
    /// The position of the last frame for each target. New frames for a target use this lane only
    /// until that frame has been taken.
    targets: HashMap<Box<str>, u64>,
}

/// A single chunked message, or a run of small frames queued behind a chunked message.
#[derive(Debug)]
struct BulkItem {
    bytes: Arc<Vec<u8>>,
    frames: usize,
    kind: BulkKind,
    /// The payload size of a chunked message, or 0 for small frames.
    payload: usize,
    /// The number of ordinary frames that must be taken before this item's last chunk.
    ordinary_barrier: u64,
    /// The number of links that broke while this item was being written.
    broken_links: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BulkKind {
    Chunks,
    SmallFrames,
}

/// The slice of the bulk lane that is sent in a single write.
#[derive(Debug)]
pub(crate) struct Piece {
    bytes: Arc<Vec<u8>>,
    range: Range<usize>,
}

impl Deref for Piece {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.bytes.get(self.range.clone()).unwrap_or_default()
    }
}

impl BulkLane {
    /// Reserves capacity for a message that is about to be split into chunks, and returns the
    /// message id.
    pub(super) fn reserve(&mut self, bytes: usize) -> u32 {
        self.reserved += bytes;
        self.last_message_id = self.last_message_id.wrapping_add(1);
        self.last_message_id
    }

    /// Releases a reservation.
    pub(super) fn release(&mut self, bytes: usize) {
        self.reserved = self.reserved.saturating_sub(bytes);
    }

    /// Appends a chunked message of `payload` bytes, and returns its position in this lane.
    ///
    /// `ordinary` is the number of ordinary frames that were queued before the message.
    pub(super) fn push(
        &mut self,
        chunks: Vec<u8>,
        payload: usize,
        target: Option<&str>,
        ordinary: u64,
    ) -> u64 {
        let ordinary_barrier = self.ordering_barrier(target, ordinary);
        self.bytes += chunks.len();
        let bytes = Arc::new(chunks);
        let kind = BulkKind::Chunks;
        self.items.push_back(BulkItem {
            bytes,
            frames: 1,
            kind,
            payload,
            ordinary_barrier,
            broken_links: 0,
        });
        self.record_push(target)
    }

    /// Appends the small frame that `write` encodes, behind the queued frames for the same target.
    pub(super) fn push_small(
        &mut self,
        target: &str,
        payload: usize,
        write: impl FnOnce(&mut Vec<u8>) -> Result<(), OfferError>,
    ) -> Result<u64, OfferError> {
        let mut frame = Vec::new();
        write(&mut frame)?;
        self.bytes += frame.len();
        let last = self.items.back_mut().filter(|item| item.has_capacity(payload));
        match last.and_then(|item| Some((Arc::get_mut(&mut item.bytes)?, &mut item.frames))) {
            Some((bytes, frames)) => {
                bytes.extend_from_slice(&frame);
                *frames += 1;
            }
            None => self.items.push_back(BulkItem {
                bytes: Arc::new(frame),
                frames: 1,
                kind: BulkKind::SmallFrames,
                payload: 0,
                ordinary_barrier: 0,
                broken_links: 0,
            }),
        }
        Ok(self.record_push(Some(target)))
    }

    /// Takes the next piece, and returns the piece with the number of frames that the piece
    /// completes.
    ///
    /// `ordinary` is the number of ordinary frames taken so far. Returns `None` if the lane is
    /// empty or must wait for more ordinary frames to be taken.
    pub(super) fn take(&mut self, ordinary: u64) -> Option<(Piece, u64)> {
        // An emptied item also waits for its `ordinary_barrier` count, because the frames behind
        // the item have no such count and rely on the item for ordering.
        while self
            .items
            .front()
            .is_some_and(|item| item.is_placeholder() && item.ordinary_barrier <= ordinary)
        {
            self.pop();
        }
        let item = self.items.front()?;
        let end = item.end_of_piece(self.offset);
        let is_complete = end == item.bytes.len();
        if is_complete && item.ordinary_barrier > ordinary {
            return None;
        }
        let piece = Piece { bytes: Arc::clone(&item.bytes), range: self.offset..end };
        let completed = if is_complete { self.pop() } else { 0 };
        self.offset = if is_complete { 0 } else { end };
        Some((piece, completed))
    }

    /// Restarts a partially taken message from its first chunk.
    ///
    /// After `MAX_ATTEMPTS` broken links, removes and returns the message instead, because the
    /// message may be the cause of the failures.
    pub(super) fn rewind(&mut self) -> Option<Arc<Vec<u8>>> {
        if std::mem::take(&mut self.offset) == 0 {
            return None;
        }
        let item = self.items.front_mut()?;
        item.broken_links += 1;
        let removed = (item.broken_links >= MAX_ATTEMPTS).then(|| item.take_contents())?;
        self.bytes -= removed.len();
        Some(removed)
    }

    /// Removes and returns the messages larger than `limit` bytes.
    ///
    /// Empty items remain as placeholders, because later frames have already been assigned their
    /// positions.
    pub(super) fn remove_larger_than(&mut self, limit: usize) -> Vec<Arc<Vec<u8>>> {
        self.remove_items(|item| item.payload > limit)
    }

    /// Removes and returns the contents of every item that `predicate` selects, leaving empty items
    /// as placeholders.
    ///
    /// Must be called only while no link is active.
    pub(super) fn remove_where(&mut self, predicate: impl Fn(&[u8]) -> bool) -> Vec<Arc<Vec<u8>>> {
        self.offset = 0;
        self.remove_items(|item| !item.is_placeholder() && predicate(&item.bytes))
    }

    fn remove_items(&mut self, predicate: impl Fn(&BulkItem) -> bool) -> Vec<Arc<Vec<u8>>> {
        let selected = self.items.iter_mut().filter(|item| predicate(item));
        let removed: Vec<_> = selected.map(BulkItem::take_contents).collect();
        self.bytes -= removed.iter().map(|bytes| bytes.len()).sum::<usize>();
        removed
    }

    /// Empties the lane, counts its frames as discarded, and returns the bytes of each item.
    pub(super) fn drain(&mut self) -> Vec<Arc<Vec<u8>>> {
        self.dequeued = self.enqueued();
        let items = std::mem::take(&mut self.items);
        (self.offset, self.bytes, self.frames) = (0, 0, 0);
        self.targets.clear();
        items.into_iter().map(|item| item.bytes).collect()
    }

    /// Iterates over the queued items. Each slice contains consecutive frames.
    pub(super) fn messages(&self) -> impl Iterator<Item = &[u8]> {
        self.items.iter().map(|item| item.bytes.as_slice())
    }

    /// Returns whether a frame for `target` is queued in this lane.
    pub(super) fn has_frame_for(&self, target: &str) -> bool {
        !self.is_empty() && self.targets.get(target).is_some_and(|last| *last > self.dequeued)
    }

    /// Returns how many frames were taken or discarded.
    pub(super) fn dequeued(&self) -> u64 {
        self.dequeued
    }

    /// Returns the number of removed frames whose placeholders are queued ahead of the frame at
    /// position `number`.
    pub(super) fn placeholders_before(&self, number: u64) -> u64 {
        let mut position = self.dequeued;
        let mut placeholders = 0;
        for item in &self.items {
            position += item.frames as u64;
            if position >= number {
                break;
            }
            placeholders += if item.is_placeholder() { item.frames as u64 } else { 0 };
        }
        placeholders
    }

    /// Returns the number of queued and reserved bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.reserved
    }

    /// Returns the number of queued bytes, excluding reservations.
    pub(super) fn waiting_bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn frames(&self) -> usize {
        self.frames
    }

    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Releases memory left over from an earlier burst, if the lane is empty.
    pub(super) fn shrink(&mut self) {
        if self.is_empty() {
            (self.items, self.targets) = (VecDeque::new(), HashMap::default());
        }
    }

    fn enqueued(&self) -> u64 {
        self.dequeued + self.frames as u64
    }

    /// Returns the number of ordinary frames that must be taken before a message to `target` may
    /// complete.
    ///
    /// The first message for a target in this lane waits for all earlier ordinary frames. Later
    /// messages need no such constraint, because they are queued behind the first.
    fn ordering_barrier(&self, target: Option<&str>, ordinary: u64) -> u64 {
        if target.is_some_and(|target| !self.has_frame_for(target)) { ordinary } else { 0 }
    }

    fn record_push(&mut self, target: Option<&str>) -> u64 {
        self.frames += 1;
        let number = self.enqueued();
        let Some(target) = target else { return number };
        if let Some(last) = self.targets.get_mut(target) {
            *last = number;
        } else {
            if self.targets.len() > self.frames {
                let dequeued = self.dequeued;
                self.targets.retain(|_, last| *last > dequeued);
            }
            self.targets.insert(target.into(), number);
        }
        number
    }

    fn pop(&mut self) -> u64 {
        let Some(item) = self.items.pop_front() else { return 0 };
        self.bytes -= item.bytes.len();
        self.frames -= item.frames;
        self.dequeued += item.frames as u64;
        if self.items.is_empty() {
            self.targets.clear();
        }
        item.frames as u64
    }
}

impl BulkItem {
    fn take_contents(&mut self) -> Arc<Vec<u8>> {
        self.payload = 0;
        std::mem::take(&mut self.bytes)
    }

    fn is_placeholder(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns whether another small frame fits into this item without exceeding a single write.
    fn has_capacity(&self, payload: usize) -> bool {
        self.kind == BulkKind::SmallFrames && self.bytes.len() + payload <= QUANTUM
    }

    /// Returns the end offset of the piece that starts at `offset`. A piece is either a single
    /// chunk or all small frames of the item.
    fn end_of_piece(&self, offset: usize) -> usize {
        let len = self.bytes.len();
        match self.kind {
            BulkKind::SmallFrames => len,
            BulkKind::Chunks => {
                let rest = self.bytes.get(offset..).unwrap_or_default();
                wire::split_frame(rest).map_or(len, |(_, remaining)| len - remaining.len())
            }
        }
    }
}

/// Splits a frame of `kind`, whose body is `header` followed by `payload`, into chunks. The first
/// chunk contains the whole header.
pub(super) fn split_into_chunks(
    message: u32,
    kind: FrameKind,
    header: &[u8],
    payload: &[u8],
) -> Result<Vec<u8>, OfferError> {
    let total = u32::try_from(header.len() + payload.len()).map_err(|_| OfferError::Unframeable)?;
    let pieces = payload.len().div_ceil(QUANTUM).max(1);
    let mut out =
        Vec::with_capacity(header.len() + payload.len() + pieces * MAX_CHUNK_HEADER_BYTES);
    for number in 0..pieces {
        let begin = number * QUANTUM;
        let piece = payload.get(begin..payload.len().min(begin + QUANTUM)).unwrap_or_default();
        let (start, head) = match number {
            0 => (Some(ChunkStart { total, kind }), header),
            _ => (None, &[][..]),
        };
        let mark = wire::begin(&mut out, FrameKind::CHUNK);
        ChunkHeader { message, start, is_last: number + 1 == pieces }.encode(&mut out);
        out.extend_from_slice(head);
        out.extend_from_slice(piece);
        wire::finish(&mut out, mark, usize::MAX).map_err(|_| OfferError::Unframeable)?;
    }
    Ok(out)
}

/// The number of links that may break during the transfer of a message before the message is
/// dropped as lost.
pub(super) const MAX_ATTEMPTS: u32 = 5;
/// The maximum framing overhead of a chunk, in bytes.
const MAX_CHUNK_HEADER_BYTES: usize = 16;
