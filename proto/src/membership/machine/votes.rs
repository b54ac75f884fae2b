//! Votes that outlive a membership: which [voter sets](crate::membership::voters) this node
//! remembers, and how they restrict a cluster that replaces an earlier one.
//!
//! The voters may change only after a quorum of the voters remembers the new set. With a roster,
//! that quorum accepts the change. Without a roster, the leader acts on convergence, so a member
//! remembers the result of a join, a downing or a departure before marking the state as seen (see
//! `recording`). The member also remembers the previous set until all members have seen the result,
//! because a side that has missed the result may continue with the previous set.
//!
//! A cluster is *unconfirmed* while it lacks such a quorum, which happens in two ways:
//!
//! - The cluster replaces an earlier one. An answer is no promise, because a counted node may go on
//!   to help another founder.
//! - Most voters of a cluster without a roster have restarted, and may form another cluster.
//!
//! An unconfirmed cluster promotes no further member and opens no roster. The cluster ends unless
//! enough voters join in time.
//!
//! The rules apply to the nodes that can follow a roster, in a single data centre. With a lease
//! backend, the cluster's lease makes the rules unnecessary.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::downing::has_vote;
use super::{FormationRule, Membership, Phase};
use crate::address::{Address, UniqueAddress};
use crate::membership::explain::{describe_uncounted, list, seconds};
use crate::membership::leader;
use crate::membership::member::{Member, MemberStatus};
use crate::membership::pdu::MembershipPdu;
use crate::membership::voters::{MAX_VOTER_SETS, MAX_VOTERS, VoterReports, VoterSet};

/// The voter sets that this node knows of.
#[derive(Debug, Default)]
pub(super) struct Votes {
    /// The sets from earlier memberships, until this node has a place in a confirmed cluster.
    earlier: Vec<VoterSet>,
    /// The sets of the current membership.
    current: Vec<VoterSet>,
    /// The full members, as of the latest state in which any full member was staying.
    full_members: Option<VoterSet>,
    /// The sets in `current` that may replace the full members, if there is no roster.
    successors: Vec<VoterSet>,
    /// The possible voters of the roster, if this node follows one.
    roster: Vec<VoterSet>,
    /// The union of `earlier` and `current`.
    remembered: Arc<[VoterSet]>,
    pub(super) reports: VoterReports,
    /// Since when this node has been waiting for a quorum of each set in `earlier`.
    unconfirmed_since: Option<Instant>,
}

#[doc(hidden)]
impl Membership {
    /// Returns the voter sets that must outlive this process.
    #[must_use]
    pub fn voter_sets(&self) -> &Arc<[VoterSet]> {
        &self.votes.remembered
    }

    /// Takes over the voter sets of an earlier incarnation. Must be called before joining.
    pub fn remember_voters(&mut self, sets: &[VoterSet]) {
        if self.remembers_voters() {
            self.votes.earlier = sets.to_vec();
            self.votes.combine();
        }
    }

    /// Records the voters of the roster, and those of a change that this node has accepted.
    pub fn handle_roster_voters(&mut self, sets: Vec<VoterSet>) {
        self.votes.roster = sets;
        self.update_votes();
    }

    /// Returns whether this node's cluster lacks a quorum of the earlier voters.
    #[must_use]
    pub fn is_unconfirmed(&self) -> bool {
        self.votes.unconfirmed_since.is_some()
    }

    /// Derives the remembered sets from the roster, or without a roster from the members.
    pub(super) fn update_votes(&mut self) {
        if self.cluster.is_none() || !self.remembers_voters() {
            return;
        }
        let is_up = self.gossip.member(&self.own).is_some_and(has_vote);
        let is_superseded = self.has_other_centres() || self.has_been_handed_over();
        if (is_up || self.seats.is_some() || is_superseded) && !self.is_unconfirmed() {
            self.votes.earlier.clear();
        }
        let role = self.downing.strategy().counted_role();
        let full_members = voter_set(self.staying_full_members(), role);
        let is_alive = self.is_member() && self.own_status() != Some(MemberStatus::Down);
        let newcomers = || {
            voter_set(self.gossip.members().filter(|member| member.status().is_entering()), None)
        };
        self.votes.successors.clear();
        if self.has_other_centres() {
            self.votes.current.clear();
        } else if is_superseded {
            let is_leaver = self.gossip.member(&self.own).is_some_and(is_full_member);
            self.votes.current = Vec::from_iter(newcomers().filter(|_| is_leaver));
        } else if !self.votes.roster.is_empty() {
            self.votes.current.clone_from(&self.votes.roster);
        } else if is_alive && self.is_bootstrapping() && !self.votes.earlier.is_empty() {
            self.votes.current = Vec::from_iter(newcomers());
            self.votes.successors.clone_from(&self.votes.current);
        } else if is_alive && self.staying_full_members().next().is_some() {
            // Newcomers that outlive all full members keep remembering the full members.
            let agreed = voter_set(self.agreed_members.values().filter(|m| has_vote(m)), role);
            let mut successors = self.next_voter_sets(role);
            successors.retain(|set| Some(set) != full_members.as_ref());
            let sets = agreed.iter().chain(&full_members).chain(&successors);
            self.votes.current = sets.cloned().collect();
            self.votes.successors = successors;
        }
        if full_members.is_some() {
            self.votes.full_members = full_members;
        }
        self.votes.combine();
    }

    /// Makes a cluster without a roster unconfirmed if a quorum was lost without a decision.
    pub(super) fn check_lost_voters(&mut self, now: Instant) {
        if !self.keeps_votes_in_file() || !self.may_decide() || !self.votes.roster.is_empty() {
            return;
        }
        let is_down = |member: &&Member| member.status() == MemberStatus::Down;
        let mut downed = self.gossip.members().filter(is_down);
        if self.is_bootstrapping() {
            // The founder may be among the downed members.
            if downed.next().is_some() && self.lacks_quorum(&self.votes.earlier) {
                self.votes.unconfirmed_since.get_or_insert(now);
            }
        } else if downed.any(|member| is_full_member(member) && self.is_terminated(member.node()))
            && self.lacks_quorum(self.votes.full_members.as_slice())
            && self.gossip.members().any(has_vote)
            && !self.has_other_centres()
        {
            // The restarted nodes are admitted only after the removal, so the wait begins then.
            self.votes.unconfirmed_since = Some(now);
            self.votes.earlier = Vec::from_iter(self.votes.full_members.clone());
        }
    }

    /// Tells the members of a cluster that this new member's vote may count elsewhere.
    pub(super) fn report_voters_to_members(&mut self) {
        self.votes.reports = VoterReports::default();
        if self.gossip.member_count() <= MAX_VOTERS && self.lacks_quorum(&self.votes.earlier) {
            let members = self.gossip.members().map(Member::node).filter(|node| **node != self.own);
            for member in members.cloned().collect::<Vec<_>>() {
                self.report_voters(&member);
            }
        }
    }

    /// Returns whether the members that have left together with this node could form a cluster
    /// without this node. Those members would not know of a newcomer that this node admits now.
    pub(super) fn may_be_outvoted(&self) -> bool {
        self.keeps_votes_in_file()
            && self.has_been_handed_over()
            && self.votes.full_members.as_ref().is_some_and(|set| self.has_quorum_without_self(set))
    }

    /// Returns whether this node's members file, and not a roster, guards changes of the voters.
    pub(super) fn records_without_roster(&self) -> bool {
        self.keeps_votes_in_file() && self.votes.roster.is_empty()
    }

    /// Returns whether the members mark the current state only after writing their members files.
    pub(super) fn is_recording_change(&self) -> bool {
        self.records_without_roster() && !self.votes.successors.is_empty()
    }

    /// Returns whether the next change of the voters is safe only if this node records the change.
    pub(super) fn needs_own_record(&self) -> bool {
        let Votes { earlier, full_members, successors, .. } = &self.votes;
        if !successors.iter().any(|set| self.has_quorum_without_self(set)) {
            return false;
        }
        // A `Down` or `Exiting` member marks a state without recording the state's voters.
        let has_marked =
            |member: &&Member| !member.status().is_ending() && self.gossip.has_seen(member.node());
        let marked = self.gossip.members().filter(has_marked);
        let marked = marked.map(|member| member.node().address().clone()).collect();
        earlier.iter().chain(full_members).any(|set| !set.has_quorum_in(&marked))
    }

    /// Tells a node that is looking for a cluster in which groups this node counts.
    pub(super) fn report_voters(&mut self, to: &UniqueAddress) {
        if !self.votes.remembered.is_empty() {
            let sets = self.votes.remembered.to_vec();
            self.send(to, MembershipPdu::Voters { from: self.own.clone(), sets });
        }
    }

    /// Records the sets that `from` remembers, and contacts the voters. `from` may be this node.
    pub(super) fn process_voters(&mut self, from: &UniqueAddress, sets: Vec<VoterSet>) {
        self.joiner.refer_to(sets.iter().flat_map(VoterSet::addresses));
        self.votes.reports.insert(from, sets);
    }

    /// Returns the nodes that count in `group`, or `None` if this node does not count.
    pub(super) fn counted_in(&self, group: &BTreeSet<Address>) -> Option<BTreeSet<Address>> {
        let counted = self.votes.reports.counted(group.clone());
        counted.contains(self.own.address()).then_some(counted)
    }

    /// Marks this node's new cluster as unconfirmed, if the cluster replaces an earlier cluster.
    pub(super) fn begin_confirmation(&mut self, now: Instant) {
        let is_needed = self.formation_basis.is_some() && !self.votes.remembered.is_empty();
        self.votes.unconfirmed_since = is_needed.then_some(now);
        if !is_needed {
            self.votes.earlier.clear();
            self.votes.combine();
        }
    }

    /// Returns whether this node must prevent convergence. Below the minimum size, any member can
    /// lead, and would otherwise promote the members of an unconfirmed cluster.
    pub(super) fn blocks_convergence(&self) -> bool {
        self.is_unconfirmed() && self.is_bootstrapping()
    }

    /// Confirms this node's cluster, or ends a cluster that must never run work. Returns whether
    /// the cluster continues.
    pub(super) fn confirm_or_dissolve(&mut self, now: Instant) -> bool {
        let reason = if let Some(since) = self.votes.unconfirmed_since {
            self.votes.reports.insert(&self.own, self.votes.earlier.clone());
            if self.counted_in(&self.informed_members()).is_some() {
                self.votes.unconfirmed_since = None;
                self.gossip.mark_seen(&self.own, self.seen_mark());
                self.is_changed = true;
                return true;
            }
            let is_leaving = self.own_status() == Some(MemberStatus::Leaving);
            if !is_leaving && now.saturating_duration_since(since) < CONFIRMATION_TIMEOUT {
                return true;
            }
            "too few of the earlier voters have joined its cluster"
        } else if self.has_lost_all_voters() {
            "all full members are down, and their cluster may continue elsewhere"
        } else {
            return true;
        };
        // Otherwise, the next newcomer would take the lead.
        let members: Vec<_> = self.gossip.members().map(Member::node).cloned().collect();
        self.down_self(reason);
        self.down(&members);
        false
    }

    /// Describes the voters that this node's unconfirmed cluster waits for.
    pub(super) fn describe_unconfirmed(&self, now: Instant) -> Option<String> {
        let since = self.votes.unconfirmed_since.filter(|_| self.may_decide())?;
        let informed = self.informed_members();
        let reported = informed.iter().flat_map(|member| self.votes.reports.of(member));
        let sets = self.votes.earlier.iter().chain(reported);
        let lacking = sets.filter(|set| !set.has_quorum_in(&informed));
        let voters = lacking.flat_map(VoterSet::addresses);
        let awaited: BTreeSet<_> = voters.filter(|voter| !informed.contains(*voter)).collect();
        let remaining = CONFIRMATION_TIMEOUT.saturating_sub(now.saturating_duration_since(since));
        (!awaited.is_empty()).then(|| {
            format!(
                "the cluster promotes no member and starts no singleton or entity until more of \
                 its earlier voters have joined and written their members files; waiting for {}; \
                 the members down themselves in {}",
                list(&Vec::from_iter(awaited)),
                seconds(remaining)
            )
        })
    }

    /// Describes the nodes that are in no cluster, but wait for remembered voters.
    pub(super) fn describe_awaited_voters(&self, now: Instant) -> Option<String> {
        if self.phase != Phase::Joining || self.can_form_since.is_some() {
            return None;
        }
        let group = self.joiner.rejoin_state()?.formation_group(now, &[])?.nodes;
        let mut waiting = Vec::new();
        let mut missing = BTreeSet::new();
        for node in &group {
            let sets = self.votes.reports.of(node);
            if let Some(set) = sets.iter().find(|set| !set.has_quorum_in(&group)) {
                waiting.push(node);
                missing.extend(set.addresses().iter().filter(|voter| !group.contains(*voter)));
            }
        }
        if waiting.is_empty() || !self.would_survive(&group) {
            return None;
        }
        let missing = list(&Vec::from_iter(missing));
        Some(describe_uncounted(&waiting, &format!("the cluster may have continued on {missing}")))
    }

    fn remembers_voters(&self) -> bool {
        self.profile.supports_failover() && !self.downing.has_lease()
    }

    pub(super) fn keeps_votes_in_file(&self) -> bool {
        self.remembers_voters() && self.joiner.rule == FormationRule::MembersFile
    }

    fn has_quorum_without_self(&self, set: &VoterSet) -> bool {
        let others = set.addresses().iter().filter(|voter| *voter != self.own.address());
        set.has_quorum_in(&others.cloned().collect())
    }

    /// Returns the voters after the leader's next action, without and with its promotions.
    fn next_voter_sets(&self, role: Option<&str>) -> Vec<VoterSet> {
        let is_up = |member: &&Member| member.status() == MemberStatus::Up;
        let stays = |member: &&Member| is_up(member) || member.status().is_entering();
        let without_newcomers = voter_set(self.gossip.members().filter(is_up), role);
        let with_newcomers = voter_set(self.gossip.members().filter(stays), role);
        without_newcomers.into_iter().chain(with_newcomers).collect()
    }

    /// Returns the members that have been `Up` and are not `Exiting`, including `Down` members.
    fn staying_full_members(&self) -> impl Iterator<Item = &Member> {
        self.gossip.members().filter(|member| {
            member.up_number().is_some() && member.status() != MemberStatus::Exiting
        })
    }

    /// Returns whether all full members are leaving gracefully, so that none continues.
    pub(super) fn has_been_handed_over(&self) -> bool {
        self.staying_full_members().next().is_none()
            && self.gossip.members().any(|member| member.up_number().is_some())
    }

    /// Returns whether this node leads only newcomers, to which nobody has handed the cluster.
    fn has_lost_all_voters(&self) -> bool {
        leader::leader(&self.perspective()) == Some(&self.own)
            && !self.votes.remembered.is_empty()
            && !self.is_bootstrapping()
            && self.gossip.member(&self.own).is_some_and(|own| own.up_number().is_none())
            && !self.gossip.members().any(has_vote)
    }

    /// Returns whether the members that are not `Down` lack a quorum of any of the sets.
    fn lacks_quorum(&self, sets: &[VoterSet]) -> bool {
        let alive = self.gossip.members().filter(|member| member.status() != MemberStatus::Down);
        let alive = alive.map(|member| member.node().address().clone()).collect();
        sets.iter().any(|set| !set.has_quorum_in(&alive))
    }

    /// Returns the members that have seen the state, and so remember this cluster's voters.
    ///
    /// A member that has restarted since its report is left out, because the member may have voted
    /// in another cluster meanwhile.
    fn informed_members(&self) -> BTreeSet<Address> {
        let is_informed = |member: &&Member| {
            let node = member.node();
            !member.status().is_ending()
                && (*node == self.own || self.gossip.has_seen(node))
                && !self.votes.reports.is_outdated(node)
        };
        let informed = self.gossip.members().filter(is_informed);
        informed.map(|member| member.node().address().clone()).collect()
    }
}

impl Votes {
    fn combine(&mut self) {
        let mut sets = Vec::new();
        for set in self.earlier.iter().chain(&self.current) {
            if !sets.contains(set) {
                sets.push(set.clone());
            }
        }
        // Only a series of failed joins exceeds the limit. The first sets are from the last
        // cluster in which this node voted, and the last sets are from the latest attempts.
        let excess = sets.len().saturating_sub(MAX_VOTER_SETS);
        if excess > 0 {
            sets.drain(MAX_SETS_PER_CLUSTER..MAX_SETS_PER_CLUSTER + excess);
        }
        if *self.remembered != *sets {
            self.remembered = sets.into();
        }
    }
}

/// Returns the set of those members that have `role`, if a role is given.
fn voter_set<'a>(
    members: impl Iterator<Item = &'a Member>,
    role: Option<&str>,
) -> Option<VoterSet> {
    let counts = |member: &&Member| role.is_none_or(|role| member.profile().has_role(role));
    let mut voters: Vec<_> = members.filter(counts).collect();
    voters.sort_unstable_by(|one, other| one.age_order(other));
    VoterSet::new(voters.iter().map(|member| member.node().address().clone()))
}

fn is_full_member(member: &Member) -> bool {
    member.up_number().is_some()
}

/// The most sets that one membership yields: the agreed voters, the full members, and two
/// successors.
const MAX_SETS_PER_CLUSTER: usize = 4;
/// How long an unconfirmed cluster waits for voters. Exceeds the longest backoff of a rejoining
/// node.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(20);
