//! Cluster discovery through traffic: [`Acquaintances`] tracks peers that send messages to this
//! node but are not in its cluster.
//!
//! Such a peer may belong to another cluster that probing would never find, because neither cluster
//! contains a seed or a former member of the other. A member therefore periodically sends each of
//! these peers a *discovery heartbeat* with its own cluster id. Only a member of another cluster
//! replies:
//!
//! ```text
//!   member of A                              acquaintance
//!      |--- Heartbeat of cluster A ----------->|
//!      |<-- InitJoinAck of cluster B, Full ----|  if it is a member of B
//! ```
//!
//! The discovery is only reported to operators and does not trigger a merge, because clusters that
//! merely exchange messages may be separate on purpose.

use std::time::{Duration, Instant};

use litemap::LiteMap;

use super::Membership;
use crate::address::{Address, UniqueAddress};
use crate::membership::cluster_id::ClusterId;
use crate::membership::pdu::{Admission, Beat, FIRST_PROOF, MembershipPdu};

/// The peers that send messages to this node and are not known to be members.
#[derive(Debug, Default)]
pub(super) struct Acquaintances(LiteMap<UniqueAddress, Acquaintance>);

#[derive(Debug)]
struct Acquaintance {
    heard: Instant,
    /// When the next discovery heartbeat is due. The initial delay gives a joining node time to
    /// become a member.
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

    /// Returns the next peer that is due for a discovery heartbeat, and forgets peers that have
    /// fallen silent.
    fn next(&mut self, now: Instant, pause: Duration) -> Option<UniqueAddress> {
        self.0.retain(|_, known| now < known.heard + pause * 2);
        // Select only peers with recent traffic. A heartbeat to a departed peer would dial the peer
        // and cause needless reports.
        let (node, known) = self.0.iter_mut().find(|(_, known)| known.next <= known.heard)?;
        known.next = now + pause;
        Some(node.clone())
    }
}

impl Membership {
    /// Records traffic from a non-member.
    pub(super) fn meet(&mut self, now: Instant, node: &UniqueAddress) {
        let is_of_interest =
            self.is_member() && !node.address().is_nowhere() && !self.gossip.has_tombstone(node);
        if is_of_interest {
            self.acquaintances.handle_traffic(now, node, self.settings.join.probe_interval);
        }
    }

    /// Sends a discovery heartbeat to the next peer that is due, if any.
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

    /// Handles an `InitJoinAck` that may be the reply of another cluster's member to a discovery
    /// heartbeat. Returns whether the PDU has been fully handled.
    ///
    /// The PDU is taken as such a reply if this node does not probe the sender. The heartbeat
    /// itself is not tracked, because it may have involved an earlier incarnation of either node.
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

    /// Returns whether `address` belongs to a member, or is probed for other clusters.
    pub(super) fn looks_for(&self, address: &Address) -> bool {
        self.joiner.other_seeds().any(|seed| seed == address)
            || self.lost.contains(address)
            || self.gossip.members_at(address).next().is_some()
            || self.strangers.hearsay().any(|card| card.contacts.contains(address))
    }
}

/// The maximum number of tracked peers. A single peer is enough to discover a cluster.
const MOST_ACQUAINTANCES: usize = 64;
