//! Association benchmark: the cost of many idle associations, and fairness among busy peers.
//!
//! `cargo bench --bench associations [-- PEERS]`
//!
//! A second process runs the peers. Each peer is a separate node with default settings, connected
//! over loopback TCP.
//!
//! First, each peer sends a single tell and then stays idle. The benchmark divides the memory and
//! CPU time of the measured process by the number of peers. Then 64 peers send as fast as possible
//! for a fixed time, and the benchmark compares the message count of the slowest peer with the
//! mean.

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

#[path = "common/mod.rs"]
mod common;

use std::io::BufRead;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tellwire::{Address, Node};
use tokio::task::JoinSet;

use common::{Arguments, BoxError, ChildProcess, cpu_time, per_second, resident_bytes};

#[derive(Serialize, Deserialize)]
struct Note {
    from: u64,
    text: String,
}

tellwire::remote_messages! {
    table NOTES, codec = tellwire::codec::Bincode;
    "bench.v1.Note" => Note,
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let arguments = Arguments::read();
    if arguments.contains(PEERS_ROLE) {
        return serve().await;
    }
    let idle_peers = arguments.number().unwrap_or(IDLE_PEERS / arguments.divisor());
    let idle_time = IDLE_TIME / u32::try_from(arguments.divisor())?;
    let busy_peers = BUSY_PEERS.min(idle_peers.max(2));
    let node = Node::builder("Bench").listen("tcp://127.0.0.1:0").start().await?;
    let counts: Arc<Vec<AtomicU64>> =
        Arc::new((0..idle_peers.max(busy_peers)).map(|_| 0.into()).collect());
    let counters = Arc::clone(&counts);
    node.register("/user/notes", move |note: Note| {
        if let Some(count) = usize::try_from(note.from).ok().and_then(|from| counters.get(from)) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    })?;
    let mut child = ChildProcess::start(&[PEERS_ROLE], None)?;
    measure_idle(&node, &mut child, idle_peers, idle_time).await?;
    measure_fairness(&node, &mut child, busy_peers, &counts)?;
    node.shutdown(SHUTDOWN_TIMEOUT).await;
    Ok(())
}

/// Measures the memory and CPU cost of idle associations.
#[expect(clippy::cast_precision_loss, reason = "the result is only displayed")]
async fn measure_idle(
    node: &Node,
    child: &mut ChildProcess,
    peers: u64,
    idle_time: Duration,
) -> Result<(), BoxError> {
    let before = resident_bytes();
    child.request(&format!("connect {peers} {}", node.address()))?;
    let memory = resident_bytes().saturating_sub(before) as f64 / peers as f64;
    tokio::time::sleep(idle_time / 10).await;
    let started = Instant::now();
    let cpu_before = cpu_time();
    tokio::time::sleep(idle_time).await;
    let cpu_usage = (cpu_time() - cpu_before).as_secs_f64() / started.elapsed().as_secs_f64();
    println!("idle: {peers} associations, {:.0} s", idle_time.as_secs_f64());
    println!("memory {:.1} KiB/association", memory / 1024.0);
    println!(
        "cpu {:.2} % of a core, {:.2} % per 1000 associations",
        cpu_usage * 100.0,
        cpu_usage * 1e5 / peers as f64
    );
    Ok(())
}

/// Measures throughput and fairness while all `peers` send at full speed.
#[expect(clippy::cast_precision_loss, reason = "the result is only displayed")]
fn measure_fairness(
    node: &Node,
    child: &mut ChildProcess,
    peers: u64,
    counts: &[AtomicU64],
) -> Result<(), BoxError> {
    for count in counts {
        count.store(0, Ordering::Relaxed);
    }
    let started = Instant::now();
    child.request(&format!("tell {peers} {}", node.address()))?;
    let elapsed = started.elapsed();
    let received: Vec<u64> = counts.iter().map(|count| count.load(Ordering::Relaxed)).collect();
    let received = received.get(..usize::try_from(peers)?).unwrap_or_default();
    let sum = received.iter().sum::<u64>();
    let min = received.iter().min().copied().unwrap_or(0);
    println!("busy: {peers} peers sending for {:.1} s", elapsed.as_secs_f64());
    println!("throughput {:.0} msgs/s", per_second(sum, elapsed));
    println!("slowest/mean {:.2}", min as f64 * peers as f64 / sum as f64);
    Ok(())
}

/// Runs the peers in the second process, executing commands from standard input.
async fn serve() -> Result<(), BoxError> {
    let (lines, mut commands) = tokio::sync::mpsc::channel(1);
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines().map_while(Result::ok) {
            if lines.blocking_send(line).is_err() {
                return;
            }
        }
    });
    let mut nodes: Vec<Node> = Vec::new();
    while let Some(line) = commands.recv().await {
        let mut words = line.split(' ');
        let mut word = || words.next().ok_or("incomplete command");
        let command = word()?;
        let peers = word()?.parse::<usize>()?;
        let address: Address = word()?.parse()?;
        match command {
            "connect" => connect(&mut nodes, peers, &address).await?,
            "tell" => tell(nodes.get(..peers).ok_or("too few peers")?, &address).await?,
            _ => return Err("unknown command".into()),
        }
        println!("done");
    }
    Ok(())
}

async fn connect(nodes: &mut Vec<Node>, peers: usize, address: &Address) -> Result<(), BoxError> {
    while nodes.len() < peers.max(usize::try_from(BUSY_PEERS)?) {
        let node = Node::builder("Bench").listen("tcp://127.0.0.1:0").start().await?;
        let from = nodes.len() as u64;
        node.resolve(format!("{address}/user/notes"))?.tell(&Note { from, text: String::new() })?;
        nodes.push(node);
    }
    let is_up =
        |node: &Node| node.associations().iter().any(|association| association.up_since.is_some());
    while !nodes.iter().all(is_up) {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

async fn tell(nodes: &[Node], address: &Address) -> Result<(), BoxError> {
    let deadline = Instant::now() + BUSY_TIME;
    let mut senders = JoinSet::new();
    for (from, node) in (0..).zip(nodes) {
        let notes = node.resolve(format!("{address}/user/notes"))?;
        senders.spawn(async move {
            let note = Note { from, text: "x".repeat(90) };
            while Instant::now() < deadline {
                for _ in 0..64 {
                    notes.send(&note).await?;
                }
            }
            Ok::<_, BoxError>(())
        });
    }
    while let Some(sender) = senders.join_next().await {
        sender??;
    }
    Ok(())
}

const PEERS_ROLE: &str = "peers";
const IDLE_PEERS: u64 = 2_000;
const BUSY_PEERS: u64 = 64;
const IDLE_TIME: Duration = Duration::from_secs(20);
const BUSY_TIME: Duration = Duration::from_secs(5);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
