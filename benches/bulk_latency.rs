//! Bulk transfer benchmark: the effect of large messages on the latency of other messages on the
//! same link, and the transfer throughput.
//!
//! `cargo bench --bench bulk_latency [-- MEBIBYTES]`
//!
//! Two processes with default settings communicate over loopback. The benchmark measures:
//!
//! 1. The round-trip times of gossip PDUs (control lane) and of small asks to another actor
//!    (ordinary lane). The measurement alternates between an idle link, an idle link with CPU-bound
//!    threads running, and a transfer of 16 MiB messages.
//! 2. The rate of small tells to another actor, with and without a transfer.
//! 3. The throughput for several message sizes, and the peak resident memory of both processes.
//!
//! The benchmark reports latencies without enforcing a limit, because they depend on how the
//! operating system schedules both processes. The benchmark fails if a round trip fails, or if a
//! message of a transfer is lost, duplicated or has the wrong size.

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

#[path = "common/mod.rs"]
mod common;

use std::future::Future;
use std::io::Read;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tellwire::node::{Context, GossipSink};
use tellwire::{Address, Node, RemoteRef, UniqueAddress};
use tokio::sync::mpsc;

use common::{Arguments, BoxError, ChildProcess};

/// A message with a payload of any size.
#[derive(Serialize, Deserialize)]
struct Load {
    text: String,
}

/// A small message for measuring the tell rate.
#[derive(Serialize, Deserialize)]
struct Note(u64);

/// A query for the receiver's message counts.
#[derive(Serialize, Deserialize)]
struct Count;

/// The receiver's message counts, and its peak memory in KiB.
#[derive(Serialize, Deserialize)]
struct Counts {
    loads: u64,
    /// The total payload size of the `Load` messages.
    load_bytes: u64,
    notes: u64,
    peak: u64,
}

tellwire::remote_messages! {
    table BULK, codec = tellwire::codec::Bincode;
    "bench.v1.Load" => Load,
    "bench.v1.Note" => Note,
    "bench.v1.Count" => Count,
    "bench.v1.Counts" => Counts,
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let arguments = Arguments::read();
    if arguments.contains(RECEIVE) {
        return receive().await;
    }
    let mebibytes = arguments.workload_size(MEBIBYTES, 32);
    let mut receiver = ChildProcess::start(&[RECEIVE], None)?;
    let sender = Arc::new(Sender::start(&receiver.read_line()?).await?);
    sender.compare_latency(mebibytes).await?;
    sender.compare_tells(mebibytes).await?;
    for size in [KIB, 64 * KIB, MIB, 16 * MIB - KIB] {
        sender.measure_throughput(size, mebibytes).await?;
    }
    sender.node.shutdown(TIMEOUT).await;
    Ok(())
}

/// The sending node, with references to the receiver's actors.
struct Sender {
    node: Node,
    peer: Address,
    echoes: tokio::sync::Mutex<mpsc::UnboundedReceiver<()>>,
    load: RemoteRef,
    note: RemoteRef,
    count: RemoteRef,
}

impl Sender {
    async fn start(receiver: &str) -> Result<Self, BoxError> {
        let (echo_sender, echoes) = mpsc::unbounded_channel();
        let builder =
            Node::builder("Bench").listen("tcp://127.0.0.1:0").gossip(EchoListener(echo_sender));
        let node = builder.start().await?;
        let resolve = |path| node.resolve(format!("{receiver}{path}"));
        let load = resolve("/user/load")?;
        let note = resolve("/user/note")?;
        let count = resolve("/user/count")?;
        let sender =
            Self { peer: receiver.parse()?, echoes: echoes.into(), load, note, count, node };
        sender.query_counts().await?;
        Ok(sender)
    }

    /// Prints round-trip times on an idle link, with CPU-bound threads, and during a transfer.
    async fn compare_latency(self: &Arc<Self>, mebibytes: u64) -> Result<(), BoxError> {
        let (mut idle, mut cpu_load, mut busy) = <(RoundTrips, RoundTrips, RoundTrips)>::default();
        let mut elapsed = Duration::ZERO;
        for _ in 0..ROUNDS {
            idle.add(self.round_trips(wait(PHASE_TIME)).await?);
            let threads = CpuLoad::start();
            cpu_load.add(self.round_trips(wait(PHASE_TIME)).await?);
            drop(threads);
            let started = Instant::now();
            busy.add(self.round_trips(self.transfer_in_background(mebibytes)).await?);
            elapsed += started.elapsed();
        }
        let elapsed = elapsed.as_secs_f64() / f64::from(ROUNDS);
        println!("transfer of {mebibytes} MiB in messages of 16 MiB: {elapsed:.2} s");
        print_latencies("ping", [idle.pings, cpu_load.pings, busy.pings]);
        print_latencies("ask", [idle.asks, cpu_load.asks, busy.asks]);
        Ok(())
    }

    /// Prints the rate of small tells with and without a concurrent transfer.
    async fn compare_tells(self: &Arc<Self>, mebibytes: u64) -> Result<(), BoxError> {
        let idle = self.tell_rate(wait(IDLE_TIME)).await?;
        let busy = self.tell_rate(self.transfer_in_background(mebibytes)).await?;
        println!("small tells: {idle:.0}/s on an idle link, {busy:.0}/s during a transfer");
        Ok(())
    }

    async fn measure_throughput(&self, size: usize, mebibytes: u64) -> Result<(), BoxError> {
        let started = Instant::now();
        let bytes = self.transfer(size, mebibytes).await?;
        let rate = to_f64(bytes) / started.elapsed().as_secs_f64() / 1e9;
        let sender_peak = peak_memory_kib() / 1024;
        let receiver_peak = self.query_counts().await?.peak / 1024;
        println!(
            "{} KiB: {rate:.2} GB/s, peak memory {sender_peak} MiB (sender), {receiver_peak} MiB \
             (receiver)",
            size / KIB
        );
        Ok(())
    }

    /// Transfers 16 MiB messages on a separate task, so that encoding does not delay the
    /// measurement.
    async fn transfer_in_background(self: &Arc<Self>, mebibytes: u64) -> Result<u64, BoxError> {
        let this = Arc::clone(self);
        tokio::spawn(async move { this.transfer(16 * MIB - KIB, mebibytes).await }).await?
    }

    /// Sends `mebibytes` in messages of `size` bytes, and waits until all messages have arrived.
    /// Returns the number of bytes sent.
    async fn transfer(&self, size: usize, mebibytes: u64) -> Result<u64, BoxError> {
        let load = Load { text: "x".repeat(size) };
        let size = size as u64;
        let messages = (mebibytes * MIB as u64).div_ceil(size);
        let before = self.query_counts().await?;
        for _ in 0..messages {
            self.load.send(&load).await?;
        }
        let deadline = Instant::now() + TIMEOUT;
        let mut after = self.query_counts().await?;
        while after.loads < before.loads + messages && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(1)).await;
            after = self.query_counts().await?;
        }
        let arrived = after.loads - before.loads;
        let bytes = after.load_bytes - before.load_bytes;
        if arrived != messages || bytes != messages * size {
            return Err(format!(
                "sent {messages} messages of {size} bytes each, but {arrived} messages with a \
                 total of {bytes} bytes arrived"
            )
            .into());
        }
        Ok(bytes)
    }

    /// Measures the round-trip times of pings and asks, in microseconds, until `during` completes.
    async fn round_trips<T>(
        &self,
        during: impl Future<Output = Result<T, BoxError>>,
    ) -> Result<RoundTrips, BoxError> {
        let mut trips = RoundTrips::default();
        let measuring = async {
            while let (Ok(ping), Ok(ask)) =
                (time_micros(self.ping()).await, time_micros(self.query_counts()).await)
            {
                trips.pings.push(ping);
                trips.asks.push(ask);
                tokio::time::sleep(PING_INTERVAL).await;
            }
        };
        tokio::select! { biased;
            () = measuring => Err("a round trip failed".into()),
            result = during => result.map(|_| trips),
        }
    }

    /// Sends small tells until `during` completes. Returns the number received per second.
    async fn tell_rate<T>(
        &self,
        during: impl Future<Output = Result<T, BoxError>>,
    ) -> Result<f64, BoxError> {
        let before = self.query_counts().await?.notes;
        let note = self.note.clone();
        let tell_task = tokio::spawn(async move {
            loop {
                if let Err(error) = note.send(&Note(0)).await {
                    return error;
                }
            }
        });
        let started = Instant::now();
        during.await?;
        let arrived = self.query_counts().await?.notes - before;
        let elapsed = started.elapsed().as_secs_f64();
        tell_task.abort();
        Ok(to_f64(arrived) / elapsed)
    }

    async fn ping(&self) -> Result<(), BoxError> {
        let mut echoes = self.echoes.lock().await;
        // A cancelled measurement may have left an echo in the channel.
        while echoes.try_recv().is_ok() {}
        self.node.gossip(&self.peer, b"ping")?;
        echoes.recv().await.ok_or_else(|| "the node has stopped".into())
    }

    async fn query_counts(&self) -> Result<Counts, BoxError> {
        Ok(self.count.ask(&Count, TIMEOUT).await?)
    }
}

/// A gossip sink that signals each echoed PDU on a channel.
struct EchoListener(mpsc::UnboundedSender<()>);

impl GossipSink for EchoListener {
    fn receive(&self, _: &UniqueAddress, _: &[u8]) {
        if self.0.send(()).is_err() {
            eprintln!("echo dropped because the channel is closed");
        }
    }
}

/// A gossip sink that echoes each PDU to its sender.
struct Echo(Arc<OnceLock<Node>>);

impl GossipSink for Echo {
    fn receive(&self, from: &UniqueAddress, pdu: &[u8]) {
        if let Some(Err(error)) = self.0.get().map(|node| node.gossip(from.address(), pdu)) {
            eprintln!("failed to send echo: {error}");
        }
    }
}

async fn receive() -> Result<(), BoxError> {
    let node_cell = Arc::new(OnceLock::new());
    let builder =
        Node::builder("Bench").listen("tcp://127.0.0.1:0").gossip(Echo(Arc::clone(&node_cell)));
    let node = builder.start().await?;
    drop(node_cell.set(node.clone()));
    let loads = Arc::new(AtomicU64::new(0));
    let notes = Arc::new(AtomicU64::new(0));
    let load_bytes = Arc::new(AtomicU64::new(0));
    let byte_count = Arc::clone(&load_bytes);
    let load_count = Arc::clone(&loads);
    let note_count = Arc::clone(&notes);
    node.register("/user/load", move |load: Load| {
        byte_count.fetch_add(load.text.len() as u64, Ordering::Relaxed);
        // `Release`, so that a query that counts this message also counts its bytes.
        load_count.fetch_add(1, Ordering::Release);
    })?;
    node.register("/user/note", move |_: Note| {
        note_count.fetch_add(1, Ordering::Relaxed);
    })?;
    node.spawn("/user/count", move |_: Count, cx: &mut Context| {
        let loads = loads.load(Ordering::Acquire);
        let load_bytes = load_bytes.load(Ordering::Relaxed);
        let notes = notes.load(Ordering::Relaxed);
        std::future::ready(cx.reply(&Counts { loads, load_bytes, notes, peak: peak_memory_kib() }))
    })?;
    println!("{}", node.address());
    tokio::task::spawn_blocking(|| std::io::stdin().read_to_end(&mut Vec::new())).await??;
    node.shutdown(TIMEOUT).await;
    Ok(())
}

/// Round-trip times in microseconds.
#[derive(Default)]
struct RoundTrips {
    pings: Vec<f64>,
    asks: Vec<f64>,
}

impl RoundTrips {
    fn add(&mut self, other: Self) {
        self.pings.extend(other.pings);
        self.asks.extend(other.asks);
    }
}

/// Runs CPU-bound threads until dropped. The thread count matches the load of a transfer on the
/// sending side.
struct CpuLoad(Arc<AtomicBool>);

impl CpuLoad {
    fn start() -> Self {
        let stopped = Arc::new(AtomicBool::new(false));
        for _ in 0..2 {
            let stopped = Arc::clone(&stopped);
            std::thread::spawn(move || while !stopped.load(Ordering::Relaxed) {});
        }
        Self(stopped)
    }
}

impl Drop for CpuLoad {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Prints the round-trip times for the three conditions.
fn print_latencies(label: &str, trips: [Vec<f64>; 3]) {
    let [idle, cpu_load, busy] = trips.map(LatencySummary::from_samples);
    println!("{label} idle: {idle}");
    println!("{label} with CPU-bound threads: {cpu_load}");
    println!("{label} during a transfer: {busy}");
    println!("{label} ratio to idle p50 {:.1} p99 {:.1}", busy.p50 / idle.p50, busy.p99 / idle.p99);
}

/// Summary statistics of round-trip times, in microseconds.
struct LatencySummary {
    p50: f64,
    p99: f64,
    max: f64,
    count: usize,
}

impl LatencySummary {
    fn from_samples(mut samples: Vec<f64>) -> Self {
        samples.sort_by(f64::total_cmp);
        let percentile = |percent: usize| {
            let index = (samples.len() * percent / 100).min(samples.len().saturating_sub(1));
            samples.get(index).copied().unwrap_or_default()
        };
        Self {
            p50: percentile(50),
            p99: percentile(99),
            max: percentile(100),
            count: samples.len(),
        }
    }
}

impl std::fmt::Display for LatencySummary {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { p50, p99, max, count } = self;
        write!(f, "p50 {p50:.0} us, p99 {p99:.0} us, max {max:.0} us, {count} samples")
    }
}

/// A phase of a measurement in which no transfer runs.
async fn wait(duration: Duration) -> Result<(), BoxError> {
    tokio::time::sleep(duration).await;
    Ok(())
}

async fn time_micros<T>(trip: impl Future<Output = Result<T, BoxError>>) -> Result<f64, BoxError> {
    let started = Instant::now();
    trip.await?;
    Ok(started.elapsed().as_secs_f64() * 1e6)
}

/// Returns the peak resident memory of this process in KiB, or 0 if unavailable.
fn peak_memory_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    line.and_then(|line| line.trim().trim_end_matches(" kB").parse().ok()).unwrap_or_default()
}

#[expect(clippy::cast_precision_loss, reason = "the result is only displayed")]
fn to_f64(count: u64) -> f64 {
    count as f64
}

const RECEIVE: &str = "receive";
const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;
const MEBIBYTES: u64 = 256;
const IDLE_TIME: Duration = Duration::from_secs(1);
const ROUNDS: u32 = 8;
/// The duration of each phase other than the transfer.
const PHASE_TIME: Duration = Duration::from_millis(300);
const PING_INTERVAL: Duration = Duration::from_micros(200);
const TIMEOUT: Duration = Duration::from_secs(60);
