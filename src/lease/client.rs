//! A node's contact with a lease backend, which all of its holders share.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::Lease;
use crate::deterministic::HashMap;

/// A lease backend, with the history of its answers to this node.
#[derive(Debug, Clone)]
pub(crate) struct LeaseClient {
    pub(super) backend: Arc<dyn Lease>,
    contact: Arc<Contact>,
}

/// A node's contacts with its backends, by [`Lease::id`].
#[derive(Default)]
pub(crate) struct LeaseClients(Mutex<HashMap<Option<String>, Arc<Contact>>>);

#[derive(Debug, Default)]
struct Contact {
    /// The period in which the backend has answered every request.
    answering: Mutex<Option<RangeInclusive<Instant>>>,
}

impl LeaseClients {
    pub(crate) fn get(&self, backend: Arc<dyn Lease>) -> LeaseClient {
        let id = backend.id();
        let contact = Arc::clone(self.0.lock().entry(id).or_default());
        LeaseClient { backend, contact }
    }
}

impl LeaseClient {
    /// Returns whether the backend has been answering for long enough that any live holder has had
    /// time to renew its lease.
    pub(crate) fn has_steady_contact(&self) -> bool {
        self.contact.answering.lock().as_ref().is_some_and(|period| {
            *period.end() >= *period.start() + RENEWAL_GRACE && is_current(period)
        })
    }

    /// Extends or ends the period in which the backend has answered.
    pub(super) fn record_result(&self, has_answered: bool) {
        let now = Instant::now();
        let mut answering = self.contact.answering.lock();
        let since = answering.take().filter(is_current).map_or(now, |period| *period.start());
        *answering = has_answered.then_some(since..=now);
    }
}

fn is_current(period: &RangeInclusive<Instant>) -> bool {
    period.end().elapsed() < MAX_SILENCE
}

/// The time that a holder needs to renew its lease after an outage, in which its last request hung.
const RENEWAL_GRACE: Duration = Duration::from_secs(7);
/// The time between two answers that may hide an outage. A shorter outage lets no lease expire.
const MAX_SILENCE: Duration = Duration::from_secs(4);
