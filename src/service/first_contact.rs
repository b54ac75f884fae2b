//! The first contact of a node that has started with seeds.
//!
//! A client has its first contact when it has fetched a member's catalog. A member has its first
//! contact when it has joined, all reachable members know that it has joined, and it has fetched
//! their shared state.
//!
//! Until then, the node may know only some of the groups and entity hosts, or none. Tells are
//! buffered, asks wait, and errors say that the cluster has not been reached.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::time::timeout_at;
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::node::clock::{deadline_after, now};
use crate::node::core::Core;

/// Holds the reason for the wait, until the node has learned what its cluster runs.
pub(super) struct FirstContact {
    reason: Mutex<Option<String>>,
    /// The time at which the node stops buffering new tells.
    buffers_until: Instant,
    ended: CancellationToken,
}

impl FirstContact {
    /// Begins the wait.
    pub(super) fn expect(core: &Core, reason: &str) {
        let buffers_until = deadline_after(core.settings.association.give_up_after);
        let reason = Mutex::new(Some(reason.to_owned()));
        core.slots.insert(Arc::new(Self {
            reason,
            buffers_until,
            ended: CancellationToken::new(),
        }));
    }

    /// Updates the reason for the wait, or ends the wait if `reason` is `None`.
    pub(super) fn update(core: &Core, reason: Option<&str>) {
        if let Some(contact) = core.slots.get::<Self>() {
            let mut current = contact.reason.lock();
            *current = current.as_ref().and(reason).map(str::to_owned);
            if current.is_none() {
                contact.ended.cancel();
            }
        }
    }

    /// Ends the wait and returns `true`, unless `may_have_tells` returns `true`.
    ///
    /// The check and the update are atomic, so no tell is accepted between them.
    pub(super) fn end_unless(core: &Core, may_have_tells: impl FnOnce() -> bool) -> bool {
        let Some(contact) = core.slots.get::<Self>() else { return true };
        let mut reason = contact.reason.lock();
        reason.take_if(|_| !may_have_tells());
        if reason.is_none() {
            contact.ended.cancel();
        }
        reason.is_none()
    }

    /// Waits while the first contact is [imminent](Self::is_imminent), unless the node stops.
    pub(super) async fn wait(core: &Core) {
        if let Some(contact) = core.slots.get::<Self>() {
            let ended = timeout_at(contact.buffers_until.into(), contact.ended.cancelled());
            core.tasks.closing.run_until_cancelled(ended).await;
        }
    }

    /// Returns the reason why the node is still waiting, if it is.
    pub(super) fn missing(core: &Core) -> Option<String> {
        core.slots.get::<Self>()?.reason.lock().clone()
    }

    /// Returns a token that delays a shutdown, if tells are being buffered for the first contact.
    pub(super) fn delay_shutdown(core: &Core) -> Option<TaskTrackerToken> {
        Self::missing(core).map(|_| core.tasks.first_tells.token())
    }

    /// Returns whether the node has started with seeds so recently that it would still buffer tells
    /// without a contact.
    #[cfg(feature = "entities")]
    pub(super) fn is_starting(core: &Core) -> bool {
        core.slots.get::<Self>().is_some_and(|contact| now() < contact.buffers_until)
    }

    /// Returns whether tells without a known receiver are buffered.
    pub(super) fn is_imminent(core: &Core) -> bool {
        let contact = core.slots.get::<Self>();
        contact
            .is_some_and(|contact| now() < contact.buffers_until && contact.reason.lock().is_some())
    }
}
