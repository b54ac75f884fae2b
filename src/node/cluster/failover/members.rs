//! Translates the published membership into the view that the failover state machine needs.

use std::time::Instant;

use crate::address::Address;
use crate::deterministic::watch;
use crate::membership::machine::{Membership, Phase};
use crate::membership::member::{Member, MemberStatus};
use crate::membership::state::{ClusterState, Convergence};
use crate::node::clock::now;
use crate::node::cluster::ClusterView;
use crate::roster::{self, Failover, Members, Seat};

/// Passes changes of the membership to the failover state machine.
pub(super) struct MemberFeed {
    view: watch::Receiver<ClusterView>,
    fed: Option<Inputs>,
}

/// The values from which a view was last built.
#[derive(PartialEq, Eq)]
struct Inputs {
    state: ClusterState,
    phase: Phase,
    lost_at: Option<Instant>,
    is_unconfirmed: bool,
    /// The id and the epoch of the roster.
    roster: Option<(u64, u64)>,
}

impl MemberFeed {
    pub(super) fn new(view: watch::Receiver<ClusterView>) -> Self {
        Self { view, fed: None }
    }

    pub(super) fn view(&self) -> &watch::Receiver<ClusterView> {
        &self.view
    }

    /// Updates the state machine, if the membership or the roster has changed.
    pub(super) fn feed(&mut self, failover: &mut Failover, membership: &Membership) {
        let inputs = {
            let view = self.view.borrow();
            Inputs {
                state: view.state.clone(),
                phase: view.phase,
                lost_at: view.lost.as_ref().map(|(lost_at, _)| *lost_at),
                is_unconfirmed: membership.is_unconfirmed(),
                roster: failover.roster().map(|roster| (roster.id(), roster.epoch())),
            }
        };
        if self.fed.as_ref() == Some(&inputs) {
            return;
        }
        let state = &inputs.state;
        let entry = |member: &Member| {
            let node = member.node().clone();
            let is_leaving =
                matches!(member.status(), MemberStatus::Leaving | MemberStatus::Exiting);
            (node.uid(), roster::Member { node, vote: membership.vote_of(member), is_leaving })
        };
        let is_gone = |seat: &&Seat| match state.member(&seat.node) {
            Some(member) => member.status() == MemberStatus::Down,
            None => membership.gossip().has_tombstone(&seat.node),
        };
        let seats = failover.roster().into_iter().flat_map(|roster| roster.seats());
        let members = Members {
            alive: alive(state).map(entry).collect(),
            gone: seats.filter(is_gone).map(|seat| seat.node.uid()).collect(),
            is_eligible: obstacle(state).is_none(),
            is_converged: inputs.phase == Phase::Member
                && state.convergence() == Convergence::Reached
                && !inputs.is_unconfirmed,
            margin_until: inputs.lost_at.and_then(|at| at.checked_add(membership.detection_time())),
        };
        failover.handle_members(now(), members);
        self.fed = Some(inputs);
    }

    /// Returns whether this node is in no cluster.
    pub(super) fn is_outside(&self) -> bool {
        !matches!(self.view.borrow().phase, Phase::Member | Phase::Exiting)
    }

    /// Returns the full members that keep gossip from converging.
    pub(super) fn blocking_convergence(&self) -> Vec<Address> {
        let state = self.view.borrow().state.clone();
        if state.convergence() == Convergence::Reached {
            return Vec::new();
        }
        let nodes = alive(&state).filter(|member| !member.status().is_entering()).map(Member::node);
        nodes
            .filter(|node| !state.seen().contains(*node) || state.unreachable().contains(*node))
            .map(|node| node.address().clone())
            .collect()
    }

    /// Describes why the cluster cannot have a roster, or returns `None` if it can.
    pub(super) fn obstacle(&self) -> Option<String> {
        obstacle(&self.view.borrow().state)
    }
}

/// Returns whether the cluster will open a roster once a member needs one.
pub(super) fn may_get_roster(membership: &Membership) -> bool {
    let state = membership.state();
    // With a counted role, members can be `Up` although none of them votes.
    let lacks_voters = alive(&state).any(|member| member.status() == MemberStatus::Up)
        && alive(&state).all(|member| membership.vote_of(member).is_none());
    !lacks_voters && obstacle(&state).is_none()
}

fn obstacle(state: &ClusterState) -> Option<String> {
    if let Some(member) = alive(state).find(|member| !member.profile().supports_failover()) {
        return Some(format!(
            "{} has `failover.enabled` turned off, or does not use `KeepMajority`",
            member.node().address()
        ));
    }
    let mut centres = alive(state).map(|member| member.profile().data_centre());
    let first = centres.next()?;
    centres
        .any(|centre| centre != first)
        .then(|| "the cluster spans several data centres".to_owned())
}

fn alive(state: &ClusterState) -> impl Iterator<Item = &Member> {
    state.members().iter().filter(|member| member.status() != MemberStatus::Down)
}
