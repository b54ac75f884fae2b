//! Panic isolation: confines a panic in an application's future to that future.

use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::Poll;

/// Runs a future to completion, and returns `true` if the future panicked.
pub(crate) async fn panics(mut future: Pin<&mut impl Future<Output = ()>>) -> bool {
    std::future::poll_fn(|cx| match catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(cx))) {
        Ok(Poll::Ready(())) => Poll::Ready(false),
        Ok(Poll::Pending) => Poll::Pending,
        Err(_) => Poll::Ready(true),
    })
    .await
}

/// Runs a call into the application, and returns `None` if the call panics.
pub(crate) async fn unless_it_panics<T>(call: impl Future<Output = T>) -> Option<T> {
    let mut output = None;
    panics(std::pin::pin!(async { output = Some(call.await) })).await;
    output
}
