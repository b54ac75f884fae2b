//! The builder that configures how this node hosts a kind.

use std::any::TypeId;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use super::entities::Entities;
use super::start::{KindOptions, Persistence};
use crate::codec::RemoteMessage;
use crate::node::mailbox::route::rejecting_acceptor;
use crate::node::{Actor, Mailbox, Node, Peers};
use crate::service::entity::error::EntitiesError;
use crate::service::entity::host::inbox::{Inbox, InboxTarget};
use crate::service::entity::runtime::factory::EntityFactory;
use crate::service::entity::runtime::{Message, Slot, Wrap};
use crate::service::journal::Store;
use crate::service::takeover::Takeover;

/// Configures how this node hosts a kind of entities (sharded actors) that handle messages `T`.
///
/// [`Node::entities`] and [`Node::entities_with`] create the builder, and [`start`](Self::start)
/// makes the node a host of the kind. Every host of a kind should use the same options.
///
/// An entity starts with its first message. A kind with a state must choose where the states are
/// kept, with [`persist_in`](Self::persist_in) or [`in_memory`](Self::in_memory). Use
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
///     .in_memory()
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
    pub(super) options: KindOptions,
    types: PhantomData<fn(T) -> A>,
}

impl<T: Send + 'static, A: Actor<T>> EntitiesBuilder<T, A> {
    pub(super) fn new(node: &Node, kind: &str, factory: EntityFactory) -> Self
    where
        T: RemoteMessage + Sync,
    {
        Self::with_defaults(node, kind, factory).accept_wrapped(Message::native())
    }

    /// Creates a builder for actors of other frameworks, which must finish stopping before the next
    /// actor for the same key starts. The builder accepts no message types yet.
    #[cfg(any(feature = "actix", feature = "kameo", feature = "ractor", feature = "tower"))]
    pub(crate) fn for_adapter<F>(
        node: &Node,
        kind: &str,
        create: impl Fn(crate::node::EntityId) -> A + Send + Sync + 'static,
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

    pub(super) fn with_defaults(node: &Node, kind: &str, factory: EntityFactory) -> Self {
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
    ///
    /// While a data centre is unreachable, the other members cannot know which shards it runs. A
    /// kind without this option therefore assigns no shards until that data centre returns or is
    /// downed manually, not even the shards of a host that crashes elsewhere. A kind with this
    /// option does not wait for other data centres, as long as one of its hosts is `Up`.
    ///
    /// A node that reaches no full member of its own data centre hosts no entities, but can still
    /// send to them.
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
    ///
    /// # Rebalancing
    ///
    /// The kind's coordinator, a singleton on the oldest host, assigns the shards so that the shard
    /// counts of the hosts differ by at most one. A new host receives shards once it is `Up` or
    /// `WeaklyUp`. Each second, at most a tenth of all shards are moved while they have active
    /// entities. Shards in which a handler has been running for a second or more move last.
    ///
    /// During a rolling update, shards are balanced only among hosts with the same `app_version`,
    /// and only once the set of hosts has been stable for 20 s.
    ///
    /// Rebalancing also waits while a member is unreachable, is draining or was just removed. After
    /// 30 s of waiting, or 2 minutes with mixed versions, the hosts that have been unchanged for
    /// 20 s are balanced among themselves. From 30 s, the coordinator's node names the other
    /// members in the diagnostic `entity.rebalance_delayed`.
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
    /// With a database that all hosts share, the states outlive the hosts. A kind in a file has a
    /// single host, which must call [`only_host`](Self::only_host) if it has seeds.
    ///
    /// The fields of a [custom actor](Node::entities) cannot be stored, so `start` refuses this
    /// option for such a kind; see [`persist_keys_in`](Self::persist_keys_in).
    ///
    /// # Failure behavior
    ///
    /// If a commit fails, an ask fails with
    /// [`AskError::ActorFailed`](crate::node::AskError::ActorFailed) and the store's error. A tell
    /// becomes a dead letter with the reason `ActorStopped`, also at its sender, and its staged
    /// replies and forwards are discarded. If the store refuses a write outright, for example
    /// because of a wrong password, the message fails immediately. The change was then not saved,
    /// so the message can be retried.
    ///
    /// A state that cannot be encoded is discarded, as after a panic. A host that cannot decode a
    /// stored state, such as one that a newer build has written, fails the entity's messages.
    ///
    /// A host with a different store than the other hosts, or with none, runs no entities of the
    /// kind for the lifetime of the cluster, even while all other hosts are away. To change the
    /// store, stop all members.
    ///
    /// [`PersistentEntity`]: crate::entity::PersistentEntity
    pub fn persist_in(mut self, store: &Store) -> Self {
        self.options.persistence = Some(Persistence::States);
        self.options.store = Some(store.clone());
        self
    }

    /// Stores the keys and the effects of [custom actors](Node::entities), or of the actors of
    /// another framework, but not their fields.
    ///
    /// The entities can then be [remembered](Self::remembered), and can use reminders, posts and
    /// events. The factory creates a new actor after each move or restart. `start` refuses this
    /// option for a kind with a state.
    pub fn persist_keys_in(mut self, store: &Store) -> Self {
        self.options.persistence = Some(Persistence::Keys);
        self.options.store = Some(store.clone());
        self
    }

    /// Keeps the states only in memory, as suits sessions and caches.
    ///
    /// A state moves with its shard, but is lost when its host crashes, when the last host stops,
    /// and when the entity is passivated. Reminders, posts and events are unavailable.
    ///
    /// The kind still has turns: its replies and effects wait until the handler has returned, but a
    /// stream opens at once. To allow a rollback, each turn clones the state of a closure or a
    /// protocol, and encodes the state of a `PersistentEntity`.
    ///
    /// A kind whose state is `()` needs neither this option nor a store.
    pub fn in_memory(mut self) -> Self {
        self.options.persistence = Some(Persistence::Memory);
        self.options.store = None;
        self
    }

    /// Declares that no other member hosts this kind, so that the kind may be stored in a file.
    ///
    /// A node needs the declaration if it has seeds other than itself, a source of seeds or a
    /// members file. Without it, several nodes could each use their own file, and the cluster could
    /// restart with an empty file. The option has no effect with any other store.
    ///
    /// While this node is down, messages to the entities wait. To run the same code on all members,
    /// also restrict the kind to a [`role`](Self::role) that only one member has.
    ///
    /// A second host runs no entities. Its `start` fails with [`EntitiesError::SecondHost`] if it
    /// already knows of the first host, or has met that host in an earlier run. To make such a node
    /// the host, stop the first host and call [`Store::reclaim_kind`]. If the files of both hosts
    /// have data, both hosts are refused until one file is reclaimed.
    pub fn only_host(mut self) -> Self {
        self.options.is_only_host = true;
        self
    }

    /// Starts all stored entities without a message whenever their shard opens: after a move, a
    /// crash, or a full cluster restart.
    ///
    /// Each node starts 1,000 entities per second, but an entity that receives a message starts
    /// immediately. Remembered entities are not passivated when idle, unless
    /// [`idle_after`](Self::idle_after) is set. To end an entity permanently, call
    /// [`forget`](crate::node::Context::forget).
    ///
    /// The key of an entity is stored before its first message is handled. An entity that panics,
    /// stops or fails to start is restarted, with a backoff from 1 s to 30 s. Only `forget`,
    /// `idle_after` and [`max_active`](Self::max_active) end the entity. The log and `explain`
    /// report failed starts, such as a panicking factory, a failed start hook or an unreadable
    /// state.
    pub fn remembered(mut self) -> Self {
        // A task has no state to remember, and resumes anyway.
        self.options.is_remembered = !self.options.turns.is_task;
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
    /// Most clusters do not need this option, because they [fail
    /// over](crate::membership::failover::FailoverSettings) sooner and without an overlap. It helps
    /// in a cluster without a roster, where the entities otherwise wait until the node is removed
    /// and a safety margin has passed. With this option, the delay is independent of the cluster
    /// size. Five seconds are enough for most networks.
    ///
    /// The old owner may only be partitioned, and may still be running the entities. The store
    /// rejects the old owner's writes, so a message that changes a state fails there, but a
    /// read-only message may get a stale reply. Side effects outside the store may happen twice.
    ///
    /// A takeover requires more than half of the members, so the cluster needs at least three
    /// members. If the failed node is the oldest host, and thus the coordinator, the other hosts
    /// still wait for its removal. All hosts should use the same value.
    pub fn takes_over_after(mut self, time: Duration) -> Self {
        self.options.takes_over_after = Some(time);
        self
    }

    /// Lets a persistent entity handle its queued messages while a commit is in flight, and commits
    /// those turns together. This multiplies the throughput of a single key.
    ///
    /// Replies and staged effects still wait for their commit. If a commit fails, all turns that
    /// have seen its state fail too. However, a handler's direct side effects, such as an HTTP
    /// request, may now depend on earlier turns that are never stored.
    ///
    /// Group commit is the default for a [`PersistentEntity`] and for a protocol. It is not the
    /// default for a closure or a custom actor, because such a side effect cannot be undone if the
    /// commit fails.
    ///
    /// [`PersistentEntity`]: crate::entity::PersistentEntity
    pub fn group_commit(mut self) -> Self {
        self.options.turns.groups_commits = true;
        self
    }

    /// Disables [group commit](Self::group_commit), so that each turn starts from a durable state.
    pub fn commit_each_turn(mut self) -> Self {
        self.options.turns.groups_commits = false;
        self
    }

    /// Drops a handler or a hook that is still running after `time`. The default is five minutes
    /// for tasks, and no limit for entities.
    ///
    /// As after a panic, the turn is rolled back and the entity is activated again. An ask fails, a
    /// tell becomes a dead letter, and a stored message or a task has a failed attempt. The error
    /// and the log name the key and the step that has timed out.
    ///
    /// The timeout ends any code that yields to tokio, even a loop whose awaits are always ready,
    /// but not code that blocks its thread. A kameo or ractor actor is killed. actix cannot kill an
    /// actor, and kameo cannot interrupt `on_stop`, so in these two cases the old code keeps
    /// running while the entity continues with a new actor.
    ///
    /// The timeout does not cover a reply that follows the return of the handler, such as a tower
    /// response, unless the message or the reply is stored.
    pub fn turn_timeout(mut self, time: Duration) -> Self {
        self.options.turns.timeout = Some(time);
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
    /// The option applies only on the node that sets it, so all hosts should use the same setting.
    /// Any member can start the kind without the option, receive shards with their states, and
    /// admit any sender. Posts arrive through the store, and are not restricted.
    ///
    /// The setting should admit the hosts, because they forward misrouted messages. With
    /// `Peers::Local` or `Peers::Nobody`, a node reaches only the entities on hosts whose setting
    /// admits the node.
    ///
    /// When a shard moves, its queued tells move only between hosts that the setting admits.
    /// Otherwise the old owner works through the queues first. The new owner trusts the old owner
    /// for the senders of those tells, as it does for the states.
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

debug_by!(EntitiesBuilder<T, A>, |builder| builder.options.kind);
