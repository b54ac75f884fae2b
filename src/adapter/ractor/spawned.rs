//! Spawned ractor actors: actors inside a wrapper that reports when a handler has returned.
//!
//! ractor's mailbox holds only values of the actor's message type, in which the wrapper can see
//! nothing but the enum variant. Other code may send any of the application's variants, so a
//! forwarded message waits in the [`Tracker`], and a [`Placeholder`] takes its place in the
//! mailbox. The message thereby keeps its order relative to the messages that are sent directly.

use std::collections::VecDeque;
use std::mem::{Discriminant, discriminant};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use ::ractor::{
    Actor, ActorName, ActorProcessingErr, ActorRef, ActorRuntime, Message, SpawnErr,
    SupervisionEvent,
};
use parking_lot::Mutex;

use super::{RactorActor, ractor};

/// Spawns a ractor actor like `ActorRuntime::spawn_instant`, so that the adapter learns when each
/// handler returns. The actor may then keep any number of asks, and answer them later.
///
/// `adapter::entities` requires this function. The entity forwards a message only after the
/// previous handler has returned, so if a handler fails, the next actor gets the waiting messages.
///
/// The actor's message type must be an enum with a variant that holds only a [`Placeholder`], and
/// `placeholder` is that variant. The handler never receives the variant.
///
/// ```no_run,standalone_crate
/// use ractor::{Actor, RpcReplyPort, SpawnErr};
/// use tellwire::adapter::ractor::{Placeholder, Spawned, spawn};
///
/// enum CartMsg {
///     Total((), RpcReplyPort<u32>),
///     Placeholder(Placeholder),
/// }
///
/// fn start<A>(cart: A) -> Result<Spawned<CartMsg>, SpawnErr>
/// where
///     A: Actor<Msg = CartMsg, Arguments = ()>,
/// {
///     spawn(None, cart, (), CartMsg::Placeholder)
/// }
/// ```
///
/// # Errors
/// Returns ractor's `SpawnErr` if `name` is already registered.
pub fn spawn<A: Actor>(
    name: Option<ActorName>,
    actor: A,
    arguments: A::Arguments,
    placeholder: fn(Placeholder) -> A::Msg,
) -> Result<Spawned<A::Msg>, SpawnErr> {
    let tracker = Arc::new(Tracker {
        placeholder,
        queue: Mutex::default(),
        has_dropped_message: AtomicBool::new(false),
        start_error: OnceLock::new(),
    });
    let placeholder = discriminant(&placeholder(Placeholder(())));
    let wrapper = Wrapper { actor, placeholder, tracker: Arc::clone(&tracker) };
    let (actor, _) = ActorRuntime::spawn_instant(name, wrapper, arguments)?;
    Ok(Spawned { actor, tracker })
}

/// A ractor actor that was started by [`spawn`]. `T` is the actor's message type.
pub struct Spawned<T> {
    pub(super) actor: ActorRef<T>,
    pub(super) tracker: Arc<Tracker<T>>,
}

/// The place of a forwarded message in the mailbox of an actor from [`spawn`]. It lets the adapter
/// tell its own messages from those that other code sends to the actor.
#[derive(Debug)]
pub struct Placeholder(());

/// The state that an actor's wrapper shares with the adapter.
pub(super) struct Tracker<T> {
    placeholder: fn(Placeholder) -> T,
    /// The forwarded messages whose handlers have not returned, in the order of the mailbox. The
    /// limit on messages in flight bounds the queue.
    queue: Mutex<VecDeque<Queued<T>>>,
    has_dropped_message: AtomicBool,
    start_error: OnceLock<String>,
}

struct Queued<T> {
    /// `None` once the handler has started.
    message: Option<T>,
    _guard: Box<dyn Send>,
}

/// An actor that delegates to `actor`, with the same message and state types.
struct Wrapper<A: Actor> {
    actor: A,
    placeholder: Discriminant<A::Msg>,
    tracker: Arc<Tracker<A::Msg>>,
}

impl<T: Message> Spawned<T> {
    /// Returns the actor's reference, for example to link the actor to a supervisor.
    #[must_use]
    pub fn actor_ref(&self) -> &ActorRef<T> {
        &self.actor
    }

    /// Returns a builder for registering the actor at a path.
    pub fn into_builder(self) -> RactorActor<T> {
        RactorActor { tracker: Some(self.tracker), ..ractor(&self.actor) }
    }
}

impl<T: Message> Tracker<T> {
    /// Sends `message`, and returns whether the actor was alive. `guard` is dropped when the
    /// handler has succeeded, or else when the actor has terminated.
    pub(super) fn send(&self, actor: &ActorRef<T>, message: T, guard: impl Send + 'static) -> bool {
        let placeholder = (self.placeholder)(Placeholder(()));
        // The lock keeps the wrapper from taking the message before the message is in the queue.
        let mut queue = self.queue.lock();
        let sent = actor.send_message(placeholder);
        if sent.is_ok() {
            queue.push_back(Queued { message: Some(message), _guard: Box::new(guard) });
        }
        drop(queue);
        sent.is_ok()
    }

    /// Returns whether the actor has terminated with a forwarded message in its mailbox.
    #[cfg(feature = "entities")]
    pub(super) fn has_dropped_message(&self) -> bool {
        self.has_dropped_message.load(Ordering::Acquire)
    }

    pub(super) fn start_error(&self) -> Option<String> {
        self.start_error.get().cloned()
    }

    /// Takes the message for which the next placeholder stands.
    fn take(&self) -> Option<T> {
        self.queue.lock().front_mut()?.message.take()
    }

    fn record_start_error(&self, error: &ActorProcessingErr) {
        self.start_error.get_or_init(|| error.to_string());
    }
}

impl<A: Actor> Actor for Wrapper<A> {
    type Msg = A::Msg;
    type State = A::State;
    type Arguments = A::Arguments;

    async fn pre_start(
        &self,
        myself: ActorRef<A::Msg>,
        arguments: A::Arguments,
    ) -> Result<A::State, ActorProcessingErr> {
        let started = self.actor.pre_start(myself, arguments).await;
        started.inspect_err(|error| self.tracker.record_start_error(error))
    }

    async fn post_start(
        &self,
        myself: ActorRef<A::Msg>,
        state: &mut A::State,
    ) -> Result<(), ActorProcessingErr> {
        let started = self.actor.post_start(myself, state).await;
        started.inspect_err(|error| self.tracker.record_start_error(error))
    }

    async fn post_stop(
        &self,
        myself: ActorRef<A::Msg>,
        state: &mut A::State,
    ) -> Result<(), ActorProcessingErr> {
        self.actor.post_stop(myself, state).await
    }

    async fn handle(
        &self,
        myself: ActorRef<A::Msg>,
        message: A::Msg,
        state: &mut A::State,
    ) -> Result<(), ActorProcessingErr> {
        let is_forwarded = discriminant(&message) == self.placeholder;
        let message =
            if is_forwarded { self.tracker.take().ok_or(SHARED_VARIANT)? } else { message };
        // After an error or a panic, the entry stays in the queue, so that nothing is forwarded to
        // the terminating actor.
        self.actor.handle(myself, message, state).await?;
        if is_forwarded {
            let handled = self.tracker.queue.lock().pop_front();
            drop(handled);
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<A::Msg>,
        event: SupervisionEvent,
        state: &mut A::State,
    ) -> Result<(), ActorProcessingErr> {
        self.actor.handle_supervisor_evt(myself, event, state).await
    }
}

impl<A: Actor> Drop for Wrapper<A> {
    /// Ends the remaining messages. ractor drops the wrapper after it has marked the actor as
    /// stopped, so no further message enters the queue.
    fn drop(&mut self) {
        let queue = std::mem::take(&mut *self.tracker.queue.lock());
        let has_dropped_message = queue.iter().any(|queued| queued.message.is_some());
        self.tracker.has_dropped_message.store(has_dropped_message, Ordering::Release);
    }
}

debug_by!(Spawned<T>, |spawned| spawned.actor.get_id());

const SHARED_VARIANT: &str = "a message was sent in the variant that is reserved for \
                              `Placeholder`; pass `spawn` a variant that holds nothing else";
