//! Node metrics: snapshots of the counters of a node and its associations.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::address::{Address, UniqueAddress};
use crate::association::AssociationState;
use crate::event::{OneLine, Reason};
use crate::lane::Lane;
use crate::node::ask::unanswered::UnansweredAsks;
use crate::node::cluster::Cluster;
use crate::node::core::Core;
use crate::node::observers::RoundTrips;
use crate::node::outbox::Queued;
use crate::node::peer::Peer;

/// A snapshot of a node's traffic counters, accumulated since the node started.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// The number of tells and asks accepted by an outbox, including messages to local actors.
    pub tells_sent: u64,
    /// The number of replies accepted by an outbox.
    pub replies_sent: u64,
    /// The number of tells and asks received.
    pub tells_received: u64,
    /// The number of replies received.
    pub replies_received: u64,
    /// The number of tells and asks accepted by a mailbox or the sink.
    ///
    /// The count decreases when an actor later fails to decode a tell, which becomes a dead letter
    /// at that point.
    pub delivered: u64,
    /// The number of gossip messages (PDUs) received.
    pub gossip_received: u64,
    /// The number of received gossip messages that were dropped because the membership queue was
    /// full.
    pub gossip_dropped: u64,
    /// The number of received failover messages that were malformed, came from a node that is not a
    /// member, or did not fit into the queue.
    pub roster_refused: u64,
    /// The number of members that this node has seen evicted from the roster as failed.
    pub evictions: u64,
    /// The number of times that an actor has [restarted](crate::Node::restarting) after a failure.
    pub actor_restarts: u64,
    /// The total time for which singletons and entities were suspended, because this node's lease
    /// had expired.
    pub suspended: Duration,
    /// The number of tells and replies that may have been lost on broken links. These messages also
    /// count as dead letters.
    pub possibly_lost: u64,
    /// The number of dead letters by reason. Reasons with a count of zero are omitted.
    pub dead_letters: Vec<(Reason, u64)>,
    /// The number of tells that peers reported as undeliverable, by reason. These tells are dead
    /// letters on the peers.
    pub refused_by_peers: Vec<(Reason, u64)>,
    /// The counts of this node's asks that ended without a reply.
    pub unanswered_asks: UnansweredAsks,
    /// The number of handshakes that this node or a peer refused.
    pub handshakes_refused: u64,
    /// The number of received frames of a kind that this version does not know.
    pub unknown_frames: u64,
    /// The number of links that were cut off because they remained active after being replaced.
    pub fenced_links: u64,
    /// The number of bytes read from links.
    pub bytes_received: u64,
    /// The number of bytes written to links.
    pub bytes_sent: u64,
    /// The round-trip times of this node's pings.
    pub round_trips: RoundTrips,
}

/// A snapshot of the association with one peer.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AssociationSnapshot {
    /// The peer's address.
    pub address: Address,
    /// The last known incarnation of the peer.
    pub peer: Option<UniqueAddress>,
    /// The names in the peer's certificate. Empty if the link does not use certificates.
    pub peer_names: Vec<String>,
    /// The state of the association.
    pub state: AssociationState,
    /// The time at which the current link came up, or `None` without a link.
    pub up_since: Option<Instant>,
    /// The number of times that a link has come up.
    pub activations: u64,
    /// The number of tells and replies queued for the peer since the peer became known.
    pub sent: u64,
    /// The number of tells and replies received from the peer's current incarnation.
    pub received: u64,
    /// The number of tells that the peer reported as refused.
    pub refused: u64,
    /// The number of tells and replies that may have been lost on broken links.
    pub lost: u64,
    /// The number of tells and replies waiting to be written, in all lanes, including messages held
    /// back by flow control.
    pub queued_frames: usize,
    /// The number of bytes waiting to be written, in all lanes, including messages held back by
    /// flow control.
    pub queued_bytes: usize,
    /// The queued messages that flow control is holding back because their target actor is slow.
    pub held: Queued,
    /// The queued replies that exceed the limits of their lanes, because the peer reads more slowly
    /// than actors reply; see `outbox.max_reply_bytes`.
    pub reply_overflow: Queued,
    /// The number of asks that are waiting for a reply.
    pub waiting_asks: usize,
    /// The most recent round-trip time of a ping.
    pub round_trip: Option<Duration>,
    /// A description of the most recent failure.
    pub last_failure: Option<String>,
    /// The queued messages of each lane, in the order of [`Lane::ALL`].
    lanes: [Queued; 3],
}

impl Stats {
    /// Returns the total number of dead letters.
    #[must_use]
    pub fn dead_letters_total(&self) -> u64 {
        self.dead_letters.iter().map(|(_, count)| count).sum()
    }

    /// Returns the number of dead letters with the given reason.
    #[must_use]
    pub fn dead_letters_for(&self, reason: Reason) -> u64 {
        let found = self.dead_letters.iter().find(|(other, _)| *other == reason);
        found.map_or(0, |(_, count)| *count)
    }

    pub(crate) fn collect(core: &Core, cluster: &Cluster) -> Self {
        let counters = &core.observers.counters;
        // Read the dead letters before `delivered`. An undecodable tell is subtracted from
        // `delivered` first, so this order never counts the tell twice.
        let dead_letters = core.observers.dead_letter_counts();
        let mut stats = Self {
            tells_received: counters.tells_in.load(Ordering::Relaxed),
            replies_received: counters.replies_in.load(Ordering::Relaxed),
            delivered: counters.delivered(),
            gossip_received: counters.gossip_in.load(Ordering::Relaxed),
            gossip_dropped: cluster.dropped_pdus(),
            roster_refused: counters.roster_refused.load(Ordering::Relaxed),
            evictions: counters.evictions.load(Ordering::Relaxed),
            actor_restarts: counters.actor_restarts.load(Ordering::Relaxed),
            suspended: Duration::from_micros(counters.suspended_micros.load(Ordering::Relaxed)),
            dead_letters,
            refused_by_peers: core.observers.refused_by_peers(),
            handshakes_refused: counters.handshakes_refused.load(Ordering::Relaxed),
            unknown_frames: counters.unknown_frames.load(Ordering::Relaxed),
            fenced_links: counters.fenced_links.load(Ordering::Relaxed),
            tells_sent: core.peers.evicted.tells.load(Ordering::Relaxed),
            replies_sent: core.peers.evicted.replies.load(Ordering::Relaxed),
            possibly_lost: core.peers.evicted.lost.load(Ordering::Relaxed),
            bytes_received: core.peers.evicted.bytes_in.load(Ordering::Relaxed),
            bytes_sent: core.peers.evicted.bytes_out.load(Ordering::Relaxed),
            round_trips: counters.round_trips.counts(),
            ..Self::default()
        };
        let mut unanswered = core.peers.evicted.unanswered().clone();
        let notices = counters.notices.load(Ordering::Relaxed);
        stats.tells_sent += notices;
        stats.tells_received += notices;
        for peer in core.peers.remote().iter().chain([core.peers.local()]) {
            peer.asks.add_unanswered(&mut unanswered);
            let counts = peer.outbox.metrics();
            stats.tells_sent += counts.tells;
            stats.replies_sent += counts.replies;
            stats.possibly_lost += counts.lost;
            stats.bytes_received += peer.bytes_in.load(Ordering::Relaxed);
            stats.bytes_sent += peer.bytes_out.load(Ordering::Relaxed);
        }
        stats.unanswered_asks = unanswered.counts();
        stats
    }
}

impl AssociationSnapshot {
    /// Returns the messages and bytes queued in one lane.
    #[must_use]
    pub fn queued(&self, lane: Lane) -> Queued {
        let [control, ordinary, bulk] = self.lanes;
        match lane {
            Lane::Control => control,
            Lane::Ordinary => ordinary,
            Lane::Bulk => bulk,
        }
    }

    pub(crate) fn from_peer(peer: &Peer) -> Self {
        let counts = peer.outbox.metrics();
        let received = peer.received();
        let view = peer.view();
        Self {
            address: peer.address.clone(),
            peer: view.peer.clone(),
            peer_names: view
                .identity
                .peer_names
                .as_ref()
                .map(|names| names.list().to_vec())
                .unwrap_or_default(),
            state: view.state,
            up_since: view.link.up_since,
            activations: view.link.activations,
            sent: counts.tells + counts.replies,
            received,
            refused: peer.refused.load(Ordering::Relaxed),
            lost: counts.lost,
            queued_frames: counts.queued_frames(),
            queued_bytes: counts.queued_bytes(),
            held: counts.held,
            reply_overflow: counts.overflow,
            waiting_asks: peer.asks.len(),
            round_trip: view.link.round_trip,
            last_failure: view.failure.last_error.as_ref().map(|error| OneLine(error).to_string()),
            lanes: [counts.control, counts.ordinary, counts.bulk],
        }
    }
}
