//! `tellwire leave` and `tellwire down`: the commands that end a membership, and their outcomes.

use std::convert::Infallible;
use std::time::Duration;

use tellwire::address::Excerpt;
use tellwire::admin::{Admin, AdminError, MemberReport, NodeReport};
use tellwire::membership::explain::list;
use tokio::time::{sleep, timeout};

use crate::connection::{Connection, find, is_named};
use crate::error::Trouble;
use crate::explain::is_leaving;
use crate::output::{json, line, notice};

/// Tells a member to leave, and waits until the member has left.
pub(crate) async fn leave(
    connection: &Connection,
    member: &str,
    as_json: bool,
) -> Result<(), Trouble> {
    let report = connection.admin.node().await?;
    may_leave(member, &report)?;
    let leaver = connection.to(member, &report.members).await?;
    let said = tokio::select! {
        said = leaver.leave() => said,
        never = say_why_it_stays(&connection.admin, &leaver, member) => match never {},
    };
    let said = match said {
        // The member responds only after leaving, which can take longer than the timeout.
        Err(AdminError::Unknown { .. }) if is_on_its_way(&leaver).await => {
            let why = "has taken the order, and has not left yet; `tellwire explain` says why";
            return Err(Trouble::Unknown(format!("{member} {why}")));
        }
        Err(error @ AdminError::Unknown { .. }) => {
            let or = match without(&connection.admin, member).await {
                Some(own) => format!(
                    "{member} is no member any more, as {own} sees it; if it was declared dead \
                     without the order, it may come back"
                ),
                None => format!(
                    "if it was not, {member} stays a member, or comes back as one: give it again"
                ),
            };
            return Err(Trouble::Unknown(format!("{error}; {or}")));
        }
        said => said?,
    };
    if as_json { json(&said) } else { line(&format!("{member}: {said}")) }
}

/// Returns whether a node reports itself as leaving.
async fn is_on_its_way(admin: &Admin) -> bool {
    let Ok(Ok(report)) = timeout(SOON, admin.node()).await else { return false };
    report.members.iter().any(|it| it.node == report.node && is_leaving(it))
}

/// Returns the queried node's address if the node is ready and its cluster does not contain
/// `member`.
async fn without(admin: &Admin, member: &str) -> Option<String> {
    let report = timeout(SOON, admin.node()).await.ok()?.ok()?;
    let is_gone = report.is_ready && find(member, &report.members).is_none();
    is_gone.then(|| report.address().to_string())
}

/// Prints the reason why a member has not left after `SOON`, and again whenever the reason changes.
async fn say_why_it_stays(admin: &Admin, leaver: &Admin, member: &str) -> Infallible {
    sleep(SOON).await;
    notice(&format!("waiting for {member} to leave; ctrl-c does not take the order back"));
    let mut said = None;
    loop {
        // Errors are ignored here, because the response to the command reports a silent node.
        let mut why = admin.node().await.ok().and_then(|report| obstacle(member, &report));
        if why.as_deref() == Some(HANDS_OVER) && !is_on_its_way(leaver).await {
            why = Some(SILENT.to_owned());
        }
        if let Some(why) = why.filter(|why| said.as_ref() != Some(why)) {
            notice(&format!("- {why}"));
            said = Some(why);
        }
        sleep(LOOK_EVERY).await;
    }
}

/// Returns the reason why a leaving member is still waiting, as far as `report` shows.
fn obstacle(named: &str, report: &NodeReport) -> Option<String> {
    let leaver = report.members.iter().find(|it| is_named(named, &it.node))?;
    if leaver.status == "Exiting" {
        return Some(HANDS_OVER.to_owned());
    }
    let blocks = |it: &&MemberReport| {
        let is_going = matches!(&*it.status, "Exiting" | "Down");
        !it.is_reachable && !is_going && it.data_centre == leaver.data_centre
    };
    let missed = Vec::from_iter(report.members.iter().filter(blocks).map(MemberReport::address));
    (!missed.is_empty()).then(|| {
        format!("nobody leaves until these are reached again, or declared dead: {}", list(&missed))
    })
}

/// Downs a member, and prints warnings about the consequences.
pub(crate) async fn down(admin: &Admin, member: &str, as_json: bool) -> Result<(), Trouble> {
    let report = admin.node().await?;
    let address = find(member, &report.members).ok_or_else(|| no_member(member, &report))?;
    let warnings = admin.down_with_warnings(&address).await?;
    if as_json {
        return json(&true);
    }
    line(&format!("{address} is declared dead"))?;
    warnings.iter().try_for_each(|warning| line(&format!("- {warning}")))
}

/// Checks that the named node can be told to leave. A node that is outside the cluster, or about to
/// be, would refuse commands from its former fellow members.
fn may_leave(named: &str, report: &NodeReport) -> Result<(), Trouble> {
    let member = report.members.iter().find(|it| is_named(named, &it.node));
    match member.map(|it| &*it.status) {
        Some("Exiting") => Err(Trouble::Refused(format!(
            "{named} is Exiting already: it goes when it has handed over its work; see `tellwire members`"
        ))),
        Some("Down") => Err(Trouble::Refused(format!(
            "{named} is Down already; see `tellwire members`. One that was declared dead may come back: it takes the order itself, with `--node`, as does a new process there"
        ))),
        // The connected node is exempt, because it may still be looking for its cluster.
        None if !is_named(named, &report.node) => Err(no_member(named, report)),
        _ => Ok(()),
    }
}

fn no_member(named: &str, report: &NodeReport) -> Trouble {
    let (own, named) = (report.address(), Excerpt::before_secrets(named));
    Trouble::Refused(match report.members.iter().find(|it| it.node == report.node) {
        Some(it) if it.status != "Down" && report.cluster.is_some() => {
            format!("{named} is no member, as {own} sees it; see `tellwire members`")
        }
        _ => format!("{own} is in no cluster, and cannot tell whether {named} is: ask a member"),
    })
}

/// The message for an `Exiting` member that is still handing off its work.
const HANDS_OVER: &str = "it hands over states and entities, lets its singletons finish, and waits \
    until singletons elsewhere take what it has told them: for `cluster.leave_timeout` at most";
/// The message for an `Exiting` member that does not answer.
const SILENT: &str = "the others have let it go, but it does not answer: it may have left already";
/// The time within which a member leaves if there is no obstacle.
const SOON: Duration = Duration::from_secs(3);
/// The polling interval while waiting for the member to leave.
const LOOK_EVERY: Duration = Duration::from_secs(1);
