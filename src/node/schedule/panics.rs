//! Panic isolation: confines a panic in an application's future to that future.

use std::any::Any;
use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::{Context, Poll};

/// Runs a future to completion, and returns `true` if the future panicked.
pub(crate) async fn panics(mut future: Pin<&mut impl Future<Output = ()>>) -> bool {
    poll_fn(|cx| poll_catching(future.as_mut(), cx).map(|panic| panic.is_some())).await
}

/// Polls a future. When the future ends, returns the payload of its panic, if any.
#[inline(always)]
pub(crate) fn poll_catching(
    future: Pin<&mut impl Future<Output = ()>>,
    cx: &mut Context<'_>,
) -> Poll<Option<Box<dyn Any + Send>>> {
    match catch_unwind(AssertUnwindSafe(|| future.poll(cx))) {
        Ok(poll) => poll.map(|()| None),
        Err(panic) => Poll::Ready(Some(panic)),
    }
}

/// Drops a value of the application. The panic hook reports a destructor that panics.
pub(crate) fn discard<T>(value: T) {
    drop(catch_unwind(AssertUnwindSafe(|| drop(value))));
}

/// Runs a call into the application, and returns `None` if the call panics.
pub(crate) async fn unless_it_panics<T>(call: impl Future<Output = T>) -> Option<T> {
    let mut output = None;
    panics(std::pin::pin!(async { output = Some(call.await) })).await;
    output
}
