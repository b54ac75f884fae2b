//! `tellwire explain`: the diagnostics of several nodes, with each problem reported once.

use std::ops::Not;
use std::time::Duration;

use futures_util::future::join_all;
use serde::Serialize;
use tellwire::admin::{Admin, AdminErrorKind, MemberReport, NodeReport};
use tellwire::diagnostic::{self, Code, Diagnostic, Subject, deduplicate, group};
use tokio::time::timeout;

use crate::connection::{Connection, find_member};
use crate::error::CliError;
use crate::output::{json, line, lines};
use crate::query_failure::{
    QueryFailure, is_non_member, node_diagnostic, query_refused, refused_by_non_member,
};

/// A node's response, as printed by `--json`.
#[derive(Default, Serialize)]
struct Answer {
    node: String,
    problems: Vec<String>,
    diagnostics: Vec<Diagnostic>,
    #[serde(skip_serializing_if = "Option::is_none")]
    explanation: Option<String>,
    /// Whether the node is configured not to answer queries.
    #[serde(skip_serializing_if = "Not::not")]
    takes_no_questions: bool,
    /// If `takes_no_questions` is set, the reason why a direct query failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    why: Option<String>,
}

/// A diagnostic, with the index of the response that contains the diagnostic.
struct Finding {
    reporter: usize,
    diagnostic: Diagnostic,
}

impl AsRef<Diagnostic> for Finding {
    fn as_ref(&self) -> &Diagnostic {
        &self.diagnostic
    }
}

/// Queries the connected node, and either the named nodes or all other members.
pub(crate) async fn explain(
    connection: &Connection,
    nodes: &[String],
    full: bool,
    expect: Option<usize>,
    as_json: bool,
) -> Result<(), CliError> {
    let first = connection.admin.node().await?;
    let is_named = !nodes.is_empty();
    let mut others = if is_named { nodes.to_vec() } else { other_members(&first) };
    let skipped = if is_named { 0 } else { others.len().saturating_sub(MAX_QUERIED_MEMBERS) };
    others.truncate(others.len() - skipped);
    let mut answers = vec![Answer::new(&connection.admin, first.address().to_owned(), full).await];
    let responses =
        join_all(others.iter().map(|node| query_node(connection, &first, node, is_named))).await;
    // A query to a silent member takes seconds to fail, so the first node may know more by now.
    let latest = connection.admin.node().await?;

    let mut findings = Vec::from_iter(
        local_problems(&latest, expect).into_iter().map(|diagnostic| (0, diagnostic)),
    );
    let mut refusals = Vec::new();
    for response in responses {
        let (admin, result) = response?;
        let node = admin.address();
        match result {
            Ok(diagnostics) => {
                findings
                    .extend(diagnostics.into_iter().map(|diagnostic| (answers.len(), diagnostic)));
                answers.push(Answer::new(&admin, node, full).await);
            }
            // Members refuse queries forwarded by a node that they no longer regard as a member.
            Err(QueryFailure::Closed(_))
                if !(is_named || is_known_member(&first) && is_known_member(&latest)) => {}
            Err(QueryFailure::Closed(reason)) if !is_named => {
                let message = Some(reason.message.clone());
                answers.push(Answer {
                    node,
                    takes_no_questions: true,
                    why: message,
                    ..Answer::default()
                });
                refusals.push(reason);
            }
            Err(QueryFailure::Failed(_, kind))
                if !is_named && is_expected_failure(&latest, &node, kind) => {}
            Err(QueryFailure::Failed(_, AdminErrorKind::NotAllowed))
                if is_non_member(&node, &first) =>
            {
                findings.push((0, refused_by_non_member(&node, &first)));
            }
            Err(QueryFailure::Closed(problem) | QueryFailure::Failed(problem, _)) => {
                findings.push((0, problem))
            }
        }
    }
    let finding = |(reporter, diagnostic)| Finding { reporter, diagnostic };
    let findings = deduplicate(findings.into_iter().map(finding));
    if as_json {
        for Finding { reporter, diagnostic } in &findings {
            answers[*reporter].diagnostics.push(diagnostic.clone());
        }
        for answer in &mut answers {
            answer.problems = diagnostic::lines(&answer.diagnostics);
        }
        json(&answers)?;
    } else {
        print_headline(&latest)?;
        print_findings(&answers, &findings, &refusals)?;
        let is_missing = |finding: &Finding| finding.diagnostic.code.is_absence();
        let is_member_missing =
            expect > Some(latest.members_up()) || findings.iter().any(is_missing);
        if is_member_missing && !latest.members.is_empty() {
            lines(MISSING_NODE_HINT)?;
        }
        if skipped > 0 {
            lines(&format!(
                "\nmembers not queried: {skipped}; use `explain NODE…` to query specific members"
            ))?;
        }
    }
    if findings.is_empty() { Ok(()) } else { Err(CliError::ProblemsFound) }
}

/// Queries a node, and returns the admin client along with the result. If a member refuses the
/// forwarded query, the member is dialled directly.
async fn query_node(
    connection: &Connection,
    first: &NodeReport,
    node: &str,
    is_named: bool,
) -> Result<(Admin, Result<Vec<Diagnostic>, QueryFailure>), CliError> {
    let query = async |admin: &Admin| {
        if !is_named {
            return admin.diagnostics().await;
        }
        let report = admin.node().await?;
        Ok(separation(first, &report).into_iter().chain(report.diagnostics).collect())
    };
    let admin = connection.admin_for(node, &first.members).await?;
    let is_member = find_member(node, &first.members).is_some();
    match query(&admin).await {
        Err(error) if is_member && error.kind() == AdminErrorKind::NotAllowed => {}
        result => {
            let result = result.map_err(|error| QueryFailure::from_query(&admin, &error));
            return Ok((admin, result));
        }
    }
    let direct_query = async {
        let direct = connection.admin_for(&admin.address(), &[]).await.ok()?;
        let result =
            query(&direct).await.map_err(|error| QueryFailure::from_direct_query(&direct, &error));
        Some((direct, result))
    };
    let reason = match timeout(DIRECT_QUERY_TIMEOUT, direct_query).await {
        Ok(Some(response)) => return Ok(response),
        Ok(None) => "this command cannot dial such an address".to_owned(),
        Err(_) => format!("no answer within {DIRECT_QUERY_TIMEOUT:?}"),
    };
    let failure = QueryFailure::Closed(query_refused(&admin.address(), &reason));
    Ok((admin, Err(failure)))
}

/// Returns the addresses of the other members that accept queries.
fn other_members(first: &NodeReport) -> Vec<String> {
    let others =
        first.members.iter().filter(|member| member.takes_questions() && member.node != first.node);
    others.map(|member| member.address().to_owned()).collect()
}

/// Returns a diagnostic if `other` is not in the first node's cluster. Neither node necessarily
/// reports the separation as a problem itself.
fn separation(first: &NodeReport, other: &NodeReport) -> Option<Diagnostic> {
    let node = other.address();
    if first.cluster.is_none() || first.cluster == other.cluster {
        None
    } else if other.cluster.is_some() {
        let local = first.address();
        let message = format!(
            "in a different cluster from {local}: use `tellwire join` to merge the clusters"
        );
        Some(node_diagnostic(Code::ClusterSeparate, node, &message))
    } else if other.diagnostics.iter().any(|problem| problem.is_about(node)) {
        None
    } else {
        let message =
            "not in a cluster, and not trying to join one: configure seeds, or run `tellwire join`";
        Some(node_diagnostic(Code::NodeNotJoined, node, message))
    }
}

/// Returns the problems of the connected node. If there are none, reports the members that are not
/// up or not reachable.
fn local_problems(report: &NodeReport, expect: Option<usize>) -> Vec<Diagnostic> {
    let mut problems = report.diagnostics.clone();
    let up = report.members_up();
    if let Some(expected) = expect.filter(|expected| *expected != up) {
        let message = format!("expected {expected} members to be up, but found {up}");
        problems
            .insert(0, Diagnostic::new(Code::ClusterUnexpectedSize, Subject::cluster(), message));
    }
    if !problems.is_empty() {
        return problems;
    }
    let problem = |member: &MemberReport| match (&*member.status, member.is_reachable) {
        // An exiting member is removed whether or not it is reachable.
        ("Exiting", _) | ("Up" | "Leaving", true) => None,
        ("Down", _) => Some(node_diagnostic(Code::MemberDowned, member.address(), "is Down")),
        (status, true) => {
            Some(node_diagnostic(Code::MemberNotUp, member.address(), &format!("is {status}")))
        }
        (_, false) => {
            Some(node_diagnostic(Code::MemberUnreachable, member.address(), "cannot be reached"))
        }
    };
    report.members.iter().filter_map(problem).collect()
}

/// Returns whether a member's silence is normal, because the member is leaving or has left.
fn is_expected_failure(report: &NodeReport, node: &str, kind: AdminErrorKind) -> bool {
    let member = report.members.iter().find(|member| member.address() == node);
    kind == AdminErrorKind::Stopping || member.is_none_or(is_leaving)
}

/// Returns whether the other members regard a node as a member, judging from the node's own report.
fn is_known_member(node: &NodeReport) -> bool {
    let is_known = |member: &MemberReport| matches!(&*member.status, "WeaklyUp" | "Up" | "Leaving");
    node.members.iter().any(|member| member.node == node.node && is_known(member))
        && !node.diagnostics.iter().any(|problem| problem.code == Code::NodePaused)
}

pub(crate) fn is_leaving(member: &MemberReport) -> bool {
    matches!(&*member.status, "Leaving" | "Exiting")
}

/// Returns whether the cluster has a partial partition: a member that does not count as up reports
/// other members as unreachable, and must therefore be running.
fn has_partial_partition(node: &NodeReport) -> bool {
    let reports_unreachable = |observer: &String| {
        node.members.iter().any(|member| member.unreachable_by.contains(observer))
    };
    node.members
        .iter()
        .any(|member| member.unreachable_by.len() > 1 && reports_unreachable(&member.node))
}

fn print_headline(report: &NodeReport) -> Result<(), CliError> {
    let local = report.address();
    if report.members.is_empty() {
        return line(&format!("{local} is not in a cluster: {}", report.phase));
    }
    let count_suffix = |label: &str, is_counted: fn(&MemberReport) -> bool| match report
        .members
        .iter()
        .filter(|member| is_counted(member))
        .count()
    {
        0 => String::new(),
        count => format!(", and {count} {label}"),
    };
    let others = count_suffix("weakly up", |member| member.status == "WeaklyUp")
        + &count_suffix("leaving", is_leaving);
    let state = if has_partial_partition(report) { "up and reachable by all" } else { "up" };
    let up = report.members_up();
    let total = report.members.len();
    line(&format!("{up} of {total} members are {state}{others}, as seen by {local}"))?;
    report.downing.iter().try_for_each(|downing| {
        let seconds = downing.due_in_ms.div_ceil(1_000);
        let nodes = tellwire::membership::explain::list(&downing.nodes);
        line(&format!("the downing decision is due in {seconds} s, and would down {nodes}"))
    })
}

/// Prints each group of problems under the first node that reported a problem of the group.
fn print_findings(
    answers: &[Answer],
    findings: &[Finding],
    refusals: &[Diagnostic],
) -> Result<(), CliError> {
    if findings.is_empty() {
        let scope = if refusals.is_empty() { "" } else { " on the nodes that answered" };
        line(&format!("no problems found{scope}"))?;
    }
    let groups = group(findings);
    for (index, answer) in answers.iter().enumerate() {
        let mut reported =
            groups.iter().filter(|group| findings[group.first].reporter == index).peekable();
        if reported.peek().is_some() {
            lines(&format!("\n{} reports:", answer.node))?;
        }
        reported.try_for_each(|group| line(&format!("- {} [{}]", group.text, group.code)))?;
        answer.explanation.iter().try_for_each(|explanation| lines(&format!("\n{explanation}")))?;
    }
    diagnostic::lines(refusals).iter().try_for_each(|text| {
        lines(&format!(
            "\n{text}; the node does not accept forwarded queries, so its problems are unknown"
        ))
    })
}

impl Answer {
    async fn new(admin: &Admin, node: String, full: bool) -> Self {
        let explanation = if full { admin.explain().await.ok() } else { None };
        Self { node, explanation, ..Self::default() }
    }
}

/// The maximum number of other members that are queried automatically.
const MAX_QUERIED_MEMBERS: usize = 32;
/// The timeout for a direct query to a member, which may not be reachable from this machine at all.
const DIRECT_QUERY_TIMEOUT: Duration = Duration::from_secs(3);
const MISSING_NODE_HINT: &str =
    "\nto see why a node is missing, run on its machine: tellwire --node HOST:PORT explain";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutually_unreachable_members_are_partial_partition() {
        let is_partial = |observers: [&[&str]; 4]| {
            let member = |(node, observers)| serde_json::json!({ "node": node, "unreachable_by": observers });
            let members =
                Vec::from_iter(["a", "b", "c", "d"].into_iter().zip(observers).map(member));
            let node = serde_json::from_value(serde_json::json!({ "members": members }));
            has_partial_partition(&node.unwrap())
        };
        assert!(is_partial([&["c", "d"], &["c", "d"], &["a", "b"], &["a", "b"]]));
        assert!(!is_partial([&[], &[], &["a", "b"], &["a", "b"]]), "two members are lost");
        assert!(!is_partial([&["b"], &["a"], &[], &[]]), "all count as up");
    }

    #[test]
    fn unreachable_exiting_member_is_not_reported() {
        let problems = |status: &str| {
            let member = format!(r#"{{"node": "b", "status": "{status}", "is_reachable": false}}"#);
            local_problems(
                &serde_json::from_str(&format!(r#"{{"members": [{member}]}}"#)).unwrap(),
                None,
            )
        };
        assert_eq!(["Up", "Leaving", "Exiting"].map(|status| problems(status).len()), [1, 1, 0]);
    }
}
