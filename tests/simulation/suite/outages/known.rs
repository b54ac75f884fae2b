//! The violations that tellwire is known to have.

use tellwire::Node;
use tellwire::membership::MemberStatus;
use tellwire::testkit::{Faults, World};

use super::Settings;
use crate::suite::ledger::Ledger;
use crate::suite::properties::Property;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum KnownFailure {
    /// A host that has joined after the loss of a member does not know of the loss. It keeps the
    /// cluster running without the database, while the lost member forms a successor.
    JoinerIgnoresLostMember,
    /// Work starts before the roster is active, so a host that is paused then resumes its work
    /// beside the successor.
    WorkPrecedesRoster,
    /// Only the three oldest members grant leases, so nobody serves while they lack the database.
    OldestLackDatabase,
    /// A joiner that reaches the database renews the cluster's lease, but cannot become `Up` while
    /// all members lack the database. The cluster then neither serves nor ends.
    OnlyJoinerHasDatabase,
    /// An outsider that reconnects first after an outage takes the lease of the running cluster.
    OutsiderReconnectsFirst,
    /// No successor forms in a data centre that has a name.
    NamedDataCentreStaysDown,
    /// A refused joiner counts as a missed member, so a database outage suspends all work.
    RefusedJoinerIsMissed,
}

/// Seeds that show the failures. The list lacks those for which no search has found a seed.
pub(super) const EXAMPLES: [(KnownFailure, u64); 5] = [
    (KnownFailure::JoinerIgnoresLostMember, 151),
    (KnownFailure::OldestLackDatabase, 54),
    (KnownFailure::OnlyJoinerHasDatabase, 20),
    (KnownFailure::OutsiderReconnectsFirst, 69),
    (KnownFailure::NamedDataCentreStaysDown, 26),
];

impl KnownFailure {
    /// Returns the known cause of a violation, if the run has the conditions for it.
    pub(super) fn of(property: Property, world: &World) -> Option<Self> {
        let faults = world.scenario().faults();
        let settings = Settings::of(world.seed());
        let has_joiner = world.shared::<Ledger>().entries().starts > world.scenario().hosts();
        let has_outage =
            faults.contains(Faults::LASTING_FAULTS) || faults.contains(Faults::GROUP_OUTAGES);
        Some(match property {
            Property::OneCluster if has_joiner && has_outage && settings != Settings::Exclusive => {
                Self::JoinerIgnoresLostMember
            }
            Property::Exclusivity if faults == Faults::EARLY_FAULTS => Self::WorkPrecedesRoster,
            Property::Liveness if do_oldest_lack_database(world) => Self::OldestLackDatabase,
            Property::Liveness if has_only_joiner_database(world) => Self::OnlyJoinerHasDatabase,
            Property::Liveness if settings == Settings::NamedDataCentre => {
                Self::NamedDataCentreStaysDown
            }
            Property::Precedence if has_outage => Self::OutsiderReconnectsFirst,
            Property::Independence if faults.contains(Faults::REFUSED_JOINERS) => {
                Self::RefusedJoinerIsMissed
            }
            _ => return None,
        })
    }
}

/// Returns whether a member reaches the database, although the three oldest members do not.
fn do_oldest_lack_database(world: &World) -> bool {
    let nodes = nodes_with_database(world);
    nodes.iter().any(|node| {
        let mut members = node.cluster().members().to_vec();
        members.sort_by_key(|member| member.up_number());
        let mut oldest = members.iter().take(3).map(|member| member.node().address());
        members.len() > 3 && oldest.all(|old| nodes.iter().all(|node| node.address() != *old))
    })
}

/// Returns whether a joiner reaches the database, although no member that is `Up` does.
fn has_only_joiner_database(world: &World) -> bool {
    let nodes = nodes_with_database(world);
    let members: Vec<_> = nodes.iter().filter_map(|node| node.cluster().self_member()).collect();
    let is_joining = |status| matches!(status, MemberStatus::Joining | MemberStatus::WeaklyUp);
    members.iter().any(|member| is_joining(member.status()))
        && members.iter().all(|member| member.status() != MemberStatus::Up)
}

fn nodes_with_database(world: &World) -> Vec<Node> {
    let connected = world.hosts().into_iter().filter(|host| world.reaches_database(*host));
    connected.filter_map(|host| world.node(host)).collect()
}
