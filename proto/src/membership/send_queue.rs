//! Bounded queue of outgoing membership PDUs: [`SendQueue`].
//!
//! A PDU that carries the cluster state is built only when dequeued, because states are large and
//! the latest state is the most useful.

use std::collections::VecDeque;

use litemap::LiteMap;

use super::pdu::MembershipPdu;
use crate::address::{Address, UniqueAddress};

/// An entry of the send queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PendingSend {
    /// A PDU that is already built.
    Pdu(Address, MembershipPdu),
    /// A `Welcome` with the current state.
    Welcome(UniqueAddress),
    /// The version of the current state.
    Status(UniqueAddress),
    /// The full current state.
    State(UniqueAddress),
}

/// The kinds of PDU that are built when dequeued.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum LazyPdu {
    Welcome,
    Status,
    State,
}

impl PendingSend {
    /// Returns the deduplication key of the entry, or `None` if the entry is never deduplicated.
    fn key(&self) -> Option<(LazyPdu, UniqueAddress)> {
        match self {
            Self::Pdu(..) => None,
            Self::Welcome(to) => Some((LazyPdu::Welcome, to.clone())),
            Self::Status(to) => Some((LazyPdu::Status, to.clone())),
            Self::State(to) => Some((LazyPdu::State, to.clone())),
        }
    }
}

/// A queue with two priorities, each in FIFO order.
///
/// PDUs that a peer is waiting for are sent first. Gossip follows, because the next gossip round
/// compensates for any delay or loss.
#[derive(Debug)]
pub(super) struct SendQueue {
    urgent: VecDeque<PendingSend>,
    gossip: VecDeque<PendingSend>,
    /// The deduplication keys of the queued entries.
    queued_keys: LiteMap<(LazyPdu, UniqueAddress), ()>,
    limit: usize,
    dropped: u64,
}

impl SendQueue {
    /// Creates a queue that holds at most `limit` entries.
    pub(super) fn new(limit: usize) -> Self {
        let urgent = VecDeque::new();
        let gossip = VecDeque::new();
        Self { urgent, gossip, queued_keys: LiteMap::new(), limit, dropped: 0 }
    }

    /// Enqueues an entry, unless an entry with the same deduplication key is already queued.
    ///
    /// If the queue is full, the oldest gossip entry is dropped, or the oldest entry if no gossip
    /// is queued.
    pub(super) fn push(&mut self, entry: PendingSend) {
        if entry.key().is_some_and(|key| self.queued_keys.insert(key, ()).is_some()) {
            return;
        }
        if self.urgent.len() + self.gossip.len() >= self.limit {
            let oldest = self.gossip.pop_front().or_else(|| self.urgent.pop_front());
            if let Some(entry) = oldest {
                self.remove_key(&entry);
            }
            self.dropped = self.dropped.saturating_add(1);
        }
        match entry {
            PendingSend::Pdu(..) | PendingSend::Welcome(_) => self.urgent.push_back(entry),
            PendingSend::Status(_) | PendingSend::State(_) => self.gossip.push_back(entry),
        }
    }

    /// Dequeues the next entry.
    pub(super) fn pop(&mut self) -> Option<PendingSend> {
        let entry = self.urgent.pop_front().or_else(|| self.gossip.pop_front())?;
        self.remove_key(&entry);
        Some(entry)
    }

    /// Returns the number of entries dropped because the queue was full.
    pub(super) fn dropped(&self) -> u64 {
        self.dropped
    }

    fn remove_key(&mut self, entry: &PendingSend) {
        if let Some(key) = entry.key() {
            self.queued_keys.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{PendingSend, SendQueue};
    use crate::membership::pdu::MembershipPdu;
    use crate::membership::tests::unique;

    fn nack(n: u16) -> PendingSend {
        let pdu = MembershipPdu::InitJoinNack { from: unique(1) };
        PendingSend::Pdu(unique(n).address().clone(), pdu)
    }

    #[test]
    fn full_queue_drops_oldest_gossip_first() {
        let mut send_queue = SendQueue::new(2);
        for entry in [PendingSend::Status(unique(2)), nack(3), nack(4), nack(5)] {
            send_queue.push(entry);
        }
        let remaining: Vec<_> = std::iter::from_fn(|| send_queue.pop()).collect();
        assert_eq!((remaining, send_queue.dropped()), (vec![nack(4), nack(5)], 2));
    }

    #[test]
    fn queued_state_is_deduplicated_until_dequeued() {
        let mut send_queue = SendQueue::new(9);
        for _ in 0..2 {
            send_queue.push(PendingSend::State(unique(2)));
            send_queue.push(PendingSend::State(unique(2)));
            let remaining: Vec<_> = std::iter::from_fn(|| send_queue.pop()).collect();
            assert_eq!(remaining, [PendingSend::State(unique(2))]);
        }
    }
}
