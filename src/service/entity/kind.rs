//! Per-node state of an entity kind: the shard routing table, the buffered messages, and the state
//! machine that tracks the local shards.

mod readiness;
mod store_selection;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use tokio::sync::{Semaphore, watch};
use tokio::time::sleep;
use tokio_util::sync::DropGuard;

use self::readiness::Readiness;
#[cfg(feature = "store")]
pub(super) use self::readiness::Tenure;
use super::diagnostics::report;
use super::routing_table::{Database, Fact, FormerHighest, Home, Homes, OwnFile, Said};
use super::runtime::Runs;
use super::shard_of;
use crate::address::{Address, UniqueAddress};
use crate::codec::Bytes;
use crate::diagnostic::Code;
use crate::entity::pdu::{Cargo, EntityAnswer, Order};
use crate::entity::{Host, HostStep, Offer, View};
use crate::event::Reason;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::node::{Encoded, ReplyTo};
use crate::service::routing::pending::PendingQueue;
use crate::service::state::pdu::Content;
use crate::service::state::service::States;

/// The state of one entity kind on this node.
pub(super) struct Kind {
    pub(super) name: Arc<str>,
    /// The actor path of the kind, which is the same on every host.
    pub(super) path: String,
    /// The name of the shared state in which hosts publish their shards.
    pub(super) state: String,
    states: Arc<States>,
    pub(super) homes: RwLock<Homes>,
    pub(super) pending: PendingQueue<Arc<str>>,
    /// The byte budget for messages from other nodes that are waiting to be forwarded.
    pub(super) passing: Arc<Semaphore>,
    /// The shards for which this host has forwarded tells from clients.
    pub(super) passed_for_clients: Mutex<HashSet<u16>>,
    /// Wakes the tasks that are waiting for a shard owner.
    pub(super) changes: watch::Sender<()>,
    /// Whether a local sender has addressed an entity while the kind had no host.
    pub(super) is_wanted: AtomicBool,
    /// A description of the placement restriction configured on this node. Empty if there is no
    /// restriction.
    pub(super) among: Mutex<String>,
    /// Whether entities have run with this node's file store, in this process or an earlier
    /// process.
    pub(super) has_used_file: AtomicBool,
    /// The members whose answers the coordinator is waiting for, if the coordinator runs on this
    /// node.
    pub(super) missing: Mutex<Vec<UniqueAddress>>,
    /// Limits the concurrent store checks that run on behalf of other hosts.
    #[cfg_attr(not(feature = "store"), expect(dead_code, reason = "no kind has a store"))]
    store_checks: Arc<Semaphore>,
    pub(super) hosting: Mutex<Hosting>,
}

/// The state of this node as a host of a kind.
pub(super) struct Hosting {
    pub(super) machine: Host,
    own: UniqueAddress,
    pub(super) hosted: Option<Hosted>,
    /// The coordinator commands that will be answered when their shards have moved.
    orders: Vec<OpenOrder>,
    /// The partially received transfers. A member runs several transfers concurrently, so the key
    /// is the sender plus the first shard and its epoch.
    arriving: HashMap<(Address, Option<(u16, u64)>), Arriving>,
    /// The shards that are being transferred, with their next epochs. A shard that was taken back
    /// may be handed off again before its first transfer has ended.
    pub(super) carried: HashSet<(u16, u64)>,
    /// The status that this node last published.
    said: Option<Said>,
    /// Whether this node has stopped publishing its shards, so that other nodes buffer the messages
    /// for them.
    is_closed: bool,
    /// The UID of the incarnation that has synchronized the shared state, and thus knows whether a
    /// file store is in use and on which node.
    informed: Arc<AtomicU64>,
    /// Whether a task is waiting for that synchronization.
    is_asking: Arc<AtomicBool>,
}

/// The entries published by non-members, keyed by address and entry version, each with the time at
/// which the entry was first seen.
pub(super) type Stray = HashMap<(String, u64), Instant>;

/// The configuration and runtime of a kind that this node hosts.
pub(super) struct Hosted {
    pub(super) offer: Offer,
    /// Whether the states are in a file store that only this node has.
    pub(super) has_file: bool,
    /// Whether the local file has held states, but the cluster uses a different store.
    is_passed_over: bool,
    pub(super) is_leaving: bool,
    readiness: Readiness,
    pub(super) running: Arc<dyn Runs>,
    /// Ends the background tasks of the host.
    _tasks: DropGuard,
}

struct OpenOrder {
    from: (UniqueAddress, u64),
    order: Order,
    asker: ReplyTo,
}

#[derive(Default)]
struct Arriving {
    next: u32,
    states: Vec<(String, Encoded)>,
    /// The arrival time of the latest part.
    heard: Option<Instant>,
}

impl Kind {
    pub(super) fn new(core: &Core, name: &str, states: Arc<States>) -> Self {
        let own = core.local();
        let hosting = Hosting {
            machine: Host::new(own.clone()).pausing_first(),
            own,
            hosted: None,
            orders: Vec::new(),
            arriving: HashMap::new(),
            carried: HashSet::new(),
            said: None,
            is_closed: false,
            informed: Arc::default(),
            is_asking: Arc::default(),
        };
        Self {
            name: name.into(),
            path: format!("/entity/{name}"),
            state: format!("{PREFIX}{name}"),
            states,
            homes: RwLock::default(),
            pending: PendingQueue::default(),
            passing: Arc::new(Semaphore::new(PASSING)),
            passed_for_clients: Mutex::default(),
            changes: watch::Sender::default(),
            is_wanted: AtomicBool::new(false),
            among: Mutex::default(),
            has_used_file: AtomicBool::new(false),
            missing: Mutex::default(),
            store_checks: Arc::new(Semaphore::new(MAX_STORE_CHECKS)),
            hosting: Mutex::new(hosting),
        }
    }

    /// Makes this node a host. Returns `false` if the node is already a host.
    pub(super) fn host(
        self: &Arc<Self>,
        core: &Arc<Core>,
        (offer, has_file): (Offer, bool),
        running: Arc<dyn Runs>,
        tasks: DropGuard,
    ) -> bool {
        let mut hosting = self.hosting.lock();
        if hosting.hosted.is_some() {
            return false;
        }
        let hosted = Hosted {
            offer,
            has_file,
            is_passed_over: false,
            is_leaving: false,
            readiness: Readiness::new(offer.store != 0 && !has_file),
            running,
            _tasks: tasks,
        };
        if !has_file {
            hosted.offer_to(&mut hosting.machine);
        }
        hosting.hosted = Some(hosted);
        self.say(core, &mut hosting);
        true
    }

    /// Stops hosting the kind, and ends any shards that have not been handed off.
    pub(super) fn host_no_more(self: &Arc<Self>, core: &Arc<Core>) {
        let own = core.local();
        let mut hosting = self.hosting.lock();
        hosting.reset(own);
        hosting.hosted = None;
        self.say(core, &mut hosting);
    }

    /// Starts handing off all local shards.
    pub(super) fn leave(self: &Arc<Self>, core: &Arc<Core>) {
        let mut hosting = self.hosting.lock();
        hosting.machine.leave();
        hosting.hosted.iter_mut().for_each(|it| it.is_leaving = true);
        self.say(core, &mut hosting);
    }

    /// Returns the entity runtime, if this node is a host.
    pub(super) fn running(&self) -> Option<Arc<dyn Runs>> {
        self.hosting.lock().hosted.as_ref().map(|it| Arc::clone(&it.running))
    }

    /// Returns whether this node has started the kind, but cannot host shards because the node
    /// lacks the kind's store.
    pub(super) fn lacks_store(&self) -> bool {
        let hosting = self.hosting.lock();
        hosting.hosted.is_some() && !hosting.machine.is_host()
    }

    /// Returns the local shards with their epochs.
    pub(super) fn shards(&self) -> Vec<(u16, u64)> {
        self.hosting.lock().machine.stays().iter().map(|(shard, it)| (*shard, *it)).collect()
    }

    /// Stops publishing the remaining local shards, so that senders buffer their messages. Returns
    /// whether any shards remain.
    pub(super) fn close(self: &Arc<Self>, core: &Arc<Core>) -> bool {
        let mut hosting = self.hosting.lock();
        hosting.is_closed = true;
        self.say(core, &mut hosting);
        !hosting.machine.stays().is_empty()
    }

    /// Returns whether local shards remain that another host can take over. Until `heard_by`, also
    /// returns `true` if local entities remain, because a new host may still become known.
    pub(super) fn has_to_give(&self, core: &Core, heard_by: Instant) -> bool {
        let has_entities = || self.running().is_some_and(|running| running.here() > 0);
        let has_heirs = || self.homes.read().heirs(core.address()).next().is_some();
        !self.shards().is_empty() && (has_heirs() || now() < heard_by && has_entities())
    }

    /// Returns the route to this node if a key's shard still accepts messages here, as a shard does
    /// early in its handoff.
    pub(super) fn stays_here(&self, core: &Core, key: &str) -> Option<Arc<Home>> {
        let hosting = self.hosting.lock();
        let hosted = hosting.hosted.as_ref()?;
        hosted.running.has(shard_of(key, hosted.offer.of)).then_some(())?;
        drop(hosting);
        self.homes.read().host(core.address()).cloned()
    }

    /// Updates the routing table and the state machine from the membership and the statuses that
    /// hosts have published.
    pub(super) fn look(self: &Arc<Self>, core: &Arc<Core>, members: &View) {
        let (own, mut heard, mut there) = (core.local(), Vec::new(), None);
        let is_other = {
            let (mut homes, hosting) = (self.homes.write(), self.hosting.lock());
            if hosting.own != own {
                homes.clear();
            }
            let mut is_other = homes.retain(|node| members.members.contains_key(node));
            for entry in self.states.of_state(&self.state) {
                if entry.key == OwnFile::KEY {
                    homes.file = OwnFile::read(&entry);
                } else if entry.key == Database::KEY {
                    homes.database = Database::read(&entry);
                }
                let Ok(address) = entry.key.parse::<Address>() else { continue };
                if address == *own.address() {
                    // Other members may have changed this node's entry, or may have lacked the
                    // entry when they joined.
                    there = Said::read(&entry);
                }
                let node = members.members.keys().find(|node| *node.address() == address);
                let Some(node) = node else { continue };
                if let Some(shards) = homes.learn(core, &self.path, node, &entry) {
                    is_other = true;
                    heard.push((node.clone(), shards));
                }
            }
            is_other
        };
        if is_other {
            self.changes.send_replace(());
        }
        let former = self.homes.read().former_highest();
        if let Some(former) = former.filter(|it| Some(*it) > self.fact()) {
            self.announce(core, &former);
        }
        let view = self.view(members);
        let heirs: Vec<_> = self.homes.read().heirs(own.address()).cloned().collect();
        let mut hosting = self.hosting.lock();
        if hosting.own != own {
            hosting.begin_anew(own.clone());
        }
        hosting.said = there;
        if view.members.contains_key(&own) {
            self.look_at_store(core, &mut hosting);
        } else if let Some(hosted) = &hosting.hosted {
            let has_some = !hosting.machine.stays().is_empty() && !hosting.is_closed;
            let states = if has_some { hosted.running.states() } else { 0 };
            let why = "it is no member any more, or others may have declared it dead";
            self.note_lost(core, (states, why), hosted.is_leaving);
        }
        let overtaken = hosting.hosted.as_ref().map(|it| it.running.take_overtaken());
        let overtaken = overtaken.unwrap_or_default();
        hosting.arriving.retain(|_, it| it.heard.is_some_and(|heard| now() < heard + ABANDONED));
        self.act_on(core, &mut hosting, |host, now, steps| {
            host.look(now, view, steps);
            host.give_unasked(now, &heirs, steps);
            if !overtaken.is_empty() {
                host.refused(&overtaken, steps);
            }
            for (node, shards) in heard.iter().filter(|(node, _)| *node != own) {
                host.heard_from(node, shards, steps);
            }
        });
        self.say(core, &mut hosting);
        let running = hosting.hosted.as_ref().map(|it| Arc::clone(&it.running));
        drop(hosting);
        running.into_iter().for_each(|running| running.maintain());
    }

    /// Returns the membership view, extended with each member's duty and the epoch information of
    /// this kind.
    pub(super) fn view(&self, members: &View) -> View {
        let former_highest = self.fact().map_or(0, |FormerHighest(number)| number);
        let (mut view, homes) = (View { former_highest, ..members.clone() }, self.homes.read());
        view.members.iter_mut().for_each(|(node, standing)| standing.duty = homes.duty(node));
        view.overtaken = homes.overtaken();
        view
    }

    fn fact<F: Fact>(&self) -> Option<F> {
        self.states.get(&self.state, F::KEY).and_then(|entry| F::read(&entry))
    }

    fn announce<F: Fact>(&self, core: &Arc<Core>, fact: &F) {
        // A failed write is retried at the next poll.
        drop(self.states.write(core, (&self.state, F::KEY), fact.content(), None));
    }

    /// Calls `act` on the state machine, and executes the resulting steps.
    pub(super) fn act<T>(
        self: &Arc<Self>,
        core: &Arc<Core>,
        act: impl FnOnce(&mut Host, Instant, &mut Vec<HostStep>) -> T,
    ) -> T {
        self.act_on(core, &mut self.hosting.lock(), act)
    }

    pub(super) fn act_on<T>(
        self: &Arc<Self>,
        core: &Arc<Core>,
        hosting: &mut Hosting,
        act: impl FnOnce(&mut Host, Instant, &mut Vec<HostStep>) -> T,
    ) -> T {
        let mut steps = Vec::new();
        let result = act(&mut hosting.machine, now(), &mut steps);
        loop {
            hosting.answer_orders(&mut steps);
            if steps.is_empty() {
                self.pause_requested(core, hosting);
                return result;
            }
            for step in std::mem::take(&mut steps) {
                tracing::trace!(kind = %self.name, ?step, "a host of entities");
                self.carry_out(core, hosting, step);
            }
            self.say(core, hosting);
        }
    }

    /// Handles a command from a coordinator.
    pub(super) fn order(
        self: &Arc<Self>,
        core: &Arc<Core>,
        from: (UniqueAddress, u64),
        order: Order,
        asker: ReplyTo,
    ) {
        let hosting = &mut *self.hosting.lock();
        // The coordinator repeats a slow command. The repetition replaces the pending command.
        hosting.orders.retain(|it| it.from != from || it.order != order);
        hosting.orders.push(OpenOrder { from, order, asker });
        self.act_on(core, hosting, |_, _, _| {});
    }

    /// Handles one part of an incoming shard transfer.
    pub(super) fn receive(
        self: &Arc<Self>,
        core: &Arc<Core>,
        from: &UniqueAddress,
        cargo: Cargo,
    ) -> Option<EntityAnswer> {
        let mut hosting = self.hosting.lock();
        let running = Arc::clone(&hosting.hosted.as_ref()?.running);
        let which = (from.address().clone(), cargo.shards.first().copied());
        let arriving = hosting.arriving.entry(which.clone()).or_default();
        if cargo.part == 0 {
            *arriving = Arriving::default();
        }
        if cargo.part != arriving.next {
            // Without an answer, the sender repeats the whole transfer.
            return None;
        }
        (arriving.next, arriving.heard) = (arriving.next + 1, Some(now()));
        let state = |(key, wire_name, Bytes(payload))| (key, Encoded { wire_name, payload });
        arriving.states.extend(cargo.states.into_iter().map(state));
        if arriving.next < cargo.parts {
            return Some(EntityAnswer::Done);
        }
        let states = hosting.arriving.remove(&which)?.states;
        let read = running.unpack(from.address(), states);
        if let Err(error) = &read {
            report(core, &self.name, Code::EntityStateFailed, "states cannot move here", error);
        }
        let sender = read.is_ok().then_some(from);
        let shards = &cargo.shards;
        let answer =
            self.act_on(core, &mut hosting, |host, _, steps| host.receive(sender, shards, steps));
        // A shard that has already had a later epoch is answered with `Done`, although the shard
        // has not opened.
        let is_superseded =
            |(shard, epoch): &&(u16, u64)| hosting.machine.last_epoch(*shard) > *epoch;
        let superseded: Vec<_> =
            shards.iter().filter(is_superseded).map(|(shard, _)| *shard).collect();
        running.discard_arrivals(&superseded);
        Some(answer)
    }

    /// Records that the transfer of these shards has ended.
    pub(super) fn carried(&self, shards: &[(u16, u64)]) {
        self.hosting.lock().carried.retain(|shard| !shards.contains(shard));
    }

    /// Removes the shared state entries of nodes that are no longer members.
    pub(super) fn sweep(&self, core: &Arc<Core>, view: &View, stray: &mut Stray) {
        let (now, known) = (now(), std::mem::take(stray));
        for entry in self.states.of_state(&self.state) {
            let is_there = |node: &UniqueAddress| {
                let said = Said::read(&entry).is_some_and(|said| said.uid == node.uid().get());
                said && entry.key == node.address().as_str()
            };
            if [OwnFile::KEY, Database::KEY, FormerHighest::KEY].contains(&&*entry.key)
                || matches!(entry.content, Content::Removed { .. })
                || view.members.keys().any(is_there)
            {
                continue;
            }
            // The entry of a joining node may arrive before this node sees the new member.
            let place = (entry.key.clone(), entry.version);
            let since = known.get(&place).copied().unwrap_or(now);
            if now.saturating_duration_since(since) < GRACE {
                stray.insert(place, since);
            } else {
                drop(self.states.write(core, (&self.state, &place.0), Content::NOTHING, None));
            }
        }
    }

    /// Publishes this host's status and shards in the shared state table, if they have changed.
    fn say(&self, core: &Arc<Core>, hosting: &mut Hosting) {
        let hosted = hosting.hosted.as_ref().filter(|_| hosting.machine.is_host());
        let said = hosted.map(|it| {
            let is_leaving = !it.takes_shards() || hosting.machine.gives_way();
            let said = Said::new(hosting.own.uid().get(), it.offer, is_leaving);
            let said = said.with_overtaken(hosting.machine.overtaken());
            said.with_shards(hosting.machine.served_shards().filter(|_| !hosting.is_closed))
        });
        if said == hosting.said {
            return;
        }
        let content = said.as_ref().map_or(Content::NOTHING, Said::content);
        let place = (&*self.state, core.address().as_str());
        match self.states.write(core, place, content, None) {
            Ok(_) => hosting.said = said,
            Err(error) => tracing::debug!(kind = %self.name, %error, "not said what is here"),
        }
    }

    /// Spawns a task that sends the buffered tells as soon as their shards have reachable owners.
    pub(super) fn serve_waiting(self: &Arc<Self>, core: &Arc<Core>) {
        let serving = Serving { core: Arc::clone(core), kind: Arc::clone(self) };
        core.tasks.spawn(async move {
            let Serving { core, kind } = &serving;
            let patience = core.settings.association.give_up_after;
            loop {
                let has_hosts = {
                    let homes = kind.homes.read();
                    let route = |key: &Arc<str>| {
                        let home = homes.home(key).filter(|home| !home.is_away())?;
                        Some(home.way.clone().with_key(Arc::clone(key)))
                    };
                    if kind.pending.flush(route) {
                        return;
                    }
                    homes.has_hosts()
                };
                let until = now().checked_sub(patience).filter(|_| !has_hosts);
                let detail = "no node runs entities of this kind any more";
                if until.is_some() && kind.pending.expire(core, until, Reason::Unreachable, detail)
                {
                    return;
                }
                let mut changes = kind.changes.subscribe();
                tokio::select! {
                    _ = changes.changed() => {}
                    // The outbox may have capacity again, or the link may have recovered.
                    () = sleep(AGAIN_AFTER) => {}
                }
            }
        });
    }
}

impl Hosting {
    /// Ends shards that this node no longer owns.
    pub(super) fn end(&self, shards: impl IntoIterator<Item = u16>) {
        let with_last_epoch = |shard| (shard, self.machine.last_epoch(shard));
        if let Some(hosted) = &self.hosted {
            hosted.running.end(&shards.into_iter().map(with_last_epoch).collect::<Vec<_>>());
        }
    }

    /// Ends all shards, and replaces the state machine.
    fn reset(&mut self, own: UniqueAddress) {
        self.end(self.machine.stays().keys().copied());
        self.machine = Host::new(own).pausing_first();
        self.is_closed = false;
    }

    /// Resets the hosting state for a new incarnation, which has no shards yet.
    fn begin_anew(&mut self, own: UniqueAddress) {
        self.reset(own.clone());
        self.own = own;
        self.said = None;
        self.orders.clear();
        if let Some(hosted) = &mut self.hosted {
            hosted.is_leaving = false;
            hosted.readiness.rejoin();
            if !hosted.has_file {
                hosted.offer_to(&mut self.machine);
            }
        }
    }

    /// Answers the coordinator commands that have completed.
    fn answer_orders(&mut self, steps: &mut Vec<HostStep>) {
        for OpenOrder { from, order, asker } in std::mem::take(&mut self.orders) {
            match self.machine.ordered(now(), (&from.0, from.1), &order, steps) {
                Some(mut answer) => {
                    if let (EntityAnswer::Has(has), Some(hosted)) = (&mut answer, &self.hosted) {
                        has.active = hosted.running.active();
                    }
                    asker.answer(&answer);
                }
                None => self.orders.push(OpenOrder { from, order, asker }),
            }
        }
    }
}

/// A guard that turns the buffered tells into dead letters if the node stops first.
struct Serving {
    core: Arc<Core>,
    kind: Arc<Kind>,
}

impl Drop for Serving {
    fn drop(&mut self) {
        if self.core.tasks.cancel.is_cancelled() {
            let detail = "this node has stopped";
            self.kind.pending.expire(&self.core, None, Reason::NodeStopped, detail);
        }
    }
}

/// The name prefix of the shared states in which hosts publish their shards.
pub(super) const PREFIX: &str = "\0entity/";
/// How long the entry of a non-member is retained.
const GRACE: Duration = Duration::from_secs(30);
/// The retry interval for sending buffered tells.
const AGAIN_AFTER: Duration = Duration::from_millis(10);
/// The byte budget for forwarded messages: about 60,000 small asks, or four asks of the maximum
/// size.
const PASSING: usize = 65 << 20;
const MAX_STORE_CHECKS: usize = 64;
/// The time after its latest part at which an incomplete transfer is discarded. By then, the sender
/// has long timed out and starts over.
const ABANDONED: Duration = Duration::from_secs(30);
