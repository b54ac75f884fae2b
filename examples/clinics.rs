//! Synchronizes journals between nodes that can work offline.
//!
//! ```text
//! cargo run --release --features store --example clinics
//! ```
//!
//! Four clinic processes each append 2,000 visits to a local journal, and sync with a hub in small
//! batches. The first clinic is killed partway through and restarts from its file. At the end, the
//! program prints a digest of every journal, and fails if the digests differ.
#![expect(clippy::print_stdout, reason = "the example prints its results")]

#[path = "common/failure.rs"]
mod failure;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::Settings;
use tellwire::node::Peers;
use tellwire::prelude::*;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::{sleep, timeout};

use crate::failure::Failure;

#[derive(Serialize, Deserialize, Hash)]
struct Visit {
    clinic: String,
    number: u64,
    notes: String,
}

remote_messages! {
    table CLINICS, codec = tellwire_json::Json;
    "clinics.v1.Visit" => Visit,
}

/// A clinic's child process.
struct Clinic {
    process: Child,
    stdout: Lines<BufReader<ChildStdout>>,
}

#[tokio::main]
async fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let outcome = match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        // Without a timeout, the hub would wait forever for a clinic whose disk is full.
        [] => timeout(TIMEOUT, hub())
            .await
            .unwrap_or_else(|_| Err(Failure::run("timed out waiting for the clinics"))),
        ["--clinic", name, hub, directory] => clinic(name, hub, Path::new(directory)).await,
        _ => Err(Failure::usage("usage: clinics")),
    };
    outcome.map_or_else(|failure| failure.report("clinics"), |()| ExitCode::SUCCESS)
}

async fn hub() -> Result<(), Failure> {
    let node = start().await?;
    let directory = tempfile::tempdir()?;
    let visits = node.journal::<Visit>("visits", &Store::open(directory.path().join("hub"))?)?;
    visits.open_to(Peers::Any)?;
    let start = |name| Clinic::start(name, &node.address(), directory.path());
    let mut clinics = Vec::new();
    for name in NAMES {
        clinics.push(start(name)?);
    }

    while visits.last()? < VISITS / 2 {
        sleep(Duration::from_millis(1)).await;
    }
    clinics[0].process.kill().await?;
    println!("killed {}; restarting it", NAMES[0]);
    clinics[0] = start(NAMES[0])?;

    let mut summaries = Vec::new();
    for clinic in &mut clinics {
        summaries.push(
            clinic
                .stdout
                .next_line()
                .await?
                .ok_or_else(|| Failure::run("a clinic exited unexpectedly"))?,
        );
    }
    let expected = digest(&visits).await?;
    println!("the hub has {expected}");
    for (summary, name) in summaries.iter().zip(NAMES) {
        println!("{name} has {summary}");
    }
    if summaries.iter().any(|summary| !summary.starts_with(&expected)) {
        return Err(Failure::run("the clinics have different records"));
    }
    Ok(())
}

impl Clinic {
    /// Starts or restarts a clinic process. The process is killed when the `Clinic` is dropped.
    fn start(name: &str, hub: &Address, directory: &Path) -> Result<Self, Failure> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["--clinic", name, &hub.to_string()]).arg(directory);
        let command = command.stdout(Stdio::piped()).kill_on_drop(true);
        let mut process = command.spawn()?;
        let stdout = process
            .stdout
            .take()
            .ok_or_else(|| Failure::run("the clinic process has no stdout"))?;
        Ok(Self { process, stdout: BufReader::new(stdout).lines() })
    }
}

async fn clinic(name: &str, hub: &str, directory: &Path) -> Result<(), Failure> {
    let node = start().await?;
    let hub = hub.parse()?;
    let visits = node.journal::<Visit>("visits", &Store::open(directory.join(name))?)?;

    // Appends are local, so they work without a network connection.
    for number in recorded_visits(&visits, name).await?..VISITS {
        let notes = format!("{:032x} is as well as can be expected", fastrand::u128(..));
        visits.append(&Visit { clinic: name.to_owned(), number, notes }).await?;
    }
    let mut syncs = 0;
    let mut bytes = 0;
    while visits.last()? < VISITS * NAMES.len() as u64 {
        let report = visits.sync(&hub).max_bytes(64 * 1024).await?;
        syncs += 1;
        bytes += report.bytes_sent + report.bytes_received;
        if !report.is_exhausted {
            sleep(Duration::from_millis(10)).await;
        }
    }
    println!("{}, after {syncs} syncs and {} KiB", digest(&visits).await?, bytes / 1024);
    std::future::pending().await
}

/// Returns the number of visits that `clinic` recorded before it was killed.
async fn recorded_visits(visits: &Journal<Visit>, clinic: &str) -> Result<u64, Failure> {
    let mut records = visits.records(1);
    let mut count = 0;
    while let Some(record) = records.next().await? {
        count += u64::from(record.message.clinic == clinic);
    }
    Ok(count)
}

/// Returns an order-independent digest of the journal's records.
async fn digest(visits: &Journal<Visit>) -> Result<String, Failure> {
    let mut records = visits.records(1);
    let mut count = 0;
    let mut sum = 0_u64;
    while let Some(record) = records.next().await? {
        let mut hasher = DefaultHasher::new();
        record.message.hash(&mut hasher);
        count += 1;
        sum = sum.wrapping_add(hasher.finish());
    }
    Ok(format!("{count} visits with digest {sum:016x}"))
}

async fn start() -> Result<Node, Failure> {
    let node = Node::builder("Clinics").listen("tcp://127.0.0.1:0").settings(Settings::local());
    Ok(node.require(CLINICS).start().await?)
}

const NAMES: [&str; 4] = ["north", "east", "south", "west"];
/// The number of visits per clinic.
const VISITS: u64 = 2_000;
/// The timeout for the whole run, long enough for a slow machine.
const TIMEOUT: Duration = Duration::from_secs(300);
