//! Rounds of random faults, each with its own network and random seed. After each round, all hosts
//! must form a single cluster again.

use std::sync::Arc;
use std::time::Duration;
use std::{env, thread};

use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::faults;
use crate::namespaces::{alone, enter, has_run};

/// The result of a round.
#[derive(Debug)]
struct Round {
    seed: u64,
    /// The longest time in seconds that the hosts took to form a single cluster after a fault, or
    /// `None` if the round failed.
    took: Option<f64>,
    output: String,
}

/// Runs `TELLWIRE_ROUNDS` rounds with consecutive seeds starting at `TELLWIRE_SEED`. Up to
/// `TELLWIRE_NETWORKS` rounds run concurrently.
#[tokio::test]
async fn after_random_faults_all_are_one_cluster() {
    let (count, seed) = (given("TELLWIRE_ROUNDS", 5), given("TELLWIRE_SEED", 1));
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let networks = given("TELLWIRE_NETWORKS", 8 * cores as u64);
    let turns = Arc::new(Semaphore::new(usize::try_from(networks).unwrap()));
    let mut playing = JoinSet::new();
    for seed in (seed..).take(usize::try_from(count).unwrap()) {
        let turns = Arc::clone(&turns);
        playing.spawn(async move {
            let _turn = turns.acquire().await.unwrap();
            Round::play(seed).await
        });
    }
    let mut times = Vec::new();
    while let Some(round) = playing.join_next().await {
        let Some(round) = round.unwrap() else { return };
        round.tell();
        times.push(round.took);
    }
    sum_up(times);
}

/// Runs a single round in a child process.
#[tokio::test]
#[ignore = "is one of the rounds that the test above plays"]
async fn round() {
    let Ok(seed) = env::var(ROUND) else { return };
    let Some(mut hosts) = alone(NAME, 5).await else { return };
    hosts.gather().await;
    let mut longest = Duration::ZERO;
    for step in faults::draw(seed.parse().unwrap(), &hosts.all()) {
        longest = longest.max(step.play(&mut hosts).await.unwrap_or_default());
    }
    report(longest);
}

impl Round {
    /// Runs a round in a new network. Returns `None` if the system does not allow namespaces.
    async fn play(seed: u64) -> Option<Self> {
        let mut process = enter(NAME).await?.env(ROUND, seed.to_string()).start().unwrap();
        let has_ended = process.ended(LONGEST).await.is_ok_and(|status| status.success());
        let output = process.output();
        let took = output.lines().find_map(|line| line.strip_prefix(TOOK)?.parse().ok());
        Some(Self { seed, took: took.filter(|_| has_ended && has_run(&process)), output })
    }

    #[expect(clippy::print_stdout, reason = "long runs are watched")]
    fn tell(&self) {
        let Self { seed, took, output } = self;
        match took {
            Some(took) => println!("round {seed}: one cluster after {took:.1} s"),
            None => println!(
                "round {seed} FAILED; TELLWIRE_ROUNDS=1 TELLWIRE_SEED={seed} repeats it\n{output}"
            ),
        }
    }
}

#[expect(clippy::print_stdout, reason = "the parent reads it")]
fn report(took: Duration) {
    println!("\n{TOOK}{}", took.as_secs_f64());
}

/// Prints the median and maximum recovery times, and panics if any round failed.
#[expect(clippy::print_stdout, reason = "long runs are watched")]
fn sum_up(rounds: Vec<Option<f64>>) {
    let count = rounds.len();
    let mut times: Vec<f64> = rounds.into_iter().flatten().collect();
    times.sort_by(f64::total_cmp);
    let failed = count - times.len();
    if let (Some(median), Some(largest)) = (times.get(times.len() / 2), times.last()) {
        println!("one cluster after {median:.1} s in the median, {largest:.1} s at most");
    }
    println!("{failed} of {count} rounds failed");
    assert_eq!(failed, 0, "rounds failed");
}

fn given(key: &str, otherwise: u64) -> u64 {
    let Ok(value) = env::var(key) else { return otherwise };
    let number = value.parse().ok().filter(|number| *number > 0);
    number.unwrap_or_else(|| panic!("{key} has to be a number from 1 on, not {value:?}"))
}

/// The full name of the test that runs a single round.
const NAME: &str = "rounds::round";
/// The environment variable with the random seed of a round.
const ROUND: &str = "HOSTS_ROUND";
/// The prefix of the output line with a round's longest recovery time.
const TOOK: &str = "took ";
/// The timeout for a round, which a passing round never reaches.
const LONGEST: Duration = Duration::from_secs(300);
