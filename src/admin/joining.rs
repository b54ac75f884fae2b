//! The order to join, which is refused where nothing would follow: a member takes other seeds only
//! if one of them answers, and no node joins that the others would take for a client.

use tokio::task::JoinSet;

use super::client::{AdminError, ask_admin};
use super::question::{Question, path_at};
use crate::membership::machine::Phase;
use crate::node::{Node, RemoteRef, WeakNode};

/// Has a node join through these seeds, or says why not in words.
pub(super) async fn join(node: &WeakNode, seeds: Vec<String>) -> Result<(), String> {
    // Not held while it waits: a node ends with its last handle.
    let here = || node.upgrade().ok_or("the node has stopped");
    if let Some(why) = why_no_member(&here()?, &seeds)? {
        return Err(why);
    }
    let strangers = strangers(&here()?, &seeds)?;
    if let Some(why) = silence(strangers).await {
        return Err(why);
    }
    let cluster = here()?.cluster();
    cluster.join(seeds).await.map_err(|error| error.to_string())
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
fn strangers(node: &Node, seeds: &[String]) -> Result<Vec<RemoteRef>, String> {
    let cluster = node.cluster();
    if cluster.phase() != Phase::Member {
        return Ok(Vec::new());
    }
    let members = cluster.members();
    let mut seeds = cluster.read_seeds(seeds).map_err(|error| error.to_string())?;
    seeds.retain(|seed| !members.iter().any(|it| it.node().address() == seed));
    let reference = |seed| node.resolve(path_at(seed)).map_err(|error| error.to_string());
    seeds.iter().map(reference).collect()
}

/// Says why none of these nodes answers, if that is so.
async fn silence(nodes: Vec<RemoteRef>) -> Option<String> {
    let mut asked = JoinSet::new();
    for node in nodes {
        asked.spawn(async move { why_silent(&node).await });
    }
    let mut reasons = Vec::new();
    while let Some(told) = asked.join_next().await {
        reasons.push(told.ok().flatten()?);
    }
    let why =
        || format!("none of these seeds answers, so it stays as it is: {}", reasons.join("; "));
    (!reasons.is_empty()).then(why)
}

async fn why_silent(node: &RemoteRef) -> Option<String> {
    let Err(error @ AdminError::Ask { .. }) = ask_admin(node, (None, None), &Question::Ping).await
    else {
        return None;
    };
    let view = node.peer().view();
    // It may have another address than the one by which it is asked, and says so. One that refuses
    // the certificate or the secret of this node will not listen to it.
    let is_other = view.has_refused() && view.misfit.is_none() && !view.is_unproven;
    let answers = view.up_since.is_some() || is_other;
    (!answers).then(|| error.to_string())
}
