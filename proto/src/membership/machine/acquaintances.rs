//! Nodes that talk to this one and are not in its cluster: [`Acquaintances`].
//!
//! They may be members of another cluster, for which nobody looks: no seed and no former member of
//! the one is in the other. So a member greets each now and then as one of its own cluster, and
//! only a member of another one objects:
//!
//! ```text
//!   member of A                              acquaintance
//!      |--- Heartbeat of cluster A ----------->|
//!      |<-- InitJoinAck of cluster B, Full ----|  if it is a member of B
//! ```
//!
//! All that follows is that operators hear of it. Clusters whose nodes only talk to each other may
//! be meant to be two, so that makes no one of them.

use std::time::{Duration, Instant};

use litemap::LiteMap;

use super::Membership;
use crate::address::{Address, UniqueAddress};
use crate::membership::cluster_id::ClusterId;
use crate::membership::pdu::{Admission, Beat, FIRST_PROOF, MembershipPdu};

/// Who talks to this node and is no member, as far as is known here.
#[derive(Debug, Default)]
pub(super) struct Acquaintances(LiteMap<UniqueAddress, Acquaintance>);

#[derive(Debug)]
struct Acquaintance {
    heard: Instant,
    /// When it is greeted next: a node that is about to join has become a member by then.
    next: Instant,
}

impl Acquaintances {
    fn handle_traffic(&mut self, now: Instant, node: &UniqueAddress, pause: Duration) {
        if let Some(known) = self.0.get_mut(node) {
            known.heard = now;
        } else if self.0.len() < MOST_ACQUAINTANCES {
            let known = Acquaintance { heard: now, next: now + pause };
            self.0.insert(node.clone(), known);
        }
    }

    /// Returns who is to be greeted now, one at a time; forgets who has fallen silent.
    fn next(&mut self, now: Instant, pause: Duration) -> Option<UniqueAddress> {
        self.0.retain(|_, known| now < known.heard + pause * 2);
        // Only who was just heard: a greeting would dial one that has gone, and make talk of that.
        let (node, known) = self.0.iter_mut().find(|(_, known)| known.next <= known.heard)?;
        known.next = now + pause;
        Some(node.clone())
    }
}

impl Membership {
    /// Notes that a node which is no member has said something to this one.
    pub(super) fn meet(&mut self, now: Instant, node: &UniqueAddress) {
        let is_of_interest =
            self.is_member() && !node.address().is_nowhere() && !self.gossip.has_tombstone(node);
        if is_of_interest {
            self.acquaintances.handle_traffic(now, node, self.settings.join.probe_interval);
        }
    }

    /// Greets the next acquaintance, if it is time for that.
    pub(super) fn greet_if_due(&mut self, now: Instant) {
        let Some(cluster) = self.cluster.filter(|_| self.is_member()) else { return };
        let next = self.acquaintances.next(now, self.settings.join.probe_interval);
        if let Some(node) =
            next.filter(|node| !self.looks_for(node.address()) && !self.keeps_apart())
        {
            let beat = Beat { from: self.own.clone(), cluster, sequence: FIRST_PROOF };
            self.send(&node, MembershipPdu::Heartbeat(beat));
        }
    }

    /// Takes the word of a node that it is a member of another cluster. Returns whether that is
    /// all: nobody looks for it, so it answers a greeting. That may have been for its former
    /// incarnation, or from that of this node.
    pub(super) fn take_objection(
        &mut self,
        now: Instant,
        from: &UniqueAddress,
        (cluster, admission): (ClusterId, &Admission),
    ) -> bool {
        let is_all = *admission == Admission::Full
            && self.cluster != Some(cluster)
            && !self.looks_for(from.address())
            && !self.was_member(from.address());
        if is_all {
            self.note_passing_island(now, cluster, from);
        }
        is_all
    }

    /// Returns whether a member is at an address, or this node asks there for another cluster.
    pub(super) fn looks_for(&self, address: &Address) -> bool {
        self.joiner.other_seeds().any(|seed| seed == address)
            || self.lost.contains(address)
            || self.gossip.members_at(address).next().is_some()
            || self.strangers.hearsay().any(|card| card.contacts.contains(address))
    }
}

/// Nodes that are greeted: one of them is enough to learn of a cluster.
const MOST_ACQUAINTANCES: usize = 64;
