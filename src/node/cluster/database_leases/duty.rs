//! What a node does about its cluster's leases, apart from the renewals of a relay with a quorum.

use std::time::Duration;

use crate::lease::{RETRY_INTERVAL, TTL};
use crate::membership::machine::{Membership, Phase};
use crate::node::cluster::failover::Position;
use crate::node::cluster::formation_lease::idle_renewal_interval;

/// A node's requests for the cluster's lease.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Duty {
    #[default]
    None,
    /// The node cannot serve. It watches the lease, and takes the lease once it has ended.
    Contend,
    /// The node serves. It reads the lease at this interval, to report a lack of the database.
    Check(Duration),
    /// The cluster has no quorum that would renew the lease, but has not failed.
    Renew { interval: Duration, duration: Duration },
}

/// What a node may do in the future.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Outlook {
    /// Whether the node would form a cluster if it had the lease.
    pub(crate) may_form: bool,
    /// Whether the node has been asked to leave.
    pub(crate) is_leaving: bool,
}

impl Duty {
    /// `duration` is the duration for which a quorum renews.
    pub(super) fn of(
        machine: &Membership,
        position: Position,
        outlook: Outlook,
        duration: Duration,
    ) -> Self {
        match machine.phase() {
            Phase::Member | Phase::Exiting => {}
            Phase::Joining => return Self::Contend,
            Phase::Stopped(_) if outlook.may_form => return Self::Contend,
            _ => return Self::None,
        }
        let is_losing = machine.is_losing();
        match position {
            Position::Granted => Self::Check(idle_renewal_interval(machine)),
            Position::Departed if outlook.is_leaving => Self::None,
            // The half keeps its state for as long as the tie lease may let it continue.
            Position::InHalf if !is_losing => Self::Renew { interval: RETRY_INTERVAL, duration },
            // A newcomer does not know yet whether its cluster has a roster.
            Position::WithoutRoster if !is_losing && !machine.awaits_promotion() => {
                Self::Renew { interval: idle_renewal_interval(machine), duration: TTL }
            }
            _ => Self::Contend,
        }
    }
}
