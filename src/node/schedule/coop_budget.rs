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
    begun: Option<Instant>,
    handled: u32,
    /// The number of handled messages at which the clock is read next.
    next_look: u32,
}

impl CoopBudget {
    /// The maximum number of messages between two yields. With a budget of 1,024 messages the
    /// mailbox fills up, and each message that waits in front of a full mailbox costs 300 ns.
    const MOST: u32 = 4096;
    /// The time after which a task yields, regardless of the number of messages.
    const LONGEST: Duration = Duration::from_micros(200);
    /// The maximum number of messages between two clock reads.
    ///
    /// The clock is read after 1, 2, 4 messages and so on. With slow messages, a task therefore
    /// exceeds `LONGEST` by one message, or runs for about twice that time. If messages become slow
    /// only later, the task may overrun by this many messages.
    const MOST_BETWEEN_LOOKS: u32 = 128;

    /// Counts a handled message, and returns `true` if the task should yield.
    pub(crate) fn is_over(&mut self) -> bool {
        self.handled += 1;
        if self.handled < self.next_look {
            return false;
        }
        self.next_look = self.handled + self.handled.min(Self::MOST_BETWEEN_LOOKS);
        let now = now();
        self.handled >= Self::MOST || now - *self.begun.get_or_insert(now) > Self::LONGEST
    }
}

/// Awaits a future, and also returns whether the future was ever pending.
pub(crate) async fn noting_wait<T>(future: impl Future<Output = T>) -> (bool, T) {
    let (mut future, mut has_waited) = (pin!(future), false);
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
pub(crate) async fn let_others_run() {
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
    fn length(mut budget: CoopBudget) -> Option<u32> {
        (1..=5000).find(|_| budget.is_over())
    }

    #[tokio::test]
    async fn what_is_ready_is_not_waited_for() {
        assert_eq!(noting_wait(async { 1 }).await, (false, 1));
        assert_eq!(noting_wait(tokio::task::yield_now()).await, (true, ()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_turn_ends_with_many_messages_or_after_a_while() {
        assert_eq!(length(CoopBudget::default()), Some(4096));
        let mut budget = CoopBudget::default();
        assert!(!budget.is_over());
        tokio::time::advance(Duration::from_micros(201)).await;
        assert_eq!(length(budget), Some(1), "the first one took long");
        let mut budget = CoopBudget::default();
        assert!((0..300).all(|_| !budget.is_over()));
        tokio::time::advance(Duration::from_micros(201)).await;
        assert_eq!(length(budget), Some(84), "the next look is after 384");
    }
}
