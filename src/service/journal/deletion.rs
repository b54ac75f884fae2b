//! Journal deletion.
//!
//! Offsets, positions, snapshots and syncs identify records by number, and other nodes may hold
//! such numbers at any time. The store therefore keeps the name of a deleted journal and refuses
//! further appends, so that no number ever refers to a second record.

use std::sync::Arc;

use super::Journal;
use crate::store::{Retention, StoreError, WriteOp};

impl<M> Journal<M> {
    /// Permanently deletes the journal: its records, follower offsets, parked records and
    /// snapshots. The store reuses the freed space.
    ///
    /// **The name cannot be used again in this store.** Appends, readers, tails and folds fail with
    /// [`StoreError::Deleted`], as does an entity's commit that emits to the journal. Followers
    /// receive no further records, even if they lag behind. Syncs fail, and the copies in other
    /// stores are unaffected. To remove records from a journal that stays in use, call
    /// [`set_retention`](Self::set_retention) instead.
    ///
    /// In PostgreSQL, another node may take 5 s to notice the deletion. Until then, its readers may
    /// find no further records instead of an error. Its appends are refused.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError`] if the store fails. Deleting a deleted journal is not an error, and
    /// deleting a journal that never had a record has no effect.
    ///
    /// # Cancel safety
    ///
    /// A large journal is removed in several transactions, of which the first marks the journal as
    /// deleted. After an error, a cancellation or a crash, call this method again to free the
    /// remaining space.
    pub async fn delete(&self) -> Result<(), StoreError> {
        for follower in self.store.journals().running_followers(&self.name) {
            self.store.journals().stop(&self.name, &follower).await;
        }
        let delete = WriteOp::Delete { journal: Arc::clone(&self.name) };
        while self.store.write_and_count(delete.clone()).await? > 0 {}
        self.set_retention(Retention::All).await
    }
}
