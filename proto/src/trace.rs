//! Trace context propagation: a message carries its trace in the W3C Trace Context format.
//!
//! This module belongs to layer 1. Without the `otel` feature, no trace is looked up and [`Trace`]
//! is zero-sized.

use std::future::{Future, poll_fn};
use std::pin::Pin;

#[cfg(feature = "otel")]
pub use self::parent::TraceParent;

/// The optional trace context of a message.
#[derive(Clone, Debug, Default)]
pub struct Trace(#[cfg(feature = "otel")] Option<Box<TraceParent>>);

/// The wire form of a trace context: the trace id, the id of the sending span, and the trace flags.
pub type TraceBytes = [u8; 25];

impl Trace {
    /// Calls `send`, whose messages continue this trace unless it is empty.
    #[inline]
    pub fn in_scope<T>(&self, send: impl FnOnce() -> T) -> T {
        #[cfg(feature = "otel")]
        if let Some(parent) = self.parent() {
            return parent.in_scope(send);
        }
        send()
    }

    /// Like [`in_scope`](Self::in_scope), for a pinned future.
    pub async fn scope<F: Future>(&self, mut send: Pin<&mut F>) -> F::Output {
        poll_fn(|cx| self.in_scope(|| send.as_mut().poll(cx))).await
    }
}

#[cfg(not(feature = "otel"))]
impl Trace {
    /// Returns an empty trace, because the `otel` feature is disabled.
    #[inline(always)]
    pub fn current() -> Self {
        Self()
    }

    /// Ignores the input and returns an empty trace, because the `otel` feature is disabled.
    #[inline(always)]
    pub fn read(_: &TraceBytes, _: &[u8]) -> Self {
        Self()
    }

    /// Returns `None`, because the `otel` feature is disabled.
    #[inline(always)]
    pub fn bytes(&self) -> Option<&TraceBytes> {
        None
    }

    /// Returns an empty string, because the `otel` feature is disabled.
    #[inline(always)]
    pub fn state(&self) -> &str {
        ""
    }
}

#[cfg(feature = "otel")]
mod parent {
    use std::cell::Cell;
    use std::fmt;
    use std::future::{Future, poll_fn};
    use std::pin::pin;

    use opentelemetry::trace::{SpanContext, SpanId, TraceContextExt, TraceFlags, TraceId};
    use tracing::Span;
    use tracing::level_filters::LevelFilter;
    use tracing_opentelemetry::OpenTelemetrySpanExt;

    use super::{Trace, TraceBytes};
    use crate::path::ActorPath;

    /// The span in which a message was sent, to be used as the parent of the span that handles the
    /// message.
    ///
    /// `Display` produces the value of a W3C Trace Context `traceparent` header, which any tracing
    /// library can parse.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct TraceParent(TraceBytes, TraceState);

    /// The data that other systems have added to the trace, in the format of a `tracestate` header.
    #[derive(Clone, Copy, PartialEq, Eq)]
    struct TraceState {
        /// The header value, padded with zeros.
        text: [u8; MAX_TRACESTATE_BYTES],
        length: usize,
    }

    impl Trace {
        /// Returns the trace context of the enclosing [scope](TraceParent::scope), or else of the
        /// current span, if an OpenTelemetry layer has assigned the span to a trace.
        #[inline]
        pub fn current() -> Self {
            if let Some(parent) = SCOPE.take() {
                let current = parent.clone();
                SCOPE.set(Some(parent));
                return Self(Some(current));
            }
            // Skip the span lookup in programs that have tracing turned off.
            let is_off = LevelFilter::current() == LevelFilter::OFF;
            Self(if is_off { None } else { TraceParent::current().map(Box::new) })
        }

        /// Parses a trace context received from a peer. All-zero ids yield an empty trace.
        pub fn read(bytes: &TraceBytes, state: &[u8]) -> Self {
            let state = std::str::from_utf8(state).unwrap_or_default();
            let parent = TraceParent(*bytes, TraceState::new(state));
            Self(parent.context().is_valid().then(|| Box::new(parent)))
        }

        /// Returns the ids and flags in their wire form, or `None` if the trace is empty.
        #[inline]
        pub fn bytes(&self) -> Option<&TraceBytes> {
            self.parent().map(|parent| &parent.0)
        }

        /// Returns the `tracestate` value, or an empty string if there is none.
        #[inline]
        pub fn state(&self) -> &str {
            self.parent().map_or("", TraceParent::state)
        }

        /// Returns the span in which the message was sent.
        #[inline]
        pub fn parent(&self) -> Option<&TraceParent> {
            self.0.as_deref()
        }

        /// Creates the span in which the actor at `path` handles a message of the type `message`.
        /// Returns a disabled span if the trace is empty.
        #[inline]
        pub fn span(&self, path: &ActorPath, message: &str) -> Span {
            let Some(parent) = self.parent() else { return Span::none() };
            let span = tracing::info_span!(
                target: "tellwire", parent: None, "receive", %path, message_type = message,
                otel.kind = "consumer", otel.status_code = tracing::field::Empty
            );
            parent.make_parent_of(&span);
            span
        }
    }

    /// Restores the enclosing scope, also after a panic.
    struct Entered(Option<Box<TraceParent>>);

    thread_local! {
        static SCOPE: Cell<Option<Box<TraceParent>>> = const { Cell::new(None) };
    }

    impl Drop for Entered {
        fn drop(&mut self) {
            SCOPE.set(self.0.take());
        }
    }

    impl TraceParent {
        /// Reads the values of a `traceparent` and a `tracestate` header. Returns `None` if
        /// `traceparent` is invalid.
        #[must_use]
        pub fn parse(traceparent: &str, tracestate: &str) -> Option<Self> {
            let mut parts = traceparent.trim().split('-').skip(1);
            let mut part = |digits| parts.next().filter(|part| part.len() == digits);
            let trace = TraceId::from_hex(part(32)?).ok()?.to_bytes();
            let span = SpanId::from_hex(part(16)?).ok()?.to_bytes();
            let flags = u8::from_str_radix(part(2)?, 16).ok()?;
            let bytes = [&trace[..], &span, &[flags]].concat().try_into().ok()?;
            let parent = Self(bytes, TraceState::new(tracestate));
            parent.context().is_valid().then_some(parent)
        }

        /// Calls `send`, whose messages carry this context instead of that of the current span. Use
        /// it for a trace that is not recorded through `tracing`, such as in another language.
        pub fn in_scope<T>(&self, send: impl FnOnce() -> T) -> T {
            let _entered = Entered(SCOPE.replace(Some(Box::new(*self))));
            send()
        }

        /// Like [`in_scope`](Self::in_scope), for a future.
        pub async fn scope<F: Future>(self, send: F) -> F::Output {
            let mut send = pin!(send);
            poll_fn(|cx| self.in_scope(|| send.as_mut().poll(cx))).await
        }

        /// Sets this span as the parent of `span`.
        ///
        /// `span` must be new: never entered, and without children. Does nothing if no
        /// OpenTelemetry layer is installed.
        pub fn make_parent_of(&self, span: &Span) {
            let parent = opentelemetry::Context::new().with_remote_span_context(self.context());
            if let Err(error) = span.set_parent(parent) {
                tracing::trace!(
                    %error,
                    "failed to set the parent span; the span is not linked to the message's trace"
                );
            }
        }

        /// Returns the value of the accompanying `tracestate` header. The value is written by other
        /// systems and is usually empty.
        #[must_use]
        pub fn state(&self) -> &str {
            self.1.text()
        }

        fn current() -> Option<Self> {
            let context = Span::current().context();
            let context = context.span().span_context().clone();
            let mut bytes = [0; size_of::<TraceBytes>()];
            let ids = context.trace_id().to_bytes().into_iter().chain(context.span_id().to_bytes());
            let source = ids.chain([context.trace_flags().to_u8()]);
            for (byte, value) in bytes.iter_mut().zip(source) {
                *byte = value;
            }
            let state = || TraceState::new(&context.trace_state().header());
            context.is_valid().then(|| Self(bytes, state()))
        }

        fn context(&self) -> SpanContext {
            let [trace @ .., a, b, c, d, e, f, g, h, flags] = self.0;
            let trace = TraceId::from_bytes(trace);
            let span = SpanId::from_bytes([a, b, c, d, e, f, g, h]);
            let state = self.state().parse().unwrap_or_default();
            SpanContext::new(trace, span, TraceFlags::new(flags), true, state)
        }
    }

    impl TraceState {
        /// Stores `text`, truncated at an entry boundary if too long. The leading entries are kept
        /// because they are the most recent.
        fn new(text: &str) -> Self {
            let fits = |end: &usize| *end <= MAX_TRACESTATE_BYTES;
            let ends = text.match_indices(',').map(|(end, _)| end).chain([text.len()]);
            let length = ends.take_while(fits).last().unwrap_or_default();
            let mut state = Self { text: [0; MAX_TRACESTATE_BYTES], length };
            for (slot, byte) in state.text.iter_mut().zip(text.bytes().take(length)) {
                *slot = byte;
            }
            state
        }

        fn text(&self) -> &str {
            let text = self.text.get(..self.length).unwrap_or_default();
            std::str::from_utf8(text).unwrap_or_default()
        }
    }

    impl fmt::Debug for TraceState {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            fmt::Debug::fmt(self.text(), f)
        }
    }

    impl fmt::Display for TraceParent {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            let context = self.context();
            let flags = context.trace_flags().to_u8();
            write!(f, "00-{}-{}-{flags:02x}", context.trace_id(), context.span_id())
        }
    }

    /// The maximum length of a `tracestate` value in bytes, which is the length that W3C Trace
    /// Context asks every system to propagate.
    const MAX_TRACESTATE_BYTES: usize = 512;

    #[cfg(test)]
    mod tests {
        use super::*;

        #[test]
        fn parsed_context_is_current_only_within_its_scope() {
            let header = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
            let parent = TraceParent::parse(header, "a=b").unwrap();
            let current = parent.in_scope(Trace::current);
            assert_eq!((&*current.parent().unwrap().to_string(), current.state()), (header, "a=b"));
            assert!(Trace::current().parent().is_none());
            for invalid in ["", &header[..50], &header.replace("b7ad6b7169203331", &"0".repeat(16))]
            {
                assert_eq!(TraceParent::parse(invalid, ""), None, "{invalid}");
            }
        }

        #[test]
        fn long_tracestate_is_truncated_at_entry_boundary() {
            let entry = format!("a={}", "x".repeat(198));
            let long = [&*entry; 3].join(",");
            assert_eq!(TraceState::new(&long).text(), [&*entry; 2].join(","));
            assert_eq!(TraceState::new(&entry).text(), entry);
            assert_eq!(TraceState::new(&"x".repeat(513)).text(), "");
            assert_eq!(TraceState::new("").text(), "");
        }
    }
}
