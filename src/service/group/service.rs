//! The service of one node: what its own actors have joined, who the members of the cluster are,
//! and that the shared table says the truth about both.
//!
//! Each node answers for the entries that carry its own address: if another one has changed them,
//! it sets them right. The entries of nodes that are gone are ignored at once, and removed by the
//! leader.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use tokio::time::{MissedTickBehavior, interval, sleep, sleep_until, timeout};

use super::GroupError;
use super::topic::{Selector, Topic, View};
use crate::address::{Address, Uid, UniqueAddress};
use crate::codec::{Bincode, Codec};
use crate::event::Reason;
use crate::membership::profile::Profile;
use crate::membership::{MemberStatus, Phase};
use crate::node::clock::now;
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
    /// Whether its membership has ended, and it begins no other: it will run no singleton.
    stays_out: bool,
}

/// Entries of nodes that are no members, by state, key and version, and since when this node has
/// seen that.
type Stray = HashMap<(String, String, u64), Instant>;

/// The value of an entry: who has joined.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Seated {
    /// The incarnation of its node.
    uid: u64,
    /// The registration of the actor there; none if the node stands by to run the singleton of this
    /// name, 0 if it would, but lacks the role.
    registration: Option<u64>,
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

    /// Returns whether a node stands by to run the singleton of this name. Looks at the nodes
    /// alone: a group may have far more members.
    fn is_of_singleton(&self, name: &str) -> bool {
        let present = Arc::clone(&self.present.read());
        let state = state_of(name);
        present.0.iter().any(|(address, node)| {
            let entry = self.states.get(&state, &address.to_string());
            let seated = entry.and_then(|entry| Seated::read(&entry));
            seated.is_some_and(|(path, seated)| path.is_none() && seated.uid == node.uid.get())
        })
    }

    /// Says that this node would run the singleton of this name, on members that `selector`
    /// includes.
    pub(crate) fn stand_by(&self, core: &Arc<Core>, name: &str, selector: &Selector) {
        let registration = (!selector.includes(self.cluster.profile())).then_some(0);
        let place = (state_of(name), core.address().to_string());
        let stands_by = self.own.lock().joined.contains_key(&place);
        if !stands_by {
            if let Err(error) = self.put(core, (name, place.1), registration) {
                tracing::debug!(singleton = name, %error, "not said that this node stands by");
            }
        }
    }

    /// Takes that back.
    pub(crate) fn stand_down(&self, core: &Arc<Core>, name: &str) {
        self.take_away(core, &(state_of(name), core.address().to_string()));
    }

    /// Says that the singleton of this name finishes here what it was told, and takes no more.
    pub(crate) fn begin_hand_over(&self, core: &Arc<Core>, name: &str) {
        self.stand_by(core, &format!("{HANDED_OVER}{name}"), &Selector::default());
    }

    /// Takes that back.
    pub(crate) fn end_hand_over(&self, core: &Arc<Core>, name: &str) {
        self.stand_down(core, &format!("{HANDED_OVER}{name}"));
    }

    /// Returns the member that has said so, if this node has a link with it, or is that one.
    pub(crate) fn handing_over(&self, core: &Core, name: &str) -> Option<UniqueAddress> {
        let present = Arc::clone(&self.present.read());
        self.standing_by(&format!("{HANDED_OVER}{name}")).into_iter().find(|node| {
            let at = node.address();
            present.0.get(at).is_some_and(|it| it.uid == node.uid())
                && (at == core.address() || core.live_incarnation(at).as_ref() == Some(node))
        })
    }

    /// Returns the nodes that can run the singleton of this name.
    pub(crate) fn standing_by(&self, name: &str) -> HashSet<UniqueAddress> {
        let node = |entry: &Arc<Entry>| {
            let (path, seated) = Seated::read(entry)?;
            let can_run = path.is_none() && seated.registration.is_none();
            let address = entry.key.parse().ok().filter(|_| can_run)?;
            Some(UniqueAddress::new(address, Uid::new(seated.uid)))
        };
        self.states.of_state(&state_of(name)).iter().filter_map(node).collect()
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
        let content = match seated {
            Some(seated) => Content::Value { by: SEATED.to_owned(), bytes: seated.bytes() },
            None => Content::NOTHING,
        };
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

    /// Starts the task that looks at the cluster, if it does not run yet.
    pub(crate) fn wake(self: &Arc<Self>, core: &Arc<Core>) {
        if !self.is_awake.swap(true, Ordering::AcqRel) {
            self.states.wake(core);
            core.tasks.spawn(Arc::clone(self).run());
        }
    }

    async fn run(self: Arc<Self>) {
        let mut view = self.cluster.view();
        let mut tick = interval(LOOK_EVERY);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut has_cluster, mut ticks, mut stray) = (true, 0_u64, Stray::new());
        loop {
            let is_tick = tokio::select! {
                changed = view.changed(), if has_cluster => {
                    has_cluster = changed.is_ok();
                    false
                }
                _ = tick.tick() => true,
            };
            let Some(core) = self.core.upgrade() else { return };
            self.look(&core);
            if is_tick {
                ticks += 1;
                self.set_right(&core);
                self.forget_unused();
                if ticks % SWEEP_EVERY == 0 {
                    self.sweep(&core, &mut stray);
                }
            }
        }
    }

    /// Looks who the members of the cluster are.
    fn look(&self, core: &Core) {
        let (state, own) = (self.cluster.state(), core.local());
        let open = |status| !matches!(status, MemberStatus::Leaving | MemberStatus::Exiting);
        // What others cannot reach may well have a link with this node.
        let has_link = |node: &UniqueAddress| {
            core.live_incarnation(node.address()).is_some_and(|live| live == *node)
        };
        let is_lost = |node: &UniqueAddress| {
            state.unreachable().contains(node) && (state.has_lost(node) || !has_link(node))
        };
        // A node whose membership has ended knows only who was there.
        let is_out = matches!(self.cluster.phase(), Phase::Stopped(_));
        let members = state.members().iter();
        let members = members.filter(|it| !is_out && it.status() != MemberStatus::Down);
        let members = members.map(|member| {
            let (node, profile) = (member.node(), Arc::clone(member.profile()));
            let is_open =
                open(member.status()) && !is_lost(node) && !core.keeps_out(node.address());
            (
                node.address().clone(),
                PresentNode { uid: node.uid(), profile, is_open, stays_out: false },
            )
        });
        let mut present: HashMap<_, _> = members.collect();
        let profile = Arc::clone(self.cluster.profile());
        let stays_out = self.cluster.stays_out();
        let itself = || PresentNode { uid: own.uid(), profile, is_open: true, stays_out };
        present.entry(own.address().clone()).or_insert_with(itself);
        let present = Arc::new(Present(present));
        let mut known = self.present.write();
        if *known != present {
            *known = present;
            drop(known);
            let topics: Vec<_> = self.topics.lock().values().filter_map(Weak::upgrade).collect();
            topics.iter().for_each(|topic| topic.change());
        }
    }

    /// Says again what others have changed about this node's actors, and all if it has begun anew.
    fn set_right(&self, core: &Arc<Core>) {
        let mut dirty = std::mem::take(&mut *self.dirty.lock());
        if dirty.len() >= MOST_DIRTY {
            // There may have been more.
            let entries = self.states.of_prefix(PREFIX).into_iter();
            let own = entries.filter(|entry| is_about(core.address(), entry));
            dirty.extend(own.map(|entry| (entry.state.clone(), entry.key.clone())));
        }
        let mut own = self.own.lock();
        let uid = core.local().uid();
        let mut places: Vec<_> = dirty.into_iter().collect();
        if own.uid.is_some_and(|known| known != uid) {
            own.uid = Some(uid);
            own.joined.values_mut().for_each(|seated| seated.uid = uid.get());
            places = own.joined.keys().cloned().collect();
        }
        for place in places {
            let truth = own.joined.get(&place).copied();
            let there = self.states.get(&place.0, &place.1);
            let said = there.and_then(|entry| Seated::read(&entry)).map(|(_, seated)| seated);
            if truth != said {
                drop(self.write(core, &place, truth));
            }
        }
    }

    /// Removes the entries of nodes that are gone, if this node leads.
    fn sweep(&self, core: &Arc<Core>, stray: &mut Stray) {
        let (state, known) = (self.cluster.state(), std::mem::take(stray));
        if state.leader() != Some(state.own()) {
            return;
        }
        let present = Arc::clone(&self.present.read());
        let now = now();
        for entry in self.states.of_prefix(PREFIX) {
            let Some((path, seated)) = Seated::read(&entry) else { continue };
            let address = path.map_or_else(|| entry.key.parse().ok(), |it| it.address().cloned());
            let node = address.and_then(|it| present.0.get(&it));
            let is_there = node.is_some_and(|node| node.uid.get() == seated.uid);
            if is_there {
                continue;
            }
            // One that joins at the moment may be known here sooner than its node.
            let place = (entry.state.clone(), entry.key.clone(), entry.version);
            let since = known.get(&place).copied().unwrap_or(now);
            if now.saturating_duration_since(since) >= GRACE {
                drop(self.write(core, &(place.0, place.1), None));
            } else {
                stray.insert(place, since);
            }
        }
    }

    /// Waits until no singleton that another node can run is still to be told something. One that
    /// goes too will not run it.
    async fn when_told(&self) {
        let runs_elsewhere = |name: &str| {
            let (state, standing) = (self.cluster.state(), self.standing_by(name));
            state.members().iter().any(|it| {
                let stays = it.status() != MemberStatus::Leaving && !it.status().is_ending();
                stays && it.node() != state.own() && standing.contains(it.node())
            })
        };
        let is_awaited = || {
            let topics: Vec<_> = self.topics.lock().values().filter_map(Weak::upgrade).collect();
            topics.iter().any(|topic| topic.waiting.has_some() && runs_elsewhere(&topic.name))
        };
        while is_awaited() {
            sleep(AGAIN_AFTER).await;
        }
    }

    /// Waits for the first member of a group, and tells it what has waited.
    pub(super) fn serve_waiting(self: &Arc<Self>, core: &Arc<Core>, topic: Arc<Topic>) {
        let (groups, core_of_task) = (Arc::clone(self), Arc::clone(core));
        let serving = Serving { core: core_of_task, topic };
        core.tasks.spawn(async move {
            let Serving { core, topic } = &serving;
            let patience = core.settings.association.give_up_after;
            let mut changes = topic.changes.subscribe();
            let mut handed_over = None;
            while let Some(since) = topic.waiting.since() {
                changes.borrow_and_update();
                let view = groups.view(topic, &Selector::default());
                let first = view.members.first().and_then(|member| member.actor(core).ok());
                let first = first.filter(|actor| !actor.is_away());
                if let Some(first) = first {
                    if topic.waiting.tell(core, first) {
                        return;
                    }
                    sleep(AGAIN_AFTER).await;
                    continue;
                }
                // Else they would keep later ones waiting behind them. A shutdown counts its own.
                if groups.cluster.stays_out() && !core.is_stopping() {
                    let why = format!("`{}` {OUT_OF_REACH}", topic.name);
                    topic.waiting.end(core, None, Reason::Unreachable, &why);
                    return;
                }
                // It takes as long as it takes: the next run is sure to come.
                let is_handed_over = groups.handing_over(core, &topic.name).is_some();
                handed_over = is_handed_over.then(now).or(handed_over);
                let since = handed_over.map_or(since, |until| since.max(until));
                tokio::select! {
                    _ = changes.changed() => {}
                    // Its link may be there again.
                    () = sleep(LOOK_AT_LINK) => {}
                    () = sleep_until((since + patience).into()), if !is_handed_over => {
                        let until = now().checked_sub(patience);
                        let why = match groups.cluster.phase() {
                            Phase::Joining | Phase::Stopped(_) => OUT_OF_REACH,
                            _ => "runs nowhere",
                        };
                        let why = format!("`{}` {why}", topic.name);
                        if topic.waiting.end(core, until, Reason::Unreachable, &why) {
                            return;
                        }
                    }
                }
            }
        });
    }
}

/// Ends what waits if the node ends first.
struct Serving {
    core: Arc<Core>,
    topic: Arc<Topic>,
}

impl Drop for Serving {
    fn drop(&mut self) {
        if self.core.tasks.cancel.is_cancelled() {
            let why = format!("this node has stopped while it waited for `{}`", self.topic.name);
            self.topic.waiting.end(&self.core, None, Reason::NodeStopped, &why);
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

impl Seated {
    /// Reads who an entry of a group is about: an actor, or a node that stands by.
    fn read(entry: &Entry) -> Option<(Option<ActorPath>, Self)> {
        let Content::Value { by, bytes } = &entry.content else { return None };
        let seated: Self = (by == SEATED).then(|| Bincode::decode(bytes).ok())??;
        match seated.registration {
            None | Some(0) => Some((None, seated)),
            Some(_) => Some((Some(entry.key.parse().ok()?), seated)),
        }
    }

    fn bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        // Two numbers always can.
        drop(Bincode::encode(self, &mut bytes));
        bytes
    }
}

/// Returns whether an entry is about a node, or an actor there.
fn is_about(node: &Address, entry: &Entry) -> bool {
    let rest = entry.key.strip_prefix(node.as_str());
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns the name of the state that a group is kept in.
fn state_of(name: &str) -> String {
    format!("{PREFIX}{name}")
}

/// What the names of the states begin with that groups are kept in.
const PREFIX: &str = "\0group/";
/// What the name of a group begins with for which a node stands by while it hands over the
/// singleton of the rest of the name. Such a group has no members, so nobody lists it.
const HANDED_OVER: &str = "\0handed-over/";
const OUT_OF_REACH: &str = "is out of reach: this node is in no cluster";
/// The wire name of [`Seated`].
const SEATED: &str = "bincode:tellwire.v1.Seated";
/// What the names of singletons begin with that services have for themselves.
pub(crate) const OF_SERVICES: &str = "entity:";
/// Most bytes of the name of a group.
const MAX_NAME: usize = 512;
/// Entries of other members about this node's actors that are noted between two looks.
const MOST_DIRTY: usize = 16_384;
/// The time between two looks at what others say of this node's actors.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How many of these looks there are from one sweep to the next, which reads the entries of all
/// groups.
const SWEEP_EVERY: u64 = 10;
/// Groups of which it is remembered whose turn it is, while nobody has a handle of them.
const UNUSED_TURNS: usize = 1_024;
/// Groups that live on without a handle.
const MOST_RECENT: usize = 1_024;
/// How long an entry stands whose node is no member yet.
const GRACE: Duration = Duration::from_secs(30);
/// Times that a node which leaves waits for its tells to singletons, as long as for any service.
const TURNS_TO_TELL: usize = 3;
/// The time between two looks at a broken link.
const LOOK_AT_LINK: Duration = Duration::from_millis(100);
/// The time before a member without room is told again.
const AGAIN_AFTER: Duration = Duration::from_millis(5);

#[cfg(test)]
mod tests {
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
        tokio::time::sleep(3 * LOOK_EVERY).await;
        assert_eq!(unused.strong_count(), 0);
    }

    #[test]
    fn what_nodes_of_other_versions_say_about_groups_stays_the_same() {
        let entry = |key: &str, bytes: &[u8]| {
            let content = Content::Value { by: SEATED.to_owned(), bytes: bytes.to_vec() };
            Entry { state: "\0group/a".to_owned(), key: key.to_owned(), version: 1, content }
        };
        let path = "tcp://Test@127.0.0.1:1/user/a";
        for (key, registration, bytes) in
            [(path, Some(3), &[7, 1, 3][..]), ("tcp://Test@127.0.0.1:1", None, &[7, 0])]
        {
            let seated = Seated { uid: 7, registration };
            assert_eq!(seated.bytes(), bytes);
            let (actor, read) = Seated::read(&entry(key, bytes)).unwrap();
            assert_eq!((actor.is_some(), read), (registration.is_some(), seated));
        }
        assert_eq!(state_of("a"), "\0group/a");
        assert!(Seated::read(&entry("no path", &[7, 1, 3])).is_none());
        assert!(Seated::read(&entry(path, &[7])).is_none());
    }
}
