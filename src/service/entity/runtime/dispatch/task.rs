//! Entity task: runs one turn after another until an active entity has no messages left.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio_util::sync::CancellationToken;

use super::activation::ActivationError;
use super::message::{AnySlot, record_lost_messages};
use super::shard::{Cached, Shard, Step};
use crate::event::Reason;
use crate::node::gate::Pass;
use crate::node::mailbox::paused::must_wait;
use crate::node::peer::reply_to::shedding::{Shedding, Verdict};
use crate::node::{Context, EntityId};
use crate::service::entity::runtime::EntityRuntime;
use crate::service::entity::runtime::actor::BoxFuture;
use crate::service::entity::runtime::factory::Hooks;
use crate::service::entity::runtime::turns::access::Access;
use crate::service::entity::runtime::turns::commit::Pipeline;
use crate::service::entity::runtime::turns::snapshot::Snapshot;
use crate::service::entity::runtime::turns::timeout::Call;
use crate::service::entity::storage::collections::RowView;
use crate::service::entity::storage::persistence::{Cancelled, IndexValues, PersistError};

/// The state of an entity's task.
pub(crate) struct Task {
    pub(crate) access: Access,
    /// Cancels the current turn.
    pub(crate) cancel: CancellationToken,
    /// The application's code runs only while the node's gate is open for this pass.
    pub(crate) pass: Pass,
    pub(crate) cached: Option<Cached>,
    /// The encoded state of `cached` before the current turn.
    pub(crate) snapshot: Option<Snapshot>,
    /// The state before the current turn, in place of `snapshot`, if the kind clones its states.
    pub(crate) clone: Option<Box<dyn Any + Send>>,
    /// The index values of `snapshot`, if this activation has stored or staged them.
    pub(crate) indexed: Option<Arc<IndexValues>>,
    /// The turns that have not been committed yet. For the shard, they are part of the running
    /// turn, so a handoff waits for them.
    pub(crate) pipeline: Option<Box<Pipeline>>,
    /// The reason why the entity has no actor.
    pub(crate) absence: Absence,
    /// What the turns have cancelled since the due rows were read.
    pub(crate) cancelled: Cancelled,
    /// The error of a commit that has failed since the delivery of stored messages began.
    pub(crate) failed_commit: Option<Box<PersistError>>,
    /// What the entity has learned about its receipts.
    pub(crate) receipts:
        Option<Box<crate::service::entity::runtime::turns::ask_once::KnownReceipts>>,
    /// Present if the kind has collections.
    pub(crate) rows: Option<Arc<RowView>>,
    shedding: Shedding,
    first: Option<Step>,
}

/// The reason why an entity has no actor in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Absence {
    /// The state has not been loaded, or was dropped with its epoch.
    Unloaded,
    /// The actor has stopped or failed, or could not be created.
    Stopped,
    Passivated,
    /// The entity was forgotten, and is not restarted.
    Retired,
}

impl Task {
    /// Makes an idle or absent entity active. A `first` step begins a turn without consulting the
    /// gate. Returns `None` if the node has been dropped.
    pub(crate) fn new(
        runtime: &EntityRuntime,
        local: &mut Shard,
        shard: u16,
        key: &Arc<str>,
        first: Option<Step>,
    ) -> Option<Self> {
        let core = runtime.core.upgrade()?;
        let runtime = runtime.this.upgrade()?;
        runtime.tasks.fetch_add(1, Ordering::Relaxed);
        let new_active = runtime.factory.vtable.new_active;
        let (cached, was_absent) = local.activate(key, new_active, first.is_some());
        if was_absent {
            runtime.idle.increment();
        }
        let entity = EntityId::new(Arc::clone(&runtime.kind), Arc::clone(key), local.epoch);
        let access = Access { runtime, core, shard, instance: local.instance, entity };
        Some(Self { cached, first, ..Self::without_actor(access, local) })
    }

    /// Creates a task that has no part in the row of its entity.
    pub(crate) fn without_actor(access: Access, local: &Shard) -> Self {
        Self {
            rows: access.runtime.row_view(&access.entity),
            access,
            cancel: local.cancel.clone(),
            pass: local.pass,
            cached: None,
            snapshot: None,
            clone: None,
            indexed: None,
            pipeline: None,
            absence: Absence::Unloaded,
            cancelled: Cancelled::Nothing,
            failed_commit: None,
            receipts: None,
            shedding: Shedding::default(),
            first: None,
        }
    }

    pub(crate) fn spawn(self) {
        (self.access.runtime.factory.vtable.spawn)(self, None);
    }

    /// Spawns the task, which takes the message that is still in the slot, if any.
    pub(crate) fn spawn_with(self, slot: &mut dyn AnySlot) {
        (self.access.runtime.factory.vtable.spawn)(self, Some(slot));
    }

    /// Runs the steps of the entity until `slot` holds a message whose turn can begin. Returns
    /// `false` if the task must end.
    ///
    /// Rare steps are boxed, because the size of this future is paid for each time an idle entity
    /// receives a message.
    pub(crate) async fn next_message(&mut self, cx: &mut Context, slot: &mut dyn AnySlot) -> bool {
        loop {
            let mut step = self.first.take().or_else(|| self.next_in_group(slot));
            if step.is_none() && self.pipeline.is_some() {
                self.flush_boxed().await;
            }
            let step = step.take().unwrap_or_else(|| self.next(slot));
            if cx.entity().is_some_and(|entity| entity.number != self.access.entity.number) {
                *cx = self.context();
            }
            match step {
                Step::Handle
                    if crate::service::entity::runtime::turns::ask_once::is_idempotent(slot) =>
                {
                    self.handle_idempotent(cx, slot).await;
                }
                Step::Handle => {
                    let needs_activation = !self.is_ready() && !is_cancelled(slot);
                    let is_active = !needs_activation || self.activate_for(cx, slot).await;
                    if is_active && self.may_begin(slot) {
                        return true;
                    }
                }
                Step::Idle(None) => break,
                Step::Idle(Some(since)) => {
                    let Access { runtime, shard, entity, .. } = &self.access;
                    break runtime.idle.push_idle(*shard, &entity.key, since);
                }
                Step::Gone => break self.report_gone(),
                step => self.run_rare_step(cx, step).await,
            }
            tokio::task::consume_budget().await;
        }
        self.access.runtime.tasks.fetch_sub(1, Ordering::Release);
        false
    }

    // The boxing functions are not `async`, so that their futures are compiled in this crate
    // instead of the application's.
    fn run_rare_step<'a>(&'a mut self, cx: &'a mut Context, step: Step) -> BoxFuture<'a, ()> {
        match step {
            Step::Tick => Box::pin(self.tick(cx)),
            Step::Deliver(ticket) => Box::pin(self.deliver(cx, ticket)),
            Step::Activate => Box::pin(self.activate_if_stored(cx)),
            Step::Edit(edit) => Box::pin(self.edit(cx, *edit)),
            Step::Stop => Box::pin(self.deactivate(cx, Absence::Stopped)),
            Step::Passivate => Box::pin(async {
                self.deactivate(cx, Absence::Passivated).await;
                // The entity was excluded from the count while its actor was stopping.
                self.access.runtime.idle.increment();
            }),
            Step::Wait(wake) => Box::pin(wake.cancelled_owned()),
            Step::WaitForPeers(ready) => ready,
            Step::Handle | Step::Idle(_) | Step::Gone => Box::pin(async {}),
        }
    }

    fn flush_boxed(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(self.flush())
    }

    /// Activates the entity for the message in `slot`. After a failure, the slot is empty.
    fn activate_for<'a>(
        &'a mut self,
        cx: &'a mut Context,
        slot: &'a mut dyn AnySlot,
    ) -> BoxFuture<'a, bool> {
        Box::pin(async {
            match self.activate(cx).await {
                Ok(()) => return true,
                Err(ActivationError::Interrupted) => self.requeue(slot),
                Err(error) => error.refuse(slot.take_envelope()),
            }
            slot.clear();
            false
        })
    }

    pub(crate) fn context(&self) -> Context {
        let Access { runtime, core, entity, .. } = &self.access;
        let registration = runtime.registered.get().map_or(0, |registered| registered.number);
        let host = Arc::clone(runtime);
        let path = runtime.path.clone();
        let mut cx =
            Context::for_entity(Arc::clone(core), path, registration, entity.clone(), host);
        if let Some(rows) = &self.rows {
            cx.extension_mut().rows = Some(Arc::clone(rows));
        }
        cx
    }

    /// Returns a message that can share its commit with the turns in the pipeline.
    fn next_in_group(&mut self, slot: &mut dyn AnySlot) -> Option<Step> {
        self.pipeline.as_ref().filter(|pipeline| pipeline.has_capacity())?;
        let Access { core, entity, .. } = &self.access;
        self.access.with_shard(|local| local.next_in_group(core, entity, slot))?
    }

    /// Ends the current turn, and returns the next step.
    fn next(&mut self, slot: &mut dyn AnySlot) -> Step {
        let Access { runtime, core, shard, instance, entity } = &mut self.access;
        // Declared before the guard, so that the application's `Drop` does not run under the lock.
        let mut _stale = None;
        let mut guard = runtime.lock_shard(*shard);
        let Some(local) = guard.as_mut().filter(|local| local.instance == *instance) else {
            return Step::Gone;
        };
        if local.epoch != entity.number {
            entity.number = local.epoch;
            drop(self.receipts.take());
            _stale = self.cached.take_if(|_| runtime.caches_stored_state());
        }
        let mut lost = None;
        if self.cancel.is_cancelled() {
            self.cancel = local.cancel.clone();
            // A fresh token is cancelled only if the node is stopping.
            if self.cancel.is_cancelled() {
                lost = Some((local.take_queue(&entity.key), local.loss_error()));
            }
        }
        let step = local.next(core, &entity.key, &mut self.cached, slot, &runtime.factory);
        let is_last = matches!(step, Step::Idle(_) | Step::Gone);
        let alarm = is_last.then(|| local.timers.reindex(&entity.key)).flatten();
        let needs_poll = local.gate.needs_poll();
        drop(guard);
        runtime.set_alarm(*shard, alarm);
        if needs_poll {
            runtime.progress.notify_waiters();
        }
        if let Some((queue, error)) = lost {
            record_lost_messages(core, &queue);
            for mut message in queue {
                message.reject(error.clone());
            }
        }
        step
    }

    /// Returns whether the message in `slot` can be handled now. Otherwise, skips, sheds or
    /// requeues the message.
    pub(crate) fn may_begin(&mut self, slot: &mut dyn AnySlot) -> bool {
        let Some(envelope) = slot.envelope() else { return false };
        if envelope.is_outdated_notice() {
            drop(slot.take_envelope());
            slot.clear();
            return false;
        }
        let verdict = if envelope.is_clear(&self.shedding) {
            Verdict::Run
        } else {
            envelope.judge(&mut self.shedding, self.access.core.settings.inbound.shed_asks)
        };
        // Other entities may have filled the outbox to the ask's caller since this turn was
        // admitted.
        let is_draining = || self.access.with_shard(|local| local.gate.is_draining()) == Some(true);
        match verdict {
            Verdict::Run if must_wait(envelope) && !is_draining() => self.requeue(slot),
            Verdict::Run => return true,
            Verdict::Skip => {
                slot.take_envelope().skip();
                slot.clear();
            }
            Verdict::Shed => {
                slot.reject(Reason::MailboxFull);
                self.access.runtime.report_overload(&self.access.entity.key, 1);
            }
        }
        false
    }

    /// Puts a message whose handler has not started back at the front of the queue.
    pub(crate) fn requeue(&self, slot: &mut dyn AnySlot) {
        let requeued = self.access.with_shard(|local| {
            let (queue, total) = local.queue(&self.access.entity.key)?;
            queue.push_front(slot, total);
            Some(())
        });
        if requeued.flatten().is_none() {
            slot.reject(Reason::ActorStopped);
        }
    }

    /// Stops the actor gracefully. Before a move, an actor whose state moves is only deactivated.
    async fn deactivate(&mut self, cx: &mut Context, absence: Absence) {
        self.run_stop_hook(cx).await;
        let keeps_state = matches!(self.access.runtime.factory.hooks, Hooks::PerActivation { .. });
        if absence == Absence::Passivated || !keeps_state {
            self.stop_actor(absence).await;
        }
    }

    pub(crate) async fn run_stop_hook(&mut self, cx: &mut Context) {
        if let Some(cached) = &mut self.cached {
            let hook = (self.access.runtime.factory.vtable.run_stop_hook)(&mut cached.actor, cx);
            let hook = self.access.within_timeout(Call::StopHook, hook);
            // The hook starts even in a cancelled turn, but never without a lease.
            tokio::select! { biased;
                _ = self.access.core.gate.guard_with(self.pass, hook) => {}
                () = self.cancel.cancelled() => {}
            }
            if let Hooks::PerActivation { deactivate, .. } = self.access.runtime.factory.hooks {
                deactivate(&mut cached.actor);
            }
            // The hook is not a turn, so nothing that it has staged or requested applies.
            *cx = self.context();
        }
    }

    /// Drops the actor. For an actor of another framework, also waits until the actor has stopped.
    pub(crate) async fn stop_actor(&mut self, absence: Absence) {
        let actor = self.cached.take().map(|cached| cached.actor);
        if let Some((stop, actor)) = self.access.runtime.factory.stop.as_ref().zip(actor) {
            let stopping = self.access.within_timeout(Call::StopHook, stop(actor));
            self.cancel.run_until_cancelled(stopping).await;
        }
        self.mark_stopped(absence);
    }

    pub(crate) fn mark_stopped(&mut self, absence: Absence) {
        self.absence = absence;
        self.snapshot = None;
        // A failed commit always stops the actor.
        drop(self.receipts.take());
        // The watches and timers of a persistent entity outlive its actor.
        if self.access.runtime.store.is_none() {
            self.end_subscriptions();
        }
    }

    /// Ends the entity's watches and timers.
    pub(crate) fn end_subscriptions(&self) {
        // Drop the watches outside the lock, because dropping them wakes tasks.
        drop(self.access.with_shard(|local| local.end_subscriptions(&self.access.entity.key)));
    }

    fn report_gone(&self) {
        let Access { runtime, entity, .. } = &self.access;
        runtime.idle.decrement(1);
        if runtime.store.is_none() || matches!(self.absence, Absence::Stopped | Absence::Retired) {
            runtime.watchers.notify_terminated(&entity.key);
        }
        if matches!(self.absence, Absence::Unloaded | Absence::Stopped)
            && self.access.with_shard(|local| local.gate.is_open()) == Some(true)
        {
            runtime.schedule_restart(&self.access.core, &entity.key, self.absence);
        }
    }
}

fn is_cancelled(slot: &mut dyn AnySlot) -> bool {
    slot.envelope().is_some_and(|envelope| envelope.is_cancelled())
}
