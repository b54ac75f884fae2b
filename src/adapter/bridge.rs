//! The bridge on which the adapters stand: an actor of the node that hands over one message after
//! the other, and waits while the mailbox behind it is full. So the order stays, senders are held
//! back, and what the other actor never got is a dead letter.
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

/// The actor that hands its messages over to another one.
pub(super) struct Bridge<T> {
    to: T,
    has_started: bool,
}

/// An actor of another framework, as far as its node has to know.
pub(super) trait Behind: Clone + Send + Sync + 'static {
    /// Returns whether it has handled all that it was given, apart from what the task `asking`
    /// handles.
    fn is_idle(&self, asking: Option<task::Id>) -> bool;
    /// Returns how many messages it was given and has not handled.
    fn left(&self) -> usize;
    fn is_gone(&self) -> bool;
    /// Waits until it has started, or has failed to, if its framework tells.
    fn started(&self) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }
    /// Returns why it has not started, if that has ended it and its framework tells.
    fn failure(&self) -> Option<String> {
        None
    }
    /// Notes that it was given one more message.
    fn note(&self) {}
    /// Waits until it ends, and returns whether that was a panic.
    fn ended(&self) -> impl Future<Output = bool> + Send;
    /// Waits until it has handled what it was given.
    #[cfg(feature = "entities")]
    fn handled(&self) -> impl Future<Output = ()> + Send;
    /// Ends it when it has handled what it has, and waits for that.
    fn finish(&self) -> impl Future<Output = ()> + Send;
    /// Ends it whatever it has, and waits for that.
    fn kill(&self) -> impl Future<Output = ()> + Send;
}

/// Says what is known of the actor behind a bridge, and takes no messages.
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

/// A message on its way to a `T`.
pub(super) type Parcel<T> = Box<dyn HandOver<T>>;

/// One message, whatever its type.
pub(super) trait HandOver<T>: Send {
    /// Puts the message into the mailbox; an asker gets the reply from there.
    fn hand_over(self: Box<Self>, to: &T, asker: Option<ReplyTo>, cx: &Context) -> HandedOver;
}

/// What has become of a message.
pub(super) enum HandedOver {
    Taken,
    /// The actor has ended.
    Gone,
    /// There is no room yet; the future tells whether the actor has taken it in the end.
    Waits(Pin<Box<dyn Future<Output = bool> + Send>>),
}

impl HandedOver {
    pub(super) fn waits(room: impl Future<Output = bool> + Send + 'static) -> Self {
        Self::Waits(Box::pin(room))
    }

    /// Says that there is no reply, once the actor has the message.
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

/// Room for so many messages that an actor has not handled, where its own mailbox cannot tell.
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

    /// Returns how many messages are in it.
    pub(super) fn taken(&self) -> usize {
        self.size - self.places.available_permits()
    }

    /// Waits until it is empty.
    #[cfg(any(feature = "actix", feature = "entities"))]
    pub(super) async fn emptied(&self) {
        let all = u32::try_from(self.size).unwrap_or(u32::MAX);
        // The semaphore is never closed.
        drop(self.places.acquire_many(all).await);
    }

    /// Has `give` pass a message on, with the place that it keeps, as soon as there is one. It
    /// returns whether the actor is still there.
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
        // What is in its own mailbox would be lost with a start that fails.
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

/// The messages that an actor is to take.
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

    /// Registers an actor until it ends.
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

/// The actors of other frameworks on a node, by their local paths.
#[derive(Default)]
struct Guests(Mutex<HashMap<Box<str>, Arc<Guest>>>);

/// A registered actor of another framework.
struct Guest {
    bridge: LocalActor,
    /// Cancelled when its start has succeeded.
    started: CancellationToken,
    /// Cancelled when it has ended, or is registered no more.
    ended: CancellationToken,
    /// Whether it runs as a singleton, and so must have ended before another one starts.
    is_single: AtomicBool,
    /// Whether what it has left is counted.
    is_counted: AtomicBool,
}

/// The time that a guest is on a node.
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
    /// Waits for the end of the actor or of its registration, and has the one follow the other.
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
                        // Some frameworks tell of the message at hand only when they are asked.
                        if !to.is_idle(None) {
                            sleep(TO_ANSWER).await;
                        }
                        // First: of one that has ended nobody knows what it had.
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

    /// Makes dead letters of what the actor was given, and will not handle; once.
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

/// Says why an actor has not started, if that is so.
pub(super) fn report(node: &Core, path: &ActorPath, failure: Option<String>) {
    let Some(error) = failure.map(|why| OneLine(why).to_string()) else { return };
    if let Some(held_back) = node.log.admit() {
        tracing::warn!(%path, error, held_back, "an actor has not started");
    }
    note_failure(node, path, error);
}

impl<T: Behind> Drop for Stay<T> {
    /// Counts what a node that ends leaves behind, as the process may end next. If it does not, a
    /// singleton must not go on beside its next run.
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

/// The path at which an adapter has registered an actor of another framework. When the run is over,
/// the actor finishes what it has, and is stopped.
impl SingletonActor for ActorPath {
    fn into_local(self, node: &Node) -> Result<LocalActor, RegisterError> {
        let guests: Option<Arc<Guests>> = node.core().slots.get();
        let guest = guests.and_then(|guests| guests.0.lock().get(self.local()).cloned());
        let guest = guest.ok_or(RegisterError::Ended)?;
        guest.is_single.store(true, Ordering::Release);
        Ok(guest.bridge.between(guest.started.clone(), guest.ended.clone()))
    }
}

/// The time for an actor that is to be killed to say that it is idle.
const TO_ANSWER: Duration = Duration::from_millis(20);
