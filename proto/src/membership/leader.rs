//! Leader selection and leader actions: determines the leader of a data centre, and plans the
//! leader's changes to the membership.
//!
//! Selection and planning are pure functions. There is no election, because all nodes with the same
//! state compute the same leader. Each side of a partition has its own leader, so a leader acts
//! only on convergence. The only exception is that `Joining` members may become `WeaklyUp` without
//! convergence.
//!
//! ```text
//!   on the leader, every second by default
//!        │
//!        ├─ converged ─────────────▶ plan(): remove, Joining/WeaklyUp ▶ Up, Leaving ▶ Exiting
//!        │
//!        └─ not converged for 7 s ─▶ plan_without_convergence(): Joining ▶ WeaklyUp
//! ```

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::convergence::Perspective;
use super::gossip::{ChangeError, Gossip, RemovalTime};
use super::member::{Member, MemberStatus, UpNumber};
use super::profile::Label;
use crate::address::UniqueAddress;

/// The cluster size required before any member becomes `WeaklyUp` or `Up`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Minimum {
    /// Required number of members in all data centres, not counting `Exiting` and `Down` members.
    ///
    /// Default: 0, which has the same effect as 1.
    pub members: usize,
    /// Required number of members for each listed role, counted in the same way.
    ///
    /// Default: empty.
    pub of_role: BTreeMap<Label, usize>,
}

impl Minimum {
    /// Returns whether the cluster state has enough members.
    #[must_use]
    pub fn is_met(&self, gossip: &Gossip) -> bool {
        self.shortfall(gossip).is_none()
    }

    /// Describes the first unmet requirement with the actual and required counts, or returns `None`
    /// if there are enough members.
    pub(super) fn shortfall(&self, gossip: &Gossip) -> Option<String> {
        let living = || gossip.members().filter(|member| !member.status().is_ending());
        for (role, required) in &self.of_role {
            let count = living().filter(|member| member.profile().has_role(role.as_str())).count();
            if count < *required {
                return Some(format!("{count} of {required} with the role `{role}`"));
            }
        }
        let count = living().count();
        let required = self.members;
        (count < required).then(|| format!("{count} of {required}"))
    }
}

/// The leader's actions, which are applied together as a single state change.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Plan {
    /// The members to remove, with their current status: `Down` after downing, or `Exiting` after a
    /// graceful leave.
    pub remove: Vec<(UniqueAddress, MemberStatus)>,
    /// The members to move to `Up`, with the up numbers that define their age order.
    pub promote: Vec<(UniqueAddress, UpNumber)>,
    /// The members to move to `Exiting`, which may include the leader.
    pub exit: Vec<UniqueAddress>,
    /// The members to move to `WeaklyUp`.
    pub weakly_up: Vec<UniqueAddress>,
}

impl Plan {
    /// Returns whether the plan contains no actions.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Applies the plan to `gossip`. Unless the plan is empty, the caller must then
    /// [`stamp`](Gossip::stamp) the state.
    ///
    /// # Errors
    /// Returns [`ChangeError`] if the plan was computed from a different state. The plan may then
    /// have been applied in part.
    pub fn apply(&self, gossip: &mut Gossip, now: RemovalTime) -> Result<(), ChangeError> {
        for (node, _) in &self.remove {
            gossip.remove(node, now)?;
        }
        for (node, number) in &self.promote {
            gossip.promote(node, *number)?;
        }
        for node in &self.exit {
            gossip.advance(node, MemberStatus::Exiting)?;
        }
        for node in &self.weakly_up {
            gossip.advance(node, MemberStatus::WeaklyUp)?;
        }
        Ok(())
    }
}

/// Returns the leader of the local data centre.
///
/// The leader is the reachable `Up` or `Leaving` member with the lowest address. If there is no
/// such member, the `WeaklyUp`, `Joining` and `Exiting` members are considered, in this order. A
/// node always considers itself reachable. There is no leader if all members are `Down`.
///
/// Reports by `Down` members are ignored. Otherwise, every node could consider itself the only
/// reachable member, and thus the leader, in a converged cluster.
#[must_use]
pub fn leader<'a>(view: &Perspective<'a>) -> Option<&'a UniqueAddress> {
    select_leader(view, |_| true)
}

/// Returns the member that makes downing decisions.
///
/// The rule is the same as for [`leader`], but prefers members that have been `Up`. A member that
/// was asked to leave before becoming `Up` may know too little about the other members.
#[must_use]
pub fn decider<'a>(view: &Perspective<'a>) -> Option<&'a UniqueAddress> {
    let has_been_up =
        |member: &Member| member.status().takes_part() && member.up_number().is_some();
    select_leader(view, has_been_up).or_else(|| leader(view))
}

/// Returns the leader among the members with `role`, using the same rule as [`leader`].
#[must_use]
pub fn role_leader<'a>(view: &Perspective<'a>, role: &str) -> Option<&'a UniqueAddress> {
    select_leader(view, |member| member.profile().has_role(role))
}

/// Plans the actions of the leader of a converged data centre.
///
/// 1. Remove the unreachable `Down` and `Exiting` members, the `Exiting` members that have
///    confirmed their handoff, and the `Down` members of other data centres. An unreachable
///    `Exiting` member of another data centre is left to its own leader, as long as that data
///    centre has an `Up` or `Leaving` member.
/// 2. If the minimum size is met, move the `Joining` and `WeaklyUp` members to `Up`. Up numbers are
///    assigned in address order, continuing from the highest number in the cluster.
/// 3. Move the `Leaving` members to `Exiting`.
#[must_use]
pub fn plan(view: &Perspective<'_>, minimum: &Minimum) -> Plan {
    let promote = if minimum.is_met(view.gossip) { promotions(view) } else { Vec::new() };
    let is_leaving = |member: &&Member| member.status() == MemberStatus::Leaving;
    Plan {
        remove: removals(view),
        promote,
        exit: view.neighbours().filter(is_leaving).map(|m| m.node().clone()).collect(),
        weakly_up: Vec::new(),
    }
}

/// Plans the leader's actions after a prolonged lack of convergence: if the minimum size is met,
/// the reachable `Joining` members move to `WeaklyUp`.
#[must_use]
pub fn plan_without_convergence(view: &Perspective<'_>, minimum: &Minimum) -> Plan {
    let mut plan = Plan::default();
    if minimum.is_met(view.gossip) {
        let unreachable = view.unreachable();
        let is_eligible = |member: &&Member| {
            member.status() == MemberStatus::Joining && !unreachable.contains(member.node())
        };
        plan.weakly_up = view.neighbours().filter(is_eligible).map(|m| m.node().clone()).collect();
    }
    plan
}

fn select_leader<'a>(
    view: &Perspective<'a>,
    may_lead: impl Fn(&Member) -> bool,
) -> Option<&'a UniqueAddress> {
    let unreachable = view.unreachable();
    let is_reachable =
        |member: &&Member| member.node() == view.own || !unreachable.contains(member.node());
    let candidates = view.neighbours().filter(|member| may_lead(member)).filter(is_reachable);
    let ranked =
        candidates.filter_map(|member| Some((Reverse(leader_priority(member)?), member.node())));
    ranked.min().map(|(_, node)| node)
}

/// Returns the priority of a member's status in leader selection, or `None` if the member cannot
/// lead. The highest priority wins.
fn leader_priority(member: &Member) -> Option<u8> {
    match member.status() {
        MemberStatus::Up | MemberStatus::Leaving => Some(3),
        MemberStatus::WeaklyUp => Some(2),
        MemberStatus::Joining => Some(1),
        MemberStatus::Exiting => Some(0),
        MemberStatus::Down | MemberStatus::Removed => None,
    }
}

fn removals(view: &Perspective<'_>) -> Vec<(UniqueAddress, MemberStatus)> {
    let unreachable = view.unreachable();
    let has_own_leader = |leaver: &Member| {
        let mut full = view.gossip.members().filter(|member| member.status().takes_part());
        full.any(|member| member.profile().data_centre() == leaver.profile().data_centre())
    };
    let is_removable = |member: &&Member| {
        let node = member.node();
        let is_elsewhere = member.profile().data_centre() != view.data_centre;
        match member.status() {
            MemberStatus::Down => is_elsewhere || unreachable.contains(node),
            MemberStatus::Exiting if view.exiting_confirmed.contains(node) => true,
            MemberStatus::Exiting => {
                unreachable.contains(node) && !(is_elsewhere && has_own_leader(member))
            }
            _ => false,
        }
    };
    let removable = view.gossip.members().filter(is_removable);
    removable.map(|member| (member.node().clone(), member.status())).collect()
}

fn promotions(view: &Perspective<'_>) -> Vec<(UniqueAddress, UpNumber)> {
    // Consider all data centres, or the first member of a new data centre would appear to be the
    // oldest member.
    let youngest = view.gossip.members().filter_map(Member::up_number).max();
    let mut next = youngest.map_or(UpNumber::FIRST, UpNumber::next);
    let entering = view.neighbours().filter(|member| member.status().is_entering());
    entering
        .map(|member| {
            let number = next;
            next = next.next();
            (member.node().clone(), number)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use super::{
        Gossip, MemberStatus, Minimum, Perspective, Plan, RemovalTime, leader, plan,
        plan_without_convergence, role_leader,
    };
    use crate::address::UniqueAddress;
    use crate::membership::gossip::OwnMark;
    use crate::membership::profile::Profile;
    use crate::membership::reachability::ReachabilityStatus;
    use crate::membership::tests::{gossip_of, join, label, number, unique};
    use MemberStatus::{Down, Exiting, Joining, Leaving, Up, WeaklyUp};

    const NOW: RemovalTime = RemovalTime::since_1970(Duration::from_secs(1));

    /// Calls `inspect` with the perspective of node `local` in the data centre `default`.
    fn with_view<T>(
        state: &Gossip,
        local: u16,
        confirmed: &[u16],
        inspect: impl FnOnce(&Perspective<'_>) -> T,
    ) -> T {
        let confirmed: BTreeSet<UniqueAddress> = confirmed.iter().map(|n| unique(*n)).collect();
        inspect(&Perspective {
            gossip: state,
            own: &unique(local),
            data_centre: Profile::default().data_centre(),
            exiting_confirmed: &confirmed,
        })
    }

    fn leader_of(state: &Gossip, local: u16) -> Option<UniqueAddress> {
        with_view(state, local, &[], |view| leader(view).cloned())
    }

    fn planned(state: &Gossip, confirmed: &[u16], minimum: &Minimum) -> Plan {
        with_view(state, 1, confirmed, |view| plan(view, minimum))
    }

    fn report_unreachable(state: &mut Gossip, observer: u16, subject: u16) {
        let status = ReachabilityStatus::Unreachable;
        assert_eq!(state.observe(&unique(observer), &unique(subject), status), Ok(true));
    }

    fn moon() -> Profile {
        Profile::default().with_data_centre(label("moon"))
    }

    #[test]
    fn leader_is_chosen_by_status_then_address() {
        type Statuses = &'static [(u16, MemberStatus)];
        let cases: [(Statuses, Option<u16>); 12] = [
            (&[], None),
            (&[(1, Up), (2, Up)], Some(1)),
            (&[(1, Leaving), (2, Up)], Some(1)),
            (&[(1, Joining), (2, Up)], Some(2)),
            (&[(1, WeaklyUp), (2, Up)], Some(2)),
            (&[(1, Exiting), (2, Up)], Some(2)),
            (&[(1, Down), (2, Up)], Some(2)),
            (&[(1, Joining), (2, WeaklyUp)], Some(2)),
            (&[(1, Exiting), (2, Joining)], Some(2)),
            (&[(1, Down), (2, Exiting)], Some(2)),
            (&[(1, Joining), (2, Joining)], Some(1)),
            (&[(1, Down), (2, Down)], None),
        ];
        for (members, expected) in cases {
            assert_eq!(leader_of(&gossip_of(members), 2), expected.map(unique), "{members:?}");
        }
    }

    #[test]
    fn each_side_of_partition_has_own_leader() {
        let mut state = gossip_of(&[(1, Up), (2, Up), (3, Up)]);
        report_unreachable(&mut state, 2, 1);
        report_unreachable(&mut state, 3, 1);
        assert_eq!(leader_of(&state, 2), Some(unique(2)));
        assert_eq!(
            leader_of(&state, 1),
            Some(unique(1)),
            "a node always considers itself reachable"
        );
    }

    #[test]
    fn each_role_has_own_leader() {
        let mut state = gossip_of(&[(1, Up), (2, Up)]);
        let backend = Profile::default().with_roles([label("backend")]).unwrap();
        join(&mut state, 3, backend, Up);
        let find = |role: &str| with_view(&state, 1, &[], |view| role_leader(view, role).cloned());
        assert_eq!(find("backend"), Some(unique(3)));
        assert_eq!(find("frontend"), None);
    }

    #[test]
    fn each_data_centre_has_own_leader() {
        let mut state = gossip_of(&[(2, Up), (3, Up)]);
        join(&mut state, 1, moon(), Up);
        assert_eq!(leader_of(&state, 3), Some(unique(2)));
        report_unreachable(&mut state, 1, 2);
        assert_eq!(
            leader_of(&state, 3),
            Some(unique(2)),
            "an observer in another data centre does not count"
        );
    }

    #[test]
    fn first_member_gets_first_up_number() {
        let plan = planned(&gossip_of(&[(1, Joining)]), &[], &Minimum::default());
        assert_eq!(plan.promote, [(unique(1), number(1))]);
    }

    #[test]
    fn promoted_members_get_next_up_numbers_in_address_order() {
        let state = gossip_of(&[(7, Up), (8, Up), (4, WeaklyUp), (2, Joining)]);
        let plan = planned(&state, &[], &Minimum::default());
        assert_eq!(plan.promote, [(unique(2), number(3)), (unique(4), number(4))]);
    }

    #[test]
    fn local_promotions_are_numbered_above_all_data_centres() {
        let mut state = gossip_of(&[(1, Up), (2, Joining)]);
        join(&mut state, 3, moon(), Up);
        join(&mut state, 4, moon(), Joining);
        let plan = planned(&state, &[], &Minimum::default());
        assert_eq!(plan.promote, [(unique(2), number(3))]);
    }

    #[test]
    fn no_member_is_promoted_below_minimum_size() {
        let mut state = gossip_of(&[(1, Joining), (2, Joining)]);
        let three = Minimum { members: 3, ..Minimum::default() };
        assert!(planned(&state, &[], &three).is_empty());
        assert!(
            with_view(&state, 1, &[], |view| plan_without_convergence(view, &three)).is_empty()
        );

        let one_exiting = gossip_of(&[(1, Up), (2, Exiting), (3, Joining)]);
        assert_eq!(planned(&one_exiting, &[2], &three).promote, []);

        let of_role = [(label("backend"), 1)].into();
        let backend = Minimum { members: 3, of_role };
        join(&mut state, 3, Profile::default(), Joining);
        assert_eq!(planned(&state, &[], &three).promote.len(), 3);
        assert!(planned(&state, &[], &backend).is_empty());
        let with_role = Profile::default().with_roles([label("backend")]).unwrap();
        join(&mut state, 4, with_role, Joining);
        assert_eq!(planned(&state, &[], &backend).promote.len(), 4);
    }

    #[test]
    fn leaving_members_including_leader_move_to_exiting() {
        let plan = planned(&gossip_of(&[(1, Leaving), (2, Up)]), &[], &Minimum::default());
        assert_eq!(plan, Plan { exit: vec![unique(1)], ..Plan::default() });
    }

    #[test]
    fn down_or_exiting_members_are_removed_once_unreachable_or_confirmed() {
        use MemberStatus::Removed;
        for status in MemberStatus::ALL.into_iter().filter(|status| *status != Removed) {
            for (is_lost, has_confirmed) in [(false, false), (false, true), (true, false)] {
                let mut state = gossip_of(&[(1, Up), (2, status)]);
                if is_lost {
                    report_unreachable(&mut state, 1, 2);
                }
                let confirmed: &[u16] = if has_confirmed { &[2] } else { &[] };
                let is_removed = match status {
                    Exiting => is_lost || has_confirmed,
                    Down => is_lost,
                    _ => false,
                };
                let plan = planned(&state, confirmed, &Minimum::default());
                assert_eq!(!plan.remove.is_empty(), is_removed, "{status} {is_lost}");
            }
        }
    }

    #[test]
    fn report_of_downed_observer_does_not_cause_removal() {
        let mut state = gossip_of(&[(1, Up), (2, Down), (3, Down)]);
        report_unreachable(&mut state, 2, 3);
        assert_eq!(planned(&state, &[], &Minimum::default()).remove, []);
    }

    #[test]
    fn exiting_member_of_other_data_centre_is_left_to_its_leader() {
        let mut state = gossip_of(&[(1, Up)]);
        join(&mut state, 2, moon(), Exiting);
        join(&mut state, 3, moon(), Down);
        join(&mut state, 4, moon(), Leaving);
        let plan = planned(&state, &[], &Minimum::default());
        assert_eq!(plan.remove, [(unique(3), Down)]);
        assert_eq!(plan.exit, []);
        let removed =
            |state: &Gossip, done: &[u16]| planned(state, done, &Minimum::default()).remove.len();
        assert_eq!(removed(&state, &[2]), 2);
        report_unreachable(&mut state, 1, 2);
        assert_eq!(removed(&state, &[]), 1, "the leader of its own data centre is responsible");
        state.advance(&unique(4), Exiting).unwrap();
        assert_eq!(removed(&state, &[]), 2);
    }

    #[test]
    fn reachable_joining_members_become_weakly_up_without_convergence() {
        let mut state = gossip_of(&[(1, Up), (2, Joining), (3, Joining), (4, Leaving)]);
        join(&mut state, 5, moon(), Joining);
        report_unreachable(&mut state, 1, 3);
        let plan =
            with_view(&state, 1, &[], |view| plan_without_convergence(view, &Minimum::default()));
        assert_eq!(plan, Plan { weakly_up: vec![unique(2)], ..Plan::default() });
    }

    #[test]
    fn plan_is_applied_in_single_change() {
        let mut state = gossip_of(&[(1, Up), (2, Joining), (3, Leaving), (4, Down)]);
        report_unreachable(&mut state, 1, 4);
        let plan = planned(&state, &[], &Minimum::default());
        assert_eq!(plan.apply(&mut state, NOW), Ok(()));
        state.stamp(&unique(1), OwnMark::Give);
        let status = |n| state.member(&unique(n)).map(|member| member.status());
        assert_eq!([1, 2, 3, 4].map(status), [Some(Up), Some(Up), Some(Exiting), None]);
        assert!(state.has_tombstone(&unique(4)));
        assert_eq!(state.member(&unique(2)).and_then(|m| m.up_number()), Some(number(4)));
    }

    #[test]
    fn plan_for_another_state_is_refused() {
        let plan = planned(&gossip_of(&[(1, Joining)]), &[], &Minimum::default());
        assert!(plan.apply(&mut Gossip::default(), NOW).is_err());
        assert!(plan.apply(&mut gossip_of(&[(1, Leaving)]), NOW).is_err());
    }
}
