//! Entities (cluster sharding): actors that are identified by a key, and run on one member at a
//! time.
//!
//! ```text
//! EntityRef ── key ─▶ shard ─▶ local routing table ─▶ /entity/KIND on the owner ─▶ entity
//!                                            ▲
//!                                            │ shard lists, published in shared state
//! coordinator (a singleton) ── commands ─▶ hosts
//! ```
//!
//! The keys of a kind are divided into *shards*. The members that run entities of the kind are its
//! *hosts*, and each shard is owned by one host at a time. The two state machines in
//! `tellwire_proto::entity` assign the shards and define the handoff protocol. This module drives
//! the state machines and runs the entities.

mod api;
#[cfg(test)]
mod compat_tests;
mod host;
mod inspect;
mod routing;
mod runtime;
mod storage;

use std::any::TypeId;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

#[cfg(feature = "store")]
use self::api::durable_options::DurableOptions;
#[cfg(feature = "store")]
pub use self::api::effects::PostTarget;
pub use self::api::encoded::{EncodedEntity, LeaseGate};
pub use self::api::typed::{PersistentEntity, TypedEntityRef};
use self::host::inbox::{Inbox, InboxTarget};
use self::host::kind::Kind;
use self::host::service::{KindRegistry, StoreCheck};
#[cfg(all(feature = "store", feature = "testkit"))]
use self::host::timetable;
use self::host::{coordinator, handoff, hints, service};
#[cfg(feature = "store")]
use self::host::{schedules, standby};
#[cfg(feature = "admin")]
pub(crate) use self::inspect::metrics;
#[cfg(feature = "store")]
pub(crate) use self::inspect::pending;
#[cfg(feature = "store")]
pub use self::inspect::pending::{MessageOrigin, PendingError, PendingMessage};
#[cfg(feature = "simulation")]
pub(crate) use self::inspect::simulation;
pub use self::routing::reference::EntityRef;
#[cfg(feature = "store")]
use self::runtime::dispatcher::Dispatcher;
use self::runtime::factory::{EntityFactory, Hooks};
use self::runtime::idle::IdleTracker;
use self::runtime::{
    EntityRuntime, Message, MovedTimers, QueueLimits, QueuedTell, RuntimeConfig, Slot, TurnOptions,
    Wrap, watch_list,
};
use self::storage::persistence::EntityStore;
use crate::codec::RemoteMessage;
use crate::hash::fnv1a;
#[doc(hidden)]
#[expect(deprecated, reason = "released programs use this path")]
pub use crate::node::Entity;
pub use crate::node::EntityId;
#[cfg(feature = "store")]
pub use crate::node::actor::staged::StoredMessage;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::node::hooks::ServicePlan;
use crate::node::mailbox::WhenFull;
use crate::node::mailbox::route::{Acceptor, rejecting_acceptor};
use crate::node::stateful::{Stateful, StatefulFn};
use crate::node::{Actor, Context, Mailbox, Node, Peers, RegisterError};
use crate::path::{ActorPath, PathError};
use crate::service::group::rendezvous::spread;
use crate::service::group::topic::Selector;
#[cfg(feature = "store")]
use crate::service::journal::{DeliveryRegistry, Store};
#[doc(no_inline)]
pub use crate::service::routing::{RouteAskError, RouteError};
use crate::service::singleton::{Singleton, SingletonError};
use crate::service::takeover::Takeover;
use crate::sharding::Offer;
use crate::sharding::pdu::{EntityAnswer, EntityPdu};

tokio::task_local! {
    /// The entity whose task is currently running.
    static HANDLING: EntityId;
}

/// A handle to an entity kind (a set of sharded actors) that was started on this node.
///
/// [`EntitiesBuilder::start`] returns the handle, which reports the local entities and shards and
/// can stop hosting the kind. To send to an entity, use [`Node::entity`]. The handle is cheap to
/// clone, and dropping it does not stop the entities.
///
/// # Examples
///
/// ```standalone_crate
/// # use std::time::Duration;
/// # use tellwire::{Node, node::Context};
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").single_node().start().await?;
/// let add = async |total: &mut u64, cents: u64, cx: &mut Context| {
///     *total += cents;
///     cx.reply(total)
/// };
/// let carts = node.entities_with("cart", 0_u64, add).start()?;
/// let _: u64 = node.entity("cart", "ada").ask(&250_u64, Duration::from_secs(5)).await?;
/// assert_eq!(carts.local_count(), 1);
///
/// carts.stop(Duration::from_secs(1)).await;
/// # Ok(()) }
/// ```
///
/// # Failure behavior
///
/// When this node leaves its cluster or [`stop`](Self::stop) is called, the local shards are handed
/// off to other hosts. The states of entities created with [`Node::entities_with`] move with their
/// shards. A state that is not persistent is lost if this node crashes or is downed, if no other
/// host exists, or if the handoff does not finish in time.
#[derive(Clone)]
pub struct Entities {
    node: crate::node::WeakNode,
    kind: Arc<Kind>,
    /// `None` if the placement restrictions exclude this node.
    runtime: Option<Arc<EntityRuntime>>,
    coordinator: Singleton,
    /// The store that the builder was given, even if this node is not a host.
    #[cfg(feature = "store")]
    store: Option<Store>,
}

/// Configures how this node hosts a kind of entities (sharded actors) that handle messages `T`.
///
/// [`Node::entities`] and [`Node::entities_with`] create the builder, and [`start`](Self::start)
/// makes the node a host of the kind. Every host of a kind should use the same options.
///
/// By default, an entity starts with its first message, stays in memory until its shard moves, and
/// loses its state if its node crashes. Use `persist_in` to persist the state, and
/// [`idle_after`](Self::idle_after) or [`max_active`](Self::max_active) to passivate idle entities.
///
/// # Examples
///
/// ```standalone_crate
/// # use std::time::Duration;
/// # use tellwire::{Node, node::Context};
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").single_node().start().await?;
/// let add = async |total: &mut u64, cents: u64, cx: &mut Context| {
///     *total += cents;
///     cx.reply(total)
/// };
/// node.entities_with("cart", 0_u64, add)
///     .shards(256)
///     .idle_after(Duration::from_secs(30 * 60))
///     .start()?;
/// # Ok(()) }
/// ```
///
/// # Failure behavior
///
/// The options are not validated until [`start`](Self::start), which returns an [`EntitiesError`]
/// if they are invalid. A node whose shard count or store differs from those of the other hosts
/// starts successfully, but hosts no entities, and reports the mismatch as a diagnostic.
#[must_use = "the entities do not run until `start` is called"]
pub struct EntitiesBuilder<T, A> {
    options: KindOptions,
    types: PhantomData<fn(T) -> A>,
}

/// The content of an [`EntitiesBuilder`], without its types.
struct KindOptions {
    node: Node,
    kind: String,
    factory: EntityFactory,
    selector: Selector,
    shards: u16,
    idle: IdleTracker,
    max_queued: usize,
    from: Option<Peers>,
    #[cfg(feature = "store")]
    store: Option<Store>,
    takes_over_after: Option<Duration>,
    takeover: Takeover,
    #[cfg(feature = "store")]
    is_remembered: bool,
    #[cfg(feature = "store")]
    durable: DurableOptions,
    turns: TurnOptions,
    accepted: Vec<(TypeId, AcceptorFactory)>,
}

type AcceptorFactory = Box<dyn FnOnce(&InboxTarget) -> Box<dyn Acceptor> + Send>;

/// Where a host keeps the entities of a kind: in memory, and optionally in a store.
struct Storage {
    store: Option<EntityStore>,
    /// The ID of the store, or 0 without a store.
    store_id: u128,
    /// Whether the store is a file that only this node has.
    has_file: bool,
    /// The passivation limits, whose defaults depend on the store.
    idle: IdleTracker,
}

impl Storage {
    fn in_memory(idle: IdleTracker) -> Self {
        Self { store: None, store_id: 0, has_file: false, idle }
    }
}

/// The error returned when an entity kind cannot be started on this node. Nothing was started.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EntitiesError {
    /// The kind has already been started on this node.
    #[error("entity kind `{kind}` is already started on this node")]
    Taken {
        /// The name of the kind.
        kind: String,
    },
    /// The name of the kind is not a valid path segment.
    #[error("invalid entity kind name: {0}")]
    Name(#[from] PathError),
    /// The shard count is not a power of two from 16 to 16,384.
    #[error("invalid shard count {shards}; expected a power of two from 16 to 16384")]
    Shards {
        /// The requested shard count.
        shards: u16,
    },
    /// `remembered`, `takes_over_after`, `emits` or `schedule` was used without
    /// [`persist_in`](EntitiesBuilder::persist_in). These options require a store.
    #[error(
        "entity kind `{kind}` has no store, which `remembered`, `takes_over_after`, `emits` and \
         `schedule` require; call `persist_in` as well"
    )]
    #[doc(alias = "NotPersistent")]
    NotKept {
        /// The name of the kind.
        kind: String,
    },
    /// A journal that was passed to `emits` is not in the kind's store.
    #[error("entity kind `{kind}` and its journal `{journal}` must be in the same store")]
    OtherStore {
        /// The name of the kind.
        kind: String,
        /// The name of the journal.
        journal: String,
    },
    /// A schedule that was passed to `schedule` is invalid.
    #[error("invalid schedule for the key `{key}` of entity kind `{kind}`: {reason}")]
    Schedule {
        /// The name of the kind.
        kind: String,
        /// The key of the entity.
        key: String,
        /// What is wrong with the schedule.
        reason: String,
    },
    /// The kind's mailbox could not be registered on this node.
    #[error(transparent)]
    Register(RegisterError),
    /// This node has stopped.
    #[error("this node has stopped")]
    Stopped,
}

debug_in_words!(EntitiesError);

impl Node {
    /// Returns a builder for a kind of entities (sharded actors) that consist of a state and a
    /// closure, as in [`spawn_with`](Self::spawn_with).
    ///
    /// An entity is identified by a key, starts with its first message, and runs on one member at a
    /// time. When members join or leave, entities move together with their states.
    ///
    /// ```standalone_crate
    /// # use std::time::Duration;
    /// # use tellwire::{Node, node::Context};
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").single_node().start().await?;
    /// let add = async |total: &mut u64, cents: u64, cx: &mut Context| {
    ///     *total += cents;
    ///     cx.reply(total)
    /// };
    /// node.entities_with("cart", 0_u64, add).start()?;
    /// let total: u64 = node.entity("cart", "ada").ask(&250_u64, Duration::from_secs(5)).await?;
    /// assert_eq!(total, 250);
    /// # Ok(()) }
    /// ```
    ///
    /// Start the kind on every node that should host its entities. By default, the state is held in
    /// memory, and is lost if the entity's node crashes.
    pub fn entities_with<S, M, F>(
        &self,
        kind: &str,
        state: S,
        handler: F,
    ) -> EntitiesBuilder<M, impl Actor<M> + use<S, M, F>>
    where
        S: RemoteMessage + Clone,
        M: RemoteMessage + Sync,
        F: for<'a> StatefulFn<'a, S, M> + Clone + Send + 'static,
    {
        let factory = EntityFactory::stateful::<S, M, F>(state, handler);
        EntitiesBuilder::<M, Stateful<S, F>>::new(self, kind, factory)
    }

    /// Returns a builder for a kind of entities (sharded actors) with a custom actor type.
    ///
    /// `factory` creates the actor for each key. The actor's state does not move with its shard, so
    /// the factory creates a new actor after a move. The actor's fields are never stored; for
    /// persistent state together with dependencies, implement [`PersistentEntity`].
    pub fn entities<M, A>(
        &self,
        kind: &str,
        factory: impl Fn(EntityId) -> A + Send + Sync + 'static,
    ) -> EntitiesBuilder<M, A>
    where
        M: RemoteMessage + Sync,
        A: Actor<M>,
    {
        let factory = EntityFactory { hooks: Hooks::PerActor, ..EntityFactory::new(factory) };
        EntitiesBuilder::new(self, kind, factory)
    }

    /// Returns a reference to an entity, regardless of which node runs the entity.
    ///
    /// A key must be 1 to 512 bytes long.
    #[must_use]
    pub fn entity(&self, kind: &str, key: &str) -> EntityRef {
        entity_ref(self.core(), kind, key)
    }
}

impl Context {
    /// Returns a reference to an entity, like [`Node::entity`].
    #[must_use]
    pub fn resolve_entity(&self, kind: &str, key: &str) -> EntityRef {
        entity_ref(self.core(), kind, key)
    }

    /// Cancels a [watch](Self::watch) on an entity, as [`unwatch`](Self::unwatch) does for an
    /// actor.
    pub fn unwatch_entity(&self, entity: &EntityRef) {
        watch_list::unwatch(self, entity);
    }
}

fn entity_ref(core: &Arc<Core>, kind: &str, key: &str) -> EntityRef {
    let kinds: Option<Arc<KindRegistry>> = core.slots.get();
    EntityRef::new(core, kinds.and_then(|kinds| kinds.kind(core, kind)), kind, key)
}

impl<T: Send + 'static, A: Actor<T>> EntitiesBuilder<T, A> {
    fn new(node: &Node, kind: &str, factory: EntityFactory) -> Self
    where
        T: RemoteMessage + Sync,
    {
        Self::with_defaults(node, kind, factory).accept_wrapped(Message::native())
    }

    /// Creates a builder for actors of other frameworks, which must finish stopping before the next
    /// actor for the same key starts. The builder accepts no message types yet.
    #[cfg(any(feature = "actix", feature = "kameo", feature = "ractor"))]
    pub(crate) fn for_adapter<F>(
        node: &Node,
        kind: &str,
        create: impl Fn(EntityId) -> A + Send + Sync + 'static,
        stop: fn(A) -> F,
        has_stopped: fn(&A) -> bool,
    ) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let factory = EntityFactory {
            stop: Some(Box::new(move |actor| Box::pin(stop(actor.into_inner())))),
            has_stopped: Some(Box::new(move |actor| has_stopped(actor.get()))),
            ..EntityFactory::new(create)
        };
        Self::with_defaults(node, kind, factory).takes_over_slowly()
    }

    fn with_defaults(node: &Node, kind: &str, factory: EntityFactory) -> Self {
        Self { options: KindOptions::new(node, kind, factory), types: PhantomData }
    }

    /// Restricts the entities to members with this role. After several calls, a member needs all of
    /// the roles.
    ///
    /// Nodes without the role can start the kind with the same code, and host no entities.
    pub fn role(mut self, role: impl Into<String>) -> Self {
        self.options.selector.roles.push(role.into());
        self
    }

    /// Restricts the entities to members in this data centre.
    pub fn data_centre(mut self, name: impl Into<String>) -> Self {
        self.options.selector.data_centre = Some(name.into());
        self
    }

    /// Makes the entities also accept messages of type `M`, which are converted into `T`.
    ///
    /// Messages of all accepted types share one queue, and keep their order.
    pub fn accept<M: RemoteMessage + Sync + Into<T>>(self) -> Self {
        self.accept_as(<M as Into<T>>::into)
    }

    pub(crate) fn accept_as<M: RemoteMessage + Sync>(
        self,
        convert: impl Fn(M) -> T + Send + Sync + 'static,
    ) -> Self {
        self.accept_wrapped(Message::converted(convert))
    }

    fn accept_wrapped<M: RemoteMessage + Sync>(mut self, wrap: Wrap<M, T>) -> Self {
        let accept = move |target: &InboxTarget| {
            target.runtime.accept(Slot::boxing(&wrap));
            let inbox = Inbox { target: target.clone(), wrap };
            rejecting_acceptor(Arc::new(inbox) as Arc<dyn Mailbox<M>>)
        };
        self.options.accepted.push((TypeId::of::<M>(), Box::new(accept)));
        self
    }

    /// Sets the number of shards. The default is 1,024.
    ///
    /// The keys are divided among the shards, and a shard always moves as a whole. The number must
    /// be a power of two from 16 to 16,384, and should be at least ten times the number of hosts.
    /// All hosts of a kind must use the same number, so a change requires a restart of all hosts.
    pub fn shards(mut self, shards: u16) -> Self {
        self.options.shards = shards;
        self
    }

    /// Passivates an entity that has received no message for `time`.
    ///
    /// Passivation discards a state that is not persistent, so such entities have no idle timeout
    /// by default.
    #[doc(alias = "passivation")]
    pub fn idle_after(mut self, time: Duration) -> Self {
        self.options.idle.timeout = Some(time);
        self
    }

    /// Limits the number of entities in memory on this node.
    ///
    /// Above the limit, the entities that have been idle longest are passivated, which discards
    /// states that are not persistent. An entity that has messages to handle is never passivated.
    pub fn max_active(mut self, count: usize) -> Self {
        self.options.idle.max_entities = Some(count);
        self
    }

    /// Persists the states of the entities in a store.
    ///
    /// A state is written after each message that changes the state, and the reply is sent once the
    /// write is durable. An entity is passivated after two idle minutes, unless
    /// [`idle_after`](Self::idle_after) sets another timeout. The next message reloads the state
    /// from the store.
    ///
    /// Writes of different entities share a transaction. With [group commit](Self::group_commit),
    /// the default for a [`PersistentEntity`], queued messages for one entity also share a write.
    ///
    /// With a database that all hosts share, the states outlive the hosts. A file store exists on
    /// only one node, so all entities run on that node, and other nodes host no entities of the
    /// kind.
    ///
    /// For [custom actor types](Node::entities), only the keys are stored, so that the entities can
    /// be [remembered](Self::remembered).
    #[cfg(feature = "store")]
    pub fn persist_in(mut self, store: &Store) -> Self {
        self.options.store = Some(store.clone());
        self
    }

    /// Starts all stored entities without a message whenever their shard opens: after a move, a
    /// crash, or a full cluster restart.
    ///
    /// Each node starts 1,000 entities per second, but an entity that receives a message starts
    /// immediately. Remembered entities are not passivated when idle, unless
    /// [`idle_after`](Self::idle_after) is set. To end an entity permanently, call
    /// [`forget`](Context::forget).
    ///
    /// The key of an entity is stored before its first message is handled. An entity that panics,
    /// stops or fails to start is restarted, with a backoff from 1 s to 30 s.
    #[cfg(feature = "store")]
    pub fn remembered(mut self) -> Self {
        self.options.is_remembered = true;
        self
    }

    /// Restarts the entities of a failed node as soon as the node's lease has expired. This is the
    /// default for built-in actors.
    ///
    /// The node cannot suspend an actor of another framework, and only stops delivering messages.
    /// Use this method for such actors if they have no timers or tasks, and their handlers are
    /// brief. All hosts should use the same setting.
    pub fn takes_over_quickly(mut self) -> Self {
        self.options.takeover = Takeover::Quick;
        self
    }

    /// Stops the entities when their node has had no lease for 5 s, and delays their restart by
    /// 6 s. This is the default for actors of other frameworks.
    ///
    /// Use this method for built-in actors that own tasks or threads. All hosts should use the same
    /// setting.
    pub fn takes_over_slowly(mut self) -> Self {
        self.options.takeover = Takeover::Slow;
        self
    }

    /// Lets other hosts take over the entities of a node that has been unreachable for `time`, and
    /// continue from the persistent states.
    ///
    /// Most clusters do not need this option, because they
    /// [fail over](crate::membership::failover::FailoverSettings) sooner and without an overlap. It
    /// helps in a cluster without a roster, where the entities otherwise wait until the node is
    /// removed. Five seconds are enough for most networks.
    ///
    /// The old owner may only be partitioned, and may still be running the entities. The store
    /// rejects the old owner's writes, so a message that changes a state fails there, but a
    /// read-only message may get a stale reply. Side effects outside the store may happen twice.
    ///
    /// A takeover requires more than half of the members, so the cluster needs at least three
    /// members. All hosts should use the same value.
    #[cfg(feature = "store")]
    pub fn takes_over_after(mut self, time: Duration) -> Self {
        self.options.takes_over_after = Some(time);
        self
    }

    /// Rolls a turn back if the handler returns an error: the state is restored, the staged effects
    /// and replies are discarded, and an ask fails with the text of the error.
    ///
    /// By default, the changes of a closure are kept even after an error, unless the message is a
    /// reminder or a post. A [`PersistentEntity`] always rolls back.
    pub fn rollback_on_error(mut self) -> Self {
        self.options.turns.rolls_back = true;
        self
    }

    /// Lets a persistent entity handle its queued messages while a commit is in flight, and commits
    /// those turns together. This multiplies the throughput of a single key.
    ///
    /// Replies and staged effects still wait for their commit. If a commit fails, all turns that
    /// have seen its state fail too. However, a handler's direct side effects, such as a `tell` or
    /// an HTTP request, may now depend on earlier turns that are never stored.
    ///
    /// Group commit is the default for a [`PersistentEntity`].
    pub fn group_commit(mut self) -> Self {
        self.options.turns.groups_commits = true;
        self
    }

    /// Disables [group commit](Self::group_commit), so that each turn starts from a durable state.
    pub fn commit_each_turn(mut self) -> Self {
        self.options.turns.groups_commits = false;
        self
    }

    /// Sets the maximum number of queued messages per entity. The default is 65,536.
    ///
    /// A queue is also limited to 16 MiB. Further messages are refused, so that a slow entity does
    /// not delay other entities.
    pub fn mailbox_capacity(mut self, messages: usize) -> Self {
        self.options.max_queued = messages;
        self
    }

    /// Accepts messages only from `peers`. By default, every admitted node may send to the
    /// entities.
    ///
    /// All hosts should use the same setting. The setting should admit the members, because hosts
    /// forward misrouted messages.
    pub fn only_from(mut self, peers: Peers) -> Self {
        self.options.from = Some(peers);
        self
    }

    /// Starts the kind on this node.
    ///
    /// # Errors
    ///
    /// Returns `EntitiesError` if the name or the options are invalid, the kind has already been
    /// started, or the node has stopped. Nothing was started.
    pub fn start(self) -> Result<Entities, EntitiesError> {
        self.options.start()
    }
}

impl KindOptions {
    fn new(node: &Node, kind: &str, factory: EntityFactory) -> Self {
        Self {
            node: node.clone(),
            kind: kind.to_owned(),
            factory,
            selector: Selector::default(),
            shards: 1_024,
            idle: IdleTracker::default(),
            max_queued: 65_536,
            from: None,
            #[cfg(feature = "store")]
            store: None,
            takes_over_after: None,
            takeover: Takeover::Quick,
            #[cfg(feature = "store")]
            is_remembered: false,
            #[cfg(feature = "store")]
            durable: DurableOptions::default(),
            turns: TurnOptions::default(),
            accepted: Vec::new(),
        }
    }

    fn start(self) -> Result<Entities, EntitiesError> {
        let path = "/entity".parse::<ActorPath>()?.child(&self.kind)?;
        if !self.shards.is_power_of_two() || !(16..=MAX_SHARDS).contains(&self.shards) {
            return Err(EntitiesError::Shards { shards: self.shards });
        }
        #[cfg(feature = "store")]
        if (self.takes_over_after.is_some() || self.is_remembered) && self.store.is_none() {
            return Err(EntitiesError::NotKept { kind: self.kind });
        }
        #[cfg(feature = "store")]
        self.durable.check(&self.kind, self.store.as_ref(), |message_type| {
            self.accepted.iter().any(|(accepted, _)| *accepted == message_type)
        })?;
        let core = Arc::clone(self.node.core());
        let kinds: Arc<KindRegistry> = core.slots.get().ok_or(EntitiesError::Stopped)?;
        let kind = kinds.kind(&core, &self.kind).ok_or(EntitiesError::Stopped)?;
        let node = self.node.clone();
        let selector = self.selector.clone();
        *kind.placement.lock() = selector.to_string();
        *kind.takeover.lock() = self.takeover;
        let takes_over_after = self.takes_over_after;
        #[cfg(feature = "store")]
        let store = self.store.clone();
        let runtime = if selector.includes(kinds.cluster.profile()) {
            Some(self.host(&kind, &kinds, path)?)
        } else {
            None
        };
        let coordinator =
            coordinator::register_singleton(&node, &kinds, &kind, selector, takes_over_after);
        let coordinator = coordinator.map_err(|error| match error {
            SingletonError::Taken { .. } => EntitiesError::Taken { kind: kind.name.to_string() },
            _ => EntitiesError::Stopped,
        })?;
        // Update the routing table now, so that this node immediately knows that the kind has a
        // host.
        kinds.poll_kind(&core, &kind);
        Ok(Entities {
            node: node.downgrade(),
            kind,
            runtime,
            coordinator,
            #[cfg(feature = "store")]
            store,
        })
    }

    /// Makes this node a host of the kind.
    fn host(
        self,
        kind: &Arc<Kind>,
        kinds: &KindRegistry,
        path: ActorPath,
    ) -> Result<Arc<EntityRuntime>, EntitiesError> {
        let core = Arc::clone(self.node.core());
        let full_path = path.at(core.address())?;
        let name = Arc::clone(&kind.name);
        let total_bytes = core.settings.entity.max_waiting;
        let limits = QueueLimits { messages: self.max_queued, bytes: MAX_QUEUE_BYTES, total_bytes };
        #[cfg(feature = "store")]
        let lease = self.store.as_ref().filter(|store| store.is_shared()).map(Store::leases);
        #[cfg(feature = "store")]
        let dispatcher = self.store.clone().map(|store| {
            let options = self.durable.delivery;
            Arc::new(Dispatcher::new(&core, store, Arc::clone(&name), self.shards, options))
        });
        #[cfg(feature = "store")]
        let storage = match self.store {
            Some(store) => {
                // Register the store, so that its errors are reported as problems of this node.
                DeliveryRegistry::of(&core).add_store(&store);
                self.factory.codec.iter().for_each(|codec| (codec.check_format)(&core));
                let persists_state = self.factory.codec.is_some();
                if !persists_state && !self.is_remembered {
                    tracing::warn!(
                        kind = %name,
                        "only the keys of these entities are stored, not their fields; implement \
                         `PersistentEntity` to store a state"
                    );
                }
                let has_default_timeout = persists_state && !self.is_remembered;
                let idle = if has_default_timeout {
                    self.idle.or_timeout(DEFAULT_IDLE_TIMEOUT)
                } else {
                    self.idle
                };
                let store_id = store.id();
                let has_file = !store.is_shared();
                let has_states = has_file && store.has_local_states(&name);
                kind.has_used_file.store(has_states, std::sync::atomic::Ordering::Relaxed);
                let store = Some(EntityStore::new(Arc::clone(&name), store, self.durable.journals));
                Storage { store, store_id, has_file, idle }
            }
            None => Storage::in_memory(self.idle),
        };
        #[cfg(not(feature = "store"))]
        let storage = Storage::in_memory(self.idle);
        let Storage { store, store_id, has_file, idle } = storage;
        let config = RuntimeConfig {
            kind: name,
            path: full_path,
            factory: self.factory,
            store,
            #[cfg(feature = "store")]
            dispatcher,
            turns: self.turns,
            shard_count: self.shards,
            limits,
            idle,
        };
        let membership = Arc::clone(&kinds.membership);
        let runtime =
            EntityRuntime::new(&core, membership, Arc::clone(&kinds.queued_bytes), config);
        #[cfg(feature = "store")]
        if self.is_remembered {
            runtime.remember();
        }
        let target = InboxTarget {
            core: Arc::downgrade(&core),
            kind: Arc::clone(kind),
            runtime: Arc::clone(&runtime),
        };
        let acceptors = self.accepted.into_iter().map(|(_, accept)| accept(&target)).collect();
        let registered = core.register(&path, acceptors, WhenFull::HoldBack, self.from);
        let (registration, _) = registered.map_err(|error| match error {
            RegisterError::Taken { .. } => EntitiesError::Taken { kind: kind.name.to_string() },
            RegisterError::Stopped => EntitiesError::Stopped,
            other => EntitiesError::Register(other),
        })?;
        runtime.registered.get_or_init(|| registration);
        let stopped = core.tasks.interrupted.child_token();
        let offer = Offer { of: self.shards, store: store_id };
        kind.host(&core, offer, has_file, Arc::clone(&runtime), stopped.clone().drop_guard());
        #[cfg(feature = "store")]
        if let Some(dispatcher) = runtime.dispatcher() {
            let delivery = Arc::clone(dispatcher).run(
                Arc::clone(&core),
                Arc::clone(kind),
                Arc::clone(&runtime),
            );
            #[cfg(feature = "testkit")]
            let delivery = timetable::register_during(&core, kind, delivery);
            let stopped = stopped.clone();
            core.tasks.spawn(async move { _ = stopped.run_until_cancelled(delivery).await });
        }
        #[cfg(feature = "store")]
        if let Some(lease) = lease {
            let monitor = standby::Monitor {
                core,
                cluster: kinds.cluster.clone(),
                kind: Arc::clone(kind),
                runtime: Arc::clone(&runtime),
                lease: Arc::new(lease),
            };
            monitor.spawn(stopped);
        }
        Ok(runtime)
    }
}

impl Entities {
    /// Returns the number of entities currently in memory on this node.
    #[must_use]
    pub fn local_count(&self) -> usize {
        self.runtime.as_ref().map_or(0, |runtime| runtime.entity_count())
    }

    /// Returns the shards that this node owns, each with its epoch.
    #[must_use]
    pub fn shards(&self) -> Vec<(u16, u64)> {
        self.kind.shards()
    }

    /// Stops hosting the kind on this node, and waits up to `wait` while the local shards are
    /// handed off to other hosts.
    ///
    /// Entities that remain after the timeout are stopped. The number of lost states is logged, and
    /// the report of a later shutdown is marked as incomplete.
    ///
    /// # Cancel safety
    ///
    /// This method is not cancel safe. If the future is dropped after its first poll, the handoff
    /// continues, but the kind may stay registered on this node, which prevents starting it again.
    pub async fn stop(self, wait: Duration) {
        let Some(node) = self.node.upgrade() else { return };
        let core = node.core();
        if self.runtime.is_some() {
            self.kind.leave(core);
            let kinds: Option<Arc<KindRegistry>> = core.slots.get();
            let discovery_deadline = kinds.map_or_else(now, |kinds| kinds.discovery_deadline(core));
            let started_at = now();
            let remaining = || wait.saturating_sub(now() - started_at);
            let kinds = std::slice::from_ref(&self.kind);
            let is_in_time =
                handoff::wait_for_handoffs(core, kinds, discovery_deadline, wait).await;
            // Without another host, the entities drain their queues on this node.
            if self.kind.close(core) {
                drop(tokio::time::timeout(remaining(), self.kind.drain()).await);
            }
            drop(tokio::time::timeout(remaining(), self.kind.wait_for_late_messages(core)).await);
            self.kind.report_remaining_states(core, is_in_time);
            core.unregister(&self.kind.path);
            self.kind.stop_hosting(core);
        }
        self.coordinator.stop();
        self.coordinator.wait_until_stopped().await;
    }
}

debug_by!(Entities, |entities| entities.kind.name);
debug_by!(EntitiesBuilder<T, A>, |builder| builder.options.kind);

/// Returns the shard of a key, given the shard count `shard_count`, which must be a power of two.
///
/// The shard consists of the leading bits of the key's hash, so doubling the count splits each
/// shard in two.
fn shard_of(key: &str, shard_count: u16) -> u16 {
    let bits = shard_count.trailing_zeros();
    let hash = spread(fnv1a(key.bytes()));
    u16::try_from(hash.checked_shr(u64::BITS - bits).unwrap_or(0)).unwrap_or(0)
}

/// The startup definition of the entity service.
pub(super) const SERVICE: ServicePlan = ServicePlan {
    path: Some(service::SERVICE_PATH),
    codecs: codecs![EntityPdu, EntityAnswer],
    allowed_senders: Peers::Members,
    start: service::start,
};

/// The service through which hosts compare their access to the store. The service also lists the
/// manifest that tells peers that this node accepts queued tells in a shard transfer.
pub(super) const STORE_CHECKS: ServicePlan = ServicePlan {
    path: Some(service::STORE_CHECK_PATH),
    codecs: codecs![StoreCheck, QueuedTell],
    allowed_senders: Peers::Members,
    start: service::start_store_checks,
};

/// The service that receives hints about stored messages. It also lists the manifest that tells
/// peers that this node accepts timers in a shard transfer.
pub(super) const DUE_HINTS: ServicePlan = ServicePlan {
    path: Some(hints::PATH),
    codecs: codecs![hints::Due, MovedTimers],
    allowed_senders: Peers::Members,
    start: hints::start,
};

/// The service that passes on the hints of clients.
#[cfg(feature = "store")]
pub(super) const RELAYED_HINTS: ServicePlan = ServicePlan {
    path: Some(hints::RELAY_PATH),
    codecs: codecs![hints::RelayedDue],
    allowed_senders: Peers::Any,
    start: hints::start_relay,
};

/// The service through which hosts compare their declared schedules.
#[cfg(feature = "store")]
pub(super) const SCHEDULES: ServicePlan = ServicePlan {
    path: Some(schedules::PATH),
    codecs: codecs![schedules::ScheduleQuery, schedules::ScheduleList],
    allowed_senders: Peers::Members,
    start: schedules::start,
};

/// The default idle timeout of a persistent entity.
#[cfg(feature = "store")]
const DEFAULT_IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// The maximum number of shards of a kind.
const MAX_SHARDS: u16 = 16_384;
/// The maximum number of queued bytes per entity.
const MAX_QUEUE_BYTES: usize = 16 * 1024 * 1024;

#[cfg(test)]
mod tests {
    use super::shard_of;

    /// All releases must map a key to the same shard.
    #[test]
    fn key_to_shard_mapping_is_stable_and_splits_when_count_doubles() {
        let keys = ["ada", "bob", "cart 7", "ключ", ""];
        let shards_for = |shards| keys.map(|key| shard_of(key, shards));
        for (coarse, fine) in shards_for(64).into_iter().zip(shards_for(128)) {
            assert_eq!(fine / 2, coarse);
        }
        assert_eq!(shards_for(64), [55, 21, 62, 35, 35]);
        let mut counts = [0_u32; 64];
        (0..64_000).for_each(|n| counts[usize::from(shard_of(&format!("key-{n}"), 64))] += 1);
        assert!(counts.iter().all(|count| (800..1_200).contains(count)), "{counts:?}");
    }
}
