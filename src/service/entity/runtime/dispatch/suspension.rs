//! Process pause detection for entities.
//!
//! During a long pause, this node may have been downed and its shards may have moved. Its entities
//! are therefore suspended, and start no new message until another member confirms that this node
//! is still a member. If all members were paused, as on a suspended machine, an answer from every
//! member is enough.
//!
//! With a roster, the node's gate suspends the entities instead.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::node::gate::Gate;
use crate::service::pause::PauseDetector;

/// Tracks whether the membership of this node is confirmed, so that its entities may run.
#[derive(Debug)]
pub(crate) struct MembershipGuard {
    /// The longest gap between two confirmations during which this node cannot have been downed.
    tolerance: Duration,
    /// Measures the time since the last confirmation. `None` after [`suspend`](Self::suspend).
    detector: Mutex<Option<PauseDetector>>,
    confirmed: Notify,
    gate: Arc<Gate>,
    is_pause_logged: AtomicBool,
}

impl MembershipGuard {
    /// Creates a guard for which a gap of `margin` or more is a pause.
    pub(crate) fn new(margin: Duration, gate: Arc<Gate>) -> Self {
        let tolerance = margin.saturating_sub(Duration::from_nanos(1));
        let detector = Mutex::new(Some(PauseDetector::start()));
        Self { tolerance, detector, confirmed: Notify::new(), gate, is_pause_logged: false.into() }
    }

    /// Returns whether the last confirmation is recent enough for entities to run.
    pub(crate) fn is_confirmed(&self) -> bool {
        if self.gate.requires_lease() {
            return true;
        }
        let detector = *self.detector.lock();
        detector.is_some_and(|detector| detector.peek(self.tolerance).is_none())
    }

    /// Confirms the membership, and resumes suspended entities.
    pub(crate) fn confirm(&self) {
        *self.detector.lock() = Some(PauseDetector::start());
        self.is_pause_logged.store(false, Ordering::Relaxed);
        self.confirmed.notify_waiters();
    }

    /// Suspends the entities until the next confirmation.
    pub(crate) fn suspend(&self) {
        *self.detector.lock() = None;
    }

    /// Returns `true` on the first call after a confirmation, so that each pause is logged once.
    pub(crate) fn should_log_pause(&self) -> bool {
        !self.is_pause_logged.swap(true, Ordering::Relaxed)
    }

    /// Waits until entities may run.
    pub(crate) async fn wait_until_confirmed(&self) {
        loop {
            let confirmed = self.confirmed.notified();
            if self.is_confirmed() {
                return;
            }
            confirmed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pause_suspends_entities_until_membership_is_confirmed() {
        let guard = MembershipGuard::new(Duration::from_secs(5), Arc::new(Gate::new()));
        guard.wait_until_confirmed().await;
        advance(Duration::from_secs(5)).await;
        assert!(timeout(Duration::from_secs(60), guard.wait_until_confirmed()).await.is_err());
        let (waiting, ()) =
            tokio::join!(timeout(Duration::from_secs(1), guard.wait_until_confirmed()), async {
                guard.confirm();
            });
        assert!(waiting.is_ok() && guard.is_confirmed());
    }

    #[test]
    fn suspend_lasts_until_next_confirmation() {
        let guard = MembershipGuard::new(Duration::from_secs(600), Arc::new(Gate::new()));
        guard.suspend();
        assert!(!guard.is_confirmed());
        guard.confirm();
        assert!(guard.is_confirmed());
    }
}
