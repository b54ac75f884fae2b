//! Typed group handles, which reject unsupported message types at compile time.

use std::marker::PhantomData;
use std::time::Duration;

use super::{BroadcastError, Group, RouteAskError, RouteError};
use crate::codec::RemoteMessage;
use crate::node::{Handles, TypedRef};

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
    /// Returns the untyped handle, which accepts any message and lets actors join and leave the
    /// group.
    #[must_use]
    pub fn untyped(&self) -> &Group {
        &self.untyped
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
}

impl<A> Clone for TypedGroup<A> {
    fn clone(&self) -> Self {
        self.untyped.clone().typed()
    }
}

debug_by!(TypedGroup<A>, |group| group.untyped.name());
