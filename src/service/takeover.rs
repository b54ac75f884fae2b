//! Takeover speed: how long work waits after an eviction, depending on whether the gate can suspend
//! the work on the evicted node.

use std::time::Instant;

use crate::roster::Standing;

/// How quickly another node may take over a singleton or a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Takeover {
    /// The work is fenced by its run number, so an overlap is harmless.
    #[cfg(feature = "entities")]
    Immediate,
    /// The gate suspends the work when the lease expires.
    #[default]
    Quick,
    /// Part of the work runs outside the gate, and stops only some seconds after the lease expires.
    Slow,
}

impl Takeover {
    /// Returns the time before which the work must not start, unless its owner hands it over.
    pub(super) fn hold_until(self, standing: &Standing) -> Option<Instant> {
        match self {
            #[cfg(feature = "entities")]
            Self::Immediate => None,
            Self::Quick => standing.hold_until,
            Self::Slow => standing.long_hold_until,
        }
    }

    /// Returns whether the work must stop, because this node has been without a lease for too long.
    pub(super) fn must_stop(self, standing: &Standing) -> bool {
        self == Self::Slow && standing.is_overdue
    }
}
