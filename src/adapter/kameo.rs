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
//!     async fn handle(
//!         &mut self,
//!         AddItem(item): AddItem,
//!         _: &mut Context<Self, Self::Reply>,
//!     ) -> Self::Reply {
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
//! A handler's return type must be registered even if the message is never asked. If a handler
//! returns a type that cannot be registered, such as `std::io::Error` or `ForwardedReply`, expose a
//! second handler that calls the first and returns, for example, `Result<(), String>`.
//!
//! The registration holds a reference to the actor, and so keeps the actor alive. A restart by a
//! supervisor preserves the mailbox, but if a message that has waited for the start panics, the
//! messages behind that message are lost.
//!
//! kameo does not report the outcome of a run that ends together with its supervisor, or that ends
//! immediately without a message to the path. Watchers then receive the outcome of the first run,
//! or a normal stop if the last start was at least a few seconds earlier.
//!
//! After `stop_gracefully`, kameo delivers no messages to later runs. The path is therefore
//! released when the current run ends, and the actor leaves its groups, even if the supervisor
//! restarts the actor. To be restarted, the actor should call `ctx.stop()` instead.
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

use self::observer::TerminationObserver;
use super::ReplyTarget;
#[cfg(feature = "entities")]
use super::bridge::BoxedMessage;
use super::bridge::{AcceptedTypes, Forward, Forwarded, FrameworkActor};
#[cfg(feature = "entities")]
use super::entities::{EntitiesOf, EntityActor, Passed, Resident, TurnEnd};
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
    KameoActor { actor: actor.clone(), accepted: AcceptedTypes::new() }
}

/// A builder that collects the message types that a kameo actor accepts through its node.
#[must_use = "the actor is not registered until `register` is called"]
pub struct KameoActor<A: Actor> {
    actor: ActorRef<A>,
    accepted: AcceptedTypes<Target<A>>,
}

impl<A: Actor> KameoActor<A> {
    /// Accepts messages of type `M`. An ask receives the handler's return value as its reply.
    pub fn accept<M>(mut self) -> Self
    where
        M: RemoteMessage,
        A: Message<M>,
        OkOf<A, M>: RemoteReply<ErrorOf<A, M>>,
    {
        self.accepted.add(|message: M| Box::new(Forwarding(message)) as _);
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
        let target = Target::new(self.actor);
        // The first marker records the id of the actor's task.
        target.enqueue_marker(0);
        self.accepted.register(node, path, target)
    }
}

#[cfg(feature = "entities")]
impl<A: Actor> EntityActor for ActorRef<A> {}

#[cfg(feature = "entities")]
impl<A: Actor> EntitiesOf<ActorRef<A>> {
    /// Accepts messages of type `M`. An ask receives the handler's return value as its reply.
    pub fn accept<M>(self) -> Self
    where
        M: RemoteMessage + Sync,
        A: Message<M>,
        OkOf<A, M>: RemoteReply<ErrorOf<A, M>>,
    {
        self.add(|message: M| Box::new(Forwarding(message)) as BoxedMessage<Target<A>>)
    }

    /// Returns the regular entity builder for hosting these actors on `node` under the name `kind`.
    pub fn on(self, node: &Node, kind: &str) -> EntitiesBuilder<Passed, Resident> {
        self.into_builder(node, kind, Target::new)
    }
}

/// The success type of the handler for `M`.
type OkOf<A, M> = <<A as Message<M>>::Reply as Reply>::Ok;
/// The error type of the handler for `M`.
type ErrorOf<A, M> = <<A as Message<M>>::Reply as Reply>::Error;

/// A message to be forwarded to a kameo actor.
struct Forwarding<M>(M);

impl<A, M> Forward<Target<A>> for Forwarding<M>
where
    M: RemoteMessage,
    A: Message<M>,
    OkOf<A, M>: RemoteReply<ErrorOf<A, M>>,
{
    fn forward(
        self: Box<Self>,
        target: &Target<A>,
        asker: Option<ReplyTo>,
        cx: &Context,
    ) -> Forwarded {
        if asker.is_none() && !<OkOf<A, M> as RemoteReply<_>>::MAY_FAIL {
            if !target.observer.is_linked() {
                let target = target.clone();
                return Forwarded::pending(async move {
                    target.observer.link(&target.actor).await;
                    target.actor.tell(self.0).send().await.is_ok()
                });
            }
            return match target.actor.tell(self.0).try_send() {
                Ok(()) => Forwarded::Accepted,
                Err(SendError::MailboxFull(message)) => {
                    let actor = target.actor.clone();
                    Forwarded::pending(async move { actor.tell(message).send().await.is_ok() })
                }
                Err(_) => Forwarded::Terminated,
            };
        }
        Forwarded::pending(ask(
            target.clone(),
            self.0,
            ReplyTarget::new::<M>(asker, cx),
            Arc::clone(cx.core()),
        ))
    }
}

/// Enqueues an ask, and forwards the reply to `reply_target` in the background. Returns whether the
/// actor accepted the message.
async fn ask<A, M>(
    target: Target<A>,
    mut message: M,
    reply_target: ReplyTarget,
    node: Arc<Core>,
) -> bool
where
    M: RemoteMessage,
    A: Message<M>,
    OkOf<A, M>: RemoteReply<ErrorOf<A, M>>,
{
    target.observer.link(&target.actor).await;
    // `enqueue` would wait for capacity by itself, but panics if the actor has terminated.
    loop {
        let actor = target.actor.clone();
        let mut reply = Box::pin(async move { actor.ask(message).try_send().await });
        // The first poll either enqueues the message or returns the message in an error.
        match poll_fn(|cx| Poll::Ready(reply.as_mut().poll(cx))).await {
            Poll::Ready(Err(SendError::MailboxFull(returned))) => message = returned,
            Poll::Ready(Err(SendError::ActorNotRunning(_))) => {
                reply_target.fail(Reason::ActorStopped);
                return false;
            }
            // An actor on another thread may already have panicked on the message, so
            // `ActorStopped` is left to the next arm.
            Poll::Ready(reply) if !matches!(reply, Err(SendError::ActorStopped)) => {
                forward_reply::<A, M>(reply, reply_target);
                return true;
            }
            first => {
                let actor = target.actor.clone();
                node.tasks.spawn(async move {
                    let reply = if let Poll::Ready(reply) = first { reply } else { reply.await };
                    let is_lost = matches!(reply, Err(SendError::ActorStopped));
                    // Only a journal waits for the panic check; an ordinary caller should not be
                    // delayed.
                    if is_lost && reply_target.is_journal() && has_panicked(&actor).await {
                        return reply_target.fail(Reason::Panicked);
                    }
                    forward_reply::<A, M>(reply, reply_target);
                });
                return true;
            }
        }
        target.flush().await;
    }
}

/// Returns whether the actor terminated with a panic.
///
/// kameo publishes the outcome shortly after the reply is dropped, so this function polls. For a
/// supervised actor, kameo reports only the outcome of the first run.
async fn has_panicked<A: Actor>(actor: &ActorRef<A>) -> bool {
    let panicked = |reason: &ActorStopReason| matches!(reason, ActorStopReason::Panicked(_));
    for _ in 0..MAX_POLLS {
        if let Some(has_panicked) = actor.with_shutdown_result(|result| result.is_ok_and(panicked))
        {
            return has_panicked;
        }
        sleep(POLL_INTERVAL).await;
    }
    false
}

/// Formats the error of a failed lifecycle hook. The error type is only known to implement `Debug`.
fn format_hook_error(error: &PanicError) -> String {
    error.with_str(str::to_owned).unwrap_or_else(|| error.with(|error| format!("{error:?}")))
}

fn forward_reply<A, M>(
    reply: Result<OkOf<A, M>, SendError<M, ErrorOf<A, M>>>,
    reply_target: ReplyTarget,
) where
    A: Message<M>,
    M: RemoteMessage,
    OkOf<A, M>: RemoteReply<ErrorOf<A, M>>,
{
    let outcome = match reply {
        Ok(reply) => Ok(reply),
        Err(SendError::HandlerError(error)) => Err(error),
        // kameo returned the message unhandled.
        Err(SendError::ActorNotRunning(_) | SendError::ActorRestarting(_)) => {
            return reply_target.fail(Reason::ActorStopped);
        }
        // The message may have been handled, fully or partially.
        Err(_) => return reply_target.fail(Reason::NoReply),
    };
    reply_target.reply(&<OkOf<A, M> as RemoteReply<_>>::remote(outcome));
}

/// A kameo actor, together with the tracking of its progress and termination.
struct Target<A: Actor> {
    actor: ActorRef<A>,
    progress: Arc<Progress>,
    observer: Arc<TerminationObserver>,
}

/// An actor's progress through the forwarded messages.
///
/// The adapter enqueues *markers*, which are callbacks that update the progress when the actor
/// reaches them. Each marker has two stages; see `Target::mark`.
#[derive(Default)]
struct Progress {
    /// The number of messages forwarded to the actor.
    forwarded: AtomicU64,
    /// The number of messages forwarded before the latest completed marker.
    handled: AtomicU64,
    /// Like `handled`, but updated by a marker's first stage, which does not wait behind messages
    /// that arrived later. Only the actor's first run updates this counter.
    dequeued: AtomicU64,
    /// A weak reference that stays alive while the latest marker is pending.
    pending_marker: Mutex<Weak<()>>,
    /// The task in which the actor completed the latest marker.
    task: Mutex<Option<task::Id>>,
    /// Whether the actor's current handler is waiting for the node's shutdown. The shutdown then
    /// does not wait for this handler.
    is_awaiting_shutdown: AtomicBool,
    /// The stop reason of the actor's last run, if observed.
    stop_reason: OnceLock<ActorStopReason>,
}

impl<A: Actor> Target<A> {
    fn new(actor: ActorRef<A>) -> Self {
        Self { actor, progress: Arc::default(), observer: Arc::new(TerminationObserver::new()) }
    }

    /// Enqueues a marker that records `forwarded` messages as handled.
    fn enqueue_marker(&self, forwarded: u64) {
        let alive = Arc::new(());
        *self.progress.pending_marker.lock() = Arc::downgrade(&alive);
        let target = self.clone();
        // Use two stages. A starting or restarting actor runs the first stage before the messages
        // that were buffered during startup, but the second stage after them.
        self.enqueue_callback(move || {
            let progress = Arc::clone(&target.progress);
            if target.actor.with_shutdown_result(|_| ()).is_none() {
                progress.dequeued.fetch_max(forwarded, Ordering::AcqRel);
            }
            target.enqueue_callback(move || {
                progress.handled.fetch_max(forwarded, Ordering::AcqRel);
                *progress.task.lock() = task::try_id();
                drop(alive);
            });
        });
    }

    /// Waits until the actor has processed everything currently in its mailbox.
    async fn flush(&self) {
        let (sender, receiver) = oneshot::channel::<()>();
        // Both the send and the wait fail if the actor has terminated.
        let is_sent =
            self.actor.mailbox_sender().send(self.callback_signal(|| drop(sender))).await.is_ok();
        if is_sent {
            drop(receiver.await);
        }
    }

    /// Waits until a supervisor has restarted the actor after `stop_gracefully`. `stop_gracefully`
    /// permanently closes the mailbox to messages, so no later run receives any.
    async fn restarted_with_closed_mailbox(&self) {
        loop {
            sleep(MAILBOX_POLL_INTERVAL).await;
            if self.actor.is_alive() {
                continue;
            }
            let (sender, receiver) = oneshot::channel();
            // The callback is queued after the stop signal, so only a later run can execute the
            // callback.
            let signal = self.callback_signal(move || sender.send(()).unwrap_or_default());
            if self.actor.mailbox_sender().send(signal).await.is_ok() && receiver.await.is_ok() {
                return;
            }
        }
    }

    /// Enqueues `callback` to run in the actor after the queued messages. `callback` is dropped if
    /// the mailbox is full.
    fn enqueue_callback(&self, callback: impl FnOnce() + Send + 'static) {
        drop(self.actor.mailbox_sender().try_send(self.callback_signal(callback)));
    }

    fn callback_signal(&self, callback: impl FnOnce() + Send + 'static) -> Signal<A> {
        Signal::Callback {
            actor_ref: self.actor.clone(),
            callback: Box::new(move |_, _| {
                callback();
                Box::pin(ready(()))
            }),
        }
    }
}

impl<A: Actor> Clone for Target<A> {
    fn clone(&self) -> Self {
        let progress = Arc::clone(&self.progress);
        let observer = Arc::clone(&self.observer);
        Self { actor: self.actor.clone(), progress, observer }
    }
}

impl<A: Actor> FrameworkActor for Target<A> {
    fn is_idle(&self, caller: Option<task::Id>) -> bool {
        let mailbox = self.actor.mailbox_sender();
        let progress = &self.progress;
        if caller.is_some() && *progress.task.lock() == caller {
            progress.is_awaiting_shutdown.store(true, Ordering::Release);
            return true;
        }
        if mailbox.is_closed() {
            return true;
        }
        let forwarded = progress.forwarded.load(Ordering::Acquire);
        if progress.handled.load(Ordering::Acquire) == forwarded {
            // Other actors may have sent messages directly through kameo.
            return mailbox.capacity() == mailbox.max_capacity();
        }
        let has_marker = progress.pending_marker.lock().strong_count() > 0;
        if !has_marker {
            self.enqueue_marker(forwarded);
        }
        false
    }

    fn unhandled(&self) -> usize {
        let mailbox = self.actor.mailbox_sender();
        let progress = &self.progress;
        if mailbox.is_closed() {
            return 0;
        }
        let handled = progress.handled.load(Ordering::Acquire);
        let handled = handled.max(progress.dequeued.load(Ordering::Acquire));
        let unhandled = progress.forwarded.load(Ordering::Acquire).saturating_sub(handled);
        let unhandled = usize::try_from(unhandled).unwrap_or(usize::MAX);
        // A queued marker occupies a slot, which accounts for the message being handled. Without a
        // marker, as in a full mailbox, add 1 for this message.
        let has_marker = progress.pending_marker.lock().strong_count() > 0;
        let queued =
            mailbox.max_capacity().zip(mailbox.capacity()).map(|(capacity, free)| capacity - free);
        let queued = queued.map(|count| count + usize::from(count > 0 && !has_marker));
        let unhandled = queued.map_or(unhandled, |queued| queued.min(unhandled));
        unhandled.saturating_sub(usize::from(progress.is_awaiting_shutdown.load(Ordering::Acquire)))
    }

    fn is_terminated(&self) -> bool {
        !self.actor.is_alive()
    }

    async fn started(&self) {
        // A recorded task id means that the actor has completed a marker, and so has started.
        if self.progress.task.lock().is_none() {
            self.flush().await;
        }
    }

    fn start_error(&self) -> Option<String> {
        let error = match self.progress.stop_reason.get() {
            Some(ActorStopReason::Panicked(error)) if error.reason() == PanicReason::OnStart => {
                format_hook_error(error)
            }
            Some(_) => return None,
            // The actor has completed a marker, so a later run has started successfully.
            None if self.progress.task.lock().is_some() => return None,
            None => self.actor.with_startup_result(|start| match start.err()? {
                HookError::Panicked(error) => Some(format_hook_error(&error)),
                HookError::Error(error) => Some(format!("{error:?}")),
            })??,
        };
        Some(format!("`on_start` failed: {error}"))
    }

    fn record_forwarded(&self) {
        // Count after enqueueing, so that a marker covering the message cannot overtake the
        // message.
        let forwarded = self.progress.forwarded.fetch_add(1, Ordering::AcqRel) + 1;
        if forwarded % MESSAGES_PER_MARKER == 0
            && self.actor.mailbox_sender().max_capacity().is_none()
        {
            self.enqueue_marker(forwarded);
        }
    }

    async fn terminated(&self) -> bool {
        let panicked = |reason: &ActorStopReason| matches!(reason, ActorStopReason::Panicked(_));
        tokio::select! { biased;
            // Completes when the mailbox closes. A supervisor keeps the mailbox open for the next
            // run.
            () = self.observer.keep_linked(&self.actor) => {}
            () = self.restarted_with_closed_mailbox() => return false,
        }
        // The outcome of the first run, which is usually also the last run.
        let first_run_panicked =
            self.actor.wait_for_shutdown_with_result(|result| result.is_ok_and(panicked)).await;
        match self.observer.stop_reason().await {
            Some(reason) => panicked(self.progress.stop_reason.get_or_init(|| reason)),
            None => {
                (first_run_panicked && !self.observer.has_recovered())
                    || self.start_error().is_some()
            }
        }
    }

    #[cfg(feature = "entities")]
    async fn end_of_turn(&self, _: TurnEnd) {
        self.flush().await;
    }

    async fn stop_gracefully(&self) {
        // Fails only if the actor has already terminated.
        self.actor.stop_gracefully().await.unwrap_or_default();
        self.terminated().await;
    }

    async fn kill(&self) {
        self.actor.kill();
        self.terminated().await;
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
    let proxy = Proxy::spawn(Proxy);
    actor.link(&proxy).await;
    let id = proxy.id();
    let linked = actor.downgrade();
    // Detach the task from the node. Aborting the task would drop the proxy's last reference, and
    // kameo would report the proxy as dead.
    node.tasks.spawn_detached(async move {
        match watch.await.map(|terminated| terminated.cause) {
            Ok(Cause::Stopped | Cause::NodeLeft) => drop(proxy.stop_gracefully().await),
            Err(WatchError::Stopped) => {
                if let Some(linked) = linked.upgrade() {
                    linked.unlink(&proxy).await;
                }
            }
            _ => proxy.kill(),
        }
    });
    id
}

/// A local proxy actor that stops when the watched actor terminates.
struct Proxy;

impl Actor for Proxy {
    type Args = Self;
    type Error = Infallible;

    async fn on_start(proxy: Self, _: ActorRef<Self>) -> Result<Self, Infallible> {
        Ok(proxy)
    }
}

impl<A: Actor> std::fmt::Debug for KameoActor<A> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KameoActor").field("actor", &self.actor).finish_non_exhaustive()
    }
}

/// The number of messages between markers in an unbounded mailbox, which does not report its
/// length.
const MESSAGES_PER_MARKER: u64 = 16;
/// The number of attempts, `POLL_INTERVAL` apart, to read the stop reason of an actor that has not
/// replied.
const MAX_POLLS: u32 = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The interval for polling whether an actor still accepts messages, for which kameo has no
/// notification.
const MAILBOX_POLL_INTERVAL: Duration = Duration::from_millis(250);
