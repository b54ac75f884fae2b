//! Passivation candidates: the idle entities, in the order in which they became idle.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// An entity in the list of idle entities.
#[derive(Debug)]
pub(crate) struct IdleEntry {
    pub(crate) shard: u16,
    pub(crate) key: Arc<str>,
    /// The time at which the entity became idle.
    pub(crate) since: Instant,
}

/// The passivation limits, and the list of idle entities.
///
/// Each entity is listed once, with the time at which the entity first became idle. The code that
/// removes an entry must check whether the entity has been active since.
#[derive(Debug, Default)]
pub(crate) struct IdleTracker {
    /// The idle timeout, or `None` for no timeout.
    pub(crate) timeout: Option<Duration>,
    /// The maximum number of entities in memory, or `None` for no limit.
    pub(crate) max_entities: Option<usize>,
    count: AtomicUsize,
    entries: Mutex<VecDeque<IdleEntry>>,
}

impl IdleTracker {
    /// Sets the idle timeout, unless a timeout is already set.
    pub(crate) fn or_timeout(self, timeout: Duration) -> Self {
        Self { timeout: self.timeout.or(Some(timeout)), ..self }
    }

    /// Returns whether idle entities are ever passivated.
    pub(crate) fn is_bounded(&self) -> bool {
        self.timeout.is_some() || self.max_entities.is_some()
    }

    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Returns whether the entity limit is reached, so that no more remembered entities may be
    /// activated.
    pub(crate) fn is_full(&self) -> bool {
        self.max_entities.is_some_and(|limit| self.count() >= limit)
    }

    pub(crate) fn increment(&self) {
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn decrement(&self, count: usize) {
        self.count.fetch_sub(count, Ordering::Relaxed);
    }

    pub(crate) fn push_idle(&self, shard: u16, key: &Arc<str>, since: Instant) {
        if self.is_bounded() {
            self.entries.lock().push_back(IdleEntry { shard, key: Arc::clone(key), since });
        }
    }

    /// Removes and returns the oldest entry if its idle timeout has expired.
    pub(crate) fn pop_expired(&self, now: Instant) -> Option<IdleEntry> {
        let timeout = self.timeout?;
        let mut entries = self.entries.lock();
        let since = entries.front()?.since;
        (now.saturating_duration_since(since) >= timeout).then(|| entries.pop_front())?
    }

    /// Removes and returns the oldest entry if the entity limit is exceeded.
    pub(crate) fn pop_surplus(&self) -> Option<IdleEntry> {
        (self.count() > self.max_entities?).then(|| self.entries.lock().pop_front())?
    }
}
