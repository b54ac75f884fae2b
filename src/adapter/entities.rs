//! Entity adapter: entities implemented by actors of other frameworks.
//!
//! The entity queues the messages for its key, and forwards each message only after the handler of
//! the previous message has returned. The usual entity limits therefore apply. A stopping entity
//! first stops its actor, so the successor, on this node or another, starts only afterwards.

use std::any::Any;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::bridge::{BoxedMessage, Forwarded, FrameworkActor, report_start_error};
use super::is_stored;
use crate::codec::RemoteMessage;
use crate::node::core::Core;
use crate::node::peer::reply_to::{CompletionCallback, Unhandled};
use crate::node::{Actor, Context, Node, ReplyTo};
use crate::service::entity::{EntitiesBuilder, EntityId};

/// Returns a builder for entities implemented by actors of another framework. `spawn` starts the
/// actor for a key.
///
/// ```no_run,standalone_crate
/// use kameo::actor::{ActorRef, Spawn};
/// use tellwire::{Node, adapter, entity::EntityId};
///
/// # #[derive(serde::Serialize, serde::Deserialize)] struct AddItem(String);
/// # tellwire::remote_messages! { table SHOP, codec = tellwire::codec::Bincode; "shop.v1.AddItem"
/// => AddItem }
/// # struct Cart { customer: String }
/// # impl kameo::Actor for Cart {
/// #     type Args = Self;
/// #     type Error = kameo::error::Infallible;
/// #     async fn on_start(cart: Self, _: ActorRef<Self>) -> Result<Self, Self::Error> { Ok(cart) }
/// # }
/// # impl kameo::message::Message<AddItem> for Cart {
/// #     type Reply = u32;
/// #     async fn handle(&mut self, _: AddItem, _: &mut kameo::message::Context<Self, u32>) -> u32
/// { 1 }
/// # }
/// # fn start(node: Node) -> Result<(), Box<dyn std::error::Error>> {
/// let spawn = |entity: EntityId| Cart::spawn(Cart { customer: entity.key.to_string() });
/// adapter::entities(spawn).accept::<AddItem>().on(&node, "cart").start()?;
/// # Ok(()) }
/// ```
/// Message types are accepted in the same way as in the framework's own adapter. `spawn` is called
/// again after the entity has moved to another node or has stopped. If an actor stops by itself,
/// the next message starts a new actor.
///
/// An actor may keep an ask and answer it while it handles a later message, because the entity
/// forwards its next message when the handler has returned, with or without a reply. A tower
/// handler has returned when `call` has. If the message or its reply is stored, the entity also
/// waits for the reply, which therefore must not depend on a later message. A stopping actix or
/// tower entity waits for its pending results.
///
/// On passivation, a move or a shutdown, the actor handles its current messages and is stopped, and
/// only then does its successor start. actix does not signal when an actor has ended, so the
/// successor of an actix actor may start slightly early. The limits of entities apply.
///
/// These actors run on their own tasks, so an ask to themselves is not detected, and waits for its
/// timeout. They have no `Context`, so they cannot stage effects or start timers, but they can
/// receive posts. [`EntityActor`] lists how to start an actor of each framework.
pub fn entities<R: EntityActor>(
    spawn: impl Fn(EntityId) -> R + Send + Sync + 'static,
) -> EntitiesOf<R> {
    EntitiesOf { spawn: Box::new(spawn), accepted: Vec::new() }
}

/// An actor that [`entities`] can run, because the adapter learns when its handlers return.
///
/// | Framework | Created by |
/// |---|---|
/// | kameo | `Spawn::spawn` |
/// | ractor | `adapter::ractor::spawn` |
/// | actix | `adapter::actix::start` |
/// | tower | `adapter::tower` |
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot run an entity",
    label = "the entity cannot tell when a handler of this actor has returned",
    note = "start the actor with `adapter::ractor::spawn`, `adapter::actix::start`, \
            `adapter::tower` or kameo's `Spawn::spawn`"
)]
pub trait EntityActor {}

/// A builder that collects the message types accepted by framework-backed entities. `R` is the
/// framework's actor reference type.
#[must_use = "the entities are not hosted until `on(…).start()` is called"]
pub struct EntitiesOf<R> {
    spawn: Box<dyn Fn(EntityId) -> R + Send + Sync>,
    accepted: Vec<Accept>,
}

type Accept =
    Box<dyn FnOnce(EntitiesBuilder<Passed, Resident>) -> EntitiesBuilder<Passed, Resident> + Send>;

/// A type-erased message to be forwarded to an actor of another framework.
#[derive(Debug)]
pub struct Passed(Box<dyn Any + Send>);

/// An entity that forwards its messages to an actor of another framework.
pub struct Resident {
    actor: Arc<dyn DynFrameworkActor>,
    factory: Arc<ActorFactory>,
    node: Weak<Core>,
    /// Whether the actor is handling a message or stopping. If the entity stops waiting for either,
    /// as at its `turn_timeout`, the actor is aborted.
    is_busy: bool,
    is_stopped: bool,
}

/// What the turn of an entity waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TurnEnd {
    /// The handler has returned, and the actor has replied or dropped the reply.
    Replied,
    /// The handler has returned, perhaps without a reply.
    Returned,
}

/// Receives the outcome of a post or a reminder, which has no caller.
struct StoredOutcome(Mutex<Option<oneshot::Sender<Result<(), Unhandled>>>>);

type ActorFactory = dyn Fn(EntityId) -> Arc<dyn DynFrameworkActor> + Send + Sync;

type UnitFuture<'a> = Pin<Box<dyn Future<Output = ()> + Send + 'a>>;

/// An object-safe interface to the framework actor of an entity.
trait DynFrameworkActor: Send + Sync {
    fn forward(&self, message: Passed, asker: Option<ReplyTo>, cx: &Context) -> Forwarded;
    fn is_terminated(&self) -> bool;
    fn start_error(&self) -> Option<String>;
    fn has_dropped_message(&self) -> bool;
    fn end_of_turn(&self, end: TurnEnd) -> UnitFuture<'_>;
    fn stop_gracefully(&self) -> UnitFuture<'_>;
    fn abort(&self) -> UnitFuture<'_>;
}

impl<T: FrameworkActor> DynFrameworkActor for T {
    fn forward(&self, message: Passed, asker: Option<ReplyTo>, cx: &Context) -> Forwarded {
        match message.0.downcast::<BoxedMessage<T>>() {
            Ok(message) => message.forward(self, asker, cx),
            Err(_) => unreachable!("the message was boxed for this actor type"),
        }
    }

    fn is_terminated(&self) -> bool {
        FrameworkActor::is_terminated(self)
    }

    fn start_error(&self) -> Option<String> {
        FrameworkActor::start_error(self)
    }

    fn has_dropped_message(&self) -> bool {
        FrameworkActor::has_dropped_message(self)
    }

    fn end_of_turn(&self, end: TurnEnd) -> UnitFuture<'_> {
        Box::pin(FrameworkActor::end_of_turn(self, end))
    }

    fn stop_gracefully(&self) -> UnitFuture<'_> {
        Box::pin(FrameworkActor::stop_gracefully(self))
    }

    fn abort(&self) -> UnitFuture<'_> {
        Box::pin(FrameworkActor::abort(self))
    }
}

impl<R: 'static> EntitiesOf<R> {
    /// Accepts messages of type `M`, using `wrap` to wrap each message for forwarding.
    pub(super) fn add<T: FrameworkActor, M: RemoteMessage + Sync>(
        mut self,
        wrap: impl Fn(M) -> BoxedMessage<T> + Send + Sync + 'static,
    ) -> Self {
        let wrap = move |message| Passed(Box::new(wrap(message)));
        self.accepted.push(Box::new(move |builder| builder.accept_as(wrap)));
        self
    }

    /// Converts this builder into the regular entity builder for `kind` on `node`.
    pub(super) fn into_builder<T: FrameworkActor>(
        self,
        node: &Node,
        kind: &str,
        into_target: impl Fn(R) -> T + Send + Sync + 'static,
    ) -> EntitiesBuilder<Passed, Resident> {
        let spawn = self.spawn;
        let core = Arc::downgrade(node.core());
        let factory: Arc<ActorFactory> =
            Arc::new(move |entity: EntityId| -> Arc<dyn DynFrameworkActor> {
                Arc::new(into_target(spawn(entity)))
            });
        let new_entity = move |entity: EntityId| {
            let actor = factory(entity);
            let factory = Arc::clone(&factory);
            let node = Weak::clone(&core);
            Resident { actor, factory, node, is_busy: false, is_stopped: false }
        };
        let is_terminated = |entity: &Resident| entity.actor.is_terminated();
        let builder =
            EntitiesBuilder::for_adapter(node, kind, new_entity, Resident::stop, is_terminated);
        self.accepted.into_iter().fold(builder, |builder, accept| accept(builder))
    }
}

impl Resident {
    async fn stop(mut self) {
        if std::mem::replace(&mut self.is_busy, true) {
            self.actor.abort().await;
        } else {
            self.actor.stop_gracefully().await;
        }
        self.is_stopped = true;
    }
}

impl StoredOutcome {
    fn channel(cx: &Context) -> (ReplyTo, oneshot::Receiver<Result<(), Unhandled>>) {
        let (sender, outcome) = oneshot::channel();
        let callback = Arc::new(Self(Mutex::new(Some(sender))));
        (ReplyTo::for_service(Arc::clone(cx.core().peers.local()), callback), outcome)
    }
}

impl CompletionCallback for StoredOutcome {
    fn complete(self: Arc<Self>, outcome: Result<(), Unhandled>) {
        if let Some(sender) = self.0.lock().take() {
            // The turn may have timed out.
            drop(sender.send(outcome));
        }
    }

    fn as_any(self: Arc<Self>) -> Arc<dyn Any + Send + Sync> {
        self
    }
}

impl Actor<Passed> for Resident {
    async fn receive(&mut self, message: Passed, cx: &mut Context) {
        if let Some(entity) = cx.entity().filter(|_| self.actor.is_terminated()) {
            // The actor has stopped by itself since the last message, so start a new actor.
            self.actor.stop_gracefully().await;
            report_start_error(cx.core(), cx.path(), self.actor.start_error());
            self.actor = (self.factory)(entity.clone());
        }
        let (asker, outcome) = match cx.take_reply() {
            None if cx.stored().is_some() => {
                let (asker, outcome) = StoredOutcome::channel(cx);
                (Some(asker), Some(outcome))
            }
            asker => (asker, None),
        };
        let end = if asker.as_ref().is_some_and(is_stored) {
            TurnEnd::Replied
        } else {
            TurnEnd::Returned
        };
        self.is_busy = true;
        let forwarded = self.actor.forward(message, asker, cx);
        let is_accepted = forwarded.accepted().await;
        if let Some(outcome) = outcome {
            if let Ok(Err(Unhandled { reason, detail })) = outcome.await {
                cx.fail(detail.unwrap_or_else(|| reason.to_string()));
            }
        }
        if !is_accepted {
            self.is_busy = false;
            report_start_error(cx.core(), cx.path(), self.actor.start_error());
            return cx.stop_unhandled();
        }
        self.actor.end_of_turn(end).await;
        report_start_error(cx.core(), cx.path(), self.actor.start_error());
        self.is_busy = false;
        if self.actor.has_dropped_message() {
            cx.stop_unhandled();
        } else if self.actor.is_terminated() {
            cx.stop();
        }
    }
}

impl Drop for Resident {
    /// Stops the actor in the background if the entity is dropped without a graceful stop. This
    /// happens when another node already owns the shard, or when this node shuts down.
    fn drop(&mut self) {
        let Some(node) = self.node.upgrade().filter(|_| !self.is_stopped) else { return };
        let actor = Arc::clone(&self.actor);
        let is_busy = self.is_busy;
        node.tasks.spawn_detached(async move {
            if is_busy { actor.abort().await } else { actor.stop_gracefully().await }
        });
    }
}

debug_by!(EntitiesOf<R>, |builder| accepts: builder.accepted.len());
debug_by!(Resident, |entity| is_busy: entity.is_busy);
