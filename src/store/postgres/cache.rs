//! Metadata cache for the journals that this node uses. The server may have newer values.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::{MappedRwLockReadGuard, RwLock, RwLockReadGuard};

use super::Shared;
use crate::store::backend::{JournalCache, JournalInfo};

/// The metadata most recently received from the server.
#[derive(Default)]
pub(super) struct Known(RwLock<Contents>);

#[derive(Default)]
struct Contents {
    journals: HashMap<Arc<str>, JournalInfo>,
    formats: HashMap<u16, Arc<str>>,
    /// The server's timestamp of the latest request to retry parked records, across all journals.
    asked: u64,
}

impl JournalCache for Shared {
    fn journal(&self, name: &str) -> Option<MappedRwLockReadGuard<'_, JournalInfo>> {
        RwLockReadGuard::try_map(self.known.0.read(), |contents| contents.journals.get(name)).ok()
    }
}

impl Known {
    pub(super) fn format(&self, number: u16) -> Option<Arc<str>> {
        self.0.read().formats.get(&number).cloned()
    }

    pub(super) fn asked(&self) -> u64 {
        self.0.read().asked
    }

    pub(super) fn note_format(&self, number: u16, name: &Arc<str>) {
        self.0.write().formats.insert(number, Arc::clone(name));
    }

    /// Updates the last record of each journal after a write.
    pub(super) fn note_lasts(&self, names: &[(Arc<str>, Option<String>)], lasts: &[i64]) {
        for ((journal, _), last) in names.iter().zip(lasts) {
            self.note_last(journal, u64::try_from(*last).unwrap_or(0));
        }
    }

    /// Advances the last record of a journal. Returns whether `last` is higher than the cached
    /// value.
    pub(super) fn note_last(&self, journal: &str, last: u64) -> bool {
        self.change(journal, |journal| {
            let is_new = last > journal.last;
            journal.last = journal.last.max(last);
            is_new
        })
    }

    /// Rewinds the last record after a failover has lost records. Also clears the cached format,
    /// because the first record, which determines the journal's type, may have been lost too.
    pub(super) fn go_back(&self, journal: &str, last: u64) {
        self.change(journal, |journal| (journal.last, journal.format) = (last, None));
    }

    pub(super) fn note_first(&self, journal: &str, first: u64) {
        self.change(journal, |journal| journal.first = first);
    }

    pub(super) fn note_first_format(&self, journal: &str, format: &str) {
        self.change(journal, |journal| journal.format = Some(format.into()));
    }

    pub(super) fn note_confirmed(&self, journal: &str, confirmed: HashMap<Arc<str>, u64>) {
        self.change(journal, |journal| journal.confirmed = confirmed);
    }

    /// Records the timestamp of a request to retry parked records. Returns whether the request is
    /// newer than the cached request.
    pub(super) fn note_asked(&self, at: u64) -> bool {
        let mut contents = self.0.write();
        let is_new = at > contents.asked;
        contents.asked = contents.asked.max(at);
        is_new
    }

    /// Evicts closed journals beyond `MAX_CLOSED`. Some closed journals stay cached, so that a
    /// program that opens a journal for each request does not query the journal's type each time.
    pub(super) fn evict_closed(&self, is_open: impl Fn(&str) -> bool) {
        let mut closed = 0;
        self.0.write().journals.retain(|name, journal| {
            if is_open(name) {
                return true;
            }
            // Only the followers of open journals are refreshed.
            journal.confirmed = HashMap::new();
            closed += 1;
            closed <= MAX_CLOSED
        });
    }

    fn change<T>(&self, journal: &str, change: impl FnOnce(&mut JournalInfo) -> T) -> T {
        let mut contents = self.0.write();
        match contents.journals.get_mut(journal) {
            Some(journal) => change(journal),
            None => change(contents.journals.entry(journal.into()).or_default()),
        }
    }
}

/// The maximum number of closed journals in the cache, about 200 kB.
const MAX_CLOSED: usize = 1_024;
