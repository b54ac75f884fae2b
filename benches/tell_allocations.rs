//! Allocation benchmark: the number of heap allocations per tell on a warmed-up link.
//!
//! `cargo bench --bench tell_allocations`
//!
//! Both nodes run on a single thread, so allocations during the tell loop belong to the sender
//! alone. A second count continues until the messages have arrived. The second count includes the
//! writer, the reader, the dispatcher and the 100-byte string of each decoded message. The
//! benchmark fails if `tell` allocates.

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

use std::alloc::System;
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use tellwire::codec::{CodecEntry, CodecRegistry};
use tellwire::{Node, RemoteRef};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

#[derive(Serialize, Deserialize)]
struct Note {
    text: String,
}

tellwire::remote_messages! {
    table NOTES, codec = tellwire::codec::Bincode;
    "bench.v1.Note" => Note,
}

/// A message type registered only on the receiver, to make the two registries differ.
#[derive(Serialize, Deserialize)]
struct Other;

tellwire::remote_messages! {
    table OTHERS, codec = tellwire::codec::Bincode;
    "bench.v1.Other" => Other,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    println!("receiver with the same registry");
    measure(&[NOTES]).await?;
    println!("receiver with a different registry, which requires a manifest lookup");
    measure(&[NOTES, OTHERS]).await
}

async fn measure(tables: &[&'static [CodecEntry]]) -> Result<(), Box<dyn Error>> {
    let registry = CodecRegistry::from_tables(tables)?;
    let receiver = Node::builder("Bench").listen("tcp://127.0.0.1:0").registry(registry);
    let receiver = receiver.start().await?;
    let arrived = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&arrived);
    receiver.register("/user/notes", move |_: Note| {
        counter.fetch_add(1, Ordering::Relaxed);
    })?;
    let sender = Node::builder("Bench").listen("tcp://127.0.0.1:0").codecs(NOTES).start().await?;
    let notes = sender.resolve(receiver.path("/user/notes")?)?;

    let mut sent = 0;
    for _ in 0..WARM_UP_ROUNDS {
        sent += round(&notes, &arrived, sent).await?.tells;
    }
    let mut sender_allocations = 0;
    let region = Region::new(ALLOCATOR);
    let warm_up = sent;
    while sent < warm_up + MEASURED_TELLS {
        let round = round(&notes, &arrived, sent).await?;
        sent += round.tells;
        sender_allocations += round.allocations;
    }
    let total = allocations(&region);
    println!("sender {:.6} allocations/tell", per_message(sender_allocations, sent - warm_up));
    println!("total {:.6} allocations/tell", per_message(total, sent - warm_up));

    sender.shutdown(SHUTDOWN_TIMEOUT).await;
    receiver.shutdown(SHUTDOWN_TIMEOUT).await;
    if sender_allocations == 0 { Ok(()) } else { Err("a warm tell allocates".into()) }
}

/// The number of tells in a round, and the allocations made by the `tell` calls.
struct Round {
    tells: u64,
    allocations: usize,
}

/// Sends a round of tells that fits within the available credit, then waits for their arrival.
async fn round(
    notes: &RemoteRef,
    arrived: &AtomicU64,
    before: u64,
) -> Result<Round, Box<dyn Error>> {
    let note = Note { text: "x".repeat(99) };
    let region = Region::new(ALLOCATOR);
    for _ in 0..PER_ROUND {
        notes.tell(&note)?;
    }
    let allocations = allocations(&region);
    while arrived.load(Ordering::Relaxed) < before + PER_ROUND {
        tokio::task::yield_now().await;
    }
    // Let the receiver grant new credit before the next round. Tells without credit are held in a
    // growing buffer, which allocates.
    tokio::time::sleep(Duration::from_millis(1)).await;
    Ok(Round { tells: PER_ROUND, allocations })
}

fn allocations(region: &Region<'_, System>) -> usize {
    let change = region.change();
    change.allocations + change.reallocations
}

#[expect(clippy::cast_precision_loss, reason = "the result is only displayed")]
fn per_message(allocations: usize, messages: u64) -> f64 {
    allocations as f64 / messages as f64
}

const PER_ROUND: u64 = 1_000;
const WARM_UP_ROUNDS: u64 = 5;
const MEASURED_TELLS: u64 = 100_000;
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
