//! A watch channel that wakes its receivers in the order in which they began to wait. The methods
//! behave like those of `tokio::sync::watch`.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::{RwLock, RwLockReadGuard};
use tokio::sync::Notify;

/// The sending half of a channel. The channel closes when the last sender is dropped.
pub(crate) struct Sender<T>(Arc<Shared<T>>);

/// The receiving half of a channel.
pub(crate) struct Receiver<T> {
    shared: Arc<Shared<T>>,
    /// The version that this receiver has seen last.
    seen: u64,
}

/// The error returned when all senders have been dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Closed;

struct Shared<T> {
    value: RwLock<T>,
    /// The number of changes. Incremented while `value` is locked for writing.
    version: AtomicU64,
    senders: AtomicUsize,
    changed: Notify,
}

pub(crate) fn channel<T>(value: T) -> (Sender<T>, Receiver<T>) {
    let sender = Sender::new(value);
    let receiver = sender.subscribe();
    (sender, receiver)
}

impl<T> Sender<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Arc::new(Shared {
            value: RwLock::new(value),
            version: AtomicU64::new(0),
            senders: AtomicUsize::new(1),
            changed: Notify::new(),
        }))
    }

    /// Returns a receiver that has seen the current value.
    pub(crate) fn subscribe(&self) -> Receiver<T> {
        Receiver { shared: Arc::clone(&self.0), seen: self.0.version() }
    }

    pub(crate) fn borrow(&self) -> RwLockReadGuard<'_, T> {
        self.0.value.read()
    }

    /// Replaces the value, and returns the previous value.
    pub(crate) fn send_replace(&self, mut value: T) -> T {
        self.send_modify(|current| std::mem::swap(current, &mut value));
        value
    }

    pub(crate) fn send_modify(&self, modify: impl FnOnce(&mut T)) {
        self.send_if_modified(|value| {
            modify(value);
            true
        });
    }

    /// Calls `modify`, and notifies the receivers if it returns `true`. Returns that result.
    pub(crate) fn send_if_modified(&self, modify: impl FnOnce(&mut T) -> bool) -> bool {
        let mut value = self.0.value.write();
        if !modify(&mut value) {
            return false;
        }
        self.0.version.fetch_add(1, Ordering::SeqCst);
        drop(value);
        self.0.changed.notify_waiters();
        true
    }
}

impl<T> Receiver<T> {
    pub(crate) fn borrow(&self) -> RwLockReadGuard<'_, T> {
        self.shared.value.read()
    }

    /// Returns the value, and marks it as seen.
    pub(crate) fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.value.read();
        self.seen = self.shared.version();
        value
    }

    /// Returns whether the value is unseen. Fails if the channel is closed.
    pub(crate) fn has_changed(&self) -> Result<bool, Closed> {
        if self.shared.is_closed() { Err(Closed) } else { Ok(self.seen != self.shared.version()) }
    }

    pub(crate) fn mark_changed(&mut self) {
        self.seen = self.shared.version().wrapping_sub(1);
    }

    pub(crate) fn mark_unchanged(&mut self) {
        self.seen = self.shared.version();
    }

    /// Waits for an unseen value, and marks it as seen. Cancel safe.
    pub(crate) async fn changed(&mut self) -> Result<(), Closed> {
        // A loop over a closed or busy channel must still let other tasks run.
        tokio::task::coop::consume_budget().await;
        loop {
            let changed = self.shared.changed.notified();
            // Read before the version, so that the last value of a closed channel is not missed.
            let is_closed = self.shared.is_closed();
            let version = self.shared.version();
            if std::mem::replace(&mut self.seen, version) != version {
                return Ok(());
            } else if is_closed {
                return Err(Closed);
            }
            changed.await;
        }
    }

    /// Waits until the value satisfies `condition`, and returns the value. Cancel safe.
    pub(crate) async fn wait_for(
        &mut self,
        mut condition: impl FnMut(&T) -> bool,
    ) -> Result<RwLockReadGuard<'_, T>, Closed> {
        tokio::task::coop::consume_budget().await;
        let Self { shared, seen } = self;
        loop {
            let changed = shared.changed.notified();
            let is_closed = shared.is_closed();
            {
                let value = shared.value.read();
                *seen = shared.version();
                if condition(&value) {
                    return Ok(value);
                }
            }
            if is_closed {
                return Err(Closed);
            }
            changed.await;
        }
    }
}

impl<T> Shared<T> {
    fn version(&self) -> u64 {
        self.version.load(Ordering::SeqCst)
    }

    fn is_closed(&self) -> bool {
        self.senders.load(Ordering::SeqCst) == 0
    }
}

impl<T: Default> Default for Sender<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        let shared = Arc::clone(&self.0);
        shared.senders.fetch_add(1, Ordering::SeqCst);
        Self(shared)
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.0.changed.notify_waiters();
        }
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), seen: self.seen }
    }
}

impl<T: fmt::Debug> fmt::Debug for Sender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Sender").field(&self.0.value).finish()
    }
}

impl<T: fmt::Debug> fmt::Debug for Receiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Receiver").field(&self.shared.value).finish()
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::{JoinSet, yield_now};

    use super::*;

    #[tokio::test]
    async fn receivers_wake_in_the_order_in_which_they_waited() {
        let sender = Sender::new(0);
        let mut waiting = JoinSet::new();
        for index in 0..20 {
            let mut receiver = sender.subscribe();
            waiting.spawn(async move { receiver.changed().await.map(|()| index) });
        }
        yield_now().await;
        sender.send_replace(1);
        assert_eq!(waiting.join_all().await, (0..20).map(Ok).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn last_value_is_seen_before_the_channel_closes() {
        let (sender, mut receiver) = channel(0);
        assert!(!sender.send_if_modified(|_| false));
        assert_eq!(receiver.has_changed(), Ok(false));
        sender.clone().send_replace(1);
        assert_eq!(receiver.has_changed(), Ok(true));
        drop(sender);
        assert_eq!(receiver.changed().await, Ok(()));
        assert_eq!(receiver.changed().await, Err(Closed));
        assert!(receiver.wait_for(|value| *value == 1).await.is_ok());
        assert!(receiver.wait_for(|value| *value == 2).await.is_err());
    }
}
