//! Typed entities: the [`PersistentEntity`] trait.

use std::fmt::Display;
use std::future::Future;
use std::sync::Arc;

use super::builder::EntitiesBuilder;
use super::typed_ref::TypedEntityRef;
use crate::codec::RemoteMessage;
use crate::node::{Actor, Context, EntityId, Handles, HasState, Node};
use crate::service::entity::runtime::factory::{EntityFactory, Hooks, StateCodec};

/// An entity with persistent state, dependencies and lifecycle hooks.
///
/// The implementing type holds the dependencies, such as an HTTP client. It is created by a factory
/// for each activation, and is never stored. The [`State`](Self::State) is loaded from the kind's
/// store, and is passed to each handler.
///
/// Start the kind with [`Node::entities_of`], and send messages through [`Node::entity_of`].
///
/// # Turns
///
/// The handling of one message is a *turn*. If [`handle`](Self::handle) returns `Ok`, the new state
/// and all staged effects (events, posts and reminders) are committed in one transaction, and then
/// the reply is sent. If it returns `Err` or panics, the state is rolled back and the effects are
/// discarded. After a panic, the entity is activated again, and the message becomes a dead letter,
/// or its ask fails. The caller of an ask receives the text of the error as
/// [`AskError::ActorFailed`](crate::node::AskError::ActorFailed), unless the error is a
/// [`refusal`](Self::refusal).
///
/// The entity may handle further messages while a commit is in flight. A direct side effect, such
/// as an HTTP request, can therefore act on a state that is never stored. Make such calls from a
/// task, which runs only after the turn that started it is committed.
///
/// # Examples
///
/// ```standalone_crate
/// # use std::time::Duration;
/// use tellwire::prelude::*;
///
/// struct Account {
///     overdraft: i64,
/// }
///
/// impl PersistentEntity for Account {
///     const KIND: &'static str = "account";
///     type State = i64;
///     type Message = i64;
///     type Reply = i64;
///     type Error = &'static str;
///
///     async fn handle(
///         &mut self,
///         balance: &mut i64,
///         change: i64,
///         _: &mut Context,
///     ) -> Result<i64, Self::Error> {
///         *balance += change;
///         if *balance < -self.overdraft { Err("insufficient funds") } else { Ok(*balance) }
///     }
/// }
///
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = Node::builder("Bank").listen("tcp://127.0.0.1:0").single_node().start().await?;
/// let store = Store::in_memory();
/// node.entities_of(|_| Account { overdraft: 50 }).persist_in(&store).start()?;
///
/// let ada = node.entity_of::<Account>("ada");
/// let timeout = Duration::from_secs(30);
/// assert!(ada.ask(&-100, timeout).await.is_err());
/// assert_eq!(ada.ask(&-20, timeout).await?, -20);
/// # Ok(()) }
/// ```
pub trait PersistentEntity: Send + 'static {
    /// The name of the kind. It is part of the stored data, and must not change.
    const KIND: &'static str;
    /// The persistent state. A new entity starts with the default value.
    type State: RemoteMessage + Default;
    /// The messages that the entity handles, usually an enum.
    type Message: RemoteMessage + Sync;
    /// The reply to an ask. For any other message, the reply is discarded.
    type Reply: RemoteMessage;
    /// The error that rolls a turn back.
    type Error: Display;

    /// Handles a message, and returns the reply.
    fn handle(
        &mut self,
        state: &mut Self::State,
        message: Self::Message,
        cx: &mut Context,
    ) -> impl Future<Output = Result<Self::Reply, Self::Error>> + Send;

    /// Converts an error of [`handle`](Self::handle) into a typed reply, such as `Err(SoldOut)`. By
    /// default, every error remains a failure.
    ///
    /// A refusal rolls back the state and the effects like any error, but is final: the reply is
    /// sent, `ask_once` stores it, and a post, reminder or request is consumed without a retry.
    ///
    /// # Errors
    ///
    /// Returns the error again if it is not a refusal.
    fn refusal(error: Self::Error) -> Result<Self::Reply, Self::Error> {
        Err(error)
    }

    /// Runs as a turn of its own before the first message of an activation.
    ///
    /// After an error, the message that activated the entity fails, and the next message tries a
    /// new activation.
    fn on_activate(
        &mut self,
        state: &mut Self::State,
        cx: &mut Context,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send {
        _ = (state, cx);
        async { Ok(()) }
    }

    /// Runs before the entity is passivated, moved, stopped or forgotten, and at a graceful
    /// shutdown. Use it to release resources.
    ///
    /// The hook does not run after a crash, a panic, a failed commit or the loss of the shard, or
    /// if the node stops without a lease.
    fn on_deactivate(&mut self, state: &Self::State) -> impl Future<Output = ()> + Send {
        _ = state;
        async {}
    }
}

/// The actor that runs a [`PersistentEntity`].
struct Hosted<E: PersistentEntity> {
    state: E::State,
    /// `None` until the activation has succeeded. A handler takes the value while it runs, so that
    /// a panic drops the dependencies.
    entity: Option<E>,
    factory: Arc<dyn Fn(EntityId) -> E + Send + Sync>,
}

impl Node {
    /// Returns a builder for the kind of a [`PersistentEntity`]. `factory` creates the dependencies
    /// each time an entity is activated.
    ///
    /// Call [`persist_in`](EntitiesBuilder::persist_in) on the builder to store the states, or
    /// [`in_memory`](EntitiesBuilder::in_memory) if they may be lost.
    pub fn entities_of<E, F>(
        &self,
        factory: F,
    ) -> EntitiesBuilder<E::Message, impl Actor<E::Message> + use<E, F>>
    where
        E: PersistentEntity,
        F: Fn(EntityId) -> E + Send + Sync + 'static,
    {
        let factory: Arc<dyn Fn(EntityId) -> E + Send + Sync> = Arc::new(factory);
        let new = move |state| Hosted { state, entity: None, factory: Arc::clone(&factory) };
        let codec = StateCodec::new(new.clone(), |actor| &actor.state, |actor| &mut actor.state);
        let factory = EntityFactory {
            codec: Some(codec),
            hooks: Hooks::PerActivation {
                is_active: |actor| actor.get::<Hosted<E>>().entity.is_some(),
                deactivate: |actor| actor.get_mut::<Hosted<E>>().entity = None,
            },
            ..EntityFactory::new::<E::Message, _>(move |_| new(E::State::default()))
        };
        EntitiesBuilder::<_, Hosted<E>>::new(self, E::KIND, factory).group_commit()
    }

    /// Returns a typed reference to an entity, regardless of which node runs the entity.
    ///
    /// A key must be 1 to 512 bytes long.
    #[must_use]
    pub fn entity_of<E: PersistentEntity>(&self, key: &str) -> TypedEntityRef<E> {
        self.entity(E::KIND, key).typed()
    }
}

impl Context {
    /// Returns a typed reference to an entity, like [`Node::entity_of`].
    #[must_use]
    pub fn entity_of<E: PersistentEntity>(&self, key: &str) -> TypedEntityRef<E> {
        self.resolve_entity(E::KIND, key).typed()
    }
}

impl<E: PersistentEntity> Actor<E::Message> for Hosted<E> {
    async fn receive(&mut self, message: E::Message, cx: &mut Context) {
        let Some(mut entity) = self.entity.take() else { return };
        let result = entity.handle(&mut self.state, message, cx).await;
        self.entity = Some(entity);
        let result = match result {
            // A reply that the handler has already given would contradict the refusal.
            Err(error) if !cx.has_replied() => E::refusal(error).inspect(|_| cx.refuse()),
            result => result,
        };
        match result {
            Ok(reply) if cx.is_ask() => {
                // The caller is informed of the error too.
                if let Err(error) = cx.reply(&reply) {
                    tracing::debug!(entity = ?cx.entity(), %error, "failed to send a reply");
                }
            }
            Ok(_) => {}
            Err(error) => cx.log_failure(Some(format!("{error:#}"))),
        }
    }

    async fn on_start(&mut self, cx: &mut Context) {
        let Some(mut entity) = cx.entity().cloned().map(&*self.factory) else { return };
        match entity.on_activate(&mut self.state, cx).await {
            Ok(()) => self.entity = Some(entity),
            Err(error) => cx.log_failure(Some(format!("{error:#}"))),
        }
    }

    async fn on_stop(&mut self, _: &mut Context) {
        if let Some(mut entity) = self.entity.take() {
            let deactivation = entity.on_deactivate(&self.state);
            deactivation.await;
        }
    }
}

#[diagnostic::do_not_recommend]
impl<E: PersistentEntity> Handles<E::Message> for E {
    type Reply = E::Reply;
}

#[diagnostic::do_not_recommend]
impl<E: PersistentEntity> HasState<E::State> for E {}
