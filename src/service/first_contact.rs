//! The first contact of a node that has started with seeds.
//!
//! A client has its first contact when it has fetched a member's catalog. A member has its first
//! contact when it has joined, all reachable members know that it has joined, and it has fetched
//! their shared state.
//!
//! Until then, the node may know only some of the groups and entity hosts, or none. Tells are
//! buffered, asks wait, and errors say that the cluster has not been reached.
//!
//! A member fetches nothing while it does not use the shared state, so its wait ends when it has
//! joined, and begins again at the first use.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::time::timeout_at;
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::node::clock::{deadline_after, now};
use crate::node::core::Core;

/// Holds the wait, until the node has learned what its cluster runs.
pub(super) struct FirstContact(Mutex<Wait>);

struct Wait {
    /// The reason for the wait, or `None` if the node is not waiting.
    reason: Option<String>,
    /// The time at which the node stops buffering new tells.
    buffers_until: Instant,
    ended: CancellationToken,
}

impl FirstContact {
    /// Begins the wait and returns `true`, or extends a wait that has not ended.
    pub(super) fn expect(core: &Core, reason: &str) -> bool {
        let buffers_until = deadline_after(core.settings.association.give_up_after);
        let wait = |reason| Wait { reason, buffers_until, ended: CancellationToken::new() };
        let contact = core.slots.get_or_init(|| Arc::new(Self(Mutex::new(wait(None)))));
        let mut current = contact.0.lock();
        let is_new = current.reason.is_none();
        if is_new {
            *current = wait(Some(reason.to_owned()));
        } else {
            current.buffers_until = buffers_until;
        }
        is_new
    }

    /// Updates the reason for the wait, or ends the wait if `reason` is `None`.
    pub(super) fn update(core: &Core, reason: Option<&str>) {
        if let Some(contact) = core.slots.get::<Self>() {
            let mut wait = contact.0.lock();
            wait.reason = wait.reason.as_ref().and(reason).map(str::to_owned);
            if wait.reason.is_none() {
                wait.ended.cancel();
            }
        }
    }

    /// Ends the wait and returns `true`, unless `may_have_tells` returns `true`.
    ///
    /// The check and the update are atomic, so no tell is accepted between them.
    pub(super) fn end_unless(core: &Core, may_have_tells: impl FnOnce() -> bool) -> bool {
        let Some(contact) = core.slots.get::<Self>() else { return true };
        let mut wait = contact.0.lock();
        wait.reason.take_if(|_| !may_have_tells());
        if wait.reason.is_none() {
            wait.ended.cancel();
        }
        wait.reason.is_none()
    }

    /// Waits while the first contact is [imminent](Self::is_imminent), unless the node stops.
    pub(super) async fn wait(core: &Core) {
        let current = Self::read(core, |wait| (wait.buffers_until, wait.ended.clone()));
        if let Some((buffers_until, ended)) = current {
            let ended = timeout_at(buffers_until.into(), ended.cancelled());
            core.tasks.closing.run_until_cancelled(ended).await;
        }
    }

    /// Returns the reason why the node is still waiting, if it is.
    pub(super) fn missing(core: &Core) -> Option<String> {
        Self::read(core, |wait| wait.reason.clone())?
    }

    /// Returns a token that delays a shutdown, if tells are being buffered for the first contact.
    pub(super) fn delay_shutdown(core: &Core) -> Option<TaskTrackerToken> {
        Self::missing(core).map(|_| core.tasks.first_tells.token())
    }

    /// Returns whether the wait has begun so recently that the node would still buffer tells
    /// without a contact.
    #[cfg(feature = "entities")]
    pub(super) fn is_starting(core: &Core) -> bool {
        Self::read(core, |wait| now() < wait.buffers_until) == Some(true)
    }

    /// Returns whether tells without a known receiver are buffered.
    pub(super) fn is_imminent(core: &Core) -> bool {
        Self::read(core, |wait| now() < wait.buffers_until && wait.reason.is_some()) == Some(true)
    }

    fn read<T>(core: &Core, read: impl FnOnce(&Wait) -> T) -> Option<T> {
        core.slots.get::<Self>().map(|contact| read(&contact.0.lock()))
    }
}
