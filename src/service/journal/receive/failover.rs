//! Recovery from a database failover that has lost committed transactions.
//!
//! The next transaction detects the loss and writes nothing. Recovery then proceeds as for a
//! [restored](super::super::restored) store: the journal rewinds the offset, and the actor handles
//! the affected records again.

use std::sync::Arc;

use super::in_flight::STORE_FAILED;
use super::{InFlightRecord, JournalReceiver, Subscription};
use crate::node::peer::reply_to::Unhandled;
use crate::store::{Position, RecordStamp, Store, StoreError, StoredPosition, key_without_term};

impl InFlightRecord {
    /// Returns the number of the last earlier record whose transaction was committed, or 0.
    pub(in crate::service::journal) fn last_committed(&self) -> u64 {
        self.subscription.state.lock().last_committed
    }

    /// Processes the result of this record's transaction, which the store has either written or
    /// refused.
    ///
    /// # Errors
    ///
    /// Returns `StoreError` if the transaction was refused because earlier transactions were lost,
    /// or if the cause of the refusal cannot be determined.
    pub(in crate::service::journal) async fn on_commit_result(
        &self,
        store: &Store,
        is_refused: bool,
    ) -> Result<(), StoreError> {
        if self.is_retry {
            return Ok(());
        }
        if !is_refused {
            let state = &mut *self.subscription.state.lock();
            state.last_committed = self.stamp.number;
            state.first_committed.get_or_insert(self.stamp.number);
            return Ok(());
        }
        let last_committed = self.last_committed();
        if last_committed == 0 || !store.capabilities().may_lose_commits {
            return Ok(());
        }
        let stopped = || store.backend().store_error("this node has stopped");
        let receiver = self.subscription.receiver.upgrade().ok_or_else(stopped)?;
        let (core, key) =
            receiver.core.upgrade().zip(self.stored_key(store)).ok_or_else(stopped)?;
        let task_store = store.clone();
        let read = move || task_store.backend().position(&key);
        let stored = store.run_blocking(&core, read).await.ok_or_else(stopped)??;
        if stored.last.number >= last_committed {
            return Ok(());
        }
        receiver.revert_to_stored_position(&self.subscription, stored);
        Err(store.backend().store_error(COMMITS_LOST))
    }
}

impl JournalReceiver {
    /// Discards the actor's in-memory position, and falls back to the position in the store.
    fn revert_to_stored_position(&self, subscription: &Arc<Subscription>, stored: StoredPosition) {
        let journal = subscription.key.split('\0').nth(1);
        let actor = &subscription.follower;
        let (first, last) = {
            let state = subscription.state.lock();
            (state.first_committed.unwrap_or(1), state.last_committed)
        };
        // If all transactions were lost, the actor returns to its starting position. Time 1 is a
        // lower bound for the time of any record.
        let (position, exact) = if stored.last.number == 0 {
            let start = RecordStamp { time: u64::from(first > 1), number: first - 1 };
            (Position::at(start), Some(start.number))
        } else {
            (Position { last: stored.last, gaps: stored.gaps }, stored.exact)
        };
        let last_stored = position.last.number;
        let will_redeliver = self.store.get().is_some() && exact.is_some();
        tracing::warn!(journal, actor, last_stored, last, will_redeliver, "{COMMITS_LOST}");
        subscription.state.lock().has_lost_commits = true;
        let mut subscriptions = self.subscriptions.lock();
        subscriptions.remove(subscription);
        if self.store.get().is_some() {
            subscriptions.cache_position(&subscription.key, position);
            if let Some((any_term_key, number)) = key_without_term(&subscription.key).zip(exact) {
                self.stored_positions.lock().insert(any_term_key, number);
            }
        }
    }
}

/// Returns the failure that causes the current record to be redelivered after transactions were
/// lost.
pub(super) fn lost_commits_failure() -> Unhandled {
    Unhandled { reason: STORE_FAILED, detail: Some(COMMITS_LOST.to_owned()) }
}

const COMMITS_LOST: &str = "a database failover rolled back the latest transactions of an actor";
