//! Ask latency benchmark, compared with a plain TCP echo.
//!
//! `cargo bench --bench tell_latency [-- ASKS] [-- IMPLEMENTATION]`
//!
//! For profiling, pass `bare`, `tasks` or `node` to run only that implementation.
//! `calls` uses `perf` to count the system calls per ask.
//!
//! Two processes with default settings exchange 100 bytes in each direction over loopback TCP, in
//! three configurations:
//!
//! 1. Sequential asks with both processes on the same core, so that the wakeup time of an idle core
//!    does not hide the difference.
//! 2. 64 concurrent asks on all cores, with tokio's default multi-threaded runtime.
//! 3. 64 concurrent asks on all cores, with a single thread per process.
//!
//! There are two baselines. `bare` uses a single task on each side, and writes a new frame for each
//! echo returned by a read. `tasks` shares the socket among many tasks, as an application would:
//! each task appends its frame to a buffer, a writer swaps the buffer out, and a reader wakes the
//! task. The implementations are interleaved, and their medians are compared.

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

#[path = "common/mod.rs"]
mod common;

use std::collections::VecDeque;
use std::io::Read;
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tellwire::node::Context;
use tellwire::{Node, RemoteRef};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;

use common::{Arguments, BoxError, ChildProcess, median, per_second, percentile};

#[derive(Serialize, Deserialize)]
struct Note {
    /// A string of 99 bytes, or 100 bytes when encoded.
    text: String,
}

tellwire::remote_messages! {
    table NOTES, codec = tellwire::codec::Bincode;
    "bench.v1.Note" => Note,
}

fn main() -> Result<(), BoxError> {
    let arguments = Arguments::read();
    if arguments.contains(RECEIVE) {
        return runtime(&arguments)?.block_on(receive());
    }
    if PARTS.iter().any(|part| arguments.contains(part)) {
        return runtime(&arguments)?.block_on(compare(&arguments));
    }
    if arguments.contains("calls") {
        return PARTS.into_iter().try_for_each(print_syscalls);
    }
    // Run each part in a separate process, because CPU affinity is set at process start.
    let mut rest: Vec<String> = std::env::args().skip(1).collect();
    for part in PARTS {
        rest.insert(0, part.to_owned());
        let status = common::command(core(part))?.args(&rest).status()?;
        rest.remove(0);
        if !status.success() {
            return Err(format!("{part} failed").into());
        }
    }
    Ok(())
}

/// Prints the system calls per ask for both processes combined, computed from the difference
/// between a long and a short run.
fn print_syscalls(part: &str) -> Result<(), BoxError> {
    let calls = |asks: u32| {
        let mut perf = Command::new("perf");
        perf.args(["stat", "-x", ",", "-e", "raw_syscalls:sys_enter"]);
        let bench = perf.arg(std::env::current_exe()?).args([part, "node", &asks.to_string()]);
        let output = bench.output().map_err(|error| format!("failed to run perf: {error}"))?;
        let stderr = String::from_utf8(output.stderr)?;
        let count = stderr.lines().find_map(|line| line.split(',').next()?.parse::<u32>().ok());
        Ok::<_, BoxError>(f64::from(
            count.ok_or_else(|| format!("perf reported no count: {stderr}"))?,
        ))
    };
    let asks = SYSCALL_SAMPLE_ASKS * (u32::try_from(ROUNDS)? + 1);
    let extra_calls = calls(2 * SYSCALL_SAMPLE_ASKS)? - calls(SYSCALL_SAMPLE_ASKS)?;
    println!("{part}: {:.2} system calls per ask", extra_calls / f64::from(asks));
    Ok(())
}

/// Returns the core to which `part` is pinned, if any.
fn core(part: &str) -> Option<u8> {
    (part == ONE_CORE).then_some(0)
}

fn runtime(arguments: &Arguments) -> std::io::Result<tokio::runtime::Runtime> {
    let mut builder = if arguments.contains(ALL_CORES) {
        tokio::runtime::Builder::new_multi_thread()
    } else {
        tokio::runtime::Builder::new_current_thread()
    };
    builder.enable_all().build()
}

async fn compare(arguments: &Arguments) -> Result<(), BoxError> {
    let part = PARTS.into_iter().find(|part| arguments.contains(part)).unwrap_or(ALL_CORES);
    let window = if part == ONE_CORE { 1 } else { 64 };
    let asks = arguments.number().unwrap_or(ASKS / arguments.divisor());
    let mut child = ChildProcess::start(&[RECEIVE, part], core(part))?;
    let address = child.read_line()?;
    let bare = child.read_line()?;
    let node = Node::builder("Bench").listen("tcp://127.0.0.1:0").start().await?;
    let echo = Arc::new(node.resolve(format!("{address}/user/echo"))?);
    let tasks = bare.clone();
    let mut bare = TcpStream::connect(&bare).await.map(Bare)?;
    bare.0.set_nodelay(true)?;
    let tasks = SharedSocket::connect(&tasks).await?;
    let mut results = vec![("bare", Vec::new()), ("tasks", Vec::new()), ("node", Vec::new())];
    if results.iter().any(|(name, _)| arguments.contains(name)) {
        results.retain(|(name, _)| arguments.contains(name));
    }
    for round in 0..=ROUNDS {
        for (name, runs) in &mut results {
            let run = match *name {
                "bare" => bare.ask(asks, window).await?,
                "tasks" => {
                    let tasks = Arc::clone(&tasks);
                    run_askers(asks, window, move || Arc::clone(&tasks).ask()).await?
                }
                _ => {
                    let echo = Arc::clone(&echo);
                    run_askers(asks, window, move || ask(Arc::clone(&echo))).await?
                }
            };
            if round > 0 {
                runs.push(run);
            }
        }
    }
    print(part, window, asks, &results);
    node.shutdown(TIMEOUT).await;
    Ok(())
}

/// The results of a run: asks per second, and the sorted round-trip times.
struct Run {
    rate: f64,
    round_trips: Vec<Duration>,
}

impl Run {
    fn new(asks: u64, elapsed: Duration, mut round_trips: Vec<Duration>) -> Self {
        round_trips.sort_unstable();
        Self { rate: per_second(asks, elapsed), round_trips }
    }
}

/// Runs `window` tasks that each ask sequentially.
async fn run_askers<F>(
    asks: u64,
    window: u64,
    ask: impl Fn() -> F + Clone + Send + 'static,
) -> Result<Run, BoxError>
where
    F: Future<Output = Result<(), BoxError>> + Send,
{
    let started = Instant::now();
    let mut round_trips = Vec::new();
    let mut askers = JoinSet::new();
    for number in 0..window {
        let ask = ask.clone();
        let share = asks / window + u64::from(number < asks % window);
        askers.spawn(async move {
            let mut round_trips = Vec::new();
            for _ in 0..share {
                let started = Instant::now();
                ask().await?;
                round_trips.push(started.elapsed());
            }
            Ok::<_, BoxError>(round_trips)
        });
    }
    while let Some(asker) = askers.join_next().await {
        round_trips.append(&mut asker??);
    }
    Ok(Run::new(asks, started.elapsed(), round_trips))
}

async fn ask(echo: Arc<RemoteRef>) -> Result<(), BoxError> {
    let Note { text } = echo.ask(&Note { text: "x".repeat(PAYLOAD_BYTES - 1) }, TIMEOUT).await?;
    std::hint::black_box(text);
    Ok(())
}

#[expect(clippy::cast_precision_loss, reason = "the result is only displayed")]
fn print(part: &str, window: u64, asks: u64, results: &[(&str, Vec<Run>)]) {
    println!("\n{part}: {asks} asks, {window} at a time, {ROUNDS} runs");
    println!("          asks/s     p50 µs     p99 µs");
    let mut medians = Vec::new();
    for (name, runs) in results {
        let latency = |percent| {
            let micros = |run: &Run| percentile(&run.round_trips, percent).as_nanos() as f64 / 1e3;
            median(runs.iter().map(micros).collect())
        };
        let rate = median(runs.iter().map(|run| run.rate).collect());
        println!("{name:<6} {rate:>10.0} {:>10.1} {:>10.1}", latency(50), latency(99));
        medians.push((rate, latency(50)));
    }
    let Some((rate, p50)) = medians.pop() else { return };
    for ((name, _), (bare_rate, bare_p50)) in results.iter().zip(medians) {
        println!("node/{name}: rate {:.2}, p50 {:.2}", rate / bare_rate, p50 / bare_p50);
    }
}

/// The baseline in which a single task uses a plain socket.
struct Bare(TcpStream);

impl Bare {
    /// Keeps `window` frames in flight. After each read, a single write replaces the completed
    /// frames.
    async fn ask(&mut self, asks: u64, window: u64) -> Result<Run, BoxError> {
        let started = Instant::now();
        let mut round_trips = Vec::new();
        let mut in_flight = VecDeque::new();
        let mut buffer = vec![0; 64 * 1024];
        let mut filled = 0;
        let mut remaining = asks;
        let mut free_slots = window;
        while (round_trips.len() as u64) < asks {
            let next = free_slots.min(remaining);
            in_flight.extend((0..next).map(|_| Instant::now()));
            self.0.write_all(&vec![b'x'; PAYLOAD_BYTES * usize::try_from(next)?]).await?;
            remaining -= next;
            filled += self.0.read(&mut buffer).await?;
            free_slots = (filled / PAYLOAD_BYTES) as u64;
            filled %= PAYLOAD_BYTES;
            round_trips
                .extend(in_flight.drain(..usize::try_from(free_slots)?).map(|sent| sent.elapsed()));
        }
        Ok(Run::new(asks, started.elapsed(), round_trips))
    }
}

/// The baseline in which many tasks share a plain socket.
struct SharedSocket {
    state: Mutex<SocketState>,
    data_available: Notify,
}

#[derive(Default)]
struct SocketState {
    bytes: Vec<u8>,
    /// The waiting askers, in the order of their frames.
    askers: VecDeque<oneshot::Sender<()>>,
}

impl SharedSocket {
    async fn connect(address: &str) -> Result<Arc<Self>, BoxError> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let (reader, writer) = stream.into_split();
        let tasks = Arc::new(Self { state: Mutex::default(), data_available: Notify::new() });
        tokio::spawn(Arc::clone(&tasks).write(writer));
        tokio::spawn(Arc::clone(&tasks).read(reader));
        Ok(tasks)
    }

    async fn ask(self: Arc<Self>) -> Result<(), BoxError> {
        let (done, response) = oneshot::channel();
        let was_empty = {
            let mut state = self.lock();
            state.bytes.extend_from_slice(&[b'x'; PAYLOAD_BYTES]);
            state.askers.push_back(done);
            state.bytes.len() == PAYLOAD_BYTES
        };
        if was_empty {
            self.data_available.notify_one();
        }
        Ok(response.await?)
    }

    async fn write(self: Arc<Self>, mut writer: OwnedWriteHalf) -> std::io::Result<()> {
        let mut batch = Vec::new();
        loop {
            std::mem::swap(&mut self.lock().bytes, &mut batch);
            if batch.is_empty() {
                self.data_available.notified().await;
            }
            writer.write_all(&batch).await?;
            batch.clear();
        }
    }

    async fn read(self: Arc<Self>, mut reader: OwnedReadHalf) -> Result<(), BoxError> {
        let mut buffer = vec![0; 64 * 1024];
        let mut filled = 0;
        loop {
            let bytes = reader.read(&mut buffer).await?;
            if bytes == 0 {
                return Ok(());
            }
            filled += bytes;
            let done: Vec<_> = self.lock().askers.drain(..filled / PAYLOAD_BYTES).collect();
            filled %= PAYLOAD_BYTES;
            for asker in done {
                asker.send(()).map_err(|()| "an asker was cancelled")?;
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, SocketState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn receive() -> Result<(), BoxError> {
    let node = Node::builder("Bench").listen("tcp://127.0.0.1:0").start().await?;
    node.spawn("/user/echo", async |note: Note, cx: &mut Context| cx.reply(&note))?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    println!("{}\n{}", node.address(), listener.local_addr()?);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(echo(stream));
        }
    });
    tokio::task::spawn_blocking(|| std::io::stdin().read_to_end(&mut Vec::new())).await??;
    node.shutdown(TIMEOUT).await;
    Ok(())
}

/// Echoes all received bytes.
async fn echo(mut stream: TcpStream) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let mut buffer = vec![0; 64 * 1024];
    loop {
        let bytes = stream.read(&mut buffer).await?;
        if bytes == 0 {
            return Ok(());
        }
        stream.write_all(buffer.get(..bytes).unwrap_or_default()).await?;
    }
}

const RECEIVE: &str = "receive";
const ONE_CORE: &str = "one_core";
const ALL_CORES: &str = "all_cores";
const ONE_THREAD_EACH: &str = "one_thread_each";
const PARTS: [&str; 3] = [ONE_CORE, ALL_CORES, ONE_THREAD_EACH];
const ROUNDS: usize = 5;
const ASKS: u64 = 50_000;
const SYSCALL_SAMPLE_ASKS: u32 = 10_000;
const PAYLOAD_BYTES: usize = 100;
const TIMEOUT: Duration = Duration::from_secs(60);
