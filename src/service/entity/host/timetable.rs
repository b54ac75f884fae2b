//! Connects the stored messages of a kind to the node's test clock, so that the clock can skip to
//! each of them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use async_trait::async_trait;

use super::kind::Kind;
use super::stored::PendingMessages;
use crate::node::clock::test_clock::Timetable;
use crate::node::core::Core;
use crate::store::pending::IMMEDIATE;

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
        clock.follow(&timetable);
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

#[async_trait]
impl Timetable for KindTimetable {
    async fn earliest_due(&self) -> Option<u64> {
        // While the timetable is incomplete or unreadable, any message may be due.
        if !is_complete(&self.kind) {
            return Some(IMMEDIATE);
        }
        let store = self.kind.runtime()?.store()?.store().clone();
        let kind = Arc::clone(&self.kind.name);
        let messages = PendingMessages { core: Arc::clone(&self.core), store, kind };
        messages.backlog().await.map_or(Some(IMMEDIATE), |backlog| backlog.value.earliest_due)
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
