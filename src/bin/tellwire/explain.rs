//! What is wrong, as several nodes see it: each cause once, said by the one that knows it best.

use std::collections::BTreeMap;
use std::ops::Not;
use std::time::Duration;

use futures_util::future::join_all;
use serde::Serialize;
use tellwire::Address;
use tellwire::admin::{
    Admin, AdminError, MemberReport, NodeReport, cause_of, merge_alike, say_once,
};
use tellwire::event::Reason;
use tokio::time::timeout;

use crate::connection::{Connection, find};
use crate::output::{json, line, lines};
use crate::silence::{CANNOT_ASK, Silence, closed_outsider, is_not_allowed, is_outside};
use crate::trouble::Trouble;

/// What one node says.
#[derive(Default, Serialize)]
struct Said {
    node: String,
    problems: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    explanation: Option<String>,
    /// Whether it says nothing, since its program does not let whoever asks do so.
    #[serde(skip_serializing_if = "Not::not")]
    takes_no_questions: bool,
    /// Why this command has no answer of such a one itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    why: Option<String>,
}

/// Asks the node at hand, and the others or those that are named, what is wrong.
pub(crate) async fn explain(
    connection: &Connection,
    nodes: &[String],
    (full, expect): (bool, Option<usize>),
    as_json: bool,
) -> Result<(), Trouble> {
    let first = connection.admin.node().await?;
    let (own, at_first) = (first.address().to_owned(), found(&first, expect));
    let mut all = vec![Said::new(&connection.admin, own, at_first.clone(), full).await];
    // The others may know what this one does not.
    let mut others = if nodes.is_empty() { others(&first) } else { nodes.to_vec() };
    let unasked = if nodes.is_empty() { others.len().saturating_sub(MOST_ASKED) } else { 0 };
    others.truncate(others.len() - unasked);
    let is_named = !nodes.is_empty();
    for asked in join_all(others.iter().map(|node| ask(connection, &first, node, is_named))).await {
        let (admin, said) = asked?;
        let node = admin.address();
        let why = match said {
            Ok(problems) => {
                let problems = unsaid(&mut all, problems);
                all.push(Said::new(&admin, node, problems, full).await);
                continue;
            }
            Err(Silence::Closed(why)) if !is_named => {
                let why = Some(why);
                all.push(Said { node, takes_no_questions: true, why, ..Said::default() });
                continue;
            }
            Err(Silence::Failed(error)) if !is_named => blame(connection, &node, error).await?,
            Err(Silence::Failed(AdminError::NotAllowed { .. })) if is_outside(&node, &first) => {
                Some(closed_outsider(&node, &first))
            }
            Err(silence) => Some(silence.line(&node)),
        };
        // So says the node that has asked it.
        let problems = unsaid(&mut all, Vec::from_iter(why));
        all[0].problems.extend(problems);
    }
    // A member that does not answer takes seconds, after which the first one may know more.
    let latest = connection.admin.node().await?;
    if !is_known_member(&first) || !is_known_member(&latest) {
        // That may be why they refuse it.
        all.retain(|said| !said.takes_no_questions);
    }
    all[0].problems.retain(|problem| !at_first.contains(problem));
    let problems = unsaid(&mut all, found(&latest, expect));
    all[0].problems.splice(0..0, problems);
    let is_fine = all.iter().all(|said| said.problems.is_empty());
    if as_json {
        json(&all)?;
    } else {
        merge_alike(&mut Vec::from_iter(all.iter_mut().map(|it| &mut it.problems)));
        show(&latest, &all, expect)?;
        if unasked > 0 {
            lines(&format!("\nmembers that were not asked: {unasked}; `explain NODE…` asks any"))?;
        }
    }
    if is_fine { Ok(()) } else { Err(Trouble::Found) }
}

/// Asks a node what is wrong, and returns the way to it too. A member that takes no questions of
/// the node at hand may take those of who asks here.
async fn ask(
    connection: &Connection,
    first: &NodeReport,
    node: &str,
    is_named: bool,
) -> Result<(Admin, Result<Vec<String>, Silence>), Trouble> {
    let question = async |admin: &Admin| match is_named {
        true => admin.node().await.map(|it| [apart(first, &it), it.problems].concat()),
        false => admin.problems().await,
    };
    let admin = connection.to(node, &first.members).await?;
    match question(&admin).await {
        Err(error) if is_not_allowed(&error) && find(node, &first.members).is_some() => {}
        said => return Ok((admin, said.map_err(Silence::Failed))),
    }
    let directly = async {
        let direct = connection.to(&admin.address(), &[]).await.ok()?;
        let said = question(&direct).await.map_err(|error| Silence::of_dial(&error));
        Some((direct, said))
    };
    let why = match timeout(DIRECTLY, directly).await {
        Ok(Some(asked)) => return Ok(asked),
        Ok(None) => "this command cannot dial such an address".to_owned(),
        Err(_) => format!("no answer in {DIRECTLY:?}"),
    };
    Ok((admin, Err(Silence::Closed(why))))
}

/// Returns the other members that can be asked.
fn others(first: &NodeReport) -> Vec<String> {
    let others = first.members.iter().filter(|it| it.takes_questions() && it.node != first.node);
    others.map(|it| it.address().to_owned()).collect()
}

/// Says that a node is not in the cluster of the first one, which neither of them may find wrong.
fn apart(first: &NodeReport, other: &NodeReport) -> Vec<String> {
    let (own, node) = (first.address(), other.address());
    if first.cluster.is_none() || first.cluster == other.cluster {
        Vec::new()
    } else if other.cluster.is_some() {
        vec![format!("{node} is in another cluster than {own}: `tellwire join` makes them one")]
    } else if other.problems.iter().any(|problem| problem.starts_with(node)) {
        Vec::new()
    } else {
        vec![format!(
            "{node} is in no cluster, and looks for none: give it seeds, or `tellwire join`"
        )]
    }
}

/// Returns what nobody has said yet. Who has said a part of it says that no more.
fn unsaid(all: &mut [Said], mut new: Vec<String>) -> Vec<String> {
    say_once(&mut Vec::from_iter(all.iter_mut().map(|it| &mut it.problems)), &mut new);
    new
}

/// Returns what the first node that is asked knows to be wrong, or at least not there yet.
fn found(first: &NodeReport, expect: Option<usize>) -> Vec<String> {
    let (mut known, up) = (first.problems.clone(), first.members_up());
    if let Some(expected) = expect.filter(|expected| *expected != up) {
        known.insert(0, format!("{expected} members are expected to be up, and {up} are"));
    }
    if known.is_empty() {
        // One that has gone is there until it is removed, for which nobody has to reach it.
        let is_fine = |it: &MemberReport| {
            it.status == "Exiting" || it.is_reachable && (it.status == "Up" || is_leaving(it))
        };
        let on_its_way = first.members.iter().filter(|it| !is_fine(it));
        known.extend(on_its_way.map(|it| match it.is_reachable {
            true => format!("{} is {}", it.address(), it.status),
            false => format!("{} cannot be reached", it.address()),
        }));
    }
    known
}

/// Says what is wrong with a member that does not answer: nothing if it is about to leave as it
/// should, or has done so.
async fn blame(
    connection: &Connection,
    node: &str,
    error: AdminError,
) -> Result<Option<String>, Trouble> {
    // It says so while its actors finish their work. Of what another node was told there are only
    // the words.
    if error.to_string().ends_with(&Reason::NodeStopped.to_string()) {
        return Ok(None);
    }
    let now = connection.admin.node().await?;
    let member = now.members.iter().find(|it| it.address() == node);
    if member.is_some_and(is_leaving) {
        return Ok(None);
    }
    // It may have been lost meanwhile, which is one cause and not two.
    let known = now.problems.iter().find(|problem| problem.starts_with(node)).cloned();
    Ok(known.or_else(|| member.map(|_| Silence::Failed(error).line(node))))
}

/// Returns whether the others take a node for a member, as far as it can tell.
fn is_known_member(node: &NodeReport) -> bool {
    let is_known = |it: &MemberReport| matches!(&*it.status, "WeaklyUp" | "Up" | "Leaving");
    node.members.iter().any(|it| it.node == node.node && is_known(it))
        && !node.problems.iter().any(|it| it.contains("may have been removed meanwhile"))
}

pub(crate) fn is_leaving(member: &MemberReport) -> bool {
    matches!(&*member.status, "Leaving" | "Exiting")
}

/// Returns whether members that do not count as up are heard to miss others: so they run.
fn is_parted_in_part(node: &NodeReport) -> bool {
    let complains = |by: &String| node.members.iter().any(|it| it.unreachable_by.contains(by));
    node.members.iter().any(|it| it.unreachable_by.len() > 1 && complains(&it.node))
}

fn show(first: &NodeReport, all: &[Said], expect: Option<usize>) -> Result<(), Trouble> {
    let (own, up) = (first.address(), first.members_up());
    match first.members.len() {
        0 => line(&format!("{own} is in no cluster: {}", first.phase))?,
        count => {
            let and = |what: &str, is: fn(&MemberReport) -> bool| match first
                .members
                .iter()
                .filter(|it| is(it))
                .count()
            {
                0 => String::new(),
                count => format!(", and {count} {what}"),
            };
            let others =
                and("weakly up", |it| it.status == "WeaklyUp") + &and("leaving", is_leaving);
            let how = if is_parted_in_part(first) { "up and reached by all" } else { "up" };
            line(&format!("{up} of {count} members are {how}{others}, as {own} sees it"))?;
        }
    }
    let mut closed = BTreeMap::<_, Vec<&str>>::new();
    for said in all.iter().filter(|said| said.takes_no_questions) {
        closed.entry(said.why.as_deref().unwrap_or_default()).or_default().push(&said.node);
    }
    if all.iter().all(|said| said.problems.is_empty()) {
        let with = if closed.is_empty() { "" } else { " with those that answer" };
        line(&format!("nothing is wrong{with}"))?;
    }
    all.iter().try_for_each(Said::show)?;
    for (why, closed) in closed {
        line("")?;
        let (take, have) = if closed.len() == 1 { ("takes", "has") } else { ("take", "have") };
        line(&format!(
            "{} {take} no questions that are passed on, and {have} answered none from here: what \
             is wrong there is not known ({why})",
            closed.join(", ")
        ))?;
    }
    let mut problems = all.iter().flat_map(|said| &said.problems);
    let is_away = |problem: &String| cause_of(problem).parse::<Address>().is_ok();
    let is_one_missing = expect > Some(up) || problems.any(is_away);
    match is_one_missing && !first.members.is_empty() {
        true => lines(MISSING),
        false => Ok(()),
    }
}

impl Said {
    async fn new(admin: &Admin, node: String, problems: Vec<String>, full: bool) -> Self {
        let explanation = if full { admin.explain().await.ok() } else { None };
        Self { node, problems, explanation, ..Self::default() }
    }

    fn show(&self) -> Result<(), Trouble> {
        if !self.problems.is_empty() {
            line("")?;
            line(&format!("{} says:", self.node))?;
        }
        for problem in &self.problems {
            // Only now, as the words of a refusal are compared with those of nodes.
            let who = if problem.contains(CANNOT_ASK) { "this command" } else { "this node" };
            line(&format!("- {}", problem.replace("this node", who)))?;
        }
        match &self.explanation {
            Some(explanation) => lines(&format!("\n{explanation}")),
            None => Ok(()),
        }
    }
}

/// Members that are asked for what they know.
const MOST_ASKED: usize = 32;
/// Time for the answer of a member that may not be reached from here at all.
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
