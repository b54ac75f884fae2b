//! The bulk lane: large messages in chunks, first in, first out, and the small ones behind them
//! that must not overtake them.
//!
//! A message stays here until its last chunk is taken, so that it can be sent again from its first
//! chunk if its link breaks before.

use std::collections::{HashMap, VecDeque};
use std::ops::{Deref, Range};
use std::sync::Arc;

use super::{OfferError, QUANTUM};
use crate::wire::{self, ChunkHeader, ChunkStart, FrameKind};

/// The messages of the bulk lane.
#[derive(Debug, Default)]
pub(super) struct Bulk {
    /// Oldest first.
    items: VecDeque<BulkItem>,
    /// The bytes of the first item that are taken already.
    at: usize,
    bytes: usize,
    frames: usize,
    /// Bytes of messages that are admitted and still being cut into chunks.
    reserved: usize,
    /// Frames taken or discarded, over the outbox's life.
    passed: u64,
    /// The number of the last message that was cut into chunks.
    message: u32,
    /// The number of the last frame to each target; later frames to that target wait here only
    /// until it has been taken.
    targets: HashMap<Box<str>, u64>,
}

/// One message in chunks, or some whole frames that follow one.
#[derive(Debug)]
struct BulkItem {
    bytes: Arc<Vec<u8>>,
    frames: usize,
    kind: BulkKind,
    /// The size of a message in chunks.
    payload: usize,
    /// The number of ordinary frames that must be taken before the last chunk of this may be.
    after: u64,
    /// The number of links that have broken while this was being written.
    breaks: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BulkKind {
    Chunks,
    Followers,
}

/// A piece of the bulk lane for one write.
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
    /// Reserves room for a message that is about to be cut, and returns the number of the message.
    pub(super) fn reserve(&mut self, bytes: usize) -> u32 {
        self.reserved += bytes;
        self.message = self.message.wrapping_add(1);
        self.message
    }

    /// Releases a reservation.
    pub(super) fn release(&mut self, bytes: usize) {
        self.reserved = self.reserved.saturating_sub(bytes);
    }

    /// Appends a message of `payload` bytes in chunks; `ordinary` is the number of ordinary frames
    /// that came before it. Returns its number in this lane.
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

    /// Appends the small frame that `write` encodes, behind what waits for the same target.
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

    /// Takes the next piece and returns it with the number of frames that it completes; `None` if
    /// the lane is empty, or has to wait until more of the `ordinary` frames were taken.
    pub(super) fn take(&mut self, ordinary: u64) -> Option<(Piece, u64)> {
        // An emptied item waits for its `after` too: the frames behind it have none of their own
        // and rely on it.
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

    /// Restarts a message of which only a part was taken. After too many attempts it removes and
    /// returns it instead: it may be the message that breaks the links.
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

    /// Removes the messages of more than `limit` bytes and returns them. Their empty items remain,
    /// since the positions of the frames behind them are known already.
    pub(super) fn void_above(&mut self, limit: usize) -> Vec<Arc<Vec<u8>>> {
        self.void(|item| item.payload > limit)
    }

    /// Removes and returns every item that `picks` selects by its bytes, and leaves empty items
    /// too. Call it only while no link is active.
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

    /// Empties the lane, counts its frames as discarded and returns their bytes, item by item.
    pub(super) fn drain(&mut self) -> Vec<Arc<Vec<u8>>> {
        self.passed = self.offered();
        let items = std::mem::take(&mut self.items);
        (self.at, self.bytes, self.frames) = (0, 0, 0);
        self.targets.clear();
        items.into_iter().map(|item| item.bytes).collect()
    }

    /// Iterates over the bytes of the waiting items, each one frame behind the other.
    pub(super) fn messages(&self) -> impl Iterator<Item = &[u8]> {
        self.items.iter().map(|item| item.bytes.as_slice())
    }

    /// Returns true if a frame to `target` waits here.
    pub(super) fn holds(&self, target: &str) -> bool {
        !self.is_empty() && self.targets.get(target).is_some_and(|last| *last > self.passed)
    }

    /// Returns how many frames were taken or discarded.
    pub(super) fn passed(&self) -> u64 {
        self.passed
    }

    /// Returns how many frames that will never be written wait in front of the one with a number.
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

    /// Returns how many bytes wait here or are reserved.
    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.reserved
    }

    /// Returns how many bytes wait here.
    pub(super) fn waiting_bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn frames(&self) -> usize {
        self.frames
    }

    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Frees the memory of a past burst, if nothing waits.
    pub(super) fn shrink(&mut self) {
        if self.is_empty() {
            (self.items, self.targets) = (VecDeque::new(), HashMap::new());
        }
    }

    fn offered(&self) -> u64 {
        self.passed + self.frames as u64
    }

    /// Returns how many ordinary frames must be taken before a message to `target` may be complete:
    /// all earlier ones for the first message to it here; none for the others, which come after
    /// that one.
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

    /// Returns true if another small frame fits into the write that takes this item.
    fn has_room(&self, payload: usize) -> bool {
        self.kind == BulkKind::Followers && self.bytes.len() + payload <= QUANTUM
    }

    /// Returns where the piece that begins at `at` ends: with its chunk, or with all small frames.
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

/// Cuts the frame of `kind`, whose body is `header` and `payload`, into chunks; the first one has
/// the whole header.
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

/// The number of links that may break while a message is being written before it is given up as
/// lost.
pub(super) const MAX_TRIES: u32 = 5;
/// The most bytes that a chunk has in front of those of its message.
const CHUNK_HEADER: usize = 16;
