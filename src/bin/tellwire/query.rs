//! Subcommands that send admin queries and commands to nodes.

use std::time::Duration;

use tellwire::admin::{Admin, AdminError, NodeReport, ParkedReport, Recent, RecentEntry};

use crate::arguments::Command;
use crate::connection::{Connection, with_retry};
use crate::error::CliError;
use crate::explain::explain;
use crate::join::join;
use crate::leave::{down, leave};
use crate::output::{format_time, json, line, lines, table};
use crate::query_failure::{is_non_member, refused_by_non_member};
use crate::{entities, states, stored_messages};

pub(crate) async fn run(
    connection: &Connection,
    command: Command,
    as_json: bool,
) -> Result<(), CliError> {
    let admin = &connection.admin;
    match command {
        Command::Members => members(&admin.node().await?, as_json),
        Command::Explain { nodes, full, expect } => {
            explain(connection, &nodes, full, expect, as_json).await
        }
        Command::Associations { member } => {
            associations(&select_admin(connection, member).await?, as_json).await
        }
        Command::Groups => groups(admin, as_json).await,
        Command::Entities { member: None } => entities::of_cluster(connection, as_json).await,
        Command::Entities { member } => {
            entities::of_node(&select_admin(connection, member).await?, as_json).await
        }
        Command::Where { kind, entity } => locate(admin, &kind, &entity, as_json).await,
        Command::DeadLetters { member, follow } => {
            let admin = select_admin(connection, member).await?;
            print_history(
                async |after, wait| admin.dead_letters(after, wait).await,
                follow,
                as_json,
            )
            .await
        }
        Command::Events { member, follow } => {
            let admin = select_admin(connection, member).await?;
            print_history(async |after, wait| admin.events(after, wait).await, follow, as_json)
                .await
        }
        Command::Ping { member } => ping(&select_admin(connection, member).await?, as_json).await,
        Command::Dashboard { member } => {
            dashboard(&select_admin(connection, member).await?, as_json).await
        }
        Command::States(args) => states::list(admin, args, as_json).await,
        Command::State(args) => states::state(admin, &args, as_json).await,
        Command::Reindex { kind } => states::reindex(admin, &kind, as_json).await,
        Command::Pending { kind, entity: None } => {
            stored_messages::print(&admin.oldest_messages(&kind).await?, as_json)
        }
        Command::Pending { kind, entity: Some(entity) } => {
            stored_messages::print(&admin.pending_messages(&kind, &entity).await?, as_json)
        }
        Command::Parked { kind: Some(kind) } => {
            stored_messages::print(&admin.parked_messages(&kind).await?, as_json)
        }
        Command::Parked { kind: None } => list_parked(admin, as_json).await,
        Command::Retry { kind: Some(kind), id, .. } => {
            stored_messages::retry(admin, &kind, id, as_json).await
        }
        // The parser requires a journal if there is no kind.
        Command::Retry { journal, number, .. } => {
            retry_parked(admin, &journal.unwrap_or_default(), number, as_json).await
        }
        Command::Discard { kind, id } => stored_messages::discard(admin, &kind, id, as_json).await,
        Command::Forget { journal, follower } => forget(admin, &journal, &follower, as_json).await,
        Command::Join { seeds } => join(connection, &seeds, as_json).await,
        Command::Leave { member } => leave(connection, &member, as_json).await,
        Command::Down { member } => down(connection, &member, as_json).await,
        // The caller handles these subcommands.
        Command::Top { .. }
        | Command::Tell(_)
        | Command::Ask(_)
        | Command::Record { .. }
        | Command::Replay { .. }
        | Command::Store(_)
        | Command::Completions { .. }
        | Command::Man => Ok(()),
    }
}

async fn ping(admin: &Admin, as_json: bool) -> Result<(), CliError> {
    let elapsed_ms = admin.ping().await?.as_secs_f64() * 1e3;
    if as_json {
        json(&serde_json::json!({ "ms": elapsed_ms }))
    } else {
        line(&format!("{elapsed_ms:.2} ms"))
    }
}

async fn dashboard(admin: &Admin, as_json: bool) -> Result<(), CliError> {
    match admin.dashboard_url().await? {
        Some(url) if as_json => json(&serde_json::json!({ "url": url })),
        Some(url) => line(&url),
        None => Err(CliError::Refused(format!(
            "{} serves no dashboard; call `.dashboard(…)` on its builder, or pass `page` in Python",
            admin.address()
        ))),
    }
}

async fn retry_parked(
    admin: &Admin,
    journal: &str,
    number: Option<u64>,
    as_json: bool,
) -> Result<(), CliError> {
    let count = admin.retry(journal, number).await?;
    match (count, number) {
        _ if as_json => json(&count),
        (0, None) => line(&format!(
            "no records of `{journal}` are parked on this node; `tellwire parked` lists the \
             parked records"
        )),
        (0, Some(number)) => {
            line(&format!("record {number} of `{journal}` is not parked on this node"))
        }
        _ => line(&format!("records to be retried: {count}")),
    }
}

async fn forget(
    admin: &Admin,
    journal: &str,
    follower: &str,
    as_json: bool,
) -> Result<(), CliError> {
    admin.forget(journal, follower).await?;
    if as_json {
        json(&true)
    } else {
        line(&format!("`{journal}` no longer retains records for `{follower}`"))
    }
}

/// Returns an admin client for the named node, or for the connected node if no node is named.
async fn select_admin(connection: &Connection, node: Option<String>) -> Result<Admin, CliError> {
    let Some(node) = node else { return Ok(connection.admin.clone()) };
    let report = connection.admin.node().await?;
    let admin = connection.admin_for(&node, &report.members).await?;
    if is_non_member(&node, &report) {
        admin.ping().await.map_err(|error| match error {
            AdminError::NotAllowed { node } => {
                CliError::Refused(refused_by_non_member(&node, &report).to_string())
            }
            error => error.into(),
        })?;
    }
    Ok(admin)
}

fn members(report: &NodeReport, as_json: bool) -> Result<(), CliError> {
    if as_json {
        return json(report);
    }
    let rows: Vec<_> = report
        .members
        .iter()
        .map(|member| {
            let leader = if Some(&member.node) == report.leader.as_ref() { "leader" } else { "" };
            let is_unreachable = !member.is_reachable && member.status != "Down";
            let status = if is_unreachable { "unreachable" } else { &*member.status };
            vec![
                member.address().to_owned(),
                status.to_owned(),
                leader.to_owned(),
                member.roles.join(","),
                member.app_version.clone(),
                member.data_centre.clone(),
            ]
        })
        .collect();
    if rows.is_empty() {
        line(&format!("{} is not in a cluster: {}", report.address(), report.phase))?
    } else {
        table(&["NODE", "STATUS", "", "ROLES", "VERSION", "DATA CENTRE"], &rows)?
    }
    match report.problems.len() {
        0 => Ok(()),
        count => lines(&format!(
            "\nproblems: {count}; run `tellwire explain`, which also queries the other members"
        )),
    }
}

async fn associations(admin: &Admin, as_json: bool) -> Result<(), CliError> {
    let links = admin.associations().await?;
    if as_json {
        return json(&links);
    }
    let rows: Vec<_> = links
        .iter()
        .map(|link| {
            let round_trip = link.round_trip_ms.map_or_else(String::new, |ms| format!("{ms:.1}"));
            vec![
                link.peer.clone(),
                link.state.clone(),
                round_trip,
                link.sent.to_string(),
                link.received.to_string(),
                link.queued.to_string(),
                link.refused.to_string(),
                link.lost.to_string(),
                last_failure(link),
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

/// Returns the last failure of an association, with a prefix if the link has since recovered.
fn last_failure(link: &tellwire::admin::LinkReport) -> String {
    let prefix = if link.state == "up" { "resolved:  " } else { "" };
    link.last_failure.as_ref().map_or_else(String::new, |error| format!("{prefix}{error}"))
}

async fn groups(admin: &Admin, as_json: bool) -> Result<(), CliError> {
    let groups = admin.groups().await?;
    if as_json {
        return json(&groups);
    }
    let row = |group: &tellwire::admin::GroupReport| {
        vec![group.name.clone(), group.size.to_string(), group.members.join(" ")]
    };
    table(&["GROUP", ">MEMBERS", "ACTORS"], &groups.iter().map(row).collect::<Vec<_>>())
}

async fn locate(admin: &Admin, kind: &str, key: &str, as_json: bool) -> Result<(), CliError> {
    match admin.location(kind, key).await? {
        location if as_json => json(&location),
        Some(location) => line(&location),
        None => line(&format!("`{key}` currently has no host; see `tellwire explain`")),
    }
}

async fn list_parked(admin: &Admin, as_json: bool) -> Result<(), CliError> {
    let records = admin.parked().await?;
    if as_json {
        return json(&records);
    }
    let row = |record: &ParkedReport| {
        let ParkedReport { journal, follower, number, why: error, .. } = record;
        vec![journal.clone(), number.to_string(), follower.clone(), error.clone()]
    };
    table(
        &["JOURNAL", ">RECORD", "FOLLOWER", "ERROR"],
        &records.iter().map(row).collect::<Vec<_>>(),
    )?;
    stored_messages::mention_parked(admin).await;
    Ok(())
}

/// Prints the entries in a node's history. With `follow`, keeps printing new entries.
async fn print_history(
    fetch: impl AsyncFn(Option<u64>, Duration) -> Result<Recent, AdminError>,
    follow: bool,
    as_json: bool,
) -> Result<(), CliError> {
    let mut latest = fetch(None, Duration::ZERO).await?;
    if as_json && !follow {
        return json(&latest);
    }
    loop {
        if latest.missed > 0 && !as_json {
            line(&format!("… {} more", latest.missed))?;
        }
        for entry in &latest.entries {
            if as_json { json(entry)? } else { line(&format_entry(entry))? }
        }
        if !follow {
            return Ok(());
        }
        let (next, _) = with_retry(async || fetch(Some(latest.last), POLL_WAIT).await).await?;
        latest = next;
    }
}

fn format_entry(entry: &RecentEntry) -> String {
    format!("{}  {}", format_time(entry.time_ms), entry.text)
}

/// The duration of each long poll. The wait is short, so that a dead node is noticed soon.
const POLL_WAIT: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_is_marked_resolved_once_link_is_up() {
        let describe = |state: &str| {
            let link = serde_json::json!({ "state": state, "last_failure": "refused" });
            last_failure(&serde_json::from_value(link).unwrap())
        };
        assert_eq!(["up", "backoff"].map(describe), ["resolved:  refused", "refused"]);
    }
}
