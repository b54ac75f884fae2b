//! Cluster events: derived by comparing the last reported state with the current state.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use litemap::LiteMap;

use super::Membership;
use crate::address::UniqueAddress;
use crate::membership::centres::{self, LostCentres};
use crate::membership::event::ClusterEvent;
use crate::membership::gossip::Gossip;
use crate::membership::leader;
use crate::membership::member::{Member, MemberStatus};
use crate::membership::profile::Label;
use crate::membership::reachability::{Reachability, Record};

/// The state as last reported to subscribers.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ReportedState {
    pub(super) members: Arc<LiteMap<UniqueAddress, Member>>,
    reachability: Arc<Reachability>,
    pub(super) unreachable: BTreeSet<UniqueAddress>,
    /// The data centres that are unreachable from the local data centre.
    pub(super) unreachable_centres: LostCentres,
    /// The members of `unreachable_centres` whose observers have all gone, and from which this node
    /// has not heard since.
    pub(super) silent_members: Vec<UniqueAddress>,
    leader: Option<UniqueAddress>,
    /// The members that any observer reports as unreachable, including observers that are `Down`.
    suspected: BTreeSet<UniqueAddress>,
}

impl ReportedState {
    /// Returns whether this report was made from the same member list and reachability table as
    /// `gossip`.
    fn matches(&self, gossip: &Gossip) -> bool {
        Arc::ptr_eq(&self.members, gossip.shared_members())
            && Arc::ptr_eq(&self.reachability, gossip.shared_reachability())
    }
}

impl Membership {
    /// Emits events for the changes since the last report, and updates heartbeats and downing.
    pub(super) fn report_changes(&mut self, now: Instant) {
        if self.reported.matches(&self.gossip) && self.reported.silent_members.is_empty() {
            // Only the seen marks have changed.
            self.expedite_gossip(now);
            self.is_view_stale |= !self.reported.suspected.is_empty();
            return;
        }
        let previous_state = std::mem::take(&mut self.reported);
        self.reported = self.current_report(&previous_state);
        self.retain_unreachable_centres(now, &previous_state);
        if self.is_member() {
            self.expedite_gossip(now);
            let is_same = || previous_state.members.keys().eq(self.reported.members.keys());
            let is_same = Arc::ptr_eq(&previous_state.members, &self.reported.members) || is_same();
            if !is_same || previous_state.suspected != self.reported.suspected {
                self.update_monitored(now);
            }
            // Without unreachability reports, downing has no decision to make and no timer to run.
            self.is_view_stale |=
                !(previous_state.suspected.is_empty() && self.reported.suspected.is_empty());
        }
        if previous_state.members != self.reported.members {
            self.forget_twin();
            self.report_members(&previous_state);
            let members = &self.reported.members;
            self.exiting_confirmed.retain(|node| members.contains_key(node));
        }
        self.update_exit_partition(now);
        self.report_reachability(&previous_state);
        self.report_centres(&previous_state);
        if previous_state.leader != self.reported.leader {
            let leader = self.reported.leader.clone();
            self.events.push_back(ClusterEvent::LeaderChanged(leader));
        }
    }

    /// Returns the members reported as unreachable by observers that are not `Down`.
    ///
    /// Only observers in the local data centre or in the subject's data centre count. Otherwise, a
    /// partition between two data centres would make all members of both appear unreachable
    /// everywhere, even to their neighbours.
    pub(super) fn unreachable(&self) -> BTreeSet<UniqueAddress> {
        let counts = |record: &Record<'_>| {
            let ends = [record.observer, record.subject].map(|node| self.gossip.member(node));
            let [Some(observer), Some(subject)] = ends else { return false };
            let centre = observer.profile().data_centre();
            let is_relevant =
                centre == self.profile.data_centre() || centre == subject.profile().data_centre();
            // Other members ignore the reports of an unreachable `Exiting` member, because they
            // would not receive a retraction. The `Exiting` member can still rely on its own
            // reports.
            let is_own_report =
                *record.observer == self.own && observer.status() == MemberStatus::Exiting;
            is_relevant
                && (is_own_report || self.gossip.has_say(record.observer))
                && *record.subject != self.own
        };
        let reports = self.gossip.reachability().failure_reports().filter(counts);
        reports.map(|record| record.subject.clone()).collect()
    }

    fn current_report(&self, previous_state: &ReportedState) -> ReportedState {
        let suspected = self.gossip.reachability().all_unreachable();
        // Once this node is `Down`, leader selection ignores its reports, but the node still knows
        // which members it cannot reach.
        let is_reachable =
            |node: &&_| self.gossip.reachability().is_reachable_from(&self.own, node);
        ReportedState {
            members: Arc::clone(self.gossip.shared_members()),
            reachability: Arc::clone(self.gossip.shared_reachability()),
            unreachable: self.unreachable(),
            unreachable_centres: centres::unreachable(
                &self.perspective(),
                &previous_state.unreachable_centres,
            ),
            silent_members: Vec::new(),
            leader: leader::leader(&self.perspective()).filter(is_reachable).cloned(),
            suspected: suspected.into_iter().cloned().collect(),
        }
    }

    /// Keeps a data centre marked unreachable after all of its observers have gone, until this node
    /// hears from a member there. The absence of reports is not evidence of reachability.
    fn retain_unreachable_centres(&mut self, now: Instant, previous_state: &ReportedState) {
        for (centre, observers) in &previous_state.unreachable_centres {
            let is_in_centre = |node: &UniqueAddress| {
                let member = self.gossip.member(node);
                member.is_some_and(|other| {
                    other.profile().data_centre() == centre && !other.status().is_ending()
                })
            };
            if self.reported.unreachable_centres.contains_key(centre)
                || !centres::is_inherited(&self.perspective(), observers)
                || self.heartbeats.heard(now).any(is_in_centre)
            {
                continue;
            }
            for node in &previous_state.unreachable {
                if is_in_centre(node) {
                    self.reported.unreachable_centres.insert(centre.clone(), observers.clone());
                    self.reported.unreachable.insert(node.clone());
                    self.reported.silent_members.push(node.clone());
                }
            }
        }
    }

    fn report_members(&mut self, previous_state: &ReportedState) {
        for (node, member) in previous_state.members.iter() {
            if !self.reported.members.contains_key(node) {
                let member = member.clone();
                let previous = member.status();
                self.record_removed_seed(member.node().address());
                if previous == MemberStatus::Down {
                    self.record_lost_address(member.node().address());
                } else if previous == MemberStatus::Exiting {
                    // The member left gracefully, so any earlier loss at this address is resolved.
                    self.lost_addresses.retain(|address| address != member.node().address());
                }
                self.events.push_back(ClusterEvent::Removed { member, previous });
            }
        }
        for (node, member) in self.reported.members.iter() {
            let status = previous_state.members.get(node).map(Member::status);
            if status.is_none() {
                for (_, island) in self.islands.iter_mut() {
                    island.record_newcomer(node);
                }
            }
            if status != Some(member.status()) {
                self.events.extend(event_of(member.clone()));
            }
        }
    }

    fn report_reachability(&mut self, previous_state: &ReportedState) {
        let member_of = |node: &UniqueAddress| self.reported.members.get(node).cloned();
        let lost =
            self.reported.unreachable.difference(&previous_state.unreachable).filter_map(member_of);
        // A `Down` node stops counting the reports of others, which does not mean that any member
        // has recovered.
        let is_down = self.own_status() == Some(MemberStatus::Down);
        let recovered =
            previous_state.unreachable.difference(&self.reported.unreachable).filter_map(member_of);
        let recovered = recovered.filter(|_| !is_down);
        let events =
            lost.map(ClusterEvent::Unreachable).chain(recovered.map(ClusterEvent::Reachable));
        self.events.extend(events);
    }

    fn report_centres(&mut self, previous_state: &ReportedState) {
        let old = &previous_state.unreachable_centres;
        let new = &self.reported.unreachable_centres;
        // A data centre whose members have all left or been downed has not become reachable again.
        let has_live_member = |centre: &&Label| {
            let mut live =
                self.reported.members.values().filter(|member| !member.status().is_ending());
            live.any(|member| member.profile().data_centre() == *centre)
        };
        let lost = new.keys().filter(|centre| !old.contains_key(*centre)).cloned();
        let recovered =
            old.keys().filter(|centre| !new.contains_key(*centre)).filter(has_live_member).cloned();
        let lost = lost.map(ClusterEvent::DataCentreUnreachable);
        let events = lost.chain(recovered.map(ClusterEvent::DataCentreReachable));
        self.events.extend(events);
    }
}

/// Returns the event for a member that has just reached its current status.
fn event_of(member: Member) -> Option<ClusterEvent> {
    match member.status() {
        MemberStatus::Joining => Some(ClusterEvent::Joined(member)),
        MemberStatus::WeaklyUp => Some(ClusterEvent::WeaklyUp(member)),
        MemberStatus::Up => Some(ClusterEvent::Up(member)),
        MemberStatus::Leaving => Some(ClusterEvent::Leaving(member)),
        MemberStatus::Exiting => Some(ClusterEvent::Exited(member)),
        MemberStatus::Down => Some(ClusterEvent::Downed(member)),
        // The cluster state never contains a `Removed` member.
        MemberStatus::Removed => None,
    }
}
