//! The admin `join` command, with checks that reject a join that cannot succeed.
//!
//! A member accepts new seeds only if at least one new seed answers. A node that its peers would
//! treat as a client cannot join.

use std::sync::Arc;

use tokio::task::JoinSet;

use crate::address::Address;
use crate::membership::MemberStatus;
use crate::membership::machine::Phase;
use crate::node::core::Core;
use crate::node::{Node, WeakNode};

/// Tells the node to join through `seeds`, or returns a message that explains the rejection.
pub(super) async fn join(node: &WeakNode, seeds: Vec<String>) -> Result<(), String> {
    // Never hold the node across a wait, because the node stops when its last handle is dropped.
    let here = || node.upgrade().ok_or("the node has stopped");
    let status = here()?.cluster().self_member().map(|own| own.status());
    let is_leaving = matches!(status, Some(MemberStatus::Leaving | MemberStatus::Exiting));
    if is_leaving && !here()?.cluster().stays_out() {
        return Err("this node is leaving, which no order takes back: start it again".to_owned());
    }
    if let Some(why) = why_no_member(&here()?, &seeds)? {
        return Err(why);
    }
    let strangers = strangers(&here()?, &seeds)?;
    let core = Arc::clone(here()?.core());
    if let Some(why) = silence(&core, strangers).await {
        return Err(why);
    }
    let cluster = here()?.cluster();
    cluster.join_by_order(&seeds).await.map_err(|error| error.to_string())
}

/// Returns the reason why the node cannot become a member through any of `seeds`, or `None` if
/// joining is possible. A node is always allowed to form a cluster by itself.
fn why_no_member(node: &Node, seeds: &[String]) -> Result<Option<String>, String> {
    let (core, own) = (node.core(), node.address());
    let mut seeds = node.cluster().read_seeds(seeds).map_err(|error| error.to_string())?;
    seeds.retain(|seed| *seed != own);
    // The node's own address determines how peers dial the node, and a seed's address determines
    // how the node dials the seed.
    let why = |seed| core.why_no_member(&own).or_else(|| core.why_no_member(seed));
    let reasons = seeds.iter().map(why);
    let reasons: Option<Vec<_>> = reasons.collect();
    let first = reasons.and_then(|reasons| reasons.into_iter().next());
    Ok(first.map(|why| format!("{own} may not become a member: {why}")))
}

/// Returns the seeds that are not members of the node's cluster. Returns no seeds if the node is
/// not a member itself.
fn strangers(node: &Node, seeds: &[String]) -> Result<Vec<Address>, String> {
    let cluster = node.cluster();
    if cluster.phase() != Phase::Member {
        return Ok(Vec::new());
    }
    let members = cluster.members();
    let mut seeds = cluster.read_seeds(seeds).map_err(|error| error.to_string())?;
    seeds.retain(|seed| !members.iter().any(|it| it.node().address() == seed));
    Ok(seeds)
}

/// Tries a handshake with each of `nodes`, and returns the errors if all handshakes fail. Returns
/// `None` if any handshake succeeds or the list is empty.
async fn silence(core: &Arc<Core>, nodes: Vec<Address>) -> Option<String> {
    let mut asked = JoinSet::new();
    for node in nodes {
        let core = Arc::clone(core);
        asked.spawn(async move {
            core.try_handshake(&node).await.err().map(|why| format!("{node}: {why}"))
        });
    }
    let mut reasons = Vec::new();
    while let Some(told) = asked.join_next().await {
        reasons.push(told.ok().flatten()?);
    }
    let why = || {
        format!("none of the new seeds talks to it, so it stays as it is: {}", reasons.join("; "))
    };
    (!reasons.is_empty()).then(why)
}
