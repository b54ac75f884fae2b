//! Metadata cache for the journals that this node uses. The server may have newer values.

use std::sync::Arc;

use parking_lot::{MappedRwLockReadGuard, RwLock, RwLockReadGuard};

use crate::deterministic::HashMap;
use crate::store::backend::JournalInfo;

/// The metadata most recently received from the server.
#[derive(Default)]
pub(crate) struct MetadataCache(RwLock<Contents>);

#[derive(Default)]
struct Contents {
    journals: HashMap<Arc<str>, JournalInfo>,
    formats: HashMap<u16, Arc<str>>,
    /// The server's timestamp of the latest request to retry parked records, across all journals.
    last_retry_request: u64,
}

impl MetadataCache {
    pub(crate) fn journal(&self, name: &str) -> Option<MappedRwLockReadGuard<'_, JournalInfo>> {
        RwLockReadGuard::try_map(self.0.read(), |contents| contents.journals.get(name)).ok()
    }

    pub(crate) fn format(&self, number: u16) -> Option<Arc<str>> {
        self.0.read().formats.get(&number).cloned()
    }

    pub(crate) fn last_retry_request(&self) -> u64 {
        self.0.read().last_retry_request
    }

    pub(crate) fn insert_format(&self, number: u16, name: &Arc<str>) {
        self.0.write().formats.insert(number, Arc::clone(name));
    }

    /// Updates the last record of each journal after a write. A negative number means that the
    /// journal has been deleted.
    pub(crate) fn advance_lasts(&self, journals: &[Arc<str>], lasts: &[i64]) {
        for (journal, last) in journals.iter().zip(lasts) {
            match u64::try_from(*last) {
                Ok(last) => _ = self.advance_last(journal, last),
                Err(_) => self.set_deleted(journal),
            }
        }
    }

    /// Advances the last record of a journal. Returns whether `last` is higher than the cached
    /// value.
    pub(crate) fn advance_last(&self, journal: &str, last: u64) -> bool {
        self.update(journal, |journal| {
            let is_new = last > journal.last;
            journal.last = journal.last.max(last);
            is_new
        })
    }

    /// Rewinds the last record after a failover has lost records. Also clears the cached format,
    /// because the first record, which determines the journal's type, may have been lost too.
    pub(crate) fn rewind(&self, journal: &str, last: u64) {
        self.update(journal, |journal| {
            journal.last = last;
            if !journal.is_deleted() {
                journal.format = None;
            }
        });
    }

    pub(crate) fn set_deleted(&self, journal: &str) {
        self.update(journal, |journal| *journal = JournalInfo::deleted());
    }

    pub(crate) fn set_first(&self, journal: &str, first: u64) {
        self.update(journal, |journal| journal.first = first);
    }

    pub(crate) fn set_first_format(&self, journal: &str, format: &str) {
        self.update(journal, |journal| journal.format = Some(format.into()));
    }

    pub(crate) fn set_confirmed(&self, journal: &str, confirmed: HashMap<Arc<str>, u64>) {
        self.update(journal, |journal| journal.confirmed = confirmed);
    }

    /// Records the timestamp of a request to retry parked records. Returns whether the request is
    /// newer than the cached request.
    pub(crate) fn record_retry_request(&self, at: u64) -> bool {
        let mut contents = self.0.write();
        let is_new = at > contents.last_retry_request;
        contents.last_retry_request = contents.last_retry_request.max(at);
        is_new
    }

    /// Evicts closed journals beyond `MAX_CLOSED`. Some closed journals stay cached, so that a
    /// program that opens a journal for each request does not query the journal's type each time.
    pub(crate) fn evict_closed(&self, is_open: impl Fn(&str) -> bool) {
        let mut closed = 0;
        self.0.write().journals.retain(|name, journal| {
            if is_open(name) {
                return true;
            }
            // Only the followers of open journals are refreshed.
            journal.confirmed = HashMap::default();
            closed += 1;
            closed <= MAX_CLOSED
        });
    }

    fn update<T>(&self, journal: &str, apply: impl FnOnce(&mut JournalInfo) -> T) -> T {
        let mut contents = self.0.write();
        match contents.journals.get_mut(journal) {
            Some(journal) => apply(journal),
            None => apply(contents.journals.entry(journal.into()).or_default()),
        }
    }
}

/// The maximum number of closed journals in the cache, about 200 kB.
const MAX_CLOSED: usize = 1_024;
