//! Bridge actor, the common base of the framework adapters.
//!
//! The bridge is a tellwire actor that forwards messages sequentially to a framework actor, and
//! waits while the framework's mailbox is full. This preserves message order, applies backpressure
//! to senders, and turns every message that never reaches the framework actor into a dead letter.
//!
//! ```text
//! link ─▶ mailbox of the node ─▶ bridge ─▶ mailbox of the framework ─▶ actor
//! ```

use std::collections::HashMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

#[cfg(any(feature = "actix", feature = "ractor"))]
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::codec::{CodecEntry, RemoteMessage};
use crate::event::{DeadLetter, OneLine, Reason};
use crate::node::core::Core;
use crate::node::mailbox::decode::Convert;
use crate::node::mailbox::directory::Registered;
use crate::node::mailbox::route::{Acceptor, Route};
use crate::node::observers::Observers;
use crate::node::peer::Peer;
use crate::node::{Actor, ActorBuilder, Context, LocalActor, Node, RegisterError, ReplyTo};
use crate::path::{ActorPath, IntoActorPath};
use crate::service::singleton::{SingletonActor, note_failure};

/// The tellwire actor that forwards its messages to a framework actor.
pub(super) struct Bridge<T> {
    to: T,
    has_started: bool,
}

/// The node's interface to an actor of another framework.
pub(super) trait Behind: Clone + Send + Sync + 'static {
    /// Returns whether the actor has handled all forwarded messages, ignoring a message that the
    /// task `asking` is handling.
    fn is_idle(&self, asking: Option<task::Id>) -> bool;
    /// Returns the number of forwarded messages that the actor has not yet handled.
    fn left(&self) -> usize;
    fn is_gone(&self) -> bool;
    /// Waits until the actor has started or failed to start. Returns immediately if the framework
    /// does not expose this state.
    fn started(&self) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }
    /// Returns the startup error that terminated the actor, if the framework exposes such an error.
    fn failure(&self) -> Option<String> {
        None
    }
    /// Records that another message was forwarded to the actor.
    fn note(&self) {}
    /// Waits until the actor terminates, and returns whether the cause was a panic.
    fn ended(&self) -> impl Future<Output = bool> + Send;
    /// Waits until the actor has handled all forwarded messages.
    #[cfg(feature = "entities")]
    fn handled(&self) -> impl Future<Output = ()> + Send;
    /// Stops the actor after its mailbox is drained, and waits for termination.
    fn finish(&self) -> impl Future<Output = ()> + Send;
    /// Stops the actor without draining its mailbox, and waits for termination.
    fn kill(&self) -> impl Future<Output = ()> + Send;
}

/// An `Acceptor` that accepts no messages, and only reports whether the framework actor is idle or
/// gone.
struct Known<T>(T);

impl<T: Behind> Acceptor for Known<T> {
    fn route(
        &self,
        _: &'static CodecEntry,
        _: &Arc<Registered>,
        _: &Arc<Observers>,
        _: &Arc<Peer>,
    ) -> Option<Box<dyn Route>> {
        None
    }

    fn is_idle(&self, asking: Option<task::Id>) -> bool {
        self.0.is_idle(asking)
    }

    fn is_gone(&self) -> bool {
        self.0.is_gone()
    }
}

/// A type-erased message to be forwarded to a `T`.
pub(super) type Parcel<T> = Box<dyn HandOver<T>>;

/// A message of any type that can be forwarded to the framework actor `T`.
pub(super) trait HandOver<T>: Send {
    /// Puts the message into the framework's mailbox, and arranges for `asker` to receive the
    /// reply.
    fn hand_over(self: Box<Self>, to: &T, asker: Option<ReplyTo>, cx: &Context) -> HandedOver;
}

/// The result of forwarding a message.
pub(super) enum HandedOver {
    Taken,
    /// The actor has terminated.
    Gone,
    /// The mailbox has no capacity yet. The future resolves to whether the actor eventually
    /// accepted the message.
    Waits(Pin<Box<dyn Future<Output = bool> + Send>>),
}

impl HandedOver {
    pub(super) fn waits(room: impl Future<Output = bool> + Send + 'static) -> Self {
        Self::Waits(Box::pin(room))
    }

    /// Confirms the message to `asker`, without a reply value, once the actor has accepted the
    /// message.
    #[cfg(feature = "ractor")]
    pub(super) fn without_reply(self, asker: Option<ReplyTo>) -> Self {
        let Some(asker) = asker else { return self };
        match self {
            Self::Taken => asker.confirm(),
            Self::Gone => {}
            Self::Waits(room) => {
                return Self::waits(async move {
                    let is_taken = room.await;
                    if is_taken {
                        asker.confirm();
                    }
                    is_taken
                });
            }
        }
        self
    }
}

/// A limit on an actor's unhandled messages, for frameworks whose mailboxes do not report their
/// capacity.
#[cfg(any(feature = "actix", feature = "ractor"))]
#[derive(Clone)]
pub(super) struct Room {
    places: Arc<Semaphore>,
    size: usize,
}

#[cfg(any(feature = "actix", feature = "ractor"))]
impl Room {
    pub(super) fn new(messages: usize) -> Self {
        let size = messages.clamp(1, Semaphore::MAX_PERMITS);
        Self { places: Arc::new(Semaphore::new(size)), size }
    }

    /// Returns the number of messages in flight.
    pub(super) fn taken(&self) -> usize {
        self.size - self.places.available_permits()
    }

    /// Waits until no message is in flight.
    #[cfg(any(feature = "actix", feature = "entities"))]
    pub(super) async fn emptied(&self) {
        let all = u32::try_from(self.size).unwrap_or(u32::MAX);
        // The semaphore is never closed.
        drop(self.places.acquire_many(all).await);
    }

    /// Calls `give` with a permit as soon as a permit is available. `give` forwards the message,
    /// which holds the permit, and returns whether the actor is still alive.
    pub(super) fn enter(
        &self,
        give: impl FnOnce(OwnedSemaphorePermit) -> bool + Send + 'static,
    ) -> HandedOver {
        let places = Arc::clone(&self.places);
        if let Ok(place) = Arc::clone(&places).try_acquire_owned() {
            return if give(place) { HandedOver::Taken } else { HandedOver::Gone };
        }
        HandedOver::waits(async move { places.acquire_owned().await.is_ok_and(give) })
    }
}

impl<T: Behind> Actor<Parcel<T>> for Bridge<T> {
    async fn receive(&mut self, parcel: Parcel<T>, cx: &mut Context) {
        // Wait for the actor to start, because a failed start would lose the messages in the
        // framework's mailbox.
        let is_first = !std::mem::replace(&mut self.has_started, true);
        if is_first {
            self.to.started().await;
        }
        let asker = cx.take_reply();
        if is_first && self.to.is_gone() {
            asker.into_iter().for_each(|asker| asker.fail(Reason::ActorStopped));
            return cx.give_up();
        }
        let is_taken = match parcel.hand_over(&self.to, asker, cx) {
            HandedOver::Taken => true,
            HandedOver::Gone => false,
            HandedOver::Waits(room) => room.await,
        };
        match is_taken {
            true => self.to.note(),
            false => cx.give_up(),
        }
    }
}

/// The message types that an actor accepts.
pub(super) struct Accepted<T> {
    accepts: Vec<Accept<T>>,
    manifests: Vec<&'static str>,
}

type Accept<T> = Box<
    dyn FnOnce(ActorBuilder<Parcel<T>, Bridge<T>>) -> ActorBuilder<Parcel<T>, Bridge<T>> + Send,
>;

impl<T: Behind> Accepted<T> {
    pub(super) fn new() -> Self {
        Self { accepts: Vec::new(), manifests: Vec::new() }
    }

    pub(super) fn add<M: RemoteMessage>(&mut self, pack: impl Convert<M, Parcel<T>>) {
        self.accepts.push(Box::new(|builder| builder.accept_as(pack)));
        self.manifests.push(M::MANIFEST);
    }

    /// Spawns a bridge for the actor `to` at `path`. The path stays registered until the actor
    /// terminates.
    pub(super) fn register(
        self,
        node: &Node,
        path: impl IntoActorPath,
        to: T,
    ) -> Result<ActorPath, RegisterError> {
        self.check()?;
        if to.is_gone() {
            if let Ok(path) = path.into_actor_path() {
                report(node.core(), &path, to.failure());
            }
            return Err(RegisterError::Ended);
        }
        let bridge = Bridge { to: to.clone(), has_started: false };
        let builder = node.actor(path, bridge).behind(Box::new(Known(to.clone())));
        let accepts = self.accepts.into_iter();
        let bridge = accepts.fold(builder, |builder, accept| accept(builder)).spawn()?;
        let (path, core) = (bridge.path().clone(), Arc::clone(node.core()));
        let guests = core.slots.get_or(Arc::<Guests>::default);
        let stay = Stay { guest: guests.admit(bridge), to, node: Arc::clone(&core) };
        core.tasks.spawn(async move {
            stay.guest.attend(&stay.to, &stay.node).await;
            guests.forget(&stay.guest);
        });
        Ok(path)
    }

    fn check(&self) -> Result<(), RegisterError> {
        let mut manifests = self.manifests.iter().enumerate();
        let twice = manifests.find(|(at, manifest)| self.manifests[..*at].contains(manifest));
        if let Some((_, manifest)) = twice {
            return Err(RegisterError::AcceptedTwice { manifest });
        }
        if self.manifests.is_empty() { Err(RegisterError::AcceptsNothing) } else { Ok(()) }
    }
}

/// The framework actors registered on a node, by local path.
#[derive(Default)]
struct Guests(Mutex<HashMap<Box<str>, Arc<Guest>>>);

/// A registered actor of another framework.
struct Guest {
    bridge: LocalActor,
    /// Cancelled when the actor has started successfully.
    started: CancellationToken,
    /// Cancelled when the actor has terminated or has been unregistered.
    ended: CancellationToken,
    /// Whether the actor runs as a singleton, and must therefore terminate before the next run
    /// starts.
    is_single: AtomicBool,
    /// Whether the actor's unhandled messages have been reported as dead letters.
    is_counted: AtomicBool,
}

/// A guard for the lifetime of a framework actor's registration, which cleans up at node shutdown.
struct Stay<T: Behind> {
    guest: Arc<Guest>,
    to: T,
    node: Arc<Core>,
}

impl Guests {
    fn admit(&self, bridge: LocalActor) -> Arc<Guest> {
        let local = bridge.path().local().into();
        let (started, ended, is_single, is_counted) = Default::default();
        let guest = Arc::new(Guest { bridge, started, ended, is_single, is_counted });
        self.0.lock().insert(local, Arc::clone(&guest));
        guest
    }

    fn forget(&self, guest: &Arc<Guest>) {
        let (mut by_path, local) = (self.0.lock(), guest.bridge.path().local());
        if by_path.get(local).is_some_and(|it| Arc::ptr_eq(it, guest)) {
            by_path.remove(local);
        }
    }
}

impl Guest {
    /// Waits until the actor or its bridge stops, and propagates the stop.
    ///
    /// The bridge always stops with the actor. The actor stops with the bridge only if the actor is
    /// a singleton.
    async fn attend(&self, to: &impl Behind, node: &Core) {
        let _ended = self.ended.clone().drop_guard();
        let start = async {
            to.started().await;
            if !to.is_gone() {
                self.started.cancel();
            }
            std::future::pending().await
        };
        tokio::select! { biased;
            has_panicked = to.ended() => {
                match has_panicked {
                    true => self.bridge.stop_by_panic(),
                    false => self.bridge.stop(),
                }
                self.bridge.stopped().await;
            }
            () = self.bridge.stopped() => if self.is_single.load(Ordering::Acquire) {
                tokio::select! { biased;
                    () = self.bridge.told_to_stop() => {
                        // Some frameworks report progress on the current message only after being
                        // probed.
                        if !to.is_idle(None) {
                            sleep(TO_ANSWER).await;
                        }
                        // Count before killing, because a terminated actor's backlog is unknown.
                        self.count_left(to, node, "the singleton had to stop");
                        to.kill().await;
                    }
                    () = to.finish() => {}
                }
            },
            () = start => {}
        }
        report(node, self.bridge.path(), to.failure());
    }

    /// Reports the actor's unhandled messages as dead letters. Only the first call has an effect.
    fn count_left(&self, to: &impl Behind, node: &Core, why: &str) {
        if self.is_counted.swap(true, Ordering::AcqRel) {
            return;
        }
        let count = u64::try_from(to.left()).unwrap_or(u64::MAX);
        node.observers.dead_letter(Reason::ActorStopped, count, || {
            let mut letter = DeadLetter::new(Reason::ActorStopped);
            letter.target = Some(self.bridge.path().clone());
            letter.count = count;
            letter.detail = Some(format!("{why} before the actor had handled them"));
            letter
        });
    }
}

/// Logs and records the actor's startup error, if there is any.
pub(super) fn report(node: &Core, path: &ActorPath, failure: Option<String>) {
    let Some(error) = failure.map(|why| OneLine(why).to_string()) else { return };
    if let Some(held_back) = node.log.admit() {
        tracing::warn!(%path, error, held_back, "an actor has not started");
    }
    note_failure(node, path, error);
}

impl<T: Behind> Drop for Stay<T> {
    /// Reports the unhandled messages when the node shuts down, because the process may exit next.
    /// Also kills a singleton, which must not overlap with its next run if the process keeps
    /// running.
    fn drop(&mut self) {
        if !self.node.directory.is_closing() {
            return;
        }
        self.guest.count_left(&self.to, &self.node, "the node has ended");
        if self.guest.is_single.load(Ordering::Acquire) {
            let to = self.to.clone();
            self.node.tasks.spawn_detached(async move { to.kill().await });
        }
    }
}

/// Runs an actor of another framework as a singleton, given the path at which an adapter registered
/// the actor. At the end of the run, the actor drains its mailbox and is stopped.
impl SingletonActor for ActorPath {
    fn into_local(self, node: &Node) -> Result<LocalActor, RegisterError> {
        let guests: Option<Arc<Guests>> = node.core().slots.get();
        let guest = guests.and_then(|guests| guests.0.lock().get(self.local()).cloned());
        let guest = guest.ok_or(RegisterError::Ended)?;
        guest.is_single.store(true, Ordering::Release);
        Ok(guest.bridge.between(guest.started.clone(), guest.ended.clone()))
    }
}

/// How long an actor that is about to be killed has to report that it is idle.
const TO_ANSWER: Duration = Duration::from_millis(20);
