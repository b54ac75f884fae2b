//! Failover: the settings and the status of the roster that lets singletons and entities move
//! within about a second after a crash.

use std::fmt;
use std::time::Duration;

use super::explain::{list, seconds};
use crate::address::Address;

/// The settings of failover.
///
/// Once a member starts a singleton or an entity kind, the members agree on a *roster*, and run
/// such work only under a short lease from a majority. A member that has failed is evicted from the
/// roster, and its work starts elsewhere as soon as its lease has expired.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailoverSettings {
    /// Whether this node supports a roster. If any member does not, the work of a failed member
    /// waits for downing.
    ///
    /// Default: `true`.
    pub enabled: bool,
    /// Duration of the lease under which singletons and entities run. Failover after a crash takes
    /// 8/7 of this time. While a member answers slowly, the lease grows to five round trips.
    ///
    /// Default: 700 ms. Range: 100 ms to 1 min. With a database URL, the lease is at most 10 s.
    pub lease: Duration,
    /// Time after which a member is evicted if it neither answers nor accepts a connection. The
    /// time is raised to the detector's `acceptable_pause`, and to a fixed `downing.stable_after`
    /// of more than four times that pause.
    ///
    /// Default: 3.5 s. Range: 500 ms to 1 h.
    pub silence: Duration,
    /// With a database URL, how long a *stray* watches the cluster's lease before it takes over. A
    /// stray is a new process that has seen a running cluster, but has reached none of its members.
    /// Set this to zero if the instances of a deploy cannot reach each other.
    ///
    /// Default: 1 min. Range: 0 to 1 h.
    pub stray_wait: Duration,
}

impl Default for FailoverSettings {
    fn default() -> Self {
        Self {
            enabled: true,
            lease: Duration::from_millis(700),
            silence: Duration::from_millis(3_500),
            stray_wait: Duration::from_secs(60),
        }
    }
}

/// How quickly the cluster can replace a failed member, as seen by one node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum FailoverStatus {
    /// No roster is needed, because no singleton or entity kind has been started.
    #[default]
    Unused,
    /// The cluster cannot have a roster, so the work of a failed member waits for downing.
    #[non_exhaustive]
    Unavailable {
        /// A description of the member or setting that prevents a roster.
        reason: String,
    },
    /// The members are about to agree on a roster, or this node is about to get a seat.
    Opening,
    /// The roster cannot become active before certain members are ready. This is brief, unless such
    /// a member is unreachable, or cannot write its members file.
    #[non_exhaustive]
    Waiting {
        /// The members that are not ready. In a large cluster, the list may be incomplete.
        members: Vec<Address>,
    },
    /// This node has a seat in an active roster, and a lease.
    #[non_exhaustive]
    Active {
        /// The number of changes of the roster so far.
        epoch: u64,
        /// The number of members in the roster.
        seats: usize,
        /// The current duration of a lease.
        lease: Duration,
        /// The members that do not answer this node, and so get no lease from it. Normally only
        /// the oldest three members grant leases, so the list is empty on the other members.
        without_lease: Vec<Address>,
    },
    /// This node has a seat in an active roster, but no lease. Its singletons and entities do not
    /// run.
    Suspended,
}

impl FailoverStatus {
    #[doc(hidden)]
    #[must_use]
    pub fn unavailable(reason: String) -> Self {
        Self::Unavailable { reason }
    }

    #[doc(hidden)]
    #[must_use]
    pub fn opening(awaited: Vec<Address>) -> Self {
        if awaited.is_empty() { Self::Opening } else { Self::Waiting { members: awaited } }
    }

    #[doc(hidden)]
    #[must_use]
    pub fn active(epoch: u64, seats: usize, lease: Duration, without_lease: Vec<Address>) -> Self {
        Self::Active { epoch, seats, lease, without_lease }
    }

    /// Returns whether this node has a seat in an active roster, and a lease.
    #[must_use]
    pub fn is_active(&self) -> bool {
        matches!(self, Self::Active { .. })
    }
}

impl fmt::Display for FailoverStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unused => f.write_str("not in use"),
            Self::Unavailable { reason } => write!(f, "waits for downing, because {reason}"),
            Self::Opening => f.write_str("the members are agreeing on a roster"),
            Self::Waiting { members } => write!(
                f,
                "the roster waits for {}; if this lasts, such a member is unreachable, or cannot \
                 write its members file and reports `node.members_file_failed`",
                list(members)
            ),
            Self::Active { epoch, seats, lease, without_lease } => {
                write!(f, "active, epoch: {epoch}, seats: {seats}, lease: {}", seconds(*lease))?;
                if !without_lease.is_empty() {
                    write!(f, ", without a lease: {}", list(without_lease))?;
                }
                Ok(())
            }
            Self::Suspended => f.write_str("suspended, because this node has no lease"),
        }
    }
}
