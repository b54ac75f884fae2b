//! Input and output types of the failover state machine.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::pdu::Pdu;
use super::value::{Cause, Mode, Roster};
use crate::address::{Uid, UniqueAddress};

/// The settings of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Config {
    /// The shortest lease.
    pub lease: Duration,
    /// How long a seat may neither answer nor accept a connection before it is evicted.
    pub silence: Duration,
    /// Whether the cluster has a lease backend. Work then runs only while the roster holds a lease
    /// there, the *anchor*, and the backend instead of the oldest seat decides between two halves.
    pub has_backend: bool,
}

/// This node's view of the cluster, according to gossip.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Members {
    /// The members that are not `Down`, including this node.
    pub alive: BTreeMap<Uid, Member>,
    /// The seats that are known to be `Down` or removed. A seat that is in neither collection has
    /// joined so recently that this node has not heard of it.
    pub gone: BTreeSet<Uid>,
    /// Whether all members in `alive` can follow a roster.
    pub is_eligible: bool,
    /// Whether all members are reachable and have the same view.
    pub is_converged: bool,
    /// The time until which a lost member that had no lease may still be running its work.
    pub margin_until: Option<Instant>,
}

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The member's incarnation.
    pub node: UniqueAddress,
    /// The member's up number, if the member counts in downing decisions.
    pub vote: Option<u32>,
    /// Whether the member is `Leaving` or `Exiting`.
    pub is_leaving: bool,
}

/// An action for the driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Send a message. The message may be dropped.
    Send(UniqueAddress, Pdu),
    /// Dial a silent seat, and pass the result to `handle_probe` within `timeout`.
    Probe {
        /// The seat.
        node: UniqueAddress,
        /// The time limit for the connection.
        timeout: Duration,
    },
    /// Request the external lease that decides between two halves, and pass the result to
    /// `handle_tie`.
    RequestTie(TieRequest),
    /// Acquire or renew the anchor for the roster with this id, and pass a success to
    /// `handle_anchor`.
    RenewAnchor(u64),
    /// These members were evicted as failed, and are to be marked `Down`.
    Evicted(Vec<(UniqueAddress, Cause)>),
    /// This incarnation can never get a lease again, so its membership must end.
    Ended(End),
}

/// A request by half of the voters for the right to decide the next epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TieRequest {
    /// The id of the roster.
    pub roster: u64,
    /// The epoch whose successor is to be decided.
    pub epoch: u64,
    /// The voters of the half.
    pub half: BTreeSet<Uid>,
}

/// The reason why an incarnation can no longer run singletons and entities.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum End {
    /// This node was evicted. The cause is unknown if the node has missed the decision.
    Evicted(Option<Cause>),
    /// Too many voters of this roster are gone for any further change.
    NoQuorum(Arc<Roster>),
}

/// The result of dialling a silent seat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeResult {
    /// The connection stayed open, so the process exists, but is paused or overloaded.
    Accepted,
    /// No link to the seat exists, and the connection was refused or soon closed.
    Refused,
    /// The dial timed out or failed for another reason.
    Unreachable,
}

/// The reason why a message was not processed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The message was sent by, or intended for, another incarnation.
    #[error("the roster message belongs to an earlier run of its sender or receiver")]
    Misaddressed,
}

/// What the roster means for the singletons and entities of this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Standing {
    /// The roster whose seats replace the members of the cluster in claims and shard reports.
    pub roster: Option<Arc<Roster>>,
    /// Whether this node must neither start nor keep any such work.
    pub is_barred: bool,
    /// Whether the lease has been expired for so long that work outside the gate must stop.
    pub is_overdue: bool,
    /// The time before which work that is now found without an owner must not start.
    pub hold_until: Option<Instant>,
    /// The end of the hold for work outside the gate.
    pub long_hold_until: Option<Instant>,
}

impl Standing {
    /// Returns whether holds have replaced the safety margin of downing.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.roster.as_ref().is_some_and(|roster| roster.terms().mode == Mode::Active)
    }
}
