//! Per-node state of an entity kind: its router, and the state machine that tracks the local
//! shards.

mod incoming;
mod readiness;
mod status;
mod store_selection;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio_util::sync::DropGuard;

use self::incoming::{IncomingTransfer, TransferId};
pub(crate) use self::readiness::LeaseStatus;
use self::readiness::Readiness;
use super::eligibility::Eligibility;
use super::handoff::HoldRequest;
use super::index_audit::Verdicts;
use super::paging::{LargeReport, QueryId};
use crate::address::UniqueAddress;
use crate::deterministic::{HashMap, HashSet};
use crate::node::ReplyTo;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::service::entity::routing::router::Router;
use crate::service::entity::routing::routing_table::HostStatus;
use crate::service::entity::runtime::EntityRuntime;
use crate::service::state::pdu::Entry;
use crate::service::state::service::StateService;
use crate::service::takeover::Takeover;
use crate::sharding::pdu::{EntityAnswer, Order};
use crate::sharding::{Host, HostStep, Offer, View};

/// The state of one entity kind on this node.
pub(crate) struct Kind {
    pub(crate) name: Arc<str>,
    pub(crate) router: Arc<Router>,
    /// The byte budget for messages from other nodes that are waiting to be forwarded.
    pub(crate) forward_budget: Arc<Semaphore>,
    /// The shards for which this host has forwarded tells from clients.
    pub(crate) forwarded_for_clients: Mutex<HashSet<u16>>,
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
    store_checks: Arc<Semaphore>,
    /// Notified when a query has found its index incomplete.
    pub(crate) index_wanted: tokio::sync::Notify,
    /// The checks of this node's store, while it hosts the kind in a file or a database.
    eligibility: Mutex<Option<Arc<Eligibility>>>,
    pub(crate) hosting: Mutex<Hosting>,
}

/// The state of this node as a host of a kind.
pub(crate) struct Hosting {
    pub(crate) machine: Host,
    local: UniqueAddress,
    pub(crate) hosted: Option<Hosted>,
    /// The coordinator commands that will be answered when their shards have moved.
    commands: Vec<PendingCommand>,
    pub(super) large_report: LargeReport,
    /// The partially received transfers.
    incoming: HashMap<TransferId, IncomingTransfer>,
    /// The shards that are being transferred, with their next epochs. A shard that was taken back
    /// may be handed off again before its first transfer has ended.
    pub(crate) outgoing: HashSet<(u16, u64)>,
    /// The status that this node last published.
    published: Option<HostStatus>,
    /// The entry of this node in the shared state, as of the last poll.
    entry: Option<Arc<Entry>>,
    /// Whether `published` is known to list the shards that are served. Each change of those shards
    /// comes with a step of the state machine.
    has_published_shards: bool,
    /// The requests to hold shards that wait to be sent together, if a request was just sent.
    pub(super) next_holds: Option<Vec<HoldRequest>>,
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
    index_verdicts: Arc<Verdicts>,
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

impl Kind {
    pub(crate) fn new(core: &Core, name: &str, states: Arc<StateService>) -> Self {
        let local = core.local();
        let hosting = Hosting {
            machine: Host::new(local.clone()),
            local,
            hosted: None,
            commands: Vec::new(),
            large_report: LargeReport::default(),
            incoming: HashMap::default(),
            outgoing: HashSet::default(),
            published: None,
            entry: None,
            has_published_shards: false,
            next_holds: None,
            is_closed: false,
            synchronized_uid: Arc::default(),
            is_synchronizing: Arc::default(),
        };
        let router = Arc::new(Router::new(name, states));
        Self {
            name: Arc::clone(&router.name),
            router,
            forward_budget: Arc::new(Semaphore::new(FORWARD_BUDGET_BYTES)),
            forwarded_for_clients: Mutex::default(),
            placement: Mutex::default(),
            takeover: Mutex::default(),
            has_used_file: AtomicBool::new(false),
            missing: Mutex::default(),
            store_checks: Arc::new(Semaphore::new(MAX_STORE_CHECKS)),
            index_wanted: tokio::sync::Notify::new(),
            eligibility: Mutex::default(),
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
            index_verdicts: Arc::default(),
            runtime,
            _tasks: tasks,
        };
        if !has_file {
            hosted.offer_to(&mut hosting.machine);
        }
        *self.router.runtime.lock() = Some(Arc::clone(&hosted.runtime));
        hosting.hosted = Some(hosted);
        self.publish(core, &mut hosting);
        true
    }

    /// Stops hosting the kind, and ends any shards that have not been handed off.
    pub(crate) fn stop_hosting(self: &Arc<Self>, core: &Arc<Core>) {
        let local = core.local();
        let mut hosting = self.hosting.lock();
        hosting.reset(local);
        *self.router.runtime.lock() = None;
        let hosted = hosting.hosted.take();
        self.notice_commits(hosted.as_ref());
        self.publish_claim(core, &hosting, &View::default());
        *self.eligibility.lock() = None;
        self.publish(core, &mut hosting);
    }

    /// Starts handing off all local shards.
    pub(crate) fn leave(self: &Arc<Self>, core: &Arc<Core>) {
        let mut hosting = self.hosting.lock();
        hosting.machine.leave();
        if let Some(hosted) = &mut hosting.hosted {
            hosted.set_leaving(true);
        }
        self.publish(core, &mut hosting);
    }

    /// Returns the entity runtime, if this node is a host.
    pub(crate) fn runtime(&self) -> Option<Arc<EntityRuntime>> {
        self.hosting.lock().hosted.as_ref().map(|hosted| Arc::clone(&hosted.runtime))
    }

    /// Returns what this node knows about its indexes, if it is a host.
    pub(super) fn index_verdicts(&self) -> Option<Arc<Verdicts>> {
        self.hosting.lock().hosted.as_ref().map(|hosted| Arc::clone(&hosted.index_verdicts))
    }

    /// Returns whether this node has started the kind, but cannot host shards because the node
    /// lacks the kind's store.
    pub(crate) fn lacks_store(&self) -> bool {
        let hosting = self.hosting.lock();
        hosting.hosted.is_some() && !hosting.machine.is_host()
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
        hosting.has_published_shards = false;
        self.publish_claim(core, &hosting, &View::default());
        self.publish(core, &mut hosting);
        !hosting.machine.stays().is_empty()
    }

    /// Returns whether local shards remain that another host can take over. Until
    /// `discovery_deadline`, also returns `true` if local entities remain, because a new host may
    /// still become known.
    pub(crate) fn has_shards_to_hand_off(&self, core: &Core, discovery_deadline: Instant) -> bool {
        let has_entities = || self.runtime().is_some_and(|runtime| runtime.entity_count() > 0);
        let has_successors =
            || self.router.routes.read().successors(core.address()).next().is_some();
        !self.shards().is_empty()
            && (has_successors() || now() < discovery_deadline && has_entities())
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
            hosting.has_published_shards = false;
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
}

impl Hosted {
    fn set_leaving(&mut self, is_leaving: bool) {
        self.is_leaving = is_leaving;
        self.runtime.set_leaving(is_leaving);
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
        self.machine = Host::new(local);
        self.large_report = LargeReport::default();
        self.is_closed = false;
        self.has_published_shards = false;
    }

    /// Resets the hosting state for a new incarnation, which has no shards yet.
    fn rejoin(&mut self, local: UniqueAddress) {
        self.reset(local.clone());
        self.local = local;
        self.published = None;
        self.entry = None;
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
                    let Order::Report { number } = command else {
                        asker.reply_from_service(&answer);
                        continue;
                    };
                    if let (EntityAnswer::Has(holdings), Some(hosted)) = (&mut answer, &self.hosted)
                    {
                        holdings.active = hosted.runtime.entities_per_shard();
                    }
                    self.large_report.reply(QueryId { run, number }, &answer, asker);
                }
                None => self.commands.push(PendingCommand { from, run, command, asker }),
            }
        }
    }
}

/// The byte budget for forwarded messages: about 60,000 small asks, or four asks of the maximum
/// size.
const FORWARD_BUDGET_BYTES: usize = 65 << 20;
const MAX_STORE_CHECKS: usize = 64;
