//! The cancellation of limited tasks.
//!
//! A cancellation names the task's token. The rows are not indexed by token, so each batch of
//! cancellations searches the rows of its key.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::service::entity::runtime::dispatch::task::Task;
use crate::service::entity::runtime::stored::delivery::Abandoned;
use crate::service::entity::runtime::stored::dispatcher::Dispatcher;
use crate::service::entity::runtime::turns::access::Access;
use crate::service::entity::runtime::turns::commit::Change;
use crate::service::entity::storage::lifecycle::Transition;
use crate::service::entity::storage::persistence::Writes;
use crate::service::entity::storage::request::{self, Cancellation, is_request};
use crate::store::StoreError;
use crate::store::pending::{IMMEDIATE, PendingRow};
use crate::store::pending_listing::{MAX_LISTED, Selection};

impl Task {
    /// Ends the tasks that these cancellations name, and deletes the cancellations. A running
    /// attempt is only dropped, and its cancellation remains until the attempt has ended.
    ///
    /// Returns whether any cancellation was deleted.
    pub(super) async fn cancel_tasks(
        &mut self,
        dispatcher: &Arc<Dispatcher>,
        mut rows: Vec<PendingRow>,
    ) -> Result<bool, Abandoned> {
        for attempt in dispatcher.allowances.lock().running(&self.access.entity.key) {
            let count = rows.len();
            rows.retain(|row| row.attributes.token != Some(attempt.token));
            if rows.len() < count {
                attempt.cancel.cancel();
            }
        }
        if rows.is_empty() {
            return Ok(false);
        }
        for token in rows.iter().filter_map(|row| row.attributes.token) {
            dispatcher.allowances.lock().unpause(&self.access.entity.key, token);
        }
        let is_erased = |row: &PendingRow| {
            request::decode(&row.message).is_ok_and(|Cancellation { is_erased }| is_erased)
        };
        let tokens =
            rows.iter().filter(|row| !is_erased(row)).filter_map(|row| row.attributes.token);
        let ending = self.access.end_tasks(dispatcher, tokens.collect());
        let writes = self.cancel.run_until_cancelled(ending).await;
        let mut writes = writes.and_then(Result::ok).ok_or(Abandoned)?;
        for row in &rows {
            writes.append(self.access.settle_row(row, Transition::Removed));
        }
        self.stage(None, Change { writes, ..Change::default() });
        self.settle().await.map(|()| true)
    }
}

impl Access {
    /// Returns the writes that end the tasks with these tokens, as far as the tasks still exist.
    async fn end_tasks(
        &self,
        dispatcher: &Arc<Dispatcher>,
        mut tokens: BTreeSet<u128>,
    ) -> Result<Writes, StoreError> {
        let mut writes = Writes::default();
        let Some(store) = self.runtime.store() else { return Ok(writes) };
        let (kind, key) = (&self.entity.kind, &self.entity.key);
        let (mut due, mut id) = (IMMEDIATE, 0);
        while !tokens.is_empty() {
            let selection = Selection::After(Arc::clone(key), due, id);
            let mut rows =
                store.store().session().list_pending(Arc::clone(kind), selection).await?;
            rows.retain(|row| *row.key == **key);
            for row in rows.iter().filter(|row| is_request(&row.format)) {
                let Some(token) = row.attributes.token.filter(|token| tokens.remove(token)) else {
                    continue;
                };
                writes.append(self.end_cancelled(dispatcher, row, token).await?);
                let (dispatcher, key, ended) = (Arc::clone(dispatcher), Arc::clone(key), row.id);
                writes.after_commit(move || dispatcher.marks.retain(&key, |id| id != ended));
            }
            let Some(last) = rows.last().filter(|_| rows.len() == MAX_LISTED) else { break };
            (due, id) = (last.status.due, last.id);
        }
        Ok(writes)
    }
}
