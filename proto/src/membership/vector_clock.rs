//! Vector clocks, which order the versions of the cluster state by the happened-before relation.
//!
//! Each node counts its own changes, and a version is the set of all counters. A missing counter
//! is 0. A version precedes another if none of its counters is greater. Two versions that each lack
//! a change of the other are concurrent and must be merged.
//!
//! The clock is sent in every gossip round, so nodes are identified by a compact [`NodeKey`], a
//! fixed 64-bit hash. The hash includes the random uid, so two incarnations have different keys.
//! The probability of a collision among 10,000 nodes is about 3 in 10^12.

use std::cmp::Ordering;
use std::fmt;

use litemap::LiteMap;
use serde::{Deserialize, Serialize};

use super::map_union::union_with;
use crate::address::UniqueAddress;
use crate::hash::fnv1a;

/// The key of a node's incarnation in a vector clock: a hash that is identical on every machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NodeKey(u64);

impl NodeKey {
    /// Computes the key of a node.
    ///
    /// The key is the FNV-1a hash of the address string and the little-endian uid, followed by a
    /// bit-mixing step.
    #[must_use]
    pub fn of(node: &UniqueAddress) -> Self {
        let text = node.address().as_str().bytes();
        let bytes = text.chain(node.uid().get().to_le_bytes());
        Self(mix(fnv1a(bytes)))
    }

    /// Returns the key as an integer.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for NodeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The causal order of two versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ClockOrder {
    /// Both versions contain the same changes.
    Same,
    /// The other version contains all changes of this version, and more.
    Before,
    /// This version contains all changes of the other version, and more.
    After,
    /// Each version contains a change that the other lacks.
    Concurrent,
}

/// A version of the cluster state, consisting of a change counter per node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "Vec<(NodeKey, u64)>", into = "Vec<(NodeKey, u64)>")]
pub struct VectorClock {
    /// The counters. A zero counter is never stored, so that equal versions compare as equal.
    counts: LiteMap<NodeKey, u64>,
}

impl VectorClock {
    /// Increments the counter of `node`.
    pub fn increment(&mut self, node: NodeKey) {
        let count = self.counts.entry(node).or_default();
        *count = count.saturating_add(1);
    }

    /// Removes the counter of a node that is no longer a member.
    pub fn prune(&mut self, node: NodeKey) {
        self.counts.remove(&node);
    }

    /// Returns the smallest version that contains the changes of both versions.
    #[must_use]
    pub fn merge(&self, other: &Self) -> Self {
        Self { counts: union_with(&self.counts, &other.counts, |ours, theirs| *ours.max(theirs)) }
    }

    /// Returns the causal order of this version relative to `other`.
    #[must_use]
    pub fn compare(&self, other: &Self) -> ClockOrder {
        match (self.is_covered_by(other), other.is_covered_by(self)) {
            (true, true) => ClockOrder::Same,
            (true, false) => ClockOrder::Before,
            (false, true) => ClockOrder::After,
            (false, false) => ClockOrder::Concurrent,
        }
    }

    /// Returns the counter of `node`, or 0 if the clock has no entry for the node.
    #[must_use]
    pub fn count(&self, node: NodeKey) -> u64 {
        self.counts.get(&node).copied().unwrap_or(0)
    }

    /// Returns the keys of the nodes that have a counter.
    pub fn nodes(&self) -> impl Iterator<Item = NodeKey> {
        self.counts.keys().copied()
    }

    fn is_covered_by(&self, other: &Self) -> bool {
        self.counts.iter().all(|(node, count)| *count <= other.count(*node))
    }
}

impl PartialOrd for VectorClock {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        match self.compare(other) {
            ClockOrder::Same => Some(Ordering::Equal),
            ClockOrder::Before => Some(Ordering::Less),
            ClockOrder::After => Some(Ordering::Greater),
            ClockOrder::Concurrent => None,
        }
    }
}

impl From<VectorClock> for Vec<(NodeKey, u64)> {
    fn from(clock: VectorClock) -> Self {
        clock.counts.into_tuple_vec()
    }
}

impl TryFrom<Vec<(NodeKey, u64)>> for VectorClock {
    type Error = ClockError;

    fn try_from(counts: Vec<(NodeKey, u64)>) -> Result<Self, ClockError> {
        if counts.len() > MAX_NODES {
            return Err(ClockError::TooManyNodes { count: counts.len() });
        }
        if let Some((node, count)) =
            counts.iter().find(|(_, count)| !(1..=MAX_COUNT).contains(count))
        {
            return Err(ClockError::CountOutOfRange { node: *node, count: *count });
        }
        if !counts.is_sorted_by(|(a, _), (b, _)| a < b) {
            return Err(ClockError::NotAscending);
        }
        Ok(Self { counts: LiteMap::from_sorted_store_unchecked(counts) })
    }
}

/// An error for an invalid vector clock received from a peer. The peer is at fault, and the same
/// clock is rejected every time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClockError {
    /// The clock has more entries than a cluster may have members.
    #[error("vector clock has too many nodes: {count} (limit {MAX_NODES})")]
    TooManyNodes {
        /// The number of entries in the clock.
        count: usize,
    },
    /// A counter is zero, or too large to have been reached by incrementing.
    #[error("invalid counter {count} for node {node}; expected 1 to {MAX_COUNT}")]
    CountOutOfRange {
        /// The node whose counter is invalid.
        node: NodeKey,
        /// The invalid value.
        count: u64,
    },
    /// The entries contain duplicate nodes or are not sorted.
    #[error("vector clock entries are not in ascending order")]
    NotAscending,
}

/// Mixes the hash so that every input bit affects every output bit (the SplitMix64 finalizer).
const fn mix(hash: u64) -> u64 {
    let hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}

/// The maximum number of entries in a clock from a peer, equal to the maximum number of members in
/// gossip.
const MAX_NODES: usize = super::gossip::MAX_KNOWN_MEMBERS;
/// The maximum value of a counter: far above any real count, with enough headroom to keep
/// incrementing.
const MAX_COUNT: u64 = u64::MAX / 2;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::{Strategy, prop_assert_eq, proptest};
    use proptest::test_runner::Config;

    use super::{ClockError, ClockOrder, MAX_COUNT, MAX_NODES, NodeKey, VectorClock};
    use crate::membership::tests::{clock, unique};

    #[test]
    fn node_key_matches_golden_value() {
        let ada = "tcp://Chat@10.0.0.1:2551#00000000deadbeef".parse().unwrap();
        assert_eq!(NodeKey::of(&ada).get(), 0xb8c4_1d66_6576_1f44);
    }

    #[test]
    fn keys_of_many_nodes_and_incarnations_differ() {
        let keys: BTreeSet<_> = (1..=5_000).map(|n| NodeKey::of(&unique(n))).collect();
        assert_eq!(keys.len(), 5_000);
        let [old, new] = ["01", "02"].map(|uid| format!("tcp://C@a:1#00000000000000{uid}"));
        assert_ne!(NodeKey::of(&old.parse().unwrap()), NodeKey::of(&new.parse().unwrap()),);
    }

    #[test]
    fn clocks_compare_entry_by_entry() {
        let cases = [
            (clock(&[]), clock(&[]), ClockOrder::Same),
            (clock(&[(1, 1)]), clock(&[(1, 1)]), ClockOrder::Same),
            (clock(&[]), clock(&[(1, 1)]), ClockOrder::Before),
            (clock(&[(1, 1)]), clock(&[(1, 2)]), ClockOrder::Before),
            (clock(&[(1, 2), (2, 1)]), clock(&[(1, 2)]), ClockOrder::After),
            (clock(&[(1, 1)]), clock(&[(2, 1)]), ClockOrder::Concurrent),
            (clock(&[(1, 2), (2, 1)]), clock(&[(1, 1), (2, 2)]), ClockOrder::Concurrent),
            (clock(&[(1, 1), (2, 2)]), clock(&[(1, 1), (2, 2), (3, 1)]), ClockOrder::Before),
        ];
        for (left, right, order) in cases {
            assert_eq!(left.compare(&right), order, "{left:?} and {right:?}");
        }
    }

    #[test]
    fn prune_removes_counter() {
        let mut pruned = clock(&[(1, 4), (2, 1)]);
        pruned.prune(NodeKey::of(&unique(1)));
        assert_eq!(pruned, clock(&[(2, 1)]));
        assert_eq!(pruned.count(NodeKey::of(&unique(1))), 0);
    }

    #[test]
    fn invalid_clocks_are_rejected() {
        let [a, b] = [NodeKey(1), NodeKey(2)];
        for count in [0, MAX_COUNT + 1, u64::MAX] {
            let error = ClockError::CountOutOfRange { node: a, count };
            assert_eq!(VectorClock::try_from(vec![(a, count)]), Err(error));
        }
        for counts in [vec![(b, 1), (a, 1)], vec![(a, 1), (a, 2)]] {
            assert_eq!(VectorClock::try_from(counts), Err(ClockError::NotAscending));
        }
        let many: Vec<_> = (0..=MAX_NODES as u64).map(|n| (NodeKey(n), 1)).collect();
        let error = ClockError::TooManyNodes { count: MAX_NODES + 1 };
        assert_eq!(VectorClock::try_from(many), Err(error));
    }

    fn any_clock() -> impl Strategy<Value = VectorClock> {
        proptest::collection::btree_map(1..6u16, 1..4u64, 0..5)
            .prop_map(|counts| clock(&counts.into_iter().collect::<Vec<_>>()))
    }

    proptest! {
        #![proptest_config(Config { failure_persistence: None, ..Config::default() })]

        #[test]
        fn merge_is_least_upper_bound(
            a in any_clock(), b in any_clock(), c in any_clock(),
        ) {
            let merged = a.merge(&b);
            prop_assert_eq!(&merged, &b.merge(&a));
            prop_assert_eq!(a.merge(&a), a.clone());
            prop_assert_eq!(merged.merge(&c), a.merge(&b.merge(&c)));
            prop_assert_eq!(merged == b, a <= b);
            // The merged version is the least upper bound.
            prop_assert_eq!(a <= c && b <= c, merged <= c);
        }

        #[test]
        fn swapping_operands_reverses_order(a in any_clock(), b in any_clock()) {
            let mirrored = match a.compare(&b) {
                ClockOrder::Before => ClockOrder::After,
                ClockOrder::After => ClockOrder::Before,
                other => other,
            };
            prop_assert_eq!(b.compare(&a), mirrored);
        }

        #[test]
        fn increment_yields_later_version(a in any_clock(), n in 1..6u16) {
            let mut later = a.clone();
            later.increment(NodeKey::of(&unique(n)));
            prop_assert_eq!(later.compare(&a), ClockOrder::After);
        }
    }
}
