//! Partition recovery benchmark: the time that a cluster of real processes takes to converge after
//! a partition heals. The benchmark fails if the median exceeds a limit.
//!
//! `cargo bench --features testkit --bench cluster_heal [-- HEALS]`
//!
//! Two members of each cluster are partitioned from the others for at least 13 s, so that every
//! backoff reaches its maximum. All settings are the defaults, except that downing is postponed.
//!
//! There are two kinds of partition. Either links stay open but carry no data, as with an unplugged
//! cable, or links are reset and refused, as when a firewall loses its state. Recovery is complete
//! when every process sees all members as Up and reachable, and sees convergence.
//!
//! All clusters run concurrently, with 28 processes in total. A run takes about three minutes.
#![expect(clippy::unwrap_used, reason = "a benchmark panics if its setup fails")]
#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

#[path = "../tests/cluster_processes/member.rs"]
mod member;
#[allow(dead_code, reason = "only the tests use the rest of this module")]
#[path = "../tests/cluster_processes/process_cluster.rs"]
mod process_cluster;

use std::time::Duration;

use tellwire::testkit::Process;
use tellwire::testkit::proxy::Cut;
use tokio::time::Instant;

use crate::process_cluster::ProcessCluster;

#[tokio::main]
async fn main() {
    if std::env::var_os(member::DETOURS).is_some() {
        return member::run().await;
    }
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if !arguments.iter().any(|argument| argument == "--bench") {
        // Without `--bench`, run only a smoke test.
        measure_heals(3, Cut::Reset, 1, Duration::ZERO).await;
        return;
    }
    let rounds = arguments.iter().find_map(|argument| argument.parse().ok()).unwrap_or(5);
    let scenario = |members, cut| measure_heals(members, cut, rounds, MIN_PARTITION_TIME);
    let (five_silent, five_reset, nine_silent, nine_reset) = tokio::join!(
        scenario(5, Cut::Silent),
        scenario(5, Cut::Reset),
        scenario(9, Cut::Silent),
        scenario(9, Cut::Reset),
    );
    println!(
        "{:>7} {:<7} {:>8} {:>8} {:>8} {:>8}",
        "members", "cut", "median", "min", "max", "limit"
    );
    let mut within_limits = true;
    for (members, cut, times, limit) in [
        (5, Cut::Silent, five_silent, LIMIT_5_MEMBERS),
        (5, Cut::Reset, five_reset, LIMIT_5_MEMBERS),
        (9, Cut::Silent, nine_silent, LIMIT_9_MEMBERS),
        (9, Cut::Reset, nine_reset, LIMIT_9_MEMBERS),
    ] {
        within_limits &= report(members, cut, times, limit);
    }
    assert!(within_limits, "median recovery time exceeds the limit");
}

/// Partitions and heals a cluster `count` times, and returns the convergence time after each heal.
async fn measure_heals(
    members: usize,
    cut: Cut,
    count: u32,
    partition_time: Duration,
) -> Vec<Duration> {
    let cluster = ProcessCluster::new(members, |name| {
        Process::program(std::env::current_exe().unwrap(), name)
    });
    let mut cluster =
        cluster.await.with(member::TIMING, "default").with(member::STABLE_AFTER, DOWNING_DELAY_MS);
    let all: Vec<usize> = (0..members).collect();
    cluster.form(0..members).await;
    let mut times = Vec::new();
    for round in 0..count {
        cluster.mesh.split(&[0, 1], cut);
        let partitioned_at = Instant::now();
        for member in &all {
            let lost = if *member < 2 { members - 1 } else { 0 };
            cluster.wait_unreachable(*member, lost).await;
        }
        // Heal at a different point of the backoff interval in each round.
        tokio::time::sleep_until(partitioned_at + partition_time + round * PARTITION_TIME_STEP)
            .await;
        let healed_at = Instant::now();
        cluster.mesh.heal();
        cluster.wait_all_up(&all).await;
        times.push(healed_at.elapsed());
        println!("{members} members, {cut:?}: {:.2} s", healed_at.elapsed().as_secs_f64());
    }
    cluster.assert_none_downed();
    times
}

/// Prints the results of a scenario, and returns whether the median is within `limit`.
fn report(members: usize, cut: Cut, mut times: Vec<Duration>, limit: Duration) -> bool {
    times.sort();
    let median = times[times.len() / 2];
    let [median_s, min, max] =
        [median, times[0], times[times.len() - 1]].map(|time| time.as_secs_f64());
    let cut = format!("{cut:?}");
    println!(
        "{members:>7} {cut:<7} {median_s:>6.2} s {min:>6.2} s {max:>6.2} s {:>6.2} s",
        limit.as_secs_f64()
    );
    median <= limit
}

const LIMIT_5_MEMBERS: Duration = Duration::from_secs(3);
const LIMIT_9_MEMBERS: Duration = Duration::from_secs(5);
/// The time after which every backoff has reached its maximum.
const MIN_PARTITION_TIME: Duration = Duration::from_secs(13);
/// The amount by which each partition lasts longer than the previous partition.
const PARTITION_TIME_STEP: Duration = Duration::from_millis(2_700);
/// The downing delay in milliseconds, long enough never to expire during a run.
const DOWNING_DELAY_MS: u64 = 3_600_000;
