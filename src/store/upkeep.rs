//! Periodic work that any one entity kind does for all kinds in a store.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::clock::micros;
use super::entities::PROBE_TIMEOUT;
use super::{Store, StoreError};

/// The times at which the work was last done.
#[derive(Default)]
pub(super) struct Upkeep {
    /// The start of the last successful probe. Locked during a probe.
    probed_at: tokio::sync::Mutex<Option<Instant>>,
    /// The store's time at the last deletion of expired receipts, in milliseconds.
    expired_at: AtomicU64,
    /// Locked during a sweep of dropped rows. Holds the end of the last sweep.
    swept_at: tokio::sync::Mutex<Option<std::time::Instant>>,
}

impl Store {
    /// Returns whether a [probe](Self::probe_entities) has succeeded within `max_age`, or does so
    /// now.
    pub(crate) async fn probe_unless_recent(&self, max_age: Duration) -> bool {
        let asked_at = Instant::now();
        let probe = async {
            let mut probed_at = self.0.upkeep.probed_at.lock().await;
            if probed_at.is_none_or(|probed_at| probed_at + max_age < asked_at) {
                let started_at = Instant::now();
                self.probe_entities().await.ok()?;
                *probed_at = Some(started_at);
            }
            Some(())
        };
        timeout(PROBE_TIMEOUT, probe).await == Ok(Some(()))
    }

    /// Deletes all dropped rows, unless another caller is doing so or has done so within `max_age`.
    pub(crate) async fn sweep_unless_recent(
        &self,
        now: impl Fn() -> std::time::Instant,
        max_age: Duration,
    ) -> Result<(), StoreError> {
        let Ok(mut swept_at) = self.0.upkeep.swept_at.try_lock() else { return Ok(()) };
        if swept_at.is_none_or(|swept_at| swept_at + max_age <= now()) {
            while self.sweep_rows(None).await? {
                tokio::task::yield_now().await;
            }
            *swept_at = Some(now());
        }
        Ok(())
    }

    /// Returns whether the caller should delete the expired receipts, because no other caller has
    /// done so within `max_age` of the store's time `now`.
    pub(crate) fn claim_expiry(&self, now: u64, max_age: Duration) -> bool {
        let claim = |last: u64| (last.abs_diff(now) >= micros(max_age) / 1_000).then_some(now);
        self.0.upkeep.expired_at.fetch_update(Ordering::Relaxed, Ordering::Relaxed, claim).is_ok()
    }
}
