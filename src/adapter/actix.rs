//! Adapter for actix: registers actix actors on a node.
//!
//! ```no_run,standalone_crate
//! use actix::Addr;
//! use tellwire::{Node, adapter};
//!
//! #[derive(serde::Serialize, serde::Deserialize, actix::Message)]
//! #[rtype(result = "u32")]
//! struct AddItem(String);
//! # tellwire::remote_messages! { table SHOP, codec = tellwire::codec::Bincode; "shop.v1.AddItem" => AddItem }
//! # struct Cart;
//! # impl actix::Actor for Cart { type Context = actix::Context<Self>; }
//! # impl actix::Handler<AddItem> for Cart { type Result = u32; fn handle(&mut self, _: AddItem, _: &mut Self::Context) -> u32 { 1 } }
//!
//! # async fn start(node: Node, cart: Addr<Cart>) -> Result<(), Box<dyn std::error::Error>> {
//! adapter::actix(&cart).accept::<AddItem>().register(&node, "/user/cart")?;
//! # Ok(()) }
//! ```
//! A remote ask receives the message's `Result` type as its reply. actix does not signal when its
//! mailbox has capacity, so the adapter enforces its own limit on messages in flight. A message
//! counts against the limit until its result is available.
//!
//! With the `entities` feature, `adapter::entities` runs an actix actor for each entity key. Start
//! these actors with `adapter::actix::start`.

#[cfg(feature = "entities")]
mod started;

use std::sync::Arc;
use std::time::Duration;

use ::actix::dev::ToEnvelope;
use ::actix::{Actor, Addr, Handler, Message, Recipient};
use tokio::task;
use tokio::time::sleep;

#[cfg(feature = "entities")]
pub use self::started::{Started, start};
use super::ReplyTarget;
#[cfg(feature = "entities")]
use super::bridge::BoxedMessage;
use super::bridge::{AcceptedTypes, Forward, Forwarded, FrameworkActor};
#[cfg(feature = "entities")]
use super::entities::{EntitiesOf, EntityActor, Passed, Resident, TurnEnd};
use super::in_flight::{DEFAULT_CAPACITY, InFlightLimit};
use crate::codec::RemoteMessage;
use crate::event::Reason;
use crate::node::{Context, Node, RegisterError, ReplyTo};
use crate::path::{ActorPath, IntoActorPath};
#[cfg(feature = "entities")]
use crate::service::entity::EntitiesBuilder;
use crate::service::watch::{Terminated, Watch};

/// Returns a builder for registering an actix actor on a node.
pub fn actix<A: Actor>(actor: &Addr<A>) -> ActixActor<A> {
    ActixActor { actor: actor.clone(), capacity: DEFAULT_CAPACITY, accepted: AcceptedTypes::new() }
}

/// A builder that collects the message types that an actix actor accepts through its node.
#[must_use = "the actor is not registered until `register` is called"]
pub struct ActixActor<A: Actor> {
    actor: Addr<A>,
    capacity: usize,
    accepted: AcceptedTypes<Target<A>>,
}

impl<A: Actor> ActixActor<A> {
    /// Accepts messages of type `M`. An ask receives the message's result as its reply.
    pub fn accept<M>(mut self) -> Self
    where
        M: RemoteMessage + Message,
        M::Result: RemoteMessage,
        A: Handler<M>,
        A::Context: ToEnvelope<A, M>,
    {
        self.accepted.add(|message: M| Box::new(Forwarding(message)) as _);
        self
    }

    /// Sets the maximum number of messages in flight to the actor, including messages whose
    /// asynchronous result is still pending. The default is 1,024.
    pub fn capacity(self, messages: usize) -> Self {
        Self { capacity: messages, ..self }
    }

    /// Registers the actor at `path` until the actor stops, and returns the full path.
    ///
    /// # Errors
    /// Returns a `RegisterError` if the actor cannot be registered. The node is then unchanged.
    pub fn register(self, node: &Node, path: impl IntoActorPath) -> Result<ActorPath, RegisterError>
    where
        Addr<A>: Send + Sync,
    {
        self.accepted.register(node, path, Target::new(self.actor, self.capacity))
    }
}

#[cfg(feature = "entities")]
impl<A: Actor> EntityActor for Started<A> {}

#[cfg(feature = "entities")]
impl<A: Actor> EntitiesOf<Started<A>>
where
    Addr<A>: Send + Sync,
{
    /// Accepts messages of type `M`. An ask receives the message's result as its reply.
    pub fn accept<M>(self) -> Self
    where
        M: RemoteMessage + Sync + Message,
        M::Result: RemoteMessage,
        A: Handler<M>,
        A::Context: ToEnvelope<A, M>,
    {
        self.add(|message: M| Box::new(Forwarding(message)) as BoxedMessage<Target<A>>)
    }

    /// Returns the regular entity builder for hosting these actors on `node` under the name `kind`.
    pub fn on(self, node: &Node, kind: &str) -> EntitiesBuilder<Passed, Resident> {
        self.into_builder(node, kind, |Started { address, barrier }| Target {
            barrier,
            ..Target::new(address, DEFAULT_CAPACITY)
        })
    }
}

/// An actix actor and its limit on messages in flight.
struct Target<A: Actor> {
    actor: Addr<A>,
    in_flight: InFlightLimit,
    #[cfg(feature = "entities")]
    barrier: Option<started::Barrier>,
}

impl<A: Actor> Target<A> {
    fn new(actor: Addr<A>, capacity: usize) -> Self {
        Self {
            actor,
            in_flight: InFlightLimit::concurrent(capacity),
            #[cfg(feature = "entities")]
            barrier: None,
        }
    }
}

impl<A: Actor> Clone for Target<A> {
    fn clone(&self) -> Self {
        Self {
            actor: self.actor.clone(),
            in_flight: self.in_flight.clone(),
            #[cfg(feature = "entities")]
            barrier: self.barrier.clone(),
        }
    }
}

impl<A: Actor> FrameworkActor for Target<A> {
    fn is_idle(&self, _: Option<task::Id>) -> bool {
        self.unhandled() == 0
    }

    fn unhandled(&self) -> usize {
        self.in_flight.count()
    }

    fn is_terminated(&self) -> bool {
        !self.actor.connected()
    }

    async fn terminated(&self) -> bool {
        // Poll, because actix provides no termination notification.
        while self.actor.connected() {
            sleep(POLL_INTERVAL).await;
        }
        false
    }

    #[cfg(feature = "entities")]
    async fn end_of_turn(&self, end: TurnEnd) {
        let Some(barrier) = &self.barrier else { return self.in_flight.latest_finished().await };
        if end == TurnEnd::Replied {
            self.in_flight.latest_finished().await;
        }
        barrier.pass().await;
    }

    /// Waits only for the messages in flight. An actix actor cannot be stopped from outside, and
    /// stops by itself when its last address is dropped.
    async fn stop_gracefully(&self) {
        self.in_flight.drained().await;
    }

    async fn kill(&self) {}
}

/// A message to be forwarded to an actix actor.
struct Forwarding<M>(M);

impl<A, M> Forward<Target<A>> for Forwarding<M>
where
    M: RemoteMessage + Message,
    M::Result: RemoteMessage,
    A: Handler<M>,
    A::Context: ToEnvelope<A, M>,
{
    fn forward(
        self: Box<Self>,
        target: &Target<A>,
        asker: Option<ReplyTo>,
        cx: &Context,
    ) -> Forwarded {
        let actor = target.actor.clone();
        let node = Arc::clone(cx.core());
        let reply_target = ReplyTarget::new::<M>(asker, cx);
        target.in_flight.with_permit(move |permit| {
            if !actor.connected() {
                reply_target.fail(Reason::ActorStopped);
                return false;
            }
            // Each clone of an address has a guaranteed slot in the mailbox, even if the mailbox is
            // full.
            let result = actor.send(self.0);
            node.tasks.spawn(async move {
                match result.await {
                    Ok(result) => reply_target.reply(&result),
                    // The message may have been handled, fully or partially.
                    Err(_) => reply_target.fail(Reason::NoReply),
                }
                drop(permit);
            });
            true
        })
    }
}

/// Sends `Terminated` to an actix actor when the watched local or remote actor terminates.
///
/// If this node stops first, the watch ends without a notification.
pub fn watch(watcher: Recipient<Terminated>, remote: impl Into<Watch>) {
    let watch = remote.into();
    let node = Arc::clone(watch.node());
    node.tasks.spawn(async move {
        if let Ok(terminated) = watch.await {
            watcher.do_send(terminated);
        }
    });
}

impl Message for Terminated {
    type Result = ();
}

impl<A: Actor> std::fmt::Debug for ActixActor<A> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ActixActor").finish_non_exhaustive()
    }
}

/// The interval for polling whether an actor is still alive, which matters while the actor receives
/// no messages.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
