//! Failure detection: turns missed heartbeats into this node's reachability reports.
//!
//! A process that was paused for longer than `stable_after` may have been removed during the pause.
//! If the process then learns that a member has restarted, it may be that no remaining member knows
//! of the removal. The process therefore rejoins as a new incarnation, unless half of the full
//! members that it monitors in its data centre answer within two heartbeat rounds. Until then, the
//! process admits no nodes and does not agree to a merge.

use std::collections::BTreeSet;
use std::time::Instant;

use litemap::LiteMap;

use super::Membership;
use super::downing::has_vote;
use crate::address::UniqueAddress;
use crate::membership::centres;
use crate::membership::event::ClusterEvent;
use crate::membership::gossip::Gossip;
use crate::membership::heartbeat::{Elsewhere, Finding};
use crate::membership::member::{Member, MemberStatus};
use crate::membership::reachability::ReachabilityStatus;

impl Membership {
    /// Applies the findings of the heartbeat monitor to the cluster state.
    pub(super) fn apply_findings(&mut self, now: Instant) {
        let mut has_changed = false;
        while let Some(finding) = self.heartbeats.poll_finding() {
            has_changed |= match finding {
                Finding::Unreachable(peer) => self.observe(&peer, ReachabilityStatus::Unreachable),
                Finding::Reachable(peer) => self.observe(&peer, ReachabilityStatus::Reachable),
                Finding::Starved { silent_for } => {
                    self.downing.handle_stall(now);
                    let mut members = 0;
                    let mut voters = 0;
                    for member in self.perspective().neighbours() {
                        members += 1;
                        // Count only voting members, because the other nodes may not know of the
                        // rest.
                        voters += usize::from(has_vote(member));
                    }
                    let wait = self.settings.downing.stable_after.for_members(voters);
                    if members > 1 && silent_for >= wait {
                        self.pause_check_round = Some(self.heartbeats.round());
                    }
                    self.events.push_back(ClusterEvent::Starved { silent_for });
                    false
                }
            };
        }
        self.check_pause_replies();
        if self.report_reachable_remote_members(now) || has_changed {
            self.bump_version();
        }
    }

    /// Clears `may_be_removed` after a process pause, once half of the monitored members in the
    /// local data centre have answered. Also retries the deferred downing of replaced members.
    fn check_pause_replies(&mut self) {
        let Some(round) = self.pause_check_round else { return };
        // Newcomers had no part in a possible removal, so they count only if no full member is
        // monitored.
        let mut all_balance = 0;
        let mut full_balance = None;
        for member in self.perspective().neighbours() {
            if let Some(has_replied) = self.heartbeats.has_replied(member.node(), round) {
                let weight = if has_replied { 1 } else { -1 };
                all_balance += weight;
                if member.up_number().is_some() {
                    *full_balance.get_or_insert(0) += weight;
                }
            }
        }
        if full_balance.unwrap_or(all_balance) >= 0 {
            self.pause_check_round = None;
        }
        for node in &std::mem::take(&mut self.replaced) {
            if self.is_member() {
                self.down_replaced(node);
            }
        }
    }

    /// Returns the time since which the surviving side may have found this node unreachable, if
    /// this process has been paused in the meantime.
    ///
    /// Each pause delays this node's own failure detection, but not the detection by the other
    /// members.
    #[doc(hidden)]
    #[must_use]
    pub fn missed_since(&self) -> Option<Instant> {
        // Return early in the common case, because this method is called after every PDU.
        if !self.heartbeats.was_paused() {
            return None;
        }
        let mut since = None;
        let mut balance = 0;
        let mut is_undetected = false;
        for member in self.perspective().neighbours() {
            let node = member.node();
            if let Some(missed) = self.heartbeats.missed_since_pause(node) {
                (since, balance) = (since.max(Some(missed)), balance + 1);
                is_undetected |= self.gossip.reachability().is_reachable_from(&self.own, node);
            } else if self.heartbeats.has_replied(node, 0).is_some() {
                balance -= 1;
            }
        }
        // Once the silent members are marked unreachable, the strategy determines the surviving
        // side.
        since.filter(|_| is_undetected && balance > 0 || self.downing.gives_way_at().is_some())
    }

    /// Reports an incarnation as terminated, meaning permanently unreachable.
    pub(super) fn terminate(&mut self, node: &UniqueAddress) {
        if *node != self.own && self.observe(node, ReachabilityStatus::Terminated) {
            self.bump_version();
        }
    }

    /// Returns whether any member has reported an incarnation as terminated.
    pub(super) fn is_terminated(&self, node: &UniqueAddress) -> bool {
        self.gossip.reachability().aggregate(node) == ReachabilityStatus::Terminated
    }

    /// Downs an incarnation that has been replaced by a new incarnation.
    ///
    /// If this node may have been removed during a process pause, the node also downs itself. The
    /// member that could have reported the removal is gone, and without this member the node might
    /// consider itself a majority and take over.
    pub(super) fn down_replaced(&mut self, node: &UniqueAddress) {
        let awaits_replies = |round: u64| self.heartbeats.round() < round + PAUSE_REPLY_ROUNDS;
        if self.pause_check_round.is_some_and(awaits_replies) {
            if !self.replaced.contains(node) {
                self.replaced.push(node.clone());
            }
            return;
        }
        self.down_terminated(node);
        if self.may_be_removed() {
            self.down_self(&format!(
                "its process was paused, and {}, which may have removed it during the pause, has \
                 restarted or rejoined",
                node.address()
            ));
        }
    }

    /// Returns whether to discard a received state in which another node has downed or removed
    /// replaced members, while this node may itself have been removed during a pause.
    ///
    /// The other node may have been paused too, and accepting the state would drop the only members
    /// whose silence counts against this node. This node therefore proceeds as if it had detected
    /// the replacements itself.
    pub(super) fn discards_state_after_pause(&mut self, state: &Gossip) -> bool {
        let is_down =
            |node| state.member(node).is_some_and(|member| member.status() == MemberStatus::Down);
        if !self.may_be_removed() || !self.may_decide() || is_down(&self.own) {
            return false;
        }
        let mut replaced = Vec::new();
        for member in self.perspective().neighbours() {
            let node = member.node();
            let is_terminated =
                state.reachability().aggregate(node) == ReachabilityStatus::Terminated;
            // A tombstone counts too, because the leader of another data centre can remove the
            // members without this node.
            if has_vote(member) && (is_down(node) && is_terminated || state.has_tombstone(node)) {
                replaced.push(node.clone());
            }
        }
        for node in &replaced {
            self.down_replaced(node);
        }
        !replaced.is_empty()
    }

    /// Reports an incarnation as terminated and downs it.
    pub(super) fn down_terminated(&mut self, node: &UniqueAddress) {
        self.finished_members.insert(node.clone());
        let has_changed = self.observe(node, ReachabilityStatus::Terminated);
        let status = self.gossip.member(node).map(Member::status);
        let is_downed = status.is_some_and(|status| !status.is_ending())
            && self.gossip.advance(node, MemberStatus::Down).is_ok();
        if has_changed || is_downed {
            self.bump_version();
        }
    }

    /// Updates the set of monitored members: the members of the local data centre, and a few
    /// members of the other data centres.
    pub(super) fn update_monitored(&mut self, now: Instant) {
        let members: BTreeSet<_> =
            self.perspective().neighbours().map(Member::node).cloned().collect();
        let unreachable = self.gossip.reachability().all_unreachable();
        let unreachable = unreachable.into_iter().cloned().collect();
        let remote = self.remote_members();
        self.heartbeats.handle_data_centres(now, &members, &unreachable, remote);
    }

    fn remote_members(&self) -> Elsewhere {
        let local_centre = self.profile.data_centre();
        let remote =
            self.gossip.members().filter(|member| member.profile().data_centre() != local_centre);
        let members: BTreeSet<_> = remote.map(Member::node).cloned().collect();
        let is_monitor = || {
            centres::monitors(&self.gossip, local_centre).any(|member| *member.node() == self.own)
        };
        if members.is_empty() || !is_monitor() {
            return Elsewhere { members, monitored: BTreeSet::new() };
        }
        let monitored =
            centres::monitored_members(&self.gossip, local_centre).into_iter().cloned().collect();
        Elsewhere { members, monitored }
    }

    /// Adds explicit `Reachable` reports for the members that this node hears in data centres where
    /// it reports other members as unreachable. Returns whether the state changed.
    ///
    /// Without these reports, a reachable member would be indistinguishable from an unmonitored
    /// member.
    fn report_reachable_remote_members(&mut self, now: Instant) -> bool {
        let rows: Vec<_> = self.gossip.reachability().rows_of(&self.own).collect();
        let remote_centre_of = |node: &UniqueAddress| {
            let centre = self.gossip.member(node)?.profile().data_centre();
            Some(centre).filter(|centre| *centre != self.profile.data_centre())
        };
        let mut centres = LiteMap::new_vec();
        for (node, _) in
            rows.iter().filter(|(_, status)| *status == ReachabilityStatus::Unreachable)
        {
            if let Some(centre) = remote_centre_of(node) {
                centres.insert(centre, ());
            }
        }
        if centres.is_empty() {
            return false;
        }
        let is_due = |node: &&UniqueAddress| {
            // The rows are sorted by subject.
            rows.binary_search_by(|(subject, _)| (*subject).cmp(node)).is_err()
                && remote_centre_of(node).is_some_and(|centre| centres.contains_key(centre))
        };
        let responsive: Vec<_> = self.heartbeats.heard(now).filter(is_due).cloned().collect();
        let changed =
            responsive.iter().filter(|node| self.observe(node, ReachabilityStatus::Reachable));
        changed.count() > 0
    }

    /// Records this node's reachability report about `subject`, and returns whether the state
    /// changed.
    fn observe(&mut self, subject: &UniqueAddress, status: ReachabilityStatus) -> bool {
        // A subject that is no longer a member needs no report.
        self.gossip.observe(&self.own, subject, status).unwrap_or(false)
    }
}

/// The number of heartbeat rounds that a node waits for replies after a process pause, before
/// downing a replaced member. A restart is detected sooner than members that were also paused can
/// answer.
const PAUSE_REPLY_ROUNDS: u64 = 2;
