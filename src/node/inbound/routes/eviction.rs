//! The bounds on the memory of a link's routes.
//!
//! The routes to targets with an id are few, and are evicted all at once if they exceed a limit.
//!
//! A link may have a route to a literal target for each live actor. A sweep evicts the routes to
//! stopped actors whenever the cache may have doubled, and the unused routes at an interval. A full
//! cache admits no route, which costs less than replacing routes if the traffic cycles through more
//! actors than fit.

use std::time::{Duration, Instant};

use super::literals::Slot;
use super::{ResolvedRoute, Routes};
use crate::association::control::Amount;
use crate::node::clock::now;
use crate::node::mailbox::route::MAX_ENCODED;

/// The use of the routes since the last sweep.
#[derive(Default)]
pub(super) struct Usage {
    /// An upper estimate of the memory of the routes to literal targets, in bytes.
    bytes: usize,
    /// The same estimate for the routes to targets with an id.
    id_bytes: usize,
    /// The number of messages that have found no route.
    misses: usize,
    /// The number of targets that the last sweep has kept.
    kept: usize,
    /// The time at which unused routes are evicted next. `None` without literal targets.
    due: Option<Instant>,
}

impl Usage {
    pub(super) fn add_route(&mut self, target: Slot, route: &ResolvedRoute) {
        *self.bytes_for(target) += route.cost();
        if target.is_literal() {
            self.due.get_or_insert_with(|| now() + IDLE_INTERVAL);
        }
    }

    /// Accounts for the buffers that a route retains after a batch.
    #[inline]
    pub(super) fn add_batch(&mut self, target: Slot, route: &mut ResolvedRoute, batch: Amount) {
        let bytes = batch.bytes.min(MAX_ENCODED as u64) + batch.messages * MESSAGE_BYTES;
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        if bytes > route.peak_bytes {
            *self.bytes_for(target) += (bytes - route.peak_bytes) as usize;
            route.peak_bytes = bytes;
        }
        route.is_used = true;
    }

    fn bytes_for(&mut self, target: Slot) -> &mut usize {
        if target.is_literal() { &mut self.bytes } else { &mut self.id_bytes }
    }
}

impl Routes {
    /// Counts a message with a literal that has found no route, and returns whether there is room
    /// for a route. All batches must be empty, and earlier keys become invalid.
    pub(crate) fn make_room(&mut self) -> bool {
        self.usage.misses += 1;
        if self.usage.misses > self.usage.kept.max(MIN_MISSES) {
            self.sweep(|_| true);
        }
        self.usage.bytes < FULL_BYTES && self.manifests.len() < MAX_MANIFESTS
    }

    /// Returns whether the cache has literal targets, and therefore needs calls to
    /// [`tidy`](Self::tidy).
    pub(crate) fn needs_tidying(&self) -> bool {
        self.usage.due.is_some()
    }

    /// Evicts the routes that are unused or exceed the memory limit. All batches must be empty, and
    /// earlier keys become invalid.
    #[inline]
    pub(crate) fn tidy(&mut self) {
        if self.usage.id_bytes > MAX_BYTES {
            self.evict_ids();
        }
        let Some(due) = self.usage.due else { return };
        let now = now();
        if now >= due {
            self.usage.due = Some(now + IDLE_INTERVAL);
            self.sweep(|route| std::mem::take(&mut route.is_used));
        } else if self.usage.bytes > MAX_BYTES {
            self.sweep(|_| true);
        }
    }

    /// Evicts all routes to targets with an id. All batches must be empty.
    #[cold]
    pub(super) fn evict_ids(&mut self) {
        for routes in self.by_target.iter_mut().take(Slot::IDS) {
            *routes = Vec::new();
        }
        self.len = 0;
        self.usage.id_bytes = 0;
    }

    /// Keeps the open routes to literal targets that `is_kept` selects, as far as they fit.
    #[cold]
    fn sweep(&mut self, is_kept: impl Fn(&mut ResolvedRoute) -> bool) {
        let sender = self.sender;
        let mut bytes = 0;
        let mut literals = self.by_target.split_off(Slot::IDS.min(self.by_target.len()));
        for routes in &mut literals {
            routes.retain_mut(|route| {
                let stays =
                    bytes < FULL_BYTES && route.registered.is_open_to(sender) && is_kept(route);
                bytes += if stays { route.cost() } else { 0 };
                stays
            });
        }
        self.targets.retain(literals.iter().map(|routes| !routes.is_empty()));
        self.by_target.extend(literals.into_iter().filter(|routes| !routes.is_empty()));
        self.by_target.shrink_to_fit();
        self.last_flushed = Vec::new();
        let kept = self.targets.len();
        let due = self.usage.due.filter(|_| kept > 0);
        self.usage = Usage { bytes, misses: 0, kept, due, ..self.usage };
    }
}

impl ResolvedRoute {
    fn cost(&self) -> usize {
        ROUTE_BYTES + self.registered.local().len() + self.peak_bytes as usize
    }
}

/// A route to a literal target is evicted after one to two such intervals without a message.
pub(crate) const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// The memory at which a link admits no more routes to literal targets. It suffices for about
/// 50,000 actors that receive small messages.
const FULL_BYTES: usize = 48 << 20;
/// The memory at which routes are evicted because their buffers have grown.
const MAX_BYTES: usize = 56 << 20;
/// The assumed memory of a route without its buffers, in bytes.
const ROUTE_BYTES: usize = 700;
/// The assumed memory of a message in a batch besides its payload, in bytes.
const MESSAGE_BYTES: u64 = 128;
/// The minimum number of misses between two sweeps for stopped actors.
const MIN_MISSES: usize = 256;
/// The maximum number of literal manifests. Only those of accepted types get a slot.
const MAX_MANIFESTS: usize = 4096;

#[cfg(test)]
mod tests;
