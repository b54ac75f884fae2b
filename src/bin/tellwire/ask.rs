//! The questions to the nodes themselves.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use tellwire::admin::{
    Admin, AdminError, AsideReport, EntitiesReport, NodeReport, Recent, RecentEntry,
};
use tokio::time::{sleep, timeout};

use crate::arguments::Command;
use crate::connection::{Connection, find, is_named, persist};
use crate::explain::{explain, is_leaving};
use crate::join::join;
use crate::output::{json, line, lines, notice, table, time};
use crate::silence::{closed_outsider, is_outside};
use crate::trouble::Trouble;

pub(crate) async fn ask(
    connection: &Connection,
    command: Command,
    as_json: bool,
) -> Result<(), Trouble> {
    let admin = &connection.admin;
    match command {
        Command::Members => members(&admin.node().await?, as_json),
        Command::Explain { nodes, full, expect } => {
            explain(connection, &nodes, (full, expect), as_json).await
        }
        Command::Associations { member } => {
            associations(&of(connection, member).await?, as_json).await
        }
        Command::Groups => groups(admin, as_json).await,
        Command::Entities { member } => entities(&of(connection, member).await?, as_json).await,
        Command::Where { kind, entity } => home(admin, &kind, &entity, as_json).await,
        Command::DeadLetters { member, follow } => {
            let admin = of(connection, member).await?;
            recent(async |after, wait| admin.dead_letters(after, wait).await, follow, as_json).await
        }
        Command::Events { member, follow } => {
            let admin = of(connection, member).await?;
            recent(async |after, wait| admin.events(after, wait).await, follow, as_json).await
        }
        Command::Ping { member } => ping(&of(connection, member).await?, as_json).await,
        Command::SetAside => set_aside(admin, as_json).await,
        Command::TryAgain { journal, number } => try_again(admin, &journal, number, as_json).await,
        Command::Forget { journal, follower } => forget(admin, &journal, &follower, as_json).await,
        Command::Join { seeds } => join(connection, &seeds, as_json).await,
        Command::Leave { member } => leave(connection, &member, as_json).await,
        Command::Down { member } => down(admin, &member, as_json).await,
        // Handled before.
        Command::Top { .. }
        | Command::Tell(_)
        | Command::Ask(_)
        | Command::Record { .. }
        | Command::Replay { .. }
        | Command::Completions { .. }
        | Command::Man => Ok(()),
    }
}

async fn ping(admin: &Admin, as_json: bool) -> Result<(), Trouble> {
    let took = admin.ping().await?.as_secs_f64() * 1e3;
    match as_json {
        true => json(&serde_json::json!({ "ms": took })),
        false => line(&format!("{took:.2} ms")),
    }
}

async fn try_again(
    admin: &Admin,
    journal: &str,
    number: Option<u64>,
    as_json: bool,
) -> Result<(), Trouble> {
    let count = admin.try_again(journal, number).await?;
    match (count, number) {
        _ if as_json => json(&count),
        (0, None) => line(&format!(
            "nothing is set aside in `{journal}` on this node; `tellwire set-aside` shows where \
             something is"
        )),
        (0, Some(number)) => {
            line(&format!("record {number} of `{journal}` is not set aside on this node"))
        }
        _ => line(&format!("records that are tried again: {count}")),
    }
}

async fn forget(
    admin: &Admin,
    journal: &str,
    follower: &str,
    as_json: bool,
) -> Result<(), Trouble> {
    admin.forget(journal, follower).await?;
    match as_json {
        true => json(&true),
        false => line(&format!("`{journal}` keeps nothing for `{follower}` any more")),
    }
}

async fn leave(connection: &Connection, member: &str, as_json: bool) -> Result<(), Trouble> {
    let report = connection.admin.node().await?;
    may_leave(member, &report)?;
    let leaver = connection.to(member, &report.members).await?;
    let said = tokio::select! {
        said = leaver.leave() => said,
        never = say_why_it_stays(&connection.admin, member) => match never {},
    };
    let said = match said {
        // It answers when it has left, which may take longer than anybody waits.
        Err(AdminError::Unknown { .. }) if is_on_its_way(&leaver).await => {
            let why = "has taken the order, and has not left yet; `tellwire explain` says why";
            return Err(Trouble::Unknown(format!("{member} {why}")));
        }
        said => said?,
    };
    if as_json { json(&said) } else { line(&format!("{member}: {said}")) }
}

/// Returns whether a node says that it leaves.
async fn is_on_its_way(admin: &Admin) -> bool {
    let Ok(Ok(report)) = timeout(SOON, admin.node()).await else { return false };
    report.members.iter().any(|it| it.node == report.node && is_leaving(it))
}

/// Says what holds up a member that leaves, once that takes long.
async fn say_why_it_stays(admin: &Admin, member: &str) -> Infallible {
    sleep(SOON).await;
    // The answer to the order says it, if the node is silent.
    if let Ok(problems) = admin.problems().await {
        notice(&format!("waiting for {member} to leave; ctrl-c does not take the order back"));
        problems.iter().for_each(|problem| notice(&format!("- {problem}")));
    }
    pending().await
}

async fn down(admin: &Admin, member: &str, as_json: bool) -> Result<(), Trouble> {
    let report = admin.node().await?;
    let address = find(member, &report.members).ok_or_else(|| no_member(member, &report))?;
    let warnings = admin.down_with_warnings(&address).await?;
    if as_json {
        return json(&true);
    }
    line(&format!("{address} is declared dead"))?;
    warnings.iter().try_for_each(|warning| line(&format!("- {warning}")))
}

/// Refuses to tell a node to leave that is out, or about to be, and would not take orders of its
/// former members.
fn may_leave(named: &str, report: &NodeReport) -> Result<(), Trouble> {
    let member = report.members.iter().find(|it| is_named(named, &it.node));
    match member.map(|it| &*it.status) {
        Some(status @ ("Exiting" | "Down")) => Err(Trouble::Refused(format!(
            "{named} is {status} already; see `tellwire members`. A new process there takes the order itself, with `--node`"
        ))),
        // The node at hand may still look for its cluster.
        None if !is_named(named, &report.node) => Err(no_member(named, report)),
        _ => Ok(()),
    }
}

fn no_member(named: &str, report: &NodeReport) -> Trouble {
    let own = report.address();
    Trouble::Refused(match report.members.iter().find(|it| it.node == report.node) {
        Some(it) if it.status != "Down" && report.cluster.is_some() => {
            format!("{named} is no member, as {own} sees it; see `tellwire members`")
        }
        _ => format!("{own} is in no cluster, and cannot tell whether {named} is: ask a member"),
    })
}

/// Returns the way to another member, or to the node at hand.
async fn of(connection: &Connection, node: Option<String>) -> Result<Admin, Trouble> {
    let Some(node) = node else { return Ok(connection.admin.clone()) };
    let report = connection.admin.node().await?;
    let admin = connection.to(&node, &report.members).await?;
    if is_outside(&node, &report) {
        admin.ping().await.map_err(|error| match error {
            AdminError::NotAllowed { node } => Trouble::Refused(closed_outsider(&node, &report)),
            error => error.into(),
        })?;
    }
    Ok(admin)
}

fn members(report: &NodeReport, as_json: bool) -> Result<(), Trouble> {
    if as_json {
        return json(report);
    }
    let rows: Vec<_> = report
        .members
        .iter()
        .map(|member| {
            let leads = if Some(&member.node) == report.leader.as_ref() { "leader" } else { "" };
            let is_missed = !member.is_reachable && member.status != "Down";
            let status = if is_missed { "unreachable" } else { &*member.status };
            vec![
                member.address().to_owned(),
                status.to_owned(),
                leads.to_owned(),
                member.roles.join(","),
                member.app_version.clone(),
                member.data_centre.clone(),
            ]
        })
        .collect();
    match rows.is_empty() {
        true => line(&format!("{} is in no cluster: {}", report.address(), report.phase))?,
        false => table(&["NODE", "STATUS", "", "ROLES", "VERSION", "DATA CENTRE"], &rows)?,
    }
    match report.problems.len() {
        0 => Ok(()),
        count => lines(&format!("\nwhat is wrong: {count}; see `tellwire explain`")),
    }
}

async fn associations(admin: &Admin, as_json: bool) -> Result<(), Trouble> {
    let links = admin.associations().await?;
    if as_json {
        return json(&links);
    }
    let rows: Vec<_> = links
        .iter()
        .map(|link| {
            let trip = link.round_trip_ms.map_or_else(String::new, |ms| format!("{ms:.1}"));
            vec![
                link.peer.clone(),
                link.state.clone(),
                trip,
                link.sent.to_string(),
                link.received.to_string(),
                link.queued.to_string(),
                link.refused.to_string(),
                link.lost.to_string(),
                link.last_failure.clone().unwrap_or_default(),
            ]
        })
        .collect();
    let headings = [
        "PEER",
        "STATE",
        ">MS",
        ">SENT",
        ">RECEIVED",
        ">WAITING",
        ">REFUSED",
        ">LOST",
        "LAST FAILURE",
    ];
    table(&headings, &rows)
}

async fn groups(admin: &Admin, as_json: bool) -> Result<(), Trouble> {
    let groups = admin.groups().await?;
    if as_json {
        return json(&groups);
    }
    let row = |group: &tellwire::admin::GroupReport| {
        vec![group.name.clone(), group.size.to_string(), group.members.join(" ")]
    };
    table(&["GROUP", ">MEMBERS", "WHO"], &groups.iter().map(row).collect::<Vec<_>>())
}

async fn entities(admin: &Admin, as_json: bool) -> Result<(), Trouble> {
    let entities = admin.entities().await?;
    if as_json {
        return json(&entities);
    }
    let row = |it: &EntitiesReport| {
        let numbers = [it.here, it.shards, it.all_shards, it.moving, it.waiting];
        [it.kind.clone()].into_iter().chain(numbers.map(|it| it.to_string())).collect()
    };
    let headings = ["KIND", ">HERE", ">SHARDS", ">OF", ">MOVING AWAY", ">WAITING"];
    table(&headings, &entities.iter().map(row).collect::<Vec<_>>())
}

async fn home(admin: &Admin, kind: &str, key: &str, as_json: bool) -> Result<(), Trouble> {
    match admin.home(kind, key).await? {
        home if as_json => json(&home),
        Some(home) => line(&home),
        None => line(&format!("`{key}` has no home at the moment; see `tellwire explain`")),
    }
}

async fn set_aside(admin: &Admin, as_json: bool) -> Result<(), Trouble> {
    let records = admin.set_aside().await?;
    if as_json {
        return json(&records);
    }
    let row = |record: &AsideReport| {
        let AsideReport { journal, follower, number, why, .. } = record;
        vec![journal.clone(), number.to_string(), follower.clone(), why.clone()]
    };
    table(&["JOURNAL", ">RECORD", "FOLLOWER", "WHY"], &records.iter().map(row).collect::<Vec<_>>())
}

/// Prints what a node remembers, and then, if wanted, what comes.
async fn recent(
    ask: impl AsyncFn(Option<u64>, Duration) -> Result<Recent, AdminError>,
    follow: bool,
    as_json: bool,
) -> Result<(), Trouble> {
    let mut latest = ask(None, Duration::ZERO).await?;
    if as_json && !follow {
        return json(&latest);
    }
    loop {
        if latest.missed > 0 && !as_json {
            line(&format!("… {} more", latest.missed))?;
        }
        for entry in &latest.entries {
            if as_json { json(entry)? } else { line(&said(entry))? }
        }
        if !follow {
            return Ok(());
        }
        latest = persist(async || ask(Some(latest.last), FOLLOWING).await).await?.0;
    }
}

fn said(entry: &RecentEntry) -> String {
    format!("{}  {}", time(entry.time_ms), entry.text)
}

/// How long one question waits for something to happen: a node that is gone is missed soon after.
const FOLLOWING: Duration = Duration::from_secs(3);
/// The time in which a member leaves that nothing holds up.
const SOON: Duration = Duration::from_secs(3);
