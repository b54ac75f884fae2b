//! ractor actors on a node.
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
//! adapter::ractor(&cart).accept(CartMsg::Add).answer(CartMsg::Checkout).register(&node, "/user/cart")?;
//! # Ok(()) }
//! ```
//! ractor's mailboxes have no bound, so the adapter brings one: it hands over so many messages at a
//! time, and [`Received`] tells when the actor is done with one.
//!
//! With the feature `entities`, `adapter::entities` has one such actor for each key.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use ::ractor::{
    Actor, ActorCell, ActorProcessingErr, ActorRef, ActorStatus, Message, RpcReplyPort, SpawnErr,
    SupervisionEvent, concurrency,
};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task;

use super::Hearer;
use super::bridge::{Accepted, Behind, HandOver, HandedOver, Parcel, Room};
#[cfg(feature = "entities")]
use super::entities::{EntitiesOf, Passed, Resident};
use crate::codec::RemoteMessage;
use crate::node::{Context, Node, RegisterError, ReplyTo};
use crate::path::{ActorPath, IntoActorPath};
#[cfg(feature = "entities")]
use crate::service::entity::EntitiesBuilder;
use crate::service::watch::{Watch, WatchError};

/// Begins the registration of a ractor actor.
pub fn ractor<T: Message>(actor: &ActorRef<T>) -> RactorActor<T> {
    RactorActor { actor: actor.clone(), capacity: CAPACITY, accepted: Accepted::new() }
}

/// Gathers the messages that a ractor actor is to take from other actors.
#[must_use = "nothing is registered before `register`"]
pub struct RactorActor<T: Message> {
    actor: ActorRef<T>,
    capacity: usize,
    accepted: Accepted<Target<T>>,
}

/// A message from another actor; as long as it lives, it counts against the bound of the mailbox.
#[derive(Debug)]
pub struct Received<M> {
    message: M,
    _room: OwnedSemaphorePermit,
}

/// An actor, and the room that is left in its mailbox.
struct Target<T> {
    actor: ActorRef<T>,
    room: Room,
}

impl<T: Message> RactorActor<T> {
    /// Lets the actor take messages of one more type: `CartMsg::Add`, for a variant
    /// `Add(Received<AddItem>)`. An ask of that type gets no reply.
    pub fn accept<M, F>(mut self, make: F) -> Self
    where
        M: RemoteMessage,
        F: Fn(Received<M>) -> T + Clone + Send + Sync + 'static,
    {
        self.accepted.add(move |message: M| telling(message, make.clone()));
        self
    }

    /// Lets the actor answer asks of one more type: `CartMsg::Checkout`, for a variant
    /// `Checkout(Checkout, RpcReplyPort<Receipt>)`. The reply to a tell goes nowhere, and an `Err`
    /// into the log.
    pub fn answer<M, R, F>(mut self, make: F) -> Self
    where
        M: RemoteMessage,
        R: RemoteMessage + Sync,
        F: Fn(M, RpcReplyPort<R>) -> T + Clone + Send + Sync + 'static,
    {
        self.accepted.add(move |message: M| asking(message, make.clone()));
        self
    }

    /// Sets how many messages the actor may have at a time. Default 1 024.
    pub fn capacity(self, messages: usize) -> Self {
        Self { capacity: messages, ..self }
    }

    /// Registers the actor, until it ends, and gives the whole path.
    ///
    /// # Errors
    /// [`RegisterError`]: nothing was changed.
    pub fn register(
        self,
        node: &Node,
        path: impl IntoActorPath,
    ) -> Result<ActorPath, RegisterError> {
        let to = Target { actor: self.actor, room: Room::new(self.capacity) };
        self.accepted.register(node, path, to)
    }
}

#[cfg(feature = "entities")]
impl<T: Message> EntitiesOf<ActorRef<T>> {
    /// Lets the actors take messages of one more type, as [`RactorActor::accept`] does.
    pub fn accept<M, F>(self, make: F) -> Self
    where
        M: RemoteMessage + Sync,
        F: Fn(Received<M>) -> T + Clone + Send + Sync + 'static,
    {
        self.add(move |message: M| telling(message, make.clone()))
    }

    /// Lets the actors answer asks of one more type, as [`RactorActor::answer`] does.
    pub fn answer<M, R, F>(self, make: F) -> Self
    where
        M: RemoteMessage + Sync,
        R: RemoteMessage + Sync,
        F: Fn(M, RpcReplyPort<R>) -> T + Clone + Send + Sync + 'static,
    {
        self.add(move |message: M| asking(message, make.clone()))
    }

    /// Says which node runs them, as a kind of entities like any other.
    pub fn on(self, node: &Node, kind: &str) -> EntitiesBuilder<Passed, Resident> {
        self.begin(node, kind, |actor| Target { actor, room: Room::new(1) })
    }
}

fn telling<T, M, F>(message: M, make: F) -> Parcel<Target<T>>
where
    T: Message,
    M: RemoteMessage,
    F: Fn(Received<M>) -> T + Send + 'static,
{
    Box::new(Telling { message, make })
}

fn asking<T, M, R, F>(message: M, make: F) -> Parcel<Target<T>>
where
    T: Message,
    M: RemoteMessage,
    R: RemoteMessage + Sync,
    F: Fn(M, RpcReplyPort<R>) -> T + Send + 'static,
{
    Box::new(Asking { message: (message, std::marker::PhantomData::<fn(R)>), make })
}

impl<M> Received<M> {
    /// Returns the message, which counts no more from here on.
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

impl<T: Message> Target<T> {
    /// Sends what `make` returns as soon as there is room for it.
    fn send(&self, make: impl FnOnce(OwnedSemaphorePermit) -> T + Send + 'static) -> HandedOver {
        let actor = self.actor.clone();
        self.room.enter(move |place| actor.send_message(make(place)).is_ok())
    }
}

impl<T> Clone for Target<T> {
    fn clone(&self) -> Self {
        Self { actor: self.actor.clone(), room: self.room.clone() }
    }
}

impl<T: Message> Behind for Target<T> {
    fn is_idle(&self, _: Option<task::Id>) -> bool {
        self.left() == 0
    }

    fn left(&self) -> usize {
        self.room.taken()
    }

    fn is_gone(&self) -> bool {
        matches!(self.actor.get_status(), ActorStatus::Stopping | ActorStatus::Stopped)
    }

    async fn started(&self) {
        while matches!(self.actor.get_status(), ActorStatus::Unstarted | ActorStatus::Starting) {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    async fn ended(&self) -> bool {
        drop(self.actor.wait(None).await);
        // ractor tells supervisors alone whether it was a panic.
        false
    }

    #[cfg(feature = "entities")]
    async fn handled(&self) {
        self.room.emptied().await;
    }

    async fn finish(&self) {
        // Fails if it has ended.
        drop(self.actor.drain());
        self.ended().await;
    }

    async fn kill(&self) {
        self.actor.stop(None);
        self.ended().await;
    }
}

/// A tell on its way.
struct Telling<M, F> {
    message: M,
    make: F,
}

impl<T, M, F> HandOver<Target<T>> for Telling<M, F>
where
    T: Message,
    M: RemoteMessage,
    F: Fn(Received<M>) -> T + Send + 'static,
{
    fn hand_over(
        self: Box<Self>,
        to: &Target<T>,
        asker: Option<ReplyTo>,
        _: &Context,
    ) -> HandedOver {
        let Self { message, make } = *self;
        to.send(move |room| make(Received { message, _room: room })).without_reply(asker)
    }
}

/// An ask on its way.
struct Asking<M, F> {
    message: M,
    make: F,
}

impl<T, M, R, F> HandOver<Target<T>> for Asking<(M, std::marker::PhantomData<fn(R)>), F>
where
    T: Message,
    M: RemoteMessage,
    R: RemoteMessage + Sync,
    F: Fn(M, RpcReplyPort<R>) -> T + Send + 'static,
{
    fn hand_over(
        self: Box<Self>,
        to: &Target<T>,
        asker: Option<ReplyTo>,
        cx: &Context,
    ) -> HandedOver {
        let Self { message: (message, _), make } = *self;
        let (hearer, node) = (Hearer::of::<M>(asker, cx), Arc::clone(cx.core()));
        to.send(move |room| {
            let (port, reply) = concurrency::oneshot();
            node.tasks.spawn(async move {
                // An actor that drops the port has no reply; then the asker learns that.
                if let Ok(reply) = reply.await {
                    hearer.hear(&reply);
                }
                drop(room);
            });
            make(message, port.into())
        })
    }
}

/// Puts a ractor actor in charge of one that may be anywhere: when that one ends, the supervisor
/// gets a `SupervisionEvent::ActorTerminated` of the returned cell, with the cause in words. It
/// gets none when this node ends, for the actor may live on.
///
/// # Errors
/// ractor's, if the supervisor has ended itself.
pub async fn supervise(
    supervisor: &ActorCell,
    remote: impl Into<Watch>,
) -> Result<ActorCell, SpawnErr> {
    let watch = remote.into();
    let node = Arc::clone(watch.node());
    let supervisor = supervisor.clone();
    let (stand_in, _) = Actor::spawn_linked(None, StandIn, (), supervisor.clone()).await?;
    let cell = stand_in.get_cell();
    // Not cut off with the node: nobody else would end the stand-in.
    node.tasks.spawn_detached(async move {
        let cause = match watch.await {
            Ok(end) => format!("{}: {}", end.path, end.cause),
            Err(error) => {
                if error == WatchError::Stopped {
                    stand_in.get_cell().unlink(supervisor);
                }
                error.to_string()
            }
        };
        stand_in.stop(Some(cause));
    });
    Ok(cell)
}

/// An actor here that ends with one elsewhere.
struct StandIn;

impl Actor for StandIn {
    // Of no use, but a message whatever ractor's features are.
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

/// Messages that an actor may have at a time unless it is said otherwise.
const CAPACITY: usize = 1024;
/// The time between two looks whether an actor has started, which ractor tells nobody here.
const LOOK_EVERY: Duration = Duration::from_millis(2);
