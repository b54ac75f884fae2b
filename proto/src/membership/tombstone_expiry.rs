//! Tombstone expiry: [`TombstoneExpiry`] decides when a node may forget a removed member.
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
pub(super) struct TombstoneExpiry {
    known: Arc<Tombstones>,
    expires_at: LiteMap<UniqueAddress, Instant>,
}

impl TombstoneExpiry {
    /// Synchronizes with the tombstones in `state`. Each new tombstone expires after `retention`.
    pub(super) fn handle_state(
        &mut self,
        now: Instant,
        state: &Arc<Tombstones>,
        retention: Duration,
    ) {
        self.sync(state, |_| now + retention);
    }

    /// Records the tombstones that the node receives on joining, and derives their expiry from
    /// their timestamps. `time` is the node's current wall-clock time.
    pub(super) fn handle_first_state(
        &mut self,
        now: Instant,
        time: RemovalTime,
        state: &Arc<Tombstones>,
        retention: Duration,
    ) {
        self.sync(state, |removed_at| {
            let elapsed = Duration::from_secs(time.seconds().saturating_sub(removed_at.seconds()));
            now + retention.saturating_sub(elapsed).max(MIN_RETENTION.min(retention))
        });
    }

    /// Returns the removed members whose tombstones have expired.
    pub(super) fn expired(&self, now: Instant) -> impl Iterator<Item = &UniqueAddress> {
        let expired = self.expires_at.iter().filter(move |(_, expires_at)| **expires_at <= now);
        expired.map(|(node, _)| node)
    }

    fn sync(&mut self, state: &Arc<Tombstones>, expiry: impl Fn(RemovalTime) -> Instant) {
        if Arc::ptr_eq(&self.known, state) {
            return;
        }
        self.known = Arc::clone(state);
        self.expires_at.retain(|node, _| state.contains_key(node));
        for (node, removed_at) in state.iter() {
            self.expires_at.entry(node.clone()).or_insert_with(|| expiry(*removed_at));
        }
    }
}

/// The minimum retention of a tombstone received on joining, unless the configured age is shorter.
const MIN_RETENTION: Duration = Duration::from_secs(60 * 60);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::tests::unique;

    const HOUR: Duration = Duration::from_secs(60 * 60);
    const DAY: Duration = Duration::from_secs(24 * 60 * 60);

    /// Builds tombstones from pairs of a node number and a removal time in hours since 1970.
    fn tombstones(entries: &[(u16, u32)]) -> Arc<Tombstones> {
        let removed_at = |hours| RemovalTime::since_1970(HOUR * hours);
        Arc::new(entries.iter().map(|(n, hours)| (unique(*n), removed_at(*hours))).collect())
    }

    fn expired(expiry: &TombstoneExpiry, now: Instant) -> Vec<UniqueAddress> {
        expiry.expired(now).cloned().collect()
    }

    #[test]
    fn age_counts_from_receipt_regardless_of_timestamp() {
        let mut expiry = TombstoneExpiry::default();
        let now = Instant::now();
        expiry.handle_state(now, &tombstones(&[(1, 0), (2, 1_000_000)]), DAY);
        expiry.handle_state(now + HOUR, &tombstones(&[(1, 0), (2, 1_000_000), (3, 50)]), DAY);
        assert!(expired(&expiry, now + DAY - HOUR).is_empty());
        assert_eq!(expired(&expiry, now + DAY), [unique(1), unique(2)]);
        expiry.handle_state(now + DAY, &tombstones(&[(3, 50)]), DAY);
        assert_eq!(expired(&expiry, now + DAY + HOUR), [unique(3)]);
    }

    #[test]
    fn initial_tombstones_expire_by_timestamp_after_at_least_one_hour() {
        let mut expiry = TombstoneExpiry::default();
        let now = Instant::now();
        let time = RemovalTime::since_1970(HOUR * 100);
        let initial = tombstones(&[(1, 0), (2, 90), (3, 200)]);
        expiry.handle_first_state(now, time, &initial, DAY);
        assert!(expired(&expiry, now + HOUR / 2).is_empty());
        assert_eq!(expired(&expiry, now + HOUR), [unique(1)]);
        assert_eq!(expired(&expiry, now + HOUR * 14), [unique(1), unique(2)]);
        assert_eq!(expired(&expiry, now + DAY).len(), 3);
    }
}
