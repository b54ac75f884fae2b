//! Benchmark workloads, identical for every library.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use crate::control::Control;
use crate::measure::{cpu, per_second, percentile};
use crate::{Failure, Peer};

/// Runs the named workload and returns its results as a line of text.
pub(crate) fn run<P: Peer>(
    runtime: &Runtime,
    peer: &P,
    control: &mut Control,
    workload: &str,
) -> Result<String, Failure> {
    let actors = actors(workload);
    let in_bursts = |burst| move |count| tell_all(peer.clone(), actors, count, burst);
    let confirmed = |count| tell_confirmed(peer.clone(), count);
    match workload {
        "tells" | "many" => tells(runtime, control, actors, P::TELLS, in_bursts(BURST)),
        "yields" => tells(runtime, control, actors, P::TELLS, in_bursts(1)),
        "window" => tells(runtime, control, actors, P::TELLS, confirmed),
        "asks" => asks(runtime, peer),
        other => Err(format!("unknown workload `{other}`").into()),
    }
}

/// Returns the number of actors that receive the tells of the named workload.
pub(crate) fn actors(workload: &str) -> usize {
    if workload == "many" { MANY_ACTORS } else { 1 }
}

/// Runs `tell` on a task twice: with one message per actor to warm up, then with `count` messages
/// to measure.
fn tells<F>(
    runtime: &Runtime,
    control: &mut Control,
    actors: usize,
    count: u64,
    tell: impl Fn(u64) -> F,
) -> Result<String, Failure>
where
    F: Future<Output = Result<(), Failure>> + Send + 'static,
{
    // Send one tell to each actor first, so that connection setup is not measured.
    control.begin(actors as u64)?;
    runtime.block_on(runtime.spawn(tell(actors as u64)))??;
    if control.report()?.arrived == 0 {
        return Err("no warm-up tell arrived".into());
    }
    control.begin(count)?;
    let cpu_before = cpu();
    runtime.block_on(runtime.spawn(tell(count)))??;
    let report = control.report()?;
    let sender_cpu = cpu() - cpu_before;
    let per_message = |nanos: u64| nanos / report.arrived.max(1);
    Ok(format!(
        "sent={count} arrived={} rate={:.0} lost={} disorder={} back={} doubled={} sender_ns={} \
         receiver_ns={}",
        report.arrived,
        per_second(report.timed, report.nanos),
        report.lost,
        report.reordered,
        report.steps_back,
        report.duplicates,
        per_message(sender_cpu),
        per_message(report.cpu),
    ))
}

/// Sends `count` tells to the actors in turn, and yields after every `burst`. If a library's tell
/// never waits, a sender without yields would starve the other tasks on its thread.
async fn tell_all<P: Peer>(peer: P, actors: usize, count: u64, burst: u64) -> Result<(), Failure> {
    let mut until_yield = burst;
    for sequence in 0..count / actors as u64 {
        for actor in 0..actors {
            peer.tell(actor, sequence).await?;
            until_yield -= 1;
            if until_yield == 0 {
                until_yield = burst;
                tokio::task::yield_now().await;
            }
        }
    }
    Ok(())
}

/// Sends `count` tells in order, with at most `WINDOW` unacknowledged at a time.
async fn tell_confirmed<P: Peer>(peer: P, count: u64) -> Result<(), Failure> {
    let mut unconfirmed = FuturesUnordered::new();
    for sequence in 0..count {
        unconfirmed.push(peer.tell_confirmed(sequence));
        if unconfirmed.len() == WINDOW
            && let Some(confirmed) = unconfirmed.next().await
        {
            confirmed?;
        }
    }
    while let Some(confirmed) = unconfirmed.next().await {
        confirmed?;
    }
    Ok(())
}

fn asks<P: Peer>(runtime: &Runtime, peer: &P) -> Result<String, Failure> {
    let spawn = |count| runtime.block_on(runtime.spawn(ask_sequentially(peer.clone(), count)));
    spawn(P::ASKS / 10)??;
    let mut round_trips = spawn(P::ASKS)??;
    round_trips.sort_unstable();
    let rate = runtime.block_on(ask_concurrently(peer.clone(), P::ASKS))?;
    let p50 = percentile(&round_trips, 50);
    let p99 = percentile(&round_trips, 99);
    Ok(format!("asks={} p50_us={p50:.1} p99_us={p99:.1} rate64={rate:.0}", P::ASKS))
}

async fn ask_sequentially<P: Peer>(peer: P, count: u64) -> Result<Vec<Duration>, Failure> {
    let mut round_trips = Vec::new();
    for sequence in 0..count {
        let started = Instant::now();
        peer.ask(sequence).await?;
        round_trips.push(started.elapsed());
    }
    Ok(round_trips)
}

/// Runs `WINDOW` tasks that each ask sequentially, and returns the total number of asks per second.
async fn ask_concurrently<P: Peer>(peer: P, count: u64) -> Result<f64, Failure> {
    let peer = Arc::new(peer);
    let asks_per_task = count / WINDOW as u64;
    let started = Instant::now();
    let mut tasks: JoinSet<Result<(), Failure>> = (0..WINDOW)
        .map(|_| {
            let peer = Arc::clone(&peer);
            async move {
                for sequence in 0..asks_per_task {
                    peer.ask(sequence).await?;
                }
                Ok(())
            }
        })
        .collect();
    while let Some(result) = tasks.join_next().await {
        result??;
    }
    Ok(per_second(asks_per_task * WINDOW as u64, u64::try_from(started.elapsed().as_nanos())?))
}

/// The number of actors in the `many` workload. It divides `Peer::TELLS` of every library.
const MANY_ACTORS: usize = 10_000;
/// The number of tells between yields in the `tells` workload.
const BURST: u64 = 256;
/// The maximum number of asks or unacknowledged tells in flight.
const WINDOW: usize = 64;
