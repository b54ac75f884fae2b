//! The roster of an epoch, and the change that leads to the next epoch.
//!
//! The members that count for `KeepMajority` have voting seats, and the other members have
//! non-voting seats. A member therefore loses its vote as soon as it is `Exiting`, unless no other
//! voter would remain. A leaving member gives up its seat after its handover, so the quorum shrinks
//! with the cluster. A member that is `Down` for any reason loses its seat.
//!
//! The leader promotes a member to `Up` only once the member has a seat, so a single further change
//! of the roster gives the member its vote. Downing counts such a voter as a member that both sides
//! of a partition know, even if gossip has not yet spread the promotion.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::address::{Uid, UniqueAddress};
use crate::settings::{MAX_LEASE, MIN_LEASE};

/// The members that may run singletons and entities during an epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "WireRoster", into = "WireRoster")]
pub struct Roster {
    id: u64,
    epoch: u64,
    terms: Terms,
    /// The voting seats, oldest first, followed by the other seats.
    seats: Vec<Seat>,
    voters: usize,
    ranks: BTreeMap<Uid, usize>,
}

/// The fields of a roster that are not derived from other fields.
#[derive(Serialize, Deserialize)]
struct WireRoster {
    id: u64,
    epoch: u64,
    terms: Terms,
    seats: Vec<Seat>,
}

/// An incarnation's place in a roster. A node that loses its seat must rejoin as a new incarnation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seat {
    /// The incarnation.
    pub node: UniqueAddress,
    /// The member's up number, if the seat counts toward a quorum.
    pub vote: Option<u32>,
}

/// The values of a roster other than its seats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// Whether the roster evicts seats.
    pub mode: Mode,
    /// The duration of a lease.
    pub lease: Duration,
    /// How long a node waits, after learning this roster, before it starts work without an owner.
    pub hold: Duration,
    /// The hold for work that the gate cannot suspend, and that must be stopped instead.
    pub long_hold: Duration,
    /// The lowest fencing token that may be used. No former seat has used this token or a higher
    /// token.
    pub token_floor: u64,
    /// The lowest fencing token that must not be used yet.
    pub token_limit: u64,
    /// The fencing token with which this roster holds its lease in the backend.
    pub anchor: Option<u64>,
}

/// The stage in the life of a roster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// Some seats may not follow the roster yet. The gate applies in addition to the rules for
    /// clusters without a roster, and only downed members are evicted.
    Shadow,
    /// All seats follow the roster, so an unresponsive seat can be evicted.
    Active,
    /// The last epoch. The rules for clusters without a roster apply again.
    Closed,
}

/// The difference between two consecutive epochs, and the value that Paxos decides.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The terms of the new epoch.
    pub terms: Terms,
    /// The seats that end.
    pub removed: Vec<(Uid, Cause)>,
    /// The new seats, and the seats that gain or lose their vote.
    pub seated: Vec<Seat>,
}

/// The reason why a seat ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// The member has closed its gate for good, and has asked to be removed.
    Resigned,
    /// The member was downed.
    Down,
    /// The member's links have ended, and its address refuses connections.
    Refusing,
    /// The member has not answered for too long.
    Silent,
    /// Another cluster has held the roster's lease in the backend.
    Superseded,
}

impl Roster {
    /// Creates the roster of an epoch. If a UID is listed twice, the later seat counts.
    #[must_use]
    pub fn new(id: u64, epoch: u64, terms: Terms, seats: impl IntoIterator<Item = Seat>) -> Self {
        let by_uid: BTreeMap<_, _> =
            seats.into_iter().map(|seat| (seat.node.uid(), seat)).collect();
        let mut seats: Vec<_> = by_uid.into_values().collect();
        seats.sort_by(|one, other| one.order().cmp(&other.order()));
        let voters = seats.partition_point(|seat| seat.vote.is_some());
        let ranks = seats.iter().enumerate().map(|(rank, seat)| (seat.node.uid(), rank)).collect();
        Self { id, epoch, terms, seats, voters, ranks }
    }

    /// Returns the roster of the next epoch.
    #[must_use]
    pub fn apply(&self, change: &Change) -> Self {
        let removed: BTreeSet<_> = change.removed.iter().map(|(uid, _)| *uid).collect();
        let staying = self.seats.iter().filter(|seat| !removed.contains(&seat.node.uid()));
        let seats = staying.chain(&change.seated).cloned();
        Self::new(self.id, self.epoch.saturating_add(1), change.terms, seats)
    }

    /// Returns the random id that all epochs of a roster share.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns the number of changes since the roster was opened.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the terms of this epoch.
    #[must_use]
    pub fn terms(&self) -> &Terms {
        &self.terms
    }

    /// Returns the voting seats, oldest first, followed by the other seats.
    #[must_use]
    pub fn seats(&self) -> &[Seat] {
        &self.seats
    }

    /// Returns the voting seats, oldest first.
    #[must_use]
    pub fn voters(&self) -> &[Seat] {
        self.seats.get(..self.voters).unwrap_or_default()
    }

    /// Returns the seat of an incarnation.
    #[must_use]
    pub fn seat(&self, uid: Uid) -> Option<&Seat> {
        self.seats.get(self.rank(uid)?)
    }

    /// Returns whether `node` has a seat.
    #[must_use]
    pub fn contains(&self, node: &UniqueAddress) -> bool {
        self.seat(node.uid()).is_some_and(|seat| seat.node == *node)
    }

    /// Returns the position of an incarnation in [`seats`](Self::seats).
    pub(super) fn rank(&self, uid: Uid) -> Option<usize> {
        self.ranks.get(&uid).copied()
    }

    pub(super) fn is_voter(&self, uid: Uid) -> bool {
        self.rank(uid).is_some_and(|rank| rank < self.voters)
    }

    /// Returns whether `voters`, which must all be voting seats, are more than half of them.
    pub(super) fn is_majority(&self, voters: &BTreeSet<Uid>) -> bool {
        2 * voters.len() > self.voters
    }

    /// Returns whether `voters`, which must all be voting seats, are exactly half of them.
    pub(super) fn is_half(&self, voters: &BTreeSet<Uid>) -> bool {
        2 * voters.len() == self.voters
    }

    /// Returns whether `voters`, which must all be voting seats, are a majority, or are the half
    /// with the oldest seat.
    #[must_use]
    pub fn is_quorum(&self, voters: &BTreeSet<Uid>) -> bool {
        let has_oldest =
            || self.seats.first().is_some_and(|seat| voters.contains(&seat.node.uid()));
        self.is_majority(voters) || self.is_half(voters) && has_oldest()
    }

    /// Returns the interval between two pulses of a relay. A seat keeps its lease even if two
    /// consecutive pulses are lost.
    pub(super) fn period(&self) -> Duration {
        self.terms.lease * 3 / 14
    }
}

impl Seat {
    fn order(&self) -> (bool, Option<u32>, &UniqueAddress) {
        (self.vote.is_none(), self.vote, &self.node)
    }
}

impl Terms {
    /// Returns whether the values are within the bounds that any node's settings allow. Larger
    /// values could overflow a deadline.
    pub(super) fn is_valid(&self) -> bool {
        (MIN_LEASE..=MAX_LEASE * MAX_LEASE_GROWTH).contains(&self.lease)
            && self.hold.max(self.long_hold) <= 2 * MAX_LEASE * MAX_LEASE_GROWTH
            && self.token_floor <= self.token_limit
    }
}

impl From<WireRoster> for Roster {
    fn from(WireRoster { id, epoch, terms, seats }: WireRoster) -> Self {
        Self::new(id, epoch, terms, seats)
    }
}

impl From<Roster> for WireRoster {
    fn from(Roster { id, epoch, terms, seats, .. }: Roster) -> Self {
        Self { id, epoch, terms, seats }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Resigned => "it is leaving",
            Self::Down => "it was downed",
            Self::Refusing => "its connections have ended, and its address refuses new connections",
            Self::Silent => "it has not answered for too long",
            Self::Superseded => "another cluster has held the roster's lease in the backend",
        })
    }
}

/// The factor by which a long configured lease can grow on a slow network.
pub(super) const MAX_LEASE_GROWTH: u32 = 8;
/// The longest time for which a relay relies on a lease of the backend.
pub(super) const MAX_LEASE_WITH_BACKEND: Duration = Duration::from_secs(10);
