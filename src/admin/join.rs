//! The admin `join` command, with checks that reject a join that cannot succeed.
//!
//! A member accepts new seeds only if at least one new seed answers. A node that its peers would
//! treat as a client cannot join.

use std::sync::Arc;

use tokio::task::JoinSet;

use super::handlers::NODE_STOPPED;
use crate::address::Address;
use crate::membership::MemberStatus;
use crate::membership::machine::Phase;
use crate::node::core::Core;
use crate::node::{Node, WeakNode};

/// Tells the node to join through `seeds`, or returns a message that explains the rejection.
pub(super) async fn join(node: &WeakNode, seeds: Vec<String>) -> Result<(), String> {
    // Never hold the node across a wait, because the node stops when its last handle is dropped.
    let local_node = || node.upgrade().ok_or(NODE_STOPPED);
    let status = local_node()?.cluster().self_member().map(|member| member.status());
    let is_leaving = matches!(status, Some(MemberStatus::Leaving | MemberStatus::Exiting));
    if is_leaving && !local_node()?.cluster().will_not_rejoin() {
        return Err(
            "this node is leaving its cluster, which cannot be undone; restart the node to join \
             again"
                .to_owned(),
        );
    }
    if let Some(reason) = ineligibility_reason(&local_node()?, &seeds)? {
        return Err(reason);
    }
    let candidates = non_member_seeds(&local_node()?, &seeds)?;
    let core = Arc::clone(local_node()?.core());
    if let Some(reason) = probe_seeds(&core, candidates).await {
        return Err(reason);
    }
    let cluster = local_node()?.cluster();
    cluster.join_by_operator(&seeds).await.map_err(|error| error.to_string())
}

/// Returns the reason why the node cannot become a member through any of `seeds`, or `None` if
/// joining is possible. A node is always allowed to form a cluster by itself.
fn ineligibility_reason(node: &Node, seeds: &[String]) -> Result<Option<String>, String> {
    let core = node.core();
    let self_address = node.address();
    let mut seeds = node.cluster().parse_seeds(seeds).map_err(|error| error.to_string())?;
    seeds.retain(|seed| *seed != self_address);
    // The node's own address determines how peers dial the node, and a seed's address determines
    // how the node dials the seed.
    let reason_for =
        |seed| core.client_only_reason(&self_address).or_else(|| core.client_only_reason(seed));
    let reasons = seeds.iter().map(reason_for);
    let reasons: Option<Vec<_>> = reasons.collect();
    let first = reasons.and_then(|reasons| reasons.into_iter().next());
    Ok(first.map(|reason| format!("{self_address} cannot become a member: {reason}")))
}

/// Returns the seeds that are not members of the node's cluster. Returns no seeds if the node is
/// not a member itself.
fn non_member_seeds(node: &Node, seeds: &[String]) -> Result<Vec<Address>, String> {
    let cluster = node.cluster();
    if cluster.phase() != Phase::Member {
        return Ok(Vec::new());
    }
    let members = cluster.members();
    let mut seeds = cluster.parse_seeds(seeds).map_err(|error| error.to_string())?;
    seeds.retain(|seed| !members.iter().any(|member| member.node().address() == seed));
    Ok(seeds)
}

/// Tries a handshake with each of `nodes`, and returns the errors if all handshakes fail. Returns
/// `None` if any handshake succeeds or the list is empty.
async fn probe_seeds(core: &Arc<Core>, nodes: Vec<Address>) -> Option<String> {
    let mut probes = JoinSet::new();
    for node in nodes {
        let core = Arc::clone(core);
        probes.spawn(async move {
            core.try_handshake(&node).await.err().map(|error| format!("{node}: {error}"))
        });
    }
    let mut reasons = Vec::new();
    while let Some(result) = probes.join_next().await {
        reasons.push(result.ok().flatten()?);
    }
    let message = || {
        format!(
            "the handshake failed with every new seed, so the node stays in its current cluster: \
             {}",
            reasons.join("; ")
        )
    };
    (!reasons.is_empty()).then(message)
}
