//! The methods that change stored states from outside their entities.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::timeout_at;

use super::entities::Entities;
use crate::codec::RemoteMessage;
use crate::format::{self, KeptFields};
use crate::node::AskError;
use crate::node::clock::{deadline_after, now};
use crate::node::core::Core;
use crate::service::entity::host::edits::EditError;
use crate::service::entity::host::service::entity_ref;
use crate::service::entity::host::states::States;
use crate::service::entity::pdu::Payload;
use crate::service::entity::pdu::states::{Action, Versioned};
use crate::service::entity::runtime::factory::load_state;

impl Entities {
    /// Changes the stored state of an entity between two of its turns, for a repair or a migration.
    ///
    /// The entity may live on any host. Its owner deactivates it, and commits the new state with
    /// its index entries; observers see the change. If a turn changes the state first, `change`
    /// runs again on the newer state. Nothing is written if the encoded state stays the same.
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
        mut change: impl FnMut(&mut S),
    ) -> Result<(), EditError> {
        let rewrite = |core: &Core, stored: Option<&Payload>| {
            let stored = stored.ok_or(EditError::NotFound)?;
            stored.check_included()?;
            let mut state = load_state(core, &stored.format, &stored.bytes.0)?;
            change(&mut state.value);
            encode(core, &state.value, state.kept.as_ref())
        };
        self.rewrite(key, wait, rewrite).await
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
        self.rewrite(key, wait, |core, _| encode(core, state, None)).await
    }

    /// Deletes an entity: its state, index entries, timers, reminders and stored replies, and all
    /// posts to it, including parked posts. The sender of a deleted request receives
    /// [`GaveUp`](crate::entity::GaveUp).
    ///
    /// Events in journals, a declared schedule, and the posts, requests and tasks that the entity
    /// has sent remain. A later message, including the outcome of such a task, starts the entity
    /// with the default state. [`erase`](Self::erase) also prevents such outcomes.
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
    /// have had its external effect. Posts and requests that the entity has sent are still
    /// delivered, but a request loses its sender and its continuation.
    ///
    /// The call searches the stored messages of all kinds, so allow more time than for a purge.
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

    /// Starts to rebuild the indexes that this host declares, as is needed after an index function
    /// has changed without a new name. Queries fail with `IndexBuilding` until the build ends.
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

    async fn rewrite(
        &self,
        key: &str,
        wait: Duration,
        mut rewrite: impl FnMut(&Core, Option<&Payload>) -> Result<Payload, EditError>,
    ) -> Result<(), EditError> {
        let deadline = deadline_after(wait);
        // Until the kind has an owner, the cluster may still choose another store than this node's.
        let entity = entity_ref(&self.states()?.0, &self.kind.name, key);
        let route = entity.wait_for_route(deadline).await.map_err(EditError::Route)?;
        route.ok_or_else(|| EditError::Route(AskError::Timeout(wait).into()))?;
        let (core, states) = self.states()?;
        let remaining = || deadline.saturating_duration_since(now());
        loop {
            let Versioned { version, state: stored } = read(&states, key, deadline, wait).await?;
            let state = rewrite(&core, stored.as_ref())?;
            if stored.is_some_and(|stored| {
                stored.format == state.format && stored.bytes.0 == state.bytes.0
            }) {
                return Ok(());
            }
            match states.edit(key, Action::Replace { version, state }, remaining()).await {
                Err(EditError::Conflict) if now() < deadline => {}
                result => return result,
            }
            states.edit(key, Action::Hold, remaining()).await?;
        }
    }

    fn states(&self) -> Result<(Arc<Core>, States), EditError> {
        let (node, runtime) =
            self.node.upgrade().zip(self.kind.runtime()).ok_or(EditError::NotHost)?;
        let states = States::new(node.core(), &self.kind, &runtime).ok_or(EditError::NotHost)?;
        Ok((Arc::clone(node.core()), states))
    }
}

async fn read(
    states: &States,
    key: &str,
    deadline: Instant,
    wait: Duration,
) -> Result<Versioned, EditError> {
    let read = timeout_at(deadline.into(), states.get(&key.into(), &[])).await;
    let read = read.map_err(|_| EditError::Route(AskError::Timeout(wait).into()))?;
    read.map_err(|error| EditError::Failed(error.to_string()))
}

fn encode<S: RemoteMessage>(
    core: &Core,
    state: &S,
    kept: Option<&KeptFields>,
) -> Result<Payload, EditError> {
    let encoded =
        core.encode_stored(state).map_err(|error| EditError::Failed(error.to_string()))?;
    Ok(format::encode_state::<S>(encoded, kept).into())
}
