//! The built-in actor: a task with a bounded mailbox, sufficient for getting started and for the
//! examples.
//!
//! For more features, use your own actors, which only need to provide a
//! [`Mailbox`](crate::node::Mailbox).

pub(crate) mod attachments;
mod children;
mod context;
pub(crate) mod effect_error;
#[cfg(feature = "entities")]
pub(crate) mod entity;
mod fallible;
#[cfg(feature = "entities")]
pub(crate) mod forgotten;
mod handle;
mod own;
mod pipes;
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
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use tokio::sync::Notify;

use self::children::Parent;
pub use self::context::{Context, ReplyError};
pub use self::effect_error::EffectError;
#[cfg(feature = "entities")]
pub use self::entity::EntityId;
pub use self::fallible::{Fallible, TryActor};
pub use self::handle::LocalActor;
use self::handle::{Control, StoppedGuard};
pub use self::protocol::{
    Accepts, Call, EntityProtocol, HandlesLocal, HasState, LaterRow, Protocol, Reply, Responder,
    SameReply, Served, ServedBy, Streams,
};
pub use self::restart::Restarting;
use self::restart::Restarts;
use self::task::{Task, Tick};
use self::timers::TimerDecoder;
use crate::codec::RemoteMessage;
use crate::node::core::Core;
use crate::node::diagnostics::OverloadReports;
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
/// If a handler returns an error, an ask fails with
/// [`AskError::ActorFailed`](crate::node::AskError::ActorFailed) and the text of the error. For any
/// other message, the node logs the error. The actor continues in both cases.
///
/// After a panic, the ask fails with [`Reason::Panicked`](crate::event::Reason::Panicked). Unless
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
    /// An actor stops in this order:
    ///
    /// 1. Its timers end, and its piped futures are dropped.
    /// 2. Its [children](Context::serve) stop, each in this same order.
    /// 3. This hook runs.
    /// 4. Its path is released, and its queued messages become dead letters.
    /// 5. Its state is dropped.
    /// 6. [`LocalActor::stopped`] returns, and its watchers are notified.
    ///
    /// The hook does not run after a panic, or when a shutdown runs out of time.
    fn on_stop(&mut self, cx: &mut Context) -> impl Future<Output = ()> + Send {
        _ = cx;
        async {}
    }
}

/// A value that an actor's closure can return: `()` or `Result<(), E>`.
pub trait Outcome: Send {
    /// Returns the text of the error, or `None` on success.
    fn failure(self) -> Option<String>;
}

/// A closure that can serve as an actor: `FnMut(M, &mut Context) -> Future`.
pub trait ActorFn<'a, M>: FnMut(M, &'a mut Context) -> Self::Future {
    /// The output of the closure's future.
    type Outcome: Outcome;
    /// The future that the closure returns.
    type Future: Future<Output = Self::Outcome> + Send + 'a;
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
    /// The sender that all acceptors share.
    mailbox: Arc<MailboxSender<T>>,
    acceptors: Vec<Box<dyn Acceptor>>,
    decoders: Vec<TimerDecoder<T>>,
    when_full: WhenFull,
    allowed_peers: Option<Peers>,
    restarts: Option<Box<Restarts<A>>>,
    parent: Option<Parent>,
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
            mailbox: Arc::new(mailbox),
            acceptors: Vec::new(),
            decoders: Vec::new(),
            when_full,
            allowed_peers,
            restarts: None,
            parent: None,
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
        self.acceptors.push(inbox_acceptor(Arc::clone(&self.mailbox), convert));
        self
    }

    /// Adds an acceptor that delivers to the actor's mailbox.
    pub(crate) fn accept_acceptor(
        mut self,
        make: impl FnOnce(Arc<MailboxSender<T>>) -> Box<dyn Acceptor>,
    ) -> Self {
        self.acceptors.push(make(Arc::clone(&self.mailbox)));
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
        let Self { core, decoders, restarts, parent, .. } = self;
        let mailbox = self.mailbox.into_weak();
        let path = self.path?;
        let admission = parent.as_ref().map(Parent::admit).transpose()?;
        let predecessor = match &parent {
            Some(parent) => parent.make_room(&core, &path)?,
            None => None,
        };
        let (registration, life) =
            core.register(&path, self.acceptors, self.when_full, self.allowed_peers)?;
        let above = parent.as_ref().map_or(&core.tasks.interrupted, |it| &it.control.interrupted);
        let control = Arc::new(Control {
            is_stop_requested: AtomicBool::new(false),
            stop_requested: Notify::new(),
            has_stopped: AtomicBool::new(false),
            stopped: Notify::new(),
            has_panicked: AtomicBool::new(false),
            has_pipes: AtomicBool::new(false),
            interrupted: above.child_token(),
            pass: core.gate.slot_for(path.local()),
            registration,
            mailbox,
            accepted: decoders.iter().map(|decoder| decoder.message_type).collect(),
            children: Mutex::new(None),
        });
        let handle = LocalActor::new(path.clone(), Arc::clone(&control));
        let mut context = Context::new(Arc::clone(&core), path, handle.registration());
        context.control = Some(Arc::clone(&control));
        context.restart_on = restarts.as_ref().map(|restarts| restarts.on).unwrap_or_default();
        let task = Task {
            context,
            decoders,
            tick: Tick::NotDue,
            actor: self.actor,
            inbox: self.inbox,
            paused: Paused::new(),
            shedding: Shedding::default(),
            overload_reports: OverloadReports::default(),
            is_handling: false,
            has_failures: false,
            restarts,
            _stopped: StoppedGuard(Arc::clone(&control)),
            control,
            kinship: parent.as_ref().map(|parent| Box::new(parent.adopt(&handle, predecessor))),
            life,
        };
        drop(admission);
        match parent.and_then(|parent| parent.lineage) {
            Some(lineage) => core.tasks.spawn_actor(lineage.scope(task.run())),
            None => core.tasks.spawn_actor(task.run()),
        }
        Ok(handle)
    }
}

impl<T, A> ActorBuilder<T, A> {
    pub(crate) fn core(&self) -> &Arc<Core> {
        &self.core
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
        self.err().map(|error| format!("{error:#}"))
    }
}

debug_by!(ActorBuilder<T, A>, |builder| accepts: builder.acceptors.len());
