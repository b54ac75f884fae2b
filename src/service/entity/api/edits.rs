//! The methods that change stored states from outside their entities.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::timeout_at;

use super::entities::Entities;
use super::typed_ref::TypedEntityRef;
use crate::codec::RemoteMessage;
use crate::codec::format::without_exact;
use crate::format::{self, KeptFields};
use crate::node::clock::{deadline_after, now};
use crate::node::core::Core;
use crate::node::{AskError, HasState};
use crate::service::entity::error::ReadError;
use crate::service::entity::host::edits::EditError;
use crate::service::entity::host::service::{KindRegistry, entity_ref};
use crate::service::entity::host::states::States;
use crate::service::entity::pdu::Payload;
use crate::service::entity::pdu::states::{Action, Versioned};
use crate::service::entity::routing::reference::EntityRef;
impl Entities {
    /// Changes the stored state of an entity between two of its turns, for a repair or a migration.
    ///
    /// The entity may live on any host. Its owner deactivates it, and commits the new state with
    /// its index entries; observers see the change. If a turn changes the state first, `change`
    /// runs again on the newer state. Nothing is written if the encoded state stays the same.
    ///
    /// Like every edit, the call waits for the entity's running turn, and runs `on_deactivate`.
    /// Queued messages then start the entity from the new state. If the turn outlasts the timeout
    /// `wait`, the edit fails with [`EditError::Failed`], and changes nothing. If a turn changes
    /// the state during the edit, the edit pauses the entity for up to 1 s, and tries again.
    ///
    /// # Errors
    ///
    /// Returns [`EditError::NotFound`] if the entity has no stored state, or another `EditError`.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the state may or may not be changed.
    pub async fn update<S: RemoteMessage>(
        &self,
        key: &str,
        wait: Duration,
        change: impl FnMut(&mut S),
    ) -> Result<(), EditError> {
        self.editor(key)?.update(wait, change).await
    }

    /// Like [`update`](Self::update), but overwrites whatever is stored, even a state that cannot
    /// be decoded. Creates the state if there is none.
    ///
    /// # Errors
    ///
    /// Returns the same errors as `update`, except for `NotFound` and `Decode`.
    pub async fn replace<S: RemoteMessage>(
        &self,
        key: &str,
        state: &S,
        wait: Duration,
    ) -> Result<(), EditError> {
        self.editor(key)?.rewrite(wait, |core, _| encode(core, state, None)).await
    }

    /// Deletes an entity: its state, rows, index entries, timers, reminders and stored replies, and
    /// all posts to it, including parked posts. The sender of a deleted request receives
    /// [`GaveUp`](crate::entity::GaveUp).
    ///
    /// Events in journals, a declared schedule, and the posts, requests and tasks that the entity
    /// has sent remain. A later message, including the outcome of such a task, starts the entity
    /// with the default state. [`erase`](Self::erase) also prevents such outcomes.
    ///
    /// The purge waits for the running turn, like [`update`](Self::update). It deletes the state
    /// and the first 1,000 messages and stored replies in one commit, and the rest and the rows in
    /// further commits. Deleted data can remain in the free space of a file or a database, and in
    /// earlier backups.
    ///
    /// # Errors
    ///
    /// Returns [`EditError`] if the purge is not known to be complete. The call can be repeated.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the entity may or may not be purged.
    pub async fn purge(&self, key: &str, wait: Duration) -> Result<(), EditError> {
        self.states()?.1.edit(key, Action::Purge { version: None }, wait).await
    }

    /// [Purges](Self::purge) an entity, cancels its tasks, and drops the outcomes of its requests,
    /// so that nothing that the entity has started can bring it back.
    ///
    /// The input of each task is deleted. A running attempt is dropped shortly afterwards, and may
    /// have had its external effect. The call does not wait for the attempt to be dropped. Posts
    /// and requests that the entity has sent are still delivered, but a request loses its sender
    /// and its continuation.
    ///
    /// Such a request keeps its token and its place among the receiver's posts, and its count of
    /// attempts starts again. If the receiver is handling the request during the erasure, that
    /// commit fails, together with the other turns in the same group commit, and the request is
    /// handled again.
    ///
    /// The call first searches the stored messages of all kinds, 5,000 per query, so allow more
    /// time than for a purge.
    ///
    /// # Errors
    ///
    /// Returns [`EditError`] if the erasure is not known to be complete. Repeat the call after
    /// [`EditError::Unknown`], because the entity may remain without its tasks and outcomes.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the outcome is unknown.
    pub async fn erase(&self, key: &str, wait: Duration) -> Result<(), EditError> {
        self.states()?.1.edit(key, Action::Erase { version: None }, wait).await
    }

    /// Starts to rebuild the indexes that this host declares. Queries fail with `IndexBuilding`
    /// until the build ends.
    ///
    /// The hosts rebuild an index by themselves after its function has changed. This call is needed
    /// if the index then differs from its function again.
    ///
    /// # Errors
    ///
    /// Returns [`EditError`] if this node is not a host, or if the store fails.
    pub async fn reindex(&self) -> Result<(), EditError> {
        self.states()?
            .1
            .reindex()
            .await
            .map(drop)
            .map_err(|error| EditError::Unknown(error.to_string()))
    }

    fn editor(&self, key: &str) -> Result<Editor, EditError> {
        let (core, states) = self.states()?;
        Ok(Editor { entity: entity_ref(&core, &self.kind.name, key), states: Some(states) })
    }

    fn states(&self) -> Result<(Arc<Core>, States), EditError> {
        let (node, runtime) =
            self.node.upgrade().zip(self.kind.runtime()).ok_or(EditError::NotHost)?;
        let states = States::new(node.core(), &self.kind, &runtime).ok_or(EditError::NotHost)?;
        Ok((Arc::clone(node.core()), states))
    }
}

impl EntityRef {
    /// Changes the entity's stored state, like [`Entities::update`].
    ///
    /// A host of the kind may always edit its entities. Any other node, including a client, needs
    /// the kind to be [`editable`](crate::entity::EntitiesBuilder::editable).
    ///
    /// # Errors
    ///
    /// Returns [`EditError::NotEditable`], or the errors of `Entities::update`.
    pub async fn update<S: RemoteMessage>(
        &self,
        wait: Duration,
        change: impl FnMut(&mut S),
    ) -> Result<(), EditError> {
        self.editor()?.update(wait, change).await
    }

    /// Deletes the entity, like [`Entities::purge`]. The rules of [`update`](Self::update) apply.
    ///
    /// # Errors
    ///
    /// Returns [`EditError::NotEditable`], or the errors of `Entities::purge`.
    pub async fn purge(&self, wait: Duration) -> Result<(), EditError> {
        self.editor()?.edit(Action::Purge { version: None }, wait).await
    }

    /// Deletes the entity and ends its work, like [`Entities::erase`]. The rules of
    /// [`update`](Self::update) apply.
    ///
    /// # Errors
    ///
    /// Returns [`EditError::NotEditable`], or the errors of `Entities::erase`.
    pub async fn erase(&self, wait: Duration) -> Result<(), EditError> {
        self.editor()?.edit(Action::Erase { version: None }, wait).await
    }

    pub(super) fn editor(&self) -> Result<Editor, EditError> {
        let kinds = self.core().slots.get::<KindRegistry>();
        let kind = kinds.and_then(|kinds| kinds.known_kind(self.kind()));
        let Some((runtime, kind)) = kind.as_ref().and_then(|kind| kind.runtime()).zip(kind) else {
            return Ok(Editor { entity: self.clone(), states: None });
        };
        if runtime.store().is_none() {
            return Err(EditError::NotHost);
        }
        Ok(Editor { entity: self.clone(), states: States::new(self.core(), &kind, &runtime) })
    }
}

impl<E> TypedEntityRef<E> {
    /// Changes the stored state, like [`EntityRef::update`].
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`EntityRef::update`].
    pub async fn update<S: RemoteMessage>(
        &self,
        wait: Duration,
        change: impl FnMut(&mut S),
    ) -> Result<(), EditError>
    where
        E: HasState<S>,
    {
        self.untyped().update(wait, change).await
    }

    /// Deletes the entity, like [`EntityRef::purge`].
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`EntityRef::purge`].
    pub async fn purge(&self, wait: Duration) -> Result<(), EditError> {
        self.untyped().purge(wait).await
    }

    /// Deletes the entity and ends its work, like [`EntityRef::erase`].
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`EntityRef::erase`].
    pub async fn erase(&self, wait: Duration) -> Result<(), EditError> {
        self.untyped().erase(wait).await
    }
}

/// The edits of one entity.
pub(super) struct Editor {
    entity: EntityRef,
    /// Present if this node hosts the kind. Other nodes go through a host.
    states: Option<States>,
}

impl Editor {
    async fn update<S: RemoteMessage>(
        &self,
        wait: Duration,
        mut change: impl FnMut(&mut S),
    ) -> Result<(), EditError> {
        let rewrite = |core: &Core, stored: Option<&Payload>| {
            let stored = stored.ok_or(EditError::NotFound)?;
            stored.check_included()?;
            let mut state = format::decode_state(&core.registry, &stored.format, &stored.bytes.0)?;
            change(&mut state.value);
            encode(core, &state.value, state.kept.as_ref())
        };
        self.rewrite(wait, rewrite).await
    }

    async fn rewrite(
        &self,
        wait: Duration,
        mut rewrite: impl FnMut(&Core, Option<&Payload>) -> Result<Payload, EditError>,
    ) -> Result<(), EditError> {
        let deadline = deadline_after(wait);
        let mut remaining = wait;
        loop {
            let Versioned { version, state: stored } = self.read(remaining).await?;
            let state = rewrite(self.entity.core(), stored.as_ref())?;
            let is_unchanged = |stored: Payload| {
                without_exact(&stored.format) == without_exact(&state.format)
                    && stored.bytes.0 == state.bytes.0
            };
            if stored.is_some_and(is_unchanged) || self.replace(version, state, deadline).await? {
                return Ok(());
            }
            remaining = deadline.saturating_duration_since(now());
        }
    }

    /// Reads the state as it is stored, because a conversion could drop fields.
    pub(super) async fn read(&self, wait: Duration) -> Result<Versioned, EditError> {
        let Some(states) = &self.states else {
            return self.entity.read_state(Vec::new(), wait).await.map_err(edit_error);
        };
        let deadline = deadline_after(wait);
        let timed_out = || EditError::Route(AskError::Timeout(wait).into());
        // Until the kind has an owner, the cluster may still choose another store than this node's.
        self.entity
            .wait_for_route(deadline)
            .await
            .map_err(EditError::Route)?
            .ok_or_else(timed_out)?;
        if !states.is_in_use() {
            return Err(EditError::NotHost);
        }
        let read = timeout_at(deadline.into(), states.get(&self.entity.key().into(), &[])).await;
        read.map_err(|_| timed_out())?.map_err(|error| EditError::Failed(error.to_string()))
    }

    /// Returns `false` after a conflict, once the entity is held for another attempt.
    pub(super) async fn replace(
        &self,
        version: u64,
        state: Payload,
        deadline: Instant,
    ) -> Result<bool, EditError> {
        let remaining = || deadline.saturating_duration_since(now());
        match self.edit(Action::Replace { version, state }, remaining()).await {
            Err(EditError::Conflict) if now() < deadline => {
                self.edit(Action::Hold, remaining()).await.map(|()| false)
            }
            result => result.map(|()| true),
        }
    }

    async fn edit(&self, action: Action, wait: Duration) -> Result<(), EditError> {
        match &self.states {
            Some(states) => states.edit(self.entity.key(), action, wait).await,
            None => self.entity.request_edit(action, wait).await,
        }
    }
}

fn edit_error(error: ReadError) -> EditError {
    match error {
        ReadError::NotReadable => EditError::NotEditable,
        ReadError::Route(error) => EditError::Route(error),
        error => EditError::Failed(error.to_string()),
    }
}

fn encode<S: RemoteMessage>(
    core: &Core,
    state: &S,
    kept: Option<&KeptFields>,
) -> Result<Payload, EditError> {
    let encoded = core.encode_stored(state).and_then(|it| format::encode_state::<S>(it, kept));
    encoded.map(Payload::from).map_err(|error| EditError::Failed(error.to_string()))
}
