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
//! The benchmark fails if pings or asks exceed a latency limit during a transfer. The limit for p50
//! is 5 times the p50 of the idle link. The limit for p99 is 2 ms or 5 times the p99 with CPU-bound
//! threads, whichever is greater.

#![expect(clippy::print_stdout, reason = "its output is its use")]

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

use common::{Arguments, Failure, Second};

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
struct Counted {
    loads: u64,
    notes: u64,
    peak: u64,
}

tellwire::remote_messages! {
    table BULK, codec = tellwire::codec::Bincode;
    "bench.v1.Load" => Load,
    "bench.v1.Note" => Note,
    "bench.v1.Count" => Count,
    "bench.v1.Counted" => Counted,
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let arguments = Arguments::read();
    if arguments.is(RECEIVE) {
        return receive().await;
    }
    let mebibytes = arguments.amount(MEBIBYTES, 32);
    let mut receiver = Second::start(&[RECEIVE], None)?;
    let sender = Arc::new(Sender::start(&receiver.line()?).await?);
    let held = sender.compare_latency(mebibytes).await?;
    sender.compare_tells(mebibytes).await?;
    for size in [KIB, 64 * KIB, MIB, 16 * MIB - KIB] {
        sender.measure(size, mebibytes).await?;
    }
    sender.node.shutdown(WAIT).await;
    if held || !arguments.is("--bench") { Ok(()) } else { Err("the bar is missed".into()) }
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
    async fn start(receiver: &str) -> Result<Self, Failure> {
        let (heard, echoes) = mpsc::unbounded_channel();
        let builder = Node::builder("Bench").listen("tcp://127.0.0.1:0").gossip(Heard(heard));
        let node = builder.start().await?;
        let at = |path| node.resolve(format!("{receiver}{path}"));
        let (load, note, count) = (at("/user/load")?, at("/user/note")?, at("/user/count")?);
        let sender =
            Self { peer: receiver.parse()?, echoes: echoes.into(), load, note, count, node };
        sender.counted().await?;
        Ok(sender)
    }

    /// Prints round-trip times on an idle link, with CPU-bound threads, and during a transfer.
    /// Returns whether the latency limits are met.
    async fn compare_latency(self: &Arc<Self>, mebibytes: u64) -> Result<bool, Failure> {
        let (mut idle, mut computing, mut busy) = <(Trips, Trips, Trips)>::default();
        let mut took = Duration::ZERO;
        for _ in 0..TURNS {
            idle.add(self.round_trips(tokio::time::sleep(TURN)).await?);
            let threads = Computing::start();
            computing.add(self.round_trips(tokio::time::sleep(TURN)).await?);
            drop(threads);
            let begun = Instant::now();
            busy.add(self.round_trips(self.transfer_beside(mebibytes)).await?);
            took += begun.elapsed();
        }
        let took = took.as_secs_f64() / f64::from(TURNS);
        println!("transfer of {mebibytes} MiB in messages of 16 MiB: {took:.2} s");
        let pings = hold_bar("ping", [idle.pings, computing.pings, busy.pings]);
        let asks = hold_bar("ask", [idle.asks, computing.asks, busy.asks]);
        Ok(pings && asks)
    }

    /// Prints the rate of small tells with and without a concurrent transfer.
    async fn compare_tells(self: &Arc<Self>, mebibytes: u64) -> Result<(), Failure> {
        let idle = self.notes(tokio::time::sleep(IDLE)).await?;
        let busy = self.notes(self.transfer_beside(mebibytes)).await?;
        println!("small tells: alone {idle:.0}/s, during a transfer {busy:.0}/s");
        Ok(())
    }

    async fn measure(&self, size: usize, mebibytes: u64) -> Result<(), Failure> {
        let begun = Instant::now();
        let bytes = self.transfer(size, mebibytes).await?;
        let rate = figure(bytes) / begun.elapsed().as_secs_f64() / 1e9;
        let (here, there) = (peak() / 1024, self.counted().await?.peak / 1024);
        println!("{} KiB: {rate:.2} GB/s, peak {here} MiB here, {there} MiB there", size / KIB);
        Ok(())
    }

    /// Transfers 16 MiB messages on a separate task, so that encoding does not delay the
    /// measurement.
    async fn transfer_beside(self: &Arc<Self>, mebibytes: u64) -> Result<u64, Failure> {
        let this = Arc::clone(self);
        tokio::spawn(async move { this.transfer(16 * MIB - KIB, mebibytes).await }).await?
    }

    /// Sends `mebibytes` in messages of `size` bytes, and waits until all messages have arrived.
    /// Returns the number of bytes sent.
    async fn transfer(&self, size: usize, mebibytes: u64) -> Result<u64, Failure> {
        let (load, size) = (Load { text: "x".repeat(size) }, size as u64);
        let messages = (mebibytes * MIB as u64).div_ceil(size);
        let before = self.counted().await?.loads;
        for _ in 0..messages {
            self.load.send(&load).await?;
        }
        while self.counted().await?.loads < before + messages {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Ok(messages * size)
    }

    /// Measures the round-trip times of pings and asks, in microseconds, until `during` completes.
    async fn round_trips<T>(&self, during: impl Future<Output = T>) -> Result<Trips, Failure> {
        let mut trips = Trips::default();
        let measuring = async {
            while let (Ok(ping), Ok(ask)) =
                (micros(self.ping()).await, micros(self.counted()).await)
            {
                trips.pings.push(ping);
                trips.asks.push(ask);
                tokio::time::sleep(PAUSE).await;
            }
        };
        tokio::select! { biased;
            () = measuring => Err("a round trip failed".into()),
            _ = during => Ok(trips),
        }
    }

    /// Sends small tells until `during` completes. Returns the number received per second.
    async fn notes<T>(&self, during: impl Future<Output = T>) -> Result<f64, Failure> {
        let before = self.counted().await?.notes;
        let note = self.note.clone();
        let telling = tokio::spawn(async move {
            loop {
                if let Err(error) = note.send(&Note(0)).await {
                    return error;
                }
            }
        });
        let begun = Instant::now();
        during.await;
        let arrived = self.counted().await?.notes - before;
        let took = begun.elapsed().as_secs_f64();
        telling.abort();
        Ok(figure(arrived) / took)
    }

    async fn ping(&self) -> Result<(), Failure> {
        let mut echoes = self.echoes.lock().await;
        // A cancelled measurement may have left an echo in the channel.
        while echoes.try_recv().is_ok() {}
        self.node.gossip(&self.peer, b"ping")?;
        echoes.recv().await.ok_or_else(|| "the node has ended".into())
    }

    async fn counted(&self) -> Result<Counted, Failure> {
        Ok(self.count.ask(&Count, WAIT).await?)
    }
}

/// A gossip sink that signals each echoed PDU on a channel.
struct Heard(mpsc::UnboundedSender<()>);

impl GossipSink for Heard {
    fn receive(&self, _: &UniqueAddress, _: &[u8]) {
        if self.0.send(()).is_err() {
            eprintln!("nobody waits for an echo");
        }
    }
}

/// A gossip sink that echoes each PDU to its sender.
struct Echo(Arc<OnceLock<Node>>);

impl GossipSink for Echo {
    fn receive(&self, from: &UniqueAddress, pdu: &[u8]) {
        if let Some(Err(error)) = self.0.get().map(|node| node.gossip(from.address(), pdu)) {
            eprintln!("no echo: {error}");
        }
    }
}

async fn receive() -> Result<(), Failure> {
    let this = Arc::new(OnceLock::new());
    let builder =
        Node::builder("Bench").listen("tcp://127.0.0.1:0").gossip(Echo(Arc::clone(&this)));
    let node = builder.start().await?;
    drop(this.set(node.clone()));
    let (loads, notes) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
    let (load, note) = (Arc::clone(&loads), Arc::clone(&notes));
    node.register("/user/load", move |load_in: Load| {
        std::hint::black_box(load_in.text);
        load.fetch_add(1, Ordering::Relaxed);
    })?;
    node.register("/user/note", move |_: Note| {
        note.fetch_add(1, Ordering::Relaxed);
    })?;
    node.spawn("/user/count", move |_: Count, cx: &mut Context| {
        let (loads, notes) = (loads.load(Ordering::Relaxed), notes.load(Ordering::Relaxed));
        std::future::ready(cx.reply(&Counted { loads, notes, peak: peak() }))
    })?;
    println!("{}", node.address());
    tokio::task::spawn_blocking(|| std::io::stdin().read_to_end(&mut Vec::new())).await??;
    node.shutdown(WAIT).await;
    Ok(())
}

/// Round-trip times in microseconds.
#[derive(Default)]
struct Trips {
    pings: Vec<f64>,
    asks: Vec<f64>,
}

impl Trips {
    fn add(&mut self, more: Self) {
        self.pings.extend(more.pings);
        self.asks.extend(more.asks);
    }
}

/// Runs CPU-bound threads until dropped. The thread count matches the load of a transfer on the
/// sending side.
struct Computing(Arc<AtomicBool>);

impl Computing {
    fn start() -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        for _ in 0..2 {
            let is_over = Arc::clone(&is_over);
            std::thread::spawn(move || while !is_over.load(Ordering::Relaxed) {});
        }
        Self(is_over)
    }
}

impl Drop for Computing {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Prints the round-trip times for the three conditions. Returns whether the times during a
/// transfer are within the limits.
fn hold_bar(what: &str, trips: [Vec<f64>; 3]) -> bool {
    let [idle, computing, busy] = trips.map(Spread::of);
    let (p50, p99) = (MOST_TIMES * idle.p50, MOST_MICROS.max(MOST_TIMES * computing.p99));
    let held = busy.p50 <= p50 && busy.p99 <= p99;
    println!("{what} idle: {idle}");
    println!("{what} beside computing threads: {computing}");
    println!("{what} during a transfer: {busy}");
    println!(
        "{what} ratio to idle p50 {:.1} p99 {:.1}; bar p50 {p50:.0} us, p99 {p99:.0} us: {}",
        busy.p50 / idle.p50,
        busy.p99 / idle.p99,
        if held { "held" } else { "missed" },
    );
    held
}

/// Summary statistics of round-trip times, in microseconds.
struct Spread {
    p50: f64,
    p99: f64,
    most: f64,
    count: usize,
}

impl Spread {
    fn of(mut figures: Vec<f64>) -> Self {
        figures.sort_by(f64::total_cmp);
        let at = |part: usize| {
            let index = (figures.len() * part / 100).min(figures.len().saturating_sub(1));
            figures.get(index).copied().unwrap_or_default()
        };
        Self { p50: at(50), p99: at(99), most: at(100), count: figures.len() }
    }
}

impl std::fmt::Display for Spread {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { p50, p99, most, count } = self;
        write!(f, "p50 {p50:.0} us, p99 {p99:.0} us, most {most:.0} us, of {count}")
    }
}

async fn micros<T>(trip: impl Future<Output = Result<T, Failure>>) -> Result<f64, Failure> {
    let begun = Instant::now();
    trip.await?;
    Ok(begun.elapsed().as_secs_f64() * 1e6)
}

/// Returns the peak resident memory of this process in KiB, or 0 if unavailable.
fn peak() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    line.and_then(|line| line.trim().trim_end_matches(" kB").parse().ok()).unwrap_or_default()
}

#[expect(clippy::cast_precision_loss, reason = "figures for people")]
fn figure(count: u64) -> f64 {
    count as f64
}

const RECEIVE: &str = "receive";
const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;
const MEBIBYTES: u64 = 256;
const IDLE: Duration = Duration::from_secs(1);
/// The number of rounds (`TURNS`), and the duration of each phase other than the transfer (`TURN`).
const TURNS: u32 = 8;
const TURN: Duration = Duration::from_millis(300);
/// The latency limits: a factor over the baseline (`MOST_TIMES`), and a p99 in microseconds that is
/// always acceptable (`MOST_MICROS`).
const MOST_TIMES: f64 = 5.0;
const MOST_MICROS: f64 = 2000.0;
const PAUSE: Duration = Duration::from_micros(200);
const WAIT: Duration = Duration::from_secs(60);
