//! The load generator, which runs one workload, checks the totals, and prints `name value` lines.
//!
//! The arguments are the HTTP address, the progress address, the workload, a key prefix, and a
//! size: the number of timers for `timers`, and seconds for the other workloads.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use futures_util::future::try_join_all;
use tellwire_peers_restate::{http, progress};
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::sleep;

/// The number of connections in every workload except `one`.
const CALLERS: usize = 256;
/// How long a counter may take to reach its expected total.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long after the due time the last timer may fire.
const TIMERS_TIMEOUT: Duration = Duration::from_secs(300);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().collect();
    let [_, address, progress_address, workload, prefix, size] = &args[..] else {
        bail!("usage: load HTTP_ADDRESS PROGRESS_ADDRESS WORKLOAD PREFIX SIZE");
    };
    let connections = if workload == "one" { 1 } else { CALLERS };
    let mut callers = Vec::new();
    for _ in 0..connections {
        callers.push(Caller::connect(address).await?);
    }
    let time = Duration::try_from_secs_f64(size.parse()?)?;
    match workload.as_str() {
        "one" | "hot" => add(&mut callers, prefix, 1, time).await,
        "many" => add(&mut callers, prefix, CALLERS, time).await,
        "transfer" => transfer(&mut callers, prefix, time).await,
        "timers" => timers(&mut callers, progress_address, prefix, size.parse()?).await,
        _ => bail!("unknown workload {workload}"),
    }
}

/// Measures increments of `keys` counters, which are activated before the clock starts.
async fn add(callers: &mut [Caller], prefix: &str, keys: usize, time: Duration) -> Result<()> {
    let key = |number: usize| format!("{prefix}-{}", number % keys);
    let activate = async |number, caller: &mut Caller| caller.call(&key(number), "add", 1).await;
    each(&mut callers[..keys], activate).await?;
    let start = Instant::now();
    let work = async |number, caller: &mut Caller| {
        let key = key(number);
        let mut latencies = Vec::new();
        while start.elapsed() < time {
            let sent = Instant::now();
            caller.call(&key, "add", 1).await?;
            latencies.push(sent.elapsed());
        }
        Ok(latencies)
    };
    let mut latencies = each(callers, work).await?.concat();
    let elapsed = start.elapsed();
    let read = async |number, caller: &mut Caller| caller.call(&key(number), "read", 0).await;
    let total: i64 = each(&mut callers[..keys], read).await?.iter().sum();
    let expected = i64::try_from(latencies.len() + keys)?;
    ensure!(total == expected, "the total is {total} instead of {expected}");
    print_rate(latencies.len(), elapsed);
    print_percentiles(&mut latencies)
}

/// Measures transfers. The clock runs until every receiver shows the whole amount.
async fn transfer(callers: &mut [Caller], prefix: &str, time: Duration) -> Result<()> {
    let key = |number: usize| format!("{prefix}-{number}");
    let receiver = |number: usize| format!("to-{prefix}-{number}");
    each(callers, async |number, caller| caller.call(&key(number), "transfer", 1).await).await?;
    each(callers, async |number, caller| caller.wait_for(&receiver(number), 1).await).await?;
    let start = Instant::now();
    let work = async |number: usize, caller: &mut Caller| {
        let key = key(number);
        let mut sent: i64 = 1;
        while start.elapsed() < time {
            sent += 1;
            let balance = caller.call(&key, "transfer", 1).await?;
            ensure!(balance == -sent, "{key} is {balance} instead of -{sent}");
        }
        caller.wait_for(&receiver(number), sent).await?;
        Ok(sent - 1)
    };
    let count: i64 = each(callers, work).await?.iter().sum();
    print_rate(usize::try_from(count)?, start.elapsed());
    Ok(())
}

/// Measures timers. The clock runs from the common due time until the last handler has run.
async fn timers(
    callers: &mut [Caller],
    progress_address: &str,
    prefix: &str,
    count: usize,
) -> Result<()> {
    // Timers that never come due show how far ahead the common due time must be.
    let tomorrow = SystemTime::now() + Duration::from_secs(86_400);
    let trial = set_timers(callers, &format!("{prefix}-trial"), count / 10, tomorrow).await?;
    let before = progress::fetch(progress_address).await?;
    let due = SystemTime::now() + trial * 16 + Duration::from_secs(3);
    let setting = set_timers(callers, prefix, count, due).await?;
    let Ok(wait) = due.duration_since(SystemTime::now()) else {
        bail!("the timers came due while they were being set");
    };
    ensure!(progress::fetch(progress_address).await? == before, "a timer fired early");
    sleep(wait).await;
    while progress::fetch(progress_address).await? < before + count {
        ensure!(due.elapsed().unwrap_or_default() < TIMERS_TIMEOUT, "timers are missing");
        sleep(Duration::from_millis(20)).await;
    }
    let elapsed = due.elapsed()?;
    check_timers(callers, prefix, count).await?;
    print_rate(count, elapsed);
    println!("set {}", count as f64 / setting.as_secs_f64());
    Ok(())
}

/// Sets a timer on each of `count` new keys, and returns the time taken.
async fn set_timers(
    callers: &mut [Caller],
    prefix: &str,
    count: usize,
    due: SystemTime,
) -> Result<Duration> {
    let start = Instant::now();
    let due = i64::try_from(due.duration_since(UNIX_EPOCH)?.as_millis())?;
    let work = async |first: usize, caller: &mut Caller| {
        for number in (first..count).step_by(CALLERS) {
            let key = format!("{prefix}-{number}");
            let total = caller.call(&key, "remind", due).await?;
            ensure!(total == 1, "{key} is {total} instead of 1");
        }
        Ok(())
    };
    each(callers, work).await?;
    Ok(start.elapsed())
}

/// Checks on every tenth key that the timer changed the state exactly once.
async fn check_timers(callers: &mut [Caller], prefix: &str, count: usize) -> Result<()> {
    let check = async |first: usize, caller: &mut Caller| {
        for number in (first * 10..count).step_by(CALLERS * 10) {
            caller.wait_for(&format!("{prefix}-{number}"), 2).await?;
        }
        Ok(())
    };
    each(callers, check).await?;
    Ok(())
}

/// Runs `work` on all callers concurrently, with each caller's number.
async fn each<T>(
    callers: &mut [Caller],
    work: impl AsyncFn(usize, &mut Caller) -> Result<T>,
) -> Result<Vec<T>> {
    try_join_all(callers.iter_mut().enumerate().map(|(number, caller)| work(number, caller))).await
}

/// Prints the number of operations, and their rate per second.
fn print_rate(count: usize, elapsed: Duration) {
    println!("count {count}");
    println!("rate {}", count as f64 / elapsed.as_secs_f64());
}

/// Prints the median and the 99th percentile, in milliseconds.
fn print_percentiles(latencies: &mut [Duration]) -> Result<()> {
    latencies.sort();
    for percent in [50_usize, 99] {
        let index = latencies.len() * percent / 100;
        let latency = latencies.get(index).context("no request was measured")?;
        println!("p{percent} {}", latency.as_secs_f64() * 1e3);
    }
    Ok(())
}

/// A connection with at most one request in flight.
struct Caller(BufReader<TcpStream>);

impl Caller {
    async fn connect(address: &str) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Runs an operation on the counter `key`, and returns the resulting total.
    async fn call(&mut self, key: &str, operation: &str, argument: i64) -> Result<i64> {
        let argument = argument.to_string();
        let request = format!(
            "POST /Counter/{key}/{operation} HTTP/1.1\r\nhost: localhost\r\n\
             content-type: application/json\r\ncontent-length: {}\r\n\r\n{argument}",
            argument.len()
        );
        self.0.write_all(request.as_bytes()).await?;
        let http::Message { start_line, body } = http::read(&mut self.0).await?;
        ensure!(start_line.starts_with("HTTP/1.1 200"), "{key}/{operation}: {start_line} {body}");
        Ok(body.parse()?)
    }

    /// Polls the counter `key` until its total has risen to `expected`.
    async fn wait_for(&mut self, key: &str, expected: i64) -> Result<()> {
        let start = Instant::now();
        loop {
            let total = self.call(key, "read", 0).await?;
            if total == expected {
                return Ok(());
            }
            if total > expected || start.elapsed() >= TOTAL_TIMEOUT {
                bail!("{key} is {total} instead of {expected}");
            }
            sleep(Duration::from_millis(50)).await;
        }
    }
}
