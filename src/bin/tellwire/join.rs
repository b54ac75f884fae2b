//! `tellwire join`: sends the join command and reports the outcome.

use std::time::Duration;

use tellwire::admin::{Admin, AdminError, AdminErrorKind, MemberReport, NodeReport};
use tellwire::diagnostic::{Code, Diagnostic, deduplicate, lines};
use tokio::time::{Instant, sleep, timeout};

use crate::connection::{Connection, is_meant};
use crate::error::Trouble;
use crate::output::{json, line};
use crate::query_failure::about;

/// Tells the connected node to join a cluster. If the node does not join promptly, prints the
/// reasons.
pub(crate) async fn join(
    connection: &Connection,
    seeds: &[String],
    as_json: bool,
) -> Result<(), Trouble> {
    let admin = &connection.admin;
    let before = admin.node().await?;
    admin.join(seeds).await.map_err(|error| {
        if error.kind() == AdminErrorKind::Repeated && !before.problems.is_empty() {
            return Trouble::Refused(format!("{error}; {}", before.problems.join("; ")));
        }
        error.into()
    })?;
    // Only a node that is already a member can still turn out to refuse the command.
    if as_json && before.cluster.is_none() {
        return json(&true);
    }
    let (state, obstacles) = match unchanged(admin, &before).await? {
        // A node whose membership has ended still reports its former cluster, so the member list is
        // checked instead.
        Some(now) if !now.members.is_empty() => {
            ("it stays in its cluster", apart(connection, seeds, &now).await?)
        }
        now => ("it is not in yet", now.map(|now| now.diagnostics).unwrap_or_default()),
    };
    // The node may have been told to leave in the meantime.
    let latest = admin.node().await.ok();
    let mut problems = latest.iter().flat_map(|report| &report.diagnostics);
    if let Some(problem) = problems.find(|problem| problem.code == Code::NodeStaysOut) {
        return Err(Trouble::Refused(problem.to_string()));
    }
    if as_json {
        return json(&true);
    }
    if obstacles.is_empty() {
        if latest.is_some_and(|now| now.cluster != before.cluster && is_founder(&now)) {
            return line("it has formed a cluster of its own; `tellwire members` shows who joins");
        }
        return line("it joins; `tellwire members` shows how far it is");
    }
    line(&format!("{state}, and goes on trying:"))?;
    lines(&obstacles).iter().try_for_each(|why| line(&format!("- {why}")))?;
    let is_to_form = seeds.first().is_some_and(|seed| is_meant(seed, before.address()));
    let may_form = obstacles.iter().all(|next| next.cause != Some(Code::ClusterFormationBlocked));
    if is_to_form && may_form && before.cluster.is_none() { line(FORMS) } else { Ok(()) }
}

const FORMS: &str = "unless a member would let it in, it forms a cluster of its own within \
    seconds, also beside one that refuses it; if it has a lease, only if it gets that within 20 s, \
    and its log says if not; `tellwire join` with another node takes that back";

/// Returns whether a node formed its cluster. Other nodes may have joined immediately afterwards.
fn is_founder(node: &NodeReport) -> bool {
    node.members.len() == 1 || node.members.iter().any(|it| it.is_oldest && it.node == node.node)
}

/// Waits until the node is in another cluster or has new members, and then returns `None`. Returns
/// the node's report if nothing has changed after `JOINING`.
async fn unchanged(admin: &Admin, before: &NodeReport) -> Result<Option<NodeReport>, Trouble> {
    let until = Instant::now() + JOINING;
    let is_new = |it: &MemberReport| before.members.iter().all(|known| known.node != it.node);
    loop {
        match admin.node().await {
            Ok(now) if now.cluster != before.cluster || now.members.iter().any(is_new) => {
                return Ok(None);
            }
            Ok(now) if Instant::now() >= until => return Ok(Some(now)),
            Err(error) if Instant::now() >= until + JOINING => return Err(unseen(before, &error)),
            // Errors are retried, because a node that rejoins in order to enter another cluster
            // closes its links.
            _ => sleep(LOOK_EVERY).await,
        }
    }
}

/// Returns the error for a command that was accepted but whose outcome is unknown.
fn unseen(node: &NodeReport, error: &AdminError) -> Trouble {
    Trouble::Unknown(format!(
        "{} has taken the order, and has not answered since ({error}); if it was started again, \
         give the order again",
        node.address()
    ))
}

/// Returns the reasons why the seeds are not in the same cluster as `member`.
///
/// Fails if all seeds are already in the member's cluster. The member cannot detect this case
/// itself when a seed is spelled differently from its advertised address.
async fn apart(
    connection: &Connection,
    seeds: &[String],
    member: &NodeReport,
) -> Result<Vec<Diagnostic>, Trouble> {
    let mut obstacles = Vec::new();
    let clusters = connection.admin.other_clusters().await.unwrap_or_default();
    let is_between = |letter: char| letter.is_whitespace() || matches!(letter, ',' | ';');
    for seed in seeds.iter().flat_map(|text| text.split(is_between)).filter(|it| !it.is_empty()) {
        let asked = async {
            connection.to(seed, &member.members).await?.node().await.map_err(Trouble::from)
        };
        let asked = timeout(JOINING, asked).await;
        obstacles.extend(between(seed, asked.ok().and_then(Result::ok), member, &clusters));
    }
    let obstacles = deduplicate(obstacles);
    if obstacles.is_empty() {
        let why =
            format!("{} and {} are in one cluster already", member.address(), seeds.join(", "));
        return Err(Trouble::Refused(why));
    }
    if obstacles.iter().all(|next| next.code == Code::ClusterKeptApart) {
        return Err(Trouble::Refused(lines(&obstacles).join("; ")));
    }
    Ok(obstacles)
}

/// Returns the reasons why a member and a seed are not in the same cluster, or an empty list if
/// they are. `seed` is the seed's report, if this tool was able to query the seed.
fn between(
    named: &str,
    seed: Option<NodeReport>,
    member: &NodeReport,
    clusters: &[Diagnostic],
) -> Vec<Diagnostic> {
    let name = seed.as_ref().map_or(named, NodeReport::address);
    if let Some(seed) = &seed {
        if member.members.iter().any(|it| it.node == seed.node) {
            return Vec::new();
        }
        if seed.members.is_empty() {
            let message = format!("is in no cluster; it says: {}", seed.phase);
            return vec![about(Code::NodeNotJoined, name, &message)];
        }
    }
    let is_about_seed =
        |problem: &&Diagnostic| problem.is_about(name) || is_meant(name, &problem.subject.name);
    match (member.diagnostics.iter().find(is_about_seed), &seed) {
        (Some(problem), _) => vec![problem.clone()],
        // The member may know the seed's cluster through another node of the cluster.
        _ if !clusters.is_empty() => clusters.to_vec(),
        (_, Some(_)) => vec![about(Code::ClusterSeparate, name, "belongs to another cluster")],
        (_, None) => {
            vec![about(
                Code::SeedUnreachable,
                name,
                "has told neither it nor this command of a cluster",
            )]
        }
    }
}

/// The time within which a node joins if there is no obstacle.
const JOINING: Duration = Duration::from_secs(3);
/// The polling interval while waiting for the node to join.
const LOOK_EVERY: Duration = Duration::from_millis(50);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_has_formed_its_cluster_also_if_others_have_joined_since() {
        let report = |node: &str| {
            let members = r#"[{"node": "a"}, {"node": "b", "is_oldest": true}]"#;
            serde_json::from_str(&format!(r#"{{"node": "{node}", "members": {members}}}"#)).unwrap()
        };
        assert!(is_founder(&report("b")) && !is_founder(&report("a")));
    }
}
