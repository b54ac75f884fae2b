//! Rounds of random faults, each with its own network and random seed. After each round, all hosts
//! must form a single cluster again.

use std::sync::Arc;
use std::time::Duration;
use std::{env, thread};

use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::driver::isolated_hosts;
use crate::faults;
use crate::namespaces::{has_run, namespaced_process};

/// The result of a round.
#[derive(Debug)]
struct Round {
    seed: u64,
    /// The longest time in seconds that the hosts took to form a single cluster after a fault, or
    /// `None` if the round failed.
    recovery_time: Option<f64>,
    output: String,
}

/// Runs `TELLWIRE_ROUNDS` rounds with consecutive seeds starting at `TELLWIRE_SEED`. Up to
/// `TELLWIRE_NETWORKS` rounds run concurrently.
///
/// Guarantee: cluster-merge.
#[tokio::test]
async fn hosts_form_single_cluster_after_random_faults() {
    let count = env_number("TELLWIRE_ROUNDS", 5);
    let seed = env_number("TELLWIRE_SEED", 1);
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let networks = env_number("TELLWIRE_NETWORKS", 8 * cores as u64);
    let permits = Arc::new(Semaphore::new(usize::try_from(networks).unwrap()));
    let mut rounds = JoinSet::new();
    for seed in (seed..).take(usize::try_from(count).unwrap()) {
        let permits = Arc::clone(&permits);
        rounds.spawn(async move {
            let _permit = permits.acquire().await.unwrap();
            Round::run(seed).await
        });
    }
    let mut times = Vec::new();
    while let Some(round) = rounds.join_next().await {
        let Some(round) = round.unwrap() else { return };
        round.print();
        times.push(round.recovery_time);
    }
    summarize(times);
}

/// Runs a single round in a child process.
#[tokio::test]
#[ignore = "runs in a child process started by the test above"]
async fn round() {
    let Ok(seed) = env::var(ROUND_SEED_ENV) else { return };
    let Some(mut hosts) = isolated_hosts(ROUND_TEST_NAME, 5).await else { return };
    hosts.recover_and_converge().await;
    let mut max_recovery_time = Duration::ZERO;
    for step in faults::random_steps(seed.parse().unwrap(), &hosts.all()) {
        max_recovery_time = max_recovery_time.max(step.run(&mut hosts).await.unwrap_or_default());
    }
    report(max_recovery_time);
}

impl Round {
    /// Runs a round in a new network. Returns `None` if the system does not allow namespaces.
    async fn run(seed: u64) -> Option<Self> {
        let mut process = namespaced_process(ROUND_TEST_NAME)
            .await?
            .env(ROUND_SEED_ENV, seed.to_string())
            .start()
            .unwrap();
        let has_succeeded = process.ended(ROUND_TIMEOUT).await.is_ok_and(|status| status.success());
        let output = process.output();
        let recovery_time =
            output.lines().find_map(|line| line.strip_prefix(RECOVERY_TIME_PREFIX)?.parse().ok());
        Some(Self {
            seed,
            recovery_time: recovery_time.filter(|_| has_succeeded && has_run(&process)),
            output,
        })
    }

    #[expect(clippy::print_stdout, reason = "reports progress during long runs")]
    fn print(&self) {
        let Self { seed, recovery_time, output } = self;
        match recovery_time {
            Some(recovery_time) => println!("round {seed}: one cluster after {recovery_time:.1} s"),
            None => println!(
                "round {seed} FAILED; reproduce with TELLWIRE_ROUNDS=1 \
                 TELLWIRE_SEED={seed}\n{output}"
            ),
        }
    }
}

#[expect(clippy::print_stdout, reason = "the parent process reads the output")]
fn report(recovery_time: Duration) {
    println!("\n{RECOVERY_TIME_PREFIX}{}", recovery_time.as_secs_f64());
}

/// Prints the median and maximum recovery times, and panics if any round failed.
#[expect(clippy::print_stdout, reason = "reports progress during long runs")]
fn summarize(rounds: Vec<Option<f64>>) {
    let count = rounds.len();
    let mut times: Vec<f64> = rounds.into_iter().flatten().collect();
    times.sort_by(f64::total_cmp);
    let failed = count - times.len();
    if let (Some(median), Some(largest)) = (times.get(times.len() / 2), times.last()) {
        println!("time to form a single cluster: median {median:.1} s, maximum {largest:.1} s");
    }
    println!("{failed} of {count} rounds failed");
    assert_eq!(failed, 0, "rounds failed");
}

fn env_number(key: &str, default: u64) -> u64 {
    let Ok(value) = env::var(key) else { return default };
    let number = value.parse().ok().filter(|number| *number > 0);
    number.unwrap_or_else(|| panic!("{key} must be a positive integer, got {value:?}"))
}

/// The full name of the test that runs a single round.
const ROUND_TEST_NAME: &str = "rounds::round";
/// The environment variable with the random seed of a round.
const ROUND_SEED_ENV: &str = "HOSTS_ROUND";
/// The prefix of the output line with a round's longest recovery time.
const RECOVERY_TIME_PREFIX: &str = "took ";
/// The timeout for a round, which a passing round never reaches.
const ROUND_TIMEOUT: Duration = Duration::from_secs(300);
