//! One attempt of a limited task, which runs beside the other attempts of its key.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::node::clock::now;
use crate::service::entity::ids::HANDLING;
use crate::service::entity::runtime::dispatch::task::Task;
use crate::service::entity::runtime::stored::delivery::{Abandoned, Delivery, Role};
use crate::service::entity::runtime::stored::dispatcher::{Dispatcher, Place};
use crate::service::entity::runtime::turns::access::Access;
use crate::service::entity::storage::agenda::MAX_ISOLATION_MS;
use crate::service::entity::storage::allowances::Running;
use crate::service::entity::storage::attempt::{LimitSlot, OnBegin};
use crate::service::entity::storage::delays::chosen_ms;
use crate::service::entity::storage::limit::Quota;
use crate::store::pending::PendingRow;

/// An attempt's share of its limit. Dropping the value lets the key start its next attempt.
pub(in crate::service::entity::runtime::stored) struct Limited {
    /// The ID of the task's row.
    id: u64,
    /// Drops the handler, because the task has a cancellation.
    pub(in crate::service::entity::runtime::stored) cancel: CancellationToken,
    /// Dropped before the place, whose return resumes the key.
    slot: Arc<Slot>,
    place: Place,
}

/// An attempt's share of the concurrency. A handler in another language may keep it while it cleans
/// up after the attempt.
#[derive(Debug)]
struct Slot {
    /// Weak, so that a stuck handler does not keep the store open.
    dispatcher: Weak<Dispatcher>,
    key: Arc<str>,
    outlives_place: bool,
}

/// An attempt's turn in its shard, for which a handoff and a shutdown wait.
struct Turn {
    access: Access,
    began: Instant,
}

impl Limited {
    pub(super) fn admit(
        place: Place,
        row: &PendingRow,
        token: u128,
        quota: Quota,
        is_isolated: bool,
    ) -> Self {
        let (id, cancel) = (row.id, CancellationToken::new());
        let reserved = quota.rate().map(|rate| rate.interval);
        let Place { dispatcher, key } = &place;
        let now = dispatcher.clock.instant();
        let isolated_until = is_isolated.then(|| now + Duration::from_millis(MAX_ISOLATION_MS));
        let running = Running { id, token, isolated_until, cancel: cancel.clone(), reserved };
        dispatcher.allowances.lock().admit(key, running, now);
        let (dispatcher, key) = (Arc::downgrade(dispatcher), Arc::clone(key));
        let slot = Arc::new(Slot { dispatcher, key, outlives_place: true });
        Self { id, cancel, slot, place }
    }

    pub(in crate::service::entity::runtime::stored) fn slot(&self) -> LimitSlot {
        LimitSlot { _guard: Arc::<Slot>::clone(&self.slot) }
    }

    /// Pauses the key for a delay that the attempt has chosen.
    pub(in crate::service::entity::runtime::stored) fn pause(&self, token: u128, delay: Duration) {
        let Place { dispatcher, key } = &self.place;
        let delay = Duration::from_millis(chosen_ms(delay));
        dispatcher.allowances.lock().pause(key, token, delay, dispatcher.clock.instant());
    }

    /// Runs the attempt in the background. Fails if the shard admits no further turns.
    pub(super) fn spawn(
        self,
        access: &Access,
        row: PendingRow,
        opened_at: Instant,
    ) -> Result<(), Abandoned> {
        let is_stopping = access.core.is_finishing() || self.place.dispatcher.is_halted();
        let (mut task, turn) =
            (!is_stopping).then(|| Turn::begin(access)).flatten().ok_or(Abandoned)?;
        let running = async move {
            let Place { dispatcher, key } = &self.place;
            let delivery = Delivery::new(dispatcher, key, Role::Attempt(&self), opened_at);
            let delivered = task.deliver_alone(&mut task.context(), &delivery, row).await;
            drop(turn);
            // The row is still due, and must not be retried in a loop.
            if delivered.is_err() && !task.cancel.is_cancelled() {
                self.cancel.run_until_cancelled(sleep(COOLDOWN)).await;
            }
        };
        access.core.tasks.spawn_actor(HANDLING.scope(access.entity.clone(), running));
        Ok(())
    }

    /// Returns the function that uses up the attempt's share of the rate.
    pub(in crate::service::entity::runtime::stored) fn on_begin(&self) -> OnBegin {
        let (dispatcher, key) = (Arc::clone(&self.place.dispatcher), Arc::clone(&self.place.key));
        let id = self.id;
        Box::new(move || {
            let is_awaited =
                dispatcher.allowances.lock().begin(&key, id, dispatcher.clock.instant());
            if is_awaited {
                dispatcher.resume(&key);
            }
        })
    }
}

impl Drop for Limited {
    fn drop(&mut self) {
        let Place { dispatcher, key } = &self.place;
        dispatcher.allowances.lock().end(key, self.id);
        if let Some(slot) = Arc::get_mut(&mut self.slot) {
            slot.outlives_place = false;
        }
        if self.cancel.is_cancelled() {
            dispatcher.wake_for_cancellations(key);
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let Some(dispatcher) = self.dispatcher.upgrade() else { return };
        dispatcher.allowances.lock().free_slot(&self.key, dispatcher.clock.instant());
        if self.outlives_place {
            dispatcher.resume(&self.key);
        }
    }
}

impl Turn {
    fn begin(access: &Access) -> Option<(Task, Self)> {
        let began = now();
        let task = access.with_shard(|local| {
            (local.gate.admits_wakeups() && local.epoch == access.entity.number).then_some(())?;
            local.gate.turn_began();
            local.attempts.push(began);
            Some(Task::without_actor(access.clone(), local))
        })??;
        access.runtime.tasks.fetch_add(1, Ordering::Relaxed);
        Some((task, Self { access: access.clone(), began }))
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let needs_poll = self.access.with_shard(|local| {
            local.gate.turn_ended(self.began, now());
            if let Some(index) = local.attempts.iter().position(|began| *began == self.began) {
                local.attempts.remove(index);
            }
            local.gate.needs_poll()
        });
        self.access.runtime.tasks.fetch_sub(1, Ordering::Release);
        if needs_poll == Some(true) {
            self.access.runtime.progress.notify_waiters();
        }
    }
}

/// The delay after an attempt that the store or a handoff has interrupted.
const COOLDOWN: Duration = Duration::from_millis(250);
