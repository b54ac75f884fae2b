//! Rendezvous hashing: maps keys to the members of a group.
//!
//! A key belongs to the member with the highest weight for the key. A key therefore moves only when
//! its member leaves, or when a new member has a higher weight.
//!
//! The weight mixes all bits of both hashes, so no ordering of the members can speed up the search,
//! and a new key must be weighed against every member. The weight function cannot be changed,
//! because all nodes of a cluster must compute the same result, including nodes of other releases.
//! Results are cached instead.
//!
//! The cache holds 8 to 16 keys per member, until the group or the cluster changes.

use std::sync::atomic::{AtomicU64, Ordering};

pub(in crate::service) use crate::hash::spread;

/// The mapping from keys to a fixed set of members.
#[derive(Debug)]
pub(super) struct KeyMap {
    /// The hashes of the members, stored contiguously, because weighing reads nothing else.
    members: Box<[u64]>,
    /// A set-associative cache of recent lookups, with the newest entry first in each bucket.
    ///
    /// The lower bits of a key select the bucket. Each word holds the upper bits of the key, and in
    /// its lower bits the member's index plus one, which fits because there are more buckets than
    /// members. An entry is therefore read and written atomically, and never matches a different
    /// key.
    cache: Box<[[AtomicU64; BUCKET_SIZE]]>,
}

/// The hash of a key, split for a lookup in the cache.
struct SplitKey {
    /// The index of the key's bucket, taken from the lower bits.
    bucket: usize,
    /// The upper bits, which identify the key within its bucket.
    upper: u64,
    /// The mask of the lower bits.
    mask: u64,
}

impl KeyMap {
    /// Creates the mapping from the hashes of the members, in member order.
    pub(super) fn new(members: impl Iterator<Item = u64>) -> Self {
        let members: Box<[u64]> = members.collect();
        let buckets = (2 * members.len() + 1).next_power_of_two();
        Self { members, cache: (0..buckets).map(|_| Default::default()).collect() }
    }

    /// Returns the index of the member that owns the key with this hash, or `None` if there are no
    /// members.
    pub(super) fn owner(&self, key: u64) -> Option<usize> {
        self.cached_owner(key).or_else(|| {
            let owner = compute_owner(self.members.iter().copied(), key)?;
            let SplitKey { bucket, upper, .. } = self.split_key(key);
            let mut word = upper | (owner as u64 + 1);
            for entry in self.cache.get(bucket)? {
                word = entry.swap(word, Ordering::Relaxed);
            }
            Some(owner)
        })
    }

    /// Returns the owner of a key if the key is cached.
    fn cached_owner(&self, key: u64) -> Option<usize> {
        let SplitKey { bucket, upper, mask } = self.split_key(key);
        let mut words = self.cache.get(bucket)?.iter().map(|entry| entry.load(Ordering::Relaxed));
        let word = words.find(|word| word & !mask == upper && word & mask != 0)?;
        usize::try_from((word & mask) - 1).ok()
    }

    fn split_key(&self, key: u64) -> SplitKey {
        // `spread` is a bijection, so distinct keys stay distinct.
        let key = spread(key);
        let mask = self.cache.len() as u64 - 1;
        let bucket = usize::try_from(key & mask).unwrap_or_default();
        SplitKey { bucket, upper: key & !mask, mask }
    }
}

/// Scans the hashes of all members, and returns the index of the one with the highest weight.
pub(super) fn compute_owner(members: impl Iterator<Item = u64>, key: u64) -> Option<usize> {
    Some(members.enumerate().max_by_key(|(_, member)| spread(member ^ key))?.0)
}

/// The number of cached keys per bucket.
///
/// There are two to four buckets per member, which gives 8 to 16 keys of 8 bytes each per member. A
/// cached key is resolved in constant time. An uncached key costs about 2 to 4 ns per member.
const BUCKET_SIZE: usize = 4;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn used_key_is_resolved_from_cache() {
        for count in [1, 2, 100, 1_000_u64] {
            let keys = KeyMap::new((0..count).map(spread));
            let computed = |key| compute_owner((0..count).map(spread), key);
            let used = || (0..count).map(|key| spread(key ^ 0xabcd));
            assert!(used().all(|key| keys.cached_owner(key).is_none()));
            let owners: Vec<_> = used().map(|key| keys.owner(key)).collect();
            assert!(used().map(computed).eq(owners));
            let cached = used().filter(|key| keys.cached_owner(*key).is_some()).count() as u64;
            assert!(cached * 100 >= count * 99, "{cached} of {count}");
            // Lookups stay correct after other keys have evicted the cached entries.
            assert!((0..20 * count).all(|key| keys.owner(spread(key)).is_some()));
            assert!(used().all(|key| keys.owner(key) == computed(key)));
            assert!(keys.cache.len() as u64 <= 4 * count);
        }
        assert_eq!(KeyMap::new([].into_iter()).owner(7), None);
    }
}
