//! The subscription table: tracks which local actors receive records from which journals. Peers
//! create the entries, so the table is bounded.
//!
//! ```text
//! accepted batch ─▶ entry ─▶ removed with its actor, with its client or with all departed nodes,
//!                            or evicted for a newer entry of the same peer
//! ```
//!
//! After an entry is evicted, the actor may again receive records whose confirmation was lost.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
#[cfg(feature = "admin")]
use std::time::Duration;

use super::receive::Subscription;
use crate::address::Address;
use crate::deterministic::HashMap;
use crate::store::{Position, Record, RecordStamp, eq_ignoring_term, key_without_term};

/// The subscriptions of all actors on a node.
#[derive(Default)]
pub(super) struct Subscriptions {
    /// The entries, keyed by the actor's registration number and then by the position key.
    by_actor: HashMap<u64, HashMap<Arc<str>, Entry>>,
    by_peer: HashMap<Address, PeerUsage>,
    /// The positions of actors without an entry. `None` unless positions are persisted in a store.
    cached_positions: Option<Positions>,
}

/// Positions, indexed by position key.
pub(super) type Positions = HashMap<Arc<str>, Position>;

struct Entry {
    subscription: Arc<Subscription>,
    /// The peer that sent the latest records.
    peer: Address,
}

/// The memory accounting for one peer.
#[derive(Default)]
struct PeerUsage {
    /// The peer's entries, oldest first. Some entries may have been removed or taken over by
    /// another peer.
    entries: VecDeque<SubscriptionId>,
    /// The size in bytes of the peer's records that are queued for actors.
    queued_bytes: Arc<AtomicUsize>,
}

/// The identifier of an entry.
#[derive(Clone)]
pub(super) struct SubscriptionId {
    /// The actor's registration number.
    pub(super) actor: u64,
    /// The position key.
    pub(super) key: Arc<str>,
}

/// The records that are queued for an actor. Their size is charged to the peer that sent them.
#[derive(Default)]
pub(super) struct QueuedRecords {
    records: VecDeque<Record>,
    queued_bytes: Arc<AtomicUsize>,
}

impl Subscriptions {
    /// Initializes the cache with the positions from the store.
    pub(super) fn init_cache(&mut self, positions: Positions) {
        self.cached_positions = Some(positions);
    }

    /// Evicts the cached positions that are missing from `stored`, if the cache is larger than
    /// `stored`.
    pub(super) fn trim_cache(&mut self, stored: &Positions) {
        if let Some(cached) =
            self.cached_positions.as_mut().filter(|cached| cached.len() > stored.len())
        {
            cached.retain(|key, _| stored.contains_key(key));
        }
    }

    /// Returns the cached position of an actor without an entry, or the initial position if none is
    /// cached.
    pub(super) fn cached_position(&self, key: &str) -> Position {
        self.cached_positions
            .as_ref()
            .and_then(|cached| cached.get(key))
            .cloned()
            .unwrap_or_default()
    }

    /// Returns an actor's position, from its entry or else from the cache.
    pub(super) fn position(&self, SubscriptionId { actor, key }: &SubscriptionId) -> Position {
        let entry = self.by_actor.get(actor).and_then(|actor_entries| actor_entries.get(key));
        entry.map_or_else(|| self.cached_position(key), |entry| entry.subscription.position())
    }

    /// Marks a record as handled out of order. `key` may be the position key of any term.
    ///
    /// If the actor had skipped the record, returns the key and the updated position of the
    /// record's term.
    pub(super) fn fill_gap(
        &mut self,
        actor: u64,
        key: &str,
        record: RecordStamp,
    ) -> Option<(Arc<str>, Position)> {
        let entries = self.by_actor.get(&actor);
        let is_same_journal = |other: &str| eq_ignoring_term(other, key);
        let active = entries.into_iter().flatten().filter(|(key, _)| is_same_journal(key));
        let active = active.map(|(key, entry)| (key, entry.subscription.position()));
        let cached = self.cached_positions.iter().flatten().filter(|(key, position)| {
            is_same_journal(key)
                && position.has_skipped(record)
                && entries.is_none_or(|entries| !entries.contains_key(*key))
        });
        let all = active.chain(cached.map(|(key, position)| (key, position.clone())));
        // Each later term starts with a gap that covers all earlier records, so select the earliest
        // matching term.
        let passed = all.filter(|(_, position)| position.has_skipped(record));
        let (key, mut position) = passed.min_by_key(|(_, position)| position.last)?;
        let key = Arc::clone(key);
        position.mark_handled(record);
        match entries.and_then(|entries| entries.get(&key)) {
            Some(entry) => entry.subscription.fill_gap(record),
            None => {
                drop(self.cached_positions.as_mut()?.insert(Arc::clone(&key), position.clone()))
            }
        }
        Some((key, position))
    }

    /// Caches a position that was read from the store.
    pub(super) fn cache_position(&mut self, key: &Arc<str>, position: Position) {
        let cached = self.cached_positions.get_or_insert_default();
        if cached.len() >= MAX_CACHED_POSITIONS {
            // Every position can be read from the store again.
            cached.clear();
        }
        cached.insert(Arc::clone(key), position);
    }

    /// Returns whether the actor's position is in memory.
    pub(super) fn knows_position(&self, SubscriptionId { actor, key }: &SubscriptionId) -> bool {
        let is_cached =
            self.cached_positions.as_ref().is_some_and(|cached| cached.contains_key(key));
        is_cached
            || self.by_actor.get(actor).is_some_and(|actor_entries| actor_entries.contains_key(key))
    }

    /// Returns the subscription at `id`. If another peer owns the entry, transfers the entry to
    /// `peer`, provided that `peer` has capacity.
    pub(super) fn find(
        &mut self,
        peer: &Address,
        id: &SubscriptionId,
    ) -> Option<Arc<Subscription>> {
        let entry = self.by_actor.get(&id.actor)?.get(&id.key)?;
        let subscription = Arc::clone(&entry.subscription);
        let has_other_owner = entry.peer != *peer;
        if has_other_owner && self.ensure_capacity(peer) {
            self.insert(peer, id.clone(), Arc::clone(&subscription));
        }
        Some(subscription)
    }

    /// Adds an entry. Returns `false` if the peer has reached its limit and its oldest entry is in
    /// use.
    pub(super) fn add(
        &mut self,
        peer: &Address,
        id: SubscriptionId,
        subscription: Arc<Subscription>,
    ) -> bool {
        let has_capacity = self.ensure_capacity(peer);
        if has_capacity {
            self.insert(peer, id, subscription);
        }
        has_capacity
    }

    /// Returns the peer's counter of queued bytes, or `None` for an unknown peer.
    pub(super) fn queued_bytes(&self, peer: &Address) -> Option<Arc<AtomicUsize>> {
        self.by_peer.get(peer).map(|usage| Arc::clone(&usage.queued_bytes))
    }

    /// Returns whether the peer has created entries before.
    pub(super) fn knows_peer(&self, peer: &Address) -> bool {
        self.by_peer.contains_key(peer)
    }

    /// Removes the entries of the peers for which `is_gone` returns `true`.
    pub(super) fn remove_peers(&mut self, is_gone: impl Fn(&Address) -> bool) {
        let gone: Vec<_> = self.by_peer.keys().filter(|peer| is_gone(peer)).cloned().collect();
        for peer in gone {
            let usage = self.by_peer.remove(&peer).unwrap_or_default();
            for id in &usage.entries {
                self.evict(&peer, id);
            }
        }
    }

    /// Removes the entries of all peers without a link once their total exceeds
    /// `MAX_DISCONNECTED_ENTRIES`.
    ///
    /// A departed node may reconnect under any number of addresses, so a peer counts even if it has
    /// no entries.
    pub(super) fn limit_disconnected(&mut self, is_disconnected: impl Fn(&Address) -> bool) {
        let disconnected = self.by_peer.iter().filter(|(peer, _)| is_disconnected(peer));
        if disconnected.map(|(_, usage)| usage.entries.len().max(1)).sum::<usize>()
            > MAX_DISCONNECTED_ENTRIES
        {
            self.remove_peers(is_disconnected);
        }
    }

    /// Removes the entries of an actor that has stopped.
    pub(super) fn remove_actor(&mut self, registration: u64) {
        for (key, entry) in self.by_actor.remove(&registration).into_iter().flatten() {
            self.cache_entry_position(&key, &entry.subscription);
        }
    }

    /// Removes an entry without caching its position.
    pub(super) fn remove(&mut self, subscription: &Arc<Subscription>) {
        for actor_entries in self.by_actor.values_mut() {
            actor_entries.retain(|_, entry| !Arc::ptr_eq(&entry.subscription, subscription));
        }
    }

    /// Resets an actor's positions in all terms of a journal. If the actor is still processing a
    /// record, the reset is incomplete and the record's number is returned.
    pub(super) fn reset_position(
        &self,
        SubscriptionId { actor, key }: &SubscriptionId,
    ) -> Option<u64> {
        let any_term_key = key_without_term(key);
        let actor_entries = self.by_actor.get(actor).into_iter().flatten();
        let journal_entries =
            actor_entries.filter(|(key, _)| key_without_term(key) == any_term_key);
        // Visit every term even if one is busy, so that no queued record is handled in the
        // meantime.
        journal_entries.fold(None, |busy, (_, entry)| entry.subscription.reset_position().or(busy))
    }

    /// Returns the subscriptions whose actors have spent at least `threshold` on a record while
    /// other records wait, each with the record's number.
    #[cfg(feature = "admin")]
    pub(super) fn slow_subscriptions(&self, threshold: Duration) -> Vec<(Arc<Subscription>, u64)> {
        let entries = self.by_actor.values().flat_map(HashMap::values);
        let slow = |entry: &Entry| {
            Some((Arc::clone(&entry.subscription), entry.subscription.slow_record(threshold)?))
        };
        entries.filter_map(slow).collect()
    }

    /// Returns the number of entries.
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.by_actor.values().map(HashMap::len).sum()
    }

    fn insert(
        &mut self,
        peer: &Address,
        SubscriptionId { actor, key }: SubscriptionId,
        subscription: Arc<Subscription>,
    ) {
        let usage = self.by_peer.entry(peer.clone()).or_default();
        usage.entries.push_back(SubscriptionId { actor, key: Arc::clone(&key) });
        let entry = Entry { subscription, peer: peer.clone() };
        self.by_actor.entry(actor).or_default().insert(key, entry);
    }

    /// Evicts the peer's oldest entry if the peer has reached its limit.
    ///
    /// Returns `false` if the oldest entry is in use. That entry moves to the back, so the peer's
    /// next attempt considers the next entry.
    fn ensure_capacity(&mut self, peer: &Address) -> bool {
        let Some(usage) = self.by_peer.get_mut(peer) else { return true };
        if usage.entries.len() < MAX_ENTRIES_PER_PEER {
            return true;
        }
        let Some(id) = usage.entries.pop_front() else { return true };
        let entry =
            self.by_actor.get(&id.actor).and_then(|actor_entries| actor_entries.get(&id.key));
        if entry.is_some_and(|entry| entry.peer == *peer && !entry.subscription.is_idle()) {
            usage.entries.push_back(id);
            return false;
        }
        self.evict(peer, &id);
        true
    }

    fn evict(&mut self, peer: &Address, SubscriptionId { actor, key }: &SubscriptionId) {
        let Some(actor_entries) = self.by_actor.get_mut(actor) else { return };
        if actor_entries.get(key).is_none_or(|entry| entry.peer != *peer) {
            return;
        }
        let entry = actor_entries.remove(key);
        if actor_entries.is_empty() {
            self.by_actor.remove(actor);
        }
        if let Some(entry) = entry {
            self.cache_entry_position(key, &entry.subscription);
        }
    }

    fn cache_entry_position(&mut self, key: &Arc<str>, subscription: &Subscription) {
        let position = subscription.position();
        let Some(cached) =
            self.cached_positions.as_mut().filter(|_| position.last != RecordStamp::NONE)
        else {
            return;
        };
        if cached.len() < MAX_CACHED_POSITIONS || cached.contains_key(key) {
            cached.insert(Arc::clone(key), position);
        }
    }
}

impl QueuedRecords {
    pub(super) fn new(records: VecDeque<Record>, queued_bytes: Arc<AtomicUsize>) -> Self {
        queued_bytes.fetch_add(records.iter().map(Record::size).sum(), Ordering::Relaxed);
        Self { records, queued_bytes }
    }

    pub(super) fn next(&mut self) -> Option<Record> {
        let record = self.records.pop_front()?;
        self.queued_bytes.fetch_sub(record.size(), Ordering::Relaxed);
        Some(record)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }
}

impl Drop for QueuedRecords {
    fn drop(&mut self) {
        let remaining = self.records.iter().map(Record::size).sum();
        self.queued_bytes.fetch_sub(remaining, Ordering::Relaxed);
    }
}

/// The maximum number of entries per peer. An entry takes up to 1.5 KiB, mostly for names.
const MAX_ENTRIES_PER_PEER: usize = 4_096;
/// The maximum total number of entries of peers without a link.
const MAX_DISCONNECTED_ENTRIES: usize = 8 * MAX_ENTRIES_PER_PEER;
/// The maximum number of cached positions of actors without an entry.
const MAX_CACHED_POSITIONS: usize = 65_536;

#[cfg(test)]
mod tests {
    use std::sync::Weak;

    use super::*;

    const ENTRY_LAST: RecordStamp = RecordStamp { time: 7, number: 8 };

    fn peer(port: usize) -> Address {
        format!("mem://Test@peer:{port}").parse().unwrap()
    }

    fn subscription_id(actor: u64, journal: usize) -> SubscriptionId {
        SubscriptionId { actor, key: journal.to_string().into() }
    }

    fn add(subscriptions: &mut Subscriptions, from: usize, id: SubscriptionId) -> bool {
        let position = Position::at(ENTRY_LAST);
        let subscription = Subscription::new(Weak::new(), id.clone(), "/user/a", false, position);
        subscriptions.add(&peer(from), id, Arc::new(subscription))
    }

    #[test]
    fn peer_over_its_limit_keeps_only_newest_entries() {
        let mut subscriptions = Subscriptions::default();
        assert!(add(&mut subscriptions, 2, subscription_id(1, 0)));
        for journal in 1..=3 * MAX_ENTRIES_PER_PEER {
            assert!(add(&mut subscriptions, 1, subscription_id(1, journal)));
        }
        assert_eq!(subscriptions.len(), MAX_ENTRIES_PER_PEER + 1);
        assert!(subscriptions.find(&peer(1), &subscription_id(1, 1)).is_none());
        assert!(
            subscriptions.find(&peer(1), &subscription_id(1, 3 * MAX_ENTRIES_PER_PEER)).is_some()
        );
        assert!(
            subscriptions.find(&peer(2), &subscription_id(1, 0)).is_some(),
            "the entries of other peers are kept"
        );
    }

    #[test]
    fn entries_are_removed_with_their_actor_or_peer() {
        let mut subscriptions = Subscriptions::default();
        for journal in 0..10 {
            for actor in [1, 2] {
                assert!(add(&mut subscriptions, 1, subscription_id(actor, journal)));
            }
        }
        subscriptions.remove_actor(1);
        assert_eq!(subscriptions.len(), 10);
        // Another peer takes over one of the entries.
        assert!(subscriptions.find(&peer(2), &subscription_id(2, 5)).is_some());
        subscriptions.remove_peers(|address| *address == peer(1));
        assert_eq!(subscriptions.len(), 1);
        subscriptions.remove_peers(|_| true);
        assert!(subscriptions.by_actor.is_empty() && subscriptions.by_peer.is_empty());
    }

    #[test]
    fn entries_of_disconnected_peers_are_kept_up_to_limit() {
        let mut subscriptions = Subscriptions::default();
        let mut fill_from = |from: usize| {
            for journal in 0..MAX_ENTRIES_PER_PEER {
                assert!(add(
                    &mut subscriptions,
                    from,
                    subscription_id(1, from * MAX_ENTRIES_PER_PEER + journal)
                ));
            }
            subscriptions.limit_disconnected(|address| *address != peer(1));
            subscriptions.len() / MAX_ENTRIES_PER_PEER
        };
        assert_eq!(Vec::from_iter((1..=11).map(&mut fill_from)), [1, 2, 3, 4, 5, 6, 7, 8, 9, 1, 2]);
        assert!(
            subscriptions.find(&peer(1), &subscription_id(1, MAX_ENTRIES_PER_PEER)).is_some(),
            "the entries of a connected peer are kept"
        );
    }

    #[test]
    fn positions_outlive_entries_only_if_persisted() {
        let mut subscriptions = Subscriptions::default();
        assert!(add(&mut subscriptions, 1, subscription_id(1, 3)));
        subscriptions.remove_actor(1);
        assert_eq!(subscriptions.cached_position("3").last, RecordStamp::NONE);
        let stored = RecordStamp { time: 5, number: 6 };
        subscriptions.init_cache(Positions::from_iter([("4".into(), Position::at(stored))]));
        assert!(add(&mut subscriptions, 1, subscription_id(1, 3)));
        subscriptions.remove_actor(1);
        assert_eq!(
            (subscriptions.cached_position("3").last, subscriptions.cached_position("4").last),
            (ENTRY_LAST, stored)
        );
    }
}
