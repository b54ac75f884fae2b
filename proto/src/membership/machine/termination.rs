//! Membership termination: how this node stops after leaving, being downed or being removed.
//!
//! A partition can occur between the announcement of a departure and the removal. If at least half
//! of the members are leaving, the remaining members may then regard the leaving side as the
//! survivor. Leaving members therefore wait for the partition to heal, for up to 19 s with five
//! members and the default settings. In no other case does an `Exiting` node wait for a downing
//! decision.
//!
//! If the partition lasts until the decision, the remaining members down themselves, and wait for
//! the departed members or for `tellwire join`. The losers of a partition wait in the same way if
//! all winners later leave.

use std::collections::BTreeSet;
use std::time::Instant;

use super::{Membership, Phase, Rounds};
use crate::address::UniqueAddress;
use crate::membership::downing::View;
use crate::membership::event::{ClusterEvent, StopCause};
use crate::membership::gossip::OwnMark;
use crate::membership::member::{Member, MemberStatus};
use crate::membership::pdu::MembershipPdu;
use crate::membership::refusals::RefusedPdu;

/// The progress of this node's membership termination.
#[derive(Debug, Default)]
pub(super) struct Termination {
    /// When this `Exiting` node finished its handoff.
    pub(super) handoff_done_at: Option<Instant>,
    /// Whether an `Up` member has seen that this node is `Exiting`.
    is_exit_known: bool,
    /// The number of leader rounds since this node became `Down`, or `None` if the node is not
    /// `Down`.
    pub(super) rounds_while_down: Option<u32>,
    /// The members that have reported this node's removal.
    pub(super) removal_witnesses: BTreeSet<UniqueAddress>,
    /// The voters of the roster, if this node is ending because they can no longer form a quorum.
    pub(super) lost_quorum: Option<View>,
    /// Whether the final `Stopped` event has been emitted.
    is_reported: bool,
}

impl Membership {
    /// Records that this `Exiting` node has finished its handoff. Has no effect in other phases or
    /// when repeated.
    ///
    /// The node stops once a remaining member has seen its `Exiting` status. The node's last
    /// changes may have been leader actions, which the next leader must know about, and the
    /// departure must not be mistaken for a crash.
    pub fn handle_exit_done(&mut self, now: Instant) {
        if self.phase != Phase::Exiting || self.termination.handoff_done_at.is_some() {
            return;
        }
        self.termination.handoff_done_at = Some(now);
        self.gossip.mark_seen(&self.own, OwnMark::Give);
        self.gossip_to_some(LEAVE_GOSSIP_FANOUT);
        self.settle(now);
    }

    /// Records a member's goodbye: the member has shut down gracefully and need not be awaited.
    ///
    /// When all members leave at once, the last member may not have received the final statuses of
    /// the others. The last member then marks them `Exiting`, which was their status before they
    /// stopped.
    pub fn handle_goodbye(&mut self, now: Instant, node: &UniqueAddress) {
        self.joiner.handle_goodbye(now, node);
        if self.phase == Phase::Joining {
            self.settle(now);
        }
        self.possibly_running.remove(node);
        let status = self.gossip.member(node).map(Member::status);
        self.record_departure(node.address());
        let is_leaving = |status| matches!(status, MemberStatus::Leaving | MemberStatus::Exiting);
        // A remaining member learns of the exit by gossip from the members that saw it.
        let is_self_leaving = self.is_member() && self.own_status().is_some_and(is_leaving);
        let has_left = self.phase == Phase::Stopped(StopCause::Left);
        if (is_self_leaving || has_left) && status.is_some_and(is_leaving) {
            // The goodbye may overtake the final gossip, and the last member releases the leases.
            self.finished_members.insert(node.clone());
        }
        if !is_self_leaving || !status.is_some_and(is_leaving) {
            return;
        }
        // The transition fails if the member is already `Exiting`.
        let has_changed = self.gossip.advance(node, MemberStatus::Exiting).is_ok();
        self.terminate(node);
        if has_changed {
            self.bump_version();
        }
        self.settle(now);
    }

    /// Returns whether a remaining member has seen this node's `Exiting` status, or has already
    /// removed the node. The members then need no downing decision, however the node ends.
    #[doc(hidden)]
    #[must_use]
    pub fn is_exit_known(&self) -> bool {
        let Termination { is_exit_known, handoff_done_at, removal_witnesses, .. } =
            &self.termination;
        *is_exit_known || handoff_done_at.is_some() && !removal_witnesses.is_empty()
    }

    /// Stops an `Exiting` node that has finished its handoff, once the other members know or cannot
    /// be told.
    pub(super) fn stop_if_exit_is_seen(&mut self, now: Instant) {
        if self.phase != Phase::Exiting {
            return;
        }
        let is_needed = self.is_needed_by_remaining_members();
        let Some(since) = self.termination.handoff_done_at else { return };
        let waited = now.saturating_duration_since(since);
        // By this deadline the remaining members have decided, even if the partition has healed and
        // the links are slow to reconnect.
        if is_needed && waited < self.detection_time().saturating_add(self.stable_after() * 3 / 2) {
            return;
        }
        if !self.is_exit_seen() && waited < self.settings.gossip_interval * MAX_EXIT_ROUNDS {
            return;
        }
        for leader in self.next_leaders() {
            self.send(&leader, MembershipPdu::ExitingConfirmed { node: self.own.clone() });
        }
        self.stop(now, StopCause::Left);
    }

    /// Stops a node that is leaving before becoming `Up` and is unknown to some members.
    pub(super) fn leave_before_up(&mut self, now: Instant) {
        let mut others = Vec::new();
        for member in self.reachable_peers().take(EARLY_LEAVE_FANOUT) {
            others.push(member.node().clone());
        }
        for other in &others {
            self.send(other, MembershipPdu::ExitingConfirmed { node: self.own.clone() });
        }
        self.stop(now, StopCause::Left);
    }

    /// Updates the phase to match this node's status in the cluster state.
    pub(super) fn update_phase(&mut self, now: Instant) {
        match self.own_status() {
            Some(MemberStatus::Exiting) if self.phase == Phase::Member => {
                self.phase = Phase::Exiting;
            }
            Some(MemberStatus::Down) if self.is_member() => {
                if self.termination.rounds_while_down.is_none() {
                    self.termination.rounds_while_down = Some(0);
                    self.gossip_to_some(DOWN_GOSSIP_FANOUT);
                }
                if self.may_stop_as_down() {
                    self.stop(now, StopCause::Downed);
                }
            }
            _ => {}
        }
    }

    /// Ends the membership. PDUs that are already queued are still sent.
    pub(super) fn stop(&mut self, now: Instant, cause: StopCause) {
        if matches!(self.phase, Phase::Stopped(_)) {
            return;
        }
        self.phase = Phase::Stopped(cause);
        self.schedule_rejoin(now, cause);
        self.departed = Vec::new();
        self.rounds = Rounds::default();
        self.joiner.handle_end();
        self.joiner.consume_formation_command();
        self.heartbeats.handle_members(now, &BTreeSet::new(), &BTreeSet::new());
        self.is_changed = true;
    }

    /// Emits the `Stopped` event once, after all other events.
    pub(super) fn report_stop(&mut self) {
        if let (Phase::Stopped(cause), false) = (self.phase, self.termination.is_reported) {
            self.termination.is_reported = true;
            self.events.push_back(ClusterEvent::Stopped(cause));
        }
    }

    /// Answers a member that does not know yet that this node has stopped.
    ///
    /// Every monitoring member is told, because the process may keep running and its other traffic
    /// counts as a sign of life.
    pub(super) fn reply_as_stopped(&mut self, now: Instant, pdu: &MembershipPdu, cause: StopCause) {
        let from = pdu.sender();
        match pdu {
            MembershipPdu::InitJoin { cluster, settings, .. } => {
                // A node that is not about to rejoin stays silent, so as not to count toward
                // forming a cluster.
                if self.former_cluster(now).is_some() {
                    self.reply_as_non_member(now, from, *cluster, settings);
                }
                return;
            }
            MembershipPdu::Join { .. } => return self.send_nack(from),
            MembershipPdu::Gossip(envelope)
                if self.gossip.contains(from) && envelope.gossip.confirms_exit(from) =>
            {
                // Members that leave together finish together, and one must release the lease.
                self.finished_members.insert(from.clone());
            }
            MembershipPdu::Heartbeat(_) | MembershipPdu::Status(_) | MembershipPdu::Gossip(_) => {}
            MembershipPdu::InitJoinAck { .. }
            | MembershipPdu::InitJoinNack { .. }
            | MembershipPdu::Welcome { .. }
            | MembershipPdu::HeartbeatReply(_)
            | MembershipPdu::Leave { .. }
            | MembershipPdu::ExitingConfirmed { .. }
            | MembershipPdu::Card { .. }
            | MembershipPdu::Returning { .. }
            | MembershipPdu::Voters { .. }
            | MembershipPdu::Offer { .. }
            | MembershipPdu::Promise { .. }
            | MembershipPdu::Move { .. } => return,
        }
        let is_same_cluster = pdu.fence() == self.cluster;
        let is_known = is_same_cluster && self.gossip.contains(from);
        match cause {
            // Also answer newcomers that this node has never heard of.
            StopCause::Left if is_same_cluster && self.try_notify(now, from) => {
                self.send(from, MembershipPdu::ExitingConfirmed { node: self.own.clone() });
            }
            StopCause::Downed if is_known => self.notify_with_state(now, from),
            StopCause::Merged if is_known => self.notify_dissolved(now, from),
            _ if matches!(pdu, MembershipPdu::Heartbeat(_)) => {
                return self.deny_membership(now, from);
            }
            _ => {}
        }
        self.refusals.record(RefusedPdu::NoMember);
    }

    /// Returns whether this `Down` node may stop: the other `Down` members have seen the state or
    /// are unreachable, or the wait has timed out.
    fn may_stop_as_down(&self) -> bool {
        let unreachable = self.gossip.reachability().all_unreachable();
        let is_waiting = |member: &Member| {
            let node = member.node();
            member.status() == MemberStatus::Down
                && *node != self.own
                && !self.gossip.has_seen(node)
                && !unreachable.contains(node)
        };
        let rounds = self.termination.rounds_while_down.unwrap_or(0);
        rounds >= MAX_ROUNDS_WHILE_DOWN || !self.perspective().neighbours().any(is_waiting)
    }

    /// Returns whether the remaining members could down themselves if this node stopped now.
    ///
    /// The risk exists if the remaining members do not outnumber the `Exiting` members, which they
    /// keep counting until one of them has seen the `Exiting` status.
    fn is_needed_by_remaining_members(&mut self) -> bool {
        let mut staying = 0;
        let mut exiting = 0;
        let mut is_known = self.termination.is_exit_known;
        for member in self.perspective().neighbours() {
            if member.status() == MemberStatus::Up && !self.finished_members.contains(member.node())
            {
                staying += 1;
                is_known |= self.gossip.has_seen(member.node());
            }
            exiting += usize::from(member.status() == MemberStatus::Exiting);
        }
        self.termination.is_exit_known = is_known;
        !is_known && (1..=exiting).contains(&staying)
    }

    /// Returns whether a reachable remaining member has seen the state. If no such member exists,
    /// another exiting member suffices.
    fn is_exit_seen(&self) -> bool {
        let is_alive = |member: &&Member| member.status() != MemberStatus::Down;
        let others: Vec<_> = self.reachable_peers().filter(is_alive).collect();
        let stays = |member: &&&Member| !member.status().is_ending();
        let staying: Vec<_> = others.iter().filter(stays).copied().collect();
        let witnesses = if staying.is_empty() { others } else { staying };
        witnesses.is_empty() || witnesses.iter().any(|member| self.gossip.has_seen(member.node()))
    }

    /// Returns the next two leaders after this node, because the first may be leaving too. If this
    /// node is the last in its data centre, returns members of other data centres.
    fn next_leaders(&self) -> Vec<UniqueAddress> {
        let unreachable = self.perspective().unreachable();
        let may_lead = |member: &&Member| {
            *member.node() != self.own
                && member.status().takes_part()
                && !unreachable.contains(member.node())
        };
        let is_last = !self.perspective().neighbours().any(|member| may_lead(&member));
        let candidates =
            self.gossip.members().filter(|member| is_last || self.is_in_local_centre(member));
        let leaders = candidates.filter(may_lead).take(EXIT_CONFIRMATION_FANOUT);
        leaders.map(|member| member.node().clone()).collect()
    }
}

/// The number of members that immediately receive the state when a member begins to leave, and when
/// it exits. The successor of its singletons waits for the first, and a member that meets the
/// restarted node before it knows of the second reports a crash.
pub(super) const LEAVE_GOSSIP_FANOUT: usize = 32;
/// The number of members that immediately receive the state when this node is downed.
const DOWN_GOSSIP_FANOUT: usize = 5;
/// The number of members notified by `leave_before_up`. The number is higher because some of them
/// may not know this node.
const EARLY_LEAVE_FANOUT: usize = 16;
/// The maximum number of gossip rounds that an exiting node waits for another member to see its
/// status.
const MAX_EXIT_ROUNDS: u32 = 5;
/// The maximum number of leader rounds that a `Down` node spends telling other members that they
/// are `Down`.
const MAX_ROUNDS_WHILE_DOWN: u32 = 4;
/// The number of members that are told that this node may be removed.
const EXIT_CONFIRMATION_FANOUT: usize = 2;
