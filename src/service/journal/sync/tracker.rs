//! Sync status reporting: records which syncs fail, and how many records are waiting for each peer.

use std::sync::Arc;
use std::time::Duration;

use super::{SyncError, SyncReport};
use crate::address::Address;
use crate::node::core::Core;
use crate::service::journal::status::{
    DeliveryRegistry, DeliveryStatus, MIN_STALL_DURATION, StallKind,
};
use crate::store::{Progress, Store, WriteOp};

/// The numbers of records that were deleted before a sync could transfer them.
#[derive(Clone, Copy)]
pub(super) struct MissedCounts {
    /// The records that the peer did not receive.
    pub(super) by_peer: u64,
    /// The records that this node did not receive.
    pub(super) locally: u64,
}

/// Logs how many records were deleted before a sync could transfer them, if any.
pub(super) fn warn_of_missed(core: &Core, journal: &str, peer: &Address, missed: MissedCounts) {
    if missed.by_peer == 0 && missed.locally == 0 {
        return;
    }
    if let Some(held_back) = core.log.admit() {
        tracing::warn!(
            journal,
            %peer,
            missed_by_peer = missed.by_peer,
            missed_locally = missed.locally,
            held_back,
            "records were deleted before a sync could transfer them"
        );
    }
}

/// Tracks a running sync, in order to report its result.
pub(super) struct SyncTracker {
    core: Arc<Core>,
    store: Store,
    journal: Arc<str>,
    /// The name under which the store keeps the number of records that the peer has.
    receiver: Arc<str>,
    status: Arc<DeliveryStatus>,
    /// The number of the journal's last record when the sync started.
    last: u64,
}

impl SyncTracker {
    pub(super) async fn start(
        core: &Arc<Core>,
        store: &Store,
        journal: &Arc<str>,
        peer: &Address,
    ) -> Self {
        let status =
            DeliveryRegistry::of(core).sync_status(store, journal, &peer.to_string().into());
        let store = store.clone();
        let journal = Arc::clone(journal);
        let receiver = Arc::from(format!("sync {peer}"));
        let task_store = store.clone();
        let name = Arc::clone(&journal);
        let last = store.run_blocking(core, move || task_store.backend().read_last(&name)).await;
        // If the store fails, the sync itself reports the error.
        let last = last.and_then(Result::ok).unwrap_or(0);
        let tracker = Self { core: Arc::clone(core), store, journal, receiver, status, last };
        if tracker.status.delivered() == 0 && last > 0 {
            let store = tracker.store.clone();
            let journal = Arc::clone(&tracker.journal);
            let receiver = Arc::clone(&tracker.receiver);
            let stored = tracker
                .store
                .run_blocking(core, move || store.backend().receiver_progress(&journal, &receiver))
                .await;
            tracker.status.set_delivered(stored.and_then(Result::ok).unwrap_or_default().last);
        }
        tracker
    }

    pub(super) fn finish(self, result: &Result<SyncReport, SyncError>) {
        let status = &self.status;
        match result {
            Ok(stats) => {
                // Both sides have the received records. The byte limit may have left some older
                // local records unsent.
                let delivered =
                    if stats.is_exhausted { status.delivered() + stats.sent } else { self.last };
                status.set_delivered(delivered.min(self.last) + stats.received);
                status.clear_stall(|_| true);
                let journal = self.journal;
                let receiver = self.receiver;
                let progress = Some(Progress { last: status.delivered(), unhandled: Vec::new() });
                // If this write is dropped, the only effect is an overstated lag after a restart.
                self.store.try_write(WriteOp::SaveProgress {
                    journal,
                    receiver,
                    progress,
                    time: 0,
                });
            }
            Err(error) => {
                // Do not log a transient error immediately, because the next attempt may succeed.
                let is_transient =
                    matches!(error, SyncError::Failed { .. } | SyncError::Budget { .. });
                let min_duration = if is_transient { MIN_STALL_DURATION } else { Duration::ZERO };
                status.record_stall(
                    &self.core,
                    0,
                    StallKind::Other,
                    &error.to_string(),
                    min_duration,
                );
            }
        }
    }
}
