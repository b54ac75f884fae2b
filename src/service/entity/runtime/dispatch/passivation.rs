//! Passivation: removes entities from memory after the idle timeout, or when the entity limit is
//! exceeded.

use std::time::Instant;

use super::shard::Step;
use super::task::Task;
use crate::service::entity::runtime::EntityRuntime;
use crate::service::entity::runtime::dispatch::idle::IdleEntry;

impl EntityRuntime {
    /// Passivates the entities whose idle timeout has expired by `time`.
    pub(crate) fn passivate_due(&self, time: Instant) {
        while let Some(entry) = self.idle.pop_expired(time) {
            self.passivate(entry);
        }
    }

    /// Passivates the least recently used entities while the entity limit is exceeded.
    pub(crate) fn passivate_surplus(&self) {
        while let Some(entry) = self.idle.pop_surplus() {
            self.passivate(entry);
        }
    }

    /// Passivates an entity, unless the entity has handled a message since being listed as idle.
    fn passivate(&self, IdleEntry { shard, key, since: listed_at }: IdleEntry) {
        let mut guard = self.lock_shard(shard);
        let Some(local) = guard.as_mut() else { return };
        match local.idle_since(&key) {
            None => local.unlist(&key),
            Some(since) if since != listed_at => self.idle.push_idle(shard, &key, since),
            // A stop hook takes time. New messages wait until the actor has stopped.
            Some(_) if self.factory.needs_graceful_stop() => {
                let task = Task::new(self, local, shard, &key, Some(Step::Passivate));
                local.unlist(&key);
                drop(guard);
                if let Some(task) = task {
                    self.idle.decrement(1);
                    task.spawn();
                }
            }
            Some(_) => {
                let row = local.rows.remove(&key);
                let watches = self.store.is_none().then(|| local.end_subscriptions(&key));
                // Drop the actor outside the lock, because `Drop` runs application code.
                drop(guard);
                drop((row, watches));
                self.idle.decrement(1);
                if self.store.is_none() {
                    self.watchers.notify_terminated(&key);
                }
            }
        }
    }
}
