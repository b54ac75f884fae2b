//! Fault rules shared by all links of a simulated network.

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::conditions::{Direction, NetworkRules};

/// A network's fault rules, with change notification. Tasks waiting for a cut to end are woken in
/// FIFO order.
///
/// A `watch` channel would wake its receivers in random order and make runs irreproducible.
#[derive(Debug)]
pub(super) struct SharedRules {
    rules: Mutex<NetworkRules>,
    changed: Notify,
}

impl SharedRules {
    pub(super) fn new(rules: NetworkRules) -> Self {
        Self { rules: Mutex::new(rules), changed: Notify::new() }
    }

    pub(super) fn read(&self) -> MutexGuard<'_, NetworkRules> {
        self.rules.lock()
    }

    pub(super) fn change(&self, change: impl FnOnce(&mut NetworkRules)) {
        change(&mut self.read());
        self.changed.notify_waiters();
    }

    /// Waits until the direction is open. Cancel safe.
    pub(super) async fn wait_until_open(&self, direction: Direction) {
        loop {
            let changed = self.changed.notified();
            if self.read().is_open(direction) {
                return;
            }
            changed.await;
        }
    }
}
