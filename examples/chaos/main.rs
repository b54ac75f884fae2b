//! Runs a cluster of processes under random faults, and checks tellwire's guarantees.
//!
//! ```text
//! cargo run --release --features testkit --example chaos -- --minutes 3 --seed 1
//! ```
//!
//! ```text
//!   conductor: plan (seed) ──▶ faults: kill or pause processes; cut, slow or reset links
//!       ▲                                   │
//!       │ each node's view                  ▼
//!   node-0 ═══ proxy ═══ node-1 ═══ proxy ═══ node-2 …    all tell and ask each other
//!       │                   │                   │
//!       └── logs: tells sent and received, dead letters, ask results ──▶ checker
//! ```
//!
//! The exit code is 0 if every guarantee held. Otherwise the exit code is 1, and the output shows
//! the violation, the faults so far and the location of the logs. A seed always produces the same
//! fault schedule, but process scheduling varies. `README.md` in this directory lists the options,
//! faults and checks.
#![expect(clippy::print_stdout, reason = "the example prints its results")]

mod checker;
mod conductor;
mod event_log;
#[path = "../common/failure.rs"]
mod failure;
mod fleet;
mod identity;
mod leaks;
mod logs;
mod member;
mod network_faults;
mod plan;
mod report;
mod survivors;
#[path = "../common/view.rs"]
mod view;
mod workload;

use std::fmt::Display;
use std::path::PathBuf;
use std::process::ExitCode;
use std::str::FromStr;
use std::time::{Duration, Instant};

use crate::conductor::Conductor;
use crate::failure::Failure;
use crate::fleet::Fleet;
use crate::identity::Encrypted;
use crate::member::MemberConfig;
use crate::network_faults::NetworkFaults;
use crate::plan::Plan;
use crate::report::Run;

// A single thread suffices for the proxies, and makes each fault change atomic for them.
#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let outcome = match arguments.split_first() {
        Some((first, member_arguments)) if first == "--member" => {
            match MemberConfig::parse(member_arguments) {
                Ok(config) => member::run(config).await,
                Err(failure) => Err(failure),
            }
        }
        _ => match Options::parse(&arguments) {
            Ok(options) => run(&options).await,
            Err(failure) => Err(failure),
        },
    };
    outcome.unwrap_or_else(|failure| failure.report("chaos"))
}

/// The command-line options.
struct Options {
    minutes: f64,
    seed: u64,
    nodes: Option<usize>,
    transport: Option<Encrypted>,
}

impl Options {
    fn parse(arguments: &[String]) -> Result<Self, Failure> {
        let mut options = Self { minutes: 3.0, seed: 1, nodes: None, transport: None };
        for pair in arguments.chunks(2) {
            match pair {
                [name, value] if name == "--minutes" => options.minutes = parse_number(value)?,
                [name, value] if name == "--seed" => options.seed = parse_number(value)?,
                [name, value] if name == "--nodes" => options.nodes = Some(parse_number(value)?),
                [name, value] if name == "--transport" => match value.as_str() {
                    "tcp" => options.transport = None,
                    "tls" => options.transport = Some(Encrypted::Tls),
                    "quic" => options.transport = Some(Encrypted::Quic),
                    _ => {
                        return Err(Failure::usage("invalid transport; expected tcp, tls or quic"));
                    }
                },
                _ => return Err(Failure::usage(USAGE)),
            }
        }
        let is_valid = options.nodes.is_none_or(|nodes| (3..=9).contains(&nodes))
            && (0.0..=MAX_MINUTES).contains(&options.minutes);
        if is_valid {
            Ok(options)
        } else {
            Err(Failure::usage(
                "`--minutes` must be between 0 and 10080 (one week), and `--nodes` between 3 and 9",
            ))
        }
    }
}

const USAGE: &str = "usage: chaos --minutes M --seed S [--nodes N] [--transport tcp|tls|quic]";

fn parse_number<T: FromStr<Err: Display>>(text: &str) -> Result<T, Failure> {
    text.parse().map_err(|error| Failure::usage(format!("`{text}`: {error}")))
}

async fn run(options: &Options) -> Result<ExitCode, Failure> {
    let plan = Plan::new(options.seed, options.nodes);
    let seed = options.seed;
    let nodes = plan.nodes();
    let directory = create_log_directory(seed)?;
    println!("seed {seed}, {nodes} nodes, logs in {}", directory.display());
    if let Some(transport) = options.transport {
        identity::write_certificate(&directory, transport)?;
    }
    let use_udp = options.transport == Some(Encrypted::Quic);
    let network = NetworkFaults::new(nodes, use_udp).await?;
    let fleet = Fleet::new(nodes, &directory, seed).await?;
    let mut conductor = Conductor::new(fleet, network, plan);
    let times = stopwatch();
    let result = conductor.run(Duration::from_secs_f64(options.minutes * 60.0)).await;
    let (elapsed, cpu) = times();
    let completed = result.is_ok() && conductor.observations.violations.is_empty();

    let (growth, leaks) = conductor.fleet().monitor().check();
    let mut violations = std::mem::take(&mut conductor.observations.violations);
    if let Err(failure) = result {
        failure.report("chaos");
        violations.push("the run was aborted by the error above".to_owned());
    }
    violations.extend(leaks);
    let verdict = checker::check(&logs::read(&directory, nodes)?);
    violations.extend(verdict.violations.iter().cloned());
    let observations = &conductor.observations;
    let run = Run { seed, nodes, elapsed, cpu, observations, verdict: &verdict, growth };
    if violations.is_empty() {
        run.print_totals();
        println!("all guarantees held; summary row:");
        run.print_summary_row();
        std::fs::remove_dir_all(&directory)?;
        return Ok(ExitCode::SUCCESS);
    }
    run.print_violations(&violations, &directory);
    if completed {
        run.print_totals();
    }
    Ok(ExitCode::FAILURE)
}

/// Creates the directory for the process logs.
fn create_log_directory(seed: u64) -> Result<PathBuf, Failure> {
    let name = format!("tellwire-chaos-{seed}-{}", std::process::id());
    let directory = std::env::temp_dir().join(name);
    std::fs::create_dir(&directory)?;
    Ok(directory)
}

/// Starts a stopwatch. The returned closure yields the elapsed wall-clock time and CPU time.
fn stopwatch() -> impl Fn() -> (Duration, Duration) {
    // `cargo run` execs this program, so the process inherits the CPU time spent on compilation.
    let started = Instant::now();
    let cpu_before = cpu_time();
    move || (started.elapsed(), cpu_time().saturating_sub(cpu_before))
}

/// Returns the CPU time of this process and its exited children, or zero if unavailable.
fn cpu_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let after_name = stat.rsplit(')').next().unwrap_or_default();
    let times = after_name.split_whitespace().skip(11).take(4);
    // Linux reports hundredths of a second, regardless of the kernel's tick rate.
    Duration::from_millis(times.filter_map(|ticks| ticks.parse::<u64>().ok()).sum::<u64>() * 10)
}

const MAX_MINUTES: f64 = 7.0 * 24.0 * 60.0;

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn stopwatch_excludes_earlier_cpu_time() {
        while cpu_time().is_zero() {}
        let (_, spent) = stopwatch()();
        assert!(spent < cpu_time());
    }
}
