//! Adapter for kameo: registers kameo actors on a node. Requires Rust 1.88.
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
//! A remote ask receives the handler's return value: `cart.ask::<_, Result<u32, String>>(…)`. If
//! the handler returns an error for a remote tell, the adapter logs a warning, including the
//! error's text if the type implements `Display`. In contrast, an error from a local kameo tell
//! stops the actor.
//!
//! The registration holds a reference to the actor, and so keeps the actor alive. An actor
//! restarted by its supervisor keeps its path, and watchers learn how the last run ended.
//!
//! kameo does not report the outcome of a run that ends together with its supervisor, or that ends
//! immediately without a message to the path. Watchers then receive the outcome of the first run,
//! or a normal stop if the last start was at least a few seconds earlier.
//!
//! After `stop_gracefully`, kameo delivers no messages to later runs. The path is therefore
//! released when the current run ends, even if the supervisor restarts the actor.
//!
//! With the `entities` feature, `adapter::entities` runs a kameo actor for each entity key.

mod observer;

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

use self::observer::Witness;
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

/// Returns a builder for registering a kameo actor on a node.
pub fn kameo<A: Actor>(actor: &ActorRef<A>) -> KameoActor<A> {
    KameoActor { actor: actor.clone(), accepted: Accepted::new() }
}

/// A builder that collects the message types that a kameo actor accepts through its node.
#[must_use = "nothing is registered before `register`"]
pub struct KameoActor<A: Actor> {
    actor: ActorRef<A>,
    accepted: Accepted<Target<A>>,
}

impl<A: Actor> KameoActor<A> {
    /// Accepts messages of type `M`. An ask receives the handler's return value as its reply.
    pub fn accept<M>(mut self) -> Self
    where
        M: RemoteMessage,
        A: Message<M>,
        OkOf<A, M>: RemoteReply<ErrorOf<A, M>>,
    {
        self.accepted.add(|message: M| Box::new(Handing(message)) as _);
        self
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
        let to = Target::new(self.actor);
        // The first marker records the id of the actor's task.
        to.mark(0);
        self.accepted.register(node, path, to)
    }
}

#[cfg(feature = "entities")]
impl<A: Actor> EntitiesOf<ActorRef<A>> {
    /// Accepts messages of type `M`. An ask receives the handler's return value as its reply.
    pub fn accept<M>(self) -> Self
    where
        M: RemoteMessage + Sync,
        A: Message<M>,
        OkOf<A, M>: RemoteReply<ErrorOf<A, M>>,
    {
        self.add(|message: M| Box::new(Handing(message)) as Parcel<Target<A>>)
    }

    /// Returns the regular entity builder for hosting these actors on `node` under the name `kind`.
    pub fn on(self, node: &Node, kind: &str) -> EntitiesBuilder<Passed, Resident> {
        self.begin(node, kind, Target::new)
    }
}

/// The success type of the handler for `M`.
type OkOf<A, M> = <<A as Message<M>>::Reply as Reply>::Ok;
/// The error type of the handler for `M`.
type ErrorOf<A, M> = <<A as Message<M>>::Reply as Reply>::Error;

/// A message to be forwarded to a kameo actor.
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

/// Enqueues an ask, and forwards the reply to `hearer` in the background. Returns whether the actor
/// accepted the message.
async fn ask<A, M>(to: Target<A>, mut message: M, hearer: Hearer, node: Arc<Core>) -> bool
where
    M: RemoteMessage,
    A: Message<M>,
    OkOf<A, M>: RemoteReply<ErrorOf<A, M>>,
{
    to.witness.link(&to.actor).await;
    // `enqueue` would wait for capacity by itself, but panics if the actor has terminated.
    loop {
        let there = to.actor.clone();
        let mut reply = Box::pin(async move { there.ask(message).try_send().await });
        // The first poll either enqueues the message or returns the message in an error.
        match poll_fn(|cx| Poll::Ready(reply.as_mut().poll(cx))).await {
            Poll::Ready(Err(SendError::MailboxFull(back))) => message = back,
            Poll::Ready(Err(SendError::ActorNotRunning(_))) => {
                hearer.fail(Reason::ActorStopped);
                return false;
            }
            // An actor on another thread may already have panicked on the message, so
            // `ActorStopped` is left to the next arm.
            Poll::Ready(reply) if !matches!(reply, Err(SendError::ActorStopped)) => {
                pass_on::<A, M>(reply, hearer);
                return true;
            }
            first => {
                let actor = to.actor.clone();
                node.tasks.spawn(async move {
                    let reply = if let Poll::Ready(lost) = first { lost } else { reply.await };
                    let is_lost = matches!(reply, Err(SendError::ActorStopped));
                    // Only a journal waits for the panic check; an ordinary caller should not be
                    // delayed.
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

/// Returns whether the actor terminated with a panic.
///
/// kameo publishes the outcome shortly after the reply is dropped, so this function polls. For a
/// supervised actor, kameo reports only the outcome of the first run.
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

/// Formats the error of a failed lifecycle hook. The error type is only known to implement `Debug`.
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
        // kameo returned the message unhandled.
        Err(SendError::ActorNotRunning(_) | SendError::ActorRestarting(_)) => {
            return hearer.fail(Reason::ActorStopped);
        }
        // The message may have been handled, fully or partially.
        Err(_) => return hearer.fail(Reason::NoReply),
    };
    hearer.hear(&<OkOf<A, M> as RemoteReply<_>>::remote(outcome));
}

/// A kameo actor, together with the tracking of its progress and termination.
struct Target<A: Actor> {
    actor: ActorRef<A>,
    progress: Arc<Progress>,
    witness: Arc<Witness>,
}

/// An actor's progress through the forwarded messages.
///
/// The adapter enqueues *markers*, which are callbacks that update the progress when the actor
/// reaches them. Each marker has two stages; see `Target::mark`.
#[derive(Default)]
struct Progress {
    /// The number of messages forwarded to the actor.
    given: AtomicU64,
    /// The number of messages forwarded before the latest completed marker.
    handled: AtomicU64,
    /// Like `handled`, but updated by a marker's first stage, which does not wait behind messages
    /// that arrived later. Only the actor's first run updates this counter.
    passed: AtomicU64,
    /// A weak reference that stays alive while the latest marker is pending.
    mark: Mutex<Weak<()>>,
    /// The task in which the actor completed the latest marker.
    task: Mutex<Option<task::Id>>,
    /// Whether the actor's current handler is waiting for the node's shutdown. The shutdown then
    /// does not wait for this handler.
    is_asking: AtomicBool,
    /// The stop reason of the actor's last run, if observed.
    end: OnceLock<ActorStopReason>,
}

impl<A: Actor> Target<A> {
    fn new(actor: ActorRef<A>) -> Self {
        Self { actor, progress: Arc::default(), witness: Arc::new(Witness::new()) }
    }

    /// Enqueues a marker that records `given` messages as handled.
    fn mark(&self, given: u64) {
        let alive = Arc::new(());
        *self.progress.mark.lock() = Arc::downgrade(&alive);
        let to = self.clone();
        // Use two stages. A starting or restarting actor runs the first stage before the messages
        // that were buffered during startup, but the second stage after them.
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

    /// Waits until the actor has processed everything currently in its mailbox.
    async fn reached(&self) {
        let (on_its_way, reached) = oneshot::channel::<()>();
        // Both the send and the wait fail if the actor has terminated.
        let is_sent =
            self.actor.mailbox_sender().send(self.step(|| drop(on_its_way))).await.is_ok();
        if is_sent {
            drop(reached.await);
        }
    }

    /// Waits until a supervisor has restarted the actor after `stop_gracefully`. `stop_gracefully`
    /// permanently closes the mailbox to messages, so no later run receives any.
    async fn started_in_vain(&self) {
        loop {
            sleep(LOOK_AT_MAILBOX).await;
            if self.actor.is_alive() {
                continue;
            }
            let (ran, has_run) = oneshot::channel();
            // The callback is queued after the stop signal, so only a later run can execute the
            // callback.
            let step = self.step(move || ran.send(()).unwrap_or_default());
            if self.actor.mailbox_sender().send(step).await.is_ok() && has_run.await.is_ok() {
                return;
            }
        }
    }

    /// Enqueues `step` to run in the actor after the queued messages. `step` is dropped if the
    /// mailbox is full.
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
            // Other actors may have sent messages directly through kameo.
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
        // A queued marker occupies a slot, which accounts for the message being handled. Without a
        // marker, as in a full mailbox, add 1 for this message.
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
        // A recorded task id means that the actor has completed a marker, and so has started.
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
            // The actor has completed a marker, so a later run has started successfully.
            None if self.progress.task.lock().is_some() => return None,
            None => self.actor.with_startup_result(|start| match start.err()? {
                HookError::Panicked(error) => Some(words(&error)),
                HookError::Error(error) => Some(format!("{error:?}")),
            })??,
        };
        Some(format!("`on_start` has failed: {why}"))
    }

    fn note(&self) {
        // Count after enqueueing, so that a marker covering the message cannot overtake the
        // message.
        let given = self.progress.given.fetch_add(1, Ordering::AcqRel) + 1;
        if given % MARK_EVERY == 0 && self.actor.mailbox_sender().max_capacity().is_none() {
            self.mark(given);
        }
    }

    async fn ended(&self) -> bool {
        let panicked = |end: &ActorStopReason| matches!(end, ActorStopReason::Panicked(_));
        tokio::select! { biased;
            // Completes when the mailbox closes. A supervisor keeps the mailbox open for the next
            // run.
            () = self.witness.attend(&self.actor) => {}
            () = self.started_in_vain() => return false,
        }
        // The outcome of the first run, which is usually also the last run.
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
        // Fails only if the actor has already terminated.
        self.actor.stop_gracefully().await.unwrap_or_default();
        self.ended().await;
    }

    async fn kill(&self) {
        self.actor.kill();
        self.ended().await;
    }
}

/// Links a kameo actor to a local or remote actor. When the linked actor terminates, `on_link_died`
/// is called with the id returned by this function.
///
/// A graceful stop is reported as `ActorStopReason::Normal`. Any other cause, including a
/// nonexistent actor, is reported as `Killed`, which also stops `actor` unless `actor` overrides
/// `on_link_died`.
///
/// The shutdown of this node does not count as termination of the linked actor: the link is
/// removed, and `on_link_died` is not called.
pub async fn link<A: Actor>(actor: &ActorRef<A>, remote: impl Into<Watch>) -> ActorId {
    let watch = remote.into();
    let node = Arc::clone(watch.node());
    let stand_in = StandIn::spawn(StandIn);
    actor.link(&stand_in).await;
    let id = stand_in.id();
    let linked = actor.downgrade();
    // Detach the task from the node. Aborting the task would drop the proxy's last reference, and
    // kameo would report the proxy as dead.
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

/// A local proxy actor that stops when the watched actor terminates.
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

/// The number of messages between markers in an unbounded mailbox, which does not report its
/// length.
const MARK_EVERY: u64 = 16;
/// The number of attempts, `LOOK_EVERY` apart, to read the stop reason of an actor that has not
/// replied.
const LOOKS: u32 = 20;
const LOOK_EVERY: Duration = Duration::from_millis(5);
/// The interval for polling whether an actor still accepts messages, for which kameo has no
/// notification.
const LOOK_AT_MAILBOX: Duration = Duration::from_millis(250);
