//! Transport benchmark: a node's throughput over TCP, TLS and QUIC, and the cost of encryption.
//!
//! `cargo bench --features tls,quic --bench networks [-- tls|quic]`
//!
//! Two processes communicate over loopback. For each transport, a node sends messages to an actor.
//! The baseline writes the same number of bytes to a raw link of the same transport, 64 KiB at a
//! time, and its receiver only counts the bytes. The runs are interleaved, and their medians are
//! compared.
//!
//! Finally, many nodes each send a single ask and then stay idle, to measure the receiver's memory
//! per link.
#![expect(clippy::print_stdout, reason = "its output is its use")]

mod common;

use std::io::BufRead;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use common::{Arguments, Failure, Second, median, per_second, resident};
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
async fn main() -> Result<(), Failure> {
    let arguments = Arguments::read();
    if arguments.is(RECEIVE) {
        return receive(Path::new(&std::env::args().next_back().unwrap_or_default())).await;
    }
    let folder = tempfile::tempdir()?;
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    std::fs::write(folder.path().join(CERTIFICATE), made.cert.pem())?;
    std::fs::write(folder.path().join(KEY), made.signing_key.serialize_pem())?;
    let path = folder.path().to_str().ok_or("a strange folder")?;
    let mut second = Second::start(&[RECEIVE, path], None)?;
    let is_alone = ENCRYPTED.iter().any(|network| arguments.is(network));
    let mut ways = Vec::new();
    for scheme in NETWORKS {
        let (node, bare) = (second.line()?, second.line()?);
        if scheme == "tcp" || !is_alone || arguments.is(scheme) {
            ways.push(Way::new(scheme, &node, bare.parse()?, identity(folder.path())?).await?);
        }
    }
    println!("message     network   bare GB/s   node GB/s   node/bare   node/tcp");
    for (size, messages) in [(100, 1_000_000), (1024, 200_000), (64 * 1024, 4_000)] {
        compare(&mut ways, size, messages / arguments.divisor()).await?;
    }
    let peers = IDLE / usize::try_from(arguments.divisor().min(100))?;
    for Way { scheme, count, .. } in &ways {
        let before: u64 = second.ask("memory")?.parse()?;
        let mut idle = Vec::new();
        for _ in 0..peers {
            let node = on(scheme, identity(folder.path())?).0.start().await?;
            node.resolve(count.path())?.ask::<_, Count>(&Count(0), WAIT).await?;
            idle.push(node);
        }
        let after: u64 = second.ask("memory")?.parse()?;
        let kib = after.saturating_sub(before) / 1024 / u64::try_from(peers)?;
        println!("{scheme}: {kib} KiB for each of {peers} idle links");
    }
    Ok(())
}

async fn compare(ways: &mut [Way], size: usize, messages: u64) -> Result<(), Failure> {
    for round in 0..=ROUNDS {
        for way in &mut *ways {
            let (bare, node) = (way.fill(size, messages).await?, way.tell(size, messages).await?);
            // The first round is a warm-up.
            if round == 0 {
                (way.bare, way.node) = (Vec::new(), Vec::new());
            } else {
                way.bare.push(bare);
                way.node.push(node);
            }
        }
    }
    let plain = ways.first().map_or(0.0, |way| median(way.node.clone()));
    for way in ways {
        let (bare, node) = (median(way.bare.clone()), median(way.node.clone()));
        let Way { scheme, .. } = way;
        let (to_bare, to_tcp) = (node / bare, node / plain);
        let [bare, node] = [bare, node].map(|rate| rate / 1e9);
        println!(
            "{size:>7}     {scheme:<7} {bare:>11.2} {node:>11.2} {to_bare:>11.2} {to_tcp:>10.2}"
        );
    }
    Ok(())
}

/// A transport under test, with the state of both the baseline and the node measurement.
struct Way {
    scheme: &'static str,
    transport: Arc<dyn Transport>,
    /// The address of the baseline's listener.
    to: Address,
    _node: Node,
    notes: RemoteRef,
    count: RemoteRef,
    /// The throughput of each round in bytes per second, for the baseline (`bare`) and the node.
    bare: Vec<f64>,
    node: Vec<f64>,
}

impl Way {
    async fn new(
        scheme: &'static str,
        node: &str,
        to: Address,
        identity: Identity,
    ) -> Result<Self, Failure> {
        let (builder, transport) = on(scheme, identity);
        let own = builder.start().await?;
        let notes = own.resolve(format!("{node}/user/notes"))?;
        let count = own.resolve(format!("{node}/user/count"))?;
        let (bare, node) = (Vec::new(), Vec::new());
        Ok(Self { scheme, transport, to, _node: own, notes, count, bare, node })
    }

    /// Writes the total size of the messages to a raw link, and returns the throughput in bytes per
    /// second.
    async fn fill(&self, size: usize, messages: u64) -> Result<f64, Failure> {
        let begun = Instant::now();
        let (mut reader, mut writer) = self.transport.dial(&self.to).await?.split();
        let (piece, wanted) = (vec![b'x'; WRITE], u64::try_from(size)? * messages);
        for _ in 0..wanted.div_ceil(WRITE as u64) {
            writer.write_all(&piece).await?;
        }
        writer.shutdown().await?;
        let arrived = reader.read_u64().await?;
        Ok(per_second(arrived, begun.elapsed()))
    }

    /// Sends the messages to the actor, and returns the payload throughput in bytes per second.
    async fn tell(&self, size: usize, messages: u64) -> Result<f64, Failure> {
        let Count(before) = self.count.ask(&Count(0), WAIT).await?;
        let (begun, note) = (Instant::now(), Note("x".repeat(size)));
        for _ in 0..messages {
            self.notes.send(&note).await?;
        }
        loop {
            let Count(arrived) = self.count.ask(&Count(0), WAIT).await?;
            if arrived >= before + messages {
                return Ok(per_second(u64::try_from(size)? * messages, begun.elapsed()));
            }
            if begun.elapsed() > WAIT {
                return Err("some were lost".into());
            }
        }
    }
}

/// Starts a node and a baseline listener on each transport, and prints their addresses. Then
/// answers each input line with the resident memory in bytes.
async fn receive(folder: &Path) -> Result<(), Failure> {
    let mut nodes = Vec::new();
    for scheme in NETWORKS {
        let (builder, transport) = on(scheme, identity(folder)?);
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
        std::io::stdin().lock().lines().for_each(|_| println!("{}", resident()));
    });
    Ok(answers.await?)
}

async fn count_bytes(link: Link) -> Result<(), Failure> {
    let (mut reader, mut writer) = link.split();
    let (mut buffer, mut arrived) = (vec![0; 2 * WRITE], 0);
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
fn on(scheme: &str, identity: Identity) -> (NodeBuilder, Arc<dyn Transport>) {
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

fn identity(folder: &Path) -> Result<Identity, Failure> {
    let certificate = folder.join(CERTIFICATE);
    Ok(Identity::from_pem_files(&certificate, folder.join(KEY), &certificate)?)
}

const SYSTEM: &str = "Bench";
const RECEIVE: &str = "receive";
const NETWORKS: [&str; 3] = ["tcp", "tls", "quic"];
const ENCRYPTED: [&str; 2] = ["tls", "quic"];
const CERTIFICATE: &str = "node.pem";
const KEY: &str = "node.key";
const ROUNDS: usize = 5;
const IDLE: usize = 300;
const WRITE: usize = 64 * 1024;
const WAIT: Duration = Duration::from_secs(60);
