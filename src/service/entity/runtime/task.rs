//! Entity task: runs one turn after another until the queue of an active entity is empty.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio_util::sync::CancellationToken;

use super::EntityRuntime;
use super::queue::{Queued, record_lost_messages, reject};
use super::shard::{Cached, Shard, Step};
use crate::event::Reason;
use crate::node::actor::entity::Handled;
use crate::node::core::Core;
use crate::node::mailbox::paused::must_wait;
use crate::node::{Actor, Context, Encoded, Entity};
use crate::service::entity::HANDLING;

/// The state of an entity's task.
pub(super) struct Task<T, A> {
    pub(super) runtime: Arc<EntityRuntime<T, A>>,
    pub(super) core: Arc<Core>,
    pub(super) shard: u16,
    /// The [`Shard::instance`] to which the task belongs.
    instance: u64,
    /// The entity, with the epoch in which the current turn began.
    pub(super) entity: Entity,
    /// Cancels the current turn.
    pub(super) cancel: CancellationToken,
    pub(super) cached: Option<Cached<A>>,
    /// The encoded state of `cached` before the current turn, to detect changes.
    pub(super) committed: Option<Encoded>,
    /// The reason why the entity has no actor.
    pub(super) absence: Absence,
    first: Option<Step<T>>,
}

/// The reason why an entity has no actor in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Absence {
    /// The state has not been loaded, or was dropped with its epoch.
    Unloaded,
    /// The actor has stopped or failed, or could not be created.
    Stopped,
    /// The entity was passivated or forgotten, and is not restarted.
    Retired,
}

impl<T: Send + 'static, A: Actor<T>> Task<T, A> {
    /// Makes an idle or absent entity active. A `first` step begins a turn without consulting the
    /// gate. Returns `None` if the node has been dropped.
    pub(super) fn new(
        runtime: &EntityRuntime<T, A>,
        local: &mut Shard<T, A>,
        shard: u16,
        key: &Arc<str>,
        first: Option<Step<T>>,
    ) -> Option<Self> {
        let core = runtime.core.upgrade()?;
        let runtime = runtime.this.upgrade()?;
        runtime.tasks.fetch_add(1, Ordering::Relaxed);
        if local.activate(key) {
            runtime.idle.increment();
        }
        Some(Self {
            core,
            shard,
            instance: local.instance,
            entity: Entity::new(Arc::clone(&runtime.kind), Arc::clone(key), local.epoch),
            cancel: local.cancel.clone(),
            cached: first.as_ref().and_then(|_| local.begin_turn(key)),
            committed: None,
            absence: Absence::Unloaded,
            first,
            runtime,
        })
    }

    pub(super) fn spawn(self) {
        let core = Arc::clone(&self.core);
        core.tasks.spawn_actor(HANDLING.scope(self.entity.clone(), self.run()));
    }

    /// Runs `action` on the shard, unless this node has released the shard since the task began.
    pub(super) fn with_shard<R>(&self, action: impl FnOnce(&mut Shard<T, A>) -> R) -> Option<R> {
        let mut guard = self.runtime.lock_shard(self.shard);
        guard.as_mut().filter(|local| local.instance == self.instance).map(action)
    }

    async fn run(mut self) {
        let mut cx = self.context();
        loop {
            let step = self.first.take().unwrap_or_else(|| self.next());
            match step {
                Step::Handle(queued) => {
                    if cx.entity().is_some_and(|entity| entity.number != self.entity.number) {
                        cx = self.context();
                    }
                    self.turn(&mut cx, queued).await;
                    // A failed turn may have requested a stop or `forget`. The request must not
                    // carry over to the next turn.
                    if self.cached.is_none() {
                        cx = self.context();
                    }
                    tokio::task::consume_budget().await;
                }
                #[cfg(feature = "store")]
                Step::Activate => self.activate_if_stored().await,
                Step::Stop => self.stop_actor(Absence::Stopped).await,
                Step::Passivate => {
                    self.stop_actor(Absence::Retired).await;
                    // The entity was excluded from the count while its actor was stopping.
                    self.runtime.idle.increment();
                }
                Step::Wait(wake) => wake.cancelled().await,
                Step::WaitForPeers(ready) => ready.await,
                Step::Idle(None) => break,
                Step::Idle(Some(since)) => {
                    break self.runtime.idle.push_idle(self.shard, &self.entity.key, since);
                }
                Step::Gone => break self.report_gone(),
            }
        }
        self.runtime.tasks.fetch_sub(1, Ordering::Release);
    }

    fn context(&self) -> Context {
        let runtime = &self.runtime;
        let registration = runtime.registered.get().map_or(0, |registered| registered.number);
        let entity = self.entity.clone();
        Context::for_entity(Arc::clone(&self.core), runtime.path.clone(), registration, entity)
    }

    /// Ends the current turn, and returns the next step.
    fn next(&mut self) -> Step<T> {
        let runtime = &self.runtime;
        // Declared before the guard, so that the application's `Drop` does not run under the lock.
        let mut _stale = None;
        let mut guard = runtime.lock_shard(self.shard);
        let Some(local) = guard.as_mut().filter(|local| local.instance == self.instance) else {
            return Step::Gone;
        };
        if local.epoch != self.entity.number {
            self.entity.number = local.epoch;
            _stale = self.cached.take_if(|_| runtime.caches_stored_state());
        }
        let mut lost = None;
        if self.cancel.is_cancelled() {
            self.cancel = local.cancel.clone();
            // A fresh token is cancelled only if the node is stopping.
            if self.cancel.is_cancelled() {
                lost = Some((local.take_queue(&self.entity.key), local.loss_error()));
            }
        }
        let step = local.next(
            &self.core,
            &self.entity.key,
            &mut self.cached,
            runtime.factory.stops_before_move(),
        );
        let needs_poll = local.gate.needs_poll();
        drop(guard);
        if needs_poll {
            runtime.progress.notify_waiters();
        }
        if let Some((queue, error)) = lost {
            record_lost_messages(&self.core, &queue);
            queue.into_iter().for_each(|queued| reject(queued.envelope, error.clone()));
        }
        step
    }

    /// Handles one message and commits the result.
    async fn turn(&mut self, cx: &mut Context, queued: Queued<T>) {
        let Some(queued) = self.prepare(queued).await else { return };
        let Some(mut cached) = self.cached.take() else { return };
        let Some(message) = queued.message.into_inner() else {
            self.cached = Some(cached);
            return reject(queued.envelope, Reason::Panicked);
        };
        if self.committed.is_none() {
            self.committed = self.runtime.encode_state(&cached.actor).unwrap_or_default();
        }
        cx.staged().is_persistent = self.runtime.store.is_some();
        let handling = cx.handle(&mut cached.actor, message, queued.envelope);
        let mut has_begun = false;
        let handling = async {
            has_begun = true;
            handling.await
        };
        let Some(handled) = self.cancel.run_until_cancelled(handling).await else {
            cx.fail_unfinished(has_begun);
            // The handler may have left the state half changed.
            return self.mark_stopped(Absence::Stopped);
        };
        let is_committed = self.commit(cx, &mut cached, handled).await;
        self.cached = Some(cached);
        match handled {
            Handled::Continues if is_committed => {}
            Handled::Stops { deletes_state: true } if is_committed => {
                self.forget_watches();
                self.stop_actor(Absence::Retired).await;
            }
            _ => self.stop_actor(Absence::Stopped).await,
        }
    }

    /// Activates the entity for a message. Returns the message if the handler should run;
    /// otherwise, the message has been rejected or requeued.
    async fn prepare(&mut self, queued: Queued<T>) -> Option<Queued<T>> {
        let is_ready = self.cached.is_some() && self.runtime.membership.is_confirmed();
        if !is_ready && !queued.envelope.is_expired() {
            let cancel = self.cancel.clone();
            match cancel.run_until_cancelled(self.activate()).await {
                Some(Ok(())) => {}
                Some(Err(error)) => {
                    error.refuse(queued.envelope);
                    return None;
                }
                None => {
                    self.requeue(queued);
                    return None;
                }
            }
        }
        if queued.envelope.is_expired() {
            queued.envelope.drop_expired();
            return None;
        }
        // Other entities may have filled the outbox to the ask's caller since this turn was
        // admitted.
        let is_draining = || self.with_shard(|local| local.gate.is_draining()) == Some(true);
        if must_wait(&queued.envelope) && !is_draining() {
            self.requeue(queued);
            return None;
        }
        Some(queued)
    }

    /// Puts a message whose handler has not started back at the front of the queue.
    fn requeue(&self, queued: Queued<T>) {
        let mut queued = Some(queued);
        self.with_shard(|local| {
            let (queue, total) = local.queue(&self.entity.key)?;
            queue.push_front(queued.take()?, total);
            Some(())
        });
        if let Some(queued) = queued {
            reject(queued.envelope, Reason::ActorStopped);
        }
    }

    /// Drops the actor. For an actor of another framework, also waits until the actor has stopped.
    async fn stop_actor(&mut self, absence: Absence) {
        let actor = self.cached.take().map(|cached| cached.actor);
        if let Some((stop, actor)) = self.runtime.factory.stop.as_ref().zip(actor) {
            self.cancel.run_until_cancelled(stop(actor)).await;
        }
        self.mark_stopped(absence);
    }

    fn mark_stopped(&mut self, absence: Absence) {
        self.absence = absence;
        self.committed = None;
        // The watches of a persistent entity outlive its actor.
        if self.runtime.store.is_none() {
            self.forget_watches();
        }
    }

    fn forget_watches(&self) {
        // Drop the watches outside the lock, because dropping them wakes tasks.
        drop(self.with_shard(|local| local.watches.remove(&self.entity.key)));
    }

    fn report_gone(&self) {
        let runtime = &self.runtime;
        runtime.idle.decrement(1);
        if runtime.store.is_none() || self.absence != Absence::Unloaded {
            runtime.watchers.notify_terminated(&self.entity.key);
        }
        #[cfg(feature = "store")]
        if self.absence != Absence::Retired
            && self.with_shard(|local| local.gate.is_open()) == Some(true)
        {
            runtime.schedule_restart(&self.core, &self.entity.key, self.absence);
        }
    }
}
