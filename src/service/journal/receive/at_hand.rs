//! The record that an actor is at work with, and whether a store has noted it: [`AtHand`].

use std::any::Any;
use std::sync::Arc;

use parking_lot::Mutex;

use super::{Subscription, key_in};
use crate::event::Reason;
use crate::node::peer::reply_to::{Handling, Unhandled};
use crate::store::{Gaps, Store};

/// The record that an actor has: who waits for it in place of an asker.
pub(in crate::service::journal) struct AtHand {
    pub(super) subscription: Arc<Subscription>,
    pub(in crate::service::journal) time: u64,
    pub(in crate::service::journal) number: u64,
    noted: Mutex<Noted>,
}

/// Whether a store has noted that a record is handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(in crate::service::journal) enum Noted {
    #[default]
    No,
    /// The store has failed meanwhile.
    Maybe,
    Yes,
}

impl AtHand {
    pub(super) fn new(subscription: Arc<Subscription>, (time, number): (u64, u64)) -> Self {
        Self { subscription, time, number, noted: Mutex::default() }
    }

    /// Notes what has become of a transaction that the record is part of.
    pub(in crate::service::journal) fn note(&self, noted: Noted) {
        let mut known = self.noted.lock();
        if *known != Noted::Yes {
            *known = noted;
        }
    }

    /// Returns the records before this one that the actor is not known to have handled.
    pub(in crate::service::journal) fn gaps(&self) -> Gaps {
        let mut position = self.subscription.position();
        position.note((self.time, self.number));
        position.gaps
    }

    /// Returns by which key a store knows which actor follows which journal; none if it shares the
    /// records with others.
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
            // That is not the fault of the record. If it were set aside, it might be done twice.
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

/// Why a record is not handled if the store of its actor has failed. It costs no try.
pub(super) const STORE_FAILED: Reason = Reason::MailboxFull;
