//! Entity service: a node's registry of entity kinds, its protocol endpoint, and its view of the
//! cluster.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Interval, sleep, timeout_at};

use super::confirmation::is_member;
use super::diagnostics::unresponsive_hosts;
use super::handoff::wait_for_handoffs;
use super::kind::Kind;
use super::store_claims;
use super::watches;
use crate::address::{Address, UniqueAddress};
use crate::codec::{Bincode, RemoteMessage};
use crate::deterministic::{HashMap, watch};
use crate::diagnostic::{Code, Diagnostic};
use crate::membership::{Member, MemberStatus};
use crate::node::clock::now;
use crate::node::cluster::Cluster;
use crate::node::cluster::recently_removed::RecentlyRemoved;
use crate::node::core::Core;
use crate::node::mailbox::route::Acceptor;
use crate::node::{ReplyTo, hooks};
use crate::service::catalog::{Replica, Server};
use crate::service::entity::ids::{NOT_HERE, PREFIX, UNCONFIRMED};
use crate::service::entity::routing::failover_log::FailoverLog;
use crate::service::entity::routing::gateway;
use crate::service::entity::routing::members::{Members, allowed_queries};
use crate::service::entity::routing::reference::EntityRef;
use crate::service::entity::runtime::dispatch::suspension::MembershipGuard;
use crate::service::state::service::StateService;
use crate::service::watch::entity::EntityWatchesSlot;
use crate::sharding::View;
use crate::sharding::pdu::{Body, EntityAnswer, EntityPdu, Order};

/// The entity kinds that this node knows, as a host or as a sender.
pub(crate) struct KindRegistry {
    pub(crate) core: Weak<Core>,
    pub(crate) cluster: Cluster,
    states: Arc<StateService>,
    /// The hosts of all kinds, if this node is a client with seeds.
    catalog: Option<Arc<Replica>>,
    by_name: RwLock<HashMap<Box<str>, Arc<Kind>>>,
    /// The membership view from the latest poll.
    pub(crate) members: watch::Sender<Arc<Members>>,
    lost: Mutex<RecentlyRemoved>,
    /// Wakes the polling task when a host publishes a change.
    host_changed: Notify,
    is_polling: AtomicBool,
    pub(crate) membership: Arc<MembershipGuard>,
    /// The number of bytes queued for the entities of this node.
    pub(crate) queued_bytes: Arc<AtomicUsize>,
    /// Whether a request to confirm this node's membership is in progress.
    is_confirming: AtomicBool,
    /// The watches that ordinary actors of this node hold on entities.
    pub(crate) actor_watches: watches::ActorWatchlists,
}

/// Asks a host whether the store of a kind is reachable from that host. If so, the answer is
/// `Done`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StoreCheck {
    pub(crate) kind: String,
}

impl RemoteMessage for StoreCheck {
    const MANIFEST: &'static str = "tellwire.v1.StoreCheck";
    type Codec = Bincode;
}

/// Starts the service that answers [`StoreCheck`]s.
pub(crate) fn start_store_checks(core: &Arc<Core>, _: &Cluster) -> Option<Box<dyn Acceptor>> {
    let kinds: Arc<KindRegistry> = core.slots.get()?;
    hooks::service_acceptor(&kinds, |kinds, check: StoreCheck, _, asker| {
        let kind = kinds.known_kind(&check.kind);
        if let Some(((core, kind), asker)) = kinds.core.upgrade().zip(kind).zip(asker) {
            kind.answer_store_check(&core, asker);
        }
    })
}

/// Starts the service during node startup.
pub(crate) fn start(core: &Arc<Core>, cluster: &Cluster) -> Option<Box<dyn Acceptor>> {
    let states: Arc<StateService> = core.slots.get()?;
    let kinds = Arc::new(KindRegistry {
        core: Arc::downgrade(core),
        cluster: cluster.clone(),
        states: Arc::clone(&states),
        catalog: core.slots.get(),
        by_name: RwLock::default(),
        members: watch::Sender::default(),
        lost: Mutex::default(),
        host_changed: Notify::new(),
        is_polling: AtomicBool::new(false),
        membership: Arc::new(MembershipGuard::new(
            cluster.detection_time(),
            Arc::clone(&core.gate),
        )),
        queued_bytes: Arc::default(),
        is_confirming: AtomicBool::new(false),
        actor_watches: watches::ActorWatchlists::default(),
    });
    core.slots.insert(Arc::clone(&kinds));
    core.slots.insert(Arc::new(EntityWatchesSlot(Arc::new(Arc::clone(&kinds)))));
    hooks::on_end(core, &kinds, KindRegistry::actor_ended);
    let listener = Arc::downgrade(&kinds);
    states.listen(move |entry| {
        if entry.state.starts_with(PREFIX) {
            if let Some(kinds) = listener.upgrade() {
                kinds.host_changed.notify_one();
            }
        }
    });
    store_claims::remember(core, cluster, &states);
    if let Some(server) = core.slots.get::<Server>() {
        server.publish(PREFIX, gateway::summarize);
    }
    if let Some(catalog) = &kinds.catalog {
        let listener = Arc::downgrade(&kinds);
        catalog.listen(move |_| {
            if let Some(kinds) = listener.upgrade() {
                kinds.choose_gateways();
            }
        });
    }
    let weak = Arc::downgrade(&kinds);
    cluster.add_diagnostics(move || {
        weak.upgrade().map(|kinds| kinds.diagnostics()).unwrap_or_default()
    });
    hooks::on_handover(core, &kinds, |kinds: Arc<KindRegistry>, limit| async move {
        kinds.leave(limit).await;
    });
    hooks::service_acceptor(&kinds, |kinds, pdu: EntityPdu, from, asker| {
        if let Some((core, from)) = kinds.core.upgrade().zip(from.address()) {
            kinds.handle_pdu(&core, pdu, from, asker);
        }
    })
}

/// Returns a reference to an entity, and starts to track the entity's kind if necessary.
pub(crate) fn entity_ref(core: &Arc<Core>, kind: &str, key: &str) -> EntityRef {
    let known = core.slots.get::<KindRegistry>().and_then(|kinds| kinds.kind(core, kind));
    EntityRef::new(core, known.map(|known| Arc::clone(&known.router)), kind, key)
}

impl KindRegistry {
    /// Returns the kind with this name, and creates the kind if necessary. Returns `None` if the
    /// limit on kinds is reached.
    pub(crate) fn kind(self: &Arc<Self>, core: &Arc<Core>, name: &str) -> Option<Arc<Kind>> {
        self.start_polling(core);
        if let Some(kind) = self.by_name.read().get(name) {
            return Some(Arc::clone(kind));
        }
        let mut by_name = self.by_name.write();
        if by_name.len() >= MAX_KINDS && !by_name.contains_key(name) {
            return None;
        }
        let new = || Arc::new(Kind::new(core, name, Arc::clone(&self.states)));
        let kind = Arc::clone(by_name.entry(name.into()).or_insert_with(new));
        drop(by_name);
        // The kind may already have hosts.
        self.poll_kind(core, &kind);
        Some(kind)
    }

    /// Returns the kind with this name, if this node hosts it or has sent to it.
    pub(crate) fn known_kind(&self, name: &str) -> Option<Arc<Kind>> {
        self.by_name.read().get(name).cloned()
    }

    /// Updates a kind immediately, without waiting for the next poll.
    pub(crate) fn poll_kind(&self, core: &Arc<Core>, kind: &Arc<Kind>) {
        match &self.catalog {
            Some(catalog) => kind.router.choose_gateway(core, catalog),
            None => kind.poll(core, &self.refresh_view(core)),
        }
    }

    /// Updates all kinds of a client.
    fn choose_gateways(&self) {
        let Some(core) = self.core.upgrade() else { return };
        for kind in &self.all() {
            self.poll_kind(&core, kind);
        }
    }

    pub(crate) fn all(&self) -> Vec<Arc<Kind>> {
        self.by_name.read().values().cloned().collect()
    }

    /// Returns the problems of all kinds.
    fn diagnostics(&self) -> Vec<Diagnostic> {
        let Some(core) = self.core.upgrade().filter(|_| self.catalog.is_none()) else {
            return Vec::new();
        };
        let members = Arc::clone(&self.members.borrow());
        let mut problems = Vec::new();
        for kind in self.all() {
            let blocker = kind.assignment_blocker(&core, &self.cluster, &members);
            problems.extend(kind.host_problems(&core));
            problems.extend(kind.shard_problems(blocker));
        }
        problems.extend(unresponsive_hosts(&core));
        problems
    }

    /// Handles a protocol message from another node or from this node.
    fn handle_pdu(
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
            let is_confirmed =
                !self.is_polling.load(Ordering::Acquire) || self.membership.is_confirmed();
            let answer = if is_confirmed { EntityAnswer::Done } else { UNCONFIRMED };
            if let Some(asker) = asker {
                asker.reply_from_service(&answer);
            }
            return;
        }
        let node = if from == core.address() {
            Some(core.local())
        } else {
            core.peers.view(from, |peer| peer.view().peer.clone()).flatten()
        };
        let Some((from, kind)) = node.zip(self.kind(core, &kind)) else { return };
        let lowest_query = allowed_queries(&self.cluster.view().borrow().standing).start;
        match (body, asker) {
            // The coordinator has an earlier roster, and may not know all hosts.
            (Body::Order { order: Order::Report { number }, .. }, Some(asker))
                if number < lowest_query =>
            {
                asker.reply_from_service(&EntityAnswer::Refused {
                    highest: lowest_query,
                    shards: Vec::new(),
                });
            }
            (Body::Order { run, order: command }, Some(asker)) => {
                kind.handle_command(core, from, run, command, asker);
            }
            (Body::Cargo(cargo), Some(asker)) => {
                if let Some(answer) = kind.receive(core, &from, cargo) {
                    asker.reply_from_service(&answer);
                }
            }
            (Body::Hold(shards), _) => {
                kind.router.routes.write().hold(from.address(), &shards);
                // Send the marker to the kind's path, so that the marker is ordered behind all
                // earlier messages to the entities.
                drop(kind.tell(core, &kind.router.path, &from, Body::Last(shards)));
            }
            (Body::Last(shards), _) => {
                kind.act(core, |host, now, steps| host.last(now, &from, &shards, steps));
            }
            (Body::Watch(key), Some(asker)) => match kind.runtime() {
                Some(runtime) => runtime.watch(key.into(), asker),
                None => asker.reply_from_service(&NOT_HERE),
            },
            (Body::Order { .. } | Body::Cargo(_) | Body::Watch(_) | Body::Member, _) => {}
        }
    }

    /// Starts the task that polls the cluster, unless the task is already running.
    fn start_polling(self: &Arc<Self>, core: &Arc<Core>) {
        self.states.ensure_started(core);
        if !self.is_polling.load(Ordering::Acquire) && !self.is_polling.swap(true, Ordering::AcqRel)
        {
            // The gap since the last confirmation is not a pause: no task was polling, and this
            // node had no shards that other members could have taken over.
            self.membership.confirm();
            core.tasks.spawn(Arc::clone(self).run(core.tasks.ticks(TICK_INTERVAL)));
        }
    }

    async fn run(self: Arc<Self>, mut tick: Interval) {
        let mut view = self.cluster.view();
        let mut has_cluster = true;
        let mut recheck_at = now();
        let mut failovers = HashMap::<Arc<str>, FailoverLog>::default();
        loop {
            tokio::select! { biased;
                changed = view.changed(), if has_cluster => has_cluster = changed.is_ok(),
                () = self.host_changed.notified() => {}
                _ = tick.tick() => {}
            }
            let Some(core) = self.core.upgrade() else { return };
            if recheck_at <= now() {
                recheck_at = core.tasks.next_tick(RECHECK_INTERVAL).into_std();
                for kind in self.all() {
                    kind.router.signal_unreachable_hosts();
                }
            }
            if self.catalog.is_some() {
                // The link to a gateway may have broken.
                self.choose_gateways();
                continue;
            }
            let members = self.refresh_view(&core);
            self.check_pause(&core, &members.view);
            for kind in self.all() {
                let log = failovers.entry(Arc::clone(&kind.name)).or_default();
                let mut record_losses = || {
                    let routes = kind.router.routes.read();
                    routes.mark_lost_hosts(|node| self.has_lost(&core, node));
                    log.update(&kind.name, &routes);
                };
                // The poll forgets an evicted host, which may never have been unreachable.
                record_losses();
                kind.poll(&core, &members);
                record_losses();
            }
        }
    }

    /// Returns whether a member is `Down` or unreachable from this node, or another incarnation is
    /// running at its address.
    fn has_lost(&self, core: &Core, node: &UniqueAddress) -> bool {
        let is_replaced = core.live_incarnation(node.address()).is_some_and(|live| live != *node);
        let state = self.cluster.state();
        let is_down =
            state.member(node).is_some_and(|member| member.status() == MemberStatus::Down);
        *node != core.local() && (is_replaced || is_down || state.has_lost(node))
    }

    /// Checks for a process pause. After a pause, entities stay suspended until other members
    /// confirm this node's membership.
    fn check_pause(self: &Arc<Self>, core: &Arc<Core>, members: &View) {
        let has_lost_contact = self.cluster.silence_across_pause().is_some();
        if has_lost_contact {
            self.membership.suspend();
        } else if self.membership.is_confirmed() {
            return self.membership.confirm();
        }
        if self.membership.should_log_pause() {
            tracing::warn!(
                code = %Code::NodePaused,
                "process pause detected; entities are suspended until membership is confirmed"
            );
        }
        // Do not ask after a long loss of contact, because members on the same side of a partition
        // would confirm the membership.
        if has_lost_contact || self.is_confirming.swap(true, Ordering::AcqRel) {
            return;
        }
        let local = core.local();
        let others = members.members.keys().filter(|node| **node != local).cloned().collect();
        let kinds = Arc::clone(self);
        let task_core = Arc::clone(core);
        core.tasks.spawn(async move {
            if is_member(&task_core, others).await {
                kinds.membership.confirm();
            }
            kinds.is_confirming.store(false, Ordering::Release);
        });
    }

    /// Rebuilds the membership view from the cluster state.
    fn refresh_view(&self, core: &Core) -> Arc<Members> {
        // The lock also keeps a concurrent call from publishing an older view afterwards.
        let mut lost = self.lost.lock();
        let cluster = self.cluster.view().borrow().clone();
        let mut members = Members::of(&cluster, &core.local());
        let known = Arc::clone(&self.members.borrow());
        let gone =
            known.view.members.keys().filter(|node| !members.view.members.contains_key(node));
        for node in gone {
            lost.record(node);
        }
        let latest = lost.latest_within(core, &cluster.state, self.cluster.detection_time());
        // The hold of an active roster replaces the margin.
        members.view.removed_at =
            latest.map(|(removed_at, _)| *removed_at).filter(|_| !members.standing.is_active());
        if members == *known {
            return known;
        }
        let members = Arc::new(members);
        self.members.send_replace(Arc::clone(&members));
        members
    }

    /// Returns the time by which this node will know about any host that has already started
    /// elsewhere. `limit` is the time for the whole stop.
    pub(crate) fn discovery_deadline(&self, core: &Core, limit: Duration) -> Instant {
        // The entities still accept messages during the wait, and need time to drain their queues.
        let time_to_join = (limit / 4).clamp(HOST_PROPAGATION_TIME, MAX_JOIN_TIME);
        let state = self.cluster.state();
        let is_other = |member: &&Member| member.node().address() != core.address();
        let others = state.members().iter().filter(is_other);
        let time_to_appear = |member: &Member| match member.status() {
            MemberStatus::Joining => time_to_join,
            MemberStatus::Down => Duration::ZERO,
            _ => HOST_PROPAGATION_TIME,
        };
        now() + others.map(time_to_appear).max().unwrap_or_default()
    }

    /// Hands off all local shards that other hosts can take over.
    async fn leave(self: Arc<Self>, limit: Duration) {
        let Some(core) = self.core.upgrade() else { return };
        let started_at = now();
        let mut hosted = self.all();
        hosted.retain(|kind| kind.runtime().is_some());
        let had_shards: Vec<_> =
            hosted.iter().filter(|kind| !kind.shards().is_empty()).cloned().collect();
        for kind in &hosted {
            kind.leave(&core);
        }
        let discovery_deadline = self.discovery_deadline(&core, limit);
        let is_in_time = wait_for_handoffs(&core, &hosted, discovery_deadline, limit * 4 / 5).await;
        let deadline = (started_at + limit * 4 / 5).into();
        for kind in had_shards {
            drop(timeout_at(deadline, kind.wait_for_late_messages(&core)).await);
        }
        // The remaining shards reopen elsewhere later, and messages that have not been sent yet go
        // there too.
        hosted.retain(|kind| kind.close(&core));
        if !hosted.is_empty() {
            sleep(CLOSE_GRACE).await;
        }
        let draining = async {
            // Only actors that need a graceful stop are drained here. Other entities drain their
            // queues while the node waits for all of its actors.
            let needs_graceful_stop = |kind: &&Arc<Kind>| {
                kind.runtime().is_some_and(|runtime| runtime.needs_graceful_stop())
            };
            // All drains begin at once, so that a slow task cannot hold back other kinds.
            let drains = hosted.iter().filter(needs_graceful_stop).map(|kind| kind.drain());
            for drain in Vec::from_iter(drains) {
                drain.await;
            }
        };
        drop(timeout_at((started_at + limit * 9 / 10).into(), draining).await);
        for kind in &hosted {
            kind.report_remaining_states(&core, is_in_time);
        }
    }
}

/// The maximum number of kinds per node.
const MAX_KINDS: usize = 1_024;
/// The period of the tick that drives timeouts, maintenance and pause detection. Changes of the
/// membership or of the hosts wake the task immediately.
const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// How often asks that wait for an unreachable host check whether their entity has moved.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The grace period for messages that peers sent before learning that this node has closed its
/// shards.
const CLOSE_GRACE: Duration = Duration::from_millis(100);
/// The time within which members learn of a newly started host.
const HOST_PROPAGATION_TIME: Duration = Duration::from_secs(1);
/// The time within which a joining member becomes known as a host, even while another member
/// leaves.
const MAX_JOIN_TIME: Duration = Duration::from_secs(4);
