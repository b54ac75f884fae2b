//! Passivation candidates: the idle entities, in the order in which they became idle.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// An idle entity: its shard, its key, and the time at which the entity became idle.
pub(super) type Rest = (u16, Arc<str>, Instant);

/// The passivation limits, and the list of idle entities.
///
/// Each entity is listed once, with the time at which the entity first became idle. The code that
/// removes an entry must check whether the entity has been active since.
#[derive(Debug, Default)]
pub(super) struct Idle {
    /// The idle timeout, or `None` for no timeout.
    pub(super) after: Option<Duration>,
    /// The maximum number of entities in memory, or `None` for no limit.
    pub(super) at_most: Option<usize>,
    count: AtomicUsize,
    resting: Mutex<VecDeque<Rest>>,
}

impl Idle {
    /// Sets the idle timeout, unless a timeout is already set.
    #[cfg(feature = "store")]
    pub(super) fn or_after(self, time: Duration) -> Self {
        Self { after: self.after.or(Some(time)), ..self }
    }

    /// Returns whether idle entities are ever passivated.
    pub(super) fn is_bounded(&self) -> bool {
        self.after.is_some() || self.at_most.is_some()
    }

    pub(super) fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Returns whether the entity limit is reached, so that no more remembered entities may be
    /// activated.
    #[cfg(feature = "store")]
    pub(super) fn is_full(&self) -> bool {
        self.at_most.is_some_and(|most| self.count() >= most)
    }

    pub(super) fn began(&self) {
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn ended(&self, count: usize) {
        self.count.fetch_sub(count, Ordering::Relaxed);
    }

    pub(super) fn rests(&self, shard: u16, key: &Arc<str>, since: Instant) {
        if self.is_bounded() {
            self.resting.lock().push_back((shard, Arc::clone(key), since));
        }
    }

    /// Removes and returns the oldest entry if its idle timeout has expired.
    pub(super) fn first_due(&self, now: Instant) -> Option<Rest> {
        let (after, mut resting) = (self.after?, self.resting.lock());
        let (.., since) = resting.front()?;
        (now.saturating_duration_since(*since) >= after).then(|| resting.pop_front())?
    }

    /// Removes and returns the oldest entry if the entity limit is exceeded.
    pub(super) fn first_of_surplus(&self) -> Option<Rest> {
        (self.count() > self.at_most?).then(|| self.resting.lock().pop_front())?
    }
}
