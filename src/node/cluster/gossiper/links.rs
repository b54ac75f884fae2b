//! What the links tell the membership, and whom it has them shut out.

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
            // A missed end of an incarnation is noticed by its silence; who has quarantined this
            // node says so again.
            Observed::Missed(missed) => tracing::debug!(missed, "events of associations"),
        }
    }

    /// Notes that a peer is gone, if it said goodbye before its link ended.
    fn parted(&mut self, address: &Address) {
        let gone = self.core.peers.view(address, |peer| {
            let view = peer.view();
            view.peer.clone().filter(|_| view.has_said_goodbye)
        });
        if let Some(node) = gone.flatten() {
            self.machine.handle_goodbye(now(), &node);
        } else if self.stays_out && self.ends.view.borrow().is_missed {
            // A member ends the link when it has removed this node, and says so at the next one.
            if let Some(peer) = self.core.peers.get(address).filter(|_| !address.is_nowhere()) {
                peer.call();
            }
        }
    }

    /// Gives this node up if a member, or one that was removed here, or that should let it in,
    /// never talks to it again.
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
        // All of them say so, again and again; the first one ends the membership.
        if !was_over && self.is_over() {
            self.is_given_up = is_member;
            tracing::warn!(by = %address, "a member, or one that was removed, has quarantined this node");
        } else if was_over {
            // They know of the end that this node has only concluded from their silence.
            self.is_given_up |= is_member;
        }
    }

    /// Never talks again to an incarnation that the cluster has removed.
    pub(super) fn quarantine(&self, removed: &UniqueAddress) {
        if removed.address() == self.core.address() {
            return;
        }
        match self.core.peer(removed.address()) {
            Ok(peer) => peer.quarantine_removed(removed.uid()),
            Err(error) => tracing::debug!(peer = %removed, %error, "no quarantine"),
        }
    }

    /// Tells the machine of every peer that was heard since the last time, but for those that are
    /// kept out, and strangers with which no message has passed; and notes those that were removed.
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
            // A link outlasts what it was made for, such as a mistaken order to join.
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
