//! Stored messages for operators: lists the reminders and posts of a kind, and retries or discards
//! parked messages.

use std::time::SystemTime;

use crate::format;
use crate::service::entity::host::stored::PendingMessages;
use crate::service::entity::storage::delays::last_error;
use crate::service::entity::storage::lifecycle::{Event, Life};
use crate::service::entity::storage::{parked, request};
use crate::service::journal::StoreError;
use crate::store::pending::{IMMEDIATE, PARKED, RowStatus, SCHEDULE_NAME, URGENT};
use crate::store::pending_listing::{ListedRow, Selection};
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
    /// The kind declares a [`schedule`](crate::entity::EntitiesBuilder::schedule) for the key.
    Schedule,
    /// An entity has sent a [request](crate::node::Context::request), and waits for the outcome.
    Request,
    /// An entity has [started a task](crate::node::Context::start_task).
    Task,
    /// An entity has [cancelled a task](crate::node::Context::cancel_task).
    Cancellation,
    /// A request or a task of the entity has ended.
    Outcome,
}

/// The error returned when stored messages cannot be listed, retried or discarded.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum PendingError {
    /// The kind was started without [`persist_in`](crate::entity::EntitiesBuilder::persist_in).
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

impl PendingMessages {
    pub(crate) async fn of_entity(&self, key: &str) -> Result<Vec<PendingMessage>, PendingError> {
        Ok(self.list(Selection::Entity(key.into())).await?.into_iter().map(describe).collect())
    }

    pub(crate) async fn parked(&self) -> Result<Vec<PendingMessage>, PendingError> {
        Ok(self.list(Selection::Parked).await?.into_iter().map(describe).collect())
    }

    /// Lists messages, each with its sender as `kind/key` if it is a request or a task.
    #[cfg(feature = "admin")]
    pub(crate) async fn with_senders(
        &self,
        selection: Selection,
    ) -> Result<Vec<(PendingMessage, Option<String>)>, PendingError> {
        /// Each sender takes a read of a payload, which must not make the listing time out.
        const MAX_TIME: std::time::Duration = std::time::Duration::from_secs(2);

        let rows = self.list(selection).await?;
        let mut senders = vec![None; rows.len()];
        let reading = async {
            for (row, sender) in rows.iter().zip(&mut senders) {
                // The read fails if the request has ended since the listing.
                let read = request::Requester::read(&self.store, &self.kind, row).await;
                *sender = read.ok().flatten().map(|from| format!("{}/{}", from.kind, from.key));
            }
        };
        drop(tokio::time::timeout(MAX_TIME, reading).await);
        Ok(rows.into_iter().map(describe).zip(senders).collect())
    }

    pub(crate) async fn retry(&self, id: u64) -> Result<(), PendingError> {
        self.change_parked(id, Event::Retry).await
    }

    pub(crate) async fn discard(&self, id: u64) -> Result<(), PendingError> {
        self.change_parked(id, Event::Cancel).await
    }

    async fn change_parked(&self, id: u64, event: Event<'_>) -> Result<(), PendingError> {
        let not_parked = || PendingError::NotParked { kind: self.kind.to_string(), id };
        let row = self.list(Selection::ParkedWithId(id)).await?.pop().ok_or_else(not_parked)?;
        let life = Life { status: &row.status, recurrence: None, is_marked_here: false };
        if !self.apply(&row, life.after(event, self.core.clock.ms())).await? {
            return Err(not_parked());
        }
        parked::request_poll(&self.core);
        Ok(())
    }
}

fn describe(row: ListedRow) -> PendingMessage {
    let RowStatus { due, scheduled, attempts, .. } = row.status;
    let error = last_error(&row.status).map(str::to_owned);
    PendingMessage {
        id: row.id,
        key: row.key,
        origin: match row.name {
            None => match &*row.format {
                request::REQUEST => MessageOrigin::Request,
                request::TASK => MessageOrigin::Task,
                request::CANCEL | request::CANCEL_ONE => MessageOrigin::Cancellation,
                request::OUTCOME => MessageOrigin::Outcome,
                _ => MessageOrigin::Post,
            },
            Some(name) if name == SCHEDULE_NAME => MessageOrigin::Schedule,
            Some(name) => MessageOrigin::Reminder(name),
        },
        due: match due {
            PARKED => None,
            IMMEDIATE | URGENT => Some(system_time(scheduled)),
            due => Some(system_time(due)),
        },
        attempts,
        error,
        wire_name: format::wire_name(&row.format).to_owned(),
    }
}
