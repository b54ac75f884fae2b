//! The table of a node's interests: who reads which group, and what the other members must know.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use parking_lot::{RwLock, RwLockWriteGuard};

use super::budget::Budget;
use super::channel::{Audience, Channel, Holder};
use super::pdu::{Content, Interest, Subject};
use super::queue::Wakers;
use super::upstream::Upstream;
use crate::address::Address;
use crate::deterministic::HashMap;

#[derive(Default)]
pub(super) struct Table {
    pub(super) is_client: bool,
    /// Contains no unused channel.
    pub(super) channels: HashMap<Box<str>, Channel>,
    /// The interests of this node and of its clients, which all upstreams are told.
    own: HashMap<Interest, Own>,
    own_bytes: usize,
    /// Counts the changes of `own`.
    generation: u64,
    /// The upstreams by the address of their member. A client uses its own address.
    pub(super) upstreams: BTreeMap<Address, Arc<Upstream>>,
    /// The readers to wake once the table is unlocked.
    wakers: Wakers,
}

/// A write lock that wakes the readers of what has changed, after it has been released.
pub(super) struct TableGuard<'a> {
    table: RwLockWriteGuard<'a, Table>,
    /// Dropped after `table`.
    wakers: Wakers,
}

struct Own {
    holders: usize,
    /// The generation in which the interest was added.
    generation: u64,
    /// Whether a subscriber relies on learning of each loss.
    is_promised: bool,
    /// Whether this client's relay has no room for the interest.
    is_refused: bool,
}

impl<'a> TableGuard<'a> {
    pub(super) fn new(table: &'a RwLock<Table>) -> Self {
        Self { table: table.write(), wakers: Wakers::default() }
    }
}

impl Deref for TableGuard<'_> {
    type Target = Table;

    fn deref(&self) -> &Table {
        &self.table
    }
}

impl DerefMut for TableGuard<'_> {
    fn deref_mut(&mut self) -> &mut Table {
        &mut self.table
    }
}

impl Drop for TableGuard<'_> {
    fn drop(&mut self) {
        std::mem::swap(&mut self.wakers, &mut self.table.wakers);
    }
}

impl Table {
    /// Adds an interest, and returns the generation that the upstreams must confirm.
    pub(super) fn add(&mut self, interest: &Interest, holder: &Holder) -> u64 {
        let Interest { group, subject } = interest;
        let channel = self.channels.entry(group.clone()).or_default();
        channel.add(group, subject, holder);
        channel.wake_readers(&mut self.wakers);
        if !self.is_own(interest, holder) {
            return 0;
        }
        if let Some(own) = self.own.get_mut(interest) {
            own.holders += 1;
            return own.generation;
        }
        let generation = self.announce(interest);
        self.own.insert(
            interest.clone(),
            Own { holders: 1, generation, is_promised: false, is_refused: false },
        );
        self.own_bytes += interest.cost();
        generation
    }

    /// Removes an interest that `holder` has added.
    pub(super) fn remove(&mut self, interest: &Interest, holder: &Holder) {
        let Interest { group, subject } = interest;
        let Some(channel) = self.channels.get_mut(group) else { return };
        channel.remove(group, subject, holder);
        channel.wake_readers(&mut self.wakers);
        if channel.is_unused() {
            self.channels.remove(group);
        }
        let is_own = self.is_own(interest, holder);
        let Some(own) = self.own.get_mut(interest).filter(|_| is_own) else { return };
        own.holders -= 1;
        if own.holders == 0 {
            self.own.remove(interest);
            self.own_bytes -= interest.cost();
            self.announce(interest);
        }
    }

    /// Returns whether the interests of this node would take at most `limit` bytes with `interest`.
    pub(super) fn has_room(&self, interest: &Interest, limit: usize) -> bool {
        !self.is_own(interest, &Holder::Reader)
            || self.has(interest)
            || self.own_bytes + interest.cost() <= limit
    }

    pub(super) fn refuse(&mut self, interest: &Interest) {
        if let Some(own) = self.own.get_mut(interest) {
            own.is_refused = true;
        }
    }

    pub(super) fn is_refused(&self, interest: &Interest) -> bool {
        self.own.get(interest).is_some_and(|own| own.is_refused)
    }

    /// Applies a relay's news of a group's labels. Returns the generation of their readers.
    pub(super) fn mirror(&mut self, group: &str, content: &Content, budget: &Arc<Budget>) -> u64 {
        let channel = self.channels.get_mut(group).filter(|_| self.is_client);
        if let Some(labels) = channel.and_then(|channel| channel.labels.as_mut()) {
            labels.mirror(group, content, budget);
            labels.wake_readers(&mut self.wakers);
        }
        self.generation_of(&Interest { group: group.into(), subject: Subject::Presence })
    }

    pub(super) fn has(&self, interest: &Interest) -> bool {
        self.own.contains_key(interest)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.own.is_empty()
    }

    pub(super) fn generation_of(&self, interest: &Interest) -> u64 {
        self.own.get(interest).map_or(0, |own| own.generation)
    }

    /// Records that a subscriber relies on an interest from now on. Each member that does not know
    /// of the interest yet will send a gap first.
    pub(super) fn promise(&mut self, interest: &Interest) {
        let interests = self.own.len();
        let Some(own) = self.own.get_mut(interest) else { return };
        if std::mem::replace(&mut own.is_promised, true) {
            return;
        }
        for upstream in self.upstreams.values() {
            if !upstream.requests.lock().is_confirmed(own.generation) {
                upstream.request(interest, self.generation, true, interests);
            }
        }
    }

    /// Begins a session of `upstream`. With `has_received`, even a subscriber that is still waiting
    /// may hold messages from before the hole.
    pub(super) fn open(&self, upstream: &Upstream, has_received: bool) {
        let interests = self.own.iter();
        let interests = interests.map(|(it, own)| (it, own.is_promised || has_received));
        upstream.requests.lock().open(interests);
    }

    /// Sends a gap to all subscriptions and clients of this node.
    pub(super) fn push_gaps(&mut self) {
        for (group, channel) in &self.channels {
            channel.push_gap(group, Audience::Local, &mut self.wakers);
        }
    }

    fn is_own(&self, interest: &Interest, holder: &Holder) -> bool {
        !matches!(holder, Holder::Member(_))
            && (self.is_client || interest.subject != Subject::Presence)
    }

    fn announce(&mut self, interest: &Interest) -> u64 {
        self.generation += 1;
        for upstream in self.upstreams.values() {
            upstream.request(interest, self.generation, false, self.own.len());
        }
        self.generation
    }
}
