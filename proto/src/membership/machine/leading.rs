//! The leader's work, and the requests to leave that it then carries out.

use std::time::Instant;

use super::{Membership, Phase, RequestError};
use crate::address::{Address, UniqueAddress};
use crate::membership::event::StopCause;
use crate::membership::leader::{self, Plan};
use crate::membership::member::{Member, MemberStatus};
use crate::membership::pdu::MembershipPdu;
use crate::membership::send_queue::PendingSend;

impl Membership {
    /// Asks the member at an address to leave, which may be this node; one that is leaving already
    /// goes on.
    ///
    /// A node that is still looking for a member gives up, and has left.
    ///
    /// # Errors
    /// [`RequestError`] says why not.
    pub fn handle_leave(&mut self, now: Instant, node: &Address) -> Result<(), RequestError> {
        if self.phase == Phase::Joining && node == self.own.address() {
            self.give_up_joining(now);
            return Ok(());
        }
        let mut is_news = false;
        for node in self.members_at(node)? {
            // Those that are further along have nothing left to be asked for.
            is_news |= self.gossip.advance(&node, MemberStatus::Leaving).is_ok();
        }
        if is_news {
            self.stamp();
            self.gossip_to_some(1);
        }
        self.settle(now);
        Ok(())
    }

    /// Holds a leader's round if it is due.
    pub(super) fn lead_if_due(&mut self, now: Instant) {
        if !self.is_member() || self.rounds.leader.is_none_or(|due| now < due) {
            return;
        }
        self.rounds.leader = Some(now + self.settings.leader_interval);
        if let Some(looks) = self.ending.rounds_while_down {
            self.ending.rounds_while_down = Some(looks.saturating_add(1));
            self.is_changed = true;
        } else {
            self.lead(now);
        }
    }

    /// Does what there is to do, if this node leads.
    pub(super) fn lead(&mut self, now: Instant) {
        let view = self.view();
        if leader::leader(&view) != Some(&self.own) {
            self.unconverged_since = None;
            return;
        }
        let minimum = &self.settings.minimum;
        if view.is_converged() {
            let plan = leader::plan(&view, minimum);
            self.unconverged_since = None;
            self.call_other_heirs(now);
            self.carry_out(now, &plan);
        } else {
            let plan = leader::plan_without_convergence(&view, minimum);
            let since = *self.unconverged_since.get_or_insert(now);
            let waited = now.saturating_duration_since(since);
            if self.settings.weakly_up_after.is_some_and(|after| waited >= after) {
                self.carry_out(now, &plan);
            }
        }
    }

    /// Notes who was removed, and when this node has heard of it.
    pub(super) fn note_removals(&mut self, now: Instant) {
        let (state, age) = (self.gossip.shared_tombstones(), self.settings.tombstone_age);
        if self.joined_at == Some(now) {
            let time = self.removal_time(now);
            self.removals.handle_first_state((now, time), state, age);
        } else {
            self.removals.handle_state(now, state, age);
        }
    }

    /// Notes that a member has left, and ended its duties.
    ///
    /// One that has never come Up may go without being seen off. It marks no state any more, so
    /// nothing would converge until it is Exiting; and it has no vote that another side counts. Of
    /// any other one that has to come by gossip, with its last acts as a leader. If it does not,
    /// that one is [found silent](Self::handle_traffic).
    pub(super) fn confirm_exit(&mut self, node: UniqueAddress) {
        let Some(member) = self.gossip.member(&node) else { return };
        self.exiting_confirmed.insert(node.clone());
        let unseen =
            if member.up_number().is_none() { vec![node] } else { self.last_leavers(member) };
        for node in unseen {
            for status in [MemberStatus::Leaving, MemberStatus::Exiting] {
                // Refused for one that is further along.
                if self.gossip.advance(&node, status).is_ok() {
                    self.stamp();
                }
            }
        }
    }

    /// Returns the members at an address.
    pub(super) fn members_at(&self, address: &Address) -> Result<Vec<UniqueAddress>, RequestError> {
        if !self.is_member() {
            return Err(RequestError::NoMember);
        }
        let nodes: Vec<_> = self.gossip.members_at(address).map(Member::node).cloned().collect();
        match nodes.is_empty() {
            true => Err(RequestError::NotAMember { address: address.clone() }),
            false => Ok(nodes),
        }
    }

    fn carry_out(&mut self, now: Instant, plan: &Plan) {
        let removal_time = self.removal_time(now);
        let has_forgotten =
            plan.remove.is_empty() && self.gossip.forget_tombstones(self.removals.overdue(now));
        if plan.is_empty() && !has_forgotten {
            return;
        }
        plan.remove.iter().for_each(|(node, _)| self.note_cut_off_leaver(now, node));
        if plan.apply(&mut self.gossip, removal_time).is_err() {
            debug_assert!(false, "the plan was made for this very state");
        }
        self.stamp();
        for node in plan.exit.iter().filter(|node| **node != self.own).take(MOST_TOLD_AT_ONCE) {
            self.send_queue.push(PendingSend::State(node.clone()));
        }
    }

    fn give_up_joining(&mut self, now: Instant) {
        if let Some((of, _)) = self.joiner.awaited() {
            let of = of.clone();
            self.send(&of, MembershipPdu::Leave { node: self.own.clone() });
        }
        self.joiner.handle_end();
        self.stop(now, StopCause::Left);
        self.settle(now);
    }
}

/// Members that are told of their exit at once; more hear of it in the next rounds.
const MOST_TOLD_AT_ONCE: usize = 8;
