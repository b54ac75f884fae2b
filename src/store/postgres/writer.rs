//! Writer task: sends all writes queued since the previous call to the server in a single call
//! (group commit).
//!
//! ```text
//! Write ─▶ waiting ─▶ Batch 7 ─▶ call ─┬─ answered
//!             ▲          ▲             ├─ the connection broke: batch 7 again, which is written once
//!             │          └─────────────┤
//!             └── next to come         └─ nobody waits any more: given up
//! ```
//!
//! An abandoned call may still be in flight, because the operating system sends a closed
//! connection's buffered data when the network recovers. The writer therefore revokes an abandoned
//! call on the server before sending the next call. Otherwise an old entity state could overwrite a
//! newer state.

use std::collections::{HashMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, sleep_until, timeout_at};

use super::batch::{Batch, Waiting};
use super::link::{Arg, Failure};
use super::pool::Connection;
use super::target::TO_ANSWER;
use super::{BACKOFF, OUTAGE_TIMEOUT, Shared};
use crate::store::{MOST_WAITING, Outcome, Step, StoreError, Write};

/// The state of the writer task.
pub(super) struct Writer {
    shared: Arc<Shared>,
    writes: mpsc::Receiver<Write>,
    /// A counter that increases with each commit.
    commits: watch::Sender<u64>,
    waiting: VecDeque<Waiting>,
    /// The expected queue length once the callers of the previous batch have submitted their next
    /// writes, and the deadline for waiting for those writes.
    expected: (usize, Instant),
    /// Whether the write queue is still open.
    is_open: bool,
    link: Option<Connection>,
    /// A random ID, by which the server distinguishes this writer's calls from the calls of other
    /// writers.
    name: String,
    number: u64,
    /// The number of an abandoned call, until the server has either executed or revoked the call.
    given_up: Option<u64>,
    /// Best-effort steps that could not be written yet, coalesced by `Step::about`.
    later: HashMap<(Arc<str>, Option<Arc<str>>), Step>,
}

impl Writer {
    pub(super) fn new(
        shared: Arc<Shared>,
        writes: mpsc::Receiver<Write>,
        (commits, link): (watch::Sender<u64>, Connection),
    ) -> Self {
        let name = format!("{:016x}{:016x}", fastrand::u64(..), fastrand::u64(..));
        Self {
            shared,
            writes,
            commits,
            waiting: VecDeque::new(),
            expected: (0, Instant::now()),
            is_open: true,
            link: Some(link),
            name,
            number: 0,
            given_up: None,
            later: HashMap::new(),
        }
    }

    /// Writes batches until the write queue is closed and empty.
    pub(super) async fn run(mut self) {
        while self.gather().await {
            let later: Vec<_> = self.later.drain().map(|(_, step)| step).collect();
            if !later.is_empty() {
                self.waiting.push_front((Write { steps: later, done: None }, Instant::now()));
            }
            let batch = Batch::take(&mut self.waiting);
            let answered = batch.askers.iter().filter(|(asker, _)| asker.is_some()).count();
            let began = Instant::now();
            self.write(batch).await;
            let until = Instant::now() + began.elapsed().min(TO_COME_AGAIN);
            self.expected = ((self.waiting.len() + answered).min(MOST_WAITING), until);
        }
    }

    /// Waits until there is a batch to write. Returns `false` if the write queue is closed and
    /// empty.
    async fn gather(&mut self) -> bool {
        while self.waiting.is_empty() {
            if !self.is_open {
                return false;
            }
            tokio::select! {
                write = self.writes.recv() => self.take(write),
                () = sleep(IDLE_RETRY_INTERVAL), if !self.later.is_empty() => return true,
                () = when_mended(&self.shared, &self.name, self.given_up) => self.given_up = None,
            }
        }
        // The callers of the previous batch are likely to write again, so wait briefly for them.
        // Otherwise callers split into two groups that alternate, and each write waits for two
        // calls.
        let (expected, until) = self.expected;
        while self.waiting.len() < expected && self.is_open && Instant::now() < until {
            let Ok(write) = timeout_at(until.into(), self.writes.recv()).await else { break };
            self.take(write);
        }
        while self.waiting.len() < MOST_WAITING {
            let Ok(write) = self.writes.try_recv() else { break };
            self.take(Some(write));
        }
        true
    }

    /// Queues a received write, or records that the write queue is closed. `Keep` and `Trim` steps
    /// go to the retention task instead of the server.
    fn take(&mut self, write: Option<Write>) {
        let Some(mut write) = write else {
            self.is_open = false;
            self.shared.closed.notify_one();
            return;
        };
        write.steps.retain(|step| match step {
            Step::Keep { journal, keep } => {
                self.shared.keeping.keep(journal, *keep);
                false
            }
            Step::Trim => {
                self.shared.keeping.trim_soon();
                false
            }
            _ => true,
        });
        if write.steps.is_empty() {
            return write
                .done
                .into_iter()
                .for_each(|done| drop(done.send(Ok(Outcome::Written(0)))));
        }
        self.waiting.push_back((write, Instant::now()));
    }

    /// Sends a batch, and retries transient failures for as long as any caller is waiting.
    async fn write(&mut self, mut batch: Batch) {
        self.number += 1;
        let (names, number) = (batch.journals.clone(), self.number);
        let call = batch.call(&self.name, number);
        let (mut backoff, mut may_be_done) = (BACKOFF, false);
        loop {
            let failure = match self.attempt(&mut batch, &call).await {
                Ok(outcomes) => {
                    self.shared.note(None);
                    let (of_writes, lasts) = batch.number(&outcomes);
                    self.shared.known.note_lasts(&names, &lasts);
                    self.commits.send_modify(|count| *count += 1);
                    return batch.answer(&of_writes);
                }
                Err(failure) => failure,
            };
            let error = self.shared.target.away(failure.why());
            self.shared.note(Some(&failure));
            let is_refused = !failure.is_transient();
            may_be_done |= !is_refused;
            let error = if may_be_done { in_doubt(error) } else { error };
            let now = Instant::now();
            let before = if is_refused { Some(now) } else { now.checked_sub(OUTAGE_TIMEOUT) };
            let waits = before.is_none_or(|before| batch.give_up(before, &error));
            let goes_on = !is_refused && waits && self.is_open;
            if goes_on {
                let delay = backoff.next_jittered(&mut fastrand::Rng::new());
                self.meanwhile(&mut batch, sleep(delay)).await;
            }
            if !goes_on || !batch.is_awaited() {
                // If an earlier call is still to be revoked, this batch was never sent.
                self.given_up.get_or_insert(number);
                return self.keep_for_later(batch, is_refused);
            }
        }
    }

    fn keep_for_later(&mut self, batch: Batch, is_refused: bool) {
        // Drop the steps of a refused batch, because the server would refuse a retry too.
        for step in batch.later.into_iter().filter(|_| !is_refused && self.is_open) {
            self.later.extend(step.about().map(|about| (about, step)));
        }
    }

    /// Makes a single attempt to write a batch, registering new journals and formats if necessary.
    async fn attempt(
        &mut self,
        batch: &mut Batch,
        (sql, args): &(&str, Vec<Arg>),
    ) -> Result<Vec<i64>, Failure> {
        let link = self.ready(batch).await?;
        let shared = Arc::clone(&self.shared);
        let (journals, formats) = batch.names();
        let (formats, time) = (formats.to_vec(), TO_ANSWER + to_send(batch));
        let call = async move {
            let target = &shared.target;
            let ask = async || -> Result<Option<Vec<i64>>, Failure> {
                let rows = link.commit_within(target, time, (sql, args)).await?;
                Ok(rows.first().and_then(|row| row.try_get(0).ok().flatten()))
            };
            let mut outcomes = ask().await?;
            if outcomes.is_none() {
                target.name(&link, (&journals, &formats)).await?;
                outcomes = ask().await?;
            }
            let gone = || Failure::Lost("a journal has gone".to_owned());
            Ok((link, outcomes.ok_or_else(gone)?))
        };
        let (link, outcomes) = self.meanwhile(batch, call).await?;
        self.link = Some(link).filter(Connection::is_owned);
        Ok(outcomes)
    }

    /// Returns a connection, after ensuring that the server can no longer execute an abandoned
    /// call.
    async fn ready(&mut self, batch: &mut Batch) -> Result<Connection, Failure> {
        let (shared, link) = (Arc::clone(&self.shared), self.link.take());
        let given_up = self.given_up.map(|it| [Arg::text(self.name.clone()), Arg::number(it)]);
        let ready = async move {
            let link = match link.filter(|link| !link.is_closed()) {
                Some(link) => link,
                None => {
                    let link = shared.connect().await?;
                    // A failover or a restore may have undone a migration.
                    shared.target.migrate(&link).await?;
                    link
                }
            };
            if let Some(given_up) = given_up {
                link.rows(&shared.target, CALL_OFF, &given_up).await?;
            }
            Ok(link)
        };
        let link = self.meanwhile(batch, ready).await?;
        self.given_up = None;
        Ok(link)
    }

    /// Awaits `work`, while queueing new writes and failing writes that time out.
    async fn meanwhile<T>(&mut self, batch: &mut Batch, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            let look = tokio::time::Instant::now() + LOOK_EVERY;
            tokio::select! { biased;
                done = &mut work => return done,
                write = self.writes.recv(), if self.is_open && self.waiting.len() < MOST_WAITING => {
                    self.take(write);
                }
                () = sleep_until(look) => self.expire(batch),
            }
        }
    }

    /// Fails the writes that have waited for longer than `OUTAGE_TIMEOUT`.
    fn expire(&mut self, batch: &mut Batch) {
        let Some(before) = Instant::now().checked_sub(OUTAGE_TIMEOUT) else { return };
        let error = self.shared.timed_out();
        // Allow for two transfers, because a batch is sent twice if the server does not know all
        // its journals and formats yet.
        if let Some(before) = before.checked_sub(2 * to_send(batch)) {
            batch.give_up(before, &in_doubt(error.clone()));
        }
        while self.waiting.front().is_some_and(|(_, since)| *since <= before) {
            let Some((Write { steps, done }, _)) = self.waiting.pop_front() else { return };
            match done {
                Some(done) => drop(done.send(Err(error.clone()))),
                None => {
                    let steps = steps.into_iter().filter_map(|step| Some((step.about()?, step)));
                    self.later.extend(steps);
                }
            }
        }
    }
}

/// Revokes the abandoned call, retrying until the store is writable. The retries keep the health
/// status current even without new writes.
///
/// Never completes if there is no abandoned call.
async fn when_mended(shared: &Shared, store: &str, given_up: Option<u64>) {
    let Some(given_up) = given_up else { return std::future::pending().await };
    let (target, call) = (&shared.target, [Arg::text(store.to_owned()), Arg::number(given_up)]);
    loop {
        sleep(IDLE_RETRY_INTERVAL).await;
        let done = async { shared.connect().await?.rows(target, CALL_OFF, &call).await }.await;
        shared.note(done.as_ref().err());
        if done.is_ok() {
            return;
        }
    }
}

/// Returns the time allowed for transferring a batch.
fn to_send(batch: &Batch) -> Duration {
    Duration::from_secs((batch.bytes / SLOWEST_LINE) as u64)
}

/// Adds a note to an error that the call may have reached the server and been committed.
fn in_doubt(mut error: StoreError) -> StoreError {
    if let StoreError::Away { why, .. } = &mut error {
        why.push_str("; it may be done all the same");
    }
    error
}

/// Revokes a call by marking the call as done, after waiting for any attempt that is still running.
/// The statement always writes, so that success implies that the standby has the result.
const CALL_OFF: &str = "INSERT INTO tellwire.batches (store, number, outcome, time) \
    SELECT $1, $2, '{}', now() FROM tellwire.careful_2('5s') \
    ON CONFLICT (store, number) DO UPDATE SET time = excluded.time";
/// The interval between retries for which no caller waits.
const IDLE_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The lowest supported transfer rate, in bytes per second (1 Mbit/s). The timeout of a large call
/// is based on this rate.
const SLOWEST_LINE: usize = 125_000;
/// The maximum time for which a batch waits for the callers of the previous batch to write again.
const TO_COME_AGAIN: Duration = Duration::from_millis(1);
/// The interval between checks for timed-out writes.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Returns the error for an operation on a closed store.
pub(super) fn ended(shared: &Shared) -> StoreError {
    shared.target.away("it is closed")
}
