//! Entity benchmark: memory of idle entities, and handoff time.
//!
//! `cargo bench --features entities --bench entities [-- idle | many | leave]`
//!
//! - `idle` measures the memory of idle entities, excluding keys and states, and fails above 256
//!   bytes per entity.
//! - `many` does the same with ten million entities on ten nodes.
//! - `leave` hands off 100,000 entities of 1 KiB each to another node, while asking some of the
//!   entities.
//!
//! All nodes run in this process and communicate over TCP.

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

#[path = "common/mod.rs"]
mod common;

use std::alloc::System;
use std::ops::Range;
use std::time::{Duration, Instant};

use common::{Arguments, BoxError, median};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use tellwire::Node;
use tellwire::entity::Entities;
use tellwire::node::Context;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let arguments = Arguments::read();
    let parts = ["idle", "many", "leave"];
    let wants =
        |part| !parts.iter().any(|name| arguments.contains(name)) || arguments.contains(part);
    let divisor = arguments.divisor();
    if wants("idle") {
        idle(1, 1_000_000 / divisor).await?;
    }
    if wants("many") {
        idle(10, 10_000_000 / divisor).await?;
    }
    if wants("leave") {
        let mut times = Vec::new();
        let mut latencies = Vec::new();
        for _ in 0..5 {
            let (elapsed, max_latency) = leave(100_000 / divisor).await?;
            times.push(elapsed.as_secs_f64());
            latencies.push(1e3 * max_latency.as_secs_f64());
        }
        let max_latency = latencies.iter().copied().fold(0.0, f64::max);
        println!(
            "handed off {} entities of 1 KiB in {:.2} s; maximum ask latency {:.0} ms (median), \
             {max_latency:.0} ms (worst of 5 runs)",
            100_000 / divisor,
            median(times),
            median(latencies)
        );
    }
    Ok(())
}

/// Measures the memory per idle entity in a cluster of `nodes` nodes.
async fn idle(nodes: usize, entities: u64) -> Result<(), BoxError> {
    let mut members = vec![node(None).await?];
    for _ in 1..nodes {
        members.push(node(members.first()).await?);
    }
    let mut hosts = Vec::new();
    for node in &members {
        hosts.push(host(node).await?);
    }
    let shards = || hosts.iter().map(|host| host.shards().len());
    wait_until(|| shards().all(|shards| shards >= 1_024 / nodes)).await;
    let tasks = || Handle::current().metrics().num_alive_tasks();
    let tasks_before = tasks();
    let region = Region::new(ALLOCATOR);
    let started = Instant::now();
    for key in 0..entities {
        members[0].entity("sum", &key.to_string()).send(&1_u64).await?;
    }
    let counts = || hosts.iter().map(|host| host.local_count() as u64);
    // The count includes the extra entity that `host` asked to confirm that a host is ready.
    wait_until(|| counts().sum::<u64>() > entities).await;
    let elapsed = started.elapsed();
    // An entity counts from the start of its task, and is idle only when that task has finished.
    wait_until(|| tasks() < tasks_before + 100).await;
    let change = region.change();
    let allocated = change.bytes_allocated - change.bytes_deallocated;
    // Subtract the keys (a byte per digit) and the states (a `u64` in each actor).
    let keys: usize = (0..entities).map(|key| key.to_string().len()).sum();
    let bytes_per_entity = (allocated - keys) as f64 / entities as f64 - 8.0;
    let min = counts().min().unwrap_or(0);
    let max = counts().max().unwrap_or(0);
    println!(
        "{entities} idle entities ({min} to {max} on each of {nodes} nodes) use \
         {bytes_per_entity:.0} bytes each, excluding key and state; started in {elapsed:.1?}"
    );
    for node in members {
        node.shutdown(Duration::ZERO).await;
    }
    // Apply the limit only to large runs. With few entities, the fixed cost of the shard tables
    // dominates.
    if bytes_per_entity > 256.0 && entities >= 100_000 {
        Err("an idle entity uses more than 256 bytes".into())
    } else {
        Ok(())
    }
}

/// Hands off all entities to another node. Returns the duration of the handoff and the longest
/// latency of an ask in the meantime.
async fn leave(entities: u64) -> Result<(Duration, Duration), BoxError> {
    let first = node(None).await?;
    let second = node(Some(&first)).await?;
    let grow = async |state: &mut String, size: u64, cx: &mut Context| {
        state.extend((state.len() as u64..size).map(|_| 'x'));
        cx.reply(&(state.len() as u64))
    };
    let host = |node: &Node| node.entities_with("text", String::new(), grow).in_memory().start();
    let leaving = host(&first)?;
    let timeout = Duration::from_secs(30);
    let asks = |node: &Node, keys: Range<u64>, size: u64| {
        let asks = keys.map(|key| {
            let entity = node.entity("text", &key.to_string());
            tokio::spawn(async move { entity.ask::<u64, u64>(&size, timeout).await })
        });
        asks.collect::<Vec<_>>()
    };
    for start in (0..entities).step_by(10_000) {
        for task in asks(&first, start..entities.min(start + 10_000), 1_024) {
            task.await??;
        }
    }
    let staying = host(&second)?;
    let ask_until_moved = async || {
        let mut askers = JoinSet::new();
        // Use several askers, so that some ask is waiting from the start of each batch of shards.
        for _ in 0..32 {
            askers.spawn(max_ask_latency(second.clone(), staying.clone(), entities));
        }
        askers.join_all().await.into_iter().max().unwrap_or_default()
    };
    let started = Instant::now();
    let (max_latency, elapsed) = tokio::join!(ask_until_moved(), async {
        leaving.stop(timeout).await;
        started.elapsed()
    });
    if staying.local_count() as u64 != entities {
        return Err(format!("only {} entities were handed off", staying.local_count()).into());
    }
    tokio::join!(first.shutdown(Duration::ZERO), second.shutdown(Duration::ZERO));
    Ok((elapsed, max_latency))
}

/// Asks random keys until `host` has all entities, and returns the longest latency.
async fn max_ask_latency(node: Node, host: Entities, entities: u64) -> Duration {
    let mut max_latency = Duration::ZERO;
    while (host.local_count() as u64) < entities {
        let key = fastrand::u64(..entities).to_string();
        let started = Instant::now();
        let entity = node.entity("text", &key);
        assert_eq!(entity.ask::<u64, u64>(&0, Duration::from_secs(30)).await, Ok(1_024), "{key}");
        max_latency = max_latency.max(started.elapsed());
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    max_latency
}

async fn node(seed: Option<&Node>) -> Result<Node, BoxError> {
    let node = Node::builder("Bench").listen("tcp://127.0.0.1:0").start().await?;
    node.cluster().join([seed.unwrap_or(&node).address()]).await?;
    node.cluster().when_up().await?;
    Ok(node)
}

async fn add(sum: &mut u64, number: u64, cx: &mut Context) {
    *sum += number;
    if cx.is_ask() {
        drop(cx.reply(sum));
    }
}

async fn host(node: &Node) -> Result<Entities, BoxError> {
    let host = node.entities_with("sum", 0_u64, add).in_memory().start()?;
    let _: u64 = node.entity("sum", "first").ask(&0_u64, Duration::from_secs(10)).await?;
    Ok(host)
}

async fn wait_until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
