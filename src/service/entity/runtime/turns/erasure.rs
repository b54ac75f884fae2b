//! Erasure: detaches the requests and tasks that an entity has sent, so that none has an outcome.
//!
//! A task's row is replaced by its cancellation, and a request's row by a copy without the sender.
//! A turn that is handling the old row can then no longer commit. If that turn commits first, its
//! outcome is stored under the entity's key, and the purge that follows deletes the outcome.
//!
//! The rows are not indexed by sender, because that would slow every request for the sake of a rare
//! operation. An erasure searches the stored messages of all kinds instead.
//!
//! A tombstone for the erased entity would avoid the search, but would keep the erased key in the
//! store.

use std::sync::Arc;

use super::access::Access;
use crate::service::entity::storage::lifecycle::{due_since, timed};
use crate::service::entity::storage::limit::is_shared_key;
use crate::service::entity::storage::persistence::{Commit, PersistError, Writes};
use crate::service::entity::storage::request::{
    CANCEL, Cancellation, Request, Requester, TASK, is_request,
};
use crate::store::pending::{Attributes, IMMEDIATE, PendingChange, PendingRow, RowStatus};
use crate::store::pending_listing::{ListedRow, Selection};
use crate::store::{Store, WriteOp};

impl Access {
    /// Detaches all requests and tasks of the entity, which must not run a turn in the meantime.
    pub(crate) async fn detach_sent(&self) -> Result<(), PersistError> {
        let Some(store) = self.runtime.store().map(|store| store.store()) else { return Ok(()) };
        for kind in store.session().pending_kinds().await.map_err(PersistError::from_store)? {
            self.detach_sent_to(store, &kind).await?;
        }
        Ok(())
    }

    async fn detach_sent_to(&self, store: &Store, kind: &Arc<str>) -> Result<(), PersistError> {
        let prefix = Requester::prefix(&self.entity.kind, &self.entity.key);
        let mut after = (Arc::default(), 0, 0);
        let mut conflicts = 0;
        loop {
            let selection = Selection::Search { after: after.clone(), prefix: prefix.clone() };
            let rows = store.session().list_pending(Arc::clone(kind), selection).await;
            let rows = rows.map_err(PersistError::from_store)?;
            if rows.is_empty() {
                return Ok(());
            }
            for row in rows {
                match self.detach(store, kind, &row, &prefix).await {
                    Ok(()) => conflicts = 0,
                    // An attempt has ended the row, or has moved it to a later time.
                    Err(PersistError::Stale) if conflicts < MAX_CONFLICTS => {
                        conflicts += 1;
                        break;
                    }
                    Err(PersistError::Stale) => return Err(PersistError::Failed(BUSY.to_owned())),
                    Err(error) => return Err(error),
                }
                after = (row.key.into(), row.status.due, row.id);
            }
        }
    }

    /// Replaces a row if it is a request or a task that starts with `prefix`.
    async fn detach(
        &self,
        store: &Store,
        kind: &Arc<str>,
        row: &ListedRow,
        prefix: &[u8],
    ) -> Result<(), PersistError> {
        // The purge deletes the entity's requests to itself.
        if !is_request(&row.format) || *kind == self.entity.kind && *row.key == *self.entity.key {
            return Ok(());
        }
        let payload = store.session().pending_payload(Arc::clone(kind), row).await;
        let payload = payload.map_err(PersistError::from_store)?.ok_or(PersistError::Stale)?;
        let request = Request::decode(&payload).ok().filter(|_| payload.starts_with(prefix));
        let Some(request) = request else { return Ok(()) };
        let removal = PendingChange::Settle { id: row.id, due: row.status.due, status: None };
        let mut writes = Writes::default();
        for change in [removal, PendingChange::Put(self.replacement_of(kind, row, request))] {
            let key = row.key.as_str().into();
            writes.push(WriteOp::Pending { kind: Arc::clone(kind), key, change });
        }
        self.commit(&Commit { base: None, state: None, entries: None, ops: writes.ops() }).await?;
        self.announce(writes);
        Ok(())
    }

    fn replacement_of(&self, kind: &str, row: &ListedRow, request: Request) -> PendingRow {
        // A store may hold a limited task in the format of a request.
        if row.format == TASK || request.quota.is_some() {
            let clock = self.runtime.dispatcher.as_ref().map(|dispatcher| &dispatcher.clock);
            let scheduled = clock.map_or(0, |clock| clock.now());
            if let Some(token) = row.attributes.token.filter(|_| is_shared_key(&row.key)) {
                return Cancellation { is_erased: true }.row(token, scheduled);
            }
            let status = RowStatus { scheduled, ..RowStatus::default() };
            return PendingRow::post(
                status,
                (CANCEL.to_owned(), Vec::new()),
                Attributes::default(),
            );
        }
        let post_id = (row.status.due == IMMEDIATE).then_some(row.id);
        let requester = Requester::erased(request.requester.accepted, post_id);
        let request = Request { requester, ..request };
        // As a post, the copy would go to the end of the line, because it has a new ID.
        let status = RowStatus { scheduled: row.status.scheduled, ..timed(due_since(&row.status)) };
        let default_token = || self.default_token(kind, &row.key, row.id, &row.status);
        let token = Some(row.attributes.token.unwrap_or_else(default_token));
        let attributes = Attributes { token, ..row.attributes.clone() };
        PendingRow::post(status, (row.format.clone(), request.encode()), attributes)
    }
}

/// The number of consecutive conflicts with the attempts of a receiver at which an erasure fails.
const MAX_CONFLICTS: u32 = 32;
const BUSY: &str = "a request or task is being retried too often to be detached";
