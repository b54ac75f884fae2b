//! Expired tombstones: a compact record of removals that this node no longer replicates, with two
//! version numbers per key.
//!
//! Members expire a tombstone at slightly different times, and earlier when their table is full. A
//! member that still has the tombstone, or the removed value, would spread that entry to the others
//! again. Each node therefore remembers expired tombstones for some minutes, and corrects any
//! member that sends either kind of entry.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use super::pdu::{Content, Entry};

/// Recently expired tombstones, indexed by the hash of the state name and key.
#[derive(Debug, Default)]
pub(super) struct Past {
    removals: HashMap<u64, Removal>,
    /// The expiry time, key hash and version of each tombstone, oldest first.
    order: VecDeque<(Instant, u64, u64)>,
    hasher: RandomState,
}

#[derive(Debug, Clone, Copy)]
struct Removal {
    version: u64,
    /// The version up to which values count as removed.
    ///
    /// This is 0 for a removal from a clock that was far ahead. Members that do not know of such a
    /// removal write newer values with lower versions, and those values must survive.
    removes: u64,
}

impl Past {
    /// Records a tombstone that is no longer replicated. A version above `latest` is assumed to
    /// come from a clock that was far ahead.
    pub(super) fn note(&mut self, now: Instant, removal: &Entry, latest: u64) {
        let (place, version) = (self.place(&removal.state, &removal.key), removal.version);
        let removes = if version <= latest { version } else { 0 };
        self.removals.insert(place, Removal { version, removes });
        self.order.push_back((now, place, version));
        if self.order.len() > MOST {
            self.forget_first();
        }
    }

    /// Drops the records that are older than `KNOWN_FOR`.
    pub(super) fn forget(&mut self, now: Instant) {
        let is_old = |at: Instant| now.saturating_duration_since(at) >= KNOWN_FOR;
        while self.order.front().is_some_and(|(at, ..)| is_old(*at)) {
            self.forget_first();
        }
    }

    fn forget_first(&mut self) {
        let Some((_, place, version)) = self.order.pop_front() else { return };
        // A later tombstone for the same key may have replaced this record.
        if self.removals.get(&place).is_some_and(|removal| removal.version == version) {
            self.removals.remove(&place);
        }
    }

    /// Returns the version up to which the values of a key are removed, or 0 if no removal is
    /// known.
    pub(super) fn removes(&self, state: &str, key: &str) -> u64 {
        self.get(state, key).map_or(0, |removal| removal.removes)
    }

    /// Returns the correction for a member that still has `entry`, if an expired tombstone covers
    /// the entry.
    ///
    /// A removed value is answered with the tombstone, and an expired tombstone with
    /// `Content::OVER`.
    pub(super) fn answer(&self, entry: &Entry) -> Option<Entry> {
        let removal = self.get(&entry.state, &entry.key)?;
        let is_removed = entry.version <= removal.removes;
        let (version, content) = match entry.content {
            Content::Value { .. } if is_removed => {
                (removal.removes, Content::removed(removal.removes))
            }
            Content::Removed { .. } if is_removed || entry.version == removal.version => {
                (entry.version, Content::OVER)
            }
            Content::Value { .. } | Content::Removed { .. } => return None,
        };
        let (state, key) = (entry.state.clone(), entry.key.clone());
        Some(Entry { state, key, version, content })
    }

    fn get(&self, state: &str, key: &str) -> Option<&Removal> {
        // The map is usually empty, so avoid the cost of hashing.
        if self.removals.is_empty() { None } else { self.removals.get(&self.place(state, key)) }
    }

    /// Hashes a state name and key. The hash is seeded randomly in each process, so other programs
    /// cannot construct collisions.
    fn place(&self, state: &str, key: &str) -> u64 {
        self.hasher.hash_one((state, key))
    }
}

/// How long an expired tombstone is remembered: an upper bound on the time for all reachable
/// members to compare their tables.
const KNOWN_FOR: Duration = Duration::from_secs(10 * 60);
/// The maximum number of expired tombstones to remember, about 10 MB. The oldest are dropped first.
const MOST: usize = 131_072;
