//! Counts words with a coordinator and three worker processes, and survives the loss of a worker.
//!
//! ```text
//! cargo run --release --example wordcount -- [--kill-one] [FILE…]
//! ```
//!
//! ```text
//!   coordinator                                        worker (three processes)
//!       │ ── starts the worker with its own address ────▶ │   joins the cluster through this seed
//!       │ ◀────────── Joined { counter: ActorPath } ───── │   tell
//!       │ ─────────── CountWords { lines } ─────────────▶ │   ask, in bincode, four at a time
//!       │ ◀────────── WordCounts { counts } ───────────── │   reply, in JSON
//!       │ ─────────── ReportStats ──────────────────────▶ │   ask, at the end
//! ```
//!
//! The program prints the most frequent words and statistics for each node, and checks the result
//! against a single-process count. Without arguments, the input is the project's own files. Files
//! are read into memory, and must be UTF-8, or UTF-16 with a byte-order mark.
//!
//! Each batch is assigned to a single worker until the reply is merged. If a worker dies, its
//! batches are reassigned and its late replies are ignored, so each batch is merged exactly once.
//! `--kill-one` demonstrates this by killing a worker halfway through.

#[path = "common/failure.rs"]
mod failure;
#[path = "wordcount/input.rs"]
mod input;
#[path = "common/job.rs"]
mod job;
#[path = "common/report.rs"]
mod report;
#[path = "common/words.rs"]
mod words;
#[path = "common/worker.rs"]
mod worker;

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use crate::failure::Failure;
use crate::job::Job;
use crate::worker::TIMEOUT;

#[tokio::main]
async fn main() -> ExitCode {
    match run().await {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report("wordcount"),
    }
}

async fn run() -> Result<(), Failure> {
    match input::Command::parse(std::env::args_os().skip(1))? {
        input::Command::Help => Ok(writeln!(io::stdout(), "{}", input::USAGE)?),
        input::Command::Work { seed } => worker::run(&seed).await,
        input::Command::Count { files, kill_one } => coordinate(files, kill_one).await,
    }
}

async fn coordinate(files: Vec<PathBuf>, kill_one: bool) -> Result<(), Failure> {
    let files = if files.is_empty() { input::project_files()? } else { files };
    let texts = input::read(&files)?;
    let batches: Vec<&str> = texts.iter().flat_map(|text| words::batches(text)).collect();
    let node = worker::start_node(None).await?;
    let mut job = Job::new(&node, &batches);
    job.start_workers(&node).await?;
    job.run(kill_one).await?;
    let (counts, mut node_stats) = job.finish().await;
    node.shutdown(TIMEOUT).await;
    let stats = node.stats();
    let possibly_lost = stats.possibly_lost;
    node_stats.insert(0, ("coordinator".to_owned(), Some(stats.into())));

    if counts != words::count(texts.iter().map(String::as_str)) {
        return Err(Failure::run("the workers' counts differ from a single-process count"));
    }
    let mut text = words::report(&counts) + &report::table(&node_stats);
    if possibly_lost > 0 {
        text += &format!(
            "of these dead letters, {possibly_lost} were not acknowledged when a link broke\n"
        );
    }
    text += "verified: the result matches a single-process count\n";
    Ok(io::stdout().write_all(text.as_bytes())?)
}
