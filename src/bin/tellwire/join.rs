//! `tellwire join`: sends the join command and reports the outcome.

use std::time::Duration;

use tellwire::admin::{Admin, AdminError, AdminErrorKind, MemberReport, NodeReport};
use tellwire::diagnostic::{Code, Diagnostic, deduplicate, lines};
use tokio::time::{Instant, sleep, timeout};

use crate::connection::{Connection, matches_address};
use crate::error::CliError;
use crate::output::{json, line};
use crate::query_failure::node_diagnostic;

/// Tells the connected node to join a cluster. If the node does not join promptly, prints the
/// reasons.
pub(crate) async fn join(
    connection: &Connection,
    seeds: &[String],
    as_json: bool,
) -> Result<(), CliError> {
    let admin = &connection.admin;
    let before = admin.node().await?;
    admin.join(seeds).await.map_err(|error| {
        if error.kind() == AdminErrorKind::Repeated && !before.problems.is_empty() {
            return CliError::Refused(format!("{error}; {}", before.problems.join("; ")));
        }
        error.into()
    })?;
    // Only a node that is already a member can still turn out to refuse the command.
    if as_json && before.cluster.is_none() {
        return json(&true);
    }
    let (state, blockers) = match wait_for_change(admin, &before).await? {
        // A node whose membership has ended still reports its former cluster, so the member list is
        // checked instead.
        Some(report) if !report.members.is_empty() => (
            "the node is still in its previous cluster",
            seed_blockers(connection, seeds, &report).await?,
        ),
        report => (
            "the node has not joined yet",
            report.map(|report| report.diagnostics).unwrap_or_default(),
        ),
    };
    // The node may have been told to leave in the meantime.
    let latest = admin.node().await.ok();
    let mut problems = latest.iter().flat_map(|report| &report.diagnostics);
    if let Some(problem) = problems.find(|problem| problem.code == Code::NodeStaysOut) {
        return Err(CliError::Refused(problem.to_string()));
    }
    if as_json {
        return json(&true);
    }
    if blockers.is_empty() {
        if latest.is_some_and(|report| report.cluster != before.cluster && is_founder(&report)) {
            return line(
                "the node has formed a new cluster; `tellwire members` shows which nodes join",
            );
        }
        return line("the node is joining; `tellwire members` shows its progress");
    }
    line(&format!("{state}, and keeps trying:"))?;
    lines(&blockers).iter().try_for_each(|reason| line(&format!("- {reason}")))?;
    let is_first_seed = seeds.first().is_some_and(|seed| matches_address(seed, before.address()));
    let may_form =
        blockers.iter().all(|blocker| blocker.cause != Some(Code::ClusterFormationBlocked));
    if is_first_seed && may_form && before.cluster.is_none() {
        line(FIRST_SEED_NOTICE)
    } else {
        Ok(())
    }
}

const FIRST_SEED_NOTICE: &str = "\
    unless a member is willing to admit it, the node forms a new cluster within seconds, even \
    alongside a cluster that refuses it; if a lease is configured, the node must first acquire \
    the lease within 20 s, and logs a failure to do so; to cancel, run `tellwire join` with \
    another node";

/// Returns whether a node formed its cluster. Other nodes may have joined immediately afterwards.
fn is_founder(node: &NodeReport) -> bool {
    node.members.len() == 1
        || node.members.iter().any(|member| member.is_oldest && member.node == node.node)
}

/// Waits until the node is in another cluster or has new members, and then returns `None`. Returns
/// the node's report if nothing has changed after `JOIN_TIMEOUT`.
async fn wait_for_change(
    admin: &Admin,
    before: &NodeReport,
) -> Result<Option<NodeReport>, CliError> {
    let deadline = Instant::now() + JOIN_TIMEOUT;
    let is_new =
        |member: &MemberReport| before.members.iter().all(|known| known.node != member.node);
    loop {
        match admin.node().await {
            Ok(report) if report.cluster != before.cluster || report.members.iter().any(is_new) => {
                return Ok(None);
            }
            Ok(report) if Instant::now() >= deadline => return Ok(Some(report)),
            Err(error) if Instant::now() >= deadline + JOIN_TIMEOUT => {
                return Err(unknown_outcome(before, &error));
            }
            // Errors are retried, because a node that rejoins in order to enter another cluster
            // closes its links.
            _ => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Returns the error for a command that was accepted but whose outcome is unknown.
fn unknown_outcome(node: &NodeReport, error: &AdminError) -> CliError {
    CliError::Indeterminate(format!(
        "{} accepted the command, but has not answered since ({error}); if the node has \
         restarted, repeat the command",
        node.address()
    ))
}

/// Returns the reasons why the seeds are not in the same cluster as `member`.
///
/// Fails if all seeds are already in the member's cluster. The member cannot detect this case
/// itself when a seed is spelled differently from its advertised address.
async fn seed_blockers(
    connection: &Connection,
    seeds: &[String],
    member: &NodeReport,
) -> Result<Vec<Diagnostic>, CliError> {
    let mut blockers = Vec::new();
    let clusters = connection.admin.other_clusters().await.unwrap_or_default();
    let is_separator = |letter: char| letter.is_whitespace() || matches!(letter, ',' | ';');
    for seed in
        seeds.iter().flat_map(|text| text.split(is_separator)).filter(|seed| !seed.is_empty())
    {
        let query = async {
            connection.admin_for(seed, &member.members).await?.node().await.map_err(CliError::from)
        };
        let response = timeout(JOIN_TIMEOUT, query).await;
        blockers.extend(blockers_for_seed(
            seed,
            response.ok().and_then(Result::ok),
            member,
            &clusters,
        ));
    }
    let blockers = deduplicate(blockers);
    if blockers.is_empty() {
        let reason = format!(
            "{} and {} are already in the same cluster",
            member.address(),
            seeds.join(", ")
        );
        return Err(CliError::Refused(reason));
    }
    if blockers.iter().all(|blocker| blocker.code == Code::ClusterKeptApart) {
        return Err(CliError::Refused(lines(&blockers).join("; ")));
    }
    Ok(blockers)
}

/// Returns the reasons why a member and a seed are not in the same cluster, or an empty list if
/// they are. `seed` is the seed's report, if this tool was able to query the seed.
fn blockers_for_seed(
    seed_name: &str,
    seed: Option<NodeReport>,
    member: &NodeReport,
    clusters: &[Diagnostic],
) -> Vec<Diagnostic> {
    let name = seed.as_ref().map_or(seed_name, NodeReport::address);
    if let Some(seed) = &seed {
        if member.members.iter().any(|other| other.node == seed.node) {
            return Vec::new();
        }
        if seed.members.is_empty() {
            let message = format!("is not in a cluster; it reports: {}", seed.phase);
            return vec![node_diagnostic(Code::NodeNotJoined, name, &message)];
        }
    }
    let is_about_seed = |problem: &&Diagnostic| {
        problem.is_about(name) || matches_address(name, &problem.subject.name)
    };
    match (member.diagnostics.iter().find(is_about_seed), &seed) {
        (Some(problem), _) => vec![problem.clone()],
        // The member may know the seed's cluster through another node of the cluster.
        _ if !clusters.is_empty() => clusters.to_vec(),
        (_, Some(_)) => {
            vec![node_diagnostic(Code::ClusterSeparate, name, "belongs to another cluster")]
        }
        (_, None) => {
            vec![node_diagnostic(
                Code::SeedUnreachable,
                name,
                "has not reported a cluster to the joining node or to this command",
            )]
        }
    }
}

/// The time within which a node joins if there is no obstacle.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);
/// The polling interval while waiting for the node to join.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_member_is_founder_after_others_have_joined() {
        let report = |node: &str| {
            let members = r#"[{"node": "a"}, {"node": "b", "is_oldest": true}]"#;
            serde_json::from_str(&format!(r#"{{"node": "{node}", "members": {members}}}"#)).unwrap()
        };
        assert!(is_founder(&report("b")) && !is_founder(&report("a")));
    }
}
