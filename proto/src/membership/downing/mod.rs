//! Downing (split brain resolution): declares unreachable members dead, so that at most one side of
//! a partition survives.
//!
//! Every node tracks the members of its own data centre, and the leader of the reachable members
//! acts. The sides of a partition cannot communicate, so each side decides independently whether it
//! survives, based on the state that both sides had before the partition.
//!
//! ```text
//!                reachability or membership change
//!                ┌────────────────────────────┐
//!                ▼                            │
//!  healthy ─▶ waiting ────────────────────────┘
//!                ├── stable long enough ──────▶ DowningStrategy::decide ─▶ Verdict (leader only)
//!                └── unstable for too long ───▶ unaffected members survive if the strategy keeps
//!                                               them; all others down themselves (every node)
//!  any state ─────── quarantined by a member ─▶ DownSelf (the quarantined node, immediately)
//! ```
//!
//! | Strategy | Surviving side | Use case |
//! |---|---|---|
//! | [`KeepMajority`] | The larger side, or the side with the oldest member on a tie | Clusters whose size changes; the default |
//! | [`StaticQuorum`] | A side with a fixed minimum size | Clusters of fixed size |
//! | [`KeepOldest`] | The side with the oldest member | Singletons that should not move |
//! | [`DownAll`] | None | Clusters that must run completely or not at all |
//!
//! [`Decision::nodes`] translates a decision into the members to down.
//!
//! In a partial partition, some running members cannot reach each other, but are connected through
//! other members. The smallest set of members is then downed that leaves the remaining members
//! fully connected, and the same strategy decides about any members that are still unreachable.
//! Nodes that cannot be sure that they have the same reachability table could choose different
//! sets, so such nodes down both ends of each broken link.

mod down_all;
mod keep_majority;
mod keep_oldest;
mod static_quorum;
#[cfg(test)]
mod tests;
mod tie_break;
mod timer;
mod vertex_cover;
mod view;

use std::collections::BTreeSet;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

pub use self::down_all::DownAll;
pub use self::keep_majority::KeepMajority;
pub use self::keep_oldest::{Alone, KeepOldest};
pub use self::static_quorum::StaticQuorum;
#[doc(hidden)]
pub use self::tie_break::{ByLease, Halves};
pub use self::timer::{Cause, DowningSettings, StableAfter, Unstable};
#[doc(hidden)]
pub use self::timer::{Downing, Verdict};
#[doc(hidden)]
pub use self::view::Marks;
pub use self::view::{Unreachability, View, ViewMember, ViewStatus};
use crate::address::UniqueAddress;

/// A strategy that decides which side of a partition survives. The decision must depend only on the
/// view.
///
/// The strategy is consulted when a member is unreachable. Both sides of a partition run the
/// strategy with mirrored views, so a safe strategy uses only information that both sides have. The
/// documentation of [`View`] describes each set of members.
///
/// ```
/// use tellwire::membership::downing::{Decision, DowningStrategy, View};
///
/// /// Always trusts the failure detector. A partition causes a split brain, so use this strategy
/// /// only in tests.
/// #[derive(Debug)]
/// struct Timeout;
///
/// impl DowningStrategy for Timeout {
///     fn decide(&self, _view: &View) -> Decision {
///         Decision::DownUnreachable
///     }
/// }
/// ```
pub trait DowningStrategy: fmt::Debug + Send {
    /// Decides which members of `view` to down. A panic counts as [`Decision::DownSelf`].
    fn decide(&self, view: &View) -> Decision;

    /// Returns a string that identifies the strategy and its configuration. Nodes with different
    /// identities refuse to join each other.
    ///
    /// The default is the `Debug` output, which therefore must not change while old and new nodes
    /// run together.
    fn identity(&self) -> String {
        format!("{self:?}")
    }

    /// Returns the role that a member must have to be counted, if any.
    #[doc(hidden)]
    fn counted_role(&self) -> Option<&str> {
        None
    }

    /// Returns the minimum and maximum number of counted members with which any side can survive.
    #[doc(hidden)]
    fn counted_between(&self) -> (usize, usize) {
        (0, usize::MAX)
    }

    /// Returns whether the strategy normally keeps a side, and downs all members only if no side
    /// can safely be chosen.
    #[doc(hidden)]
    fn keeps_one_side(&self) -> bool {
        false
    }

    /// Returns whether a lease breaks ties between equal sides. The node sets this property itself,
    /// by wrapping the strategy.
    #[doc(hidden)]
    fn has_lease(&self) -> bool {
        false
    }

    /// Returns the id of the lease backend.
    #[doc(hidden)]
    fn lease_id(&self) -> Option<&str> {
        None
    }

    /// Returns whether the strategy keeps the same side as the quorum of a roster.
    #[doc(hidden)]
    fn keeps_majority(&self) -> bool {
        false
    }
}

/// The decision of a downing strategy.
///
/// The enum is deliberately exhaustive, because ignoring a decision would cause a split brain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[must_use]
pub enum Decision {
    /// This side survives: down the unreachable members.
    DownUnreachable,
    /// This side loses: down all reachable members, including this node.
    DownReachable,
    /// Neither side can safely survive: down all members.
    DownAll,
    /// Down the [indirectly connected](View::indirectly_connected) members, so that the remaining
    /// members can reach each other, then apply the strategy again to the rest.
    DownIndirectlyConnected,
    /// Down this node only.
    DownSelf,
}

impl fmt::Display for Decision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::DownUnreachable => "down the unreachable members",
            Self::DownReachable => "down the members on this side",
            Self::DownAll => "down all members",
            Self::DownIndirectlyConnected => "down the members that cannot reach each other",
            Self::DownSelf => "down this node",
        })
    }
}

impl Decision {
    /// Returns the members to down for this decision of `strategy` in `view`.
    ///
    /// The other members come first, in address order. This node comes last, so that it can inform
    /// the other members before it stops.
    #[must_use]
    pub fn nodes(self, strategy: &dyn DowningStrategy, view: &View) -> Vec<UniqueAddress> {
        let chosen = match self {
            Self::DownIndirectlyConnected => indirect_nodes(strategy, view),
            Self::DownUnreachable | Self::DownReachable | Self::DownAll | Self::DownSelf => {
                self.direct_nodes(view)
            }
        };
        let (local, mut others): (Vec<_>, Vec<_>) =
            chosen.into_iter().partition(|node| *node == view.own());
        others.extend(local);
        others.into_iter().cloned().collect()
    }

    /// Returns the downable members that the decision selects directly, without consulting the
    /// strategy again.
    fn direct_nodes(self, view: &View) -> BTreeSet<&UniqueAddress> {
        let is_selected = |node: &&UniqueAddress| match self {
            Self::DownUnreachable => !view.is_reachable(node),
            Self::DownReachable => view.is_reachable(node),
            Self::DownAll => true,
            Self::DownIndirectlyConnected => view.indirectly_connected().contains(*node),
            Self::DownSelf => *node == view.own(),
        };
        view.downable().filter(is_selected).collect()
    }
}

/// Asks a strategy for its decision. If the strategy panics, no side is known to be safe.
fn decide(strategy: &dyn DowningStrategy, view: &View) -> Decision {
    catch_unwind(AssertUnwindSafe(|| strategy.decide(view))).unwrap_or(Decision::DownSelf)
}

/// Returns the indirectly connected members, plus the members that the strategy downs once the rows
/// of the indirectly connected members are excluded.
fn indirect_nodes<'a>(
    strategy: &dyn DowningStrategy,
    view: &'a View,
) -> BTreeSet<&'a UniqueAddress> {
    let mut nodes = Decision::DownIndirectlyConnected.direct_nodes(view);
    if view.unreachable().is_subset(view.indirectly_connected()) {
        return nodes;
    }
    let rest = view.without_indirect_rows();
    if rest.unreachable().is_empty() {
        return nodes;
    }
    let decision = match decide(strategy, &rest) {
        // The remaining view has no indirectly connected members, so a strategy that repeats this
        // decision cannot resolve the partition.
        Decision::DownIndirectlyConnected => Decision::DownAll,
        decision => decision,
    };
    let rest_nodes = decision.direct_nodes(&rest);
    nodes.extend(view.downable().filter(|node| rest_nodes.contains(node)));
    nodes
}
