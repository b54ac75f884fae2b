//! Published membership state: [`ClusterView`] is the snapshot that the membership task shares with
//! the rest of the node.

use std::time::Instant;

use super::UpError;
use super::leaving::is_end_known;
use crate::address::{Address, UniqueAddress};
use crate::membership::event::{ClusterEvent, JoinRefusal, StopCause};
use crate::membership::machine::Phase;
use crate::membership::member::{Member, MemberStatus};
use crate::membership::state::ClusterState;
use crate::node::clock::now;

/// The state last published by the membership task.
#[derive(Debug, Clone)]
pub(crate) struct ClusterView {
    /// The sequence number of the last event included in `state`.
    pub(crate) last: u64,
    pub(crate) phase: Phase,
    pub(crate) state: ClusterState,
    /// The member that has permanently refused this node since the last join request, and the
    /// reason.
    pub(crate) refused: Option<(UniqueAddress, JoinRefusal)>,
    /// A seed and the reason why it will never admit this node. Set only if all seeds are
    /// incompatible.
    pub(crate) hopeless: Option<(Address, String)>,
    /// The number of this node's memberships that have ended. `ended` holds the latest cause.
    pub(crate) endings: u64,
    pub(crate) ended: Option<StopCause>,
    /// Whether the node is about to rejoin after its membership has ended.
    pub(crate) begins_anew: bool,
    /// Whether other nodes may still regard this node as a member, although its membership has
    /// ended.
    pub(crate) is_missed: bool,
    /// The latest lost member that may still be running its work, with the [start of the
    /// period](Self::lost_at) in which the member should notice that it has to stop.
    pub(crate) lost: Option<(Instant, UniqueAddress)>,
    /// The time from which this node must assume that the other members have downed it.
    pub(crate) gives_way_at: Option<Instant>,
    /// The time since which the other members may not have heard from this node. Set only if a
    /// process pause has occurred since then.
    pub(crate) missed_since: Option<Instant>,
    /// The formation time, in seconds since 1970, of the latest other cluster that this node has
    /// met and that no longer exists.
    pub(crate) stray_formed: Option<u64>,
}

/// The current state of this node's membership, as input for `ClusterView::update`.
pub(super) struct OwnMembership {
    pub(super) phase: Phase,
    pub(super) state: ClusterState,
    pub(super) begins_anew: bool,
    pub(super) gives_way_at: Option<Instant>,
    pub(super) missed_since: Option<Instant>,
    pub(super) stray_formed: Option<u64>,
    pub(super) lost: Option<(Instant, UniqueAddress)>,
    /// Whether the cluster had already removed this node when the node learned of the end of its
    /// membership.
    pub(super) is_given_up: bool,
}

/// A summary of how the events since the last view affect this node.
pub(super) struct EventSummary {
    /// The number of events.
    count: u64,
    refused: Option<(UniqueAddress, JoinRefusal)>,
    ended: Option<StopCause>,
    is_renewed: bool,
}

impl ClusterView {
    /// Creates the initial view, before any event has been published.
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

    /// Updates the view after a batch of events, and returns whether watchers should be notified.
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
        // Clear an outdated refusal. A member that refused the previous incarnation may admit the
        // current incarnation, and a member that refused the current incarnation may be gone.
        if events.is_renewed || phase == Phase::Member {
            self.refused = None;
        }
        self.refused = events.refused.or_else(|| self.refused.take());
        // A rejoin clears the flag: either the surviving members could not reach this node, or the
        // next handshake informs them.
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

    /// Returns the start of the period in which the latest downed member should notice that it was
    /// downed.
    ///
    /// Manual downing does not start the period earlier than automatic downing would. Only the node
    /// that received the command knows of it. That is sufficient for singletons, because starting a
    /// singleton requires the agreement of every member.
    pub(crate) fn lost_at(&self) -> Option<Instant> {
        Some(self.lost.as_ref()?.0)
    }

    /// Returns whether this node may run work that must run only once in the cluster.
    ///
    /// The node must be a member, and must have no reason to assume that the other members have
    /// downed it and started the same work.
    pub(crate) fn takes_part(&self) -> bool {
        // Stop before the other side of a partition, which may decide sooner, starts the same work.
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
        // A member that is already leaving has been `Up` if it has an up number.
        let member = self.state.self_member().filter(|member| member.up_number().is_some())?;
        Some(Ok(member.clone()))
    }
}

impl EventSummary {
    /// Summarizes `events` from the perspective of the node `own`.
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

/// Returns the refusing member and the reason, if the event is a permanent refusal of the node
/// `own`.
fn refusal(event: &ClusterEvent, own: &UniqueAddress) -> Option<(UniqueAddress, JoinRefusal)> {
    match event {
        ClusterEvent::JoinRefused { joiner, by, why } if joiner == own => {
            (*why != JoinRefusal::Full).then(|| (by.clone(), why.clone()))
        }
        _ => None,
    }
}

/// Returns the downed member, if the event reports a downing.
pub(super) fn loss(event: &ClusterEvent) -> Option<&Member> {
    match event {
        ClusterEvent::Downed(member) => Some(member),
        // If gossip arrived late, this node sees the removal without the preceding downing.
        ClusterEvent::Removed { member, previous } => match previous {
            MemberStatus::Leaving | MemberStatus::Exiting | MemberStatus::Down => None,
            _ => Some(member),
        },
        _ => None,
    }
}
