//! Downing: marks members as `Down`, following the strategy's decision or a user's request.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use super::{Membership, Phase, RequestError};
use crate::address::{Address, UniqueAddress};
use crate::membership::downing::{
    Halves, Marks, Unreachability, Verdict, View, ViewMember, ViewStatus,
};
use crate::membership::event::StopCause;
use crate::membership::leader;
use crate::membership::member::{Member, MemberStatus, UpNumber};
use crate::membership::profile::Label;
use crate::membership::send_queue::PendingSend;

impl Membership {
    /// Downs the member at an address, which may be this node. A member that is already `Down`
    /// stays `Down`.
    ///
    /// # Errors
    /// Returns [`RequestError`] if this node is not a member, if no member has the address, or if
    /// the member has already left.
    pub fn handle_down(&mut self, now: Instant, node: &Address) -> Result<(), RequestError> {
        self.handle_down_with_warnings(now, node).map(drop)
    }

    /// Downs a member like [`handle_down`](Self::handle_down), and returns one warning for each
    /// consequence in case the member is still running.
    ///
    /// # Errors
    /// Returns [`RequestError`] if this node is not a member, if no member has the address, or if
    /// the member has already left.
    pub fn handle_down_with_warnings(
        &mut self,
        now: Instant,
        node: &Address,
    ) -> Result<Vec<String>, RequestError> {
        let mut nodes = self.members_at(node)?;
        // With several data centres, the member's `Exiting` status may never arrive, so the member
        // must remain downable.
        let is_settled = |it: &Member| it.status().is_ending() || !self.has_other_centres();
        nodes.retain(|node| {
            !(self.exiting_confirmed.contains(node)
                && self.gossip.member(node).is_some_and(is_settled))
        });
        if nodes.is_empty() {
            return Err(RequestError::HasLeft { address: node.clone() });
        }
        Ok(self.overrule(now, &nodes))
    }

    /// Records that the peer `by` has quarantined this node. If the peer is a member, this node's
    /// membership ends.
    ///
    /// If the peer is a former member that was removed here, the cluster may have split into two
    /// sides that have removed each other.
    pub fn handle_quarantined_by(&mut self, now: Instant, by: &UniqueAddress) {
        let is_estranged = self.is_member() && self.gossip.has_tombstone(by);
        if is_estranged && !self.would_yield_to(by.address()) {
            self.meet_estranged(now, by);
            self.settle(now);
        } else if self.phase == Phase::Exiting && self.gossip.contains(by) {
            // The others have removed this exiting node without downing it.
            self.stop(now, StopCause::Removed);
            self.settle(now);
        } else if self.is_member() && self.gossip.contains(by) {
            // The caller logs the quarantining peer.
            self.down(std::slice::from_ref(&self.own.clone()));
            self.settle(now);
        } else {
            self.handle_shut_out(now, by.address());
        }
    }

    /// Records that the node at address `by` has quarantined this node.
    ///
    /// If this node is asking `by` for admission, this node was admitted earlier without receiving
    /// the `Welcome`, and was then removed. The current incarnation can no longer join.
    pub fn handle_shut_out(&mut self, now: Instant, by: &Address) {
        let is_stranger = self.gossip.members_at(by).next().is_none();
        if self.phase == Phase::Joining && self.joiner.asks(by) {
            self.stop(now, StopCause::Removed);
        } else if is_stranger && self.would_yield_to(by) {
            // A quarantined speaker cannot negotiate the merge of its cluster into the other
            // cluster.
            self.down(std::slice::from_ref(&self.own.clone()));
        }
        self.settle(now);
    }

    /// Returns the even split that a lease must resolve, and the time from which to request the
    /// lease.
    #[must_use]
    pub fn poll_halves(&self) -> Option<(Instant, &Halves)> {
        self.downing.poll_halves().filter(|_| self.may_decide())
    }

    /// Applies the result of the lease request. `is_won` is whether this half survives.
    pub fn handle_halves(&mut self, now: Instant, halves: Halves, is_won: bool) {
        self.downing.handle_halves(now, halves, is_won);
        self.settle(now);
    }

    /// Returns a split whose lease this half acquired and no longer needs, because all members are
    /// reachable again.
    pub fn poll_whole(&mut self) -> Option<Halves> {
        self.downing.poll_whole()
    }

    /// Applies the strategy's decision, if a decision is due.
    pub(super) fn apply_verdict(&mut self, now: Instant) {
        if !self.may_decide() {
            return;
        }
        if let Some(verdict) = self.downing.poll_decision(now).filter(|it| !self.is_in_vain(it)) {
            let is_guest =
                |own: &Member| own.up_number().is_none() && own.status() == MemberStatus::Leaving;
            let leaves = self.gossip.member(&self.own).is_some_and(is_guest);
            if leaves && verdict.nodes.contains(&self.own) && self.has_other_centres() {
                // No member of the local data centre can complete the leave, but the other data
                // centres can be notified.
                return self.go_unseen(now);
            }
            self.decided = self.downing.account_for(&verdict);
            self.down(&verdict.nodes);
        }
    }

    /// Takes a description of this node's latest decision about which nodes survive, with the
    /// reason, for the log.
    #[doc(hidden)]
    pub fn poll_decided(&mut self) -> Option<String> {
        self.decided.take()
    }

    /// Returns whether this process was paused for long enough to have been removed, and too few
    /// members have answered since.
    #[doc(hidden)]
    #[must_use]
    pub fn may_be_removed(&self) -> bool {
        self.woke_in.is_some()
    }

    /// Gives `downing` a new view if the last view is stale. Building a view of many members is
    /// expensive, so the view is refreshed only once per leader round and before a decision.
    pub(super) fn refresh_downing_view(&mut self, now: Instant) {
        let times = [self.rounds.leader, self.downing.poll_timeout()];
        let is_due = times.into_iter().flatten().any(|due| due <= now);
        if self.may_decide() && is_due && std::mem::take(&mut self.is_view_stale) {
            let view = self.downing_view(now);
            self.downing.handle_view(now, view);
        }
    }

    /// Returns whether this node takes part in downing decisions. A `Down` node does not, which
    /// also preserves the view behind the decision for a later rejoin.
    pub(super) fn may_decide(&self) -> bool {
        self.is_member() && self.ending.rounds_while_down.is_none()
    }

    /// Returns whether a verdict against this node would be pointless.
    ///
    /// This is the case if the node is not yet `Up` and reaches no full member of its own data
    /// centre, but does reach another data centre. The other data centre would admit the node
    /// again, and the same members would still be unreachable.
    pub(super) fn is_in_vain(&self, verdict: &Verdict) -> bool {
        let is_entering = self.own_status().is_some_and(MemberStatus::is_entering);
        if !is_entering || !verdict.nodes.contains(&self.own) {
            return false;
        }
        let (view, lost) = (self.view(), &self.reported.lost_centres);
        let missing = view.unreachable();
        let mut near = view.neighbours().filter(|member| member.status().takes_part());
        let full = self.gossip.members().filter(|member| member.status().takes_part());
        let mut far = full.map(|member| member.profile().data_centre());
        near.all(|member| missing.contains(member.node()))
            && far.any(|centre| centre != view.data_centre && !lost.contains_key(centre))
    }

    pub(super) fn down(&mut self, nodes: &[UniqueAddress]) {
        let mut downed = Vec::new();
        for node in nodes {
            if self.gossip.advance(node, MemberStatus::Down).is_ok() {
                downed.push(node);
            }
        }
        if downed.is_empty() {
            return;
        }
        self.stamp();
        for node in downed.into_iter().filter(|node| **node != self.own).take(MOST_TOLD_AT_ONCE) {
            self.send_queue.push(PendingSend::State(node.clone()));
        }
    }

    /// Downs this node, which then rejoins. `why` is the reason for the log.
    pub(super) fn down_own(&mut self, why: &str) {
        if self.own_status().is_some_and(|it| it != MemberStatus::Down) {
            self.decided = Some(format!("this node declares itself dead: {why}"));
        }
        let own = self.own.clone();
        self.down(std::slice::from_ref(&own));
    }

    /// Builds the view on which downing decisions are based.
    ///
    /// Members that this node hears from directly count as present, like members that have seen the
    /// state. Otherwise, a malicious member that creates a new version every second could make all
    /// other members appear partitioned.
    pub(super) fn downing_view(&self, now: Instant) -> View {
        let view = self.view();
        let mut members: Vec<_> = view.neighbours().map(view_member).collect();
        let table = self.gossip.reachability();
        // Reports between data centres are dropped together with the members of other data centres.
        let complaints = table.complaints().filter(|record| self.gossip.has_say(record.observer));
        let rows = complaints.map(|record| Unreachability {
            observer: record.observer.clone(),
            subject: record.subject.clone(),
        });
        let leader = self.count_founders(&mut members).or(leader::decider(&view).cloned());
        let heard = self.heartbeats.heard(now).filter(|it| table.is_reachable_from(&self.own, it));
        let seen = self.gossip.seen().chain(heard).chain([&self.own]).cloned().collect();
        let known = View::new(self.own.clone(), leader, members, rows, seen);
        let known = known.with_unconfirmed(self.unconfirmed());
        // Legacy nodes decide by older rules, so all members use the older rules while a legacy
        // node is present.
        let is_released = |member: &&Member| !member.profile().is_marked();
        let mut released = view.neighbours().filter(is_released).map(view_member).peekable();
        if released.peek().is_some() {
            let is_counted = released.any(|member| member.status.is_counted());
            return if is_counted { known } else { known.between_rules() };
        }
        let marked = self.gossip.seen().cloned().collect();
        let monitored = self.settings.heartbeat.monitored.get();
        let is_sure = view.neighbours().all(|member| member.profile().knows_agreed());
        let known = if is_sure { known.with_agreed(self.agreed_votes()) } else { known };
        known.with_bridge(self.has_bridge()).with_marks(Marks { marked, monitored })
    }

    /// Updates the member list known to all members, and the set of members that have finished
    /// their handoff.
    pub(super) fn note_agreement(&mut self) {
        if self.is_member() && self.view().is_seen_by_all() {
            self.agreed = Arc::clone(self.gossip.shared_members());
        } else if self.has_heard_of_its_leader() {
            // The leader acts only on convergence, so all members knew the previous member list.
            self.agreed = Arc::clone(&self.reported.members);
        }
        // An `Exiting` member marks a state as seen only after finishing its handoff.
        let is_done = |member: &&Member| {
            member.status() == MemberStatus::Exiting && self.gossip.has_seen(member.node())
        };
        let done = self.gossip.members().filter(is_done).map(|member| member.node().clone());
        self.ended.extend(done);
        self.note_late_losses();
        let gossip = &self.gossip;
        self.ended.retain(|node| gossip.contains(node));
        self.late_losses.retain(|node, _| gossip.contains(node));
        if self.cluster.is_some() {
            self.outvoted.retain(|node| gossip.contains(node));
        }
    }

    /// Returns the losers of a decision that is not yet known to have reached all winners. The
    /// losers are returned as `Up`, as they were before the decision.
    fn unconfirmed(&self) -> Vec<ViewMember> {
        let mut unconfirmed = Vec::new();
        for node in &self.outvoted {
            let is_agreed = self.agreed.get(node).map(Member::status) == Some(MemberStatus::Down);
            match self.gossip.member(node) {
                Some(it) if !is_agreed && it.up_number().is_some() => unconfirmed.push(as_up(it)),
                _ => {}
            }
        }
        unconfirmed
    }

    /// Records the newly downed members, each with the unreachable members that cannot know of the
    /// downing.
    fn note_late_losses(&mut self) {
        let is_new = |member: &&Member| {
            member.status() == MemberStatus::Down && !self.late_losses.contains_key(member.node())
        };
        let new: Vec<_> =
            self.view().neighbours().filter(is_new).map(|it| it.node().clone()).collect();
        if !new.is_empty() {
            let unaware: BTreeSet<_> = self.view().unreachable().into_iter().cloned().collect();
            // Share the set, because half of a large cluster may be downed at once.
            let unaware = Arc::new(unaware);
            // The forecast is still based on the view from before the downing.
            let losers = match self.downing.forecast() {
                Some((_, verdict)) if !verdict.nodes.contains(&self.own) => verdict.nodes,
                _ => Vec::new(),
            };
            for node in new {
                if losers.contains(&node) && !self.ended.contains(&node) {
                    self.outvoted.push(node.clone());
                }
                self.late_losses.insert(node, Arc::clone(&unaware));
            }
        }
    }

    /// Returns whether the leader has made members `Up` or `Exiting` since this node last reported
    /// events.
    fn has_heard_of_its_leader(&self) -> bool {
        let is_changed = |member: &Member| {
            let counted = self.reported.members.get(member.node()).is_some_and(has_vote);
            member.status() != MemberStatus::Down && counted != has_vote(member)
        };
        self.view().neighbours().any(is_changed)
    }

    /// Returns the members that had a vote before the leader's latest changes, while some members
    /// may not know of these changes. Members that have terminated since are excluded.
    fn agreed_votes(&self) -> BTreeSet<UniqueAddress> {
        let counts = |member: &&Member| {
            let is_there =
                member.status() != MemberStatus::Down && !self.ended.contains(member.node());
            is_there && self.agreed.get(member.node()).is_some_and(has_vote)
        };
        self.view().neighbours().filter(counts).map(|it| it.node().clone()).collect()
    }
}

/// Returns whether a member counts in downing decisions. A member that was asked to leave before
/// becoming `Up` never counts.
pub(super) fn has_vote(member: &Member) -> bool {
    member.status().takes_part() && member.up_number().is_some()
}

pub(super) fn as_up(member: &Member) -> ViewMember {
    ViewMember { status: ViewStatus::Up, ..view_member(member) }
}

fn view_member(member: &Member) -> ViewMember {
    let status = match member.status() {
        MemberStatus::Joining => ViewStatus::Joining,
        MemberStatus::WeaklyUp => ViewStatus::WeaklyUp,
        MemberStatus::Up => ViewStatus::Up,
        MemberStatus::Leaving => ViewStatus::Leaving,
        MemberStatus::Exiting => ViewStatus::Exiting,
        MemberStatus::Down | MemberStatus::Removed => ViewStatus::Down,
    };
    let mut roles = BTreeSet::new();
    roles.extend(member.profile().roles().map(Label::to_string));
    ViewMember {
        address: member.node().clone(),
        status,
        roles,
        up_number: member.up_number().map_or(u64::MAX, |number| UpNumber::get(number).into()),
    }
}

/// The maximum number of downed members that are notified immediately. The rest learn of the
/// downing in later gossip rounds.
const MOST_TOLD_AT_ONCE: usize = 16;
