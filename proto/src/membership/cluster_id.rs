//! The name of one cluster: [`ClusterId`].
//!
//! The node that forms a cluster draws its id, everybody who joins takes it over, and what carries
//! another one is refused. So the states of two clusters never mix, whoever is told to join whom.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::gossip::RemovalTime;

/// The name that tells one cluster from every other, drawn by the node that forms it: the second of
/// that, then random bits. So of two clusters the younger one has the greater id, but for those
/// that a node of the first version has formed, whose ids are all random.
///
/// Printed as 16 lower-case hex digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterId(u64);

impl ClusterId {
    /// What a node on its way back names as its former cluster to who was no member of that, or has
    /// other settings. Nodes of earlier versions take it for just another cluster.
    pub(super) const WITHOUT_YOU: Self = Self(u64::MAX);
    /// The same from a node that only remembers its cluster from before it was started.
    pub(super) const REMEMBERED_WITHOUT_YOU: Self = Self(u64::MAX - 1);

    /// Wraps a number that the forming node has drawn.
    #[must_use]
    pub const fn new(number: u64) -> Self {
        Self(number)
    }

    /// Makes the id of a cluster that is formed at this time, from random bits.
    pub(super) fn formed_at(time: RemovalTime, drawn: u64) -> Self {
        Self((time.seconds() << RANDOM_BITS) | (drawn >> (u64::BITS - RANDOM_BITS)))
    }

    /// Returns the second since 1970 in which the cluster was formed, but none after it was heard:
    /// the id may be all random, or of a wrong clock.
    pub(super) fn formed(self, heard: RemovalTime) -> u64 {
        (self.0 >> RANDOM_BITS).min(heard.seconds())
    }

    /// Returns the number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }
}

/// Random bits of an id; the others hold the seconds since 1970 until the year 2106.
const RANDOM_BITS: u32 = 32;

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}
