//! Tests of the coordinator and host state machines: a randomized simulation, and deterministic
//! cases.

mod cases;
mod faults;
mod simulation;

use std::ops::Range;
use std::time::{Duration, Instant};

use self::simulation::Simulation;

/// Guarantee: rosterless-entity.
#[test]
fn no_shard_is_open_twice_and_placement_converges() {
    let (seeds, time_limit) = seeds();
    let started_at = Instant::now();
    let first = seeds.start;
    for seed in seeds {
        if time_limit.is_some_and(|time_limit| started_at.elapsed() > time_limit) {
            eprintln!("{} seeds", seed - first);
            return;
        }
        let mut simulation = Simulation::new(seed);
        simulation.run_with_faults(Duration::from_secs(60));
        simulation.stop_faults();
        // A shard whose entities did not finish is excluded from rebalancing for a minute. A shard
        // taken by another cluster is subject to a backoff that grows with each occurrence.
        simulation.run_for(Duration::from_secs(if simulation.store.is_some() { 200 } else { 100 }));
        simulation.assert_steady_state();
    }
}

/// Returns the seeds to run and an optional time limit. The environment variables are the same as
/// for simulated clusters. By default, as many seeds run as fit into 5 s.
fn seeds() -> (Range<u64>, Option<Duration>) {
    let value = |name| std::env::var(name).ok().filter(|text: &String| !text.is_empty());
    let parse = |text: &str| text.parse::<u64>().unwrap();
    if let Some(seed) = value("TELLWIRE_SEED").map(|text| parse(&text)) {
        return (seed..seed + 1, None);
    }
    match value("TELLWIRE_SEEDS") {
        Some(text) => match text.split_once("..") {
            Some((first, end)) => (parse(first)..parse(end), None),
            None => (0..parse(&text), None),
        },
        None => (0..u64::MAX, Some(Duration::from_secs(5))),
    }
}
