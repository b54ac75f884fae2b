//! The task that writes: one call for all that has gathered since the last one.
//!
//! ```text
//! Write ─▶ waiting ─▶ Batch 7 ─▶ call ─┬─ answered
//!             ▲          ▲             ├─ the connection broke: batch 7 again, which is written once
//!             │          └─────────────┤
//!             └── next to come         └─ nobody waits any more: given up
//! ```
//! A call that was given up may still be on its way, as a system sends what a closed connection had
//! when the network is back. So the server is told to do it no more before it gets the next one:
//! else an old state of an entity could take the place of a later one.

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

/// What the task has in hand.
pub(super) struct Writer {
    shared: Arc<Shared>,
    writes: mpsc::Receiver<Write>,
    /// Counts the commits.
    commits: watch::Sender<u64>,
    waiting: VecDeque<Waiting>,
    /// How many writes will wait once those who have just been answered have come again, and until
    /// when that is waited for.
    expected: (usize, Instant),
    /// Whether anybody can still write.
    is_open: bool,
    link: Option<Connection>,
    /// Random, so that the server tells the calls of this store from all others.
    name: String,
    number: u64,
    /// The call that was given up, until the server has done it or never will.
    given_up: Option<u64>,
    /// What nobody waits for, and could not be written yet, by whom it is about.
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

    /// Writes until nobody can write any more.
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

    /// Waits for something to write; returns false if nothing will come any more.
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
        // Those whom the last call has answered are likely to come again. Without them, writers
        // fall into two halves that take turns, and each waits for two calls.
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

    /// Takes the next write; what only says what is kept is done with that.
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

    /// Has the server do a batch, again and again as long as somebody waits for that.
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
                // If there is one already, this one has not left.
                self.given_up.get_or_insert(number);
                return self.keep_for_later(batch, is_refused);
            }
        }
    }

    fn keep_for_later(&mut self, batch: Batch, is_refused: bool) {
        // What the server refuses now, it will refuse again.
        for step in batch.later.into_iter().filter(|_| !is_refused && self.is_open) {
            self.later.extend(step.about().map(|about| (about, step)));
        }
    }

    /// Calls the server once.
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

    /// Returns a connection to a server that will do no earlier call any more.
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

    /// Waits for something, while others come, and some give up.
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

    /// Answers those that have waited for too long.
    fn expire(&mut self, batch: &mut Batch) {
        let Some(before) = Instant::now().checked_sub(OUTAGE_TIMEOUT) else { return };
        let error = self.shared.timed_out();
        // It is sent twice if the server does not know all its names yet.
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

/// Calls off what was given up, again and again until the store can be written: so what is said of
/// it holds though nobody writes.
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

/// Returns the time that a batch may take on its way.
fn to_send(batch: &Batch) -> Duration {
    Duration::from_secs((batch.bytes / SLOWEST_LINE) as u64)
}

/// Adds to an error what its caller has to know of a call that may have reached the server.
fn in_doubt(mut error: StoreError) -> StoreError {
    if let StoreError::Away { why, .. } = &mut error {
        why.push_str("; it may be done all the same");
    }
    error
}

/// Marks a call as done unless it is, waiting for an attempt that is still running. It always
/// writes, so that it succeeds only if the standby has the result.
const CALL_OFF: &str = "INSERT INTO tellwire.batches (store, number, outcome, time) \
    SELECT $1, $2, '{}', now() FROM tellwire.careful_2('5s') \
    ON CONFLICT (store, number) DO UPDATE SET time = excluded.time";
/// The time between attempts for which no caller waits.
const IDLE_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Bytes a second at which a large call still arrives in its time: 1 Mbit/s.
const SLOWEST_LINE: usize = 125_000;
/// The longest time that a call waits for those whom the one before has answered.
const TO_COME_AGAIN: Duration = Duration::from_millis(1);
/// The time between two looks who has waited for so long.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// What is written to a closed store is refused.
pub(super) fn ended(shared: &Shared) -> StoreError {
    shared.target.away("it is closed")
}
