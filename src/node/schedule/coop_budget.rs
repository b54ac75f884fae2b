//! Cooperative scheduling: the budget that limits how long an actor handles messages without
//! yielding.
//!
//! Yielding has a cost. On a multi-thread runtime, a task that yields while no other task is ready
//! makes tokio wake another thread needlessly. A task that had to wait has already let other tasks
//! run, and therefore gets a new budget.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;
use std::time::{Duration, Instant};

use crate::node::clock::now;

/// Counts the messages that an actor has handled since the actor last yielded or waited.
///
/// tokio's own coop budget would work too, but costs several times as much. An actor with a smaller
/// budget than a link's reader falls behind the reader, and a message that has to wait in front of
/// a full mailbox costs more than twice as much.
#[derive(Default)]
pub(crate) struct CoopBudget {
    /// The time at which the first message was finished. Using the end instead of the start means
    /// that a single message needs only one clock read.
    started_at: Option<Instant>,
    handled: u32,
    /// The number of handled messages at which the clock is read next.
    next_clock_read: u32,
}

impl CoopBudget {
    /// The maximum number of messages between two yields. With a budget of 1,024 messages the
    /// mailbox fills up, and each message that waits in front of a full mailbox costs 300 ns.
    const MAX_MESSAGES: u32 = 4096;
    /// The time after which a task yields, regardless of the number of messages.
    const MAX_DURATION: Duration = Duration::from_micros(200);
    /// The maximum number of messages between two clock reads.
    ///
    /// The clock is read after 1, 2, 4 messages and so on. With slow messages, a task therefore
    /// exceeds `MAX_DURATION` by one message, or runs for about twice that time. If messages become
    /// slow only later, the task may overrun by this many messages.
    const MAX_MESSAGES_PER_CLOCK_READ: u32 = 128;

    /// Counts a handled message, and returns `true` if the task should yield.
    #[inline]
    pub(crate) fn consume(&mut self) -> bool {
        self.handled += 1;
        if self.handled < self.next_clock_read {
            return false;
        }
        self.next_clock_read = self.handled + self.handled.min(Self::MAX_MESSAGES_PER_CLOCK_READ);
        let now = now();
        self.handled >= Self::MAX_MESSAGES
            || now - *self.started_at.get_or_insert(now) > Self::MAX_DURATION
    }
}

/// Awaits a future, and also returns whether the future was ever pending.
pub(crate) async fn track_pending<T>(future: impl Future<Output = T>) -> (bool, T) {
    let mut future = pin!(future);
    let mut has_waited = false;
    let output = poll_fn(|cx| {
        let poll = future.as_mut().poll(cx);
        has_waited |= poll.is_pending();
        poll
    });
    let output = output.await;
    (has_waited, output)
}

/// Yields to the tasks that are ready.
///
/// tokio's `yield_now` also polls for I/O, which costs as much as a hundred tells. The runtime
/// polls for I/O often enough without that.
pub(crate) async fn yield_to_ready_tasks() {
    let mut has_yielded = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of messages left in a budget.
    fn remaining(mut budget: CoopBudget) -> Option<u32> {
        (1..=5000).find(|_| budget.consume())
    }

    #[tokio::test]
    async fn track_pending_reports_whether_future_was_pending() {
        assert_eq!(track_pending(async { 1 }).await, (false, 1));
        assert_eq!(track_pending(tokio::task::yield_now()).await, (true, ()));
    }

    #[tokio::test(start_paused = true)]
    async fn budget_ends_at_message_limit_or_time_limit() {
        assert_eq!(remaining(CoopBudget::default()), Some(4096));
        let mut budget = CoopBudget::default();
        assert!(!budget.consume());
        tokio::time::advance(Duration::from_micros(201)).await;
        assert_eq!(remaining(budget), Some(1), "the first message exceeded the time limit");
        let mut budget = CoopBudget::default();
        assert!((0..300).all(|_| !budget.consume()));
        tokio::time::advance(Duration::from_micros(201)).await;
        assert_eq!(remaining(budget), Some(84), "the next clock read is after 384 messages");
    }
}
