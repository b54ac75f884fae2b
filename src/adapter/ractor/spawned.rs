//! Spawned ractor actors: actors inside a wrapper that reports when a handler has returned.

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
/// The adapter recognizes its messages by their enum variant. If other code sends the same variant
/// directly to the actor, an entity may forward a message early, behind a running handler.
///
/// # Errors
/// Returns ractor's `SpawnErr` if `name` is already registered.
pub fn spawn<A: Actor>(
    name: Option<ActorName>,
    actor: A,
    arguments: A::Arguments,
) -> Result<Spawned<A::Msg>, SpawnErr> {
    let tracker = Arc::new(Tracker {
        queue: Mutex::default(),
        has_dropped_message: AtomicBool::new(false),
        start_error: OnceLock::new(),
    });
    let wrapper = Wrapper { actor, tracker: Arc::clone(&tracker) };
    let (actor, _) = ActorRuntime::spawn_instant(name, wrapper, arguments)?;
    Ok(Spawned { actor, tracker })
}

/// A ractor actor that was started by [`spawn`]. `T` is the actor's message type.
pub struct Spawned<T> {
    pub(super) actor: ActorRef<T>,
    pub(super) tracker: Arc<Tracker<T>>,
}

/// The state that an actor's wrapper shares with the adapter.
pub(super) struct Tracker<T> {
    /// The forwarded messages whose handlers have not returned, in the order of the mailbox. The
    /// limit on messages in flight bounds the queue.
    queue: Mutex<VecDeque<Queued<T>>>,
    has_dropped_message: AtomicBool,
    start_error: OnceLock<String>,
}

struct Queued<T> {
    /// The only property of a `T` that is visible here. A message that other code has sent to the
    /// actor must not end the turn of a forwarded message.
    variant: Discriminant<T>,
    is_taken: bool,
    _guard: Box<dyn Send>,
}

/// An actor that delegates to `actor`, with the same message and state types.
struct Wrapper<A: Actor> {
    actor: A,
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
        let variant = discriminant(&message);
        // The lock keeps the wrapper from taking the message before the message is in the queue.
        let mut queue = self.queue.lock();
        let sent = actor.send_message(message);
        if sent.is_ok() {
            queue.push_back(Queued { variant, is_taken: false, _guard: Box::new(guard) });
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

    /// Records that a handler starts, and returns whether `message` is the next forwarded message.
    fn take(&self, message: &T) -> bool {
        let mut queue = self.queue.lock();
        let Some(next) = queue.front_mut() else { return false };
        next.is_taken = next.variant == discriminant(message);
        next.is_taken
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
        let is_forwarded = self.tracker.take(&message);
        // After an error or a panic, the message stays in the queue, so that nothing is forwarded
        // to the terminating actor.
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
        let has_dropped_message = queue.iter().any(|message| !message.is_taken);
        self.tracker.has_dropped_message.store(has_dropped_message, Ordering::Release);
    }
}

debug_by!(Spawned<T>, |spawned| spawned.actor.get_id());
