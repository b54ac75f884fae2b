//! Instruction count benchmark: a steady stream of warm tells, followed by asks, for measurement
//! with callgrind.
//!
//! `benches/instructions` runs this program and compares the counts with
//! `benches/instructions.txt`. `benches/instructions --scale` repeats the run with increasing
//! numbers of registered paths, manifests and connected peers.
//!
//! Two nodes run on a single thread, connected by an in-process link. Callgrind counts inside only
//! one of the following functions per run:
//!
//! - [`tell_round`] fills the outbox.
//! - [`arrive_round`] runs the writer, reader, dispatcher and actor until all messages are
//!   consumed.
//! - [`ask_round`] runs the requests and replies of 64 concurrent askers.
//! - [`ask_alone_round`] runs the requests and replies of a single asker.
//!
//! `--round NAME` skips the ask rounds that are not being counted.
//!
//! The tokio clock is paused, because actors yield and writers flush based on elapsed time. With a
//! running clock, a slower machine would execute more instructions: at least 10% more under
//! callgrind.

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::codec::CodecRegistry;
use tellwire::node::{AskError, Context};
use tellwire::transport::InProcessNetwork;
use tellwire::{Node, RemoteRef};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

#[path = "common/mod.rs"]
mod common;

#[derive(Serialize, Deserialize)]
struct Note {
    /// A string of 99 bytes, or 100 bytes when encoded.
    text: String,
}

tellwire::remote_messages! {
    table NOTES, codec = tellwire::codec::Bincode;
    "bench.v1.Note" => Note,
}

fn main() -> Result<(), Box<dyn Error>> {
    let paths = argument("--paths")?;
    let peers = argument("--peers")?;
    let table = common::manifests::<Note>(argument("--manifests")?);
    let registry = CodecRegistry::from_tables(&[NOTES, table])?;
    let runtime = Builder::new_current_thread().enable_all().start_paused(true).build()?;
    let arrived = Arc::new(AtomicU64::new(0));
    let network = InProcessNetwork::new();
    let (sender, receiver) = runtime.block_on(nodes(&network, &registry, &arrived))?;
    for path in 0..paths {
        receiver.register(format!("/user/idle-{path}"), |_: Note| {})?;
    }
    let idle = runtime.block_on(connect(&network, &registry, &sender, peers))?;
    let notes = {
        let _guard = runtime.enter();
        sender.resolve(receiver.path("/user/notes")?)?
    };
    let note = Note { text: "x".repeat(99) };
    tell(&notes, &note)?;
    arrive(&runtime, &arrived, PER_ROUND);
    for round in 1..=ROUNDS {
        tell_round(&notes, &note)?;
        arrive_round(&runtime, &arrived, (round + 1) * PER_ROUND);
    }
    let echo = {
        let _guard = runtime.enter();
        Arc::new(sender.resolve(receiver.path("/user/echo")?)?)
    };
    ask(&runtime, &echo, ASKERS, PER_ROUND)?;
    let is_wanted = |round| option("--round").is_none_or(|wanted| wanted == round);
    if is_wanted("ask_round") {
        ask_round(&runtime, &echo, ROUNDS * PER_ROUND)?;
    }
    if is_wanted("ask_alone_round") {
        ask_alone_round(&runtime, &echo, ROUNDS * PER_ROUND)?;
    }
    println!("{} tells and as many asks", ROUNDS * PER_ROUND);
    drop(idle);
    runtime.block_on(async {
        sender.shutdown(TIMEOUT).await;
        receiver.shutdown(TIMEOUT).await;
    });
    Ok(())
}

/// Returns the value of the command-line option `name`.
fn option(name: &str) -> Option<String> {
    std::env::args().skip_while(|argument| argument != name).nth(1)
}

/// Returns the numeric value of the command-line option `name`, or 0 if the option is absent.
fn argument(name: &str) -> Result<u64, Box<dyn Error>> {
    Ok(option(name).map_or(Ok(0), |number| number.parse())?)
}

async fn start(
    network: &InProcessNetwork,
    registry: &CodecRegistry,
) -> Result<Node, Box<dyn Error>> {
    let builder = Node::builder("Bench").listen("mem://bench:0").transport(network.clone());
    Ok(builder.registry(registry.clone()).start().await?)
}

/// Starts `peers` additional nodes, and connects `sender` to each with a single tell.
async fn connect(
    network: &InProcessNetwork,
    registry: &CodecRegistry,
    sender: &Node,
    peers: u64,
) -> Result<Vec<Node>, Box<dyn Error>> {
    let mut nodes = Vec::new();
    let received = Arc::new(AtomicU64::new(0));
    for _ in 0..peers {
        let node = start(network, registry).await?;
        let received = Arc::clone(&received);
        node.register("/user/notes", move |_: Note| {
            received.fetch_add(1, Ordering::Relaxed);
        })?;
        sender.resolve(node.path("/user/notes")?)?.tell(&Note { text: String::new() })?;
        nodes.push(node);
    }
    while received.load(Ordering::Relaxed) < peers {
        tokio::task::yield_now().await;
    }
    Ok(nodes)
}

async fn nodes(
    network: &InProcessNetwork,
    registry: &CodecRegistry,
    arrived: &Arc<AtomicU64>,
) -> Result<(Node, Node), Box<dyn Error>> {
    let sender = start(network, registry).await?;
    let receiver = start(network, registry).await?;
    let arrived = Arc::clone(arrived);
    receiver.spawn("/user/notes", move |note: Note, _: &mut Context| {
        std::hint::black_box(note.text);
        arrived.fetch_add(1, Ordering::Relaxed);
        std::future::ready(())
    })?;
    receiver.spawn("/user/echo", async |note: Note, cx: &mut Context| cx.reply(&note))?;
    Ok((sender, receiver))
}

#[inline(never)]
fn tell_round(notes: &RemoteRef, note: &Note) -> Result<(), Box<dyn Error>> {
    tell(notes, note)
}

#[inline(never)]
fn arrive_round(runtime: &Runtime, arrived: &AtomicU64, expected: u64) {
    arrive(runtime, arrived, expected);
}

#[inline(never)]
fn ask_round(runtime: &Runtime, echo: &Arc<RemoteRef>, asks: u64) -> Result<(), Box<dyn Error>> {
    ask(runtime, echo, ASKERS, asks)
}

#[inline(never)]
fn ask_alone_round(
    runtime: &Runtime,
    echo: &Arc<RemoteRef>,
    asks: u64,
) -> Result<(), Box<dyn Error>> {
    ask(runtime, echo, 1, asks)
}

fn tell(notes: &RemoteRef, note: &Note) -> Result<(), Box<dyn Error>> {
    for _ in 0..PER_ROUND {
        notes.tell(note)?;
    }
    Ok(())
}

fn arrive(runtime: &Runtime, arrived: &AtomicU64, expected: u64) {
    runtime.block_on(async {
        while arrived.load(Ordering::Relaxed) < expected {
            tokio::task::yield_now().await;
        }
    });
}

fn ask(
    runtime: &Runtime,
    echo: &Arc<RemoteRef>,
    tasks: u64,
    asks: u64,
) -> Result<(), Box<dyn Error>> {
    runtime.block_on(async {
        let mut askers = JoinSet::new();
        for number in 0..tasks {
            let echo = Arc::clone(echo);
            let share = asks / tasks + u64::from(number < asks % tasks);
            askers.spawn(async move {
                let note = Note { text: "x".repeat(99) };
                for _ in 0..share {
                    let reply: Note = echo.ask(&note, TIMEOUT).await?;
                    std::hint::black_box(reply.text);
                }
                Ok::<_, AskError>(())
            });
        }
        while let Some(asker) = askers.join_next().await {
            asker??;
        }
        Ok(())
    })
}

/// The number of messages per round. A round fits within the receiver's credit and mailbox
/// capacity, so the fast path is measured instead of the backpressure path.
const PER_ROUND: u64 = 2_000;
const ROUNDS: u64 = 10;
const ASKERS: u64 = 64;
const TIMEOUT: Duration = Duration::from_secs(5);
