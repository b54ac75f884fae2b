//! Lookups that share one request, so that strangers cannot load the database or the members.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep_until};

use super::Key;

/// A queue of lookups. All lookups of a batch get the same answer, of type `T`.
pub(super) struct Batches<T> {
    waiting: Mutex<Vec<(Vec<Key>, oneshot::Sender<T>)>>,
    has_waiting: Notify,
    /// The limit on the lookups in a batch.
    max_size: usize,
}

impl<T: Clone> Batches<T> {
    pub(super) fn new(max_size: usize) -> Self {
        Self { waiting: Mutex::default(), has_waiting: Notify::new(), max_size }
    }

    /// Waits for the answer to a batch that includes `keys`. Returns `None` if the queue is full.
    pub(super) async fn ask(&self, keys: Vec<Key>) -> Option<T> {
        let (sender, receiver) = oneshot::channel();
        {
            let mut waiting = self.waiting.lock();
            waiting.retain(|(_, sender)| !sender.is_closed());
            if waiting.len() >= MAX_WAITING {
                return None;
            }
            waiting.push((keys, sender));
        }
        self.has_waiting.notify_one();
        receiver.await.ok()
    }

    /// Passes the keys of each batch to `request`, one batch at a time.
    pub(super) async fn run<F: Future<Output = T>>(&self, request: impl Fn(Vec<Key>) -> F) {
        loop {
            let (keys, senders) = self.next_batch();
            if senders.is_empty() {
                self.has_waiting.notified().await;
                continue;
            }
            let next = Instant::now() + MIN_INTERVAL;
            let answer = request(keys).await;
            for sender in senders {
                // The link may have been closed.
                drop(sender.send(answer.clone()));
            }
            sleep_until(next).await;
        }
    }

    fn next_batch(&self) -> (Vec<Key>, Vec<oneshot::Sender<T>>) {
        let mut waiting = self.waiting.lock();
        let size = waiting.len().min(self.max_size);
        let (keys, senders): (Vec<_>, Vec<_>) = waiting.drain(..size).unzip();
        (keys.into_iter().flatten().collect(), senders)
    }
}

/// The minimum time between the starts of two requests.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
const MAX_WAITING: usize = 4_096;
