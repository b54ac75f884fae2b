//! Transactions: atomic appends to several journals, optionally together with a follower's
//! position.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use super::receive::{CommitStatus, InFlightRecord};
use super::{Journal, JournalError};
use crate::codec::RemoteMessage;
use crate::node::Context;
use crate::store::{Outcome, Store, StoreError, WriteOp};

/// An atomic set of writes to the journals of one store. Created by [`Store::transaction`].
///
/// The writes are collected in memory, and the store is not locked in the meantime. Dropping the
/// transaction without calling [`commit`](Self::commit) discards the writes.
///
/// With [`handled`](Self::handled), a follower commits the effect of a record together with its
/// position, so the effect is applied exactly once.
///
/// # Failures
///
/// A transaction is never written partially. If `commit` returns an error, either all of the writes
/// took effect or none, and the error does not always show which.
///
/// # Examples
///
/// A handler that appends one bill for each record, even if a record is delivered again:
///
/// ```no_run
/// use tellwire::node::Context;
/// use tellwire::journal::{Committed, Journal, JournalError, Store};
///
/// async fn bill(
///     store: &Store,
///     bills: &Journal<String>,
///     visit: String,
///     cx: &mut Context,
/// ) -> Result<(), JournalError> {
///     let transaction = store.transaction().append(bills, &format!("bill for {visit}"))?;
///     if transaction.handled(cx).commit().await? == Committed::Before {
///         println!("{visit} was already billed");
///     }
///     Ok(())
/// }
/// ```
#[must_use = "nothing is written before `commit`"]
pub struct Transaction {
    store: Store,
    ops: Vec<WriteOp>,
    in_flight: Option<Arc<InFlightRecord>>,
    /// Deferred checks of the journals' message types. With a shared store, only the server knows
    /// the types.
    checks: Vec<TypeCheck>,
    /// The actions that run once the transaction has been written.
    after_commit: Vec<Box<dyn FnOnce() + Send + Sync>>,
}

type TypeCheck = Box<dyn Fn() -> TypeCheckFuture + Send + Sync>;
type TypeCheckFuture = Pin<Box<dyn Future<Output = Result<(), JournalError>> + Send>>;

/// The result of a successful commit. Use the result to skip side effects outside the transaction,
/// such as counting, for a duplicate record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Committed {
    /// The transaction was written and is durable.
    Now,
    /// Nothing was written, because the record is a duplicate. An earlier run committed the record,
    /// but ended before confirming it to the journal.
    Before,
}

impl Store {
    /// Begins a transaction.
    pub fn transaction(&self) -> Transaction {
        Transaction {
            store: self.clone(),
            ops: Vec::new(),
            in_flight: None,
            checks: Vec::new(),
            after_commit: Vec::new(),
        }
    }
}

impl Transaction {
    /// Adds an append of `message` to the transaction.
    ///
    /// # Errors
    ///
    /// Returns `JournalError` if the message cannot be encoded or is too large, or if the journal
    /// belongs to another store. The transaction is then dropped, and nothing is written.
    pub fn append<M: RemoteMessage>(
        mut self,
        journal: &Journal<M>,
        message: &M,
    ) -> Result<Self, JournalError> {
        if !journal.store.ptr_eq(&self.store) {
            return Err(JournalError::OtherStore { name: journal.name.to_string() });
        }
        self.ops.push(journal.append_op(message)?);
        if self.store.capabilities().is_shared {
            let journal = journal.clone();
            self.checks.push(Box::new(move || {
                let journal = journal.clone();
                Box::pin(async move { journal.check_stored_type().await })
            }));
        }
        Ok(self)
    }

    #[cfg(feature = "entities")]
    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    /// Adds an operation, and an action to run after the commit.
    #[cfg(feature = "entities")]
    pub(crate) fn with_op(
        mut self,
        op: WriteOp,
        after_commit: impl FnOnce() + Send + Sync + 'static,
    ) -> Self {
        self.ops.push(op);
        self.after_commit.push(Box::new(after_commit));
        self
    }

    /// Marks the record that the actor is processing as handled, as part of the transaction.
    ///
    /// No position is written if the current message is not a journal record. The members of a
    /// [worker group](Journal::share) have no position, so there the commit fails with
    /// [`StoreError::SharedRecord`].
    pub fn handled(mut self, cx: &Context) -> Self {
        let handling = cx.handling().map(Arc::clone);
        self.in_flight =
            handling.and_then(|handling| handling.as_any().downcast::<InFlightRecord>().ok());
        self
    }

    /// Writes the transaction atomically, and waits until the write is durable.
    ///
    /// # Errors
    ///
    /// Returns `StoreError` if the commit fails, in which case the transaction may or may not have
    /// been written. A follower should return the error from its handler. The record is then
    /// redelivered, and the next commit shows whether the first commit succeeded.
    ///
    /// # Cancel safety
    ///
    /// This method is not cancel safe. If the future is dropped, the transaction may still be
    /// written, but never partially. A follower that drops the future, for example after a timeout,
    /// must return an error from its handler. Otherwise, the record counts as handled even if
    /// nothing was written.
    pub async fn commit(mut self) -> Result<Committed, StoreError> {
        if let Some(record) = &self.in_flight {
            self.ops.push(record.handled_op(&self.store)?);
        }
        let set_status = |status| {
            if let Some(record) = &self.in_flight {
                record.set_commit_status(status);
            }
        };
        for check in self.checks {
            check().await.map_err(|error| {
                if let JournalError::Store(_) = error {
                    set_status(CommitStatus::Unknown);
                }
                match error {
                    JournalError::Store(error @ StoreError::Deleted { .. }) => error,
                    error => self.store.backend().store_error(&error.to_string()),
                }
            })?;
        }
        let outcome =
            self.store.write(self.ops).await.inspect_err(|_| set_status(CommitStatus::Unknown))?;
        for action in self.after_commit {
            action();
        }
        if let Some(in_flight) = &self.in_flight {
            let is_refused = matches!(outcome, Outcome::AlreadyHandled);
            in_flight
                .on_commit_result(&self.store, is_refused)
                .await
                .inspect_err(|_| set_status(CommitStatus::Unknown))?;
        }
        set_status(CommitStatus::Committed);
        Ok(match outcome {
            // A refused write has already been returned as an error.
            Outcome::Written(_)
            | Outcome::Refused { .. }
            | Outcome::Stale
            | Outcome::Merged { .. } => Committed::Now,
            Outcome::AlreadyHandled => Committed::Before,
        })
    }
}

debug_by!(Transaction, |transaction| ops: transaction.ops.len());
