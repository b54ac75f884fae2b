//! Entity service: a node's registry of entity kinds, its protocol endpoint, and its view of the
//! cluster.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout_at};

use super::failover_log::FailoverLog;
use super::handoff::give_away;
use super::kind::{Kind, PREFIX};
use super::suspension::{Pulse, UNSURE, is_member};
use super::watch_list;
use crate::address::{Address, UniqueAddress};
use crate::codec::{Bincode, RemoteMessage};
use crate::diagnostic::{Code, Diagnostic};
use crate::entity::pdu::{Body, EntityAnswer, EntityPdu};
use crate::entity::{Duty, Standing, View};
use crate::membership::{Member, MemberStatus, Phase};
use crate::node::ReplyTo;
use crate::node::clock::now;
use crate::node::cluster::Cluster;
use crate::node::cluster::recently_removed::Lost;
use crate::node::core::Core;
use crate::node::hooks;
use crate::node::mailbox::route::Acceptor;
use crate::service::state::service::States;
use crate::service::watch::entity::Keyed;

/// The entity kinds that this node knows, as a host or as a sender.
pub(super) struct Kinds {
    core: Weak<Core>,
    pub(super) cluster: Cluster,
    states: Arc<States>,
    by_name: RwLock<HashMap<Box<str>, Arc<Kind>>>,
    /// The membership view from the latest poll.
    members: RwLock<Arc<View>>,
    lost: Mutex<Lost>,
    /// Wakes the polling task when a host publishes a change.
    said: Notify,
    is_awake: AtomicBool,
    pub(super) pulse: Arc<Pulse>,
    /// The number of bytes queued for the entities of this node.
    pub(super) waiting: Arc<AtomicUsize>,
    /// Whether a request to confirm this node's membership is in progress.
    is_asking: AtomicBool,
    /// The watches that ordinary actors of this node hold on entities.
    pub(super) watched_by: watch_list::OfActors,
}

/// Asks a host whether the store of a kind is reachable from that host. If so, the answer is
/// `Done`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct StoreCheck {
    pub(super) kind: String,
}

impl RemoteMessage for StoreCheck {
    const MANIFEST: &'static str = "tellwire.v1.StoreCheck";
    type Codec = Bincode;
}

/// Starts the service that answers [`StoreCheck`]s.
pub(super) fn start_store_checks(core: &Arc<Core>, _: &Cluster) -> Option<Box<dyn Acceptor>> {
    let kinds: Arc<Kinds> = core.slots.get()?;
    hooks::takes(&kinds, |kinds, check: StoreCheck, _, asker| {
        let kind = kinds.by_name.read().get(&*check.kind).cloned();
        if let Some(((core, kind), asker)) = kinds.core.upgrade().zip(kind).zip(asker) {
            kind.answer_store_check(&core, asker);
        }
    })
}

/// Starts the service during node startup.
pub(super) fn start(core: &Arc<Core>, cluster: &Cluster) -> Option<Box<dyn Acceptor>> {
    let states: Arc<States> = core.slots.get()?;
    let kinds = Arc::new(Kinds {
        core: Arc::downgrade(core),
        cluster: cluster.clone(),
        states: Arc::clone(&states),
        by_name: RwLock::default(),
        members: RwLock::default(),
        lost: Mutex::default(),
        said: Notify::new(),
        is_awake: AtomicBool::new(false),
        pulse: Arc::new(Pulse::new(cluster.detection_time())),
        waiting: Arc::default(),
        is_asking: AtomicBool::new(false),
        watched_by: watch_list::OfActors::default(),
    });
    core.slots.put(Arc::clone(&kinds));
    core.slots.put(Arc::new(Keyed(Arc::new(Arc::clone(&kinds)))));
    hooks::on_end(core, &kinds, Kinds::actor_ended);
    let listener = Arc::downgrade(&kinds);
    states.listen(move |entry| {
        if entry.state.starts_with(PREFIX) {
            listener.upgrade().into_iter().for_each(|kinds| kinds.said.notify_one());
        }
    });
    let weak = Arc::downgrade(&kinds);
    cluster.add_diagnostics(move || {
        weak.upgrade().map(|kinds| kinds.diagnostics()).unwrap_or_default()
    });
    hooks::handing_over(core, &kinds, |kinds: Arc<Kinds>, time| async move {
        kinds.leave(time).await;
    });
    hooks::takes(&kinds, |kinds, pdu: EntityPdu, from, asker| {
        if let Some((core, from)) = kinds.core.upgrade().zip(from.address()) {
            kinds.take(&core, pdu, from, asker);
        }
    })
}

impl Kinds {
    /// Returns the kind with this name, and creates the kind if necessary. Returns `None` if the
    /// limit on kinds is reached.
    pub(super) fn kind(self: &Arc<Self>, core: &Arc<Core>, name: &str) -> Option<Arc<Kind>> {
        self.wake(core);
        if let Some(kind) = self.by_name.read().get(name) {
            return Some(Arc::clone(kind));
        }
        let mut by_name = self.by_name.write();
        if by_name.len() >= MOST_KINDS && !by_name.contains_key(name) {
            return None;
        }
        let new = || Arc::new(Kind::new(core, name, Arc::clone(&self.states)));
        let kind = Arc::clone(by_name.entry(name.into()).or_insert_with(new));
        drop(by_name);
        // The kind may already have hosts.
        self.look_at(core, &kind);
        Some(kind)
    }

    /// Updates a kind immediately, without waiting for the next poll.
    pub(super) fn look_at(&self, core: &Arc<Core>, kind: &Arc<Kind>) {
        kind.look(core, &self.look(core));
    }

    pub(super) fn all(&self) -> Vec<Arc<Kind>> {
        self.by_name.read().values().cloned().collect()
    }

    /// Returns the cluster view for a kind.
    pub(super) fn view(&self, kind: &Kind) -> View {
        let members = Arc::clone(&self.members.read());
        kind.view(&members)
    }

    /// Returns the problems of all kinds.
    fn diagnostics(&self) -> Vec<Diagnostic> {
        let Some(core) = self.core.upgrade() else { return Vec::new() };
        let members = Arc::clone(&self.members.read());
        let mut all = Vec::new();
        for kind in self.all() {
            let obstacle = kind.assignment_obstacle(&core, &self.cluster, &members);
            all.extend(kind.host_problems(&core));
            all.extend(kind.shard_problems(obstacle));
        }
        all
    }

    /// Handles a protocol message from another node or from this node.
    fn take(
        self: &Arc<Self>,
        core: &Arc<Core>,
        pdu: EntityPdu,
        from: &Address,
        asker: Option<ReplyTo>,
    ) {
        let EntityPdu { kind, body } = pdu;
        if body == Body::Member {
            // The service admits only members, so the sender is a member in this node's view. If
            // this node has been paused too, that view may be outdated.
            let is_sure = !self.is_awake.load(Ordering::Acquire) || self.pulse.is_sure();
            let answer = if is_sure { EntityAnswer::Done } else { UNSURE };
            return asker.into_iter().for_each(|asker| asker.answer(&answer));
        }
        let node = if from == core.address() {
            Some(core.local())
        } else {
            core.peers.view(from, |peer| peer.view().peer.clone()).flatten()
        };
        let Some((from, kind)) = node.zip(self.kind(core, &kind)) else { return };
        match (body, asker) {
            (Body::Order { run, order }, Some(asker)) => {
                kind.order(core, (from, run), order, asker);
            }
            (Body::Cargo(cargo), Some(asker)) => {
                if let Some(answer) = kind.receive(core, &from, cargo) {
                    asker.answer(&answer);
                }
            }
            (Body::Hold(shards), _) => {
                kind.homes.write().hold(from.address(), &shards);
                // Send the marker to the kind's path, so that the marker is ordered behind all
                // earlier messages to the entities.
                drop(kind.tell(core, (&kind.path, &from), Body::Last(shards)));
            }
            (Body::Last(shards), _) => {
                kind.act(core, |host, now, steps| host.last(now, &from, &shards, steps));
            }
            (Body::Watch(key), Some(asker)) => match kind.running() {
                Some(running) => running.watch(key.into(), asker),
                None => asker.answer(&NOT_HERE),
            },
            (Body::Order { .. } | Body::Cargo(_) | Body::Watch(_) | Body::Member, _) => {}
        }
    }

    /// Starts the task that polls the cluster, unless the task is already running.
    fn wake(self: &Arc<Self>, core: &Arc<Core>) {
        if !self.is_awake.swap(true, Ordering::AcqRel) {
            // The gap since the last beat is not a pause: no task was beating, and this node had no
            // shards that other members could have taken over.
            self.pulse.beat();
            self.states.wake(core);
            core.tasks.spawn(Arc::clone(self).run());
        }
    }

    async fn run(self: Arc<Self>) {
        let (mut view, mut has_cluster) = (self.cluster.view(), true);
        let mut tick = interval(TICK_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut failovers = HashMap::<Arc<str>, FailoverLog>::new();
        loop {
            tokio::select! {
                changed = view.changed(), if has_cluster => has_cluster = changed.is_ok(),
                () = self.said.notified() => {}
                _ = tick.tick() => {}
            }
            let Some(core) = self.core.upgrade() else { return };
            let members = self.look(&core);
            self.feel_pulse(&core, &members);
            for kind in self.all() {
                kind.look(&core, &members);
                let homes = kind.homes.read();
                homes.note_lost(|node| self.has_lost(&core, node));
                failovers.entry(Arc::clone(&kind.name)).or_default().update(&kind.name, &homes);
            }
        }
    }

    /// Returns whether a member is unreachable from this node, or another incarnation is running at
    /// its address.
    fn has_lost(&self, core: &Core, node: &UniqueAddress) -> bool {
        let other = core.live_incarnation(node.address()).is_some_and(|live| live != *node);
        *node != core.local() && (other || self.cluster.state().has_lost(node))
    }

    /// Checks for a process pause. After a pause, entities stay suspended until other members
    /// confirm this node's membership.
    fn feel_pulse(self: &Arc<Self>, core: &Arc<Core>, members: &View) {
        let is_missed = self.cluster.missed_too_long().is_some();
        if is_missed {
            self.pulse.stop();
        } else if self.pulse.is_sure() {
            return self.pulse.beat();
        }
        if self.pulse.doubts_anew() {
            tracing::warn!(code = %Code::NodePaused, "this node has stood still: its entities wait until it is known again");
        }
        // Do not ask after a long loss of contact, because members on the same side of a partition
        // would confirm the membership.
        if is_missed || self.is_asking.swap(true, Ordering::AcqRel) {
            return;
        }
        let own = core.local();
        let others = members.members.keys().filter(|it| **it != own).cloned().collect();
        let (kinds, core_of_task) = (Arc::clone(self), Arc::clone(core));
        core.tasks.spawn(async move {
            if is_member(&core_of_task, others).await {
                kinds.pulse.beat();
            }
            kinds.is_asking.store(false, Ordering::Release);
        });
    }

    /// Rebuilds the membership view from the cluster state.
    fn look(&self, core: &Core) -> Arc<View> {
        let (state, takes_part) = (self.cluster.state(), self.cluster.view().borrow().takes_part());
        let own = core.local();
        let is_inside = matches!(self.cluster.phase(), Phase::Member | Phase::Exiting);
        let standing = |member: &Member| {
            let node = member.node().clone();
            let is_reachable = node == own || !state.unreachable().contains(&node);
            let age = member.up_number().map_or(u32::MAX, |number| number.get());
            let version = member.profile().app_version().as_str().into();
            (node, Standing { age, is_reachable, duty: Duty::None, version })
        };
        // A node that may have been downed runs no entities, but can still send to the entities of
        // other members.
        let is_there =
            |it: &&Member| it.status() != MemberStatus::Down && (takes_part || *it.node() != own);
        let members: BTreeMap<UniqueAddress, Standing> = match is_inside {
            true => state.members().iter().filter(is_there).map(standing).collect(),
            false => BTreeMap::new(),
        };
        let (mut known, mut lost) = (self.members.write(), self.lost.lock());
        let gone = known.members.keys().filter(|node| !members.contains_key(node));
        gone.for_each(|node| lost.note(node));
        let removed_at = lost.last(core, &state, self.cluster.detection_time()).map(|(at, _)| *at);
        let newcomers = state.members().iter().filter(|it| it.status() == MemberStatus::Joining);
        let newcomers = newcomers.map(|it| it.node().clone()).collect();
        let view = Arc::new(View { members, newcomers, removed_at, ..View::default() });
        *known = Arc::clone(&view);
        view
    }

    /// Returns the time by which this node will know about any host that has already started
    /// elsewhere.
    pub(super) fn heard_by(&self, core: &Core) -> Instant {
        let members = Arc::clone(&self.members.read());
        let has_others = members.members.keys().any(|it| it.address() != core.address());
        now() + if has_others { NEWS } else { Duration::ZERO }
    }

    /// Hands off all local shards that other hosts can take over.
    async fn leave(self: Arc<Self>, time: Duration) {
        let Some(core) = self.core.upgrade() else { return };
        let (begun, mut hosted) = (now(), self.all());
        hosted.retain(|kind| kind.running().is_some());
        let had_shards: Vec<_> =
            hosted.iter().filter(|it| !it.shards().is_empty()).cloned().collect();
        hosted.iter().for_each(|kind| kind.leave(&core));
        let is_in_time = give_away(&core, &hosted, self.heard_by(&core), time * 4 / 5).await;
        let until = (begun + time * 4 / 5).into();
        for kind in had_shards {
            drop(timeout_at(until, kind.hear_out(&core)).await);
        }
        // The remaining shards reopen elsewhere later, and messages that have not been sent yet go
        // there too.
        hosted.retain(|kind| kind.close(&core));
        if !hosted.is_empty() {
            sleep(NOTICE).await;
        }
        let ending = async {
            // Only actors of other frameworks are drained here. Other entities drain their queues
            // while the node waits for all of its actors.
            let has_end = |kind: &&Arc<Kind>| kind.running().is_some_and(|runs| runs.has_end());
            for kind in hosted.iter().filter(has_end) {
                kind.drain().await;
            }
        };
        drop(timeout_at((begun + time * 9 / 10).into(), ending).await);
        hosted.iter().for_each(|kind| kind.note_left(&core, is_in_time));
    }
}

/// The answer to a watch request for an entity that is not on this node.
pub(super) const NOT_HERE: EntityAnswer = EntityAnswer::Refused { highest: 0, shards: Vec::new() };
/// The path of this service on each node.
pub(super) const SERVICE_PATH: &str = "/system/entity";
/// The path of the service that answers [`StoreCheck`]s.
pub(super) const STORE_CHECK_PATH: &str = "/system/entity-store";
/// The maximum number of kinds per node.
const MOST_KINDS: usize = 1_024;
/// The period of the tick that drives timeouts, maintenance and pause detection. Changes of the
/// membership or of the hosts wake the task immediately.
const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// The grace period for messages that peers sent before learning that this node has closed its
/// shards.
const NOTICE: Duration = Duration::from_millis(100);
/// The time within which members learn of a newly started host.
const NEWS: Duration = Duration::from_secs(1);
