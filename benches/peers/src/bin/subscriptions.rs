//! Measures many groups with one subscriber each, on five members in this process.
//!
//! ```text
//! subscriptions [GROUPS]     default: 100,000
//! ```

#![forbid(unsafe_code)]

use std::future::IntoFuture;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use tellwire::Node;
use tellwire::group::Published;
use tellwire_peers::Failure;
use tokio::time::{sleep, timeout};

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let groups: usize = std::env::args().nth(1).map_or(Ok(100_000), |groups| groups.parse())?;
    let builder = || Node::builder("Bench").listen("tcp://127.0.0.1:0");
    let mut nodes = vec![builder().start().await?];
    for _ in 1..MEMBERS {
        let node = builder().seeds([nodes[0].address()]).start().await?;
        node.cluster().when_up().await?;
        nodes.push(node);
    }
    println!("without subscriptions: {}", at_rest(&nodes).await?);

    let (began, memory) = (Instant::now(), resident_bytes()?);
    let mut feeds = Vec::new();
    for first in (0..groups).step_by(CONCURRENCY) {
        let subscribe = |number: usize| {
            nodes[number % MEMBERS].group(&name(number)).subscribe::<u32>().into_future()
        };
        feeds.extend(try_join_all((first..groups.min(first + CONCURRENCY)).map(subscribe)).await?);
    }
    let megabytes = (resident_bytes()? - memory) / MEMBERS as u64 / 1_000_000;
    println!("{groups} subscriptions: {:.2?}, {megabytes} MB per member", began.elapsed());
    println!("with subscriptions: {}", at_rest(&nodes).await?);

    // Each subscriber reacts to the newcomer's message or gap once the newcomer knows the group.
    let newcomer = builder().seeds([nodes[0].address()]).closed().start().await?;
    newcomer.group(&name(0)).publish(&0_u32)?;
    let began = Instant::now();
    newcomer.open();
    newcomer.cluster().when_up().await?;
    let up = began.elapsed();
    for feed in &mut feeds {
        if timeout(Duration::from_secs(60), feed.next()).await? != Some(Published::Gap) {
            return Err("a subscriber has missed its gap".into());
        }
    }
    println!("a new member is up after {up:.2?}, and serves all after {:.2?}", began.elapsed());
    Ok(())
}

fn name(number: usize) -> String {
    format!("room/{number}")
}

/// Describes the traffic and the processor time of each member during ten seconds.
async fn at_rest(nodes: &[Node]) -> Result<String, Failure> {
    let bytes = || nodes.iter().map(|node| node.stats().bytes_sent).sum::<u64>();
    sleep(Duration::from_secs(3)).await;
    let before = (bytes(), processor_nanos()?);
    sleep(Duration::from_secs(10)).await;
    let share = 10 * MEMBERS as u64;
    let micros = (processor_nanos()?.saturating_sub(before.1)) / share / 1_000;
    Ok(format!("{} bytes and {micros} µs per member and second", (bytes() - before.0) / share))
}

fn resident_bytes() -> Result<u64, Failure> {
    let pages = std::fs::read_to_string("/proc/self/statm")?;
    Ok(pages.split(' ').nth(1).unwrap_or_default().parse::<u64>()? * 4_096)
}

fn processor_nanos() -> Result<u64, Failure> {
    let mut total = 0;
    for thread in std::fs::read_dir("/proc/self/task")? {
        let times = std::fs::read_to_string(thread?.path().join("schedstat"))?;
        total += times.split(' ').next().unwrap_or_default().parse::<u64>()?;
    }
    Ok(total)
}

const MEMBERS: usize = 5;
/// The number of subscriptions that begin at a time.
const CONCURRENCY: usize = 1_000;
