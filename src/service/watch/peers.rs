//! The state of other nodes, as far as watches depend on it.

use super::outgoing::PeerView;
use crate::address::{Address, UniqueAddress};
use crate::association::AssociationState;
use crate::membership::{Member, MemberStatus, Phase};
use crate::node::cluster::Cluster;
use crate::node::core::Core;

/// Returns whether the cluster has downed the last known incarnation of a peer.
pub(super) fn is_downed(cluster: &Cluster, peer: &PeerView) -> bool {
    let state = cluster.state();
    let member = match peer.node {
        Some(uid) => state.member(&UniqueAddress::new(peer.address.clone(), uid)),
        None => state.members().iter().find(|member| *member.node().address() == peer.address),
    };
    member.is_some_and(|member| member.status() == MemberStatus::Down)
}

/// Returns the current state of a node, except for `is_downed`.
pub(super) fn peer_view(cluster: &Cluster, core: &Core, node: &Address) -> PeerView {
    let mut peer = PeerView::disconnected(node.clone());
    if node == core.address() {
        peer.link = Some(0);
        return peer;
    }
    core.peers.view(node, |known| {
        let view = known.view();
        peer.link = view.link.up_since.map(|_| view.link.activations);
        peer.node = view.peer.as_ref().map(|node| node.uid());
        peer.is_quarantined = view.state == AssociationState::Quarantined;
    });
    // Membership matters only for nodes without a link, so skip the lookup for other nodes.
    let has_address = |member: &Member| member.node().address() == node;
    peer.is_member = peer.link.is_none()
        && matches!(cluster.phase(), Phase::Member | Phase::Exiting)
        && cluster.members().iter().any(has_address);
    peer
}
