//! The in-flight record: [`InFlightRecord`] tracks the record that an actor is processing, and
//! whether a transaction has committed the record.

use std::any::Any;
use std::sync::Arc;

use parking_lot::Mutex;

use super::{Subscription, key_with_name, stored_key};
use crate::event::Reason;
use crate::node::peer::reply_to::{CompletionCallback, Unhandled};
use crate::store::{Gaps, RecordStamp, Store, StoreError, WriteOp, retry_key};

/// The record that an actor is processing. Acts as the reply target of the message, and is notified
/// when the handler ends.
pub(in crate::service::journal) struct InFlightRecord {
    pub(super) subscription: Arc<Subscription>,
    pub(in crate::service::journal) stamp: RecordStamp,
    /// Whether the record is a single follower's parked record, which lies before its position.
    pub(super) is_retry: bool,
    commit_status: Mutex<CommitStatus>,
}

/// Whether a store has recorded that a record is handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(in crate::service::journal) enum CommitStatus {
    #[default]
    Uncommitted,
    /// The store failed, so the transaction may or may not be committed.
    Unknown,
    Committed,
}

impl InFlightRecord {
    pub(super) fn new(subscription: Arc<Subscription>, stamp: RecordStamp, is_retry: bool) -> Self {
        Self { subscription, stamp, is_retry, commit_status: Mutex::default() }
    }

    /// Notes the result of a transaction for this record. `CommitStatus::Committed` is final.
    pub(in crate::service::journal) fn set_commit_status(&self, commit_status: CommitStatus) {
        let mut current = self.commit_status.lock();
        if *current != CommitStatus::Committed {
            *current = commit_status;
        }
    }

    /// Returns the operation that marks this record as handled, and refuses its write if the record
    /// was handled before.
    pub(in crate::service::journal) fn handled_op(
        &self,
        store: &Store,
    ) -> Result<WriteOp, StoreError> {
        if self.subscription.is_shared && !self.is_retry {
            return Err(StoreError::SharedRecord);
        }
        let stopped = || store.backend().store_error("this node has stopped");
        let key = self.stored_key(store).ok_or_else(stopped)?;
        let (key, gaps, previous_committed) = if self.is_retry {
            (retry_key(&key, self.stamp), Gaps::new(), 0)
        } else {
            (key, self.gaps(), self.last_committed())
        };
        let RecordStamp { time, number } = self.stamp;
        Ok(WriteOp::SetPosition { key, time, number, gaps, is_first: true, previous_committed })
    }

    /// Returns the ranges of earlier records that the actor is not known to have handled.
    fn gaps(&self) -> Gaps {
        let mut position = self.subscription.position();
        position.mark_handled(self.stamp);
        position.gaps
    }

    /// Returns the key under which `store` keeps the actor's position, or `None` if the node has
    /// stopped.
    pub(super) fn stored_key(&self, store: &Store) -> Option<Arc<str>> {
        let Subscription { receiver, key, .. } = &*self.subscription;
        let core = receiver.upgrade()?.core.upgrade()?;
        // The subscription's key lacks the name if the node's offset store is a file.
        Some(match &self.subscription.state.lock().name {
            Some(name) if store.capabilities().is_shared => key_with_name(key, name).into(),
            _ => stored_key(store, key, core.address()),
        })
    }
}

impl CompletionCallback for InFlightRecord {
    fn complete(self: Arc<Self>, result: Result<(), Unhandled>) {
        let commit_status = *self.commit_status.lock();
        let result = result.or_else(|unhandled| match commit_status {
            CommitStatus::Uncommitted => Err(unhandled),
            // The record is not the cause, and must not be parked. The transaction may have
            // committed, so a retry of the parked record could apply its effect twice.
            CommitStatus::Unknown => {
                let detail =
                    unhandled.detail.unwrap_or_else(|| "the actor's store failed".to_owned());
                Err(Unhandled { reason: STORE_FAILED, detail: Some(detail) })
            }
            CommitStatus::Committed => Ok(()),
        });
        self.subscription.on_record_finished(&self, result);
    }

    fn as_any(self: Arc<Self>) -> Arc<dyn Any + Send + Sync> {
        self
    }
}

/// The reason reported when the actor's store has failed. This reason does not count as an attempt.
pub(super) const STORE_FAILED: Reason = Reason::MailboxFull;
