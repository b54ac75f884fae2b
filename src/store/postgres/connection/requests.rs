//! Batched reads.
//!
//! Requests that arrive while a query is running share the next query. Callers wait asynchronously
//! and hold no thread. The store's thread times them out, because a caller's clock may be paused.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::timeout;
use tokio_postgres::Row;
use tokio_util::sync::CancellationToken;

use super::link::{Arg, Failure};
use super::settings::QUERY_TIMEOUT;
use crate::store::postgres::{EXPIRY_INTERVAL, OUTAGE_TIMEOUT, PostgresBackend};
use crate::store::{StoreError, WRITE_QUEUE_CAPACITY, recv_from_thread};

/// A type of read request that can be batched into a single query.
pub(crate) trait Request: Sized + Send + 'static {
    type Response: Send + 'static;
    /// The query, which answers the requests in order. The query may omit the last requests,
    /// but always answers the first.
    const SQL: &str;
    const MAX_BATCH: usize;

    fn queue(backend: &PostgresBackend) -> &Queue<Self>;
    fn args(batch: &[&Self]) -> Vec<Arg>;
    fn parse_row(row: &Row) -> Self::Response;

    /// Returns the responses. By default, each response is one row.
    fn parse(rows: &[Row]) -> Vec<Self::Response> {
        rows.iter().map(Self::parse_row).collect()
    }
}

/// The requests of one type that wait for the next query.
pub(crate) struct Queue<R: Request> {
    waiting: Mutex<VecDeque<Pending<R>>>,
    /// Limits the number of callers that wait in the queue.
    capacity: Semaphore,
    pushed: Notify,
}

struct Pending<R: Request> {
    request: R,
    deadline: Instant,
    /// `None` after the deadline.
    reply: Option<oneshot::Sender<Result<R::Response, StoreError>>>,
}

/// Fails all queued and later requests when the task that serves and times out the requests ends.
struct CloseOnDrop<'a, R: Request>(&'a Queue<R>);

impl<R: Request> Drop for CloseOnDrop<'_, R> {
    fn drop(&mut self) {
        self.0.capacity.close();
        self.0.waiting.lock().clear();
    }
}

impl PostgresBackend {
    /// Queues a request and waits for its answer, for at most [`OUTAGE_TIMEOUT`].
    pub(crate) async fn request<R: Request>(
        self: &Arc<Self>,
        request: R,
    ) -> Result<R::Response, StoreError> {
        let queue = R::queue(self);
        match queue.submit(request).await {
            Some(result) => result,
            None if queue.capacity.is_closed() => {
                Err(self.target.error("the read task has stopped"))
            }
            None => Err(self.timed_out()),
        }
    }
}

/// Serves requests of one type until the store's runtime shuts down.
pub(crate) async fn run<R: Request>(backend: Arc<PostgresBackend>) {
    let queue = R::queue(&backend);
    let _guard = CloseOnDrop(queue);
    let mut limit = R::MAX_BATCH;
    loop {
        let mut batch = queue.take(limit).await;
        match query(&backend, &mut batch).await {
            Ok(responses) => {
                let answered = batch.drain(..responses.len().min(batch.len()));
                for (pending, response) in answered.zip(responses) {
                    pending.answer(Ok(response));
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
                    pending.answer(Err(backend.target.error(failure.reason())));
                }
            }
        }
        queue.put_back(batch);
    }
}

/// Runs the query for a batch, and meanwhile fails the requests that time out.
async fn query<R: Request>(
    backend: &PostgresBackend,
    batch: &mut [Pending<R>],
) -> Result<Vec<R::Response>, Failure> {
    let args = R::args(&batch.iter().map(|pending| &pending.request).collect::<Vec<_>>());
    let deadline = Instant::now() + OUTAGE_TIMEOUT;
    let abandoned = CancellationToken::new();
    let mut rows = pin!(backend.rows_until(deadline, &abandoned, QUERY_TIMEOUT, R::SQL, &args));
    loop {
        if let Ok(rows) = timeout(EXPIRY_INTERVAL, &mut rows).await {
            return rows.map(|rows| R::parse(&rows));
        }
        let now = Instant::now();
        for pending in batch.iter_mut().chain(&mut *R::queue(backend).waiting.lock()) {
            pending.reply.take_if(|_| pending.deadline <= now);
        }
        if !batch.iter().any(|pending| pending.is_awaited(now)) {
            abandoned.cancel();
        }
    }
}

impl<R: Request> Pending<R> {
    fn is_awaited(&self, now: Instant) -> bool {
        now < self.deadline && self.reply.as_ref().is_some_and(|reply| !reply.is_closed())
    }

    fn answer(self, result: Result<R::Response, StoreError>) {
        if let Some(reply) = self.reply {
            drop(reply.send(result));
        }
    }
}

impl<R: Request> Queue<R> {
    pub(crate) fn new() -> Self {
        let capacity = Semaphore::new(WRITE_QUEUE_CAPACITY);
        Self { waiting: Mutex::default(), capacity, pushed: Notify::new() }
    }

    /// Returns the response, or `None` if the request times out or the queue is closed.
    async fn submit(&self, request: R) -> Option<Result<R::Response, StoreError>> {
        let deadline = Instant::now() + OUTAGE_TIMEOUT;
        // The permits belong to earlier requests, which time out first.
        let _permit = self.capacity.acquire().await.ok()?;
        let now = Instant::now();

        let (reply, receiver) = oneshot::channel();
        {
            let mut waiting = self.waiting.lock();
            // Checked under the lock, so that no request is added after the queue was cleared.
            if deadline <= now || self.capacity.is_closed() {
                return None;
            }
            if waiting.len() >= 2 * WRITE_QUEUE_CAPACITY {
                waiting.retain(|pending| pending.is_awaited(now));
            }
            waiting.push_back(Pending { request, deadline, reply: Some(reply) });
        }
        self.pushed.notify_one();
        recv_from_thread(receiver).await
    }

    /// Waits for pending requests and takes the first `limit` requests, skipping requests whose
    /// callers have stopped waiting.
    async fn take(&self, limit: usize) -> Vec<Pending<R>> {
        loop {
            let now = Instant::now();
            let batch: Vec<_> = {
                let mut waiting = self.waiting.lock();
                let all = std::iter::from_fn(|| waiting.pop_front());
                all.filter(|pending| pending.is_awaited(now)).take(limit).collect()
            };
            if !batch.is_empty() {
                return batch;
            }
            self.pushed.notified().await;
        }
    }

    fn put_back(&self, unanswered: Vec<Pending<R>>) {
        let mut waiting = self.waiting.lock();
        for pending in unanswered.into_iter().rev() {
            waiting.push_front(pending);
        }
    }
}
