//! `turn_timeout`: the limit on each call of an entity into the application.
//!
//! The application's code shares its tokio task with the timer, the cancellation and the commits of
//! earlier turns. Code that never has to wait yields only when it has used up the task's
//! cooperative budget, and tokio's timers and channels are never ready without a budget. Whatever
//! is polled after the application's code must therefore be [unconstrained](poll_unconstrained).

use std::cell::Cell;
use std::fmt;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::task::unconstrained;
use tokio::time::sleep;

use super::access::Access;
use crate::event::OneLine;

/// A call into the application.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Call {
    Handler,
    StartHook,
    /// Also the stop of an actor of another framework.
    StopHook,
    /// The decoding of a replacement for the state, in another language.
    Conversion,
}

impl Access {
    /// Runs a call other than a turn. Returns the error if the call has timed out.
    pub(crate) async fn within_timeout<F: Future>(
        &self,
        call: Call,
        future: F,
    ) -> Result<F::Output, String> {
        let output = within(&self.runtime.turns.timeout, pin!(future)).await;
        output.ok_or_else(|| self.report_timeout(call))
    }

    /// Logs a timeout, and returns its error.
    pub(crate) fn report_timeout(&self, call: Call) -> String {
        let timeout = self.runtime.turns.timeout.unwrap_or_default();
        if let Some(held_back) = self.core.log.admit() {
            let entity = &self.entity;
            tracing::warn!(?entity, step = %call, ?timeout, held_back, "handler timed out");
        }
        let key = OneLine(&self.entity.key);
        format!("the {call} of `{key}` timed out after {timeout:?} (set by `turn_timeout`)")
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Handler => "handler",
            Self::StartHook => "start hook",
            Self::StopHook => "stop hook",
            Self::Conversion => "state conversion",
        })
    }
}

/// Polls a future until the timeout, after which the result is `None`. The timer starts when the
/// future first yields, so most turns need none.
pub(crate) fn within<F: Future + ?Sized>(
    timeout: &Option<Duration>,
    mut future: Pin<&mut F>,
) -> impl Future<Output = Option<F::Output>> {
    let mut timer = None;
    poll_fn(move |cx| {
        if timeout.is_some() {
            IS_UNTIMED.set(false);
        }
        match (future.as_mut().poll(cx), timeout) {
            (Poll::Pending, Some(_)) if IS_UNTIMED.get() => {
                timer = None;
                Poll::Pending
            }
            (Poll::Pending, Some(timeout)) => {
                let timer = timer.get_or_insert_with(|| Box::pin(sleep(*timeout)));
                poll_unconstrained(cx, |cx| timer.as_mut().poll(cx)).map(|()| None)
            }
            (output, _) => output.map(Some),
        }
    })
}

/// Polls a future. While it is pending, an enclosing [`within`] has no timer.
pub(crate) async fn untimed<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    poll_fn(|cx| {
        let output = future.as_mut().poll(cx);
        if output.is_pending() {
            IS_UNTIMED.set(true);
        }
        output
    })
    .await
}

thread_local! {
    /// Whether the latest poll of a handler has ended in [`untimed`].
    static IS_UNTIMED: Cell<bool> = const { Cell::new(false) };
}

/// Calls `poll` regardless of the task's cooperative budget. `poll` must do bounded work.
pub(crate) fn poll_unconstrained<T>(
    cx: &mut Context<'_>,
    poll: impl FnMut(&mut Context<'_>) -> Poll<T>,
) -> Poll<T> {
    pin!(unconstrained(poll_fn(poll))).poll(cx)
}
