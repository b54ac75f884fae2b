//! The link between membership and the failover protocol.
//!
//! An eviction is an early downing decision, and never a different one. The roster evicts members
//! only if the strategy would down the same members, and each node then records them as the losers
//! of a decision. All rules for rejoining and for further failures therefore apply unchanged.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use super::Membership;
use super::downing::has_vote;
use crate::address::{Uid, UniqueAddress};
use crate::membership::downing::{Decision, ViewMember, ViewStatus};
use crate::membership::member::{Member, MemberStatus};

#[doc(hidden)]
impl Membership {
    /// Announces in this node's profile that the node follows a roster. Must be called before
    /// joining.
    pub fn offer_failover(&mut self) {
        Arc::make_mut(&mut self.profile).add_failover_roles();
    }

    /// Records the seats of the roster, or `None` if this node has no seat. `voters` are the voting
    /// seats if the roster is active, and empty otherwise.
    pub fn handle_seats(&mut self, seats: Option<BTreeSet<Uid>>, voters: BTreeSet<Uid>) {
        self.seats = seats;
        self.roster_voters = voters;
    }

    /// Returns whether the roster allows a member to become `Up`. An `Up` member without a seat
    /// would count in downing decisions, but could not help the roster to survive a crash.
    pub(super) fn has_seat_if_needed(&self, node: &UniqueAddress) -> bool {
        self.seats.as_ref().is_none_or(|seats| seats.contains(&node.uid()))
    }

    /// Returns a member's up number, if the member counts in downing decisions.
    #[must_use]
    pub fn vote_of(&self, member: &Member) -> Option<u32> {
        let role = self.downing.strategy().counted_role();
        let counts = has_vote(member) && role.is_none_or(|role| member.profile().has_role(role));
        member.up_number().filter(|_| counts).map(|number| number.get())
    }

    /// Returns whether the strategy would keep the members in `side`, and down all others.
    #[must_use]
    pub fn would_keep(&self, now: Instant, side: &BTreeSet<Uid>) -> bool {
        let members = self.gossip.members().map(Member::node);
        let others = members.filter(|node| !side.contains(&node.uid())).cloned().collect();
        let decision =
            || self.downing.decide_with_lease(&self.downing_view(now).partitioned_from(&others));
        self.may_decide() && decision() == Decision::DownUnreachable
    }

    /// Downs members that the roster has evicted.
    pub fn handle_evicted(&mut self, now: Instant, nodes: &[UniqueAddress]) {
        if !self.may_decide() {
            return;
        }
        self.down(nodes);
        self.settle(now);
        for node in nodes {
            let is_down = self.gossip.member(node).map(Member::status) == Some(MemberStatus::Down);
            let is_known =
                self.decision_losers.contains(node) || self.finished_members.contains(node);
            if is_down && !is_known {
                self.decision_losers.push(node.clone());
            }
        }
    }

    /// Downs this node, because the node can never get a lease again.
    ///
    /// If the roster has lost its quorum, `voters` are its voting seats with their up numbers. They
    /// may still be running elsewhere, so a new cluster needs a majority of them too.
    pub fn handle_roster_end(
        &mut self,
        now: Instant,
        reason: &str,
        voters: &[(UniqueAddress, u32)],
    ) {
        if !self.is_member() {
            return;
        }
        let role = self.downing.strategy().counted_role();
        let voter = |(node, up_number): &(UniqueAddress, u32)| ViewMember {
            address: node.clone(),
            status: ViewStatus::Up,
            roles: role.map(str::to_owned).into_iter().collect(),
            up_number: u64::from(*up_number),
        };
        if !voters.is_empty() {
            self.termination.lost_quorum =
                Some(self.all_reachable_view(voters.iter().map(voter).collect()));
        }
        self.down_self(reason);
        self.settle(now);
    }
}
