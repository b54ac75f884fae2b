//! Entity runtime: the entities of one kind that run on this node.
//!
//! An idle entity is a row in its shard's table. An entity with messages also has a task, which
//! ends after the last message, so millions of idle entities cost only memory.
//!
//! ```text
//!  message ─▶ idle or absent entity ─▶ a task handles the queue ─▶ idle ─▶ passivated
//! ```
//!
//! One lock per shard covers queueing a message, taking the next message and removing a row. As a
//! result, no message is missed, and no message reaches an entity that is being removed.
//!
//! Only [`actor`] and the queue know the types of a kind, so that the rest is compiled once.

mod actor;
mod control;
pub(super) mod conversion;
pub(super) mod dispatch;
pub(super) mod factory;
mod handoff;
pub(super) mod stored;
#[cfg(test)]
mod tests;
mod timers;
pub(super) mod turns;
pub(super) mod watch_list;
pub(super) mod watchers;

use std::any::{Any, TypeId};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

pub(crate) use self::actor::{ActorVtable, AnyActor, BoxFuture};
use self::dispatch::decoders::Decoders;
use self::dispatch::hot_keys::{HotKeys, LONG_QUEUE};
use self::dispatch::idle::IdleTracker;
use self::dispatch::message::AnySlot;
pub(crate) use self::dispatch::message::reject;
pub(crate) use self::dispatch::message::{Message, Slot, Wrap, WrapBoxed};
use self::dispatch::remember::Remembered;
use self::dispatch::shard::{Row, Shard, Step};
use self::dispatch::shard_slot::{ShardGuard, ShardSlot};
use self::dispatch::suspension::MembershipGuard;
use self::dispatch::task::Task;
use self::factory::EntityFactory;
pub(crate) use self::handoff::gate::{Queues, Stage};
use self::handoff::transfer::Arrivals;
pub(crate) use self::handoff::transfer::QueuedTell;
use self::stored::dispatcher::Dispatcher;
use self::timers::Alarm;
pub(crate) use self::timers::MovedTimers;
pub(crate) use self::turns::timeout::untimed;
use self::watchers::Watchers;
use crate::codec::RemoteMessage;
use crate::event::Reason;
use crate::node::Received;
use crate::node::actor::staged::EntityHost;
use crate::node::core::Core;
use crate::node::mailbox::directory::RegistrationState;
use crate::node::peer::turn::Commit;
use crate::path::ActorPath;
use crate::service::entity::storage::persistence::EntityStore;
use crate::service::watch::Terminated;

/// The entities of one kind on this node.
pub(crate) struct EntityRuntime {
    this: Weak<Self>,
    core: Weak<Core>,
    kind: Arc<str>,
    /// The path of the kind on this node.
    path: ActorPath,
    /// The registration at `path`.
    pub(crate) registered: OnceLock<Arc<RegistrationState>>,
    pub(crate) factory: EntityFactory,
    /// The store of a persistent kind.
    store: Option<EntityStore>,
    /// The delivery of stored messages, for a persistent kind.
    dispatcher: Option<Arc<Dispatcher>>,
    turns: TurnOptions,
    alarm: Arc<Alarm>,
    /// Whether a commit has succeeded since the last check of the store.
    has_committed: AtomicBool,
    /// Present if the entities are remembered, and thus start without a message.
    remembered: OnceLock<Remembered>,
    /// The shards for which the store knows a later epoch, each with that epoch.
    overtaken: Mutex<Vec<(u16, u64)>>,
    membership: Arc<MembershipGuard>,
    limits: QueueLimits,
    /// One slot for each shard of the kind, empty unless this node owns the shard.
    shards: Box<[Mutex<ShardSlot>]>,
    /// The parent of the shards' tokens.
    interrupted: CancellationToken,
    /// The counter that assigns [`Shard::instance`].
    instances: AtomicU64,
    idle: IdleTracker,
    hot_keys: HotKeys,
    watchers: Watchers,
    pub(crate) observers: turns::observers::Observers,
    /// The number of entity tasks.
    tasks: AtomicUsize,
    /// The number of bytes queued for all entities of this node, across all kinds.
    queued_bytes: Arc<AtomicUsize>,
    /// Wakes the handoffs that wait for shards to pause or close.
    progress: Notify,
    /// Whether handoffs cancel running turns instead of waiting for them.
    is_urgent: AtomicBool,
    arrivals: Mutex<Arrivals>,
    decoders: RwLock<Decoders>,
    /// Present if the entities accept `Terminated` notifications.
    wrap_terminated: OnceLock<WrapBoxed<Terminated>>,
}

/// The configuration of an [`EntityRuntime`].
pub(crate) struct RuntimeConfig {
    pub(crate) kind: Arc<str>,
    /// The path of the kind on this node.
    pub(crate) path: ActorPath,
    pub(crate) factory: EntityFactory,
    /// The store of a persistent kind.
    pub(crate) store: Option<EntityStore>,
    pub(crate) dispatcher: Option<Arc<Dispatcher>>,
    pub(crate) turns: TurnOptions,
    pub(crate) shard_count: u16,
    pub(crate) limits: QueueLimits,
    pub(crate) idle: IdleTracker,
}

/// The options that determine how turns end.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TurnOptions {
    /// Whether an entity handles further messages before its earlier turns are committed.
    pub(crate) groups_commits: bool,
    /// The time after which a handler is dropped.
    pub(crate) timeout: Option<Duration>,
    /// For how long a host that is leaving waits for running tasks.
    pub(crate) stop_timeout: Option<Duration>,
    /// Whether the entities are tasks, which have no state and can be cancelled.
    pub(crate) is_task: bool,
    /// The encoded size beyond which a turn must not grow a state.
    pub(crate) max_state_bytes: Option<usize>,
}

/// The limits on queued messages.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QueueLimits {
    /// The maximum number of messages per entity.
    pub(crate) messages: usize,
    /// The maximum number of bytes per entity.
    pub(crate) bytes: usize,
    /// The maximum number of bytes for all entities of the node.
    pub(crate) total_bytes: usize,
}

/// Whether a message can be queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    Accepted,
    /// The node-wide limit is reached.
    NodeFull,
    /// The entity's queue is full.
    QueueFull,
    /// The shard is not open on this node.
    NotOwner,
}

impl EntityRuntime {
    pub(crate) fn new(
        core: &Arc<Core>,
        membership: Arc<MembershipGuard>,
        queued_bytes: Arc<AtomicUsize>,
        config: RuntimeConfig,
    ) -> Arc<Self> {
        let RuntimeConfig { kind, path, factory, store, turns, shard_count, limits, idle, .. } =
            config;
        Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            core: Arc::downgrade(core),
            kind,
            path,
            registered: OnceLock::new(),
            factory,
            store,
            dispatcher: config.dispatcher,
            turns,
            alarm: Arc::default(),
            has_committed: AtomicBool::new(false),
            remembered: OnceLock::new(),
            overtaken: Mutex::default(),
            membership,
            limits,
            shards: (0..shard_count).map(|_| Mutex::default()).collect(),
            interrupted: core.tasks.interrupted.clone(),
            instances: AtomicU64::new(0),
            idle,
            hot_keys: HotKeys::default(),
            watchers: Watchers::default(),
            observers: turns::observers::Observers::default(),
            tasks: AtomicUsize::new(0),
            queued_bytes,
            progress: Notify::new(),
            is_urgent: AtomicBool::new(false),
            arrivals: Mutex::default(),
            decoders: RwLock::default(),
            wrap_terminated: OnceLock::new(),
        })
    }

    /// Registers `M` as a message type that the entities accept.
    pub(crate) fn accept<M: RemoteMessage>(&self, wrap: WrapBoxed<M>) {
        if let Some(wrap) = (&wrap as &dyn Any).downcast_ref::<WrapBoxed<Terminated>>() {
            self.wrap_terminated.get_or_init(|| Arc::clone(wrap));
        }
        self.decoders.write().add(wrap);
    }

    /// Registers the wire names that the entities accept in encoded form.
    pub(crate) fn accept_encoded(&self, wire_names: Vec<String>, wrap: WrapBoxed<Received>) {
        self.decoders.write().add_encoded(wire_names, wrap);
    }

    /// Returns how many shards the kind has.
    pub(crate) fn shard_count(&self) -> u16 {
        u16::try_from(self.shards.len()).unwrap_or(u16::MAX)
    }

    /// Returns whether all entities are idle.
    pub(crate) fn is_idle(&self) -> bool {
        self.tasks.load(Ordering::Acquire) == 0
    }

    /// Returns whether a message of this size can be queued.
    pub(crate) fn admission(&self, shard: u16, key: &str, size: usize) -> Admission {
        if self.queued_bytes.load(Ordering::Relaxed) >= self.limits.total_bytes {
            return Admission::NodeFull;
        }
        let guard = self.lock_shard(shard);
        let Some(local) = guard.as_ref().filter(|local| !local.gate.is_closed()) else {
            return Admission::NotOwner;
        };
        match (local.tasks > 0).then(|| local.rows.get(key)).flatten() {
            Some(Row::Active(active))
                if active.queue.len() >= self.limits.messages
                    || active.queue.bytes() + size > self.limits.bytes =>
            {
                Admission::QueueFull
            }
            _ => Admission::Accepted,
        }
    }

    /// Queues a message that has passed the [capacity check](Self::admission), and starts the
    /// entity's task if necessary.
    pub(crate) fn push(&self, shard: u16, key: &Arc<str>, slot: &mut dyn AnySlot) {
        self.push_to(self.lock_shard(shard), shard, key, slot);
    }

    fn push_to(
        &self,
        mut guard: ShardGuard<'_>,
        shard: u16,
        key: &Arc<str>,
        slot: &mut dyn AnySlot,
    ) {
        let Some(local) = guard.as_mut().filter(|local| !local.gate.is_closed()) else {
            drop(guard);
            return slot.reject(Reason::MailboxGone);
        };
        let task = self.enqueue(local, shard, key, slot);
        drop(guard);
        if let Some(task) = task {
            task.spawn_with(slot);
            self.passivate_surplus();
        }
    }

    /// Queues a message. Returns a new task if the entity had no task, which must be
    /// [spawned with the slot](Task::spawn_with).
    fn enqueue(
        &self,
        local: &mut Shard,
        shard: u16,
        key: &Arc<str>,
        slot: &mut dyn AnySlot,
    ) -> Option<Task> {
        if let Some((queue, total)) = local.queue(key) {
            queue.push_back(slot, total);
            if queue.len() == LONG_QUEUE {
                local.long_queues.entry(Arc::clone(key)).or_default();
            }
            return None;
        }
        if local.gate.admits_turns() {
            return Task::new(self, local, shard, key, Some(Step::Handle));
        }
        let task = Task::new(self, local, shard, key, None)?;
        let (queue, total) = local.queue(key)?;
        queue.push_back(slot, total);
        Some(task)
    }

    /// Makes an entity look for due timers and stored messages. Returns a new task to spawn if the
    /// entity had no task.
    fn wake(&self, local: &mut Shard, shard: u16, key: &Arc<str>) -> Option<Task> {
        let Some((queue, _)) = local.queue(key) else {
            return Task::new(self, local, shard, key, None);
        };
        queue.wake();
        None
    }

    /// Returns whether actors are copies of a stored state, which another owner may change.
    fn caches_stored_state(&self) -> bool {
        self.store.is_some() && self.factory.codec.is_some()
    }
}

impl EntityHost for EntityRuntime {
    fn accepts(&self, message_type: TypeId) -> bool {
        self.decoders.read().accepts(message_type)
    }

    fn accepts_encoded(&self, wire_name: &str, payload: &[u8]) -> bool {
        let core = self.core.upgrade();
        core.is_some_and(|core| self.decoders.read().decode(&core, wire_name, payload).is_ok())
    }

    fn count_timers(&self, key: &str, except: &mut dyn Iterator<Item = &str>) -> usize {
        let guard = self.lock_shard(crate::service::entity::ids::shard_of(key, self.shard_count()));
        let timers = guard.as_ref().and_then(|local| local.timers.get(key));
        timers.map_or(0, |timers| timers.count_except(except))
    }

    fn store_time(&self) -> Option<u64> {
        self.dispatcher.as_ref().map(|dispatcher| dispatcher.clock.now())
    }

    fn durability(&self) -> Option<&dyn Any> {
        self.store.as_ref().map(|store| store as _)
    }

    fn commits(&self) -> Option<Commit> {
        match self.store {
            Some(_) => Some(Commit::InStore),
            None => self.factory.codec.is_some().then_some(Commit::InMemory),
        }
    }

    fn is_task(&self) -> bool {
        self.turns.is_task
    }
}
