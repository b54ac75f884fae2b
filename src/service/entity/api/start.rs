//! Starts a kind: validates its options, and connects its runtime to the node.

use std::any::TypeId;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::durable_options::DurableOptions;
use super::entities::Entities;
use crate::node::core::Core;
use crate::node::mailbox::WhenFull;
use crate::node::mailbox::route::{Acceptor, rejecting_acceptor};
use crate::node::{Mailbox, Node, Peers, RegisterError};
use crate::path::ActorPath;
use crate::service::entity::error::EntitiesError;
use crate::service::entity::host::coordinator;
use crate::service::entity::host::delivery::KnownHosts;
use crate::service::entity::host::edit_inbox::EditInbox;
use crate::service::entity::host::eligibility::Eligibility;
use crate::service::entity::host::idempotent_inbox::IdempotentInbox;
use crate::service::entity::host::inbox::InboxTarget;
use crate::service::entity::host::kind::Kind;
use crate::service::entity::host::read_inbox::ReadInbox;
use crate::service::entity::host::reader::Reader;
use crate::service::entity::host::service::KindRegistry;
#[cfg(feature = "testkit")]
use crate::service::entity::host::timetable;
use crate::service::entity::host::{delivery, first_commit, id_types, standby};
use crate::service::entity::ids::MAX_SHARDS;
use crate::service::entity::pdu::rows::ReadRows;
use crate::service::entity::pdu::states::Read;
use crate::service::entity::pdu::{AskOnce, FingerprintedAsk};
use crate::service::entity::runtime::dispatch::idle::IdleTracker;
use crate::service::entity::runtime::factory::EntityFactory;
use crate::service::entity::runtime::stored::dispatcher::Dispatcher;
use crate::service::entity::runtime::{EntityRuntime, QueueLimits, RuntimeConfig, TurnOptions};
use crate::service::entity::storage::persistence::{EntityStore, FirstCommit};
use crate::service::group::topic::Selector;
use crate::service::journal::{DeliveryRegistry, Store};
use crate::service::singleton::SingletonError;
use crate::service::takeover::Takeover;
use crate::sharding::Offer;

/// The content of an [`EntitiesBuilder`], without its types.
pub(super) struct KindOptions {
    pub(super) node: Node,
    pub(super) kind: String,
    pub(super) factory: EntityFactory,
    pub(super) selector: Selector,
    pub(super) shards: u16,
    pub(super) idle: IdleTracker,
    pub(super) max_queued: usize,
    pub(super) from: Option<Peers>,
    /// `None` until the program has chosen what is stored.
    pub(super) persistence: Option<Persistence>,
    pub(super) store: Option<Store>,
    pub(super) is_only_host: bool,
    pub(super) takes_over_after: Option<Duration>,
    pub(super) takeover: Takeover,
    pub(super) is_remembered: bool,
    pub(super) durable: DurableOptions,
    pub(super) turns: TurnOptions,
    pub(super) accepted: Vec<(TypeId, AcceptorFactory)>,
}

/// What a kind stores.
#[derive(Debug, Clone, Copy)]
pub(super) enum Persistence {
    Memory,
    Keys,
    States,
}

type AcceptorFactory = Box<dyn FnOnce(&InboxTarget) -> Box<dyn Acceptor> + Send>;

/// Where a host keeps the entities of a kind: in memory, and optionally in a store.
struct Storage {
    store: Option<EntityStore>,
    /// The dispatcher of stored messages, if there is a store.
    dispatcher: Option<Arc<Dispatcher>>,
    /// The ID of the store, or 0 without a store.
    store_id: u128,
    /// Whether the store is a file that only this node has.
    has_file: bool,
    /// The passivation limits, whose defaults depend on the store.
    idle: IdleTracker,
}

impl Storage {
    fn in_memory(idle: IdleTracker) -> Self {
        Self { store: None, dispatcher: None, store_id: 0, has_file: false, idle }
    }
}

impl KindOptions {
    pub(super) fn new(node: &Node, kind: &str, factory: EntityFactory) -> Self {
        Self {
            node: node.clone(),
            kind: kind.to_owned(),
            factory,
            selector: Selector::default(),
            shards: 1_024,
            idle: IdleTracker::default(),
            max_queued: 65_536,
            from: None,
            persistence: None,
            store: None,
            is_only_host: false,
            takes_over_after: None,
            takeover: Takeover::Quick,
            is_remembered: false,
            durable: DurableOptions::default(),
            turns: TurnOptions::default(),
            accepted: Vec::new(),
        }
    }

    pub(super) fn start(self) -> Result<Entities, EntitiesError> {
        let path = "/entity".parse::<ActorPath>()?.child(&self.kind)?;
        if !self.shards.is_power_of_two() || !(16..=MAX_SHARDS).contains(&self.shards) {
            return Err(EntitiesError::Shards { shards: self.shards });
        }
        if (self.takes_over_after.is_some()
            || self.is_remembered
            || self.turns.is_task
            || self.turns.max_state_bytes.is_some()
            || !self.factory.indexes.is_empty())
            && self.store.is_none()
        {
            return Err(EntitiesError::NotKept { kind: self.kind });
        }
        if self.store.as_ref().is_some_and(|store| store.backend().check_not_read_only().is_err()) {
            return Err(EntitiesError::ReadOnlyStore { kind: self.kind });
        }
        self.durable.check(&self.kind, self.store.as_ref(), |message_type| {
            self.accepted.iter().any(|(accepted, _)| *accepted == message_type)
        })?;
        self.check_persistence()?;
        if let Some(codec) = self.factory.codec.as_ref().filter(|_| self.store.is_some()) {
            let refusal = |why| EntitiesError::StateType { kind: self.kind.clone(), why };
            (codec.check_format)().map_err(refusal)?;
        }
        let core = Arc::clone(self.node.core());
        let kinds: Arc<KindRegistry> = core.slots.get().ok_or(EntitiesError::Stopped)?;
        let is_host = self.selector.includes(kinds.cluster.profile());
        if is_host && kinds.cluster.needs_members_file() {
            return Err(EntitiesError::NoMembersFile { kind: self.kind });
        }
        if let Some(store) = self.store.as_ref().filter(|_| is_host) {
            id_types::check(store, &self.kind, &self.durable.collections)?;
        }
        let kind = kinds.kind(&core, &self.kind).ok_or(EntitiesError::Stopped)?;
        let node = self.node.clone();
        let selector = self.selector.clone();
        *kind.placement.lock() = selector.to_string();
        *kind.takeover.lock() = self.takeover;
        let takes_over_after = self.takes_over_after;
        let store = self.store.clone();
        let runtime = if is_host { Some(self.host(&kind, &kinds, path)?) } else { None };
        let coordinator =
            coordinator::register_singleton(&node, &kinds, &kind, selector, takes_over_after);
        let coordinator = coordinator.map_err(|error| match error {
            SingletonError::Taken { .. } => EntitiesError::Taken { kind: kind.name.to_string() },
            _ => EntitiesError::Stopped,
        })?;
        // Update the routing table now, so that this node immediately knows that the kind has a
        // host.
        kinds.poll_kind(&core, &kind);
        Ok(Entities { node: node.downgrade(), kind, runtime, coordinator, store })
    }

    /// Fails if the kind would lose data that the program may expect to be stored.
    fn check_persistence(&self) -> Result<(), EntitiesError> {
        match (self.persistence, &self.factory.codec) {
            (None | Some(Persistence::Keys), Some(codec)) if !codec.is_empty => {
                Err(EntitiesError::StateNotStored { kind: self.kind.clone() })
            }
            (Some(Persistence::States), None) => {
                Err(EntitiesError::NoState { kind: self.kind.clone() })
            }
            _ => Ok(()),
        }
    }

    /// Makes this node a host of the kind.
    fn host(
        mut self,
        kind: &Arc<Kind>,
        kinds: &KindRegistry,
        path: ActorPath,
    ) -> Result<Arc<EntityRuntime>, EntitiesError> {
        let core = Arc::clone(self.node.core());
        let full_path = path.at(core.address())?;
        let eligibility = self.store.as_ref().and_then(|store| {
            Eligibility::new(kind, core.address(), &kinds.cluster, store, self.is_only_host)
        });
        if let Some(eligibility) = &eligibility {
            eligibility.check(&core, kind)?;
        }
        let lease =
            self.store.as_ref().filter(|store| store.capabilities().is_shared).map(Store::leases);
        let inbox = self.take_inbox_options();
        let durable_store = self.store.as_ref().filter(|_| eligibility.is_some());
        let first_commit = durable_store.map(|store| first_commit::condition(&core, kind, store));
        let storage = self.take_storage(&core, kind, first_commit);
        let offer = Offer { of: self.shards, store: storage.store_id };
        let has_file = storage.has_file;
        let runtime = self.into_runtime(&core, kind, kinds, full_path, storage);
        inbox.register(&core, &path, kind, &runtime)?;

        let stopped = core.tasks.interrupted.child_token();
        kind.set_eligibility(eligibility);
        kind.host(&core, offer, has_file, Arc::clone(&runtime), stopped.clone().drop_guard());
        if runtime.dispatcher().is_some() {
            spawn_delivery(&core, kind, &runtime, stopped.clone());
        }
        if let Some(lease) = lease {
            let lease = core.lease_client(Arc::new(lease));
            let monitor = standby::Monitor {
                core,
                cluster: kinds.cluster.clone(),
                kind: Arc::clone(kind),
                runtime: Arc::clone(&runtime),
                lease,
            };
            monitor.spawn(stopped);
        }
        Ok(runtime)
    }

    fn take_inbox_options(&mut self) -> InboxOptions {
        InboxOptions {
            accepted: mem::take(&mut self.accepted),
            from: self.from.take(),
            is_readable: self.durable.is_readable,
            is_editable: self.durable.is_editable,
        }
    }

    /// Prepares the storage of the entities from the options that concern it.
    fn take_storage(
        &mut self,
        core: &Arc<Core>,
        kind: &Kind,
        first_commit: Option<FirstCommit>,
    ) -> Storage {
        let mut idle = mem::take(&mut self.idle);
        let Some(store) = self.store.take() else { return Storage::in_memory(idle) };
        let dispatcher = Arc::new(Dispatcher::new(
            core,
            store.clone(),
            Arc::clone(&kind.name),
            self.shards,
            mem::take(&mut self.durable.delivery),
            self.turns,
            &KnownHosts,
        ));
        // Register the store, so that its errors are reported as problems of this node.
        DeliveryRegistry::of(core).add_store(&store);
        if self.factory.codec.is_some() && !self.is_remembered {
            idle = idle.or_timeout(DEFAULT_IDLE_TIMEOUT);
        }
        let store_id = store.id();
        let has_file = !store.capabilities().is_shared;
        let has_states = store.backend().has_local_states(&kind.name);
        kind.has_used_file.store(has_states, std::sync::atomic::Ordering::Relaxed);
        let journals = mem::take(&mut self.durable.journals);
        let store = EntityStore::new(Arc::clone(&kind.name), store, journals)
            .with_first_commit(first_commit)
            .with_collections(mem::take(&mut self.durable.collections));
        Storage { store: Some(store), dispatcher: Some(dispatcher), store_id, has_file, idle }
    }

    /// Creates the runtime, which runs this node's entities of the kind.
    fn into_runtime(
        self,
        core: &Arc<Core>,
        kind: &Kind,
        kinds: &KindRegistry,
        path: ActorPath,
        storage: Storage,
    ) -> Arc<EntityRuntime> {
        let total_bytes = core.settings.entity.max_waiting;
        let config = RuntimeConfig {
            kind: Arc::clone(&kind.name),
            path,
            factory: self.factory,
            store: storage.store,
            dispatcher: storage.dispatcher,
            turns: self.turns,
            shard_count: self.shards,
            limits: QueueLimits { messages: self.max_queued, bytes: MAX_QUEUE_BYTES, total_bytes },
            idle: storage.idle,
        };
        let membership = Arc::clone(&kinds.membership);
        let runtime = EntityRuntime::new(core, membership, Arc::clone(&kinds.queued_bytes), config);
        if self.is_remembered {
            runtime.remember();
        }
        runtime
    }
}

/// The options that determine which messages a host accepts, and from whom.
struct InboxOptions {
    accepted: Vec<(TypeId, AcceptorFactory)>,
    from: Option<Peers>,
    is_readable: bool,
    is_editable: bool,
}

impl InboxOptions {
    /// Registers the mailboxes of the kind at `path`. The runtime keeps the registration.
    fn register(
        self,
        core: &Arc<Core>,
        path: &ActorPath,
        kind: &Arc<Kind>,
        runtime: &Arc<EntityRuntime>,
    ) -> Result<(), EntitiesError> {
        let target = InboxTarget {
            core: Arc::downgrade(core),
            kind: Arc::clone(kind),
            runtime: Arc::clone(runtime),
        };
        let reads = if self.is_readable {
            ReadInbox::Readable(Reader::new(target.clone()))
        } else {
            ReadInbox::Private
        };
        let edits =
            if self.is_editable { EditInbox::open(target.clone()) } else { EditInbox::Closed };
        let acceptors = acceptors(self.accepted, target, reads, edits);
        let registered = core.register(path, acceptors, WhenFull::HoldBack, self.from);
        let (registration, _) = registered.map_err(|error| match error {
            RegisterError::Taken { .. } => EntitiesError::Taken { kind: kind.name.to_string() },
            RegisterError::Stopped => EntitiesError::Stopped,
            other => EntitiesError::Register(other),
        })?;
        runtime.registered.get_or_init(|| registration);
        Ok(())
    }
}

/// Spawns the task that delivers the kind's stored messages until `stopped` is cancelled.
fn spawn_delivery(
    core: &Arc<Core>,
    kind: &Arc<Kind>,
    runtime: &Arc<EntityRuntime>,
    stopped: CancellationToken,
) {
    let delivery = delivery::run(Arc::clone(core), Arc::clone(kind), Arc::clone(runtime));
    #[cfg(feature = "testkit")]
    let delivery = timetable::register_during(core, kind, delivery);
    core.tasks.spawn(async move { _ = stopped.run_until_cancelled(delivery).await });
}

fn acceptors(
    accepted: Vec<(TypeId, AcceptorFactory)>,
    target: InboxTarget,
    reads: ReadInbox,
    edits: EditInbox,
) -> Vec<Box<dyn Acceptor>> {
    let mut acceptors = Vec::from_iter(accepted.into_iter().map(|(_, accept)| accept(&target)));
    // The registration must still fail for a kind that accepts nothing.
    if !acceptors.is_empty() {
        let reads = Arc::new(reads);
        acceptors.push(rejecting_acceptor(Arc::clone(&reads) as Arc<dyn Mailbox<Read>>));
        acceptors.push(rejecting_acceptor(reads as Arc<dyn Mailbox<ReadRows>>));
        acceptors.push(rejecting_acceptor(Arc::new(edits) as Arc<dyn Mailbox<_>>));
        let inbox = Arc::new(IdempotentInbox(target));
        acceptors.push(rejecting_acceptor(Arc::clone(&inbox) as Arc<dyn Mailbox<AskOnce>>));
        acceptors.push(rejecting_acceptor(inbox as Arc<dyn Mailbox<FingerprintedAsk>>));
    }
    acceptors
}

/// The default idle timeout of a persistent entity.
const DEFAULT_IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// The maximum number of queued bytes per entity.
const MAX_QUEUE_BYTES: usize = 16 * 1024 * 1024;
