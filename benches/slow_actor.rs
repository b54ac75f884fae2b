//! Backpressure benchmark: a fast sender sends ten million tells to a slow actor, while the
//! benchmark checks memory, loss and order.
//!
//! `cargo bench --bench slow_actor [-- MESSAGES]`
//!
//! Two processes with default settings communicate over loopback. The actor spends about two
//! microseconds on each message, several times the cost of a tell. The sender only calls
//! `send().await`.
//!
//! Both processes report their resident memory after every 5% of the messages. The minimum and
//! maximum in the second half of the run show whether memory grows. The benchmark fails if a
//! message is lost or out of order.

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

#[path = "common/mod.rs"]
mod common;

use std::io::Read;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tellwire::Node;
use tellwire::node::{Actor, Context};

use common::{Arguments, BoxError, ChildProcess, resident_bytes};

/// A message with a sequence number and 92 bytes of text.
#[derive(Serialize, Deserialize)]
struct Note {
    seq: u64,
    text: String,
}

/// The query for the actor's progress, and also its reply.
#[derive(Serialize, Deserialize)]
struct Progress {
    handled: u64,
    misplaced: u64,
    resident: u64,
}

tellwire::remote_messages! {
    table NOTES, codec = tellwire::codec::Bincode;
    "bench.v1.Note" => Note,
    "bench.v1.Progress" => Progress,
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let arguments = Arguments::read();
    if arguments.contains(RECEIVE) {
        return receive().await;
    }
    send(arguments.workload_size(MESSAGES, 10_000)).await
}

async fn send(messages: u64) -> Result<(), BoxError> {
    let mut receiver = ChildProcess::start(&[RECEIVE], None)?;
    let address = receiver.read_line()?;
    let node = Node::builder("Bench").listen("tcp://127.0.0.1:0").start().await?;
    let slow = node.resolve(format!("{address}/user/slow"))?;
    let progress = node.resolve(format!("{address}/user/progress"))?;
    let ask = async || progress.ask(&Progress::new(0, 0), TIMEOUT).await;
    let started = Instant::now();
    let mut memory = Vec::new();
    for seq in 0..messages {
        slow.send(&Note { seq, text: "x".repeat(92) }).await?;
        if seq % (messages / STEPS).max(1) == 0 {
            let status: Progress = ask().await?;
            memory.push((resident_bytes() / 1024, status.resident));
            println!("  sent {seq}, handled {}, memory {:?} KiB", status.handled, memory.last());
        }
    }
    let last = loop {
        let status: Progress = ask().await?;
        if status.handled == messages || node.stats().dead_letters_total() > 0 {
            break status;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    };
    let seconds = started.elapsed().as_secs_f64();
    println!(
        "handled {} of {messages} in {seconds:.1} s, {} out of order",
        last.handled, last.misplaced
    );
    print_range("sender", memory.iter().map(|(kib, _)| *kib));
    print_range("receiver", memory.iter().map(|(_, kib)| *kib));
    node.shutdown(TIMEOUT).await;
    let is_intact = last.handled == messages && last.misplaced == 0;
    if is_intact { Ok(()) } else { Err("messages were lost or reordered".into()) }
}

/// Prints the minimum and maximum of the second half of the samples.
fn print_range(label: &str, samples: impl ExactSizeIterator<Item = u64>) {
    let half = samples.len() / 2;
    let second_half: Vec<u64> = samples.skip(half).collect();
    let min = second_half.iter().min();
    let max = second_half.iter().max();
    println!("{label} {:?} to {:?} KiB", min.unwrap_or(&0), max.unwrap_or(&0));
}

/// An actor that spins for `WORK` on each message, and checks the message order.
struct Slow {
    handled: u64,
    misplaced: u64,
    progress_sender: tokio::sync::watch::Sender<(u64, u64)>,
}

impl Actor<Note> for Slow {
    async fn receive(&mut self, note: Note, _: &mut Context) {
        self.misplaced += u64::from(note.seq != self.handled);
        self.handled += 1;
        let started = Instant::now();
        while started.elapsed() < WORK {
            std::hint::spin_loop();
        }
        self.progress_sender.send_replace((self.handled, self.misplaced));
    }
}

async fn receive() -> Result<(), BoxError> {
    let node = Node::builder("Bench").listen("tcp://127.0.0.1:0").start().await?;
    let (progress_sender, progress) = tokio::sync::watch::channel((0, 0));
    node.spawn::<Note, _>("/user/slow", Slow { handled: 0, misplaced: 0, progress_sender })?;
    node.spawn("/user/progress", move |_: Progress, cx: &mut Context| {
        let (handled, misplaced) = *progress.borrow();
        std::future::ready(cx.reply(&Progress::new(handled, misplaced)))
    })?;
    println!("{}", node.address());
    tokio::task::spawn_blocking(|| std::io::stdin().read_to_end(&mut Vec::new())).await??;
    node.shutdown(TIMEOUT).await;
    Ok(())
}

impl Progress {
    fn new(handled: u64, misplaced: u64) -> Self {
        Self { handled, misplaced, resident: resident_bytes() / 1024 }
    }
}

const RECEIVE: &str = "receive";
const MESSAGES: u64 = 10_000_000;
const STEPS: u64 = 20;
const WORK: Duration = Duration::from_micros(2);
const TIMEOUT: Duration = Duration::from_secs(60);
