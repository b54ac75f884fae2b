//! Blocking receive with a deadline, for the writer thread.

use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Instant;

use tokio::sync::mpsc;

/// A waker that unparks a thread.
struct Unpark(Thread);

/// Waits for writes, and moves up to `limit` of them into `batch`. Returns early without writes
/// at `deadline`.
///
/// Returns false once the channel is closed and empty.
pub(crate) fn receive<T>(
    writes: &mut mpsc::Receiver<T>,
    batch: &mut Vec<T>,
    limit: usize,
    deadline: Option<Instant>,
) -> bool {
    let Some(deadline) = deadline else { return writes.blocking_recv_many(batch, limit) > 0 };
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut context = Context::from_waker(&waker);
    loop {
        if let Poll::Ready(count) = writes.poll_recv_many(&mut context, batch, limit) {
            return count > 0;
        }
        let remaining = deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            return true;
        }
        thread::park_timeout(remaining);
    }
}

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
