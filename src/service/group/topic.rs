//! Group routing state: a group's members and cached views on this node.

use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use super::rendezvous::spread;
use super::view::View;
use crate::address::Uid;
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
/// A topic only caches the members, whose source is the shared state table. The group service
/// reports each change, and the next lookup brings the [`View`] up to date.
#[derive(Debug)]
pub(super) struct Topic {
    pub(super) name: Box<str>,
    /// The change counter, incremented whenever the group or the cluster changes.
    version: AtomicU64,
    /// Notifies the tasks that wait for the next change.
    pub(super) changes: watch::Sender<()>,
    /// The members seen by any handle. The members are shared so that all handles count the same
    /// pending asks.
    members: Mutex<KnownMembers>,
    views: Mutex<Views>,
    /// The round-robin counter of the handles without a selector.
    pub(super) round_robin: Arc<AtomicUsize>,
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

#[derive(Debug, Default)]
struct KnownMembers {
    by_key: HashMap<Arc<str>, Arc<GroupMember>>,
    /// The number of members that were in no cached view, but still in use, at the last pruning.
    held: usize,
}

/// The cached views, and the changes that bring them up to date.
#[derive(Debug, Default)]
struct Views {
    /// The most recent view for each selector.
    cached: Vec<(Selector, Arc<View>)>,
    /// The key of the changed entry for each of the latest values of the change counter.
    changed: VecDeque<Arc<str>>,
}

/// An earlier view, and the keys of all entries that have changed since.
pub(super) struct Outdated {
    pub(super) view: Arc<View>,
    pub(super) changed: Vec<Arc<str>>,
}

/// A group member, with this node's reference to the actor and its load.
#[derive(Debug)]
pub(super) struct GroupMember {
    /// The key of the member's entry.
    pub(super) key: Arc<str>,
    pub(super) path: ActorPath,
    pub(super) incarnation: Incarnation,
    /// The member's input to rendezvous hashing.
    pub(super) hash: u64,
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
            round_robin: Arc::default(),
            is_used: AtomicBool::new(true),
            pending: PendingQueue::default(),
            singleton_asks: AtomicUsize::new(0),
            broadcast_start: AtomicUsize::new(0),
        }
    }

    /// Invalidates the cached views and notifies waiting tasks, because any members may have
    /// changed.
    pub(super) fn invalidate(&self) {
        self.record(VecDeque::clear);
    }

    /// Like [`invalidate`](Self::invalidate), but only the entry with this key has changed.
    pub(super) fn invalidate_entry(&self, key: &str) {
        self.record(|changed| {
            if changed.len() == MAX_CHANGES {
                changed.pop_front();
            }
            changed.push_back(key.into());
        });
    }

    fn record(&self, change: impl FnOnce(&mut VecDeque<Arc<str>>)) {
        // The counter and the keys change under one lock, so that they always match.
        let mut views = self.views.lock();
        change(&mut views.changed);
        self.version.fetch_add(1, Ordering::Release);
        drop(views);
        self.changes.send_replace(());
    }

    /// Returns the current value of the change counter.
    pub(super) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Returns the view for `selector`, which all handles share.
    ///
    /// If no current view is cached, calls `build` with the value of the change counter, and with
    /// an earlier view if all changes since that view are known.
    pub(super) fn view(
        &self,
        selector: &Selector,
        build: impl FnOnce(u64, Option<Outdated>) -> View,
    ) -> Arc<View> {
        let views = self.views.lock();
        let version = self.version();
        let cached = views.cached.iter().find(|(other, _)| other == selector);
        let outdated = match cached {
            Some((_, view)) if view.version == version => return Arc::clone(view),
            Some((_, view)) => views.outdated(view, version),
            None => None,
        };
        // The table's listener takes this lock, and `build` reads the table.
        drop(views);
        let view = Arc::new(build(version, outdated));
        let mut views = self.views.lock();
        views.store(selector, &view);
        let listed = views.cached.iter().map(|(_, view)| view.actors.len()).sum();
        drop(views);
        self.members.lock().prune(listed);
        view
    }

    /// Returns the `GroupMember` for an entry. A known member is reused, so it keeps its state.
    pub(super) fn member(
        &self,
        key: &str,
        path: ActorPath,
        incarnation: Incarnation,
    ) -> Arc<GroupMember> {
        let known = &mut *self.members.lock();
        if let Some(same) = known.by_key.get(key).filter(|same| same.incarnation == incarnation) {
            return Arc::clone(same);
        }
        let member = Arc::new(GroupMember::new(key.into(), path, incarnation));
        known.by_key.insert(Arc::clone(&member.key), Arc::clone(&member));
        member
    }
}

impl KnownMembers {
    /// Removes the unused members, once they may outnumber the `listed` members of the views.
    fn prune(&mut self, listed: usize) {
        if self.by_key.len() > 2 * (listed + self.held) + 16 {
            self.by_key.retain(|_, member| Arc::strong_count(member) > 1);
            self.held = self.by_key.len().saturating_sub(listed);
        }
    }
}

impl Views {
    /// Returns the changes from `view` up to the current `version`, if they are all known.
    fn outdated(&self, view: &Arc<View>, version: u64) -> Option<Outdated> {
        let count = usize::try_from(version - view.version).ok()?;
        let changed = self.changed.range(self.changed.len().checked_sub(count)?..);
        Some(Outdated { view: Arc::clone(view), changed: changed.cloned().collect() })
    }

    /// Caches a view, and drops the views that it replaces or that are too old to update.
    fn store(&mut self, selector: &Selector, view: &Arc<View>) {
        let oldest = view.version.saturating_sub(self.changed.len() as u64);
        self.cached.retain(|(other, cached)| other != selector && cached.version >= oldest);
        if self.cached.len() == MAX_VIEWS {
            self.cached.remove(0);
        }
        self.cached.push((selector.clone(), Arc::clone(view)));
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
    fn new(key: Arc<str>, path: ActorPath, incarnation: Incarnation) -> Self {
        let hash = spread(fnv1a(path.to_string().bytes()));
        Self { key, path, incarnation, hash, actor: OnceLock::new(), asks: AtomicUsize::new(0) }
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
    pub(super) fn load(&self) -> usize {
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
/// The number of changes that a group remembers. A view that has missed more is built anew.
const MAX_CHANGES: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restarted_member_gets_new_state_and_stale_members_are_evicted() {
        let topic = Topic::new("t");
        let member = |name: u32, registration| {
            let path = format!("tcp://Test@127.0.0.1:1/user/{name}");
            let incarnation = Incarnation { uid: Uid::new(1), registration };
            topic.member(&path, path.parse().unwrap(), incarnation)
        };
        let guard = member(0, 1).track_ask();
        assert!(Arc::ptr_eq(guard.member(), &member(0, 1)));
        assert_eq!(member(0, 2).load(), 0);
        for name in 0..1_000 {
            drop(member(name, 1));
        }
        topic.view(&Selector::default(), |_, _| View::default());
        assert!(topic.members.lock().by_key.len() < 50);
    }
}
