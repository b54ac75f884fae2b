//! Typed group handles, which reject unsupported message types at compile time.

use std::marker::PhantomData;
use std::time::Duration;

use super::{
    BroadcastError, Group, GroupChanges, GroupError, PresenceChanges, PublishError, Replies,
    RouteAskError, RouteError, Subscribe, SubscribeError,
};
use crate::codec::RemoteMessage;
use crate::node::{Handles, TypedRef};
use crate::path::{ActorPath, IntoActorPath, PathError};
use crate::service::state::Write;

/// A handle to a group whose actors are of kind `A`. Works like [`Group`], but accepts only the
/// messages that `A` [handles](Handles).
pub struct TypedGroup<A> {
    untyped: Group,
    kind: PhantomData<fn(A)>,
}

impl Group {
    /// Converts this handle into a typed handle, which checks message and reply types at compile
    /// time. Any restriction to roles or a data centre is preserved.
    ///
    /// ```standalone_crate
    /// use std::time::Duration;
    /// use tellwire::Node;
    /// use tellwire::node::{Context, Handles};
    ///
    /// struct Worker;
    /// impl Handles<u32> for Worker {
    ///     type Reply = String;
    /// }
    ///
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = Node::builder("Photos").listen("tcp://127.0.0.1:0").start().await?;
    /// # let worker = async |size: u32, cx: &mut Context| cx.reply(&format!("{size} px"));
    /// # node.spawn("/user/worker", worker)?;
    /// # node.group("thumbnailers").join("/user/worker")?;
    /// let workers = node.group("thumbnailers").typed::<Worker>();
    /// let small = workers.ask_any(&100, Duration::from_secs(1)).await?;
    /// assert_eq!(small, "100 px");
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn typed<A>(self) -> TypedGroup<A> {
        TypedGroup { untyped: self, kind: PhantomData }
    }
}

impl<A> TypedGroup<A> {
    /// Returns the untyped handle, which accepts any message.
    #[must_use]
    pub fn untyped(&self) -> &Group {
        &self.untyped
    }

    /// Restricts this handle to members on nodes with this role, like [`Group::role`].
    #[must_use]
    pub fn role(self, role: impl Into<String>) -> Self {
        self.untyped.role(role).typed()
    }

    /// Restricts this handle to members in this data centre.
    #[must_use]
    pub fn data_centre(self, name: impl Into<String>) -> Self {
        self.untyped.data_centre(name).typed()
    }

    /// Names the local actor `sender` as the sender of all messages sent through this handle.
    #[must_use]
    pub fn sent_by(self, sender: &ActorPath) -> Self {
        self.untyped.sent_by(sender).typed()
    }

    /// Makes [`ask_any`](Self::ask_any) retry at another member if a member goes away before
    /// replying. See [`Group::repeat_lost_asks`].
    #[must_use]
    pub fn repeat_lost_asks(self) -> Self {
        self.untyped.repeat_lost_asks().typed()
    }

    /// Adds a local actor to the group. Nothing verifies that the actor is of kind `A`.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`Group::join`].
    pub fn join(&self, actor: impl IntoActorPath) -> Result<Write, GroupError> {
        self.untyped.join(actor)
    }

    /// Removes a local actor from the group. Returns `None` if the actor was not in the group.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`Group::leave`].
    pub fn leave(&self, actor: impl IntoActorPath) -> Result<Option<Write>, PathError> {
        self.untyped.leave(actor)
    }

    /// Returns the name of the group.
    #[must_use]
    pub fn name(&self) -> &str {
        self.untyped.name()
    }

    /// Returns the members that this node knows, like [`Group::members`].
    #[must_use]
    pub fn members(&self) -> Vec<ActorPath> {
        self.untyped.members()
    }

    /// Waits until the group has at least `count` members, and returns the members.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`Group::when_members`].
    pub async fn when_members(&self, count: usize) -> Result<Vec<ActorPath>, GroupError> {
        self.untyped.when_members(count).await
    }

    /// Returns a stream of membership changes, like [`Group::changes`].
    #[must_use]
    pub fn changes(&self) -> GroupChanges {
        self.untyped.changes()
    }

    /// Sends a message to one member, without waiting.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`Group::tell_any`].
    pub fn tell_any<M: RemoteMessage>(&self, message: &M) -> Result<(), RouteError>
    where
        A: Handles<M>,
    {
        self.untyped.tell_any(message)
    }

    /// Sends a message to one member, waiting for capacity if necessary.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped before it completes, nothing is sent.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`Group::send_any`].
    pub async fn send_any<M: RemoteMessage + Sync>(&self, message: &M) -> Result<(), RouteError>
    where
        A: Handles<M>,
    {
        self.untyped.send_any(message).await
    }

    /// Sends a message to one member and waits for the reply, with the timeout `wait`.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future cancels the ask and stops any
    /// retries, but a member may still process the message.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`Group::ask_any`].
    pub async fn ask_any<M: RemoteMessage>(
        &self,
        message: &M,
        wait: Duration,
    ) -> Result<A::Reply, RouteAskError>
    where
        A: Handles<M>,
    {
        self.untyped.ask_any(message, wait).await
    }

    /// Sends a message to the member that owns `key`, without waiting.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`Group::tell_by`].
    pub fn tell_by<M: RemoteMessage>(&self, key: &str, message: &M) -> Result<(), RouteError>
    where
        A: Handles<M>,
    {
        self.untyped.tell_by(key, message)
    }

    /// Returns the member that currently owns `key`, or `None` if the group is empty.
    #[must_use]
    pub fn member_for(&self, key: &str) -> Option<TypedRef<A>> {
        self.untyped.member_for(key).map(TypedRef::new)
    }

    /// Broadcasts a message to all members, and returns the number of members.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`Group::tell_all`].
    pub fn tell_all<M: RemoteMessage>(&self, message: &M) -> Result<usize, BroadcastError>
    where
        A: Handles<M>,
    {
        self.untyped.tell_all(message)
    }

    /// Sends a message to all members concurrently, and returns one result for each member.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future cancels the asks, but members may still
    /// process the message.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`Group::ask_all`].
    pub async fn ask_all<M: RemoteMessage>(
        &self,
        message: &M,
        wait: Duration,
    ) -> Result<Replies<A::Reply>, RouteAskError>
    where
        A: Handles<M>,
    {
        self.untyped.ask_all(message, wait).await
    }

    /// Sends a message to the subscribers and the members, like [`Group::publish`].
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`Group::publish`].
    pub fn publish<M: RemoteMessage>(&self, message: &M) -> Result<(), PublishError>
    where
        A: Handles<M>,
    {
        self.untyped.publish(message)
    }

    /// Subscribes to the messages that are published to this group, like [`Group::subscribe`].
    pub fn subscribe<M: RemoteMessage>(&self) -> Subscribe<M>
    where
        A: Handles<M>,
    {
        self.untyped.subscribe()
    }

    /// Returns the labels of this group's subscriptions on all nodes.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`Group::present`].
    pub async fn present(&self) -> Result<Vec<String>, SubscribeError> {
        self.untyped.present().await
    }

    /// Returns a stream of the results of [`present`](Self::present).
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`Group::presence_changes`].
    pub async fn presence_changes(&self) -> Result<PresenceChanges, SubscribeError> {
        self.untyped.presence_changes().await
    }
}

impl<A> Clone for TypedGroup<A> {
    fn clone(&self) -> Self {
        self.untyped.clone().typed()
    }
}

debug_by!(TypedGroup<A>, |group| group.untyped.name());
