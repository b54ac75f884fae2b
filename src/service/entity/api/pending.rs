//! The methods for listing, retrying and discarding the stored messages of a kind.

use std::sync::Arc;

use super::entities::Entities;
use crate::service::entity::host::stored::PendingMessages;
use crate::service::entity::inspect::pending::{PendingError, PendingMessage};

impl Entities {
    /// Returns the first 1,000 stored messages of an entity, without starting the entity.
    ///
    /// New posts come first, then the other messages by due time, and then the parked messages.
    /// The entity may live on any node.
    ///
    /// # Errors
    /// Returns a [`PendingError`] if this node cannot read the store of the kind.
    pub async fn pending(&self, key: &str) -> Result<Vec<PendingMessage>, PendingError> {
        self.messages()?.of_entity(key).await
    }

    /// Returns the oldest 1,000 parked messages of all entities of the kind, ordered by ID.
    ///
    /// A message is parked after [`max_attempts`](crate::entity::EntitiesBuilder::max_attempts)
    /// failures, or when several hosts in a row have stopped while handling it. The message then
    /// stays in the store until it is [retried](Self::retry) or [discarded](Self::discard).
    ///
    /// # Errors
    /// Returns a [`PendingError`] if this node cannot read the store of the kind.
    pub async fn parked(&self) -> Result<Vec<PendingMessage>, PendingError> {
        self.messages()?.parked().await
    }

    /// Makes a parked message due again, and resets its number of attempts.
    ///
    /// This method returns once the change is durable, and does not wait for the delivery. The
    /// message keeps its ID and its idempotency token.
    ///
    /// # Errors
    /// Returns [`PendingError::NotParked`] if the kind has no parked message with this ID, or
    /// another `PendingError` if this node cannot write to the store of the kind.
    ///
    /// # Cancel safety
    /// If the future is dropped, the message may or may not be retried.
    pub async fn retry(&self, id: u64) -> Result<(), PendingError> {
        self.messages()?.retry(id).await
    }

    /// Deletes a parked message permanently. For a recurring reminder, this ends the recurrence. A
    /// declared schedule is stored again when its shard next opens.
    ///
    /// # Errors
    /// Returns [`PendingError::NotParked`] if the kind has no parked message with this ID, or
    /// another `PendingError` if this node cannot write to the store of the kind.
    ///
    /// # Cancel safety
    /// If the future is dropped, the message may or may not be deleted.
    pub async fn discard(&self, id: u64) -> Result<(), PendingError> {
        self.messages()?.discard(id).await
    }

    fn messages(&self) -> Result<PendingMessages, PendingError> {
        let node = self.node.upgrade().filter(|node| !node.core().is_finishing());
        let core = Arc::clone(node.ok_or(PendingError::Stopped)?.core());
        let kind = Arc::clone(&self.kind.name);
        let Some(store) = self.store.clone() else {
            return Err(PendingError::NotPersistent { kind: kind.to_string() });
        };
        if self.kind.router.store_in_use().is_some_and(|id| id != store.id()) {
            return Err(PendingError::OtherStore { kind: kind.to_string() });
        }
        Ok(PendingMessages { core, store, kind })
    }
}
