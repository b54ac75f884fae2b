//! Cluster view: the membership information that the coordinator and host state machines take as
//! input.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::address::UniqueAddress;

/// A node's view of the cluster, which may be outdated.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct View {
    /// All members. This node is included, unless it has been removed or may have been removed.
    pub members: BTreeMap<UniqueAddress, Standing>,
    /// The members in the status `Joining`, which may still be unknown to other members.
    pub newcomers: BTreeSet<UniqueAddress>,
    /// When this node last learned of a member's removal.
    pub removed_at: Option<Instant>,
    /// The shards that another cluster has opened with a higher epoch, according to a store used by
    /// both clusters. The values are the other cluster's epochs.
    pub overtaken: BTreeMap<u16, u64>,
    /// The highest conflicting epoch of a cluster that has merged into this cluster, or 0. Shards
    /// with a lower epoch are moved so that they get a higher epoch.
    pub former_highest: u64,
}

/// The properties of a member that affect shard placement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Standing {
    /// The member's rank by age. The oldest member has the lowest value.
    pub age: u32,
    /// Whether the member is reachable, according to the membership state.
    pub is_reachable: bool,
    /// The duty that the member has published in the shared state.
    pub duty: Duty,
    /// The version of the member's program.
    pub version: Arc<str>,
}

/// A member's hosting status for an entity kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Duty {
    /// The member has not announced itself as a host.
    None,
    /// The member is a host.
    Host,
    /// The member is a host that is handing off all of its shards.
    Leaving,
}

impl View {
    /// Returns whether a removed member may not have noticed its removal yet.
    pub(super) fn is_within_removal_margin(&self, now: Instant, margin: Duration) -> bool {
        self.removed_at.is_some_and(|at| now < at + margin)
    }

    /// Returns the members that host the kind, with their duties.
    pub(super) fn hosts(&self) -> impl Iterator<Item = (&UniqueAddress, Duty)> {
        let duties = self.members.iter().map(|(member, info)| (member, info.duty));
        duties.filter(|(_, duty)| *duty != Duty::None)
    }

    /// Returns the reachable members.
    pub(super) fn reachable(&self) -> impl Iterator<Item = UniqueAddress> {
        self.members.iter().filter(|(_, info)| info.is_reachable).map(|(member, _)| member.clone())
    }
}
