//! Groups: actors under one name, on whatever node, found by every member of the cluster.
//!
//! ```text
//!  join("/user/worker") ─▶ the shared table ─▶ each member's own list ─▶ tell_any, tell_by, tell_all
//!                               ▲
//!        gone with its actor ───┴─── ignored with its node
//! ```
//! Who is in a group is one entry of the table that all [states](super::state) are in, so a tell
//! looks up nothing elsewhere.

mod balance;
mod changes;
pub(super) mod keys;
pub(super) mod service;
pub(super) mod topic;
mod typed;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use parking_lot::RwLock;

pub use self::changes::{GroupChange, GroupChanges};
use self::service::Groups;
use self::topic::{GroupMember, Selector, Topic, View};
pub use self::typed::TypedGroup;
use crate::codec::RemoteMessage;
use crate::node::core::Core;
use crate::node::door::ServicePlan;
use crate::node::{Encoded, Node, Peers, RemoteRef, TellError};
use crate::path::{ActorPath, IntoActorPath, PathError};
use crate::service::routing::message::{Message, Untyped};
pub use crate::service::routing::{AnyError, AskAnyError};
use crate::service::state::{StateError, Write};

/// All actors of one name, wherever they are.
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
pub struct Group {
    core: Arc<Core>,
    groups: Option<Arc<Groups>>,
    topic: Arc<Topic>,
    selector: Selector,
    sender: Option<Arc<str>>,
    repeats: bool,
    view: RwLock<Arc<View>>,
    /// Whose turn it is; all handles of the same members have the same.
    turn: Arc<AtomicUsize>,
}

/// Why an actor did not join a group. Nothing was changed.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum GroupError {
    /// The name of the group is empty, or longer than 512 bytes; the caller's fault.
    #[error("the name of the group has {length} bytes, and may have 1 to 512")]
    Name {
        /// Its length in bytes.
        length: usize,
    },
    /// The actor is on another node, where it has to join by itself; the caller's fault.
    #[error("{path} is not on this node: an actor joins where it is")]
    NotLocal {
        /// The path.
        path: ActorPath,
    },
    /// The group is that of a [singleton](super::singleton), which is alone in it; the caller's
    /// fault.
    #[error("`{name}` is the group of a singleton, which is alone in it")]
    Singleton {
        /// The name of the group.
        name: String,
    },
    /// Nothing is registered at the path, or its actor has ended.
    #[error("no actor is registered at {path}")]
    NotRegistered {
        /// The path.
        path: ActorPath,
    },
    /// A path that breaks the grammar; the caller's fault.
    #[error(transparent)]
    Path(#[from] PathError),
    /// The table that all members share has no room.
    #[error(transparent)]
    State(#[from] StateError),
    /// This node has stopped.
    #[error("this node has stopped")]
    Stopped,
}

/// Some members were not told. The others were.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("{} of {} members were not told: {}", refused.len(), told + refused.len(), first_of(refused))]
#[non_exhaustive]
pub struct NotAllTold {
    /// How many were told.
    pub told: usize,
    /// The others, and why.
    pub refused: Vec<(ActorPath, TellError)>,
}

debug_in_words!(GroupError, NotAllTold);

impl Node {
    /// Returns the group of this name, the same one on every member of the cluster. In no cluster,
    /// a node has its own actors in it alone.
    #[must_use]
    pub fn group(&self, name: &str) -> Group {
        let groups: Option<Arc<Groups>> = self.core().slots.get();
        let topic = match &groups {
            Some(groups) => groups.topic(self.core(), name),
            None => Arc::new(Topic::new(name)),
        };
        Group::new(Arc::clone(self.core()), groups, topic)
    }

    /// Returns the names of the groups that have members, those of singletons too, as far as this
    /// node knows.
    #[must_use]
    pub fn groups(&self) -> Vec<String> {
        let groups: Option<Arc<Groups>> = self.core().slots.get();
        groups.map(|groups| groups.names()).unwrap_or_default()
    }
}

impl Group {
    fn new(core: Arc<Core>, groups: Option<Arc<Groups>>, topic: Arc<Topic>) -> Self {
        let (selector, view, turn) = Default::default();
        Self { core, groups, topic, selector, sender: None, repeats: false, view, turn }.seen_anew()
    }

    /// Narrows the group to members on nodes with this role; called twice, to those with both.
    #[must_use]
    pub fn role(mut self, role: impl Into<String>) -> Self {
        self.selector.roles.push(role.into());
        self.seen_anew()
    }

    /// Narrows the group to members in this data centre.
    #[must_use]
    pub fn data_centre(mut self, name: impl Into<String>) -> Self {
        self.selector.data_centre = Some(name.into());
        self.seen_anew()
    }

    /// Names this actor of this node as the sender of all that is told through the handle.
    #[must_use]
    pub fn sent_by(self, sender: &ActorPath) -> Self {
        Self { sender: Some(sender.local().into()), ..self }
    }

    /// Has [`ask_any`](Self::ask_any) ask another member if the first one goes before it replies:
    /// for work that may be done twice, because the first one may have done it.
    ///
    /// Each member is asked once. One that panics, or says that it has failed, ends the ask: the
    /// next one would too.
    #[must_use]
    pub fn repeat_lost_asks(self) -> Self {
        Self { repeats: true, ..self }
    }

    /// Adds an actor of this node. It is gone from the group with the actor, or with the node.
    ///
    /// All members learn of it, most of them at once; [`Write::reached`] waits for them.
    ///
    /// # Errors
    /// [`GroupError`]: nothing was changed.
    pub fn join(&self, actor: impl IntoActorPath) -> Result<Write, GroupError> {
        let groups = self.groups.as_ref().ok_or(GroupError::Stopped)?;
        groups.join(&self.topic.name, actor.into_actor_path()?)
    }

    /// Removes an actor of this node, which goes on. Returns none if it was not in the group.
    ///
    /// # Errors
    /// [`PathError`] if the path breaks the grammar.
    pub fn leave(&self, actor: impl IntoActorPath) -> Result<Option<Write>, PathError> {
        let path = actor.into_actor_path()?;
        Ok(self.groups.as_ref().and_then(|groups| groups.leave(&self.topic.name, &path)))
    }

    /// Returns the name of the group.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.topic.name
    }

    /// Returns who is there, in the order of the paths: what this node knows, without those whose
    /// nodes leave or cannot be reached. Right after this node has joined a cluster, it may know
    /// nobody yet.
    #[must_use]
    pub fn members(&self) -> Vec<ActorPath> {
        self.view().members.iter().map(|member| member.path.clone()).collect()
    }

    /// Waits until there are so many members, and returns them. Cancel safe.
    ///
    /// # Errors
    /// [`GroupError::Stopped`] if this node stops before.
    pub async fn when_members(&self, count: usize) -> Result<Vec<ActorPath>, GroupError> {
        let mut changes = self.topic.changes.subscribe();
        loop {
            changes.borrow_and_update();
            let members = self.members();
            if members.len() >= count {
                return Ok(members);
            }
            tokio::select! {
                _ = changes.changed() => {}
                () = self.core.tasks.closing.cancelled() => return Err(GroupError::Stopped),
            }
        }
    }

    /// Subscribes to who comes and goes; those that are there come first. Who comes back while
    /// nobody looks has never been away.
    #[must_use]
    pub fn changes(&self) -> GroupChanges {
        GroupChanges::new(self.clone())
    }

    /// Tells one member, and never waits: in turn, but who is busy is passed over, as long as
    /// others are not: with asks of this node, or because it is slow and its tells are held back.
    ///
    /// # Errors
    /// [`AnyError`]: nothing was sent.
    pub fn tell_any<M: RemoteMessage>(&self, message: &M) -> Result<(), AnyError> {
        balance::tell(self, message)
    }

    /// Tells one member as [`tell_any`](Self::tell_any) does, waiting for room with any of them.
    /// Cancel safe.
    ///
    /// # Errors
    /// [`AnyError`], except [`TellError::Full`].
    pub async fn send_any<M: RemoteMessage + Sync>(&self, message: &M) -> Result<(), AnyError> {
        balance::send(self, message).await
    }

    /// Asks the member with the fewest open asks of this node, and waits for the reply until `wait`
    /// is over. Cancel safe, as [`RemoteRef::ask`] is.
    ///
    /// A member that has surely not begun is no loss: the next one is asked. If the first one may
    /// have begun, that is the answer, unless [asks may be repeated](Self::repeat_lost_asks).
    ///
    /// # Errors
    /// [`AskAnyError`].
    pub async fn ask_any<M, R>(&self, message: &M, wait: Duration) -> Result<R, AskAnyError>
    where
        M: RemoteMessage,
        R: RemoteMessage,
    {
        balance::ask(self, message, wait).await
    }

    /// Tells one member as [`tell_any`](Self::tell_any) does, with a message that is encoded
    /// already, as [`RemoteRef::tell_encoded`] takes it.
    ///
    /// # Errors
    /// [`AnyError`]: nothing was sent.
    pub fn tell_any_encoded(&self, wire_name: &str, payload: &[u8]) -> Result<(), AnyError> {
        balance::tell(self, &Untyped { wire_name, payload })
    }

    /// Tells one member as [`send_any`](Self::send_any) does, with such a message. Cancel safe.
    ///
    /// # Errors
    /// [`AnyError`], except [`TellError::Full`].
    pub async fn send_any_encoded(&self, wire_name: &str, payload: &[u8]) -> Result<(), AnyError> {
        balance::send(self, &Untyped { wire_name, payload }).await
    }

    /// Asks one member as [`ask_any`](Self::ask_any) does, with such a message, and returns the
    /// reply as [`RemoteRef::ask_encoded`] does.
    ///
    /// # Errors
    /// [`AskAnyError`].
    pub async fn ask_any_encoded(
        &self,
        wire_name: &str,
        payload: &[u8],
        wait: Duration,
    ) -> Result<Encoded, AskAnyError> {
        balance::ask(self, &Untyped { wire_name, payload }, wait).await
    }

    /// Tells all members as [`tell_all`](Self::tell_all) does, with such a message.
    ///
    /// # Errors
    /// [`NotAllTold`] names those that were left out.
    pub fn tell_all_encoded(&self, wire_name: &str, payload: &[u8]) -> Result<usize, NotAllTold> {
        self.tell_each(&Untyped { wire_name, payload })
    }

    /// Tells the member that a key belongs to: always the same one for a key, as long as it is
    /// there. When a member goes, only its own keys move, and when one comes, only those that it
    /// gets.
    ///
    /// # Errors
    /// [`AnyError`]: nothing was sent.
    pub fn tell_by<M: RemoteMessage>(&self, key: &str, message: &M) -> Result<(), AnyError> {
        let view = self.view();
        let Some(member) = view.by_key(key).filter(|_| self.topic.pending.is_empty()) else {
            return balance::wait(self, &view, message);
        };
        Ok(self.actor(member)?.tell_as(self.sender.as_deref(), message)?)
    }

    /// Returns the member that a key [belongs to](Self::tell_by) at the moment, to send to it or
    /// ask it.
    #[must_use]
    pub fn member_for(&self, key: &str) -> Option<RemoteRef> {
        let view = self.view();
        let actor = self.actor(view.by_key(key)?).ok()?.clone();
        Some(match &self.sender {
            Some(sender) => actor.sent_by_local(Arc::clone(sender)),
            None => actor,
        })
    }

    /// Tells all members, and returns how many there are. It never waits: a member without room is
    /// left out, and holds up nobody else.
    ///
    /// # Errors
    /// [`NotAllTold`] names those that were left out.
    pub fn tell_all<M: RemoteMessage>(&self, message: &M) -> Result<usize, NotAllTold> {
        self.tell_each(message)
    }

    fn tell_each(&self, message: &impl Message) -> Result<usize, NotAllTold> {
        let (view, sender) = (self.view(), self.sender.as_deref());
        let tell = |member: &Arc<GroupMember>| {
            let told = self.actor(member).and_then(|actor| message.tell(actor, sender, false));
            told.err().map(|why| (member.path.clone(), why))
        };
        let refused: Vec<_> = view.members.iter().filter_map(tell).collect();
        let told = view.members.len() - refused.len();
        if refused.is_empty() { Ok(told) } else { Err(NotAllTold { told, refused }) }
    }

    fn actor<'a>(&self, member: &'a GroupMember) -> Result<&'a RemoteRef, TellError> {
        member.actor(&self.core).map_err(|_| TellError::Stopped)
    }

    /// Returns who is there, which is looked up again after a change.
    fn view(&self) -> Arc<View> {
        let number = self.topic.number();
        {
            let view = self.view.read();
            if view.number == number {
                return Arc::clone(&view);
            }
        }
        let Some(groups) = &self.groups else { return Arc::default() };
        let view = self.topic.view(&self.selector, || groups.view(&self.topic, &self.selector));
        *self.view.write() = Arc::clone(&view);
        view
    }

    fn seen_anew(self) -> Self {
        let turn = self.groups.as_ref().map(|it| it.turn(&self.topic.name, &self.selector));
        Self { view: RwLock::default(), turn: turn.unwrap_or_default(), ..self }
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
            repeats: self.repeats,
            view: RwLock::new(Arc::clone(&self.view.read())),
            turn: Arc::clone(&self.turn),
        }
    }
}

debug_by!(Group, |it| it.topic.name);

fn first_of(refused: &[(ActorPath, TellError)]) -> String {
    refused.first().map(|(path, why)| format!("{path}: {why}")).unwrap_or_default()
}

/// The service, as nodes start it.
pub(super) const SERVICE: ServicePlan =
    ServicePlan { path: None, codecs: &[], from: Peers::Members, start: service::start };
