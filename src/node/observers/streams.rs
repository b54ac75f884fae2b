//! Bounded broadcast streams of dead letters and events.
//!
//! The streams end when the node stops. A lagging subscriber receives the number of missed items.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use parking_lot::Mutex;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;
use tokio_util::sync::ReusableBoxFuture;

use crate::event::{DeadLetter, NodeEvent};

/// The sending side of a stream. The stream is closed explicitly when the node stops, instead of
/// when the last handle is dropped.
#[derive(Debug)]
pub(crate) struct Publisher<T>(Mutex<Option<broadcast::Sender<T>>>);

impl<T: Clone + Send + 'static> Publisher<T> {
    pub(crate) fn new(capacity: usize) -> Self {
        Self(Mutex::new(Some(broadcast::Sender::new(capacity))))
    }

    pub(super) fn has_subscribers(&self) -> bool {
        self.0.lock().as_ref().is_some_and(|sender| sender.receiver_count() > 0)
    }

    pub(crate) fn publish(&self, item: T) {
        // Send without holding the lock, because sending wakes the subscribers.
        let sender = self.0.lock().clone();
        if let Some(sender) = sender {
            // Sending fails only if there are no subscribers.
            drop(sender.send(item));
        }
    }

    /// Returns a new subscription. If the stream is already closed, the subscription ends
    /// immediately.
    pub(crate) fn subscribe(&self) -> Subscription<T> {
        let receiver = self.0.lock().as_ref().map(broadcast::Sender::subscribe);
        Subscription::new(receiver.unwrap_or_else(|| broadcast::channel(1).1))
    }

    pub(crate) fn close(&self) {
        let sender = self.0.lock().take();
        // Dropping the sender also wakes the subscribers, so the lock is released first.
        drop(sender);
    }
}

/// A pollable subscription to a bounded stream. The receiver waits in a reusable future that is
/// allocated only once.
#[derive(Debug)]
pub(crate) struct Subscription<T>(ReusableBoxFuture<'static, RecvOutput<T>>);

type RecvOutput<T> = (Result<T, RecvError>, broadcast::Receiver<T>);

impl<T: Clone + Send + 'static> Subscription<T> {
    pub(crate) fn new(receiver: broadcast::Receiver<T>) -> Self {
        Self(ReusableBoxFuture::new(receive(receiver)))
    }

    pub(crate) fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Result<T, RecvError>> {
        let (received, receiver) = ready!(self.0.poll(cx));
        self.0.set(receive(receiver));
        Poll::Ready(received)
    }

    pub(crate) fn poll_observed(&mut self, cx: &mut Context<'_>) -> Poll<Option<Observed<T>>> {
        Poll::Ready(match ready!(self.poll_recv(cx)) {
            Ok(item) => Some(Observed::Item(item)),
            Err(RecvError::Lagged(missed)) => Some(Observed::Missed(missed)),
            Err(RecvError::Closed) => None,
        })
    }
}

async fn receive<T: Clone>(mut receiver: broadcast::Receiver<T>) -> RecvOutput<T> {
    (receiver.recv().await, receiver)
}

/// A stream of a node's dead letters, as [`Observed`] items.
///
/// The stream starts at the time of subscription, and ends when the node stops.
#[derive(Debug)]
pub struct DeadLetterStream(Subscription<DeadLetter>);

/// A stream of a node's events, as [`Observed`] items.
///
/// The stream starts at the time of subscription, and ends when the node stops.
#[derive(Debug)]
pub struct EventStream(Subscription<NodeEvent>);

/// An item of a bounded stream, or a notice that items were skipped.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Observed<T> {
    /// The next item.
    Item(T),
    /// The number of items that were skipped because the subscriber lagged. The node's counters
    /// still include the skipped items.
    Missed(u64),
}

impl DeadLetterStream {
    pub(super) fn new(publisher: &Publisher<DeadLetter>) -> Self {
        Self(publisher.subscribe())
    }

    /// Waits for the next dead letter. Returns `None` once the node has stopped.
    ///
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<Observed<DeadLetter>> {
        poll_fn(|cx| self.0.poll_observed(cx)).await
    }
}

impl EventStream {
    pub(super) fn new(publisher: &Publisher<NodeEvent>) -> Self {
        Self(publisher.subscribe())
    }

    /// Waits for the next event. Returns `None` once the node has stopped.
    ///
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<Observed<NodeEvent>> {
        poll_fn(|cx| self.0.poll_observed(cx)).await
    }
}

impl Stream for DeadLetterStream {
    type Item = Observed<DeadLetter>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_observed(cx)
    }
}

impl Stream for EventStream {
    type Item = Observed<NodeEvent>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_observed(cx)
    }
}
