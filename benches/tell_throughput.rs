//! Tell throughput benchmark: the rate of 100-byte tells between two processes, compared with plain
//! TCP.
//!
//! `cargo bench --bench tell_throughput [-- MESSAGES]`
//!
//! A single sender sends to a single actor over loopback, with default settings. A run ends when
//! the receiver reports that all messages have arrived.
//!
//! The baseline writes prebuilt, length-prefixed frames of 100 bytes, 64 KiB at a time, and its
//! reader parses the frames without copying. Runs of the node and the baseline alternate, so that
//! background load affects both, and their medians are compared.

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

#[path = "common/mod.rs"]
mod common;

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tellwire::node::Context;
use tellwire::{Node, RemoteRef};

use common::{Arguments, BoxError, ChildProcess, per_second};

#[derive(Serialize, Deserialize)]
struct Note {
    /// A string of 99 bytes, or 100 bytes when encoded.
    text: String,
}

/// The query for the number of notes received, and also its reply.
#[derive(Serialize, Deserialize)]
struct Count(u64);

tellwire::remote_messages! {
    table NOTES, codec = tellwire::codec::Bincode;
    "bench.v1.Note" => Note,
    "bench.v1.Count" => Count,
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let arguments = Arguments::read();
    if arguments.contains(RECEIVE) {
        return receive().await;
    }
    compare(arguments.workload_size(MESSAGES, 10_000)).await
}

async fn compare(messages: u64) -> Result<(), BoxError> {
    let mut receiver = ChildProcess::start(&[RECEIVE], None)?;
    let address = receiver.read_line()?;
    let bare_address = receiver.read_line()?;
    let node = Node::builder("Bench").listen("tcp://127.0.0.1:0").start().await?;
    let notes = node.resolve(format!("{address}/user/notes"))?;
    let count = node.resolve(format!("{address}/user/count"))?;
    tell(&notes, &count, messages / 10).await?;
    let mut tells = Vec::new();
    let mut bare = Vec::new();
    for _ in 0..RUNS {
        tells.push(per_second(messages, tell(&notes, &count, messages).await?));
        bare.push(per_second(messages, write(&bare_address, messages)?));
    }
    let tells = median(tells);
    let bare = median(bare);
    println!("tells {tells:.0} msgs/s");
    println!("bare_tcp {bare:.0} msgs/s");
    println!("ratio {:.3}", tells / bare);
    node.shutdown(TIMEOUT).await;
    Ok(())
}

/// Sends the tells, polls until all have arrived, and returns the elapsed time.
async fn tell(notes: &RemoteRef, count: &RemoteRef, messages: u64) -> Result<Duration, BoxError> {
    let Count(before) = count.ask(&Count(0), TIMEOUT).await?;
    let note = Note { text: "x".repeat(PAYLOAD_BYTES - 1) };
    let started = Instant::now();
    for _ in 0..messages {
        notes.send(&note).await?;
    }
    // The count query goes to a different actor, and can overtake notes that are waiting for
    // credit.
    loop {
        let Count(after) = count.ask(&Count(0), TIMEOUT).await?;
        match after - before {
            arrived if arrived == messages => return Ok(started.elapsed()),
            arrived if arrived > messages => {
                return Err(format!("too many messages: {arrived} arrived").into());
            }
            _ if started.elapsed() > TIMEOUT => {
                return Err(format!("timed out waiting for messages: {after} arrived").into());
            }
            _ => {}
        }
    }
}

/// Writes prebuilt frames to a plain socket, and returns the time until the reader confirms their
/// count.
fn write(address: &str, messages: u64) -> Result<Duration, BoxError> {
    let mut stream = TcpStream::connect(address)?;
    let frame = [&u32::try_from(PAYLOAD_BYTES)?.to_be_bytes()[..], &[b'x'; PAYLOAD_BYTES]].concat();
    let per_write = 64 * 1024 / frame.len();
    let frames = frame.repeat(per_write);
    let writes = messages / per_write as u64;
    let started = Instant::now();
    for _ in 0..writes {
        stream.write_all(&frames)?;
    }
    stream.write_all(&frame.repeat(usize::try_from(messages % per_write as u64)?))?;
    stream.shutdown(std::net::Shutdown::Write)?;
    let mut arrived = [0; 8];
    stream.read_exact(&mut arrived)?;
    let arrived = u64::from_be_bytes(arrived);
    if arrived == messages {
        Ok(started.elapsed())
    } else {
        Err(format!("wrong message count: {arrived} arrived").into())
    }
}

async fn receive() -> Result<(), BoxError> {
    let node = Node::builder("Bench").listen("tcp://127.0.0.1:0").start().await?;
    let arrived = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&arrived);
    node.register("/user/notes", move |_: Note| {
        counter.fetch_add(1, Ordering::Relaxed);
    })?;
    node.spawn("/user/count", move |_: Count, cx: &mut Context| {
        let replied = cx.reply(&Count(arrived.load(Ordering::Relaxed)));
        std::future::ready(replied)
    })?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    println!("{}\n{}", node.address(), listener.local_addr()?);
    std::thread::spawn(move || listener.incoming().try_for_each(|stream| read(stream?)));
    tokio::task::spawn_blocking(|| std::io::stdin().read_to_end(&mut Vec::new())).await??;
    node.shutdown(TIMEOUT).await;
    Ok(())
}

/// Counts frames without copying, and replies with the total at the end of the stream.
fn read(mut stream: TcpStream) -> std::io::Result<()> {
    let mut buffer = vec![0; 256 * 1024];
    let mut filled = 0;
    let mut frames = 0_u64;
    loop {
        let bytes = stream.read(buffer.get_mut(filled..).unwrap_or_default())?;
        if bytes == 0 {
            return stream.write_all(&frames.to_be_bytes());
        }
        filled += bytes;
        let mut consumed = 0;
        while let Some(frame) = frame(buffer.get(consumed..filled).unwrap_or_default()) {
            std::hint::black_box(frame);
            consumed += PREFIX_BYTES + frame.len();
            frames += 1;
        }
        buffer.copy_within(consumed..filled, 0);
        filled -= consumed;
    }
}

fn frame(bytes: &[u8]) -> Option<&[u8]> {
    let (length, rest) = bytes.split_first_chunk::<PREFIX_BYTES>()?;
    rest.get(..usize::try_from(u32::from_be_bytes(*length)).ok()?)
}

fn median(mut samples: Vec<f64>) -> f64 {
    samples.sort_by(f64::total_cmp);
    println!("  {samples:.0?}");
    samples.get(samples.len() / 2).copied().unwrap_or_default()
}

const RECEIVE: &str = "receive";
const RUNS: usize = 5;
const MESSAGES: u64 = 5_000_000;
const PAYLOAD_BYTES: usize = 100;
const PREFIX_BYTES: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(60);
