//! Tombstone expiry: [`Removals`] decides when a node may forget a removed member.
//!
//! A tombstone carries a timestamp from the leader that created the tombstone, and clock skew is
//! unbounded. A tombstone's age therefore counts from when this node first received the tombstone.
//! The exception is the tombstones in the state that a node receives on joining: their timestamps
//! are trusted, but they are still retained for at least an hour.

use std::sync::Arc;
use std::time::{Duration, Instant};

use litemap::LiteMap;

use super::gossip::{RemovalTime, Tombstones};
use crate::address::UniqueAddress;

/// The tombstones known to this node, and their expiry times.
#[derive(Debug, Default)]
pub(super) struct Removals {
    known: Arc<Tombstones>,
    kept_until: LiteMap<UniqueAddress, Instant>,
}

impl Removals {
    /// Synchronizes with the tombstones in `state`. Each new tombstone expires after `age`.
    pub(super) fn handle_state(&mut self, now: Instant, state: &Arc<Tombstones>, age: Duration) {
        self.take(state, |_| now + age);
    }

    /// Records the tombstones that the node receives on joining, and derives their expiry from
    /// their timestamps. `time` is the node's current wall-clock time.
    pub(super) fn handle_first_state(
        &mut self,
        (now, time): (Instant, RemovalTime),
        state: &Arc<Tombstones>,
        age: Duration,
    ) {
        self.take(state, |removed| {
            let passed = Duration::from_secs(time.seconds().saturating_sub(removed.seconds()));
            now + age.saturating_sub(passed).max(LEAST.min(age))
        });
    }

    /// Returns the removed members whose tombstones have expired.
    pub(super) fn overdue(&self, now: Instant) -> impl Iterator<Item = &UniqueAddress> {
        let overdue = self.kept_until.iter().filter(move |(_, until)| **until <= now);
        overdue.map(|(node, _)| node)
    }

    fn take(&mut self, state: &Arc<Tombstones>, until: impl Fn(RemovalTime) -> Instant) {
        if Arc::ptr_eq(&self.known, state) {
            return;
        }
        self.known = Arc::clone(state);
        self.kept_until.retain(|node, _| state.contains_key(node));
        for (node, removed) in state.iter() {
            self.kept_until.entry(node.clone()).or_insert_with(|| until(*removed));
        }
    }
}

/// The minimum retention of a tombstone received on joining, unless the configured age is shorter.
const LEAST: Duration = Duration::from_secs(60 * 60);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::tests::unique;

    const HOUR: Duration = Duration::from_secs(60 * 60);
    const DAY: Duration = Duration::from_secs(24 * 60 * 60);

    /// Builds tombstones from pairs of a node number and a removal time in hours since 1970.
    fn tombstones(of: &[(u16, u32)]) -> Arc<Tombstones> {
        let removed = |hours| RemovalTime::since_1970(HOUR * hours);
        Arc::new(of.iter().map(|(n, hours)| (unique(*n), removed(*hours))).collect())
    }

    fn overdue(removals: &Removals, now: Instant) -> Vec<UniqueAddress> {
        removals.overdue(now).cloned().collect()
    }

    #[test]
    fn the_age_counts_from_when_a_node_has_heard_of_it_whatever_the_date() {
        let (mut removals, now) = (Removals::default(), Instant::now());
        removals.handle_state(now, &tombstones(&[(1, 0), (2, 1_000_000)]), DAY);
        removals.handle_state(now + HOUR, &tombstones(&[(1, 0), (2, 1_000_000), (3, 50)]), DAY);
        assert!(overdue(&removals, now + DAY - HOUR).is_empty());
        assert_eq!(overdue(&removals, now + DAY), [unique(1), unique(2)]);
        removals.handle_state(now + DAY, &tombstones(&[(3, 50)]), DAY);
        assert_eq!(overdue(&removals, now + DAY + HOUR), [unique(3)]);
    }

    #[test]
    fn what_a_node_finds_as_it_comes_in_is_as_old_as_it_says_but_for_an_hour() {
        let (mut removals, now) = (Removals::default(), Instant::now());
        let time = RemovalTime::since_1970(HOUR * 100);
        let found = tombstones(&[(1, 0), (2, 90), (3, 200)]);
        removals.handle_first_state((now, time), &found, DAY);
        assert!(overdue(&removals, now + HOUR / 2).is_empty());
        assert_eq!(overdue(&removals, now + HOUR), [unique(1)]);
        assert_eq!(overdue(&removals, now + HOUR * 14), [unique(1), unique(2)]);
        assert_eq!(overdue(&removals, now + DAY).len(), 3);
    }
}
