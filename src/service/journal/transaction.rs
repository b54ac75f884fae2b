//! Transactions: atomic appends to several journals, optionally together with a follower's
//! position.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use super::receive::{AtHand, Noted};
use super::{Journal, JournalError};
use crate::codec::RemoteMessage;
use crate::node::Context;
use crate::store::{Outcome, Step, Store, StoreError};

/// An atomic set of writes to the journals of one store.
///
/// With [`handled`](Self::handled), a follower commits the effect of a record together with its
/// position, so the effect is applied exactly once.
#[must_use = "nothing is written before `commit`"]
pub struct Transaction {
    store: Store,
    steps: Vec<Step>,
    at_hand: Option<Arc<AtHand>>,
    /// Deferred checks of the journals' message types. With a shared store, only the server knows
    /// the types.
    checks: Vec<Check>,
}

type Check = Box<dyn Fn() -> Checked + Send + Sync>;
type Checked = Pin<Box<dyn Future<Output = Result<(), JournalError>> + Send>>;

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
        Transaction { store: self.clone(), steps: Vec::new(), at_hand: None, checks: Vec::new() }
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
        if !journal.store.is(&self.store) {
            return Err(JournalError::OtherStore { name: journal.name.to_string() });
        }
        self.steps.push(journal.step(message)?);
        if self.store.tables().shared().is_some() {
            let journal = journal.clone();
            self.checks.push(Box::new(move || {
                let journal = journal.clone();
                Box::pin(async move { journal.check().await })
            }));
        }
        Ok(self)
    }

    /// Marks the record that the actor is processing as handled, as part of the transaction.
    ///
    /// No position is written if the current message is not a journal record, or if the record is
    /// [shared](Journal::share).
    pub fn handled(mut self, cx: &Context) -> Self {
        let handling = cx.handling().map(Arc::clone);
        let at_hand = handling.and_then(|it| it.as_any().downcast::<AtHand>().ok());
        let key = at_hand.as_ref().and_then(|it| it.key_in(&self.store));
        if let Some((at_hand, key)) = at_hand.as_ref().zip(key) {
            let (time, number, behind) = (at_hand.time, at_hand.number, at_hand.behind());
            let gaps = at_hand.gaps();
            self.steps.push(Step::Handled { key, time, number, gaps, is_first: true, behind });
        }
        self.at_hand = at_hand;
        self
    }

    /// Writes the transaction atomically, and waits until the write is durable.
    ///
    /// # Errors
    ///
    /// Returns `StoreError` if the commit fails, in which case the transaction may or may not have
    /// been written. A follower should return the error from its handler. The record is then
    /// redelivered, and the next commit shows whether the first commit succeeded.
    pub async fn commit(self) -> Result<Committed, StoreError> {
        let note = |noted| self.at_hand.iter().for_each(|it| it.note(noted));
        for check in self.checks {
            check().await.map_err(|error| {
                if let JournalError::Store(_) = error {
                    note(Noted::Maybe);
                }
                self.store.tables().error_of(&error.to_string())
            })?;
        }
        let is_noted = self.steps.iter().any(|step| matches!(step, Step::Handled { .. }));
        let outcome = self.store.write(self.steps).await.inspect_err(|_| note(Noted::Maybe))?;
        if let Some(at_hand) = self.at_hand.as_ref().filter(|_| is_noted) {
            let is_refused = matches!(outcome, Outcome::WasHandled);
            at_hand.committed(&self.store, is_refused).await.inspect_err(|_| note(Noted::Maybe))?;
        }
        note(Noted::Yes);
        Ok(match outcome {
            // A refused write has already been returned as an error.
            Outcome::Written(_)
            | Outcome::Refused { .. }
            | Outcome::Stale
            | Outcome::Merged { .. } => Committed::Now,
            Outcome::WasHandled => Committed::Before,
        })
    }
}

debug_by!(Transaction, |it| steps: it.steps.len());
