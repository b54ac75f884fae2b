//! Entity message queue. Only the storage of the messages depends on their type.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio_util::sync::CancellationToken;

use super::message::{AnySlot, BoxedMessage, Message, Queued, Slot};
use crate::node::Room;
use crate::node::core::Core;
use crate::node::mailbox::paused::Paused;

/// The queued messages of one entity. Mutating methods also update `total`, the number of bytes
/// queued for all entities of the node.
///
/// Messages enter and leave the queue through a slot. The methods that take a message return
/// whether they have filled the slot.
pub(crate) trait Queue: Send {
    fn len(&self) -> usize;
    fn is_empty(&self) -> bool;
    /// Returns whether the queue is like a new queue, which has allocated nothing.
    fn is_unused(&self) -> bool;
    fn bytes(&self) -> usize;
    fn push_back(&mut self, slot: &mut dyn AnySlot, total: &AtomicUsize);
    fn push_front(&mut self, slot: &mut dyn AnySlot, total: &AtomicUsize);
    /// Takes the first message that may start now, and pauses the messages that have to wait.
    fn pop_ready(&mut self, slot: &mut dyn AnySlot, total: &AtomicUsize, core: &Core) -> bool;
    /// Takes the first message, even if its peer has too many unread replies.
    fn pop_any(&mut self, slot: &mut dyn AnySlot, total: &AtomicUsize) -> bool;
    /// Moves the messages that `select` picks to `removed`. Both parts keep their order.
    fn extract(&mut self, removed: &mut Vec<BoxedMessage>, total: &AtomicUsize, select: Select<'_>);
    /// Returns the envelope of the message at a position, not counting paused messages.
    fn peek(&self, index: usize) -> Option<&crate::node::Envelope>;

    /// Returns a future that completes when [`pop_ready`](Self::pop_ready) may have a message, or
    /// when `wake` is cancelled.
    fn ready(&mut self, wake: &CancellationToken) -> Room;
    /// Completes the future that [`ready`](Self::ready) has returned.
    fn wake(&mut self);
}

/// A filter for queued messages.
pub(crate) type Select<'a> = &'a mut dyn FnMut(&mut dyn AnySlot) -> bool;

/// The queue of an entity that handles `T`.
pub(crate) struct TypedQueue<T> {
    messages: VecDeque<Queued<T>>,
    bytes: usize,
    /// The messages from peers that have too many unread replies. These messages are older than
    /// `messages`, and have separate limits, so that a stalled peer cannot fill the queue.
    paused: Paused<Message<T>>,
    /// Wakes the task that waits for `paused` when the queue changes.
    changed: Option<CancellationToken>,
}

impl<T: Send + 'static> Queue for TypedQueue<T> {
    fn len(&self) -> usize {
        self.messages.len()
    }

    fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.paused.is_empty()
    }

    fn is_unused(&self) -> bool {
        // A paused message has passed through `messages` too.
        self.messages.capacity() == 0 && self.changed.is_none()
    }

    fn bytes(&self) -> usize {
        self.bytes
    }

    fn push_back(&mut self, slot: &mut dyn AnySlot, total: &AtomicUsize) {
        if let Some(queued) = Slot::of(slot).take() {
            self.add(queued.envelope.bytes(), total);
            self.messages.push_back(queued);
            self.wake();
        }
    }

    fn push_front(&mut self, slot: &mut dyn AnySlot, total: &AtomicUsize) {
        self.unpause(total);
        if let Some(queued) = Slot::of(slot).take() {
            self.add(queued.envelope.bytes(), total);
            self.messages.push_front(queued);
        }
    }

    fn pop_ready(&mut self, slot: &mut dyn AnySlot, total: &AtomicUsize, core: &Core) -> bool {
        let mut ready = self.paused.pop();
        while ready.is_none() {
            let Some(queued) = self.pop(total) else { return false };
            ready = if self.paused.is_empty() && !queued.envelope.is_paused() {
                Some(queued)
            } else {
                self.paused.admit(queued, |peer| core.may_hold_more(peer))
            };
        }
        *Slot::of(slot) = ready;
        true
    }

    fn pop_any(&mut self, slot: &mut dyn AnySlot, total: &AtomicUsize) -> bool {
        self.unpause(total);
        let content = Slot::of(slot);
        *content = self.pop(total);
        content.is_some()
    }

    fn extract(
        &mut self,
        removed: &mut Vec<BoxedMessage>,
        total: &AtomicUsize,
        select: Select<'_>,
    ) {
        self.unpause(total);
        for _ in 0..self.len() {
            let mut slot = Slot(self.pop(total));
            if select(&mut slot) {
                removed.push(Box::new(slot));
            } else {
                self.push_back(&mut slot, total);
            }
        }
    }

    fn ready(&mut self, wake: &CancellationToken) -> Room {
        wait_for_either(self.changed.insert(wake.child_token()).clone(), self.paused.ready())
    }

    fn peek(&self, index: usize) -> Option<&crate::node::Envelope> {
        Some(&self.messages.get(index)?.envelope)
    }

    fn wake(&mut self) {
        if let Some(changed) = self.changed.take() {
            changed.cancel();
        }
    }
}

impl<T: Send + 'static> TypedQueue<T> {
    pub(crate) fn new() -> Self {
        Self { messages: VecDeque::new(), bytes: 0, paused: Paused::new(), changed: None }
    }

    fn pop(&mut self, total: &AtomicUsize) -> Option<Queued<T>> {
        let queued = self.messages.pop_front()?;
        self.bytes -= queued.envelope.bytes();
        total.fetch_sub(queued.envelope.bytes(), Ordering::Relaxed);
        Some(queued)
    }

    /// Moves the paused messages back to the front of the queue.
    fn unpause(&mut self, total: &AtomicUsize) {
        let mut paused = Vec::new();
        for queued in self.paused.drain() {
            paused.push(queued);
        }
        while let Some(queued) = paused.pop() {
            self.add(queued.envelope.bytes(), total);
            self.messages.push_front(queued);
        }
        self.wake();
    }

    fn add(&mut self, bytes: usize, total: &AtomicUsize) {
        self.bytes += bytes;
        total.fetch_add(bytes, Ordering::Relaxed);
    }
}

fn wait_for_either(changed: CancellationToken, resumed: Room) -> Room {
    Box::pin(async move { _ = changed.run_until_cancelled(resumed).await })
}
