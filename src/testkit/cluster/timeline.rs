//! Event queue of a simulated cluster, ordered by time. Simultaneous events keep their insertion
//! order.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::time::Instant;

/// A priority queue of scheduled items.
#[derive(Debug)]
pub(super) struct Timeline<T> {
    heap: BinaryHeap<TimelineEntry<T>>,
    /// The total number of items ever scheduled, used to order simultaneous items.
    scheduled: u64,
}

#[derive(Debug)]
struct TimelineEntry<T> {
    at: Instant,
    sequence: u64,
    item: T,
}

impl<T> Timeline<T> {
    pub(super) fn new() -> Self {
        Self { heap: BinaryHeap::new(), scheduled: 0 }
    }

    /// Schedules `item` for the time `at`.
    pub(super) fn push(&mut self, at: Instant, item: T) {
        self.scheduled += 1;
        self.heap.push(TimelineEntry { at, sequence: self.scheduled, item });
    }

    /// Removes and returns the earliest item, if the item is due at or before `limit`.
    pub(super) fn pop_until(&mut self, limit: Instant) -> Option<(Instant, T)> {
        let is_due = self.heap.peek().is_some_and(|first| first.at <= limit);
        let entry = if is_due { self.heap.pop() } else { None };
        entry.map(|entry| (entry.at, entry.item))
    }
}

impl<T> Ord for TimelineEntry<T> {
    /// Compares in reverse order, because `BinaryHeap` is a max-heap.
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at, other.sequence).cmp(&(self.at, self.sequence))
    }
}

impl<T> PartialOrd for TimelineEntry<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T> PartialEq for TimelineEntry<T> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl<T> Eq for TimelineEntry<T> {}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::Timeline;

    #[test]
    fn due_items_are_ordered_by_time_then_insertion() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut queue = Timeline::new();
        for (millis, name) in [(20, "c"), (10, "a"), (30, "d"), (10, "b")] {
            queue.push(at(millis), name);
        }
        let mut due = Vec::new();
        while let Some((when, name)) = queue.pop_until(at(20)) {
            due.push((when, name));
        }
        assert_eq!(due, [(at(10), "a"), (at(10), "b"), (at(20), "c")]);
    }
}
