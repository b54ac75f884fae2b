//! Tasks that were stored without the limit that their host declares.
//!
//! The host moves such a task from the key of its token to the shared key of the limit, in one
//! commit. The sender's [`TaskId`](crate::entity::TaskId) still names the former key, so a
//! cancellation that finds no task there follows the task.

use std::sync::Arc;

use super::dispatcher::Dispatcher;
use crate::service::entity::runtime::turns::access::Access;
use crate::service::entity::storage::lifecycle::Transition;
use crate::service::entity::storage::limit::{self, Limit};
use crate::service::entity::storage::persistence::Writes;
use crate::service::entity::storage::request::{Cancellation, Request, TASK, is_request};
use crate::store::pending::{Attributes, PendingChange, PendingRow, RowStatus};
use crate::store::pending_listing::{ListedRow, MAX_LISTED, Selection};
use crate::store::{StoreError, WriteOp};

impl Access {
    /// Returns the writes that move a task to the end of the line of a limit.
    pub(super) fn move_under(
        &self,
        dispatcher: &Arc<Dispatcher>,
        row: &PendingRow,
        limit: &Limit,
    ) -> Option<Writes> {
        let request = Request { quota: Some(limit.quota), ..Request::decode(&row.message).ok()? };
        let status = RowStatus { scheduled: dispatcher.clock.now(), ..RowStatus::default() };
        let attributes = Attributes { token: Some(self.token(row)), ..row.attributes.clone() };
        let moved = PendingRow::post(status, (TASK.to_owned(), request.encode()), attributes);
        let mut writes = self.finish_row(dispatcher, row, Transition::Removed);
        writes.push(self.put_under(&limit.shared_key, moved));
        Some(writes)
    }

    /// Returns the write that cancels the task with this token, if a shared key has that task.
    ///
    /// The rows are not indexed by token, so this searches the limited tasks of the kind. A retry
    /// only moves a row further ahead of the search.
    pub(super) async fn forward_cancellation(
        &self,
        dispatcher: &Dispatcher,
        token: u128,
    ) -> Result<Writes, StoreError> {
        let mut writes = Writes::default();
        let Some(store) = self.runtime.store() else { return Ok(writes) };
        let is_task = |row: &&ListedRow| {
            limit::is_shared_key(&row.key)
                && is_request(&row.format)
                && row.attributes.token == Some(token)
        };
        let mut selection = Selection::After(limit::PREFIX.into(), 0, 0);
        loop {
            let kind = Arc::clone(&self.entity.kind);
            let rows = store.store().session().list_pending(kind, selection).await?;
            if let Some(task) = rows.iter().find(is_task) {
                let row = Cancellation { is_erased: false }.row(token, dispatcher.clock.now());
                writes.push(self.put_under(&task.key, row));
                return Ok(writes);
            }
            let Some(last) = rows.last().filter(|_| rows.len() == MAX_LISTED) else {
                return Ok(writes);
            };
            selection = Selection::After(last.key.as_str().into(), last.status.due, last.id);
        }
    }

    fn put_under(&self, key: &str, row: PendingRow) -> WriteOp {
        let kind = Arc::clone(&self.entity.kind);
        WriteOp::Pending { kind, key: key.into(), change: PendingChange::Put(row) }
    }
}
