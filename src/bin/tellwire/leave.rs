//! `tellwire leave` and `tellwire down`: the commands that end a membership, and their outcomes.

use std::convert::Infallible;
use std::time::Duration;

use tellwire::address::Excerpt;
use tellwire::admin::{Admin, AdminError, MemberReport, NodeReport};
use tellwire::membership::explain::list;
use tokio::time::{sleep, timeout};

use crate::connection::{Connection, find_member, matches_node};
use crate::error::CliError;
use crate::explain::is_leaving;
use crate::output::{json, line, notice};

/// Tells a member to leave, and waits until the member has left.
pub(crate) async fn leave(
    connection: &Connection,
    member: &str,
    as_json: bool,
) -> Result<(), CliError> {
    let report = connection.admin.node().await?;
    check_can_leave(member, &report)?;
    let leaver = connection.admin_for(member, &report.members).await?;
    let result = tokio::select! {
        result = leaver.leave() => result,
        never = report_progress(&connection.admin, &leaver, member) => match never {},
    };
    let outcome = match result {
        // The member responds only after leaving, which can take longer than the timeout.
        Err(AdminError::Unknown { .. }) if reports_leaving(&leaver).await => {
            let reason = "accepted the command, but has not left yet; `tellwire explain` shows why";
            return Err(CliError::Indeterminate(format!("{member} {reason}")));
        }
        Err(error @ AdminError::Unknown { .. }) => {
            let hint = match confirm_absence(&connection.admin, member).await {
                Some(local) => format!(
                    "{member} is no longer a member, as seen by {local}; if it was downed without \
                     receiving the command, it may rejoin"
                ),
                None => format!(
                    "if the command did not run, {member} remains a member or rejoins: repeat the \
                     command"
                ),
            };
            return Err(CliError::Indeterminate(format!("{error}; {hint}")));
        }
        result => result?,
    };
    if as_json { json(&outcome) } else { line(&format!("{member}: {outcome}")) }
}

/// Returns whether a node reports itself as leaving.
async fn reports_leaving(admin: &Admin) -> bool {
    let Ok(Ok(report)) = timeout(EXPECTED_LEAVE_TIME, admin.node()).await else { return false };
    report.members.iter().any(|member| member.node == report.node && is_leaving(member))
}

/// Returns the queried node's address if the node is ready and its cluster does not contain
/// `member`.
async fn confirm_absence(admin: &Admin, member: &str) -> Option<String> {
    let report = timeout(EXPECTED_LEAVE_TIME, admin.node()).await.ok()?.ok()?;
    let is_gone = report.is_ready && find_member(member, &report.members).is_none();
    is_gone.then(|| report.address().to_string())
}

/// Prints the reason why a member has not left after `EXPECTED_LEAVE_TIME`, and again whenever the
/// reason changes.
async fn report_progress(admin: &Admin, leaver: &Admin, member: &str) -> Infallible {
    sleep(EXPECTED_LEAVE_TIME).await;
    notice(&format!("waiting for {member} to leave; Ctrl-C does not cancel the command"));
    let mut last_printed = None;
    loop {
        // Errors are ignored here, because the response to the command reports a silent node.
        let mut reason =
            admin.node().await.ok().and_then(|report| blocking_reason(member, &report));
        if reason.as_deref() == Some(HANDING_OFF) && !reports_leaving(leaver).await {
            reason = Some(NOT_ANSWERING.to_owned());
        }
        if let Some(reason) = reason.filter(|reason| last_printed.as_ref() != Some(reason)) {
            notice(&format!("- {reason}"));
            last_printed = Some(reason);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the reason why a leaving member is still waiting, as far as `report` shows.
fn blocking_reason(name: &str, report: &NodeReport) -> Option<String> {
    let leaver = report.members.iter().find(|member| matches_node(name, &member.node))?;
    if leaver.status == "Exiting" {
        return Some(HANDING_OFF.to_owned());
    }
    let blocks = |member: &&MemberReport| {
        let is_departing = matches!(&*member.status, "Exiting" | "Down");
        !member.is_reachable && !is_departing && member.data_centre == leaver.data_centre
    };
    let unreachable =
        Vec::from_iter(report.members.iter().filter(blocks).map(MemberReport::address));
    (!unreachable.is_empty()).then(|| {
        format!(
            "no member can leave until these members are reachable again or downed: {}",
            list(&unreachable)
        )
    })
}

/// Downs a member, and prints warnings about the consequences.
pub(crate) async fn down(
    connection: &Connection,
    member: &str,
    as_json: bool,
) -> Result<(), CliError> {
    let admin = &connection.admin;
    let report = admin.node().await?;
    let address = find_member(member, &report.members);
    let address = address.ok_or_else(|| not_a_member(member, &report))?;
    let warnings = admin.down(&address).await?;
    if as_json {
        return json(&true);
    }
    line(&format!("{address} is downed"))?;
    warnings.iter().try_for_each(|warning| line(&format!("- {warning}")))
}

/// Checks that the named node can be told to leave. A node that is outside the cluster, or about to
/// be, would refuse commands from its former fellow members.
fn check_can_leave(name: &str, report: &NodeReport) -> Result<(), CliError> {
    let member = report.members.iter().find(|member| matches_node(name, &member.node));
    match member.map(|member| &*member.status) {
        Some("Exiting") => Err(CliError::Refused(format!(
            "{name} is already Exiting, and leaves once it has handed off its work; see `tellwire \
             members`"
        ))),
        Some("Down") => Err(CliError::Refused(format!(
            "{name} is already Down; see `tellwire members`. A downed node may rejoin: to prevent \
             that, send the command directly to the node, or to a new process at its address, \
             with `--node`"
        ))),
        // The connected node is exempt, because it may still be looking for its cluster.
        None if !matches_node(name, &report.node) => Err(not_a_member(name, report)),
        _ => Ok(()),
    }
}

fn not_a_member(name: &str, report: &NodeReport) -> CliError {
    let local = report.address();
    let name = Excerpt::before_secrets(name);
    CliError::Refused(match report.members.iter().find(|member| member.node == report.node) {
        Some(member) if member.status != "Down" && report.cluster.is_some() => {
            format!("{name} is not a member, as seen by {local}; see `tellwire members`")
        }
        _ => format!(
            "{local} is not in a cluster, and cannot tell whether {name} is a member; connect to \
             a member instead"
        ),
    })
}

/// The message for an `Exiting` member that is still handing off its work.
const HANDING_OFF: &str = "\
    the member is handing off states and entities, letting its singletons finish, and waiting \
    until singletons on other nodes accept its messages, for at most `cluster.leave_timeout`";
/// The message for an `Exiting` member that does not answer.
const NOT_ANSWERING: &str = "\
    the other members have allowed the member to exit, but it does not answer; it may have left \
    already";
/// The time within which a member leaves if there is no obstacle.
const EXPECTED_LEAVE_TIME: Duration = Duration::from_secs(3);
/// The polling interval while waiting for the member to leave.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
