//! Blocking I/O: the boundary between async tasks and the threads that block on a store.
//!
//! The blocking pool belongs to the application. An unresponsive store must not exhaust the pool,
//! so each read needs a [`ReadPermit`].

use std::sync::Arc;
use std::time::Instant;
use std::{io, thread};

use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::task::spawn_blocking;

use super::Store;
use crate::deterministic::is_clock_paused;

/// A permit to occupy one blocking thread with a read.
pub(crate) struct ReadPermit {
    requested_at: Instant,
    _permit: OwnedSemaphorePermit,
}

tokio::task_local! {
    /// The time at which the read on this thread was requested.
    static REQUESTED_AT: Instant;
}

impl Store {
    /// Waits until fewer than [`MAX_THREADS`] reads of this store are running.
    pub(crate) async fn read_permit(&self) -> Option<ReadPermit> {
        let requested_at = Instant::now();
        let permit = Arc::clone(&self.0.readers).acquire_owned().await.ok()?;
        Some(ReadPermit { requested_at, _permit: permit })
    }

    /// Runs `work` on a new thread, so that the caller needs no node. The second argument of `work`
    /// returns whether the caller is still waiting. Returns `None` if `work` panics.
    pub(crate) async fn run_on_new_thread<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce(&Store, &dyn Fn() -> bool) -> T + Send + 'static,
    ) -> io::Result<Option<T>> {
        #[cfg(feature = "testkit")]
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
        REQUESTED_AT.sync_scope(self.requested_at, read)
    }
}

/// Returns the time at which the current read was requested, so that the wait for a thread counts
/// towards the read's timeout.
#[cfg(feature = "postgres")]
pub(super) fn requested_at() -> Instant {
    REQUESTED_AT.try_with(|requested_at| *requested_at).unwrap_or_else(|_| Instant::now())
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
pub(super) const MAX_THREADS: usize = 16;
