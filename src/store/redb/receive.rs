//! Blocking receive with a deadline, for the writer thread.

use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Instant;

use tokio::sync::mpsc;

/// A waker that unparks a thread.
struct Unpark(Thread);

/// Waits for writes, and moves up to `most` of them into `gathered`. Returns early without writes
/// at the deadline `until`.
///
/// Returns false once the channel is closed and empty.
pub(super) fn receive<T>(
    writes: &mut mpsc::Receiver<T>,
    gathered: &mut Vec<T>,
    most: usize,
    until: Option<Instant>,
) -> bool {
    let Some(until) = until else { return writes.blocking_recv_many(gathered, most) > 0 };
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut context = Context::from_waker(&waker);
    loop {
        if let Poll::Ready(count) = writes.poll_recv_many(&mut context, gathered, most) {
            return count > 0;
        }
        let left = until.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return true;
        }
        thread::park_timeout(left);
    }
}

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
