//! Held tells: encoded tells that are waiting for flow control credit, grouped by target.
//!
//! This table only stores the tells. The outbox enforces the limits and decides when to release a
//! target's tells. The targets of a shared account take turns, except for those that the receiver
//! has stalled.

use std::collections::VecDeque;
use std::convert::Infallible;

use crate::node::outbox::send_window::AccountId;
use crate::node::outbox::undecided::Undecided;

/// The tells that are waiting for credit.
#[derive(Debug, Default)]
pub(super) struct HeldTells {
    /// The targets of each account in the order of their turns, indexed by account number. A peer
    /// has at most about two thousand accounts.
    accounts: Vec<VecDeque<Target>>,
    frames: usize,
    bytes: usize,
}

/// A target that has held tells or is stalled.
#[derive(Debug)]
struct Target {
    /// The path, or an empty string if the target has an account of its own.
    path: Box<str>,
    items: VecDeque<HeldItem>,
    is_stalled: bool,
}

/// A run of tells to one target.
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

    /// Appends the frame that `encode` writes to the target's queue. On failure, `encode` must
    /// leave the buffer unchanged.
    pub(super) fn push<E>(
        &mut self,
        id: AccountId,
        path: &str,
        encode: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut new_buffer = Vec::new();
        let queue = &mut self.target(id, path).items;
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
        encoded.inspect(|()| self.record_push(added)).inspect_err(|_| self.prune(id))
    }

    /// Appends a frame that is already encoded.
    pub(super) fn push_frame(&mut self, id: AccountId, path: &str, frame: &[u8]) {
        let copied = self.push(id, path, |out| {
            out.extend_from_slice(frame);
            Ok::<_, Infallible>(())
        });
        let Ok(()) = copied;
    }

    /// Appends a large message.
    pub(super) fn push_chunks(&mut self, id: AccountId, path: &str, chunks: Vec<u8>) {
        self.push_item(id, path, HeldItem::Chunks(chunks));
    }

    /// Appends an item that contains a single message.
    pub(super) fn push_item(&mut self, id: AccountId, path: &str, item: HeldItem) {
        self.record_push(item.bytes());
        self.target(id, path).items.push_back(item);
    }

    /// Replaces each undecided message with the result of `change`.
    pub(super) fn map_undecided(&mut self, change: impl Fn(Undecided) -> HeldItem) {
        for item in self.accounts.iter_mut().flatten().flat_map(|target| &mut target.items) {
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
        for (targets, number) in earlier.accounts.into_iter().zip(0..) {
            let Some(id) = AccountId::new(number) else { continue };
            for Target { path, mut items, .. } in targets {
                let later = &mut self.target(id, &path).items;
                items.append(later);
                *later = items;
            }
        }
    }

    /// Returns whether the account has held tells or stalled targets.
    pub(super) fn contains(&self, id: AccountId) -> bool {
        self.targets(id).next().is_some()
    }

    /// Returns whether the account has held tells that need only credit.
    pub(super) fn awaits_credit(&self, id: AccountId) -> bool {
        self.targets(id).any(|target| !target.is_stalled)
    }

    /// Returns whether a new tell to `path` must be held even if its account has credit.
    pub(super) fn blocks(&self, id: AccountId, path: &str) -> bool {
        self.targets(id).any(|target| !target.is_stalled || *target.path == *path)
    }

    /// Replaces the stalled targets of a shared account.
    pub(super) fn set_stalled(&mut self, id: AccountId, paths: &[String]) {
        for target in self.accounts.get_mut(id.index()).into_iter().flatten() {
            target.is_stalled = false;
        }
        for path in paths {
            self.target(id, path).is_stalled = true;
        }
        self.prune(id);
    }

    /// Removes the first item of the target whose turn it is, without updating the counters. The
    /// caller must pass the outcome to [`put_back`](Self::put_back).
    pub(super) fn take_first(&mut self, id: AccountId) -> Option<HeldItem> {
        let targets = self.accounts.get_mut(id.index())?;
        let turn = targets.iter().position(|target| !target.is_stalled)?;
        targets.rotate_left(turn + 1);
        targets.back_mut()?.items.pop_front()
    }

    /// Puts back the unreleased remainder of the item from [`take_first`](Self::take_first), and
    /// subtracts `released` from the counters.
    pub(super) fn put_back(&mut self, id: AccountId, released: Released, rest: Option<HeldItem>) {
        self.frames -= released.frames;
        self.bytes -= released.bytes;
        let Some(targets) = self.accounts.get_mut(id.index()) else { return };
        let Some(target) = targets.back_mut() else { return };
        if let Some(item) = rest {
            target.items.push_front(item);
        }
        if !target.is_needed() {
            targets.pop_back();
        } else if released.frames == 0 {
            // The target keeps its turn, or the same targets could be first after every grant.
            targets.rotate_right(1);
        }
    }

    /// Removes and returns the large messages that `predicate` selects.
    pub(super) fn remove_chunked_where(
        &mut self,
        predicate: impl Fn(&[u8]) -> bool,
    ) -> Vec<Vec<u8>> {
        let mut removed = Vec::new();
        for Target { items: queue, .. } in self.accounts.iter_mut().flatten() {
            let (selected, kept) = std::mem::take(queue).into_iter().partition(|item| match item {
                HeldItem::Chunks(chunks) => predicate(chunks),
                HeldItem::Frames { .. } | HeldItem::Undecided(_) => false,
            });
            *queue = kept;
            let selected: VecDeque<HeldItem> = selected;
            removed.extend(selected.into_iter().map(HeldItem::into_bytes));
        }
        for targets in &mut self.accounts {
            targets.retain(Target::is_needed);
        }
        self.frames -= removed.len();
        self.bytes -= removed.iter().map(Vec::len).sum::<usize>();
        removed
    }

    /// Returns the accounts that have held tells or stalled targets.
    pub(super) fn accounts(&self) -> Vec<AccountId> {
        let non_empty = self.accounts.iter().zip(0..).filter(|(targets, _)| !targets.is_empty());
        non_empty.filter_map(|(_, number)| AccountId::new(number)).collect()
    }

    /// Removes and returns the tells, preserving the order for each target. Stalled targets stay
    /// stalled.
    pub(super) fn drain(&mut self) -> Vec<Vec<u8>> {
        (self.frames, self.bytes) = (0, 0);
        let mut tells = Vec::new();
        for targets in &mut self.accounts {
            let items = targets.iter_mut().flat_map(|target| std::mem::take(&mut target.items));
            tells.extend(items.map(HeldItem::into_bytes));
            targets.retain(Target::is_needed);
        }
        if self.accounts.iter().all(VecDeque::is_empty) {
            self.accounts = Vec::new();
        }
        tells
    }

    fn targets(&self, id: AccountId) -> impl Iterator<Item = &Target> {
        self.accounts.get(id.index()).into_iter().flatten()
    }

    /// Returns a target, adding it if necessary. The caller must give the target a tell, stall it,
    /// or [prune](Self::prune) the account.
    fn target(&mut self, id: AccountId, path: &str) -> &mut Target {
        if self.accounts.len() <= id.index() {
            self.accounts.resize_with(id.index() + 1, VecDeque::new);
        }
        // The resize above and the push below guarantee that the indexes are in bounds.
        let targets = &mut self.accounts[id.index()];
        let path = if id.is_shared() { path } else { "" };
        let index = targets.iter().position(|target| *target.path == *path).unwrap_or_else(|| {
            let items = VecDeque::new();
            targets.push_back(Target { path: path.into(), items, is_stalled: false });
            targets.len() - 1
        });
        &mut targets[index]
    }

    /// Removes the targets that neither have held tells nor are stalled.
    fn prune(&mut self, id: AccountId) {
        if let Some(targets) = self.accounts.get_mut(id.index()) {
            targets.retain(Target::is_needed);
        }
    }

    fn record_push(&mut self, bytes: usize) {
        self.frames += 1;
        self.bytes += bytes;
    }
}

impl Target {
    fn is_needed(&self) -> bool {
        self.is_stalled || !self.items.is_empty()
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
mod tests;
