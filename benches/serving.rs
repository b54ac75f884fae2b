//! Serving benchmark: the rate of a streamed reply, the delay of a cancellation, and the cost of
//! idle clients that follow a group.
//!
//! `cargo bench --bench serving [-- CLIENTS]`
//!
//! The measured process is a cluster member. A second process runs the clients, each a separate
//! node with default settings, connected over loopback TCP.

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

#[path = "common/mod.rs"]
mod common;

use std::io::BufRead;
use std::time::{Duration, Instant};

use tellwire::Node;
use tellwire::group::Group;
use tellwire::node::{Context, ReplyError};
use tokio::sync::watch;

use common::{Arguments, BoxError, ChildProcess, cpu_time, median, per_second, resident_bytes};

#[tokio::main(worker_threads = 1)]
async fn main() -> Result<(), BoxError> {
    let arguments = Arguments::read();
    if arguments.contains(CLIENTS_ROLE) {
        return run_clients().await;
    }
    let node = Node::builder("Bench").listen("tcp://127.0.0.1:0").start().await?;
    node.cluster().join([node.address()]).await?;
    node.spawn_with("/user/producer", watch::Sender::new(()), produce)?;
    node.group("producers").join("/user/producer")?;
    let mut child = ChildProcess::start(&[CLIENTS_ROLE], None)?;
    let mut request =
        |command: &str, count| child.request(&format!("{command} {count} {}", node.address()));
    request("connect", 1)?;
    println!("{}", request("stream", ITEMS / arguments.divisor())?.trim());
    println!("{}", request("cancel", CANCELLATIONS / arguments.divisor())?.trim());

    let clients = arguments.number().unwrap_or(CLIENTS / arguments.divisor());
    let memory_before = resident_bytes();
    request("connect", clients)?;
    let memory = resident_bytes().saturating_sub(memory_before) / clients;
    let idle_time = IDLE_TIME / u32::try_from(arguments.divisor())?;
    let cpu_before = cpu_time();
    tokio::time::sleep(idle_time).await;
    let usage = (cpu_time() - cpu_before).as_secs_f64() / idle_time.as_secs_f64();
    println!(
        "{clients} idle clients: {} KiB each, {:.2} % of a core",
        memory / 1024,
        usage * 100.0
    );

    let (started, cpu_before) = (Instant::now(), cpu_time());
    node.group("changed").join("/user/producer")?;
    request("notice", clients)?;
    println!(
        "a change reaches all clients in {:.0?}, for {:.0?} of CPU time",
        started.elapsed(),
        cpu_time() - cpu_before
    );
    Ok(())
}

/// Streams `count` items of 100 bytes. For 0, waits until the stream is dropped, and then ends the
/// stream that was opened with 1.
async fn produce(
    dropped: &mut watch::Sender<()>,
    count: u64,
    cx: &mut Context,
) -> Result<(), ReplyError> {
    let mut out = cx.reply_stream::<String>()?;
    let dropped = dropped.clone();
    let mut was_dropped = dropped.subscribe();
    tokio::spawn(async move {
        let item = "x".repeat(100);
        match count {
            0 => {
                out.closed().await;
                dropped.send_replace(());
            }
            1 => drop(was_dropped.changed().await),
            _ => {
                for _ in 0..count {
                    if out.send(&item).await.is_err() {
                        return;
                    }
                }
            }
        }
        out.finish();
    });
    Ok(())
}

/// Runs the clients in the second process, executing commands from standard input.
async fn run_clients() -> Result<(), BoxError> {
    let mut clients: Vec<Node> = Vec::new();
    for line in std::io::stdin().lock().lines().map_while(Result::ok) {
        let [command, count, seed] = line.split(' ').collect::<Vec<_>>()[..] else {
            return Err("incomplete command".into());
        };
        let count: u64 = count.parse()?;
        match (command, clients.first().map(|client| client.group("producers"))) {
            ("stream", Some(group)) => measure_rate(&group, count).await?,
            ("cancel", Some(group)) => measure_cancellation(&group, count).await?,
            ("connect", _) => {
                for _ in 0..count {
                    let client = Node::builder("Bench").client().seeds([seed]).start().await?;
                    client.group("producers").when_members(1).await?;
                    clients.push(client);
                }
                println!("done");
            }
            _ => {
                for client in &clients {
                    client.group("changed").when_members(1).await?;
                }
                println!("done");
            }
        }
    }
    Ok(())
}

async fn measure_rate(group: &Group, count: u64) -> Result<(), BoxError> {
    let mut rates = Vec::new();
    for _ in 0..5 {
        let started = Instant::now();
        let mut stream = group.ask_stream::<u64, String>(&count, TIMEOUT).await?;
        let mut received = 0;
        while stream.next().await.transpose()?.is_some() {
            received += 1;
        }
        rates.push(per_second(received, started.elapsed()));
    }
    println!("stream of 100 B items: {:.0} items/s", median(rates));
    Ok(())
}

/// Measures the time from dropping a stream until the producer's confirmation has returned.
async fn measure_cancellation(group: &Group, count: u64) -> Result<(), BoxError> {
    let mut delays = Vec::new();
    for _ in 0..count {
        let mut confirmation = group.ask_stream::<u64, String>(&1, TIMEOUT).await?;
        let stream = group.ask_stream::<u64, String>(&0, TIMEOUT).await?;
        let started = Instant::now();
        drop(stream);
        confirmation.next().await.transpose()?;
        delays.push(started.elapsed().as_secs_f64() * 1e3);
    }
    let longest = delays.iter().copied().fold(0.0, f64::max);
    println!(
        "cancellation, there and back: median {:.2} ms, longest {longest:.2} ms",
        median(delays)
    );
    Ok(())
}

const CLIENTS_ROLE: &str = "clients";
const CLIENTS: u64 = 1_000;
const ITEMS: u64 = 2_000_000;
const CANCELLATIONS: u64 = 1_000;
const IDLE_TIME: Duration = Duration::from_secs(30);
const TIMEOUT: Duration = Duration::from_secs(60);
