//! The cancellation of tasks.
//!
//! A cancellation is a post to the task's key. The task's entity looks for that post before each
//! attempt and during it. Only this entity runs attempts, and it stores the outcome after dropping
//! the handler, so no attempt runs after the outcome.
//!
//! A cancellation is a separate row, because changing the task's row would make the sender's commit
//! wait for the locks of another host. Its hint wakes the entity even if `max_in_flight` tasks are
//! running, so that a cancellation takes effect promptly under overload.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::time::timeout;

use super::dispatcher::{Dispatcher, REFRESH_INTERVAL};
use crate::deterministic::{HashMap, watch};
use crate::service::entity::runtime::actor::BoxFuture;
use crate::service::entity::runtime::turns::access::Access;
use crate::service::entity::storage::persistence::Writes;
use crate::service::entity::storage::request::{
    CANCEL, GaveUp, Requester, is_request, outcome_attributes,
};
use crate::store::pending::{DueRows, IMMEDIATE, PendingChange};
use crate::store::pending_listing::{ListedRow, Selection};
use crate::store::{StoreError, WriteOp, slot_of};

/// The tasks of a kind that are being delivered on this node, by the slots of their keys.
#[derive(Default)]
pub(crate) struct RunningTasks(Mutex<HashMap<u16, SlotTasks>>);

#[derive(Default)]
struct SlotTasks {
    count: usize,
    hints: watch::Sender<()>,
}

/// A task's entry in [`RunningTasks`]. The entry is created before the task's rows are read, so
/// that no later hint is missed.
pub(crate) struct RunningTask {
    access: Access,
    dispatcher: Arc<Dispatcher>,
    hints: watch::Receiver<()>,
    is_cancelled: AtomicBool,
}

impl RunningTasks {
    /// Makes the tasks in a slot look for a cancellation.
    pub(crate) fn hint(&self, slot: u16) {
        if let Some(tasks) = self.0.lock().get(&slot) {
            tasks.hints.send_replace(());
        }
    }

    #[cfg(feature = "admin")]
    pub(crate) fn count(&self) -> usize {
        self.0.lock().values().map(|tasks| tasks.count).sum()
    }
}

impl RunningTask {
    /// Returns `None` if the entity is not a task.
    pub(crate) fn register(access: &Access, dispatcher: &Arc<Dispatcher>) -> Option<Arc<Self>> {
        let mut by_slot = dispatcher.tasks.as_ref()?.0.lock();
        let tasks = by_slot.entry(slot_of(&access.entity.key)).or_default();
        tasks.count += 1;
        Some(Arc::new(Self {
            access: access.clone(),
            dispatcher: Arc::clone(dispatcher),
            hints: tasks.hints.subscribe(),
            is_cancelled: AtomicBool::new(false),
        }))
    }

    /// Returns a future that completes when the task in the row `id` has a cancellation.
    pub(crate) fn cancelled(self: Arc<Self>, id: u64) -> BoxFuture<'static, ()> {
        let mut hints = self.hints.clone();
        Box::pin(async move {
            loop {
                // A hint may be lost.
                drop(timeout(REFRESH_INTERVAL, hints.changed()).await);
                let due = self.access.read_due(&self.dispatcher, id, &[]).await;
                if due.is_ok_and(|due| has_cancellation(&due)) {
                    return self.is_cancelled.store(true, Ordering::Relaxed);
                }
            }
        })
    }

    /// Returns whether [`cancelled`](Self::cancelled) has completed.
    pub(crate) fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Ordering::Relaxed)
    }

    /// If the task has a cancellation, returns the writes that delete its rows and post its
    /// outcome. A task that has already ended has no second outcome.
    pub(crate) async fn end_if_cancelled(
        &self,
        due: &DueRows,
    ) -> Result<Option<Writes>, StoreError> {
        let Access { runtime, entity, .. } = &self.access;
        // A large input fills the list of due rows, and may hide the cancellation behind it.
        let may_be_cancelled = has_cancellation(due) || due.next_due == Some(IMMEDIATE);
        let Some(store) = runtime.store().filter(|_| may_be_cancelled) else { return Ok(None) };
        // The listing includes a task that is waiting for a retry.
        let selection = Selection::Entity(Arc::clone(&entity.key));
        let rows =
            store.store().session().list_pending(Arc::clone(&entity.kind), selection).await?;
        if rows.iter().all(|row| row.format != CANCEL) {
            return Ok(None);
        }
        // The key of a task is its token.
        let token = u128::from_str_radix(&entity.key, 16).unwrap_or_default();
        let mut writes = Writes::default();
        if !rows.iter().any(|row| is_request(&row.format)) {
            writes.append(self.access.forward_cancellation(&self.dispatcher, token).await?);
        }
        for row in rows {
            writes.append(self.access.end_cancelled(&self.dispatcher, &row, token).await?);
        }
        Ok(Some(writes))
    }
}

impl Access {
    /// Returns the writes that delete a cancellation, or that delete the row of the cancelled task
    /// with this token and post its outcome. Any other row stays.
    pub(super) async fn end_cancelled(
        &self,
        dispatcher: &Dispatcher,
        row: &ListedRow,
        token: u128,
    ) -> Result<Writes, StoreError> {
        let Self { runtime, entity, .. } = self;
        let mut writes = Writes::default();
        let Some(store) = runtime.store() else { return Ok(writes) };
        if let Some(requester) = Requester::read(store.store(), &entity.kind, row).await? {
            let ended = GaveUp::ended("the task was cancelled", &row.status);
            let gave_up = GaveUp { is_cancelled: true, ..ended };
            let attributes = outcome_attributes(token, Vec::new());
            writes.push(requester.post(Err(gave_up), dispatcher.clock.now(), attributes));
        } else if row.format != CANCEL {
            return Ok(writes);
        }
        let change = PendingChange::Settle { id: row.id, due: row.status.due, status: None };
        let kind = Arc::clone(&entity.kind);
        writes.push(WriteOp::Pending { kind, key: Arc::clone(&entity.key), change });
        Ok(writes)
    }
}

impl Drop for RunningTask {
    fn drop(&mut self) {
        let Some(running) = &self.dispatcher.tasks else { return };
        let slot = slot_of(&self.access.entity.key);
        let mut by_slot = running.0.lock();
        match by_slot.get_mut(&slot) {
            Some(tasks) if tasks.count > 1 => tasks.count -= 1,
            _ => drop(by_slot.remove(&slot)),
        }
    }
}

fn has_cancellation(due: &DueRows) -> bool {
    due.rows.iter().any(|row| row.format == CANCEL)
}
