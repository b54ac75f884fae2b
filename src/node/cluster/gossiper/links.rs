//! Link events and quarantine: passes association events to the membership state machine, and
//! quarantines removed members.

use super::Gossiper;
use crate::address::{Address, UniqueAddress};
use crate::event::NodeEvent;
use crate::membership::machine::Phase;
use crate::membership::member::Member;
use crate::node::clock::now;
use crate::node::observers::Observed;
use crate::node::peer::Peer;
use crate::transport::LinkErrorKind;

impl Gossiper {
    pub(super) fn handle_node_event(&mut self, event: Observed<NodeEvent>) {
        match event {
            Observed::Item(NodeEvent::NewIncarnation { previous, .. }) => {
                let now = self.wake();
                self.machine.handle_replaced(now, &previous);
            }
            Observed::Item(NodeEvent::Quarantined { peer }) => {
                self.machine.handle_fenced(now(), &peer);
            }
            Observed::Item(NodeEvent::QuarantinedBy { peer }) => self.handle_quarantined_by(&peer),
            Observed::Item(NodeEvent::HandshakeRefused { uid: None, .. }) => {
                self.handle_refused_handshake()
            }
            Observed::Item(NodeEvent::AssociationUp { peer }) => {
                self.redial.handle_link_up(&self.core, &self.channels.view.borrow().state, &peer);
                if !peer.address().is_nowhere() {
                    self.clear_resolved_handshakes();
                }
            }
            Observed::Item(NodeEvent::AssociationDown { peer, .. }) => self.handle_link_down(&peer),
            Observed::Item(_) => {}
            // Missed events are harmless. The end of an incarnation is also detected by its
            // silence, and a peer that has quarantined this node repeats the notice.
            Observed::Missed(missed) => tracing::debug!(missed, "missed association events"),
        }
    }

    /// Handles the end of a link. Reports the peer as gone if the peer said goodbye before the link
    /// ended.
    fn handle_link_down(&mut self, address: &Address) {
        self.failover.handle_link_down(address);
        let gone = self.core.peers.view(address, |peer| {
            let view = peer.view();
            view.peer.clone().filter(|_| view.link.has_sent_goodbye)
        });
        if let Some(node) = gone.flatten() {
            self.machine.handle_goodbye(now(), &node);
        } else if self.stays_out && self.channels.view.borrow().may_still_be_listed {
            // A member closes the link after removing this node, and reports the removal on the
            // next link, so the member is dialled again.
            if let Some(peer) = self.core.peers.get(address).filter(|_| !address.is_nowhere()) {
                peer.request_dial();
            }
        }
    }

    /// Handles the notice that a peer has quarantined this node. This node's membership ends if the
    /// peer is a member, a removed member, or the node that should admit this node.
    fn handle_quarantined_by(&mut self, address: &Address) {
        let had_ended = self.has_ended();
        let is_member = self.machine.gossip().members_at(address).next().is_some();
        self.machine.handle_shut_out(now(), address);
        let gossip = self.machine.gossip();
        let members = gossip.members_at(address).map(Member::node);
        let removed = gossip.tombstones().map(|(node, _)| node);
        let removed = removed.filter(|node| node.address() == address);
        for node in members.chain(removed).cloned().collect::<Vec<_>>() {
            self.machine.handle_quarantined_by(now(), &node);
        }
        // All members send the notice repeatedly, but only the first notice ends the membership.
        if !had_ended && self.has_ended() {
            self.is_end_confirmed = is_member;
            tracing::warn!(
                peer = %address,
                "this node was quarantined by a current or removed member"
            );
        } else if had_ended {
            // This node had only inferred its end from the members' silence. The notice confirms
            // that the members know of the end too.
            self.is_end_confirmed |= is_member;
        }
    }

    /// Tells a joining node at which seeds no node of its system runs. Whatever accepts a
    /// connection may be a member, unless it has named another system.
    pub(super) fn report_dial_results(&mut self) {
        if self.machine.phase() != Phase::Joining {
            return;
        }
        let core = &self.core;
        let is_refused = |peer: &Peer| {
            let view = peer.view();
            let is_absent = match view.last_error_kind() {
                Some(LinkErrorKind::Connect | LinkErrorKind::Dns) => true,
                Some(LinkErrorKind::Refused) => view.failure.other_system.is_some(),
                _ => false,
            };
            is_absent && view.link.up_since.is_none()
        };
        self.machine.handle_dial_results(|seed| {
            // A seed that this node may not dial can never answer; see `is_ignored_by_all_seeds`.
            let transport = core.transports.get(seed.scheme());
            let may_dial =
                transport.is_some_and(|transport| core.plaintext.allows(&**transport, seed.host()));
            !may_dial || core.peers.view(seed, is_refused) == Some(true)
        });
    }

    /// Quarantines an incarnation that the cluster has removed.
    pub(super) fn quarantine(&self, removed: &UniqueAddress) {
        if removed.address() == self.core.address() {
            return;
        }
        match self.core.peer(removed.address()) {
            Ok(peer) => peer.quarantine_removed(removed.uid()),
            Err(error) => {
                tracing::debug!(peer = %removed, %error, "cannot quarantine the removed member")
            }
        }
    }

    /// Reports to the state machine every peer that has sent traffic since the last call.
    ///
    /// Peers that are barred from the cluster are skipped, and so are non-members with which no
    /// message was exchanged. Connected peers that have been removed are scheduled for quarantine.
    pub(super) fn report_traffic(&mut self) {
        let previous = std::mem::take(&mut self.last_traffic);
        for peer in self.core.peers.linked() {
            let node = {
                let view = peer.view();
                view.peer.clone().filter(|_| !view.is_client_only())
            };
            let (Some(node), last_traffic) = (node, peer.last_read_at()) else { continue };
            if self.machine.phase() == Phase::Member && self.machine.gossip().has_tombstone(&node) {
                self.quarantines.handle_connected(now(), &node);
            }
            // A link can outlast its purpose, such as a mistaken join command.
            let is_relevant = self.machine.gossip().members_at(&peer.address).next().is_some()
                || peer.received() > 0
                || peer.outbox.metrics().tells > 0;
            if is_relevant && previous.get(&peer.address) != Some(&last_traffic) {
                self.machine.handle_traffic(last_traffic, &node);
            }
            self.last_traffic.insert(peer.address.clone(), last_traffic);
        }
    }
}
