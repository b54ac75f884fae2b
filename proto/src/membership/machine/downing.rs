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
    /// stays `Down`. Returns one warning for each consequence in case the member is still running.
    ///
    /// # Errors
    /// Returns [`RequestError`] if this node is not a member, if no member has the address, or if
    /// the member has already left.
    pub fn handle_down(
        &mut self,
        now: Instant,
        node: &Address,
    ) -> Result<Vec<String>, RequestError> {
        let mut nodes = self.members_at(node)?;
        // With several data centres, the member's `Exiting` status may never arrive, so the member
        // must remain downable.
        let is_settled = |member: &Member| member.status().is_ending() || !self.has_other_centres();
        nodes.retain(|node| {
            !(self.exiting_confirmed.contains(node)
                && self.gossip.member(node).is_some_and(is_settled))
        });
        if nodes.is_empty() {
            return Err(RequestError::HasLeft { address: node.clone() });
        }
        Ok(self.down_manually(now, &nodes))
    }

    /// Records that the peer `by` has quarantined this node. If the peer is a member, this node's
    /// membership ends.
    ///
    /// If the peer is a former member that was removed here, the cluster may have split into two
    /// sides that have removed each other.
    pub fn handle_quarantined_by(&mut self, now: Instant, by: &UniqueAddress) {
        let is_twin = self.is_member() && self.gossip.has_tombstone(by);
        if is_twin && !self.would_yield_to(by.address()) {
            self.handle_twin_contact(now, by);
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
        let is_non_member = self.gossip.members_at(by).next().is_none();
        if self.phase == Phase::Joining && self.joiner.is_contacting(by) {
            self.stop(now, StopCause::Removed);
        } else if is_non_member && self.would_yield_to(by) {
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
        self.downing.poll_lease_request().filter(|_| self.may_decide())
    }

    /// Applies the result of the lease request. `is_won` is whether this half survives.
    pub fn handle_halves(&mut self, now: Instant, halves: Halves, is_won: bool) {
        self.downing.handle_lease_result(now, halves, is_won);
        self.settle(now);
    }

    /// Returns a split whose lease this half acquired and no longer needs, because all members are
    /// reachable again.
    pub fn poll_whole(&mut self) -> Option<Halves> {
        self.downing.poll_lease_release()
    }

    /// Applies the strategy's decision, if a decision is due.
    pub(super) fn apply_verdict(&mut self, now: Instant) {
        if !self.may_decide() {
            return;
        }
        if let Some(verdict) =
            self.downing.poll_decision(now).filter(|verdict| !self.is_pointless_self_down(verdict))
        {
            let is_leaving_newcomer = |member: &Member| {
                member.up_number().is_none() && member.status() == MemberStatus::Leaving
            };
            let is_leaving = self.gossip.member(&self.own).is_some_and(is_leaving_newcomer);
            if is_leaving && verdict.nodes.contains(&self.own) && self.has_other_centres() {
                // No member of the local data centre can complete the leave, but the other data
                // centres can be notified.
                return self.leave_before_up(now);
            }
            self.decision_log = self.downing.describe_verdict(&verdict);
            self.down(&verdict.nodes);
        }
    }

    /// Takes a description of this node's latest decision about which nodes survive, with the
    /// reason, for the log.
    #[doc(hidden)]
    pub fn poll_decided(&mut self) -> Option<String> {
        self.decision_log.take()
    }

    /// Returns whether this process was paused for long enough to have been removed, and too few
    /// members have answered since.
    #[doc(hidden)]
    #[must_use]
    pub fn may_be_removed(&self) -> bool {
        self.pause_check_round.is_some()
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
        self.is_member() && self.termination.rounds_while_down.is_none()
    }

    /// Returns whether a verdict against this node would be pointless.
    ///
    /// This is the case if the node is not yet `Up` and reaches no full member of its own data
    /// centre, but does reach another data centre. The other data centre would admit the node
    /// again, and the same members would still be unreachable.
    pub(super) fn is_pointless_self_down(&self, verdict: &Verdict) -> bool {
        let is_entering = self.own_status().is_some_and(MemberStatus::is_entering);
        if !is_entering || !verdict.nodes.contains(&self.own) {
            return false;
        }
        let view = self.perspective();
        let unreachable_centres = &self.reported.unreachable_centres;
        let unreachable = view.unreachable();
        let mut local_members = view.neighbours().filter(|member| member.status().takes_part());
        let full_members = self.gossip.members().filter(|member| member.status().takes_part());
        let mut centres = full_members.map(|member| member.profile().data_centre());
        local_members.all(|member| unreachable.contains(member.node()))
            && centres.any(|centre| {
                centre != view.data_centre && !unreachable_centres.contains_key(centre)
            })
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
        self.bump_version();
        for node in downed.into_iter().filter(|node| **node != self.own).take(MAX_IMMEDIATE_NOTICES)
        {
            self.send_queue.push(PendingSend::State(node.clone()));
        }
    }

    /// Downs this node, which then rejoins. `reason` is the reason for the log.
    pub(super) fn down_self(&mut self, reason: &str) {
        if self.own_status().is_some_and(|status| status != MemberStatus::Down) {
            self.decision_log = Some(format!("this node is downing itself: {reason}"));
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
        let view = self.perspective();
        let mut members: Vec<_> = view.neighbours().map(view_member).collect();
        let table = self.gossip.reachability();
        // Reports between data centres are dropped together with the members of other data centres.
        let reports = table.failure_reports().filter(|record| self.gossip.has_say(record.observer));
        let rows = reports.map(|record| Unreachability {
            observer: record.observer.clone(),
            subject: record.subject.clone(),
        });
        let leader = self.assign_bootstrap_votes(&mut members).or(leader::decider(&view).cloned());
        let responsive =
            self.heartbeats.heard(now).filter(|node| table.is_reachable_from(&self.own, node));
        let seen = self.gossip.seen().chain(responsive).chain([&self.own]).cloned().collect();
        let base_view = View::new(self.own.clone(), leader, members, rows, seen);
        let base_view = base_view.with_unconfirmed(self.unconfirmed());
        if view.neighbours().any(|member| member.profile().is_overfull()) {
            // Beside such a member, nodes of version 06f4296f may break a tie by address, and
            // ignore the marks. This side must then survive only if it wins by their rules too.
            return base_view.with_strict_ties();
        }
        base_view.with_bridge(self.has_bridge()).with_marks(Marks {
            marked: self.gossip.seen().cloned().collect(),
            agreed: self.agreed_votes(),
            monitored: self.settings.heartbeat.monitored.get(),
        })
    }

    /// Updates the member list known to all members, and the set of members that have finished
    /// their handoff.
    pub(super) fn update_agreed_members(&mut self) {
        if self.is_member() && self.perspective().is_seen_by_all() {
            self.agreed_members = Arc::clone(self.gossip.shared_members());
        } else if self.has_leader_acted() {
            // The leader acts only on convergence, so all members knew the previous member list.
            self.agreed_members = Arc::clone(&self.reported.members);
        }
        // An `Exiting` member marks a state as seen only after finishing its handoff.
        let is_done = |member: &&Member| {
            member.status() == MemberStatus::Exiting && self.gossip.has_seen(member.node())
        };
        let done = self.gossip.members().filter(is_done).map(|member| member.node().clone());
        self.finished_members.extend(done);
        self.record_unannounced_downs();
        let gossip = &self.gossip;
        self.finished_members.retain(|node| gossip.contains(node));
        self.unannounced_downs.retain(|node, _| gossip.contains(node));
        if self.cluster.is_some() {
            self.decision_losers.retain(|node| gossip.contains(node));
        }
    }

    /// Returns the losers of a decision that is not yet known to have reached all winners. The
    /// losers are returned as `Up`, as they were before the decision.
    fn unconfirmed(&self) -> Vec<ViewMember> {
        let mut unconfirmed = Vec::new();
        for node in &self.decision_losers {
            let is_agreed =
                self.agreed_members.get(node).map(Member::status) == Some(MemberStatus::Down);
            match self.gossip.member(node) {
                Some(member) if !is_agreed && member.up_number().is_some() => {
                    unconfirmed.push(as_up(member))
                }
                _ => {}
            }
        }
        unconfirmed
    }

    /// Records the newly downed members, each with the unreachable members that cannot know of the
    /// downing.
    fn record_unannounced_downs(&mut self) {
        let is_new = |member: &&Member| {
            member.status() == MemberStatus::Down
                && !self.unannounced_downs.contains_key(member.node())
        };
        let newly_downed: Vec<_> = self
            .perspective()
            .neighbours()
            .filter(is_new)
            .map(|member| member.node().clone())
            .collect();
        if !newly_downed.is_empty() {
            let unaware: BTreeSet<_> =
                self.perspective().unreachable().into_iter().cloned().collect();
            // Share the set, because half of a large cluster may be downed at once.
            let unaware = Arc::new(unaware);
            // The forecast is still based on the view from before the downing.
            let losers = match self.downing.forecast() {
                Some((_, verdict)) if !verdict.nodes.contains(&self.own) => verdict.nodes,
                _ => Vec::new(),
            };
            for node in newly_downed {
                if losers.contains(&node) && !self.finished_members.contains(&node) {
                    self.decision_losers.push(node.clone());
                }
                self.unannounced_downs.insert(node, Arc::clone(&unaware));
            }
        }
    }

    /// Returns whether the leader has made members `Up` or `Exiting` since this node last reported
    /// events.
    fn has_leader_acted(&self) -> bool {
        let is_changed = |member: &Member| {
            let counted = self.reported.members.get(member.node()).is_some_and(has_vote);
            member.status() != MemberStatus::Down && counted != has_vote(member)
        };
        self.perspective().neighbours().any(is_changed)
    }

    /// Returns the members that had a vote before the leader's latest changes, while some members
    /// may not know of these changes. Members that have terminated since are excluded.
    ///
    /// A vote in an active roster is agreed too. A side that has missed the promotion may decide to
    /// survive, but then has no quorum in the roster, and downs itself.
    fn agreed_votes(&self) -> BTreeSet<UniqueAddress> {
        let counts = |member: &&Member| {
            let is_alive = member.status() != MemberStatus::Down
                && !self.finished_members.contains(member.node());
            let is_agreed = self.agreed_members.get(member.node()).is_some_and(has_vote)
                || has_vote(member) && self.roster_voters.contains(&member.node().uid());
            is_alive && is_agreed
        };
        self.perspective().neighbours().filter(counts).map(|member| member.node().clone()).collect()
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
const MAX_IMMEDIATE_NOTICES: usize = 16;
