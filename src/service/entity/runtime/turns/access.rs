//! Store access of one entity, in the current epoch of its shard.
//!
//! The epoch in which a turn began may have ended by the time of the commit, because a cancelled
//! handoff reopens the shard on the same node. A refused call is then repeated in the new epoch.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::node::EntityId;
use crate::node::core::Core;
use crate::service::entity::runtime::EntityRuntime;
use crate::service::entity::runtime::dispatch::shard::Shard;
use crate::service::entity::storage::persistence::{Commit, PersistError, Revision, Stored};

/// The identity of an entity's task. A commit owns a copy, so that it can run beside a handler.
pub(crate) struct Access {
    pub(crate) runtime: Arc<EntityRuntime>,
    pub(crate) core: Arc<Core>,
    pub(crate) shard: u16,
    /// The [`Shard::instance`] to which the task belongs.
    pub(crate) instance: u64,
    /// The entity, with the epoch in which the current turn began.
    pub(crate) entity: EntityId,
}

impl Access {
    /// Runs `action` on the shard, unless this node has released the shard since the task began.
    pub(crate) fn with_shard<R>(&self, action: impl FnOnce(&mut Shard) -> R) -> Option<R> {
        let mut guard = self.runtime.lock_shard(self.shard);
        guard.as_deref_mut().filter(|local| local.instance == self.instance).map(action)
    }

    pub(crate) async fn read(&self) -> Result<Stored, PersistError> {
        let Some(store) = self.runtime.store.as_ref().filter(|_| !self.runtime.turns.is_task)
        else {
            return Ok(Stored::new(None, Revision::NONE));
        };
        if let Some(dispatcher) = &self.runtime.dispatcher {
            store.synchronize(&dispatcher.clock).await?;
        }
        self.in_current_epoch(|entity| async move { store.read((self.shard, &entity)).await }).await
    }

    pub(crate) async fn commit(&self, commit: &Commit<'_>) -> Result<(), PersistError> {
        let Some(store) = &self.runtime.store else { return Ok(()) };
        let write =
            |entity| async move { store.commit(&self.core, (self.shard, &entity), commit).await };
        let result = self.in_current_epoch(write).await;
        self.runtime.has_committed.fetch_or(result.is_ok(), Ordering::Relaxed);
        // A failed commit may have been stored too.
        if commit.state.is_some() {
            self.wake_observers();
        }
        result
    }

    /// Calls the store, and repeats the call if this node has begun a later epoch of the shard.
    pub(crate) async fn in_current_epoch<T, F: Future<Output = Result<T, PersistError>>>(
        &self,
        call: impl Fn(EntityId) -> F,
    ) -> Result<T, PersistError> {
        let mut entity = self.entity.clone();
        loop {
            match call(entity.clone()).await {
                Err(PersistError::Fenced(epoch)) => self.advance_epoch(&mut entity, epoch)?,
                result => return result,
            }
        }
    }

    /// Moves `entity` to the shard's current epoch, after the store has refused a call because of
    /// the epoch `stored`. Fails if `stored` belongs to another owner.
    fn advance_epoch(&self, entity: &mut EntityId, stored: u64) -> Result<(), PersistError> {
        let current = self.with_shard(|local| local.epoch);
        let current = current.filter(|current| *current >= stored && *current > entity.number);
        entity.number = current.ok_or_else(|| {
            self.runtime.overtaken.lock().push((self.shard, stored));
            PersistError::Fenced(stored)
        })?;
        Ok(())
    }
}

impl Clone for Access {
    fn clone(&self) -> Self {
        Self {
            runtime: Arc::clone(&self.runtime),
            core: Arc::clone(&self.core),
            shard: self.shard,
            instance: self.instance,
            entity: self.entity.clone(),
        }
    }
}
