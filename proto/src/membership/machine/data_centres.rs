//! Multi-data-centre partitions: the rules needed because no data centre makes downing decisions
//! about another.
//!
//! Separated data centres keep running indefinitely, while members join and leave. After the
//! partition heals, one side may know none of the other side's current members, and gossip is
//! accepted only between members that know each other. A full member therefore joins again wherever
//! it is unknown, after which the states merge as usual:
//!
//! ```text
//!   member of north                          member of south, started during the partition
//!      |<-- Status ----------------------------|
//!      |--- InitJoinAck (sender unknown) ----->|
//!      |<-- Join ------------------------------|
//!      |<== gossip ===========================>|
//! ```
//!
//! Two things wait until the data centres are connected again: the first member of a new data
//! centre, and the move of a singleton that is not limited to a data centre. A separation also has
//! these consequences:
//!
//! - If all nodes of a separated data centre stop or restart at once, they wait for the other data
//!   centres, unless they include a first seed without a members file.
//! - Returning nodes must be sufficient in every data centre. If a data centre does not return
//!   after a power failure, the others need `tellwire join`.
//! - A member that leaves during the separation stays a member elsewhere, until its data centre
//!   reports the departure or all members there have announced their own.
//! - The only survivor of a dead data centre joins through another data centre. The node sends and
//!   receives normally, but stays `WeaklyUp` until the dead members return or are downed manually.

use std::time::{Duration, Instant};

use super::Membership;
use super::downing::has_vote;
use crate::address::{Uid, UniqueAddress};
use crate::membership::explain::Outcome;
use crate::membership::member::{Member, MemberStatus};

impl Membership {
    pub(super) fn has_other_centres(&self) -> bool {
        self.gossip.members().any(|member| !self.is_in_local_centre(member))
    }

    pub(super) fn is_in_unreachable_centre(&self, node: &UniqueAddress) -> bool {
        let Some(member) = self.gossip.member(node) else { return false };
        self.reported.unreachable_centres.contains_key(member.profile().data_centre())
    }

    /// Returns whether no downing decision applies between this side and the partitioned member
    /// `node`. This is the case if `node` is in another data centre, or if this side has only
    /// newcomers from the member's data centre.
    pub(super) fn is_exempt_from_downing(&self, node: &UniqueAddress) -> bool {
        let mut has_only_newcomers =
            self.has_other_centres() && self.own_status().is_some_and(MemberStatus::is_entering);
        for other in self.reachable_peers() {
            has_only_newcomers &=
                other.node() == node || !self.is_in_local_centre(other) || !has_vote(other);
        }
        has_only_newcomers
            || self.gossip.member(node).is_some_and(|member| !self.is_in_local_centre(member))
    }

    /// Returns whether a member of another data centre has seen the current state and is connected
    /// to every local member that has seen the state. Such a member relays gossip between the local
    /// members.
    pub(super) fn has_bridge(&self) -> bool {
        let table = self.gossip.reachability();
        'remote: for remote in self.gossip.members() {
            if self.is_in_local_centre(remote) || !self.gossip.has_seen(remote.node()) {
                continue;
            }
            for local in self.perspective().neighbours() {
                let local = local.node();
                let remote = remote.node();
                let is_connected = table.is_reachable_from(local, remote)
                    && table.is_reachable_from(remote, local);
                if self.gossip.has_seen(local) && !is_connected {
                    continue 'remote;
                }
            }
            return true;
        }
        false
    }

    /// Returns whether `node`, a proven member of this cluster, may be in another data centre and
    /// may not know about this node.
    pub(super) fn may_be_in_other_centre(&self, node: &UniqueAddress) -> bool {
        match self.gossip.member(node) {
            Some(member) => !self.is_in_local_centre(member) && !member.status().is_ending(),
            None => {
                let had_other_centres = self.remote_loss_at.is_some() || self.has_other_centres();
                had_other_centres && !self.gossip.has_tombstone(node)
            }
        }
    }

    /// Returns whether the side of `node` may be about to merge its state with this side, so that
    /// neither side has to dissolve.
    pub(super) fn is_reconnecting_to(&self, now: Instant, node: &UniqueAddress) -> bool {
        self.remote_loss_at.is_some_and(|at| now < at + CENTRE_RECONNECT_GRACE)
            && self.may_be_in_other_centre(node)
    }

    /// Handles a probe from a member that may be in another data centre, and probes back, because
    /// each node must join the other's side.
    ///
    /// If this node is a newcomer and reaches no full member, its side cannot take in the sender,
    /// so this node rejoins instead.
    pub(super) fn process_remote_probe(&mut self, now: Instant, node: &UniqueAddress) {
        let is_newcomer = self.own_status().is_some_and(MemberStatus::is_entering);
        if is_newcomer && !self.reachable_peers().any(has_vote) {
            self.down_self(
                "it cannot reach any full member, and the other members have continued without it",
            );
        } else if !self.gossip.contains(node) && self.try_notify(now, node) {
            self.probe(node.address().clone());
        }
    }

    /// Records the time when a member of another data centre is downed or removed.
    pub(super) fn record_remote_losses(&mut self, now: Instant) {
        let is_lost = |previous: &Member| {
            let current = self.gossip.member(previous.node()).map(Member::status);
            current != Some(previous.status())
                && current.is_none_or(|status| status == MemberStatus::Down)
        };
        if self
            .reported
            .members
            .values()
            .any(|member| !self.is_in_local_centre(member) && is_lost(member))
        {
            self.remote_loss_at = Some(now);
        }
    }

    /// Treats a non-member as the new incarnation of an unreachable member at the same address. A
    /// node that never had a link to the old incarnation has no other way to detect the restart.
    pub(super) fn detect_restart(&mut self, now: Instant, node: &UniqueAddress) {
        if !self.is_member() || !self.has_other_centres() || self.gossip.has_tombstone(node) {
            return;
        }
        let is_silent = |member: &&Member| {
            !member.status().is_ending()
                && !self.gossip.reachability().is_reachable_from(&self.own, member.node())
        };
        let former = self.gossip.members_at(node.address()).find(is_silent);
        if let Some(former) = former.map(|member| member.node().clone()) {
            self.handle_replaced(now, &former);
        }
    }

    /// Makes singletons wait for the successor of a member of an unreachable data centre. The
    /// successor may already be a member there, together with nodes that are unknown here.
    pub(super) fn await_successor(&mut self, now: Instant, former: &UniqueAddress) {
        if self.is_in_unreachable_centre(former) {
            let successor = UniqueAddress::new(former.address().clone(), Uid::new(0));
            self.possibly_running.insert(successor, now + CENTRE_RECONNECT_GRACE);
        }
    }

    /// Returns the full members of the data centre of `node` if all of them have confirmed their
    /// exit, and otherwise an empty list. No member remains in such a data centre to report the
    /// departures.
    pub(super) fn exited_centre_members(&self, node: &Member) -> Vec<UniqueAddress> {
        let mut members = Vec::new();
        for member in self.gossip.members().filter(|member| has_vote(member)) {
            if member.profile().data_centre() == node.profile().data_centre() {
                members.push(member.node().clone());
            }
        }
        let have_left = members.iter().all(|node| self.exiting_confirmed.contains(node));
        if have_left && self.has_other_centres() { members } else { Vec::new() }
    }

    /// Returns the consequence of each unreachable member in a cluster with several data centres.
    ///
    /// Members of an unreachable data centre are skipped: their reports are stale, and a single
    /// diagnostic covers the whole data centre.
    pub(super) fn cross_centre_outcomes(&self) -> Vec<(UniqueAddress, Outcome)> {
        let mut outcomes = Vec::new();
        if !self.has_other_centres() {
            return outcomes;
        }
        let centre_of = |node: &UniqueAddress| {
            let member = self.gossip.member(node).filter(|member| !member.status().is_ending())?;
            let centre = member.profile().data_centre();
            (!self.reported.unreachable_centres.contains_key(centre)).then_some(centre)
        };
        let table = self.gossip.reachability();
        let local_centre = self.profile.data_centre();
        let mut centres_with_leader = Vec::new();
        for member in self.gossip.members().filter(|member| member.status().takes_part()) {
            let node = member.node();
            let centre = member.profile().data_centre();
            let is_unreachable = || {
                table.observers_of(node).iter().any(|observer| centre_of(observer) == Some(centre))
            };
            if !centres_with_leader.contains(&centre) && (*node == self.own || !is_unreachable()) {
                centres_with_leader.push(centre);
            }
        }
        for subject in table.all_unreachable() {
            let Some(centre) = centre_of(subject).filter(|_| *subject != self.own) else {
                continue;
            };
            let mut is_reported = false;
            let mut is_reported_in_centre = false;
            let mut has_decider = false;
            for observer in table.observers_of(subject) {
                let is_same_centre = centre_of(observer) == Some(centre);
                let is_full_member =
                    self.gossip.member(observer).is_some_and(|member| member.status().takes_part());
                // A partition between two other data centres is reported only by the two affected
                // data centres.
                is_reported |= centre_of(observer).is_some_and(|observer_centre| {
                    observer_centre == local_centre || centre == local_centre
                });
                is_reported_in_centre |= is_same_centre;
                has_decider |= is_same_centre
                    && is_full_member
                    && table.is_reachable_from(&self.own, observer);
            }
            let outcome = if is_reported_in_centre {
                let can_decide = has_decider || centres_with_leader.contains(&centre);
                if can_decide { Outcome::Blocks } else { Outcome::Undecided }
            } else if is_reported {
                Outcome::Harmless
            } else {
                continue;
            };
            outcomes.push((subject.clone(), outcome));
        }
        outcomes
    }
}

/// The time allowed for reconnected data centres to learn about each other's new members.
const CENTRE_RECONNECT_GRACE: Duration = Duration::from_secs(15);
