//! Attachments: values that a service keeps for an actor until the actor stops or restarts.

use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;

use parking_lot::Mutex;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{Context, EffectError};
use crate::node::schedule::panics::discard;

/// The attachments of one start of an actor, by type and name.
#[derive(Default)]
pub(super) struct Attachments(BTreeMap<TypeId, Named>);

type Named = BTreeMap<Box<str>, Box<dyn Any + Send + Sync>>;

/// A future that runs on its own task. Dropping the value drops the future at once, so the future
/// can have no effect afterwards.
pub(crate) struct Background {
    future: Arc<Mutex<Option<BoxedFuture>>>,
    _task: DropGuard,
}

type BoxedFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

impl Context {
    /// Keeps `value` until the actor stops or restarts, in place of any value with the same type
    /// and name. The caller must have ruled out an entity, and must bound the number of values.
    pub(crate) fn attach<T: Any + Send + Sync>(&mut self, name: &str, value: T) {
        let Attachments(by_type) = &mut self.own.get_or_insert_default().attachments;
        by_type.entry(TypeId::of::<T>()).or_default().insert(name.into(), Box::new(value));
    }

    /// Drops the attachment with this type and name, if there is one.
    pub(crate) fn detach<T: Any>(&mut self, name: &str) {
        if let Some(named) = self.attachments::<T>() {
            named.remove(name);
        }
    }

    /// Returns the number of attachments of type `T`.
    pub(crate) fn count_attached<T: Any>(&mut self) -> usize {
        self.attachments::<T>().map_or(0, |named| named.len())
    }

    /// Returns whether the actor can have attachments, which an entity cannot.
    pub(crate) fn can_attach(&self) -> bool {
        self.control.is_some()
    }

    /// Runs `future` beside the actor. The future is suspended with a singleton's lease, and does
    /// not delay a shutdown.
    pub(crate) fn run_in_background(
        &self,
        future: impl Future<Output = ()> + Send + 'static,
    ) -> Result<Background, EffectError> {
        let control = Arc::clone(self.control.as_ref().ok_or(EffectError::InEntity)?);
        let gate = Arc::clone(&self.core.gate);
        let guarded = async move { gate.guard(|| control.pass.get(), pin!(future)).await };
        let future = Arc::new(Mutex::new(Some(Box::pin(guarded) as BoxedFuture)));
        let shared = Arc::clone(&future);
        let running = poll_fn(move |cx| match &mut *shared.lock() {
            Some(future) => future.as_mut().poll(cx),
            None => Poll::Ready(()),
        });
        let dropped = CancellationToken::new();
        let _task = dropped.clone().drop_guard();
        self.core.tasks.spawn(async move {
            dropped.run_until_cancelled(running).await;
        });
        Ok(Background { future, _task })
    }

    fn attachments<T: Any>(&mut self) -> Option<&mut Named> {
        self.own.as_mut()?.attachments.0.get_mut(&TypeId::of::<T>())
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let future = self.future.lock().take();
        discard(future);
    }
}
