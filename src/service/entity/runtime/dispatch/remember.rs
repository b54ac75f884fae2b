//! Remembered entities: activates stored entities without a message, and restarts entities that
//! stop.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Interval, interval, sleep};

use super::shard::Step;
use super::task::{Absence, Task};
use crate::backoff::Backoff;
use crate::deterministic::HashMap;
use crate::diagnostic::Code;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::service::entity::error::report;
use crate::service::entity::ids::shard_of;
use crate::service::entity::runtime::EntityRuntime;
use crate::service::entity::runtime::actor::AnyActor;
use crate::service::journal::slot_of;

/// The supervision state of a kind whose entities are remembered.
#[derive(Default)]
pub(crate) struct Remembered {
    /// Held while newly opened shards are activated, so that concurrent openings share one rate
    /// limit.
    activating: tokio::sync::Mutex<()>,
    /// The entities that have stopped recently, by key.
    restarts: Mutex<HashMap<Arc<str>, Restart>>,
    /// The time of the last check for idle actors that have stopped on their own.
    checked_at: Mutex<Option<Instant>>,
}

struct Restart {
    delays: Backoff,
    at: Instant,
    is_pending: bool,
}

type RateLimiter = Arc<tokio::sync::Mutex<Interval>>;

impl EntityRuntime {
    /// Enables remembered entities for this kind.
    pub(crate) fn remember(&self) {
        self.remembered.get_or_init(Remembered::default);
    }

    /// Activates the stored entities of shards that have opened.
    pub(crate) fn activate_remembered(&self, core: &Arc<Core>, shards: &[(u16, u64)]) {
        if let Some(runtime) = self.remembered.get().and(self.this.upgrade()) {
            core.tasks.spawn(runtime.activate_shards(Arc::clone(core), shards.to_vec()));
        }
    }

    /// Schedules the reactivation of an entity that is no longer in memory, if the kind is
    /// remembered.
    pub(crate) fn schedule_restart(&self, core: &Core, key: &Arc<str>, absence: Absence) {
        let Some(remembered) = self.remembered.get() else { return };
        let mut restarts = remembered.restarts.lock();
        let previous = restarts.get(key).map(|restart| restart.delays.clone());
        let mut delays = previous.unwrap_or(Backoff::new(MIN_BACKOFF, MAX_BACKOFF));
        let backoff = delays.next_delay();
        restarts.insert(Arc::clone(key), Restart { delays, at: now() + backoff, is_pending: true });
        drop(restarts);
        if absence == Absence::Stopped {
            let message = "remembered entities have stopped and are being restarted";
            let detail = format!("most recently `{key}`, with a backoff of {backoff:?}");
            report(core, &self.kind, Code::EntityRestarting, message, detail);
        }
    }

    /// Activates the entities whose backoff has expired.
    pub(crate) fn restart_remembered(&self) {
        let Some(remembered) = self.remembered.get() else { return };
        let now = now();
        let mut due = Vec::new();
        remembered.restarts.lock().retain(|key, restart| {
            if restart.is_pending && restart.at <= now && due.len() < MAX_RESTARTS_AT_ONCE {
                restart.is_pending = false;
                restart.at = now;
                due.push(Arc::clone(key));
            }
            restart.is_pending || now < restart.at + RESET_BACKOFF_AFTER
        });
        for key in due.iter().take_while(|_| !self.idle.is_full()) {
            self.activate_absent(key);
        }
        if let Some(has_stopped) = &self.factory.has_stopped {
            let mut checked_at = remembered.checked_at.lock();
            if checked_at.is_none_or(|checked_at| checked_at + CHECK_INTERVAL <= now) {
                *checked_at = Some(now);
                for shard in 0..self.shard_count() {
                    self.stop_ended_actors(shard, has_stopped);
                }
            }
        }
    }

    /// Removes the idle actors of other frameworks that have stopped on their own.
    fn stop_ended_actors(&self, shard: u16, has_stopped: &dyn Fn(&AnyActor) -> bool) {
        let mut guard = self.lock_used_shard(shard);
        let Some(local) = guard.as_mut().filter(|local| local.gate.is_open()) else { return };
        for key in local.idle_keys(has_stopped) {
            if let Some(task) = Task::new(self, local, shard, &key, Some(Step::Stop)) {
                task.spawn();
            }
        }
    }

    async fn activate_shards(self: Arc<Self>, core: Arc<Core>, shards: Vec<(u16, u64)>) {
        let Some(remembered) = self.remembered.get() else { return };
        let _activating = remembered.activating.lock().await;
        let limiter = Arc::new(tokio::sync::Mutex::new(interval(ACTIVATION_INTERVAL)));
        // Concurrent listings share their round trips to the store.
        for batch in shards.chunks(CONCURRENT_SHARDS) {
            let mut tasks = JoinSet::new();
            for (shard, epoch) in batch {
                let limiter = Arc::clone(&limiter);
                let task = Arc::clone(&self).activate_shard(*shard, *epoch, limiter);
                core.tasks.spawn_in(&mut tasks, task);
            }
            while tasks.join_next().await.is_some() {}
        }
    }

    async fn activate_shard(self: Arc<Self>, shard: u16, epoch: u64, limiter: RateLimiter) {
        let Some(store) = &self.store else { return };
        let mut slots = slots(shard, self.shard_count());
        let mut after = Arc::<str>::from("");
        let is_open = || {
            self.lock_shard(shard)
                .as_ref()
                .is_some_and(|local| local.gate.is_open() && local.epoch == epoch)
        };
        while is_open() {
            let Ok(keys) = store.keys(slots.clone(), Arc::clone(&after)).await else {
                sleep(MIN_BACKOFF).await;
                continue;
            };
            let Some(last) = keys.last() else { return };
            slots = slot_of(last)..=*slots.end();
            after = Arc::clone(last);
            for key in &keys {
                limiter.lock().await.tick().await;
                if self.idle.is_full() {
                    return;
                }
                self.activate_absent(key);
            }
        }
    }

    /// Activates an entity, unless the entity is in memory or its shard is not open. A shard that
    /// reopens activates all of its entities.
    fn activate_absent(&self, key: &Arc<str>) {
        let shard = shard_of(key, self.shard_count());
        let mut guard = self.lock_shard(shard);
        let local =
            guard.as_mut().filter(|local| local.gate.is_open() && !local.rows.contains_key(key));
        let task = local.and_then(|local| Task::new(self, local, shard, key, Some(Step::Activate)));
        drop(guard);
        if let Some(task) = task {
            task.spawn();
        }
    }
}

/// Returns the range of store slots that contains the keys of a shard.
fn slots(shard: u16, shard_count: u16) -> RangeInclusive<u16> {
    let bits = u16::BITS - shard_count.trailing_zeros();
    let first = shard << bits;
    first..=first | !(u16::MAX << bits)
}

const ACTIVATION_INTERVAL: Duration = Duration::from_millis(1);
const CONCURRENT_SHARDS: usize = 64;
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// The uptime after which an entity's restart backoff is reset.
const RESET_BACKOFF_AFTER: Duration = Duration::from_secs(60);
/// The maximum number of restarts per call. At four calls per second, restarts have the same rate
/// as activations.
const MAX_RESTARTS_AT_ONCE: usize = 250;
/// How often the actors of other frameworks are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_range_of_shard_contains_its_keys() {
        for shard_count in [16, 1_024, 16_384] {
            for key in (0..2_000).map(|key| key.to_string()) {
                assert!(slots(shard_of(&key, shard_count), shard_count).contains(&slot_of(&key)));
            }
            assert_eq!(
                (*slots(0, shard_count).start(), *slots(shard_count - 1, shard_count).end()),
                (0, u16::MAX)
            );
        }
    }
}
