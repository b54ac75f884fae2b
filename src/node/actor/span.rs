//! Tracing span for the handling of a message. Without the feature `otel`, the span is a no-op.

use std::future::Future;

#[cfg(feature = "otel")]
use tracing::{Instrument, Span};

use crate::path::ActorPath;
use crate::trace::Trace;

/// The span in which a single message is handled.
#[derive(Clone)]
pub(super) struct HandlingSpan(#[cfg(feature = "otel")] Span);

#[cfg(not(feature = "otel"))]
impl HandlingSpan {
    #[inline(always)]
    pub(super) fn none() -> Self {
        Self()
    }

    #[inline(always)]
    pub(super) fn new(_: &Trace, _: &ActorPath, _: &str) -> Self {
        Self()
    }

    #[inline(always)]
    pub(super) fn instrument<F: Future>(self, future: F) -> F {
        future
    }

    #[inline(always)]
    pub(super) fn mark_failed(&self) {}
}

#[cfg(feature = "otel")]
impl HandlingSpan {
    pub(super) fn none() -> Self {
        Self(Span::none())
    }

    /// Creates the span in which the actor at `path` handles a message of type `message`. The span
    /// is disabled if the message has no trace context.
    pub(super) fn new(trace: &Trace, path: &ActorPath, message: &str) -> Self {
        Self(trace.span(path, message))
    }

    /// Instruments a future with the span.
    pub(super) fn instrument<F: Future>(self, future: F) -> impl Future<Output = F::Output> {
        future.instrument(self.0)
    }

    pub(super) fn mark_failed(&self) {
        self.0.record("otel.status_code", "ERROR");
    }
}
