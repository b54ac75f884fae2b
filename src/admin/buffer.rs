//! Bounded buffer of numbered entries, with long polling.
//!
//! The sequence numbers let a query wait for the next entry, and resume where the previous query
//! ended.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::query::Since;

/// A bounded buffer of the most recent entries of type `T`.
pub(super) struct Record<T> {
    entries: Mutex<Entries<T>>,
    added: Notify,
    /// The maximum number of retained entries.
    most: usize,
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
pub(super) struct Found<T> {
    pub(super) entries: Vec<T>,
    /// The number of entries that were evicted or skipped.
    pub(super) missed: u64,
    /// The sequence number from which the next query resumes.
    pub(super) last: u64,
}

impl<T: Clone> Record<T> {
    pub(super) fn new(most: usize) -> Self {
        let entries = Entries { latest: VecDeque::new(), last: 0, bytes: 0 };
        Self { entries: Mutex::new(entries), added: Notify::new(), most }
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
            && (entries.latest.len() > self.most || entries.bytes > MOST_BYTES)
        {
            let Some(oldest) = entries.latest.pop_front() else { break };
            entries.bytes -= oldest.bytes;
        }
        drop(entries);
        self.added.notify_waiters();
    }

    /// Counts the retained entries that match a predicate.
    pub(super) fn count(&self, is: impl Fn(&T) -> bool) -> usize {
        self.entries.lock().latest.iter().filter(|entry| is(&entry.content)).count()
    }

    /// Advances the sequence number past entries that arrived too fast to be recorded.
    pub(super) fn skip(&self, missed: u64) {
        self.entries.lock().last += missed;
    }

    /// Returns the entries after `since.after`. If there are none, waits up to `since.wait()` for
    /// an entry.
    pub(super) async fn after(&self, since: Since) -> Found<T> {
        let waiting = async {
            loop {
                let added = self.added.notified();
                let found = self.entries.lock().after(since.after);
                if !found.entries.is_empty() || since.wait_ms == 0 {
                    return found;
                }
                added.await;
            }
        };
        let found = timeout(since.wait(), waiting).await;
        found.unwrap_or_else(|_| self.entries.lock().after(since.after))
    }
}

impl<T: Clone> Entries<T> {
    fn after(&self, known: Option<u64>) -> Found<T> {
        // A sequence number beyond the latest entry comes from another incarnation of the node.
        let after = known.filter(|known| *known <= self.last).unwrap_or(0);
        let (mut entries, mut last, mut bytes) = (Vec::new(), self.last, 0);
        for entry in self.latest.iter().filter(|entry| entry.number > after) {
            bytes += entry.bytes;
            if bytes > MOST_TOLD && !entries.is_empty() {
                // The next query returns the remaining entries.
                last = entry.number - 1;
                break;
            }
            entries.push(entry.content.clone());
        }
        let expected = if known.is_some() { last - after } else { entries.len() as u64 };
        Found { missed: expected.saturating_sub(entries.len() as u64), entries, last }
    }
}

/// The maximum total size of a buffer's entries, in bytes.
const MOST_BYTES: usize = 8 * 1024 * 1024;
/// The maximum size of a response, in bytes. The first entry is included regardless of its size.
const MOST_TOLD: usize = 1024 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: Since = Since { after: None, wait_ms: 0 };

    #[tokio::test]
    async fn answers_have_a_bound_and_leave_nothing_out() {
        let record = Record::new(100);
        (0..5).for_each(|_| record.add(MOST_TOLD / 2, |number| number));
        let (mut seen, mut next) = (Vec::new(), ALL);
        while seen.len() < 5 {
            let found = record.after(next).await;
            assert!((1..=2).contains(&found.entries.len()) && found.missed == 0);
            seen.extend(found.entries);
            next = Since { after: Some(found.last), wait_ms: 0 };
        }
        assert_eq!(seen, [1, 2, 3, 4, 5]);
        assert!(record.after(next).await.entries.is_empty());
    }

    #[tokio::test]
    async fn what_is_forgotten_is_counted() {
        let record = Record::new(3);
        (0..5).for_each(|_| record.add(0, |number| number));
        let found = record.after(Since { after: Some(1), ..ALL }).await;
        assert_eq!((found.entries, found.missed, found.last), (vec![3, 4, 5], 1, 5));
        record.add(MOST_BYTES + 1, |number| number);
        assert_eq!(record.after(ALL).await.entries, [6]);
    }
}
