//! What is wrong, as several nodes see it: each cause once, said by the one that knows it best.

use std::ops::Not;
use std::time::Duration;

use serde::Serialize;
use tellwire::Address;
use tellwire::admin::{
    Admin, AdminError, MemberReport, NodeReport, cause_of, merge_alike, say_once,
};
use tellwire::event::Reason;
use tokio::time::timeout;

use crate::connection::Connection;
use crate::output::{json, line, lines};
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
    for node in others {
        let mut admin = connection.to(&node, &first.members).await?;
        let problems = match nodes.is_empty() {
            true => problems(connection, &node, &mut admin).await,
            false => admin.node().await.map(|it| [apart(&first, &it), it.problems].concat()),
        };
        match problems {
            Ok(problems) => {
                let problems = unsaid(&mut all, problems);
                all.push(Said::new(&admin, node, problems, full).await);
            }
            Err(error) if nodes.is_empty() && is_not_allowed(&error) => {
                all.push(Said { node, takes_no_questions: true, ..Said::default() });
            }
            Err(error) => {
                let why = match nodes.is_empty() {
                    true => blame(connection, &node, &error).await?,
                    false => vec![format!("{node} does not answer: {error}")],
                };
                // So says the node that has asked it.
                let problems = unsaid(&mut all, why);
                all[0].problems.extend(problems);
            }
        }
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

/// Asks a member what is wrong. One that takes no questions of the node at hand may take those of
/// who asks here, and is asked so from then on.
async fn problems(
    connection: &Connection,
    node: &str,
    admin: &mut Admin,
) -> Result<Vec<String>, AdminError> {
    let refused = match admin.problems().await {
        Err(error) if is_not_allowed(&error) => error,
        said => return said,
    };
    let directly = async {
        let direct = connection.to(node, &[]).await.ok()?;
        Some((direct.problems().await, direct))
    };
    match timeout(DIRECTLY, directly).await {
        Ok(Some((Ok(said), direct))) => {
            *admin = direct;
            Ok(said)
        }
        // That is wrong with the member, whereas there need be no way to it from here.
        Ok(Some((Err(error), _))) if error.to_string().contains(ITS_CERTIFICATE) => Err(error),
        _ => Err(refused),
    }
}

/// Returns the other members that can be asked.
fn others(first: &NodeReport) -> Vec<String> {
    let others = first.members.iter().filter(|it| it.takes_questions() && it.node != first.node);
    others.map(|it| it.address().to_owned()).collect()
}

/// Says that two nodes are in different clusters: neither of these may know of the other one.
fn apart(first: &NodeReport, other: &NodeReport) -> Vec<String> {
    let is_apart = first.cluster.is_some() && other.cluster.is_some();
    let is_apart = is_apart && first.cluster != other.cluster;
    let say = || {
        let (first, other) = (first.address(), other.address());
        format!("{other} is in another cluster than {first}: `tellwire join` makes them one")
    };
    is_apart.then(say).into_iter().collect()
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
        let is_fine = |it: &MemberReport| it.status == "Up" || is_leaving(it);
        let on_its_way = first.members.iter().filter(|it| !it.is_reachable || !is_fine(it));
        known.extend(on_its_way.map(|it| match it.is_reachable {
            true => format!("{} is {}", it.address(), it.status),
            false => format!("{} cannot be reached", it.address()),
        }));
    }
    known
}

/// Returns whether a member answers whom its program lets ask, and not this one.
fn is_not_allowed(error: &AdminError) -> bool {
    // Of what another node was told there are only the words.
    error.to_string().contains("takes no questions")
}

/// Says what is wrong with a member that does not answer: nothing if it is about to leave as it
/// should, or has done so.
async fn blame(
    connection: &Connection,
    node: &str,
    error: &AdminError,
) -> Result<Vec<String>, Trouble> {
    // It says so while its actors finish their work. Of what another node was told there are only
    // the words.
    if error.to_string().ends_with(&Reason::NodeStopped.to_string()) {
        return Ok(Vec::new());
    }
    let now = connection.admin.node().await?;
    let member = now.members.iter().find(|it| it.address() == node);
    if member.is_some_and(is_leaving) {
        return Ok(Vec::new());
    }
    // It may have been lost meanwhile, which is one cause and not two.
    let known = now.problems.iter().find(|problem| problem.starts_with(node)).cloned();
    let silent = || {
        let said = error.to_string();
        let refusal = said.find(ITS_CERTIFICATE).map(|start| &said[start..]);
        member.map(|it| match refusal.filter(|_| it.is_reachable) {
            Some(why) => format!("{node} is a member, but this command cannot ask it: {why}"),
            None => format!("{node} does not answer: {error}"),
        })
    };
    Ok(known.or_else(silent).into_iter().collect())
}

/// Returns whether the others take a node for a member, as far as it can tell.
fn is_known_member(node: &NodeReport) -> bool {
    let is_known = |it: &MemberReport| matches!(&*it.status, "WeaklyUp" | "Up" | "Leaving");
    node.members.iter().any(|it| it.node == node.node && is_known(it))
}

fn is_leaving(member: &MemberReport) -> bool {
    matches!(&*member.status, "Leaving" | "Exiting")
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
            line(&format!("{up} of {count} members are up{others}, as {own} sees it"))?;
        }
    }
    let closed: Vec<_> =
        all.iter().filter(|said| said.takes_no_questions).map(|it| &*it.node).collect();
    if all.iter().all(|said| said.problems.is_empty()) {
        let with = if closed.is_empty() { "" } else { " with those that answer" };
        line(&format!("nothing is wrong{with}"))?;
    }
    all.iter().try_for_each(Said::show)?;
    if !closed.is_empty() {
        line("")?;
        let (take, have) = if closed.len() == 1 { ("takes", "has") } else { ("take", "have") };
        line(&format!(
            "{} {take} no questions that are passed on, and {have} answered none from here: what \
             is wrong there is not known",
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
        Self { node, problems, explanation, takes_no_questions: false }
    }

    fn show(&self) -> Result<(), Trouble> {
        if !self.problems.is_empty() {
            line("")?;
            line(&format!("{} says:", self.node))?;
        }
        self.problems.iter().try_for_each(|problem| line(&format!("- {problem}")))?;
        match &self.explanation {
            Some(explanation) => lines(&format!("\n{explanation}")),
            None => Ok(()),
        }
    }
}

/// What an error says if a link fails over the certificate of the member.
const ITS_CERTIFICATE: &str = "the certificate of the peer";
/// Members that are asked for what they know.
const MOST_ASKED: usize = 32;
/// Time for the answer of a member that may not be reached from here at all.
const DIRECTLY: Duration = Duration::from_secs(3);
const MISSING: &str =
    "\na node that is missing here knows why; on that machine: tellwire --node HOST:PORT explain";
