//! Transactions: appends to some journals, and that a record is handled, all or nothing.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use super::receive::{AtHand, Noted};
use super::{Journal, JournalError};
use crate::codec::RemoteMessage;
use crate::node::Context;
use crate::store::{Outcome, Step, Store, StoreError};

/// Writes to the journals of one store that are done together, or not at all.
///
/// With [`handled`](Self::handled), what an actor does with a record of a journal that it follows
/// is done exactly once.
#[must_use = "nothing is written before `commit`"]
pub struct Transaction {
    store: Store,
    steps: Vec<Step>,
    at_hand: Option<Arc<AtHand>>,
    /// Look whether journals have messages of these types, where the server alone knows that.
    checks: Vec<Check>,
}

type Check = Box<dyn Fn() -> Checked + Send + Sync>;
type Checked = Pin<Box<dyn Future<Output = Result<(), JournalError>> + Send>>;

/// What has become of a transaction, for those who do something beside it, such as count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Committed {
    /// It is durable.
    Now,
    /// Nothing was written: the record was handled before, by a run that ended before it could say
    /// so.
    Before,
}

impl Store {
    /// Begins a transaction.
    pub fn transaction(&self) -> Transaction {
        Transaction { store: self.clone(), steps: Vec::new(), at_hand: None, checks: Vec::new() }
    }
}

impl Transaction {
    /// Appends a message.
    ///
    /// # Errors
    /// [`JournalError`]: the message cannot be written, or the journal is in another store. What was added
    /// before stands.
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

    /// Notes that the record at hand is handled; nothing, if the actor handles another message, or
    /// a record that is [shared](Journal::share).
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

    /// Writes all of it, and waits until it is durable.
    ///
    /// # Errors
    /// [`StoreError`]: it may or may not be written. If a record is at hand, return the error: the actor gets
    /// it again, and then learns whether it was.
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
            // A refused write is an error.
            Outcome::Written(_)
            | Outcome::Refused { .. }
            | Outcome::Stale
            | Outcome::Merged { .. } => Committed::Now,
            Outcome::WasHandled => Committed::Before,
        })
    }
}

debug_by!(Transaction, |it| steps: it.steps.len());
