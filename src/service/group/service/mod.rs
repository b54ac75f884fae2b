//! Group service: keeps the group entries in the shared state table consistent with the local
//! actors and the cluster membership.
//!
//! Each node is responsible for the entries with its own address, and repairs entries that another
//! node has changed. The entries of departed nodes are ignored immediately, and later removed by
//! the leader.

mod catalog;
mod entry;
mod maintenance;
mod singletons;
mod views;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, RwLock};
use tokio::time::timeout;

use self::entry::{EntryId, GROUP_ENTRY, GroupEntry, PREFIX, is_about};
use super::GroupError;
use super::publish::Hub;
use super::topic::{Selector, Topic};
use crate::address::{Address, Uid};
use crate::deterministic::{HashMap, HashSet};
use crate::membership::profile::Profile;
use crate::node::cluster::Cluster;
use crate::node::core::Core;
use crate::node::hooks;
use crate::node::mailbox::route::Acceptor;
use crate::node::mailbox::services::ENTITIES;
use crate::path::ActorPath;
use crate::service::catalog::Replica;
use crate::service::state::Write;
use crate::service::state::pdu::{Content, Entry};
use crate::service::state::service::StateService;

/// The group service of one node.
pub(crate) struct Groups {
    core: Weak<Core>,
    cluster: Cluster,
    states: Arc<StateService>,
    /// The cluster's entries, if this node is a client with seeds.
    catalog: Option<Arc<Replica>>,
    local: Mutex<LocalEntries>,
    topics: Mutex<HashMap<Box<str>, Weak<Topic>>>,
    /// Recently used groups, retained briefly even without a handle. Many programs create a new
    /// handle for each message, which would otherwise rebuild the member list every time.
    recent: Mutex<Vec<Arc<Topic>>>,
    /// The round-robin counters, by group name and selector.
    round_robins: Mutex<HashMap<String, Arc<AtomicUsize>>>,
    live_nodes: RwLock<Arc<LiveNodes>>,
    refreshing: Mutex<()>,
    /// The changed entries with this node's address, regardless of which node wrote the change.
    dirty: Mutex<HashSet<EntryId>>,
    is_polling: AtomicBool,
    /// Whether calls have stopped waiting for the first contact.
    has_started: AtomicBool,
    /// Whether this node is about to leave, and has stopped counting new asks to singletons.
    is_leaving: AtomicBool,
    pub(super) hub: Arc<Hub>,
}

/// The group memberships of this node.
#[derive(Debug, Default)]
struct LocalEntries {
    joined: HashMap<EntryId, GroupEntry>,
    by_registration: BTreeMap<u64, HashSet<EntryId>>,
    /// The node UID that the entries carry.
    uid: Option<Uid>,
}

/// The nodes whose entries are valid: the cluster members and this node.
#[derive(Debug, Default, PartialEq, Eq)]
struct LiveNodes(HashMap<Address, LiveNode>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct LiveNode {
    uid: Uid,
    profile: Arc<Profile>,
    /// Whether the node accepts new messages from this node, meaning that the node is neither
    /// leaving nor unreachable from here.
    is_available: bool,
    /// Whether the node knows that this node is a member. Until then, its actors may refuse
    /// messages from this node.
    knows_local_node: bool,
    /// Whether the node's membership has ended without a rejoin, so that the node will run no
    /// singleton.
    has_left: bool,
}

/// Starts the service during node startup.
pub(super) fn start(core: &Arc<Core>, cluster: &Cluster) -> Option<Box<dyn Acceptor>> {
    let groups = Groups::new(core, cluster, core.slots.get()?);
    core.slots.insert(Arc::clone(&groups));
    hooks::on_end(core, &groups, |groups, registration, _| groups.registration_ended(registration));
    // A singleton may take a long time to move, so the hook is registered several times. Each wait
    // is limited by the remaining deadline.
    for _ in 0..LEAVE_WAIT_ROUNDS {
        hooks::before_leaving(core, &groups, |groups: Arc<Groups>, limit| async move {
            drop(timeout(limit, groups.wait_until_flushed()).await);
        });
    }
    None
}

impl Groups {
    fn new(core: &Arc<Core>, cluster: &Cluster, states: Arc<StateService>) -> Arc<Self> {
        let groups = Arc::new(Self {
            core: Arc::downgrade(core),
            cluster: cluster.clone(),
            local: Mutex::default(),
            topics: Mutex::default(),
            recent: Mutex::default(),
            round_robins: Mutex::default(),
            live_nodes: RwLock::default(),
            refreshing: Mutex::default(),
            dirty: Mutex::default(),
            is_polling: AtomicBool::new(false),
            has_started: AtomicBool::new(false),
            is_leaving: AtomicBool::new(false),
            states: Arc::clone(&states),
            catalog: core.slots.get(),
            hub: Hub::new(core, cluster),
        });
        groups.connect_catalog(core);
        groups.refresh_members(core);
        let listener = Arc::downgrade(&groups);
        states.listen(move |entry| {
            if let Some(groups) = listener.upgrade() {
                groups.on_entry(entry);
            }
        });
        groups
    }

    /// Returns the topic of a group. All callers share one topic for as long as a reference to the
    /// topic exists.
    pub(super) fn topic(self: &Arc<Self>, core: &Arc<Core>, name: &str) -> Arc<Topic> {
        self.ensure_started(core);
        let mut topics = self.topics.lock();
        if let Some(topic) = topics.get(name).and_then(Weak::upgrade) {
            topic.is_used.store(true, Ordering::Relaxed);
            return topic;
        }
        if topics.len().is_power_of_two() {
            topics.retain(|_, topic| topic.strong_count() > 0);
        }
        let mut topic = Topic::new(name);
        topic.round_robin = self.round_robin(name, &Selector::default());
        let topic = Arc::new(topic);
        topics.insert(name.into(), Arc::downgrade(&topic));
        drop(topics);
        let mut recent = self.recent.lock();
        if recent.len() < MAX_RECENT {
            recent.push(Arc::clone(&topic));
        }
        topic
    }

    /// Releases the retained groups that have not been requested since the last call.
    fn release_unused(&self) {
        let recent = std::mem::take(&mut *self.recent.lock()).into_iter();
        let (used, unused): (Vec<_>, Vec<_>) =
            recent.partition(|topic| topic.is_used.swap(false, Ordering::Relaxed));
        self.recent.lock().extend(used);
        drop(unused);
    }

    /// Returns the round-robin counter for a group and selector. All matching handles share the
    /// counter, because many programs create a new handle for each message.
    pub(super) fn round_robin(&self, name: &str, selector: &Selector) -> Arc<AtomicUsize> {
        let mut counters = self.round_robins.lock();
        let key = format!("{name}\0{selector}");
        if let Some(counter) = counters.get(&key) {
            return Arc::clone(counter);
        }
        if counters.len() >= COUNTER_PRUNE_THRESHOLD && counters.len().is_power_of_two() {
            counters.retain(|_, counter| Arc::strong_count(counter) > 1);
        }
        Arc::clone(counters.entry(key).or_default())
    }

    /// Returns the sorted names of the groups that have members.
    pub(super) fn names(&self) -> Vec<String> {
        let entries = self.states.entries_with_prefix(PREFIX);
        let listed: Vec<_> = self.catalog.iter().flat_map(|catalog| catalog.states()).collect();
        let states = entries.iter().map(|entry| &entry.state).chain(&listed);
        let mut names: Vec<_> = states.filter_map(|state| state.strip_prefix(PREFIX)).collect();
        names.retain(|name| !name.starts_with(INTERNAL_SINGLETON_PREFIX));
        names.sort_unstable();
        names.dedup();
        names.into_iter().filter(|name| self.has_member(name)).map(str::to_owned).collect()
    }

    /// Adds a local actor to an ordinary group.
    pub(super) fn join(&self, name: &str, path: ActorPath) -> Result<Write, GroupError> {
        if self.is_singleton_group(name) {
            return Err(GroupError::Singleton { name: name.to_owned() });
        }
        if path.local().starts_with(ENTITIES) {
            return Err(GroupError::Entity { path });
        }
        self.join_unchecked(name, path)
    }

    /// Adds a local actor to a group, without rejecting the groups of singletons. A singleton uses
    /// this method to join its own group.
    pub(crate) fn join_unchecked(&self, name: &str, path: ActorPath) -> Result<Write, GroupError> {
        let core = self.core.upgrade().ok_or(GroupError::Stopped)?;
        if path.address().is_some_and(|address| address != core.address()) {
            return Err(GroupError::NotLocal { path });
        }
        let live_registration =
            || core.directory.live_registration(path.local()).map(|registered| registered.number);
        let registration =
            live_registration().ok_or_else(|| GroupError::NotRegistered { path: path.clone() })?;
        let full_path = path.at(core.address())?;
        let write = self.put(&core, name, full_path.to_string(), Some(registration))?;
        if live_registration() != Some(registration) {
            self.registration_ended(registration);
            return Err(GroupError::NotRegistered { path });
        }
        Ok(write)
    }

    /// Returns whether a group has a member, as far as this node knows.
    pub(crate) fn has_member(&self, name: &str) -> bool {
        !self.view(&Topic::new(name), &Selector::default()).members.is_empty()
    }

    /// Returns the address of a node that has a member of this group, but is leaving or unreachable
    /// from this node.
    pub(crate) fn unavailable_member(&self, name: &str) -> Option<Address> {
        let live_nodes = Arc::clone(&self.live_nodes.read());
        let unavailable = |entry: &Arc<Entry>| {
            let (path, value) = GroupEntry::read(entry)?;
            let address = path?.address()?.clone();
            let node = live_nodes.0.get(&address)?;
            (node.uid.get() == value.uid && !node.is_available).then_some(address)
        };
        self.entries(name).iter().find_map(unavailable)
    }

    fn put(
        &self,
        core: &Arc<Core>,
        name: &str,
        key: String,
        registration: Option<u64>,
    ) -> Result<Write, GroupError> {
        if name.is_empty() || name.len() > MAX_NAME_BYTES {
            return Err(GroupError::Name { length: name.len() });
        }
        let entry_id = EntryId::in_group(name, key);
        let uid = core.local().uid();
        let value = GroupEntry { uid: uid.get(), registration };
        let mut local = self.local.lock();
        let entry = self.write(core, &entry_id, Some(value))?;
        local.uid = Some(uid);
        local.remove(&entry_id);
        if let Some(registration) = registration.filter(|number| *number != 0) {
            local.by_registration.entry(registration).or_default().insert(entry_id.clone());
        }
        local.joined.insert(entry_id, value);
        Ok(entry)
    }

    /// Removes a local actor from a group. Returns `None` if the actor was not in the group.
    pub(crate) fn leave(&self, name: &str, path: &ActorPath) -> Option<Write> {
        let core = self.core.upgrade()?;
        let full_path = path.at(core.address()).ok()?;
        self.remove_entry(&core, &EntryId::in_group(name, full_path.to_string()))
    }

    fn remove_entry(&self, core: &Arc<Core>, entry_id: &EntryId) -> Option<Write> {
        let mut local = self.local.lock();
        local.remove(entry_id)?;
        self.write(core, entry_id, None).ok()
    }

    /// Removes a terminated actor from its groups.
    fn registration_ended(&self, registration: u64) {
        let Some(core) = self.core.upgrade() else { return };
        let mut local = self.local.lock();
        for entry_id in local.by_registration.remove(&registration).into_iter().flatten() {
            local.joined.remove(&entry_id);
            if let Err(error) = self.write(&core, &entry_id, None) {
                tracing::debug!(
                    group = entry_id.state,
                    %error,
                    "failed to remove a terminated actor from its group"
                );
            }
        }
    }

    fn write(
        &self,
        core: &Arc<Core>,
        entry_id: &EntryId,
        value: Option<GroupEntry>,
    ) -> Result<Write, GroupError> {
        let content =
            value.map_or(Content::TOMBSTONE, |value| Content::encode(GROUP_ENTRY, &value));
        let entry = self.states.write(core, &entry_id.state, &entry_id.key, content, None)?;
        Ok(Write::new(Arc::clone(core), entry))
    }

    /// Returns the topic of a group, if the group is in use on this node.
    fn topic_in_use(&self, name: &str) -> Option<Arc<Topic>> {
        self.topics.lock().get(name).and_then(Weak::upgrade)
    }

    /// Handles a new entry in the shared state table. Called under the table's lock.
    fn on_entry(self: &Arc<Self>, entry: &Entry) {
        let Some(name) = entry.state.strip_prefix(PREFIX) else { return };
        if let Some(topic) = self.topic_in_use(name) {
            topic.invalidate_entry(&entry.key);
        }
        let Some(core) = self.core.upgrade() else { return };
        self.ensure_started(&core);
        if is_about(core.address(), entry) {
            let mut dirty = self.dirty.lock();
            if dirty.len() < MAX_DIRTY {
                dirty.insert(EntryId::of(entry));
            }
        }
    }
}

impl LocalEntries {
    fn remove(&mut self, entry_id: &EntryId) -> Option<GroupEntry> {
        let value = self.joined.remove(entry_id)?;
        if let Some(registration) = value.registration {
            if let Some(entry_ids) = self.by_registration.get_mut(&registration) {
                entry_ids.remove(entry_id);
                if entry_ids.is_empty() {
                    self.by_registration.remove(&registration);
                }
            }
        }
        Some(value)
    }
}

/// The name prefix of the singletons that services use internally.
pub(crate) const INTERNAL_SINGLETON_PREFIX: &str = "entity:";
/// The maximum length of a group name, in bytes.
pub(super) const MAX_NAME_BYTES: usize = 512;
/// The maximum number of changed entries about this node that are recorded between two polls.
const MAX_DIRTY: usize = 16_384;
/// The number of round-robin counters from which counters without a handle are pruned.
const COUNTER_PRUNE_THRESHOLD: usize = 1_024;
/// The maximum number of groups that are retained without a handle.
const MAX_RECENT: usize = 1_024;
/// The number of times that a leaving node waits for its tells and asks to singletons. Each wait
/// gets the time limit of one service hook.
const LEAVE_WAIT_ROUNDS: usize = 3;
#[cfg(test)]
mod tests {
    use super::maintenance::TICK_INTERVAL;
    use super::*;
    use crate::Node;
    use crate::node::Context;
    use crate::node::losses::PUBLISHED_PATH;
    use crate::transport::InProcessNetwork;

    #[tokio::test(start_paused = true)]
    async fn new_handles_share_cached_member_list() {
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

    #[tokio::test(start_paused = true)]
    async fn published_message_with_an_oversized_name_leaves_nothing_behind() {
        let builder = Node::builder("Shop").transport(InProcessNetwork::new());
        let node = builder.listen("mem://shop:1").start().await.unwrap();
        let service = node.resolve(PUBLISHED_PATH).unwrap();
        let service = service.sent_by(service.path());
        for length in [MAX_NAME_BYTES, MAX_NAME_BYTES + 1] {
            let copy = ("n".repeat(length), None::<String>, vec!["a:b"], vec![0_u8; 4]);
            let payload = bincode::serde::encode_to_vec(copy, bincode::config::standard()).unwrap();
            service.tell_encoded("bincode:tellwire.v1.Published", &payload).unwrap();
        }
        tokio::time::sleep(TICK_INTERVAL / 10).await;
        let groups: Arc<Groups> = node.core().slots.get().unwrap();
        let lengths = Vec::from_iter(groups.topics.lock().keys().map(|name| name.len()));
        assert_eq!(lengths, [MAX_NAME_BYTES]);
    }
}
