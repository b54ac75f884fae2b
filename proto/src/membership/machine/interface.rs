//! Input and output types of the membership state machine.

use std::fmt;
use std::time::Instant;

use crate::address::{Address, UniqueAddress};
use crate::membership::downing::DowningStrategy;
use crate::membership::event::StopCause;
use crate::membership::gossip::RemovalTime;
use crate::membership::pdu::MembershipPdu;
use crate::membership::profile::Profile;
use crate::membership::settings::ClusterSettings;

/// The parameters for creating a membership state machine.
#[derive(Debug)]
pub struct Setup {
    /// This node's address and incarnation.
    pub own: UniqueAddress,
    /// The metadata that this node advertises, such as roles and data centre.
    pub profile: Profile,
    /// The cluster settings.
    pub settings: ClusterSettings,
    /// The strategy that decides about unreachable members.
    pub strategy: Box<dyn DowningStrategy>,
    /// The seed of the machine's random number generator. Use a random value, except to reproduce a
    /// run.
    pub seed: u64,
    /// The same moment on the monotonic clock and on the wall clock. Tombstone timestamps are
    /// derived from this pair, so later adjustments of the wall clock do not affect them.
    pub started: (Instant, RemovalTime),
}

/// A PDU to send on the control lane of the association with the destination.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transmit {
    /// The destination address.
    pub to: Address,
    /// The PDU to send.
    pub pdu: MembershipPdu,
}

/// The phase of the local node's membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Phase {
    /// The node has not been asked to join.
    Idle,
    /// The node is looking for a member that will admit it.
    Joining,
    /// The node is a member.
    Member,
    /// The node is a member and is handing off its work before leaving.
    /// `Membership::handle_exit_done` signals that the handoff is complete.
    Exiting,
    /// The node is no longer a member. The node may rejoin, unless it left gracefully.
    Stopped(StopCause),
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Idle => f.write_str("not joining"),
            Self::Joining => f.write_str("joining"),
            Self::Member => f.write_str("a member"),
            Self::Exiting => f.write_str("an exiting member"),
            Self::Stopped(cause) => write!(f, "no longer a member: {cause}"),
        }
    }
}

/// The error for a rejected join request. The request has no effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// The node is already joining through the same seeds. The earlier request continues.
    #[error("this node is joining {}", crate::phrase::REPEATED_JOIN)]
    AlreadyJoining,
    /// The node is already a member, and so are the given seeds. No action is needed.
    #[error("this node is already a member")]
    AlreadyMember,
    /// The membership of this incarnation has ended. Restart the node to join again.
    #[error("{0}; restart it to join again")]
    Stopped(StopCause),
    /// The seed list is empty or too long.
    #[error("invalid number of seeds: {count}; expected 1 to {MAX_SEEDS}")]
    SeedCount {
        /// The number of seeds in the list.
        count: usize,
    },
    /// A seed belongs to a different system than this node.
    #[error("seed {seed} belongs to a different system than this node")]
    OtherSystem {
        /// The invalid seed.
        seed: Address,
    },
    /// The membership has just ended, and the node is about to rejoin. Retry once the rejoin has
    /// started.
    #[error("{0}; the node will rejoin its cluster automatically in a moment")]
    #[doc(alias = "Rejoining")]
    BeginsAnew(StopCause),
}

/// The error for a rejected request to down a member or to make a member leave. The request has no
/// effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The node that received the request is not a member.
    #[error("this node is not a member of a cluster")]
    NoMember,
    /// No member has the given address.
    #[error("there is no member at {address}")]
    NotAMember {
        /// The requested address.
        address: Address,
    },
    /// The member has already left gracefully, although some members may not know yet. No action is
    /// needed.
    #[error("{address} has already left")]
    HasLeft {
        /// The address of the former member.
        address: Address,
    },
}

/// The maximum number of seeds that a node may be given.
pub const MAX_SEEDS: usize = 64;
