//! References to entities that are checked at compile time.

use std::marker::PhantomData;
use std::time::Duration;

use crate::address::Address;
use crate::codec::RemoteMessage;
use crate::node::Handles;
use crate::path::ActorPath;
use crate::service::entity::routing::reference::EntityRef;
use crate::service::routing::{RouteAskError, RouteError};
use crate::service::watch::Watch;

/// An [`EntityRef`] with which a message, a reply or a state of the wrong type is a compile error.
///
/// `E` is a [`PersistentEntity`](crate::entity::PersistentEntity) or a
/// [`protocol!`](crate::protocol). [`Node::entity_of`](crate::Node::entity_of) creates a reference
/// to the former, and [`EntityRef::typed`] to either. The check happens only at compile time:
/// nothing verifies that the kind runs `E`.
///
/// The state of a protocol is the type that implements its handlers, so the methods that read a
/// state need that type, as in `shelf.read::<Shelf>(wait)`.
pub struct TypedEntityRef<E> {
    untyped: EntityRef,
    entity_type: PhantomData<fn(E)>,
}

impl EntityRef {
    /// Returns a reference that can send only the messages of `E`, which is usually a protocol.
    #[must_use]
    pub fn typed<E>(self) -> TypedEntityRef<E> {
        TypedEntityRef { untyped: self, entity_type: PhantomData }
    }
}

impl<E> TypedEntityRef<E> {
    /// Returns the underlying reference, which can send messages of any type.
    #[must_use]
    pub fn untyped(&self) -> &EntityRef {
        &self.untyped
    }

    /// Returns the entity's kind.
    #[must_use]
    pub fn kind(&self) -> &str {
        self.untyped.kind()
    }

    /// Returns the entity's key.
    #[must_use]
    pub fn key(&self) -> &str {
        self.untyped.key()
    }

    /// Returns the address of the node that owns the entity, like [`EntityRef::location`].
    #[must_use]
    pub fn location(&self) -> Option<Address> {
        self.untyped.location()
    }

    /// Waits until the entity has an owner, like [`EntityRef::wait_for_location`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn wait_for_location(&self) -> Option<Address> {
        self.untyped.wait_for_location().await
    }

    /// Names the local actor `sender` as the sender of all messages, like [`EntityRef::sent_by`].
    #[must_use]
    pub fn sent_by(self, sender: &ActorPath) -> Self {
        self.untyped.sent_by(sender).typed()
    }

    /// Routes all messages through `host`, like [`EntityRef::via`].
    #[must_use]
    pub fn via(self, host: &Address) -> Self {
        self.untyped.via(host).typed()
    }

    /// Retries asks whose outcome is unknown, like [`EntityRef::repeat_lost_asks`].
    #[must_use]
    pub fn repeat_lost_asks(self) -> Self {
        self.untyped.repeat_lost_asks().typed()
    }

    /// Returns a watch that completes when the entity terminates, like [`EntityRef::watch`].
    pub fn watch(&self) -> Watch {
        self.untyped.watch()
    }

    /// Sends a message without waiting.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`EntityRef::tell`].
    pub fn tell<M: RemoteMessage>(&self, message: &M) -> Result<(), RouteError>
    where
        E: Handles<M>,
    {
        self.untyped.tell(message)
    }

    /// Sends a message, waiting until the kind has a host and the queue has capacity.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped before it completes, nothing is sent.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`EntityRef::send`].
    pub async fn send<M: RemoteMessage + Sync>(&self, message: &M) -> Result<(), RouteError>
    where
        E: Handles<M>,
    {
        self.untyped.send(message).await
    }

    /// Sends a message and waits for the reply, with the timeout `wait`.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe, but the entity may still process the message.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`EntityRef::ask`].
    pub async fn ask<M: RemoteMessage + Sync>(
        &self,
        message: &M,
        wait: Duration,
    ) -> Result<E::Reply, RouteAskError>
    where
        E: Handles<M>,
    {
        self.untyped.ask(message, wait).await
    }
}

impl<E> Clone for TypedEntityRef<E> {
    fn clone(&self) -> Self {
        self.untyped.clone().typed()
    }
}

impl<E> From<&TypedEntityRef<E>> for Watch {
    fn from(entity: &TypedEntityRef<E>) -> Self {
        entity.watch()
    }
}

debug_by!(TypedEntityRef<E>, |typed| kind: typed.kind(), key: typed.key());
