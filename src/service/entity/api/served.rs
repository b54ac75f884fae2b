//! Entities that implement a [`protocol!`](crate::protocol), and typed references to them.

use std::marker::PhantomData;
use std::time::Duration;

use parking_lot::Mutex;

use super::ask_once::AskOnceError;
use super::builder::EntitiesBuilder;
use super::effects::PostTarget;
use crate::codec::RemoteMessage;
use crate::node::{Accepts, Actor, Call, Context, Handles, Node, Protocol, Responder, ServedBy};
use crate::service::entity::routing::reference::EntityRef;
use crate::service::entity::runtime::factory::{EntityFactory, Hooks, StateCodec};
use crate::service::routing::{RouteAskError, RouteError};

/// An [`EntityRef`] that can send only the messages of the protocol `P`.
///
/// [`EntityRef::typed`] creates the reference. The check happens only at compile time: nothing
/// verifies that the kind serves `P`.
pub struct ProtocolRef<P> {
    untyped: EntityRef,
    protocol: PhantomData<fn(P)>,
}

/// The actor that passes the messages of `P` to the state of an entity.
struct Hosted<P, S> {
    state: S,
    /// Whether the start hook has succeeded, and no handler has been cut short since.
    is_active: bool,
    protocol: PhantomData<fn(P)>,
}

impl Node {
    /// Returns a builder for a kind whose entities implement a [`protocol!`](crate::protocol).
    ///
    /// The implementing type is the state, and each entity starts with a clone of `initial`.
    /// Handlers get their dependencies from [`Context::service`]. Turns follow the rules of a
    /// [`PersistentEntity`](crate::entity::PersistentEntity#turns): an error or a refusal rolls the
    /// state and the effects back. Reminders, posts and continuations may use any row's message.
    ///
    /// # Examples
    ///
    /// ```standalone_crate
    /// use std::time::Duration;
    ///
    /// use tellwire::prelude::*;
    ///
    /// tellwire::protocol! {
    ///     Cart, trait CartActor {
    ///         add: u64 => u64,
    ///     }
    /// }
    ///
    /// #[derive(Clone, serde::Serialize, serde::Deserialize, RemoteMessage)]
    /// #[remote(manifest = "shop.v1.Total")]
    /// struct Total(u64);
    ///
    /// impl CartActor for Total {
    ///     async fn add(&mut self, cents: u64, _: &mut Context) -> Result<u64, BoxError> {
    ///         self.0 += cents;
    ///         Ok(self.0)
    ///     }
    /// }
    ///
    /// # #[tokio::main] async fn main() -> Result<(), BoxError> {
    /// # let node = Node::builder("Shop").listen("127.0.0.1:0").single_node().start().await?;
    /// node.serve_entities(Cart, "cart", Total(0)).persist_in(&Store::in_memory()).start()?;
    ///
    /// let cart = node.entity("cart", "ada").typed::<Cart>();
    /// for _ in 0..2 {
    ///     assert_eq!(cart.ask_once("click", &250, Duration::from_secs(30)).await?, 250);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn serve_entities<P: ServedBy<S>, S: RemoteMessage + Clone>(
        &self,
        _protocol: P,
        kind: &str,
        initial: S,
    ) -> EntitiesBuilder<Call<P>, impl Actor<Call<P>> + use<P, S>> {
        let new = |state| Hosted::<P, S> { state, is_active: false, protocol: PhantomData };
        // The mutex avoids a `Sync` bound on the state.
        let initial = Mutex::new(initial);
        let factory = EntityFactory {
            codec: Some(StateCodec::cloning(new, |actor| &actor.state, |actor| &mut actor.state)),
            hooks: Hooks::PerActivation {
                is_active: |actor| actor.get::<Hosted<P, S>>().is_active,
                deactivate: |actor| actor.get_mut::<Hosted<P, S>>().is_active = false,
            },
            ..EntityFactory::new::<Call<P>, _>(move |_| new(initial.lock().clone()))
        };
        let builder = EntitiesBuilder::<_, Hosted<P, S>>::with_defaults(self, kind, factory);
        P::accept(builder).group_commit()
    }
}

impl EntityRef {
    /// Returns a reference that can send only the messages of the protocol `P`.
    #[must_use]
    pub fn typed<P>(self) -> ProtocolRef<P> {
        ProtocolRef { untyped: self, protocol: PhantomData }
    }
}

impl<P> ProtocolRef<P> {
    /// Returns the underlying reference, which can send any message, and can read the state.
    #[must_use]
    pub fn untyped(&self) -> &EntityRef {
        &self.untyped
    }

    /// Sends a message without waiting.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`EntityRef::tell`].
    pub fn tell<M: RemoteMessage>(&self, message: &M) -> Result<(), RouteError>
    where
        P: Handles<M>,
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
        P: Handles<M>,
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
    ) -> Result<P::Reply, RouteAskError>
    where
        P: Handles<M>,
    {
        self.untyped.ask(message, wait).await
    }

    /// Asks the entity with an idempotency key, like [`EntityRef::ask_once`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe, but the entity may still process the message.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`EntityRef::ask_once`].
    pub async fn ask_once<M: RemoteMessage>(
        &self,
        id: &str,
        message: &M,
        wait: Duration,
    ) -> Result<P::Reply, AskOnceError>
    where
        P: Handles<M>,
    {
        self.untyped.ask_once(id, message, wait).await
    }

    /// Asks the entity with an idempotency key and a fingerprint, like
    /// [`EntityRef::ask_once_with_fingerprint`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe, but the entity may still process the message.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`EntityRef::ask_once_with_fingerprint`].
    pub async fn ask_once_with_fingerprint<M: RemoteMessage>(
        &self,
        id: &str,
        fingerprint: &[u8],
        message: &M,
        wait: Duration,
    ) -> Result<P::Reply, AskOnceError>
    where
        P: Handles<M>,
    {
        self.untyped.ask_once_with_fingerprint(id, fingerprint, message, wait).await
    }
}

impl<P: Handles<M>, M: RemoteMessage> PostTarget<M> for ProtocolRef<P> {
    fn entity_ref(&self) -> &EntityRef {
        &self.untyped
    }
}

impl<P> Clone for ProtocolRef<P> {
    fn clone(&self) -> Self {
        self.untyped.clone().typed()
    }
}

impl<P: ServedBy<S>, S: Clone + Send + 'static> Actor<Call<P>> for Hosted<P, S> {
    async fn receive(&mut self, call: Call<P>, cx: &mut Context) {
        // After a panic or a timeout, the entity is activated again.
        self.is_active = false;
        P::handle(&mut self.state, call.0, cx, Responder { roll_back: Context::refuse }).await;
        self.is_active = true;
    }

    async fn on_start(&mut self, cx: &mut Context) {
        match P::start(&mut self.state, cx).await {
            Ok(()) => self.is_active = true,
            Err(error) => cx.log_failure(Some(format!("{error:#}"))),
        }
    }

    async fn on_stop(&mut self, cx: &mut Context) {
        if std::mem::take(&mut self.is_active) {
            // The hook is not a turn, and the state may still move to another node or be reused.
            P::stop(&mut self.state.clone(), cx).await;
        }
    }
}

impl<P: Protocol, A: Actor<Call<P>>> Accepts<P> for EntitiesBuilder<Call<P>, A> {
    fn accept_row<M: RemoteMessage + Sync>(
        self,
        row: impl Fn(M) -> P::Row + Copy + Send + Sync + 'static,
    ) -> Self {
        self.accept_as(move |message| Call(row(message)))
    }
}

debug_by!(ProtocolRef<P>, |typed| kind: typed.untyped.kind(), key: typed.untyped.key());
