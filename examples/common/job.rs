//! The coordinator of `wordcount`: distributes batches, merges the replies, and reassigns the
//! batches of failed workers.
//!
//! A batch is always in exactly one state: pending, in flight to a single worker, or merged.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::io;
use std::process::Stdio;

use tellwire::event::NodeEvent;
use tellwire::node::{EventStream, Observed};
use tellwire::prelude::*;
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};

use crate::failure::Failure;
use crate::report::{NodeStats, Progress};
use crate::words::{self, Counts};
use crate::worker::{CountWords, Joined, ReportStats, TIMEOUT, WordCounts};

/// The coordinator's state: batches, workers and accumulated counts.
pub(crate) struct Job<'a> {
    batches: &'a [&'a str],
    /// The indices of the unassigned batches.
    pending: VecDeque<usize>,
    workers: BTreeMap<usize, Worker>,
    asks: JoinSet<BatchOutcome>,
    merged: usize,
    counts: Counts,
    events: EventStream,
    progress: Progress,
}

struct Worker {
    child: Child,
    /// The worker's stdin. The worker exits when the pipe closes.
    stdin: Option<ChildStdin>,
    counter: RemoteRef,
    /// The worker's unanswered batches, each with the handle of its ask.
    in_flight: HashMap<usize, AbortHandle>,
}

/// The outcome of an ask.
struct BatchOutcome {
    worker: usize,
    batch: usize,
    result: Result<WordCounts, AskError>,
}

impl<'a> Job<'a> {
    /// Creates a job with every batch pending.
    pub(crate) fn new(node: &Node, batches: &'a [&'a str]) -> Self {
        Self {
            batches,
            pending: (0..batches.len()).collect(),
            workers: BTreeMap::new(),
            asks: JoinSet::new(),
            merged: 0,
            counts: Counts::new(),
            events: node.events(),
            progress: Progress::new(batches.len()),
        }
    }

    /// Starts the workers sequentially, and waits for each worker to report the path of its counter
    /// actor.
    pub(crate) async fn start_workers(&mut self, node: &Node) -> Result<(), Failure> {
        let (inbox, mut joins) = mpsc::channel::<Joined>(WORKERS);
        node.register::<Joined, _>("/user/coordinator", inbox)?;
        for number in 1..=WORKERS {
            let mut child = spawn_worker(&node.address())?;
            let stdin = child.stdin.take();
            let joined = tokio::select! {
                Some(joined) = joins.recv() => joined,
                status = child.wait() => {
                    let text = format!("worker {number} exited before it joined: {}", status?);
                    return Err(Failure::run(text));
                }
                () = tokio::time::sleep(TIMEOUT) => {
                    return Err(Failure::run(format!("worker {number} did not join in time")));
                }
            };
            let pid = child.id().unwrap_or_default();
            self.progress.println(&format!("worker {number} is process {pid}, {}", joined.counter));
            let counter = node.resolve(joined.counter)?;
            let worker = Worker { child, stdin, counter, in_flight: HashMap::new() };
            self.workers.insert(number, worker);
        }
        Ok(())
    }

    /// Distributes batches until all are merged.
    pub(crate) async fn run(&mut self, mut kill_one: bool) -> Result<(), Failure> {
        while self.merged < self.batches.len() {
            self.assign_batches();
            if kill_one && self.merged >= self.batches.len() / 2 {
                kill_one = false;
                self.kill_busiest()?;
            }
            tokio::select! {
                Some(outcome) = self.asks.join_next() => match outcome {
                    Ok(outcome) => self.handle_outcome(outcome).await?,
                    // The ask was aborted because its worker failed.
                    Err(error) if error.is_cancelled() => {}
                    Err(error) => return Err(error.into()),
                },
                Some(Observed::Item(event)) = self.events.next() => {
                    self.handle_event(&event).await?;
                }
            }
            self.progress.show(self.merged);
        }
        self.progress.clear();
        Ok(())
    }

    /// Assigns pending batches until every worker has `MAX_IN_FLIGHT` asks or no batch is left.
    fn assign_batches(&mut self) {
        while let Some((number, worker)) = least_busy(&mut self.workers) {
            let Some(batch) = self.pending.pop_front() else { return };
            let lines = self.batches[batch].lines().map(str::to_owned).collect();
            let number = *number;
            let counter = worker.counter.clone();
            let ask = async move {
                let result = counter.ask(&CountWords { lines }, TIMEOUT).await;
                BatchOutcome { worker: number, batch, result }
            };
            worker.in_flight.insert(batch, self.asks.spawn(ask));
        }
    }

    async fn handle_outcome(&mut self, outcome: BatchOutcome) -> Result<(), Failure> {
        let Some(worker) = self.workers.get_mut(&outcome.worker) else { return Ok(()) };
        match outcome.result {
            Ok(WordCounts { counts }) => {
                worker.in_flight.remove(&outcome.batch);
                words::merge(&mut self.counts, counts);
                self.merged += 1;
                Ok(())
            }
            Err(error) => self.remove_worker(outcome.worker, &error.to_string()).await,
        }
    }

    /// Removes a worker when the association to its node goes down.
    async fn handle_event(&mut self, event: &NodeEvent) -> Result<(), Failure> {
        let NodeEvent::AssociationDown { peer, why: reason } = event else { return Ok(()) };
        let is_at_peer = |worker: &Worker| worker.counter.path().address() == Some(peer);
        let found = self.workers.iter().find(|(_, worker)| is_at_peer(worker));
        match found.map(|(number, _)| *number) {
            Some(number) => self.remove_worker(number, reason).await,
            None => Ok(()),
        }
    }

    /// Kills a failed worker and requeues its batches. Later replies from the worker are ignored.
    async fn remove_worker(&mut self, number: usize, reason: &str) -> Result<(), Failure> {
        let Some(mut worker) = self.workers.remove(&number) else { return Ok(()) };
        let unanswered = worker.in_flight.len();
        for (batch, ask) in worker.in_flight.drain() {
            ask.abort();
            self.pending.push_front(batch);
        }
        let text = format!(
            "worker {number} failed ({reason}); reassigning its {unanswered} unanswered batches"
        );
        self.progress.println(&text);
        worker.child.kill().await?;
        if self.workers.is_empty() {
            let remaining = self.batches.len() - self.merged;
            let total = self.batches.len();
            return Err(Failure::run(format!(
                "all workers have failed; {remaining} of {total} batches were not counted"
            )));
        }
        Ok(())
    }

    fn kill_busiest(&mut self) -> Result<(), Failure> {
        let busiest = self.workers.iter_mut().max_by_key(|(_, worker)| worker.in_flight.len());
        if let Some((number, worker)) = busiest {
            self.progress.println(&format!("halfway: killing worker {number}"));
            worker.child.start_kill()?;
        }
        Ok(())
    }

    /// Collects the statistics of the workers and stops the workers.
    pub(crate) async fn finish(mut self) -> (Counts, Vec<(String, Option<NodeStats>)>) {
        let mut stats = Vec::new();
        for number in 1..=WORKERS {
            let reported = match self.workers.remove(&number) {
                Some(worker) => worker.finish().await,
                None => None,
            };
            stats.push((format!("worker {number}"), reported));
        }
        (self.counts, stats)
    }
}

impl Worker {
    /// Fetches the worker's statistics, then stops the worker by closing its stdin. A worker that
    /// does not exit in time is killed when `child` is dropped.
    async fn finish(mut self) -> Option<NodeStats> {
        let is_alive = matches!(self.child.try_wait(), Ok(None));
        let request = self.counter.ask(&ReportStats, TIMEOUT);
        let stats = if is_alive { request.await.ok() } else { None };
        drop(self.stdin.take());
        drop(tokio::time::timeout(TIMEOUT, self.child.wait()).await);
        stats
    }
}

/// Returns the worker with the fewest asks in flight, unless all workers are at the limit.
fn least_busy(workers: &mut BTreeMap<usize, Worker>) -> Option<(&usize, &mut Worker)> {
    let found = workers.iter_mut().min_by_key(|(_, worker)| worker.in_flight.len());
    found.filter(|(_, worker)| worker.in_flight.len() < MAX_IN_FLIGHT)
}

/// Starts this executable as a worker process, which is killed when its handle is dropped.
fn spawn_worker(seed: &Address) -> io::Result<Child> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("--worker").arg(seed.as_str());
    command.stdin(Stdio::piped()).stdout(Stdio::null()).kill_on_drop(true).spawn()
}

const WORKERS: usize = 3;
/// The maximum number of concurrent asks per worker.
const MAX_IN_FLIGHT: usize = 4;
