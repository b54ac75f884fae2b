//! Voter sets: what a node must remember so that its vote never counts in two clusters.
//!
//! A roster shrinks by majority decisions, so a majority of an outdated member list proves nothing:
//! the other members may have continued with fewer voters. However, such a majority always includes
//! a node that took part in the decision. Every node therefore remembers the voters to which it may
//! have handed the cluster, and reports them while it is in no cluster.
//!
//! A node counts toward a new cluster only in a group that has a quorum of each set that the node
//! remembers. By induction over the decisions, a group in which every node counts has a quorum of
//! the latest roster, so that roster can grant no more leases.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::address::{Address, Uid, UniqueAddress};

/// The maximum size of a voter set. Larger sets are not remembered.
pub const MAX_VOTERS: usize = 64;
/// The maximum number of voter sets that a node remembers.
pub(super) const MAX_VOTER_SETS: usize = 8;

/// The addresses of members that may be running a cluster, ordered by age.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct VoterSet(Vec<Address>);

impl VoterSet {
    /// Creates a set from voters in order of age. Returns `None` if there are none, or more than
    /// [`MAX_VOTERS`].
    pub fn new(voters: impl IntoIterator<Item = Address>) -> Option<Self> {
        Some(Self(voters.into_iter().take(MAX_VOTERS + 1).collect())).filter(Self::is_valid)
    }

    /// Returns the voters, beginning with the oldest.
    #[must_use]
    pub fn addresses(&self) -> &[Address] {
        &self.0
    }

    /// Returns whether `group` has more than half of the voters, or half including the oldest.
    pub(super) fn has_quorum_in(&self, group: &BTreeSet<Address>) -> bool {
        let present = self.0.iter().filter(|voter| group.contains(*voter)).count();
        let has_oldest = self.0.first().is_some_and(|oldest| group.contains(oldest));
        2 * present + usize::from(has_oldest) > self.0.len()
    }

    pub(super) fn is_valid(&self) -> bool {
        (1..=MAX_VOTERS).contains(&self.0.len())
    }
}

/// The voter sets that other nodes have reported while they were in no cluster.
#[derive(Debug, Default)]
pub(super) struct VoterReports(BTreeMap<Address, (Uid, Vec<VoterSet>)>);

impl VoterReports {
    pub(super) fn insert(&mut self, from: &UniqueAddress, sets: Vec<VoterSet>) {
        if self.0.len() < MAX_REPORTS || self.0.contains_key(from.address()) {
            self.0.insert(from.address().clone(), (from.uid(), sets));
        }
    }

    /// Discards the report of an earlier incarnation of `node`.
    pub(super) fn handle_answer(&mut self, node: &UniqueAddress) {
        if self.is_outdated(node) {
            self.0.remove(node.address());
        }
    }

    /// Returns whether the report for the address of `node` is from another incarnation.
    pub(super) fn is_outdated(&self, node: &UniqueAddress) -> bool {
        self.0.get(node.address()).is_some_and(|(uid, _)| *uid != node.uid())
    }

    /// Returns the sets of `node`. A node that has reported none always counts.
    pub(super) fn of(&self, node: &Address) -> &[VoterSet] {
        self.0.get(node).map_or(&[], |(_, sets)| sets)
    }

    /// Returns the largest subset of `group` in which every node counts.
    pub(super) fn counted(&self, mut group: BTreeSet<Address>) -> BTreeSet<Address> {
        loop {
            let counts =
                |node: &&Address| self.of(node).iter().all(|set| set.has_quorum_in(&group));
            let counted: BTreeSet<_> = group.iter().filter(counts).cloned().collect();
            if counted.len() == group.len() {
                return counted;
            }
            group = counted;
        }
    }
}

/// The maximum number of stored reports. Only a malicious peer names so many voters.
pub(super) const MAX_REPORTS: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::tests::unique;

    fn addresses<T: FromIterator<Address>>(nodes: &[u16]) -> T {
        nodes.iter().map(|n| unique(*n).address().clone()).collect()
    }

    fn set(nodes: &[u16]) -> VoterSet {
        VoterSet(addresses(nodes))
    }

    #[test]
    fn quorum_is_majority_or_half_with_oldest() {
        let table: [(&[u16], &[u16], bool); 5] = [
            (&[1, 2, 3], &[2, 3], true),
            (&[1, 2, 3], &[1, 4], false),
            (&[4, 1, 2, 3], &[3, 4], true),
            (&[4, 1, 2, 3], &[1, 2], false),
            (&[1], &[2], false),
        ];
        for (voters, group, expected) in table {
            assert_eq!(set(voters).has_quorum_in(&addresses(group)), expected, "{voters:?}");
        }
    }

    #[test]
    fn node_counts_only_with_quorum_of_its_sets() {
        let mut reports = VoterReports::default();
        reports.insert(&unique(2), vec![set(&[1, 2])]);
        reports.insert(&unique(3), vec![set(&[1, 2, 3])]);
        reports.insert(&unique(4), vec![set(&[1, 2, 3, 4, 5])]);
        assert_eq!(reports.counted(addresses(&[2, 3, 4, 5])), addresses(&[5]));
        assert_eq!(reports.counted(addresses(&[1, 3, 4])), addresses(&[1, 3, 4]));
    }

    #[test]
    fn report_ends_with_its_incarnation() {
        let mut reports = VoterReports::default();
        let node = unique(2);
        reports.insert(&node, vec![set(&[1])]);
        reports.handle_answer(&node);
        assert_eq!(reports.of(node.address()), [set(&[1])]);
        reports.handle_answer(&UniqueAddress::new(node.address().clone(), Uid::new(7)));
        assert_eq!(reports.of(node.address()), []);
    }
}
