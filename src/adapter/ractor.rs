//! Adapter for ractor: registers ractor actors on a node.
//!
//! ```no_run,standalone_crate
//! use ractor::{ActorRef, RpcReplyPort};
//! use tellwire::adapter::ractor::Received;
//! use tellwire::{Node, adapter};
//!
//! # #[derive(serde::Serialize, serde::Deserialize)] struct AddItem(String);
//! # #[derive(serde::Serialize, serde::Deserialize)] struct Checkout;
//! # tellwire::remote_messages! { table SHOP, codec = tellwire::codec::Bincode; "shop.v1.AddItem" => AddItem, "shop.v1.Checkout" => Checkout }
//! enum CartMsg {
//!     Add(Received<AddItem>),
//!     Checkout(Checkout, RpcReplyPort<u32>),
//! }
//!
//! # async fn start(node: Node, cart: ActorRef<CartMsg>) -> Result<(), Box<dyn std::error::Error>> {
//! adapter::ractor(&cart)
//!     .accept(CartMsg::Add)
//!     .answer(CartMsg::Checkout)
//!     .register(&node, "/user/cart")?;
//! # Ok(()) }
//! ```
//! ractor's mailboxes are unbounded, so the adapter enforces its own limit on messages in flight.
//! A message counts against the limit until the actor drops its [`Received`] or uses its reply
//! port, or does so for a later message. If the actor was started with [`spawn`], a message counts
//! only until its handler returns, so kept asks never use up the limit.
//!
//! ractor does not report whether a handler has succeeded. Only a reply therefore confirms a
//! journal record, or a post or reminder to an entity, and their types need
//! [`answer`](RactorActor::answer).
//!
//! An actor that was not started with [`spawn`], and that keeps `capacity` asks in a row, gets no
//! further message until it replies. To register an actor from [`spawn`] at a path, call its
//! `into_builder`.
//!
//! With the `entities` feature, `adapter::entities` runs a ractor actor for each entity key. Start
//! these actors with [`spawn`].

mod spawned;

use std::ops::{Deref, DerefMut};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use ::ractor::{
    Actor, ActorCell, ActorProcessingErr, ActorRef, ActorStatus, Message, RpcReplyPort, SpawnErr,
    SupervisionEvent, concurrency,
};
use tokio::sync::oneshot;
use tokio::task;

use self::spawned::Tracker;
pub use self::spawned::{Placeholder, Spawned, spawn};
use super::bridge::{AcceptedTypes, BoxedMessage, Forward, Forwarded, FrameworkActor};
#[cfg(feature = "entities")]
use super::entities::{EntitiesOf, EntityActor, Passed, Resident, TurnEnd};
use super::in_flight::{DEFAULT_CAPACITY, InFlightLimit, Permit};
use super::{ReplyTarget, is_stored};
use crate::codec::RemoteMessage;
use crate::node::{Context, Node, RegisterError, ReplyTo};
use crate::path::{ActorPath, IntoActorPath};
#[cfg(feature = "entities")]
use crate::service::entity::EntitiesBuilder;
use crate::service::watch::{Watch, WatchError};

/// Returns a builder for registering a ractor actor on a node.
pub fn ractor<T: Message>(actor: &ActorRef<T>) -> RactorActor<T> {
    RactorActor {
        actor: actor.clone(),
        tracker: None,
        capacity: DEFAULT_CAPACITY,
        accepted: AcceptedTypes::new(),
    }
}

/// A builder that collects the message types that a ractor actor accepts through its node.
#[must_use = "the actor is not registered until `register` is called"]
pub struct RactorActor<T: Message> {
    actor: ActorRef<T>,
    tracker: Option<Arc<Tracker<T>>>,
    capacity: usize,
    accepted: AcceptedTypes<Target<T>>,
}

/// A message delivered by the adapter. Dropping this wrapper signals that the actor has finished
/// with the message. To keep the message beyond its handler, call
/// [`into_inner`](Self::into_inner).
#[derive(Debug)]
pub struct Received<M> {
    message: M,
    /// `None` if a [`Tracker`] holds the permit.
    _permit: Option<Permit>,
}

/// A ractor actor and its limit on messages in flight.
struct Target<T> {
    actor: ActorRef<T>,
    in_flight: InFlightLimit,
    /// `None` if the application has spawned the actor itself, which is never so for an entity.
    tracker: Option<Arc<Tracker<T>>>,
}

impl<T: Message> RactorActor<T> {
    /// Accepts messages of type `M`. An ask of this type gets no reply, and a journal record is
    /// refused, because only a reply can confirm it.
    ///
    /// `make` wraps the message in the actor's message type: pass `CartMsg::Add` for a variant
    /// `Add(Received<AddItem>)`.
    pub fn accept<M, F>(mut self, make: F) -> Self
    where
        M: RemoteMessage,
        F: Fn(Received<M>) -> T + Clone + Send + Sync + 'static,
    {
        self.accepted.add(move |message: M| box_tell(message, make.clone()));
        self
    }

    /// Accepts asks of type `M`, which the actor answers through a reply port.
    ///
    /// `make` builds the actor's message: pass `CartMsg::Checkout` for a variant
    /// `Checkout(Checkout, RpcReplyPort<Receipt>)`. If the message was sent as a tell, the reply is
    /// discarded, and an `Err` is logged. Any reply other than an `Err` confirms a journal record.
    pub fn answer<M, R, F>(mut self, make: F) -> Self
    where
        M: RemoteMessage,
        R: RemoteMessage + Sync,
        F: Fn(M, RpcReplyPort<R>) -> T + Clone + Send + Sync + 'static,
    {
        self.accepted.add(move |message: M| box_ask(message, make.clone()));
        self
    }

    /// Sets the maximum number of messages in flight to the actor. The default is 1,024.
    pub fn capacity(self, messages: usize) -> Self {
        Self { capacity: messages, ..self }
    }

    /// Registers the actor at `path` until the actor stops, and returns the full path.
    ///
    /// # Errors
    /// Returns a `RegisterError` if the actor cannot be registered. The node is then unchanged.
    pub fn register(
        self,
        node: &Node,
        path: impl IntoActorPath,
    ) -> Result<ActorPath, RegisterError> {
        let in_flight = InFlightLimit::serial(self.capacity);
        let target = Target { actor: self.actor, in_flight, tracker: self.tracker };
        self.accepted.register(node, path, target)
    }
}

#[cfg(feature = "entities")]
impl<T> EntityActor for Spawned<T> {}

#[cfg(feature = "entities")]
impl<T: Message> EntitiesOf<Spawned<T>> {
    /// Accepts messages of type `M`, like [`RactorActor::accept`].
    pub fn accept<M, F>(self, make: F) -> Self
    where
        M: RemoteMessage + Sync,
        F: Fn(Received<M>) -> T + Clone + Send + Sync + 'static,
    {
        self.add(move |message: M| box_tell(message, make.clone()))
    }

    /// Accepts and answers asks of type `M`, like [`RactorActor::answer`].
    pub fn answer<M, R, F>(self, make: F) -> Self
    where
        M: RemoteMessage + Sync,
        R: RemoteMessage + Sync,
        F: Fn(M, RpcReplyPort<R>) -> T + Clone + Send + Sync + 'static,
    {
        self.add(move |message: M| box_ask(message, make.clone()))
    }

    /// Returns the regular entity builder for hosting these actors on `node` under the name `kind`.
    pub fn on(self, node: &Node, kind: &str) -> EntitiesBuilder<Passed, Resident> {
        self.into_builder(node, kind, |Spawned { actor, tracker }| Target {
            actor,
            tracker: Some(tracker),
            in_flight: InFlightLimit::serial(DEFAULT_CAPACITY),
        })
    }
}

fn box_tell<T, M, F>(message: M, make: F) -> BoxedMessage<Target<T>>
where
    T: Message,
    M: RemoteMessage,
    F: Fn(Received<M>) -> T + Send + 'static,
{
    Box::new(ForwardTell { message, make })
}

fn box_ask<T, M, R, F>(message: M, make: F) -> BoxedMessage<Target<T>>
where
    T: Message,
    M: RemoteMessage,
    R: RemoteMessage + Sync,
    F: Fn(M, RpcReplyPort<R>) -> T + Send + 'static,
{
    Box::new(ForwardAsk { message: (message, std::marker::PhantomData::<fn(R)>), make })
}

impl<M> Received<M> {
    /// Unwraps the message, which then no longer counts against the actor's capacity.
    pub fn into_inner(self) -> M {
        self.message
    }
}

impl<M> Deref for Received<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.message
    }
}

impl<M> DerefMut for Received<M> {
    fn deref_mut(&mut self) -> &mut M {
        &mut self.message
    }
}

impl<T> Clone for Target<T> {
    fn clone(&self) -> Self {
        Self {
            actor: self.actor.clone(),
            in_flight: self.in_flight.clone(),
            tracker: self.tracker.clone(),
        }
    }
}

impl<T: Message> FrameworkActor for Target<T> {
    fn is_idle(&self, _: Option<task::Id>) -> bool {
        self.unhandled() == 0
    }

    fn unhandled(&self) -> usize {
        self.in_flight.count()
    }

    fn is_terminated(&self) -> bool {
        matches!(self.actor.get_status(), ActorStatus::Stopping | ActorStatus::Stopped)
    }

    async fn started(&self) {
        while matches!(self.actor.get_status(), ActorStatus::Unstarted | ActorStatus::Starting) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn start_error(&self) -> Option<String> {
        self.tracker.as_ref()?.start_error()
    }

    async fn terminated(&self) -> bool {
        drop(self.actor.wait(None).await);
        // ractor reports a panic only to supervisors.
        false
    }

    #[cfg(feature = "entities")]
    async fn end_of_turn(&self, _: TurnEnd) {
        // The permit of a stored message lasts until the reply.
        self.in_flight.latest_finished().await;
    }

    #[cfg(feature = "entities")]
    fn has_dropped_message(&self) -> bool {
        self.tracker.as_ref().is_some_and(|tracker| tracker.has_dropped_message())
    }

    async fn stop_gracefully(&self) {
        // Fails only if the actor has already terminated.
        drop(self.actor.drain());
        self.terminated().await;
    }

    async fn kill(&self) {
        self.actor.stop(None);
        self.terminated().await;
    }

    #[cfg(feature = "entities")]
    async fn abort(&self) {
        self.actor.kill();
        self.terminated().await;
    }
}

/// A tell to be forwarded to a ractor actor.
struct ForwardTell<M, F> {
    message: M,
    make: F,
}

impl<T, M, F> Forward<Target<T>> for ForwardTell<M, F>
where
    T: Message,
    M: RemoteMessage,
    F: Fn(Received<M>) -> T + Send + 'static,
{
    fn forward(
        self: Box<Self>,
        target: &Target<T>,
        asker: Option<ReplyTo>,
        _: &Context,
    ) -> Forwarded {
        let Self { message, make } = *self;
        if let Some(asker) = asker.filter(ReplyTo::is_journal_delivery) {
            asker.fail_with(format_args!(
                "a ractor actor confirms a stored message only by replying; register `{}` with \
                 `answer` instead of `accept`",
                M::MANIFEST
            ));
            return Forwarded::Accepted;
        }
        let actor = target.actor.clone();
        let tracker = target.tracker.clone();
        target.in_flight.with_permit(move |permit| match tracker {
            Some(tracker) => {
                tracker.send(&actor, make(Received { message, _permit: None }), permit)
            }
            None => actor.send_message(make(Received { message, _permit: Some(permit) })).is_ok(),
        })
    }
}

/// An ask to be forwarded to a ractor actor.
struct ForwardAsk<M, F> {
    message: M,
    make: F,
}

impl<T, M, R, F> Forward<Target<T>> for ForwardAsk<(M, std::marker::PhantomData<fn(R)>), F>
where
    T: Message,
    M: RemoteMessage,
    R: RemoteMessage + Sync,
    F: Fn(M, RpcReplyPort<R>) -> T + Send + 'static,
{
    fn forward(
        self: Box<Self>,
        target: &Target<T>,
        asker: Option<ReplyTo>,
        cx: &Context,
    ) -> Forwarded {
        let Self { message: (message, _), make } = *self;
        let needs_reply = target.tracker.is_none() || asker.as_ref().is_some_and(is_stored);
        let reply_target = ReplyTarget::new::<M>(asker, cx);
        let node = Arc::clone(cx.core());
        let actor = target.actor.clone();
        let tracker = target.tracker.clone();
        target.in_flight.with_permit(move |permit| {
            let (port, reply) = concurrency::oneshot();
            let (running, mut returned) = oneshot::channel::<()>();
            node.tasks.spawn(async move {
                // If the actor drops the port, dropping `reply_target` notifies the caller that
                // there is no reply.
                let mut replied = pin!(async move {
                    if let Ok(reply) = reply.await {
                        reply_target.reply(&reply);
                    }
                });
                tokio::select! { biased;
                    () = &mut replied => drop(returned.await),
                    _ = &mut returned, if !needs_reply => {
                        drop(permit);
                        replied.await;
                    }
                }
            });
            let message = make(message, port.into());
            match tracker {
                Some(tracker) => tracker.send(&actor, message, running),
                None => actor.send_message(message).is_ok(),
            }
        })
    }
}

/// Lets a ractor actor supervise a local or remote actor.
///
/// When the watched actor terminates, `supervisor` receives a `SupervisionEvent::ActorTerminated`
/// for the returned cell, with a description of the cause. No event is sent when this node stops,
/// because the watched actor may still be alive.
///
/// # Errors
/// Returns ractor's `SpawnErr` if the supervisor has already terminated.
pub async fn supervise(
    supervisor: &ActorCell,
    remote: impl Into<Watch>,
) -> Result<ActorCell, SpawnErr> {
    let watch = remote.into();
    let node = Arc::clone(watch.node());
    let supervisor = supervisor.clone();
    let (proxy, _) = Actor::spawn_linked(None, Proxy, (), supervisor.clone()).await?;
    let cell = proxy.get_cell();
    // Detach the task from the node, because only this task stops the proxy.
    node.tasks.spawn_detached(async move {
        let cause = match watch.await {
            Ok(terminated) => format!("{}: {}", terminated.path, terminated.cause),
            Err(error) => {
                if error == WatchError::Stopped {
                    proxy.get_cell().unlink(supervisor);
                }
                error.to_string()
            }
        };
        proxy.stop(Some(cause));
    });
    Ok(cell)
}

/// A local proxy actor that stops when the watched actor terminates.
struct Proxy;

impl Actor for Proxy {
    // Never sent. The type implements `Message` under every combination of ractor's features.
    type Msg = SupervisionEvent;
    type State = ();
    type Arguments = ();

    async fn pre_start(
        &self,
        _: ActorRef<SupervisionEvent>,
        (): (),
    ) -> Result<(), ActorProcessingErr> {
        Ok(())
    }
}

impl<T: Message> std::fmt::Debug for RactorActor<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RactorActor").field("capacity", &self.capacity).finish_non_exhaustive()
    }
}

/// The interval for polling whether an actor has started, because ractor does not notify the
/// adapter.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
