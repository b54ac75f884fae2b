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
        self.rounds.gossip = Some(now + self.gossip_delay());
    }

    /// Brings the next gossip round forward if there are changes to spread.
    pub(super) fn expedite_gossip(&mut self, now: Instant) {
        let soon = now + self.gossip_delay();
        self.rounds.gossip = self.rounds.gossip.map(|due| due.min(soon));
    }

    /// Immediately sends the full state to `count` random reachable members.
    pub(super) fn gossip_to_some(&mut self, count: usize) {
        let targets: Vec<_> = self.reachable_peers().map(Member::node).cloned().collect();
        for target in self.rng.choose_multiple(targets, count) {
            self.send_queue.push(PendingSend::State(target));
        }
    }

    pub(super) fn process_status(&mut self, now: Instant, status: &Status) {
        match self.receiver().compare(status) {
            Ok(exchange) => self.continue_exchange(exchange, status.from.clone()),
            Err(refusal) => self.refuse_gossip(now, &status.from, &refusal),
        }
    }

    pub(super) fn process_state(&mut self, now: Instant, envelope: Envelope) {
        let from = envelope.from.clone();
        let is_farewell = envelope.gossip.confirms_exit(&from);
        let mut receiver = self.receiver();
        if self.gossip.has_seen(&self.own) && envelope.gossip.clock == *self.gossip.clock() {
            // The mark exists already, and the sender may lack it.
            receiver.mark = self.undeferred_mark();
        }
        // Also withhold the seen mark on the state that first shows this node as `Exiting`. The
        // mark would signal that the handoff is complete.
        let is_exiting = envelope.gossip.index_if_exiting(&self.own).is_some();
        if is_exiting && self.termination.handoff_done_at.is_none() {
            receiver.mark = OwnMark::Withhold;
        }
        match receiver.receive(envelope) {
            Ok(received) if self.discards_state_after_pause(&received.gossip) => {}
            Ok(received) => {
                self.finished_members.extend(is_farewell.then(|| from.clone()));
                if received.gossip != self.gossip {
                    self.gossip = received.gossip;
                    self.is_changed = true;
                }
                self.owe_mark(&from);
                self.continue_exchange(received.reply, from);
            }
            Err(refusal) => self.refuse_gossip(now, &from, &refusal),
        }
    }

    /// Answers a heartbeat. A removed node is sent the state instead, to inform the node of its
    /// removal.
    ///
    /// Membership challenges are always answered, because the sender may belong to another side of
    /// this cluster that survived separately.
    pub(super) fn process_heartbeat(&mut self, now: Instant, beat: &Beat) {
        if self.gossip.has_tombstone(&beat.from) && !beat.is_proof() {
            self.refusals.record(RefusedPdu::UnknownSender);
            self.notify_with_state(now, &beat.from);
        } else {
            self.heartbeats.handle_beat(now, &beat.from, beat.sequence);
        }
    }

    /// Sends the state to a node with an outdated view, at most once per gossip round.
    pub(super) fn notify_with_state(&mut self, now: Instant, to: &UniqueAddress) {
        if self.try_notify(now, to) {
            self.send_queue.push(PendingSend::State(to.clone()));
        }
    }

    /// Rate-limits notices about membership mismatches to one per peer and gossip interval. Returns
    /// whether a notice may be sent to `to` now, and records the notice if so.
    pub(super) fn try_notify(&mut self, now: Instant, to: &UniqueAddress) -> bool {
        let is_recent = |at: &Instant| now < *at + self.settings.gossip_interval;
        if self.notice_times.len() >= MAX_NOTIFIED_PEERS {
            self.notice_times.retain(|_, at| is_recent(at));
        }
        if self.notice_times.get(to).is_some_and(is_recent)
            || self.notice_times.len() >= MAX_NOTIFIED_PEERS
        {
            return false;
        }
        self.notice_times.insert(to.clone(), now);
        true
    }

    pub(super) fn send(&mut self, to: &UniqueAddress, pdu: MembershipPdu) {
        self.send_queue.push(PendingSend::Pdu(to.address().clone(), pdu));
    }

    /// Builds the PDU for a pending send from the current state. Returns `None` if the PDU needs a
    /// cluster id and this node is not in a cluster.
    pub(super) fn build_transmit(&self, entry: PendingSend) -> Option<Transmit> {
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
        Receiver { own: &self.own, local: &self.gossip, mark: self.seen_mark() }
    }

    fn continue_exchange(&mut self, exchange: Exchange, to: UniqueAddress) {
        match exchange {
            Exchange::Nothing => {}
            Exchange::SendStatus => self.send_queue.push(PendingSend::Status(to)),
            Exchange::SendState => self.send_queue.push(PendingSend::State(to)),
        }
    }

    fn refuse_gossip(&mut self, now: Instant, from: &UniqueAddress, refusal: &Refusal) {
        self.refusals.record(refusal.into());
        if *refusal == Refusal::BuriesMe {
            self.record_removal_report(now, from);
        }
    }

    /// Records a report that this node was removed. Ends the membership once two members, or all
    /// reachable members, have reported the removal.
    pub(super) fn record_removal_report(&mut self, now: Instant, from: &UniqueAddress) {
        self.termination.removal_witnesses.insert(from.clone());
        let is_alive = |member: &&Member| member.status() != MemberStatus::Down;
        let needed = self.reachable_peers().filter(is_alive).count().min(REQUIRED_WITNESSES);
        if self.termination.removal_witnesses.len() >= needed {
            self.stop(now, StopCause::Removed);
        }
    }

    /// Returns the delay until the next gossip round. While changes are spreading, the delay
    /// shrinks to a third of the interval, unless the host is too slow to keep up.
    fn gossip_delay(&self) -> Duration {
        let is_down = |member: &Member| member.status() == MemberStatus::Down;
        let is_spreading = self.gossip.seen().count() * 2 < self.gossip.member_count();
        if is_spreading || self.gossip.members().any(is_down) {
            let interval = self.settings.gossip_interval;
            (interval / 3).max(self.rounds.late_by).min(interval)
        } else {
            self.settings.gossip_interval
        }
    }

    /// Chooses the gossip target: usually a member of the local data centre that has not seen this
    /// version, and occasionally a member of another data centre.
    fn choose_target(&mut self) -> Option<UniqueAddress> {
        if let Some(remote) = self.choose_remote_target() {
            return Some(remote);
        }
        let mut rng = self.rng.fork();
        let prefers_unseen = rng.f64() < unseen_preference(self.gossip.member_count());
        let local = self.reachable_peers().filter(|member| self.is_in_local_centre(member));
        let local: Vec<_> = local.map(Member::node).collect();
        let unseen: Vec<_> =
            local.iter().filter(|node| !self.gossip.has_seen(node)).copied().collect();
        let candidates = if prefers_unseen && !unseen.is_empty() { unseen } else { local };
        let index = rng.usize(..candidates.len().max(1));
        candidates.get(index).map(|node| (*node).clone())
    }

    /// Occasionally chooses one of the oldest members of another data centre, if this node is among
    /// the oldest in its own data centre.
    fn choose_remote_target(&mut self) -> Option<UniqueAddress> {
        let centres = centres::other_centres(&self.gossip, self.profile.data_centre());
        let mut rng = self.rng.fork();
        let centre = *centres.get(rng.usize(..centres.len().max(1)))?;
        let is_speaker = self.speakers(self.profile.data_centre()).any(|node| *node == self.own);
        let local_count =
            self.gossip.members().filter(|member| self.is_in_local_centre(member)).count();
        let is_reachable =
            |node: &&UniqueAddress| self.gossip.reachability().is_reachable_from(&self.own, node);
        let oldest: Vec<_> = self.speakers(centre).filter(is_reachable).cloned().collect();
        if is_speaker && rng.f64() < cross_centre_probability(local_count) {
            rng.choice(oldest)
        } else {
            None
        }
    }

    /// Returns the oldest members of a data centre, which gossip with the other data centres.
    fn speakers<'a>(&'a self, centre: &Label) -> impl Iterator<Item = &'a UniqueAddress> + use<'a> {
        centres::monitors(&self.gossip, centre).map(Member::node)
    }

    pub(super) fn is_in_local_centre(&self, member: &Member) -> bool {
        member.profile().data_centre() == self.profile.data_centre()
    }

    /// Returns the other members that this node can reach directly.
    pub(super) fn reachable_peers(&self) -> impl Iterator<Item = &Member> {
        let reachability = self.gossip.reachability();
        self.gossip.members().filter(move |member| {
            let node = member.node();
            *node != self.own && reachability.is_reachable_from(&self.own, node)
        })
    }
}

/// Returns the probability that a round targets another data centre. The probability is higher when
/// the local data centre has few members.
fn cross_centre_probability(local_count: usize) -> f64 {
    let missing = SMALL_CENTRE_SIZE.saturating_sub(local_count) as f64;
    (missing / 4.0).max(CROSS_CENTRE_PROBABILITY)
}

/// Returns the probability of preferring a target that has not seen the current version.
///
/// The probability falls from 0.8 at 400 members to 0.08 at 1,200 members. In a large cluster, all
/// informed members would otherwise target the same few nodes.
fn unseen_preference(members: usize) -> f64 {
    let excess = members.clamp(SMALL_CLUSTER_SIZE, LARGE_CLUSTER_SIZE) - SMALL_CLUSTER_SIZE;
    let fraction = excess as f64 / (LARGE_CLUSTER_SIZE - SMALL_CLUSTER_SIZE) as f64;
    MAX_UNSEEN_PREFERENCE - fraction * (MAX_UNSEEN_PREFERENCE - MIN_UNSEEN_PREFERENCE)
}

const MAX_UNSEEN_PREFERENCE: f64 = 0.8;
const MIN_UNSEEN_PREFERENCE: f64 = 0.08;
const SMALL_CLUSTER_SIZE: usize = 400;
const LARGE_CLUSTER_SIZE: usize = 1_200;
/// The probability that a round targets another data centre, if the local data centre has enough
/// members.
const CROSS_CENTRE_PROBABILITY: f64 = 0.2;
/// The data centre size from which [`CROSS_CENTRE_PROBABILITY`] applies.
const SMALL_CENTRE_SIZE: usize = 5;
/// The number of members that must report this node's removal before the report is believed.
const REQUIRED_WITNESSES: usize = 2;
/// The maximum number of peers tracked by `try_notify`. Further peers receive no notice while the
/// table is full.
const MAX_NOTIFIED_PEERS: usize = 1_024;

#[cfg(test)]
mod tests {
    use super::unseen_preference;

    #[test]
    fn unseen_preference_falls_between_400_and_1200_members() {
        let table = [(2, 0.8), (400, 0.8), (800, 0.44), (1_200, 0.08), (5_000, 0.08)];
        for (members, expected) in table {
            assert!((unseen_preference(members) - expected).abs() < 1e-9, "{members}");
        }
    }
}
