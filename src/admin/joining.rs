//! The order to join, which is refused where nothing would follow: a member takes other seeds only
//! if one of them answers, and no node joins that the others would take for a client.

use std::sync::Arc;

use tokio::task::JoinSet;

use crate::address::Address;
use crate::membership::MemberStatus;
use crate::membership::machine::Phase;
use crate::node::core::Core;
use crate::node::{Node, WeakNode};

/// Has a node join through these seeds, or says why not in words.
pub(super) async fn join(node: &WeakNode, seeds: Vec<String>) -> Result<(), String> {
    // Not held while it waits: a node ends with its last handle.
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

/// Says why a node may become no member through any of these seeds, if so. It may form a cluster
/// alone.
fn why_no_member(node: &Node, seeds: &[String]) -> Result<Option<String>, String> {
    let (core, own) = (node.core(), node.address());
    let mut seeds = node.cluster().read_seeds(seeds).map_err(|error| error.to_string())?;
    seeds.retain(|seed| *seed != own);
    // Its own address says how others dial it, and that of a seed how it dials them.
    let why = |seed| core.why_no_member(&own).or_else(|| core.why_no_member(seed));
    let reasons = seeds.iter().map(why);
    let reasons: Option<Vec<_>> = reasons.collect();
    let first = reasons.and_then(|reasons| reasons.into_iter().next());
    Ok(first.map(|why| format!("{own} may not become a member: {why}")))
}

/// Returns the seeds that would be new to a member.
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

/// Says why none of these nodes answers, if that is so.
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
