//! Cluster state snapshot: [`ClusterState`] is a node's view of its cluster.
//!
//! Cloning is cheap, so every subscriber can hold a copy.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use super::cluster_id::ClusterId;
use super::member::Member;
use super::profile::Label;
use crate::address::UniqueAddress;

/// A snapshot of a node's view of its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterState(Arc<StateParts>);

/// The data that clones of a [`ClusterState`] share.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct StateParts {
    pub(super) self_node: UniqueAddress,
    pub(super) cluster: Option<ClusterId>,
    pub(super) members: Vec<Member>,
    pub(super) unreachable: BTreeSet<UniqueAddress>,
    /// The members that this node itself cannot reach.
    pub(super) locally_unreachable: BTreeSet<UniqueAddress>,
    pub(super) unreachable_centres: BTreeSet<Label>,
    pub(super) leader: Option<UniqueAddress>,
    pub(super) seen: BTreeSet<UniqueAddress>,
    pub(super) convergence: Convergence,
}

/// Whether every member required for convergence has seen the current state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Convergence {
    /// All required members have seen the state.
    Reached,
    /// A required member has not seen the state, or is unreachable.
    Pending,
}

impl fmt::Display for Convergence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Reached => "converged",
            Self::Pending => "not converged",
        })
    }
}

impl ClusterState {
    pub(super) fn new(parts: StateParts) -> Self {
        Self(Arc::new(parts))
    }

    /// Returns the unique address of this node.
    #[must_use]
    pub fn own(&self) -> &UniqueAddress {
        &self.0.self_node
    }

    /// Returns the id of this node's cluster, or `None` before the node becomes a member.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        self.0.cluster
    }

    /// Returns the members, sorted by address.
    #[must_use]
    pub fn members(&self) -> &[Member] {
        &self.0.members
    }

    /// Returns this node's own member entry, or `None` before the node has joined and after its
    /// removal.
    #[must_use]
    pub fn self_member(&self) -> Option<&Member> {
        self.member(&self.0.self_node)
    }

    /// Returns the member entry of the given incarnation, or `None` if the incarnation is not a
    /// member.
    #[must_use]
    pub fn member(&self, node: &UniqueAddress) -> Option<&Member> {
        let index = self.0.members.binary_search_by(|member| member.node().cmp(node)).ok()?;
        self.0.members.get(index)
    }

    /// Returns the members reported as unreachable by an observer in their own data centre or in
    /// this node's data centre. Reports from `Down` observers are ignored.
    #[must_use]
    pub fn unreachable(&self) -> &BTreeSet<UniqueAddress> {
        &self.0.unreachable
    }

    /// Returns whether this node itself has detected `node` as unreachable.
    #[doc(hidden)]
    pub fn has_lost(&self, node: &UniqueAddress) -> bool {
        self.0.locally_unreachable.contains(node)
    }

    /// Returns the other data centres in which no monitored member responds.
    #[must_use]
    pub fn unreachable_data_centres(&self) -> &BTreeSet<Label> {
        &self.0.unreachable_centres
    }

    /// Returns the leader of this node's data centre.
    #[must_use]
    pub fn leader(&self) -> Option<&UniqueAddress> {
        self.0.leader.as_ref()
    }

    /// Returns the members that have seen this state.
    #[must_use]
    pub fn seen(&self) -> &BTreeSet<UniqueAddress> {
        &self.0.seen
    }

    /// Returns whether every member required for convergence has seen this state.
    #[must_use]
    pub fn convergence(&self) -> Convergence {
        self.0.convergence
    }
}
