//! `tellwire explain`: the diagnostics of several nodes, with each problem reported once.

use std::ops::Not;
use std::time::Duration;

use futures_util::future::join_all;
use serde::Serialize;
use tellwire::admin::{Admin, AdminErrorKind, MemberReport, NodeReport};
use tellwire::diagnostic::{self, Code, Diagnostic, Subject, deduplicate, group};
use tokio::time::timeout;

use crate::connection::{Connection, find};
use crate::error::Trouble;
use crate::output::{json, line, lines};
use crate::query_failure::{Silence, about, cannot_ask, closed_outsider, is_outside};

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
    (full, expect): (bool, Option<usize>),
    as_json: bool,
) -> Result<(), Trouble> {
    let first = connection.admin.node().await?;
    let is_named = !nodes.is_empty();
    let mut others = if is_named { nodes.to_vec() } else { others(&first) };
    let unasked = if is_named { 0 } else { others.len().saturating_sub(MOST_ASKED) };
    others.truncate(others.len() - unasked);
    let mut answers = vec![Answer::new(&connection.admin, first.address().to_owned(), full).await];
    let asked = join_all(others.iter().map(|node| ask(connection, &first, node, is_named))).await;
    // A query to a silent member takes seconds to fail, so the first node may know more by now.
    let latest = connection.admin.node().await?;

    let mut findings = Vec::from_iter(found(&latest, expect).into_iter().map(|next| (0, next)));
    let mut closed = Vec::new();
    for asked in asked {
        let (admin, result) = asked?;
        let node = admin.address();
        match result {
            Ok(diagnostics) => {
                findings.extend(diagnostics.into_iter().map(|next| (answers.len(), next)));
                answers.push(Answer::new(&admin, node, full).await);
            }
            // Members refuse queries forwarded by a node that they no longer regard as a member.
            Err(Silence::Closed(_))
                if !(is_named || is_known_member(&first) && is_known_member(&latest)) => {}
            Err(Silence::Closed(reason)) if !is_named => {
                let why = Some(reason.message.clone());
                answers.push(Answer { node, takes_no_questions: true, why, ..Answer::default() });
                closed.push(reason);
            }
            Err(Silence::Failed(_, kind)) if !is_named && is_expected(&latest, &node, kind) => {}
            Err(Silence::Failed(_, AdminErrorKind::NotAllowed)) if is_outside(&node, &first) => {
                findings.push((0, closed_outsider(&node, &first)));
            }
            Err(Silence::Closed(problem) | Silence::Failed(problem, _)) => {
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
        answers
            .iter_mut()
            .for_each(|answer| answer.problems = diagnostic::lines(&answer.diagnostics));
        json(&answers)?;
    } else {
        show_headline(&latest)?;
        show(&answers, &findings, &closed)?;
        let is_missing = |finding: &Finding| finding.diagnostic.code.is_absence();
        let is_one_missing = expect > Some(latest.members_up()) || findings.iter().any(is_missing);
        if is_one_missing && !latest.members.is_empty() {
            lines(MISSING)?;
        }
        if unasked > 0 {
            lines(&format!("\nmembers that were not asked: {unasked}; `explain NODE…` asks any"))?;
        }
    }
    if findings.is_empty() { Ok(()) } else { Err(Trouble::Found) }
}

/// Queries a node, and returns the admin client along with the result. If a member refuses the
/// forwarded query, the member is dialled directly.
async fn ask(
    connection: &Connection,
    first: &NodeReport,
    node: &str,
    is_named: bool,
) -> Result<(Admin, Result<Vec<Diagnostic>, Silence>), Trouble> {
    let query = async |admin: &Admin| {
        if !is_named {
            return admin.diagnostics().await;
        }
        let report = admin.node().await?;
        Ok(apart(first, &report).into_iter().chain(report.diagnostics).collect())
    };
    let admin = connection.to(node, &first.members).await?;
    let is_member = find(node, &first.members).is_some();
    match query(&admin).await {
        Err(error) if is_member && error.kind() == AdminErrorKind::NotAllowed => {}
        result => {
            let result = result.map_err(|error| Silence::of_query(&admin, &error));
            return Ok((admin, result));
        }
    }
    let directly = async {
        let direct = connection.to(&admin.address(), &[]).await.ok()?;
        let result = query(&direct).await.map_err(|error| Silence::of_dial(&direct, &error));
        Some((direct, result))
    };
    let reason = match timeout(DIRECTLY, directly).await {
        Ok(Some(asked)) => return Ok(asked),
        Ok(None) => "this command cannot dial such an address".to_owned(),
        Err(_) => format!("no answer in {DIRECTLY:?}"),
    };
    let closed = Silence::Closed(cannot_ask(&admin.address(), &reason));
    Ok((admin, Err(closed)))
}

/// Returns the addresses of the other members that accept queries.
fn others(first: &NodeReport) -> Vec<String> {
    let others = first.members.iter().filter(|it| it.takes_questions() && it.node != first.node);
    others.map(|it| it.address().to_owned()).collect()
}

/// Returns a diagnostic if `other` is not in the first node's cluster. Neither node necessarily
/// reports the separation as a problem itself.
fn apart(first: &NodeReport, other: &NodeReport) -> Option<Diagnostic> {
    let node = other.address();
    if first.cluster.is_none() || first.cluster == other.cluster {
        None
    } else if other.cluster.is_some() {
        let own = first.address();
        let message = format!("in another cluster than {own}: `tellwire join` makes them one");
        Some(about(Code::ClusterSeparate, node, &message))
    } else if other.diagnostics.iter().any(|problem| problem.is_about(node)) {
        None
    } else {
        let message = "not in a cluster, and looking for none: give it seeds, or `tellwire join`";
        Some(about(Code::NodeNotJoined, node, message))
    }
}

/// Returns the problems of the connected node. If there are none, reports the members that are not
/// up or not reachable.
fn found(report: &NodeReport, expect: Option<usize>) -> Vec<Diagnostic> {
    let mut all = report.diagnostics.clone();
    let up = report.members_up();
    if let Some(expected) = expect.filter(|expected| *expected != up) {
        let message = format!("{expected} members are expected to be up, and {up} are");
        all.insert(0, Diagnostic::new(Code::ClusterUnexpectedSize, Subject::cluster(), message));
    }
    if !all.is_empty() {
        return all;
    }
    let problem = |member: &MemberReport| match (&*member.status, member.is_reachable) {
        // An exiting member is removed whether or not it is reachable.
        ("Exiting", _) | ("Up" | "Leaving", true) => None,
        ("Down", _) => Some(about(Code::MemberDowned, member.address(), "is Down")),
        (status, true) => Some(about(Code::MemberNotUp, member.address(), &format!("is {status}"))),
        (_, false) => Some(about(Code::MemberUnreachable, member.address(), "cannot be reached")),
    };
    report.members.iter().filter_map(problem).collect()
}

/// Returns whether a member's silence is normal, because the member is leaving or has left.
fn is_expected(report: &NodeReport, node: &str, kind: AdminErrorKind) -> bool {
    let member = report.members.iter().find(|member| member.address() == node);
    kind == AdminErrorKind::Stopping || member.is_none_or(is_leaving)
}

/// Returns whether the other members regard a node as a member, judging from the node's own report.
fn is_known_member(node: &NodeReport) -> bool {
    let is_known = |it: &MemberReport| matches!(&*it.status, "WeaklyUp" | "Up" | "Leaving");
    node.members.iter().any(|it| it.node == node.node && is_known(it))
        && !node.diagnostics.iter().any(|problem| problem.code == Code::NodePaused)
}

pub(crate) fn is_leaving(member: &MemberReport) -> bool {
    matches!(&*member.status, "Leaving" | "Exiting")
}

/// Returns whether the cluster has a partial partition: a member that does not count as up reports
/// other members as unreachable, and must therefore be running.
fn is_parted_in_part(node: &NodeReport) -> bool {
    let complains = |by: &String| node.members.iter().any(|it| it.unreachable_by.contains(by));
    node.members.iter().any(|it| it.unreachable_by.len() > 1 && complains(&it.node))
}

fn show_headline(report: &NodeReport) -> Result<(), Trouble> {
    let own = report.address();
    if report.members.is_empty() {
        return line(&format!("{own} is in no cluster: {}", report.phase));
    }
    let also = |what: &str, is_counted: fn(&MemberReport) -> bool| match report
        .members
        .iter()
        .filter(|member| is_counted(member))
        .count()
    {
        0 => String::new(),
        count => format!(", and {count} {what}"),
    };
    let others =
        also("weakly up", |member| member.status == "WeaklyUp") + &also("leaving", is_leaving);
    let state = if is_parted_in_part(report) { "up and reached by all" } else { "up" };
    let (up, all) = (report.members_up(), report.members.len());
    line(&format!("{up} of {all} members are {state}{others}, as {own} sees it"))?;
    report.downing.iter().try_for_each(|downing| {
        let seconds = downing.due_in_ms.div_ceil(1_000);
        let nodes = tellwire::membership::explain::list(&downing.nodes);
        line(&format!("downing decides in {seconds} s, and would down {nodes}"))
    })
}

/// Prints each group of problems under the first node that reported a problem of the group.
fn show(answers: &[Answer], findings: &[Finding], closed: &[Diagnostic]) -> Result<(), Trouble> {
    if findings.is_empty() {
        let scope = if closed.is_empty() { "" } else { " with those that answer" };
        line(&format!("nothing is wrong{scope}"))?;
    }
    let groups = group(findings);
    for (index, answer) in answers.iter().enumerate() {
        let mut own =
            groups.iter().filter(|group| findings[group.first].reporter == index).peekable();
        if own.peek().is_some() {
            lines(&format!("\n{} says:", answer.node))?;
        }
        own.try_for_each(|group| line(&format!("- {} [{}]", group.text, group.code)))?;
        answer.explanation.iter().try_for_each(|explanation| lines(&format!("\n{explanation}")))?;
    }
    diagnostic::lines(closed).iter().try_for_each(|text| {
        lines(&format!("\n{text}; it takes no questions that are passed on, so what is wrong there is not known"))
    })
}

impl Answer {
    async fn new(admin: &Admin, node: String, full: bool) -> Self {
        let explanation = if full { admin.explain().await.ok() } else { None };
        Self { node, explanation, ..Self::default() }
    }
}

/// The maximum number of other members that are queried automatically.
const MOST_ASKED: usize = 32;
/// The timeout for a direct query to a member, which may not be reachable from this machine at all.
const DIRECTLY: Duration = Duration::from_secs(3);
const MISSING: &str =
    "\na node that is missing here knows why; on that machine: tellwire --node HOST:PORT explain";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_that_miss_each_other_are_not_said_to_be_down() {
        let is_in_part = |by: [&[&str]; 4]| {
            let member = |(node, by)| serde_json::json!({ "node": node, "unreachable_by": by });
            let members = Vec::from_iter(["a", "b", "c", "d"].into_iter().zip(by).map(member));
            let node = serde_json::from_value(serde_json::json!({ "members": members }));
            is_parted_in_part(&node.unwrap())
        };
        assert!(is_in_part([&["c", "d"], &["c", "d"], &["a", "b"], &["a", "b"]]));
        assert!(!is_in_part([&[], &[], &["a", "b"], &["a", "b"]]), "two are lost");
        assert!(!is_in_part([&["b"], &["a"], &[], &[]]), "all count as up");
    }

    #[test]
    fn a_member_that_has_gone_in_order_need_not_be_reached() {
        let said = |status: &str| {
            let member = format!(r#"{{"node": "b", "status": "{status}", "is_reachable": false}}"#);
            found(&serde_json::from_str(&format!(r#"{{"members": [{member}]}}"#)).unwrap(), None)
        };
        assert_eq!(["Up", "Leaving", "Exiting"].map(|status| said(status).len()), [1, 1, 0]);
    }
}
