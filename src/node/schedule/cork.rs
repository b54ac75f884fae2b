//! Write coalescing (corking): wakes a link's writer, and decides whether the writer waits for more
//! frames to batch into one write.
//!
//! tokio runs a newly woken task before the tasks that were already ready. If many tasks send one
//! message each, the writer would therefore write each frame separately. To let those tasks send
//! first, the writer yields once before writing.
//!
//! If a single task sends and then waits, the yield gains nothing and may cost a thread switch. The
//! writer therefore keeps yielding only while yields produce more frames, and skips some wake-ups
//! after an unproductive yield. After several asks were answered at once, their callers are about
//! to send more asks, so the writer tries a yield regardless of the backoff.
//!
//! ```text
//! reader   dispatch ─ 64 replies ─ expect_asks
//! callers               └─▶ ask, ask, ask, ..
//! writer                     └ wake ─ yield ───── one write
//! ```

use std::future::{Future, poll_fn};
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};

use parking_lot::Mutex;

/// The wake-up signal of a link's writer, or of the task that serves an outbox without a link.
#[derive(Debug, Default)]
pub(crate) struct Cork {
    is_woken: AtomicBool,
    /// The writer's task. A `Notify` would register the task again at each poll of its reader.
    waker: Mutex<Option<Waker>>,
    /// Several asks were answered, so more asks are likely to follow.
    expects_asks: AtomicBool,
    /// The reader, which runs in the same task as the writer, has queued data to write.
    reader_queued_data: AtomicBool,
}

impl Cork {
    /// Wakes the writer.
    pub(crate) fn wake(&self) {
        self.is_woken.store(true, Ordering::Release);
        let waker = self.waker.lock().take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Records that the callers of several asks are about to run.
    pub(crate) fn expect_asks(&self) {
        self.expects_asks.store(true, Ordering::Relaxed);
    }

    /// Makes the writer run when the reader next pauses.
    ///
    /// Only the reader may call this method. No waker is notified, which works only because the
    /// reader and the writer share a task.
    pub(crate) fn follow_reader(&self) {
        self.reader_queued_data.store(true, Ordering::Relaxed);
    }

    /// Waits for a call to `wake` or `follow_reader`. Only the writer may call this method.
    pub(crate) fn woken(&self) -> impl Future<Output = ()> + '_ {
        poll_fn(|cx| {
            if self.reader_queued_data.swap(false, Ordering::Relaxed) {
                return Poll::Ready(());
            }
            // `wake` sets the flag before it takes the lock, so one side sees the other.
            let mut waker = self.waker.lock();
            if self.is_woken.swap(false, Ordering::AcqRel) {
                return Poll::Ready(());
            }
            if !waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
                *waker = Some(cx.waker().clone());
            }
            Poll::Pending
        })
    }
}

/// The backoff that decides whether a woken writer yields before writing.
#[derive(Debug, Default)]
pub(crate) struct YieldBackoff {
    /// The number of wake-ups to skip before the next yield.
    skips: u8,
    /// The number of wake-ups to skip after the next unproductive yield. Doubles each time.
    next_skips: u8,
}

impl YieldBackoff {
    /// Yields once, unless `batch_bytes` bytes are queued or a recent yield was unproductive.
    /// `queued` returns the number of queued bytes.
    pub(crate) async fn maybe_yield(
        &mut self,
        cork: &Cork,
        batch_bytes: usize,
        queued: impl Fn() -> usize,
    ) {
        if cork.expects_asks.swap(false, Ordering::Relaxed) {
            self.skips = 0;
        }
        if self.skips > 0 {
            self.skips -= 1;
            return;
        }
        let before = queued();
        if before >= batch_bytes {
            return;
        }
        tokio::task::yield_now().await;
        if queued() > before {
            self.next_skips = 0;
        } else {
            self.skips = self.next_skips;
            self.next_skips = (self.next_skips * 2 + 1).min(MAX_SKIPS);
        }
    }
}

/// The maximum number of wake-ups to skip. At this rate, unproductive yields cost a single sender a
/// few percent.
const MAX_SKIPS: u8 = 31;

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::Arc;
    use std::sync::atomic::AtomicUsize;

    use super::*;
    use crate::node::schedule::coop_budget::track_pending;

    const BATCH_BYTES: usize = 100;

    #[tokio::test]
    async fn writer_runs_after_reader_without_wakeup() {
        let cork = Cork::default();
        let steps = Cell::new(0);
        let reader = async {
            tokio::task::yield_now().await;
            cork.follow_reader();
            steps.set(1);
            std::future::pending::<()>().await;
        };
        tokio::select! { biased;
            () = reader => {}
            () = cork.woken() => {}
        }
        assert_eq!(steps.get(), 1);
        cork.wake();
        cork.woken().await;
    }

    #[tokio::test]
    async fn writer_keeps_yielding_while_yields_add_frames() {
        let cork = Cork::default();
        let mut backoff = YieldBackoff::default();
        let queued = Arc::<AtomicUsize>::default();
        for sent in 1..4 {
            let sender = Arc::clone(&queued);
            tokio::spawn(async move { sender.fetch_add(1, Ordering::Relaxed) });
            let count = || queued.load(Ordering::Relaxed);
            backoff.maybe_yield(&cork, BATCH_BYTES, count).await;
            assert_eq!(count(), sent);
        }
        let full_batch = track_pending(backoff.maybe_yield(&cork, BATCH_BYTES, || BATCH_BYTES));
        assert!(!full_batch.await.0, "a full batch is written without yielding");
    }

    #[tokio::test]
    async fn writer_rarely_yields_for_single_sender_unless_asks_are_expected() {
        let cork = Cork::default();
        let mut backoff = YieldBackoff::default();
        let mut yields = 0;
        for _ in 0..320 {
            let (has_waited, ()) =
                track_pending(backoff.maybe_yield(&cork, BATCH_BYTES, || 0)).await;
            yields += u32::from(has_waited);
        }
        assert!((10..=15).contains(&yields), "{yields} yields");
        cork.expect_asks();
        assert!(track_pending(backoff.maybe_yield(&cork, BATCH_BYTES, || 0)).await.0);
    }
}
