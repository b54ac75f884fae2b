//! Batched reads of entity states and keys.
//!
//! Requests that arrive while a query is running share the next query. Callers wait asynchronously
//! and hold no thread.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::timeout;
use tokio_postgres::Row;

use super::batch::escape;
use super::link::Arg;
use super::reads::unescape;
use super::target::QUERY_TIMEOUT;
use super::{OUTAGE_TIMEOUT, PostgresBackend};
use crate::store::{EncodedState, StoreError, WRITE_QUEUE_CAPACITY, recv_from_thread, slot_of};

/// A type of read request that can be batched into a single query.
pub(super) trait Request: Sized + Send + 'static {
    type Response: Send + 'static;
    /// The query, which returns one row per request, in order. The query may omit trailing rows,
    /// but always answers the first request.
    const SQL: &str;
    const MAX_BATCH: usize;

    fn queue(backend: &PostgresBackend) -> &Queue<Self>;
    fn args(batch: &[&Self]) -> Vec<Arg>;
    fn parse_row(row: &Row) -> Self::Response;
}

/// The requests of one type that wait for the next query.
pub(super) struct Queue<R: Request> {
    waiting: Mutex<VecDeque<Pending<R>>>,
    /// Limits the number of callers that wait in the queue.
    capacity: Semaphore,
    pushed: Notify,
}

struct Pending<R: Request> {
    request: R,
    reply: oneshot::Sender<Result<R::Response, StoreError>>,
}

/// A request for the state of an entity.
pub(super) struct ReadState {
    pub(super) kind: Arc<str>,
    pub(super) key: Arc<str>,
}

/// A request for up to `limit` keys in a range of slots, starting after the key `after` in the
/// first slot.
pub(super) struct ListKeys {
    pub(super) kind: Arc<str>,
    pub(super) slots: RangeInclusive<u16>,
    pub(super) after: Arc<str>,
    pub(super) limit: usize,
}

impl PostgresBackend {
    /// Queues a request and waits for its answer, for at most [`OUTAGE_TIMEOUT`].
    pub(super) async fn request<R: Request>(
        self: &Arc<Self>,
        request: R,
    ) -> Result<R::Response, StoreError> {
        let (mut sender, receiver) = oneshot::channel();
        let backend = Arc::clone(self);
        // The timeout runs on the store's runtime, because the caller's clock may be paused.
        self.runtime.spawn(async move {
            let result = tokio::select! { biased;
                result = timeout(OUTAGE_TIMEOUT, R::queue(&backend).submit(request)) => result,
                () = sender.closed() => return,
            };
            drop(sender.send(result.ok().flatten().unwrap_or_else(|| Err(backend.timed_out()))));
        });
        recv_from_thread(receiver).await.unwrap_or_else(|| Err(super::writer::closed_error(self)))
    }
}

/// Serves requests of one type until the store's runtime shuts down.
pub(super) async fn run<R: Request>(backend: Arc<PostgresBackend>) {
    let queue = R::queue(&backend);
    let mut limit = R::MAX_BATCH;
    loop {
        let mut batch = queue.take(limit).await;
        let args = R::args(&batch.iter().map(|pending| &pending.request).collect::<Vec<_>>());
        let deadline = Instant::now() + OUTAGE_TIMEOUT;
        match backend.rows_until(deadline, QUERY_TIMEOUT, R::SQL, &args).await {
            Ok(rows) => {
                let answered = batch.drain(..rows.len().min(batch.len()));
                for (pending, row) in answered.zip(&rows) {
                    drop(pending.reply.send(Ok(R::parse_row(row))));
                }
                limit = (2 * limit).min(R::MAX_BATCH);
            }
            // Retry the batch. Each caller has its own timeout.
            Err(failure) if failure.is_transient() => {}
            // The server may reject a single request, such as a key that its encoding cannot
            // represent. Halve the batch until the offending request fails alone.
            Err(_) if batch.len() > 1 => limit = batch.len() / 2,
            Err(failure) => {
                for pending in batch.drain(..) {
                    drop(pending.reply.send(Err(backend.target.error(failure.reason()))));
                }
            }
        }
        queue.put_back(batch);
    }
}

impl<R: Request> Queue<R> {
    pub(super) fn new() -> Self {
        let capacity = Semaphore::new(WRITE_QUEUE_CAPACITY);
        Self { waiting: Mutex::default(), capacity, pushed: Notify::new() }
    }

    async fn submit(&self, request: R) -> Option<Result<R::Response, StoreError>> {
        let _permit = self.capacity.acquire().await.ok()?;
        let (reply, receiver) = oneshot::channel();
        {
            let mut waiting = self.waiting.lock();
            if waiting.len() >= 2 * WRITE_QUEUE_CAPACITY {
                waiting.retain(|pending| !pending.reply.is_closed());
            }
            waiting.push_back(Pending { request, reply });
        }
        self.pushed.notify_one();
        receiver.await.ok()
    }

    /// Waits for pending requests and takes the first `limit` requests, skipping requests whose
    /// callers have stopped waiting.
    async fn take(&self, limit: usize) -> Vec<Pending<R>> {
        loop {
            let batch: Vec<_> = {
                let mut waiting = self.waiting.lock();
                let all = std::iter::from_fn(|| waiting.pop_front());
                all.filter(|pending| !pending.reply.is_closed()).take(limit).collect()
            };
            if !batch.is_empty() {
                return batch;
            }
            self.pushed.notified().await;
        }
    }

    fn put_back(&self, unanswered: Vec<Pending<R>>) {
        let mut waiting = self.waiting.lock();
        unanswered.into_iter().rev().for_each(|pending| waiting.push_front(pending));
    }
}

impl Request for ReadState {
    type Response = Option<EncodedState>;
    const SQL: &str = "SELECT format, state FROM (SELECT wanted.place, stored.format, \
        stored.state, sum(octet_length(stored.state)) OVER (ORDER BY wanted.place \
            ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS bytes_before \
        FROM unnest($1, $2, $3) WITH ORDINALITY wanted (kind, slot, key, place) \
        LEFT JOIN LATERAL (SELECT it.format || coalesce(' ' || it.hashes, '') AS format, \
            it.state FROM tellwire.entities it \
            WHERE it.kind = wanted.kind AND it.slot = wanted.slot AND it.key = wanted.key \
            LIMIT 1) stored ON true) found \
        WHERE coalesce(bytes_before, 0) < $4 ORDER BY place";
    const MAX_BATCH: usize = 1_024;

    fn queue(backend: &PostgresBackend) -> &Queue<Self> {
        &backend.state_reads
    }

    fn args(batch: &[&Self]) -> Vec<Arg> {
        vec![
            Arg::texts(batch.iter().map(|read| escape(&read.kind)).collect()),
            Arg::numbers(batch.iter().map(|read| slot_of(&read.key).into()).collect()),
            Arg::texts(batch.iter().map(|read| escape(&read.key)).collect()),
            Arg::count(MAX_STATE_BYTES),
        ]
    }

    fn parse_row(row: &Row) -> Self::Response {
        row.get::<_, Option<&str>>(0).map(|format| (unescape(format), row.get(1)))
    }
}

impl Request for ListKeys {
    type Response = Vec<Arc<str>>;
    const SQL: &str = "SELECT ARRAY(SELECT it.key FROM tellwire.entities it \
            WHERE it.kind = wanted.kind AND (it.slot, it.key) > (wanted.first, wanted.after) \
            AND it.slot <= wanted.last ORDER BY it.slot, it.key LIMIT wanted.most) \
        FROM unnest($1, $2, $3, $4, $5) WITH ORDINALITY \
            wanted (kind, first, after, last, most, place) ORDER BY place";
    const MAX_BATCH: usize = 64;

    fn queue(backend: &PostgresBackend) -> &Queue<Self> {
        &backend.key_reads
    }

    fn args(batch: &[&Self]) -> Vec<Arg> {
        vec![
            Arg::texts(batch.iter().map(|list| escape(&list.kind)).collect()),
            Arg::numbers(batch.iter().map(|list| (*list.slots.start()).into()).collect()),
            Arg::texts(batch.iter().map(|list| escape(&list.after)).collect()),
            Arg::numbers(batch.iter().map(|list| (*list.slots.end()).into()).collect()),
            Arg::numbers(batch.iter().map(|list| list.limit as u64).collect()),
        ]
    }

    fn parse_row(row: &Row) -> Self::Response {
        row.get::<_, Vec<&str>>(0).into_iter().map(|key| unescape(key).into()).collect()
    }
}

/// The total size of states, in bytes, after which a query returns no further rows. At 1 Mbit/s,
/// this amount still arrives within the query timeout.
const MAX_STATE_BYTES: usize = 1 << 20;
