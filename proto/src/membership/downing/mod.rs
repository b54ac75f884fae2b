//! Downing, or split-brain resolution: the decision that unreachable members are gone, so that at
//! most one side of a partition goes on.
//!
//! Every node watches the members of its own data centre; the leader of those that are reachable
//! acts. Nothing is agreed upon with the other side, which cannot be asked: both sides compute from
//! what both knew before they were parted, and each decides whether *it* is the side that stays.
//!
//! ```text
//!            some reachability or membership change
//!            ┌──────────────────────────────────────┐
//!            ▼                                      │
//!  calm ─▶ waiting ──── stable long enough ───▶ DowningStrategy::decide ─▶ Verdict
//!            │                                      (the leader only)
//!            ├──── never stable for too long ─────▶ who was calm stays, if the strategy keeps
//!            │                                      it; else each node goes (every node)
//!  any ──────┴──── quarantined by a member ───────▶ DownSelf              (that node, at once)
//! ```
//!
//! | strategy | keeps | for |
//! |---|---|---|
//! | [`KeepMajority`] | the larger side, or that of the oldest member | clusters whose size changes; the default |
//! | [`StaticQuorum`] | a side of a fixed least size | clusters of fixed size |
//! | [`KeepOldest`] | the side of the oldest member | singletons that should not move |
//! | [`DownAll`] | nobody | all or nothing |
//!
//! A decision is turned into nodes by [`Decision::nodes`]. Where some cannot reach each other
//! although they are alive and talk through others, the fewest are downed with which all others
//! reach each other. What then still is unreachable is decided by the same strategy. Nodes that
//! cannot be sure to have the same table of who reaches whom down both ends of each hole in it,
//! since they could choose differently.

mod cover;
mod down_all;
mod halves;
mod keep_majority;
mod keep_oldest;
mod static_quorum;
#[cfg(test)]
mod tests;
mod timer;
mod view;

use std::collections::BTreeSet;
use std::fmt;

pub use self::down_all::DownAll;
#[doc(hidden)]
pub use self::halves::{ByLease, Halves};
pub use self::keep_majority::KeepMajority;
pub use self::keep_oldest::{Alone, KeepOldest};
pub use self::static_quorum::StaticQuorum;
pub use self::timer::{Cause, DowningSettings, StableAfter, Unstable};
#[doc(hidden)]
pub use self::timer::{Downing, Verdict};
#[doc(hidden)]
pub use self::view::Marks;
pub use self::view::{Unreachability, View, ViewMember, ViewStatus};
use crate::address::UniqueAddress;

/// A strategy that decides which side of a partition stays; it looks at nothing but the view.
///
/// It is asked when some member is unreachable. Both sides ask with mirrored views, so for safety
/// it may only use what both can know; [`View`] says of each set what that is.
///
/// ```
/// use tellwire::membership::downing::{Decision, DowningStrategy, View};
///
/// /// Trusts the failure detector, also when half of the cluster seems gone: for tests, never for data.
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
    /// Returns what is to be done with the members of `view`.
    fn decide(&self, view: &View) -> Decision;

    /// Returns which strategy this is and how it is set; nodes of which these differ do not join
    /// each other.
    ///
    /// By default the `Debug` text, which therefore must not change while old and new nodes run
    /// together.
    fn identity(&self) -> String {
        format!("{self:?}")
    }

    /// Returns the role that members need to count, if any.
    #[doc(hidden)]
    fn counted_role(&self) -> Option<&str> {
        None
    }

    /// Returns how many members have to count, and may count, if any side is to be kept.
    #[doc(hidden)]
    fn counted_between(&self) -> (usize, usize) {
        (0, usize::MAX)
    }

    /// Returns whether the strategy downs all members only when it cannot tell which side to keep.
    #[doc(hidden)]
    fn keeps_one_side(&self) -> bool {
        false
    }

    /// Returns whether a lease decides between equal sides: nodes set that themselves.
    #[doc(hidden)]
    fn has_lease(&self) -> bool {
        false
    }

    /// Returns what tells the engine of that lease from others.
    #[doc(hidden)]
    fn lease_id(&self) -> Option<&str> {
        None
    }
}

/// What is to be done; exhaustive on purpose, because a decision that somebody ignores splits the
/// cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[must_use]
pub enum Decision {
    /// This side stays: down what it cannot reach.
    DownUnreachable,
    /// This side goes: down all of it.
    DownReachable,
    /// Neither side can be sure: down everybody.
    DownAll,
    /// Down the [indirectly connected](View::indirectly_connected) nodes, so that all that are left
    /// reach each other, and decide the rest once more.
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
    /// Returns the members that the decision of `strategy` means in `view`: others in address
    /// order, the own node last.
    ///
    /// The own node is last so that it has told the others before it goes.
    #[must_use]
    pub fn nodes(self, strategy: &dyn DowningStrategy, view: &View) -> Vec<UniqueAddress> {
        let chosen = match self {
            Self::DownIndirectlyConnected => indirect_nodes(strategy, view),
            Self::DownUnreachable | Self::DownReachable | Self::DownAll | Self::DownSelf => {
                self.plain_nodes(view)
            }
        };
        let (own, mut others): (Vec<_>, Vec<_>) =
            chosen.into_iter().partition(|node| *node == view.own());
        others.extend(own);
        others.into_iter().cloned().collect()
    }

    /// Returns the downable members that the decision means by itself.
    fn plain_nodes(self, view: &View) -> BTreeSet<&UniqueAddress> {
        let is_meant = |node: &&UniqueAddress| match self {
            Self::DownUnreachable => !view.is_reachable(node),
            Self::DownReachable => view.is_reachable(node),
            Self::DownAll => true,
            Self::DownIndirectlyConnected => view.indirectly_connected().contains(*node),
            Self::DownSelf => *node == view.own(),
        };
        view.downable().filter(is_meant).collect()
    }
}

/// Returns the indirectly connected members, and what the strategy downs when their rows are left
/// out.
fn indirect_nodes<'a>(
    strategy: &dyn DowningStrategy,
    view: &'a View,
) -> BTreeSet<&'a UniqueAddress> {
    let mut nodes = Decision::DownIndirectlyConnected.plain_nodes(view);
    if view.unreachable().is_subset(view.indirectly_connected()) {
        return nodes;
    }
    let rest = view.without_indirect_rows();
    if rest.unreachable().is_empty() {
        return nodes;
    }
    let decision = match strategy.decide(&rest) {
        // Nobody is indirectly connected in the rest: a strategy that says so again knows no way
        // out.
        Decision::DownIndirectlyConnected => Decision::DownAll,
        plain => plain,
    };
    let rest_nodes = decision.plain_nodes(&rest);
    nodes.extend(view.downable().filter(|node| rest_nodes.contains(node)));
    nodes
}
