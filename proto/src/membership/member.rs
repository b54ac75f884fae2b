//! Cluster members: statuses, status transitions and age order.
//!
//! This module defines only values. The gossip protocol determines which node may change them.
//!
//! ```text
//!             ┌──────────────────────┐
//!             │                      ▼
//!   join ▶ Joining ──▶ WeaklyUp ──▶ Up ──▶ Leaving ──▶ Exiting ──▶ Removed
//!             │            │                 ▲                        ▲
//!             └────────────┴─────────────────┘                        │
//!   any of Joining ... Exiting ─────────────────────────▶ Down ───────┘
//! ```
//!
//! Any other status may also change directly to `Removed`, for example when the observing node
//! leaves the cluster. Transitions never lead backward.

use std::cmp::Ordering;
use std::fmt;
use std::num::NonZeroU32;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::profile::Profile;
use crate::address::UniqueAddress;

/// The lifecycle status of a member.
///
/// Statuses are ordered by progress: of two reports about the same member, the greater status is
/// the later. Variants are encoded by position on the wire, so their order must not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MemberStatus {
    /// The node has asked to join, and takes no part in decisions.
    Joining,
    /// The member is working although the cluster cannot converge. A `WeaklyUp` member does not
    /// lead while other members are `Up`.
    WeaklyUp,
    /// The node is a full member and has a position in the age order.
    Up,
    /// The member has been asked to leave.
    Leaving,
    /// The member is handing off its work, and then stops.
    Exiting,
    /// The member was declared dead. This incarnation never returns.
    Down,
    /// The node is no longer a member. This status appears only in events, never in the cluster
    /// state.
    Removed,
}

impl MemberStatus {
    /// All statuses, in lifecycle order.
    pub const ALL: [Self; 7] = [
        Self::Joining,
        Self::WeaklyUp,
        Self::Up,
        Self::Leaving,
        Self::Exiting,
        Self::Down,
        Self::Removed,
    ];

    /// Returns the statuses that may directly follow this status. This method defines the complete
    /// transition table.
    #[must_use]
    pub const fn successors(self) -> &'static [Self] {
        match self {
            Self::Joining => &[Self::WeaklyUp, Self::Up, Self::Leaving, Self::Down, Self::Removed],
            Self::WeaklyUp => &[Self::Up, Self::Leaving, Self::Down, Self::Removed],
            Self::Up => &[Self::Leaving, Self::Down, Self::Removed],
            Self::Leaving => &[Self::Exiting, Self::Down, Self::Removed],
            Self::Exiting => &[Self::Removed, Self::Down],
            Self::Down => &[Self::Removed],
            Self::Removed => &[],
        }
    }

    /// Returns whether the transition from this status to `next` is allowed.
    #[must_use]
    pub fn may_become(self, next: Self) -> bool {
        self.successors().contains(&next)
    }

    /// Returns whether a member with this status must have seen a state for the state to converge.
    #[must_use]
    pub const fn takes_part(self) -> bool {
        matches!(self, Self::Up | Self::Leaving)
    }

    /// Returns whether the status is `Joining` or `WeaklyUp`.
    #[must_use]
    pub const fn is_entering(self) -> bool {
        matches!(self, Self::Joining | Self::WeaklyUp)
    }

    /// Returns whether the status is `Exiting` or `Down`, so that the member only awaits removal.
    #[must_use]
    pub const fn is_ending(self) -> bool {
        matches!(self, Self::Exiting | Self::Down)
    }
}

impl fmt::Display for MemberStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// A member's position in the order in which members became `Up`. The oldest member has the
/// smallest number.
///
/// The numbers of removed members may be reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct UpNumber(NonZeroU32);

impl UpNumber {
    /// The up number of the cluster's first member.
    pub const FIRST: Self = Self(NonZeroU32::MIN);

    /// Creates an up number from its integer value.
    #[must_use]
    pub const fn new(number: NonZeroU32) -> Self {
        Self(number)
    }

    /// Returns the integer value.
    #[must_use]
    pub const fn get(self) -> u32 {
        self.0.get()
    }

    /// Returns the next up number, saturating at the maximum.
    // Ties are broken by address, so the age order stays total even if a peer forges the maximum.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Display for UpNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A cluster member, as seen by the local node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The node's address and incarnation.
    node: UniqueAddress,
    /// The lifecycle status.
    status: MemberStatus,
    /// The position in the age order, or `None` if the member has never been `Up`.
    up_number: Option<UpNumber>,
    /// The metadata that the member advertises, such as roles and data centre.
    profile: Arc<Profile>,
}

impl Member {
    /// Creates a member that has just asked to join.
    #[must_use]
    pub fn joining(node: UniqueAddress, profile: impl Into<Arc<Profile>>) -> Self {
        Self { node, status: MemberStatus::Joining, up_number: None, profile: profile.into() }
    }

    /// Rebuilds a member from its parts.
    ///
    /// # Errors
    /// Returns [`MemberError::Inconsistent`] if the status is `Removed`, is `Up` without an up
    /// number, or is `Joining` or `WeaklyUp` with an up number.
    pub fn from_parts(
        node: UniqueAddress,
        status: MemberStatus,
        up_number: Option<UpNumber>,
        profile: impl Into<Arc<Profile>>,
    ) -> Result<Self, MemberError> {
        let is_valid = match status {
            MemberStatus::Joining | MemberStatus::WeaklyUp => up_number.is_none(),
            MemberStatus::Up => up_number.is_some(),
            // A member can leave or be downed either before or after becoming `Up`.
            MemberStatus::Leaving | MemberStatus::Exiting | MemberStatus::Down => true,
            MemberStatus::Removed => false,
        };
        if is_valid {
            Ok(Self { node, status, up_number, profile: profile.into() })
        } else {
            Err(MemberError::Inconsistent { status, up_number })
        }
    }

    /// Promotes the member to `Up` and assigns its position in the age order.
    ///
    /// # Errors
    /// Returns [`MemberError::Forbidden`] unless the member is `Joining` or `WeaklyUp`.
    pub fn promote(&mut self, number: UpNumber) -> Result<(), MemberError> {
        self.transition_to(MemberStatus::Up)?;
        self.up_number = Some(number);
        Ok(())
    }

    /// Moves the member to a status other than `Up` or `Removed`.
    ///
    /// # Errors
    /// Returns [`MemberError::Forbidden`] if the transition is not allowed. `Up` is always rejected
    /// because promotion needs an up number, and `Removed` because a stored member never has this
    /// status.
    pub fn advance(&mut self, next: MemberStatus) -> Result<(), MemberError> {
        if matches!(next, MemberStatus::Up | MemberStatus::Removed) {
            return Err(MemberError::Forbidden { from: self.status, to: next });
        }
        self.transition_to(next)
    }

    /// Returns the member's address and incarnation.
    #[must_use]
    pub fn node(&self) -> &UniqueAddress {
        &self.node
    }

    /// Returns the member's lifecycle status.
    #[must_use]
    pub fn status(&self) -> MemberStatus {
        self.status
    }

    /// Returns the member's position in the age order, or `None` if the member has never been `Up`.
    #[must_use]
    pub fn up_number(&self) -> Option<UpNumber> {
        self.up_number
    }

    /// Returns the metadata that the member advertises, such as roles and data centre.
    #[must_use]
    pub fn profile(&self) -> &Arc<Profile> {
        &self.profile
    }

    /// Returns whether this member became `Up` before `other`. Always returns `false` for members
    /// of different data centres.
    ///
    /// A member that is not yet `Up` is younger than all members that are. Equal up numbers are
    /// ordered by address.
    #[must_use]
    pub fn is_older_than(&self, other: &Self) -> bool {
        self.profile.data_centre() == other.profile.data_centre()
            && self.age_order(other) == Ordering::Less
    }

    /// Compares two members of the same data centre by age, oldest first.
    #[must_use]
    pub fn age_order(&self, other: &Self) -> Ordering {
        let rank = |member: &Self| (member.up_number.is_none(), member.up_number);
        rank(self).cmp(&rank(other)).then_with(|| self.node.cmp(&other.node))
    }

    /// Merges two reports about the same node, keeping the later status and the smaller up number.
    ///
    /// The up number is merged independently of the status. One side may have seen the member
    /// become `Up` while the other saw it go from `Joining` to `Leaving`, and a member's age must
    /// not change while the member leaves.
    pub(super) fn merge(&self, other: &Self) -> Self {
        debug_assert_eq!(self.node, other.node, "only reports about one node can be merged");
        let numbers = [self.up_number, other.up_number];
        Self {
            node: self.node.clone(),
            status: self.status.max(other.status),
            up_number: numbers.into_iter().flatten().min(),
            // Profiles are immutable. If a peer forges a profile, taking the minimum at least makes
            // all nodes choose the same profile.
            profile: Arc::clone((&self.profile).min(&other.profile)),
        }
    }

    fn transition_to(&mut self, next: MemberStatus) -> Result<(), MemberError> {
        if !self.status.may_become(next) {
            return Err(MemberError::Forbidden { from: self.status, to: next });
        }
        self.status = next;
        Ok(())
    }
}

/// The error for an invalid member or status transition. The member is left unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MemberError {
    /// The transition is not allowed, either because of a caller error or because the member's
    /// status has advanced in the meantime. Retrying the same transition fails again.
    #[error("invalid member status transition from {from} to {to}")]
    Forbidden {
        /// The current status.
        from: MemberStatus,
        /// The requested status.
        to: MemberStatus,
    },
    /// The given status and up number do not describe a valid member.
    #[error("a member cannot be {status} {}", describe_up_number(*up_number))]
    Inconsistent {
        /// The given status.
        status: MemberStatus,
        /// The given up number.
        up_number: Option<UpNumber>,
    },
}

fn describe_up_number(up_number: Option<UpNumber>) -> String {
    up_number
        .map_or_else(|| "without an up number".into(), |number| format!("with up number {number}"))
}

#[cfg(test)]
mod tests {
    use super::{Member, MemberError, MemberStatus, UpNumber};
    use crate::membership::profile::Profile;
    use crate::membership::tests::{number, unique};
    use MemberStatus::{Down, Exiting, Joining, Leaving, Removed, Up, WeaklyUp};

    fn member(n: u16, status: MemberStatus, up: Option<u32>) -> Member {
        Member::from_parts(unique(n), status, up.map(number), Profile::default()).unwrap()
    }

    #[test]
    fn only_listed_transitions_are_allowed() {
        let allowed = [
            (Joining, vec![WeaklyUp, Up, Leaving, Down, Removed]),
            (WeaklyUp, vec![Up, Leaving, Down, Removed]),
            (Up, vec![Leaving, Down, Removed]),
            (Leaving, vec![Exiting, Down, Removed]),
            (Exiting, vec![Down, Removed]),
            (Down, vec![Removed]),
            (Removed, vec![]),
        ];
        for (from, to) in allowed {
            let found: Vec<_> =
                MemberStatus::ALL.into_iter().filter(|next| from.may_become(*next)).collect();
            assert_eq!(found, to, "from {from}");
        }
    }

    #[test]
    fn transitions_only_move_forward() {
        for from in MemberStatus::ALL {
            assert!(from.successors().iter().all(|to| *to > from), "from {from}");
        }
    }

    #[test]
    fn promotion_to_up_requires_up_number() {
        let mut member = Member::joining(unique(1), Profile::default());
        let forbidden = MemberError::Forbidden { from: Joining, to: Up };
        assert_eq!(member.advance(Up), Err(forbidden));
        assert_eq!(member.promote(UpNumber::FIRST), Ok(()));
        assert_eq!((member.status(), member.up_number()), (Up, Some(UpNumber::FIRST)));
        assert!(member.promote(number(2)).is_err());
        assert_eq!(member.up_number(), Some(UpNumber::FIRST));
    }

    #[test]
    fn inconsistent_status_and_up_number_are_rejected() {
        for (status, up) in [(Joining, Some(1)), (WeaklyUp, Some(1)), (Up, None), (Removed, None)] {
            let up_number = up.map(number);
            let built = Member::from_parts(unique(1), status, up_number, Profile::default());
            assert_eq!(built, Err(MemberError::Inconsistent { status, up_number }));
        }
    }

    #[test]
    fn smaller_up_number_is_older() {
        let older = member(9, Up, Some(1));
        let younger = member(2, Up, Some(2));
        let not_up = member(1, Joining, None);
        assert!(older.is_older_than(&younger) && !younger.is_older_than(&older));
        assert!(younger.is_older_than(&not_up) && !not_up.is_older_than(&younger));
        assert!(!older.is_older_than(&older));
    }

    #[test]
    fn equal_up_numbers_are_ordered_by_address() {
        assert!(member(1, Up, Some(3)).is_older_than(&member(2, Up, Some(3))));
        assert!(member(1, Joining, None).is_older_than(&member(2, Joining, None)));
    }

    #[test]
    fn age_is_not_comparable_across_data_centres() {
        let remote_profile = Profile::default().with_data_centre("moon".parse().unwrap());
        let remote = Member::from_parts(unique(2), Up, Some(number(2)), remote_profile).unwrap();
        let local = member(1, Up, Some(1));
        assert!(!local.is_older_than(&remote) && !remote.is_older_than(&local));
    }

    #[test]
    fn merge_keeps_up_number_missing_from_later_report() {
        let up = member(1, Up, Some(4));
        let leaving = member(1, Leaving, None);
        assert_eq!(up.merge(&leaving), member(1, Leaving, Some(4)));
        assert_eq!(leaving.merge(&up), member(1, Leaving, Some(4)));
    }
}
