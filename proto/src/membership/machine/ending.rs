//! The end of this node's membership: after it has left, as a downed node, or because the others
//! have removed it.

use std::collections::BTreeSet;
use std::time::Instant;

use super::{Membership, Phase, Rounds};
use crate::address::UniqueAddress;
use crate::membership::event::{ClusterEvent, StopCause};
use crate::membership::gossip::OwnMark;
use crate::membership::member::{Member, MemberStatus};
use crate::membership::pdu::MembershipPdu;
use crate::membership::refusals::RefusedPdu;

/// How far the end of this node's membership is.
#[derive(Debug, Default)]
pub(super) struct OwnEnd {
    /// When the duties of this Exiting node were ended.
    pub(super) duties_done_at: Option<Instant>,
    /// Whether a member that is Up has seen that this node is Exiting.
    is_exit_known: bool,
    /// The leader's rounds since this node is Down; none while it is not.
    pub(super) rounds_while_down: Option<u32>,
    /// Members that say that this node was removed.
    pub(super) witnesses: BTreeSet<UniqueAddress>,
    /// Whether the last event, Stopped, was reported.
    is_reported: bool,
}

impl Membership {
    /// Notes that the duties of this Exiting node are ended; without any effect in other phases, or
    /// a second time.
    ///
    /// The node goes once a member that stays has seen that it is Exiting. Its last acts may have
    /// been those of a leader, and who leads next must know them; nor must it be mistaken for a
    /// node that has crashed.
    pub fn handle_exit_done(&mut self, now: Instant) {
        if self.phase != Phase::Exiting || self.ending.duties_done_at.is_some() {
            return;
        }
        self.ending.duties_done_at = Some(now);
        self.gossip.mark_seen(&self.own, OwnMark::Give);
        self.gossip_to_some(FAREWELLS);
        self.settle(now);
    }

    /// Notes that a member has said goodbye: it has gone in order, and nobody has to wait for it.
    ///
    /// Where all leave at once, the last one may not have heard how far the others are. It takes
    /// them to be Exiting then, as they were before they went.
    pub fn handle_goodbye(&mut self, now: Instant, node: &UniqueAddress) {
        self.unwarned.remove(node);
        let status = self.gossip.member(node).map(Member::status);
        self.note_departed(node.address());
        let is_going = |status| matches!(status, MemberStatus::Leaving | MemberStatus::Exiting);
        // Who stays hears it from those who have seen the other one go.
        let goes_too = self.is_member() && self.own_status().is_some_and(is_going);
        if !goes_too || !status.is_some_and(is_going) {
            return;
        }
        // Refused for one that is Exiting already.
        let is_news = self.gossip.advance(node, MemberStatus::Exiting).is_ok();
        self.terminate(node);
        if is_news {
            self.stamp();
        }
        self.settle(now);
    }

    /// Ends the membership of an Exiting node that has nothing left to do, if the others know or
    /// cannot be told.
    pub(super) fn stop_if_exit_is_seen(&mut self, now: Instant) {
        if self.phase != Phase::Exiting {
            return;
        }
        let is_needed = self.is_needed_by_those_that_stay();
        let Some(since) = self.ending.duties_done_at else { return };
        let waited = now.saturating_duration_since(since);
        // By then they have decided, also if the cut has ended and links take a while.
        if is_needed && waited < self.detection_time().saturating_add(self.stable_after() * 3 / 2) {
            return;
        }
        if !self.is_exit_seen() && waited < self.settings.gossip_interval * MOST_FAREWELL_ROUNDS {
            return;
        }
        for leader in self.next_leaders() {
            self.send(&leader, MembershipPdu::ExitingConfirmed { node: self.own.clone() });
        }
        self.stop(now, StopCause::Left);
    }

    /// Ends the membership of a node that leaves before it has come Up, and that some do not know.
    pub(super) fn go_unseen(&mut self, now: Instant) {
        let mut others = Vec::new();
        for member in self.others_within_reach().take(MOST_TOLD_UNSEEN) {
            others.push(member.node().clone());
        }
        for other in &others {
            self.send(other, MembershipPdu::ExitingConfirmed { node: self.own.clone() });
        }
        self.stop(now, StopCause::Left);
    }

    /// Follows what the state says of this node.
    pub(super) fn follow_own_status(&mut self, now: Instant) {
        match self.own_status() {
            Some(MemberStatus::Exiting) if self.phase == Phase::Member => {
                self.phase = Phase::Exiting;
            }
            Some(MemberStatus::Down) if self.is_member() => {
                if self.ending.rounds_while_down.is_none() {
                    self.ending.rounds_while_down = Some(0);
                    self.gossip_to_some(FAREWELLS);
                }
                if self.may_stop_as_down() {
                    self.stop(now, StopCause::Downed);
                }
            }
            _ => {}
        }
    }

    /// Ends the membership. What waits to be sent still is.
    pub(super) fn stop(&mut self, now: Instant, cause: StopCause) {
        if matches!(self.phase, Phase::Stopped(_)) {
            return;
        }
        self.phase = Phase::Stopped(cause);
        self.plan_renewal(now, cause);
        self.departed = Vec::new();
        self.rounds = Rounds::default();
        self.joiner.handle_end();
        self.joiner.spend_order();
        self.heartbeats.handle_members(now, &BTreeSet::new(), &BTreeSet::new());
        self.is_changed = true;
    }

    /// Reports the end, once and after everything else.
    pub(super) fn report_stop(&mut self) {
        if let (Phase::Stopped(cause), false) = (self.phase, self.ending.is_reported) {
            self.ending.is_reported = true;
            self.events.push_back(ClusterEvent::Stopped(cause));
        }
    }

    /// Answers a member that does not know yet that this node has stopped. Each that monitors it
    /// is told: the process may run on, and its other traffic counts as a sign of life.
    pub(super) fn answer_stopped(&mut self, now: Instant, pdu: &MembershipPdu, cause: StopCause) {
        let from = pdu.sender();
        match pdu {
            MembershipPdu::InitJoin { cluster, settings, .. } => {
                // Who is not about to join again has no say in whether there are enough to form a
                // cluster.
                if self.former_cluster(now).is_some() {
                    self.answer_as_non_member(now, from, *cluster, settings);
                }
                return;
            }
            MembershipPdu::Join { .. } => return self.send_nack(from),
            MembershipPdu::Heartbeat(_) | MembershipPdu::Status(_) | MembershipPdu::Gossip(_) => {}
            MembershipPdu::InitJoinAck { .. }
            | MembershipPdu::InitJoinNack { .. }
            | MembershipPdu::Welcome { .. }
            | MembershipPdu::HeartbeatReply(_)
            | MembershipPdu::Leave { .. }
            | MembershipPdu::ExitingConfirmed { .. }
            | MembershipPdu::Card { .. }
            | MembershipPdu::Returning { .. }
            | MembershipPdu::Offer { .. }
            | MembershipPdu::Promise { .. }
            | MembershipPdu::Move { .. } => return,
        }
        let is_of_cluster = pdu.fence() == self.cluster;
        let is_known = is_of_cluster && self.gossip.contains(from);
        match cause {
            // Also to a newcomer of which this node has never heard.
            StopCause::Left if is_of_cluster && self.may_warn(now, from) => {
                self.send(from, MembershipPdu::ExitingConfirmed { node: self.own.clone() });
            }
            StopCause::Downed if is_known => self.tell_state(now, from),
            StopCause::Merged if is_known => self.tell_move(now, from),
            _ if matches!(pdu, MembershipPdu::Heartbeat(_)) => {
                return self.disown_membership(now, from);
            }
            _ => {}
        }
        self.refusals.note(RefusedPdu::NoMember);
    }

    /// Returns whether the others that are Down know it, or cannot be told, or have been waited for
    /// long enough.
    fn may_stop_as_down(&self) -> bool {
        let unreachable = self.gossip.reachability().all_unreachable();
        let is_waiting = |member: &Member| {
            let node = member.node();
            member.status() == MemberStatus::Down
                && *node != self.own
                && !self.gossip.has_seen(node)
                && !unreachable.contains(node)
        };
        let looks = self.ending.rounds_while_down.unwrap_or(0);
        looks >= MOST_ROUNDS_WHILE_DOWN || !self.view().neighbours().any(is_waiting)
    }

    /// Returns whether those that stay would give themselves up for those that are Exiting: they
    /// are no more than these, and count them until one has heard how far they are.
    fn is_needed_by_those_that_stay(&mut self) -> bool {
        let (mut staying, mut going, mut is_known) = (0, 0, self.ending.is_exit_known);
        for member in self.view().neighbours() {
            if member.status() == MemberStatus::Up && !self.ended.contains(member.node()) {
                staying += 1;
                is_known |= self.gossip.has_seen(member.node());
            }
            going += usize::from(member.status() == MemberStatus::Exiting);
        }
        self.ending.is_exit_known = is_known;
        !is_known && (1..=going).contains(&staying)
    }

    /// Returns whether a member that stays has seen the state, or one that goes too if there is no
    /// other.
    fn is_exit_seen(&self) -> bool {
        let is_alive = |member: &&Member| member.status() != MemberStatus::Down;
        let others: Vec<_> = self.others_within_reach().filter(is_alive).collect();
        let stays = |member: &&&Member| !member.status().is_ending();
        let staying: Vec<_> = others.iter().filter(stays).copied().collect();
        let witnesses = if staying.is_empty() { others } else { staying };
        witnesses.is_empty() || witnesses.iter().any(|it| self.gossip.has_seen(it.node()))
    }

    /// Returns the two that will lead when this node is gone, for one of them may go as well. After
    /// the last one of a data centre, those of the others.
    fn next_leaders(&self) -> Vec<UniqueAddress> {
        let unreachable = self.view().unreachable();
        let may_lead = |member: &&Member| {
            *member.node() != self.own
                && member.status().takes_part()
                && !unreachable.contains(member.node())
        };
        let is_last = !self.view().neighbours().any(|it| may_lead(&it));
        let heirs = self.gossip.members().filter(|it| is_last || self.is_near(it));
        let leaders = heirs.filter(may_lead).take(NEXT_LEADERS);
        leaders.map(|member| member.node().clone()).collect()
    }
}

/// Members that are told at once when this node goes.
const FAREWELLS: usize = 5;
/// Members that are told when it goes unseen: more, since not all of them may know it.
const MOST_TOLD_UNSEEN: usize = 16;
/// Rounds of gossip for which a node that goes waits until another has seen it.
const MOST_FAREWELL_ROUNDS: u32 = 5;
/// The leader's rounds for which a node that is Down goes on telling others that they are Down.
const MOST_ROUNDS_WHILE_DOWN: u32 = 4;
/// Members that are told that this node may be removed.
const NEXT_LEADERS: usize = 2;
