//! Passes the OpenTelemetry context of Python code on with its messages.

use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use tellwire::node::TraceParent;

/// The values of a `traceparent` and a `tracestate` header.
pub(crate) type Headers = (String, String);

/// The trace in which Python has called the extension.
pub(crate) struct CallerTrace(Option<Box<TraceParent>>);

/// The Python function that returns the [`Headers`] of the current span, or `None`.
static CURRENT: PyOnceLock<Py<PyAny>> = PyOnceLock::new();

/// Sets the function that returns the current trace. Later calls have no effect.
#[pyfunction]
pub(crate) fn trace_with(py: Python<'_>, current: Py<PyAny>) {
    CURRENT.get_or_init(py, || current);
}

pub(crate) fn headers_of(parent: &TraceParent) -> Headers {
    (parent.to_string(), parent.state().to_owned())
}

impl CallerTrace {
    pub(crate) fn current(py: Python<'_>) -> PyResult<Self> {
        let Some(current) = CURRENT.get(py) else { return Ok(Self(None)) };
        Ok(Self::new(current.call0(py)?.extract(py)?))
    }

    pub(crate) fn new(headers: Option<Headers>) -> Self {
        Self(headers.and_then(|(parent, state)| TraceParent::parse(&parent, &state)).map(Box::new))
    }

    pub(crate) fn in_scope<T>(&self, send: impl FnOnce() -> T) -> T {
        match &self.0 {
            Some(parent) => parent.in_scope(send),
            None => send(),
        }
    }

    pub(crate) async fn scope<F: Future>(self, send: F) -> F::Output {
        match self.0 {
            // Boxed, so that an untraced message does not pay for the room.
            Some(parent) => Box::pin(parent.scope(send)).await,
            None => send.await,
        }
    }
}
