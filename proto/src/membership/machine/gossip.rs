//! Gossip dissemination: round scheduling, target selection and processing of received gossip.

use std::time::{Duration, Instant};

use super::{Membership, Transmit};
use crate::address::UniqueAddress;
use crate::membership::centres;
use crate::membership::event::StopCause;
use crate::membership::exchange::{Envelope, Exchange, Receiver, Refusal, Status, Version};
use crate::membership::gossip::{GossipForm, OwnMark};
use crate::membership::member::{Member, MemberStatus};
use crate::membership::pdu::{Beat, MembershipPdu};
use crate::membership::profile::Label;
use crate::membership::refusals::RefusedPdu;
use crate::membership::send_queue::PendingSend;

impl Membership {
    /// Runs a gossip round if due, sending the local state version to one member.
    pub(super) fn gossip_if_due(&mut self, now: Instant) {
        let Some(due) = self.rounds.gossip.filter(|due| self.is_member() && *due <= now) else {
            return;
        };
        self.rounds.late_by = now.saturating_duration_since(due);
        if let Some(target) = self.choose_target() {
            self.send_queue.push(PendingSend::Status(target));
        }
        self.rounds.gossip = Some(now + self.gossip_pause());
    }

    /// Brings the next gossip round forward if there are changes to spread.
    pub(super) fn hasten_gossip(&mut self, now: Instant) {
        let soon = now + self.gossip_pause();
        self.rounds.gossip = self.rounds.gossip.map(|due| due.min(soon));
    }

    /// Immediately sends the full state to `count` random reachable members.
    pub(super) fn gossip_to_some(&mut self, count: usize) {
        let targets: Vec<_> = self.others_within_reach().map(Member::node).cloned().collect();
        for target in self.rng.choose_multiple(targets, count) {
            self.send_queue.push(PendingSend::State(target));
        }
    }

    pub(super) fn take_status(&mut self, now: Instant, status: &Status) {
        match self.receiver().compare(status) {
            Ok(exchange) => self.answer(exchange, status.from.clone()),
            Err(refusal) => self.refuse_gossip(now, &status.from, &refusal),
        }
    }

    pub(super) fn take_state(&mut self, now: Instant, envelope: Envelope) {
        let from = envelope.from.clone();
        let is_farewell = envelope.gossip.is_farewell(&from);
        let mut receiver = self.receiver();
        // Also withhold the seen mark on the state that first shows this node as `Exiting`. The
        // mark would signal that the handoff is complete.
        let is_exiting = envelope.gossip.place_if_exiting(&self.own).is_some();
        if is_exiting && self.ending.duties_done_at.is_none() {
            receiver.mark = OwnMark::Withhold;
        }
        match receiver.receive(envelope) {
            Ok(received) if self.doubts_state(&received.gossip) => {}
            Ok(received) => {
                self.ended.extend(is_farewell.then(|| from.clone()));
                if received.gossip != self.gossip {
                    self.gossip = received.gossip;
                    self.is_changed = true;
                }
                self.answer(received.reply, from);
            }
            Err(refusal) => self.refuse_gossip(now, &from, &refusal),
        }
    }

    /// Answers a heartbeat. A removed node is sent the state instead, to inform the node of its
    /// removal.
    ///
    /// Membership challenges are always answered, because the sender may belong to another side of
    /// this cluster that survived separately.
    pub(super) fn take_beat(&mut self, now: Instant, beat: &Beat) {
        if self.gossip.has_tombstone(&beat.from) && !beat.is_proof() {
            self.refusals.note(RefusedPdu::UnknownSender);
            self.tell_state(now, &beat.from);
        } else {
            self.heartbeats.handle_beat(now, &beat.from, beat.sequence);
        }
    }

    /// Sends the state to a node with an outdated view, at most once per gossip round.
    pub(super) fn tell_state(&mut self, now: Instant, to: &UniqueAddress) {
        if self.may_warn(now, to) {
            self.send_queue.push(PendingSend::State(to.clone()));
        }
    }

    /// Rate-limits notices about membership mismatches to one per peer and gossip interval. Returns
    /// whether a notice may be sent to `to` now, and records the notice if so.
    pub(super) fn may_warn(&mut self, now: Instant, to: &UniqueAddress) -> bool {
        let is_recent = |at: &Instant| now < *at + self.settings.gossip_interval;
        if self.warned.len() >= MOST_WARNED {
            self.warned.retain(|_, at| is_recent(at));
        }
        if self.warned.get(to).is_some_and(is_recent) || self.warned.len() >= MOST_WARNED {
            return false;
        }
        self.warned.insert(to.clone(), now);
        true
    }

    pub(super) fn send(&mut self, to: &UniqueAddress, pdu: MembershipPdu) {
        self.send_queue.push(PendingSend::Pdu(to.address().clone(), pdu));
    }

    /// Builds the PDU for a pending send from the current state. Returns `None` if the PDU needs a
    /// cluster id and this node is not in a cluster.
    pub(super) fn transmit_of(&self, entry: PendingSend) -> Option<Transmit> {
        let from = self.own.clone();
        let gossip = || Box::new(GossipForm::from(&self.gossip));
        let (to, pdu) = match entry {
            PendingSend::Pdu(to, pdu) => return Some(Transmit { to, pdu }),
            PendingSend::Welcome(to) => {
                let cluster = self.cluster?;
                (to, MembershipPdu::Welcome { from, cluster, gossip: gossip() })
            }
            PendingSend::Status(to) => {
                let version = Version::of(&self.gossip);
                (to, MembershipPdu::Status(Status { from, cluster: self.cluster?, version }))
            }
            PendingSend::State(to) => {
                let cluster = self.cluster?;
                let envelope = Envelope { from, to: to.clone(), cluster, gossip: gossip() };
                (to, MembershipPdu::Gossip(envelope))
            }
        };
        Some(Transmit { to: to.address().clone(), pdu })
    }

    fn receiver(&self) -> Receiver<'_> {
        Receiver { own: &self.own, local: &self.gossip, mark: self.mark() }
    }

    fn answer(&mut self, exchange: Exchange, to: UniqueAddress) {
        match exchange {
            Exchange::Nothing => {}
            Exchange::SendStatus => self.send_queue.push(PendingSend::Status(to)),
            Exchange::SendState => self.send_queue.push(PendingSend::State(to)),
        }
    }

    fn refuse_gossip(&mut self, now: Instant, from: &UniqueAddress, refusal: &Refusal) {
        self.refusals.note(refusal.into());
        if *refusal == Refusal::BuriesMe {
            self.hear_of_removal(now, from);
        }
    }

    /// Records a report that this node was removed. Ends the membership once two members, or all
    /// reachable members, have reported the removal.
    pub(super) fn hear_of_removal(&mut self, now: Instant, from: &UniqueAddress) {
        self.ending.witnesses.insert(from.clone());
        let is_alive = |member: &&Member| member.status() != MemberStatus::Down;
        let needed = self.others_within_reach().filter(is_alive).count().min(ENOUGH_WITNESSES);
        if self.ending.witnesses.len() >= needed {
            self.stop(now, StopCause::Removed);
        }
    }

    /// Returns the delay until the next gossip round. While changes are spreading, the delay
    /// shrinks to a third of the interval, unless the host is too slow to keep up.
    fn gossip_pause(&self) -> Duration {
        let is_down = |member: &Member| member.status() == MemberStatus::Down;
        let is_news = self.gossip.seen().count() * 2 < self.gossip.member_count();
        if is_news || self.gossip.members().any(is_down) {
            let interval = self.settings.gossip_interval;
            (interval / 3).max(self.rounds.late_by).min(interval)
        } else {
            self.settings.gossip_interval
        }
    }

    /// Chooses the gossip target: usually a member of the local data centre that has not seen this
    /// version, and occasionally a member of another data centre.
    fn choose_target(&mut self) -> Option<UniqueAddress> {
        if let Some(far) = self.choose_far_target() {
            return Some(far);
        }
        let mut rng = self.rng.fork();
        let prefers_unseen = rng.f64() < preference(self.gossip.member_count());
        let near = self.others_within_reach().filter(|m| self.is_near(m));
        let near: Vec<_> = near.map(Member::node).collect();
        let unseen: Vec<_> =
            near.iter().filter(|node| !self.gossip.has_seen(node)).copied().collect();
        let choice = if prefers_unseen && !unseen.is_empty() { unseen } else { near };
        let place = rng.usize(..choice.len().max(1));
        choice.get(place).map(|node| (*node).clone())
    }

    /// Occasionally chooses one of the oldest members of another data centre, if this node is among
    /// the oldest in its own data centre.
    fn choose_far_target(&mut self) -> Option<UniqueAddress> {
        let far = centres::others(&self.gossip, self.profile.data_centre());
        let mut rng = self.rng.fork();
        let far = *far.get(rng.usize(..far.len().max(1)))?;
        let is_speaker = self.speakers(self.profile.data_centre()).any(|node| *node == self.own);
        let near = self.gossip.members().filter(|member| self.is_near(member)).count();
        let is_valid =
            |node: &&UniqueAddress| self.gossip.reachability().is_reachable_from(&self.own, node);
        let oldest: Vec<_> = self.speakers(far).filter(is_valid).cloned().collect();
        if is_speaker && rng.f64() < far_chance(near) { rng.choice(oldest) } else { None }
    }

    /// Returns the oldest members of a data centre, which gossip with the other data centres.
    fn speakers<'a>(&'a self, centre: &Label) -> impl Iterator<Item = &'a UniqueAddress> + use<'a> {
        centres::speakers(&self.gossip, centre).map(Member::node)
    }

    pub(super) fn is_near(&self, member: &Member) -> bool {
        member.profile().data_centre() == self.profile.data_centre()
    }

    /// Returns the other members that this node can reach directly.
    pub(super) fn others_within_reach(&self) -> impl Iterator<Item = &Member> {
        let reachability = self.gossip.reachability();
        self.gossip.members().filter(move |member| {
            let node = member.node();
            *node != self.own && reachability.is_reachable_from(&self.own, node)
        })
    }
}

/// Returns the probability that a round targets another data centre. The probability is higher when
/// the local data centre has few members.
fn far_chance(near: usize) -> f64 {
    let missing = FEW_NEAR.saturating_sub(near) as f64;
    (missing / 4.0).max(FAR_CHANCE)
}

/// Returns the probability of preferring a target that has not seen the current version.
///
/// The probability falls from 0.8 at 400 members to 0.08 at 1,200 members. In a large cluster, all
/// informed members would otherwise target the same few nodes.
fn preference(members: usize) -> f64 {
    let beyond = members.clamp(FEW_MEMBERS, MANY_MEMBERS) - FEW_MEMBERS;
    let part = beyond as f64 / (MANY_MEMBERS - FEW_MEMBERS) as f64;
    PREFERENCE - part * (PREFERENCE - LEAST_PREFERENCE)
}

const PREFERENCE: f64 = 0.8;
const LEAST_PREFERENCE: f64 = 0.08;
const FEW_MEMBERS: usize = 400;
const MANY_MEMBERS: usize = 1_200;
/// The probability that a round targets another data centre, if the local data centre has enough
/// members.
const FAR_CHANCE: f64 = 0.2;
/// The data centre size from which [`FAR_CHANCE`] applies.
const FEW_NEAR: usize = 5;
/// The number of members that must report this node's removal before the report is believed.
const ENOUGH_WITNESSES: usize = 2;
/// The maximum number of peers tracked by `may_warn`. Further peers receive no notice while the
/// table is full.
const MOST_WARNED: usize = 1_024;

#[cfg(test)]
mod tests {
    use super::preference;

    #[test]
    fn the_preference_falls_from_400_members_to_1_200() {
        let table = [(2, 0.8), (400, 0.8), (800, 0.44), (1_200, 0.08), (5_000, 0.08)];
        for (members, expected) in table {
            assert!((preference(members) - expected).abs() < 1e-9, "{members}");
        }
    }
}
