//! What a node shows of its membership: [`ClusterView`].

use std::time::Instant;

use super::UpError;
use super::leaving::is_end_known;
use crate::address::{Address, UniqueAddress};
use crate::membership::event::{ClusterEvent, JoinRefusal, StopCause};
use crate::membership::machine::Phase;
use crate::membership::member::{Member, MemberStatus};
use crate::membership::state::ClusterState;
use crate::node::clock::now;

/// Is what the task that keeps the membership last published.
#[derive(Debug, Clone)]
pub(crate) struct ClusterView {
    /// The number of the last event that `state` shows.
    pub(crate) last: u64,
    pub(crate) phase: Phase,
    pub(crate) state: ClusterState,
    /// Who has refused this node for good since it was last told to join, and why.
    pub(crate) refused: Option<(UniqueAddress, JoinRefusal)>,
    /// A seed and why it will never let this node in, if that holds for all of them.
    pub(crate) hopeless: Option<(Address, String)>,
    /// How many memberships of this node have ended, and why the last one did.
    pub(crate) endings: u64,
    pub(crate) ended: Option<StopCause>,
    /// Whether the node, whose membership has ended, is about to begin another one.
    pub(crate) begins_anew: bool,
    /// Whether others may still take this node for a member, though its membership has ended.
    pub(crate) is_missed: bool,
    /// The last member that may still run what it had, and [from when on](Self::lost_at) it has its
    /// time to notice that it may not.
    pub(crate) lost: Option<(Instant, UniqueAddress)>,
    /// From when on this node has to expect that the others have declared it dead.
    pub(crate) gives_way_at: Option<Instant>,
    /// Since when the others may have missed this node, if it has stood still meanwhile.
    pub(crate) missed_since: Option<Instant>,
    /// The second since 1970 in which the last cluster was formed that this node has met beside its
    /// own, and that is gone.
    pub(crate) stray_formed: Option<u64>,
}

/// How the membership stands at the moment.
pub(super) struct OwnMembership {
    pub(super) phase: Phase,
    pub(super) state: ClusterState,
    pub(super) begins_anew: bool,
    pub(super) gives_way_at: Option<Instant>,
    pub(super) missed_since: Option<Instant>,
    pub(super) stray_formed: Option<u64>,
    pub(super) lost: Option<(Instant, UniqueAddress)>,
    /// Whether the cluster has removed this node before it heard of that.
    pub(super) is_given_up: bool,
}

/// What the events since the last view say of this node.
pub(super) struct EventSummary {
    /// The number of the events.
    count: u64,
    refused: Option<(UniqueAddress, JoinRefusal)>,
    ended: Option<StopCause>,
    is_renewed: bool,
}

impl ClusterView {
    /// Makes the view of a node of which nothing has been told yet.
    pub(crate) fn new(phase: Phase, state: ClusterState) -> Self {
        Self {
            last: 0,
            phase,
            state,
            refused: None,
            hopeless: None,
            endings: 0,
            ended: None,
            begins_anew: false,
            is_missed: false,
            lost: None,
            gives_way_at: None,
            missed_since: None,
            stray_formed: None,
        }
    }

    /// Shows how the membership stands after some events; returns whether that is worth a look.
    pub(super) fn update(&mut self, own: OwnMembership, events: EventSummary) -> bool {
        let OwnMembership {
            phase,
            state,
            begins_anew,
            gives_way_at,
            missed_since,
            stray_formed,
            lost,
            is_given_up,
        } = own;
        let is_new = events.count > 0
            || (phase, begins_anew) != (self.phase, self.begins_anew)
            || state != self.state;
        // Who has refused the former incarnation may let in the present one, and who refused this
        // one may be gone.
        if events.is_renewed || phase == Phase::Member {
            self.refused = None;
        }
        self.refused = events.refused.or_else(|| self.refused.take());
        // Who begins anew was out of reach for those that go on, or tells them by its next
        // handshake.
        let was_missed = self.is_missed && !events.is_renewed;
        self.is_missed = match events.ended {
            Some(cause) => was_missed || !(is_given_up || is_end_known(cause, &state)),
            None => was_missed && phase != Phase::Member && !is_given_up,
        };
        self.endings += u64::from(events.ended.is_some());
        self.ended = events.ended.or(self.ended);
        (self.lost, self.stray_formed, self.missed_since) = (lost, stray_formed, missed_since);
        self.last += events.count;
        (self.phase, self.state) = (phase, state);
        (self.begins_anew, self.gives_way_at) = (begins_anew, gives_way_at);
        is_new
    }

    /// Returns from when on a member that was declared dead has its time to notice that. An order
    /// by hand does not make it sooner. Only the node that has got the order knows of it, which is
    /// enough for a singleton: that needs the word of every member.
    pub(crate) fn lost_at(&self) -> Option<Instant> {
        Some(self.lost.as_ref()?.0)
    }

    /// Returns whether this node is a member, and may run what runs once in the whole cluster: it
    /// need not fear that others have declared it dead, and begin the same.
    pub(crate) fn takes_part(&self) -> bool {
        // Before the other side of a partition, which may decide sooner, starts it.
        let gives_way = self.gives_way_at.is_some_and(|at| at <= now());
        matches!(self.phase, Phase::Member | Phase::Exiting) && !gives_way
    }

    pub(super) fn up(&self) -> Option<Result<Member, UpError>> {
        if let Phase::Stopped(cause) = self.phase {
            return Some(Err(UpError::Ended(cause))).filter(|_| !self.begins_anew);
        }
        if let Some((by, why)) = self.refused.clone() {
            return Some(Err(UpError::Refused { by, why }));
        }
        if let Some((seed, why)) = self.hopeless.clone().filter(|_| self.phase == Phase::Joining) {
            return Some(Err(UpError::Misfit { seed, why }));
        }
        // Who is on its way out has been Up if it has a number.
        let member = self.state.self_member().filter(|member| member.up_number().is_some())?;
        Some(Ok(member.clone()))
    }
}

impl EventSummary {
    /// Reads the events of the node `own`.
    pub(super) fn new(events: &[ClusterEvent], own: &UniqueAddress) -> Self {
        let ended = |event: &ClusterEvent| match event {
            ClusterEvent::Stopped(cause) => Some(*cause),
            _ => None,
        };
        let is_renewal = |event: &ClusterEvent| matches!(event, ClusterEvent::Renewed { .. });
        Self {
            count: events.len() as u64,
            refused: events.iter().find_map(|event| refusal(event, own)),
            ended: events.iter().rev().find_map(ended),
            is_renewed: events.iter().any(is_renewal),
        }
    }
}

/// Returns who has refused the node `own` for good, if that is what the event tells.
fn refusal(event: &ClusterEvent, own: &UniqueAddress) -> Option<(UniqueAddress, JoinRefusal)> {
    match event {
        ClusterEvent::JoinRefused { joiner, by, why } if joiner == own => {
            (*why != JoinRefusal::Full).then(|| (by.clone(), why.clone()))
        }
        _ => None,
    }
}

/// Returns the member that was declared dead, if that is what the event tells.
pub(super) fn loss(event: &ClusterEvent) -> Option<&Member> {
    match event {
        ClusterEvent::Downed(member) => Some(member),
        // News came late.
        ClusterEvent::Removed { member, previous } => match previous {
            MemberStatus::Leaving | MemberStatus::Exiting | MemberStatus::Down => None,
            _ => Some(member),
        },
        _ => None,
    }
}
