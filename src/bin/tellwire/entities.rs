//! `tellwire entities`: the entities of each kind, on each host.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use serde::Serialize;
use tellwire::admin::{Admin, EntitiesReport, NodeReport};

use crate::connection::Connection;
use crate::error::CliError;
use crate::output::{json, notice, table};

/// A node's metrics for a kind.
#[derive(Clone, Serialize)]
struct Row {
    #[serde(flatten)]
    report: EntitiesReport,
    node: String,
}

/// A kind, as printed by `--json`.
#[derive(Serialize)]
struct Kind {
    /// The metrics of the connected node, which have the same keys as those of a named member.
    #[serde(flatten)]
    connected: Row,
    /// The nodes that have entities, shards or buffered messages of the kind.
    hosts: Vec<Row>,
}

/// Prints the metrics of a single node.
pub(crate) async fn of_node(admin: &Admin, as_json: bool) -> Result<(), CliError> {
    let reports = admin.entities().await?;
    if as_json { json(&reports) } else { print_rows(&rows_of(&admin.address(), reports)) }
}

/// Prints the metrics of all hosts.
pub(crate) async fn of_cluster(connection: &Connection, as_json: bool) -> Result<(), CliError> {
    let connected = connection.admin.node().await?;
    let mut rows = rows_of(connected.address(), connection.admin.entities().await?);
    rows.extend(query_others(connection, &connected).await);
    rows.sort_by(|one, other| one.node.cmp(&other.node));
    let kinds = group_by_kind(rows, connected.address());
    if as_json {
        return json(&kinds);
    }
    let shown = |kind: Kind| if kind.hosts.is_empty() { vec![kind.connected] } else { kind.hosts };
    print_rows(&Vec::from_iter(kinds.into_iter().flat_map(shown)))
}

/// Returns the rows of the other members, and warns of each member whose rows are missing.
async fn query_others(connection: &Connection, connected: &NodeReport) -> Vec<Row> {
    let mut others = Vec::from_iter(connected.members.iter().filter(|member| {
        member.node != connected.node && !matches!(&*member.status, "Joining" | "Down")
    }));
    if others.len() > MAX_MEMBERS {
        let skipped = others.len() - MAX_MEMBERS;
        notice(&format!("warning: members not queried: {skipped}; use `entities MEMBER`"));
        others.truncate(MAX_MEMBERS);
    }
    let queries = others.into_iter().map(|member| async move {
        let node = member.address();
        let reports = match node.parse() {
            Ok(address) if member.is_reachable => {
                connection.admin.of(&address).entities().await.map_err(|error| error.to_string())
            }
            _ => Err("the member is unreachable".to_owned()),
        };
        let warn = |reason: &String| notice(&format!("warning: {node} is not shown: {reason}"));
        rows_of(node, reports.inspect_err(warn).unwrap_or_default())
    });
    join_all(queries).await.into_iter().flatten().collect()
}

fn group_by_kind(rows: Vec<Row>, connected: &str) -> Vec<Kind> {
    let mut kinds = BTreeMap::new();
    for row in rows {
        let kind = kinds.entry(row.report.kind.clone()).or_insert_with_key(|name| {
            let mut report = EntitiesReport::default();
            report.kind.clone_from(name);
            Kind { connected: Row { report, node: connected.to_owned() }, hosts: Vec::new() }
        });
        if row.node == connected {
            kind.connected.clone_from(&row);
        }
        let EntitiesReport { here, shards, moving, waiting, .. } = row.report;
        if [here, shards, moving, waiting] != [0; 4] {
            kind.hosts.push(row);
        }
    }
    kinds.into_values().collect()
}

fn rows_of(node: &str, reports: Vec<EntitiesReport>) -> Vec<Row> {
    reports.into_iter().map(|report| Row { report, node: node.to_owned() }).collect()
}

fn print_rows(rows: &[Row]) -> Result<(), CliError> {
    let cells = |Row { report, node }: &Row| {
        let numbers =
            [report.here, report.shards, report.all_shards, report.moving, report.waiting];
        let mut cells = vec![report.kind.clone()];
        cells.extend(numbers.map(|number| number.to_string()));
        cells.push(node.clone());
        cells
    };
    let headings =
        ["KIND", ">ENTITIES", ">SHARDS", ">TOTAL SHARDS", ">HANDING OFF", ">WAITING", "NODE"];
    table(&headings, &Vec::from_iter(rows.iter().map(cells)))
}

/// The maximum number of other members that are queried.
const MAX_MEMBERS: usize = 200;
