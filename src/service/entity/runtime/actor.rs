//! The part of the runtime that is compiled for each kind.
//!
//! The rest of the runtime knows neither the type of the actors nor that of their messages, so it
//! is compiled once. Only the loop that passes queued messages to the handler is generic, because a
//! call through a trait object would allocate a future for each message.

use std::any::Any;
use std::future::Future;
use std::mem;
use std::pin::{Pin, pin};
use std::sync::Arc;

use super::dispatch::message::{AnyMessage, AnySlot, Slot};
use super::dispatch::queue::TypedQueue;
use super::dispatch::shard::Active;
use super::dispatch::task::Task;
use super::turns::turn::Ending;
use crate::format::KeptFields;
use crate::node::actor::entity::Handled;
use crate::node::{Actor, Context, Envelope};
use crate::service::entity::ids::HANDLING;
use crate::service::entity::storage::persistence::Revision;

/// An actor of any type. All actors that a runtime sees have the type of its kind.
pub(crate) struct AnyActor(Box<dyn Any + Send>);

/// An actor with more facts about its stored data. Only the actors that have any pay for the room.
struct Annotated {
    actor: AnyActor,
    /// The fields of the state that this build does not know.
    kept: Option<KeptFields>,
    /// The revision of the rows that belong to the state.
    revision: Revision,
}

/// The functions that depend on the types of a kind.
#[derive(Clone, Copy)]
pub(crate) struct ActorVtable {
    /// Creates the row of an active entity, with an empty queue.
    pub(super) new_active: fn() -> Box<Active>,
    /// Spawns a task, and takes its first message, if any, from the slot.
    pub(super) spawn: fn(Task, Option<&mut dyn AnySlot>),
    /// Runs the handler for a message that was not queued, or the start hook without a message.
    pub(super) handle: Handle,
    pub(super) run_stop_hook: for<'a> fn(&'a mut AnyActor, &'a mut Context) -> BoxFuture<'a, ()>,
}

pub(crate) type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

type Handle = for<'a> fn(
    &'a mut AnyActor,
    &'a mut Context,
    Option<AnyMessage>,
    Envelope,
) -> BoxFuture<'a, Handled>;

impl AnyActor {
    pub(crate) fn new<A: Send + 'static>(actor: A) -> Self {
        Self(Box::new(actor))
    }

    /// Attaches the unknown fields of the actor's state, if there are any.
    pub(crate) fn keeping(self, kept: Option<KeptFields>) -> Self {
        match kept {
            Some(kept) => {
                Self::new(Annotated { actor: self, kept: Some(kept), revision: Revision::NONE })
            }
            None => self,
        }
    }

    pub(crate) fn kept(&self) -> Option<&KeptFields> {
        self.0.downcast_ref::<Annotated>()?.kept.as_ref()
    }

    pub(super) fn revision(&self) -> Revision {
        self.0.downcast_ref::<Annotated>().map_or(Revision::NONE, |annotated| annotated.revision)
    }

    pub(super) fn set_revision(&mut self, revision: Revision) {
        if let Some(annotated) = self.0.downcast_mut::<Annotated>() {
            annotated.revision = revision;
        } else if revision != Revision::NONE {
            let actor = mem::replace(self, Self::new(()));
            *self = Self::new(Annotated { actor, kept: None, revision });
        }
    }

    pub(crate) fn get<A: 'static>(&self) -> &A {
        let inner = || self.0.downcast_ref::<Annotated>()?.actor.0.downcast_ref();
        self.0.downcast_ref().or_else(inner).unwrap_or_else(|| wrong_type())
    }

    pub(crate) fn get_mut<A: 'static>(&mut self) -> &mut A {
        self.unwrapped().downcast_mut().unwrap_or_else(|| wrong_type())
    }

    fn unwrapped(&mut self) -> &mut (dyn Any + Send) {
        if !self.0.is::<Annotated>() {
            return &mut *self.0;
        }
        &mut *self.0.downcast_mut::<Annotated>().unwrap_or_else(|| wrong_type()).actor.0
    }

    #[cfg(any(feature = "actix", feature = "kameo", feature = "ractor", feature = "tower"))]
    pub(crate) fn into_inner<A: 'static>(self) -> A {
        *self.0.downcast().unwrap_or_else(|_| wrong_type())
    }
}

impl ActorVtable {
    pub(crate) fn new<T: Send + 'static, A: Actor<T>>() -> Self {
        Self {
            new_active: || Box::new(Active::new(TypedQueue::<T>::new())),
            spawn: spawn::<T, A>,
            handle: handle::<T, A>,
            run_stop_hook: |actor, cx| Box::pin(cx.run_stop_hook::<T, A>(actor.get_mut())),
        }
    }
}

fn spawn<T: Send + 'static, A: Actor<T>>(task: Task, first: Option<&mut dyn AnySlot>) {
    let first = Slot::<T>(first.and_then(|first| Slot::of(first).take()));
    let core = Arc::clone(&task.access.core);
    core.tasks.spawn_actor(HANDLING.scope(task.access.entity.clone(), run::<T, A>(task, first)));
}

/// Handles the queued messages of an entity, until the entity is idle or gone.
#[expect(clippy::manual_async_fn, reason = "an `async fn` would hold each argument twice")]
fn run<T: Send + 'static, A: Actor<T>>(
    mut task: Task,
    mut slot: Slot<T>,
) -> impl Future<Output = ()> {
    async move {
        let mut cx = task.context();
        while task.next_message(&mut cx, &mut slot).await {
            let Some((message, envelope)) = slot.take_converted() else {
                tokio::task::consume_budget().await;
                continue;
            };
            let Some(mut turn) = task.begin_turn(None) else { continue };
            let handled = {
                let actor = turn.cached.actor.get_mut::<A>();
                task.run_handler(pin!(cx.handle(actor, Some(message), envelope))).await
            };
            if let Ending::Waiting(end) = task.end_turn(&mut cx, turn, handled) {
                end.await;
            }
            tokio::task::consume_budget().await;
        }
    }
}

fn handle<'a, T: Send + 'static, A: Actor<T>>(
    actor: &'a mut AnyActor,
    cx: &'a mut Context,
    message: Option<AnyMessage>,
    envelope: Envelope,
) -> BoxFuture<'a, Handled> {
    let message = message.map(|message| *message.downcast::<T>().unwrap_or_else(|_| wrong_type()));
    Box::pin(cx.handle(actor.get_mut::<A>(), message, envelope))
}

#[cold]
fn wrong_type() -> ! {
    unreachable!("the value was created for this kind")
}
