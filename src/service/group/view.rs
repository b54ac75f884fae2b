//! Views: snapshots of a group's members, and the selection of a member by round-robin, load or
//! key.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use super::member_list::MemberList;
use super::rendezvous::{KeyMap, compute_owner};
use super::topic::GroupMember;
use crate::address::Address;
use crate::hash::fnv1a;
use crate::node::RemoteRef;

/// A snapshot of the members that a handle sees, valid for one value of the change counter.
#[derive(Debug, Default)]
pub(super) struct View {
    pub(super) version: u64,
    /// The members, sorted by path.
    pub(super) members: MemberList,
    /// Whether any node is on standby for a singleton with the group's name.
    pub(super) has_standby_nodes: bool,
    pub(super) actors: Actors,
    /// The number of lookups by key before `keys` was built.
    lookups: AtomicUsize,
    /// The mapping from keys to members, built once the view has served a few lookups.
    keys: OnceLock<KeyMap>,
    /// All actors by node, built at the first published message.
    nodes: OnceLock<Vec<NodeMembers>>,
}

/// The actors of a group, by the state of their nodes.
#[derive(Debug, Clone, Default)]
pub(super) struct Actors {
    pub(super) available: MemberList,
    /// The actors whose nodes are leaving or unreachable.
    pub(super) unavailable: MemberList,
    /// The actors on this node, which are also in one of the other lists.
    pub(super) local: MemberList,
}

/// The actors of a group on one node.
#[derive(Debug)]
pub(super) struct NodeMembers {
    pub(super) count: usize,
    /// The reference through which the actors are reached together.
    pub(super) node: Option<RemoteRef>,
}

impl Actors {
    pub(super) fn len(&self) -> usize {
        self.available.len() + self.unavailable.len()
    }

    /// Removes the actor whose entry has this key.
    pub(super) fn remove(&mut self, key: &str) {
        for list in [&mut self.available, &mut self.unavailable, &mut self.local] {
            list.remove(key);
        }
    }
}

impl View {
    pub(super) fn new(version: u64, actors: Actors, has_standby_nodes: bool) -> Self {
        // A possibly unreachable member is better than an empty group, unless a standby node will
        // soon replace the member.
        let falls_back = actors.available.is_empty() && !has_standby_nodes;
        let members = if falls_back { &actors.unavailable } else { &actors.available }.clone();
        Self { version, members, has_standby_nodes, actors, ..Self::default() }
    }

    /// Returns the number of actors on each node, with the cached result of `resolve` for the node.
    pub(super) fn by_node(
        &self,
        resolve: impl Fn(&Address) -> Option<RemoteRef>,
    ) -> &[NodeMembers] {
        self.nodes.get_or_init(|| {
            let mut counts = BTreeMap::<_, usize>::new();
            for list in [&self.actors.available, &self.actors.unavailable] {
                let mut start = 0;
                while let Some(first) = list.get(start) {
                    let address = first.path.address();
                    let end = list.partition_point(|member| {
                        member.key <= first.key || member.path.address() == address
                    });
                    *counts.entry(address).or_default() += end - start;
                    start = end;
                }
            }
            let node = |(address, count): (Option<&Address>, usize)| NodeMembers {
                count,
                node: address.and_then(&resolve),
            };
            counts.into_iter().map(node).collect()
        })
    }

    /// Returns the index of the least loaded member among the few that start at the round-robin
    /// position `cursor`. The earliest member wins a tie.
    pub(super) fn next(&self, cursor: usize) -> Option<usize> {
        let first = cursor.checked_rem(self.members.len())?;
        let mut best = (usize::MAX, first);
        for index in self.candidates(first) {
            let load = self.members.get(index)?.load();
            if load < best.0 {
                best = (load, index);
            }
            if load == 0 {
                break;
            }
        }
        Some(best.1)
    }

    /// Returns the indices of up to `MAX_CANDIDATES` members, starting at `first` and wrapping
    /// around.
    pub(super) fn candidates(&self, first: usize) -> impl Iterator<Item = usize> + use<> {
        let count = self.members.len();
        (first..first + count.min(MAX_CANDIDATES)).map(move |index| index % count.max(1))
    }

    /// Returns the member that owns `key`, by rendezvous hashing. The key keeps its owner when any
    /// other member leaves.
    pub(super) fn by_key(&self, key: &str) -> Option<&Arc<GroupMember>> {
        let key = fnv1a(key.bytes());
        let hashes = || self.members.iter().map(|member| member.hash);
        let is_new = self.keys.get().is_none()
            && self.lookups.fetch_add(1, Ordering::Relaxed) < UNCACHED_LOOKUPS;
        let owner = if is_new {
            compute_owner(hashes(), key)
        } else {
            self.keys.get_or_init(|| KeyMap::new(hashes())).owner(key)
        };
        self.members.get(owner?)
    }
}

/// The maximum number of members that are compared to find the least loaded member. Most groups
/// have no more members than this.
const MAX_CANDIDATES: usize = 8;
/// The number of lookups by key that a view serves without a cache. The cache costs more than a
/// lookup, and is wasted in a group that changes after each message.
const UNCACHED_LOOKUPS: usize = 4;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::address::Uid;
    use crate::path::ActorPath;
    use crate::service::group::topic::{Incarnation, Topic};

    fn view(count: u16) -> View {
        view_of((1..=count).map(|port| format!("tcp://Test@127.0.0.1:{port}/user/a")))
    }

    fn view_of(paths: impl Iterator<Item = String>) -> View {
        let topic = Topic::new("t");
        let incarnation = Incarnation { uid: Uid::new(1), registration: 1 };
        let mut actors = Actors::default();
        for path in paths {
            actors.available.insert(topic.member(&path, path.parse().unwrap(), incarnation));
        }
        View::new(1, actors, false)
    }

    #[test]
    fn actors_are_counted_by_node() {
        let paths = [(1, 300), (10, 1), (2, 70)].into_iter().flat_map(|(port, count)| {
            (0..count).map(move |number| format!("tcp://Test@127.0.0.1:{port}/user/{number}"))
        });
        let view = view_of(paths);
        let mut counts = Vec::from_iter(view.by_node(|_| None).iter().map(|node| node.count));
        counts.sort_unstable();
        assert_eq!(counts, [1, 70, 300]);
    }

    #[test]
    fn round_robin_skips_busy_members() {
        let view = view(3);
        let next = |cursor| view.next(cursor).unwrap();
        assert_eq!([next(0), next(1), next(2), next(3)], [0, 1, 2, 0]);
        let first = Arc::clone(&view.members[0]).track_ask();
        let second = Arc::clone(&view.members[1]).track_ask();
        assert_eq!([next(0), next(1), next(2), next(3)], [2, 2, 2, 2]);
        let third =
            [Arc::clone(&view.members[2]).track_ask(), Arc::clone(&view.members[2]).track_ask()];
        assert_eq!([next(0), next(1), next(2)], [0, 1, 0], "the least loaded member is chosen");
        drop((first, second, third));
        assert_eq!(next(1), 1);
        assert_eq!(View::default().next(5), None);
    }

    #[test]
    fn keys_spread_evenly_and_move_only_from_removed_member() {
        let view = view(10);
        let keys: Vec<String> = (0..10_000).map(|number| format!("customer-{number}")).collect();
        let owners = |view: &View| -> Vec<ActorPath> {
            keys.iter().map(|key| view.by_key(key).unwrap().path.clone()).collect()
        };
        let before = owners(&view);
        for member in view.members.iter() {
            let count = before.iter().filter(|owner| **owner == member.path).count();
            assert!((850..1_150).contains(&count), "one of 10 members owns {count} of 10 000 keys");
        }
        let mut remaining = view.actors.clone();
        let removed = &view.members[4];
        remaining.remove(&removed.key);
        for (before, after) in before.iter().zip(owners(&View::new(2, remaining, false))) {
            assert!(*before == after || *before == removed.path);
        }
    }

    #[test]
    fn key_to_member_mapping_is_stable_across_versions() {
        let keys = ["", "a", "customer-1", "customer-2", "customer-77", "Zoë"];
        for (count, ports) in [
            (3, [2, 2, 2, 1, 1, 2]),
            (10, [2, 9, 6, 7, 5, 2]),
            (1_000, [414, 319, 200, 508, 792, 372]),
        ] {
            let view = view(count);
            // The second pass is served from the cache.
            for (key, port) in keys.into_iter().zip(ports).chain(keys.into_iter().zip(ports)) {
                let path = format!("tcp://Test@127.0.0.1:{port}/user/a");
                assert_eq!(view.by_key(key).unwrap().path.to_string(), path, "{key}");
            }
        }
    }
}
