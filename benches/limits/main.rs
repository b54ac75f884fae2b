//! Throughput limits benchmark: the message rates of increasingly realistic baselines on this
//! machine, compared with the rate of a node.
//!
//! `cargo bench --bench limits [-- WORKLOAD] [-- MESSAGES] [-- IMPLEMENTATION]`
//!
//! The workloads are `one`, `fan`, `kib` and `chunk`. The implementations are `Ready`, `Shared`,
//! `Decoded` and `Node`; select a single implementation for profiling.
//!
//! Two processes communicate over loopback TCP. The nodes use default settings and deliver to an
//! actor with a mailbox. The first three implementations are baselines without tellwire, each doing
//! more of a node's work:
//!
//! | Implementation | Sender | Receiver |
//! |---|---|---|
//! | `Ready` | Writes prebuilt frames, 64 KiB at a time | Counts the frames without copying |
//! | `Shared` | Appends each frame to a shared buffer, which a writer task swaps out | Same as `Ready` |
//! | `Decoded` | Encodes path ID, manifest ID and bincode payload into the shared buffer | Decodes, and passes a batch per read to bounded mailboxes, whose tasks count |
//! | `Node` | `RemoteRef::send` | An actor started with `spawn` |
//!
//! The implementations are interleaved, so that background load affects all of them, and their
//! medians are compared. CPU time includes all threads of both processes.

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

mod baselines;
#[path = "../common/mod.rs"]
mod common;
mod node;
mod receiver;

use std::time::{Duration, Instant};

use common::{Arguments, BoxError, ChildProcess, cpu_time, median, nanos_per_item, per_second};

/// A workload: the size and number of messages, and the number of sender-receiver pairs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Workload {
    name: &'static str,
    /// The number of sending tasks. Each task has its own receiver.
    pairs: u16,
    /// The message size in bytes.
    size: usize,
    /// The total number of messages.
    messages: u64,
}

/// The measurements of a single run of an implementation.
struct Run {
    elapsed: Duration,
    sender_cpu: Duration,
    receiver_cpu: Duration,
    /// The message count of the slowest sender divided by the mean, sampled when the fastest sender
    /// finishes.
    fairness: f64,
}

/// The implementation under test: a baseline or a real node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Implementation {
    Ready,
    Shared,
    Decoded,
    Node,
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let arguments = Arguments::read();
    if arguments.contains(RECEIVE) {
        return receiver::run().await;
    }
    let is_wanted =
        |implementation: &Implementation| arguments.contains(&format!("{implementation:?}"));
    let mut implementations: Vec<Implementation> =
        IMPLEMENTATIONS.into_iter().filter(is_wanted).collect();
    if implementations.is_empty() {
        implementations.extend(IMPLEMENTATIONS);
    }
    let has_filter = WORKLOADS.iter().any(|workload| arguments.contains(workload.name));
    for workload in WORKLOADS {
        if arguments.contains(workload.name) || !has_filter {
            let messages = arguments.number().unwrap_or(workload.messages / arguments.divisor());
            compare(Workload { messages, ..workload }, &implementations).await?;
        }
    }
    Ok(())
}

async fn compare(workload: Workload, implementations: &[Implementation]) -> Result<(), BoxError> {
    let mut child = ChildProcess::start(&[RECEIVE], None)?;
    let node = child.read_line()?;
    let bare = child.read_line()?;
    let sender = node::Sender::start(&node, workload).await?;
    let mut runs: Vec<(Implementation, Vec<Run>)> =
        implementations.iter().map(|implementation| (*implementation, Vec::new())).collect();
    for round in 0..=ROUNDS {
        for (implementation, runs) in &mut runs {
            let started = Instant::now();
            let cpu_before = cpu_time();
            let receiver_before = receiver_cpu(&mut child)?;
            let fairness = match implementation {
                Implementation::Ready => baselines::ready(&bare, workload).await?,
                Implementation::Shared => baselines::shared(&bare, workload).await?,
                Implementation::Decoded => baselines::decoded(&bare, workload).await?,
                Implementation::Node => sender.send(workload).await?,
            };
            let elapsed = started.elapsed();
            let sender_cpu = cpu_time() - cpu_before;
            let receiver_cpu = receiver_cpu(&mut child)? - receiver_before;
            // The first round is a warm-up.
            if round > 0 {
                runs.push(Run { elapsed, sender_cpu, receiver_cpu, fairness });
            }
        }
    }
    print(workload, &runs);
    sender.stop().await;
    Ok(())
}

fn receiver_cpu(child: &mut ChildProcess) -> Result<Duration, BoxError> {
    Ok(Duration::from_nanos(child.request("cpu")?.parse()?))
}

fn print(workload: Workload, runs: &[(Implementation, Vec<Run>)]) {
    let Workload { name, pairs, size, messages } = workload;
    println!("\n{name}: {pairs} to {pairs}, {messages} messages of {size} bytes, {ROUNDS} runs");
    println!("impl     msgs/s (median)   GB/s  cpu ns sender/receiver  slowest/mean  node/impl");
    let rate =
        |runs: &[Run]| median(runs.iter().map(|run| per_second(messages, run.elapsed)).collect());
    let node = runs.last().map_or(0.0, |(_, runs)| rate(runs));
    for (implementation, runs) in runs {
        let per_message = |time: fn(&Run) -> Duration| {
            median(runs.iter().map(|run| nanos_per_item(time(run), messages)).collect())
        };
        let sender = per_message(|run| run.sender_cpu);
        let receiver = per_message(|run| run.receiver_cpu);
        let fairness = median(runs.iter().map(|run| run.fairness).collect());
        let rate = rate(runs);
        let bytes = u32::try_from(size).unwrap_or(u32::MAX);
        println!(
            "{:<8} {rate:>15.0} {:>6.2}  {sender:>12.0} / {receiver:<8.0} {fairness:>12.2} \
                 {:>10.2}",
            format!("{implementation:?}"),
            rate * f64::from(bytes) / 1e9,
            node / rate,
        );
    }
}

const RECEIVE: &str = "receive";
const ROUNDS: usize = 5;
const IMPLEMENTATIONS: [Implementation; 4] =
    [Implementation::Ready, Implementation::Shared, Implementation::Decoded, Implementation::Node];
const WORKLOADS: [Workload; 4] = [
    Workload { name: "one", pairs: 1, size: 100, messages: 5_000_000 },
    Workload { name: "fan", pairs: 100, size: 100, messages: 5_000_000 },
    Workload { name: "kib", pairs: 1, size: 1024, messages: 2_000_000 },
    Workload { name: "chunk", pairs: 1, size: 64 * 1024, messages: 50_000 },
];
