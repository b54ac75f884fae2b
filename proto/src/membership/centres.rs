//! Failure detection across data centres: selects the monitoring members, and determines which data
//! centres are unreachable.
//!
//! All functions are pure, and depend only on the cluster state and the local node's identity.
//!
//! ```text
//!   data centre A               data centre B
//!   oldest 5  ── heartbeats ──▶ oldest 5           and likewise from B to A
//!       │
//!       └─ rows in the reachability table: the unreachable members, and those that still reply
//! ```
//!
//! A report about another data centre is only informational: it does not block convergence, and
//! causes no downing. Neither side of a partition can know whether the other side has failed.
//!
//! The selection skips members that are `Down`. A data centre is unreachable while none of its
//! monitored members answers, and is reachable again once one of them does. The departure of the
//! observers does not count as an answer.

use std::collections::{BTreeMap, BTreeSet};

use litemap::LiteMap;

use super::convergence::Perspective;
use super::gossip::Gossip;
use super::member::{Member, MemberStatus};
use super::profile::Label;
use super::reachability::ReachabilityStatus;
use crate::address::UniqueAddress;

/// Returns the members of a data centre that communicate with and monitor the other data centres:
/// the `MONITORS_PER_CENTRE` oldest members.
pub(super) fn monitors<'a>(
    gossip: &'a Gossip,
    centre: &Label,
) -> impl Iterator<Item = &'a Member> + use<'a> {
    oldest(gossip, centre, None).into_iter()
}

/// Returns the `MONITORS_PER_CENTRE` oldest members of a data centre, skipping members with the
/// status `excluded`.
fn oldest<'a>(
    gossip: &'a Gossip,
    centre: &Label,
    excluded: Option<MemberStatus>,
) -> Vec<&'a Member> {
    let mut oldest: Vec<&Member> = Vec::new();
    for member in gossip.members() {
        if member.profile().data_centre() == centre && Some(member.status()) != excluded {
            oldest.insert(oldest.partition_point(|other| other.age_order(member).is_lt()), member);
            oldest.truncate(MONITORS_PER_CENTRE);
        }
    }
    oldest
}

/// The data centres that are unreachable from the local data centre, each with the observers that
/// report it.
pub type LostCentres = BTreeMap<Label, BTreeSet<UniqueAddress>>;

/// Returns the data centres that are unreachable from the local data centre. `previous` is the
/// previous result.
///
/// An observer reports a data centre if it finds a member there unreachable and no member there
/// reachable. At least half of the local observers must agree, because a single observer may have a
/// problem with its own link. Observers that are `Down`, `Exiting` or unreachable themselves do not
/// count. The threshold excludes members that are not yet `Up`.
///
/// A data centre in `previous` stays unreachable until one of its observers withdraws the report.
/// New members have had no time to detect the failure, so their silence is no evidence of recovery.
#[must_use]
pub fn unreachable(view: &Perspective<'_>, previous: &LostCentres) -> LostCentres {
    let mut lost = LostCentres::new();
    if view.gossip.members().all(|member| member.profile().data_centre() == view.data_centre) {
        return lost;
    }
    let monitors = active_monitors(view);
    let monitored = monitored_members(view.gossip, view.data_centre);
    for monitor in monitors.iter().map(|member| member.node()) {
        for centre in centres_unreachable_from(view, monitor, &monitored) {
            lost.entry(centre.clone()).or_default().insert(monitor.clone());
        }
    }
    let expected = monitors.iter().filter(|member| member.status().takes_part()).count();
    lost.retain(|centre, observers| {
        let is_monitor = |node: &UniqueAddress| monitors.iter().any(|member| member.node() == node);
        let has_withdrawn = |node: &UniqueAddress| !observers.contains(node) && is_monitor(node);
        let persists =
            previous.get(centre).is_some_and(|earlier| !earlier.iter().any(has_withdrawn));
        persists || observers.len() * 2 >= expected
    });
    lost
}

/// Returns whether this node has taken over the monitoring of an unreachable data centre, because
/// none of the original `observers` counts any more.
pub(super) fn is_inherited(view: &Perspective<'_>, observers: &BTreeSet<UniqueAddress>) -> bool {
    for monitor in active_monitors(view) {
        if observers.contains(monitor.node()) {
            return false;
        }
    }
    monitors(view.gossip, view.data_centre).any(|member| member.node() == view.own)
}

/// Returns the members of the local data centre whose reports about other data centres count.
fn active_monitors<'a>(view: &Perspective<'a>) -> Vec<&'a Member> {
    let unreachable = view.unreachable();
    let is_reachable = |node: &UniqueAddress| node == view.own || !unreachable.contains(node);
    let mut monitors: Vec<_> = monitors(view.gossip, view.data_centre).collect();
    monitors.retain(|member| is_reachable(member.node()) && !member.status().is_ending());
    monitors
}

/// Returns the members of other data centres that the data centre `from` monitors.
pub(super) fn monitored_members<'a>(
    gossip: &'a Gossip,
    from: &Label,
) -> BTreeSet<&'a UniqueAddress> {
    let mut monitored = BTreeSet::new();
    for centre in other_centres(gossip, from) {
        // Also monitor the oldest members that are not `Down`. The data centre may have no leader
        // left to remove the `Down` members, and the remaining members must still be monitored.
        for excluded in [None, Some(MemberStatus::Down)] {
            monitored.extend(oldest(gossip, centre, excluded).into_iter().map(Member::node));
        }
    }
    monitored
}

/// Returns the other data centres that have members, sorted by name.
pub(super) fn other_centres<'a>(gossip: &'a Gossip, local: &Label) -> Vec<&'a Label> {
    let mut others = Vec::new();
    for centre in gossip.members().map(|member| member.profile().data_centre()) {
        if let (Err(index), true) = (others.binary_search(&centre), centre != local) {
            others.insert(index, centre);
        }
    }
    others
}

/// Returns the other data centres in which `observer` finds members unreachable and no member
/// reachable.
///
/// Members that are `Down` or `Exiting` are ignored, because they are expected to be silent.
/// `Terminated` members have restarted or are quarantined, which says nothing about the network. If
/// a member is no longer monitored because older members have become known, its report is
/// withdrawn, but the member does not count as reachable.
fn centres_unreachable_from<'a>(
    view: &Perspective<'a>,
    observer: &UniqueAddress,
    monitored: &BTreeSet<&UniqueAddress>,
) -> Vec<&'a Label> {
    let mut unreachable = LiteMap::new_vec();
    let mut reachable = LiteMap::new_vec();
    for (subject, status) in view.gossip.reachability().rows_of(observer) {
        let member = view.gossip.member(subject).filter(|member| !member.status().is_ending());
        let Some(centre) = member.map(|member| member.profile().data_centre()) else { continue };
        match status {
            ReachabilityStatus::Reachable if monitored.contains(subject) => {
                reachable.insert(centre, ());
            }
            ReachabilityStatus::Unreachable => {
                unreachable.insert(centre, ());
            }
            ReachabilityStatus::Reachable | ReachabilityStatus::Terminated => {}
        }
    }
    unreachable.retain(|centre, ()| *centre != view.data_centre && !reachable.contains_key(centre));
    unreachable.keys().copied().collect()
}

/// The number of members per data centre that monitor the other data centres. Each of these members
/// sends the same number of heartbeats per round to each other data centre.
const MONITORS_PER_CENTRE: usize = 5;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{Gossip, LostCentres, Perspective, ReachabilityStatus, monitors, unreachable};
    use crate::membership::member::{Member, MemberStatus};
    use crate::membership::profile::Profile;
    use crate::membership::tests::{advance_to, join, label, unique};
    use MemberStatus::{Down, Exiting, Joining, Leaving, Up};
    use ReachabilityStatus::{Reachable, Terminated, Unreachable};

    /// Builds a state with nodes 1 to 3 in the data centre `default`, nodes 11 and 12 in `moon`,
    /// and node 21 in `mars`.
    fn three_centres() -> Gossip {
        let mut state = Gossip::default();
        for (centre, nodes) in [("default", 1..=3), ("moon", 11..=12), ("mars", 21..=21)] {
            let profile = Profile::default().with_data_centre(label(centre));
            for n in nodes {
                join(&mut state, n, profile.clone(), Up);
            }
        }
        state
    }

    fn report(state: &mut Gossip, observer: u16, subjects: &[u16], status: ReachabilityStatus) {
        for subject in subjects {
            state.observe(&unique(observer), &unique(*subject), status).unwrap();
        }
    }

    /// Returns the data centres that node 1 considers unreachable, with the ports of their
    /// observers.
    fn lost(state: &Gossip) -> Vec<(String, Vec<u16>)> {
        let port = |node: &crate::address::UniqueAddress| node.address().port();
        let lost = lost_after(state, &LostCentres::new());
        lost.iter()
            .map(|(name, observers)| (name.to_string(), observers.iter().map(port).collect()))
            .collect()
    }

    fn lost_after(state: &Gossip, previous: &LostCentres) -> LostCentres {
        let profile = Profile::default();
        let view = Perspective {
            gossip: state,
            own: &unique(1),
            data_centre: profile.data_centre(),
            exiting_confirmed: &BTreeSet::new(),
        };
        unreachable(&view, previous)
    }

    #[test]
    fn centre_is_unreachable_when_half_of_monitors_reach_no_member() {
        let mut state = three_centres();
        report(&mut state, 1, &[11, 12], Unreachable);
        assert_eq!(lost(&state), [], "one of three observers may have a problem with its own link");
        report(&mut state, 2, &[11, 12], Unreachable);
        assert_eq!(lost(&state), [("moon".to_owned(), vec![1, 2])]);
        report(&mut state, 2, &[12], Reachable);
        assert_eq!(lost(&state), [], "one reachable member is enough");
    }

    #[test]
    fn unmonitored_member_does_not_count_as_reachable() {
        let mut state = three_centres();
        let moon = Profile::default().with_data_centre(label("moon"));
        for n in 13..=16 {
            join(&mut state, n, moon.clone(), Up);
        }
        for observer in [1, 2] {
            report(&mut state, observer, &[11, 12, 13, 14, 15], Unreachable);
            report(&mut state, observer, &[16], Reachable);
        }
        assert_eq!(lost(&state), [("moon".to_owned(), vec![1, 2])]);
    }

    #[test]
    fn new_member_without_reports_does_not_make_centre_reachable() {
        let mut state = three_centres();
        for n in [1, 2, 3] {
            report(&mut state, n, &[11, 12], Unreachable);
        }
        let profile = Profile::default().with_data_centre(label("moon"));
        join(&mut state, 13, profile, Joining);
        assert_eq!(lost(&state).len(), 1);
    }

    #[test]
    fn exiting_down_and_unreachable_monitors_do_not_count() {
        for status in [Exiting, Down] {
            let mut state = three_centres();
            report(&mut state, 1, &[21], Unreachable);
            advance_to(&mut state, 2, status);
            assert_eq!(lost(&state), [("mars".to_owned(), vec![1])], "{status}");
        }
        let mut state = three_centres();
        report(&mut state, 2, &[21, 1], Unreachable);
        report(&mut state, 3, &[21], Unreachable);
        report(&mut state, 1, &[2, 3], Unreachable);
        assert_eq!(lost(&state), [], "unreachable observers do not count");
        report(&mut state, 1, &[21], Unreachable);
        assert_eq!(lost(&state), [("mars".to_owned(), vec![1])], "this node's own report counts");
    }

    #[test]
    fn reports_from_other_centres_do_not_count() {
        let mut state = three_centres();
        report(&mut state, 11, &[21], Unreachable);
        report(&mut state, 12, &[21, 1, 2, 3], Unreachable);
        assert_eq!(lost(&state), []);
    }

    #[test]
    fn exiting_down_and_restarted_members_do_not_make_centre_unreachable() {
        for (status, is_lost) in [(Leaving, true), (Exiting, false), (Down, false)] {
            let mut state = three_centres();
            for n in [1, 2, 3] {
                report(&mut state, n, &[21], Unreachable);
            }
            advance_to(&mut state, 21, status);
            assert_eq!(!lost(&state).is_empty(), is_lost, "{status}");
        }
        let mut state = three_centres();
        for n in [1, 2, 3] {
            report(&mut state, n, &[21], Terminated);
        }
        assert_eq!(lost(&state), []);
    }

    #[test]
    fn threshold_excludes_joining_members() {
        let mut state = three_centres();
        let profile = Profile::default();
        for n in 4..=5 {
            join(&mut state, n, profile.clone(), Joining);
        }
        for n in [1, 2] {
            report(&mut state, n, &[21], Unreachable);
        }
        assert_eq!(lost(&state), [("mars".to_owned(), vec![1, 2])]);
    }

    #[test]
    fn centre_stays_unreachable_when_new_monitors_join() {
        let mut state = three_centres();
        for n in [1, 2] {
            report(&mut state, n, &[11, 12], Unreachable);
        }
        let previous = lost_after(&state, &LostCentres::new());
        let profile = Profile::default();
        for n in 4..=5 {
            join(&mut state, n, profile.clone(), Up);
        }
        assert_eq!(lost(&state), [], "two of five");
        assert_eq!(lost_after(&state, &previous), previous);
        report(&mut state, 2, &[11], Reachable);
        assert_eq!(lost_after(&state, &previous), LostCentres::new());
    }

    #[test]
    fn five_oldest_members_are_monitors() {
        let mut state = Gossip::default();
        for n in (1..=7).rev() {
            join(&mut state, n, Profile::default(), Up);
        }
        let monitors = monitors(&state, Profile::default().data_centre());
        let ports: Vec<_> = monitors.map(Member::node).map(|node| node.address().port()).collect();
        assert_eq!(ports, [7, 6, 5, 4, 3]);
    }
}
