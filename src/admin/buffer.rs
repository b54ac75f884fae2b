//! Bounded buffer of numbered entries, with long polling.
//!
//! The sequence numbers let a query wait for the next entry, and resume where the previous query
//! ended.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::query::Cursor;

/// A bounded buffer of the most recent entries of type `T`.
pub(super) struct EntryBuffer<T> {
    entries: Mutex<Entries<T>>,
    added: Notify,
    /// The maximum number of retained entries.
    capacity: usize,
}

struct Entries<T> {
    latest: VecDeque<Entry<T>>,
    /// The sequence number of the latest entry.
    last: u64,
    /// The total size of the retained entries, in bytes.
    bytes: usize,
}

struct Entry<T> {
    number: u64,
    bytes: usize,
    content: T,
}

/// The entries that follow a given sequence number.
pub(super) struct Batch<T> {
    pub(super) entries: Vec<T>,
    /// The number of entries that were evicted or skipped.
    pub(super) missed: u64,
    /// The sequence number from which the next query resumes.
    pub(super) last: u64,
}

impl<T: Clone> EntryBuffer<T> {
    pub(super) fn new(capacity: usize) -> Self {
        let entries = Entries { latest: VecDeque::new(), last: 0, bytes: 0 };
        Self { entries: Mutex::new(entries), added: Notify::new(), capacity }
    }

    /// Appends an entry with a size of `bytes`. The closure receives the sequence number and builds
    /// the entry.
    pub(super) fn add(&self, bytes: usize, entry: impl FnOnce(u64) -> T) {
        let mut entries = self.entries.lock();
        entries.last += 1;
        entries.bytes += bytes;
        let number = entries.last;
        entries.latest.push_back(Entry { number, bytes, content: entry(number) });
        // The newest entry is always retained, regardless of its size.
        while entries.latest.len() > 1
            && (entries.latest.len() > self.capacity || entries.bytes > MAX_BYTES)
        {
            let Some(oldest) = entries.latest.pop_front() else { break };
            entries.bytes -= oldest.bytes;
        }
        drop(entries);
        self.added.notify_waiters();
    }

    /// Counts the retained entries that match a predicate.
    pub(super) fn count(&self, predicate: impl Fn(&T) -> bool) -> usize {
        self.entries.lock().latest.iter().filter(|entry| predicate(&entry.content)).count()
    }

    /// Advances the sequence number past entries that arrived too fast to be recorded.
    pub(super) fn skip(&self, missed: u64) {
        self.entries.lock().last += missed;
    }

    /// Returns the entries after `since.after`. If there are none, waits up to `since.wait()` for
    /// an entry.
    pub(super) async fn after(&self, since: Cursor) -> Batch<T> {
        let waiting = async {
            loop {
                let added = self.added.notified();
                let batch = self.entries.lock().after(since.after);
                if !batch.entries.is_empty() || since.wait_ms == 0 {
                    return batch;
                }
                added.await;
            }
        };
        let batch = timeout(since.wait(), waiting).await;
        batch.unwrap_or_else(|_| self.entries.lock().after(since.after))
    }
}

impl<T: Clone> Entries<T> {
    fn after(&self, last_seen: Option<u64>) -> Batch<T> {
        // A sequence number beyond the latest entry comes from another incarnation of the node.
        let after = last_seen.filter(|last_seen| *last_seen <= self.last).unwrap_or(0);
        let mut entries = Vec::new();
        let mut last = self.last;
        let mut bytes = 0;
        for entry in self.latest.iter().filter(|entry| entry.number > after) {
            bytes += entry.bytes;
            if bytes > MAX_RESPONSE_BYTES && !entries.is_empty() {
                // The next query returns the remaining entries.
                last = entry.number - 1;
                break;
            }
            entries.push(entry.content.clone());
        }
        let expected = if last_seen.is_some() { last - after } else { entries.len() as u64 };
        Batch { missed: expected.saturating_sub(entries.len() as u64), entries, last }
    }
}

/// The maximum total size of a buffer's entries, in bytes.
const MAX_BYTES: usize = 8 * 1024 * 1024;
/// The maximum size of a response, in bytes. The first entry is included regardless of its size.
const MAX_RESPONSE_BYTES: usize = 1024 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: Cursor = Cursor { after: None, wait_ms: 0 };

    #[tokio::test]
    async fn responses_are_bounded_and_omit_no_entries() {
        let buffer = EntryBuffer::new(100);
        for _ in 0..5 {
            buffer.add(MAX_RESPONSE_BYTES / 2, |number| number);
        }
        let mut seen = Vec::new();
        let mut next = ALL;
        while seen.len() < 5 {
            let batch = buffer.after(next).await;
            assert!((1..=2).contains(&batch.entries.len()) && batch.missed == 0);
            seen.extend(batch.entries);
            next = Cursor { after: Some(batch.last), wait_ms: 0 };
        }
        assert_eq!(seen, [1, 2, 3, 4, 5]);
        assert!(buffer.after(next).await.entries.is_empty());
    }

    #[tokio::test]
    async fn evicted_entries_are_counted_as_missed() {
        let buffer = EntryBuffer::new(3);
        for _ in 0..5 {
            buffer.add(0, |number| number);
        }
        let batch = buffer.after(Cursor { after: Some(1), ..ALL }).await;
        assert_eq!((batch.entries, batch.missed, batch.last), (vec![3, 4, 5], 1, 5));
        buffer.add(MAX_BYTES + 1, |number| number);
        assert_eq!(buffer.after(ALL).await.entries, [6]);
    }
}
