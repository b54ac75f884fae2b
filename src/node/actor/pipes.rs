//! Pipes: futures that run beside an actor, and whose outputs become its messages.
//!
//! Each future has its own task. If the actor's task polled the futures between messages, a handler
//! that waits for a lock which one of them holds would never continue.

use std::any::{Any, type_name};
use std::future::{Future, pending};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::handle::Control;
use super::own::{OwnMessage, Value};
use super::{Context, EffectError};
use crate::node::lineage::Lineage;
use crate::node::schedule::panics::{discard, unless_it_panics};

/// The piped futures of an actor. The value exists until the last output has been handled.
pub(super) struct Pipes {
    tasks: JoinSet<OwnMessage>,
    /// An output that has been taken from `tasks`. The mutex only keeps `Context` `Sync`.
    next: Mutex<Option<OwnMessage>>,
    is_abandoned: bool,
    control: Arc<Control>,
    /// Makes a graceful shutdown wait.
    _pending: TaskTrackerToken,
}

impl Context {
    /// Runs `future` beside the actor, whose mailbox type is `T`, and delivers the output as a
    /// message.
    pub(crate) fn pipe_as<T: Send + 'static>(
        &mut self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Result<(), EffectError> {
        let control = Arc::clone(self.control_for::<T>()?);
        let mut future = Box::pin(self.span().instrument(future));
        let core = &self.core;
        let pipes = self.own.get_or_insert_default().pipes.get_or_insert_with(|| {
            control.has_pipes.store(true, Ordering::Release);
            Pipes {
                tasks: JoinSet::new(),
                next: Mutex::new(None),
                is_abandoned: false,
                control: Arc::clone(&control),
                _pending: core.tasks.pipes.token(),
            }
        });
        let limit = core.settings.inbound.mailbox_capacity;
        if pipes.len() >= limit {
            return Err(EffectError::TooManyPipes { limit });
        }
        let gate = Arc::clone(&core.gate);
        let task = async move {
            let output = unless_it_panics(gate.guard(|| control.pass.get(), future.as_mut())).await;
            output.map_or(OwnMessage::Panic, |output| OwnMessage::Value(Box::new(output) as Value))
        };
        match Lineage::current() {
            Some(lineage) => core.tasks.spawn_in(&mut pipes.tasks, lineage.scope(task)),
            None => core.tasks.spawn_in(&mut pipes.tasks, task),
        }
        Ok(())
    }

    /// Returns whether this is an ordinary actor whose mailbox type is `T`.
    pub(crate) fn handles<T: Any>(&self) -> bool {
        self.control_for::<T>().is_ok()
    }

    /// Returns the shared state of an ordinary actor whose mailbox type is `T`.
    pub(super) fn control_for<T: Any>(&self) -> Result<&Arc<Control>, EffectError> {
        let control = self.control.as_ref().ok_or(EffectError::InEntity)?;
        let is_handled = control.mailbox.holds::<T>();
        is_handled.then_some(control).ok_or(EffectError::NotAccepted { manifest: type_name::<T>() })
    }
}

impl Pipes {
    /// Returns the number of futures whose output has not been taken.
    pub(super) fn len(&mut self) -> usize {
        self.tasks.len() + usize::from(self.next.get_mut().is_some())
    }

    pub(super) fn has_output(&mut self) -> bool {
        let next = self.next.get_mut();
        if next.is_none() {
            // A task fails only if the runtime shuts down.
            *next = self.tasks.try_join_next().and_then(Result::ok);
        }
        next.is_some()
    }

    /// Waits until a future has completed. Cancel safe.
    pub(super) async fn output_ready(&mut self) {
        while self.next.get_mut().is_none() {
            let Some(joined) = self.tasks.join_next().await else { return pending().await };
            *self.next.get_mut() = joined.ok();
        }
    }

    pub(super) fn pop(&mut self) -> Option<OwnMessage> {
        self.has_output().then(|| self.next.get_mut().take())?
    }

    /// Gives the futures up. Returns their number at the first call, and 0 afterwards.
    pub(super) fn abandon(&mut self) -> usize {
        if std::mem::replace(&mut self.is_abandoned, true) { 0 } else { self.len() }
    }

    /// Drops the futures, and waits until their destructors have run.
    pub(super) async fn cancel(&mut self) {
        self.tasks.abort_all();
        discard(self.next.get_mut().take());
        while let Some(output) = self.tasks.join_next().await {
            discard(output);
        }
    }
}

impl Drop for Pipes {
    fn drop(&mut self) {
        self.control.has_pipes.store(false, Ordering::Release);
    }
}
