//! Stored messages for operators: lists the reminders and posts of a kind, and retries or discards
//! parked messages.

use std::sync::Arc;
use std::time::SystemTime;

use super::backlog;
use crate::format;
use crate::node::core::Core;
use crate::service::entity::Entities;
use crate::service::entity::host::hints;
use crate::service::entity::host::kind::Kind;
use crate::service::entity::storage::lifecycle::{Event, Life, Transition};
use crate::service::journal::{Store, StoreError};
use crate::store::pending::{IMMEDIATE, PARKED, PendingChange, RowStatus, SCHEDULE_NAME, Timed};
use crate::store::pending_listing::{Backlog, ListedRow, Selection};
use crate::store::{Outcome, RedbBackend, WriteOp};
use crate::time::system_time;

/// A reminder or a post that waits in the store, without its payload.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PendingMessage {
    /// The ID of the message in its store. Replacing a reminder may change the ID.
    pub id: u64,
    /// The key of the receiving entity.
    pub key: String,
    /// The call that stored the message.
    pub origin: MessageOrigin,
    /// The time of the next attempt, or `None` if the message is parked. A new post is due from
    /// the time of its creation.
    pub due: Option<SystemTime>,
    /// The number of failed attempts.
    pub attempts: u32,
    /// The error of the last failed attempt.
    pub error: Option<String>,
    /// The codec and the manifest of the message, such as `bincode:shop.v1.Expire`.
    pub wire_name: String,
}

/// The call that stored a [`PendingMessage`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum MessageOrigin {
    /// The entity has set a reminder with this name.
    Reminder(String),
    /// An entity has posted the message.
    Post,
    /// The kind declares a [`schedule`](crate::service::entity::EntitiesBuilder::schedule) for the key.
    Schedule,
}

/// The error returned when stored messages cannot be listed, retried or discarded.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum PendingError {
    /// The kind was started without [`persist_in`](crate::service::entity::EntitiesBuilder::persist_in).
    #[error("entity kind `{kind}` is not persistent, so it has no stored messages")]
    NotPersistent {
        /// The name of the kind.
        kind: String,
    },
    /// The hosts of the kind use a store that this node does not use, such as another node's file.
    #[error("this node does not use the store of entity kind `{kind}`; use one of its hosts")]
    OtherStore {
        /// The name of the kind.
        kind: String,
    },
    /// The kind has no parked message with this ID.
    #[error("entity kind `{kind}` has no parked message with the ID {id}")]
    NotParked {
        /// The name of the kind.
        kind: String,
        /// The requested ID.
        id: u64,
    },
    /// The store has failed. A retry or a discard may have been committed anyway.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The node has stopped.
    #[error("this node has stopped")]
    Stopped,
}

debug_in_words!(PendingError);

/// The stored messages of one kind in one store.
pub(crate) struct PendingMessages {
    pub(crate) core: Arc<Core>,
    pub(crate) store: Store,
    pub(crate) kind: Arc<str>,
}

impl Entities {
    /// Returns the first 1,000 stored messages of an entity, without starting the entity.
    ///
    /// New posts come first, then the other messages by due time, and then the parked messages.
    /// The entity may live on any node.
    ///
    /// # Errors
    /// Returns a [`PendingError`] if this node cannot read the store of the kind.
    pub async fn pending(&self, key: &str) -> Result<Vec<PendingMessage>, PendingError> {
        self.messages()?.of_entity(key).await
    }

    /// Returns the oldest 1,000 parked messages of all entities of the kind, ordered by ID.
    ///
    /// A message is parked after [`max_attempts`](crate::service::entity::EntitiesBuilder::max_attempts) failures,
    /// or when several hosts in a row have stopped while handling it. The message then stays in
    /// the store until it is [retried](Self::retry) or [discarded](Self::discard).
    ///
    /// # Errors
    /// Returns a [`PendingError`] if this node cannot read the store of the kind.
    pub async fn parked(&self) -> Result<Vec<PendingMessage>, PendingError> {
        self.messages()?.parked().await
    }

    /// Makes a parked message due again, and resets its number of attempts.
    ///
    /// This method returns once the change is durable, and does not wait for the delivery. The
    /// message keeps its ID and its idempotency token.
    ///
    /// # Errors
    /// Returns [`PendingError::NotParked`] if the kind has no parked message with this ID, or
    /// another `PendingError` if this node cannot write to the store of the kind.
    ///
    /// # Cancel safety
    /// If the future is dropped, the message may or may not be retried.
    pub async fn retry(&self, id: u64) -> Result<(), PendingError> {
        self.messages()?.retry(id).await
    }

    /// Deletes a parked message permanently. For a recurring reminder, this ends the recurrence. A
    /// declared schedule is stored again when its shard next opens.
    ///
    /// # Errors
    /// Returns [`PendingError::NotParked`] if the kind has no parked message with this ID, or
    /// another `PendingError` if this node cannot write to the store of the kind.
    ///
    /// # Cancel safety
    /// If the future is dropped, the message may or may not be deleted.
    pub async fn discard(&self, id: u64) -> Result<(), PendingError> {
        self.messages()?.discard(id).await
    }

    fn messages(&self) -> Result<PendingMessages, PendingError> {
        let node = self.node.upgrade().filter(|node| !node.core().is_finishing());
        let core = Arc::clone(node.ok_or(PendingError::Stopped)?.core());
        let kind = Arc::clone(&self.kind.name);
        let Some(store) = self.store.clone() else {
            return Err(PendingError::NotPersistent { kind: kind.to_string() });
        };
        if self.kind.store_in_use().is_some_and(|id| id != store.id()) {
            return Err(PendingError::OtherStore { kind: kind.to_string() });
        }
        Ok(PendingMessages { core, store, kind })
    }
}

impl PendingMessages {
    pub(crate) async fn of_entity(&self, key: &str) -> Result<Vec<PendingMessage>, PendingError> {
        Ok(self.list(Selection::Entity(key.into())).await?.into_iter().map(describe).collect())
    }

    pub(crate) async fn parked(&self) -> Result<Vec<PendingMessage>, PendingError> {
        Ok(self.list(Selection::Parked).await?.into_iter().map(describe).collect())
    }

    pub(crate) async fn retry(&self, id: u64) -> Result<(), PendingError> {
        self.change_parked(id, Event::Retry).await
    }

    pub(crate) async fn discard(&self, id: u64) -> Result<(), PendingError> {
        self.change_parked(id, Event::Cancel).await
    }

    pub(crate) async fn backlog(&self) -> Result<Timed<Backlog>, StoreError> {
        let kind = Arc::clone(&self.kind);
        if let Some(shared) = self.store.backend().shared() {
            return shared.backlog(&kind).await;
        }
        self.store.read_timed(&self.core, move |tables, _| tables.backlog(&kind)).await
    }

    pub(crate) async fn list(&self, selection: Selection) -> Result<Vec<ListedRow>, StoreError> {
        let kind = Arc::clone(&self.kind);
        match self.store.backend().shared() {
            Some(shared) => shared.list_pending(&kind, selection).await,
            None => {
                let list = move |tables: &RedbBackend| tables.list_pending(&kind, &selection);
                self.store.read_local(&self.core, list).await
            }
        }
    }

    async fn change_parked(&self, id: u64, event: Event<'_>) -> Result<(), PendingError> {
        let not_parked = || PendingError::NotParked { kind: self.kind.to_string(), id };
        let row = self.list(Selection::ParkedWithId(id)).await?.pop().ok_or_else(not_parked)?;
        let life = Life { status: &row.status, recurrence: None, is_marked_here: false };
        if !self.apply(&row, life.after(event, self.core.clock.ms())).await? {
            return Err(not_parked());
        }
        backlog::request_poll(&self.core);
        Ok(())
    }

    /// Stores a transition of a row, and returns whether the row has changed. The write needs no
    /// fence, because it fails if the row's due time has changed since the listing.
    pub(crate) async fn apply(
        &self,
        row: &ListedRow,
        transition: Transition,
    ) -> Result<bool, StoreError> {
        let Some(status) = transition.into_change() else { return Ok(false) };
        let due = status.as_ref().map(|status| status.due);
        let change = PendingChange::Settle { id: row.id, due: row.status.due, status };
        let kind = Arc::clone(&self.kind);
        let op = WriteOp::Pending { kind, key: row.key.as_str().into(), change };
        if self.store.write(vec![op]).await? == Outcome::Stale {
            return Ok(false);
        }
        due.into_iter().for_each(|due| hints::notify_owner(&self.core, &self.kind, &row.key, due));
        Ok(true)
    }
}

impl Kind {
    /// Returns the ID of the store that the cluster uses for this kind, if this node knows it.
    pub(crate) fn store_in_use(&self) -> Option<u128> {
        let routes = self.routes.read();
        routes.file.as_ref().map(|file| file.store).or(routes.database.map(|database| database.0))
    }
}

/// Returns the kinds that have stored messages in a store.
pub(crate) async fn kinds_in(core: &Core, store: &Store) -> Result<Vec<Arc<str>>, StoreError> {
    match store.backend().shared() {
        Some(shared) => shared.pending_kinds().await,
        None => store.read_local(core, RedbBackend::pending_kinds).await,
    }
}

fn describe(row: ListedRow) -> PendingMessage {
    let RowStatus { due, scheduled, attempts, error, .. } = row.status;
    PendingMessage {
        id: row.id,
        key: row.key,
        origin: match row.name {
            None => MessageOrigin::Post,
            Some(name) if name == SCHEDULE_NAME => MessageOrigin::Schedule,
            Some(name) => MessageOrigin::Reminder(name),
        },
        due: match due {
            PARKED => None,
            IMMEDIATE => Some(system_time(scheduled)),
            due => Some(system_time(due)),
        },
        attempts,
        error,
        wire_name: format::wire_name(&row.format).to_owned(),
    }
}
