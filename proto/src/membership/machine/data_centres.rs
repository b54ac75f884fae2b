//! Multi-data-centre partitions: the rules needed because no data centre makes downing decisions
//! about another.
//!
//! Separated data centres keep running indefinitely, while members join and leave. After the
//! partition heals, one side may know none of the other side's current members, and gossip is
//! accepted only between members that know each other. A full member therefore joins again wherever
//! it is unknown, after which the states merge as usual:
//!
//! ```text
//!   member of north                          member of south, started behind the cut
//!      |<-- Status ----------------------------|
//!      |--- InitJoinAck: who are you? -------->|
//!      |<-- Join ------------------------------|
//!      |<== gossip ===========================>|
//! ```

use std::time::{Duration, Instant};

use super::Membership;
use super::downing::has_vote;
use crate::address::{Uid, UniqueAddress};
use crate::membership::explain::Outcome;
use crate::membership::member::{Member, MemberStatus};

impl Membership {
    pub(super) fn has_other_centres(&self) -> bool {
        self.gossip.members().any(|member| !self.is_near(member))
    }

    pub(super) fn is_in_lost_centre(&self, node: &UniqueAddress) -> bool {
        let Some(member) = self.gossip.member(node) else { return false };
        self.reported.lost_centres.contains_key(member.profile().data_centre())
    }

    /// Returns whether no downing decision applies between this side and the partitioned member
    /// `node`. This is the case if `node` is in another data centre, or if this side has only
    /// newcomers from the member's data centre.
    pub(super) fn is_beyond_decision(&self, node: &UniqueAddress) -> bool {
        let mut is_guest =
            self.has_other_centres() && self.own_status().is_some_and(MemberStatus::is_entering);
        for other in self.others_within_reach() {
            is_guest &= other.node() == node || !self.is_near(other) || !has_vote(other);
        }
        is_guest || self.gossip.member(node).is_some_and(|it| !self.is_near(it))
    }

    /// Returns whether a member of another data centre has seen the current state and is connected
    /// to every local member that has seen the state. Such a member relays gossip between the local
    /// members.
    pub(super) fn has_bridge(&self) -> bool {
        let table = self.gossip.reachability();
        'far: for far in self.gossip.members() {
            if self.is_near(far) || !self.gossip.has_seen(far.node()) {
                continue;
            }
            for near in self.view().neighbours() {
                let (near, far) = (near.node(), far.node());
                let is_open =
                    table.is_reachable_from(near, far) && table.is_reachable_from(far, near);
                if self.gossip.has_seen(near) && !is_open {
                    continue 'far;
                }
            }
            return true;
        }
        false
    }

    /// Returns whether `node`, a proven member of this cluster, may be in another data centre and
    /// may not know about this node.
    pub(super) fn may_be_far(&self, node: &UniqueAddress) -> bool {
        match self.gossip.member(node) {
            Some(member) => !self.is_near(member) && !member.status().is_ending(),
            None => {
                let had_others = self.far_loss_at.is_some() || self.has_other_centres();
                had_others && !self.gossip.has_tombstone(node)
            }
        }
    }

    /// Returns whether the side of `node` may be about to merge its state with this side, so that
    /// neither side has to dissolve.
    pub(super) fn is_bridging_to(&self, now: Instant, node: &UniqueAddress) -> bool {
        self.far_loss_at.is_some_and(|at| now < at + BRIDGING) && self.may_be_far(node)
    }

    /// Handles a probe from a member that may be in another data centre, and probes back, because
    /// each node must join the other's side.
    ///
    /// If this node is a newcomer and reaches no full member, its side cannot take in the sender,
    /// so this node rejoins instead.
    pub(super) fn meet_far_stranger(&mut self, now: Instant, node: &UniqueAddress) {
        let is_new = self.own_status().is_some_and(MemberStatus::is_entering);
        if is_new && !self.others_within_reach().any(has_vote) {
            self.down_own("it reaches no full member, and others have gone on without it");
        } else if !self.gossip.contains(node) && self.may_warn(now, node) {
            self.ask_stranger(node.address().clone());
        }
    }

    /// Records the time when a member of another data centre is downed or removed.
    pub(super) fn note_far_losses(&mut self, now: Instant) {
        let is_lost = |before: &Member| {
            let present = self.gossip.member(before.node()).map(Member::status);
            present != Some(before.status()) && present.is_none_or(|it| it == MemberStatus::Down)
        };
        if self.reported.members.values().any(|it| !self.is_near(it) && is_lost(it)) {
            self.far_loss_at = Some(now);
        }
    }

    /// Treats a non-member as the new incarnation of an unreachable member at the same address. A
    /// node that never had a link to the old incarnation has no other way to detect the restart.
    pub(super) fn meet_successor(&mut self, now: Instant, node: &UniqueAddress) {
        if !self.is_member() || !self.has_other_centres() || self.gossip.has_tombstone(node) {
            return;
        }
        let is_silent = |it: &&Member| {
            !it.status().is_ending()
                && !self.gossip.reachability().is_reachable_from(&self.own, it.node())
        };
        let former = self.gossip.members_at(node.address()).find(is_silent);
        if let Some(former) = former.map(|it| it.node().clone()) {
            self.handle_replaced(now, &former);
        }
    }

    /// Makes singletons wait for the successor of a member of an unreachable data centre. The
    /// successor may already be a member there, together with nodes that are unknown here.
    pub(super) fn await_successor(&mut self, now: Instant, former: &UniqueAddress) {
        if self.is_in_lost_centre(former) {
            let next = UniqueAddress::new(former.address().clone(), Uid::new(0));
            self.unwarned.insert(next, now + BRIDGING);
        }
    }

    /// Returns the full members of the data centre of `node` if all of them have confirmed their
    /// exit, and otherwise an empty list. No member remains in such a data centre to report the
    /// departures.
    pub(super) fn last_leavers(&self, node: &Member) -> Vec<UniqueAddress> {
        let mut all = Vec::new();
        for member in self.gossip.members().filter(|it| has_vote(it)) {
            if member.profile().data_centre() == node.profile().data_centre() {
                all.push(member.node().clone());
            }
        }
        let have_left = all.iter().all(|it| self.exiting_confirmed.contains(it));
        if have_left && self.has_other_centres() { all } else { Vec::new() }
    }

    /// Returns the consequence of each unreachable member in a cluster with several data centres.
    ///
    /// Members of an unreachable data centre are skipped: their reports are stale, and a single
    /// diagnostic covers the whole data centre.
    pub(super) fn across_centres(&self) -> Vec<(UniqueAddress, Outcome)> {
        let mut all = Vec::new();
        if !self.has_other_centres() {
            return all;
        }
        let centre_of = |node: &UniqueAddress| {
            let member = self.gossip.member(node).filter(|it| !it.status().is_ending())?;
            let centre = member.profile().data_centre();
            (!self.reported.lost_centres.contains_key(centre)).then_some(centre)
        };
        let (table, own) = (self.gossip.reachability(), self.profile.data_centre());
        let mut led = Vec::new();
        for member in self.gossip.members().filter(|it| it.status().takes_part()) {
            let (node, centre) = (member.node(), member.profile().data_centre());
            let is_missed =
                || table.observers_of(node).iter().any(|it| centre_of(it) == Some(centre));
            if !led.contains(&centre) && (*node == self.own || !is_missed()) {
                led.push(centre);
            }
        }
        for subject in table.all_unreachable() {
            let Some(centre) = centre_of(subject).filter(|_| *subject != self.own) else {
                continue;
            };
            let (mut is_missed, mut is_missed_there, mut is_judged) = (false, false, false);
            for observer in table.observers_of(subject) {
                let is_near = centre_of(observer) == Some(centre);
                let is_full =
                    self.gossip.member(observer).is_some_and(|it| it.status().takes_part());
                // A partition between two other data centres is reported only by the two affected
                // data centres.
                is_missed |= centre_of(observer).is_some_and(|it| it == own || centre == own);
                is_missed_there |= is_near;
                is_judged |= is_near && is_full && table.is_reachable_from(&self.own, observer);
            }
            let outcome = match is_missed_there {
                true if is_judged || led.contains(&centre) => Outcome::Blocks,
                true => Outcome::Undecided,
                false if is_missed => Outcome::Harmless,
                false => continue,
            };
            all.push((subject.clone(), outcome));
        }
        all
    }
}

/// The time allowed for reconnected data centres to learn about each other's new members.
const BRIDGING: Duration = Duration::from_secs(15);
