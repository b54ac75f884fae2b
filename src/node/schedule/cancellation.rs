//! Cancellation: a cheap wait on a cancellation token, for tasks that are often woken for other
//! reasons.

use std::future::{Future, poll_fn};
use std::task::{Poll, Waker};

use tokio_util::sync::CancellationToken;

/// Waits until `token` is cancelled.
///
/// [`CancellationToken::cancelled`] registers the waker again on every poll. This function
/// registers the waker only when the waker has changed, which makes the other polls cheaper. After
/// completing, the future is ready on every poll.
pub(crate) fn cancelled(token: &CancellationToken) -> impl Future<Output = ()> + '_ {
    let mut cancelled = Box::pin(token.cancelled());
    let mut registered: Option<Waker> = None;
    poll_fn(move |cx| {
        let is_registered = registered.as_ref().is_some_and(|waker| waker.will_wake(cx.waker()));
        if is_registered && !token.is_cancelled() {
            return Poll::Pending;
        }
        registered = Some(cx.waker().clone());
        cancelled.as_mut().poll(cx)
    })
}

#[cfg(test)]
mod tests {
    use std::task::Context;
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn cancellation_wakes_task_that_polled_last() {
        let token = CancellationToken::new();
        let task_token = token.clone();
        let mut waiting = Box::pin(async move { cancelled(&task_token).await });
        assert!(waiting.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        let task = tokio::spawn(waiting);
        tokio::task::yield_now().await;
        assert!(!task.is_finished());
        token.cancel();
        tokio::time::timeout(Duration::from_secs(1), task).await.unwrap().unwrap();
    }
}
