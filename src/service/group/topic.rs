//! Group routing state: this node's cached views of a group's members, and the selection of a
//! member by round-robin, load or key.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use super::rendezvous::{KeyMap, spread};
use crate::address::{Address, Uid};
use crate::deterministic::{HashMap, watch};
use crate::hash::fnv1a;
use crate::membership::profile::Profile;
use crate::node::core::Core;
use crate::node::{RemoteRef, ResolveError};
use crate::path::ActorPath;
use crate::service::routing::pending::PendingQueue;

/// The local routing state of a group, shared by all [`Group`](super::Group) handles with the same
/// name and kept while the group is in use on this node.
///
/// A topic only caches the members, whose source is the shared state table. The group service calls
/// [`invalidate`](Self::invalidate) when the group's entries or the cluster membership change, and
/// the next lookup rebuilds the [`View`].
#[derive(Debug)]
pub(super) struct Topic {
    pub(super) name: Box<str>,
    /// The change counter, incremented whenever the group or the cluster changes.
    version: AtomicU64,
    /// Notifies the tasks that wait for the next change.
    pub(super) changes: watch::Sender<()>,
    /// The members seen by any handle. The members are shared so that all handles count the same
    /// pending asks.
    members: Mutex<HashMap<ActorPath, Arc<GroupMember>>>,
    /// The most recent view for each selector.
    views: Mutex<HashMap<Selector, Arc<View>>>,
    /// Whether the group was looked up recently.
    pub(super) is_used: AtomicBool,
    /// The tells that are buffered until the first contact, or until a singleton is running.
    pub(super) pending: PendingQueue<()>,
    /// The number of pending asks to a singleton, for which this node waits before it leaves.
    pub(super) singleton_asks: AtomicUsize,
    /// The index of the member with which a broadcast starts, so that a full outbox does not always
    /// exclude the same members.
    pub(super) broadcast_start: AtomicUsize,
}

/// A group member, with this node's reference to the actor and its load.
#[derive(Debug)]
pub(super) struct GroupMember {
    pub(super) path: ActorPath,
    pub(super) incarnation: Incarnation,
    /// The member's input to rendezvous hashing.
    hash: u64,
    actor: OnceLock<RemoteRef>,
    /// The number of pending asks from this node.
    asks: AtomicUsize,
}

/// Distinguishes a restarted actor from its predecessor at the same path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Incarnation {
    /// The UID of the actor's node.
    pub(super) uid: Uid,
    /// The actor's registration number on that node.
    pub(super) registration: u64,
}

/// A snapshot of the members that a handle sees, valid for one value of the change counter.
#[derive(Debug, Default)]
pub(super) struct View {
    pub(super) version: u64,
    /// The members, sorted by path.
    pub(super) members: Vec<Arc<GroupMember>>,
    /// Whether any node is on standby for a singleton with the group's name.
    pub(super) has_standby_nodes: bool,
    /// The mapping from keys to members, built at the first lookup by key.
    keys: OnceLock<KeyMap>,
    /// The group's actors on this node, even while the node is leaving.
    pub(super) local: Vec<ActorPath>,
    /// The actors that `members` omits, because their nodes are leaving or unreachable.
    pub(super) unavailable: Vec<Arc<GroupMember>>,
    /// All actors by node, built at the first published message.
    nodes: OnceLock<Vec<NodeMembers>>,
}

/// The actors of a group on one node.
#[derive(Debug)]
pub(super) struct NodeMembers {
    pub(super) count: usize,
    /// The reference through which the actors are reached together.
    pub(super) node: Option<RemoteRef>,
}

/// How a buffered tell to an ordinary group chooses its members.
pub(super) struct Choice {
    pub(super) selector: Selector,
    pub(super) target: Target,
}

/// The members to which a tell goes.
pub(super) enum Target {
    Any,
    OwnerOf(Box<str>),
    All,
}

/// A guard that counts as a pending ask to a singleton until it is dropped.
pub(super) struct SingletonAsk<'a>(&'a Topic);

/// A filter that selects group members by the roles and the data centre of their nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Selector {
    pub(crate) roles: Vec<String>,
    pub(crate) data_centre: Option<String>,
}

/// A guard that counts as a pending ask until it is dropped.
pub(super) struct PendingAskGuard(Arc<GroupMember>);

impl Topic {
    pub(super) fn new(name: &str) -> Self {
        Self {
            name: name.into(),
            version: AtomicU64::new(1),
            changes: watch::Sender::default(),
            members: Mutex::default(),
            views: Mutex::default(),
            is_used: AtomicBool::new(true),
            pending: PendingQueue::default(),
            singleton_asks: AtomicUsize::new(0),
            broadcast_start: AtomicUsize::new(0),
        }
    }

    /// Invalidates the cached views and notifies waiting tasks, because the members may have
    /// changed.
    pub(super) fn invalidate(&self) {
        self.version.fetch_add(1, Ordering::Release);
        self.changes.send_replace(());
    }

    /// Returns the current value of the change counter.
    pub(super) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Returns the view for `selector`, which all handles share. Calls `build` to build the view if
    /// no current view is cached.
    pub(super) fn view(&self, selector: &Selector, build: impl FnOnce() -> View) -> Arc<View> {
        let version = self.version();
        let views = || self.views.lock();
        if let Some(view) = views().get(selector).filter(|view| view.version == version) {
            return Arc::clone(view);
        }
        let view = Arc::new(build());
        let mut views = views();
        views.retain(|_, cached| cached.version == view.version);
        if views.len() < MAX_VIEWS {
            views.insert(selector.clone(), Arc::clone(&view));
        }
        view
    }

    /// Returns a `GroupMember` for each path and incarnation in `present`. Known members are
    /// reused, so they keep their state.
    pub(super) fn members(&self, present: Vec<(ActorPath, Incarnation)>) -> Vec<Arc<GroupMember>> {
        let known = &mut *self.members.lock();
        let mut member = |(path, incarnation): (ActorPath, Incarnation)| {
            let same = known.get(&path).filter(|member| member.incarnation == incarnation);
            same.cloned().unwrap_or_else(|| {
                let member = Arc::new(GroupMember::new(path.clone(), incarnation));
                known.insert(path, Arc::clone(&member));
                member
            })
        };
        let members: Vec<_> = present.into_iter().map(&mut member).collect();
        if known.len() > 2 * members.len() + 16 {
            known.retain(|_, member| Arc::strong_count(member) > 1);
        }
        members
    }
}

impl<'a> SingletonAsk<'a> {
    pub(super) fn new(topic: &'a Topic) -> Self {
        topic.singleton_asks.fetch_add(1, Ordering::Relaxed);
        Self(topic)
    }
}

impl Drop for SingletonAsk<'_> {
    fn drop(&mut self) {
        self.0.singleton_asks.fetch_sub(1, Ordering::Relaxed);
    }
}

impl GroupMember {
    fn new(path: ActorPath, incarnation: Incarnation) -> Self {
        let hash = spread(fnv1a(path.to_string().bytes()));
        Self { path, incarnation, hash, actor: OnceLock::new(), asks: AtomicUsize::new(0) }
    }

    /// Returns a reference to the actor. The path is resolved at the first call and then cached.
    pub(super) fn actor(&self, core: &Arc<Core>) -> Result<&RemoteRef, ResolveError> {
        if let Some(actor) = self.actor.get() {
            return Ok(actor);
        }
        let (path, peer) = core.locate(self.path.clone())?;
        Ok(self.actor.get_or_init(|| RemoteRef::new(Arc::clone(core), peer, path)))
    }

    /// Returns the number of pending asks from this node, or `usize::MAX` if the member's node is
    /// unreachable.
    fn load(&self) -> usize {
        if self.is_away() { usize::MAX } else { self.asks.load(Ordering::Relaxed) }
    }

    /// Returns whether the link to the member's node is broken.
    pub(super) fn is_away(&self) -> bool {
        self.actor.get().is_some_and(RemoteRef::is_unreachable)
    }

    /// Counts a pending ask until the returned guard is dropped.
    pub(super) fn track_ask(self: Arc<Self>) -> PendingAskGuard {
        self.asks.fetch_add(1, Ordering::Relaxed);
        PendingAskGuard(self)
    }
}

impl PendingAskGuard {
    pub(super) fn member(&self) -> &Arc<GroupMember> {
        &self.0
    }
}

impl Drop for PendingAskGuard {
    fn drop(&mut self) {
        self.0.asks.fetch_sub(1, Ordering::Relaxed);
    }
}

impl View {
    pub(super) fn new(
        version: u64,
        members: Vec<Arc<GroupMember>>,
        has_standby_nodes: bool,
    ) -> Self {
        Self { version, members, has_standby_nodes, ..Self::default() }
    }

    /// Returns the number of actors on each node, with the cached result of `resolve` for the node.
    pub(super) fn by_node(
        &self,
        resolve: impl Fn(&Address) -> Option<RemoteRef>,
    ) -> &[NodeMembers] {
        self.nodes.get_or_init(|| {
            let all = Vec::from_iter(self.members.iter().chain(&self.unavailable));
            let nodes = all.chunk_by(|one, other| one.path.address() == other.path.address());
            let nodes = nodes.map(|members| {
                let address = members.first().and_then(|member| member.path.address());
                NodeMembers { count: members.len(), node: address.and_then(&resolve) }
            });
            nodes.collect()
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
        let keys =
            self.keys.get_or_init(|| KeyMap::new(self.members.iter().map(|member| member.hash)));
        self.members.get(keys.owner(fnv1a(key.bytes()))?)
    }
}

impl Selector {
    /// Returns whether the selector includes the members on a node with this profile.
    pub(crate) fn includes(&self, profile: &Profile) -> bool {
        let centre_matches =
            self.data_centre.as_ref().is_none_or(|centre| profile.data_centre().as_str() == centre);
        centre_matches && self.roles.iter().all(|role| profile.has_role(role))
    }
}

/// Formats the selector as, for example, "the role `backend` and the data centre `north`".
impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let roles = self.roles.iter().map(|role| format!("the role `{role}`"));
        let centre = self.data_centre.iter().map(|name| format!("the data centre `{name}`"));
        f.write_str(&roles.chain(centre).collect::<Vec<_>>().join(" and "))
    }
}

/// The maximum number of cached views per group. Each selector has its own view.
const MAX_VIEWS: usize = 64;
/// The maximum number of members that are compared to find the least loaded member. Most groups
/// have no more members than this.
const MAX_CANDIDATES: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    fn incarnation(uid: u64, registration: u64) -> Incarnation {
        Incarnation { uid: Uid::new(uid), registration }
    }

    fn view(count: u16) -> View {
        let topic = Topic::new("t");
        let path = |port| format!("tcp://Test@127.0.0.1:{port}/user/a").parse().unwrap();
        let members = (1..=count).map(|port| (path(port), incarnation(port.into(), 1)));
        View::new(1, topic.members(members.collect()), false)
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
        for member in &view.members {
            let count = before.iter().filter(|owner| **owner == member.path).count();
            assert!((850..1_150).contains(&count), "one of 10 members owns {count} of 10 000 keys");
        }
        let mut remaining = view.members.clone();
        let removed = remaining.remove(4);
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

    #[test]
    fn restarted_member_gets_new_state_and_stale_members_are_evicted() {
        let topic = Topic::new("t");
        let path: ActorPath = "tcp://Test@127.0.0.1:1/user/a".parse().unwrap();
        let first = topic.members(vec![(path.clone(), incarnation(1, 1))]);
        let _guard = Arc::clone(&first[0]).track_ask();
        let again = topic.members(vec![(path.clone(), incarnation(1, 1))]);
        assert!(Arc::ptr_eq(&first[0], &again[0]));
        assert_eq!(topic.members(vec![(path, incarnation(1, 2))])[0].load(), 0);
        for number in 0..1_000 {
            let path = format!("tcp://Test@127.0.0.1:1/user/{number}").parse().unwrap();
            drop(topic.members(vec![(path, incarnation(1, 1))]));
        }
        assert!(topic.members.lock().len() < 50);
    }
}
