//! Transport benchmark: a node's throughput over TCP, TLS and QUIC, and the cost of encryption.
//!
//! `cargo bench --features tls,quic --bench transports [-- tls|quic]`
//!
//! Two processes communicate over loopback. For each transport, a node sends messages to an actor.
//! The baseline writes the same number of bytes to a raw link of the same transport, 64 KiB at a
//! time, and its receiver only counts the bytes. The runs are interleaved, and their medians are
//! compared.
//!
//! Finally, many nodes each send a single ask and then stay idle, to measure the receiver's memory
//! per link.
#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

mod common;

use std::io::BufRead;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use common::{Arguments, BoxError, ChildProcess, median, per_second, resident_bytes};
use serde::{Deserialize, Serialize};
use tellwire::node::{Context, NodeBuilder};
use tellwire::transport::{Identity, Link, Quic, TcpTransport, Tls, Transport};
use tellwire::{Address, Node, RemoteRef};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

#[derive(Serialize, Deserialize)]
struct Note(String);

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
        return receive(Path::new(&std::env::args().next_back().unwrap_or_default())).await;
    }
    let directory = tempfile::tempdir()?;
    let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    std::fs::write(directory.path().join(CERTIFICATE), certified.cert.pem())?;
    std::fs::write(directory.path().join(KEY), certified.signing_key.serialize_pem())?;
    let path =
        directory.path().to_str().ok_or("the temporary directory's path is not valid UTF-8")?;
    let mut child = ChildProcess::start(&[RECEIVE, path], None)?;
    let has_filter = ENCRYPTED_SCHEMES.iter().any(|scheme| arguments.contains(scheme));
    let mut benches = Vec::new();
    for scheme in SCHEMES {
        let node = child.read_line()?;
        let bare = child.read_line()?;
        if scheme == "tcp" || !has_filter || arguments.contains(scheme) {
            benches.push(
                TransportBench::new(scheme, &node, bare.parse()?, identity(directory.path())?)
                    .await?,
            );
        }
    }
    println!("message     network   bare GB/s   node GB/s   node/bare   node/tcp");
    for (size, messages) in [(100, 1_000_000), (1024, 200_000), (64 * 1024, 4_000)] {
        compare(&mut benches, size, messages / arguments.divisor()).await?;
    }
    let peers = IDLE_PEERS / usize::try_from(arguments.divisor().min(100))?;
    for TransportBench { scheme, count, .. } in &benches {
        let before: u64 = child.request("memory")?.parse()?;
        let mut idle = Vec::new();
        for _ in 0..peers {
            let node = builder_for(scheme, identity(directory.path())?).0.start().await?;
            node.resolve(count.path())?.ask::<_, Count>(&Count(0), TIMEOUT).await?;
            idle.push(node);
        }
        let after: u64 = child.request("memory")?.parse()?;
        let kib = after.saturating_sub(before) / 1024 / u64::try_from(peers)?;
        println!("{scheme}: {kib} KiB per link with {peers} idle links");
    }
    Ok(())
}

async fn compare(
    benches: &mut [TransportBench],
    size: usize,
    messages: u64,
) -> Result<(), BoxError> {
    for round in 0..=ROUNDS {
        for bench in &mut *benches {
            let bare = bench.write_raw(size, messages).await?;
            let node = bench.tell(size, messages).await?;
            // The first round is a warm-up.
            if round == 0 {
                (bench.bare, bench.node) = (Vec::new(), Vec::new());
            } else {
                bench.bare.push(bare);
                bench.node.push(node);
            }
        }
    }
    let tcp_rate = benches.first().map_or(0.0, |bench| median(bench.node.clone()));
    for bench in benches {
        let bare = median(bench.bare.clone());
        let node = median(bench.node.clone());
        let TransportBench { scheme, .. } = bench;
        let to_bare = node / bare;
        let to_tcp = node / tcp_rate;
        let [bare, node] = [bare, node].map(|rate| rate / 1e9);
        println!(
            "{size:>7}     {scheme:<7} {bare:>11.2} {node:>11.2} {to_bare:>11.2} {to_tcp:>10.2}"
        );
    }
    Ok(())
}

/// A transport under test, with the state of both the baseline and the node measurement.
struct TransportBench {
    scheme: &'static str,
    transport: Arc<dyn Transport>,
    /// The address of the baseline's listener.
    raw_address: Address,
    _node: Node,
    notes: RemoteRef,
    count: RemoteRef,
    /// The throughput of each round in bytes per second, for the baseline (`bare`) and the node.
    bare: Vec<f64>,
    node: Vec<f64>,
}

impl TransportBench {
    async fn new(
        scheme: &'static str,
        node: &str,
        raw_address: Address,
        identity: Identity,
    ) -> Result<Self, BoxError> {
        let (builder, transport) = builder_for(scheme, identity);
        let sender = builder.start().await?;
        let notes = sender.resolve(format!("{node}/user/notes"))?;
        let count = sender.resolve(format!("{node}/user/count"))?;
        let bare = Vec::new();
        let node = Vec::new();
        Ok(Self { scheme, transport, raw_address, _node: sender, notes, count, bare, node })
    }

    /// Writes the total size of the messages to a raw link, and returns the throughput in bytes per
    /// second.
    async fn write_raw(&self, size: usize, messages: u64) -> Result<f64, BoxError> {
        let started = Instant::now();
        let (mut reader, mut writer) = self.transport.dial(&self.raw_address).await?.split();
        let chunk = vec![b'x'; WRITE_BYTES];
        let total_bytes = u64::try_from(size)? * messages;
        for _ in 0..total_bytes.div_ceil(WRITE_BYTES as u64) {
            writer.write_all(&chunk).await?;
        }
        writer.shutdown().await?;
        let arrived = reader.read_u64().await?;
        Ok(per_second(arrived, started.elapsed()))
    }

    /// Sends the messages to the actor, and returns the payload throughput in bytes per second.
    async fn tell(&self, size: usize, messages: u64) -> Result<f64, BoxError> {
        let Count(before) = self.count.ask(&Count(0), TIMEOUT).await?;
        let started = Instant::now();
        let note = Note("x".repeat(size));
        for _ in 0..messages {
            self.notes.send(&note).await?;
        }
        loop {
            let Count(arrived) = self.count.ask(&Count(0), TIMEOUT).await?;
            if arrived >= before + messages {
                return Ok(per_second(u64::try_from(size)? * messages, started.elapsed()));
            }
            if started.elapsed() > TIMEOUT {
                return Err("some messages were lost".into());
            }
        }
    }
}

/// Starts a node and a baseline listener on each transport, and prints their addresses. Then
/// answers each input line with the resident memory in bytes.
async fn receive(directory: &Path) -> Result<(), BoxError> {
    let mut nodes = Vec::new();
    for scheme in SCHEMES {
        let (builder, transport) = builder_for(scheme, identity(directory)?);
        let arrived = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&arrived);
        let notes = move |note: Note, _: &mut Context| {
            std::hint::black_box(note.0);
            arrived.fetch_add(1, Ordering::Relaxed);
            std::future::ready(())
        };
        let count = move |_: Count, cx: &mut Context| {
            std::future::ready(cx.reply(&Count(counted.load(Ordering::Relaxed))))
        };
        let node = builder.spawn("/user/notes", notes).spawn("/user/count", count).start().await?;
        let mut listener = transport.listen(&format!("{scheme}://127.0.0.1:0").parse()?).await?;
        println!("{}\n{}", node.address(), listener.endpoint().with_system(SYSTEM)?);
        nodes.push(node);
        tokio::spawn(async move {
            while let Ok(link) = listener.accept().await {
                tokio::spawn(count_bytes(link));
            }
        });
    }
    let answers = tokio::task::spawn_blocking(|| {
        for _ in std::io::stdin().lock().lines() {
            println!("{}", resident_bytes());
        }
    });
    Ok(answers.await?)
}

async fn count_bytes(link: Link) -> Result<(), BoxError> {
    let (mut reader, mut writer) = link.split();
    let mut buffer = vec![0; 2 * WRITE_BYTES];
    let mut arrived = 0;
    loop {
        match reader.read(&mut buffer).await? {
            0 => break,
            bytes => arrived += u64::try_from(bytes)?,
        }
    }
    writer.write_u64(arrived).await?;
    Ok(writer.shutdown().await?)
}

/// Returns a node builder for `scheme`, together with the corresponding transport.
fn builder_for(scheme: &str, identity: Identity) -> (NodeBuilder, Arc<dyn Transport>) {
    let builder = Node::builder(SYSTEM).listen(format!("{scheme}://127.0.0.1:0"));
    match scheme {
        "tls" => {
            let tls = Tls::new(identity);
            (builder.transport(tls.clone()), Arc::new(tls))
        }
        "quic" => {
            let quic = Quic::new(identity);
            (builder.transport(quic.clone()), Arc::new(quic))
        }
        _ => (builder, Arc::new(TcpTransport::new())),
    }
}

fn identity(directory: &Path) -> Result<Identity, BoxError> {
    let certificate = directory.join(CERTIFICATE);
    Ok(Identity::from_pem_files(&certificate, directory.join(KEY), &certificate)?)
}

const SYSTEM: &str = "Bench";
const RECEIVE: &str = "receive";
const SCHEMES: [&str; 3] = ["tcp", "tls", "quic"];
const ENCRYPTED_SCHEMES: [&str; 2] = ["tls", "quic"];
const CERTIFICATE: &str = "node.pem";
const KEY: &str = "node.key";
const ROUNDS: usize = 5;
const IDLE_PEERS: usize = 300;
const WRITE_BYTES: usize = 64 * 1024;
const TIMEOUT: Duration = Duration::from_secs(60);
