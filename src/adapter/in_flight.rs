//! The limit on an actor's unhandled messages, for frameworks whose mailboxes do not report their
//! capacity.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{Notify, Semaphore};

use super::bridge::Forwarded;

/// A limit on the messages that have been forwarded to an actor, and may not have been handled.
#[derive(Debug, Clone)]
pub(super) struct InFlightLimit(Arc<Shared>);

/// The place of a message in an [`InFlightLimit`]. Dropping the permit finishes the message.
#[derive(Debug)]
pub(super) struct Permit {
    limit: InFlightLimit,
    number: u64,
}

#[derive(Debug)]
struct Shared {
    permits: Semaphore,
    capacity: usize,
    /// Whether the actor runs one handler at a time, in the order of forwarding.
    is_serial: bool,
    /// The number of the latest message, counting from 1.
    forwarded: AtomicU64,
    /// The highest number of a finished message.
    finished: AtomicU64,
    has_finished: Notify,
}

impl InFlightLimit {
    /// Creates a limit for an actor that works on several messages at once.
    #[cfg(any(feature = "actix", feature = "tower"))]
    pub(super) fn concurrent(messages: usize) -> Self {
        Self(Arc::new(Shared::new(messages)))
    }

    /// Creates a limit for an actor that runs one handler at a time. A finished message proves that
    /// the handlers of all earlier messages have returned, so it ends their permits too.
    #[cfg(feature = "ractor")]
    pub(super) fn serial(messages: usize) -> Self {
        Self(Arc::new(Shared { is_serial: true, ..Shared::new(messages) }))
    }

    /// Returns the number of messages in flight.
    pub(super) fn count(&self) -> usize {
        self.0.capacity - self.0.permits.available_permits()
    }

    /// Waits until no message is in flight.
    #[cfg(any(feature = "actix", feature = "tower"))]
    pub(super) async fn drained(&self) {
        self.until(|| self.count() == 0).await;
    }

    /// Waits until the latest message has finished.
    #[cfg(feature = "entities")]
    pub(super) async fn latest_finished(&self) {
        let latest = self.0.forwarded.load(Ordering::Acquire);
        self.until(|| self.0.finished.load(Ordering::Acquire) >= latest).await;
    }

    /// Calls `forward` with a permit as soon as a permit is available. `forward` forwards the
    /// message, which holds the permit, and returns whether the actor is still alive.
    pub(super) fn with_permit(
        &self,
        forward: impl FnOnce(Permit) -> bool + Send + 'static,
    ) -> Forwarded {
        if let Ok(place) = self.0.permits.try_acquire() {
            place.forget();
            return if forward(self.permit()) {
                Forwarded::Accepted
            } else {
                Forwarded::Terminated
            };
        }
        let limit = self.clone();
        Forwarded::pending(async move {
            let Ok(place) = limit.0.permits.acquire().await else { return false };
            place.forget();
            forward(limit.permit())
        })
    }

    fn permit(&self) -> Permit {
        Permit { limit: self.clone(), number: self.0.forwarded.fetch_add(1, Ordering::AcqRel) + 1 }
    }

    #[cfg(any(feature = "actix", feature = "entities", feature = "tower"))]
    async fn until(&self, condition: impl Fn() -> bool) {
        loop {
            let has_finished = self.0.has_finished.notified();
            if condition() {
                return;
            }
            has_finished.await;
        }
    }
}

impl Shared {
    fn new(messages: usize) -> Self {
        let capacity = messages.clamp(1, Semaphore::MAX_PERMITS);
        Self {
            permits: Semaphore::new(capacity),
            capacity,
            is_serial: false,
            forwarded: AtomicU64::new(0),
            finished: AtomicU64::new(0),
            has_finished: Notify::new(),
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let shared = &self.limit.0;
        let before = shared.finished.fetch_max(self.number, Ordering::AcqRel);
        let ended = if shared.is_serial { self.number.saturating_sub(before) } else { 1 };
        shared.permits.add_permits(usize::try_from(ended).unwrap_or(shared.capacity));
        shared.has_finished.notify_waiters();
    }
}

/// The default limit on messages in flight to an actor.
pub(super) const DEFAULT_CAPACITY: usize = 1024;
