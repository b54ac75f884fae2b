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
        let mut last = None;
        for (node, at) in &self.unwarned {
            last = last.max(Some((*at, node.clone())));
        }
        last
    }

    /// Downs members manually, and returns warnings about the consequences if they are still
    /// running.
    pub(super) fn overrule(&mut self, now: Instant, nodes: &[UniqueAddress]) -> Vec<String> {
        // Include a node that was already downed through another member, because the other member
        // may soon be gone.
        let may_run = |node: &&UniqueAddress| match self.is_down(node) {
            true => **node != self.own && !self.gossip.has_seen(node) && !self.ended.contains(node),
            false => self.may_run_unwarned(node),
        };
        let Some(node) = nodes.iter().find(may_run) else {
            self.down(nodes);
            self.settle(now);
            return Vec::new();
        };
        self.unwarned.retain(|_, at| now < *at);
        let known = self.unwarned.get(node).copied();
        let decided_at = known.unwrap_or_else(|| self.decided_at(now, node));
        let was_outvoted = self.is_outvoted(now);
        let end = match self.is_beyond_decision(node) {
            true => "with its data centre until the two meet, and so do its singletons",
            false => "until its own side gives up",
        };
        self.unwarned.insert(node.clone(), decided_at);
        self.down(nodes);
        self.settle(now);
        let (node, wait) = (node.address(), seconds(decided_at - now + self.detection_time()));
        let singletons = match self.own_status() {
            Some(MemberStatus::Leaving | MemberStatus::Exiting) => {
                "this node is leaving, and once it has gone no singleton waits for that".to_owned()
            }
            _ => format!("singletons wait up to about {wait}, as long as this node is a member"),
        };
        let runs_on = format!(
            "if {node} still runs and is cut off, it goes on {end}: {singletons}, and its \
             entities may run twice"
        );
        let missing = self.view().unreachable();
        let missing: Vec<_> = missing.into_iter().map(UniqueAddress::address).collect();
        let tips = match was_outvoted && !self.is_outvoted(now) {
            true => format!(
                "this side would have given up, and now goes on: there are two clusters if those \
                 that it does not reach still run{}, and are cut off from all of this side",
                if missing.is_empty() { String::new() } else { format!(" ({})", list(&missing)) }
            ),
            false => format!(
                "{node} counts no more here, and still does where it is cut off with others: if \
                 that side goes on as well, there are two clusters, each with its singletons"
            ),
        };
        vec![runs_on, tips]
    }

    /// Tracks an unreachable member that is about to be removed without having confirmed the end of
    /// its handoff.
    pub(super) fn note_cut_off_leaver(&mut self, now: Instant, node: &UniqueAddress) {
        let is_cut_off = !self.gossip.reachability().is_reachable(node);
        if is_cut_off && self.may_run_unwarned(node) && !self.exiting_confirmed.contains(node) {
            self.unwarned.retain(|_, at| now < *at);
            self.unwarned.insert(node.clone(), now + self.stable_after());
        }
    }

    /// Records whether this node, if `Exiting`, is partitioned from remaining members and may be
    /// removed before finishing its handoff.
    pub(super) fn note_out_of_reach(&mut self, now: Instant) {
        let own = self.gossip.member(&self.own).map(Member::status);
        if own != Some(MemberStatus::Exiting) {
            return;
        }
        let (mut staying, mut missing) = (0, 0);
        for member in self.view().neighbours() {
            if member.status().takes_part() && !self.ended.contains(member.node()) {
                staying += 1;
                missing += usize::from(self.reported.unreachable.contains(member.node()));
            }
        }
        if staying == 0 {
            // The last member of a data centre is removed by the other data centres.
            missing = self.reported.lost_centres.len();
        }
        let since = self.out_of_reach.map_or(now, |(since, _)| since);
        // Evaluate the split as if all members had detected it. Until they have, the split looks
        // like a partial partition.
        let parted = || self.downing_view(now).parted_from(&self.reported.unreachable);
        let may_lose = staying == 0
            || 2 * missing >= staying
                && self.downing.decide(&parted()) != Decision::DownUnreachable;
        self.out_of_reach = (missing > 0).then_some((since, may_lose));
    }

    /// Returns the time from which other members may take over the work of this `Exiting` node. No
    /// downing decision is made about an exiting node.
    ///
    /// If only a few members or the losing side are unreachable, they have most likely crashed. The
    /// returned time is then late enough for them to be downed first.
    pub(super) fn leaver_gives_way_at(&self) -> Option<Instant> {
        let (since, may_lose) = self.out_of_reach?;
        Some(if may_lose { since } else { since + self.stable_after() + self.detection_time() / 2 })
    }

    /// Tracks the former members that are absent from a replacement cluster, and about which this
    /// node has seen no downing decision.
    ///
    /// After a restart, this covers all absent members; otherwise, only the members of other data
    /// centres. They may have been partitioned only just before this node found them silent.
    pub(super) fn note_left_out(&mut self, silent_since: Instant, company: &BTreeSet<Address>) {
        let undecided = match self.is_former_remembered {
            true => self.former.as_slice(),
            false => &self.former_centres,
        };
        for former in undecided {
            let wait = self.settings.downing.stable_after.for_members(former.members().len());
            // With an unbounded detection time, a partitioned member never downs itself, so there
            // is no deadline to wait for.
            let Some(decided_at) = (silent_since + wait).checked_add(self.detection_time()) else {
                return;
            };
            for member in former.members() {
                if !company.contains(member.address.address()) {
                    self.unwarned.insert(member.address.clone(), decided_at);
                }
            }
        }
    }

    /// Stops tracking members that have seen their own downing, or that have been replaced by a new
    /// incarnation.
    pub(super) fn note_warned(&mut self) {
        let gossip = &self.gossip;
        self.unwarned.retain(|node, _| {
            let is_next = |it: &Member| it.node() != node && it.status() != MemberStatus::Down;
            !gossip.has_seen(node) && !gossip.members_at(node.address()).any(is_next)
        });
    }

    fn may_run_unwarned(&self, node: &UniqueAddress) -> bool {
        *node != self.own && !self.is_down(node) && !self.ended.contains(node)
    }

    fn is_down(&self, node: &UniqueAddress) -> bool {
        self.gossip.member(node).is_some_and(|it| it.status() == MemberStatus::Down)
    }

    /// Returns when the strategy would decide about a member, assuming that the member is
    /// partitioned by now.
    fn decided_at(&self, now: Instant, node: &UniqueAddress) -> Instant {
        let is_far = self.gossip.member(node).is_some_and(|it| !self.is_near(it));
        if is_far && !self.is_in_lost_centre(node) {
            // This node does not know how long the member has been unreachable within its own data
            // centre.
            let wait = self.settings.downing.stable_after.for_members(self.gossip.member_count());
            return now + self.detection_time() + wait;
        }
        if !self.view().unreachable().contains(node) {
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
        self.settings.downing.stable_after.for_members(self.view().neighbours().count())
    }

    /// Returns whether this node will be downed if nothing changes.
    fn is_outvoted(&self, now: Instant) -> bool {
        self.forecast(now).is_some_and(|forecast| forecast.nodes.contains(&self.own))
    }
}
