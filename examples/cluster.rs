//! Shows cluster membership with five processes: joining, a crash, a restart and a graceful leave.
//!
//! ```text
//! cargo run --example cluster
//! ```
//!
//! ```text
//!   conductor                                  ada, bob, cleo, dan, eve (five processes)
//!       │ ── starts each on a free port ──────────▶ │
//!       │ ◀───────────── at ADDRESS ─────────────── │   stdout
//!       │ ── join ADA BOB ────────────────────────▶ │   stdin; closing stdin stops the process
//!       │ ◀── event cleo Unreachable, table … ───── │   stdout, on every change
//! ```
//!
//! The program prints the membership changes after each step. With the short timeouts for a single
//! machine, a run takes about 7 seconds. The exit code is 0 on success, or 1 after at most 50
//! seconds.
#![expect(clippy::print_stdout, reason = "the example prints the membership changes")]

#[path = "common/conductor.rs"]
mod conductor;
#[path = "common/failure.rs"]
mod failure;
#[path = "common/member.rs"]
mod member;
#[path = "common/terminal.rs"]
mod terminal;

use std::process::ExitCode;
use std::time::Duration;

use crate::conductor::Conductor;
use crate::failure::Failure;

#[tokio::main]
async fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let outcome = match args[..] {
        [] => run_conductor().await,
        ["--member", name, "--listen", endpoint] => member::run(name, endpoint).await,
        _ => Err(Failure::usage("usage: cluster")),
    };
    outcome.map_or_else(|failure| failure.report("cluster"), |()| ExitCode::SUCCESS)
}

async fn run_conductor() -> Result<(), Failure> {
    let mut conductor = Conductor::default();
    let result = tokio::time::timeout(TIMEOUT, run_scenario(&mut conductor)).await;
    result.unwrap_or_else(|_| Err(conductor.timeout_error()))
}

/// Starts, kills and stops members, and checks the membership events after each step.
async fn run_scenario(conductor: &mut Conductor) -> Result<(), Failure> {
    println!("five processes start and join through ada and bob:");
    for name in NAMES {
        conductor.start(name).await?;
    }
    let seeds = [conductor.address("ada")?, conductor.address("bob")?];
    for name in NAMES {
        conductor.join(name, &seeds).await?;
    }
    conductor.wait_all_up(&NAMES).await?;

    println!("cleo is killed without warning:");
    conductor.kill("cleo").await?;
    conductor.wait_all_up(&["ada", "bob", "dan", "eve"]).await?;
    conductor.expect_events("cleo", &["Unreachable", "Downed", "Removed"])?;

    println!("cleo restarts at the same address:");
    conductor.start("cleo").await?;
    conductor.join("cleo", &seeds).await?;
    conductor.wait_all_up(&NAMES).await?;
    conductor.expect_events("cleo", &["Joined", "Up"])?;

    println!("dan leaves:");
    conductor.leave("dan").await?;
    conductor.wait_all_up(&["ada", "bob", "cleo", "eve"]).await?;
    conductor.expect_events("dan", &["Leaving", "Exited", "Removed"])?;
    conductor.expect_no_events("dan", &["Unreachable", "Downed"])?;

    println!("all members shut down:");
    conductor.stop_all().await?;
    println!("all membership changes were as expected");
    Ok(())
}

const NAMES: [&str; 5] = ["ada", "bob", "cleo", "dan", "eve"];
/// The timeout for the whole run.
const TIMEOUT: Duration = Duration::from_secs(50);
