//! Gossip inbox: a bounded queue of membership PDUs, with a per-peer limit so that a single peer
//! cannot fill the queue.
//!
//! The links' readers fill the queue without waiting. A PDU that does not fit is dropped and
//! counted, and the next gossip round repairs the loss.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::address::UniqueAddress;
use crate::deterministic::HashMap;
use crate::settings::ClusterTaskSettings;

/// The queue of encoded membership PDUs between the links' readers and the gossiper.
#[derive(Debug)]
pub(crate) struct GossipInbox {
    settings: ClusterTaskSettings,
    queue: Mutex<PduQueue>,
    arrived: Notify,
    dropped: AtomicU64,
}

/// A PDU and the verified peer that sent the PDU.
pub(crate) type ReceivedPdu = (UniqueAddress, Vec<u8>);

/// The queued PDUs and their counts.
#[derive(Debug, Default)]
struct PduQueue {
    pdus: VecDeque<ReceivedPdu>,
    bytes: usize,
    /// The number of queued PDUs per peer.
    peer_counts: HashMap<UniqueAddress, usize>,
}

impl GossipInbox {
    pub(crate) fn new(settings: ClusterTaskSettings) -> Self {
        let queue = Mutex::default();
        let arrived = Notify::new();
        Self { settings, queue, arrived, dropped: AtomicU64::new(0) }
    }

    /// Waits until a PDU is queued. This method is cancel safe.
    pub(crate) async fn arrived(&self) {
        loop {
            let arrived = self.arrived.notified();
            if !self.queue.lock().pdus.is_empty() {
                return;
            }
            arrived.await;
        }
    }

    /// Removes and returns the oldest PDU.
    pub(crate) fn pop(&self) -> Option<ReceivedPdu> {
        let mut queue = self.queue.lock();
        let received = queue.pdus.pop_front()?;
        queue.bytes -= received.1.len();
        if let Some(peer_count) = queue.peer_counts.get_mut(&received.0) {
            *peer_count -= 1;
            if *peer_count == 0 {
                queue.peer_counts.remove(&received.0);
            }
        }
        Some(received)
    }

    /// Returns the number of PDUs dropped because the inbox was full.
    pub(crate) fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    /// Queues a PDU, or drops the PDU if a limit is reached. Returns whether the PDU was queued.
    pub(crate) fn receive(&self, from: &UniqueAddress, pdu: &[u8]) -> bool {
        let mut queue = self.queue.lock();
        let peer_count = queue.peer_counts.get(from).copied().unwrap_or(0);
        let limit = self.settings.max_pdus;
        let peer_limit = self.settings.max_pdus_of_peer;
        let has_capacity = peer_count < peer_limit.max(MIN_PDU_LIMIT)
            && queue.pdus.len() < limit.max(MIN_PDU_LIMIT)
            && queue.bytes + pdu.len() <= self.settings.max_bytes;
        if !has_capacity {
            drop(queue);
            self.dropped.fetch_add(1, Ordering::Relaxed);
            return false;
        }
        queue.peer_counts.insert(from.clone(), peer_count + 1);
        queue.bytes += pdu.len();
        queue.pdus.push_back((from.clone(), pdu.to_vec()));
        drop(queue);
        self.arrived.notify_one();
        true
    }
}

/// The lower bound for both limits on the number of PDUs, regardless of the settings. A member that
/// admits a node always sends two PDUs together: the admission, and then information about its
/// cluster.
const MIN_PDU_LIMIT: usize = 2;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::address::Uid;
    use crate::settings::Settings;

    fn peer(uid: u64) -> UniqueAddress {
        UniqueAddress::new("mem://Test@peer:1".parse().unwrap(), Uid::new(uid))
    }

    fn inbox(set: impl FnOnce(&mut ClusterTaskSettings)) -> GossipInbox {
        let mut settings = Settings::default().cluster;
        set(&mut settings);
        GossipInbox::new(settings)
    }

    #[tokio::test]
    async fn pdus_are_returned_in_arrival_order() {
        let inbox = inbox(|_| {});
        for (uid, pdu) in [(1, b"a"), (2, b"b"), (1, b"c")] {
            inbox.receive(&peer(uid), pdu);
        }
        inbox.arrived().await;
        let taken: Vec<ReceivedPdu> = std::iter::from_fn(|| inbox.pop()).collect();
        let expected = [(1, b"a"), (2, b"b"), (1, b"c")];
        assert_eq!(taken, expected.map(|(uid, pdu)| (peer(uid), pdu.to_vec())));
    }

    #[test]
    fn single_peer_cannot_fill_inbox() {
        let inbox = inbox(|settings| settings.max_pdus_of_peer = 2);
        for _ in 0..5 {
            _ = inbox.receive(&peer(1), b"flood");
        }
        inbox.receive(&peer(2), b"honest");
        assert_eq!(inbox.dropped(), 3);
        let taken: Vec<_> = std::iter::from_fn(|| inbox.pop()).map(|(from, _)| from).collect();
        assert_eq!(taken, [peer(1), peer(1), peer(2)]);
        inbox.receive(&peer(1), b"again");
        assert_eq!(inbox.dropped(), 3, "removing PDUs frees capacity");
    }

    #[test]
    fn bytes_and_pdus_are_bounded() {
        let bytes = inbox(|settings| settings.max_bytes = 10);
        bytes.receive(&peer(1), &[0; 10]);
        bytes.receive(&peer(2), &[0; 1]);
        assert_eq!(bytes.dropped(), 1);
        let pdus = inbox(|settings| settings.max_pdus = 3);
        for uid in 1..=5 {
            _ = pdus.receive(&peer(uid), b"x");
        }
        assert_eq!(pdus.dropped(), 2);
    }

    #[test]
    fn limits_below_two_pdus_are_raised_to_two() {
        let inbox = inbox(|settings| (settings.max_pdus, settings.max_pdus_of_peer) = (1, 1));
        for _ in 0..4 {
            _ = inbox.receive(&peer(1), b"x");
        }
        assert_eq!(inbox.dropped(), 2);
    }
}
