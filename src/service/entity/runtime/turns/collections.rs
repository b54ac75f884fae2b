//! The part of turns that concerns the rows of collections.

use std::sync::Arc;

use super::commit::Pipeline;
use super::turn::{Interruption, TurnEnd};
use crate::node::actor::entity::Handled;
use crate::node::actor::staged::FinishedTurn;
use crate::node::{Context, EntityId};
use crate::service::entity::runtime::EntityRuntime;
use crate::service::entity::runtime::actor::BoxFuture;
use crate::service::entity::runtime::dispatch::shard::Cached;
use crate::service::entity::runtime::dispatch::task::{Absence, Task};
use crate::service::entity::storage::collections::RowView;
use crate::service::entity::storage::persistence::{PersistError, Version};

impl EntityRuntime {
    /// Returns a new view if the kind has collections.
    #[inline]
    pub(crate) fn row_view(&self, entity: &EntityId) -> Option<Arc<RowView>> {
        let store = self.store.as_ref().filter(|store| !store.collections().is_empty())?;
        let collections = Arc::clone(store.collections());
        Some(Arc::new(RowView::new(store.store().clone(), entity, collections, self.turns.timeout)))
    }
}

impl Task {
    /// Makes the view match the actor, unless earlier turns of the actor are still uncommitted.
    pub(crate) fn align_rows(&self, rows: &RowView, cached: &Cached) {
        if !self.pipeline.as_deref().is_some_and(Pipeline::has_turns) {
            rows.reset(cached.actor.revision(), cached.version != Version::NONE);
        }
    }

    /// Ends a turn like a failed commit, because a read of its rows has failed. The handler may
    /// have drawn wrong conclusions, so none of its results count, and neither does the attempt.
    #[cold]
    pub(crate) fn end_after_failed_read<'a>(
        &'a mut self,
        cx: &mut Context,
        cached: Cached,
        handled: &Result<Handled, Interruption>,
        error: PersistError,
    ) -> BoxFuture<'a, TurnEnd> {
        if handled.is_err() {
            cx.fail_aborted(&error.to_string());
        }
        let (FinishedTurn { held, .. }, _) = cx.finish_turn();
        self.access.log_commit_failure(&error);
        self.cached = Some(cached);
        Box::pin(async move {
            // The replies of earlier turns come first.
            self.flush().await;
            if let Some(held) = held {
                held.release(Err(&error));
            }
            self.failed_commit.get_or_insert_with(|| Box::new(error.clone()));
            self.stop_actor(Absence::Stopped).await;
            TurnEnd::NotCommitted(error)
        })
    }
}
