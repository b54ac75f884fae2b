//! Entities: actors known by a key, each running in one place.
//!
//! ```text
//!  EntityRef ── key ─▶ shard ─▶ its home, from this node's own table ─▶ /entity/KIND there ─▶ the entity
//!                                  ▲
//!  coordinator (a singleton) ── orders ─▶ hosts ── what each has, in the shared states
//! ```
//! The keys of a kind fall into *shards*, and each shard has one *home* among the *hosts*: the
//! members that run entities of the kind. The two machines in `tellwire_proto::entity` say which
//! one, and how a shard goes from one to the other; here is what carries that out, and what runs.

mod coordinate;
mod diagnostics;
mod failover_log;
#[cfg(feature = "admin")]
pub(crate) mod figures;
mod hand_off;
mod homes;
mod idle;
mod inbox;
#[cfg(feature = "store")]
mod keep;
#[cfg(not(feature = "store"))]
#[path = "no_keep.rs"]
mod keep;
mod kind;
#[cfg(test)]
mod older;
mod pulse;
mod recipe;
mod reference;
mod run;
mod service;
#[cfg(feature = "store")]
mod standby;
mod untyped;
mod watch;
mod watching;

use std::sync::Arc;
use std::time::Duration;

use self::idle::Idle;
use self::inbox::Inbox;
#[cfg(feature = "store")]
use self::keep::Keep;
use self::kind::Kind;
use self::recipe::Recipe;
pub use self::reference::EntityRef;
use self::run::{Bounds, Message, QueuedTell, Running, Runs, Wrap};
use self::service::{Kinds, StoreCheck};
use crate::codec::RemoteMessage;
use crate::entity::Offer;
use crate::entity::pdu::{EntityAnswer, EntityPdu};
use crate::hash::fnv1a;
pub use crate::node::Entity;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::node::door::ServicePlan;
use crate::node::mailbox::WhenFull;
use crate::node::mailbox::route::{Acceptor, rejecting_acceptor};
use crate::node::stateful::{Stateful, StatefulFn};
use crate::node::{Actor, Context, Mailbox, Node, Peers, RegisterError};
use crate::path::{ActorPath, PathError};
use crate::service::group::keys::spread;
use crate::service::group::topic::Selector;
#[cfg(feature = "store")]
use crate::service::journal::{Outflows, Store};
use crate::service::singleton::{Singleton, SingletonError};

tokio::task_local! {
    /// The entity on whose task the caller runs.
    static HANDLING: Entity;
}

/// The part of this node in a kind of entities.
#[derive(Clone)]
pub struct Entities {
    node: crate::node::WeakNode,
    kind: Arc<Kind>,
    /// None on a node that is to run none.
    running: Option<Arc<dyn Runs>>,
    coordinator: Singleton,
}

/// Configures how this node hosts a kind of entities (sharded actors) that handle messages `T`.
///
/// [`Node::entities`] and [`Node::entities_with`] create the builder, and [`start`](Self::start)
/// makes the node a host of the kind. Every host of a kind should use the same options.
///
/// By default, an entity starts with its first message, stays in memory until its shard moves, and
/// loses its state if its node crashes. Use `kept_in` to persist the state, and
/// [`idle_after`](Self::idle_after) or [`at_most`](Self::at_most) to passivate idle entities.
#[must_use = "it begins with `start`"]
pub struct EntitiesBuilder<T, A> {
    node: Node,
    kind: String,
    recipe: Recipe<A>,
    selector: Selector,
    shards: u16,
    idle: Idle,
    queue: usize,
    from: Option<Peers>,
    #[cfg(feature = "store")]
    store: Option<Store>,
    takes_over_after: Option<Duration>,
    #[cfg(feature = "store")]
    is_remembered: bool,
    accepted: Vec<Accept<T, A>>,
}

type Accept<T, A> = Box<dyn FnOnce(&Place<T, A>) -> Box<dyn Acceptor> + Send>;

/// What the mailboxes of a kind lead to.
struct Place<T, A> {
    core: Arc<Core>,
    kind: Arc<Kind>,
    running: Arc<Running<T, A>>,
}

/// Why this node runs no entities of a kind. Nothing was started.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EntitiesError {
    /// This node runs entities of that kind already; the caller's fault.
    #[error("this node runs entities of the kind `{kind}` already")]
    Taken {
        /// The kind.
        kind: String,
    },
    /// The kind cannot be the last part of a path; the caller's fault.
    #[error("the kind of the entities is no name of an actor: {0}")]
    Name(#[from] PathError),
    /// A number of shards that is no power of two from 16 to 16 384; the caller's fault.
    #[error("there cannot be {shards} shards: take a power of two from 16 to 16384")]
    Shards {
        /// The number.
        shards: u16,
    },
    /// They were to begin elsewhere or again with what no store [keeps](EntitiesBuilder::kept_in);
    /// the caller's fault.
    #[error("nothing of the entities of the kind `{kind}` is kept: call `kept_in` as well")]
    NotKept {
        /// The kind.
        kind: String,
    },
    /// This node takes no messages for them.
    #[error(transparent)]
    Register(RegisterError),
    /// This node has stopped.
    #[error("this node has stopped")]
    Stopped,
}

debug_in_words!(EntitiesError);

impl Node {
    /// Runs entities of a kind on this node: actors that are known by a key. Each is made of a
    /// state and a closure, as for [`spawn_with`](Self::spawn_with), begins with its first message,
    /// and runs on one member at a time. When members come and go it moves, with its state.
    ///
    /// ```standalone_crate
    /// # use std::time::Duration;
    /// # use tellwire::{Node, node::Context};
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").start().await?;
    /// # node.cluster().join([node.address()]).await?;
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
    /// All nodes that are to run some call this. The state is in memory: it goes along when the
    /// entity moves, and is lost if its node crashes.
    pub fn entities_with<S, M, F>(
        &self,
        kind: &str,
        state: S,
        handle: F,
    ) -> EntitiesBuilder<M, impl Actor<M> + use<S, M, F>>
    where
        S: RemoteMessage + Clone,
        M: RemoteMessage + Sync,
        F: for<'a> StatefulFn<'a, S, M> + Clone + Send + 'static,
    {
        let recipe = Recipe::<Stateful<S, F>>::stateful(state, handle);
        EntitiesBuilder::new(self, kind, recipe)
    }

    /// The same for an actor of yours, which a factory makes for each key. After a move it begins
    /// anew.
    pub fn entities<M, A>(
        &self,
        kind: &str,
        factory: impl Fn(Entity) -> A + Send + Sync + 'static,
    ) -> EntitiesBuilder<M, A>
    where
        M: RemoteMessage + Sync,
        A: Actor<M>,
    {
        EntitiesBuilder::new(
            self,
            kind,
            Recipe { begin: Box::new(factory), travel: None, end: None, has_ended: None },
        )
    }

    /// Returns a handle to an entity, wherever it runs. Keys are texts of 1 to 512 bytes.
    #[must_use]
    pub fn entity(&self, kind: &str, key: &str) -> EntityRef {
        find(self.core(), kind, key)
    }
}

impl Context {
    /// Returns a handle to an entity, as [`Node::entity`] does.
    #[must_use]
    pub fn resolve_entity(&self, kind: &str, key: &str) -> EntityRef {
        find(self.core(), kind, key)
    }

    /// Ends a [watch](Self::watch) of an entity, as [`unwatch`](Self::unwatch) does of an actor.
    pub fn unwatch_entity(&self, entity: &EntityRef) {
        watching::end(self, entity);
    }
}

fn find(core: &Arc<Core>, kind: &str, key: &str) -> EntityRef {
    let kinds: Option<Arc<Kinds>> = core.slots.get();
    EntityRef::new(core, kinds.and_then(|kinds| kinds.kind(core, kind)), kind, key)
}

impl<T: Send + 'static, A: Actor<T>> EntitiesBuilder<T, A> {
    fn new(node: &Node, kind: &str, recipe: Recipe<A>) -> Self
    where
        T: RemoteMessage + Sync,
    {
        Self::of(node, kind, recipe).accept_wrapped(Message::own())
    }

    /// The same for actors that are to end before the next one of their key begins. They accept
    /// nothing yet.
    #[cfg(any(feature = "actix", feature = "kameo", feature = "ractor"))]
    pub(crate) fn of_residents<F>(
        node: &Node,
        kind: &str,
        begin: impl Fn(Entity) -> A + Send + Sync + 'static,
        end: fn(A) -> F,
        has_ended: fn(&A) -> bool,
    ) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let end = move |actor: A| -> self::recipe::Ending { Box::pin(end(actor)) };
        let recipe = Recipe {
            begin: Box::new(begin),
            travel: None,
            end: Some(Box::new(end)),
            has_ended: Some(has_ended),
        };
        Self::of(node, kind, recipe)
    }

    fn of(node: &Node, kind: &str, recipe: Recipe<A>) -> Self {
        Self {
            node: node.clone(),
            kind: kind.to_owned(),
            recipe,
            selector: Selector::default(),
            shards: 1_024,
            idle: Idle::default(),
            queue: 65_536,
            from: None,
            #[cfg(feature = "store")]
            store: None,
            takes_over_after: None,
            #[cfg(feature = "store")]
            is_remembered: false,
            accepted: Vec::new(),
        }
    }

    /// Runs them on members with this role only; called twice, on those with both. All nodes may
    /// start the kind alike then.
    pub fn role(mut self, role: impl Into<String>) -> Self {
        self.selector.roles.push(role.into());
        self
    }

    /// Runs them in this data centre only.
    pub fn data_centre(mut self, name: impl Into<String>) -> Self {
        self.selector.data_centre = Some(name.into());
        self
    }

    /// Lets them take messages of another type, in one order with the others.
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
        self.accepted.push(Box::new(move |place: &Place<T, A>| {
            place.running.accept(&wrap);
            let (core, kind) = (Arc::downgrade(&place.core), Arc::clone(&place.kind));
            let inbox = Inbox { core, kind, running: Arc::clone(&place.running), wrap };
            rejecting_acceptor(Arc::new(inbox) as Arc<dyn Mailbox<M>>)
        }));
        self
    }

    /// Sets into how many shards the keys fall, which move as a whole: a power of two from 16 to
    /// 16 384, ten or more for each host. Default 1 024. All hosts of a kind have to agree, for
    /// good.
    pub fn shards(self, shards: u16) -> Self {
        Self { shards, ..self }
    }

    /// Ends an entity that has had no message for so long. Its state is lost, so by default that
    /// never happens.
    pub fn idle_after(mut self, time: Duration) -> Self {
        self.idle.after = Some(time);
        self
    }

    /// Keeps this many on this node at most: those that have had no message for longest end, with
    /// their states. Who has something to do stays.
    pub fn at_most(mut self, count: usize) -> Self {
        self.idle.at_most = Some(count);
        self
    }

    /// Keeps the states in a store: each is written after a message that has changed it, and the
    /// reply leaves when that is durable. Entities that rest for two minutes end, unless
    /// [told otherwise](Self::idle_after), and go on from there with their next message.
    ///
    /// A database that all hosts share outlives them. A file is on one node, and so are all
    /// entities then: another one takes no part.
    ///
    /// Of [actors of yours](Node::entities) the keys alone are kept, so that they can be
    /// [remembered](Self::remembered).
    #[cfg(feature = "store")]
    pub fn kept_in(mut self, store: &Store) -> Self {
        self.store = Some(store.clone());
        self
    }

    /// Begins all entities again that are kept, without a message: wherever their shards open,
    /// after a move, a crash, or a restart of everything. 1 000 begin in a second on each node; one
    /// that gets a message does so at once. They do not end because they rest, unless
    /// [told otherwise](Self::idle_after), but by [`forget`](Context::forget).
    ///
    /// The key of an entity is stored before its first message is handled. An entity that panics,
    /// stops or fails to start is restarted, with a backoff from 1 s to 30 s.
    #[cfg(feature = "store")]
    pub fn remembered(self) -> Self {
        Self { is_remembered: true, ..self }
    }

    /// Lets others have the entities of a node that cannot be reached for so long, with their kept
    /// states, in place of waiting until it is removed: five seconds are enough for most networks.
    /// By default nobody takes over.
    ///
    /// The old node may still run them, as it may only be cut off. It can write no states any more:
    /// who would change one gets an error, and who only reads may get an old answer. What its
    /// entities do outside of the store they may do twice.
    /// Nobody takes over without more than half of the members, so there have to be three. All
    /// hosts should say the same.
    #[cfg(feature = "store")]
    pub fn takes_over_after(self, time: Duration) -> Self {
        Self { takes_over_after: Some(time), ..self }
    }

    /// Sets how many messages may wait for one entity. Default 65 536; also 16 MiB at most. More
    /// are refused, so that a slow entity holds up no other.
    pub fn queue(self, messages: usize) -> Self {
        Self { queue: messages, ..self }
    }

    /// Refuses the messages of all other peers: each node that was let in may send to them
    /// otherwise. All hosts should do the same, and let members in, who pass on what comes to the
    /// wrong host.
    pub fn only_from(self, peers: Peers) -> Self {
        Self { from: Some(peers), ..self }
    }

    /// Has this node run its part of them.
    ///
    /// # Errors
    /// [`EntitiesError`]: nothing was started.
    pub fn start(self) -> Result<Entities, EntitiesError> {
        let path = "/entity".parse::<ActorPath>()?.child(&self.kind)?;
        if !self.shards.is_power_of_two() || !(16..=MOST_SHARDS).contains(&self.shards) {
            return Err(EntitiesError::Shards { shards: self.shards });
        }
        #[cfg(feature = "store")]
        if (self.takes_over_after.is_some() || self.is_remembered) && self.store.is_none() {
            return Err(EntitiesError::NotKept { kind: self.kind });
        }
        let core = Arc::clone(self.node.core());
        let kinds: Arc<Kinds> = core.slots.get().ok_or(EntitiesError::Stopped)?;
        let kind = kinds.kind(&core, &self.kind).ok_or(EntitiesError::Stopped)?;
        let (node, selector) = (self.node.clone(), self.selector.clone());
        *kind.among.lock() = selector.to_string();
        let takes_over_after = self.takes_over_after;
        let running = match selector.includes(kinds.cluster.profile()) {
            true => Some(self.host(&kind, &kinds, path)?),
            false => None,
        };
        let coordinator = coordinate::stand_by(&node, &kinds, &kind, (selector, takes_over_after));
        let coordinator = coordinator.map_err(|error| match error {
            SingletonError::Taken { .. } => EntitiesError::Taken { kind: kind.name.to_string() },
            _ => EntitiesError::Stopped,
        })?;
        // So that this node knows at once that there is a host.
        kinds.look_at(&core, &kind);
        Ok(Entities { node: node.downgrade(), kind, running, coordinator })
    }

    /// Makes this node a host of the kind.
    fn host(
        self,
        kind: &Arc<Kind>,
        kinds: &Kinds,
        path: ActorPath,
    ) -> Result<Arc<dyn Runs>, EntitiesError> {
        let core = Arc::clone(self.node.core());
        let (whole, name) = (path.at(core.address())?, Arc::clone(&kind.name));
        let all_bytes = core.settings.entity.max_waiting;
        let bounds = Bounds { messages: self.queue, bytes: QUEUE_BYTES, all_bytes };
        #[cfg(feature = "store")]
        let lease = self.store.as_ref().filter(|store| store.is_shared()).map(Store::leases);
        #[cfg(feature = "store")]
        let (keep, store, idle) = match self.store {
            Some(store) => {
                // Its troubles are those of this node.
                Outflows::of(&core).add_store(&store);
                let is_state_kept = self.recipe.travel.is_some();
                let rests = is_state_kept && !self.is_remembered;
                let idle = if rests { self.idle.or_after(REST) } else { self.idle };
                let id = (store.id(), !store.is_shared());
                let has_states = !store.is_shared() && store.has_local_states(&name);
                kind.has_used_file.store(has_states, std::sync::atomic::Ordering::Relaxed);
                (Some(Keep::new(Arc::clone(&kind.name), store)), id, idle)
            }
            None => (None, (0, false), self.idle),
        };
        #[cfg(not(feature = "store"))]
        let (keep, store, idle) = (None, (0, false), self.idle);
        let recipe = (self.recipe, keep, self.shards);
        let shared = (&core, Arc::clone(&kinds.pulse), Arc::clone(&kinds.waiting));
        let running = Running::new(shared, (name, whole), recipe, (bounds, idle));
        #[cfg(feature = "store")]
        if self.is_remembered {
            running.remember();
        }
        let place = Place {
            core: Arc::clone(&core),
            kind: Arc::clone(kind),
            running: Arc::clone(&running),
        };
        let acceptors = self.accepted.into_iter().map(|accept| accept(&place)).collect();
        let registered = core.register(&path, acceptors, WhenFull::HoldBack, self.from);
        let (place, _) = registered.map_err(|error| match error {
            RegisterError::Taken { .. } => EntitiesError::Taken { kind: kind.name.to_string() },
            RegisterError::Stopped => EntitiesError::Stopped,
            other => EntitiesError::Register(other),
        })?;
        running.registered.get_or_init(|| place);
        let running: Arc<dyn Runs> = running;
        let stopped = core.tasks.interrupted.child_token();
        let offer = Offer { of: self.shards, store: store.0 };
        kind.host(&core, (offer, store.1), Arc::clone(&running), stopped.clone().drop_guard());
        #[cfg(feature = "store")]
        if let Some(lease) = lease {
            let monitor = standby::Monitor {
                core,
                cluster: kinds.cluster.clone(),
                kind: Arc::clone(kind),
                running: Arc::clone(&running),
                lease: Box::new(lease),
            };
            monitor.spawn(stopped);
        }
        Ok(running)
    }
}

impl Entities {
    /// Returns how many entities are here at the moment.
    #[must_use]
    pub fn here(&self) -> usize {
        self.running.as_ref().map_or(0, |running| running.here())
    }

    /// Returns the shards that are here, each with the number of its stay.
    #[must_use]
    pub fn shards(&self) -> Vec<(u16, u64)> {
        self.kind.shards()
    }

    /// Has this node run none of them any more: gives those that are here to other hosts, and waits
    /// for that, but not for longer than `wait`. What is left then ends: the log says how many
    /// states, and the report of a later shutdown is not whole.
    pub async fn stop(self, wait: Duration) {
        let Some(node) = self.node.upgrade() else { return };
        let core = node.core();
        if self.running.is_some() {
            self.kind.leave(core);
            let kinds: Option<Arc<Kinds>> = core.slots.get();
            let heard_by = kinds.map_or_else(now, |kinds| kinds.heard_by(core));
            let begun = now();
            let left = || wait.saturating_sub(now() - begun);
            let kinds = std::slice::from_ref(&self.kind);
            let is_in_time = hand_off::give_away(core, kinds, heard_by, wait).await;
            // Without another host, the entities work through their queues here.
            if self.kind.close(core) {
                drop(tokio::time::timeout(left(), self.kind.drain()).await);
            }
            drop(tokio::time::timeout(left(), self.kind.hear_out(core)).await);
            self.kind.note_left(core, is_in_time);
            core.unregister(&self.kind.path);
            self.kind.host_no_more(core);
        }
        self.coordinator.stop();
        self.coordinator.ended().await;
    }
}

debug_by!(Entities, |it| it.kind.name);
debug_by!(EntitiesBuilder<T, A>, |it| it.kind);

/// Returns the shard of a key, of so many; a power of two.
///
/// It is made of the leading bits of the hash, so each shard falls into two when there are twice as
/// many.
fn shard_of(key: &str, of: u16) -> u16 {
    let bits = of.trailing_zeros();
    let hash = spread(fnv1a(key.bytes()));
    u16::try_from(hash.checked_shr(u64::BITS - bits).unwrap_or(0)).unwrap_or(0)
}

/// The service, as nodes start it.
pub(super) const SERVICE: ServicePlan = ServicePlan {
    path: Some(service::SERVICE_PATH),
    codecs: codecs![EntityPdu, EntityAnswer],
    from: Peers::Members,
    start: service::start,
};

/// The service through which hosts compare their access to the store. It also lists the manifest by
/// which peers know that this node accepts queues with a shard.
pub(super) const STORE_CHECKS: ServicePlan = ServicePlan {
    path: Some(service::STORE_CHECK_PATH),
    codecs: codecs![StoreCheck, QueuedTell],
    from: Peers::Members,
    start: service::start_store_checks,
};

/// How long an entity with a kept state rests before it ends.
#[cfg(feature = "store")]
const REST: Duration = Duration::from_secs(120);
/// Shards that a kind may have.
const MOST_SHARDS: u16 = 16_384;
/// Bytes that may wait for one entity.
const QUEUE_BYTES: usize = 16 * 1024 * 1024;

#[cfg(test)]
mod tests {
    use super::shard_of;

    /// Nodes of all versions have to agree.
    #[test]
    fn the_shard_of_a_key_stays_the_same_and_halves() {
        let keys = ["ada", "bob", "cart 7", "ключ", ""];
        let of = |shards| keys.map(|key| shard_of(key, shards));
        for (half, whole) in of(64).into_iter().zip(of(128)) {
            assert_eq!(whole / 2, half);
        }
        assert_eq!(of(64), [55, 21, 62, 35, 35]);
        let mut counts = [0_u32; 64];
        (0..64_000).for_each(|n| counts[usize::from(shard_of(&format!("key-{n}"), 64))] += 1);
        assert!(counts.iter().all(|count| (800..1_200).contains(count)), "{counts:?}");
    }
}
