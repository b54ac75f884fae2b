//! Early redials of unreachable members, before their back-off is over: [`Redial`].
//!
//! Back-off puts up to 10 s between two dials to one peer, and a cluster converges again only when
//! its last link is back. So in each round of heartbeats a node dials one unreachable member at
//! once, each in turn. As soon as one is back it dials others, since the same partition has
//! probably cut them off too: a few in each round, in turn, because on a machine that is too busy
//! many handshakes at once take so long that they fail, and all begin anew. While a partition
//! lasts, this costs each node one dial a round, whatever the size of the cluster.
//!
//! Who is asked about a cluster is dialled at once too, but only a few each second: many nodes that
//! look for each other would otherwise do nothing but dial. One with another shared secret, say, is
//! dialled when its back-off is over.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::address::UniqueAddress;
use crate::association::AssociationState;
use crate::membership::state::ClusterState;
use crate::node::core::Core;
use crate::node::peer::Peer;

/// The choice of unreachable members that are dialled before their back-off is over.
#[derive(Debug, Default)]
pub(crate) struct Redial {
    /// The number of the current round of heartbeats.
    round: u64,
    /// Whether others were dialled in this round already because one was back. It is done once a
    /// round, so that a link which breaks again and again does not cause more dials.
    has_found: bool,
    /// The second in which nodes were last dialled to ask them, and how many were.
    asked: Option<(Instant, usize)>,
}

impl Redial {
    /// Handles a question to a node about its cluster; has it dialled if few were in this second.
    pub(crate) fn ask(&mut self, now: Instant, peer: &Peer) {
        let recent = self.asked.filter(|(since, _)| now < *since + Duration::from_secs(1));
        let (since, count) = recent.unwrap_or((now, 0));
        let may_answer = {
            let view = peer.view();
            view.state == AssociationState::Backoff && !view.is_unproven
        };
        if count < ASKED_AT_ONCE && may_answer {
            self.asked = Some((since, count + 1));
            peer.redial_now();
        }
    }

    /// Handles a heartbeat; the first one of each round has one unreachable member dialled.
    pub(crate) fn beat(&mut self, core: &Core, state: &ClusterState, round: u64) {
        if round == self.round {
            return;
        }
        (self.round, self.has_found) = (round, false);
        self.dial(core, state, 1);
    }

    /// Handles a new link to a node; if the node was unreachable, has some other unreachable
    /// members dialled.
    pub(crate) fn found(&mut self, core: &Core, state: &ClusterState, node: &UniqueAddress) {
        if !self.has_found && state.unreachable().contains(node) {
            self.has_found = true;
            self.dial(core, state, FOUND_AT_ONCE);
        }
    }

    /// Dials so many unreachable members, others in each round.
    fn dial(&self, core: &Core, state: &ClusterState, count: usize) {
        let in_backoff = in_backoff(core, state);
        let round = usize::try_from(self.round).unwrap_or_default();
        let first = round.saturating_mul(count).checked_rem(in_backoff.len()).unwrap_or_default();
        let others = in_backoff.iter().cycle().skip(first);
        others.take(count.min(in_backoff.len())).for_each(|peer| peer.redial_now());
    }
}

/// Members that are dialled in one round after one of them is back.
const FOUND_AT_ONCE: usize = 16;
/// Nodes that are dialled in one second to ask them about their cluster.
const ASKED_AT_ONCE: usize = 4;

/// Returns the unreachable members whose association is in back-off.
fn in_backoff(core: &Core, state: &ClusterState) -> Vec<Arc<Peer>> {
    // In the order of their addresses.
    let lost = Vec::from_iter(state.unreachable().iter().map(UniqueAddress::address));
    if lost.is_empty() {
        return Vec::new();
    }
    let is_in_backoff = |peer: &Arc<Peer>| {
        lost.binary_search(&&peer.address).is_ok() && peer.view().state == AssociationState::Backoff
    };
    core.peers.remote().into_iter().filter(is_in_backoff).collect()
}
