//! Cluster convergence benchmark: time in simulated seconds, and traffic in bytes per node per
//! second.
//!
//! `cargo bench --features testkit --bench cluster_convergence [-- SIZE ... | hour]`
//!
//! The results are independent of the machine; only the running time varies. A run takes about half
//! a minute for 100 members, and several minutes for 1,000.

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

use std::env;
use std::time::{Duration, Instant};

use tellwire::membership::event::ClusterEvent;
use tellwire::testkit::cluster::{Failure, NetworkSettings, SimCluster, SimSettings, Wire};

fn main() -> Result<(), Failure> {
    let arguments: Vec<String> =
        env::args().skip(1).filter(|argument| !argument.starts_with("--")).collect();
    let sizes: Vec<u16> = arguments.iter().filter_map(|argument| argument.parse().ok()).collect();
    if sizes.is_empty() || arguments.iter().any(|argument| argument == "hour") {
        for nodes in [10, 30] {
            run_lossy_hour(nodes)?;
        }
    }
    let sizes = match (sizes.is_empty(), arguments.is_empty()) {
        (true, true) => vec![3, 10, 100, 1_000],
        _ => sizes,
    };
    println!(
        "{:>7} {:<16} {:>9} {:>12} {:>12}",
        "members", "phase", "seconds", "bytes/node/s", "heartbeats"
    );
    sizes.into_iter().try_for_each(run_scenario)
}

/// Measures four phases: all `nodes` join at once, the cluster idles, another node joins, and a
/// node crashes.
fn run_scenario(nodes: u16) -> Result<(), Failure> {
    let started = Instant::now();
    let mut cluster = SimCluster::with_invariants(settings(7), Vec::new());
    let seeds: Vec<u16> = (1..=nodes.min(3)).collect();
    cluster.boot(1..=nodes, &seeds);
    measure(&mut cluster, nodes, "all join at once", SimCluster::agrees)?;
    cluster.run_for(Duration::from_secs(20))?;
    let end = cluster.elapsed() + Duration::from_secs(60);
    measure(&mut cluster, nodes, "idle for 60 s", |cluster| cluster.elapsed() >= end)?;
    cluster.boot([nodes + 1], &seeds);
    measure(&mut cluster, nodes, "one joins", SimCluster::agrees)?;
    cluster.crash(nodes);
    measure(&mut cluster, nodes, "one crashes", SimCluster::agrees)?;
    println!("{nodes:>7} simulated in {:.1} s of real time", started.elapsed().as_secs_f64());
    Ok(())
}

/// Runs the cluster until `is_done` returns true or `PHASE_TIMEOUT` expires, then prints the
/// elapsed time and the traffic.
fn measure(
    cluster: &mut SimCluster,
    nodes: u16,
    phase: &str,
    is_done: impl Fn(&SimCluster) -> bool,
) -> Result<(), Failure> {
    let started = cluster.elapsed();
    let before = bytes_sent(cluster, nodes);
    while !is_done(cluster) && cluster.elapsed() - started < PHASE_TIMEOUT {
        cluster.run_for(STEP)?;
    }
    let seconds = (cluster.elapsed() - started).as_secs_f64();
    let after = bytes_sent(cluster, nodes);
    let [total, heartbeats] =
        [0, 1].map(|kind| (after[kind] - before[kind]) as f64 / f64::from(nodes) / seconds);
    let suffix = if is_done(cluster) { "" } else { " (timed out)" };
    println!("{nodes:>7} {phase:<16} {seconds:>9.1} {total:>12.0} {heartbeats:>12.0}{suffix}");
    Ok(())
}

/// Returns the bytes sent by all nodes: first the total, then the bytes of heartbeats.
fn bytes_sent(cluster: &SimCluster, nodes: u16) -> [u64; 2] {
    let traffic = (1..=nodes + 1).map(|node| cluster.traffic(node));
    traffic.fold([0; 2], |[total, heartbeats], traffic| {
        [total + traffic.bytes, heartbeats + traffic.heartbeat_bytes]
    })
}

/// Counts removals and unreachable events in a simulated hour with 5% loss, 200 ms jitter, and a 2
/// s process pause every 10 s.
fn run_lossy_hour(nodes: u16) -> Result<(), Failure> {
    let network = NetworkSettings::default()
        .with_delay(Duration::from_millis(20), Duration::from_millis(200))
        .with_loss(0.05);
    let mut cluster = SimCluster::with_invariants(settings(7).with_network(network), Vec::new());
    cluster.boot(1..=nodes, &[1, 2]);
    for _ in 0..360 {
        let node = cluster.rng().u16(1..=nodes);
        cluster.pause(node);
        cluster.run_for(Duration::from_secs(2))?;
        cluster.resume(node);
        cluster.run_for(Duration::from_secs(8))?;
    }
    let count = |predicate: fn(&ClusterEvent) -> bool| {
        (1..=nodes).flat_map(|node| cluster.events(node)).filter(|event| predicate(event)).count()
    };
    let unreachable = count(|event| matches!(event, ClusterEvent::Unreachable(_)));
    let removed = count(|event| matches!(event, ClusterEvent::Removed { .. }));
    let running = cluster.running().count();
    println!(
        "one hour with {nodes} members under loss, jitter and pauses: {running} running, \
         {removed} removal events, {unreachable} unreachable events"
    );
    Ok(())
}

fn settings(seed: u64) -> SimSettings {
    SimSettings::seeded(seed).with_wire(Wire::Counted).with_trace_lines(0)
}

/// The resolution of the time measurements.
const STEP: Duration = Duration::from_millis(100);
/// The timeout for each phase, in simulated time.
const PHASE_TIMEOUT: Duration = Duration::from_secs(180);
