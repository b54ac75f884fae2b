//! Per-node state of an entity kind: the shard routing table, the buffered messages, and the state
//! machine that tracks the local shards.

mod readiness;
mod store_selection;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tokio_util::sync::DropGuard;

#[cfg(feature = "store")]
pub(crate) use self::readiness::LeaseStatus;
use self::readiness::Readiness;
use super::diagnostics::report;
use crate::address::{Address, UniqueAddress};
use crate::codec::Bytes;
use crate::deterministic::{HashMap, HashSet, watch};
use crate::diagnostic::Code;
use crate::event::Reason;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::node::{Encoded, ReplyTo};
use crate::service::entity::routing::members::Members;
use crate::service::entity::routing::routing_table::{
    Database, FileStore, FormerHighestEpoch, HostRoute, HostStatus, KindProperty, RoutingTable,
};
use crate::service::entity::runtime::EntityRuntime;
use crate::service::entity::shard_of;
use crate::service::first_contact::FirstContact;
use crate::service::routing::pending::PendingQueue;
use crate::service::state::pdu::{Content, Entry};
use crate::service::state::service::StateService;
use crate::service::takeover::Takeover;
use crate::sharding::pdu::{Cargo, EntityAnswer, Order};
use crate::sharding::{Host, HostStep, Offer, View};

/// The state of one entity kind on this node.
pub(crate) struct Kind {
    pub(crate) name: Arc<str>,
    /// The actor path of the kind, which is the same on every host.
    pub(crate) path: String,
    /// The name of the shared state in which hosts publish their shards.
    pub(crate) state: String,
    states: Arc<StateService>,
    pub(crate) routes: RwLock<RoutingTable>,
    pub(crate) pending: PendingQueue<Arc<str>>,
    /// The byte budget for messages from other nodes that are waiting to be forwarded.
    pub(crate) forward_budget: Arc<Semaphore>,
    /// The shards for which this host has forwarded tells from clients.
    pub(crate) forwarded_for_clients: Mutex<HashSet<u16>>,
    /// Wakes the tasks that are waiting for a shard owner.
    pub(crate) changes: watch::Sender<()>,
    /// Whether a local sender has addressed an entity while the kind had no host.
    pub(crate) is_wanted: AtomicBool,
    /// Whether the routes have ever had a host.
    has_had_hosts: AtomicBool,
    /// A description of the placement restriction configured on this node. Empty if there is no
    /// restriction.
    pub(crate) placement: Mutex<String>,
    /// How quickly other hosts may take over the shards of a failed host.
    pub(crate) takeover: Mutex<Takeover>,
    /// Whether entities have run with this node's file store, in this process or an earlier
    /// process.
    pub(crate) has_used_file: AtomicBool,
    /// The members whose answers the coordinator is waiting for, if the coordinator runs on this
    /// node.
    pub(crate) missing: Mutex<Vec<UniqueAddress>>,
    /// Limits the concurrent store checks that run on behalf of other hosts.
    #[cfg_attr(
        not(feature = "store"),
        expect(dead_code, reason = "only used with the `store` feature")
    )]
    store_checks: Arc<Semaphore>,
    pub(crate) hosting: Mutex<Hosting>,
}

/// The state of this node as a host of a kind.
pub(crate) struct Hosting {
    pub(crate) machine: Host,
    local: UniqueAddress,
    pub(crate) hosted: Option<Hosted>,
    /// The coordinator commands that will be answered when their shards have moved.
    commands: Vec<PendingCommand>,
    /// The partially received transfers.
    incoming: HashMap<TransferId, IncomingTransfer>,
    /// The shards that are being transferred, with their next epochs. A shard that was taken back
    /// may be handed off again before its first transfer has ended.
    pub(crate) outgoing: HashSet<(u16, u64)>,
    /// The status that this node last published.
    published: Option<HostStatus>,
    /// Whether this node has stopped publishing its shards, so that other nodes buffer the messages
    /// for them.
    is_closed: bool,
    /// The UID of the incarnation that has synchronized the shared state, and thus knows whether a
    /// file store is in use and on which node.
    synchronized_uid: Arc<AtomicU64>,
    /// Whether a task is waiting for that synchronization.
    is_synchronizing: Arc<AtomicBool>,
}

/// The entries published by non-members, keyed by address and entry version, each with the time at
/// which the entry was first seen.
pub(crate) type OrphanEntries = HashMap<(String, u64), Instant>;

/// The configuration and runtime of a kind that this node hosts.
pub(crate) struct Hosted {
    pub(crate) offer: Offer,
    /// Whether the states are in a file store that only this node has.
    pub(crate) has_file: bool,
    /// Whether the local file has held states, but the cluster uses a different store.
    is_file_unused: bool,
    pub(crate) is_leaving: bool,
    readiness: Readiness,
    pub(crate) runtime: Arc<EntityRuntime>,
    /// Ends the background tasks of the host.
    _tasks: DropGuard,
}

struct PendingCommand {
    from: UniqueAddress,
    /// The run number of the coordinator singleton.
    run: u64,
    command: Order,
    asker: ReplyTo,
}

/// Identifies an incoming transfer. A member runs several transfers concurrently, so the sender
/// alone is not enough.
#[derive(Clone, PartialEq, Eq, Hash)]
struct TransferId {
    sender: Address,
    /// The first shard of the transfer, with its epoch.
    first_shard: Option<(u16, u64)>,
}

#[derive(Default)]
struct IncomingTransfer {
    next_part: u32,
    states: Vec<(String, Encoded)>,
    /// The arrival time of the latest part.
    last_part_at: Option<Instant>,
}

impl Kind {
    pub(crate) fn new(core: &Core, name: &str, states: Arc<StateService>) -> Self {
        let local = core.local();
        let hosting = Hosting {
            machine: Host::new(local.clone()).pausing_first(),
            local,
            hosted: None,
            commands: Vec::new(),
            incoming: HashMap::default(),
            outgoing: HashSet::default(),
            published: None,
            is_closed: false,
            synchronized_uid: Arc::default(),
            is_synchronizing: Arc::default(),
        };
        Self {
            name: name.into(),
            path: format!("/entity/{name}"),
            state: format!("{PREFIX}{name}"),
            states,
            routes: RwLock::default(),
            pending: PendingQueue::default(),
            forward_budget: Arc::new(Semaphore::new(FORWARD_BUDGET_BYTES)),
            forwarded_for_clients: Mutex::default(),
            changes: watch::Sender::default(),
            is_wanted: AtomicBool::new(false),
            has_had_hosts: AtomicBool::new(false),
            placement: Mutex::default(),
            takeover: Mutex::default(),
            has_used_file: AtomicBool::new(false),
            missing: Mutex::default(),
            store_checks: Arc::new(Semaphore::new(MAX_STORE_CHECKS)),
            hosting: Mutex::new(hosting),
        }
    }

    /// Makes this node a host. Returns `false` if the node is already a host.
    pub(crate) fn host(
        self: &Arc<Self>,
        core: &Arc<Core>,
        offer: Offer,
        has_file: bool,
        runtime: Arc<EntityRuntime>,
        tasks: DropGuard,
    ) -> bool {
        let mut hosting = self.hosting.lock();
        if hosting.hosted.is_some() {
            return false;
        }
        let hosted = Hosted {
            offer,
            has_file,
            is_file_unused: false,
            is_leaving: false,
            readiness: Readiness::new(offer.store != 0 && !has_file),
            runtime,
            _tasks: tasks,
        };
        if !has_file {
            hosted.offer_to(&mut hosting.machine);
        }
        hosting.hosted = Some(hosted);
        self.publish(core, &mut hosting);
        true
    }

    /// Stops hosting the kind, and ends any shards that have not been handed off.
    pub(crate) fn stop_hosting(self: &Arc<Self>, core: &Arc<Core>) {
        let local = core.local();
        let mut hosting = self.hosting.lock();
        hosting.reset(local);
        hosting.hosted = None;
        self.publish(core, &mut hosting);
    }

    /// Starts handing off all local shards.
    pub(crate) fn leave(self: &Arc<Self>, core: &Arc<Core>) {
        let mut hosting = self.hosting.lock();
        hosting.machine.leave();
        hosting.hosted.iter_mut().for_each(|hosted| hosted.set_leaving(true));
        self.publish(core, &mut hosting);
    }

    /// Returns the entity runtime, if this node is a host.
    pub(crate) fn runtime(&self) -> Option<Arc<EntityRuntime>> {
        self.hosting.lock().hosted.as_ref().map(|hosted| Arc::clone(&hosted.runtime))
    }

    /// Returns whether this node has started the kind, but cannot host shards because the node
    /// lacks the kind's store.
    pub(crate) fn lacks_store(&self) -> bool {
        let hosting = self.hosting.lock();
        hosting.hosted.is_some() && !hosting.machine.is_host()
    }

    /// Returns whether a node that has just started may learn of a host: it has not heard from its
    /// cluster yet, or a host has published its status since the routes were last updated.
    pub(crate) fn expects_first_host(&self, core: &Core) -> bool {
        let is_host = |entry: &Arc<Entry>| HostStatus::read(entry).is_some();
        FirstContact::is_imminent(core)
            || FirstContact::is_starting(core)
                && !self.has_had_hosts.load(Ordering::Relaxed)
                && self.states.entries(&self.state).iter().any(is_host)
    }

    /// Returns the local shards with their epochs.
    pub(crate) fn shards(&self) -> Vec<(u16, u64)> {
        self.hosting.lock().machine.stays().iter().map(|(shard, epoch)| (*shard, *epoch)).collect()
    }

    /// Stops publishing the remaining local shards, so that senders buffer their messages. Returns
    /// whether any shards remain.
    pub(crate) fn close(self: &Arc<Self>, core: &Arc<Core>) -> bool {
        let mut hosting = self.hosting.lock();
        hosting.is_closed = true;
        self.publish(core, &mut hosting);
        !hosting.machine.stays().is_empty()
    }

    /// Returns whether local shards remain that another host can take over. Until
    /// `discovery_deadline`, also returns `true` if local entities remain, because a new host may
    /// still become known.
    pub(crate) fn has_shards_to_hand_off(&self, core: &Core, discovery_deadline: Instant) -> bool {
        let has_entities = || self.runtime().is_some_and(|runtime| runtime.entity_count() > 0);
        let has_successors = || self.routes.read().successors(core.address()).next().is_some();
        !self.shards().is_empty()
            && (has_successors() || now() < discovery_deadline && has_entities())
    }

    /// Returns the route to this node if a key's shard still accepts messages here, as a shard does
    /// early in its handoff.
    pub(crate) fn local_route(&self, core: &Core, key: &str) -> Option<Arc<HostRoute>> {
        let hosting = self.hosting.lock();
        let hosted = hosting.hosted.as_ref()?;
        hosted.runtime.accepts_shard(shard_of(key, hosted.offer.of)).then_some(())?;
        drop(hosting);
        self.routes.read().host(core.address()).cloned()
    }

    /// Updates the routing table and the state machine from the membership and the statuses that
    /// hosts have published.
    pub(crate) fn poll(self: &Arc<Self>, core: &Arc<Core>, members: &Members) {
        let local = core.local();
        let mut updates = Vec::new();
        let mut published = None;
        let has_changed = {
            let mut routes = self.routes.write();
            let hosting = self.hosting.lock();
            if hosting.local != local {
                routes.clear();
            }
            let mut has_changed = routes.retain(|node| members.view.members.contains_key(node));
            for entry in self.states.entries(&self.state) {
                if entry.key == FileStore::KEY {
                    routes.file = FileStore::read(&entry);
                } else if entry.key == Database::KEY {
                    routes.database = Database::read(&entry);
                }
                let Ok(address) = entry.key.parse::<Address>() else { continue };
                if address == *local.address() {
                    // Other members may have changed this node's entry, or may have lacked the
                    // entry when they joined.
                    published = HostStatus::read(&entry);
                }
                let node = members.view.members.keys().find(|node| *node.address() == address);
                let Some(node) = node else { continue };
                if let Some(shards) = routes.apply_status(core, &self.path, node, &entry) {
                    has_changed = true;
                    updates.push((node.clone(), shards));
                }
            }
            self.has_had_hosts.fetch_or(routes.has_hosts(), Ordering::Relaxed);
            has_changed
        };
        if has_changed {
            self.changes.send_replace(());
        }
        let former = self.routes.read().former_highest();
        if let Some(former) = former.filter(|epoch| Some(*epoch) > self.property()) {
            self.announce(core, &former);
        }
        let view = self.view(&local, members);
        let successors: Vec<_> = self.routes.read().successors(local.address()).cloned().collect();
        let mut hosting = self.hosting.lock();
        if hosting.local != local {
            hosting.rejoin(local.clone());
        }
        hosting.published = published;
        if view.members.contains_key(&local) {
            self.select_store(core, &mut hosting);
        } else if let Some(hosted) = &hosting.hosted {
            let has_shards = !hosting.machine.stays().is_empty() && !hosting.is_closed;
            let states = if has_shards { hosted.runtime.volatile_state_count() } else { 0 };
            let reason = "this node is no longer a member, or may have been downed";
            self.report_lost_states(core, states, reason, hosted.is_leaving);
        }
        let overtaken = hosting.hosted.as_ref().map(|hosted| hosted.runtime.take_overtaken());
        let overtaken = overtaken.unwrap_or_default();
        hosting.incoming.retain(|_, transfer| {
            transfer.last_part_at.is_some_and(|last_part_at| now() < last_part_at + TRANSFER_EXPIRY)
        });
        self.act_on(core, &mut hosting, |host, now, steps| {
            host.look(now, view, steps);
            host.give_unasked(now, &successors, steps);
            if !overtaken.is_empty() {
                host.refused(&overtaken, steps);
            }
            for (node, shards) in updates.iter().filter(|(node, _)| *node != local) {
                host.heard_from(node, shards, steps);
            }
        });
        self.publish(core, &mut hosting);
        let runtime = hosting.hosted.as_ref().map(|hosted| Arc::clone(&hosted.runtime));
        drop(hosting);
        runtime.into_iter().for_each(|runtime| runtime.maintain());
    }

    /// Returns the membership view, extended with each member's duty and the epoch information of
    /// this kind.
    pub(crate) fn view(&self, local: &UniqueAddress, members: &Members) -> View {
        let former_highest = self.property().map_or(0, |FormerHighestEpoch(epoch)| epoch);
        let mut view = View { former_highest, ..members.view.clone() };
        if self.takeover.lock().must_stop(&members.standing) {
            view.members.remove(local);
        }
        let routes = self.routes.read();
        view.members.iter_mut().for_each(|(node, standing)| standing.duty = routes.duty(node));
        view.overtaken = routes.overtaken();
        view
    }

    fn property<F: KindProperty>(&self) -> Option<F> {
        self.states.get(&self.state, F::KEY).and_then(|entry| F::read(&entry))
    }

    fn announce<F: KindProperty>(&self, core: &Arc<Core>, property: &F) {
        // A failed write is retried at the next poll.
        drop(self.states.write(core, &self.state, F::KEY, property.content(), None));
    }

    /// Calls `act` on the state machine, and executes the resulting steps.
    pub(crate) fn act<T>(
        self: &Arc<Self>,
        core: &Arc<Core>,
        act: impl FnOnce(&mut Host, Instant, &mut Vec<HostStep>) -> T,
    ) -> T {
        self.act_on(core, &mut self.hosting.lock(), act)
    }

    pub(crate) fn act_on<T>(
        self: &Arc<Self>,
        core: &Arc<Core>,
        hosting: &mut Hosting,
        act: impl FnOnce(&mut Host, Instant, &mut Vec<HostStep>) -> T,
    ) -> T {
        let mut steps = Vec::new();
        let result = act(&mut hosting.machine, now(), &mut steps);
        loop {
            hosting.answer_commands(&mut steps);
            if steps.is_empty() {
                self.pause_requested(core, hosting);
                return result;
            }
            for step in std::mem::take(&mut steps) {
                tracing::trace!(kind = %self.name, ?step, "executing shard host step");
                self.execute(core, hosting, step);
            }
            self.publish(core, hosting);
        }
    }

    /// Handles a command from a coordinator.
    pub(crate) fn handle_command(
        self: &Arc<Self>,
        core: &Arc<Core>,
        from: UniqueAddress,
        run: u64,
        command: Order,
        asker: ReplyTo,
    ) {
        let hosting = &mut *self.hosting.lock();
        // The coordinator repeats a slow command. The repetition replaces the pending command.
        hosting.commands.retain(|pending| {
            pending.from != from || pending.run != run || pending.command != command
        });
        hosting.commands.push(PendingCommand { from, run, command, asker });
        self.act_on(core, hosting, |_, _, _| {});
    }

    /// Handles one part of an incoming shard transfer.
    pub(crate) fn receive(
        self: &Arc<Self>,
        core: &Arc<Core>,
        from: &UniqueAddress,
        cargo: Cargo,
    ) -> Option<EntityAnswer> {
        let mut hosting = self.hosting.lock();
        let runtime = Arc::clone(&hosting.hosted.as_ref()?.runtime);
        let transfer_id = TransferId {
            sender: from.address().clone(),
            first_shard: cargo.shards.first().copied(),
        };
        let incoming = hosting.incoming.entry(transfer_id.clone()).or_default();
        if cargo.part == 0 {
            *incoming = IncomingTransfer::default();
        }
        if cargo.part != incoming.next_part {
            // Without an answer, the sender repeats the whole transfer.
            return None;
        }
        (incoming.next_part, incoming.last_part_at) = (incoming.next_part + 1, Some(now()));
        let state = |(key, wire_name, Bytes(payload))| (key, Encoded { wire_name, payload });
        incoming.states.extend(cargo.states.into_iter().map(state));
        if incoming.next_part < cargo.parts {
            return Some(EntityAnswer::Done);
        }
        let states = hosting.incoming.remove(&transfer_id)?.states;
        let unpacked = runtime.unpack(from.address(), states);
        if let Err(error) = &unpacked {
            report(
                core,
                &self.name,
                Code::EntityStateFailed,
                "transferred states cannot be decoded",
                error,
            );
        }
        let sender = unpacked.is_ok().then_some(from);
        let shards = &cargo.shards;
        let answer =
            self.act_on(core, &mut hosting, |host, _, steps| host.receive(sender, shards, steps));
        // A shard that has already had a later epoch is answered with `Done`, although the shard
        // has not opened.
        let is_superseded =
            |(shard, epoch): &&(u16, u64)| hosting.machine.last_epoch(*shard) > *epoch;
        let superseded: Vec<_> =
            shards.iter().filter(is_superseded).map(|(shard, _)| *shard).collect();
        runtime.discard_arrivals(&superseded);
        Some(answer)
    }

    /// Records that the transfer of these shards has ended.
    pub(crate) fn transfer_ended(&self, shards: &[(u16, u64)]) {
        self.hosting.lock().outgoing.retain(|shard| !shards.contains(shard));
    }

    /// Removes the shared state entries of nodes that are no longer members.
    pub(crate) fn remove_orphans(
        &self,
        core: &Arc<Core>,
        view: &View,
        orphans: &mut OrphanEntries,
    ) {
        let now = now();
        let known = std::mem::take(orphans);
        for entry in self.states.entries(&self.state) {
            let owns_entry = |node: &UniqueAddress| {
                let is_current =
                    HostStatus::read(&entry).is_some_and(|status| status.uid == node.uid().get());
                is_current && entry.key == node.address().as_str()
            };
            if [FileStore::KEY, Database::KEY, FormerHighestEpoch::KEY].contains(&&*entry.key)
                || matches!(entry.content, Content::Removed { .. })
                || view.members.keys().any(owns_entry)
            {
                continue;
            }
            // The entry of a joining node may arrive before this node sees the new member.
            let entry_id = (entry.key.clone(), entry.version);
            let since = known.get(&entry_id).copied().unwrap_or(now);
            if now.saturating_duration_since(since) < ORPHAN_RETENTION {
                orphans.insert(entry_id, since);
            } else {
                drop(self.states.write(core, &self.state, &entry.key, Content::TOMBSTONE, None));
            }
        }
    }

    /// Publishes this host's status and shards in the shared state table, if they have changed.
    fn publish(&self, core: &Arc<Core>, hosting: &mut Hosting) {
        let hosted = hosting.hosted.as_ref().filter(|_| hosting.machine.is_host());
        let status = hosted.map(|hosted| {
            let is_leaving = !hosted.accepts_shards() || hosting.machine.gives_way();
            let status = HostStatus::new(hosting.local.uid().get(), hosted.offer, is_leaving);
            let status = status.with_overtaken(hosting.machine.overtaken());
            status.with_shards(hosting.machine.served_shards().filter(|_| !hosting.is_closed))
        });
        if status == hosting.published {
            return;
        }
        let content = status.as_ref().map_or(Content::TOMBSTONE, HostStatus::content);
        match self.states.write(core, &self.state, core.address().as_str(), content, None) {
            Ok(_) => hosting.published = status,
            Err(error) => {
                tracing::debug!(kind = %self.name, %error, "failed to publish host status")
            }
        }
    }

    /// Spawns a task that sends the buffered tells as soon as their shards have reachable owners.
    pub(crate) fn flush_buffered(self: &Arc<Self>, core: &Arc<Core>) {
        let guard = FlushGuard { core: Arc::clone(core), kind: Arc::clone(self) };
        let first_tells = FirstContact::delay_shutdown(core);
        core.tasks.spawn(async move {
            let _first_tells = first_tells;
            let FlushGuard { core, kind } = &guard;
            let give_up_after = core.settings.association.give_up_after;
            loop {
                let has_hosts = {
                    let routes = kind.routes.read();
                    let route = |key: &Arc<str>| {
                        let owner = routes.owner(key).filter(|owner| !owner.is_unreachable())?;
                        Some(owner.remote.clone().with_key(Arc::clone(key)))
                    };
                    if kind.pending.flush(route) {
                        return;
                    }
                    routes.has_hosts()
                };
                let cutoff = now().checked_sub(give_up_after).filter(|_| !has_hosts);
                let detail = FirstContact::missing(core);
                let detail = detail.as_deref().unwrap_or("no node hosts this entity kind any more");
                if cutoff.is_some()
                    && kind.pending.expire(core, cutoff, Reason::Unreachable, detail)
                {
                    return;
                }
                let mut changes = kind.changes.subscribe();
                tokio::select! { biased;
                    _ = changes.changed() => {}
                    // The outbox may have capacity again, or the link may have recovered.
                    () = sleep(FLUSH_RETRY_INTERVAL) => {}
                }
            }
        });
    }
}

impl Hosted {
    fn set_leaving(&mut self, is_leaving: bool) {
        self.is_leaving = is_leaving;
        #[cfg(feature = "store")]
        self.runtime.dispatcher().iter().for_each(|due| due.marks.set_leaving(is_leaving));
    }
}

impl Hosting {
    /// Ends shards that this node no longer owns.
    pub(crate) fn end(&self, shards: impl IntoIterator<Item = u16>) {
        let with_last_epoch = |shard| (shard, self.machine.last_epoch(shard));
        if let Some(hosted) = &self.hosted {
            hosted.runtime.end(&shards.into_iter().map(with_last_epoch).collect::<Vec<_>>());
        }
    }

    /// Ends all shards, and replaces the state machine.
    fn reset(&mut self, local: UniqueAddress) {
        self.end(self.machine.stays().keys().copied());
        self.machine = Host::new(local).pausing_first();
        self.is_closed = false;
    }

    /// Resets the hosting state for a new incarnation, which has no shards yet.
    fn rejoin(&mut self, local: UniqueAddress) {
        self.reset(local.clone());
        self.local = local;
        self.published = None;
        self.commands.clear();
        if let Some(hosted) = &mut self.hosted {
            hosted.set_leaving(false);
            hosted.readiness.rejoin();
            if !hosted.has_file {
                hosted.offer_to(&mut self.machine);
            }
        }
    }

    /// Answers the coordinator commands that have completed.
    fn answer_commands(&mut self, steps: &mut Vec<HostStep>) {
        for PendingCommand { from, run, command, asker } in std::mem::take(&mut self.commands) {
            match self.machine.ordered(now(), (&from, run), &command, steps) {
                Some(mut answer) => {
                    if let (EntityAnswer::Has(holdings), Some(hosted)) = (&mut answer, &self.hosted)
                    {
                        holdings.active = hosted.runtime.entities_per_shard();
                    }
                    asker.reply_from_service(&answer);
                }
                None => self.commands.push(PendingCommand { from, run, command, asker }),
            }
        }
    }
}

/// A guard that turns the buffered tells into dead letters if the node stops first.
struct FlushGuard {
    core: Arc<Core>,
    kind: Arc<Kind>,
}

impl Drop for FlushGuard {
    fn drop(&mut self) {
        if self.core.tasks.cancel.is_cancelled() {
            let detail = "this node has stopped";
            self.kind.pending.expire(&self.core, None, Reason::NodeStopped, detail);
        }
    }
}

/// The name prefix of the shared states in which hosts publish their shards.
pub(crate) const PREFIX: &str = "\0entity/";
/// How long the entry of a non-member is retained.
const ORPHAN_RETENTION: Duration = Duration::from_secs(30);
/// The retry interval for sending buffered tells.
const FLUSH_RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// The byte budget for forwarded messages: about 60,000 small asks, or four asks of the maximum
/// size.
const FORWARD_BUDGET_BYTES: usize = 65 << 20;
const MAX_STORE_CHECKS: usize = 64;
/// The time after its latest part at which an incomplete transfer is discarded. By then, the sender
/// has long timed out and starts over.
const TRANSFER_EXPIRY: Duration = Duration::from_secs(30);
