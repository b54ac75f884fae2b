//! Measures throughput and latency between two processes.
//!
//! ```text
//! cargo run --release --example load -- both --count 200000
//! ```
//!
//! ```text
//! load receive [--listen tcp://127.0.0.1:2552 --actors N --mailbox direct|actor]
//! load send --to tcp://Load@127.0.0.1:2552 [--listen tcp://127.0.0.1:0 --count N --size BYTES
//!           --senders N --actors N --mode tell|ask --window N]
//! load both [any option above]        starts the receiver as a child process
//! ```
//!
//! The output has a `name value unit` line per result. `--mode tell` measures throughput, and
//! `--mode ask` measures round trips, with `--window` concurrent asks per sender. With `--mailbox
//! actor`, an actor counts the messages; with `direct`, the connection's reader task does. The exit
//! code is 1 if a message was reordered, or lost without a dead letter.

#![expect(clippy::print_stdout, reason = "the example prints its results")]

mod receiver;
mod sender;

use std::collections::HashMap;
use std::error::Error;
use std::process::{ExitCode, Stdio};
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

type BoxError = Box<dyn Error + Send + Sync>;

#[derive(Serialize, Deserialize)]
struct Load {
    /// The ID of the message stream. Each pair of sending task and actor has its own stream.
    stream: u64,
    sequence: u64,
    body: String,
}

#[derive(Serialize, Deserialize)]
struct Done;

/// The request for a `Report`. If `is_new` is set, the receiver first resets its message counts.
#[derive(Serialize, Deserialize)]
struct Query {
    is_new: bool,
}

#[derive(Serialize, Deserialize)]
struct Report {
    arrived: u64,
    out_of_order: u64,
    dead_letters: u64,
    cpu: Duration,
}

tellwire::remote_messages! {
    table LOAD, codec = tellwire::codec::Bincode;
    "load.v1.Load" => Load,
    "load.v1.Done" => Done,
    "load.v1.Query" => Query,
    "load.v1.Report" => Report,
}

async fn run_both(mut options: Options) -> Result<ExitCode, BoxError> {
    let mut receiver = Command::new(std::env::current_exe()?)
        .args(["receive", "--listen", "tcp://127.0.0.1:0", "--until", "stdin-ends"])
        .args(["--actors", &options.get::<String>("actors", "1")?])
        .args(["--mailbox", &options.get::<String>("mailbox", "direct")?])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut lines =
        BufReader::new(receiver.stdout.take().ok_or("the receiver process has no stdout")?).lines();
    let address = lines.next_line().await?.ok_or("the receiver did not start")?;
    options.0.insert("to".to_owned(), address);
    let code = sender::run(&options).await;
    drop(receiver.stdin.take());
    receiver.wait().await?;
    code
}

/// Returns the CPU time used by this process, or zero if unavailable.
fn cpu_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let after_name = stat.rsplit(')').next().unwrap_or_default();
    let times = after_name.split_whitespace().skip(11).take(2);
    // Linux reports hundredths of a second, regardless of the kernel's tick rate.
    Duration::from_millis(times.filter_map(|ticks| ticks.parse::<u64>().ok()).sum::<u64>() * 10)
}

/// The command-line options, given as `--name value`.
struct Options(HashMap<String, String>);

impl Options {
    fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Self, BoxError> {
        let mut options = HashMap::new();
        while let Some(name) = arguments.next() {
            let known = name.strip_prefix("--").filter(|name| OPTIONS.contains(name));
            let known = known.ok_or_else(|| format!("unknown option `{name}`"))?;
            let value = arguments.next().ok_or_else(|| format!("`{name}` requires a value"))?;
            options.insert(known.to_owned(), value);
        }
        Ok(Self(options))
    }

    fn get<T: FromStr<Err: Error + Send + Sync + 'static>>(
        &self,
        name: &str,
        default: &str,
    ) -> Result<T, BoxError> {
        Ok(self.0.get(name).map_or(default, String::as_str).parse()?)
    }
}

#[tokio::main]
async fn main() -> Result<ExitCode, BoxError> {
    let mut arguments = std::env::args().skip(1);
    let command = arguments.next().unwrap_or_default();
    let options = Options::parse(arguments)?;
    match command.as_str() {
        "receive" => receiver::run(&options).await,
        "send" => sender::run(&options).await,
        "both" => run_both(options).await,
        _ => Err("expected the command `receive`, `send` or `both`".into()),
    }
}

const OPTIONS: [&str; 10] =
    ["listen", "to", "count", "size", "senders", "actors", "mode", "window", "mailbox", "until"];
const TIMEOUT: Duration = Duration::from_secs(60);
