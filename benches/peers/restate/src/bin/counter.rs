//! The counter as a persistent entity behind a minimal HTTP/1.1 server.
//!
//! The arguments are the HTTP address, the progress address, and a file or a PostgreSQL URL.

use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result, bail};
use tellwire::prelude::*;
use tellwire_peers_restate::{http, progress};
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

const ASK_TIMEOUT: Duration = Duration::from_secs(60);

/// An operation on a counter. The reply is the resulting total.
#[derive(serde::Serialize, serde::Deserialize)]
enum Command {
    /// Changes nothing.
    Read,
    /// Adds the amount.
    Add(i64),
    /// Moves the amount to the counter `to-KEY`.
    Transfer(i64),
    /// Adds 1, and schedules `Fire` for a time in milliseconds since the Unix epoch.
    Remind(u64),
    /// Adds 1, and counts a fired timer.
    Fire,
}

remote_messages! {
    table COUNTER, codec = tellwire::codec::Bincode;
    "bench.v1.Command" => Command,
}

/// One total per key.
struct Counter;

impl PersistentEntity for Counter {
    const KIND: &'static str = "counter";
    type State = i64;
    type Message = Command;
    type Reply = i64;
    type Error = BoxError;

    async fn handle(
        &mut self,
        total: &mut i64,
        command: Command,
        cx: &mut Context,
    ) -> Result<i64, BoxError> {
        match command {
            Command::Read => {}
            Command::Add(amount) => *total += amount,
            Command::Transfer(amount) => {
                *total -= amount;
                let receiver = format!("to-{}", cx.entity().ok_or("not an entity")?.key);
                cx.post(&cx.entity_of::<Counter>(&receiver), &Command::Add(amount))?;
            }
            Command::Remind(due) => {
                *total += 1;
                let schedule = Schedule::at(UNIX_EPOCH + Duration::from_millis(due));
                cx.set_reminder("timer", schedule, &Command::Fire)?;
            }
            Command::Fire => {
                *total += 1;
                progress::record();
            }
        }
        Ok(*total)
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().collect();
    let [_, address, progress_address, location] = &args[..] else {
        bail!("usage: counter HTTP_ADDRESS PROGRESS_ADDRESS STORE");
    };
    progress::serve(progress_address)?;
    let store = if location.starts_with("postgres://") {
        Store::connect(location).await?
    } else {
        Store::open(location)?
    };
    let node = Node::builder("Bench").listen("tcp://127.0.0.1:0").single_node().start().await?;
    let _counters = node.entities_of(|_| Counter).persist_in(&store).start()?;
    let listener = TcpListener::bind(address).await?;
    loop {
        let (stream, _) = listener.accept().await?;
        // The task ends with its connection, and the load generator reports any failure.
        tokio::spawn(serve(node.clone(), stream));
    }
}

/// Answers the requests of one connection, until the connection is closed.
async fn serve(node: Node, stream: TcpStream) -> Result<()> {
    stream.set_nodelay(true)?;
    let mut stream = BufReader::new(stream);
    loop {
        let request = http::read(&mut stream).await?;
        let response = match answer(&node, &request).await {
            Ok(total) => format_response("200 OK", &total.to_string()),
            Err(error) => format_response("500 Internal Server Error", &error.to_string()),
        };
        stream.write_all(response.as_bytes()).await?;
    }
}

/// Handles a request for `/Counter/KEY/OPERATION`, the path that Restate's ingress uses.
async fn answer(node: &Node, request: &http::Message) -> Result<i64> {
    let path = request.start_line.split(' ').nth(1).context("the request has no path")?;
    let segments: Vec<&str> = path.split('/').collect();
    let ["", "Counter", key, operation] = segments[..] else { bail!("unknown path {path}") };
    let command = match operation {
        "read" => Command::Read,
        "add" => Command::Add(request.body.parse()?),
        "transfer" => Command::Transfer(request.body.parse()?),
        "remind" => Command::Remind(request.body.parse()?),
        _ => bail!("unknown operation {operation}"),
    };
    Ok(node.entity_of::<Counter>(key).ask(&command, ASK_TIMEOUT).await?)
}

fn format_response(status: &str, body: &str) -> String {
    format!(
        "HTTP/1.1 {status}\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
}
