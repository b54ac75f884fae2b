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

mod control;
mod gate;
mod passivation;
mod queue;
#[cfg(feature = "store")]
mod remember;
mod shard;
mod states;
mod task;
#[cfg(test)]
mod tests;
mod transfer;

use std::any::Any;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

pub(super) use self::control::Runs;
pub(super) use self::gate::{Queues, Stage};
pub(super) use self::queue::{Message, Wrap};
use self::queue::{Queued, reject};
#[cfg(feature = "store")]
use self::remember::Remembered;
use self::shard::{Life, Shard, Step};
use self::task::Task;
pub(super) use self::transfer::QueuedTell;
use self::transfer::{Arrivals, Decoder};
use super::factory::Recipe;
use super::idle::Idle;
use super::persistence::Keep;
use super::suspension::Pulse;
use super::watchers::Watchers;
use crate::codec::RemoteMessage;
use crate::event::Reason;
use crate::node::Actor;
use crate::node::core::Core;
use crate::node::mailbox::directory::Registered;
use crate::path::ActorPath;
use crate::service::watch::Terminated;

/// The entities of one kind on this node.
pub(super) struct Running<T, A> {
    own: Weak<Self>,
    core: Weak<Core>,
    kind: Arc<str>,
    /// The path of the kind on this node.
    path: ActorPath,
    /// The registration at `path`.
    pub(super) registered: OnceLock<Arc<Registered>>,
    recipe: Recipe<A>,
    /// The store of a persistent kind.
    keep: Option<Keep>,
    /// Whether a commit has succeeded since the last check of the store.
    has_committed: AtomicBool,
    /// Present if the entities are remembered, and thus start without a message.
    #[cfg(feature = "store")]
    remembered: OnceLock<Remembered>,
    /// The shards for which the store knows a later epoch, each with that epoch.
    overtaken: Mutex<Vec<(u16, u64)>>,
    pulse: Arc<Pulse>,
    bounds: Bounds,
    /// One slot for each shard of the kind, empty unless this node owns the shard.
    shards: Box<[Place<T, A>]>,
    /// The counter that assigns [`Shard::instance`].
    instances: AtomicU64,
    idle: Idle,
    watchers: Watchers,
    /// The number of entity tasks.
    tasks: AtomicUsize,
    /// The number of bytes queued for all entities of this node, across all kinds.
    waiting: Arc<AtomicUsize>,
    /// Wakes the handoffs that wait for shards to pause or close.
    progress: Notify,
    /// Whether handoffs cancel running turns instead of waiting for them.
    is_urgent: AtomicBool,
    arrivals: Mutex<Arrivals<A>>,
    /// One decoder per accepted message type, for the tells that arrive in a shard transfer.
    decoders: Mutex<Vec<Decoder<T>>>,
    /// Present if the entities accept `Terminated` notifications.
    wrap_terminated: OnceLock<Wrap<Terminated, T>>,
}

type Place<T, A> = Mutex<Option<Shard<T, A>>>;

/// The limits on queued messages.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bounds {
    /// The maximum number of messages per entity.
    pub(super) messages: usize,
    /// The maximum number of bytes per entity.
    pub(super) bytes: usize,
    /// The maximum number of bytes for all entities of the node.
    pub(super) all_bytes: usize,
}

/// Whether a message can be queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Room {
    Some,
    /// The node-wide limit is reached.
    Full,
    /// The entity's queue is full.
    Overflow,
    /// The shard is not open on this node.
    Elsewhere,
}

impl<T: Send + 'static, A: Actor<T>> Running<T, A> {
    pub(super) fn new(
        (core, pulse, waiting): (&Arc<Core>, Arc<Pulse>, Arc<AtomicUsize>),
        (kind, path): (Arc<str>, ActorPath),
        (recipe, keep, of): (Recipe<A>, Option<Keep>, u16),
        (bounds, idle): (Bounds, Idle),
    ) -> Arc<Self> {
        Arc::new_cyclic(|own| Self {
            own: Weak::clone(own),
            core: Arc::downgrade(core),
            kind,
            path,
            registered: OnceLock::new(),
            recipe,
            keep,
            has_committed: AtomicBool::new(false),
            #[cfg(feature = "store")]
            remembered: OnceLock::new(),
            overtaken: Mutex::default(),
            pulse,
            bounds,
            shards: (0..of).map(|_| Mutex::new(None)).collect(),
            instances: AtomicU64::new(0),
            idle,
            watchers: Watchers::default(),
            tasks: AtomicUsize::new(0),
            waiting,
            progress: Notify::new(),
            is_urgent: AtomicBool::new(false),
            arrivals: Mutex::default(),
            decoders: Mutex::default(),
            wrap_terminated: OnceLock::new(),
        })
    }

    /// Registers `M` as a message type that the entities accept.
    pub(super) fn accept<M: RemoteMessage>(&self, wrap: &Wrap<M, T>) {
        if let Some(wrap) = (wrap as &dyn Any).downcast_ref::<Wrap<Terminated, T>>() {
            self.wrap_terminated.get_or_init(|| Arc::clone(wrap));
        }
        self.decoders.lock().push(transfer::decoder(Arc::clone(wrap)));
    }

    /// Returns how many shards the kind has.
    pub(super) fn of(&self) -> u16 {
        u16::try_from(self.shards.len()).unwrap_or(u16::MAX)
    }

    /// Returns whether all entities are idle.
    pub(super) fn is_idle(&self) -> bool {
        self.tasks.load(Ordering::Acquire) == 0
    }

    /// Returns whether a message of this size can be queued.
    pub(super) fn room(&self, shard: u16, key: &str, size: usize) -> Room {
        if self.waiting.load(Ordering::Relaxed) >= self.bounds.all_bytes {
            return Room::Full;
        }
        let place = self.place(shard);
        let Some(here) = place.as_ref().filter(|here| !here.gate.is_closed()) else {
            return Room::Elsewhere;
        };
        match here.rows.get(key).map(|row| &row.life) {
            Some(Life::Active(active))
                if active.queue.len() >= self.bounds.messages
                    || active.queue.bytes() + size > self.bounds.bytes =>
            {
                Room::Overflow
            }
            _ => Room::Some,
        }
    }

    /// Queues a message that has passed the [capacity check](Self::room), and starts the entity's
    /// task if necessary.
    pub(super) fn push(&self, shard: u16, key: &Arc<str>, queued: Queued<T>) {
        self.push_to(self.place(shard), shard, key, queued);
    }

    fn push_to(
        &self,
        mut place: MutexGuard<'_, Option<Shard<T, A>>>,
        shard: u16,
        key: &Arc<str>,
        queued: Queued<T>,
    ) {
        let Some(here) = place.as_mut().filter(|here| !here.gate.is_closed()) else {
            drop(place);
            return reject(queued.envelope, Reason::MailboxGone);
        };
        let task = self.enqueue(here, shard, key, queued);
        drop(place);
        if let Some(task) = task {
            task.spawn();
            self.passivate_surplus();
        }
    }

    /// Queues a message. Returns a new task to spawn if the entity had no task.
    fn enqueue(
        &self,
        here: &mut Shard<T, A>,
        shard: u16,
        key: &Arc<str>,
        queued: Queued<T>,
    ) -> Option<Task<T, A>> {
        if let Some((queue, total)) = here.queue(key) {
            queue.push_back(queued, total);
            return None;
        }
        if here.gate.admits_turns() {
            return Task::new(self, here, shard, key, Some(Step::Handle(queued)));
        }
        let task = Task::new(self, here, shard, key, None)?;
        let (queue, total) = here.queue(key)?;
        queue.push_back(queued, total);
        Some(task)
    }

    /// Returns whether actors are copies of a stored state, which another owner may change.
    fn caches_stored_state(&self) -> bool {
        self.keep.is_some() && self.recipe.travel.is_some()
    }

    fn place(&self, shard: u16) -> MutexGuard<'_, Option<Shard<T, A>>> {
        let place = self.shards.get(usize::from(shard));
        place.unwrap_or_else(|| unreachable!("a host opens only shards of its kind")).lock()
    }
}
