//! The client side of a shared store, which PostgreSQL and the simulated database have in common: a
//! cache of journal metadata, and the polling that keeps the cache current.

mod cache;
mod polling;

pub(super) use self::cache::MetadataCache;
pub(super) use self::polling::{FollowerOffset, JournalRange, SharedServer, poll};
use super::backend::LogStorage;
use super::{RecordStamp, StoredRecord};

/// Implements [`LogStorage::read_after_checked`], given the records from the number of `after` on.
pub(super) fn records_after(
    log: &impl LogStorage,
    cache: &MetadataCache,
    journal: &str,
    after: RecordStamp,
    mut records: Vec<StoredRecord>,
) -> Option<Vec<StoredRecord>> {
    // Records have no gaps, and retention always keeps the last record. An empty result therefore
    // means that record `after` was lost.
    let is_same = match records.first() {
        Some(first) => first.number > after.number || after.time == 0 || first.time == after.time,
        None => after.number == 0,
    };
    if !is_same {
        cache.rewind(journal, 0);
        // Find out whether the journal was deleted. After an error, the next read finds out.
        drop(log.read_first_format(journal));
        return None;
    }
    records.retain(|record| record.number > after.number);
    Some(records)
}
