//! Distributes 10,000 jobs over a group of worker processes, and retries the jobs of a killed
//! worker.
//!
//! ```text
//! cargo run --release --example farm
//! ```
//!
//! ```text
//!   farmer                                     workers (a process each)
//!      │ ◀────────────── join the group `farm` ── │
//!      │ ── Range, to the least busy worker ────▶ │   counts the primes in the range
//!      │ ◀─────────────────────────── JobResult ─ │
//!      │ ── a dead worker's ranges, again ──────▶ │   to another worker
//! ```
//!
//! During the run, a worker is added and another is killed. The program prints the jobs done by
//! each worker, and the number of primes below 10,000,000.
#![expect(clippy::print_stdout, reason = "the example prints its results")]

#[path = "common/failure.rs"]
mod failure;

use std::collections::BTreeMap;
use std::process::{ExitCode, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::Settings;
use tellwire::group::Group;
use tellwire::membership::ClusterSettings;
use tellwire::membership::downing::{Alone, KeepOldest};
use tellwire::node::StartError;
use tellwire::prelude::*;
use tokio::process::{Child, Command};
use tokio::task::JoinSet;

use crate::failure::Failure;

/// A job: count the primes among the `RANGE_LENGTH` numbers starting at `begin`.
#[derive(Serialize, Deserialize)]
struct Range {
    begin: u32,
}

/// The result of a job, with the worker's process ID.
#[derive(Serialize, Deserialize)]
struct JobResult {
    primes: u64,
    worker: u32,
}

remote_messages! {
    table FARM, codec = Bincode;
    "farm.v1.Range" => Range,
    "farm.v1.JobResult" => JobResult,
}

/// The work done by a single worker.
#[derive(Default)]
struct Totals {
    jobs: u64,
    primes: u64,
}

/// The tasks that submit jobs concurrently.
type Submitters = JoinSet<Result<Vec<JobResult>, Failure>>;

#[tokio::main]
async fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let outcome = match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => farm().await,
        ["--work-for", farmer] => run_worker(farmer).await,
        _ => Err(Failure::usage("usage: farm")),
    };
    outcome.map_or_else(|failure| failure.report("farm"), |()| ExitCode::SUCCESS)
}

async fn farm() -> Result<(), Failure> {
    let node = start(None).await?;
    node.cluster().join([node.address()]).await?;
    let mut workers = vec![spawn_worker(&node)?, spawn_worker(&node)?, spawn_worker(&node)?];
    // Jobs are idempotent, so a failed worker's jobs can be retried on another worker.
    let group = node.group("farm").repeat_lost_asks();
    group.when_members(workers.len()).await?;

    let mut by_worker = BTreeMap::new();
    collect(start_jobs(&group, 0, JOBS / 3), &mut by_worker).await?;

    println!("adding one worker and killing another");
    workers.push(spawn_worker(&node)?);
    group.when_members(workers.len()).await?;
    let submitters = start_jobs(&group, JOBS / 3, JOBS);
    workers[0].kill().await?;
    collect(submitters, &mut by_worker).await?;

    for (worker, Totals { jobs, primes }) in &by_worker {
        println!("process {worker} did {jobs} jobs and found {primes} prime numbers");
    }
    let jobs: u64 = by_worker.values().map(|totals| totals.jobs).sum();
    let primes: u64 = by_worker.values().map(|totals| totals.primes).sum();
    println!("all {jobs} jobs are done: {primes} prime numbers below {}", JOBS * RANGE_LENGTH);
    node.shutdown(TIMEOUT).await;
    Ok(())
}

/// Starts the tasks that submit the jobs from `first` up to, but not including, `end`.
fn start_jobs(group: &Group, first: u32, end: u32) -> Submitters {
    let next = Arc::new(AtomicU32::new(first));
    (0..CONCURRENCY).map(|_| submit_jobs(group.clone(), Arc::clone(&next), end)).collect()
}

/// Submits jobs sequentially until none are left.
async fn submit_jobs(
    group: Group,
    next: Arc<AtomicU32>,
    end: u32,
) -> Result<Vec<JobResult>, Failure> {
    let mut results = Vec::new();
    loop {
        let job = next.fetch_add(1, Ordering::Relaxed);
        if job >= end {
            return Ok(results);
        }
        results.push(group.ask_any(&Range { begin: job * RANGE_LENGTH }, TIMEOUT).await?);
    }
}

/// Waits for the submitters, and adds their results to each worker's totals.
async fn collect(
    mut submitters: Submitters,
    by_worker: &mut BTreeMap<u32, Totals>,
) -> Result<(), Failure> {
    while let Some(results) = submitters.join_next().await {
        for JobResult { primes, worker } in results?? {
            let totals = by_worker.entry(worker).or_default();
            totals.jobs += 1;
            totals.primes += primes;
        }
    }
    Ok(())
}

/// Starts a worker process, which exits together with this process.
fn spawn_worker(node: &Node) -> Result<Child, Failure> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--work-for", &node.address().to_string()]).stdin(Stdio::piped());
    Ok(command.kill_on_drop(true).spawn()?)
}

/// Runs a worker until the farmer process exits.
async fn run_worker(farmer: &str) -> Result<(), Failure> {
    let node = start(Some(farmer.parse()?)).await?;
    node.spawn("/user/worker", async |Range { begin }: Range, cx: &mut Context| {
        let primes =
            (begin..begin + RANGE_LENGTH).filter(|number| is_prime(*number)).count() as u64;
        cx.reply(&JobResult { primes, worker: std::process::id() })
    })?;
    node.group("farm").join("/user/worker")?;
    tokio::io::copy(&mut tokio::io::stdin(), &mut tokio::io::sink()).await?;
    Ok(())
}

async fn start(seed: Option<Address>) -> Result<Node, StartError> {
    let node = Node::builder("Farm").listen("tcp://127.0.0.1:0").settings(Settings::local());
    // The farmer is the oldest member, and survives even without any workers.
    let node =
        node.cluster_settings(ClusterSettings::local()).downing(KeepOldest::new(Alone::Keep));
    node.require(FARM).seeds(seed).start().await
}

fn is_prime(number: u32) -> bool {
    // A plain loop and 32-bit divisions keep a debug build fast enough.
    let last = number.isqrt();
    let mut divisor = 2;
    while divisor <= last {
        if number % divisor == 0 {
            return false;
        }
        divisor += 1;
    }
    number > 1
}

const JOBS: u32 = 10_000;
/// The count of numbers per job.
const RANGE_LENGTH: u32 = 1_000;
/// The number of concurrent jobs.
const CONCURRENCY: usize = 16;
/// A generous timeout for operations that normally complete quickly.
const TIMEOUT: Duration = Duration::from_secs(30);
