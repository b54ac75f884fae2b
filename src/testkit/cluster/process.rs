//! Simulated process: a single incarnation of a node in a simulated cluster.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Instant;

use crate::address::{Uid, UniqueAddress};
use crate::membership::event::ClusterEvent;
use crate::membership::machine::Membership;
use crate::membership::pdu::MembershipPdu;
use crate::membership::vector_clock::VectorClock;

/// A function that modifies each outgoing PDU, to simulate a malicious node.
#[doc(hidden)]
pub type Tamper = Box<dyn FnMut(&mut MembershipPdu)>;

/// A running membership state machine, together with the connection and lifecycle state of a real
/// node.
pub(super) struct SimProcess {
    pub(super) unique_address: UniqueAddress,
    pub(super) membership: Membership,
    /// The PDUs received while paused, or `None` if the process is not paused.
    pub(super) paused_queue: Option<Vec<PduInFlight>>,
    /// The deadline of the process's timer.
    pub(super) timer_deadline: Option<Instant>,
    /// For each peer, the incarnation from the latest handshake.
    pub(super) peers: BTreeMap<u16, UniqueAddress>,
    /// The quarantined incarnations. Their PDUs are refused, and the sender is notified.
    pub(super) quarantined: BTreeSet<UniqueAddress>,
    /// The incarnations that have been replaced by a newer incarnation.
    pub(super) fenced: BTreeSet<UniqueAddress>,
    /// Whether the node was asked to leave, and therefore never rejoins.
    pub(super) never_rejoins: bool,
    /// Whether the exit tasks have started.
    pub(super) is_exiting: bool,
    /// Whether the membership has ended and the node has not rejoined yet.
    pub(super) has_ended: bool,
    /// The vector clock and the size of the seen set at the last invariant check.
    pub(super) checked: Option<(VectorClock, usize)>,
    pub(super) tamper: Option<Tamper>,
}

impl SimProcess {
    pub(super) fn new(unique_address: UniqueAddress, membership: Membership) -> Self {
        Self {
            unique_address,
            membership,
            paused_queue: None,
            timer_deadline: None,
            peers: BTreeMap::new(),
            quarantined: BTreeSet::new(),
            fenced: BTreeSet::new(),
            never_rejoins: false,
            is_exiting: false,
            has_ended: false,
            checked: None,
            tamper: None,
        }
    }

    /// Resets the process to rejoin with a new UID. Quarantines are cleared, because a node removed
    /// from the former cluster may be a member of the next cluster.
    pub(super) fn reset_for_rejoin(&mut self, unique_address: UniqueAddress) {
        self.unique_address = unique_address;
        self.quarantined.clear();
        (self.timer_deadline, self.checked) = (None, None);
        (self.is_exiting, self.has_ended) = (false, false);
    }

    pub(super) fn is_paused(&self) -> bool {
        self.paused_queue.is_some()
    }

    /// Returns whether the membership state has changed since the previous call.
    pub(super) fn take_changed(&mut self) -> bool {
        let gossip = self.membership.gossip();
        let seen = gossip.seen().count();
        let is_unchanged = self
            .checked
            .as_ref()
            .is_some_and(|(clock, seen_count)| *seen_count == seen && clock == gossip.clock());
        if !is_unchanged {
            self.checked = Some((gossip.clock().clone(), seen));
        }
        !is_unchanged
    }
}

debug_by!(SimProcess, |process| unique_address: process.unique_address);

/// A PDU in flight between two incarnations.
#[derive(Debug, Clone)]
pub(super) struct PduInFlight {
    pub(super) from: UniqueAddress,
    /// The numbers of the sending and receiving node.
    pub(super) route: (u16, u16),
    /// The receiver's incarnation at the time of sending. A later incarnation does not receive the
    /// PDU.
    pub(super) to: Uid,
    pub(super) content: PduContent,
}

/// The content of a PDU in flight, either as a value or encoded.
#[derive(Debug, Clone)]
pub(super) enum PduContent {
    Pdu(Box<MembershipPdu>),
    Bytes(Vec<u8>),
}

/// Metrics of the traffic sent by a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Traffic {
    /// The number of PDUs of all kinds.
    pub pdus: u64,
    /// The total size of the PDUs in bytes, including frame headers. Always 0 with
    /// [`Wire::Passed`](super::Wire::Passed).
    pub bytes: u64,
    /// The portion of `bytes` used by heartbeats and heartbeat replies.
    pub heartbeat_bytes: u64,
}

/// The cluster events of a node, in order.
#[derive(Debug, Default)]
pub(super) struct EventLog {
    pub(super) events: VecDeque<ClusterEvent>,
}

impl EventLog {
    pub(super) fn push(&mut self, event: ClusterEvent) {
        if self.events.len() == MAX_EVENTS {
            self.events.pop_front();
        }
        self.events.push_back(event);
    }
}

/// The maximum number of events retained per node. The oldest events are dropped first.
const MAX_EVENTS: usize = 10_000;
