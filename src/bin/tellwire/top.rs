//! `tellwire top`: a live view of each member's metrics, and of the busiest entities.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use serde::Serialize;
use tellwire::admin::{Admin, AdminError, BusyKeyReport, Counts};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

use crate::connection::Connection;
use crate::error::CliError;
use crate::output::{json, line, table};

/// A member's metrics in a single refresh.
#[derive(Default, Serialize)]
struct Row {
    node: String,
    tells_out: Option<u64>,
    tells_in: Option<u64>,
    bytes_out: Option<u64>,
    bytes_in: Option<u64>,
    waiting: Option<u64>,
    waiting_asks: Option<u64>,
    round_trip_ms: Option<f64>,
    dead_letters: Option<u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    busiest_keys: Vec<BusyKey>,
    /// The error, if the member did not answer.
    #[serde(rename = "trouble")]
    error: Option<String>,
}

#[derive(Serialize)]
struct BusyKey {
    kind: String,
    #[serde(flatten)]
    queue: BusyKeyReport,
}

/// A member's counters, and the time at which they arrived.
struct Answer {
    node: String,
    received_at: Instant,
    counts: Result<Counts, AdminError>,
    busiest_keys: Vec<BusyKey>,
}

pub(crate) async fn top(
    connection: &Connection,
    as_json: bool,
    rounds: Option<u32>,
) -> Result<(), CliError> {
    let mut previous: HashMap<String, (Instant, Counts)> = HashMap::new();
    let mut ticks = interval(Duration::from_secs(1));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut round = 0;
    while rounds.is_none_or(|rounds| round < rounds) {
        ticks.tick().await;
        round += 1;
        let mut rows = Vec::new();
        for Answer { node, received_at, counts, busiest_keys } in query_all(connection).await? {
            rows.push(match counts {
                Ok(counts) => {
                    let row = row(&node, &counts, received_at, previous.get(&node));
                    previous.insert(node, (received_at, counts));
                    Row { busiest_keys, ..row }
                }
                Err(error) => Row { error: Some(error.to_string()), node, ..Row::default() },
            });
        }
        rows.sort_by(|one, other| one.node.cmp(&other.node));
        if as_json { json(&rows)? } else { print_rows(&rows)? }
    }
    Ok(())
}

/// Queries all reachable members, or only the connected node if the node is not in a cluster.
async fn query_all(connection: &Connection) -> Result<Vec<Answer>, CliError> {
    let report = connection.admin.node().await?;
    let mut queries = JoinSet::new();
    let mut spawn_query = |node: &str, admin: Admin| {
        let node = node.to_owned();
        queries.spawn(async move {
            let counts = async { (admin.counts().await, Instant::now()) };
            let ((counts, received_at), busiest_keys) = tokio::join!(counts, busiest_keys(&admin));
            Answer { node, received_at, counts, busiest_keys }
        });
    };
    for member in report.members.iter().filter(|member| member.is_reachable).take(MAX_MEMBERS) {
        spawn_query(
            member.address(),
            connection.admin_for(member.address(), &report.members).await?,
        );
    }
    if report.members.is_empty() {
        spawn_query(report.address(), connection.admin.clone());
    }
    let mut answers = Vec::new();
    while let Some(answer) = queries.join_next().await {
        answers.extend(answer.ok());
    }
    Ok(answers)
}

/// Returns no keys for a member that cannot list its entities, whose counts still matter.
async fn busiest_keys(admin: &Admin) -> Vec<BusyKey> {
    let mut keys = Vec::new();
    for report in admin.entities().await.unwrap_or_default() {
        let with_kind = |queue| BusyKey { kind: report.kind.clone(), queue };
        keys.extend(report.busiest_keys.into_iter().map(with_kind));
    }
    keys
}

fn row(
    node: &str,
    current: &Counts,
    received_at: Instant,
    previous: Option<&(Instant, Counts)>,
) -> Row {
    let rate = |counter: fn(&Counts) -> u64| {
        let (previous_at, counts) = previous?;
        let seconds = received_at.duration_since(*previous_at).as_secs_f64();
        let increase = counter(current).saturating_sub(counter(counts));
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "the rate is never negative"
        )]
        Some((increase as f64 / seconds.max(0.001)).round() as u64)
    };
    Row {
        node: node.to_owned(),
        tells_out: rate(|counts| counts.tells_sent + counts.replies_sent),
        tells_in: rate(|counts| counts.tells_received + counts.replies_received),
        bytes_out: rate(|counts| counts.bytes_sent),
        bytes_in: rate(|counts| counts.bytes_received),
        waiting: Some(current.queued),
        waiting_asks: Some(current.waiting_asks),
        round_trip_ms: current.slowest_round_trip_ms,
        dead_letters: Some(current.dead_letters.values().sum()),
        ..Row::default()
    }
}

fn print_rows(rows: &[Row]) -> Result<(), CliError> {
    if io::stdout().is_terminal() {
        // Moves the cursor to the top and clears the screen.
        write!(io::stdout(), "\x1b[H\x1b[J")?;
    }
    let number =
        |value: Option<u64>| value.map_or_else(|| "–".to_owned(), |value| value.to_string());
    let cells = |row: &Row| {
        vec![
            row.node.clone(),
            number(row.tells_out),
            number(row.tells_in),
            number(row.bytes_out.map(|bytes| bytes / 1_000)),
            number(row.bytes_in.map(|bytes| bytes / 1_000)),
            number(row.waiting),
            number(row.waiting_asks),
            row.round_trip_ms.map_or_else(|| "–".to_owned(), |ms| format!("{ms:.1}")),
            number(row.dead_letters),
            row.error.clone().unwrap_or_default(),
        ]
    };
    let headings = [
        "NODE",
        ">OUT/S",
        ">IN/S",
        ">KB OUT/S",
        ">KB IN/S",
        ">WAITING",
        ">ASKS",
        ">SLOWEST MS",
        ">DEAD LETTERS",
        "",
    ];
    table(&headings, &rows.iter().map(cells).collect::<Vec<_>>())?;
    print_busiest_keys(rows)
}

fn print_busiest_keys(rows: &[Row]) -> Result<(), CliError> {
    let keys = rows.iter().flat_map(|row| row.busiest_keys.iter().map(|busy| (&row.node, busy)));
    let mut keys = Vec::from_iter(keys);
    if keys.is_empty() {
        return Ok(());
    }
    keys.sort_by_key(|(_, busy)| Reverse((busy.queue.queued, busy.queue.refused)));
    let cells = |(node, BusyKey { kind, queue }): (&String, &BusyKey)| {
        let counts = [queue.queued, queue.refused].map(|count| count.to_string());
        Vec::from_iter([kind, &queue.key, node].into_iter().cloned().chain(counts))
    };
    line("")?;
    let cells = Vec::from_iter(keys.into_iter().take(MAX_KEYS).map(cells));
    table(&["KIND", "BUSIEST KEY", "NODE", ">QUEUED", ">REFUSED"], &cells)
}

/// The number of entities that the table shows.
const MAX_KEYS: usize = 10;
/// The maximum number of members queried per refresh.
const MAX_MEMBERS: usize = 200;
