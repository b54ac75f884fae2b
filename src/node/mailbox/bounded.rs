//! Bounded mailbox: the built-in double-buffered message queue.
//!
//! Senders append to a shared queue under a lock. The receiver takes all queued messages at once by
//! swapping the shared queue with its own empty queue.

use std::any::Any;
use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task;

use crate::event::Reason;
use crate::node::mailbox::queue::MessageQueue;
use crate::node::mailbox::rejected::TellSource;
use crate::node::mailbox::{Delivery, Envelope, Mailbox, Refused, Room};

/// Creates a bounded mailbox for `capacity` messages, and returns the sender and the receiver.
///
/// The receiver takes all queued messages at once, and the queue can fill again while they are
/// being handled. The mailbox may therefore contain up to twice `capacity` messages.
#[must_use]
pub fn bounded<M>(capacity: usize) -> (MailboxSender<M>, Inbox<M>) {
    bounded_with_bytes(capacity, usize::MAX)
}

/// Creates a mailbox that is bounded both by the number of messages and by their encoded size in
/// bytes.
pub(crate) fn bounded_with_bytes<M>(
    capacity: usize,
    max_bytes: usize,
) -> (MailboxSender<M>, Inbox<M>) {
    let messages = MessageQueue::new();
    let receiver = Receiver::Busy(None);
    let queue = MailboxQueue { messages, is_closed: false, senders: 1, receiver, swap_count: 0 };
    let ready = Notify::new();
    let space = Notify::new();
    let shared =
        Arc::new(MailboxShared { queue: Mutex::new(queue), ready, space, capacity, max_bytes });
    (MailboxSender(Arc::clone(&shared)), Inbox { shared, local: MessageQueue::new() })
}

/// The sending half of a bounded mailbox.
pub struct MailboxSender<M>(Arc<MailboxShared<M>>);

/// A reference to a mailbox of any message type, which does not keep the mailbox open.
pub(crate) struct WeakMailbox(Arc<dyn Any + Send + Sync>);

/// The receiving half of a bounded mailbox. Dropping the receiver closes the mailbox.
pub struct Inbox<M> {
    shared: Arc<MailboxShared<M>>,
    /// The messages from the last swap that have not been received yet.
    local: MessageQueue<M>,
}

struct MailboxShared<M> {
    queue: Mutex<MailboxQueue<M>>,
    /// Notifies the receiver when the queue becomes non-empty or the last sender is dropped.
    ready: Notify,
    /// Notifies the tasks that are waiting for capacity.
    space: Notify,
    capacity: usize,
    max_bytes: usize,
}

struct MailboxQueue<M> {
    messages: MessageQueue<M>,
    is_closed: bool,
    senders: usize,
    receiver: Receiver,
    /// The number of times that the receiver has taken messages from the queue.
    swap_count: u64,
}

/// The state of the receiver as of its last check of the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Receiver {
    /// The receiver took messages, and may still be handling them in the given task.
    Busy(Option<task::Id>),
    /// The receiver had handled all of its messages, and found the queue empty.
    Waiting,
}

impl<M> Inbox<M> {
    /// Receives the next message. Returns `None` once the mailbox is empty and all senders have
    /// been dropped.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn recv(&mut self) -> Option<Delivery<M>> {
        loop {
            let mut message = None;
            match (self.pop(&mut message), message) {
                (Some(envelope), Some(message)) => return Some(Delivery::new(message, envelope)),
                (Some(_), None) => {}
                (None, _) if self.refill().await => {}
                (None, _) => return None,
            }
        }
    }

    /// Removes the next message from the last refill, in the same way as [`MessageQueue::pop`].
    #[inline]
    pub(crate) fn pop(&mut self, message: &mut Option<M>) -> Option<Envelope> {
        self.local.pop(message)
    }

    /// Waits for messages and moves them to the local queue. Returns `false` once the mailbox is
    /// empty and all senders have been dropped. Cancel safe.
    ///
    /// Call this method only when `pop` has no messages left.
    pub(crate) async fn refill(&mut self) -> bool {
        loop {
            let ready = self.shared.ready.notified();
            if self.shared.swap_out(&mut self.local) {
                return false;
            }
            if !self.local.is_empty() {
                self.shared.space.notify_waiters();
                return true;
            }
            ready.await;
        }
    }

    /// Returns the number of queued messages.
    pub(crate) fn queued(&self) -> usize {
        self.local.len() + self.shared.queue.lock().messages.len()
    }

    /// Returns the route of the last popped message, if the message was still encoded.
    pub(crate) fn source_of_last(&self) -> Option<&Arc<TellSource>> {
        self.local.source_of_last()
    }

    /// Returns the same route as [`source_of_last`](Self::source_of_last), and clears the stored
    /// value.
    pub(crate) fn take_source_of_last(&mut self) -> Option<Arc<TellSource>> {
        self.local.take_source_of_last()
    }

    /// Closes the mailbox and returns the remaining messages.
    pub(crate) fn close(&mut self) -> MessageQueue<M> {
        let mut queue = self.shared.queue.lock();
        queue.is_closed = true;
        let mut shared_messages = std::mem::replace(&mut queue.messages, MessageQueue::new());
        drop(queue);
        self.shared.space.notify_waiters();
        let mut remaining = std::mem::replace(&mut self.local, MessageQueue::new());
        remaining.append(&mut shared_messages);
        remaining
    }
}

impl<M> Drop for Inbox<M> {
    fn drop(&mut self) {
        if self.shared.queue.lock().is_closed {
            return;
        }
        // Drop the messages outside the lock, because their destructors may call back into the
        // mailbox.
        drop(self.close());
    }
}

impl<M: Send + 'static> Mailbox<M> for MailboxSender<M> {
    fn try_deliver(&self, delivery: Delivery<M>) -> Result<(), Refused<M>> {
        let mut queue = self.0.queue.lock();
        if queue.is_closed {
            return Err(Refused::Gone(delivery));
        }
        // Notices are bounded by the watches that the actor itself has started.
        if !self.0.has_capacity(&queue) && !delivery.envelope.is_notice() {
            return Err(Refused::Full(delivery));
        }
        let was_empty = queue.messages.is_empty();
        queue.messages.push(delivery);
        drop(queue);
        self.wake(was_empty);
        Ok(())
    }

    fn try_deliver_batch(&self, batch: &mut VecDeque<Delivery<M>>, refused: &mut Vec<Refused<M>>) {
        let offered = batch.len();
        let mut queue = self.0.queue.lock();
        if queue.is_closed {
            drop(queue);
            return refused.extend(batch.drain(..).map(Refused::Gone));
        }
        let was_empty = queue.messages.is_empty();
        while self.0.has_capacity(&queue) {
            let Some(delivery) = batch.pop_front() else { break };
            queue.messages.push(delivery);
        }
        drop(queue);
        self.wake(was_empty && batch.len() < offered);
        refused.extend(batch.drain(..).map(Refused::Full));
    }

    fn room(&self) -> Option<Room> {
        let shared = Arc::clone(&self.0);
        Some(Box::pin(async move {
            loop {
                let space = shared.space.notified();
                let is_ready = {
                    let queue = shared.queue.lock();
                    queue.is_closed || shared.has_capacity(&queue)
                };
                if is_ready {
                    return;
                }
                space.await;
            }
        }))
    }
}

impl<M> MailboxSender<M> {
    /// Moves as many messages as fit from the front of `messages` into the mailbox. Encoded
    /// messages stay encoded.
    pub(crate) fn try_deliver_all(&self, messages: &mut MessageQueue<M>) -> Result<(), Reason> {
        let mut queue = self.0.queue.lock();
        if queue.is_closed {
            return Err(Reason::MailboxGone);
        }
        let was_empty = queue.messages.is_empty();
        let offered = messages.len();
        let after = queue.messages.len() + offered;
        let after_bytes = queue.messages.bytes().saturating_add(messages.bytes());
        if after <= self.0.capacity && after_bytes <= self.0.max_bytes {
            queue.messages.append(messages);
        } else {
            while !messages.is_empty() && self.0.has_capacity(&queue) {
                messages.move_first(&mut queue.messages);
            }
        }
        drop(queue);
        self.wake(was_empty && messages.len() < offered);
        if messages.is_empty() { Ok(()) } else { Err(Reason::MailboxFull) }
    }

    /// Returns whether all messages have been handled, ignoring a message that the task `caller` is
    /// currently handling.
    pub(crate) fn is_idle(&self, caller: Option<task::Id>) -> bool {
        let queue = self.0.queue.lock();
        let is_waiting = match queue.receiver {
            Receiver::Waiting => true,
            Receiver::Busy(task) => task.is_some() && task == caller,
        };
        queue.messages.is_empty() && is_waiting
    }

    /// Returns the number of times that the receiver has checked the queue for messages.
    pub(crate) fn swap_count(&self) -> u64 {
        self.0.queue.lock().swap_count
    }

    /// Returns the same count as `swap_count`, but only if messages are waiting.
    ///
    /// As long as the count does not change, the receiver is still busy with the messages that it
    /// took earlier.
    #[cfg_attr(not(feature = "admin"), allow(dead_code, reason = "used only by admin queries"))]
    pub(crate) fn swap_count_if_pending(&self) -> Option<u64> {
        let queue = self.0.queue.lock();
        (!queue.messages.is_empty()).then_some(queue.swap_count)
    }

    fn wake(&self, was_empty: bool) {
        if was_empty {
            self.0.ready.notify_one();
        }
    }
}

impl<M: Send + 'static> MailboxSender<M> {
    pub(crate) fn into_weak(self: Arc<Self>) -> WeakMailbox {
        WeakMailbox(Arc::<MailboxShared<M>>::clone(&self.0))
    }
}

impl WeakMailbox {
    /// Returns whether the mailbox is for messages of type `M`.
    pub(crate) fn holds<M: 'static>(&self) -> bool {
        self.0.is::<MailboxShared<M>>()
    }

    /// Returns a sender, unless the last one has been dropped, or `M` is not the mailbox's type.
    pub(crate) fn upgrade<M: Send + 'static>(&self) -> Option<MailboxSender<M>> {
        let shared = Arc::clone(&self.0).downcast::<MailboxShared<M>>().ok()?;
        let mut queue = shared.queue.lock();
        if queue.senders == 0 {
            return None;
        }
        queue.senders += 1;
        drop(queue);
        Some(MailboxSender(shared))
    }
}

impl<M> Clone for MailboxSender<M> {
    fn clone(&self) -> Self {
        self.0.queue.lock().senders += 1;
        Self(Arc::clone(&self.0))
    }
}

impl<M> Drop for MailboxSender<M> {
    fn drop(&mut self) {
        let mut queue = self.0.queue.lock();
        queue.senders -= 1;
        let is_last = queue.senders == 0;
        drop(queue);
        self.wake(is_last);
    }
}

impl<M> MailboxShared<M> {
    /// Swaps the shared queue with `local`, which must be empty. Returns `true` if no more messages
    /// can arrive.
    fn swap_out(&self, local: &mut MessageQueue<M>) -> bool {
        let mut queue = self.queue.lock();
        std::mem::swap(&mut queue.messages, local);
        // An actor also looks at its empty mailbox after each tick of a timer.
        queue.swap_count += u64::from(!local.is_empty());
        queue.receiver =
            if local.is_empty() { Receiver::Waiting } else { Receiver::Busy(task::try_id()) };
        local.is_empty() && queue.senders == 0
    }

    fn has_capacity(&self, queue: &MailboxQueue<M>) -> bool {
        queue.messages.len() < self.capacity && queue.messages.bytes() < self.max_bytes
    }
}

debug_by!(MailboxSender<M>, |sender| capacity: sender.0.capacity);
debug_by!(Inbox<M>, |inbox| capacity: inbox.shared.capacity);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::mailbox::Envelope;

    fn delivery(message: u32) -> Delivery<u32> {
        Delivery::new(message, Envelope::default())
    }

    #[tokio::test]
    async fn messages_are_received_in_order_until_senders_are_dropped() {
        let (sender, mut inbox) = bounded(8);
        let mut batch: VecDeque<_> = (0..3).map(delivery).collect();
        let mut refused = Vec::new();
        sender.try_deliver_batch(&mut batch, &mut refused);
        sender.try_deliver(delivery(3)).unwrap();
        drop(sender);
        let mut seen = Vec::new();
        while let Some(delivery) = inbox.recv().await {
            seen.push(delivery.message);
        }
        assert_eq!(seen, [0, 1, 2, 3]);
        assert!(refused.is_empty());
    }

    #[test]
    fn full_mailbox_refuses_newest_messages() {
        let (sender, _inbox) = bounded(2);
        sender.try_deliver(delivery(0)).unwrap();
        let mut batch: VecDeque<_> = (1..4).map(delivery).collect();
        let mut refused = Vec::new();
        sender.try_deliver_batch(&mut batch, &mut refused);
        let returned: Vec<_> =
            refused.into_iter().map(|refusal| refusal.into_parts().1.message).collect();
        assert_eq!(returned, [2, 3]);
        assert!(matches!(sender.try_deliver(delivery(9)), Err(Refused::Full(_))));
    }

    #[test]
    fn closed_mailbox_refuses_all_messages() {
        let (sender, inbox) = bounded(2);
        drop(inbox);
        assert!(matches!(sender.try_deliver(delivery(0)), Err(Refused::Gone(_))));
        let mut batch: VecDeque<_> = (1..3).map(delivery).collect();
        let mut refused = Vec::new();
        sender.try_deliver_batch(&mut batch, &mut refused);
        assert_eq!(refused.len(), 2);
    }

    #[tokio::test]
    async fn byte_limit_fills_mailbox_until_messages_are_received() {
        let (sender, mut inbox) = bounded_with_bytes(100, 1000);
        let sized = |bytes| {
            let mut delivery = delivery(0);
            delivery.envelope.set_bytes(bytes);
            delivery
        };
        let mut batch: VecDeque<_> = [400, 700, 1].map(sized).into();
        let mut refused = Vec::new();
        sender.try_deliver_batch(&mut batch, &mut refused);
        assert_eq!(refused.len(), 1, "one message may exceed the byte limit");
        let mut capacity = sender.room().unwrap();
        let poll = poll_once(&mut capacity).await;
        assert!(poll.is_pending());
        inbox.recv().await.unwrap();
        capacity.await;
        sender.try_deliver(sized(1)).unwrap();
    }

    #[tokio::test]
    async fn closing_mailbox_ends_wait_for_capacity() {
        let (sender, inbox) = bounded(1);
        sender.try_deliver(delivery(0)).unwrap();
        let mut capacity = sender.room().unwrap();
        assert!(poll_once(&mut capacity).await.is_pending());
        drop(inbox);
        capacity.await;
    }

    async fn poll_once(capacity: &mut Room) -> std::task::Poll<()> {
        std::future::poll_fn(|cx| std::task::Poll::Ready(capacity.as_mut().poll(cx))).await
    }
}
