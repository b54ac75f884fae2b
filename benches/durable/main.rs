//! Benchmark of persistent entities: commits, reminders, posts, tasks and timers.
//!
//! `cargo bench --features entities,postgres,testkit --bench durable [-- SCENARIO… [SIZE]]`
//!
//! | Scenario      | Measures                                     | `SIZE` and its default        |
//! |---------------|----------------------------------------------|-------------------------------|
//! | `commit`      | Commits with and without effects             | Milliseconds per round: 1,500 |
//! | `drain`       | Delivery of overdue reminders                | Reminders: 100,000            |
//! | `lateness`    | Lateness of reminders, and latency of posts  | Messages: 2,500               |
//! | `future`      | Memory and startup with future reminders     | Reminders: 1,000,000          |
//! | `timers`      | Memory of idle entities and their timers     | Entities: 1,000,000           |
//! | `sql`         | Entities against one statement per request   | Milliseconds per round: 1,000 |
//! | `once`        | `ask_once` against `ask` and plain SQL       | Milliseconds per round: 1,000 |
//! | `tasks`       | Tasks against posts, and their round trip    | Tasks per round: 5,000        |
//! | `indexes`     | Commits with two indexes against none        | Milliseconds per round: 750   |
//! | `observe`     | Commits with 1,000 observers against none    | Milliseconds per round: 1,000 |
//! | `pages`       | A page among many states, and an index build | States: 1,000,000             |
//! | `copy`        | Time and memory of `verify` and `copy_to`    | States: 1,000,000             |
//! | `idle`        | Cost of idle kinds for a node and a database | Kinds: 100                    |
//! | `capacity`    | Server time, log and space per commit        | Entities: 20,000              |
//! | `collections` | Rows among many against few, and their log   | Rows: 1,000,000               |
//! | `overload`    | Answers at 0.5 to 10 times the capacity      | Milliseconds per round: 5,000 |
//!
//! Without a scenario, all scenarios run. Two further arguments modify a scenario:
//!
//! - `uncapped` makes `drain` deliver all reminders instead of stopping after 20 s per store.
//! - `relay` makes `sql` connect through a relay that adds 1 ms to each round trip.
//!
//! All nodes run in this process. A dedicated PostgreSQL server runs in the temporary directory,
//! with fsync enabled. A scenario fails if its counts are wrong, but not if it misses a target.

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

#[path = "../common/mod.rs"]
mod common;

mod capacity;
mod collections;
mod commit;
mod copy;
mod counter;
mod database;
mod drain;
mod future;
mod idle;
mod indexes;
mod lateness;
mod load;
mod observers;
mod once;
mod overload;
mod pages;
mod relay;
mod sql;
mod tasks;
mod timers;

use std::alloc::System;
use std::fmt::Debug;
use std::time::{Duration, Instant};

use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};
use tellwire::Node;
use tellwire::testkit::Postgres;

use crate::common::{Arguments, BoxError};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const SCENARIOS: [&str; 16] = [
    "commit",
    "drain",
    "lateness",
    "future",
    "timers",
    "sql",
    "once",
    "tasks",
    "copy",
    "indexes",
    "observe",
    "pages",
    "idle",
    "capacity",
    "collections",
    "overload",
];

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let arguments = Arguments::read();
    let wants = |name| is_wanted(&arguments, name);
    let size = |default, smoke_test| arguments.workload_size(default, smoke_test).max(1);
    // These scenarios run first, because earlier nodes would affect their measurements of memory.
    if wants("idle") {
        idle::run(size(100, 2), Duration::from_millis(15_000 / arguments.divisor())).await?;
    }
    if wants("timers") {
        timers::run(size(1_000_000, 1_000)).await?;
    }
    if wants("overload") {
        overload::run(Duration::from_millis(size(5_000, 20))).await?;
    }
    let needs_server = |name| !["idle", "timers", "overload"].contains(&name) && wants(name);
    if !SCENARIOS.into_iter().any(needs_server) {
        return Ok(());
    }
    // The buffer size is PostgreSQL's default, which the test server would otherwise reduce.
    let Some(server) = Postgres::start_with(&["fsync=on", "shared_buffers=128MB"])? else {
        println!("the remaining scenarios are skipped because PostgreSQL is not installed");
        return Ok(());
    };
    run_with_small_tables(&arguments, &server).await?;
    // The large tables come last, so that their vacuuming does not disturb the other scenarios.
    run_with_large_tables(&arguments, &server).await
}

/// Runs the wanted scenarios that leave only small tables on the server.
async fn run_with_small_tables(arguments: &Arguments, server: &Postgres) -> Result<(), BoxError> {
    let wants = |name| is_wanted(arguments, name);
    let size = |default, smoke_test| arguments.workload_size(default, smoke_test).max(1);
    if wants("commit") {
        commit::run(server, Duration::from_millis(size(1_500, 20))).await?;
    }
    if wants("capacity") {
        capacity::run(server, size(20_000, 100)).await?;
    }
    if wants("lateness") {
        lateness::run(server, size(2_500, 50)).await?;
    }
    if wants("sql") {
        let route =
            if arguments.contains("relay") { sql::Route::Relay } else { sql::Route::Direct };
        sql::run(server, Duration::from_millis(size(1_000, 20)), route).await?;
    }
    if wants("once") {
        once::run(server, Duration::from_millis(size(1_000, 20))).await?;
    }
    if wants("tasks") {
        tasks::run(server, size(5_000, 50)).await?;
    }
    if wants("indexes") {
        indexes::run(server, Duration::from_millis(size(750, 20))).await?;
    }
    if wants("observe") {
        observers::run(server, Duration::from_millis(size(1_000, 20))).await?;
    }
    Ok(())
}

/// Runs the wanted scenarios that fill large tables.
async fn run_with_large_tables(arguments: &Arguments, server: &Postgres) -> Result<(), BoxError> {
    let wants = |name| is_wanted(arguments, name);
    let size = |default, smoke_test| arguments.workload_size(default, smoke_test).max(1);
    if wants("pages") {
        pages::run(server, size(1_000_000, 2_000)).await?;
    }
    if wants("collections") {
        let round = Duration::from_millis(750 / arguments.divisor());
        collections::run(server, size(1_000_000, 1_000), round).await?;
    }
    if wants("future") {
        future::run(server, size(1_000_000, 1_000)).await?;
    }
    if wants("copy") {
        copy::run(server, size(1_000_000, 1_000)).await?;
    }
    if wants("drain") {
        let cap = if arguments.contains("uncapped") { Duration::MAX } else { DRAIN_CAP };
        drain::run(server, size(100_000, 1_000), cap).await?;
    }
    Ok(())
}

/// Returns whether the arguments name this scenario, or name no scenario at all.
fn is_wanted(arguments: &Arguments, scenario: &str) -> bool {
    arguments.contains(scenario) || !SCENARIOS.iter().any(|name| arguments.contains(name))
}

/// Starts a node that joins the cluster of `seed`, or forms a new cluster.
async fn node(seed: Option<&Node>) -> Result<Node, BoxError> {
    let node = Node::builder("Bench").listen("tcp://127.0.0.1:0").start().await?;
    node.cluster().join([seed.unwrap_or(&node).address()]).await?;
    node.cluster().when_up().await?;
    Ok(node)
}

/// Waits until `condition` holds, and fails after [`TIMEOUT`].
async fn wait_until(event: &str, condition: impl Fn() -> bool) -> Result<(), BoxError> {
    let started = Instant::now();
    while !condition() {
        if started.elapsed() > TIMEOUT {
            return Err(format!("timed out waiting for {event}").into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

fn check<T: PartialEq + Debug>(subject: &str, actual: T, expected: T) -> Result<(), BoxError> {
    if actual == expected {
        Ok(())
    } else {
        Err(format!("{subject} is {actual:?}, but should be {expected:?}").into())
    }
}

/// Returns the number of bytes that the process currently has allocated.
fn heap_bytes() -> f64 {
    let stats = ALLOCATOR.stats();
    stats.bytes_allocated as f64 - stats.bytes_deallocated as f64
}

fn millis(time: Duration) -> f64 {
    1e3 * time.as_secs_f64()
}

/// Prints a title and the header of a Markdown table.
fn print_header(title: &str, columns: &[&str]) {
    println!("\n### {title}\n");
    print_row(columns);
    println!("|---|{}", "---:|".repeat(columns.len() - 1));
}

fn print_row(cells: &[&str]) {
    println!("| {} |", cells.join(" | "));
}

/// The timeout of everything that is expected to succeed.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The time for which `drain` delivers reminders from each store.
const DRAIN_CAP: Duration = Duration::from_secs(20);
/// The default number of shards.
const SHARDS: usize = 1_024;
