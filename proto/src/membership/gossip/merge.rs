//! Gossip merge: the CRDT join of two concurrent cluster states.

use std::sync::Arc;

use super::{Gossip, NodeKey, RemovalTime};
use crate::address::UniqueAddress;
use crate::membership::map_union::union_with;
use crate::membership::member::Member;

impl Gossip {
    /// Returns a state that contains the changes of both states.
    ///
    /// 1. Tombstones: the union, using the later time of each tombstone.
    /// 2. Clock: the greater count of each node, excluding nodes with a tombstone.
    /// 3. Members: the union, excluding members with a tombstone. A member in both states gets the
    ///    more advanced status and the smaller up number.
    /// 4. Reachability: the more recent rows of each observer, restricted to the members from step
    ///    3.
    /// 5. Seen set: empty, because no member has seen the result.
    ///
    /// In step 3, the tombstone prevents a removed member from being restored by a state that still
    /// lists the member. A tombstone is also the only evidence of a removal: a member that appears
    /// in only one state may be new there, even if the member is already `Down` or `Exiting`.
    ///
    /// Because the merge never infers removals, it is commutative, associative and idempotent.
    /// Nodes that have received the same changes therefore have the same state, regardless of the
    /// order. The result is not stamped, because its clock already differs from both input clocks,
    /// unless one input contained all changes.
    #[must_use]
    pub fn merge(&self, other: &Self) -> Self {
        let mut merged = self.clone();
        merged.merge_tombstones(other);
        merged.merge_clock(other);
        merged.merge_members(other);
        let members = &merged.members;
        let is_member = |node: &UniqueAddress| members.contains_key(node);
        merged.reachability = Arc::new(self.reachability.merge(&other.reachability, is_member));
        merged.seen.clear();
        merged.evict_oldest_tombstones();
        merged
    }

    fn merge_tombstones(&mut self, other: &Self) {
        if self.tombstones == other.tombstones {
            return;
        }
        let later = |ours: &RemovalTime, theirs: &RemovalTime| *ours.max(theirs);
        self.tombstones = Arc::new(union_with(&self.tombstones, &other.tombstones, later));
    }

    fn merge_clock(&mut self, other: &Self) {
        self.clock = self.clock.merge(&other.clock);
        for node in self.tombstones.keys() {
            self.clock.prune(NodeKey::of(node));
        }
    }

    fn merge_members(&mut self, other: &Self) {
        let mut members = union_with(&self.members, &other.members, Member::merge);
        members.retain(|node, _| !self.tombstones.contains_key(node));
        self.members = Arc::new(members);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::{prop_assert, prop_assert_eq, proptest};
    use proptest::test_runner::Config;

    use crate::membership::gossip::{Gossip, OwnMark, RemovalTime};
    use crate::membership::member::MemberStatus;
    use crate::membership::reachability::ReachabilityStatus;
    use crate::membership::tests::{any_gossip, gossip, unique};

    fn at(seconds: u64) -> RemovalTime {
        RemovalTime::since_1970(Duration::from_secs(seconds))
    }

    fn status(state: &Gossip, n: u16) -> Option<MemberStatus> {
        state.member(&unique(n)).map(crate::membership::member::Member::status)
    }

    #[test]
    fn merge_does_not_restore_removed_member() {
        let base = gossip(&[1, 2]);
        let mut removed = base.clone();
        removed.remove(&unique(2), at(1)).unwrap();
        removed.stamp(&unique(1), OwnMark::Give);
        let mut leaving = base;
        leaving.advance(&unique(2), MemberStatus::Leaving).unwrap();
        leaving.stamp(&unique(2), OwnMark::Give);
        for merged in [removed.merge(&leaving), leaving.merge(&removed)] {
            assert_eq!(status(&merged, 2), None);
            assert_eq!(merged.clock(), removed.clock());
        }
    }

    #[test]
    fn more_advanced_status_wins() {
        let base = gossip(&[1, 2]);
        let mut down = base.clone();
        down.advance(&unique(2), MemberStatus::Down).unwrap();
        let mut leaving = base;
        leaving.advance(&unique(2), MemberStatus::Leaving).unwrap();
        assert_eq!(status(&down.merge(&leaving), 2), Some(MemberStatus::Down));
        assert_eq!(status(&leaving.merge(&down), 2), Some(MemberStatus::Down));
    }

    #[test]
    fn member_in_only_one_state_is_kept_even_if_down() {
        let mut with = gossip(&[1, 2, 3]);
        with.advance(&unique(3), MemberStatus::Down).unwrap();
        let without = gossip(&[1, 2]);
        assert_eq!(status(&without.merge(&with), 3), Some(MemberStatus::Down));
        assert_eq!(status(&with.merge(&without), 3), Some(MemberStatus::Down));
    }

    #[test]
    fn reports_about_and_by_removed_members_are_dropped() {
        let mut left = gossip(&[1, 2, 3]);
        left.observe(&unique(1), &unique(2), ReachabilityStatus::Unreachable).unwrap();
        left.observe(&unique(2), &unique(3), ReachabilityStatus::Unreachable).unwrap();
        let mut right = gossip(&[1, 2, 3]);
        right.remove(&unique(2), at(1)).unwrap();
        assert_eq!(left.merge(&right).reachability().records().count(), 0);
    }

    #[test]
    fn merged_state_has_empty_seen_set() {
        let mut left = gossip(&[1, 2]);
        left.mark_seen(&unique(1), OwnMark::Give);
        assert_eq!(left.merge(&left).seen().count(), 0);
    }

    proptest! {
        #![proptest_config(Config { failure_persistence: None, ..Config::default() })]

        #[test]
        fn merge_is_commutative_associative_and_idempotent(
            a in any_gossip(), b in any_gossip(), c in any_gossip(),
        ) {
            let merged = a.merge(&b);
            prop_assert_eq!(&merged, &b.merge(&a));
            prop_assert_eq!(merged.merge(&c), a.merge(&b.merge(&c)));
            prop_assert_eq!(merged.merge(&b), merged.clone());
            prop_assert!(a.merge(&a).agrees_with(&a));
        }

        #[test]
        fn merge_never_reverts_status_or_restores_removed_member(
            a in any_gossip(), b in any_gossip(),
        ) {
            let merged = a.merge(&b);
            for side in [&a, &b] {
                for before in side.members() {
                    match merged.member(before.node()) {
                        Some(after) => prop_assert!(after.status() >= before.status()),
                        None => prop_assert!(merged.has_tombstone(before.node())),
                    }
                }
                for (node, _) in side.tombstones() {
                    prop_assert!(merged.has_tombstone(node) && !merged.contains(node));
                }
            }
        }
    }
}
