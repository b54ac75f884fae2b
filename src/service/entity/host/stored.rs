//! Access to the stored messages of a kind from outside their entities.

use std::sync::Arc;

use super::hints;
use crate::node::core::Core;
use crate::service::entity::storage::lifecycle::Transition;
use crate::service::entity::storage::request::{GaveUp, Requester};
use crate::service::journal::{Store, StoreError};
use crate::store::pending::{Attributes, IMMEDIATE, PendingChange, Timed};
use crate::store::pending_listing::{Backlog, ListedRow, Selection};
use crate::store::{Outcome, WriteOp};

/// The stored messages of one kind in one store.
pub(crate) struct PendingMessages {
    pub(crate) core: Arc<Core>,
    pub(crate) store: Store,
    pub(crate) kind: Arc<str>,
}

impl PendingMessages {
    pub(crate) async fn backlog(&self) -> Result<Timed<Backlog>, StoreError> {
        self.store.session().backlog(Arc::clone(&self.kind)).await
    }

    pub(crate) async fn list(&self, selection: Selection) -> Result<Vec<ListedRow>, StoreError> {
        self.store.session().list_pending(Arc::clone(&self.kind), selection).await
    }

    /// Stores a transition of a row, and returns whether the row has changed. The write needs no
    /// fence, because it fails if the row's due time has changed since the listing.
    pub(crate) async fn apply(
        &self,
        row: &ListedRow,
        transition: Transition,
    ) -> Result<bool, StoreError> {
        let Some(status) = transition.into_change() else { return Ok(false) };
        let due = status.as_ref().map(|status| status.due);
        let change = PendingChange::Settle { id: row.id, due: row.status.due, status };
        let kind = Arc::clone(&self.kind);
        let op = WriteOp::Pending { kind, key: row.key.as_str().into(), change };
        let outcome = if due.is_none() { self.outcome_of_discarded(row).await? } else { None };
        let ops = [op].into_iter().chain(outcome.clone()).collect();
        if self.store.write(ops).await? == Outcome::Stale {
            return Ok(false);
        }
        if let Some(WriteOp::Pending { kind, key, .. }) = outcome {
            hints::notify_owner(&self.core, &kind, &key, IMMEDIATE);
        }
        if let Some(due) = due {
            hints::notify_owner(&self.core, &self.kind, &row.key, due);
        }
        Ok(true)
    }

    /// Returns the write that tells the sender of a request that the request was discarded.
    async fn outcome_of_discarded(&self, row: &ListedRow) -> Result<Option<WriteOp>, StoreError> {
        let requester = Requester::read(&self.store, &self.kind, row).await?;
        let gave_up = GaveUp::ended("an operator has discarded the request", &row.status);
        let now = self.core.clock.ms();
        Ok(requester.map(|requester| requester.post(Err(gave_up), now, Attributes::default())))
    }
}
