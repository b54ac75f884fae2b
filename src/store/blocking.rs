//! Blocking I/O: the boundary between async tasks and the threads that block on a store.
//!
//! The blocking pool belongs to the application. An unresponsive store must not exhaust the pool,
//! so each read needs a [`ReadPermit`].

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;
use std::{io, thread};

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{Backend, Outcome, Store, Write, WriteError, WriteOp};
use crate::deterministic::is_clock_paused;

/// The limit on the number of threads that the reads of a store may occupy.
pub(crate) struct Readers(Arc<Semaphore>);

/// The thread that writes to a backend, and its queue. Dropping the handle waits for the thread.
pub(super) struct WriterThread {
    backend: Arc<dyn Backend>,
    /// `None` only during `drop`.
    queue: Option<mpsc::Sender<Write>>,
    thread: Option<JoinHandle<()>>,
}

/// A permit to occupy one blocking thread with a read.
pub(crate) struct ReadPermit {
    request: ReadRequest,
    _permit: OwnedSemaphorePermit,
}

/// What a blocking read knows about its caller.
#[derive(Clone)]
pub(super) struct ReadRequest {
    /// The start of the read's timeout, which includes the wait for a thread.
    #[cfg_attr(not(feature = "postgres"), expect(dead_code, reason = "a file has no timeout"))]
    pub(super) requested_at: Instant,
    /// Cancelled when the caller stops waiting. A runtime waits for its blocking threads when it is
    /// dropped, so a read that outlived its caller would delay the exit of the process.
    pub(super) abandoned: CancellationToken,
}

tokio::task_local! {
    /// The request of the read on this thread.
    static REQUEST: ReadRequest;
}

impl Readers {
    /// Waits until fewer than [`MAX_THREADS`] reads are running. The caller keeps the guard for as
    /// long as it waits for the read.
    pub(crate) async fn permit(&self) -> Option<(ReadPermit, DropGuard)> {
        let request = ReadRequest::new();
        let permit = Arc::clone(&self.0).acquire_owned().await.ok()?;
        let guard = request.abandoned.clone().drop_guard();
        Some((ReadPermit { request, _permit: permit }, guard))
    }

    /// Runs `read` on a blocking thread. Returns `None` if `read` panics or the runtime shuts down.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let (permit, _waiting) = self.permit().await?;
        // The thread holds the permit, because it may continue if the caller is cancelled.
        let read = move || permit.run(read);
        if let Ok(runtime) = Handle::try_current() {
            return runtime.spawn_blocking(read).await.ok();
        }
        let (sender, receiver) = oneshot::channel();
        let thread = thread::Builder::new().name("tellwire-read".to_owned());
        thread.spawn(move || drop(sender.send(read()))).ok()?;
        receiver.await.ok()
    }
}

impl Default for Readers {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_THREADS)))
    }
}

impl WriterThread {
    pub(super) fn new(
        backend: Arc<dyn Backend>,
        queue: mpsc::Sender<Write>,
        thread: Option<JoinHandle<()>>,
    ) -> Self {
        Self { backend, queue: Some(queue), thread }
    }

    pub(super) async fn write(&self, ops: Vec<WriteOp>) -> Result<Outcome, WriteError> {
        let (done, written) = oneshot::channel();
        if let Some(queue) = &self.queue {
            // Sending fails only if the writer has ended, which `written` also reports.
            drop(queue.send(Write { ops, done: Some(done) }).await);
        }
        let stopped = || Err(self.backend.store_error("the writer thread has stopped").into());
        recv_from_thread(written).await.unwrap_or_else(stopped)
    }

    pub(super) fn try_write(&self, op: WriteOp) -> bool {
        let write = Write { ops: vec![op], done: None };
        self.queue.as_ref().is_some_and(|queue| queue.try_send(write).is_ok())
    }
}

impl Drop for WriterThread {
    fn drop(&mut self) {
        self.queue = None;
        if let Some(Err(_)) = self.thread.take().map(JoinHandle::join) {
            tracing::error!(store = %self.backend, "store writer thread panicked");
        }
    }
}

impl Store {
    /// Returns whether reads run on the caller's thread, as they do in a simulated run.
    pub(crate) fn is_inline(&self) -> bool {
        self.session().readers().is_none()
    }

    /// Runs `work` on a new thread, so that the caller needs no node. The second argument of `work`
    /// returns whether the caller is still waiting. Returns `None` if `work` panics.
    pub(crate) async fn run_on_new_thread<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce(&Store, &dyn Fn() -> bool) -> T + Send + 'static,
    ) -> io::Result<Option<T>> {
        if self.is_inline() {
            return Ok(Some(work(self, &|| true)));
        }
        let (sender, receiver) = oneshot::channel();
        let store = self.clone();
        thread::Builder::new().name(name.to_owned()).spawn(move || {
            let output = work(&store, &|| !sender.is_closed());
            // Drop the store first, because the caller may close and reopen the store as soon as
            // the result arrives.
            drop(store);
            drop(sender.send(output));
        })?;
        Ok(recv_from_thread(receiver).await)
    }
}

impl ReadPermit {
    /// Runs `read` on the current thread, and then releases the permit.
    pub(crate) fn run<T>(self, read: impl FnOnce() -> T) -> T {
        REQUEST.sync_scope(self.request, read)
    }
}

impl ReadRequest {
    fn new() -> Self {
        Self { requested_at: Instant::now(), abandoned: CancellationToken::new() }
    }

    /// Returns the request of the read on this thread. A read without a permit is never abandoned.
    #[cfg(feature = "postgres")]
    pub(super) fn current() -> Self {
        REQUEST.try_with(Self::clone).unwrap_or_else(|_| Self::new())
    }
}

/// Waits for a value from a thread outside the runtime. Returns `None` if the sender is dropped.
///
/// A paused tokio clock jumps to the next timer as soon as the runtime is idle. A blocking task
/// prevents that jump, so the wait runs in a blocking task if the clock is paused.
pub(super) async fn recv_from_thread<T: Send + 'static>(
    receiver: oneshot::Receiver<T>,
) -> Option<T> {
    if !is_clock_paused() {
        return receiver.await.ok();
    }
    spawn_blocking(|| receiver.blocking_recv().ok()).await.ok().flatten()
}

/// The maximum number of concurrent blocking reads per store. This is enough to keep a disk busy,
/// and is a small part of tokio's default pool of 512 threads.
const MAX_THREADS: usize = 16;
/// The capacity of the write queue. Further callers wait for capacity.
pub(super) const WRITE_QUEUE_CAPACITY: usize = 4_096;
