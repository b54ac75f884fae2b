//! Link events and quarantine: passes association events to the membership state machine, and
//! quarantines removed members.

use super::Gossiper;
use crate::address::{Address, UniqueAddress};
use crate::event::NodeEvent;
use crate::membership::machine::Phase;
use crate::membership::member::Member;
use crate::node::clock::now;
use crate::node::observers::Observed;

impl Gossiper {
    pub(super) fn association(&mut self, event: Observed<NodeEvent>) {
        match event {
            Observed::Item(NodeEvent::NewIncarnation { previous, .. }) => {
                let now = self.wake();
                self.machine.handle_replaced(now, &previous);
            }
            Observed::Item(NodeEvent::Quarantined { peer }) => {
                self.machine.handle_fenced(now(), &peer);
            }
            Observed::Item(NodeEvent::QuarantinedBy { peer }) => self.quarantined_by(&peer),
            Observed::Item(NodeEvent::HandshakeRefused { uid: None, .. }) => self.refused(),
            Observed::Item(NodeEvent::AssociationUp { peer }) => {
                self.redial.found(&self.core, &self.ends.view.borrow().state, &peer);
                if !peer.address().is_nowhere() {
                    self.forget_mended();
                }
            }
            Observed::Item(NodeEvent::AssociationDown { peer, .. }) => self.parted(&peer),
            Observed::Item(_) => {}
            // Missed events are harmless. The end of an incarnation is also detected by its
            // silence, and a peer that has quarantined this node repeats the notice.
            Observed::Missed(missed) => tracing::debug!(missed, "events of associations"),
        }
    }

    /// Handles the end of a link. Reports the peer as gone if the peer said goodbye before the link
    /// ended.
    fn parted(&mut self, address: &Address) {
        let gone = self.core.peers.view(address, |peer| {
            let view = peer.view();
            view.peer.clone().filter(|_| view.has_said_goodbye)
        });
        if let Some(node) = gone.flatten() {
            self.machine.handle_goodbye(now(), &node);
        } else if self.stays_out && self.ends.view.borrow().is_missed {
            // A member closes the link after removing this node, and reports the removal on the
            // next link, so the member is dialled again.
            if let Some(peer) = self.core.peers.get(address).filter(|_| !address.is_nowhere()) {
                peer.call();
            }
        }
    }

    /// Handles the notice that a peer has quarantined this node. This node's membership ends if the
    /// peer is a member, a removed member, or the node that should admit this node.
    fn quarantined_by(&mut self, address: &Address) {
        let was_over = self.is_over();
        let is_member = self.machine.gossip().members_at(address).next().is_some();
        self.machine.handle_shut_out(now(), address);
        let gossip = self.machine.gossip();
        let members = gossip.members_at(address).map(Member::node);
        let removed = gossip.tombstones().map(|(node, _)| node);
        let removed = removed.filter(|node| node.address() == address);
        for by in members.chain(removed).cloned().collect::<Vec<_>>() {
            self.machine.handle_quarantined_by(now(), &by);
        }
        // All members send the notice repeatedly, but only the first notice ends the membership.
        if !was_over && self.is_over() {
            self.is_given_up = is_member;
            tracing::warn!(by = %address, "a member, or one that was removed, has quarantined this node");
        } else if was_over {
            // This node had only inferred its end from the members' silence. The notice confirms
            // that the members know of the end too.
            self.is_given_up |= is_member;
        }
    }

    /// Quarantines an incarnation that the cluster has removed.
    pub(super) fn quarantine(&self, removed: &UniqueAddress) {
        if removed.address() == self.core.address() {
            return;
        }
        match self.core.peer(removed.address()) {
            Ok(peer) => peer.quarantine_removed(removed.uid()),
            Err(error) => tracing::debug!(peer = %removed, %error, "no quarantine"),
        }
    }

    /// Reports to the state machine every peer that has sent traffic since the last call.
    ///
    /// Peers that are barred from the cluster are skipped, and so are non-members with which no
    /// message was exchanged. Connected peers that have been removed are scheduled for quarantine.
    pub(super) fn note_traffic(&mut self) {
        let before = std::mem::take(&mut self.heard);
        for peer in self.core.peers.linked() {
            let node = {
                let view = peer.view();
                view.peer.clone().filter(|_| !view.is_outsider())
            };
            let (Some(node), heard) = (node, peer.heard_at()) else { continue };
            if self.machine.phase() == Phase::Member && self.machine.gossip().has_tombstone(&node) {
                self.quarantines.handle_met(now(), &node);
            }
            // A link can outlast its purpose, such as a mistaken join command.
            let matters = self.machine.gossip().members_at(&peer.address).next().is_some()
                || peer.received() > 0
                || peer.outbox.counts().tells > 0;
            if matters && before.get(&peer.address) != Some(&heard) {
                self.machine.handle_traffic(heard, &node);
            }
            self.heard.insert(peer.address.clone(), heard);
        }
    }
}
