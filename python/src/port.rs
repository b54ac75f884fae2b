//! Completion port: delivers the results of Tokio tasks to a Python event loop or to a blocked
//! thread.

use std::future::{Future, poll_fn};
use std::io::{ErrorKind, Read, Write};
use std::ops::Deref;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyBytes;
use tellwire::node::Encoded;
use tokio::task::AbortHandle;

use crate::failure::Failure;
use crate::plain;
use crate::runtime::{ProcessLocal, park_if_exiting, runtime};
use crate::trace::CallerTrace;

/// The successful result of an operation. Contains no Python objects.
pub(crate) enum Success {
    Nothing,
    Reply(Encoded),
    Value(Converter),
}

/// A closure that converts a value to a Python object, called on a Python thread.
pub(crate) type Converter = Box<dyn for<'py> FnOnce(Python<'py>) -> PyResult<Py<PyAny>> + Send>;

pub(crate) type Outcome = Result<Success, Failure>;

impl Success {
    /// Wraps a value for later conversion to a Python object.
    pub(crate) fn value<T>(value: T) -> Self
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        Self::Value(Box::new(move |py| value.into_py_any(py)))
    }

    pub(crate) fn into_object(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        match self {
            Self::Nothing => Ok(py.None()),
            Self::Reply(Encoded { wire_name, payload }) => {
                match plain::read(py, &wire_name, &payload) {
                    Some(plain) => plain,
                    None => (wire_name, PyBytes::new(py, &payload)).into_py_any(py),
                }
            }
            Self::Value(convert) => convert(py),
        }
    }
}

/// The payload of a message that a Tokio task sends.
pub(crate) enum Payload {
    Copied(Vec<u8>),
    /// A large payload, which stays in its Python object to save a copy.
    Shared(PyBackedBytes),
}

impl Payload {
    pub(crate) fn new(bytes: Bound<'_, PyBytes>) -> Self {
        match bytes.as_bytes() {
            small if small.len() <= MAX_COPIED_BYTES => Self::Copied(small.to_vec()),
            _ => Self::Shared(bytes.into()),
        }
    }
}

impl Deref for Payload {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Copied(bytes) => bytes,
            Self::Shared(bytes) => bytes,
        }
    }
}

/// The completion queue of an event loop. The queue is bounded by the number of operations that
/// Python has started, with one entry each.
pub(crate) struct CompletionQueue {
    done: Mutex<Vec<(u64, Outcome)>>,
    is_signalled: AtomicBool,
    writer: UnixStream,
    reader: UnixStream,
}

impl CompletionQueue {
    pub(crate) fn put(&self, number: u64, outcome: Outcome) {
        self.done.lock().push((number, outcome));
        if !self.is_signalled.swap(true, Ordering::SeqCst) {
            // The socket buffer always has space, because at most one byte is pending. If the event
            // loop is gone, the signal is not needed.
            drop((&self.writer).write(&[1]));
        }
    }
}

/// The completion port of an event loop.
#[pyclass(frozen)]
pub(crate) struct Port {
    queue: Arc<CompletionQueue>,
    /// Each task that has not yet offered its message holds a clone.
    unstarted: Arc<()>,
}

#[pymethods]
impl Port {
    #[new]
    fn new() -> PyResult<Self> {
        let (writer, reader) = UnixStream::pair()?;
        writer.set_nonblocking(true)?;
        reader.set_nonblocking(true)?;
        let done = Mutex::default();
        let is_signalled = AtomicBool::new(false);
        let queue = Arc::new(CompletionQueue { done, is_signalled, writer, reader });
        Ok(Self { queue, unstarted: Arc::default() })
    }

    /// Returns the file descriptor that the event loop must watch for readability.
    fn fileno(&self) -> i32 {
        self.queue.reader.as_raw_fd()
    }

    /// Takes all completed operations, as tuples of the id, a success flag, and the value or
    /// exception.
    fn take(&self, py: Python<'_>) -> PyResult<Vec<(u64, bool, Py<PyAny>)>> {
        match (&self.queue.reader).read(&mut [0; 8]) {
            Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error.into()),
            Ok(_) | Err(_) => {}
        }
        // Clear the flag before draining the queue, so that every later entry triggers a signal.
        self.queue.is_signalled.store(false, Ordering::SeqCst);
        let done = std::mem::take(&mut *self.queue.done.lock());
        let object = |(number, outcome): (u64, Outcome)| match outcome
            .map_err(|error| error.into_error(py))
            .and_then(|done| done.into_object(py))
        {
            Ok(value) => (number, true, value),
            Err(error) => (number, false, error.into_value(py).into_any()),
        };
        Ok(done.into_iter().map(object).collect())
    }
}

impl Port {
    pub(crate) fn shared(&self) -> &Arc<CompletionQueue> {
        &self.queue
    }
}

/// A handle to an operation started for an event loop.
#[pyclass(frozen)]
pub(crate) struct Running {
    /// The id under which the port reports the operation's result.
    #[pyo3(get)]
    number: u64,
    task: ProcessLocal<AbortHandle>,
}

#[pymethods]
impl Running {
    /// Cancels the operation. The port may still report a result.
    fn cancel(&self) -> PyResult<()> {
        self.task.get()?.abort();
        Ok(())
    }
}

/// Returns a new id that is unique within the process.
pub(crate) fn next_number() -> u64 {
    static LAST: AtomicU64 = AtomicU64::new(0);
    LAST.fetch_add(1, Ordering::Relaxed) + 1
}

/// Runs `work` on the Tokio runtime.
///
/// With a port, returns a [`Running`] handle immediately. Without a port, releases the GIL and
/// blocks until the result is available.
pub(crate) fn run(
    py: Python<'_>,
    port: Option<&Port>,
    work: impl Future<Output = Outcome> + Send + 'static,
) -> PyResult<Py<PyAny>> {
    let Some(port) = port else { return wait(py, work) };
    let number = next_number();
    let port = Arc::clone(&port.queue);
    let task = runtime()?.spawn(async move { port.put(number, work.await) });
    let running = Running { number, task: ProcessLocal::new(task.abort_handle()) };
    running.into_py_any(py)
}

/// Like [`run`], for work whose messages continue the caller's trace.
pub(crate) fn run_traced(
    py: Python<'_>,
    port: Option<&Port>,
    work: impl Future<Output = Outcome> + Send + 'static,
) -> PyResult<Py<PyAny>> {
    run_message(py, port, Box::pin(CallerTrace::current(py)?.scope(work)))
}

/// Like [`run_traced`], for a send. Returns `None` if the message was queued without waiting.
///
/// The send starts on the calling thread, which saves a round trip to the runtime, unless it would
/// then overtake a message that the same event loop has passed to the runtime.
pub(crate) fn run_send(
    py: Python<'_>,
    port: Option<&Port>,
    send: impl Future<Output = Outcome> + Send + 'static,
) -> PyResult<Py<PyAny>> {
    let mut send = Box::pin(CallerTrace::current(py)?.scope(send));
    if port.is_none_or(|port| Arc::strong_count(&port.unstarted) == 1) {
        let guard = runtime()?.enter();
        let polled = send.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        drop(guard);
        if let Poll::Ready(outcome) = polled {
            if port.is_none() {
                park_if_exiting(py);
            }
            return outcome.map_err(|error| error.into_error(py))?.into_object(py);
        }
    }
    run_message(py, port, send)
}

/// Like [`run`], but counts `work` as unstarted until its first poll has offered the message.
fn run_message(
    py: Python<'_>,
    port: Option<&Port>,
    mut work: Pin<Box<impl Future<Output = Outcome> + Send + 'static>>,
) -> PyResult<Py<PyAny>> {
    let mut unstarted = port.map(|port| Arc::clone(&port.unstarted));
    let counted = poll_fn(move |cx| {
        let polled = work.as_mut().poll(cx);
        drop(unstarted.take());
        polled
    });
    run(py, port, counted)
}

fn wait(
    py: Python<'_>,
    work: impl Future<Output = Outcome> + Send + 'static,
) -> PyResult<Py<PyAny>> {
    let (done, mut outcomes) = sync_channel(1);
    // If the caller has stopped waiting, the result is discarded.
    let task = runtime()?.spawn(async move { drop(done.send(work.await)) });
    let outcome = receive(py, &mut outcomes).inspect_err(|_| task.abort())?;
    outcome.map_err(|error| error.into_error(py))?.into_object(py)
}

/// Releases the GIL, and blocks until a value arrives or a signal handler raises an exception.
pub(crate) fn receive<T: Send>(py: Python<'_>, values: &mut Receiver<T>) -> PyResult<T> {
    loop {
        let values = &mut *values;
        let received = py.detach(move || values.recv_timeout(SIGNAL_POLL_INTERVAL));
        park_if_exiting(py);
        match received {
            Ok(value) => return Ok(value),
            Err(RecvTimeoutError::Timeout) => py.check_signals()?,
            Err(RecvTimeoutError::Disconnected) => {
                return Err(PyRuntimeError::new_err("internal tellwire task failed; see the log"));
            }
        }
    }
}

/// The interval at which a blocked thread checks for signals such as Ctrl-C.
const SIGNAL_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The size up to which copying a payload is cheaper than releasing its object on another thread.
const MAX_COPIED_BYTES: usize = 64 * 1024;
