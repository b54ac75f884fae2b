//! The members among which shards are placed, together with the rules of the roster.

use std::ops::Range;

use crate::address::UniqueAddress;
use crate::membership::{Member, MemberStatus, Phase};
use crate::node::cluster::ClusterView;
use crate::roster::Standing;
use crate::sharding;
use crate::sharding::{Duty, View};

/// A consistent snapshot of the cluster, as input for all kinds.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Members {
    /// The members, or with a roster, the seats.
    pub(crate) view: View,
    pub(crate) standing: Standing,
    /// Whether this node is missing from the view only until the first roster is active.
    pub(crate) awaits_roster: bool,
}

impl Members {
    /// Builds the snapshot for the node `local`. The time of the last removal is not set.
    pub(crate) fn of(cluster: &ClusterView, local: &UniqueAddress) -> Self {
        let state = &cluster.state;
        let mut nodes: Vec<_> = match &cluster.standing.roster {
            _ if !matches!(cluster.phase, Phase::Member | Phase::Exiting) => Vec::new(),
            Some(roster) => roster.seats().iter().map(|seat| &seat.node).collect(),
            None => {
                let members = state.members().iter();
                members
                    .filter(|member| member.status() != MemberStatus::Down)
                    .map(Member::node)
                    .collect()
            }
        };
        // A node that may have been downed runs no entities, but can still send to the entities of
        // other members.
        if !cluster.may_run_exclusive_work() {
            nodes.retain(|node| *node != local);
        }
        let describe = |node: &&UniqueAddress| {
            // Gossip about a new seat may not have arrived yet.
            let member = state.member(node);
            let standing = sharding::Standing {
                age: member.and_then(Member::up_number).map_or(u32::MAX, |number| number.get()),
                is_reachable: *node == local || !state.unreachable().contains(node),
                duty: Duty::None,
                version: member.map_or("", |member| member.profile().app_version().as_str()).into(),
            };
            ((*node).clone(), standing)
        };
        let is_newcomer = |node: &&UniqueAddress| {
            state.member(node).is_none_or(|member| member.status() == MemberStatus::Joining)
        };
        let view = View {
            members: nodes.iter().map(describe).collect(),
            newcomers: nodes.iter().copied().filter(is_newcomer).cloned().collect(),
            ..View::default()
        };
        let awaits_roster = cluster.is_waiting_for_roster();
        Self { view, standing: cluster.standing.clone(), awaits_roster }
    }
}

/// Returns the query numbers that the roster allows: the roster's range of fencing tokens, with
/// both ends shifted left by [`UID_BITS`].
///
/// The range ends one fencing token early, which leaves room for the epochs of later handoffs.
pub(crate) fn allowed_queries(standing: &Standing) -> Range<u64> {
    let Some(roster) = &standing.roster else { return 0..u64::MAX };
    let first_epoch = |token: u64| token.saturating_mul(1 << UID_BITS);
    let terms = roster.terms();
    first_epoch(terms.token_floor)..first_epoch(terms.token_limit.saturating_sub(1))
}

/// Returns the roster's fencing token that a query with this number needs.
pub(crate) fn token_for_query(number: u64) -> u64 {
    (number >> UID_BITS) + 1
}

/// The number of low bits of an epoch that do not depend on the time.
pub(crate) const UID_BITS: u32 = 16;
