//! Bulk lane: a FIFO queue of large, chunked messages, and of later small messages to the same
//! targets, which must not overtake the large messages.
//!
//! A message stays in the lane until its last chunk is taken, so that the message can be resent
//! from its first chunk if the link breaks during the transfer.

use std::collections::{HashMap, VecDeque};
use std::ops::{Deref, Range};
use std::sync::Arc;

use super::{OfferError, QUANTUM};
use crate::wire::{self, ChunkHeader, ChunkStart, FrameKind};

/// The queue of the bulk lane.
#[derive(Debug, Default)]
pub(super) struct Bulk {
    /// The queued items, oldest first.
    items: VecDeque<BulkItem>,
    /// The number of bytes of the first item that have already been taken.
    at: usize,
    bytes: usize,
    frames: usize,
    /// The size in bytes of messages that have been admitted but are still being split into chunks.
    reserved: usize,
    /// The number of frames taken or discarded over the lifetime of the outbox.
    passed: u64,
    /// The id of the most recently chunked message.
    message: u32,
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
    after: u64,
    /// The number of links that broke while this item was being written.
    breaks: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BulkKind {
    Chunks,
    Followers,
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

impl Bulk {
    /// Reserves capacity for a message that is about to be split into chunks, and returns the
    /// message id.
    pub(super) fn reserve(&mut self, bytes: usize) -> u32 {
        self.reserved += bytes;
        self.message = self.message.wrapping_add(1);
        self.message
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
        let after = self.lead(target, ordinary);
        self.bytes += chunks.len();
        let (bytes, kind) = (Arc::new(chunks), BulkKind::Chunks);
        self.items.push_back(BulkItem { bytes, frames: 1, kind, payload, after, breaks: 0 });
        self.pushed(target)
    }

    /// Appends the small frame that `write` encodes, behind the queued frames for the same target.
    pub(super) fn follow(
        &mut self,
        target: &str,
        payload: usize,
        write: impl FnOnce(&mut Vec<u8>) -> Result<(), OfferError>,
    ) -> Result<u64, OfferError> {
        let mut frame = Vec::new();
        write(&mut frame)?;
        self.bytes += frame.len();
        let last = self.items.back_mut().filter(|item| item.has_room(payload));
        match last.and_then(|item| Some((Arc::get_mut(&mut item.bytes)?, &mut item.frames))) {
            Some((bytes, frames)) => {
                bytes.extend_from_slice(&frame);
                *frames += 1;
            }
            None => self.items.push_back(BulkItem {
                bytes: Arc::new(frame),
                frames: 1,
                kind: BulkKind::Followers,
                payload: 0,
                after: 0,
                breaks: 0,
            }),
        }
        Ok(self.pushed(Some(target)))
    }

    /// Takes the next piece, and returns the piece with the number of frames that the piece
    /// completes.
    ///
    /// `ordinary` is the number of ordinary frames taken so far. Returns `None` if the lane is
    /// empty or must wait for more ordinary frames to be taken.
    pub(super) fn take(&mut self, ordinary: u64) -> Option<(Piece, u64)> {
        // An emptied item also waits for its `after` count, because the frames behind the item have
        // no such count and rely on the item for ordering.
        while self.items.front().is_some_and(|item| item.is_void() && item.after <= ordinary) {
            self.pop();
        }
        let item = self.items.front()?;
        let end = item.end_of_piece(self.at);
        let is_complete = end == item.bytes.len();
        if is_complete && item.after > ordinary {
            return None;
        }
        let piece = Piece { bytes: Arc::clone(&item.bytes), range: self.at..end };
        let completed = if is_complete { self.pop() } else { 0 };
        self.at = if is_complete { 0 } else { end };
        Some((piece, completed))
    }

    /// Restarts a partially taken message from its first chunk.
    ///
    /// After `MAX_TRIES` broken links, removes and returns the message instead, because the message
    /// may be the cause of the failures.
    pub(super) fn rewind(&mut self) -> Option<Arc<Vec<u8>>> {
        if std::mem::take(&mut self.at) == 0 {
            return None;
        }
        let item = self.items.front_mut()?;
        item.breaks += 1;
        let void = (item.breaks >= MAX_TRIES).then(|| item.void())?;
        self.bytes -= void.len();
        Some(void)
    }

    /// Removes and returns the messages larger than `limit` bytes.
    ///
    /// Empty items remain as placeholders, because later frames have already been assigned their
    /// positions.
    pub(super) fn void_above(&mut self, limit: usize) -> Vec<Arc<Vec<u8>>> {
        self.void(|item| item.payload > limit)
    }

    /// Removes and returns the contents of every item that `picks` selects, leaving empty items as
    /// placeholders.
    ///
    /// Must be called only while no link is active.
    pub(super) fn void_where(&mut self, picks: impl Fn(&[u8]) -> bool) -> Vec<Arc<Vec<u8>>> {
        self.at = 0;
        self.void(|item| !item.is_void() && picks(&item.bytes))
    }

    fn void(&mut self, picks: impl Fn(&BulkItem) -> bool) -> Vec<Arc<Vec<u8>>> {
        let picked = self.items.iter_mut().filter(|item| picks(item));
        let void: Vec<_> = picked.map(BulkItem::void).collect();
        self.bytes -= void.iter().map(|bytes| bytes.len()).sum::<usize>();
        void
    }

    /// Empties the lane, counts its frames as discarded, and returns the bytes of each item.
    pub(super) fn drain(&mut self) -> Vec<Arc<Vec<u8>>> {
        self.passed = self.offered();
        let items = std::mem::take(&mut self.items);
        (self.at, self.bytes, self.frames) = (0, 0, 0);
        self.targets.clear();
        items.into_iter().map(|item| item.bytes).collect()
    }

    /// Iterates over the queued items. Each slice contains consecutive frames.
    pub(super) fn messages(&self) -> impl Iterator<Item = &[u8]> {
        self.items.iter().map(|item| item.bytes.as_slice())
    }

    /// Returns whether a frame for `target` is queued in this lane.
    pub(super) fn holds(&self, target: &str) -> bool {
        !self.is_empty() && self.targets.get(target).is_some_and(|last| *last > self.passed)
    }

    /// Returns how many frames were taken or discarded.
    pub(super) fn passed(&self) -> u64 {
        self.passed
    }

    /// Returns the number of removed frames whose placeholders are queued ahead of the frame at
    /// position `number`.
    pub(super) fn void_before(&self, number: u64) -> u64 {
        let (mut at, mut void) = (self.passed, 0);
        for item in &self.items {
            at += item.frames as u64;
            if at >= number {
                break;
            }
            void += if item.is_void() { item.frames as u64 } else { 0 };
        }
        void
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
            (self.items, self.targets) = (VecDeque::new(), HashMap::new());
        }
    }

    fn offered(&self) -> u64 {
        self.passed + self.frames as u64
    }

    /// Returns the number of ordinary frames that must be taken before a message to `target` may
    /// complete.
    ///
    /// The first message for a target in this lane waits for all earlier ordinary frames. Later
    /// messages need no such constraint, because they are queued behind the first.
    fn lead(&self, target: Option<&str>, ordinary: u64) -> u64 {
        if target.is_some_and(|target| !self.holds(target)) { ordinary } else { 0 }
    }

    fn pushed(&mut self, target: Option<&str>) -> u64 {
        self.frames += 1;
        let number = self.offered();
        let Some(target) = target else { return number };
        if let Some(last) = self.targets.get_mut(target) {
            *last = number;
        } else {
            if self.targets.len() > self.frames {
                let passed = self.passed;
                self.targets.retain(|_, last| *last > passed);
            }
            self.targets.insert(target.into(), number);
        }
        number
    }

    fn pop(&mut self) -> u64 {
        let Some(item) = self.items.pop_front() else { return 0 };
        self.bytes -= item.bytes.len();
        self.frames -= item.frames;
        self.passed += item.frames as u64;
        if self.items.is_empty() {
            self.targets.clear();
        }
        item.frames as u64
    }
}

impl BulkItem {
    fn void(&mut self) -> Arc<Vec<u8>> {
        self.payload = 0;
        std::mem::take(&mut self.bytes)
    }

    fn is_void(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns whether another small frame fits into this item without exceeding a single write.
    fn has_room(&self, payload: usize) -> bool {
        self.kind == BulkKind::Followers && self.bytes.len() + payload <= QUANTUM
    }

    /// Returns the end offset of the piece that starts at `at`. A piece is either a single chunk or
    /// all small frames of the item.
    fn end_of_piece(&self, at: usize) -> usize {
        let len = self.bytes.len();
        match self.kind {
            BulkKind::Followers => len,
            BulkKind::Chunks => {
                let rest = self.bytes.get(at..).unwrap_or_default();
                wire::split_frame(rest).map_or(len, |(_, behind)| len - behind.len())
            }
        }
    }
}

/// Splits a frame of `kind`, whose body is `header` followed by `payload`, into chunks. The first
/// chunk contains the whole header.
pub(super) fn cut(
    message: u32,
    kind: FrameKind,
    header: &[u8],
    payload: &[u8],
) -> Result<Vec<u8>, OfferError> {
    let total = u32::try_from(header.len() + payload.len()).map_err(|_| OfferError::Unframeable)?;
    let pieces = payload.len().div_ceil(QUANTUM).max(1);
    let mut out = Vec::with_capacity(header.len() + payload.len() + pieces * CHUNK_HEADER);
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
pub(super) const MAX_TRIES: u32 = 5;
/// The maximum framing overhead of a chunk, in bytes.
const CHUNK_HEADER: usize = 16;
