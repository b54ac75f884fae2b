//! Bridge actor, the common base of the framework adapters.
//!
//! The bridge is a tellwire actor that forwards messages sequentially to a framework actor, and
//! waits while the framework's mailbox is full. This preserves message order, applies backpressure
//! to senders, and turns every message that never reaches the framework actor into a dead letter.
//!
//! ```text
//! link ─▶ node's mailbox ─▶ bridge ─▶ framework's mailbox ─▶ actor
//! ```

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

#[cfg(feature = "entities")]
use super::entities::TurnEnd;
use crate::codec::{CodecEntry, RemoteMessage};
use crate::deterministic::HashMap;
use crate::event::{DeadLetter, OneLine, Reason};
use crate::node::core::Core;
use crate::node::mailbox::decode::Convert;
use crate::node::mailbox::directory::RegistrationState;
use crate::node::mailbox::route::{Acceptor, Route};
use crate::node::observers::Observers;
use crate::node::peer::Peer;
use crate::node::{Actor, ActorBuilder, Context, LocalActor, Node, RegisterError, ReplyTo};
use crate::path::{ActorPath, IntoActorPath};
use crate::service::singleton::{SingletonActor, record_start_failure};

/// The tellwire actor that forwards its messages to a framework actor.
pub(super) struct Bridge<T> {
    target: T,
    has_started: bool,
}

/// The node's interface to an actor of another framework.
pub(super) trait FrameworkActor: Clone + Send + Sync + 'static {
    /// Returns whether the actor has handled all forwarded messages, ignoring a message that the
    /// task `caller` is handling.
    fn is_idle(&self, caller: Option<task::Id>) -> bool;
    /// Returns the number of forwarded messages that the actor has not yet handled.
    fn unhandled(&self) -> usize;
    fn is_terminated(&self) -> bool;
    /// Waits until the actor has started or failed to start. Returns immediately if the framework
    /// does not expose this state.
    fn started(&self) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }
    /// Returns the startup error that terminated the actor, if the framework exposes such an error.
    fn start_error(&self) -> Option<String> {
        None
    }
    /// Records that another message was forwarded to the actor.
    fn record_forwarded(&self) {}
    /// Waits until the actor terminates, and returns whether the cause was a panic.
    fn terminated(&self) -> impl Future<Output = bool> + Send;
    /// Waits until the entity that has forwarded a message may forward the next message.
    #[cfg(feature = "entities")]
    fn end_of_turn(&self, end: TurnEnd) -> impl Future<Output = ()> + Send;
    /// Returns whether the actor is known to have terminated before it took a forwarded message.
    #[cfg(feature = "entities")]
    fn has_dropped_message(&self) -> bool {
        false
    }
    /// Stops the actor after its mailbox is drained, and waits for termination.
    fn stop_gracefully(&self) -> impl Future<Output = ()> + Send;
    /// Stops the actor without draining its mailbox, and waits for termination.
    fn kill(&self) -> impl Future<Output = ()> + Send;
    /// Like [`kill`](Self::kill), but also drops a running handler, if the framework can.
    #[cfg(feature = "entities")]
    fn abort(&self) -> impl Future<Output = ()> + Send {
        self.kill()
    }
}

/// An `Acceptor` that accepts no messages, and only reports whether the framework actor is idle or
/// gone.
struct StatusProbe<T>(T);

impl<T: FrameworkActor> Acceptor for StatusProbe<T> {
    fn route(
        &self,
        _: &'static CodecEntry,
        _: &Arc<RegistrationState>,
        _: &Arc<Observers>,
        _: &Arc<Peer>,
    ) -> Option<Box<dyn Route>> {
        None
    }

    fn is_idle(&self, caller: Option<task::Id>) -> bool {
        self.0.is_idle(caller)
    }

    fn is_gone(&self) -> bool {
        self.0.is_terminated()
    }

    fn needs_polling(&self) -> bool {
        true
    }
}

/// A type-erased message to be forwarded to a `T`.
pub(super) type BoxedMessage<T> = Box<dyn Forward<T>>;

/// A message of any type that can be forwarded to the framework actor `T`.
pub(super) trait Forward<T>: Send {
    /// Puts the message into the framework's mailbox, and arranges for `asker` to receive the
    /// reply.
    fn forward(self: Box<Self>, target: &T, asker: Option<ReplyTo>, cx: &Context) -> Forwarded;
}

/// The result of forwarding a message.
pub(super) enum Forwarded {
    /// The actor has the message, or the adapter has refused it and told the sender.
    Accepted,
    /// The actor has terminated.
    Terminated,
    /// The mailbox has no capacity yet. The future resolves to whether the actor eventually
    /// accepted the message.
    Pending(Pin<Box<dyn Future<Output = bool> + Send>>),
}

impl Forwarded {
    pub(super) fn pending(accepted: impl Future<Output = bool> + Send + 'static) -> Self {
        Self::Pending(Box::pin(accepted))
    }

    /// Waits for capacity if necessary, and returns whether the actor was still alive.
    pub(super) async fn accepted(self) -> bool {
        match self {
            Self::Accepted => true,
            Self::Terminated => false,
            Self::Pending(accepted) => accepted.await,
        }
    }
}

impl<T: FrameworkActor> Actor<BoxedMessage<T>> for Bridge<T> {
    async fn receive(&mut self, message: BoxedMessage<T>, cx: &mut Context) {
        // Wait for the actor to start, because a failed start would lose the messages in the
        // framework's mailbox.
        let is_first = !std::mem::replace(&mut self.has_started, true);
        if is_first {
            self.target.started().await;
        }
        let asker = cx.take_reply();
        if is_first && self.target.is_terminated() {
            if let Some(asker) = asker {
                asker.fail(Reason::ActorStopped);
            }
            return cx.stop_unhandled();
        }
        let forwarded = message.forward(&self.target, asker, cx);
        let is_accepted = forwarded.accepted().await;
        if is_accepted { self.target.record_forwarded() } else { cx.stop_unhandled() }
    }
}

/// The message types that an actor accepts.
pub(super) struct AcceptedTypes<T> {
    accepts: Vec<Accept<T>>,
    manifests: Vec<&'static str>,
}

type Accept<T> = Box<
    dyn FnOnce(ActorBuilder<BoxedMessage<T>, Bridge<T>>) -> ActorBuilder<BoxedMessage<T>, Bridge<T>>
        + Send,
>;

impl<T: FrameworkActor> AcceptedTypes<T> {
    pub(super) fn new() -> Self {
        Self { accepts: Vec::new(), manifests: Vec::new() }
    }

    pub(super) fn add<M: RemoteMessage>(&mut self, wrap: impl Convert<M, BoxedMessage<T>>) {
        self.accepts.push(Box::new(|builder| builder.accept_as(wrap)));
        self.manifests.push(M::MANIFEST);
    }

    /// Spawns a bridge for the actor `target` at `path`. The path stays registered until the actor
    /// terminates.
    pub(super) fn register(
        self,
        node: &Node,
        path: impl IntoActorPath,
        target: T,
    ) -> Result<ActorPath, RegisterError> {
        self.check()?;
        if target.is_terminated() {
            if let Ok(path) = path.into_actor_path() {
                report_start_error(node.core(), &path, target.start_error());
            }
            return Err(RegisterError::Ended);
        }
        let bridge = Bridge { target: target.clone(), has_started: false };
        let builder = node.actor(path, bridge).with_adapter(Box::new(StatusProbe(target.clone())));
        let accepts = self.accepts.into_iter();
        let bridge = accepts.fold(builder, |builder, accept| accept(builder)).spawn()?;
        let path = bridge.path().clone();
        let core = Arc::clone(node.core());
        let actors = core.slots.get_or_init(Arc::<AdaptedActors>::default);
        let guard =
            RegistrationGuard { adapted: actors.insert(bridge), target, node: Arc::clone(&core) };
        core.tasks.spawn(async move {
            guard.adapted.supervise(&guard.target, &guard.node).await;
            actors.remove(&guard.adapted);
        });
        Ok(path)
    }

    fn check(&self) -> Result<(), RegisterError> {
        let mut manifests = self.manifests.iter().enumerate();
        let duplicate =
            manifests.find(|(index, manifest)| self.manifests[..*index].contains(manifest));
        if let Some((_, manifest)) = duplicate {
            return Err(RegisterError::AcceptedTwice { manifest });
        }
        if self.manifests.is_empty() { Err(RegisterError::AcceptsNothing) } else { Ok(()) }
    }
}

/// The framework actors registered on a node, by local path.
#[derive(Default)]
struct AdaptedActors(Mutex<HashMap<Box<str>, Arc<AdaptedActor>>>);

/// A registered actor of another framework.
struct AdaptedActor {
    bridge: LocalActor,
    /// Cancelled when the actor has started successfully.
    started: CancellationToken,
    /// Cancelled when the actor has terminated or has been unregistered.
    ended: CancellationToken,
    /// Whether the actor runs as a singleton, and must therefore terminate before the next run
    /// starts.
    is_singleton: AtomicBool,
    /// Whether the actor's unhandled messages have been reported as dead letters.
    is_reported: AtomicBool,
}

/// A guard for the lifetime of a framework actor's registration, which cleans up at node shutdown.
struct RegistrationGuard<T: FrameworkActor> {
    adapted: Arc<AdaptedActor>,
    target: T,
    node: Arc<Core>,
}

impl AdaptedActors {
    fn insert(&self, bridge: LocalActor) -> Arc<AdaptedActor> {
        let local = bridge.path().local().into();
        let (started, ended, is_singleton, is_reported) = Default::default();
        let adapted = Arc::new(AdaptedActor { bridge, started, ended, is_singleton, is_reported });
        self.0.lock().insert(local, Arc::clone(&adapted));
        adapted
    }

    fn remove(&self, adapted: &Arc<AdaptedActor>) {
        let mut by_path = self.0.lock();
        let local = adapted.bridge.path().local();
        if by_path.get(local).is_some_and(|current| Arc::ptr_eq(current, adapted)) {
            by_path.remove(local);
        }
    }
}

impl AdaptedActor {
    /// Waits until the actor or its bridge stops, and propagates the stop.
    ///
    /// The bridge always stops with the actor. The actor stops with the bridge only if the actor is
    /// a singleton.
    async fn supervise(&self, target: &impl FrameworkActor, node: &Core) {
        let _ended = self.ended.clone().drop_guard();
        let start = async {
            target.started().await;
            if !target.is_terminated() {
                self.started.cancel();
            }
            std::future::pending().await
        };
        tokio::select! { biased;
            has_panicked = target.terminated() => {
                if has_panicked { self.bridge.stop_after_panic() } else { self.bridge.stop() }
                self.bridge.stopped().await;
            }
            () = self.bridge.stopped() => if self.is_singleton.load(Ordering::Acquire) {
                tokio::select! { biased;
                    () = self.bridge.stop_requested() => {
                        // Some frameworks report progress on the current message only after being
                        // probed.
                        if !target.is_idle(None) {
                            sleep(IDLE_PROBE_TIMEOUT).await;
                        }
                        // Count before killing, because a terminated actor's backlog is unknown.
                        self.report_unhandled(target, node, "the singleton was forced to stop");
                        target.kill().await;
                    }
                    () = target.stop_gracefully() => {}
                }
            },
            () = start => {}
        }
        report_start_error(node, self.bridge.path(), target.start_error());
    }

    /// Reports the actor's unhandled messages as dead letters. Only the first call has an effect.
    fn report_unhandled(&self, target: &impl FrameworkActor, node: &Core, reason: &str) {
        if self.is_reported.swap(true, Ordering::AcqRel) {
            return;
        }
        let count = u64::try_from(target.unhandled()).unwrap_or(u64::MAX);
        node.observers.dead_letter(Reason::ActorStopped, count, || {
            let mut letter = DeadLetter::new(Reason::ActorStopped);
            letter.target = Some(self.bridge.path().clone());
            letter.count = count;
            letter.detail = Some(format!("{reason} before the actor handled these messages"));
            letter
        });
    }
}

/// Logs and records the actor's startup error, if there is any.
pub(super) fn report_start_error(node: &Core, path: &ActorPath, failure: Option<String>) {
    let Some(error) = failure.map(|error| OneLine(error).to_string()) else { return };
    if let Some(held_back) = node.log.admit() {
        tracing::warn!(%path, error, held_back, "actor failed to start");
    }
    record_start_failure(node, path, error);
}

impl<T: FrameworkActor> Drop for RegistrationGuard<T> {
    /// Reports the unhandled messages when the node shuts down, because the process may exit next.
    /// Also kills a singleton, which must not overlap with its next run if the process keeps
    /// running.
    fn drop(&mut self) {
        if !self.node.directory.is_closing() {
            return;
        }
        self.adapted.report_unhandled(&self.target, &self.node, "the node shut down");
        if self.adapted.is_singleton.load(Ordering::Acquire) {
            let target = self.target.clone();
            self.node.tasks.spawn_detached(async move { target.kill().await });
        }
    }
}

/// Runs an actor of another framework as a singleton, given the path at which an adapter registered
/// the actor. At the end of the run, the actor drains its mailbox and is stopped.
impl SingletonActor for ActorPath {
    fn into_local(self, node: &Node) -> Result<LocalActor, RegisterError> {
        let actors: Option<Arc<AdaptedActors>> = node.core().slots.get();
        let adapted = actors.and_then(|actors| actors.0.lock().get(self.local()).cloned());
        let adapted = adapted.ok_or(RegisterError::Ended)?;
        adapted.is_singleton.store(true, Ordering::Release);
        Ok(adapted.bridge.with_lifecycle(adapted.started.clone(), adapted.ended.clone()))
    }
}

/// How long an actor that is about to be killed has to report that it is idle.
const IDLE_PROBE_TIMEOUT: Duration = Duration::from_millis(20);
