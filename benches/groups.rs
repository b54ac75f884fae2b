//! Group and shared state benchmark: traffic and propagation time.
//!
//! `cargo bench --features testkit --bench groups [-- state | members]`
//!
//! - `state` measures shared state in a cluster of five nodes, in this process and over TCP.
//! - `members` uses simulated members, so the results are independent of the machine.

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

#[path = "common/mod.rs"]
mod common;

use std::time::{Duration, Instant};

use tellwire::state::{Members, State};
use tellwire::testkit::Spread;
use tellwire::{Node, Settings};

use common::{Arguments, BoxError};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let arguments = Arguments::read();
    let wants = |part| {
        !["state", "members"].iter().any(|name| arguments.contains(name))
            || arguments.contains(part)
    };
    let divisor = arguments.divisor();
    if wants("state") {
        state(10_000 / divisor, 100_000 / divisor).await?;
    }
    if wants("members") {
        members(if divisor == 1 { 1_000 } else { 20 })?;
    }
    Ok(())
}

/// Measures the replication latency of a write, the traffic while idle, and the time for a new
/// member to catch up.
async fn state(entries: u64, catch_up_entries: u64) -> Result<(), BoxError> {
    let first = node(&[]).await?;
    first.cluster().join([first.address()]).await?;
    let mut nodes = vec![first];
    while nodes.len() < 5 {
        nodes.push(join(&nodes[0]).await?);
    }
    let stock: State<u64> = nodes[0].state("stock");
    for number in 0..entries {
        stock.set(&format!("item {number}"), &number)?;
    }
    let timeout = Duration::from_secs(60);
    stock.set("last", &0)?.reached(Members::All, timeout).await?;
    let others: Vec<State<u64>> = nodes[1..].iter().map(|node| node.state("stock")).collect();
    wait_for_entries(&others, entries + 1).await;

    let mut times = Vec::new();
    for number in 1..=25 {
        let started = Instant::now();
        stock.set("last", &number)?;
        while others.iter().any(|state| state.get("last") != Ok(Some(number))) {
            tokio::task::yield_now().await;
        }
        times.push(started.elapsed().as_secs_f64());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    println!(
        "a write reaches all 5 nodes in {:.2} ms (median; the gossip interval is 1 s)",
        1e3 * median(&mut times)
    );

    let sent = || nodes.iter().map(|node| node.stats().bytes_sent).sum::<u64>();
    let before = sent();
    let time = 10;
    tokio::time::sleep(Duration::from_secs(time)).await;
    let rate = (sent() - before) as f64 / time as f64 / nodes.len() as f64;
    println!("idle with {entries} entries: {rate:.0} bytes/s per node, including membership");

    for number in entries..catch_up_entries {
        stock.set(&format!("item {number}"), &number)?;
    }
    wait_for_entries(&others, catch_up_entries + 1).await;
    let started = Instant::now();
    let new_node = join(&nodes[0]).await?;
    wait_for_entries(&[new_node.state("stock")], catch_up_entries + 1).await;
    println!(
        "a new node is Up and has {catch_up_entries} entries after {:.1} s",
        started.elapsed().as_secs_f64()
    );
    Ok(())
}

async fn wait_for_entries(states: &[State<u64>], entries: u64) {
    while states.iter().any(|state| state.entries().count() as u64 != entries) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Measures the convergence time and traffic when `count` simulated members join a group at once.
fn members(count: usize) -> Result<(), BoxError> {
    let mut members = Spread::new(count, 7);
    for member in 0..count {
        members.write(member, "group", &format!("actor {member}"), &[0; 10])?;
    }
    while !members.agree() {
        members.run_for(Duration::from_millis(100));
    }
    let time = members.elapsed();
    let bytes = members.bytes();
    println!(
        "{count} simulated members joining at once converge after {:.1} s and {} KiB per member",
        time.as_secs_f64(),
        bytes / 1024 / count as u64
    );
    let before = members.bytes();
    members.run_for(Duration::from_secs(60));
    let rate = (members.bytes() - before) / 60 / count as u64;
    println!("idle traffic afterwards: {rate} bytes/s per member");
    let started = members.elapsed();
    members.write(0, "group", "one more", &[0; 10])?;
    while !members.agree() {
        members.run_for(Duration::from_millis(10));
    }
    println!(
        "one more join reaches all members in {:.2} s",
        (members.elapsed() - started).as_secs_f64()
    );
    Ok(())
}

async fn join(seed: &Node) -> Result<Node, BoxError> {
    let node = node(&[seed.address().to_string()]).await?;
    node.cluster().when_up().await?;
    Ok(node)
}

async fn node(seeds: &[String]) -> Result<Node, BoxError> {
    let node = Node::builder("Bench").listen("tcp://127.0.0.1:0").settings(Settings::lan());
    Ok(node.seeds(seeds).start().await?)
}

fn median(times: &mut [f64]) -> f64 {
    times.sort_by(f64::total_cmp);
    times[times.len() / 2]
}
