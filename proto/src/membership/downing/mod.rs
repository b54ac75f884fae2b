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
//! # Partial partitions
//!
//! In a partial partition, some running members cannot reach each other, but are connected through
//! other members. The largest fully connected set then survives. Ties favor the set with the oldest
//! member, then the second oldest, and so on. Members that are not yet `Up` count as younger than
//! full members, and leaving members as younger still. With five members, where 1 is the oldest:
//!
//! | Failure | Downed |
//! |---|---|
//! | 2 and 3 cannot reach each other | 3 |
//! | 2 does not hear 3, but 3 hears 2 | 2, the only member that reports a failure |
//! | 2 and 3 do not hear 4 | 4 |
//! | 1 and 2 cannot reach 4 and 5; 3 reaches everyone | 4 and 5. Pekko's split brain resolver downs both ends of every broken link, which are four members. |
//! | Only the links to 3 work | 2, 4 and 5 |
//! | 2 and 3 cannot reach each other; 4 and 5 are isolated | 3, 4 and 5 |
//! | 1 and 2 do not hear 3, 4 and 5, but are heard by them | All, because neither side knows the other's decision. Over TCP, one-way loss stops both directions and is an ordinary partition. |
//!
//! Fully isolated members form a separate side, about which the strategy decides. The connecting
//! member may be in another data centre, and then counts for neither side. Nodes with different
//! reachability tables could choose different sets. If a member still lacks the common table after
//! 1.5 times `stable_after`, both ends of each broken link are therefore downed.
//!
//! # When no side survives, or two do
//!
//! Apart from a split in which no side is large enough, no side survives in these cases:
//!
//! - A member became `Up` or left just before the partition, only one side knows of the change, and
//!   the change decides which side wins.
//! - No member of the data centre has the counted role, or `StaticQuorum` has exactly *n* or at
//!   least 2*n* members, and a member fails. `explain` warns about these configurations in advance.
//! - A further failure just before the decision costs the winners their majority. Until every
//!   winner knows the decision, the losers still count toward the cluster's size, because the
//!   partition may have moved in the meantime.
//!
//! Downing alone can count a node twice. Suppose that the winning side has counted or downed a
//! killed node, and the node restarts at its old address on the other side. The other side may now
//! be large enough too, and two clusters would run until the network heals. In a cluster with a
//! roster, the voters in the node's members file prevent the second cluster. With a lease backend,
//! a second cluster can form, but only one cluster runs singletons and entities.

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
