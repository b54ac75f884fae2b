//! Incoming watches: tracks which watchers to notify when a local actor terminates.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::address::Address;
use crate::deterministic::{HashMap, HashSet};
use crate::node::mailbox::directory::RegistrationState;
use crate::path::ActorPath;

/// The watches on this node's actors. A watch lasts only as long as the link to the watcher's node.
#[derive(Debug, Default)]
pub(super) struct IncomingWatches {
    by_node: HashMap<Address, HashMap<u64, RemoteWatcher>>,
    by_registration: BTreeMap<u64, HashSet<(Address, u64)>>,
    /// The number of replies waiting for outbox capacity, by watching node.
    pending_replies: HashMap<Address, usize>,
}

/// An incoming watch.
#[derive(Debug, Clone)]
pub(super) struct RemoteWatcher {
    /// The registration of the watched actor.
    pub(super) registered: Arc<RegistrationState>,
    /// The full path to which the termination is reported.
    pub(super) path: ActorPath,
    /// The activation of the association on which the watch arrived.
    pub(super) activation: u64,
    /// Whether the watched actor has a custom mailbox, whose receiver can vanish without an event.
    pub(super) needs_polling: bool,
}

impl IncomingWatches {
    /// Adds a watch, replacing any watch with the same number. Returns `false` if the node already
    /// has `limit` watches.
    pub(super) fn add(
        &mut self,
        node: &Address,
        number: u64,
        watcher: RemoteWatcher,
        limit: usize,
    ) -> bool {
        self.remove(node, number);
        let watches = self.by_node.entry(node.clone()).or_default();
        if watches.len() >= limit {
            return false;
        }
        let watchers = self.by_registration.entry(watcher.registered.number).or_default();
        watchers.insert((node.clone(), number));
        watches.insert(number, watcher);
        true
    }

    pub(super) fn remove(&mut self, node: &Address, number: u64) -> Option<RemoteWatcher> {
        let watches = self.by_node.get_mut(node)?;
        let watcher = watches.remove(&number)?;
        if watches.is_empty() {
            self.by_node.remove(node);
        }
        let registration = watcher.registered.number;
        let watchers = self.by_registration.get_mut(&registration)?;
        watchers.remove(&(node.clone(), number));
        if watchers.is_empty() {
            self.by_registration.remove(&registration);
        }
        Some(watcher)
    }

    /// Removes and returns the watches of a registration that has ended, with their numbers.
    pub(super) fn remove_registration(&mut self, registration: u64) -> Vec<(u64, RemoteWatcher)> {
        let Some(watchers) = self.by_registration.remove(&registration) else { return Vec::new() };
        let removed = watchers.iter().filter_map(|(node, number)| {
            Some((*number, self.by_node.get_mut(node)?.remove(number)?))
        });
        let removed = removed.collect();
        self.by_node.retain(|_, watches| !watches.is_empty());
        removed
    }

    /// Removes the watches of a node that did not arrive on the current link. If `current_link` is
    /// `None`, the node has no link and all its watches are removed.
    pub(super) fn remove_stale(&mut self, node: &Address, current_link: Option<u64>) {
        self.remove_if(node, &|watcher| Some(watcher.activation) != current_link);
    }

    /// Removes and returns the watches of a node that match the predicate `predicate`, with their
    /// numbers.
    pub(super) fn remove_if(
        &mut self,
        node: &Address,
        predicate: &dyn Fn(&RemoteWatcher) -> bool,
    ) -> Vec<(u64, RemoteWatcher)> {
        let mut numbers = Vec::new();
        let mut removed = Vec::new();
        let Some(watches) = self.by_node.get(node) else { return removed };
        for (number, watcher) in watches {
            if predicate(watcher) {
                numbers.push(*number);
            }
        }
        for number in numbers {
            if let Some(watcher) = self.remove(node, number) {
                removed.push((number, watcher));
            }
        }
        removed
    }

    /// Counts a reply that has to wait for outbox capacity. Returns `false` if `limit` replies are
    /// already waiting, which means that the node sends requests without reading the replies.
    pub(super) fn begin_pending_reply(&mut self, node: &Address, limit: usize) -> bool {
        let pending = self.pending_replies.entry(node.clone()).or_default();
        let has_capacity = *pending < limit;
        *pending += usize::from(has_capacity);
        has_capacity
    }

    /// Records that a reply counted by `begin_pending_reply` is no longer waiting.
    pub(super) fn end_pending_reply(&mut self, node: &Address) {
        let Some(pending) = self.pending_replies.get_mut(node) else { return };
        *pending -= 1;
        if *pending == 0 {
            self.pending_replies.remove(node);
        }
    }

    /// Returns the registrations that have a watcher and must be polled.
    pub(super) fn polled_registrations(&self) -> Vec<Arc<RegistrationState>> {
        let registration = |watchers: &HashSet<(Address, u64)>| {
            let (node, number) = watchers.iter().next()?;
            let watcher = self.by_node.get(node)?.get(number)?;
            watcher.needs_polling.then(|| Arc::clone(&watcher.registered))
        };
        self.by_registration.values().filter_map(registration).collect()
    }

    /// Returns the nodes that watch at least one local actor.
    pub(super) fn nodes(&self) -> Vec<Address> {
        self.by_node.keys().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(port: u16) -> Address {
        format!("mem://Test@node:{port}").parse().unwrap()
    }

    fn watcher(registration: u64, activation: u64) -> RemoteWatcher {
        let path = "mem://Test@node:1/user/a".parse().unwrap();
        let registered = Arc::new(RegistrationState::new("/user/b", registration, None, None));
        RemoteWatcher { registered, path, activation, needs_polling: true }
    }

    #[test]
    fn removing_watches_leaves_no_entries() {
        let mut incoming = IncomingWatches::default();
        for number in 0..10 {
            for port in [1, 2] {
                assert!(incoming.add(&node(port), number, watcher(number % 2, port.into()), 10));
            }
        }
        assert!(!incoming.add(&node(1), 99, watcher(0, 1), 10), "the limit is reached");
        assert!(
            incoming.add(&node(1), 9, watcher(0, 1), 10),
            "a watch with the same number is replaced"
        );
        assert_eq!(incoming.remove_registration(0).len(), 11);
        assert!(incoming.remove(&node(2), 1).is_some() && incoming.remove(&node(2), 1).is_none());
        incoming.remove_stale(&node(1), Some(1));
        assert_eq!(incoming.nodes().len(), 2);
        let remaining: Vec<_> =
            incoming.polled_registrations().iter().map(|registered| registered.number).collect();
        assert_eq!(remaining, [1]);
        incoming.remove_stale(&node(1), Some(2));
        incoming.remove_stale(&node(2), None);
        assert!(incoming.by_node.is_empty() && incoming.by_registration.is_empty());
        assert!(incoming.remove_registration(1).is_empty());
    }

    #[test]
    fn pending_replies_are_limited_per_node() {
        let mut incoming = IncomingWatches::default();
        let accepted = (0..5).filter(|_| incoming.begin_pending_reply(&node(1), 3)).count();
        assert_eq!(accepted, 3);
        assert!(incoming.begin_pending_reply(&node(2), 3));
        incoming.end_pending_reply(&node(1));
        assert!(incoming.begin_pending_reply(&node(1), 3));
        for _ in 0..3 {
            incoming.end_pending_reply(&node(1));
        }
        incoming.end_pending_reply(&node(2));
        assert!(incoming.pending_replies.is_empty());
    }
}
