//! Paused messages: backpressure on peers that read replies too slowly.
//!
//! An ask does not start while the outbox to the caller's node is backed up (`outbox/overflow.rs`).
//! The ask waits here, and the peer's later messages to the same actor queue behind the ask to
//! preserve their order. The actor continues to handle messages from other peers.
//!
//! While a peer has paused messages, the peer gets no new credit for the actor, and can only use up
//! credit granted earlier. To guard against a peer that ignores its credit, paused messages also
//! count towards `inbound.max_held_bytes`, and are refused with `MailboxFull` beyond that limit.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Instant;

use crate::event::Reason;
use crate::node::clock::sleep_until;
use crate::node::mailbox::rejected::TellSource;
use crate::node::mailbox::{Delivery, Envelope, Room};
use crate::node::peer::Peer;
use crate::node::peer::reply_to::ReplyTo;

/// The paused messages of an actor, grouped by peer.
pub(crate) struct Paused<T> {
    /// Invariant: every queue contains at least one message.
    queues: VecDeque<PeerQueue<T>>,
}

/// The paused messages from a single peer. Credit is withheld for as long as the queue exists.
struct PeerQueue<T> {
    peer: Arc<Peer>,
    /// The route of the first message, which leads to the actor's registration.
    source: Arc<TellSource>,
    /// The messages, each with the number of bytes charged against the limits.
    messages: VecDeque<(Delivery<T>, u64)>,
}

impl<T> Paused<T> {
    pub(crate) fn new() -> Self {
        Self { queues: VecDeque::new() }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Returns `delivery` if the actor may handle the message now, and pauses the message
    /// otherwise.
    ///
    /// `has_capacity` reports whether the node can hold more messages from a peer. A message that
    /// must be paused but exceeds the limits becomes a dead letter.
    pub(crate) fn admit(
        &mut self,
        delivery: Delivery<T>,
        has_capacity: impl FnOnce(&Peer) -> bool,
    ) -> Option<Delivery<T>> {
        let Some(source) = delivery.envelope.source.clone() else { return Some(delivery) };
        let Some(peer) = source.origin.peer() else { return Some(delivery) };
        let queue = self.queues.iter_mut().find(|queue| Arc::ptr_eq(&queue.peer, &peer));
        if queue.is_none() && !must_wait(&delivery.envelope) {
            return Some(delivery);
        }
        let bytes = delivery.envelope.bytes() as u64;
        let Some(cost) =
            has_capacity(&peer).then(|| peer.recv_window().charge_paused(bytes)).flatten()
        else {
            if delivery.envelope.is_notice() {
                return Some(delivery);
            }
            delivery.envelope.reject(Reason::MailboxFull);
            return None;
        };
        source.origin.observers().counters.held_bytes.fetch_add(cost, Ordering::Relaxed);
        match queue {
            Some(queue) => queue.messages.push_back((delivery, cost)),
            None => self.queues.push_back(PeerQueue::new(peer, source, delivery, cost)),
        }
        None
    }

    /// Removes and returns a message that no longer has to wait, possibly an expired ask. Peers are
    /// served round-robin.
    pub(crate) fn pop(&mut self) -> Option<Delivery<T>> {
        let index = self.queues.iter().position(PeerQueue::is_ready)?;
        let mut queue = self.queues.remove(index)?;
        let delivery = queue.pop();
        if !queue.messages.is_empty() {
            self.queues.push_back(queue);
        }
        delivery
    }

    /// Returns a future that completes when [`pop`](Self::pop) may have a message.
    pub(crate) fn ready(&self) -> Room {
        if self.queues.iter().any(PeerQueue::is_ready) {
            return Box::pin(std::future::ready(()));
        }
        let asks = self.queues.iter().filter_map(|queue| queue.front()?.reply.as_ref());
        // If an ask has moved with its shard, the reply may go to a peer other than the sender.
        let peers = asks.clone().map(|ask| Arc::clone(ask.peer())).collect();
        Box::pin(wait_for_any(peers, asks.filter_map(ReplyTo::expires_at).min()))
    }

    /// Removes and returns all messages, preserving the order of each peer's messages.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = Delivery<T>> {
        self.queues.drain(..).flat_map(|mut queue| std::iter::from_fn(move || queue.pop()))
    }
}

impl<T> PeerQueue<T> {
    fn new(peer: Arc<Peer>, source: Arc<TellSource>, first: Delivery<T>, cost: u64) -> Self {
        if let Some(backlog) = source.registered.backlog() {
            peer.recv_window().withhold(backlog.budget(), source.registered.local());
        }
        Self { peer, source, messages: VecDeque::from([(first, cost)]) }
    }

    fn front(&self) -> Option<&Envelope> {
        self.messages.front().map(|(delivery, _)| &delivery.envelope)
    }

    fn is_ready(&self) -> bool {
        !self.front().is_some_and(must_wait)
    }

    fn pop(&mut self) -> Option<Delivery<T>> {
        let (delivery, cost) = self.messages.pop_front()?;
        self.peer.recv_window().release_paused(cost);
        self.source.origin.observers().counters.held_bytes.fetch_sub(cost, Ordering::Relaxed);
        Some(delivery)
    }
}

impl<T> Drop for PeerQueue<T> {
    fn drop(&mut self) {
        while self.pop().is_some() {}
        let Some(backlog) = self.source.registered.backlog() else { return };
        let mut receiving = self.peer.recv_window();
        receiving.resume(backlog.budget());
        let is_due = receiving.is_due();
        drop(receiving);
        if is_due {
            self.peer.outbox.wake_writer();
        }
    }
}

/// Waits until the outbox of any of `peers` has capacity again, or until `expiry`.
async fn wait_for_any(peers: Vec<Arc<Peer>>, expiry: Option<Instant>) {
    // Create the futures before the check, so that no wakeup is missed.
    let mut waiters: Vec<_> =
        peers.iter().map(|peer| Box::pin(peer.outbox.capacity_available())).collect();
    if peers.iter().any(|peer| !peer.outbox.is_backed_up()) {
        return;
    }
    let any_ready = poll_fn(|cx| {
        let has_capacity = waiters.iter_mut().any(|waiter| waiter.as_mut().poll(cx).is_ready());
        if has_capacity { Poll::Ready(()) } else { Poll::Pending }
    });
    tokio::select! { biased;
        () = any_ready => {}
        () = sleep_until(expiry) => {}
    }
}

/// Returns whether the message is an ask that [`Paused::admit`] would currently pause.
pub(crate) fn must_wait(envelope: &Envelope) -> bool {
    let has_peer = || envelope.source.as_ref().is_some_and(|source| source.origin.peer().is_some());
    envelope.is_paused() && !envelope.is_cancelled() && has_peer()
}
