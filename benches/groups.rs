//! Group and shared state benchmark: routing overhead, traffic and propagation time.
//!
//! `cargo bench --features testkit --bench groups [-- any | state | members]`
//!
//! - `any` alternates between tells to any member of a group of 100 and direct tells, and compares
//!   the times.
//! - `state` measures shared state in a cluster of five nodes, in this process and over TCP.
//! - `members` uses simulated members, so the results are independent of the machine.

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

#[path = "common/mod.rs"]
mod common;

use std::time::{Duration, Instant};

use tellwire::node::{Mailbox, Refused};
use tellwire::state::{Members, State};
use tellwire::testkit::Spread;
use tellwire::{Node, Settings};

use common::{Arguments, BoxError};

/// A mailbox that accepts and discards every message.
struct NullMailbox;

impl Mailbox<u64> for NullMailbox {
    fn try_deliver(&self, _: tellwire::node::Delivery<u64>) -> Result<(), Refused<u64>> {
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let arguments = Arguments::read();
    let wants = |part| {
        !["any", "state", "members"].iter().any(|name| arguments.contains(name))
            || arguments.contains(part)
    };
    let divisor = arguments.divisor();
    if wants("any") {
        any(1_000_000 / divisor).await?;
    }
    if wants("state") {
        state(10_000 / divisor, 100_000 / divisor).await?;
    }
    if wants("members") {
        members(if divisor == 1 { 1_000 } else { 20 })?;
    }
    Ok(())
}

/// Compares `send_any` to a group of 100 actors with `send` to a single actor.
async fn any(tells: u64) -> Result<(), BoxError> {
    let local = node(&[]).await?;
    let remote = node(&[]).await?;
    local.cluster().join([local.address()]).await?;
    remote.cluster().join([local.address()]).await?;
    remote.cluster().when_up().await?;
    for number in 0..100 {
        let path = remote.register::<u64, _>(format!("/user/{number}"), NullMailbox)?;
        remote.group("workers").join(path)?;
    }
    let group = local.group("workers");
    let actor = local.resolve(group.when_members(100).await?[0].clone())?;
    let mut direct_times = Vec::new();
    let mut group_times = Vec::new();
    for _ in 0..11 {
        let started = Instant::now();
        for number in 0..tells {
            actor.send(&number).await?;
        }
        direct_times.push(started.elapsed().as_secs_f64());
        let started = Instant::now();
        for number in 0..tells {
            group.send_any(&number).await?;
        }
        group_times.push(started.elapsed().as_secs_f64());
    }
    let direct_time = median(&mut direct_times);
    let group_time = median(&mut group_times);
    let nanos = |seconds: f64| 1e9 * seconds / tells as f64;
    println!(
        "direct tell: {:.0} ns, tell to any of 100: {:.0} ns, ratio {:.2}",
        nanos(direct_time),
        nanos(group_time),
        group_time / direct_time
    );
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
