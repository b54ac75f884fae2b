//! Manual downing: downing a member before the strategy has decided, and the consequences.
//!
//! A partitioned member does not learn that it was downed, and stops only when its own side
//! decides. Until then, no other node should start work that the member may still be running. The
//! same applies to an exiting member that is removed without a decision as soon as it is
//! unreachable, and to the members that are absent when restarted nodes form a replacement cluster.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::Membership;
use crate::address::{Address, UniqueAddress};
use crate::membership::downing::Decision;
use crate::membership::explain::{list, seconds};
use crate::membership::member::{Member, MemberStatus};

/// A partition that separates an `Exiting` node from some of the remaining members.
#[derive(Debug, Clone, Copy)]
pub(super) struct ExitPartition {
    since: Instant,
    /// Whether the unreachable members may be the surviving side.
    may_lose: bool,
}

impl Membership {
    /// Returns the latest time at which the strategy would have decided about members that were
    /// downed or removed without a decision and may still be running.
    #[must_use]
    pub fn unwarned_until(&self) -> Option<Instant> {
        Some(self.last_unwarned()?.0)
    }

    /// Returns the time from `unwarned_until`, together with the member that the time applies to.
    #[doc(hidden)]
    #[must_use]
    pub fn last_unwarned(&self) -> Option<(Instant, UniqueAddress)> {
        let mut last = self.first_seed.hold.clone();
        for (node, deadline) in &self.possibly_running {
            last = last.max(Some((*deadline, node.clone())));
        }
        last
    }

    /// Downs members manually, and returns warnings about the consequences if they are still
    /// running.
    pub(super) fn down_manually(&mut self, now: Instant, nodes: &[UniqueAddress]) -> Vec<String> {
        // Include a node that was already downed through another member, because the other member
        // may soon be gone.
        let may_run = |node: &&UniqueAddress| {
            if self.is_down(node) {
                **node != self.own
                    && !self.gossip.has_seen(node)
                    && !self.finished_members.contains(node)
            } else {
                self.may_still_run(node)
            }
        };
        let Some(node) = nodes.iter().find(may_run) else {
            self.down(nodes);
            self.settle(now);
            return Vec::new();
        };
        self.possibly_running.retain(|_, deadline| now < *deadline);
        let existing = self.possibly_running.get(node).copied();
        let decision_time = existing.unwrap_or_else(|| self.decision_time(now, node));
        let was_losing = self.is_on_losing_side(now);
        let duration_clause = if self.is_exempt_from_downing(node) {
            "with its data centre until the partition heals, and so do its singletons"
        } else {
            "until its own side downs itself"
        };
        self.possibly_running.insert(node.clone(), decision_time);
        self.down(nodes);
        self.settle(now);
        let node = node.address();
        let wait = seconds(decision_time - now + self.detection_time());
        let singletons = match self.own_status() {
            Some(MemberStatus::Leaving | MemberStatus::Exiting) => {
                "this node is leaving, and once it has left, no singleton waits for the downed \
                 member"
                    .to_owned()
            }
            _ => format!("singletons wait up to about {wait}, as long as this node is a member"),
        };
        let still_running_warning = format!(
            "if {node} is still running behind a partition, it keeps running {duration_clause}: \
             {singletons}, and the downed member's entities may run twice"
        );
        let unreachable = self.perspective().unreachable();
        let unreachable: Vec<_> = unreachable.into_iter().map(UniqueAddress::address).collect();
        let split_brain_warning = if was_losing && !self.is_on_losing_side(now) {
            format!(
                "this side would have downed itself, but now survives: there will be two clusters \
                 if the unreachable members{} are still running and are partitioned from all of \
                 this side",
                if unreachable.is_empty() {
                    String::new()
                } else {
                    format!(" ({})", list(&unreachable))
                }
            )
        } else {
            format!(
                "{node} no longer counts on this side, but still counts on its own side of a \
                 partition: if that side also survives, there will be two clusters, each running \
                 its own singletons"
            )
        };
        vec![still_running_warning, split_brain_warning]
    }

    /// Tracks an unreachable member that is about to be removed without having confirmed the end of
    /// its handoff.
    pub(super) fn track_unreachable_leaver(&mut self, now: Instant, node: &UniqueAddress) {
        let is_unreachable = !self.gossip.reachability().is_reachable(node);
        if is_unreachable && self.may_still_run(node) && !self.exiting_confirmed.contains(node) {
            self.possibly_running.retain(|_, deadline| now < *deadline);
            self.possibly_running.insert(node.clone(), now + self.stable_after());
        }
    }

    /// Records whether this node, if `Exiting`, is partitioned from remaining members and may be
    /// removed before finishing its handoff.
    pub(super) fn update_exit_partition(&mut self, now: Instant) {
        let status = self.gossip.member(&self.own).map(Member::status);
        if status != Some(MemberStatus::Exiting) {
            return;
        }
        let mut staying = 0;
        let mut unreachable = 0;
        for member in self.perspective().neighbours() {
            if member.status().takes_part() && !self.finished_members.contains(member.node()) {
                staying += 1;
                unreachable += usize::from(self.reported.unreachable.contains(member.node()));
            }
        }
        if staying == 0 {
            // The last member of a data centre is removed by the other data centres.
            unreachable = self.reported.unreachable_centres.len();
        }
        let since = self.exit_partition.map_or(now, |partition| partition.since);
        // Evaluate the split as if all members had detected it. Until they have, the split looks
        // like a partial partition.
        let partitioned = || self.downing_view(now).partitioned_from(&self.reported.unreachable);
        let may_lose = staying == 0
            || 2 * unreachable >= staying
                && self.downing.decide(&partitioned()) != Decision::DownUnreachable;
        self.exit_partition = (unreachable > 0).then_some(ExitPartition { since, may_lose });
    }

    /// Returns the time from which other members may take over the work of this `Exiting` node. No
    /// downing decision is made about an exiting node.
    ///
    /// If only a few members or the losing side are unreachable, they have most likely crashed. The
    /// returned time is then late enough for them to be downed first.
    pub(super) fn exit_takeover_at(&self) -> Option<Instant> {
        let ExitPartition { since, may_lose } = self.exit_partition?;
        Some(if may_lose { since } else { since + self.stable_after() + self.detection_time() / 2 })
    }

    /// Tracks the former members that are absent from a replacement cluster, and about which this
    /// node has seen no downing decision.
    ///
    /// After a restart, this covers all absent members; otherwise, only the members of other data
    /// centres. They may have been partitioned only just before this node found them silent.
    pub(super) fn track_absent_members(
        &mut self,
        silent_since: Instant,
        group: &BTreeSet<Address>,
    ) {
        let undecided = if self.is_former_from_file {
            self.former_view.as_slice()
        } else {
            &self.former_centres
        };
        for former in undecided {
            let wait = self.settings.downing.stable_after.for_members(former.members().len());
            // With an unbounded detection time, a partitioned member never downs itself, so there
            // is no deadline to wait for.
            let Some(decision_time) = (silent_since + wait).checked_add(self.detection_time())
            else {
                return;
            };
            for member in former.members() {
                if !group.contains(member.address.address()) {
                    self.possibly_running.insert(member.address.clone(), decision_time);
                }
            }
        }
    }

    /// Stops tracking members that have seen their own downing, or that have been replaced by a new
    /// incarnation.
    pub(super) fn prune_possibly_running(&mut self) {
        let gossip = &self.gossip;
        self.possibly_running.retain(|node, _| {
            let is_successor =
                |member: &Member| member.node() != node && member.status() != MemberStatus::Down;
            !gossip.has_seen(node) && !gossip.members_at(node.address()).any(is_successor)
        });
    }

    fn may_still_run(&self, node: &UniqueAddress) -> bool {
        *node != self.own && !self.is_down(node) && !self.finished_members.contains(node)
    }

    fn is_down(&self, node: &UniqueAddress) -> bool {
        self.gossip.member(node).is_some_and(|member| member.status() == MemberStatus::Down)
    }

    /// Returns when the strategy would decide about a member, assuming that the member is
    /// partitioned by now.
    fn decision_time(&self, now: Instant, node: &UniqueAddress) -> Instant {
        let is_remote =
            self.gossip.member(node).is_some_and(|member| !self.is_in_local_centre(member));
        if is_remote && !self.is_in_unreachable_centre(node) {
            // This node does not know how long the member has been unreachable within its own data
            // centre.
            let wait = self.settings.downing.stable_after.for_members(self.gossip.member_count());
            return now + self.detection_time() + wait;
        }
        if !self.perspective().unreachable().contains(node) {
            return now + self.detection_time() + self.stable_after();
        }
        if self.is_down(node) {
            // A `Down` member no longer appears in the forecast.
            return now + self.stable_after();
        }
        // There is no forecast for an unreachable data centre, because the strategy never decides
        // about it.
        self.forecast(now).map_or(now, |forecast| now + forecast.due_in)
    }

    /// Returns how long the members wait before deciding about an unreachable member, given the
    /// current size of the data centre.
    #[doc(hidden)]
    #[must_use]
    pub fn stable_after(&self) -> Duration {
        self.settings.downing.stable_after.for_members(self.perspective().neighbours().count())
    }

    /// Returns whether this node will be downed if nothing changes.
    fn is_on_losing_side(&self, now: Instant) -> bool {
        self.forecast(now).is_some_and(|forecast| forecast.nodes.contains(&self.own))
    }
}
