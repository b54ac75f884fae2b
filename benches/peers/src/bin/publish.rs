//! Compares publishing with `nats-server` and `redis-server`: one publisher and two subscriber
//! processes, with messages of 100 bytes. `README.md` describes the method.
//!
//! ```text
//! publish [RUNS]                      prints a table of medians
//! publish subscribe SYSTEM ADDRESS    a subscriber, which reports its progress on standard output
//! ```

#![forbid(unsafe_code)]

use std::io::{BufRead, BufReader as StdReader};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use tellwire::group::{Group, Published, Subscription};
use tellwire::{Node, RemoteMessage};
use tellwire_peers::Failure;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, BufWriter};
use tokio::net::TcpStream;
use tokio::sync::watch;

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["subscribe", system, address] => {
            tokio::spawn(subscribe(system.to_owned(), address.to_owned())).await?
        }
        [runs] => tokio::spawn(compare(runs.parse()?)).await?,
        _ => tokio::spawn(compare(5)).await?,
    }
}

async fn compare(runs: usize) -> Result<(), Failure> {
    let mut results = SYSTEMS.map(|_| (Vec::new(), Vec::new()));
    for _ in 0..runs {
        for (system, (rates, latencies)) in SYSTEMS.into_iter().zip(&mut results) {
            let (rate, latency) = measure(system).await?;
            rates.push(rate);
            latencies.push(latency);
        }
    }
    println!("| System | Deliveries per second | Median latency |\n|---|---:|---:|");
    for (system, (rates, latencies)) in SYSTEMS.into_iter().zip(results) {
        println!("| {system} | {:.2} M | {:.0} µs |", median(rates) / 1e6, median(latencies));
    }
    Ok(())
}

/// Returns the deliveries per second, and the median latency in microseconds.
async fn measure(system: &str) -> Result<(f64, f64), Failure> {
    let (mut publisher, address) = Publisher::start(system).await?;
    let mut subscribers =
        [Subscriber::start(system, &address)?, Subscriber::start(system, &address)?];
    wait_for(&mut subscribers, 0).await?;
    for sequence in 0..PINGS {
        publisher.publish(Note::new(sequence, nanos())).await?;
        publisher.flush().await?;
        wait_for(&mut subscribers, sequence + 1).await?;
    }
    let began = Instant::now();
    for step in (PINGS..PINGS + FLOOD).step_by(usize::try_from(STEP)?) {
        wait_for(&mut subscribers, (step + STEP).saturating_sub(WINDOW)).await?;
        for sequence in step..step + STEP {
            publisher.publish(Note::new(sequence, 0)).await?;
        }
        publisher.flush().await?;
    }
    wait_for(&mut subscribers, PINGS + FLOOD).await?;
    let rate = (2 * FLOOD) as f64 / began.elapsed().as_secs_f64();
    let latencies = subscribers.iter().filter_map(|it| it.progress.borrow().map(|(_, it)| it));
    Ok((rate, latencies.sum::<f64>() / 2.0))
}

/// Waits until each subscriber has received `count` messages.
async fn wait_for(subscribers: &mut [Subscriber], count: u64) -> Result<(), Failure> {
    for Subscriber { progress, .. } in subscribers {
        let reached = progress.wait_for(|it| it.is_some_and(|(received, _)| received >= count));
        tokio::time::timeout(Duration::from_secs(30), reached).await??;
    }
    Ok(())
}

/// Receives all messages in order, and prints the count and the median latency.
async fn subscribe(system: String, address: String) -> Result<(), Failure> {
    let mut source = Source::connect(&system, &address).await?;
    let mut latencies = Vec::new();
    let mut latency = 0.0;
    println!("0 0");
    for count in 1.. {
        let note = source.next().await?;
        if note.sequence + 1 != count {
            return Err("a message was lost".into());
        } else if count <= PINGS {
            latencies.push((nanos() - note.sent_at) as f64 / 1e3);
        }
        if count == PINGS {
            latency = median(std::mem::take(&mut latencies));
        }
        if count <= PINGS || count % STEP == 0 {
            println!("{count} {latency}");
        }
    }
    Ok(())
}

#[derive(Serialize, Deserialize, RemoteMessage)]
#[remote(manifest = "bench.v1.Note")]
struct Note {
    sequence: u64,
    sent_at: u64,
    text: String,
}

impl Note {
    fn new(sequence: u64, sent_at: u64) -> Self {
        Self { sequence, sent_at, text: "x".repeat(BYTES - 16) }
    }
}

enum Publisher {
    Node {
        room: Group,
        _node: Node,
    },
    Broker {
        header: &'static [u8],
        socket: BufWriter<tokio::net::tcp::OwnedWriteHalf>,
        _server: Process,
    },
}

impl Publisher {
    /// Returns the publisher, and the address for the subscribers.
    async fn start(system: &str) -> Result<(Self, String), Failure> {
        if system == "tellwire" {
            let node = Node::builder("Bench").listen("tcp://127.0.0.1:0").start().await?;
            let address = node.address().to_string();
            return Ok((Self::Node { room: node.group("room"), _node: node }, address));
        }
        let address = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        let port = address.port().to_string();
        let (arguments, header): (&[&str], &[u8]) = match system {
            "nats-server" => (&["-a", "127.0.0.1", "-p", &port], b"PUB room 100\r\n"),
            _ => (
                &["--bind", "127.0.0.1", "--port", &port, "--save", ""],
                b"*3\r\n$7\r\nPUBLISH\r\n$4\r\nroom\r\n$100\r\n",
            ),
        };
        let mut server = Command::new(system);
        let server =
            Process(server.args(arguments).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
        let (mut replies, socket) = connect(system, &address.to_string()).await?.into_split();
        tokio::spawn(async move { tokio::io::copy(&mut replies, &mut tokio::io::sink()).await });
        let socket = BufWriter::with_capacity(BUFFER_BYTES, socket);
        Ok((Self::Broker { header, socket, _server: server }, address.to_string()))
    }

    async fn publish(&mut self, note: Note) -> Result<(), Failure> {
        match self {
            Self::Node { room, .. } => Ok(room.publish(&note)?),
            Self::Broker { header, socket, .. } => {
                let numbers = [note.sequence, note.sent_at].map(u64::to_le_bytes);
                let mut frame = [0; 256];
                let mut length = 0;
                for part in [header, numbers.as_flattened(), note.text.as_bytes(), b"\r\n"] {
                    frame[length..length + part.len()].copy_from_slice(part);
                    length += part.len();
                }
                Ok(socket.write_all(&frame[..length]).await?)
            }
        }
    }

    async fn flush(&mut self) -> Result<(), Failure> {
        match self {
            Self::Node { .. } => tokio::task::yield_now().await,
            Self::Broker { socket, .. } => socket.flush().await?,
        }
        Ok(())
    }
}

enum Source {
    Node {
        feed: Subscription<Note>,
        _node: Node,
    },
    /// Each message is `frame.len()` bytes long, and ends with its payload and a line break.
    Broker {
        socket: BufReader<TcpStream>,
        frame: Vec<u8>,
    },
}

impl Source {
    async fn connect(system: &str, address: &str) -> Result<Self, Failure> {
        if system == "tellwire" {
            let node = Node::builder("Bench").listen("tcp://127.0.0.1:0").seeds([address]);
            let node = node.start().await?;
            node.cluster().when_up().await?;
            let feed = node.group("room").subscribe().capacity(4 << 20).await?;
            return Ok(Self::Node { feed, _node: node });
        }
        let (request, confirmation, header) = match system {
            "nats-server" => ("SUB room 1\r\nPING\r\n", "PONG\r\n", "MSG room 1 100\r\n"),
            _ => ("SUBSCRIBE room\r\n", ":1\r\n", "*3\r\n$7\r\nmessage\r\n$4\r\nroom\r\n$100\r\n"),
        };
        let mut socket = BufReader::with_capacity(BUFFER_BYTES, connect(system, address).await?);
        socket.write_all(request.as_bytes()).await?;
        let mut line = String::new();
        while line != confirmation {
            line.clear();
            if socket.read_line(&mut line).await? == 0 {
                return Err("the broker has closed the connection".into());
            }
        }
        Ok(Self::Broker { socket, frame: vec![0; header.len() + BYTES + 2] })
    }

    async fn next(&mut self) -> Result<Note, Failure> {
        match self {
            Self::Node { feed, .. } => match feed.next().await {
                Some(Published::Message(note)) => Ok(note),
                _ => Err("the subscription has a gap".into()),
            },
            Self::Broker { socket, frame } => {
                // NATS checks its clients with a line between two messages.
                while socket.fill_buf().await?.first() == Some(&b'P') {
                    socket.read_line(&mut String::new()).await?;
                    socket.write_all(b"PONG\r\n").await?;
                }
                socket.read_exact(frame).await?;
                let payload = &frame[frame.len() - BYTES - 2..frame.len() - 2];
                Ok(Note {
                    sequence: u64::from_le_bytes(payload[..8].try_into()?),
                    sent_at: u64::from_le_bytes(payload[8..16].try_into()?),
                    text: String::from_utf8(payload[16..].to_vec())?,
                })
            }
        }
    }
}

/// Connects to a broker that may still be starting.
async fn connect(system: &str, address: &str) -> Result<TcpStream, Failure> {
    for _ in 0..500 {
        if let Ok(mut socket) = TcpStream::connect(address).await {
            socket.set_nodelay(true)?;
            if system == "nats-server" {
                socket.write_all(b"CONNECT {\"verbose\":false}\r\n").await?;
            }
            return Ok(socket);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Err(format!("{system} did not start").into())
}

struct Subscriber {
    /// The number of received messages and their median latency, once the subscription has begun.
    progress: watch::Receiver<Option<(u64, f64)>>,
    _process: Process,
}

impl Subscriber {
    fn start(system: &str, address: &str) -> Result<Self, Failure> {
        let mut command = Command::new(std::env::current_exe()?);
        let mut child =
            command.args(["subscribe", system, address]).stdout(Stdio::piped()).spawn()?;
        let output = StdReader::new(child.stdout.take().ok_or("no output")?);
        let (sender, progress) = watch::channel(None);
        std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                let (count, latency) = line.split_once(' ').unwrap_or_default();
                sender.send_replace(count.parse().ok().zip(latency.parse().ok()));
            }
        });
        Ok(Self { progress, _process: Process(child) })
    }
}

/// A child process that is killed when the value is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

fn nanos() -> u64 {
    let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(time.as_nanos()).unwrap_or_default()
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

const SYSTEMS: [&str; 3] = ["tellwire", "nats-server", "redis-server"];
const BYTES: usize = 100;
const BUFFER_BYTES: usize = 64 * 1024;
/// The messages that are sent one at a time, to measure the latency.
const PINGS: u64 = 4_000;
/// The messages that are sent to measure the rate.
const FLOOD: u64 = 2_000_000;
/// The messages between two reports of a subscriber.
const STEP: u64 = 2_000;
/// The most messages that a subscriber has not reported yet.
const WINDOW: u64 = 16_000;
