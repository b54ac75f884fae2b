//! The types that the node's task gives to the machine and gets from it.

use std::fmt;
use std::time::Instant;

use crate::address::{Address, UniqueAddress};
use crate::membership::downing::DowningStrategy;
use crate::membership::event::StopCause;
use crate::membership::gossip::RemovalTime;
use crate::membership::pdu::MembershipPdu;
use crate::membership::profile::Profile;
use crate::membership::settings::ClusterSettings;

/// The parts that a machine is made from.
#[derive(Debug)]
pub struct Setup {
    /// Which node this is.
    pub own: UniqueAddress,
    /// What it says of itself.
    pub profile: Profile,
    /// Every knob.
    pub settings: ClusterSettings,
    /// The strategy that decides about unreachable members.
    pub strategy: Box<dyn DowningStrategy>,
    /// The seed of the machine's random numbers: drawn at random, except where a run is to be
    /// repeated.
    pub seed: u64,
    /// One moment by both clocks: tombstones are dated from it on, whatever the wall clock does.
    pub started: (Instant, RemovalTime),
}

/// One PDU to send, on the control lane of the association with that address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transmit {
    /// Whom to.
    pub to: Address,
    /// What.
    pub pdu: MembershipPdu,
}

/// How far this node has come in its life as a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Phase {
    /// The node has not been asked to join.
    Idle,
    /// The node looks for a member that lets it in.
    Joining,
    /// The node is a member.
    Member,
    /// The node is a member that hands over its duties before it goes.
    /// `Membership::handle_exit_done` tells the machine that this is done.
    Exiting,
    /// The node is no member any more. Unless it has left, it may begin anew.
    Stopped(StopCause),
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Idle => f.write_str("not joining"),
            Self::Joining => f.write_str("joining"),
            Self::Member => f.write_str("a member"),
            Self::Exiting => f.write_str("a member about to go"),
            Self::Stopped(cause) => write!(f, "no member any more: {cause}"),
        }
    }
}

/// Why a node does not begin to join. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// A second request with the same seeds: nobody's fault; the first one goes on.
    #[error("this node is joining {}", crate::compat::phrase::REPEATED_JOIN)]
    AlreadyJoining,
    /// A request to a member, with seeds that are members too: nothing is left to do.
    #[error("this node is a member already")]
    AlreadyMember,
    /// An incarnation that was a member: restart the node.
    #[error("{0}; restart it to join again")]
    Stopped(StopCause),
    /// An empty or too long list of seeds: the caller's fault.
    #[error("{count} seeds were named, where 1 to {MAX_SEEDS} are allowed")]
    SeedCount {
        /// Seeds in the list.
        count: usize,
    },
    /// A seed of another system: the caller's fault.
    #[error("the seed {seed} is not of this node's system")]
    OtherSystem {
        /// Which seed.
        seed: Address,
    },
    /// A membership has just ended, and the node is about to begin another: ask again then.
    #[error("{0}; it begins anew by itself in a moment, and looks for its cluster")]
    BeginsAnew(StopCause),
}

/// Why a request about a member is refused. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// A request to a node that is itself no member.
    #[error("this node is no member of a cluster")]
    NoMember,
    /// An address at which no member is.
    #[error("there is no member at {address}")]
    NotAMember {
        /// Which address.
        address: Address,
    },
    /// A member that has left in order, though not all may have heard of it: nothing is left to do.
    #[error("{address} has left already")]
    HasLeft {
        /// Where it was.
        address: Address,
    },
}

/// Most seeds that a node may be given.
pub const MAX_SEEDS: usize = 64;
