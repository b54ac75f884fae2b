//! Passivation: removes entities from memory after the idle timeout, or when the entity limit is
//! exceeded.

use super::Running;
use super::shard::{Life, Step};
use super::task::Task;
use crate::node::Actor;
use crate::node::clock::now;
use crate::service::entity::idle::Rest;

impl<T: Send + 'static, A: Actor<T>> Running<T, A> {
    /// Passivates the entities whose idle timeout has expired.
    pub(super) fn passivate_due(&self) {
        while let Some(first) = self.idle.first_due(now()) {
            self.passivate(first);
        }
    }

    /// Passivates the least recently used entities while the entity limit is exceeded.
    pub(super) fn passivate_surplus(&self) {
        while let Some(first) = self.idle.first_of_surplus() {
            self.passivate(first);
        }
    }

    /// Passivates an entity, unless the entity has handled a message since being listed as idle.
    fn passivate(&self, (shard, key, listed): Rest) {
        let mut place = self.place(shard);
        let Some(here) = place.as_mut() else { return };
        let Some(row) = here.rows.get_mut(&key) else { return };
        match &row.life {
            Life::Active(_) => row.is_listed = false,
            Life::Idle { since, .. } if *since != listed => self.idle.rests(shard, &key, *since),
            // An actor of another framework takes time to stop. New messages wait until the actor
            // has stopped.
            Life::Idle { .. } if self.recipe.end.is_some() => {
                row.is_listed = false;
                let task = Task::new(self, here, shard, &key, Some(Step::Passivate));
                drop(place);
                if let Some(task) = task {
                    self.idle.ended(1);
                    task.spawn();
                }
            }
            Life::Idle { .. } => {
                let row = here.rows.remove(&key);
                let watches = self.keep.is_none().then(|| here.watching.remove(&key));
                // Drop the actor outside the lock, because `Drop` runs application code.
                drop(place);
                drop((row, watches));
                self.idle.ended(1);
                if self.keep.is_none() {
                    self.watchers.ended(&key);
                }
            }
        }
    }
}
