//! The built-in actor: a task with a bounded mailbox, sufficient for getting started and for the
//! examples.
//!
//! For more features, use your own actors, which only need to provide a
//! [`Mailbox`](crate::node::Mailbox).

mod context;
pub(crate) mod effect_error;
#[cfg(feature = "entities")]
pub(crate) mod entity;
mod fallible;
#[cfg(feature = "entities")]
pub(crate) mod forgotten;
mod protocol;
mod restart;
mod span;
#[cfg(feature = "entities")]
pub(crate) mod staged;
mod task;
pub(crate) mod timers;

use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

pub use self::context::{Context, ReplyError};
pub use self::effect_error::EffectError;
#[cfg(feature = "entities")]
pub use self::entity::EntityId;
pub use self::fallible::{Fallible, TryActor};
pub use self::protocol::{Accepts, Call, Protocol, Responder, Served, ServedBy};
pub use self::restart::Restarting;
use self::restart::Restarts;
use self::task::{Task, Tick};
use self::timers::TimerDecoder;
use crate::codec::RemoteMessage;
use crate::node::core::Core;
use crate::node::diagnostics::OverloadReports;
use crate::node::gate::{Pass, PassSlot};
use crate::node::mailbox::WhenFull;
use crate::node::mailbox::access::Peers;
use crate::node::mailbox::bounded::{Inbox, MailboxSender, bounded_with_bytes};
use crate::node::mailbox::decode::Convert;
use crate::node::mailbox::directory::RegisterError;
use crate::node::mailbox::paused::Paused;
use crate::node::mailbox::route::{Acceptor, inbox_acceptor};
use crate::node::peer::reply_to::shedding::Shedding;
use crate::path::ActorPath;

/// An actor that handles messages of type `M` sequentially.
///
/// An ask that times out or is dropped by its caller while queued is skipped, and becomes a dead
/// letter. If a peer reads replies more slowly than the actor produces them, the peer's messages
/// wait while the actor serves other peers.
///
/// The trait is implemented for async closures of the form
/// `async |message: M, cx: &mut Context| { … }`, which may return `()` or a `Result`, and cannot
/// capture variables. For an actor with state, use [`Node::spawn_with`](crate::Node::spawn_with),
/// or implement the trait on a struct. For a struct whose handler returns a `Result`, implement
/// [`TryActor`].
///
/// # Failures
///
/// If a closure returns an error, the node logs the error and the actor continues. If a handler
/// panics, the current ask fails with [`Reason::Panicked`](crate::event::Reason::Panicked). Unless
/// the actor [restarts](crate::Node::restarting), it then stops: the queued messages become dead
/// letters, and the path is released.
///
/// When a shutdown runs out of time, or the last [`Node`](crate::Node) handle is dropped, a running
/// handler is cancelled at its next `.await`.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use tellwire::Node;
/// use tellwire::node::{Actor, Context};
/// use tellwire::transport::InProcessNetwork;
///
/// struct Counter {
///     total: u64,
/// }
///
/// impl Actor<u64> for Counter {
///     async fn receive(&mut self, amount: u64, cx: &mut Context) {
///         self.total += amount;
///         if cx.is_ask() {
///             cx.reply(&self.total).expect("the reply is queued");
///         }
///     }
/// }
///
/// #[tokio::main]
/// async fn main() -> Result<(), Box<dyn std::error::Error>> {
///     let builder = Node::builder("Shop").transport(InProcessNetwork::new());
///     let node = builder.listen("mem://shop:1").start().await?;
///     node.spawn::<u64, _>("/user/counter", Counter { total: 0 })?;
///
///     let counter = node.resolve("/user/counter")?;
///     counter.tell(&2_u64)?;
///     let total: u64 = counter.ask(&3_u64, Duration::from_secs(30)).await?;
///     assert_eq!(total, 5);
///     Ok(())
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not an actor",
    label = "expected an `Actor`, or a closure like `async |message: M, cx: &mut Context| {{ … }}`",
    note = "if `{Self}` implements `TryActor`, wrap the value in `tellwire::node::Fallible(…)`"
)]
pub trait Actor<M>: Send + 'static {
    /// Handles a message. A panic stops only this actor.
    fn receive(&mut self, message: M, cx: &mut Context) -> impl Future<Output = ()> + Send;

    /// Runs before the first message, for example to start timers. Messages wait in the mailbox
    /// meanwhile. A panic stops the actor.
    fn on_start(&mut self, cx: &mut Context) -> impl Future<Output = ()> + Send {
        _ = cx;
        async {}
    }

    /// Runs after the last message, when the actor is stopped or its node shuts down gracefully.
    /// For an entity, the hook also runs before passivation and before a move.
    ///
    /// The hook does not run after a panic, or when a shutdown runs out of time.
    fn on_stop(&mut self, cx: &mut Context) -> impl Future<Output = ()> + Send {
        _ = cx;
        async {}
    }
}

/// A value that an actor's closure can return: `()` or `Result<(), E>`.
pub trait Outcome: Send {
    /// Returns the error message for the log, or `None` on success. The affected message has
    /// already been accounted for where the failure occurred.
    fn failure(self) -> Option<String>;
}

/// A closure that can serve as an actor: `FnMut(M, &mut Context) -> Future`.
pub trait ActorFn<'a, M>: FnMut(M, &'a mut Context) -> Self::Future {
    /// The output of the closure's future.
    type Outcome: Outcome;
    /// The future that the closure returns.
    type Future: Future<Output = Self::Outcome> + Send + 'a;
}

/// A handle to a spawned actor. Dropping the handle leaves the actor running.
#[derive(Debug)]
pub struct LocalActor {
    path: ActorPath,
    stop: Arc<StopSignal>,
    stopped: CancellationToken,
    /// A token that is cancelled when the adapted framework actor has started, or `None` if there
    /// is no adapted actor.
    started: Option<CancellationToken>,
}

/// The stop signal of an actor, which can be checked without a lock.
#[derive(Debug)]
struct StopSignal {
    is_requested: AtomicBool,
    requested: Notify,
    /// Whether the actor stops because it, or the adapted framework actor, has panicked.
    has_panicked: AtomicBool,
    /// Interrupts the actor even in the middle of a message, as the shutdown of the node does.
    interrupted: CancellationToken,
    /// The pass of a singleton's actor, which runs only while the node has a lease.
    pass: PassSlot,
}

/// A builder that collects the message types of an actor before the actor starts.
///
/// The actor handles a single type `T`, and each accepted message type is converted into `T`.
#[must_use = "the actor is not started until `spawn` is called"]
pub struct ActorBuilder<T, A> {
    core: Arc<Core>,
    path: Result<ActorPath, RegisterError>,
    actor: A,
    inbox: Inbox<T>,
    mailbox: MailboxSender<T>,
    acceptors: Vec<Box<dyn Acceptor>>,
    decoders: Vec<TimerDecoder<T>>,
    when_full: WhenFull,
    allowed_peers: Option<Peers>,
    restarts: Option<Box<Restarts<A>>>,
}

impl LocalActor {
    /// Returns the actor's full path, including the node's address.
    #[must_use]
    pub fn path(&self) -> &ActorPath {
        &self.path
    }

    /// Stops the actor after its current message. Messages that remain in the mailbox become dead
    /// letters.
    pub fn stop(&self) {
        self.stop.is_requested.store(true, Ordering::Release);
        self.stop.requested.notify_one();
    }

    /// Lets the actor run only while the gate is open for `pass`.
    pub(crate) fn require_pass(&self, pass: Pass) {
        self.stop.pass.set(pass);
    }

    /// Stops the actor at its next await point. The current message becomes a dead letter too.
    pub(crate) fn interrupt(&self) {
        self.stop();
        self.stop.interrupted.cancel();
    }

    /// Stops the actor because the adapted framework actor has panicked.
    #[cfg(any(feature = "actix", feature = "kameo", feature = "ractor", feature = "tower"))]
    pub(crate) fn stop_after_panic(&self) {
        self.stop.has_panicked.store(true, Ordering::Release);
        self.stop();
    }

    /// Waits until the actor has stopped, for any reason.
    ///
    /// This method is cancel safe.
    pub async fn stopped(&self) {
        self.stopped.cancelled().await;
    }

    /// Waits until a stop is requested. The method also works after the actor has ended, for an
    /// adapted actor that keeps running.
    #[cfg(any(feature = "actix", feature = "kameo", feature = "ractor", feature = "tower"))]
    pub(crate) async fn stop_requested(&self) {
        while !self.stop.is_requested.load(Ordering::Acquire) {
            self.stop.requested.notified().await;
        }
    }

    /// Returns a token that is cancelled when the actor has started, or `None` if the actor has
    /// already started.
    pub(crate) fn starting(&self) -> Option<CancellationToken> {
        self.started.clone().filter(|started| !started.is_cancelled())
    }

    /// Returns another handle to the same actor. The new handle regards the actor as started and as
    /// stopped when the respective token is cancelled.
    #[cfg(any(feature = "actix", feature = "kameo", feature = "ractor", feature = "tower"))]
    pub(crate) fn with_lifecycle(
        &self,
        started: CancellationToken,
        stopped: CancellationToken,
    ) -> Self {
        let path = self.path.clone();
        let stop = Arc::clone(&self.stop);
        Self { path, stop, stopped, started: Some(started) }
    }
}

impl<T: Send + 'static, A: Actor<T>> ActorBuilder<T, A> {
    pub(crate) fn new(core: Arc<Core>, path: Result<ActorPath, RegisterError>, actor: A) -> Self {
        let inbound = &core.settings.inbound;
        let (mailbox, inbox) = bounded_with_bytes(inbound.mailbox_capacity, inbound.mailbox_bytes);
        let when_full = WhenFull::default();
        let allowed_peers = None;
        Self {
            core,
            path,
            actor,
            inbox,
            mailbox,
            acceptors: Vec::new(),
            decoders: Vec::new(),
            when_full,
            allowed_peers,
            restarts: None,
        }
    }

    /// Accepts messages of type `M`. Messages of all accepted types share a mailbox, and keep their
    /// order.
    pub fn accept<M: RemoteMessage + Into<T>>(self) -> Self {
        self.accept_as(<M as Into<T>>::into)
    }

    /// Accepts messages of type `M`, with a custom conversion.
    pub(crate) fn accept_as<M: RemoteMessage>(mut self, convert: impl Convert<M, T>) -> Self {
        self.decoders.push(TimerDecoder::new(convert.clone()));
        self.acceptors.push(inbox_acceptor(self.mailbox.clone(), convert));
        self
    }

    /// Adds an acceptor that represents the adapted framework actor.
    #[cfg(any(feature = "actix", feature = "kameo", feature = "ractor", feature = "tower"))]
    pub(crate) fn with_adapter(mut self, acceptor: Box<dyn Acceptor>) -> Self {
        self.acceptors.push(acceptor);
        self
    }

    /// Sets the behavior for a full mailbox.
    pub fn when_full(mut self, when_full: WhenFull) -> Self {
        self.when_full = when_full;
        self
    }

    /// Accepts messages only from the given peers. Actors on this node can always send to the
    /// actor.
    pub fn only_from(mut self, peers: Peers) -> Self {
        self.allowed_peers = Some(peers);
        self
    }

    /// Registers the actor and starts its task.
    ///
    /// # Errors
    /// Returns `RegisterError` if the actor cannot be registered at its path. The actor is then not
    /// started.
    pub fn spawn(self) -> Result<LocalActor, RegisterError> {
        let Self {
            core,
            path,
            actor,
            inbox,
            mailbox,
            acceptors,
            decoders,
            when_full,
            allowed_peers,
            restarts,
        } = self;
        drop(mailbox);
        let path = path?;
        let (registration, life) = core.register(&path, acceptors, when_full, allowed_peers)?;
        let stop = Arc::new(StopSignal {
            is_requested: AtomicBool::new(false),
            requested: Notify::new(),
            has_panicked: AtomicBool::new(false),
            interrupted: core.tasks.interrupted.child_token(),
            pass: core.gate.slot_for(path.local()),
        });
        let stopped = CancellationToken::new();
        let mut context = Context::new(Arc::clone(&core), path.clone(), registration.number);
        context.accepted = decoders.iter().map(|decoder| decoder.message_type).collect();
        context.restart_on = restarts.as_ref().map(|restarts| restarts.on).unwrap_or_default();
        let task = Task {
            context,
            decoders,
            tick: Tick::NotDue,
            actor,
            inbox,
            paused: Paused::new(),
            shedding: Shedding::default(),
            overload_reports: OverloadReports::default(),
            is_handling: false,
            has_handled: false,
            restarts,
            registration,
            stop: Arc::clone(&stop),
            _stopped: stopped.clone().drop_guard(),
            life,
        };
        core.tasks.spawn_actor(task.run());
        Ok(LocalActor { path, stop, stopped, started: None })
    }
}

impl<'a, M, F, Fut> ActorFn<'a, M> for F
where
    F: FnMut(M, &'a mut Context) -> Fut,
    Fut: Future + Send + 'a,
    Fut::Output: Outcome,
{
    type Outcome = Fut::Output;
    type Future = Fut;
}

impl<M, F> Actor<M> for F
where
    M: Send + 'static,
    F: for<'a> ActorFn<'a, M> + Send + 'static,
{
    async fn receive(&mut self, message: M, cx: &mut Context) {
        let failure = self(message, cx).await.failure();
        cx.log_failure(failure);
    }
}

impl Outcome for () {
    fn failure(self) -> Option<String> {
        None
    }
}

impl<E: fmt::Display + Send> Outcome for Result<(), E> {
    fn failure(self) -> Option<String> {
        self.err().map(|error| error.to_string())
    }
}

debug_by!(ActorBuilder<T, A>, |builder| accepts: builder.acceptors.len());
