//! Held tells: encoded tells that are waiting for flow control credit, grouped by target.
//!
//! This table only stores the tells. The outbox enforces the limits and decides when to release a
//! target's tells.

use std::collections::VecDeque;
use std::convert::Infallible;

use crate::node::outbox::send_window::AccountId;
use crate::node::outbox::undecided::Undecided;

/// The tells that are waiting for credit.
#[derive(Debug, Default)]
pub(super) struct HeldTells {
    /// The queue of each account, indexed by account number. A peer has at most about two thousand
    /// accounts.
    queues: Vec<VecDeque<HeldItem>>,
    frames: usize,
    bytes: usize,
}

/// A run of tells to one account.
#[derive(Debug)]
pub(super) enum HeldItem {
    /// Consecutive complete frames. The frames before the offset `begin` have already been
    /// released.
    Frames { bytes: Vec<u8>, start: usize },
    /// A single large message, split into chunks.
    Chunks(Vec<u8>),
    /// A single message that cannot be sent until its version and format have been chosen.
    Undecided(Undecided),
}

/// The number and total size of tells that were removed from the table.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Released {
    pub(super) frames: usize,
    pub(super) bytes: usize,
}

impl HeldTells {
    pub(super) fn frames(&self) -> usize {
        self.frames
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Appends the frame that `encode` writes to the account's queue. On failure, `encode` must
    /// leave the buffer unchanged.
    pub(super) fn push<E>(
        &mut self,
        id: AccountId,
        encode: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut new_buffer = Vec::new();
        let queue = self.queue(id);
        let last = match queue.back_mut() {
            Some(HeldItem::Frames { bytes, .. }) => Some(bytes),
            Some(HeldItem::Chunks(_) | HeldItem::Undecided(_)) | None => None,
        };
        let is_new = last.is_none();
        let buffer = last.unwrap_or(&mut new_buffer);
        let before = buffer.len();
        let encoded = encode(buffer);
        let added = buffer.len() - before;
        if is_new && encoded.is_ok() {
            queue.push_back(HeldItem::Frames { bytes: new_buffer, start: 0 });
        }
        encoded.inspect(|()| self.record_push(added))
    }

    /// Appends a frame that is already encoded.
    pub(super) fn push_frame(&mut self, id: AccountId, frame: &[u8]) {
        let copied = self.push(id, |out| {
            out.extend_from_slice(frame);
            Ok::<_, Infallible>(())
        });
        let Ok(()) = copied;
    }

    /// Appends a large message.
    pub(super) fn push_chunks(&mut self, id: AccountId, chunks: Vec<u8>) {
        self.push_item(id, HeldItem::Chunks(chunks));
    }

    /// Appends an item that contains a single message.
    pub(super) fn push_item(&mut self, id: AccountId, item: HeldItem) {
        self.record_push(item.bytes());
        self.queue(id).push_back(item);
    }

    /// Replaces each undecided message with the result of `change`.
    pub(super) fn map_undecided(&mut self, change: impl Fn(Undecided) -> HeldItem) {
        for item in self.queues.iter_mut().flatten() {
            let before = item.bytes();
            if let HeldItem::Undecided(message) = item {
                *item = change(std::mem::take(message));
                self.bytes = self.bytes + item.bytes() - before;
            }
        }
    }

    /// Inserts the tells of `earlier` in front of the tells in this table.
    pub(super) fn prepend(&mut self, earlier: Self) {
        self.frames += earlier.frames;
        self.bytes += earlier.bytes;
        for (mut queue, number) in earlier.queues.into_iter().zip(0..) {
            let Some(id) = AccountId::new(number) else { continue };
            queue.append(self.queue(id));
            *self.queue(id) = queue;
        }
    }

    /// Returns whether the account has held tells.
    pub(super) fn contains(&self, id: AccountId) -> bool {
        self.queues.get(id.index()).is_some_and(|queue| !queue.is_empty())
    }

    /// Removes the first item of an account without updating the counters. The caller must pass the
    /// outcome to [`put_back`](Self::put_back).
    pub(super) fn take_first(&mut self, id: AccountId) -> Option<HeldItem> {
        self.queues.get_mut(id.index())?.pop_front()
    }

    /// Puts back the unreleased remainder of the item from [`take_first`](Self::take_first), and
    /// subtracts `released` from the counters.
    pub(super) fn put_back(&mut self, id: AccountId, released: Released, rest: Option<HeldItem>) {
        self.frames -= released.frames;
        self.bytes -= released.bytes;
        if let Some(item) = rest {
            self.queue(id).push_front(item);
        }
    }

    /// Removes and returns the large messages that `predicate` selects.
    pub(super) fn remove_chunked_where(
        &mut self,
        predicate: impl Fn(&[u8]) -> bool,
    ) -> Vec<Vec<u8>> {
        let mut removed = Vec::new();
        for queue in &mut self.queues {
            let (selected, kept) = std::mem::take(queue).into_iter().partition(|item| match item {
                HeldItem::Chunks(chunks) => predicate(chunks),
                HeldItem::Frames { .. } | HeldItem::Undecided(_) => false,
            });
            *queue = kept;
            let selected: VecDeque<HeldItem> = selected;
            removed.extend(selected.into_iter().map(HeldItem::into_bytes));
        }
        self.frames -= removed.len();
        self.bytes -= removed.iter().map(Vec::len).sum::<usize>();
        removed
    }

    /// Returns the accounts that have held tells.
    pub(super) fn accounts(&self) -> Vec<AccountId> {
        let non_empty = self.queues.iter().zip(0..).filter(|(queue, _)| !queue.is_empty());
        non_empty.filter_map(|(_, number)| AccountId::new(number)).collect()
    }

    /// Empties the table and returns the tells, preserving the order for each target.
    pub(super) fn drain(&mut self) -> Vec<Vec<u8>> {
        let taken = std::mem::take(self);
        taken.queues.into_iter().flatten().map(HeldItem::into_bytes).collect()
    }

    fn queue(&mut self, id: AccountId) -> &mut VecDeque<HeldItem> {
        if self.queues.len() <= id.index() {
            self.queues.resize_with(id.index() + 1, VecDeque::new);
        }
        // The resize above guarantees that the index is in bounds.
        &mut self.queues[id.index()]
    }

    fn record_push(&mut self, bytes: usize) {
        self.frames += 1;
        self.bytes += bytes;
    }
}

impl HeldItem {
    /// Returns an item with the frames from offset `offset` onwards, or `None` if no frames remain.
    pub(super) fn remainder(mut bytes: Vec<u8>, offset: usize) -> Option<Self> {
        if offset == bytes.len() {
            return None;
        }
        if offset <= bytes.len() / 2 {
            return Some(Self::Frames { bytes, start: offset });
        }
        // Compact only when the remainder is the smaller part, so that the amortized cost is at
        // most one move per frame.
        bytes.drain(..offset);
        Some(Self::Frames { bytes, start: 0 })
    }

    /// Returns the number of bytes that have not been released yet.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Frames { bytes, start } => bytes.len() - start,
            Self::Chunks(chunks) => chunks.len(),
            Self::Undecided(message) => message.bytes(),
        }
    }

    fn into_bytes(self) -> Vec<u8> {
        match self {
            Self::Chunks(chunks) => chunks,
            Self::Undecided(message) => message.decide(|_| false).into_bytes(),
            Self::Frames { mut bytes, start } => {
                bytes.drain(..start);
                bytes
            }
        }
    }
}

impl Default for HeldItem {
    fn default() -> Self {
        Self::Frames { bytes: Vec::new(), start: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire;

    fn id(number: u16) -> AccountId {
        AccountId::new(number).unwrap()
    }

    fn frame(body: u8) -> Vec<u8> {
        let mut out = Vec::new();
        let mark = wire::begin(&mut out, wire::FrameKind::GOSSIP);
        out.push(body);
        wire::finish(&mut out, mark, 16).unwrap();
        out
    }

    fn push(held: &mut HeldTells, account: u16, body: u8) {
        let push = |out: &mut Vec<u8>| {
            out.extend(frame(body));
            Ok::<(), ()>(())
        };
        held.push(id(account), push).unwrap();
    }

    /// Removes an account's tells individually, and returns the last byte of each tell.
    fn pop_all(held: &mut HeldTells, account: u16) -> Vec<u8> {
        let mut seen = Vec::new();
        while let Some(item) = held.take_first(id(account)) {
            let (bytes, rest) = match item {
                HeldItem::Chunks(chunks) => (chunks, None),
                HeldItem::Undecided(_) => panic!("unexpected undecided message"),
                HeldItem::Frames { bytes, start } => {
                    let end = start + frame(0).len();
                    (bytes[start..end].to_vec(), HeldItem::remainder(bytes, end))
                }
            };
            seen.push(bytes[bytes.len() - 1]);
            held.put_back(id(account), Released { frames: 1, bytes: bytes.len() }, rest);
        }
        seen
    }

    #[test]
    fn each_account_releases_tells_in_order_and_updates_counts() {
        let mut held = HeldTells::default();
        for body in 0..100 {
            push(&mut held, u16::from(body % 2), body);
            if body % 10 == 9 {
                held.push_chunks(id(1), vec![1, 2, 200]);
            }
        }
        assert_eq!((held.frames(), held.bytes()), (110, 100 * frame(0).len() + 30));
        let odd = pop_all(&mut held, 1);
        assert_eq!(odd[..7], [1, 3, 5, 7, 9, 200, 11]);
        assert_eq!(odd.len(), 60);
        assert_eq!(held.accounts(), [id(0)]);
        assert_eq!((held.frames(), held.bytes()), (50, 50 * frame(0).len()));
        assert_eq!(pop_all(&mut held, 0), (0..100).step_by(2).collect::<Vec<_>>());
        assert_eq!((held.frames(), held.bytes(), held.accounts().len()), (0, 0, 0));
    }

    #[test]
    fn failed_encoding_leaves_table_empty() {
        let mut held = HeldTells::default();
        held.push(id(7), |_| Err(())).unwrap_err();
        assert_eq!((held.frames(), held.bytes(), held.accounts().len()), (0, 0, 0));
    }

    #[test]
    fn drain_excludes_released_frames() {
        let mut held = HeldTells::default();
        for body in 0..3 {
            push(&mut held, 4, body);
        }
        let Some(HeldItem::Frames { bytes, .. }) = held.take_first(id(4)) else {
            panic!("expected a run of three frames")
        };
        let length = frame(0).len();
        held.put_back(
            id(4),
            Released { frames: 1, bytes: length },
            HeldItem::remainder(bytes, length),
        );
        assert_eq!(held.drain(), [[frame(1), frame(2)].concat()]);
        assert_eq!((held.frames(), held.bytes()), (0, 0));
    }
}
