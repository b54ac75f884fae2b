//! Groups: sets of actors on any nodes, which every cluster member can address by a common name.
//!
//! ```text
//! join("/user/worker") ─▶ shared state table ─▶ local member list ─▶ tell_any, tell_by, tell_all
//!                                 ▲                     ▲
//!              removed when the actor terminates    ignored when its node is downed or removed
//! ```
//!
//! Each group membership is an entry in the replicated table that also holds the [shared
//! states](super::state), so sending a message requires no remote lookup. The entries count against
//! the table's limits.
//!
//! A node that has left its cluster but keeps running sees only its own actors, and refuses tells
//! to singletons. Other actors cannot join a singleton's group.

mod announce;
mod balance;
mod changes;
pub(crate) mod encoded;
mod gather;
mod member_list;
pub(super) mod publish;
pub(super) mod rendezvous;
pub(super) mod service;
mod streams;
pub(super) mod topic;
mod typed;
mod view;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::RwLock;

pub use self::changes::{GroupChange, GroupChanges};
pub use self::gather::Replies;
pub use self::publish::{
    PresenceChanges, PublishError, Published, Subscribe, SubscribeError, Subscription,
};
use self::service::Groups;
use self::topic::{GroupMember, Selector, Target, Topic};
pub use self::typed::TypedGroup;
use self::view::View;
use crate::codec::RemoteMessage;
use crate::node::core::Core;
use crate::node::hooks::ServicePlan;
use crate::node::{Node, Peers, RemoteRef, TellError};
use crate::path::{ActorPath, IntoActorPath, PathError};
use crate::service::first_contact::FirstContact;
use crate::service::routing::message::Message;
pub use crate::service::routing::{RouteAskError, RouteError};
use crate::service::state::{StateError, Write};

/// A handle to a named group of actors on any nodes of the cluster.
///
/// A message can go to any one member (load balancing), to the member that owns a key, or to all
/// members (broadcast). A message can also be [published](Self::publish) to the members and to
/// [subscribers](Self::subscribe). [`Node::group`] creates a handle, and clones refer to the same
/// group.
///
/// Each node routes by its own copy of the member list, which is eventually consistent. A tell is
/// delivered at most once, and messages that go to different members are not ordered.
///
/// # Examples
///
/// ```standalone_crate
/// # use std::time::Duration;
/// # use tellwire::{Node, node::Context};
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = Node::builder("Photos").listen("tcp://127.0.0.1:0").start().await?;
/// node.spawn("/user/worker", async |size: u32, cx: &mut Context| cx.reply(&(size / 10)))?;
/// let workers = node.group("thumbnailers");
/// workers.join("/user/worker")?;
/// let small: u32 = workers.ask_any(&1_000_u32, Duration::from_secs(1)).await?;
/// assert_eq!(small, 100);
/// # Ok(()) }
/// ```
///
/// # First contact
///
/// A node with seeds does not know its groups when it starts. A client learns them from the first
/// member that answers. A member fetches them when it first needs them, once all reachable members
/// know that it has joined. Until this *first contact*, a call behaves as follows:
///
/// - `tell_any`, `send_any`, `ask_any` and `ask_stream` use any known member at once, such as a
///   local actor. They wait or buffer only while no member is known, or while earlier tells to the
///   group are still buffered, so that tells keep their order.
/// - `tell_by`, `tell_all` and `publish` need all members, and buffer the message.
/// - `ask_all` and `when_members` wait.
///
/// The buffers have the limits of an outbox. A buffered tell to a group that turns out to be empty
/// is a dead letter.
///
/// The wait ends after `association.give_up_after` at the latest, and the node then uses the
/// members that it knows. A node that has no seeds other than itself does not wait.
///
/// # Failure behavior
///
/// An actor leaves the group when it terminates, or when its node is downed or removed. Members on
/// leaving or unreachable nodes are skipped while other members exist. A tell that was already
/// queued for a member is not sent to another member if the first member fails.
///
/// A tell to one member of an empty group fails with [`RouteError::Empty`], whereas
/// [`tell_all`](Self::tell_all) returns `Ok(0)`. The group of a [singleton](super::singleton) is an
/// exception: while a node is on standby, tells to one member are buffered and asks wait for the
/// singleton to start. A node that leaves its cluster first waits for those tells and asks.
pub struct Group {
    core: Arc<Core>,
    groups: Option<Arc<Groups>>,
    topic: Arc<Topic>,
    selector: Selector,
    sender: Option<Arc<str>>,
    repeats_lost_asks: bool,
    view: RwLock<Option<Arc<View>>>,
    /// The round-robin counter of a handle with a selector, shared by all handles with the same
    /// name and selector.
    round_robin: Option<Arc<AtomicUsize>>,
}

/// The error returned when an actor cannot join a group. Nothing was changed.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum GroupError {
    /// The name of the group is empty, or longer than 512 bytes.
    #[error("invalid group name: the name has {length} bytes, and must have 1 to 512")]
    Name {
        /// The length of the name in bytes.
        length: usize,
    },
    /// The actor is on another node. An actor must join a group on its own node.
    #[error("{path} is not on this node; an actor must join a group on its own node")]
    NotLocal {
        /// The actor's path.
        path: ActorPath,
    },
    /// The group belongs to a [singleton](super::singleton), which must be the only member.
    #[error("group `{name}` belongs to a singleton and cannot have other members")]
    Singleton {
        /// The name of the group.
        name: String,
    },
    /// The path is that of an entity kind, where a message without a key reaches no entity.
    #[error("entities at {path} cannot join a group; reach an entity with a post or a journal")]
    Entity {
        /// The path of the kind.
        path: ActorPath,
    },
    /// No actor is registered at the path, or the actor has terminated.
    #[error("no actor is registered at {path}")]
    NotRegistered {
        /// The requested path.
        path: ActorPath,
    },
    /// The actor path is invalid.
    #[error(transparent)]
    Path(#[from] PathError),
    /// The shared state table is full.
    #[error(transparent)]
    State(#[from] StateError),
    /// This node has stopped.
    #[error("this node has stopped")]
    Stopped,
}

/// The error returned when a broadcast could not be queued for some members. The message was queued
/// for all other members.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "broadcast failed for {} of {} members: {}",
    refused.len(),
    told + refused.len(),
    first_failure(refused)
)]
#[non_exhaustive]
pub struct BroadcastError {
    /// The number of members for which the message was queued.
    pub told: usize,
    /// The members that were skipped, each with the error. Before the
    /// [first contact](Group#first-contact), the list has only the known members, and may be empty.
    pub refused: Vec<(ActorPath, TellError)>,
}

debug_in_words!(GroupError, BroadcastError);

impl Node {
    /// Returns a handle to the group with this name.
    ///
    /// A name refers to the same group on every member of the cluster, and on every
    /// [client](crate::NodeBuilder::client) with seeds. On any other node, the group contains only
    /// local actors.
    #[must_use]
    pub fn group(&self, name: &str) -> Group {
        Group::named(self.core(), name)
    }

    /// Returns the names of all non-empty groups that this node knows, including the groups of
    /// singletons.
    #[must_use]
    pub fn groups(&self) -> Vec<String> {
        let groups: Option<Arc<Groups>> = self.core().slots.get();
        groups.map(|groups| groups.names()).unwrap_or_default()
    }
}

impl crate::node::Context {
    /// Returns a handle to a group, like [`Node::group`].
    #[must_use]
    pub fn group(&self, name: &str) -> Group {
        Group::named(self.core(), name)
    }
}

impl Group {
    fn named(core: &Arc<Core>, name: &str) -> Self {
        let groups: Option<Arc<Groups>> = core.slots.get();
        let topic = match &groups {
            Some(groups) => groups.topic(core, name),
            None => Arc::new(Topic::new(name)),
        };
        Self::new(Arc::clone(core), groups, topic)
    }

    fn new(core: Arc<Core>, groups: Option<Arc<Groups>>, topic: Arc<Topic>) -> Self {
        Self {
            core,
            groups,
            topic,
            selector: Selector::default(),
            sender: None,
            repeats_lost_asks: false,
            view: RwLock::default(),
            round_robin: None,
        }
    }

    /// Restricts this handle to members on nodes with this role. After several calls, a node needs
    /// all of the roles.
    #[must_use]
    pub fn role(mut self, role: impl Into<String>) -> Self {
        self.selector.roles.push(role.into());
        self.reset_view()
    }

    /// Restricts this handle to members in this data centre.
    #[must_use]
    pub fn data_centre(mut self, name: impl Into<String>) -> Self {
        self.selector.data_centre = Some(name.into());
        self.reset_view()
    }

    /// Names the local actor `sender` as the sender of all messages sent through this handle.
    #[must_use]
    pub fn sent_by(self, sender: &ActorPath) -> Self {
        Self { sender: Some(sender.local().into()), ..self }
    }

    /// Makes [`ask_any`](Self::ask_any) retry at another member if a member goes away before
    /// replying.
    ///
    /// Use this option only for idempotent messages, because the first member may already have
    /// processed the message.
    ///
    /// Each member is tried at most once. A member that panics or reports a failure ends the ask,
    /// because the next member would fail in the same way.
    #[must_use]
    pub fn repeat_lost_asks(self) -> Self {
        Self { repeats_lost_asks: true, ..self }
    }

    /// Adds a local actor to the group.
    ///
    /// The actor leaves the group automatically when the actor or its node terminates. The change
    /// is replicated to all cluster members, and reaches most members immediately. Use
    /// [`Write::reached`] to wait for the replication.
    ///
    /// # Errors
    ///
    /// Returns `GroupError` if the actor cannot join, for example because no local actor is
    /// registered at the path. Nothing was changed.
    pub fn join(&self, actor: impl IntoActorPath) -> Result<Write, GroupError> {
        let groups = self.groups.as_ref().ok_or(GroupError::Stopped)?;
        groups.join(&self.topic.name, actor.into_actor_path()?)
    }

    /// Removes a local actor from the group, without stopping the actor. Returns `None` if the
    /// actor was not in the group.
    ///
    /// # Errors
    ///
    /// Returns [`PathError`] if the path is invalid.
    pub fn leave(&self, actor: impl IntoActorPath) -> Result<Option<Write>, PathError> {
        let path = actor.into_actor_path()?;
        Ok(self.groups.as_ref().and_then(|groups| groups.leave(&self.topic.name, &path)))
    }

    /// Returns the name of the group.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.topic.name
    }

    /// Returns the members that this node knows, sorted by path.
    ///
    /// Members on leaving or unreachable nodes are omitted, unless the group would otherwise be
    /// empty and is not a singleton with a standby node. Before the
    /// [first contact](Self#first-contact), the list may be incomplete.
    #[must_use]
    pub fn members(&self) -> Vec<ActorPath> {
        self.view().members.iter().map(|member| member.path.clone()).collect()
    }

    /// Waits for the [first contact](Self#first-contact) and until the group has at least `count`
    /// members, and returns the members.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Returns [`GroupError::Stopped`] if this node stops first.
    pub async fn when_members(&self, count: usize) -> Result<Vec<ActorPath>, GroupError> {
        if self.is_starting() {
            FirstContact::wait(&self.core).await;
            if self.is_starting() {
                return Err(GroupError::Stopped);
            }
        }
        let mut changes = self.topic.changes.subscribe();
        loop {
            changes.mark_unchanged();
            let view = self.view();
            if view.members.len() >= count {
                return Ok(view.members.iter().map(|member| member.path.clone()).collect());
            }
            drop(view);
            tokio::select! { biased;
                () = self.core.tasks.closing.cancelled() => return Err(GroupError::Stopped),
                _ = changes.changed() => {}
            }
        }
    }

    /// Returns a stream of membership changes, which starts with the current members.
    ///
    /// Changes are coalesced. If a member leaves and returns between two polls of the stream, no
    /// change is reported.
    #[must_use]
    pub fn changes(&self) -> GroupChanges {
        GroupChanges::new(self.clone())
    }

    /// Sends a message to one member, without waiting.
    ///
    /// Members are chosen round-robin, but a busy member is skipped while other members are not
    /// busy. A member is busy if the member has pending asks from this node, or if flow control is
    /// holding back its tells.
    ///
    /// # Errors
    ///
    /// Returns `RouteError` if the group is empty or the message could not be queued. Nothing was
    /// sent.
    pub fn tell_any<M: RemoteMessage>(&self, message: &M) -> Result<(), RouteError> {
        balance::tell(self, message)
    }

    /// Like [`tell_any`](Self::tell_any), but waits until a member has capacity.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped before it completes, nothing is sent.
    ///
    /// # Errors
    ///
    /// Returns [`RouteError`] as `tell_any` does, but never [`TellError::Full`].
    pub async fn send_any<M: RemoteMessage + Sync>(&self, message: &M) -> Result<(), RouteError> {
        balance::send(self, message).await
    }

    /// Sends a message to one member and waits for the reply, with the timeout `wait`.
    ///
    /// The member with the fewest pending asks from this node is preferred. If the member has
    /// definitely not started to process the message, the ask is retried at the next member. If
    /// processing may have started, the ask fails instead, unless
    /// [`repeat_lost_asks`](Self::repeat_lost_asks) is set.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future cancels the ask and stops any
    /// retries, but a member may still process the message.
    ///
    /// # Errors
    ///
    /// Returns [`RouteAskError`] if no member is available or the ask fails.
    pub async fn ask_any<M, R>(&self, message: &M, wait: Duration) -> Result<R, RouteAskError>
    where
        M: RemoteMessage,
        R: RemoteMessage,
    {
        Ok(balance::ask(self, message, wait).await?.0)
    }

    /// Sends a message to the member that owns `key`, without waiting.
    ///
    /// Keys are assigned by rendezvous hashing, so a key maps to the same member while the
    /// membership is unchanged. When a member leaves, only its own keys move. When a member joins,
    /// only the keys that the new member receives move.
    ///
    /// # Errors
    ///
    /// Returns `RouteError` if the group is empty or the message could not be queued. Nothing was
    /// sent.
    pub fn tell_by<M: RemoteMessage>(&self, key: &str, message: &M) -> Result<(), RouteError> {
        let target = || Target::OwnerOf(key.into());
        if self.must_buffer() {
            return Ok(balance::buffer(self, target(), message)?);
        }
        let view = self.view();
        let Some(member) = view.by_key(key) else {
            return balance::tell_without_member(self, &view, target(), message);
        };
        Ok(self.actor(member)?.tell_as(self.sender.as_deref(), message)?)
    }

    /// Returns a reference to the member that currently [owns](Self::tell_by) `key`, for use with
    /// `send` or `ask`. Returns `None` if the group is empty.
    ///
    /// This method cannot wait for the [first contact](Self#first-contact). Call
    /// [`when_members`](Self::when_members) first.
    #[must_use]
    pub fn member_for(&self, key: &str) -> Option<RemoteRef> {
        self.reference(self.view().by_key(key)?)
    }

    /// Returns a reference to a member that names the sender of this handle.
    fn reference(&self, member: &GroupMember) -> Option<RemoteRef> {
        let actor = self.actor(member).ok()?.clone();
        Some(match &self.sender {
            Some(sender) => actor.sent_by_local(Arc::clone(sender)),
            None => actor,
        })
    }

    /// Broadcasts a message to all members without waiting, and returns the number of members.
    ///
    /// Each member costs a copy in the outbox. A member whose outbox is full is skipped, and does
    /// not delay the other members; the next broadcast starts with that member. To reach many
    /// members on a node, use [`publish`](Self::publish).
    ///
    /// Before the [first contact](Self#first-contact), the message is buffered for all members, and
    /// the result counts only those that this node knows already.
    ///
    /// # Errors
    ///
    /// Returns [`BroadcastError`] if the message could not be queued for some members. The error
    /// lists those members.
    pub fn tell_all<M: RemoteMessage>(&self, message: &M) -> Result<usize, BroadcastError> {
        self.broadcast(message)
    }

    fn broadcast(&self, message: &impl Message) -> Result<usize, BroadcastError> {
        let must_buffer = self.must_buffer();
        let view = self.view();
        if must_buffer && (!view.has_standby_nodes || self.is_starting()) {
            let buffered = balance::buffer(self, Target::All, message);
            return buffered.map(|()| view.members.len()).map_err(|error| {
                let paths = view.members.iter().map(|member| member.path.clone());
                let refused = paths.map(|path| (path, error.clone())).collect();
                BroadcastError { told: 0, refused }
            });
        }
        let sender = self.sender.as_deref();
        let count = view.members.len();
        let first = self.topic.broadcast_start.load(Ordering::Relaxed).min(count);
        let members = view.members.iter().enumerate();
        let mut refused = Vec::new();
        let mut told = 0;
        let mut next_start = None;
        for (index, member) in members.clone().skip(first).chain(members.take(first)) {
            match self.actor(member).and_then(|actor| message.tell(actor, sender, false)) {
                Ok(()) => told += 1,
                Err(error) => {
                    if told > 0 && error == TellError::Full {
                        next_start.get_or_insert(index);
                    }
                    refused.push((member.path.clone(), error));
                }
            }
        }
        if let Some(index) = next_start {
            self.topic.broadcast_start.store(index, Ordering::Relaxed);
        }
        refused.sort_by(|(one, _), (other, _)| one.cmp(other));
        if refused.is_empty() { Ok(told) } else { Err(BroadcastError { told, refused }) }
    }

    /// Returns whether this node is still waiting for its first contact.
    fn is_starting(&self) -> bool {
        self.groups.as_ref().is_some_and(|groups| groups.is_starting(&self.core))
    }

    /// Returns whether a tell has to wait for the first contact, or behind earlier tells. The
    /// members must be read after this call, because they may be incomplete before it.
    fn must_buffer(&self) -> bool {
        self.is_starting() || !self.topic.pending.is_empty()
    }

    fn actor<'a>(&self, member: &'a GroupMember) -> Result<&'a RemoteRef, TellError> {
        member.actor(&self.core).map_err(|_| TellError::Stopped)
    }

    /// Returns the cached member list, and refreshes the list after a change.
    fn view(&self) -> Arc<View> {
        let version = self.topic.version();
        if let Some(view) = self.view.read().as_ref().filter(|view| view.version == version) {
            return Arc::clone(view);
        }
        let Some(groups) = &self.groups else { return Arc::default() };
        let view = groups.view(&self.topic, &self.selector);
        *self.view.write() = Some(Arc::clone(&view));
        view
    }

    fn round_robin(&self) -> &AtomicUsize {
        self.round_robin.as_ref().unwrap_or(&self.topic.round_robin)
    }

    fn reset_view(self) -> Self {
        let round_robin =
            self.groups.as_ref().map(|groups| groups.round_robin(&self.topic.name, &self.selector));
        Self { view: RwLock::default(), round_robin, ..self }
    }
}

impl Clone for Group {
    fn clone(&self) -> Self {
        Self {
            core: Arc::clone(&self.core),
            groups: self.groups.clone(),
            topic: Arc::clone(&self.topic),
            selector: self.selector.clone(),
            sender: self.sender.clone(),
            repeats_lost_asks: self.repeats_lost_asks,
            view: RwLock::new(self.view.read().clone()),
            round_robin: self.round_robin.clone(),
        }
    }
}

debug_by!(Group, |group| group.topic.name);

fn first_failure(refused: &[(ActorPath, TellError)]) -> String {
    match refused.first() {
        Some((path, error)) => format!("{path}: {error}"),
        None => "the message could not be buffered until the members are known".to_owned(),
    }
}

/// The startup definition of the group service.
pub(super) const SERVICE: ServicePlan =
    ServicePlan { path: None, codecs: &[], allowed_senders: Peers::Members, start: service::start };
