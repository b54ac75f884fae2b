//! Nodes that are no members, and that an operator may want to be: [`Missing`] ones, and those that
//! are turned away.

use std::time::{Duration, Instant};

use super::joining::MOST_REFUSED;
use super::renewing::MOST_LOST;
use super::{Membership, Phase};
use crate::address::Address;
use crate::membership::downing::{View, ViewStatus};
use crate::membership::event::{JoinRefusal, StopCause};
use crate::membership::explain::Missing;
use crate::membership::member::MemberStatus;
use crate::membership::pdu::{Admission, MembershipPdu};
use crate::membership::returning::Returning;
use crate::membership::sets::set_of;
use crate::membership::shared::SharedSettings;

/// The last question of a node with other settings.
#[derive(Debug, Clone)]
pub(super) struct TurnedAway {
    at: Instant,
    why: JoinRefusal,
    contrast: Option<String>,
}

impl Membership {
    /// Notes each question of a node that is not let in as it is. Who is full is not at fault, and
    /// who was removed begins anew.
    pub(super) fn note_turned_away(
        &mut self,
        now: Instant,
        joiner: &Address,
        why: Option<&JoinRefusal>,
        settings: &SharedSettings,
    ) {
        self.turned_away.retain(|_, it| now < it.at + ASKS_AGAIN_WITHIN);
        let Some(why @ JoinRefusal::Settings { .. }) = why else {
            self.turned_away.remove(joiner);
            return;
        };
        if self.turned_away.len() < MOST_REFUSED || self.turned_away.contains_key(joiner) {
            let contrast = settings.contrast(&self.shared);
            self.turned_away
                .insert(joiner.clone(), TurnedAway { at: now, why: why.clone(), contrast });
        }
    }

    /// Notes who does not let this node in: another member in place of one that says so no more, as
    /// it may be outside itself.
    pub(super) fn note_refusing(&mut self, now: Instant, pdu: &MembershipPdu) {
        let MembershipPdu::InitJoinAck {
            from, admission: Admission::Incompatible { names }, ..
        } = pdu
        else {
            return;
        };
        let is_awaited = self.is_awaited(pdu);
        let Some((by, JoinRefusal::Settings { names: known })) = self.refused.get_mut(&self.own)
        else {
            return;
        };
        let is_over = self.refused_at.is_none_or(|at| now >= at + REFUSES_AGAIN_WITHIN);
        if is_awaited && names == known && (by == from || is_over) {
            by.clone_from(from);
            self.refused_at = Some(now);
        }
    }

    /// Returns whether a refusal of this node may still hold: who has refused it may be gone, and
    /// the cluster too.
    pub(super) fn is_still_refused(&self, now: Instant) -> bool {
        let holds = REFUSES_AGAIN_WITHIN + 5 * self.settings.join.ask_interval;
        self.phase == Phase::Joining && self.refused_at.is_none_or(|at| now < at + holds)
    }

    /// Returns who asks in vain to be let in.
    pub(super) fn turned_away(&self, now: Instant) -> Vec<(Address, JoinRefusal)> {
        let still_asks = |joiner: &Address, at: Instant| {
            let mut former = self.gossip.members_at(joiner);
            now < at + ASKS_AGAIN_WITHIN && former.all(|it| it.status() == MemberStatus::Down)
        };
        let lately = self.turned_away.iter().filter(|(joiner, it)| still_asks(joiner, it.at));
        lately.map(|(joiner, it)| (joiner.clone(), it.why.clone())).collect()
    }

    /// Returns which values they have in place of the cluster's.
    pub(super) fn contrasts(&self) -> Vec<(Address, String)> {
        let mut all = Vec::new();
        for (joiner, question) in &self.turned_away {
            if let Some(contrast) = &question.contrast {
                all.push((joiner.clone(), contrast.clone()));
            }
        }
        all
    }

    /// Returns the seeds that may be in another cluster: those that were never members with this
    /// node, as far as it knows, and that not only an order has named. Of a node that is a member
    /// alone, all others but those that have left it in order.
    #[must_use]
    pub fn seeds_elsewhere(&self) -> Vec<Address> {
        if !self.is_member() {
            return Vec::new();
        }
        let is_alone = self.gossip.member_count() <= 1;
        let was_removed = |seed: &Address| {
            self.gossip.tombstones().any(|(removed, _)| is_same_place(removed.address(), seed))
        };
        // Of one that was removed before this node came, nobody may be left who knows why.
        let is_known = |seed: &Address| match is_alone {
            true => !self.lost.contains(seed) && self.has_met(seed) && was_removed(seed),
            false => self.has_met(seed) || self.joiner.is_only_told(seed),
        };
        self.joiner.other_seeds().filter(|seed| !is_known(seed)).cloned().collect()
    }

    /// Returns whom this node looks for besides its members: its seeds, and members that were lost.
    pub fn known_elsewhere(&self) -> impl Iterator<Item = &Address> {
        self.joiner.other_seeds().chain(&self.lost)
    }

    /// Returns where members were removed lately: who has left in order may be started again apart
    /// from its cluster, as with itself as its only seed. Later it is gone for good, and nobody
    /// should go on dialling it.
    pub(super) fn left_lately(&self, now: Instant) -> impl Iterator<Item = &Address> {
        let since = self.removal_time(now).minus(SOUGHT_FOR);
        let lately = self.gossip.tombstones().filter(move |(_, removed)| *removed >= since);
        lately.map(|(node, _)| node.address())
    }

    /// Returns whether a member of this cluster was at an address, as far as is remembered.
    pub(super) fn was_member(&self, node: &Address) -> bool {
        self.gossip.tombstones().any(|(removed, _)| removed.address() == node)
    }

    /// Remembers which seeds are members: that they were removed is forgotten after a day.
    pub(super) fn note_met_seeds(&mut self) {
        let met = self.joiner.other_seeds().filter(|seed| self.has_met(seed)).cloned().collect();
        self.met_seeds = met;
    }

    /// Remembers that a member which was removed was a seed.
    pub(super) fn note_removed_seed(&mut self, node: &Address) {
        let is_it = |seed: &&Address| is_same_place(seed, node);
        self.met_seeds.extend(self.joiner.other_seeds().filter(is_it).cloned());
    }

    /// Returns whether a node is or was a member with this one, also in its former cluster.
    fn has_met(&self, node: &Address) -> bool {
        let former = self.joiner.before().into_iter().flat_map(Returning::former);
        let members = self.gossip.members().map(|member| member.node().address());
        self.met_seeds.contains(node) || members.chain(former).any(|it| is_same_place(it, node))
    }

    /// Notes that a node has shut down in order, if it was on its way from this node's former
    /// cluster to the next one: it leaves no trace in either.
    pub(super) fn note_departed(&mut self, node: &Address) {
        let is_between = match self.phase {
            Phase::Stopped(StopCause::Merged) => self.gossip.members_at(node).next().is_some(),
            // Where nodes end with their membership, a goodbye is no sign of anybody's will.
            _ => !self.is_former_remembered && self.lost.contains(node),
        };
        if is_between && self.departed.len() < MOST_LOST && !self.departed.contains(node) {
            self.departed.push(node.clone());
        }
    }

    /// Returns who was with this node before its cluster was formed anew, and has not been in that
    /// one.
    ///
    /// In a cluster that has gone on, all know who was declared dead. Who has come from the same
    /// host, at a port that none of them had, is one of those that were there, started again.
    pub(super) fn missing(&self, now: Instant) -> Vec<Missing> {
        // Those of one that goes on are not missing: it has a line of its own.
        let is_new = |former: &&Returning| {
            Some(former.cluster()) != self.cluster && !self.hears_of(now, former.cluster())
        };
        let former = self.joiner.before().filter(is_new).filter(|_| self.is_member());
        let (Some(former), Some(joined)) = (former, self.joined_at) else { return Vec::new() };
        // Who takes longer to come back than a crash to be found is missed; at once who is silent
        // when an order has ended the wait for it.
        let age = now.saturating_duration_since(joined);
        let is_early = age < self.detection_time();
        if is_early && !self.joiner.was_told_to_form || age >= MISSED_FOR {
            return Vec::new();
        }
        let members = self.gossip.members().map(|member| member.node().address());
        let removed = self.gossip.tombstones().map(|(removed, _)| removed.address());
        let mut here = set_of(members.chain(removed));
        let mut missing: Vec<_> = former
            .former()
            .filter(|node| !here.contains(node) && !self.departed.contains(node))
            .collect();
        missing.retain(|node| !is_early || !self.joiner.has_heard(now, node));
        // Nobody misses who was told to leave, or had not come up.
        let views = self.former.iter().flat_map(View::members).chain(&self.former_leavers);
        for member in views {
            let is_unmissed = matches!(member.status, ViewStatus::Leaving | ViewStatus::Exiting)
                || member.up_number == u64::MAX
                || self.former_leavers.contains(member);
            missing.retain(|node| !is_unmissed || *node != member.address.address());
        }
        // Who was about to come up there may have moved, and its old address was not removed yet.
        let known = self.former.iter().chain(&self.former_centres).flat_map(View::members);
        let settled: Vec<_> = known.filter(|member| !member.status.is_arriving()).collect();
        here.retain(|node| !settled.iter().any(|member| member.address.address() == *node));
        for newcomer in here {
            if let Some(place) = missing.iter().position(|node| node.host() == newcomer.host()) {
                missing.remove(place);
            }
        }
        let missing = missing.into_iter();
        missing.map(|node| Missing { node: node.clone(), over_in: MISSED_FOR - age }).collect()
    }
}

/// Returns whether two addresses are of one node: while a cluster moves to another network, its
/// seeds are listed by both.
pub(super) fn is_same_place(one: &Address, other: &Address) -> bool {
    (one.host(), one.port()) == (other.host(), other.port())
}

/// Time within which a node that was refused has asked again, if it still wants in: twice the
/// longest pause between two dials over a long way.
const ASKS_AGAIN_WITHIN: Duration = Duration::from_secs(60);
/// Time within which a member that does not let this node in says so again: some rounds of its
/// questions.
const REFUSES_AGAIN_WITHIN: Duration = Duration::from_secs(5);
/// How long it is looked whether a member that was removed has been started again.
const SOUGHT_FOR: Duration = Duration::from_secs(60);
/// How long a former member is missed: somebody who is called has come by then.
const MISSED_FOR: Duration = Duration::from_secs(15 * 60);
