//! The service of one node: what its own actors have joined, who the members of the cluster are,
//! and that the shared table says the truth about both.
//!
//! Each node answers for the entries that carry its own address: if another one has changed them,
//! it sets them right. The entries of nodes that are gone are ignored at once, and removed by the
//! leader.

mod entry;
mod singletons;
mod upkeep;

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, RwLock};
use tokio::time::timeout;

use self::entry::{PREFIX, SEATED, Seated, is_about, state_of};
use super::GroupError;
use super::topic::{Selector, Topic, View};
use crate::address::{Address, Uid};
use crate::membership::profile::Profile;
use crate::node::cluster::Cluster;
use crate::node::core::Core;
use crate::node::door;
use crate::node::mailbox::route::Acceptor;
use crate::path::ActorPath;
use crate::service::state::Write;
use crate::service::state::pdu::{Content, Entry};
use crate::service::state::service::States;

/// The groups of one node.
pub(crate) struct Groups {
    core: Weak<Core>,
    cluster: Cluster,
    pub(super) states: Arc<States>,
    own: Mutex<Own>,
    topics: Mutex<HashMap<Box<str>, Weak<Topic>>>,
    /// Groups that live on for a moment without a handle: many programs take a new one for each
    /// message, and would have all members looked up each time.
    recent: Mutex<Vec<Arc<Topic>>>,
    /// Whose turn it is, by the name of a group and what it is narrowed to.
    turns: Mutex<HashMap<String, Arc<AtomicUsize>>>,
    present: RwLock<Arc<Present>>,
    /// The names and keys of entries with this node's address that have come from anywhere.
    dirty: Mutex<HashSet<(String, String)>>,
    is_awake: AtomicBool,
}

/// What this node has joined.
#[derive(Debug, Default)]
struct Own {
    /// By the name of the group and the key there.
    joined: HashMap<(String, String), Seated>,
    by_registration: HashMap<u64, HashSet<(String, String)>>,
    /// The uid that the entries carry.
    uid: Option<Uid>,
}

/// The nodes that count: the members, and this node.
#[derive(Debug, Default, PartialEq, Eq)]
struct Present(HashMap<Address, PresentNode>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct PresentNode {
    uid: Uid,
    profile: Arc<Profile>,
    /// Whether it takes new messages of this node: it neither leaves, nor is it unreachable from
    /// here.
    is_open: bool,
    /// Whether it has heard that this node is a member. Until then its actors may refuse this one.
    has_heard: bool,
    /// Whether its membership has ended, and it begins no other: it will run no singleton.
    stays_out: bool,
}

/// Starts the service with its node.
pub(super) fn start(core: &Arc<Core>, cluster: &Cluster) -> Option<Box<dyn Acceptor>> {
    let groups = Groups::new(core, cluster, core.slots.get()?);
    core.slots.put(Arc::clone(&groups));
    door::on_end(core, &groups, |groups, registration, _| groups.registration_ended(registration));
    // Several turns, each within what is left of the deadline: a singleton may take long to move.
    for _ in 0..TURNS_TO_TELL {
        door::before_leaving(core, &groups, |groups: Arc<Groups>, time| async move {
            drop(timeout(time, groups.when_told()).await);
        });
    }
    None
}

impl Groups {
    fn new(core: &Arc<Core>, cluster: &Cluster, states: Arc<States>) -> Arc<Self> {
        let groups = Arc::new(Self {
            core: Arc::downgrade(core),
            cluster: cluster.clone(),
            own: Mutex::default(),
            topics: Mutex::default(),
            recent: Mutex::default(),
            turns: Mutex::default(),
            present: RwLock::default(),
            dirty: Mutex::default(),
            is_awake: AtomicBool::new(false),
            states: Arc::clone(&states),
        });
        groups.look(core);
        let listener = Arc::downgrade(&groups);
        states.listen(move |entry| {
            if let Some(groups) = listener.upgrade() {
                groups.note(entry);
            }
        });
        groups
    }

    /// Returns a group, the same one for all who ask while somebody has it.
    pub(super) fn topic(self: &Arc<Self>, core: &Arc<Core>, name: &str) -> Arc<Topic> {
        self.wake(core);
        let mut topics = self.topics.lock();
        if let Some(topic) = topics.get(name).and_then(Weak::upgrade) {
            topic.is_used.store(true, Ordering::Relaxed);
            return topic;
        }
        if topics.len().is_power_of_two() {
            topics.retain(|_, topic| topic.strong_count() > 0);
        }
        let topic = Arc::new(Topic::new(name));
        topics.insert(name.into(), Arc::downgrade(&topic));
        drop(topics);
        let mut recent = self.recent.lock();
        if recent.len() < MOST_RECENT {
            recent.push(Arc::clone(&topic));
        }
        topic
    }

    /// Lets go of the groups that nobody has asked for since the last call.
    fn forget_unused(&self) {
        let recent = std::mem::take(&mut *self.recent.lock()).into_iter();
        let (used, unused): (Vec<_>, Vec<_>) =
            recent.partition(|topic| topic.is_used.swap(false, Ordering::Relaxed));
        self.recent.lock().extend(used);
        drop(unused);
    }

    /// Returns whose turn it is among these members of a group, which all handles of them share:
    /// many programs take a new one for each message.
    pub(super) fn turn(&self, name: &str, selector: &Selector) -> Arc<AtomicUsize> {
        let (mut turns, key) = (self.turns.lock(), format!("{name}\0{selector}"));
        if let Some(turn) = turns.get(&key) {
            return Arc::clone(turn);
        }
        if turns.len() >= UNUSED_TURNS && turns.len().is_power_of_two() {
            turns.retain(|_, turn| Arc::strong_count(turn) > 1);
        }
        Arc::clone(turns.entry(key).or_default())
    }

    /// Returns the names of the groups that have members, in their order.
    pub(super) fn names(&self) -> Vec<String> {
        let entries = self.states.of_prefix(PREFIX);
        let mut names: Vec<_> =
            entries.iter().filter_map(|entry| entry.state.strip_prefix(PREFIX)).collect();
        names.retain(|name| !name.starts_with(OF_SERVICES));
        names.sort_unstable();
        names.dedup();
        let has_members =
            |name: &&str| !self.view(&Topic::new(name), &Selector::default()).members.is_empty();
        names.into_iter().filter(has_members).map(str::to_owned).collect()
    }

    /// Returns the members of a group as they are now.
    pub(super) fn view(&self, topic: &Topic, selector: &Selector) -> View {
        let number = topic.number();
        let present = Arc::clone(&self.present.read());
        let (mut members, mut away, mut has_stand_ins) = (Vec::new(), Vec::new(), false);
        for entry in self.states.of_state(&state_of(&topic.name)) {
            let Some((path, seated)) = Seated::read(&entry) else { continue };
            let address =
                path.as_ref().map_or_else(|| entry.key.parse().ok(), |it| it.address().cloned());
            let Some(node) = address.and_then(|it| present.0.get(&it)) else { continue };
            if node.uid.get() != seated.uid || !selector.includes(&node.profile) {
                continue;
            }
            let life = (node.uid, seated.registration.unwrap_or(0));
            match path {
                None => has_stand_ins |= !node.stays_out,
                Some(_) if !node.has_heard => {}
                Some(path) if node.is_open => members.push((path, life)),
                Some(path) => away.push((path, life)),
            }
        }
        // Better one that may be away than nobody; but who stands by for it will be there soon.
        if members.is_empty() && !has_stand_ins {
            members = away;
        }
        View::new(number, topic.members(members), has_stand_ins)
    }

    /// Has an actor of this node join.
    pub(super) fn join(&self, name: &str, path: ActorPath) -> Result<Write, GroupError> {
        if self.is_of_singleton(name) {
            return Err(GroupError::Singleton { name: name.to_owned() });
        }
        self.seat(name, path)
    }

    /// The same for a singleton, which is alone in its group.
    pub(crate) fn seat(&self, name: &str, path: ActorPath) -> Result<Write, GroupError> {
        let core = self.core.upgrade().ok_or(GroupError::Stopped)?;
        if path.address().is_some_and(|address| address != core.address()) {
            return Err(GroupError::NotLocal { path });
        }
        let living = || core.directory.living(path.local()).map(|it| it.number);
        let registration =
            living().ok_or_else(|| GroupError::NotRegistered { path: path.clone() })?;
        let whole = path.at(core.address())?;
        let write = self.put(&core, (name, whole.to_string()), Some(registration))?;
        if living() != Some(registration) {
            self.registration_ended(registration);
            return Err(GroupError::NotRegistered { path });
        }
        Ok(write)
    }

    /// Returns whether a group has a member, as far as this node knows.
    pub(crate) fn has_member(&self, name: &str) -> bool {
        !self.view(&Topic::new(name), &Selector::default()).members.is_empty()
    }

    /// Returns the node with a member of this group that takes nothing of this node, if there is
    /// one.
    pub(crate) fn closed_member(&self, name: &str) -> Option<Address> {
        let present = Arc::clone(&self.present.read());
        let closed = |entry: &Arc<Entry>| {
            let (path, seated) = Seated::read(entry)?;
            let address = path?.address()?.clone();
            let node = present.0.get(&address)?;
            (node.uid.get() == seated.uid && !node.is_open).then_some(address)
        };
        self.states.of_state(&state_of(name)).iter().find_map(closed)
    }

    fn put(
        &self,
        core: &Arc<Core>,
        (name, key): (&str, String),
        registration: Option<u64>,
    ) -> Result<Write, GroupError> {
        if name.is_empty() || name.len() > MAX_NAME {
            return Err(GroupError::Name { length: name.len() });
        }
        let place = (state_of(name), key);
        let uid = core.local().uid();
        let seated = Seated { uid: uid.get(), registration };
        let mut own = self.own.lock();
        let entry = self.write(core, &place, Some(seated))?;
        own.uid = Some(uid);
        own.forget(&place);
        if let Some(registration) = registration.filter(|it| *it != 0) {
            own.by_registration.entry(registration).or_default().insert(place.clone());
        }
        own.joined.insert(place, seated);
        Ok(entry)
    }

    /// Has an actor of this node leave; returns whether it was there.
    pub(crate) fn leave(&self, name: &str, path: &ActorPath) -> Option<Write> {
        let core = self.core.upgrade()?;
        let whole = path.at(core.address()).ok()?;
        self.take_away(&core, &(state_of(name), whole.to_string()))
    }

    fn take_away(&self, core: &Arc<Core>, place: &(String, String)) -> Option<Write> {
        let mut own = self.own.lock();
        own.forget(place)?;
        self.write(core, place, None).ok()
    }

    /// Removes an actor that has ended from its groups.
    fn registration_ended(&self, registration: u64) {
        let Some(core) = self.core.upgrade() else { return };
        let mut own = self.own.lock();
        for place in own.by_registration.remove(&registration).into_iter().flatten() {
            own.joined.remove(&place);
            if let Err(error) = self.write(&core, &place, None) {
                tracing::debug!(group = place.0, %error, "an actor that has ended is still in a group");
            }
        }
    }

    fn write(
        &self,
        core: &Arc<Core>,
        (state, key): &(String, String),
        seated: Option<Seated>,
    ) -> Result<Write, GroupError> {
        let content = seated.map_or(Content::NOTHING, |seated| Content::encode(SEATED, &seated));
        let entry = self.states.write(core, (state, key), content, None)?;
        Ok(Write::new(Arc::clone(core), entry))
    }

    /// Notes an entry that is new in the shared table. Called under its lock.
    fn note(self: &Arc<Self>, entry: &Entry) {
        let Some(name) = entry.state.strip_prefix(PREFIX) else { return };
        let topic = self.topics.lock().get(name).and_then(Weak::upgrade);
        topic.into_iter().for_each(|topic| topic.change());
        let Some(core) = self.core.upgrade() else { return };
        self.wake(&core);
        if is_about(core.address(), entry) {
            let mut dirty = self.dirty.lock();
            if dirty.len() < MOST_DIRTY {
                dirty.insert((entry.state.clone(), entry.key.clone()));
            }
        }
    }
}

impl Own {
    fn forget(&mut self, place: &(String, String)) -> Option<Seated> {
        let seated = self.joined.remove(place)?;
        if let Some(registration) = seated.registration {
            if let Some(places) = self.by_registration.get_mut(&registration) {
                places.remove(place);
                if places.is_empty() {
                    self.by_registration.remove(&registration);
                }
            }
        }
        Some(seated)
    }
}

/// What the names of singletons begin with that services have for themselves.
pub(crate) const OF_SERVICES: &str = "entity:";
/// Most bytes of the name of a group.
const MAX_NAME: usize = 512;
/// Entries of other members about this node's actors that are noted between two looks.
const MOST_DIRTY: usize = 16_384;
/// Groups of which it is remembered whose turn it is, while nobody has a handle of them.
const UNUSED_TURNS: usize = 1_024;
/// Groups that live on without a handle.
const MOST_RECENT: usize = 1_024;
/// Times that a node which leaves waits for its tells to singletons, as long as for any service.
const TURNS_TO_TELL: usize = 3;
#[cfg(test)]
mod tests {
    use super::upkeep::TICK_INTERVAL;
    use super::*;
    use crate::Node;
    use crate::node::Context;
    use crate::transport::InProcessNetwork;

    #[tokio::test(start_paused = true)]
    async fn a_new_handle_for_each_message_does_not_look_up_the_members_each_time() {
        let builder = Node::builder("Shop").transport(InProcessNetwork::new());
        let node = builder.listen("mem://shop:1").start().await.unwrap();
        node.spawn("/user/a", async |_: u32, _: &mut Context| {}).unwrap();
        node.group("g").join("/user/a").unwrap();
        let views = || [node.group("g").view(), node.group("g").role("backend").view()];
        let before = views();
        assert_eq!(before.each_ref().map(|view| view.members.len()), [1, 0]);
        assert!(before.iter().zip(&views()).all(|(before, after)| Arc::ptr_eq(before, after)));
        node.spawn("/user/b", async |_: u32, _: &mut Context| {}).unwrap();
        node.group("g").join("/user/b").unwrap();
        assert_eq!(views().map(|view| view.members.len()), [2, 0]);
        let unused = Arc::downgrade(&views()[0]);
        tokio::time::sleep(3 * TICK_INTERVAL).await;
        assert_eq!(unused.strong_count(), 0);
    }
}
