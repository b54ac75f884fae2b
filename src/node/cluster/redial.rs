//! Early reconnection: redials unreachable members before their backoff has expired. See
//! [`Redial`].
//!
//! Backoff puts up to 10 s between two dials to a peer, and a cluster converges again only when its
//! last link is restored. In each heartbeat round, a node therefore dials one unreachable member
//! immediately, in round-robin order. While a partition lasts, the cost is one dial per node and
//! round, regardless of the size of the cluster.
//!
//! As soon as a member is reachable again, the node dials further members, because the same
//! partition has probably affected them. The number per round is limited: on an overloaded machine,
//! many concurrent handshakes take so long that they all fail and start over.
//!
//! A node that is queried about its cluster is also dialled immediately, but only a few such nodes
//! are dialled per second. Otherwise, many nodes that search for each other would spend all their
//! time dialling. A node that has failed authentication, for example because of a different shared
//! secret, is dialled only when its backoff expires.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::address::UniqueAddress;
use crate::association::AssociationState;
use crate::membership::state::ClusterState;
use crate::node::core::Core;
use crate::node::peer::Peer;

/// Selects the unreachable members to dial before their backoff has expired.
#[derive(Debug, Default)]
pub(crate) struct Redial {
    /// The number of the current heartbeat round.
    round: u64,
    /// Whether a restored link has already triggered further dials in this round. The limit of once
    /// per round prevents a flapping link from causing more dials.
    has_restored_link: bool,
    /// The start of the current one-second window, and the number of nodes dialled for queries in
    /// that window.
    query_window: Option<(Instant, usize)>,
}

impl Redial {
    /// Handles an outgoing query about a peer's cluster. Dials the peer immediately if the peer is
    /// in backoff and the per-second limit allows.
    pub(crate) fn handle_query(&mut self, now: Instant, peer: &Peer) {
        let recent = self.query_window.filter(|(since, _)| now < *since + Duration::from_secs(1));
        let (since, count) = recent.unwrap_or((now, 0));
        if count < MAX_QUERY_DIALS_PER_SECOND && may_answer_after_backoff(peer) {
            self.query_window = Some((since, count + 1));
            peer.redial_now();
        }
    }

    /// Handles a query to the seed that this member watches. The limit does not apply, because a
    /// restarted seed waits only briefly for the query.
    pub(crate) fn handle_seed_query(peer: &Peer) {
        if may_answer_after_backoff(peer) {
            peer.redial_now();
        }
    }

    /// Handles a heartbeat. The first heartbeat of each round triggers a dial to one unreachable
    /// member.
    pub(crate) fn handle_heartbeat(&mut self, core: &Core, state: &ClusterState, round: u64) {
        if round == self.round {
            return;
        }
        (self.round, self.has_restored_link) = (round, false);
        self.dial(core, state, 1);
    }

    /// Handles a new link to a node. If the node was unreachable, dials some of the other
    /// unreachable members.
    pub(crate) fn handle_link_up(
        &mut self,
        core: &Core,
        state: &ClusterState,
        node: &UniqueAddress,
    ) {
        if !self.has_restored_link && state.unreachable().contains(node) {
            self.has_restored_link = true;
            self.dial(core, state, MAX_REDIALS_PER_ROUND);
        }
    }

    /// Dials up to `count` unreachable members, rotating through the members from round to round.
    fn dial(&self, core: &Core, state: &ClusterState, count: usize) {
        let in_backoff = in_backoff(core, state);
        let round = usize::try_from(self.round).unwrap_or_default();
        let first = round.saturating_mul(count).checked_rem(in_backoff.len()).unwrap_or_default();
        let others = in_backoff.iter().cycle().skip(first);
        for peer in others.take(count.min(in_backoff.len())) {
            peer.redial_now();
        }
    }
}

/// The maximum number of members dialled in a round after a link to an unreachable member is
/// restored.
const MAX_REDIALS_PER_ROUND: usize = 16;
/// The maximum number of nodes dialled per second for queries about their cluster.
const MAX_QUERY_DIALS_PER_SECOND: usize = 4;

fn may_answer_after_backoff(peer: &Peer) -> bool {
    let view = peer.view();
    view.state == AssociationState::Backoff && !view.failure.auth_failed
}

/// Returns the unreachable members whose association is in backoff.
fn in_backoff(core: &Core, state: &ClusterState) -> Vec<Arc<Peer>> {
    // The list is sorted by address, as the binary search below requires.
    let unreachable = Vec::from_iter(state.unreachable().iter().map(UniqueAddress::address));
    if unreachable.is_empty() {
        return Vec::new();
    }
    let is_in_backoff = |peer: &Arc<Peer>| {
        unreachable.binary_search(&&peer.address).is_ok()
            && peer.view().state == AssociationState::Backoff
    };
    core.peers.remote().into_iter().filter(is_in_backoff).collect()
}
