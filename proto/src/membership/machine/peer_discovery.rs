//! Cluster discovery through traffic: [`PeerDiscovery`] tracks peers that send messages to this
//! node but are not in its cluster.
//!
//! Such a peer may belong to another cluster that probing would never find, because neither cluster
//! contains a seed or a former member of the other. A member therefore periodically sends each of
//! these peers a *discovery heartbeat* with its own cluster id. Only a member of another cluster
//! replies:
//!
//! ```text
//!   member of A                               peer
//!      |--- Heartbeat of cluster A ----------->|
//!      |<-- InitJoinAck of cluster B, Full ----|  if the peer is a member of B
//! ```
//!
//! The discovery is only reported to operators and does not trigger a merge, because clusters that
//! merely exchange messages may be separate on purpose. With `Islands::KeepApart`, the discovery is
//! not reported either.

use std::time::{Duration, Instant};

use litemap::LiteMap;

use super::Membership;
use crate::address::{Address, UniqueAddress};
use crate::membership::cluster_id::ClusterId;
use crate::membership::pdu::{Admission, Beat, MIN_CHALLENGE, MembershipPdu};

/// The peers that send messages to this node and are not known to be members.
#[derive(Debug, Default)]
pub(super) struct PeerDiscovery(LiteMap<UniqueAddress, TrackedPeer>);

#[derive(Debug)]
struct TrackedPeer {
    last_traffic: Instant,
    /// When the next discovery heartbeat is due. The initial delay gives a joining node time to
    /// become a member.
    next_heartbeat: Instant,
}

impl PeerDiscovery {
    fn handle_traffic(&mut self, now: Instant, node: &UniqueAddress, interval: Duration) {
        if let Some(peer) = self.0.get_mut(node) {
            peer.last_traffic = now;
        } else if self.0.len() < MAX_TRACKED_PEERS {
            let peer = TrackedPeer { last_traffic: now, next_heartbeat: now + interval };
            self.0.insert(node.clone(), peer);
        }
    }

    /// Returns the next peer that is due for a discovery heartbeat, and forgets peers that have
    /// fallen silent.
    fn next_due(&mut self, now: Instant, interval: Duration) -> Option<UniqueAddress> {
        self.0.retain(|_, peer| now < peer.last_traffic + interval * 2);
        // Select only peers with recent traffic. A heartbeat to a departed peer would dial the peer
        // and cause needless reports.
        let (node, peer) =
            self.0.iter_mut().find(|(_, peer)| peer.next_heartbeat <= peer.last_traffic)?;
        peer.next_heartbeat = now + interval;
        Some(node.clone())
    }
}

impl Membership {
    /// Records traffic from a non-member.
    pub(super) fn record_peer_traffic(&mut self, now: Instant, node: &UniqueAddress) {
        let should_track =
            self.is_member() && !node.address().is_nowhere() && !self.gossip.has_tombstone(node);
        if should_track {
            self.peer_discovery.handle_traffic(now, node, self.settings.join.probe_interval);
        }
    }

    /// Sends a discovery heartbeat to the next peer that is due, if any.
    pub(super) fn send_discovery_if_due(&mut self, now: Instant) {
        let Some(cluster) = self.cluster.filter(|_| self.is_member()) else { return };
        let next = self.peer_discovery.next_due(now, self.settings.join.probe_interval);
        if let Some(node) =
            next.filter(|node| !self.is_member_or_probed(node.address()) && !self.keeps_apart())
        {
            let beat = Beat { from: self.own.clone(), cluster, sequence: MIN_CHALLENGE };
            self.send(&node, MembershipPdu::Heartbeat(beat));
        }
    }

    /// Handles an `InitJoinAck` that may be the reply of another cluster's member to a discovery
    /// heartbeat. Returns whether the PDU has been fully handled.
    ///
    /// The PDU is taken as such a reply if this node does not probe the sender. The heartbeat
    /// itself is not tracked, because it may have involved an earlier incarnation of either node.
    pub(super) fn process_discovery_reply(
        &mut self,
        now: Instant,
        from: &UniqueAddress,
        cluster: ClusterId,
        admission: &Admission,
    ) -> bool {
        let is_discovery_reply = *admission == Admission::Full
            && self.cluster != Some(cluster)
            && !self.is_member_or_probed(from.address())
            && !self.was_member(from.address());
        if is_discovery_reply {
            self.record_discovered_cluster(now, cluster, from);
        }
        is_discovery_reply
    }

    /// Returns whether `address` belongs to a member, or is probed for other clusters.
    pub(super) fn is_member_or_probed(&self, address: &Address) -> bool {
        self.joiner.other_seeds().any(|seed| seed == address)
            || self.lost_addresses.contains(address)
            || self.gossip.members_at(address).next().is_some()
            || self
                .non_members
                .reported_clusters()
                .any(|summary| summary.contacts.contains(address))
    }
}

/// The maximum number of tracked peers. A single peer is enough to discover a cluster.
const MAX_TRACKED_PEERS: usize = 64;
