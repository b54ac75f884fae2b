//! Downing: declares members dead, because the strategy decides so or a user asks for it.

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
    /// Declares the member at an address dead, which may be this node; one that is Down already
    /// stays so.
    ///
    /// # Errors
    /// [`RequestError`] says why not.
    pub fn handle_down(&mut self, now: Instant, node: &Address) -> Result<(), RequestError> {
        self.handle_down_with_warnings(now, node).map(drop)
    }

    /// Does the same as [`handle_down`](Self::handle_down), and says what comes of it if the member
    /// still runs, a line for each thing.
    ///
    /// # Errors
    /// [`RequestError`] says why not.
    pub fn handle_down_with_warnings(
        &mut self,
        now: Instant,
        node: &Address,
    ) -> Result<Vec<String>, RequestError> {
        let mut nodes = self.members_at(node)?;
        // Of another data centre the word that it is Exiting may never come.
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

    /// Notes that a peer will never talk to this node again; if it is a member, this node goes. If
    /// it was one, and was removed here, there may be two sides that have removed each other.
    pub fn handle_quarantined_by(&mut self, now: Instant, by: &UniqueAddress) {
        let is_estranged = self.is_member() && self.gossip.has_tombstone(by);
        if is_estranged && !self.would_yield_to(by.address()) {
            self.meet_estranged(now, by);
            self.settle(now);
        } else if self.phase == Phase::Exiting && self.gossip.contains(by) {
            // They have let it go, and nobody has declared it dead.
            self.stop(now, StopCause::Removed);
            self.settle(now);
        } else if self.is_member() && self.gossip.contains(by) {
            // The node logs who it was.
            self.down(std::slice::from_ref(&self.own.clone()));
            self.settle(now);
        } else {
            self.handle_shut_out(now, by.address());
        }
    }

    /// Notes that a node at this address will never talk to this node again. If this node asks
    /// there to be let in, it was let in before without hearing of it, and was removed: as this
    /// incarnation it cannot join any more.
    pub fn handle_shut_out(&mut self, now: Instant, by: &Address) {
        let is_stranger = self.gossip.members_at(by).next().is_none();
        if self.phase == Phase::Joining && self.joiner.asks(by) {
            self.stop(now, StopCause::Removed);
        } else if is_stranger && self.would_yield_to(by) {
            // Nor can it speak for its cluster, which is to give itself up for theirs.
            self.down(std::slice::from_ref(&self.own.clone()));
        }
        self.settle(now);
    }

    /// Returns the halves of the cluster about which a lease is to be asked, and from when on.
    #[must_use]
    pub fn poll_halves(&self) -> Option<(Instant, &Halves)> {
        self.downing.poll_halves().filter(|_| self.may_decide())
    }

    /// Takes what the lease says: whether this half goes on.
    pub fn handle_halves(&mut self, now: Instant, halves: Halves, is_won: bool) {
        self.downing.handle_halves(now, halves, is_won);
        self.settle(now);
    }

    /// Takes a lease that this half has got, and needs no more since all are there again.
    pub fn poll_whole(&mut self) -> Option<Halves> {
        self.downing.poll_whole()
    }

    /// Carries out what the strategy decides, if it is time.
    pub(super) fn apply_verdict(&mut self, now: Instant) {
        if !self.may_decide() {
            return;
        }
        if let Some(verdict) = self.downing.poll_decision(now).filter(|it| !self.is_in_vain(it)) {
            let is_guest =
                |own: &Member| own.up_number().is_none() && own.status() == MemberStatus::Leaving;
            let leaves = self.gossip.member(&self.own).is_some_and(is_guest);
            if leaves && verdict.nodes.contains(&self.own) && self.has_other_centres() {
                // Nobody of its own data centre can see it off, but the others hear it.
                return self.go_unseen(now);
            }
            self.decided = self.downing.account_for(&verdict);
            self.down(&verdict.nodes);
        }
    }

    /// Takes what this node has decided about who goes on, and why, in words for the log.
    #[doc(hidden)]
    pub fn poll_decided(&mut self) -> Option<String> {
        self.decided.take()
    }

    /// Returns whether this process has stood still for long enough to be removed, and too few
    /// members have answered since.
    #[doc(hidden)]
    #[must_use]
    pub fn may_be_removed(&self) -> bool {
        self.woke_in.is_some()
    }

    /// Gives downing a new view if its last one is stale. That is done once a leader's round and
    /// before a decision, not at each change: a view of many members is expensive.
    pub(super) fn refresh_downing_view(&mut self, now: Instant) {
        let times = [self.rounds.leader, self.downing.poll_timeout()];
        let is_due = times.into_iter().flatten().any(|due| due <= now);
        if self.may_decide() && is_due && std::mem::take(&mut self.is_view_stale) {
            let view = self.downing_view(now);
            self.downing.handle_view(now, view);
        }
    }

    /// Returns whether this node decides about others: not any more once it is Down itself. It may
    /// have to know later from what that was decided.
    pub(super) fn may_decide(&self) -> bool {
        self.is_member() && self.ending.rounds_while_down.is_none()
    }

    /// Returns whether it would help nobody if this node went: it has yet to come Up, and while it
    /// reaches no full member of its own data centre, it does reach another data centre. That would
    /// let it in again, and it would miss the same members.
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

    /// Declares this node dead: it begins anew.
    pub(super) fn down_own(&mut self, why: &str) {
        if self.own_status().is_some_and(|it| it != MemberStatus::Down) {
            self.decided = Some(format!("this node declares itself dead: {why}"));
        }
        let own = self.own.clone();
        self.down(std::slice::from_ref(&own));
    }

    /// Returns what a decision is made from.
    ///
    /// Whom this node hears is as surely there as who has seen the state. Otherwise a liar that
    /// makes a new version each second could pass all others off as cut off.
    pub(super) fn downing_view(&self, now: Instant) -> View {
        let view = self.view();
        let mut members: Vec<_> = view.neighbours().map(view_member).collect();
        let table = self.gossip.reachability();
        // Rows between data centres are left out with the members of the others.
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
        // Released nodes have rules of their own, so beside them all keep to those.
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

    /// Notes whom all know as what, and who has nothing left to do.
    pub(super) fn note_agreement(&mut self) {
        if self.is_member() && self.view().is_seen_by_all() {
            self.agreed = Arc::clone(self.gossip.shared_members());
        } else if self.has_heard_of_its_leader() {
            // That has waited until all members knew what had been before.
            self.agreed = Arc::clone(&self.reported.members);
        }
        // Who is Exiting marks a state only then.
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

    /// Returns who has lost a decision that not all who were counted for it are known to have heard
    /// of, as they were before.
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

    /// Notes who is Down, and who cannot know it.
    fn note_late_losses(&mut self) {
        let is_new = |member: &&Member| {
            member.status() == MemberStatus::Down && !self.late_losses.contains_key(member.node())
        };
        let new: Vec<_> =
            self.view().neighbours().filter(is_new).map(|it| it.node().clone()).collect();
        if !new.is_empty() {
            let unaware: BTreeSet<_> = self.view().unreachable().into_iter().cloned().collect();
            // Half of a large cluster may go at once.
            let unaware = Arc::new(unaware);
            // By the view from before.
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

    /// Returns whether members have come Up or become Exiting, of which this node has not reported
    /// yet.
    fn has_heard_of_its_leader(&self) -> bool {
        let is_changed = |member: &Member| {
            let counted = self.reported.members.get(member.node()).is_some_and(has_vote);
            member.status() != MemberStatus::Down && counted != has_vote(member)
        };
        self.view().neighbours().any(is_changed)
    }

    /// Returns who counted before the last changes of the leader, as long as some may not know
    /// these. One that has ended since counts nowhere.
    fn agreed_votes(&self) -> BTreeSet<UniqueAddress> {
        let counts = |member: &&Member| {
            let is_there =
                member.status() != MemberStatus::Down && !self.ended.contains(member.node());
            is_there && self.agreed.get(member.node()).is_some_and(has_vote)
        };
        self.view().neighbours().filter(counts).map(|it| it.node().clone()).collect()
    }
}

/// Returns whether a member counts; one that was asked to leave before it came Up never does.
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

/// Members that are told of their end at once; more hear of it in the next rounds.
const MOST_TOLD_AT_ONCE: usize = 16;
