//! Cluster summary: a [`ClusterSummary`] describes a cluster to other nodes, and determines which
//! of two merging clusters dissolves.
//!
//! Two clusters of the same system merge when they meet. The cluster with fewer members dissolves,
//! or the younger cluster on a tie, and its nodes join the other cluster. Both sides compare the
//! same two summaries, and so reach the same result. To guard against changes in the meantime, the
//! dissolving cluster makes an offer that the other cluster must accept (see
//! `machine/cluster_merge.rs`).

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use super::cluster_id::ClusterId;
use crate::address::{Address, UniqueAddress};

/// A member's summary of its cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSummary {
    /// The cluster's id.
    pub cluster: ClusterId,
    /// The member that negotiates for the cluster: the `Up` member with the lowest address, or the
    /// lowest address among all members while no member has become `Up`.
    pub speaker: UniqueAddress,
    /// The number of `Up` and `Leaving` members.
    pub size: u32,
    /// A sample of members that no observer reports as unreachable.
    pub contacts: Vec<Address>,
    /// Whether the cluster may dissolve.
    pub stance: Stance,
}

/// A cluster's readiness to dissolve and merge into another cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Stance {
    /// The cluster may dissolve.
    Ready,
    /// The cluster cannot merge yet, because it has not converged or a member is unreachable.
    Unsettled,
    /// The cluster never dissolves, but can absorb another cluster. Only nodes of version 06f4296f
    /// send this stance, while a member has 32 roles.
    Fixed,
    /// The cluster is configured neither to dissolve nor to absorb another cluster.
    Apart,
}

impl ClusterSummary {
    /// Returns whether this cluster should dissolve and merge into `other`.
    #[must_use]
    pub fn yields_to(&self, other: &Self) -> bool {
        match (self.stance, other.stance) {
            (Stance::Ready, Stance::Fixed) => true,
            (Stance::Ready, Stance::Ready) => self.ranks_below(other),
            _ => false,
        }
    }

    /// Inserts a contact at the front of the list.
    pub(super) fn with_contact(mut self, contact: &Address) -> Self {
        self.contacts.retain(|known| known != contact);
        self.contacts.insert(0, contact.clone());
        self.contacts.truncate(MAX_CONTACTS);
        self
    }

    /// Returns whether this cluster would dissolve if both clusters were ready to merge.
    pub(super) fn ranks_below(&self, other: &Self) -> bool {
        self.rank() < other.rank()
    }

    /// Returns the cluster's rank; the cluster with the higher rank survives a merge.
    ///
    /// A greater id belongs to a younger cluster. Two sides of a cluster that have removed each
    /// other share an id, so the speaker breaks the tie.
    fn rank(&self) -> impl Ord + '_ {
        (self.size, Reverse(self.cluster), Reverse(&self.speaker))
    }
}

/// The maximum number of contacts in a summary, equal to the default number of members that each
/// member monitors.
pub(super) const MAX_CONTACTS: usize = 9;

#[cfg(test)]
mod tests {
    use super::{ClusterId, ClusterSummary, Stance};
    use crate::membership::tests::unique;

    fn summary(cluster: u64, size: u32, stance: Stance) -> ClusterSummary {
        let cluster = ClusterId::new(cluster);
        let speaker = unique(1);
        ClusterSummary { cluster, speaker, size, contacts: Vec::new(), stance }
    }

    #[test]
    fn smaller_cluster_dissolves_and_younger_on_tie() {
        use Stance::{Apart, Fixed, Ready, Unsettled};
        let table = [
            ((5, 2, Ready), (9, 3, Ready), true),
            ((9, 3, Ready), (5, 3, Ready), true),
            ((9, 9, Ready), (5, 1, Fixed), true),
            ((9, 1, Ready), (5, 9, Unsettled), false),
            ((9, 1, Unsettled), (5, 9, Ready), false),
            ((9, 1, Fixed), (5, 9, Ready), false),
            ((9, 1, Fixed), (5, 9, Fixed), false),
            ((9, 1, Ready), (5, 9, Apart), false),
            ((9, 1, Apart), (5, 9, Ready), false),
        ];
        for (one, other, expected) in table {
            let [one, other] = [one, other].map(|(id, size, stance)| summary(id, size, stance));
            assert_eq!(one.yields_to(&other), expected, "{one:?} {other:?}");
            assert!(!(one.yields_to(&other) && other.yields_to(&one)));
        }
    }
}
