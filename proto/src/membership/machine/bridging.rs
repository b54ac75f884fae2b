//! What a cluster needs because no decision is taken about another data centre.
//!
//! Behind a cut each goes on for any time, and its members come and go. Afterwards the others may
//! know none of those that are there, and gossip counts only among members that know each other. So
//! a full member joins once more where it is not known, and the states merge as any others do:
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

    /// Returns whether no decision is taken between this side and a member that is cut off: it is
    /// of another data centre, or only newcomers of its own are here.
    pub(super) fn is_beyond_decision(&self, node: &UniqueAddress) -> bool {
        let mut is_guest =
            self.has_other_centres() && self.own_status().is_some_and(MemberStatus::is_entering);
        for other in self.others_within_reach() {
            is_guest &= other.node() == node || !self.is_near(other) || !has_vote(other);
        }
        is_guest || self.gossip.member(node).is_some_and(|it| !self.is_near(it))
    }

    /// Returns whether a member of another data centre has this state, and is in touch with all of
    /// this one that have it: then each of them hears what the others know.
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

    /// Returns whether a node that has proved to be of this cluster may be in another data centre,
    /// and not have heard of this node.
    pub(super) fn may_be_far(&self, node: &UniqueAddress) -> bool {
        match self.gossip.member(node) {
            Some(member) => !self.is_near(member) && !member.status().is_ending(),
            None => {
                let had_others = self.far_loss_at.is_some() || self.has_other_centres();
                had_others && !self.gossip.has_tombstone(node)
            }
        }
    }

    /// Returns whether the side of such a node may be about to merge with this one, so that neither
    /// has to give itself up.
    pub(super) fn is_bridging_to(&self, now: Instant, node: &UniqueAddress) -> bool {
        self.far_loss_at.is_some_and(|at| now < at + BRIDGING) && self.may_be_far(node)
    }

    /// Takes the question of such a node, and asks back: each has to join the other. A newcomer
    /// that reaches no full member can make no room for it, and begins anew instead.
    pub(super) fn meet_far_stranger(&mut self, now: Instant, node: &UniqueAddress) {
        let is_new = self.own_status().is_some_and(MemberStatus::is_entering);
        if is_new && !self.others_within_reach().any(has_vote) {
            self.down_own("it reaches no full member, and others have gone on without it");
        } else if !self.gossip.contains(node) && self.may_warn(now, node) {
            self.ask_stranger(node.address().clone());
        }
    }

    /// Notes when a member of another data centre was last declared dead, or removed.
    pub(super) fn note_far_losses(&mut self, now: Instant) {
        let is_lost = |before: &Member| {
            let present = self.gossip.member(before.node()).map(Member::status);
            present != Some(before.status()) && present.is_none_or(|it| it == MemberStatus::Down)
        };
        if self.reported.members.values().any(|it| !self.is_near(it) && is_lost(it)) {
            self.far_loss_at = Some(now);
        }
    }

    /// Takes a node that is no member for the next incarnation of a silent one at its address. Who
    /// has never had a link to that one learns it in no other way.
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

    /// Has singletons wait for who has replaced a member that was lost with its data centre: it may
    /// be a member there already, with others that are not known here.
    pub(super) fn await_successor(&mut self, now: Instant, former: &UniqueAddress) {
        if self.is_in_lost_centre(former) {
            let next = UniqueAddress::new(former.address().clone(), Uid::new(0));
            self.unwarned.insert(next, now + BRIDGING);
        }
    }

    /// Returns the full members of the data centre of a node if they have all said that they have
    /// left. Nobody else is there to tell of it.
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

    /// Returns what comes of it that members cannot be reached, where there are several data
    /// centres. One that is lost says nothing new, and has a line for all its members.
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
                // A cut between two other data centres is for these to tell of.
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

/// Time in which data centres that reach each other again get to know their new members.
const BRIDGING: Duration = Duration::from_secs(15);
