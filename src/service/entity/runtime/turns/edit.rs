//! Edits: replaces, purges or erases the stored state of an entity between two of its turns.
//!
//! An edit neither activates the entity nor decodes its old state. A running actor is stopped
//! first, so the next message loads the result from the store.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::access::Access;
use super::commit::{Change, Pipeline};
use super::edit_queue::QueuedEdit;
use super::timeout::Call;
use crate::event::{OneLine, Reason};
use crate::node::{Context, ReplyTo};
use crate::service::entity::pdu::Payload;
use crate::service::entity::pdu::states::{Action, EditAnswer};
use crate::service::entity::runtime::conversion::NO_STATES;
use crate::service::entity::runtime::dispatch::task::{Absence, Task};
use crate::service::entity::storage::persistence::{Entries, PersistError, Version, Writes};
use crate::service::entity::storage::request::{GaveUp, Requester};
use crate::store::pending::{Attributes, PendingChange, SCHEDULE_NAME};
use crate::store::pending_listing::{MAX_LISTED, Selection};
use crate::store::{StoreError, WriteOp};

/// The deletion of some of an entity's stored messages and receipts.
#[derive(Default)]
struct Deletion {
    writes: Writes,
    has_more: bool,
}

impl Task {
    pub(crate) async fn edit(&mut self, cx: &mut Context, mut edit: QueuedEdit) {
        let cancel = self.cancel.clone();
        if let Some((_, asker)) = edit.request.take_if(|(action, _)| matches!(action, Action::Hold))
        {
            asker.reply_from_service(&EditAnswer::Done);
            let next = cancel.run_until_cancelled(timeout(MAX_HOLD, self.access.next_change()));
            let Some(Ok(next)) = next.await else { return };
            edit = next;
        }
        let Some(stored) = cancel.run_until_cancelled(self.access.confirmed_version()).await else {
            return;
        };
        let Some((action, asker)) = edit.request.take_if(|(_, asker)| !asker.is_cancelled()) else {
            return;
        };
        let result = match (action, stored) {
            (_, Err(error)) => Err(error),
            (Action::Replace { version, state }, Ok(base)) if version == base.0 => {
                self.replace(cx, base, state).await
            }
            (Action::Purge { version }, Ok(base))
                if version.is_none_or(|version| version == base.0) =>
            {
                self.purge(cx, base).await
            }
            (Action::Erase { version }, Ok(base))
                if version.is_none_or(|version| version == base.0) =>
            {
                self.erase(cx, base).await
            }
            _ => Err(PersistError::Stale),
        };
        answer(asker, result);
    }

    async fn replace(
        &mut self,
        cx: &mut Context,
        base: Version,
        state: Payload,
    ) -> Result<(), PersistError> {
        let change = self.cancel.run_until_cancelled(self.access.replacement(state)).await;
        let change = change.ok_or(PersistError::Cancelled)??;
        self.unload(cx).await;
        self.commit_edit(base, change).await?;
        let entity = &self.access.entity;
        tracing::info!(kind = %entity.kind, key = %OneLine(&entity.key), "entity state replaced");
        Ok(())
    }

    async fn erase(&mut self, cx: &mut Context, base: Version) -> Result<(), PersistError> {
        let detached = self.cancel.run_until_cancelled(self.access.detach_sent()).await;
        let erased = match detached.unwrap_or(Err(PersistError::Cancelled)) {
            Ok(()) => self.purge(cx, base).await,
            Err(error) => Err(error),
        };
        // Whatever has failed, some requests and tasks may be detached.
        erased.map_err(|error| match error {
            PersistError::Fenced(_) | PersistError::InDoubt(_) | PersistError::Cancelled => error,
            error => PersistError::InDoubt(error.to_string()),
        })
    }

    /// Deletes everything that is stored for the entity. The first commit deletes the state, and
    /// is the only one unless the entity has rows, or thousands of messages or receipts.
    async fn purge(&mut self, cx: &mut Context, base: Version) -> Result<(), PersistError> {
        self.unload(cx).await;
        let mut has_more = self.purge_part(base).await?;
        self.end_subscriptions();
        self.absence = Absence::Retired;
        while has_more {
            let part = self.purge_part(Version::NONE).await;
            has_more = part.map_err(|error| PersistError::InDoubt(error.to_string()))?;
        }
        let swept = self.cancel.run_until_cancelled(self.access.sweep_rows()).await;
        swept
            .ok_or(PersistError::Cancelled)?
            .map_err(|error| PersistError::InDoubt(error.to_string()))?;
        let Access { runtime, entity, .. } = &self.access;
        if let Some(dispatcher) = &runtime.dispatcher {
            dispatcher.marks.retain(&entity.key, |_| false);
        }
        tracing::info!(kind = %entity.kind, key = %OneLine(&entity.key), "entity purged");
        Ok(())
    }

    async fn purge_part(&mut self, base: Version) -> Result<bool, PersistError> {
        let deletion = self.cancel.run_until_cancelled(self.access.next_deletion()).await;
        let deletion = deletion.ok_or(PersistError::Cancelled)?;
        let Deletion { writes, has_more } = deletion.map_err(PersistError::from_store)?;
        self.commit_edit(base, Change { state: Some(None), writes, ..Change::default() }).await?;
        Ok(has_more)
    }

    async fn unload(&mut self, cx: &mut Context) {
        self.run_stop_hook(cx).await;
        self.stop_actor(Absence::Unloaded).await;
    }

    async fn commit_edit(&mut self, base: Version, change: Change) -> Result<(), PersistError> {
        let mut pipeline = Box::new(Pipeline::new(self.access.clone(), self.cancel.clone(), None));
        pipeline.push(Some(base), change);
        pipeline.finish().await.map(drop)
    }
}

impl Access {
    /// Waits for an edit other than a hold.
    async fn next_change(&self) -> QueuedEdit {
        loop {
            let queued = self
                .with_shard(|local| local.rows.get_mut(&self.entity.key)?.active()?.edit.take());
            match queued.flatten().filter(|edit| !matches!(edit.request, Some((Action::Hold, _)))) {
                Some(edit) => return *edit,
                None => sleep(HOLD_POLL_INTERVAL).await,
            }
        }
    }

    async fn confirmed_version(&self) -> Result<Version, PersistError> {
        self.runtime.membership.wait_until_confirmed().await;
        Ok(self.read().await?.version)
    }

    /// Returns the change that stores a state in this host's own format, with its index entries.
    async fn replacement(&self, state: Payload) -> Result<Change, PersistError> {
        let Self { runtime, core, .. } = self;
        if runtime.factory.codec.is_none() || runtime.turns.is_task {
            return Err(PersistError::Rejected(NO_STATES.into()));
        }
        let actor = self.within_timeout(Call::Conversion, runtime.load_state(core, state.into()));
        let actor = actor.await.map_err(PersistError::Rejected)?.map_err(|error| {
            PersistError::Rejected(format!("the owner cannot decode the new state: {error}"))
        })?;
        let state = Some(runtime.encode_state(core, &actor)?.map(|state| state.share()));
        let entries = runtime.entries_of(&actor, None)?;
        self.check_replacement(entries.as_ref()).await?;
        Ok(Change { state, entries, ..Change::default() })
    }

    /// Checks the number of index values as for a turn. Only a new state with too many values needs
    /// the old state.
    async fn check_replacement(&self, entries: Option<&Entries>) -> Result<(), PersistError> {
        let Self { runtime, core, .. } = self;
        let Err(error) = runtime.check_value_counts(entries, |_| false) else { return Ok(()) };
        let stored = self.read().await?.state.zip(runtime.factory.codec.as_ref());
        let Some((stored, codec)) = stored else { return Err(error) };
        let previous = runtime.load_state(core, stored).await.map_err(|_| error)?;
        runtime.check_value_counts(entries, |index| index.is_oversized((codec.state)(&previous)))
    }

    /// Deletes the rows of all dropped generations of the entity, also those of collections that
    /// this build does not declare.
    async fn sweep_rows(&self) -> Result<(), StoreError> {
        let Some(store) = self.runtime.store() else { return Ok(()) };
        let scope = Some((Arc::clone(&self.entity.kind), Arc::clone(&self.entity.key)));
        while store.store().sweep_rows(scope.clone()).await? {}
        Ok(())
    }

    async fn next_deletion(&self) -> Result<Deletion, StoreError> {
        let Self { runtime, core, entity, .. } = self;
        let Some(store) = runtime.store().map(|store| store.store()) else {
            return Ok(Deletion::default());
        };
        let kind = || Arc::clone(&entity.kind);
        let key = || Arc::clone(&entity.key);
        let mut writes = Writes::default();
        let rows = store
            .session()
            .list_pending(Arc::clone(&entity.kind), Selection::Entity(key()))
            .await?;
        for row in rows.iter().filter(|row| row.name.as_deref() != Some(SCHEDULE_NAME)) {
            let change = PendingChange::Settle { id: row.id, due: row.status.due, status: None };
            writes.push(WriteOp::Pending { kind: kind(), key: key(), change });
            let is_other =
                |from: &Requester| *from.kind != *entity.kind || *from.key != *entity.key;
            if let Some(requester) =
                Requester::read(store, &entity.kind, row).await?.filter(is_other)
            {
                let gave_up = GaveUp::ended("the receiver was purged", &row.status);
                writes.push(requester.post(Err(gave_up), core.clock.ms(), Attributes::default()));
            }
        }
        let has_receipts = store.session().has_receipts(kind(), key()).await?;
        if has_receipts {
            writes.push(WriteOp::DeleteReceipts { kind: kind(), key: key() });
        }
        Ok(Deletion { writes, has_more: has_receipts || rows.len() == MAX_LISTED })
    }
}

fn answer(asker: ReplyTo, result: Result<(), PersistError>) {
    let answer = match result {
        Ok(()) => EditAnswer::Done,
        Err(PersistError::Fenced(_)) => return asker.fail(Reason::MailboxGone),
        Err(PersistError::Stale) => EditAnswer::Conflict,
        Err(error @ (PersistError::InDoubt(_) | PersistError::Cancelled)) => {
            EditAnswer::InDoubt(error.to_string())
        }
        Err(error) => EditAnswer::Failed(error.to_string()),
    };
    asker.reply_from_service(&answer);
}

/// How long a held entity waits for its new state, which takes a read and a round trip.
const MAX_HOLD: Duration = Duration::from_secs(1);

const HOLD_POLL_INTERVAL: Duration = Duration::from_millis(1);
