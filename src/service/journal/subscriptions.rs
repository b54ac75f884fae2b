//! Which actors of this node get the records of which journals: a table that other nodes fill, and
//! its bounds.
//!
//! ```text
//! a batch for an actor that takes it ─▶ entry ─▶ gone with its actor, or its peer,
//!                                                or for a newer one of the same peer
//! ```
//! Without its entry, an actor may get records again whose confirmation was lost.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
#[cfg(feature = "admin")]
use std::time::Duration;

use super::receive::Subscription;
use crate::address::Address;
use crate::store::{Position, Record, is_of_any_term, of_any_term};

/// The journals that the actors of a node follow.
#[derive(Default)]
pub(super) struct Subscriptions {
    /// By the registration of the actor, and by the key of the journal.
    by_actor: HashMap<u64, HashMap<Arc<str>, Entry>>,
    by_peer: HashMap<Address, Share>,
    /// How far actors had come that have no entry, if a store keeps that too.
    kept: Option<Positions>,
}

/// What is handled, by the key of the journal.
pub(super) type Positions = HashMap<Arc<str>, Position>;

struct Entry {
    subscription: Arc<Subscription>,
    /// Who has brought the last records.
    peer: Address,
}

/// What one peer takes of the memory.
#[derive(Default)]
struct Share {
    /// Its entries, the oldest first. Some may be gone, or another peer's by now.
    places: VecDeque<Place>,
    /// Bytes of its records that wait for actors.
    waiting: Arc<AtomicUsize>,
}

/// The registration of an actor, and the key of a journal that it follows.
pub(super) type Place = (u64, Arc<str>);

/// Records that wait for an actor, and count against the peer that has sent them.
#[derive(Default)]
pub(super) struct Waiting {
    records: VecDeque<Record>,
    share: Arc<AtomicUsize>,
}

impl Subscriptions {
    /// Takes over how far actors had come before.
    pub(super) fn keep(&mut self, positions: Positions) {
        self.kept = Some(positions);
    }

    /// Forgets the positions that the store has forgotten, if there are more here than there.
    pub(super) fn keep_no_more_than(&mut self, stored: &Positions) {
        if let Some(kept) = self.kept.as_mut().filter(|kept| kept.len() > stored.len()) {
            kept.retain(|key, _| stored.contains_key(key));
        }
    }

    /// Returns how far an actor without an entry had come.
    pub(super) fn kept(&self, key: &str) -> Position {
        self.kept.as_ref().and_then(|kept| kept.get(key)).cloned().unwrap_or_default()
    }

    /// Returns how far an actor has come, with an entry or without.
    pub(super) fn position(&self, (actor, key): &Place) -> Position {
        let entry = self.by_actor.get(actor).and_then(|of_actor| of_actor.get(key));
        entry.map_or_else(|| self.kept(key), |entry| entry.subscription.position())
    }

    /// Notes that an actor has handled a record out of its order. If it had gone past that, returns
    /// the key of its term, and what is handled there. `key` is that of any term.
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
        // Each later term begins with a gap, for all records before it.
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

    /// Notes how far an actor had come, as its store says.
    pub(super) fn note_kept(&mut self, key: &Arc<str>, position: (u64, u64)) {
        let kept = self.kept.get_or_insert_default();
        if kept.len() >= MOST_KEPT {
            // Each can be read again.
            kept.clear();
        }
        kept.insert(Arc::clone(key), Position::at(position));
    }

    /// Returns whether it is known how far an actor has come.
    pub(super) fn knows_position(&self, (actor, key): &Place) -> bool {
        let is_kept = self.kept.as_ref().is_some_and(|kept| kept.contains_key(key));
        is_kept || self.by_actor.get(actor).is_some_and(|of_actor| of_actor.contains_key(key))
    }

    /// Returns the entry of an actor, which is this peer's from now on.
    pub(super) fn find(&mut self, peer: &Address, place: &Place) -> Option<Arc<Subscription>> {
        let entry = self.by_actor.get(&place.0)?.get(&place.1)?;
        let (subscription, is_others) = (Arc::clone(&entry.subscription), entry.peer != *peer);
        if is_others && self.make_room(peer) {
            self.put(peer, place.clone(), Arc::clone(&subscription));
        }
        Some(subscription)
    }

    /// Adds an entry. Returns false if the peer has as many as it may, and the oldest is in use.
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

    /// Returns the count of the bytes that wait for actors; none for a peer without entries.
    pub(super) fn waiting(&self, peer: &Address) -> Option<Arc<AtomicUsize>> {
        self.by_peer.get(peer).map(|share| Arc::clone(&share.waiting))
    }

    /// Returns whether a peer has brought something before.
    pub(super) fn knows(&self, peer: &Address) -> bool {
        self.by_peer.contains_key(peer)
    }

    /// Forgets what peers have brought that are gone.
    pub(super) fn forget_peers(&mut self, is_gone: impl Fn(&Address) -> bool) {
        let gone: Vec<_> = self.by_peer.keys().filter(|peer| is_gone(peer)).cloned().collect();
        for peer in gone {
            let share = self.by_peer.remove(&peer).unwrap_or_default();
            share.places.iter().for_each(|place| self.forget(&peer, place));
        }
    }

    /// Forgets what those have brought that have no link, once that is much: a node that has gone
    /// stays a peer until its place is needed, and may come under any number of addresses.
    pub(super) fn limit_absent(&mut self, is_absent: impl Fn(&Address) -> bool) {
        let absent = self.by_peer.iter().filter(|(peer, _)| is_absent(peer));
        if absent.map(|(_, share)| share.places.len()).sum::<usize>() > MOST_OF_ABSENT {
            self.forget_peers(is_absent);
        }
    }

    /// Forgets what an actor has followed that has ended.
    pub(super) fn forget_actor(&mut self, registration: u64) {
        for (key, entry) in self.by_actor.remove(&registration).into_iter().flatten() {
            self.note_position(&key, &entry.subscription);
        }
    }

    /// Removes an entry, without noting how far its actor has come.
    pub(super) fn remove(&mut self, subscription: &Arc<Subscription>) {
        for of_actor in self.by_actor.values_mut() {
            of_actor.retain(|_, entry| !Arc::ptr_eq(&entry.subscription, subscription));
        }
    }

    /// Has an actor begin a journal anew; returns the record that it is still at work with, if
    /// there is one: then it has not.
    pub(super) fn begin_anew(&self, (actor, key): &Place) -> Option<u64> {
        let place = of_any_term(key);
        let of_actor = self.by_actor.get(actor).into_iter().flatten();
        let of_journal = of_actor.filter(|(key, _)| of_any_term(key) == place);
        // All of them, so that nothing more of what waits is handled meanwhile.
        of_journal.fold(None, |busy, (_, entry)| entry.subscription.begin_anew().or(busy))
    }

    /// Returns the records that actors have had for longer than a time, while others wait.
    #[cfg(feature = "admin")]
    pub(super) fn slow(&self, longest: Duration) -> Vec<(Arc<Subscription>, u64)> {
        let entries = self.by_actor.values().flat_map(HashMap::values);
        let slow = |entry: &Entry| {
            Some((Arc::clone(&entry.subscription), entry.subscription.slow(longest)?))
        };
        entries.filter_map(slow).collect()
    }

    /// Counts the entries.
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

    /// Forgets the oldest entry of a peer that has as many as it may, unless that is in use: then
    /// the next one has its turn when the peer tries again.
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

/// Entries that one peer may have: up to 1.5 KiB each, most of it names.
const MOST_OF_PEER: usize = 4_096;
/// Entries that all peers without a link have together.
const MOST_OF_ABSENT: usize = 8 * MOST_OF_PEER;
/// Positions of actors without an entry that are remembered.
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
        // One is told on by another node from here on.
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
