//! Writer task: sends all writes queued since the previous call to the server in a single call
//! (group commit).
//!
//! ```text
//! Write ─▶ queue ─▶ Batch 7 ─▶ call ─┬─ answered: reply to the callers
//!                      ▲             ├─ no caller is still waiting: abandon the call
//!                      ├─────────────┼─ connection lost: resend, deduplicated by the server
//!                      └─────────────┴─ refused, or a row is locked: split the batch
//! ```
//!
//! An abandoned call may still be in flight, because the operating system sends a closed
//! connection's buffered data when the network recovers. The writer therefore revokes an abandoned
//! call on the server before sending the next call. Otherwise an old entity state could overwrite a
//! newer state.
//!
//! A call runs the function `write_7`, which evaluates all conditions of a write before it applies
//! any step. A write that is refused because its shard has a new owner therefore leaves neither
//! events nor posts behind. The server skips such a write instead of raising an error, so the other
//! writes are unaffected, and the batch needs no savepoint and no second attempt.

pub(super) mod batch;
pub(super) mod calls;
pub(super) mod layouts;
pub(super) mod locks;
pub(super) mod queue;

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::time::{sleep, sleep_until, timeout, timeout_at};
use tokio_postgres::Row;

use self::batch::Batch;
use self::layouts::WrittenLayouts;
use self::locks::SharedRow;
use self::queue::WriteQueue;
use super::connection::link::{Arg, Failure};
use super::connection::pool::Connection;
use super::connection::settings::QUERY_TIMEOUT;
use super::{BACKOFF, EXPIRY_INTERVAL, OUTAGE_TIMEOUT, PostgresBackend};
use crate::deterministic::{HashMap, watch};
use crate::store::backend::JournalCache;
use crate::store::op::CoalescingKey;
use crate::store::{
    Journals, Outcome, StoreError, WRITE_QUEUE_CAPACITY, Write, WriteError, WriteOp,
};

/// The state of the writer task.
pub(super) struct Writer {
    backend: Arc<PostgresBackend>,
    writes: mpsc::Receiver<Write>,
    /// A counter that increases with each commit.
    commits: watch::Sender<u64>,
    journals: Weak<Journals>,
    queue: WriteQueue,
    /// The expected queue length once the callers of the previous batch have submitted their next
    /// writes.
    expected_len: usize,
    /// The deadline for waiting for the expected writes.
    linger_until: Instant,
    /// Whether the write queue is still open.
    is_open: bool,
    link: Option<Connection>,
    /// The number of an abandoned call, until the server has either executed or revoked the call.
    abandoned: Option<u64>,
    /// Best-effort operations that could not be written yet, coalesced by
    /// `WriteOp::coalescing_key`.
    deferred: HashMap<CoalescingKey, WriteOp>,
    layouts: WrittenLayouts,
    /// The number of gaps that have changed since this writer last requested a trim.
    changed_gaps: usize,
}

impl Writer {
    pub(super) fn new(
        backend: Arc<PostgresBackend>,
        writes: mpsc::Receiver<Write>,
        commits: watch::Sender<u64>,
        journals: Weak<Journals>,
        link: Connection,
    ) -> Self {
        Self {
            backend,
            writes,
            commits,
            journals,
            queue: WriteQueue::new(),
            expected_len: 0,
            linger_until: Instant::now(),
            is_open: true,
            link: Some(link),
            abandoned: None,
            deferred: HashMap::default(),
            layouts: WrittenLayouts::default(),
            changed_gaps: 0,
        }
    }

    /// Writes batches until the write queue is closed and empty.
    pub(super) async fn run(mut self) {
        while self.wait_for_writes().await {
            let deferred: Vec<_> = self.deferred.drain().map(|(_, op)| op).collect();
            if !deferred.is_empty() {
                self.queue
                    .waiting
                    .push_front((Write { ops: deferred, done: None }, Instant::now()));
            }
            let batch = self.queue.take(Instant::now());
            if batch.callers.is_empty() {
                continue;
            }
            let caller_count = batch.callers.iter().filter(|(caller, _)| caller.is_some()).count();
            let start = Instant::now();
            self.write(batch).await;
            self.linger_until = Instant::now() + start.elapsed().min(MAX_LINGER);
            self.expected_len = (self.queue.waiting.len() + caller_count).min(MAX_LINGER_WRITES);
        }
    }

    /// Waits until there is a batch to write. Returns `false` if the write queue is closed and
    /// empty.
    async fn wait_for_writes(&mut self) -> bool {
        while self.queue.waiting.is_empty() {
            if !self.is_open {
                return false;
            }
            let retry_at = self.queue.next_retry();
            tokio::select! { biased;
                write = self.writes.recv() => self.enqueue(write),
                () = sleep_until(retry_at.unwrap_or_else(Instant::now).into()),
                    if retry_at.is_some() => return true,
                () = sleep(IDLE_RETRY_INTERVAL), if !self.deferred.is_empty() => return true,
                () = revoke_until_writable(&self.backend, self.abandoned) => {
                    self.abandoned = None;
                }
            }
        }
        // The callers of the previous batch are likely to write again, so wait briefly for them.
        // Otherwise callers split into two groups that alternate, and each write waits for two
        // calls.
        let deadline = self.linger_until;
        while self.queue.waiting.len() < self.expected_len
            && self.is_open
            && Instant::now() < deadline
        {
            let Ok(write) = timeout_at(deadline.into(), self.writes.recv()).await else { break };
            self.enqueue(write);
        }
        self.receive_ready();
        true
    }

    /// Queues the writes that have already been sent.
    fn receive_ready(&mut self) {
        while self.is_open && self.queue.waiting.len() < WRITE_QUEUE_CAPACITY {
            match self.writes.try_recv() {
                Ok(write) => self.enqueue(Some(write)),
                Err(TryRecvError::Empty) => return,
                Err(TryRecvError::Disconnected) => self.enqueue(None),
            }
        }
    }

    /// Queues a received write, or records that the write queue is closed. `SetRetention` and
    /// `Trim` operations go to the retention task instead of the server, and layouts precede the
    /// next call.
    fn enqueue(&mut self, write: Option<Write>) {
        let Some(mut write) = write else {
            self.is_open = false;
            self.backend.closed.notify_one();
            return;
        };
        write.ops.retain(|op| match op {
            WriteOp::SetRetention { journal, retention } => {
                self.backend.retention.set_policy(journal, *retention);
                false
            }
            WriteOp::AddLayout(layout) => {
                self.layouts.add(layout);
                false
            }
            WriteOp::Trim => {
                self.backend.retention.request_trim();
                false
            }
            _ => true,
        });
        if write.ops.is_empty() {
            if let Some(done) = write.done {
                drop(done.send(Ok(Outcome::Written(0))));
            }
            return;
        }
        self.queue.waiting.push_back((write, Instant::now()));
    }

    /// Sends a batch, and retries transient failures for as long as any caller is waiting.
    async fn write(&mut self, mut batch: Batch) {
        let names = batch.journals();
        let calls = &self.backend.calls;
        let number = calls.next_number();
        let lock_timeout = self.queue.lock_timeout(&batch);
        let (mut sql, mut args) = batch.take_statement(&calls.writer, number, lock_timeout);
        sql.push_str(AND_CALL_TIME);
        let mut backoff = BACKOFF;
        let mut may_be_committed = false;
        loop {
            let (failure, was_sent) = match self.ready_connection(&mut batch).await {
                Ok(link) => match self.attempt(&mut batch, link, &sql, &mut args).await {
                    Ok(outcomes) => return self.succeed(batch, &names, &outcomes),
                    Err(failure) => (failure, true),
                },
                Err(failure) => (failure, false),
            };
            let is_refused = !failure.is_transient();
            let is_locked = matches!(failure, Failure::Locked(_));
            let is_rolled_back = was_sent && !may_be_committed && (is_refused || is_locked);
            if is_rolled_back && batch.callers.len() > 1 {
                return self.queue.split(batch);
            } else if is_rolled_back && is_locked && self.queue.blocked_len() < MAX_BLOCKED {
                return self.block(batch, failure).await;
            }
            let error = self.backend.target.error(failure.reason());
            self.backend.record_write(Some(&failure));
            if is_refused {
                let backend = Arc::clone(&self.backend);
                self.drive(&mut batch, backend.find_deleted(&names)).await;
            }
            may_be_committed |= !is_refused;
            let error = if may_be_committed { in_doubt(error) } else { error };
            let error = WriteError { error, is_rejected: is_refused && is_rolled_back };
            let now = Instant::now();
            let cutoff = if is_refused { Some(now) } else { now.checked_sub(OUTAGE_TIMEOUT) };
            let is_awaited = cutoff.is_none_or(|cutoff| batch.fail_expired(cutoff, &error));
            let should_retry = !is_refused && is_awaited && self.is_open;
            if should_retry {
                let delay = backoff.next_jittered(&mut fastrand::Rng::new());
                self.drive(&mut batch, sleep(delay)).await;
            }
            if !should_retry || !batch.is_awaited() {
                // If an earlier call is still to be revoked, this batch was never sent.
                self.abandoned.get_or_insert(number);
                self.queue.finished();
                return self.defer_best_effort(&batch, is_refused);
            }
        }
    }

    /// Answers the callers of a committed batch, which has appended to the journals `names`.
    fn succeed(&mut self, batch: Batch, names: &[Arc<str>], outcomes: &[i64]) {
        self.queue.finished();
        // The other writes succeed while one is blocked, which does not resolve the problem.
        if self.queue.next_retry().is_none() {
            self.backend.record_write(None);
        }
        let (write_outcomes, lasts) = batch.assign_numbers(outcomes);
        self.backend.cache.advance_lasts(names, &lasts);
        self.wake_tails(names);
        self.commits.send_modify(|count| *count += 1);
        batch.reply(&write_outcomes);
    }

    /// Sets aside a write that waits for a lock, so that the other writes can continue.
    async fn block(&mut self, mut batch: Batch, failure: Failure) {
        let row = self.find_locked_row(&mut batch).await;
        if batch.callers.iter().any(|(_, queued_at)| queued_at.elapsed() >= LOCK_REPORT_DELAY) {
            let name = |row| Failure::Locked(format!("another session has locked the {row}"));
            self.backend.record_write(Some(&row.as_ref().map_or(failure, name)));
        }
        self.queue.block(batch, row.as_ref(), Instant::now());
        self.expire_queued();
    }

    /// Returns a shared row of the batch that another session keeps locked. If the search fails,
    /// the next write that meets the lock repeats the search.
    async fn find_locked_row(&mut self, batch: &mut Batch) -> Option<SharedRow> {
        let backend = Arc::clone(&self.backend);
        let patience = self.queue.lock_timeout(batch);
        let rows = batch.shared_rows();
        let link = self.ready_connection(batch).await.ok()?;
        let search = async {
            for row in rows {
                if row.is_locked(&backend.target, &link, patience).await? {
                    return Ok::<_, Failure>(Some(row));
                }
            }
            Ok(None)
        };
        let found = self.drive(batch, search).await.ok()?;
        self.link = Some(link).filter(Connection::is_owned);
        found
    }

    /// Wakes the tails of the journals to which a batch has appended.
    fn wake_tails(&self, names: &[Arc<str>]) {
        let Some(journals) = self.journals.upgrade() else { return };
        for journal in names {
            journals.announce(journal, self.backend.last(journal));
        }
    }

    fn defer_best_effort(&mut self, batch: &Batch, is_refused: bool) {
        // Drop the operations of a refused batch, because the server would refuse a retry too.
        for op in batch.best_effort().filter(|_| !is_refused && self.is_open) {
            self.deferred.extend(op.coalescing_key().map(|key| (key, op)));
        }
    }

    /// Makes a single attempt to write a batch, registering new journals and formats if necessary.
    async fn attempt(
        &mut self,
        batch: &mut Batch,
        link: Connection,
        sql: &str,
        args: &mut [Arg],
    ) -> Result<Vec<i64>, Failure> {
        let backend = Arc::clone(&self.backend);
        if let Some(positions) = batch.positions_to_merge() {
            let count = self.drive(batch, positions.merge(&backend.target, &link, args)).await?;
            self.count_gaps(count);
        }
        let args = &*args;
        let (journals, formats) = batch.names();
        let formats = formats.to_vec();
        let limit = QUERY_TIMEOUT + transfer_time(batch);
        let unsaved = self.layouts.take_unsaved();
        let call = async {
            let target = &backend.target;
            if let Some(unsaved) = &unsaved {
                layouts::insert(&backend, &link, unsaved).await?;
            }
            let send = async || -> Result<Option<(Vec<i64>, Duration)>, Failure> {
                let rows = link.commit_within(target, limit, sql, args).await?;
                Ok(rows.first().and_then(parse_outcomes))
            };
            let mut outcomes = send().await?;
            if outcomes.is_none() {
                target.register_names(&link, &journals, &formats).await?;
                outcomes = send().await?;
            }
            let journal_missing = || {
                Failure::Transient(
                    "a journal disappeared from the database during the write".to_owned(),
                )
            };
            outcomes.ok_or_else(journal_missing)
        };
        let result = self.drive(batch, call).await;
        if let Ok((_, call_time)) = &result {
            self.queue.succeeded(*call_time);
        } else if unsaved.is_some() {
            self.layouts.doubt();
        }
        // After another failure, the next connection checks the server and its schema.
        let is_usable = matches!(result, Ok(_) | Err(Failure::Locked(_)));
        self.link = Some(link).filter(|link| is_usable && link.is_owned());
        result.map(|(outcomes, _)| outcomes)
    }

    /// Requests a trim of the positions now and then, because each new gap adds a row.
    fn count_gaps(&mut self, count: usize) {
        self.changed_gaps += count;
        if self.changed_gaps >= GAPS_PER_TRIM {
            self.changed_gaps = 0;
            self.backend.retention.request_trim();
        }
    }

    /// Returns a connection, after ensuring that the server can no longer execute an abandoned
    /// call.
    async fn ready_connection(&mut self, batch: &mut Batch) -> Result<Connection, Failure> {
        let backend = Arc::clone(&self.backend);
        let link = self.link.take().filter(|link| !link.is_closed());
        if link.is_none() {
            self.layouts.doubt();
        }
        let abandoned =
            self.abandoned.map(|number| [Arg::text(&backend.calls.writer), Arg::number(number)]);
        let ready = async move {
            let link = match link {
                Some(link) => link,
                None => {
                    let link = backend.connect().await?;
                    // A failover or a restore may have undone a migration.
                    backend.target.migrate(&link).await?;
                    link
                }
            };
            if let Some(abandoned) = abandoned {
                link.rows(&backend.target, REVOKE, &abandoned).await?;
            }
            Ok(link)
        };
        let link = self.drive(batch, ready).await?;
        self.abandoned = None;
        Ok(link)
    }

    /// Awaits `work`, while failing writes that time out.
    ///
    /// New writes are received only periodically and at the end. Waiting for them would make every
    /// sender wake this thread.
    async fn drive<T>(&mut self, batch: &mut Batch, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            let output = timeout(EXPIRY_INTERVAL, &mut work).await;
            self.receive_ready();
            match output {
                Ok(output) => return output,
                Err(_) => self.expire(batch),
            }
        }
    }

    /// Fails the writes that have waited for longer than `OUTAGE_TIMEOUT`.
    fn expire(&mut self, batch: &mut Batch) {
        // Allow for two transfers, because a batch is sent twice if the server does not know all
        // its journals and formats yet.
        if let Some(cutoff) = Instant::now().checked_sub(OUTAGE_TIMEOUT + 2 * transfer_time(batch))
        {
            batch.fail_expired(cutoff, &in_doubt(self.backend.timed_out()).into());
        }
        self.expire_queued();
    }

    fn expire_queued(&mut self) {
        let Some(cutoff) = Instant::now().checked_sub(OUTAGE_TIMEOUT) else { return };
        for Write { ops, done } in self.queue.expire(cutoff) {
            match done {
                Some(done) => drop(done.send(Err(self.backend.timed_out().into()))),
                None => {
                    let ops = ops.into_iter().filter_map(|op| Some((op.coalescing_key()?, op)));
                    self.deferred.extend(ops);
                }
            }
        }
    }
}

/// Revokes the abandoned call, retrying until the store is writable. The retries keep the health
/// status current even without new writes.
///
/// Never completes if there is no abandoned call.
async fn revoke_until_writable(backend: &PostgresBackend, abandoned: Option<u64>) {
    let Some(abandoned) = abandoned else { return std::future::pending().await };
    let target = &backend.target;
    let call = [Arg::text(&backend.calls.writer), Arg::number(abandoned)];
    loop {
        sleep(IDLE_RETRY_INTERVAL).await;
        let result = async { backend.connect().await?.rows(target, REVOKE, &call).await }.await;
        backend.record_write(result.as_ref().err());
        if result.is_ok() {
            return;
        }
    }
}

/// Returns the outcomes of a call and its time on the server, or `None` if the server does not know
/// a journal or a format yet.
fn parse_outcomes(row: &Row) -> Option<(Vec<i64>, Duration)> {
    let outcomes = row.try_get(0).ok().flatten()?;
    // The time is negative after a step of the server's clock.
    let call_time = Duration::try_from_secs_f64(row.try_get(1).unwrap_or_default());
    Some((outcomes, call_time.unwrap_or_default().min(QUERY_TIMEOUT)))
}

/// Returns the time allowed for transferring a batch.
fn transfer_time(batch: &Batch) -> Duration {
    Duration::from_secs((batch.bytes / MIN_BYTES_PER_SECOND) as u64)
}

/// Adds a note to an error that the call may have reached the server and been committed.
fn in_doubt(mut error: StoreError) -> StoreError {
    if let StoreError::Away { why: reason, .. } = &mut error {
        reason.push_str(crate::phrase::MAY_BE_COMMITTED);
    }
    error
}

/// Revokes a call by marking the call as done, after waiting for any attempt that is still running.
/// The statement always writes, so that success implies that the standby has the result.
const REVOKE: &str = "INSERT INTO tellwire.batches (store, number, outcome, time) \
    SELECT $1, $2, '{}', now() FROM tellwire.careful_2('5s') \
    ON CONFLICT (store, number) DO UPDATE SET time = excluded.time";
/// A second column for a call, with the seconds that the call has run on the server.
const AND_CALL_TIME: &str = ", date_part('epoch', clock_timestamp() - statement_timestamp())";
/// The interval between retries for which no caller waits.
const IDLE_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The lowest supported transfer rate, in bytes per second (1 Mbit/s). The timeout of a large call
/// is based on this rate.
const MIN_BYTES_PER_SECOND: usize = 125_000;
/// The maximum time for which a batch waits for the callers of the previous batch to write again.
const MAX_LINGER: Duration = Duration::from_millis(1);
/// The queue length at which a batch stops waiting for more writes. Waiting longer would leave the
/// server idle, and would save little per write.
const MAX_LINGER_WRITES: usize = 64;
/// How long a write may wait for a lock before the store reports a problem.
const LOCK_REPORT_DELAY: Duration = Duration::from_secs(5);
/// The number of changed gaps between two trims. Each trim reads all positions.
const GAPS_PER_TRIM: usize = 4_096;
/// The number of writes that may be set aside for locked rows. Beyond it, all writes wait.
const MAX_BLOCKED: usize = 16 * WRITE_QUEUE_CAPACITY;

/// Returns the error for an operation on a closed store.
pub(super) fn closed_error(backend: &PostgresBackend) -> StoreError {
    backend.target.error("the store is closed")
}
