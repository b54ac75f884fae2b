//! Recovery from a database failover that has lost committed transactions.
//!
//! The next transaction detects the loss and writes nothing. Recovery then proceeds as for a
//! [restored](super::super::restored) store: the journal rewinds the offset, and the actor handles
//! the affected records again.

use std::sync::Arc;

use super::in_flight::STORE_FAILED;
use super::{AtHand, Followed, Subscription};
use crate::node::peer::reply_to::Unhandled;
use crate::store::{Store, StoreError, of_any_term};

impl AtHand {
    /// Returns the number of the last earlier record whose transaction was committed, or 0.
    pub(in crate::service::journal) fn behind(&self) -> u64 {
        self.subscription.state.lock().committed
    }

    /// Processes the result of this record's transaction, which the store has either written or
    /// refused.
    ///
    /// # Errors
    ///
    /// Returns `StoreError` if the transaction was refused because earlier transactions were lost,
    /// or if the cause of the refusal cannot be determined.
    pub(in crate::service::journal) async fn committed(
        &self,
        store: &Store,
        is_refused: bool,
    ) -> Result<(), StoreError> {
        if !is_refused {
            let state = &mut *self.subscription.state.lock();
            state.committed = self.number;
            state.first_committed.get_or_insert(self.number);
            return Ok(());
        }
        let behind = self.behind();
        if behind == 0 || store.tables().shared().is_none() {
            return Ok(());
        }
        let stopped = || store.tables().error_of("this node has stopped");
        let followed = self.subscription.followed.upgrade().ok_or_else(stopped)?;
        let (core, key) = followed.core.upgrade().zip(self.key_in(store)).ok_or_else(stopped)?;
        let of_task = store.clone();
        let read = move || of_task.tables().shared().map(|shared| shared.position(&key));
        let (position, exact) = store.block(&core, read).await.flatten().ok_or_else(stopped)??;
        if position.1 >= behind {
            return Ok(());
        }
        followed.go_back(&self.subscription, position, exact);
        Err(store.tables().error_of(UNDONE))
    }
}

impl Followed {
    /// Discards the actor's in-memory position, and falls back to the position in the store.
    fn go_back(&self, of: &Arc<Subscription>, position: (u64, u64), exact: Option<u64>) {
        let (journal, actor) = (of.key.split('\0').nth(1), &of.follower);
        let (first, last) = {
            let state = of.state.lock();
            (state.first_committed.unwrap_or(1), state.committed)
        };
        // If all transactions were lost, the actor returns to its starting position. Time 1 is a
        // lower bound for the time of any record.
        let (position, exact) = match position {
            (_, 0) => ((u64::from(first > 1), first - 1), Some(first - 1)),
            _ => (position, exact),
        };
        let left = position.1;
        let comes_again = self.store.get().is_some() && exact.is_some();
        tracing::warn!(journal, actor, left, last, comes_again, "{UNDONE}");
        of.state.lock().is_undone = true;
        let mut subscriptions = self.subscriptions.lock();
        subscriptions.remove(of);
        if self.store.get().is_some() {
            subscriptions.note_kept(&of.key, position);
            if let Some((place, number)) = of_any_term(&of.key).zip(exact) {
                self.remembered.lock().remember(place, number);
            }
        }
    }
}

/// Returns the failure that causes the current record to be redelivered after transactions were
/// lost.
pub(super) fn unhandled() -> Unhandled {
    Unhandled { reason: STORE_FAILED, why: Some(UNDONE.to_owned()) }
}

const UNDONE: &str = "a failover has undone the last transactions of an actor";
