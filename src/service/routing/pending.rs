//! A bounded queue for tells whose receiver is temporarily unavailable, such as a singleton that is
//! being handed over or an entity whose shard is moving.

#[cfg(any(feature = "entities", test))]
use std::borrow::Borrow;
use std::collections::VecDeque;
use std::hash::Hash;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::message::BufferedTell;
use crate::deterministic::HashMap;
use crate::event::Reason;
use crate::node::core::Core;
use crate::node::{RemoteRef, TellError};

/// Tells that wait for a receiver, in FIFO order for each key.
///
/// Entities use the entity key. A group has a single queue, with the key `()`. To preserve the
/// order of messages, a sender must not bypass the queue while tells are pending for its key.
#[derive(Debug, Default)]
pub(in crate::service) struct PendingQueue<K> {
    /// Lets senders skip the lock while the queue is empty. Written only under the lock.
    has_pending: AtomicBool,
    emptied: Notify,
    state: Mutex<State<K>>,
}

/// The capacity of a [`PendingQueue`], for all keys together.
#[derive(Debug, Clone, Copy)]
pub(in crate::service) struct Limits {
    pub(in crate::service) messages: usize,
    /// The last accepted message may exceed this limit.
    pub(in crate::service) bytes: usize,
}

/// The receivers of a buffered tell.
pub(in crate::service) enum Receivers {
    /// The tell waits for this receiver's capacity.
    One(RemoteRef),
    /// The copy for a receiver without capacity becomes a dead letter.
    All(Vec<RemoteRef>),
    /// The tell becomes a dead letter with this description.
    Nobody(String),
}

#[derive(Debug, Default)]
struct State<K> {
    /// Contains no empty queues.
    by_key: HashMap<K, VecDeque<BufferedTell>>,
    messages: usize,
    bytes: usize,
}

impl<K: Eq + Hash> PendingQueue<K> {
    /// Returns whether no tell is pending, without taking the lock.
    pub(in crate::service) fn is_empty(&self) -> bool {
        !self.has_pending.load(Ordering::Acquire)
    }

    /// Returns whether a tell is pending for `key`.
    #[cfg(feature = "entities")]
    pub(in crate::service) fn contains<Q: Eq + Hash + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        !self.is_empty() && self.state.lock().by_key.contains_key(key)
    }

    /// Returns the number of pending tells.
    #[cfg(all(feature = "entities", feature = "admin"))]
    pub(in crate::service) fn len(&self) -> usize {
        self.state.lock().messages
    }

    /// Returns when the oldest pending tell was buffered.
    pub(in crate::service) fn oldest(&self) -> Option<Instant> {
        self.state.lock().by_key.values().filter_map(VecDeque::front).map(|tell| tell.since).min()
    }

    /// Waits until no tell is pending. Cancel safe.
    pub(in crate::service) async fn wait_until_empty(&self) {
        loop {
            let emptied = self.emptied.notified();
            if self.is_empty() {
                return;
            }
            emptied.await;
        }
    }

    /// Appends a tell. Returns `true` if the queue was empty; the caller must then start a task to
    /// flush the queue.
    pub(in crate::service) fn push(
        &self,
        key: K,
        tell: BufferedTell,
        limits: Limits,
    ) -> Result<bool, TellError> {
        let mut state = self.state.lock();
        if state.messages >= limits.messages || state.bytes >= limits.bytes {
            return Err(TellError::Full);
        }
        state.messages += 1;
        state.bytes += tell.size;
        state.by_key.entry(key).or_default().push_back(tell);
        Ok(!self.has_pending.swap(true, Ordering::AcqRel))
    }

    /// Sends the tells of each key for which `route` returns a receiver, until that receiver is
    /// full. A tell that fails for another reason becomes a dead letter. Returns whether the queue
    /// is now empty.
    #[cfg(any(feature = "entities", test))]
    pub(in crate::service) fn flush<R: Borrow<RemoteRef>>(
        &self,
        route: impl Fn(&K) -> Option<R>,
    ) -> bool {
        self.remove_while(route, |receiver, tell| try_send(receiver.borrow(), tell))
    }

    /// Like [`flush`](Self::flush), but routes each tell by itself. If `route` returns `None`,
    /// the tell and all later tells are kept.
    pub(in crate::service) fn flush_each(
        &self,
        core: &Core,
        route: impl Fn(&BufferedTell) -> Option<Receivers>,
    ) -> bool {
        let consume = |(): &(), tell: &BufferedTell| match route(tell) {
            Some(Receivers::One(receiver)) => try_send(&receiver, tell),
            Some(Receivers::All(receivers)) => {
                for receiver in &receivers {
                    if !try_send(receiver, tell) {
                        tell.discard(core, Reason::OutboxFull, &TellError::Full.to_string());
                    }
                }
                true
            }
            Some(Receivers::Nobody(detail)) => {
                tell.discard(core, Reason::Unreachable, &detail);
                true
            }
            None => false,
        };
        self.remove_while(|_| Some(()), consume)
    }

    /// Turns the tells that were buffered at or before `cutoff` into dead letters, or all tells if
    /// there is no cutoff. Returns whether the queue is now empty.
    pub(in crate::service) fn expire(
        &self,
        core: &Core,
        cutoff: Option<Instant>,
        reason: Reason,
        detail: &str,
    ) -> bool {
        self.remove_while(
            |_| Some(()),
            |(), tell| {
                let is_expired = cutoff.is_none_or(|cutoff| tell.since <= cutoff);
                if is_expired {
                    tell.discard(core, reason, detail);
                }
                is_expired
            },
        )
    }

    /// For each key that `select` accepts, removes tells from the front for as long as `consume`
    /// returns `true`. Returns whether the queue is now empty.
    fn remove_while<T>(
        &self,
        select: impl Fn(&K) -> Option<T>,
        consume: impl Fn(&T, &BufferedTell) -> bool,
    ) -> bool {
        let mut state = self.state.lock();
        let State { by_key, messages, bytes } = &mut *state;
        by_key.retain(|key, queue| {
            let Some(selected) = select(key) else { return true };
            while let Some(tell) = queue.front().filter(|tell| consume(&selected, tell)) {
                *messages -= 1;
                *bytes -= tell.size;
                queue.pop_front();
            }
            !queue.is_empty()
        });
        if by_key.is_empty() {
            self.has_pending.store(false, Ordering::Release);
            self.emptied.notify_waiters();
        }
        by_key.is_empty()
    }
}

/// Sends a tell, or turns it into a dead letter. Returns `false` if the receiver is full.
fn try_send(receiver: &RemoteRef, tell: &BufferedTell) -> bool {
    match tell.send(receiver) {
        Ok(()) => {}
        Err(TellError::Full) => return false,
        Err(error) => tell.discard(receiver.core(), error.reason(), &error.to_string()),
    }
    true
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::time::Duration;

    use tokio::sync::mpsc;
    use tokio::time::{advance, timeout};

    use super::*;
    use crate::Node;
    use crate::node::Context;
    use crate::node::clock::now;
    use crate::service::routing::message::Message;
    use crate::transport::InProcessNetwork;

    const UNLIMITED: Limits = Limits { messages: usize::MAX, bytes: usize::MAX };

    fn tell(number: u32) -> BufferedTell {
        number.buffer(None).unwrap()
    }

    async fn start_node() -> Node {
        let builder = Node::builder("Shop").transport(InProcessNetwork::new());
        builder.listen("mem://shop:1").start().await.unwrap()
    }

    #[test]
    fn limits_apply_to_all_keys_together() {
        let by_count = Limits { messages: 2, ..UNLIMITED };
        let by_size = Limits { bytes: tell(1).size + 1, ..UNLIMITED };
        for limits in [by_count, by_size] {
            let queue = PendingQueue::default();
            assert_eq!(queue.push("a", tell(1), limits), Ok(true));
            assert_eq!(queue.push("b", tell(2), limits), Ok(false));
            assert_eq!(queue.push("c", tell(3), limits), Err(TellError::Full));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn flush_sends_routable_keys_in_order_and_keeps_the_rest() {
        let node = start_node().await;
        let (sender, mut received) = mpsc::unbounded_channel();
        let record = move |number: u32, _: &mut Context| {
            sender.send(number).unwrap();
            std::future::ready(())
        };
        node.spawn("/user/a", record).unwrap();
        let actor = node.resolve("/user/a").unwrap();
        let queue = PendingQueue::default();
        for (key, number) in [("a", 1), ("b", 3), ("a", 2)] {
            queue.push(key, tell(number), UNLIMITED).unwrap();
        }
        assert!(!queue.flush(|key| (*key == "a").then_some(&actor)));
        assert!(queue.flush(|_| Some(&actor)));
        for number in 1..=3 {
            assert_eq!(received.recv().await, Some(number));
        }
        let one_byte = Limits { messages: 1, bytes: 1 };
        assert_eq!(queue.push("a", tell(4), one_byte), Ok(true), "the capacity is free again");
    }

    #[tokio::test(start_paused = true)]
    async fn waiter_resumes_when_the_last_tell_expires() {
        let node = start_node().await;
        let queue = PendingQueue::default();
        queue.wait_until_empty().await;
        queue.push((), tell(1), UNLIMITED).unwrap();
        let cutoff = queue.oldest();
        advance(Duration::from_secs(1)).await;
        queue.push((), tell(2), UNLIMITED).unwrap();

        let mut waiter = pin!(queue.wait_until_empty());
        assert!(!queue.expire(node.core(), cutoff, Reason::Unreachable, "expired"));
        assert_eq!(queue.oldest(), Some(now()));
        timeout(Duration::ZERO, &mut waiter).await.unwrap_err();
        assert!(queue.expire(node.core(), None, Reason::Unreachable, "expired"));
        timeout(Duration::from_secs(60), waiter).await.unwrap();
    }
}
