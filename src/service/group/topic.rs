//! What a node knows of one group: the members of its members, and who of them is asked next.

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::watch;

use super::keys::{Keys, spread};
use crate::address::Uid;
use crate::hash::fnv1a;
use crate::membership::profile::Profile;
use crate::node::core::Core;
use crate::node::{RemoteRef, ResolveError};
use crate::path::ActorPath;
use crate::service::routing::pending::PendingQueue;

/// One group, as long as somebody on this node has to do with it.
#[derive(Debug)]
pub(super) struct Topic {
    pub(super) name: Box<str>,
    /// Counts the changes of the group and of the cluster.
    number: AtomicU64,
    /// Wakes who waits for the next one.
    pub(super) changes: watch::Sender<()>,
    /// The members that some handle has seen, so that all count the same open asks.
    members: Mutex<HashMap<ActorPath, Arc<GroupMember>>>,
    /// The members as they were last seen, by what the group was narrowed to.
    views: Mutex<HashMap<Selector, Arc<View>>>,
    /// Whether somebody has asked for the group lately.
    pub(super) is_used: AtomicBool,
    /// What waits for the first member of a singleton's group.
    pub(super) pending: PendingQueue<()>,
}

/// A member of a group, as this node reaches it.
#[derive(Debug)]
pub(super) struct GroupMember {
    pub(super) path: ActorPath,
    /// Which incarnation of its node, and which registration there.
    life: (Uid, u64),
    /// Places the member among the others of its group for each key.
    hash: u64,
    actor: OnceLock<RemoteRef>,
    /// Asks of this node that wait for a reply.
    asks: AtomicUsize,
}

/// The members that a handle sees, as of one number of changes.
#[derive(Debug, Default)]
pub(super) struct View {
    pub(super) number: u64,
    /// In the order of their paths.
    pub(super) members: Vec<Arc<GroupMember>>,
    /// Whether some node would run the singleton of this name.
    pub(super) has_stand_ins: bool,
    /// Made with the first look for the member of a key.
    keys: OnceLock<Keys>,
}

/// Which members of a group are meant.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Selector {
    pub(crate) roles: Vec<String>,
    pub(crate) data_centre: Option<String>,
}

/// An ask that waits for its reply, which counts until it is dropped.
pub(super) struct Asking<'a>(&'a GroupMember);

impl Topic {
    pub(super) fn new(name: &str) -> Self {
        Self {
            name: name.into(),
            number: AtomicU64::new(1),
            changes: watch::Sender::default(),
            members: Mutex::default(),
            views: Mutex::default(),
            is_used: AtomicBool::new(true),
            pending: PendingQueue::default(),
        }
    }

    /// Notes that the members may be others.
    pub(super) fn change(&self) {
        self.number.fetch_add(1, Ordering::Release);
        self.changes.send_replace(());
    }

    /// Returns how many changes there were.
    pub(super) fn number(&self) -> u64 {
        self.number.load(Ordering::Acquire)
    }

    /// Returns the members that `selector` includes, which all handles have in common; `look` finds
    /// them after a change.
    pub(super) fn view(&self, selector: &Selector, look: impl FnOnce() -> View) -> Arc<View> {
        let (number, views) = (self.number(), || self.views.lock());
        if let Some(view) = views().get(selector).filter(|view| view.number == number) {
            return Arc::clone(view);
        }
        let view = Arc::new(look());
        let mut views = views();
        views.retain(|_, known| known.number == view.number);
        if views.len() < MOST_VIEWS {
            views.insert(selector.clone(), Arc::clone(&view));
        }
        view
    }

    /// Returns the members with these paths and lives, those that are known already with what is
    /// known of them.
    pub(super) fn members(&self, present: Vec<(ActorPath, (Uid, u64))>) -> Vec<Arc<GroupMember>> {
        let known = &mut *self.members.lock();
        let mut member = |(path, life): (ActorPath, (Uid, u64))| {
            let same = known.get(&path).filter(|member| member.life == life);
            same.cloned().unwrap_or_else(|| {
                let member = Arc::new(GroupMember::new(path.clone(), life));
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

impl GroupMember {
    /// Returns the path with the incarnation of the actor: one that was started again is another
    /// one.
    pub(super) fn incarnation(&self) -> (ActorPath, u64, u64) {
        (self.path.clone(), self.life.0.get(), self.life.1)
    }

    fn new(path: ActorPath, life: (Uid, u64)) -> Self {
        let hash = spread(fnv1a(path.to_string().bytes()));
        Self { path, life, hash, actor: OnceLock::new(), asks: AtomicUsize::new(0) }
    }

    /// Returns the way to the actor, which is looked up once.
    pub(super) fn actor(&self, core: &Arc<Core>) -> Result<&RemoteRef, ResolveError> {
        if let Some(actor) = self.actor.get() {
            return Ok(actor);
        }
        let (path, peer) = core.locate(self.path.clone())?;
        Ok(self.actor.get_or_init(|| RemoteRef::new(Arc::clone(core), peer, path)))
    }

    /// Returns how busy the actor is, as far as this node can tell: with asks, or because its node
    /// is away.
    fn load(&self) -> usize {
        if self.is_away() { usize::MAX } else { self.asks.load(Ordering::Relaxed) }
    }

    /// Returns whether the link to its node is broken.
    pub(super) fn is_away(&self) -> bool {
        self.actor.get().is_some_and(RemoteRef::is_away)
    }

    /// Counts an ask until what is returned is dropped.
    pub(super) fn asking(&self) -> Asking<'_> {
        self.asks.fetch_add(1, Ordering::Relaxed);
        Asking(self)
    }
}

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        self.0.asks.fetch_sub(1, Ordering::Relaxed);
    }
}

impl View {
    pub(super) fn new(number: u64, members: Vec<Arc<GroupMember>>, has_stand_ins: bool) -> Self {
        Self { number, members, has_stand_ins, keys: OnceLock::new() }
    }

    /// Returns the member whose turn it is, or the least busy of the next ones.
    pub(super) fn next(&self, turn: usize) -> Option<usize> {
        let first = turn.checked_rem(self.members.len())?;
        let mut best = (usize::MAX, first);
        for place in self.following(first) {
            let load = self.members.get(place)?.load();
            if load < best.0 {
                best = (load, place);
            }
            if load == 0 {
                break;
            }
        }
        Some(best.1)
    }

    /// Returns the places of some members, from this one on.
    pub(super) fn following(&self, first: usize) -> impl Iterator<Item = usize> + use<> {
        let count = self.members.len();
        (first..first + count.min(COMPARED)).map(move |place| place % count.max(1))
    }

    /// Returns the member that a key belongs to: the one that comes first for it. When another one
    /// goes, the key stays where it is.
    pub(super) fn by_key(&self, key: &str) -> Option<&Arc<GroupMember>> {
        let keys =
            self.keys.get_or_init(|| Keys::new(self.members.iter().map(|member| member.hash)));
        self.members.get(keys.owner(fnv1a(key.bytes()))?)
    }
}

impl Selector {
    /// Returns whether members on a node with this profile are meant.
    pub(crate) fn includes(&self, profile: &Profile) -> bool {
        let is_there =
            self.data_centre.as_ref().is_none_or(|it| profile.data_centre().as_str() == it);
        is_there && self.roles.iter().all(|role| profile.has_role(role))
    }
}

/// The role `backend` in the data centre `north`.
impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let roles = self.roles.iter().map(|role| format!("the role `{role}`"));
        let centre = self.data_centre.iter().map(|name| format!("the data centre `{name}`"));
        f.write_str(&roles.chain(centre).collect::<Vec<_>>().join(" and "))
    }
}

/// Ways to narrow a group whose members are remembered.
const MOST_VIEWS: usize = 64;
/// Members that are compared to find the least busy one; all, in most groups.
const COMPARED: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    fn view(count: u16) -> View {
        let topic = Topic::new("t");
        let path = |port| format!("tcp://Test@127.0.0.1:{port}/user/a").parse().unwrap();
        let members = (1..=count).map(|port| (path(port), (Uid::new(port.into()), 1)));
        View::new(1, topic.members(members.collect()), false)
    }

    #[test]
    fn idle_members_are_asked_in_turn_and_busy_ones_are_passed_over() {
        let view = view(3);
        let next = |turn| view.next(turn).unwrap();
        assert_eq!([next(0), next(1), next(2), next(3)], [0, 1, 2, 0]);
        let (first, second) = (view.members[0].asking(), view.members[1].asking());
        assert_eq!([next(0), next(1), next(2), next(3)], [2, 2, 2, 2]);
        let third = [view.members[2].asking(), view.members[2].asking()];
        assert_eq!([next(0), next(1), next(2)], [0, 1, 0], "the least busy one");
        drop((first, second, third));
        assert_eq!(next(1), 1);
        assert_eq!(View::default().next(5), None);
    }

    #[test]
    fn keys_spread_evenly_and_only_those_of_who_goes_move() {
        let view = view(10);
        let keys: Vec<String> = (0..10_000).map(|number| format!("customer-{number}")).collect();
        let owners = |view: &View| -> Vec<ActorPath> {
            keys.iter().map(|key| view.by_key(key).unwrap().path.clone()).collect()
        };
        let before = owners(&view);
        for member in &view.members {
            let count = before.iter().filter(|owner| **owner == member.path).count();
            assert!((850..1_150).contains(&count), "{count} of 10 000 keys for one of 10");
        }
        let mut left = view.members.clone();
        let gone = left.remove(4);
        for (before, after) in before.iter().zip(owners(&View::new(2, left, false))) {
            assert!(*before == after || *before == gone.path);
        }
    }

    #[test]
    fn nodes_of_other_versions_find_the_same_member_for_a_key() {
        let keys = ["", "a", "customer-1", "customer-2", "customer-77", "Zoë"];
        for (count, ports) in [
            (3, [2, 2, 2, 1, 1, 2]),
            (10, [2, 9, 6, 7, 5, 2]),
            (1_000, [414, 319, 200, 508, 792, 372]),
        ] {
            let view = view(count);
            // The second time they are remembered.
            for (key, port) in keys.into_iter().zip(ports).chain(keys.into_iter().zip(ports)) {
                let path = format!("tcp://Test@127.0.0.1:{port}/user/a");
                assert_eq!(view.by_key(key).unwrap().path.to_string(), path, "{key}");
            }
        }
    }

    #[test]
    fn another_life_at_a_path_has_a_new_seat_and_gone_ones_are_forgotten() {
        let topic = Topic::new("t");
        let path: ActorPath = "tcp://Test@127.0.0.1:1/user/a".parse().unwrap();
        let first = topic.members(vec![(path.clone(), (Uid::new(1), 1))]);
        let _asking = first[0].asking();
        let again = topic.members(vec![(path.clone(), (Uid::new(1), 1))]);
        assert!(Arc::ptr_eq(&first[0], &again[0]));
        assert_eq!(topic.members(vec![(path, (Uid::new(1), 2))])[0].load(), 0);
        for number in 0..1_000 {
            let path = format!("tcp://Test@127.0.0.1:1/user/{number}").parse().unwrap();
            drop(topic.members(vec![(path, (Uid::new(1), 1))]));
        }
        assert!(topic.members.lock().len() < 50);
    }
}
