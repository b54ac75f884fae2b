//! Invariant: a converged view has at most one leader. See [`OneLeader`].

use super::{Invariant, Look};
use crate::address::UniqueAddress;
use crate::membership::leader::leader;
use crate::membership::member::MemberStatus;

/// Checks that two nodes of a data centre never both act as leader while each participates in the
/// other's converged view.
///
/// Two nodes with the same version of the state must also agree on the leader. A node that has not
/// received a newer version may still name an earlier leader. The outdated view is harmless,
/// because the new leader cannot act until the node has seen the newer version.
///
/// The invariant follows from rule 2 of [`crate::membership`].
#[derive(Debug)]
pub struct OneLeader;

impl Invariant for OneLeader {
    fn name(&self) -> &'static str {
        "at most one leader per converged view"
    }

    fn check(&mut self, context: &Look<'_>) -> Result<(), String> {
        let Some(own_leader) = converged_leader(context, context.node) else { return Ok(()) };
        let gossip = context.membership.gossip();
        let centre = context.cluster.data_centre(context.node);
        let is_same_centre = |other: &u16| context.cluster.data_centre(*other) == centre;
        for other in
            context.cluster.running().filter(|node| *node != context.node).filter(is_same_centre)
        {
            let Some(other_leader) =
                converged_leader(context, other).filter(|other_leader| *other_leader != own_leader)
            else {
                continue;
            };
            let is_same_version = context
                .cluster
                .gossip(other)
                .is_some_and(|other_gossip| other_gossip.clock() == gossip.clock());
            if is_same_version {
                return Err(format!(
                    "this node sees {own_leader} as leader, but node {other} sees {other_leader} \
                     in the same view"
                ));
            }
            if own_leader == *context.own
                && participates_in_own_view(context, other)
                && leads_view_including_self(context, other)
            {
                return Err(format!(
                    "{own_leader} and {other_leader} both act as leader while each is in the \
                     other's view"
                ));
            }
        }
        Ok(())
    }
}

/// Returns the leader according to a node, if the node's view is converged.
fn converged_leader(context: &Look<'_>, node: u16) -> Option<UniqueAddress> {
    let found = context.cluster.with_perspective(node, |view| {
        let leader = if view.is_converged() { leader(view) } else { None };
        leader.cloned()
    });
    found.flatten()
}

fn participates_in_own_view(context: &Look<'_>, other: u16) -> bool {
    let other = context.cluster.own(other);
    takes_part(
        other
            .and_then(|other| context.membership.gossip().member(other))
            .map(|member| member.status()),
    )
}

fn leads_view_including_self(context: &Look<'_>, other: u16) -> bool {
    let leads = converged_leader(context, other).as_ref() == context.cluster.own(other);
    let other_gossip = context.cluster.gossip(other);
    leads
        && takes_part(
            other_gossip
                .and_then(|gossip| gossip.member(context.own))
                .map(|member| member.status()),
        )
}

fn takes_part(status: Option<MemberStatus>) -> bool {
    status.is_some_and(MemberStatus::takes_part)
}
