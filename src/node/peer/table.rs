//! Peer table: [`PeerTable`] maps addresses to per-peer state, and evicts unused peers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use dashmap::mapref::entry::Entry;
use parking_lot::{Mutex, MutexGuard};

use super::Peer;
use super::quarantines::EvictedQuarantines;
use crate::address::{Address, Uid, UniqueAddress};
use crate::deterministic::{DashMap, dash_map};
use crate::node::ask::unanswered::Unanswered;
use crate::node::observers::Counters;

/// A node's peers by address, including the node itself.
pub(crate) struct PeerTable {
    /// The entry for this node itself, used for local delivery.
    local: Arc<Peer>,
    by_address: DashMap<Address, Arc<Peer>>,
    /// Changed only while the address is locked in `by_address`, so that a quarantine has no gap.
    quarantines: Mutex<EvictedQuarantines>,
    /// The UID and address of each peer whose link is up.
    uids: DashMap<Uid, Address>,
    /// The addresses that are currently being dialed for an identity check.
    identity_checks: Mutex<BTreeSet<Address>>,
    /// The accumulated metrics of evicted peers.
    pub(crate) evicted: EvictedMetrics,
    /// The reply overflow of all remote peers, in bytes.
    pub(crate) reply_overflow: Arc<AtomicUsize>,
}

/// The accumulated metrics of evicted peers, retained so that the node's counters never decrease.
#[derive(Debug, Default)]
pub(crate) struct EvictedMetrics {
    pub(crate) tells: AtomicU64,
    pub(crate) replies: AtomicU64,
    pub(crate) lost: AtomicU64,
    pub(crate) bytes_in: AtomicU64,
    pub(crate) bytes_out: AtomicU64,
    unanswered: Mutex<Unanswered>,
}

impl PeerTable {
    /// Creates a table that contains only `local`, the entry for this node itself.
    pub(crate) fn new(local: Peer) -> Self {
        let local = Arc::new(local);
        let by_address = dash_map();
        by_address.insert(local.address.clone(), Arc::clone(&local));
        Self {
            local,
            by_address,
            quarantines: Mutex::default(),
            uids: dash_map(),
            identity_checks: Mutex::default(),
            evicted: EvictedMetrics::default(),
            reply_overflow: Arc::default(),
        }
    }

    /// Returns the entry for this node itself.
    pub(crate) fn local(&self) -> &Arc<Peer> {
        &self.local
    }

    pub(crate) fn get(&self, address: &Address) -> Option<Arc<Peer>> {
        self.by_address.view(address, |_, peer| Arc::clone(peer))
    }

    /// Calls `inspect` with the peer at an address. Returns `None` if there is no such peer.
    pub(crate) fn view<R>(&self, address: &Address, inspect: impl FnOnce(&Peer) -> R) -> Option<R> {
        self.by_address.view(address, |_, peer| inspect(peer))
    }

    /// Returns the number of peers, including this node.
    pub(crate) fn len(&self) -> usize {
        self.by_address.len()
    }

    /// Returns whether at least `count` remote peers are not clients.
    pub(crate) fn has_at_least_nodes(&self, count: usize) -> bool {
        let mut nodes = 0;
        for peer in &self.by_address {
            let is_client = peer.address.is_nowhere() || peer.view().is_client_only();
            nodes += usize::from(peer.inputs.is_some() && !is_client);
        }
        nodes >= count
    }

    /// Returns all remote peers, sorted by address.
    pub(crate) fn remote(&self) -> Vec<Arc<Peer>> {
        self.sorted(|_| true)
    }

    /// Returns the remote peers that have a link, sorted by address. The table may also contain
    /// thousands of disconnected peers.
    pub(crate) fn linked(&self) -> Vec<Arc<Peer>> {
        self.sorted(|peer| peer.view().link.up_since.is_some())
    }

    fn sorted(&self, filter: fn(&Peer) -> bool) -> Vec<Arc<Peer>> {
        let mut peers = Vec::new();
        for peer in &self.by_address {
            if peer.inputs.is_some() && filter(&peer) {
                peers.push(Arc::clone(&peer));
            }
        }
        peers.sort_unstable_by(|one, other| one.address.cmp(&other.address));
        peers
    }

    /// Returns the number of asks from all peers that this node has not answered yet.
    pub(crate) fn unanswered(&self) -> usize {
        let unanswered = |peer: &AtomicUsize| peer.load(Ordering::Acquire);
        self.by_address.iter().map(|peer| unanswered(&peer.unanswered)).sum()
    }

    /// Returns the number of tells sent to all peers, including evicted peers.
    pub(crate) fn tells_sent(&self) -> u64 {
        let to_current: u64 = self.by_address.iter().map(|peer| peer.outbox.metrics().tells).sum();
        to_current + self.evicted.tells.load(Ordering::Relaxed)
    }

    /// Inserts a peer unless the address already has an entry. Returns the entry for the address,
    /// and whether the entry is new. A new entry inherits the quarantine of an evicted one.
    pub(crate) fn add(&self, peer: Arc<Peer>) -> (Arc<Peer>, bool) {
        match self.by_address.entry(peer.address.clone()) {
            Entry::Occupied(existing) => (Arc::clone(existing.get()), false),
            Entry::Vacant(slot) => {
                let inherited = self.quarantines.lock().remove(&peer.address);
                *peer.quarantine.lock() = inherited;
                (Arc::clone(&slot.insert(peer)), true)
            }
        }
    }

    /// Evicts unused peers until another peer can be added. Returns `false` if too few peers are
    /// unused.
    ///
    /// Without eviction, addresses that connected only once, or that a dialer made up, would block
    /// new peers permanently.
    pub(crate) fn evict_to_fit(&self, limit: usize) -> bool {
        // Loop, because another thread may take the freed slot or start using the chosen peer.
        while self.len() > limit {
            let unused = self.by_address.iter().find(|entry| entry.value().is_unused());
            let Some(address) = unused.map(|entry| entry.key().clone()) else { return false };
            self.evict(&address);
        }
        true
    }

    /// Evicts a peer if the peer is unused, and keeps only its quarantine.
    pub(crate) fn evict(&self, address: &Address) {
        let Entry::Occupied(entry) = self.by_address.entry(address.clone()) else { return };
        if !entry.get().is_unused() {
            return;
        }
        let quarantine = entry.get().quarantine.lock().take();
        if let Some(quarantine) = quarantine {
            self.quarantines.lock().insert(address.clone(), quarantine);
        }
        let peer = entry.remove();
        self.evicted.add(&peer);
        peer.stop();
    }

    /// Returns the connected peer that has `uid`.
    pub(crate) fn holder_of(&self, uid: Uid) -> Option<UniqueAddress> {
        let holder = self.uids.view(&uid, |_, address| address.clone())?;
        Some(UniqueAddress::new(holder, uid))
    }

    /// Records that a node is connected with its UID.
    ///
    /// If another address has claimed the UID since the handshake, the existing entry is kept, and
    /// is removed when that address's link closes.
    pub(crate) fn claim_uid(&self, node: &UniqueAddress) {
        if !node.address().is_nowhere() {
            self.uids.entry(node.uid()).or_insert_with(|| node.address().clone());
        }
    }

    /// Releases the UID of a node that has disconnected.
    pub(crate) fn release_uid(&self, node: &UniqueAddress) {
        self.uids.remove_if(&node.uid(), |_, address| address == node.address());
    }

    /// Starts an identity check, which dials an address to find out which node answers.
    ///
    /// Returns `None` if the address is already being checked, or if too many checks are in
    /// progress.
    pub(crate) fn begin_identity_check<'a>(
        &'a self,
        address: &'a Address,
    ) -> Option<IdentityCheckGuard<'a>> {
        let mut checks = self.identity_checks.lock();
        let is_free = checks.len() < MAX_IDENTITY_CHECKS && checks.insert(address.clone());
        // Create the guard only on success, because dropping a guard locks `checks`, which is
        // still locked here.
        is_free.then(|| IdentityCheckGuard { peers: self, address })
    }

    /// Returns whether an identity check of the address is in progress.
    pub(crate) fn is_checking_identity(&self, address: &Address) -> bool {
        self.identity_checks.lock().contains(address)
    }
}

/// A guard for an identity check in progress. Dropping the guard ends the check, so a check can be
/// cancelled safely.
pub(crate) struct IdentityCheckGuard<'a> {
    peers: &'a PeerTable,
    address: &'a Address,
}

impl Drop for IdentityCheckGuard<'_> {
    fn drop(&mut self) {
        self.peers.identity_checks.lock().remove(self.address);
    }
}

impl EvictedMetrics {
    pub(crate) fn unanswered(&self) -> MutexGuard<'_, Unanswered> {
        self.unanswered.lock()
    }

    fn add(&self, peer: &Peer) {
        let metrics = peer.outbox.metrics();
        Counters::add(&self.tells, metrics.tells);
        Counters::add(&self.replies, metrics.replies);
        Counters::add(&self.lost, metrics.lost);
        Counters::add(&self.bytes_in, peer.bytes_in.load(Ordering::Relaxed));
        Counters::add(&self.bytes_out, peer.bytes_out.load(Ordering::Relaxed));
        peer.asks.add_unanswered(&mut self.unanswered());
    }
}

/// The maximum number of concurrent identity checks.
const MAX_IDENTITY_CHECKS: usize = 16;
