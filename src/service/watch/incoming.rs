//! Incoming watches: tracks which watchers to notify when a local actor terminates.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use crate::address::Address;
use crate::node::mailbox::directory::Registered;
use crate::path::ActorPath;

/// The watches on this node's actors. A watch lasts only as long as the link to the watcher's node.
#[derive(Debug, Default)]
pub(super) struct Watched {
    by_node: HashMap<Address, HashMap<u64, RemoteWatcher>>,
    by_registration: HashMap<u64, HashSet<(Address, u64)>>,
    /// The number of replies waiting for outbox capacity, by watching node.
    late: HashMap<Address, usize>,
}

/// An incoming watch.
#[derive(Debug, Clone)]
pub(super) struct RemoteWatcher {
    /// The registration of the watched actor.
    pub(super) registered: Arc<Registered>,
    /// The full path to which the termination is reported.
    pub(super) path: ActorPath,
    /// The activation of the association on which the watch arrived.
    pub(super) activation: u64,
}

impl Watched {
    /// Adds a watch, replacing any watch with the same number. Returns `false` if the node already
    /// has `most` watches.
    pub(super) fn add(
        &mut self,
        node: &Address,
        number: u64,
        watcher: RemoteWatcher,
        most: usize,
    ) -> bool {
        self.remove(node, number);
        let of_node = self.by_node.entry(node.clone()).or_default();
        if of_node.len() >= most {
            return false;
        }
        let watchers = self.by_registration.entry(watcher.registered.number).or_default();
        watchers.insert((node.clone(), number));
        of_node.insert(number, watcher);
        true
    }

    pub(super) fn remove(&mut self, node: &Address, number: u64) -> Option<RemoteWatcher> {
        let of_node = self.by_node.get_mut(node)?;
        let watcher = of_node.remove(&number)?;
        if of_node.is_empty() {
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
    pub(super) fn ended(&mut self, registration: u64) -> Vec<(u64, RemoteWatcher)> {
        let Some(watchers) = self.by_registration.remove(&registration) else { return Vec::new() };
        let removed = watchers.iter().filter_map(|(node, number)| {
            Some((*number, self.by_node.get_mut(node)?.remove(number)?))
        });
        let removed = removed.collect();
        self.by_node.retain(|_, of_node| !of_node.is_empty());
        removed
    }

    /// Removes the watches of a node that did not arrive on the current link. If `present` is
    /// `None`, the node has no link and all its watches are removed.
    pub(super) fn forget_earlier(&mut self, node: &Address, present: Option<u64>) {
        self.remove_if(node, &|watcher| Some(watcher.activation) != present);
    }

    /// Removes and returns the watches of a node that match the predicate `goes`, with their
    /// numbers.
    pub(super) fn remove_if(
        &mut self,
        node: &Address,
        goes: &dyn Fn(&RemoteWatcher) -> bool,
    ) -> Vec<(u64, RemoteWatcher)> {
        let (mut numbers, mut removed) = (Vec::new(), Vec::new());
        let Some(of_node) = self.by_node.get(node) else { return removed };
        for (number, watcher) in of_node {
            if goes(watcher) {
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

    /// Counts a reply that has to wait for outbox capacity. Returns `false` if `most` replies are
    /// already waiting, which means that the node sends requests without reading the replies.
    pub(super) fn begin_late(&mut self, node: &Address, most: usize) -> bool {
        let late = self.late.entry(node.clone()).or_default();
        let has_room = *late < most;
        *late += usize::from(has_room);
        has_room
    }

    /// Records that a reply counted by `begin_late` is no longer waiting.
    pub(super) fn end_late(&mut self, node: &Address) {
        let Some(late) = self.late.get_mut(node) else { return };
        *late -= 1;
        if *late == 0 {
            self.late.remove(node);
        }
    }

    /// Returns the registrations that have at least one watcher.
    pub(super) fn registrations(&self) -> Vec<Arc<Registered>> {
        let any = |watchers: &HashSet<(Address, u64)>| {
            let (node, number) = watchers.iter().next()?;
            Some(Arc::clone(&self.by_node.get(node)?.get(number)?.registered))
        };
        self.by_registration.values().filter_map(any).collect()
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
        let registered = Arc::new(Registered::new("/user/b", registration, None, None));
        RemoteWatcher { registered, path, activation }
    }

    #[test]
    fn every_end_leaves_nothing_behind() {
        let mut watched = Watched::default();
        for number in 0..10 {
            for port in [1, 2] {
                assert!(watched.add(&node(port), number, watcher(number % 2, port.into()), 10));
            }
        }
        assert!(!watched.add(&node(1), 99, watcher(0, 1), 10), "as many as may be");
        assert!(watched.add(&node(1), 9, watcher(0, 1), 10), "in place of the one before");
        assert_eq!(watched.ended(0).len(), 11);
        assert!(watched.remove(&node(2), 1).is_some() && watched.remove(&node(2), 1).is_none());
        watched.forget_earlier(&node(1), Some(1));
        assert_eq!(watched.nodes().len(), 2);
        let left: Vec<_> = watched.registrations().iter().map(|it| it.number).collect();
        assert_eq!(left, [1]);
        watched.forget_earlier(&node(1), Some(2));
        watched.forget_earlier(&node(2), None);
        assert!(watched.by_node.is_empty() && watched.by_registration.is_empty());
        assert!(watched.ended(1).is_empty());
    }

    #[test]
    fn a_node_that_asks_and_does_not_read_has_as_many_answers_wait_as_it_may_have_watches() {
        let mut watched = Watched::default();
        let begun = (0..5).filter(|_| watched.begin_late(&node(1), 3)).count();
        assert_eq!(begun, 3);
        assert!(watched.begin_late(&node(2), 3));
        watched.end_late(&node(1));
        assert!(watched.begin_late(&node(1), 3));
        (0..3).for_each(|_| watched.end_late(&node(1)));
        watched.end_late(&node(2));
        assert!(watched.late.is_empty());
    }
}
