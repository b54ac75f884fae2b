//! The counts of parked messages, which the backlog monitor updates.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::deterministic::HashMap;
use crate::node::core::Core;

/// The part of the backlog monitor that other tasks use.
#[derive(Default)]
pub(crate) struct ParkedCounts {
    /// Wakes the monitor.
    pub(crate) requested: Notify,
    /// The number of parked messages of each kind that has had any since the node started.
    pub(crate) parked: Mutex<HashMap<Arc<str>, u64>>,
}

/// Makes the monitor poll soon, because the number of parked messages has changed.
pub(crate) fn request_poll(core: &Core) {
    if let Some(shared) = core.slots.get::<ParkedCounts>() {
        shared.requested.notify_one();
    }
}

/// Returns the number of parked messages at the latest poll, or `None` if the kind never had any.
#[cfg(feature = "admin")]
pub(crate) fn parked_count(core: &Core, kind: &str) -> Option<u64> {
    core.slots.get::<ParkedCounts>()?.parked.lock().get(kind).copied()
}
