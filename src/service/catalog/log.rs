//! The change log: the latest value of each catalog entry, in the order of the changes.

use std::collections::BTreeMap;

use super::pdu::{Cursor, Page};
use crate::deterministic::HashMap;
use crate::service::state::pdu::{Content, Entry};

/// The state and the key of an entry.
pub(super) type EntryId = (String, String);

pub(super) struct ChangeLog {
    /// The position after the latest change.
    head: Cursor,
    versions: HashMap<EntryId, u64>,
    by_version: BTreeMap<u64, Entry>,
    tombstones: usize,
}

impl ChangeLog {
    pub(super) fn new(id: u64) -> Self {
        let head = Cursor { log: id, version: 0 };
        Self { head, versions: HashMap::default(), by_version: BTreeMap::new(), tombstones: 0 }
    }

    pub(super) fn head(&self) -> Cursor {
        self.head
    }

    /// Sets the value of an entry, or removes the entry. An unchanged value is not logged.
    pub(super) fn record(&mut self, id: EntryId, value: Option<Content>) {
        let content = value.unwrap_or(Content::TOMBSTONE);
        let version = self.versions.get(&id);
        let previous = version.and_then(|version| self.by_version.get(version));
        if previous.map_or(&Content::TOMBSTONE, |entry| &entry.content) == &content {
            return;
        }
        let previous = version.and_then(|version| self.by_version.remove(version));
        self.tombstones -= usize::from(previous.as_ref().is_some_and(is_tombstone));
        self.head.version += 1;
        let version = self.head.version;
        let entry =
            Entry { state: id.0.clone(), key: id.1.clone(), version, content, format: None };
        self.tombstones += usize::from(is_tombstone(&entry));
        self.by_version.insert(version, entry);
        self.versions.insert(id, version);
        if 2 * self.tombstones > self.by_version.len() + SPARE_TOMBSTONES {
            self.compact();
        }
    }

    /// Returns the changes after `cursor`, up to about `max_bytes`.
    pub(super) fn page(&self, cursor: Cursor, max_bytes: usize) -> Page {
        let after = if cursor.log == self.head.log { cursor.version } else { 0 };
        let mut entries: Vec<Entry> = Vec::new();
        let mut bytes = 0;
        for (_, entry) in self.by_version.range(after.saturating_add(1)..) {
            bytes += size_of_entry(entry);
            if let Some(last) = entries.last().filter(|_| bytes > max_bytes) {
                let next = Cursor { version: last.version, ..self.head };
                return Page { entries, next, is_last: false };
            }
            entries.push(entry.clone());
        }
        Page { entries, next: self.head, is_last: true }
    }

    /// Drops all tombstones. A client may have missed some of them, so the log gets a new id.
    fn compact(&mut self) {
        self.by_version.retain(|_, entry| !is_tombstone(entry));
        self.versions.retain(|_, version| self.by_version.contains_key(version));
        self.tombstones = 0;
        self.head.log = self.head.log.wrapping_add(1);
    }
}

pub(super) fn is_tombstone(entry: &Entry) -> bool {
    matches!(entry.content, Content::Removed { .. })
}

/// Returns an upper bound for the encoded size of an entry, in bytes.
pub(super) fn size_of_entry(entry: &Entry) -> usize {
    let content = match &entry.content {
        Content::Value { wire_name, bytes } => wire_name.len() + bytes.len(),
        Content::Removed { .. } => 0,
    };
    entry.state.len() + entry.key.len() + content + 32
}

/// The number of tombstones beyond the number of values that the log tolerates.
const SPARE_TOMBSTONES: usize = 1_024;

#[cfg(test)]
mod tests {
    use super::*;

    fn id(key: usize) -> EntryId {
        ("state".to_owned(), key.to_string())
    }

    fn value(number: u8) -> Option<Content> {
        Some(Content::encode("bincode:u8", &number))
    }

    fn keys(page: &Page) -> Vec<&str> {
        page.entries.iter().map(|entry| &*entry.key).collect()
    }

    #[test]
    fn pages_contain_only_the_latest_changes() {
        let mut log = ChangeLog::new(7);
        for key in 0..3 {
            log.record(id(key), value(0));
        }
        let first = log.page(Cursor::default(), 1);
        assert_eq!((keys(&first), first.is_last), (vec!["0"], false));
        let rest = log.page(first.next, usize::MAX);
        assert_eq!((keys(&rest), rest.is_last), (vec!["1", "2"], true));
        for (key, value) in [(2, value(0)), (1, value(1)), (0, None), (1, value(2)), (9, None)] {
            log.record(id(key), value);
        }
        assert_eq!(keys(&log.page(rest.next, usize::MAX)), ["0", "1"]);
    }

    #[test]
    fn compaction_bounds_the_log_and_restarts_its_readers() {
        let mut log = ChangeLog::new(7);
        log.record(id(0), value(0));
        let cursor = log.head();
        for key in 1..10_000 {
            log.record(id(key), value(0));
            log.record(id(key), None);
        }
        assert!(log.versions.len() <= SPARE_TOMBSTONES + 3);
        let page = log.page(cursor, usize::MAX);
        assert!(page.next.log != cursor.log && keys(&page).contains(&"0"));
    }
}
