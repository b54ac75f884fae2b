//! kameo actors on a node. Needs Rust 1.88.
//!
//! ```no_run,standalone_crate
//! use kameo::actor::{ActorRef, Spawn};
//! use kameo::message::{Context, Message};
//! use tellwire::{Node, adapter};
//!
//! # #[derive(serde::Serialize, serde::Deserialize)] struct AddItem(String);
//! # tellwire::remote_messages! { table SHOP, codec = tellwire::codec::Bincode; "shop.v1.AddItem" => AddItem }
//! # struct Cart(Vec<String>);
//! # impl kameo::Actor for Cart {
//! #     type Args = Self;
//! #     type Error = kameo::error::Infallible;
//! #     async fn on_start(cart: Self, _: ActorRef<Self>) -> Result<Self, Self::Error> { Ok(cart) }
//! # }
//! impl Message<AddItem> for Cart {
//!     type Reply = Result<u32, String>;
//!     async fn handle(&mut self, AddItem(item): AddItem, _: &mut Context<Self, Self::Reply>) -> Self::Reply {
//!         self.0.push(item);
//!         Ok(self.0.len() as u32)
//!     }
//! }
//!
//! # async fn start(node: Node) -> Result<(), Box<dyn std::error::Error>> {
//! let cart = Cart::spawn(Cart(Vec::new()));
//! adapter::kameo(&cart).accept::<AddItem>().register(&node, "/user/cart")?;
//! # Ok(()) }
//! ```
//! A remote actor asks for what the handler returns: `cart.ask::<_, Result<u32, String>>(…)`. Where
//! it only tells, an error that the handler returns is a warning in the log, with its words if it
//! implements `Display`; a local tell would stop the actor.
//!
//! The registered path counts as a reference, so it keeps the actor alive. An actor that its
//! supervisor starts again keeps the path, and watchers hear how its last run has ended. kameo does
//! not tell that of a run that ends with its supervisor, nor of one that ends at once without a
//! message to the path: they hear then how the first run has ended, or that it has stopped if its
//! last start was some seconds ago. After `stop_gracefully` kameo gives no later run a message, so
//! the path is free once that run is over, whatever the supervisor does.
//!
//! With the feature `entities`, `adapter::entities` has one such actor for each key.

mod witness;

use std::future::{Future, poll_fn, ready};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::Poll;
use std::time::Duration;

use ::kameo::Actor;
use ::kameo::actor::{ActorId, ActorRef, Spawn};
use ::kameo::error::{ActorStopReason, HookError, Infallible, PanicError, PanicReason, SendError};
use ::kameo::mailbox::Signal;
use ::kameo::message::Message;
use ::kameo::reply::Reply;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task;
use tokio::time::sleep;

use self::witness::Witness;
use super::Hearer;
#[cfg(feature = "entities")]
use super::bridge::Parcel;
use super::bridge::{Accepted, Behind, HandOver, HandedOver};
#[cfg(feature = "entities")]
use super::entities::{EntitiesOf, Passed, Resident};
use crate::codec::RemoteMessage;
use crate::event::Reason;
use crate::node::core::Core;
use crate::node::{Context, Node, RegisterError, ReplyTo};
use crate::path::{ActorPath, IntoActorPath};
#[cfg(feature = "entities")]
use crate::service::entity::EntitiesBuilder;
use crate::service::watch::{Cause, Watch, WatchError};

pub use crate::codec::RemoteReply;

/// Begins the registration of a kameo actor.
pub fn kameo<A: Actor>(actor: &ActorRef<A>) -> KameoActor<A> {
    KameoActor { actor: actor.clone(), accepted: Accepted::new() }
}

/// Gathers the messages that a kameo actor is to take from other actors.
#[must_use = "nothing is registered before `register`"]
pub struct KameoActor<A: Actor> {
    actor: ActorRef<A>,
    accepted: Accepted<Target<A>>,
}

impl<A: Actor> KameoActor<A> {
    /// Lets the actor take messages of one more type, and answers asks with what its handler
    /// returns.
    pub fn accept<M>(mut self) -> Self
    where
        M: RemoteMessage,
        A: Message<M>,
        OkOf<A, M>: RemoteReply<ErrorOf<A, M>>,
    {
        self.accepted.add(|message: M| Box::new(Handing(message)) as _);
        self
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
        let to = Target::new(self.actor);
        // Tells in which task it runs.
        to.mark(0);
        self.accepted.register(node, path, to)
    }
}

#[cfg(feature = "entities")]
impl<A: Actor> EntitiesOf<ActorRef<A>> {
    /// Lets the actors take messages of one more type, and answers asks with what their handler
    /// returns.
    pub fn accept<M>(self) -> Self
    where
        M: RemoteMessage + Sync,
        A: Message<M>,
        OkOf<A, M>: RemoteReply<ErrorOf<A, M>>,
    {
        self.add(|message: M| Box::new(Handing(message)) as Parcel<Target<A>>)
    }

    /// Says which node runs them, as a kind of entities like any other.
    pub fn on(self, node: &Node, kind: &str) -> EntitiesBuilder<Passed, Resident> {
        self.begin(node, kind, Target::new)
    }
}

/// What a handler returns where all goes well.
type OkOf<A, M> = <<A as Message<M>>::Reply as Reply>::Ok;
/// What it returns otherwise.
type ErrorOf<A, M> = <<A as Message<M>>::Reply as Reply>::Error;

/// A message on its way.
struct Handing<M>(M);

impl<A, M> HandOver<Target<A>> for Handing<M>
where
    M: RemoteMessage,
    A: Message<M>,
    OkOf<A, M>: RemoteReply<ErrorOf<A, M>>,
{
    fn hand_over(
        self: Box<Self>,
        to: &Target<A>,
        asker: Option<ReplyTo>,
        cx: &Context,
    ) -> HandedOver {
        if asker.is_none() && !<OkOf<A, M> as RemoteReply<_>>::MAY_FAIL {
            if !to.witness.is_linked() {
                let to = to.clone();
                return HandedOver::waits(async move {
                    to.witness.link(&to.actor).await;
                    to.actor.tell(self.0).send().await.is_ok()
                });
            }
            return match to.actor.tell(self.0).try_send() {
                Ok(()) => HandedOver::Taken,
                Err(SendError::MailboxFull(message)) => {
                    let to = to.actor.clone();
                    HandedOver::waits(async move { to.tell(message).send().await.is_ok() })
                }
                Err(_) => HandedOver::Gone,
            };
        }
        HandedOver::waits(ask(
            to.clone(),
            self.0,
            Hearer::of::<M>(asker, cx),
            Arc::clone(cx.core()),
        ))
    }
}

/// Asks the actor, and passes its reply on while it goes on; returns whether it has the message.
async fn ask<A, M>(to: Target<A>, mut message: M, hearer: Hearer, node: Arc<Core>) -> bool
where
    M: RemoteMessage,
    A: Message<M>,
    OkOf<A, M>: RemoteReply<ErrorOf<A, M>>,
{
    to.witness.link(&to.actor).await;
    // Not `enqueue`, which waits for room by itself: it panics if the actor has ended.
    loop {
        let there = to.actor.clone();
        let mut reply = Box::pin(async move { there.ask(message).try_send().await });
        // The first poll puts the message into the mailbox, or gives it back.
        match poll_fn(|cx| Poll::Ready(reply.as_mut().poll(cx))).await {
            Poll::Ready(Err(SendError::MailboxFull(back))) => message = back,
            Poll::Ready(Err(SendError::ActorNotRunning(_))) => {
                hearer.fail(Reason::ActorStopped);
                return false;
            }
            // On another thread the actor may have panicked with the message already.
            Poll::Ready(reply) if !matches!(reply, Err(SendError::ActorStopped)) => {
                pass_on::<A, M>(reply, hearer);
                return true;
            }
            first => {
                let actor = to.actor.clone();
                node.tasks.spawn(async move {
                    let reply = if let Poll::Ready(lost) = first { lost } else { reply.await };
                    let is_lost = matches!(reply, Err(SendError::ActorStopped));
                    // An asker is not to wait for that.
                    if is_lost && hearer.is_journal() && has_panicked(&actor).await {
                        return hearer.fail(Reason::Panicked);
                    }
                    pass_on::<A, M>(reply, hearer);
                });
                return true;
            }
        }
        to.reached().await;
    }
}

/// Returns whether an actor has ended in a panic, which kameo says a moment after the reply is
/// lost: of its first run only, if a supervisor starts it again.
async fn has_panicked<A: Actor>(actor: &ActorRef<A>) -> bool {
    let panicked = |end: &ActorStopReason| matches!(end, ActorStopReason::Panicked(_));
    for _ in 0..LOOKS {
        if let Some(has_panicked) = actor.with_shutdown_result(|end| end.is_ok_and(panicked)) {
            return has_panicked;
        }
        sleep(LOOK_EVERY).await;
    }
    false
}

/// Returns what a hook has failed with. Nothing but `Debug` is known of its error.
fn words(error: &PanicError) -> String {
    error.with_str(str::to_owned).unwrap_or_else(|| error.with(|error| format!("{error:?}")))
}

fn pass_on<A, M>(reply: Result<OkOf<A, M>, SendError<M, ErrorOf<A, M>>>, hearer: Hearer)
where
    A: Message<M>,
    M: RemoteMessage,
    OkOf<A, M>: RemoteReply<ErrorOf<A, M>>,
{
    let outcome = match reply {
        Ok(reply) => Ok(reply),
        Err(SendError::HandlerError(error)) => Err(error),
        // It has given the message back.
        Err(SendError::ActorNotRunning(_) | SendError::ActorRestarting(_)) => {
            return hearer.fail(Reason::ActorStopped);
        }
        // It may have been handled, all or in part.
        Err(_) => return hearer.fail(Reason::NoReply),
    };
    hearer.hear(&<OkOf<A, M> as RemoteReply<_>>::remote(outcome));
}

/// An actor, and how far it is.
struct Target<A: Actor> {
    actor: ActorRef<A>,
    progress: Arc<Progress>,
    witness: Arc<Witness>,
}

/// How far an actor is with what it was given, which it notes when it comes to a mark in its
/// mailbox.
#[derive(Default)]
struct Progress {
    /// Messages that it was given.
    given: AtomicU64,
    /// Messages that were given before the last mark that it came to.
    handled: AtomicU64,
    /// The same by the first half of a mark, which does not wait behind all that has come since.
    /// Only the first run notes it.
    passed: AtomicU64,
    /// Lives as long as the last mark is on its way.
    mark: Mutex<Weak<()>>,
    /// The task in which it came to the last one.
    task: Mutex<Option<task::Id>>,
    /// Whether it waits for the end of its node, which does not wait for that message then.
    is_asking: AtomicBool,
    /// What has ended its last run, if that was heard.
    end: OnceLock<ActorStopReason>,
}

impl<A: Actor> Target<A> {
    fn new(actor: ActorRef<A>) -> Self {
        Self { actor, progress: Arc::default(), witness: Arc::new(Witness::new()) }
    }

    /// Puts a mark behind so many messages.
    fn mark(&self, given: u64) {
        let alive = Arc::new(());
        *self.progress.mark.lock() = Arc::downgrade(&alive);
        let to = self.clone();
        // An actor that starts, or starts again, comes to the first mark before the messages that
        // it has kept until it is ready, but to the second one after them.
        self.run(move || {
            let progress = Arc::clone(&to.progress);
            if to.actor.with_shutdown_result(|_| ()).is_none() {
                progress.passed.fetch_max(given, Ordering::AcqRel);
            }
            to.run(move || {
                progress.handled.fetch_max(given, Ordering::AcqRel);
                *progress.task.lock() = task::try_id();
                drop(alive);
            });
        });
    }

    /// Waits until the actor has come to what is the end of its mailbox now.
    async fn reached(&self) {
        let (on_its_way, reached) = oneshot::channel::<()>();
        // Either may fail because it has ended.
        let is_sent =
            self.actor.mailbox_sender().send(self.step(|| drop(on_its_way))).await.is_ok();
        if is_sent {
            drop(reached.await);
        }
    }

    /// Waits until a supervisor has started it again after `stop_gracefully`. That closes the
    /// mailbox to messages for good, so no later run gets any.
    async fn started_in_vain(&self) {
        loop {
            sleep(LOOK_AT_MAILBOX).await;
            if self.actor.is_alive() {
                continue;
            }
            let (ran, has_run) = oneshot::channel();
            // Behind the order to stop, so only another run comes to it.
            let step = self.step(move || ran.send(()).unwrap_or_default());
            if self.actor.mailbox_sender().send(step).await.is_ok() && has_run.await.is_ok() {
                return;
            }
        }
    }

    /// Runs something in the actor, after what is in its mailbox; not at all if that is full.
    fn run(&self, step: impl FnOnce() + Send + 'static) {
        drop(self.actor.mailbox_sender().try_send(self.step(step)));
    }

    fn step(&self, step: impl FnOnce() + Send + 'static) -> Signal<A> {
        Signal::Callback {
            actor_ref: self.actor.clone(),
            callback: Box::new(move |_, _| {
                step();
                Box::pin(ready(()))
            }),
        }
    }
}

impl<A: Actor> Clone for Target<A> {
    fn clone(&self) -> Self {
        let (progress, witness) = (Arc::clone(&self.progress), Arc::clone(&self.witness));
        Self { actor: self.actor.clone(), progress, witness }
    }
}

impl<A: Actor> Behind for Target<A> {
    fn is_idle(&self, asking: Option<task::Id>) -> bool {
        let (mailbox, progress) = (self.actor.mailbox_sender(), &self.progress);
        if asking.is_some() && *progress.task.lock() == asking {
            progress.is_asking.store(true, Ordering::Release);
            return true;
        }
        if mailbox.is_closed() {
            return true;
        }
        let given = progress.given.load(Ordering::Acquire);
        if progress.handled.load(Ordering::Acquire) == given {
            // Actors that use kameo alone may have told it something.
            return mailbox.capacity() == mailbox.max_capacity();
        }
        let is_marked = progress.mark.lock().strong_count() > 0;
        if !is_marked {
            self.mark(given);
        }
        false
    }

    fn left(&self) -> usize {
        let (mailbox, progress) = (self.actor.mailbox_sender(), &self.progress);
        if mailbox.is_closed() {
            return 0;
        }
        let handled = progress.handled.load(Ordering::Acquire);
        let handled = handled.max(progress.passed.load(Ordering::Acquire));
        let left = progress.given.load(Ordering::Acquire).saturating_sub(handled);
        let left = usize::try_from(left).unwrap_or(usize::MAX);
        // A mark that is there as well stands for the message that it handles. None fits into a
        // full mailbox.
        let is_marked = progress.mark.lock().strong_count() > 0;
        let waiting = mailbox.max_capacity().zip(mailbox.capacity()).map(|(all, free)| all - free);
        let waiting = waiting.map(|it| it + usize::from(it > 0 && !is_marked));
        let left = waiting.map_or(left, |waiting| waiting.min(left));
        left.saturating_sub(usize::from(progress.is_asking.load(Ordering::Acquire)))
    }

    fn is_gone(&self) -> bool {
        !self.actor.is_alive()
    }

    async fn started(&self) {
        // Else it has come to a mark.
        if self.progress.task.lock().is_none() {
            self.reached().await;
        }
    }

    fn failure(&self) -> Option<String> {
        let why = match self.progress.end.get() {
            Some(ActorStopReason::Panicked(error)) if error.reason() == PanicReason::OnStart => {
                words(error)
            }
            Some(_) => return None,
            // A later run has come to a mark.
            None if self.progress.task.lock().is_some() => return None,
            None => self.actor.with_startup_result(|start| match start.err()? {
                HookError::Panicked(error) => Some(words(&error)),
                HookError::Error(error) => Some(format!("{error:?}")),
            })??,
        };
        Some(format!("`on_start` has failed: {why}"))
    }

    fn note(&self) {
        // After the message, which a mark for it must not overtake.
        let given = self.progress.given.fetch_add(1, Ordering::AcqRel) + 1;
        if given % MARK_EVERY == 0 && self.actor.mailbox_sender().max_capacity().is_none() {
            self.mark(given);
        }
    }

    async fn ended(&self) -> bool {
        let panicked = |end: &ActorStopReason| matches!(end, ActorStopReason::Panicked(_));
        tokio::select! { biased;
            // That is when the mailbox is closed: a supervisor keeps it for the next run.
            () = self.witness.attend(&self.actor) => {}
            () = self.started_in_vain() => return false,
        }
        // Of the first run, which mostly is the last one too.
        let first = self.actor.wait_for_shutdown_with_result(|end| end.is_ok_and(panicked)).await;
        match self.witness.end().await {
            Some(end) => panicked(self.progress.end.get_or_init(|| end)),
            None => (first && !self.witness.has_recovered()) || self.failure().is_some(),
        }
    }

    #[cfg(feature = "entities")]
    async fn handled(&self) {
        self.reached().await;
    }

    async fn finish(&self) {
        // Fails if it has ended.
        self.actor.stop_gracefully().await.unwrap_or_default();
        self.ended().await;
    }

    async fn kill(&self) {
        self.actor.kill();
        self.ended().await;
    }
}

/// Links a kameo actor to one that may be anywhere: when that one ends, `on_link_died` is called
/// with the id that this returns.
///
/// A stop in order counts as `ActorStopReason::Normal`, all else as `Killed`, also if there is no
/// such actor. An actor without an `on_link_died` of its own then stops too. The end of this node
/// is none of the remote actor: it takes the link away, and nothing is called.
pub async fn link<A: Actor>(actor: &ActorRef<A>, remote: impl Into<Watch>) -> ActorId {
    let watch = remote.into();
    let node = Arc::clone(watch.node());
    let stand_in = StandIn::spawn(StandIn);
    actor.link(&stand_in).await;
    let id = stand_in.id();
    let linked = actor.downgrade();
    // Not cut off with the node: the stand-in would end with its last reference, and count as dead.
    node.tasks.spawn_detached(async move {
        match watch.await.map(|end| end.cause) {
            Ok(Cause::Stopped | Cause::NodeLeft) => drop(stand_in.stop_gracefully().await),
            Err(WatchError::Stopped) => {
                if let Some(linked) = linked.upgrade() {
                    linked.unlink(&stand_in).await;
                }
            }
            _ => stand_in.kill(),
        }
    });
    id
}

/// An actor here that ends with one elsewhere.
struct StandIn;

impl Actor for StandIn {
    type Args = Self;
    type Error = Infallible;

    async fn on_start(own: Self, _: ActorRef<Self>) -> Result<Self, Infallible> {
        Ok(own)
    }
}

impl<A: Actor> std::fmt::Debug for KameoActor<A> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KameoActor").field("actor", &self.actor).finish_non_exhaustive()
    }
}

/// Messages between two marks in a mailbox without a bound, which does not tell how many it has.
const MARK_EVERY: u64 = 16;
/// How often, and after what time each, it is looked how an actor has ended that has not replied.
const LOOKS: u32 = 20;
const LOOK_EVERY: Duration = Duration::from_millis(5);
/// The time between two looks whether an actor still takes messages, which kameo does not tell.
const LOOK_AT_MAILBOX: Duration = Duration::from_millis(250);
