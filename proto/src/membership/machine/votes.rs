//! Votes that outlive a membership: which [voter sets](crate::membership::voters) this node
//! remembers, and how they restrict a cluster that replaces an earlier one.
//!
//! An answer is no promise, because a counted node may go on to help another founder. A replacement
//! cluster is therefore *unconfirmed* until enough of the counted nodes have joined it. Until then,
//! the founder promotes no other member and opens no roster.
//!
//! The rules apply to the nodes that can follow a roster, in a single data centre. With a lease
//! backend, the cluster's lease makes them unnecessary.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::downing::has_vote;
use super::{Membership, Phase};
use crate::address::{Address, UniqueAddress};
use crate::membership::explain::{describe_uncounted, list};
use crate::membership::member::{Member, MemberStatus};
use crate::membership::pdu::MembershipPdu;
use crate::membership::voters::{MAX_VOTER_SETS, VoterReports, VoterSet};

/// The voter sets that this node knows of.
#[derive(Debug, Default)]
pub(super) struct Votes {
    /// The sets from earlier memberships, until this node has a place in a confirmed cluster.
    earlier: Vec<VoterSet>,
    /// The sets of the current membership.
    current: Vec<VoterSet>,
    /// The possible voters of the roster, if this node follows one.
    roster: Vec<VoterSet>,
    /// The union of `earlier` and `current`.
    remembered: Arc<[VoterSet]>,
    pub(super) reports: VoterReports,
    /// When this node formed its cluster, while the cluster is unconfirmed.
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

    /// Returns whether this node has formed a cluster that too few counted nodes have joined.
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
        if is_superseded {
            self.votes.current.clear();
        } else if !self.votes.roster.is_empty() {
            self.votes.current.clone_from(&self.votes.roster);
        } else if self.is_member() && self.own_status() != Some(MemberStatus::Down) {
            let role = self.downing.strategy().counted_role();
            let counts = |member: &&Member| role.is_none_or(|role| member.profile().has_role(role));
            let mut voters: Vec<_> = self.staying_full_members().filter(counts).collect();
            // Newcomers that outlive all full members keep remembering them.
            if !voters.is_empty() {
                voters.sort_unstable_by(|one, other| one.age_order(other));
                let voters = voters.iter().map(|member| member.node().address().clone());
                self.votes.current = Vec::from_iter(VoterSet::new(voters));
            }
        }
        self.votes.combine();
    }

    /// Tells a node that is looking for a cluster in which groups this node counts.
    pub(super) fn report_voters(&mut self, to: &UniqueAddress) {
        if !self.votes.remembered.is_empty() {
            let sets = self.votes.remembered.to_vec();
            self.send(to, MembershipPdu::Voters { from: self.own.clone(), sets });
        }
    }

    /// Records the sets that `from` remembers, which may be this node, and contacts their voters.
    pub(super) fn process_voters(&mut self, from: &UniqueAddress, sets: Vec<VoterSet>) {
        self.joiner.refer_to(sets.iter().flat_map(VoterSet::addresses));
        self.votes.reports.insert(from, sets);
    }

    /// Returns the nodes that count in `group`, or `None` if this node is not among them.
    pub(super) fn counted_in(&self, group: &BTreeSet<Address>) -> Option<BTreeSet<Address>> {
        let counted = self.votes.reports.counted(group.clone());
        counted.contains(self.own.address()).then_some(counted)
    }

    /// Marks the cluster that this node has just formed as unconfirmed, if it replaces another.
    pub(super) fn begin_confirmation(&mut self, now: Instant) {
        // Below the minimum size, the founder is not the only member that can lead.
        let is_needed = self.formation_basis.is_some()
            && !self.votes.remembered.is_empty()
            && !self.is_bootstrapping();
        self.votes.unconfirmed_since = is_needed.then_some(now);
        if !is_needed {
            self.votes.earlier.clear();
            self.votes.combine();
        }
    }

    /// Confirms the cluster that this node leads, or ends the cluster if it must never run work.
    /// Returns whether the cluster continues.
    pub(super) fn confirm_or_dissolve(&mut self, now: Instant) -> bool {
        let reason = if let Some(since) = self.votes.unconfirmed_since {
            if self.perspective().is_converged() && self.have_counted_nodes_joined() {
                self.votes.unconfirmed_since = None;
                self.is_changed = true;
                return true;
            }
            let is_leaving = self.own_status() == Some(MemberStatus::Leaving);
            if !is_leaving && now.saturating_duration_since(since) < CONFIRMATION_TIMEOUT {
                return true;
            }
            "too few of the nodes that it counted have joined its new cluster"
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

    /// Describes the nodes that are in no cluster, but wait for the voters that they remember.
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

    /// Returns the members that have been `Up` and are not `Exiting`, including `Down` members.
    fn staying_full_members(&self) -> impl Iterator<Item = &Member> {
        self.gossip.members().filter(|member| {
            member.up_number().is_some() && member.status() != MemberStatus::Exiting
        })
    }

    /// Returns whether all full members are leaving gracefully, so that none of them continues.
    fn has_been_handed_over(&self) -> bool {
        self.staying_full_members().next().is_none()
            && self.gossip.members().any(|member| member.up_number().is_some())
    }

    /// Returns whether only newcomers remain, to which the full members have not handed over.
    fn has_lost_all_voters(&self) -> bool {
        !self.votes.remembered.is_empty()
            && !self.is_bootstrapping()
            && self.gossip.member(&self.own).is_some_and(|own| own.up_number().is_none())
            && !self.gossip.members().any(has_vote)
    }

    fn have_counted_nodes_joined(&self) -> bool {
        let has_joined = |node: &&Address| {
            self.gossip.members_at(node).any(|member| !member.status().is_ending())
        };
        let group = self.formation_basis.iter().flat_map(|basis| &basis.group);
        self.counted_in(&group.filter(has_joined).cloned().collect()).is_some()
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
        // Only a series of failed joins exceeds the limit. The first two sets are from the last
        // cluster in which this node voted, and the last sets are from the latest attempts.
        let excess = sets.len().saturating_sub(MAX_VOTER_SETS);
        if excess > 0 {
            sets.drain(2..2 + excess);
        }
        if *self.remembered != *sets {
            self.remembered = sets.into();
        }
    }
}

/// How long a founder waits for the counted nodes. Exceeds the longest backoff of a rejoining node.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(20);
