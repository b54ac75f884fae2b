//! Declaring a member dead by hand, before the strategy has decided, and what comes of that.
//!
//! A member that is cut off hears nothing of it, and gives itself up only when its own side
//! decides. Until then nobody should begin what it may still run. So it is with one that is removed
//! on its way out, without any decision, as soon as it cannot be reached; and with those that
//! are missing when others, which were started again, form their cluster anew.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::Membership;
use crate::address::{Address, UniqueAddress};
use crate::membership::downing::Decision;
use crate::membership::explain::{list, seconds};
use crate::membership::member::{Member, MemberStatus};

impl Membership {
    /// Returns when the strategy would have decided about members that were given up here without
    /// it, and may not know that.
    #[must_use]
    pub fn unwarned_until(&self) -> Option<Instant> {
        Some(self.last_unwarned()?.0)
    }

    /// The same, with the last of these members.
    #[doc(hidden)]
    #[must_use]
    pub fn last_unwarned(&self) -> Option<(Instant, UniqueAddress)> {
        let mut last = None;
        for (node, at) in &self.unwarned {
            last = last.max(Some((*at, node.clone())));
        }
        last
    }

    /// Declares members dead by hand, and says what comes of it if they still run.
    pub(super) fn overrule(&mut self, now: Instant, nodes: &[UniqueAddress]) -> Vec<String> {
        // Also one that another member was told to declare dead: that member may be gone soon.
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

    /// Notes a member that is about to be removed, if it has not said that its duties are done.
    pub(super) fn note_cut_off_leaver(&mut self, now: Instant, node: &UniqueAddress) {
        let is_cut_off = !self.gossip.reachability().is_reachable(node);
        if is_cut_off && self.may_run_unwarned(node) && !self.exiting_confirmed.contains(node) {
            self.unwarned.retain(|_, at| now < *at);
            self.unwarned.insert(node.clone(), now + self.stable_after());
        }
    }

    /// Notes whether this node, if it is Exiting, may be such a one.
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
            // The last one of a data centre is removed by the others.
            missing = self.reported.lost_centres.len();
        }
        let since = self.out_of_reach.map_or(now, |(since, _)| since);
        // As if all had found out: until then it looks like a partial partition.
        let parted = || self.downing_view(now).parted_from(&self.reported.unreachable);
        let may_lose = staying == 0
            || 2 * missing >= staying
                && self.downing.decide(&parted()) != Decision::DownUnreachable;
        self.out_of_reach = (missing > 0).then_some((since, may_lose));
    }

    /// Returns from when on others may begin what this node runs, if it is Exiting: no decision is
    /// taken about it. Where it misses few, or those that lose, these have most likely crashed,
    /// and are declared dead before that time.
    pub(super) fn leaver_gives_way_at(&self) -> Option<Instant> {
        let (since, may_lose) = self.out_of_reach?;
        Some(if may_lose { since } else { since + self.stable_after() + self.detection_time() / 2 })
    }

    /// Notes the former members without which a cluster is formed, and about which this node has
    /// seen no decision: all if it was started again, else those of other data centres. They may
    /// have been cut off only just before it found them silent.
    pub(super) fn note_left_out(&mut self, silent_since: Instant, company: &BTreeSet<Address>) {
        let undecided = match self.is_former_remembered {
            true => self.former.as_slice(),
            false => &self.former_centres,
        };
        for former in undecided {
            let wait = self.settings.downing.stable_after.for_members(former.members().len());
            // Who is set to miss nobody never gives up, so there is nothing to wait for.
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

    /// Notes who has seen that it was declared dead, or is here as another incarnation.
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

    /// Returns when the strategy would decide about a member, if that is cut off by now.
    fn decided_at(&self, now: Instant, node: &UniqueAddress) -> Instant {
        let is_far = self.gossip.member(node).is_some_and(|it| !self.is_near(it));
        if is_far && !self.is_in_lost_centre(node) {
            // Since when its own data centre misses it is not known here.
            let wait = self.settings.downing.stable_after.for_members(self.gossip.member_count());
            return now + self.detection_time() + wait;
        }
        if !self.view().unreachable().contains(node) {
            return now + self.detection_time() + self.stable_after();
        }
        if self.is_down(node) {
            // It has no part in a forecast any more.
            return now + self.stable_after();
        }
        // About a lost data centre it never does.
        self.forecast(now).map_or(now, |forecast| now + forecast.due_in)
    }

    /// Returns how long the present members wait before they decide about one that is unreachable.
    #[doc(hidden)]
    #[must_use]
    pub fn stable_after(&self) -> Duration {
        self.settings.downing.stable_after.for_members(self.view().neighbours().count())
    }

    /// Returns whether this node goes if nothing changes.
    fn is_outvoted(&self, now: Instant) -> bool {
        self.forecast(now).is_some_and(|forecast| forecast.nodes.contains(&self.own))
    }
}
