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
    pub(super) lost_centres: LostCentres,
    /// The members of `lost_centres` whose observers have all gone, and from which this node has
    /// not heard since.
    pub(super) unheard: Vec<UniqueAddress>,
    leader: Option<UniqueAddress>,
    /// The members that any observer reports as unreachable, including observers that are `Down`.
    accused: BTreeSet<UniqueAddress>,
}

impl ReportedState {
    /// Returns whether this report was made from the same member list and reachability table as
    /// `gossip`.
    fn shows(&self, gossip: &Gossip) -> bool {
        Arc::ptr_eq(&self.members, gossip.shared_members())
            && Arc::ptr_eq(&self.reachability, gossip.shared_reachability())
    }
}

impl Membership {
    /// Emits events for the changes since the last report, and updates heartbeats and downing.
    pub(super) fn report_changes(&mut self, now: Instant) {
        if self.reported.shows(&self.gossip) && self.reported.unheard.is_empty() {
            // Only the seen marks have changed.
            self.hasten_gossip(now);
            self.is_view_stale |= !self.reported.accused.is_empty();
            return;
        }
        let before = std::mem::take(&mut self.reported);
        self.reported = self.present(&before);
        self.keep_lost(now, &before);
        if self.is_member() {
            self.hasten_gossip(now);
            let is_same = || before.members.keys().eq(self.reported.members.keys());
            let is_same = Arc::ptr_eq(&before.members, &self.reported.members) || is_same();
            if !is_same || before.accused != self.reported.accused {
                self.monitor(now);
            }
            // Without unreachability reports, downing has no decision to make and no timer to run.
            self.is_view_stale |= !(before.accused.is_empty() && self.reported.accused.is_empty());
        }
        if before.members != self.reported.members {
            self.forget_twin();
            self.report_members(&before);
            let members = &self.reported.members;
            self.exiting_confirmed.retain(|node| members.contains_key(node));
        }
        self.note_out_of_reach(now);
        self.report_reachability(&before);
        self.report_centres(&before);
        if before.leader != self.reported.leader {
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
            let place = observer.profile().data_centre();
            let is_close =
                place == self.profile.data_centre() || place == subject.profile().data_centre();
            // Other members ignore the reports of an unreachable `Exiting` member, because they
            // would not receive a retraction. The `Exiting` member can still rely on its own
            // reports.
            let is_own = *record.observer == self.own && observer.status() == MemberStatus::Exiting;
            is_close
                && (is_own || self.gossip.has_say(record.observer))
                && *record.subject != self.own
        };
        let complaints = self.gossip.reachability().complaints().filter(counts);
        complaints.map(|record| record.subject.clone()).collect()
    }

    fn present(&self, before: &ReportedState) -> ReportedState {
        let accused = self.gossip.reachability().all_unreachable();
        // Once this node is `Down`, leader selection ignores its reports, but the node still knows
        // which members it cannot reach.
        let is_heard = |it: &&_| self.gossip.reachability().is_reachable_from(&self.own, it);
        ReportedState {
            members: Arc::clone(self.gossip.shared_members()),
            reachability: Arc::clone(self.gossip.shared_reachability()),
            unreachable: self.unreachable(),
            lost_centres: centres::unreachable(&self.view(), &before.lost_centres),
            unheard: Vec::new(),
            leader: leader::leader(&self.view()).filter(is_heard).cloned(),
            accused: accused.into_iter().cloned().collect(),
        }
    }

    /// Keeps a data centre marked unreachable after all of its observers have gone, until this node
    /// hears from a member there. The absence of reports is not evidence of reachability.
    fn keep_lost(&mut self, now: Instant, before: &ReportedState) {
        for (centre, observers) in &before.lost_centres {
            let is_there = |node: &UniqueAddress| {
                let member = self.gossip.member(node);
                matches!(member, Some(it) if it.profile().data_centre() == centre && !it.status().is_ending())
            };
            if self.reported.lost_centres.contains_key(centre)
                || !centres::is_inherited(&self.view(), observers)
                || self.heartbeats.heard(now).any(is_there)
            {
                continue;
            }
            for node in &before.unreachable {
                if is_there(node) {
                    self.reported.lost_centres.insert(centre.clone(), observers.clone());
                    self.reported.unreachable.insert(node.clone());
                    self.reported.unheard.push(node.clone());
                }
            }
        }
    }

    fn report_members(&mut self, before: &ReportedState) {
        for (node, member) in before.members.iter() {
            if !self.reported.members.contains_key(node) {
                let (member, previous) = (member.clone(), member.status());
                self.note_removed_seed(member.node().address());
                if previous == MemberStatus::Down {
                    self.note_lost(member.node().address());
                } else if previous == MemberStatus::Exiting {
                    // The member left gracefully, so any earlier loss at this address is resolved.
                    self.lost.retain(|lost| lost != member.node().address());
                }
                self.events.push_back(ClusterEvent::Removed { member, previous });
            }
        }
        for (node, member) in self.reported.members.iter() {
            let status = before.members.get(node).map(Member::status);
            if status.is_none() {
                for (_, island) in self.islands.iter_mut() {
                    island.note_newcomer(node);
                }
            }
            if status != Some(member.status()) {
                self.events.extend(event_of(member.clone()));
            }
        }
    }

    fn report_reachability(&mut self, before: &ReportedState) {
        let known = |node: &UniqueAddress| self.reported.members.get(node).cloned();
        let lost = self.reported.unreachable.difference(&before.unreachable).filter_map(known);
        // A `Down` node stops counting the reports of others, which does not mean that any member
        // has recovered.
        let is_down = self.own_status() == Some(MemberStatus::Down);
        let found = before.unreachable.difference(&self.reported.unreachable).filter_map(known);
        let found = found.filter(|_| !is_down);
        let events = lost.map(ClusterEvent::Unreachable).chain(found.map(ClusterEvent::Reachable));
        self.events.extend(events);
    }

    fn report_centres(&mut self, before: &ReportedState) {
        let (old, new) = (&before.lost_centres, &self.reported.lost_centres);
        // A data centre whose members have all left or been downed has not become reachable again.
        let is_there = |centre: &&Label| {
            let mut living = self.reported.members.values().filter(|it| !it.status().is_ending());
            living.any(|member| member.profile().data_centre() == *centre)
        };
        let lost = new.keys().filter(|centre| !old.contains_key(*centre)).cloned();
        let found =
            old.keys().filter(|centre| !new.contains_key(*centre)).filter(is_there).cloned();
        let lost = lost.map(ClusterEvent::DataCentreUnreachable);
        let events = lost.chain(found.map(ClusterEvent::DataCentreReachable));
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
