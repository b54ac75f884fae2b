//! The subscription table: tracks which local actors receive records from which journals. Peers
//! create the entries, so the table is bounded.
//!
//! ```text
//! a batch for an actor that takes it ─▶ entry ─▶ gone with its actor, or its peer,
//!                                                or for a newer one of the same peer
//! ```
//!
//! After an entry is evicted, the actor may again receive records whose confirmation was lost.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
#[cfg(feature = "admin")]
use std::time::Duration;

use super::receive::Subscription;
use crate::address::Address;
use crate::store::{Position, Record, is_of_any_term, of_any_term};

/// The subscriptions of all actors on a node.
#[derive(Default)]
pub(super) struct Subscriptions {
    /// The entries, keyed by the actor's registration number and then by the position key.
    by_actor: HashMap<u64, HashMap<Arc<str>, Entry>>,
    by_peer: HashMap<Address, Share>,
    /// The positions of actors without an entry. `None` unless positions are persisted in a store.
    kept: Option<Positions>,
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
struct Share {
    /// The peer's entries, oldest first. Some entries may have been removed or taken over by
    /// another peer.
    places: VecDeque<Place>,
    /// The size in bytes of the peer's records that are queued for actors.
    waiting: Arc<AtomicUsize>,
}

/// The identifier of an entry: the actor's registration number and the position key.
pub(super) type Place = (u64, Arc<str>);

/// The records that are queued for an actor. Their size is charged to the peer that sent them.
#[derive(Default)]
pub(super) struct Waiting {
    records: VecDeque<Record>,
    share: Arc<AtomicUsize>,
}

impl Subscriptions {
    /// Initializes the cache with the positions from the store.
    pub(super) fn keep(&mut self, positions: Positions) {
        self.kept = Some(positions);
    }

    /// Evicts the cached positions that are missing from `stored`, if the cache is larger than
    /// `stored`.
    pub(super) fn keep_no_more_than(&mut self, stored: &Positions) {
        if let Some(kept) = self.kept.as_mut().filter(|kept| kept.len() > stored.len()) {
            kept.retain(|key, _| stored.contains_key(key));
        }
    }

    /// Returns the cached position of an actor without an entry, or the initial position if none is
    /// cached.
    pub(super) fn kept(&self, key: &str) -> Position {
        self.kept.as_ref().and_then(|kept| kept.get(key)).cloned().unwrap_or_default()
    }

    /// Returns an actor's position, from its entry or else from the cache.
    pub(super) fn position(&self, (actor, key): &Place) -> Position {
        let entry = self.by_actor.get(actor).and_then(|of_actor| of_actor.get(key));
        entry.map_or_else(|| self.kept(key), |entry| entry.subscription.position())
    }

    /// Marks a record as handled out of order. `key` may be the position key of any term.
    ///
    /// If the actor had skipped the record, returns the key and the updated position of the
    /// record's term.
    pub(super) fn make_up(
        &mut self,
        (actor, key): (u64, &str),
        record: (u64, u64),
    ) -> Option<(Arc<str>, Position)> {
        let entries = self.by_actor.get(&actor);
        let is_of_journal = |other: &str| is_of_any_term(other, key);
        let living = entries.into_iter().flatten().filter(|(key, _)| is_of_journal(key));
        let living = living.map(|(key, entry)| (key, entry.subscription.position()));
        let kept = self.kept.iter().flatten().filter(|(key, position)| {
            is_of_journal(key)
                && position.has_passed(record)
                && entries.is_none_or(|entries| !entries.contains_key(*key))
        });
        let all = living.chain(kept.map(|(key, position)| (key, position.clone())));
        // Each later term starts with a gap that covers all earlier records, so select the earliest
        // matching term.
        let passed = all.filter(|(_, position)| position.has_passed(record));
        let (key, mut position) = passed.min_by_key(|(_, position)| position.last)?;
        let key = Arc::clone(key);
        position.note(record);
        match entries.and_then(|entries| entries.get(&key)) {
            Some(entry) => entry.subscription.make_up(record),
            None => drop(self.kept.as_mut()?.insert(Arc::clone(&key), position.clone())),
        }
        Some((key, position))
    }

    /// Caches a position that was read from the store.
    pub(super) fn note_kept(&mut self, key: &Arc<str>, position: (u64, u64)) {
        let kept = self.kept.get_or_insert_default();
        if kept.len() >= MOST_KEPT {
            // Every position can be read from the store again.
            kept.clear();
        }
        kept.insert(Arc::clone(key), Position::at(position));
    }

    /// Returns whether the actor's position is in memory.
    pub(super) fn knows_position(&self, (actor, key): &Place) -> bool {
        let is_kept = self.kept.as_ref().is_some_and(|kept| kept.contains_key(key));
        is_kept || self.by_actor.get(actor).is_some_and(|of_actor| of_actor.contains_key(key))
    }

    /// Returns the subscription at `place`. If another peer owns the entry, transfers the entry to
    /// `peer`, provided that `peer` has capacity.
    pub(super) fn find(&mut self, peer: &Address, place: &Place) -> Option<Arc<Subscription>> {
        let entry = self.by_actor.get(&place.0)?.get(&place.1)?;
        let (subscription, is_others) = (Arc::clone(&entry.subscription), entry.peer != *peer);
        if is_others && self.make_room(peer) {
            self.put(peer, place.clone(), Arc::clone(&subscription));
        }
        Some(subscription)
    }

    /// Adds an entry. Returns `false` if the peer has reached its limit and its oldest entry is in
    /// use.
    pub(super) fn add(
        &mut self,
        peer: &Address,
        place: Place,
        subscription: Arc<Subscription>,
    ) -> bool {
        let has_room = self.make_room(peer);
        if has_room {
            self.put(peer, place, subscription);
        }
        has_room
    }

    /// Returns the peer's counter of queued bytes, or `None` for an unknown peer.
    pub(super) fn waiting(&self, peer: &Address) -> Option<Arc<AtomicUsize>> {
        self.by_peer.get(peer).map(|share| Arc::clone(&share.waiting))
    }

    /// Returns whether the peer has created entries before.
    pub(super) fn knows(&self, peer: &Address) -> bool {
        self.by_peer.contains_key(peer)
    }

    /// Removes the entries of the peers for which `is_gone` returns `true`.
    pub(super) fn forget_peers(&mut self, is_gone: impl Fn(&Address) -> bool) {
        let gone: Vec<_> = self.by_peer.keys().filter(|peer| is_gone(peer)).cloned().collect();
        for peer in gone {
            let share = self.by_peer.remove(&peer).unwrap_or_default();
            share.places.iter().for_each(|place| self.forget(&peer, place));
        }
    }

    /// Removes the entries of all peers without a link once their total exceeds `MOST_OF_ABSENT`.
    ///
    /// A departed node remains in the peer table until its slot is needed, and may reconnect under
    /// any number of addresses.
    pub(super) fn limit_absent(&mut self, is_absent: impl Fn(&Address) -> bool) {
        let absent = self.by_peer.iter().filter(|(peer, _)| is_absent(peer));
        if absent.map(|(_, share)| share.places.len()).sum::<usize>() > MOST_OF_ABSENT {
            self.forget_peers(is_absent);
        }
    }

    /// Removes the entries of an actor that has stopped.
    pub(super) fn forget_actor(&mut self, registration: u64) {
        for (key, entry) in self.by_actor.remove(&registration).into_iter().flatten() {
            self.note_position(&key, &entry.subscription);
        }
    }

    /// Removes an entry without caching its position.
    pub(super) fn remove(&mut self, subscription: &Arc<Subscription>) {
        for of_actor in self.by_actor.values_mut() {
            of_actor.retain(|_, entry| !Arc::ptr_eq(&entry.subscription, subscription));
        }
    }

    /// Resets an actor's positions in all terms of a journal. If the actor is still processing a
    /// record, the reset is incomplete and the record's number is returned.
    pub(super) fn begin_anew(&self, (actor, key): &Place) -> Option<u64> {
        let place = of_any_term(key);
        let of_actor = self.by_actor.get(actor).into_iter().flatten();
        let of_journal = of_actor.filter(|(key, _)| of_any_term(key) == place);
        // Visit every term even if one is busy, so that no queued record is handled in the
        // meantime.
        of_journal.fold(None, |busy, (_, entry)| entry.subscription.begin_anew().or(busy))
    }

    /// Returns the subscriptions whose actors have spent at least `longest` on a record while other
    /// records wait, each with the record's number.
    #[cfg(feature = "admin")]
    pub(super) fn slow(&self, longest: Duration) -> Vec<(Arc<Subscription>, u64)> {
        let entries = self.by_actor.values().flat_map(HashMap::values);
        let slow = |entry: &Entry| {
            Some((Arc::clone(&entry.subscription), entry.subscription.slow(longest)?))
        };
        entries.filter_map(slow).collect()
    }

    /// Returns the number of entries.
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.by_actor.values().map(HashMap::len).sum()
    }

    fn put(&mut self, peer: &Address, (actor, key): Place, subscription: Arc<Subscription>) {
        let share = self.by_peer.entry(peer.clone()).or_default();
        share.places.push_back((actor, Arc::clone(&key)));
        let entry = Entry { subscription, peer: peer.clone() };
        self.by_actor.entry(actor).or_default().insert(key, entry);
    }

    /// Evicts the peer's oldest entry if the peer has reached its limit.
    ///
    /// Returns `false` if the oldest entry is in use. That entry moves to the back, so the peer's
    /// next attempt considers the next entry.
    fn make_room(&mut self, peer: &Address) -> bool {
        let Some(share) = self.by_peer.get_mut(peer) else { return true };
        if share.places.len() < MOST_OF_PEER {
            return true;
        }
        let Some(place) = share.places.pop_front() else { return true };
        let entry = self.by_actor.get(&place.0).and_then(|of_actor| of_actor.get(&place.1));
        if entry.is_some_and(|entry| entry.peer == *peer && !entry.subscription.is_idle()) {
            share.places.push_back(place);
            return false;
        }
        self.forget(peer, &place);
        true
    }

    fn forget(&mut self, peer: &Address, (actor, key): &Place) {
        let Some(of_actor) = self.by_actor.get_mut(actor) else { return };
        if of_actor.get(key).is_none_or(|entry| entry.peer != *peer) {
            return;
        }
        let entry = of_actor.remove(key);
        if of_actor.is_empty() {
            self.by_actor.remove(actor);
        }
        entry.into_iter().for_each(|entry| self.note_position(key, &entry.subscription));
    }

    fn note_position(&mut self, key: &Arc<str>, subscription: &Subscription) {
        let position = subscription.position();
        let Some(kept) = self.kept.as_mut().filter(|_| position.last != (0, 0)) else { return };
        if kept.len() < MOST_KEPT || kept.contains_key(key) {
            kept.insert(Arc::clone(key), position);
        }
    }
}

impl Waiting {
    pub(super) fn new(records: VecDeque<Record>, share: Arc<AtomicUsize>) -> Self {
        share.fetch_add(records.iter().map(Record::size).sum(), Ordering::Relaxed);
        Self { records, share }
    }

    pub(super) fn next(&mut self) -> Option<Record> {
        let record = self.records.pop_front()?;
        self.share.fetch_sub(record.size(), Ordering::Relaxed);
        Some(record)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        let left = self.records.iter().map(Record::size).sum();
        self.share.fetch_sub(left, Ordering::Relaxed);
    }
}

/// The maximum number of entries per peer. An entry takes up to 1.5 KiB, mostly for names.
const MOST_OF_PEER: usize = 4_096;
/// The maximum total number of entries of peers without a link.
const MOST_OF_ABSENT: usize = 8 * MOST_OF_PEER;
/// The maximum number of cached positions of actors without an entry.
const MOST_KEPT: usize = 65_536;

#[cfg(test)]
mod tests {
    use std::sync::Weak;

    use super::*;

    fn peer(port: usize) -> Address {
        format!("mem://Test@peer:{port}").parse().unwrap()
    }

    fn place(actor: u64, journal: usize) -> Place {
        (actor, journal.to_string().into())
    }

    fn add(subscriptions: &mut Subscriptions, from: usize, place: Place) -> bool {
        let followed = (Weak::new(), place.clone());
        let subscription = Subscription::new(followed, "/user/a", false, Position::at((7, 8)));
        subscriptions.add(&peer(from), place, Arc::new(subscription))
    }

    #[test]
    fn a_peer_takes_a_bounded_part_and_the_newest_of_its_journals_are_served() {
        let mut subscriptions = Subscriptions::default();
        assert!(add(&mut subscriptions, 2, place(1, 0)));
        for journal in 1..=3 * MOST_OF_PEER {
            assert!(add(&mut subscriptions, 1, place(1, journal)));
        }
        assert_eq!(subscriptions.len(), MOST_OF_PEER + 1);
        assert!(subscriptions.find(&peer(1), &place(1, 1)).is_none());
        assert!(subscriptions.find(&peer(1), &place(1, 3 * MOST_OF_PEER)).is_some());
        assert!(subscriptions.find(&peer(2), &place(1, 0)).is_some(), "another one keeps its own");
    }

    #[test]
    fn journals_are_forgotten_with_their_actor_and_with_their_peer() {
        let mut subscriptions = Subscriptions::default();
        for journal in 0..10 {
            for actor in [1, 2] {
                assert!(add(&mut subscriptions, 1, place(actor, journal)));
            }
        }
        subscriptions.forget_actor(1);
        assert_eq!(subscriptions.len(), 10);
        // Another peer takes over one of the entries.
        assert!(subscriptions.find(&peer(2), &place(2, 5)).is_some());
        subscriptions.forget_peers(|it| *it == peer(1));
        assert_eq!(subscriptions.len(), 1);
        subscriptions.forget_peers(|_| true);
        assert!(subscriptions.by_actor.is_empty() && subscriptions.by_peer.is_empty());
    }

    #[test]
    fn peers_without_a_link_keep_their_journals_until_these_are_many() {
        let mut subscriptions = Subscriptions::default();
        let mut bring = |from: usize| {
            for journal in 0..MOST_OF_PEER {
                assert!(add(&mut subscriptions, from, place(1, from * MOST_OF_PEER + journal)));
            }
            subscriptions.limit_absent(|it| *it != peer(1));
            subscriptions.len() / MOST_OF_PEER
        };
        assert_eq!(Vec::from_iter((1..=11).map(&mut bring)), [1, 2, 3, 4, 5, 6, 7, 8, 9, 1, 2]);
        assert!(subscriptions.find(&peer(1), &place(1, MOST_OF_PEER)).is_some(), "it has a link");
    }

    #[test]
    fn positions_outlive_their_entries_where_a_store_keeps_them() {
        let mut subscriptions = Subscriptions::default();
        assert!(add(&mut subscriptions, 1, place(1, 3)));
        subscriptions.forget_actor(1);
        assert_eq!(subscriptions.kept("3").last, (0, 0));
        subscriptions.keep(Positions::from([("4".into(), Position::at((5, 6)))]));
        assert!(add(&mut subscriptions, 1, place(1, 3)));
        subscriptions.forget_actor(1);
        assert_eq!((subscriptions.kept("3").last, subscriptions.kept("4").last), ((7, 8), (5, 6)));
    }
}
