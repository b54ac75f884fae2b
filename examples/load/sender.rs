//! The sender of the load test: sends the configured messages, and prints the results.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use tellwire::{Node, RemoteRef};
use tokio::task::JoinSet;

use crate::{BoxError, Done, Load, Options, Query, Report, TIMEOUT, cpu_time};

pub(crate) async fn run(options: &Options) -> Result<ExitCode, BoxError> {
    let listen: String = options.get("listen", "tcp://127.0.0.1:0")?;
    let node = Node::builder("Load").listen(listen).allow_plaintext().start().await?;
    let address: String = options.get("to", "tcp://Load@127.0.0.1:2552")?;
    let plan = Plan::new(options, &node, &address)?;
    let query_actor = node.resolve(format!("{address}/user/query"))?;
    let before: Report = query_actor.ask(&Query { is_new: true }, TIMEOUT).await?;
    let cpu_before = cpu_time();
    let started = Instant::now();
    let mut tasks = JoinSet::new();
    for task in 0..plan.tasks {
        tasks.spawn(plan.clone().run(task));
    }
    let mut round_trips = Vec::new();
    while let Some(task) = tasks.join_next().await {
        round_trips.extend(task??);
    }
    let mut report = wait_for_delivery(&query_actor, &before, plan.total()).await?;
    report.dead_letters += node.stats().dead_letters_total();
    let elapsed = started.elapsed();
    let sender_cpu = cpu_time() - cpu_before;
    node.shutdown(TIMEOUT).await;
    round_trips.sort_unstable();
    Ok(print(&plan, elapsed, sender_cpu, &report, &round_trips))
}

/// The messages to send.
#[derive(Clone)]
struct Plan {
    actors: Vec<RemoteRef>,
    /// The number of sending tasks, each of which sends sequentially: `--senders`, multiplied by
    /// `--window` in ask mode.
    tasks: u64,
    per_task: u64,
    body: String,
    is_ask: bool,
}

impl Plan {
    fn new(options: &Options, node: &Node, address: &str) -> Result<Self, BoxError> {
        let actor = |index: u64| node.resolve(format!("{address}/user/load-{index}"));
        let actors = (0..options.get("actors", "1")?).map(actor).collect::<Result<_, _>>()?;
        let is_ask = options.get::<String>("mode", "tell")? == "ask";
        let window: u64 = if is_ask { options.get("window", "1")? } else { 1 };
        let tasks = (options.get::<u64>("senders", "1")? * window).max(1);
        let per_task = options.get::<u64>("count", "1000000")? / tasks;
        Ok(Self { actors, tasks, per_task, body: "x".repeat(options.get("size", "100")?), is_ask })
    }

    fn total(&self) -> u64 {
        self.per_task * self.tasks
    }

    /// Sends a task's messages to the actors in round-robin order. Returns the round-trip times in
    /// ask mode.
    async fn run(self, task: u64) -> Result<Vec<Duration>, BoxError> {
        let mut round_trips = Vec::new();
        let actors = self.actors.len() as u64;
        let mut load = Load { stream: 0, sequence: 0, body: self.body };
        for (index, (number, actor)) in (0..self.per_task).zip((0..).zip(&self.actors).cycle()) {
            (load.stream, load.sequence) = (task * actors + number, index / actors);
            if self.is_ask {
                let started = Instant::now();
                let Done = actor.ask(&load, TIMEOUT).await?;
                round_trips.push(started.elapsed());
            } else {
                actor.send(&load).await?;
            }
        }
        Ok(round_trips)
    }
}

/// Polls the receiver until all messages are accounted for or progress stalls. Returns the counts
/// since `before`.
async fn wait_for_delivery(
    query_actor: &RemoteRef,
    before: &Report,
    total: u64,
) -> Result<Report, BoxError> {
    let mut last_count = 0;
    let mut last_progress = Instant::now();
    loop {
        let mut report: Report = query_actor.ask(&Query { is_new: false }, TIMEOUT).await?;
        report.dead_letters -= before.dead_letters;
        report.cpu -= before.cpu;
        let accounted = report.arrived + report.dead_letters;
        if accounted >= total || last_progress.elapsed() > STALL_TIMEOUT {
            return Ok(report);
        }
        if accounted > last_count {
            (last_count, last_progress) = (accounted, Instant::now());
        }
    }
}

#[expect(clippy::cast_precision_loss, reason = "the result is only displayed")]
fn print(
    plan: &Plan,
    elapsed: Duration,
    sender_cpu: Duration,
    report: &Report,
    round_trips: &[Duration],
) -> ExitCode {
    let total = plan.total();
    let seconds = elapsed.as_secs_f64();
    let rate = report.arrived as f64 / seconds;
    println!("throughput {rate:.0} msgs/s");
    println!("bandwidth {:.1} MB/s", rate * plan.body.len() as f64 / 1e6);
    for (name, percent) in [("p50", 50), ("p99", 99), ("max", 100)] {
        let index = (round_trips.len() * percent / 100).min(round_trips.len().saturating_sub(1));
        if let Some(trip) = round_trips.get(index) {
            println!("round_trip_{name} {:.1} µs", trip.as_secs_f64() * 1e6);
        }
    }
    let lost = total.saturating_sub(report.arrived);
    println!("lost {lost} msgs");
    println!("dead_letters {} msgs", report.dead_letters);
    println!("out_of_order {} msgs", report.out_of_order);
    for (side, cpu) in [("sender", sender_cpu), ("receiver", report.cpu)] {
        if !cpu.is_zero() {
            println!("cpu_{side} {:.0} ns/msg", cpu.as_nanos() as f64 / total as f64);
        }
    }
    let is_valid = lost <= report.dead_letters && report.out_of_order == 0;
    if is_valid { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// The time without progress after which missing messages count as lost.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
