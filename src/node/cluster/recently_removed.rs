//! Recently removed members: [`RecentlyRemoved`] tracks the members that may not yet know of their
//! own downing or removal.

use std::time::{Duration, Instant};

use crate::address::UniqueAddress;
use crate::membership::state::ClusterState;
use crate::node::clock::now;
use crate::node::core::Core;

/// The members that may still be running work that other members are to take over. Each entry has
/// the time of the member's departure, and the oldest entry comes first.
#[derive(Debug, Default)]
pub(crate) struct RecentlyRemoved(Vec<(Instant, UniqueAddress)>);

impl RecentlyRemoved {
    /// Records that a member has just been downed or removed.
    pub(crate) fn record(&mut self, node: &UniqueAddress) {
        self.0.push((now() + LAST_FRAME_DELAY, node.clone()));
    }

    /// Returns the latest member that was lost within `margin`, the time that a member needs to
    /// notice the loss of its membership.
    ///
    /// Skips a member if another incarnation is running at the same address, because the old
    /// process must then have ended. Otherwise, a node in a crash loop would delay every failover.
    pub(crate) fn latest_within(
        &mut self,
        core: &Core,
        state: &ClusterState,
        margin: Duration,
    ) -> Option<&(Instant, UniqueAddress)> {
        while matches!(self.0.first(), Some((removed_at, _)) if now() - *removed_at >= margin) {
            self.0.remove(0);
        }
        while let Some((_, node)) = self.0.last() {
            let is_successor =
                |other: &UniqueAddress| other != node && other.address() == node.address();
            let mut is_replaced =
                matches!(core.live_incarnation(node.address()), Some(live) if is_successor(&live));
            for member in state.members() {
                is_replaced |= !member.status().is_ending() && is_successor(member.node());
            }
            if !is_replaced {
                break;
            }
            self.0.pop();
        }
        self.0.last()
    }
}

/// The time that a departure takes to have an effect on the member. A member that can receive but
/// not send starts to miss this node only after the last frame, and must then stop its work.
const LAST_FRAME_DELAY: Duration = Duration::from_millis(250);
