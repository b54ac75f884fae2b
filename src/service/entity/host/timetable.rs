//! Connects the stored messages of a kind to the node's test clock, so that the clock can skip to
//! each of them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use async_trait::async_trait;

use super::kind::Kind;
use super::service::KindRegistry;
use crate::node::clock::test_clock::{Delays, TaskName, Timetable};
use crate::node::core::Core;
use crate::service::entity::storage::limit::is_shared_key;
use crate::service::entity::storage::request;
use crate::store::pending::{IMMEDIATE, PARKED, URGENT};
use crate::store::pending_listing::{ListedRow, MAX_LISTED, Selection};
use crate::store::{Store, StoreError};

struct KindTimetable {
    core: Arc<Core>,
    kind: Arc<Kind>,
}

/// Registers a kind with the node's test clock, if there is one, until `delivery` ends.
pub(crate) fn register_during<F: Future>(
    core: &Arc<Core>,
    kind: &Arc<Kind>,
    delivery: F,
) -> impl Future<Output = F::Output> + use<F> {
    let timetable: Arc<dyn Timetable> =
        Arc::new(KindTimetable { core: Arc::clone(core), kind: Arc::clone(kind) });
    if let Some(clock) = core.clock.test_clock() {
        clock.follow(&timetable, Some(&kind.name));
    }
    async move {
        let _timetable = timetable;
        delivery.await
    }
}

/// Returns whether each shard has an owner, and this node has stored its declared schedules.
pub(crate) fn is_complete(kind: &Kind) -> bool {
    let dispatcher = kind.runtime().and_then(|runtime| runtime.dispatcher().cloned());
    !kind.router.routes.read().has_unassigned()
        && dispatcher.is_none_or(|dispatcher| dispatcher.has_stored_schedules())
}

/// Returns the tasks of a kind that are running on this node.
pub(crate) fn running_tasks(kind: &Kind) -> Vec<TaskName> {
    let Some(runtime) = kind.runtime() else { return Vec::new() };
    let Some(dispatcher) = runtime.dispatcher().filter(|due| due.tasks.is_some()) else {
        return Vec::new();
    };
    let unlimited = runtime.active_keys().into_iter().filter(|key| !is_shared_key(key));
    let limited = dispatcher.limited_attempts().into_iter();
    let keys = unlimited.chain(limited.map(|(key, token)| limited_name(&key, token)));
    keys.map(|key| (Arc::clone(&kind.name), key)).collect()
}

/// Returns the shared keys of a kind that wait for their rates on this node, with their due times.
pub(crate) fn held_keys(kind: &Kind) -> Vec<(TaskName, u64)> {
    let keys = kind.runtime().and_then(|runtime| Some(runtime.dispatcher()?.held_keys()));
    keys.into_iter().flatten().map(|(key, until)| ((Arc::clone(&kind.name), key), until)).collect()
}

/// Returns the time at which a row is due, unless it is parked or the input of a hanging task.
pub(crate) fn due_time(kind: &str, row: &ListedRow, delays: &Delays) -> Option<u64> {
    let is_hanging = || {
        let token = row.attributes.token.filter(|_| is_shared_key(&row.key));
        let name = token.map_or_else(|| row.key.as_str().into(), |id| limited_name(&row.key, id));
        [Arc::default(), name].into_iter().any(|key| delays.hanging.contains(&(kind.into(), key)))
    };
    let due = match row.status.due {
        _ if row.format == request::TASK && is_hanging() => return None,
        PARKED => return None,
        URGENT => return Some(row.status.scheduled),
        IMMEDIATE => row.status.scheduled,
        due => due,
    };
    let held_until = delays.held.get(&(kind.into(), row.key.as_str().into()));
    Some(held_until.map_or(due, |until| due.max(*until)))
}

/// Returns the name that distinguishes a limited task from the other tasks of its key.
fn limited_name(key: &str, token: u128) -> Arc<str> {
    format!("{key}/{token:032x}").into()
}

async fn earliest_due(
    store: &Store,
    kind: &Arc<str>,
    delays: &Delays,
) -> Result<Option<u64>, StoreError> {
    if delays.hanging.iter().chain(delays.held.keys()).all(|(other, _)| other != kind) {
        return Ok(store.session().backlog(Arc::clone(kind)).await?.value.earliest_due);
    }
    let mut earliest = None;
    let mut selection = Selection::After(Arc::default(), 0, 0);
    loop {
        let rows = store.session().list_pending(Arc::clone(kind), selection).await?;
        earliest = rows.iter().filter_map(|row| due_time(kind, row, delays)).chain(earliest).min();
        let Some(last) = rows.last().filter(|_| rows.len() == MAX_LISTED) else {
            return Ok(earliest);
        };
        selection = Selection::After(last.key.as_str().into(), last.status.due, last.id);
    }
}

impl KindTimetable {
    fn store(&self) -> Option<Store> {
        Some(self.kind.runtime()?.store()?.store().clone())
    }

    fn has_hosts(&self, kind: &str) -> bool {
        let kinds = self.core.slots.get::<KindRegistry>();
        let kind = kinds.and_then(|kinds| kinds.kind(&self.core, kind));
        kind.is_some_and(|kind| kind.router.routes.read().has_hosts())
    }
}

#[async_trait]
impl Timetable for KindTimetable {
    async fn earliest_due(&self, delays: &Delays) -> Option<u64> {
        // While the timetable is incomplete or unreadable, any message may be due.
        if !is_complete(&self.kind) {
            return Some(IMMEDIATE);
        }
        earliest_due(&self.store()?, &self.kind.name, delays).await.unwrap_or(Some(IMMEDIATE))
    }

    fn running_tasks(&self) -> Vec<TaskName> {
        running_tasks(&self.kind)
    }

    fn held_keys(&self) -> Vec<(TaskName, u64)> {
        held_keys(&self.kind)
    }

    async fn unhosted_kinds(&self) -> Vec<Arc<str>> {
        let Some(store) = self.store() else { return Vec::new() };
        let mut unhosted = Vec::new();
        for kind in store.session().pending_kinds().await.unwrap_or_default() {
            if !self.has_hosts(&kind) {
                let due = earliest_due(&store, &kind, &Delays::default()).await.unwrap_or_default();
                unhosted.extend(due.filter(|due| *due <= self.core.clock.ms()).map(|_| kind));
            }
        }
        unhosted
    }

    fn past_deliveries(&self) -> Option<u64> {
        let runtime = self.kind.runtime();
        let Some(due) = runtime.as_ref().and_then(|runtime| runtime.dispatcher()) else {
            return Some(0);
        };
        let returned = due.counters.tickets_returned.load(Ordering::SeqCst);
        (returned == due.counters.tickets_issued.load(Ordering::SeqCst)).then_some(returned)
    }

    fn wake(&self) {
        let runtime = self.kind.runtime();
        if let Some(dispatcher) = runtime.as_ref().and_then(|runtime| runtime.dispatcher()) {
            dispatcher.refresh();
        }
    }
}
