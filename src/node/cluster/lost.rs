//! Members that have just gone, and may not know it yet: [`Lost`].

use std::time::{Duration, Instant};

use crate::address::UniqueAddress;
use crate::membership::state::ClusterState;
use crate::node::clock::now;
use crate::node::core::Core;

/// Who may still run what others are to take over, each with the time when it went, in that order.
#[derive(Debug, Default)]
pub(crate) struct Lost(Vec<(Instant, UniqueAddress)>);

impl Lost {
    /// Notes that a member has gone.
    pub(crate) fn note(&mut self, node: &UniqueAddress) {
        self.0.push((now(), node.clone()));
    }

    /// Returns the last one within `margin`, the time to find that out. One in whose place there is
    /// another incarnation has ended: else a node that crashes again and again would hold all up.
    pub(crate) fn last(
        &mut self,
        core: &Core,
        state: &ClusterState,
        margin: Duration,
    ) -> Option<&(Instant, UniqueAddress)> {
        while matches!(self.0.first(), Some((at, _)) if now() - *at >= margin) {
            self.0.remove(0);
        }
        while let Some((_, node)) = self.0.last() {
            let is_next = |it: &UniqueAddress| it != node && it.address() == node.address();
            let mut is_replaced =
                matches!(core.live_incarnation(node.address()), Some(it) if is_next(&it));
            for member in state.members() {
                is_replaced |= !member.status().is_ending() && is_next(member.node());
            }
            if !is_replaced {
                break;
            }
            self.0.pop();
        }
        self.0.last()
    }
}
