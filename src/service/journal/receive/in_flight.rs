//! The in-flight record: [`AtHand`] tracks the record that an actor is processing, and whether a
//! transaction has committed the record.

use std::any::Any;
use std::sync::Arc;

use parking_lot::Mutex;

use super::{Subscription, key_in};
use crate::event::Reason;
use crate::node::peer::reply_to::{Handling, Unhandled};
use crate::store::{Gaps, Store};

/// The record that an actor is processing. Takes the place of an asker, and is notified when the
/// handler ends.
pub(in crate::service::journal) struct AtHand {
    pub(super) subscription: Arc<Subscription>,
    pub(in crate::service::journal) time: u64,
    pub(in crate::service::journal) number: u64,
    noted: Mutex<Noted>,
}

/// Whether a store has recorded that a record is handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(in crate::service::journal) enum Noted {
    #[default]
    No,
    /// The store failed, so the transaction may or may not be committed.
    Maybe,
    Yes,
}

impl AtHand {
    pub(super) fn new(subscription: Arc<Subscription>, (time, number): (u64, u64)) -> Self {
        Self { subscription, time, number, noted: Mutex::default() }
    }

    /// Notes the result of a transaction for this record. `Noted::Yes` is final.
    pub(in crate::service::journal) fn note(&self, noted: Noted) {
        let mut known = self.noted.lock();
        if *known != Noted::Yes {
            *known = noted;
        }
    }

    /// Returns the ranges of earlier records that the actor is not known to have handled.
    pub(in crate::service::journal) fn gaps(&self) -> Gaps {
        let mut position = self.subscription.position();
        position.note((self.time, self.number));
        position.gaps
    }

    /// Returns the key under which `store` keeps the actor's position, or `None` if the
    /// subscription is shared or the node has stopped.
    pub(in crate::service::journal) fn key_in(&self, store: &Store) -> Option<Arc<str>> {
        let Subscription { followed, key, is_shared, .. } = &*self.subscription;
        let core = followed.upgrade().and_then(|it| it.core.upgrade()).filter(|_| !is_shared)?;
        Some(key_in(store, key, core.address()))
    }
}

impl Handling for AtHand {
    fn ended(self: Arc<Self>, how: Result<(), Unhandled>) {
        let noted = *self.noted.lock();
        let how = how.or_else(|unhandled| match noted {
            Noted::No => Err(unhandled),
            // The record is not the cause, and must not be parked. The transaction may have
            // committed, so a retry of the parked record could apply its effect twice.
            Noted::Maybe => {
                let why = unhandled.why.unwrap_or_else(|| "its store has failed".to_owned());
                Err(Unhandled { reason: STORE_FAILED, why: Some(why) })
            }
            Noted::Yes => Ok(()),
        });
        self.subscription.ended(&self, how);
    }

    fn as_any(self: Arc<Self>) -> Arc<dyn Any + Send + Sync> {
        self
    }
}

/// The reason reported when the actor's store has failed. This reason does not count as an attempt.
pub(super) const STORE_FAILED: Reason = Reason::MailboxFull;
