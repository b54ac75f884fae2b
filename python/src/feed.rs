//! Python bindings for the subscriptions of a group, to its messages or to its labels.
//!
//! Waiting and taking are separate calls. Python may discard the result of a cancelled operation,
//! and an item in that result would be lost without a gap.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use parking_lot::Mutex;
use pyo3::prelude::*;
use tellwire::group::{PresenceChanges, Published, Subscription};
use tellwire::node::Encoded;
use tokio::sync::watch;

use crate::port::{Port, Success, run};
use crate::runtime::ProcessLocal;
use crate::stream::{MAX_BYTES, MAX_ITEMS};

/// A subscription, which ends when it is closed or collected.
#[pyclass(frozen)]
pub(crate) struct Feed(ProcessLocal<Mutex<Option<OpenFeed>>>);

pub(crate) enum Source {
    Messages(Subscription<Vec<Encoded>>),
    Presence(PresenceChanges),
}

struct OpenFeed {
    reader: Arc<Reader>,
    /// Dropped to end the calls of `wait`.
    open: watch::Sender<()>,
}

struct Reader {
    source: tokio::sync::Mutex<Source>,
    /// The items that Python has not taken yet, which are at most one batch.
    arrived: Mutex<Vec<Item>>,
}

#[derive(IntoPyObject)]
enum Item {
    /// The wire name and the payload of each form of a message, or `None` for a gap.
    Published(Option<Vec<(String, Vec<u8>)>>),
    Labels(Vec<String>),
}

impl Feed {
    pub(crate) fn opened(source: Source) -> Success {
        let reader = Arc::new(Reader { source: source.into(), arrived: Mutex::default() });
        let feed = OpenFeed { reader, open: watch::Sender::new(()) };
        Success::value(Self(ProcessLocal::new(Mutex::new(Some(feed)))))
    }
}

#[pymethods]
impl Feed {
    /// Waits until `take` has an item. Returns `False` once the feed is closed or the node has
    /// stopped.
    fn wait(&self, py: Python<'_>, port: Option<&Port>) -> PyResult<Py<PyAny>> {
        let share = |feed: &OpenFeed| (Arc::clone(&feed.reader), feed.open.subscribe());
        let feed = self.0.get()?.lock().as_ref().map(share);
        run(py, port, async move {
            let Some((reader, mut open)) = feed else { return Ok(Success::value(false)) };
            Ok(Success::value(tokio::select! { biased;
                _ = open.changed() => false,
                has_items = reader.fill() => has_items,
            }))
        })
    }

    /// Takes the items that have arrived.
    fn take(&self) -> PyResult<Vec<Item>> {
        let take = |feed: &OpenFeed| std::mem::take(&mut *feed.reader.arrived.lock());
        Ok(self.0.get()?.lock().as_ref().map(take).unwrap_or_default())
    }

    /// Ends the subscription, and the calls of `wait`.
    fn close(&self) {
        drop(self.0.get().map(|feed| feed.lock().take()));
    }
}

impl Reader {
    /// Waits until an item has arrived, and returns `false` at the end. Cancellation loses nothing.
    async fn fill(&self) -> bool {
        let mut source = self.source.lock().await;
        if !self.arrived.lock().is_empty() {
            return true;
        }
        let items = match &mut *source {
            Source::Messages(subscription) => next_batch(subscription).await,
            Source::Presence(changes) => Vec::from_iter(changes.next().await.map(Item::Labels)),
        };
        let has_items = !items.is_empty();
        *self.arrived.lock() = items;
        has_items
    }
}

/// Waits for an item, and adds the items that are ready. The future never yields with an item.
async fn next_batch(subscription: &mut Subscription<Vec<Encoded>>) -> Vec<Item> {
    let mut items = Vec::new();
    let mut bytes = 0;
    while items.len() < MAX_ITEMS && bytes < MAX_BYTES {
        let mut next = pin!(subscription.next());
        let ready_item = poll_fn(|cx| match next.as_mut().poll(cx) {
            Poll::Pending if !items.is_empty() => Poll::Ready(None),
            polled => polled,
        });
        match ready_item.await {
            Some(Published::Message(forms)) => {
                bytes += forms.iter().map(|form| form.payload.len()).sum::<usize>();
                let forms = forms.into_iter().map(|form| (form.wire_name, form.payload));
                items.push(Item::Published(Some(forms.collect())));
            }
            Some(_) => items.push(Item::Published(None)),
            None => break,
        }
    }
    items
}
