//! Leader actions and the processing of leave requests.

use std::time::Instant;

use super::termination::LEAVE_GOSSIP_FANOUT;
use super::{Membership, Phase, RequestError};
use crate::address::{Address, UniqueAddress};
use crate::membership::event::StopCause;
use crate::membership::leader::{self, Plan};
use crate::membership::member::{Member, MemberStatus};
use crate::membership::pdu::MembershipPdu;
use crate::membership::send_queue::PendingSend;

impl Membership {
    /// Asks the member at an address, possibly this node, to leave. Has no effect if the member is
    /// already leaving.
    ///
    /// If this node is asked to leave while still joining, the node abandons the join and counts as
    /// having left.
    ///
    /// # Errors
    /// Returns [`RequestError`] if this node is not a member, or if no member has the address.
    pub fn handle_leave(&mut self, now: Instant, node: &Address) -> Result<(), RequestError> {
        if self.phase == Phase::Joining && node == self.own.address() {
            self.abandon_join(now);
            return Ok(());
        }
        let mut has_changed = false;
        for node in self.members_at(node)? {
            // The transition fails harmlessly if the member is already `Leaving` or beyond.
            has_changed |= self.gossip.advance(&node, MemberStatus::Leaving).is_ok();
        }
        if has_changed {
            self.bump_version();
            self.gossip_to_some(LEAVE_GOSSIP_FANOUT);
        }
        self.settle(now);
        Ok(())
    }

    /// Runs a leader round if due.
    pub(super) fn lead_if_due(&mut self, now: Instant) {
        if !self.is_member() || self.rounds.leader.is_none_or(|due| now < due) {
            return;
        }
        self.rounds.leader = Some(now + self.settings.leader_interval);
        if let Some(rounds) = self.termination.rounds_while_down {
            self.termination.rounds_while_down = Some(rounds.saturating_add(1));
            self.is_changed = true;
        } else {
            self.lead(now);
        }
    }

    /// Performs the pending leader actions, if this node is the leader.
    pub(super) fn lead(&mut self, now: Instant) {
        if !self.confirm_or_dissolve(now) || leader::leader(&self.perspective()) != Some(&self.own)
        {
            self.unconverged_since = None;
            return;
        }
        let view = self.perspective();
        let minimum = &self.settings.minimum;
        if view.is_converged() {
            let mut plan = leader::plan(&view, minimum);
            if self.is_unconfirmed() {
                plan.promote.retain(|(node, _)| *node == self.own);
            }
            if !plan.promote.iter().all(|(node, _)| self.has_seat_if_needed(node)) {
                plan.promote.clear();
                self.postpone_last_exits(&mut plan);
            }
            self.unconverged_since = None;
            self.probe_other_survivors(now);
            self.execute_plan(now, &plan);
        } else {
            let plan = leader::plan_without_convergence(&view, minimum);
            let since = *self.unconverged_since.get_or_insert(now);
            let waited = now.saturating_duration_since(since);
            if self.settings.weakly_up_after.is_some_and(|after| waited >= after) {
                self.execute_plan(now, &plan);
            }
        }
    }

    /// Records the removed members, and when this node learned of each removal.
    pub(super) fn record_removals(&mut self, now: Instant) {
        let state = self.gossip.shared_tombstones();
        let age = self.settings.tombstone_age;
        if self.joined_at == Some(now) {
            let time = self.removal_time(now);
            self.tombstone_expiry.handle_first_state(now, time, state, age);
        } else {
            self.tombstone_expiry.handle_state(now, state, age);
        }
    }

    /// Records that a member has left and finished its handoff.
    ///
    /// A member that never became `Up` may stop before the leader has marked it `Exiting`, so this
    /// method advances its status directly. Otherwise, the stopped member would block
    /// convergence. The shortcut is safe because the member has no vote in a downing decision.
    ///
    /// For any other member, the `Exiting` status must arrive by gossip, together with the member's
    /// last leader actions. If the gossip never arrives, the member is [detected as
    /// unreachable](Self::handle_traffic).
    pub(super) fn confirm_exit(&mut self, node: UniqueAddress) {
        let Some(member) = self.gossip.member(&node) else { return };
        self.exiting_confirmed.insert(node.clone());
        let exited = if member.up_number().is_none() {
            vec![node]
        } else {
            self.exited_centre_members(member)
        };
        for node in exited {
            for status in [MemberStatus::Leaving, MemberStatus::Exiting] {
                // The transition fails if the member already has this status or a later status.
                if self.gossip.advance(&node, status).is_ok() {
                    self.bump_version();
                }
            }
        }
    }

    /// Returns the incarnations listed as members at an address.
    pub(super) fn members_at(&self, address: &Address) -> Result<Vec<UniqueAddress>, RequestError> {
        if !self.is_member() {
            return Err(RequestError::NoMember);
        }
        let nodes: Vec<_> = self.gossip.members_at(address).map(Member::node).cloned().collect();
        if nodes.is_empty() {
            Err(RequestError::NotAMember { address: address.clone() })
        } else {
            Ok(nodes)
        }
    }

    fn execute_plan(&mut self, now: Instant, plan: &Plan) {
        let removal_time = self.removal_time(now);
        let has_pruned = plan.remove.is_empty()
            && self.gossip.remove_tombstones(self.tombstone_expiry.expired(now));
        if plan.is_empty() && !has_pruned {
            return;
        }
        for (node, _) in &plan.remove {
            self.track_unreachable_leaver(now, node);
        }
        if plan.apply(&mut self.gossip, removal_time).is_err() {
            debug_assert!(false, "a plan must apply to the state that it was computed from");
        }
        self.bump_version();
        for node in plan.exit.iter().filter(|node| **node != self.own).take(MAX_IMMEDIATE_NOTICES) {
            self.send_queue.push(PendingSend::State(node.clone()));
        }
    }

    fn abandon_join(&mut self, now: Instant) {
        if let Some((member, _)) = self.joiner.pending_join() {
            let member = member.clone();
            self.send(&member, MembershipPdu::Leave { node: self.own.clone() });
        }
        self.joiner.handle_end();
        self.stop(now, StopCause::Left);
        self.settle(now);
    }
}

/// The maximum number of members notified immediately of their `Exiting` status. The rest learn of
/// the change in later gossip rounds.
const MAX_IMMEDIATE_NOTICES: usize = 8;
