//! Sync status reporting: records which syncs fail, and how many records are waiting for each peer.

use std::sync::Arc;
use std::time::Duration;

use super::{SyncError, Synced};
use crate::address::Address;
use crate::node::core::Core;
use crate::service::journal::status::{LASTING, ObstacleKind, Outflow, Outflows};
use crate::store::{Step, Store};

/// Logs how many records were deleted before a sync could transfer them. `missed` contains the
/// count for the peer, followed by the count for this node.
pub(super) fn warn_of_missed(core: &Core, journal: &str, peer: &Address, missed: (u64, u64)) {
    if let Some(held_back) = (missed != (0, 0)).then(|| core.log.admit()).flatten() {
        let (missed_there, missed_here) = missed;
        tracing::warn!(
            journal,
            %peer,
            missed_there,
            missed_here,
            held_back,
            "records were removed before a sync had passed them on"
        );
    }
}

/// Tracks a running sync, in order to report its result.
pub(super) struct Noted {
    core: Arc<Core>,
    store: Store,
    journal: Arc<str>,
    /// The name under which the store keeps the number of records that the peer has.
    receiver: Arc<str>,
    outflow: Arc<Outflow>,
    /// The number of the journal's last record when the sync started.
    last: u64,
}

impl Noted {
    pub(super) async fn begin(core: &Arc<Core>, at: (&Store, &Arc<str>), peer: &Address) -> Self {
        let outflow = Outflows::of(core).sync(at, &peer.to_string().into());
        let (store, journal) = (at.0.clone(), Arc::clone(at.1));
        let receiver = Arc::from(format!("sync {peer}"));
        let (of, name) = (store.clone(), Arc::clone(&journal));
        let last = store.block(core, move || of.newest(&name)).await;
        // If the store fails, the sync itself reports the error.
        let last = last.and_then(Result::ok).unwrap_or(0);
        let noted = Self { core: Arc::clone(core), store, journal, receiver, outflow, last };
        if noted.outflow.passed() == 0 && last > 0 {
            let (store, journal) = (noted.store.clone(), Arc::clone(&noted.journal));
            let receiver = Arc::clone(&noted.receiver);
            let before =
                noted.store.block(core, move || store.tables().done(&journal, &receiver)).await;
            noted.outflow.pass(before.and_then(Result::ok).unwrap_or_default().0);
        }
        noted
    }

    pub(super) fn end(self, ended: &Result<Synced, SyncError>) {
        let outflow = &self.outflow;
        match ended {
            Ok(done) => {
                // Both sides have the received records. The byte limit may have left some older
                // local records unsent.
                let had = if done.is_exhausted { outflow.passed() + done.sent } else { self.last };
                outflow.pass(had.min(self.last) + done.received);
                outflow.clear(|_| true);
                let (journal, receiver) = (self.journal, self.receiver);
                let done = Some((outflow.passed(), Vec::new()));
                // If this write is dropped, the only effect is an overstated lag after a restart.
                self.store.write_later(Step::Done { journal, receiver, done, time: 0 });
            }
            Err(error) => {
                // Do not log a transient error immediately, because the next attempt may succeed.
                let is_passing =
                    matches!(error, SyncError::Failed { .. } | SyncError::Budget { .. });
                let lasting = if is_passing { LASTING } else { Duration::ZERO };
                outflow.note(&self.core, 0, ObstacleKind::Other, &error.to_string(), lasting);
            }
        }
    }
}
