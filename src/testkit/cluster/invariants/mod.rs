//! Invariants of a simulated cluster: conditions that must hold after every step of every node.
//!
//! | Invariant | Meaning |
//! |---|---|
//! | [`Forward`] | A member's status never goes backwards. |
//! | [`NoReturn`] | A removed member never returns with the same UID. |
//! | [`OneLeader`] | Each data centre has at most one leader in a converged view. |
//! | [`DistinctAges`] | No two members of a data centre have the same age. |
//! | [`HonestMajority`] | A single observer cannot cause the downing of a member that a majority of the data centre can reach. |
//!
//! In addition, [`settle`] waits until the running nodes agree, which takes time after a fault.
//!
//! To add an invariant, pass a closure to [`that`], or implement [`Invariant`].
//!
//! [`settle`]: super::SimCluster::settle

#[doc(hidden)]
pub mod agreement;
mod distinct_ages;
mod honest_majority;
mod monotonic_status;
mod no_return;
mod one_leader;

use std::fmt;

pub use self::distinct_ages::DistinctAges;
pub use self::honest_majority::HonestMajority;
pub use self::monotonic_status::Forward;
pub use self::no_return::NoReturn;
pub use self::one_leader::OneLeader;
use super::SimCluster;
use crate::address::UniqueAddress;
use crate::membership::machine::Membership;

/// A condition that must hold after every step that changes a node's membership state.
///
/// ```
/// use std::time::Duration;
/// use tellwire::testkit::cluster::invariants::{Invariant, Look};
/// use tellwire::testkit::cluster::{SimCluster, SimSettings};
///
/// #[derive(Debug)]
/// struct MaxMembers(usize);
///
/// impl Invariant for MaxMembers {
///     fn name(&self) -> &'static str {
///         "the member count is within the limit"
///     }
///
///     fn check(&mut self, context: &Look<'_>) -> Result<(), String> {
///         match context.membership.gossip().member_count() {
///             count if count > self.0 => Err(format!("found {count} members")),
///             _ => Ok(()),
///         }
///     }
/// }
///
/// let mut cluster = SimCluster::new(SimSettings::seeded(7));
/// cluster.watch(MaxMembers(2));
/// cluster.boot(1..=3, &[1]);
/// let failure = cluster.run_for(Duration::from_secs(20)).unwrap_err();
/// assert!(failure.to_string().contains("found 3 members"));
/// ```
pub trait Invariant: fmt::Debug {
    /// Returns a description of the condition, for failure reports.
    fn name(&self) -> &'static str;

    /// Checks the condition after a node has taken a step.
    ///
    /// # Errors
    /// Returns a description of the violation if the condition does not hold.
    fn check(&mut self, context: &Look<'_>) -> Result<(), String>;
}

/// Creates an invariant from a name and a closure.
///
/// ```
/// use std::time::Duration;
/// use tellwire::testkit::cluster::{SimCluster, SimSettings, invariants};
///
/// let mut cluster = SimCluster::new(SimSettings::seeded(7));
/// cluster.watch(invariants::that("no node is alone after 60 s", |context| {
///     let is_alone = context.membership.gossip().member_count() == 1;
///     let is_late = context.cluster.elapsed() > Duration::from_secs(60);
///     if is_alone && is_late { Err(format!("node {} is alone", context.node)) } else { Ok(()) }
/// }));
/// cluster.boot(1..=3, &[1]);
/// cluster.run_for(Duration::from_secs(90)).unwrap();
/// ```
pub fn that<F>(name: &'static str, check: F) -> impl Invariant + use<F>
where
    F: FnMut(&Look<'_>) -> Result<(), String>,
{
    ClosureInvariant { name, check }
}

struct ClosureInvariant<F> {
    name: &'static str,
    check: F,
}

impl<F: FnMut(&Look<'_>) -> Result<(), String>> Invariant for ClosureInvariant<F> {
    fn name(&self) -> &'static str {
        self.name
    }

    fn check(&mut self, context: &Look<'_>) -> Result<(), String> {
        (self.check)(context)
    }
}

debug_by!(ClosureInvariant<F>, |invariant| name: invariant.name);

/// The context of an invariant check: the node that has taken a step, and the whole cluster.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Look<'a> {
    /// The whole simulated cluster.
    pub cluster: &'a SimCluster,
    /// The number of the node.
    pub node: u16,
    /// The address and UID of the node's incarnation.
    pub own: &'a UniqueAddress,
    /// The node's membership state machine.
    pub membership: &'a Membership,
}

impl<'a> Look<'a> {
    pub(super) fn for_node(cluster: &'a SimCluster, node: u16) -> Option<Self> {
        let own = cluster.own(node)?;
        let membership = cluster.membership(node)?;
        Some(Self { cluster, node, own, membership })
    }
}

/// Returns the invariants that hold in every cluster with the default downing strategy.
#[must_use]
pub fn standard() -> Vec<Box<dyn Invariant>> {
    vec![
        Box::new(Forward::default()),
        Box::new(NoReturn::default()),
        Box::new(OneLeader),
        Box::new(DistinctAges),
        Box::new(HonestMajority::default()),
    ]
}
