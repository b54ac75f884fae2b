//! Expired tombstones: a compact record of removals that this node no longer replicates, with two
//! version numbers per key.
//!
//! Members expire a tombstone at slightly different times, and earlier when their table is full. A
//! member that still has the tombstone, or the removed value, would spread that entry to the others
//! again. Each node therefore remembers expired tombstones for some minutes, and corrects any
//! member that sends either kind of entry.

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::time::{Duration, Instant};

use super::pdu::{Content, Entry};
use crate::deterministic::{HashKeys, HashMap};

/// Recently expired tombstones, indexed by the hash of the state name and key.
#[derive(Debug, Default)]
pub(super) struct ExpiredTombstones {
    tombstones: HashMap<u64, Tombstone>,
    /// The expiries, oldest first.
    order: VecDeque<Expiry>,
    hasher: HashKeys,
}

#[derive(Debug, Clone, Copy)]
struct Tombstone {
    version: u64,
    /// The version up to which values count as removed.
    ///
    /// This is 0 for a removal from a clock that was far ahead. Members that do not know of such a
    /// removal write newer values with lower versions, and those values must survive.
    removes_up_to: u64,
}

/// The expiry of one tombstone.
#[derive(Debug)]
struct Expiry {
    at: Instant,
    key_hash: u64,
    version: u64,
}

impl ExpiredTombstones {
    /// Records a tombstone that is no longer replicated. A version above `latest` is assumed to
    /// come from a clock that was far ahead.
    pub(super) fn record(&mut self, now: Instant, tombstone: &Entry, latest: u64) {
        let key_hash = self.key_hash(&tombstone.state, &tombstone.key);
        let version = tombstone.version;
        let removes_up_to = if version <= latest { version } else { 0 };
        self.tombstones.insert(key_hash, Tombstone { version, removes_up_to });
        self.order.push_back(Expiry { at: now, key_hash, version });
        if self.order.len() > MAX_TOMBSTONES {
            self.remove_oldest();
        }
    }

    /// Drops the records that are older than `RETENTION`.
    pub(super) fn prune(&mut self, now: Instant) {
        let is_old = |at: Instant| now.saturating_duration_since(at) >= RETENTION;
        while self.order.front().is_some_and(|expiry| is_old(expiry.at)) {
            self.remove_oldest();
        }
    }

    fn remove_oldest(&mut self) {
        let Some(Expiry { key_hash, version, .. }) = self.order.pop_front() else { return };
        // A later tombstone for the same key may have replaced this record.
        if self.tombstones.get(&key_hash).is_some_and(|tombstone| tombstone.version == version) {
            self.tombstones.remove(&key_hash);
        }
    }

    /// Returns the version up to which the values of a key are removed, or 0 if no removal is
    /// known.
    pub(super) fn removed_up_to(&self, state: &str, key: &str) -> u64 {
        self.get(state, key).map_or(0, |tombstone| tombstone.removes_up_to)
    }

    /// Returns the correction for a member that still has `entry`, if an expired tombstone covers
    /// the entry.
    ///
    /// A removed value is answered with the tombstone, and an expired tombstone with
    /// `Content::EXPIRED`.
    pub(super) fn correction(&self, entry: &Entry) -> Option<Entry> {
        let tombstone = self.get(&entry.state, &entry.key)?;
        let is_removed = entry.version <= tombstone.removes_up_to;
        let (version, content) = match entry.content {
            Content::Value { .. } if is_removed => {
                (tombstone.removes_up_to, Content::removed(tombstone.removes_up_to))
            }
            Content::Removed { .. } if is_removed || entry.version == tombstone.version => {
                (entry.version, Content::EXPIRED)
            }
            Content::Value { .. } | Content::Removed { .. } => return None,
        };
        let state = entry.state.clone();
        let key = entry.key.clone();
        Some(Entry { state, key, version, content, format: None })
    }

    fn get(&self, state: &str, key: &str) -> Option<&Tombstone> {
        // The map is usually empty, so avoid the cost of hashing.
        if self.tombstones.is_empty() {
            None
        } else {
            self.tombstones.get(&self.key_hash(state, key))
        }
    }

    /// Hashes a state name and key. The hash is seeded randomly in each process, so other programs
    /// cannot construct collisions.
    fn key_hash(&self, state: &str, key: &str) -> u64 {
        self.hasher.hash_one((state, key))
    }
}

/// How long an expired tombstone is remembered: an upper bound on the time for all reachable
/// members to compare their tables.
const RETENTION: Duration = Duration::from_secs(10 * 60);
/// The maximum number of expired tombstones to remember, about 10 MB. The oldest are dropped first.
const MAX_TOMBSTONES: usize = 131_072;
