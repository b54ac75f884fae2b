//! Runtime control: the methods through which a host controls the entities of a kind.

mod statistics;
mod watches;

use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use tokio::sync::futures::Notified;

use super::EntityRuntime;
use super::dispatch::message::{BoxedMessage, record_lost_messages};
use super::dispatch::shard::{Cached, Shard, Step, unconfirmed};
use super::dispatch::task::Task;
use super::handoff::gate::{Poll, Queues, Stage};
use super::handoff::transfer::Arrival;
use super::stored::dispatcher::{Dispatcher, Ticket};
use super::watch_list::Targets;
use crate::address::Address;
use crate::codec::DecodeError;
use crate::event::Reason;
use crate::node::actor::timers::TimerChange;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::node::mailbox::sink::DeliverError;
use crate::node::{Encoded, RemoteRef, TellError};
use crate::service::entity::ids::shard_of;
use crate::service::entity::storage::persistence::EntityStore;
use crate::service::entity::storage::persistence::Version;

/// The entries of a shard transfer, by entity key.
pub(crate) type Packed = Result<Vec<(String, Encoded)>, TellError>;

/// The result of [`EntityRuntime::poll`].
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// The shards that have reached the stage.
    pub(crate) reached: Vec<u16>,
    /// The latest time for the next poll.
    pub(crate) deadline: Option<Instant>,
}

impl EntityRuntime {
    /// Opens shards in new epochs, with any data that has been [unpacked](Self::unpack) for the
    /// shards. Returns the transferred watches.
    pub(in crate::service) fn open(&self, shards: &[(u16, u64)]) -> Vec<(Arc<str>, Targets)> {
        let mut watches = Vec::new();
        let Some(core) = self.core.upgrade() else { return watches };
        for (shard, epoch) in shards {
            let mut arrival = self.arrivals.lock().remove(shard);
            watches.extend(arrival.iter_mut().flat_map(|arrival| mem::take(&mut arrival.watches)));
            self.open_shard(&core, *shard, *epoch, arrival);
        }
        self.progress.notify_waiters();
        self.activate_remembered(&core, shards);
        if let Some(dispatcher) = &self.dispatcher {
            dispatcher.open(shards);
        }
        watches
    }

    /// Begins to pause shards for a handoff.
    pub(crate) fn pause(&self, shards: &[u16]) {
        for shard in shards {
            if let Some(local) = self.lock_shard(*shard).as_mut() {
                local.gate.pause(now());
            }
        }
    }

    /// Returns how to handle the queues of a shard that moves to `next_owner`.
    pub(crate) fn queues_for(&self, next_owner: &Address) -> Queues {
        let core = self.core.upgrade();
        let can_move = core.is_some_and(|core| self.admits(&core, next_owner));
        if can_move { Queues::Move } else { Queues::Drain }
    }

    /// Begins to close a shard.
    pub(crate) fn close(&self, shard: u16, queues: Queues) {
        let Some(core) = self.core.upgrade() else { return };
        let mut guard = self.lock_shard(shard);
        let Some(local) = guard.as_mut().filter(|local| !local.gate.is_closed()) else { return };
        local.gate.close(queues, now());
        if let Some(dispatcher) = &self.dispatcher {
            dispatcher.release_marks(shard);
        }
        local.wake_tasks(&core.tasks.interrupted);
        for key in local.idle_keys(|actor| self.factory.stops_before_move(actor)) {
            if let Some(task) = Task::new(self, local, shard, &key, Some(Step::Stop)) {
                task.spawn();
            }
        }
    }

    /// Advances shards towards a stage, and removes the shards that need no more polling from
    /// `shards`.
    pub(crate) fn poll(&self, stage: Stage, shards: &mut Vec<u16>) -> Progress {
        let mut progress = Progress::default();
        let core = self.core.upgrade();
        shards.retain(|shard| {
            match core.as_ref().map_or(Poll::Abandoned, |core| self.poll_shard(core, *shard, stage))
            {
                Poll::Reached => progress.reached.push(*shard),
                Poll::Abandoned => {}
                Poll::Resume | Poll::Cancel => return true,
                Poll::Wait(deadline) => {
                    progress.deadline = progress.deadline.into_iter().chain(deadline).min();
                    return true;
                }
            }
            false
        });
        progress
    }

    /// Returns a future that completes when [`poll`](Self::poll) may have more to do.
    pub(crate) fn progress(&self) -> Notified<'_> {
        self.progress.notified()
    }

    /// Sets whether handoffs cancel running turns instead of waiting for them.
    pub(crate) fn set_urgent(&self, is_urgent: bool) {
        if self.is_urgent.swap(is_urgent, Ordering::Relaxed) != is_urgent {
            self.progress.notify_waiters();
        }
    }

    /// Sets whether this host is leaving. With a `stop_timeout`, a leaving host of tasks starts no
    /// further attempts, and cancels the running attempts after that time.
    pub(crate) fn set_leaving(self: &Arc<Self>, is_leaving: bool) {
        self.observers.is_leaving.send_replace(is_leaving);
        let Some(dispatcher) = &self.dispatcher else { return };
        dispatcher.marks.set_leaving(is_leaving);
        let timeout = self.turns.stop_timeout.filter(|_| self.turns.is_task);
        let Some((timeout, core)) = timeout.zip(self.core.upgrade()) else {
            return;
        };
        if dispatcher.set_halted(is_leaving) && is_leaving {
            let runtime = Arc::downgrade(self);
            core.tasks.spawn(async move {
                tokio::time::sleep(timeout).await;
                if let Some(runtime) = runtime.upgrade() {
                    runtime.cancel_turns_if_halted();
                }
            });
        }
    }

    /// Encodes a closed shard for its next owner, and counts an attempt to transfer it. Returns
    /// `None` if the shard has been reopened or ended.
    pub(crate) fn pack(&self, shard: u16, next_epoch: u64, to: &RemoteRef) -> Option<Packed> {
        let mut left_behind = Vec::new();
        let mut guard = self.lock_shard(shard);
        let local =
            guard.as_mut().filter(|local| local.gate.is_closed() && local.epoch < next_epoch)?;
        let error = local.loss_error();
        let packed = self.pack_shard(local, next_epoch, to, &mut left_behind);
        drop(guard);
        self.dispose(left_behind, error, ());
        Some(packed)
    }

    /// Records that the next owner has definitely not accepted one attempt to transfer a shard.
    pub(crate) fn transfer_failed(&self, shard: u16, next_epoch: u64) {
        let mut guard = self.lock_shard(shard);
        let transfer = guard.as_mut().and_then(|local| local.transfer.as_mut());
        if let Some(transfer) = transfer.filter(|transfer| transfer.next_epoch == next_epoch) {
            transfer.in_doubt = transfer.in_doubt.saturating_sub(1);
        }
    }

    /// Decodes the transferred data of shards that may open next.
    pub(crate) fn unpack(
        &self,
        from: &Address,
        entries: Vec<(String, Encoded)>,
    ) -> Result<(), DecodeError> {
        let Some(core) = self.core.upgrade() else { return Ok(()) };
        *self.arrivals.lock() = self.unpack_entries(&core, from, entries)?;
        Ok(())
    }

    /// Discards the unpacked data of shards that have not opened. The old owner remains responsible
    /// for the tells, except in the shards that the old owner considers `transferred`.
    pub(crate) fn discard_arrivals(&self, transferred: &[u16]) {
        let arrivals = mem::take(&mut *self.arrivals.lock());
        let Some(core) = self.core.upgrade() else { return };
        for arrival in transferred.iter().filter_map(|shard| arrivals.get(shard)) {
            for (_, tell) in &arrival.tells {
                self.reject_tell(&core, &arrival.from, tell, unconfirmed());
            }
        }
    }

    /// Ends shards immediately, cancelling any running turns. Each shard is paired with the last
    /// epoch in which the shard is known to have been open on any node.
    pub(crate) fn end(&self, shards: &[(u16, u64)]) {
        for (shard, last_epoch) in shards {
            let ended = self.take_shard(*shard);
            if let Some(dispatcher) = &self.dispatcher {
                dispatcher.end(*shard);
            }
            let Some(mut ended) = ended else { continue };
            ended.cancel.cancel();
            ended.wake.cancel();
            // Active entities are subtracted from the count by their own tasks.
            self.idle.decrement(ended.rows.len() - ended.tasks);
            let queued = ended.extract(&mut |_| true);
            let is_transferred = ended.is_in_doubt()
                && ended.transfer.is_some_and(|transfer| transfer.next_epoch == *last_epoch);
            if is_transferred {
                self.dispose(Vec::new(), ended.loss_error(), (ended.rows, queued));
            } else {
                self.dispose(queued, ended.loss_error(), ended.rows);
            }
        }
        let is_ended = |shard: u16| shards.iter().any(|(ended, _)| *ended == shard);
        self.watchers.notify_matching(|key| is_ended(shard_of(key, self.shard_count())));
        self.progress.notify_waiters();
    }

    /// Passivates idle entities, restarts remembered entities, and looks for hot keys.
    pub(crate) fn maintain(&self) {
        self.passivate_due(now());
        self.restart_remembered();
        self.sample_queues();
    }

    /// Passivates the idle persistent entities, as if their idle timeout had expired.
    #[cfg(feature = "simulation")]
    pub(crate) fn passivate_early(&self) {
        if let Some(timeout) = self.idle.timeout.filter(|_| self.store.is_some()) {
            self.passivate_due(now().checked_add(timeout).unwrap_or_else(now));
        }
    }

    /// Returns the shards for which the store has reported a later epoch.
    pub(crate) fn take_overtaken(&self) -> Vec<(u16, u64)> {
        mem::take(&mut *self.overtaken.lock())
    }

    /// Returns the store of a persistent kind.
    pub(crate) fn store(&self) -> Option<&EntityStore> {
        self.store.as_ref()
    }

    /// Returns the dispatcher of a persistent kind.
    pub(crate) fn dispatcher(&self) -> Option<&Arc<Dispatcher>> {
        self.dispatcher.as_ref()
    }

    /// Wakes an entity to handle its due reminders and posts.
    pub(crate) fn deliver(&self, ticket: Ticket) {
        let key = Arc::clone(ticket.key());
        let shard = shard_of(&key, self.shard_count());
        let mut guard = self.lock_shard(shard);
        let Some(local) = guard.as_mut().filter(|local| local.gate.admits_wakeups()) else {
            return;
        };
        let task = self.wake(local, shard, &key);
        if task.is_none() {
            ticket.wait();
        }
        if let Some(active) = local.rows.get_mut(&key).and_then(|row| row.active()) {
            active.ticket = Some(ticket);
        }
        drop(guard);
        if let Some(task) = task {
            task.spawn();
        }
        self.passivate_surplus();
    }

    /// Records that a stored message in `slot` is due at the given time.
    pub(crate) fn hint(&self, slot: u16, due: u64) {
        if let Some(dispatcher) = &self.dispatcher {
            dispatcher.hint(slot, due);
        }
    }

    /// Returns whether a commit has succeeded since the last call.
    pub(crate) fn take_has_committed(&self) -> bool {
        self.has_committed.swap(false, Ordering::Relaxed)
    }

    /// Returns whether the actors need a graceful stop instead of just being dropped.
    pub(crate) fn needs_graceful_stop(&self) -> bool {
        self.factory.needs_graceful_stop()
    }

    /// Returns whether a shard accepts messages on this node.
    pub(crate) fn accepts_shard(&self, shard: u16) -> bool {
        self.lock_shard(shard).as_ref().is_some_and(|local| !local.gate.is_closed())
    }
}

impl EntityRuntime {
    fn open_shard(&self, core: &Core, shard: u16, epoch: u64, mut arrival: Option<Arrival>) {
        let timers = arrival.as_mut().map(|arrival| mem::take(&mut arrival.timers));
        let (actors, tells) = arrival.map_or_else(Default::default, |arrival| {
            let unpack = |(key, tell)| Some((key, self.unpack_tell(core, &arrival.from, &tell)?));
            (arrival.actors, arrival.tells.into_iter().filter_map(unpack).collect::<Vec<_>>())
        });
        let is_new = self.open_unused(core, shard, epoch);
        let has_timers = timers.as_ref().is_some_and(|timers| !timers.is_empty());
        if is_new && !has_timers && actors.is_empty() && tells.is_empty() {
            return;
        }
        let mut guard = self.lock_shard(shard);
        let Some(local) = guard.as_mut() else { return };
        if !is_new {
            self.reopen(core, local);
            local.epoch = epoch;
            local.opened_at = now();
        }
        for (key, moved) in timers.into_iter().flatten() {
            let starts = moved.into_iter().map(TimerChange::Start);
            let due = local.timers.change(&key, |timers| {
                for start in starts {
                    timers.apply(start);
                }
            });
            self.set_alarm(shard, due);
        }
        for (key, actor) in actors {
            if local.rows.contains_key(&key) {
                continue;
            }
            let since = now();
            self.idle.increment();
            self.idle.push_idle(shard, &key, since);
            local.insert_idle(key, Cached::new(actor, Version::NONE), since);
        }
        for (key, mut message) in tells {
            if let Some(task) = self.enqueue(local, shard, &key, &mut *message) {
                task.spawn_with(&mut *message);
            }
        }
    }

    /// Takes back a shard whose handoff has failed. Another node may have owned the shard in the
    /// meantime.
    fn reopen(&self, core: &Core, local: &mut Shard) {
        let in_doubt = if local.is_in_doubt() { local.extract(&mut |_| true) } else { Vec::new() };
        let (stale, removed_rows) =
            if self.caches_stored_state() { local.evict() } else { Default::default() };
        self.idle.decrement(removed_rows);
        self.dispose(in_doubt, unconfirmed(), stale);
        local.transfer = None;
        local.gate.reopen();
        local.wake_tasks(&core.tasks.interrupted);
    }

    fn cancel_turns_if_halted(&self) {
        if self.dispatcher.as_ref().is_some_and(|dispatcher| dispatcher.is_halted()) {
            for shard in 0..self.shard_count() {
                if let Some(local) = self.lock_used_shard(shard).as_mut() {
                    local.cancel_turns(&self.interrupted);
                }
            }
        }
    }

    fn poll_shard(&self, core: &Core, shard: u16, stage: Stage) -> Poll {
        let mut guard = self.lock_shard(shard);
        let Some(local) = guard.as_mut() else { return Poll::Abandoned };
        let now = now();
        let expedited =
            self.is_urgent.load(Ordering::Relaxed).then(|| local.gate.expedite(now)).flatten();
        let poll = expedited.unwrap_or_else(|| {
            let has_work = local.has_work(&self.factory);
            local.gate.poll(stage, now, has_work)
        });
        match poll {
            Poll::Resume => local.wake_tasks(&core.tasks.interrupted),
            Poll::Cancel => {
                local.cancel_turns(&core.tasks.interrupted);
                if let Some(held_back) = core.log.admit() {
                    let turns = local.gate.running();
                    tracing::warn!(
                        kind = %self.kind,
                        shard,
                        turns,
                        held_back,
                        "cancelling running entity handlers to hand off their shard"
                    );
                }
            }
            // Asks are not transferred. Their callers retry at the next owner.
            Poll::Reached if stage == Stage::Closed => {
                let asks = local.extract(&mut |slot| {
                    slot.envelope().is_some_and(|envelope| envelope.reply.is_some())
                });
                drop(guard);
                let askers = asks.into_iter().filter_map(|mut ask| ask.take_envelope().reply);
                for asker in askers {
                    asker.fail(Reason::MailboxGone);
                }
            }
            Poll::Reached | Poll::Wait(_) | Poll::Abandoned => {}
        }
        poll
    }

    /// Rejects messages and drops `values` on a separate task, because the caller holds locks and
    /// `Drop` runs application code. A shutdown waits for the task.
    fn dispose(&self, lost: Vec<BoxedMessage>, error: DeliverError, values: impl Send + 'static) {
        let Some(core) = self.core.upgrade() else { return };
        record_lost_messages(&core, &lost);
        core.tasks.spawn_actor(async move {
            for mut message in lost {
                message.reject(error.clone());
            }
            drop(values);
        });
    }
}
