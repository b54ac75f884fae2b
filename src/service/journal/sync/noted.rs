//! How syncs end, for the operator of the node: with whom they fail, and how many records wait for
//! that.

use std::sync::Arc;
use std::time::Duration;

use super::{SyncError, Synced};
use crate::address::Address;
use crate::node::core::Core;
use crate::service::journal::outflows::{LASTING, ObstacleKind, Outflow, Outflows};
use crate::store::{Step, Store};

/// Says in the log how many records a sync could not bring to the other node, and how many not to
/// this one.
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

/// A sync whose end will be noted.
pub(super) struct Noted {
    core: Arc<Core>,
    store: Store,
    journal: Arc<str>,
    /// By this name, the store knows how many records the other one has.
    receiver: Arc<str>,
    outflow: Arc<Outflow>,
    /// The last record at the begin.
    last: u64,
}

impl Noted {
    pub(super) async fn begin(core: &Arc<Core>, at: (&Store, &Arc<str>), peer: &Address) -> Self {
        let outflow = Outflows::of(core).sync(at, &peer.to_string().into());
        let (store, journal) = (at.0.clone(), Arc::clone(at.1));
        let receiver = Arc::from(format!("sync {peer}"));
        let (of, name) = (store.clone(), Arc::clone(&journal));
        let last = store.block(core, move || of.newest(&name)).await;
        // If the store does not answer, the sync says so.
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
                // Both have what has come. Of what was here before, a bound may have left some out.
                let had = if done.is_exhausted { outflow.passed() + done.sent } else { self.last };
                outflow.pass(had.min(self.last) + done.received);
                outflow.clear(|_| true);
                let (journal, receiver) = (self.journal, self.receiver);
                let done = Some((outflow.passed(), Vec::new()));
                // If there is no room for it, more seem to wait after a restart.
                self.store.write_later(Step::Done { journal, receiver, done, time: 0 });
            }
            Err(error) => {
                // What the next try may mend is not worth a line yet.
                let is_passing =
                    matches!(error, SyncError::Failed { .. } | SyncError::Budget { .. });
                let lasting = if is_passing { LASTING } else { Duration::ZERO };
                outflow.note(&self.core, 0, ObstacleKind::Other, &error.to_string(), lasting);
            }
        }
    }
}
