//! Gossip convergence: determines whether all relevant members have seen the current state.
//!
//! All functions are pure, and depend only on the cluster state and the local node's identity. The
//! leader waits for convergence before changing the membership, so that leaders on both sides of a
//! partition cannot both act.

use std::collections::BTreeSet;

use super::gossip::Gossip;
use super::member::Member;
use super::profile::Label;
use crate::address::UniqueAddress;

/// The cluster state from the perspective of a single node.
#[derive(Debug, Clone, Copy)]
pub struct Perspective<'a> {
    /// The node's copy of the cluster state.
    pub gossip: &'a Gossip,
    /// The node's address and UID.
    pub own: &'a UniqueAddress,
    /// The node's data centre.
    pub data_centre: &'a Label,
    /// The `Exiting` members that have confirmed the completion of their exit tasks.
    pub exiting_confirmed: &'a BTreeSet<UniqueAddress>,
}

/// The members that block convergence. The state has converged if both lists are empty.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Obstacles<'a> {
    /// The members that must see the state, and have not seen it yet.
    pub not_seen: Vec<&'a UniqueAddress>,
    /// The unreachable members that are neither `Down` nor `Exiting`.
    pub unreachable: Vec<&'a UniqueAddress>,
}

impl Obstacles<'_> {
    /// Returns whether no member blocks convergence.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.not_seen.is_empty() && self.unreachable.is_empty()
    }
}

impl<'a> Perspective<'a> {
    /// Returns whether the state has converged. Both of these conditions must hold:
    ///
    /// 1. Every `Up` and `Leaving` member of the local data centre has seen the state. While the
    ///    data centre has no such member, every `Joining`, `WeaklyUp`, `Up` and `Leaving` member of
    ///    all data centres must have seen the state, because the first member of a data centre must
    ///    be promoted only once.
    /// 2. Every unreachable member of the local data centre is `Down`, `Exiting`, or this node.
    ///    Reports do not count if their observer is `Down`, or is both `Exiting` and unreachable.
    ///
    /// A member's exit confirmation has no effect until the state shows the member as `Exiting`.
    /// The member may have been the leader, and its last changes may be in a state that has not
    /// arrived yet.
    #[must_use]
    pub fn is_converged(&self) -> bool {
        self.obstacles().is_empty()
    }

    /// Returns whether all relevant members have seen the state, regardless of reachability.
    #[must_use]
    pub fn is_seen_by_all(&self) -> bool {
        self.not_seen().is_empty()
    }

    /// Returns the members that block convergence, for logging.
    #[must_use]
    pub fn obstacles(&self) -> Obstacles<'a> {
        Obstacles { not_seen: self.not_seen(), unreachable: self.blocking_unreachable() }
    }

    /// Returns the members of the local data centre, in address order.
    pub fn neighbours(&self) -> impl Iterator<Item = &'a Member> + use<'a> {
        let data_centre = self.data_centre;
        self.gossip.members().filter(move |member| member.profile().data_centre() == data_centre)
    }

    /// Returns the members reported as unreachable by observers in the local data centre. Observers
    /// that are `Down`, or both `Exiting` and unreachable, are ignored.
    #[must_use]
    pub fn unreachable(&self) -> BTreeSet<&'a UniqueAddress> {
        let counts = |observer: &UniqueAddress| {
            self.local_member(observer).is_some() && self.gossip.has_say(observer)
        };
        self.gossip.reachability().unreachable_according_to(counts)
    }

    fn local_member(&self, node: &UniqueAddress) -> Option<&'a Member> {
        let member = self.gossip.member(node);
        member.filter(|member| member.profile().data_centre() == self.data_centre)
    }

    fn not_seen(&self) -> Vec<&'a UniqueAddress> {
        let mut has_active_member = false;
        let mut has_promoted_member = false;
        for member in self.gossip.members() {
            has_active_member |=
                member.status().takes_part() && member.profile().data_centre() == self.data_centre;
            has_promoted_member |= member.up_number().is_some();
            if has_active_member && has_promoted_member {
                break;
            }
        }
        // A member that starts leaving before any member is `Up` must not establish convergence
        // alone.
        let is_first = !has_active_member || !has_promoted_member;
        let must_see = |member: &&Member| {
            let status = member.status();
            if is_first {
                status.takes_part() || status.is_entering()
            } else {
                status.takes_part() && member.profile().data_centre() == self.data_centre
            }
        };
        let nodes = self.gossip.members().filter(must_see).map(Member::node);
        nodes.filter(|node| !self.gossip.has_seen(node)).collect()
    }

    fn blocking_unreachable(&self) -> Vec<&'a UniqueAddress> {
        let blocks = |node: &&UniqueAddress| {
            let is_ending =
                self.local_member(node).is_none_or(|member| member.status().is_ending());
            !is_ending && *node != self.own
        };
        self.unreachable().into_iter().filter(blocks).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{BTreeSet, Gossip, Obstacles, Perspective, UniqueAddress};
    use crate::membership::gossip::OwnMark;
    use crate::membership::member::MemberStatus;
    use crate::membership::profile::Profile;
    use crate::membership::reachability::ReachabilityStatus;
    use crate::membership::tests::{advance_to, gossip, gossip_of, label, unique};
    use MemberStatus::{Down, Exiting, Joining, Leaving, Up, WeaklyUp};

    /// Evaluates convergence as node 1 in the data centre `default`.
    fn is_converged(state: &Gossip, confirmed: &[u16]) -> bool {
        let is_clear = |blockers: Obstacles<'_>| blockers.is_empty();
        with_obstacles(state, confirmed, is_clear)
    }

    fn with_obstacles<T>(
        state: &Gossip,
        confirmed: &[u16],
        inspect: impl FnOnce(Obstacles<'_>) -> T,
    ) -> T {
        let confirmed: BTreeSet<UniqueAddress> = confirmed.iter().map(|n| unique(*n)).collect();
        let own = unique(1);
        let profile = Profile::default();
        let view = Perspective {
            gossip: state,
            own: &own,
            data_centre: profile.data_centre(),
            exiting_confirmed: &confirmed,
        };
        assert_eq!(view.is_converged(), view.obstacles().is_empty());
        inspect(view.obstacles())
    }

    fn mark_seen(state: &mut Gossip, members: &[u16]) {
        for &n in members {
            state.mark_seen(&unique(n), OwnMark::Give);
        }
    }

    fn report_unreachable(state: &mut Gossip, observer: u16, subject: u16) {
        let status = ReachabilityStatus::Unreachable;
        assert_eq!(state.observe(&unique(observer), &unique(subject), status), Ok(true));
    }

    #[test]
    fn empty_cluster_converges() {
        assert!(is_converged(&Gossip::default(), &[]));
    }

    #[test]
    fn only_up_and_leaving_members_must_see_state() {
        for (status, must_see) in [
            (Joining, false),
            (WeaklyUp, false),
            (Up, true),
            (Leaving, true),
            (Exiting, false),
            (Down, false),
        ] {
            let mut state = gossip_of(&[(1, Up), (2, status)]);
            mark_seen(&mut state, &[1]);
            assert_eq!(is_converged(&state, &[]), !must_see, "not yet seen by a {status} member");
            mark_seen(&mut state, &[2]);
            assert!(is_converged(&state, &[]), "seen by a {status} member");
        }
    }

    #[test]
    fn reports_of_unreachable_exiting_observer_are_ignored() {
        let mut state = gossip_of(&[(1, Up), (2, Up), (3, Exiting)]);
        report_unreachable(&mut state, 3, 2);
        mark_seen(&mut state, &[1, 2]);
        assert!(!is_converged(&state, &[]), "the observer may still withdraw its report");
        report_unreachable(&mut state, 1, 3);
        assert!(is_converged(&state, &[]));
    }

    #[test]
    fn exit_confirmation_has_no_effect_until_member_is_exiting() {
        for status in [Up, Leaving] {
            let mut state = gossip_of(&[(1, Up), (2, status)]);
            mark_seen(&mut state, &[1]);
            report_unreachable(&mut state, 1, 2);
            assert!(!is_converged(&state, &[2]), "as {status}");
            advance_to(&mut state, 2, Exiting);
            assert!(is_converged(&state, &[2]));
        }
    }

    #[test]
    fn unreachable_member_blocks_unless_down_or_exiting() {
        for (status, blocks) in [
            (Joining, true),
            (WeaklyUp, true),
            (Up, true),
            (Leaving, true),
            (Exiting, false),
            (Down, false),
        ] {
            let mut state = gossip_of(&[(1, Up), (2, status)]);
            mark_seen(&mut state, &[1, 2]);
            report_unreachable(&mut state, 1, 2);
            assert_eq!(is_converged(&state, &[]), !blocks, "with an unreachable {status}");
        }
    }

    #[test]
    fn reports_about_local_node_do_not_block_convergence() {
        let mut state = gossip(&[1, 2]);
        mark_seen(&mut state, &[1, 2]);
        report_unreachable(&mut state, 2, 1);
        assert!(is_converged(&state, &[]));
    }

    #[test]
    fn reports_of_downed_observer_are_ignored() {
        let mut state = gossip(&[1, 2, 3]);
        mark_seen(&mut state, &[1, 2, 3]);
        report_unreachable(&mut state, 3, 2);
        assert!(!is_converged(&state, &[]));
        advance_to(&mut state, 3, Down);
        assert!(is_converged(&state, &[]));
    }

    #[test]
    fn obstacles_list_blocking_members() {
        let mut state = gossip(&[1, 2, 3]);
        mark_seen(&mut state, &[1]);
        report_unreachable(&mut state, 1, 3);
        with_obstacles(&state, &[], |blockers| {
            assert_eq!(blockers.not_seen, [&unique(2), &unique(3)]);
            assert_eq!(blockers.unreachable, [&unique(3)]);
        });
    }

    #[test]
    fn other_data_centres_do_not_block_convergence() {
        let mut state = gossip(&[1]);
        join_other_centre(&mut state, 2, Up);
        mark_seen(&mut state, &[1]);
        report_unreachable(&mut state, 1, 2);
        assert!(is_converged(&state, &[]));
        let mut state = gossip(&[1, 3]);
        join_other_centre(&mut state, 2, Up);
        mark_seen(&mut state, &[1, 3]);
        report_unreachable(&mut state, 2, 3);
        assert!(is_converged(&state, &[]), "an observer in another data centre does not count");
    }

    #[test]
    fn first_member_of_data_centre_waits_for_all_other_members() {
        for status in [Joining, WeaklyUp, Up, Leaving] {
            let mut state = gossip_of(&[(1, Joining)]);
            join_other_centre(&mut state, 2, status);
            mark_seen(&mut state, &[1]);
            assert!(!is_converged(&state, &[]), "not yet seen by a {status} member");
            mark_seen(&mut state, &[2]);
            assert!(is_converged(&state, &[]), "seen by a {status} member");
        }
    }

    fn join_other_centre(state: &mut Gossip, n: u16, status: MemberStatus) {
        let profile = Profile::default().with_data_centre(label("moon"));
        crate::membership::tests::join(state, n, profile, status);
    }
}
