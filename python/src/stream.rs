//! Python bindings for the receiving half of a streamed reply.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use tellwire::node::Encoded;
use tellwire::stream::{ReplyStream, StreamError};

use crate::port::{Port, Success, run};
use crate::runtime::ProcessLocal;

/// A stream of replies. The stream is cancelled when it is closed or collected.
#[pyclass(frozen)]
pub(crate) struct Stream(ProcessLocal<parking_lot::Mutex<Option<SharedReader>>>);

type SharedReader = Arc<tokio::sync::Mutex<Reader>>;

struct Reader {
    stream: ReplyStream<Encoded>,
    /// An error that follows the items that were last returned.
    error: Option<StreamError>,
}

impl Stream {
    pub(crate) fn opened(stream: ReplyStream<Encoded>) -> Success {
        let reader = Arc::new(tokio::sync::Mutex::new(Reader { stream, error: None }));
        Success::value(Self(ProcessLocal::new(parking_lot::Mutex::new(Some(reader)))))
    }
}

#[pymethods]
impl Stream {
    /// Waits for an item, and returns all items that have arrived. Returns an empty list at the end
    /// of the stream.
    fn next(&self, py: Python<'_>, port: Option<&Port>) -> PyResult<Py<PyAny>> {
        let reader = self.0.get()?.lock().clone();
        run(py, port, async move {
            let items = match reader {
                Some(reader) => reader.lock().await.take_items().await?,
                None => Vec::new(),
            };
            Ok(Success::Value(Box::new(move |py| {
                let objects = items.into_iter().map(|item| Success::Reply(item).into_object(py));
                objects.collect::<PyResult<Vec<_>>>()?.into_py_any(py)
            })))
        })
    }

    /// Cancels the stream, as soon as no call of `next` is running.
    fn close(&self) {
        drop(self.0.get().map(|reader| reader.lock().take()));
    }
}

impl Reader {
    async fn take_items(&mut self) -> Result<Vec<Encoded>, StreamError> {
        let mut items = Vec::new();
        let mut bytes = 0;
        while self.error.is_none() && items.len() < MAX_ITEMS && bytes < MAX_BYTES {
            let mut next = pin!(self.stream.next());
            let ready_item = poll_fn(|cx| match next.as_mut().poll(cx) {
                Poll::Pending if !items.is_empty() => Poll::Ready(None),
                polled => polled,
            });
            match ready_item.await {
                Some(Ok(item)) => {
                    bytes += item.payload.len();
                    items.push(item);
                }
                Some(Err(error)) => self.error = Some(error),
                None => break,
            }
        }
        self.error.take_if(|_| items.is_empty()).map_or(Ok(items), Err)
    }
}

/// The maximum number of items that Python receives at once.
pub(crate) const MAX_ITEMS: usize = 256;
/// The size at which no further item is added to those that Python receives at once, in bytes.
pub(crate) const MAX_BYTES: usize = 1 << 20;
