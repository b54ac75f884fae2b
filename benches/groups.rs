//! Group and shared state benchmark: routing overhead, traffic and propagation time.
//!
//! `cargo bench --features testkit --bench groups [-- any | state | members]`
//!
//! - `any` alternates between tells to any member of a group of 100 and direct tells, and compares
//!   the times.
//! - `state` measures shared state in a cluster of five nodes, in this process and over TCP.
//! - `members` uses simulated members, so the results are independent of the machine.

#![expect(clippy::print_stdout, reason = "its output is its use")]

#[path = "common/mod.rs"]
mod common;

use std::time::{Duration, Instant};

use tellwire::node::{Mailbox, Refused};
use tellwire::service::state::{Members, State};
use tellwire::testkit::Spread;
use tellwire::{Node, Settings};

use common::{Arguments, Failure};

/// A mailbox that accepts and discards every message.
struct Nowhere;

impl Mailbox<u64> for Nowhere {
    fn try_deliver(&self, _: tellwire::node::Delivery<u64>) -> Result<(), Refused<u64>> {
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let arguments = Arguments::read();
    let wants =
        |part| !["any", "state", "members"].iter().any(|it| arguments.is(it)) || arguments.is(part);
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
async fn any(tells: u64) -> Result<(), Failure> {
    let (here, there) = (node(&[]).await?, node(&[]).await?);
    here.cluster().join([here.address()]).await?;
    there.cluster().join([here.address()]).await?;
    there.cluster().when_up().await?;
    for number in 0..100 {
        let path = there.register::<u64, _>(format!("/user/{number}"), Nowhere)?;
        there.group("workers").join(path)?;
    }
    let group = here.group("workers");
    let one = here.resolve(group.when_members(100).await?[0].clone())?;
    let (mut plain, mut any) = (Vec::new(), Vec::new());
    for _ in 0..11 {
        let begun = Instant::now();
        for number in 0..tells {
            one.send(&number).await?;
        }
        plain.push(begun.elapsed().as_secs_f64());
        let begun = Instant::now();
        for number in 0..tells {
            group.send_any(&number).await?;
        }
        any.push(begun.elapsed().as_secs_f64());
    }
    let (plain, any) = (median(&mut plain), median(&mut any));
    let nanos = |seconds: f64| 1e9 * seconds / tells as f64;
    println!(
        "a tell to one: {:.0} ns, to any of 100: {:.0} ns, ratio {:.2}",
        nanos(plain),
        nanos(any),
        any / plain
    );
    Ok(())
}

/// Measures the replication latency of a write, the traffic while idle, and the time for a new
/// member to catch up.
async fn state(entries: u64, many: u64) -> Result<(), Failure> {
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
    let patience = Duration::from_secs(60);
    stock.set("last", &0)?.reached(Members::All, patience).await?;
    let others: Vec<State<u64>> = nodes[1..].iter().map(|node| node.state("stock")).collect();
    settle(&others, entries + 1).await;

    let mut times = Vec::new();
    for number in 1..=25 {
        let begun = Instant::now();
        stock.set("last", &number)?;
        while others.iter().any(|state| state.get("last") != Ok(Some(number))) {
            tokio::task::yield_now().await;
        }
        times.push(begun.elapsed().as_secs_f64());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    println!(
        "a write is on all 5 nodes after {:.2} ms (median; a round is 1 s)",
        1e3 * median(&mut times)
    );

    let sent = || nodes.iter().map(|node| node.stats().bytes_sent).sum::<u64>();
    let (before, time) = (sent(), 10);
    tokio::time::sleep(Duration::from_secs(time)).await;
    let rate = (sent() - before) as f64 / time as f64 / nodes.len() as f64;
    println!("idle with {entries} entries: {rate:.0} bytes a second and node, membership included");

    for number in entries..many {
        stock.set(&format!("item {number}"), &number)?;
    }
    settle(&others, many + 1).await;
    let begun = Instant::now();
    let late = join(&nodes[0]).await?;
    settle(&[late.state("stock")], many + 1).await;
    println!(
        "a new node is Up and has {many} entries after {:.1} s",
        begun.elapsed().as_secs_f64()
    );
    Ok(())
}

async fn settle(states: &[State<u64>], entries: u64) {
    while states.iter().any(|state| state.entries().count() as u64 != entries) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Measures the convergence time and traffic when `count` simulated members join a group at once.
fn members(count: usize) -> Result<(), Failure> {
    let mut members = Spread::new(count, 7);
    for member in 0..count {
        members.write(member, "group", &format!("actor {member}"), &[0; 10])?;
    }
    while !members.agree() {
        members.run_for(Duration::from_millis(100));
    }
    let (time, bytes) = (members.elapsed(), members.bytes());
    println!(
        "{count} simulated members that join at once agree after {:.1} s and {} KiB for each",
        time.as_secs_f64(),
        bytes / 1024 / count as u64
    );
    let before = members.bytes();
    members.run_for(Duration::from_secs(60));
    let rate = (members.bytes() - before) / 60 / count as u64;
    println!("then each sends {rate} bytes a second");
    let begun = members.elapsed();
    members.write(0, "group", "one more", &[0; 10])?;
    while !members.agree() {
        members.run_for(Duration::from_millis(10));
    }
    println!("one more is known to all after {:.2} s", (members.elapsed() - begun).as_secs_f64());
    Ok(())
}

async fn join(seed: &Node) -> Result<Node, Failure> {
    let node = node(&[seed.address().to_string()]).await?;
    node.cluster().when_up().await?;
    Ok(node)
}

async fn node(seeds: &[String]) -> Result<Node, Failure> {
    let node = Node::builder("Bench").listen("tcp://127.0.0.1:0").settings(Settings::lan());
    Ok(node.seeds(seeds).start().await?)
}

fn median(times: &mut [f64]) -> f64 {
    times.sort_by(f64::total_cmp);
    times[times.len() / 2]
}
