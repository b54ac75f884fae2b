//! Entity benchmark: memory of idle entities, ask latency, and handoff time.
//!
//! `cargo bench --features entities --bench entities [-- idle | many | ask | leave]`
//!
//! - `idle` measures the memory of idle entities, excluding keys and states, and fails above 256
//!   bytes per entity.
//! - `many` does the same with ten million entities on ten nodes.
//! - `ask` alternates between asks to an active entity and asks to a plain actor on the same nodes,
//!   and compares the times.
//! - `leave` hands off 100,000 entities of 1 KiB each to another node, while asking some of the
//!   entities.
//!
//! All nodes run in this process and communicate over TCP.

#![expect(clippy::print_stdout, reason = "its output is its use")]

#[path = "common/mod.rs"]
mod common;

use std::alloc::System;
use std::ops::Range;
use std::time::{Duration, Instant};

use common::{Arguments, Failure, median};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use tellwire::Node;
use tellwire::node::Context;
use tellwire::service::entity::Entities;
use tokio::task::JoinSet;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let arguments = Arguments::read();
    let parts = ["idle", "many", "ask", "leave"];
    let wants = |part| !parts.iter().any(|it| arguments.is(it)) || arguments.is(part);
    let divisor = arguments.divisor();
    if wants("idle") {
        idle(1, 1_000_000 / divisor).await?;
    }
    if wants("many") {
        idle(10, 10_000_000 / divisor).await?;
    }
    if wants("ask") {
        ask(20_000 / divisor).await?;
    }
    if wants("leave") {
        let (mut times, mut waits) = (Vec::new(), Vec::new());
        for _ in 0..5 {
            let (took, longest) = leave(100_000 / divisor).await?;
            times.push(took.as_secs_f64());
            waits.push(1e3 * longest.as_secs_f64());
        }
        let longest = waits.iter().copied().fold(0.0, f64::max);
        println!(
            "{} entities of 1 KiB left a node in {:.2} s; the key that waited longest took {:.0} \
             ms, in the worst of 5 runs {longest:.0} ms",
            100_000 / divisor,
            median(times),
            median(waits)
        );
    }
    Ok(())
}

/// Measures the memory per idle entity in a cluster of `nodes` nodes.
async fn idle(nodes: usize, entities: u64) -> Result<(), Failure> {
    let mut all = vec![node(None).await?];
    for _ in 1..nodes {
        all.push(node(all.first()).await?);
    }
    let mut hosts = Vec::new();
    for node in &all {
        hosts.push(host(node).await?);
    }
    let shards = || hosts.iter().map(|host| host.shards().len());
    until(|| shards().all(|shards| shards >= 1_024 / nodes)).await;
    let (region, begun) = (Region::new(ALLOCATOR), Instant::now());
    for key in 0..entities {
        all[0].entity("sum", &key.to_string()).send(&1_u64).await?;
    }
    let counts = || hosts.iter().map(|host| host.here() as u64);
    // The count includes the extra entity that `host` asked to confirm that a host is ready.
    until(|| counts().sum::<u64>() > entities).await;
    let took = begun.elapsed();
    // Wait for the entities' tasks to finish.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let change = region.change();
    let held = change.bytes_allocated - change.bytes_deallocated;
    // Subtract the keys (a byte per digit) and the states (a `u64` in each actor).
    let keys: usize = (0..entities).map(|key| key.to_string().len()).sum();
    let each = (held - keys) as f64 / entities as f64 - 8.0;
    let (fewest, most) = (counts().min().unwrap_or(0), counts().max().unwrap_or(0));
    println!(
        "{entities} resting entities, {fewest} to {most} on each of {nodes} nodes, take {each:.0} \
         bytes each, beside key and state; they began in {took:.1?}"
    );
    for node in all {
        node.shutdown(Duration::ZERO).await;
    }
    // Apply the limit only to large runs. With few entities, the fixed cost of the shard tables
    // dominates.
    if each > 256.0 && entities >= 100_000 { Err("that is more than 256".into()) } else { Ok(()) }
}

/// Compares the latency of an ask to an entity with an ask to a plain actor.
async fn ask(asks: u64) -> Result<(), Failure> {
    let there = node(None).await?;
    let here = node(Some(&there)).await?;
    let _host = host(&there).await?;
    let add = async |sum: &mut u64, number: u64, cx: &mut Context| {
        *sum += number;
        cx.reply(sum)
    };
    there.spawn_with("/user/sum", 0_u64, add)?;
    let actor = here.resolve(there.path("/user/sum")?)?;
    let entity = here.entity("sum", "ada");
    let wait = Duration::from_secs(10);
    let _: u64 = entity.ask(&1_u64, wait).await?;
    let (mut plain, mut named) = (Vec::new(), Vec::new());
    for _ in 0..11 {
        let begun = Instant::now();
        for number in 0..asks {
            let _: u64 = actor.ask(&number, wait).await?;
        }
        plain.push(begun.elapsed().as_secs_f64());
        let begun = Instant::now();
        for number in 0..asks {
            let _: u64 = entity.ask(&number, wait).await?;
        }
        named.push(begun.elapsed().as_secs_f64());
    }
    let (plain, named) = (median(plain), median(named));
    let micros = |seconds: f64| 1e6 * seconds / asks as f64;
    println!(
        "an ask to an actor: {:.1} µs, to an entity: {:.1} µs, ratio {:.2}",
        micros(plain),
        micros(named),
        named / plain
    );
    Ok(())
}

/// Hands off all entities to another node. Returns the duration of the handoff and the longest
/// latency of an ask in the meantime.
async fn leave(entities: u64) -> Result<(Duration, Duration), Failure> {
    let first = node(None).await?;
    let second = node(Some(&first)).await?;
    let keep = async |state: &mut String, size: u64, cx: &mut Context| {
        state.extend((state.len() as u64..size).map(|_| 'x'));
        cx.reply(&(state.len() as u64))
    };
    let host = |node: &Node| node.entities_with("text", String::new(), keep).start();
    let leaving = host(&first)?;
    let wait = Duration::from_secs(30);
    let asks = |node: &Node, keys: Range<u64>, size: u64| {
        let asks = keys.map(|key| {
            let entity = node.entity("text", &key.to_string());
            tokio::spawn(async move { entity.ask::<u64, u64>(&size, wait).await })
        });
        asks.collect::<Vec<_>>()
    };
    for begin in (0..entities).step_by(10_000) {
        for asked in asks(&first, begin..entities.min(begin + 10_000), 1_024) {
            asked.await??;
        }
    }
    let staying = host(&second)?;
    let has_all = async || {
        let mut askers = JoinSet::new();
        // Use several askers, so that some ask is waiting from the start of each batch of shards.
        for _ in 0..32 {
            askers.spawn(longest_wait(second.clone(), staying.clone(), entities));
        }
        askers.join_all().await.into_iter().max().unwrap_or_default()
    };
    let begun = Instant::now();
    let (longest, took) = tokio::join!(has_all(), async {
        leaving.stop(wait).await;
        begun.elapsed()
    });
    if staying.here() as u64 != entities {
        return Err(format!("{} have arrived", staying.here()).into());
    }
    tokio::join!(first.shutdown(Duration::ZERO), second.shutdown(Duration::ZERO));
    Ok((took, longest))
}

/// Asks random keys until `host` has all entities, and returns the longest latency.
async fn longest_wait(node: Node, host: Entities, entities: u64) -> Duration {
    let mut longest = Duration::ZERO;
    while (host.here() as u64) < entities {
        let key = fastrand::u64(..entities).to_string();
        let (begun, entity) = (Instant::now(), node.entity("text", &key));
        assert_eq!(entity.ask::<u64, u64>(&0, Duration::from_secs(30)).await, Ok(1_024), "{key}");
        longest = longest.max(begun.elapsed());
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    longest
}

async fn node(seed: Option<&Node>) -> Result<Node, Failure> {
    let node = Node::builder("Bench").listen("tcp://127.0.0.1:0").start().await?;
    node.cluster().join([seed.unwrap_or(&node).address()]).await?;
    node.cluster().when_up().await?;
    Ok(node)
}

async fn host(node: &Node) -> Result<Entities, Failure> {
    let add = async |sum: &mut u64, number: u64, cx: &mut Context| {
        *sum += number;
        if cx.is_ask() {
            drop(cx.reply(sum))
        }
    };
    let host = node.entities_with("sum", 0_u64, add).start()?;
    let _: u64 = node.entity("sum", "first").ask(&0_u64, Duration::from_secs(10)).await?;
    Ok(host)
}

async fn until(is_so: impl Fn() -> bool) {
    while !is_so() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
