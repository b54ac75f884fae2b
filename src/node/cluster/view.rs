//! Published membership state: [`ClusterView`] is the snapshot that the membership task shares with
//! the rest of the node.

use std::sync::Arc;
use std::time::Instant;

use super::UpError;
use super::leaving::is_end_known;
use crate::address::{Address, UniqueAddress};
use crate::membership::event::{ClusterEvent, JoinRefusal, StopCause};
use crate::membership::machine::Phase;
use crate::membership::member::{Member, MemberStatus};
use crate::membership::state::ClusterState;
use crate::membership::voters::VoterSet;
use crate::node::clock::now;
use crate::roster::Standing;

/// The state last published by the membership task.
#[derive(Debug, Clone)]
pub(crate) struct ClusterView {
    /// The sequence number of the last event included in `state`.
    pub(crate) last_sequence: u64,
    pub(crate) phase: Phase,
    pub(crate) state: ClusterState,
    /// The member that has permanently refused this node since the last join request, and the
    /// reason.
    pub(crate) refused: Option<(UniqueAddress, JoinRefusal)>,
    /// A seed and the reason why it will never admit this node. Set only if all seeds are
    /// incompatible.
    pub(crate) incompatible_seed: Option<(Address, String)>,
    /// The number of this node's memberships that have ended. `ended` holds the latest cause.
    pub(crate) endings: u64,
    pub(crate) ended: Option<StopCause>,
    /// Whether the node is about to rejoin after its membership has ended.
    pub(crate) will_rejoin: bool,
    /// Whether other nodes may still regard this node as a member, although its membership has
    /// ended.
    pub(crate) may_still_be_listed: bool,
    /// Whether a remaining member knows that this node is exiting.
    pub(crate) is_exit_known: bool,
    /// The latest lost member that may still be running its work, with the [start of the
    /// period](Self::lost_at) in which the member should notice that it has to stop.
    pub(crate) lost: Option<(Instant, UniqueAddress)>,
    /// The time from which this node must assume that the other members have downed it.
    pub(crate) assume_downed_at: Option<Instant>,
    /// The time since which the other members may not have heard from this node. Set only if a
    /// process pause has occurred since then.
    pub(crate) silent_since: Option<Instant>,
    /// The formation time, in seconds since 1970, of the latest other cluster that this node has
    /// met and that no longer exists.
    pub(crate) other_cluster_formed_at: Option<u64>,
    /// What the roster means for the singletons and entities of this node.
    pub(crate) standing: Standing,
    /// Whether singletons and entities wait for the first active roster.
    pub(crate) awaits_roster: bool,
    /// The voter sets that the members file must record.
    pub(crate) voters: Arc<[VoterSet]>,
    /// The member that has formed the cluster without a members file, and so cannot rule out that
    /// an earlier cluster is still running.
    unguarded_founder: Option<Address>,
}

/// The current state of this node's membership, as input for `ClusterView::update`.
pub(super) struct OwnMembership {
    pub(super) phase: Phase,
    pub(super) state: ClusterState,
    pub(super) will_rejoin: bool,
    pub(super) assume_downed_at: Option<Instant>,
    pub(super) silent_since: Option<Instant>,
    pub(super) other_cluster_formed_at: Option<u64>,
    pub(super) lost: Option<(Instant, UniqueAddress)>,
    pub(super) standing: Standing,
    pub(super) awaits_roster: bool,
    pub(super) voters: Arc<[VoterSet]>,
    pub(super) is_exit_known: bool,
    /// Whether the cluster had already removed this node when the node learned of the end of its
    /// membership.
    pub(super) was_removed_first: bool,
}

/// A summary of how the events since the last view affect this node.
pub(super) struct EventSummary {
    /// The number of events.
    count: u64,
    refused: Option<(UniqueAddress, JoinRefusal)>,
    ended: Option<StopCause>,
    has_rejoined: bool,
}

impl ClusterView {
    /// Creates the initial view, before any event has been published.
    pub(crate) fn new(phase: Phase, state: ClusterState) -> Self {
        Self {
            unguarded_founder: unguarded_founder(&state),
            last_sequence: 0,
            phase,
            state,
            refused: None,
            incompatible_seed: None,
            endings: 0,
            ended: None,
            will_rejoin: false,
            may_still_be_listed: false,
            is_exit_known: false,
            lost: None,
            assume_downed_at: None,
            silent_since: None,
            other_cluster_formed_at: None,
            standing: Standing::default(),
            awaits_roster: true,
            voters: Arc::default(),
        }
    }

    /// Updates the view after a batch of events, and returns whether watchers should be notified.
    pub(super) fn update(&mut self, membership: OwnMembership, events: EventSummary) -> bool {
        let OwnMembership {
            phase,
            state,
            will_rejoin,
            assume_downed_at,
            silent_since,
            other_cluster_formed_at,
            lost,
            standing,
            awaits_roster,
            voters,
            is_exit_known,
            was_removed_first,
        } = membership;
        let has_changed = events.count > 0
            || (phase, will_rejoin) != (self.phase, self.will_rejoin)
            || state != self.state
            || standing != self.standing
            || awaits_roster != self.awaits_roster
            || !Arc::ptr_eq(&voters, &self.voters);
        self.voters = voters;
        self.standing = standing;
        self.awaits_roster = awaits_roster;
        self.is_exit_known = is_exit_known;
        if has_changed {
            self.unguarded_founder = unguarded_founder(&state);
        }
        // Clear an outdated refusal. A member that refused the previous incarnation may admit the
        // current incarnation, and a member that refused the current incarnation may be gone.
        if events.has_rejoined || phase == Phase::Member {
            self.refused = None;
        }
        self.refused = events.refused.or_else(|| self.refused.take());
        // A rejoin clears the flag: either the surviving members could not reach this node, or the
        // next handshake informs them.
        let was_listed = self.may_still_be_listed && !events.has_rejoined;
        self.may_still_be_listed = match events.ended {
            Some(cause) => was_listed || !(was_removed_first || is_end_known(cause, &state)),
            None => was_listed && phase != Phase::Member && !was_removed_first,
        };
        self.endings += u64::from(events.ended.is_some());
        self.ended = events.ended.or(self.ended);
        (self.lost, self.other_cluster_formed_at, self.silent_since) =
            (lost, other_cluster_formed_at, silent_since);
        self.last_sequence += events.count;
        (self.phase, self.state) = (phase, state);
        (self.will_rejoin, self.assume_downed_at) = (will_rejoin, assume_downed_at);
        has_changed
    }

    /// Returns the start of the period in which the latest downed member should notice that it was
    /// downed.
    ///
    /// Manual downing does not start the period earlier than automatic downing would. Only the node
    /// that received the command knows of it. That is sufficient for singletons, because starting a
    /// singleton requires the agreement of every member.
    ///
    /// Returns `None` while a roster is active, because the roster's hold replaces this period.
    pub(crate) fn lost_at(&self) -> Option<Instant> {
        Some(self.lost.as_ref().filter(|_| !self.standing.is_active())?.0)
    }

    /// Returns whether this node may run work that must run only once in the cluster.
    pub(crate) fn may_run_exclusive_work(&self) -> bool {
        self.unguarded_founder.is_none()
            && self.is_in_good_standing()
            && !self.awaits_roster
            && !self.standing.is_barred
    }

    /// Returns whether this node is a member, and has no reason to assume that the other members
    /// have downed it and started its work.
    ///
    /// An active roster needs no such assumption, because the gate suspends the work, and the node
    /// learns of its eviction.
    pub(crate) fn is_in_good_standing(&self) -> bool {
        // Stop before the other side of a partition, which may decide sooner, starts the same work.
        let assumes_downed = self.assume_downed_at.is_some_and(|deadline| deadline <= now());
        matches!(self.phase, Phase::Member | Phase::Exiting)
            && (!assumes_downed || self.standing.is_active())
            && (self.awaits_roster || !self.standing.is_barred)
    }

    /// Returns whether the work of this member waits for the first active roster.
    pub(crate) fn is_waiting_for_roster(&self) -> bool {
        self.awaits_roster && self.is_in_good_standing()
    }

    /// Describes why the cluster runs no singletons and entities, if its founder is the reason.
    pub(crate) fn describe_unguarded_founder(&self) -> Option<String> {
        let founder = self.unguarded_founder.as_ref()?;
        Some(format!(
            "{founder} has formed this cluster without a members file, so an earlier cluster may \
             still be running; restart that node with a members file, and with a running member \
             among its seeds"
        ))
    }

    pub(super) fn up_result(&self) -> Option<Result<Member, UpError>> {
        if let Phase::Stopped(cause) = self.phase {
            return Some(Err(UpError::Ended(cause))).filter(|_| !self.will_rejoin);
        }
        if let Some((by, reason)) = self.refused.clone() {
            return Some(Err(UpError::Refused { by, why: reason }));
        }
        if let Some((seed, reason)) =
            self.incompatible_seed.clone().filter(|_| self.phase == Phase::Joining)
        {
            return Some(Err(UpError::Misfit { seed, why: reason }));
        }
        // A member that is already leaving has been `Up` if it has an up number.
        let member = self.state.self_member().filter(|member| member.up_number().is_some())?;
        Some(Ok(member.clone()))
    }
}

impl EventSummary {
    /// Summarizes `events` from the perspective of the node `local`.
    pub(super) fn new(events: &[ClusterEvent], local: &UniqueAddress) -> Self {
        let ended = |event: &ClusterEvent| match event {
            ClusterEvent::Stopped(cause) => Some(*cause),
            _ => None,
        };
        let is_rejoin = |event: &ClusterEvent| matches!(event, ClusterEvent::Renewed { .. });
        Self {
            count: events.len() as u64,
            refused: events.iter().find_map(|event| refusal(event, local)),
            ended: events.iter().rev().find_map(ended),
            has_rejoined: events.iter().any(is_rejoin),
        }
    }
}

fn unguarded_founder(state: &ClusterState) -> Option<Address> {
    let founder = state.members().iter().find(|member| member.profile().is_unguarded_founder())?;
    Some(founder.node().address().clone())
}

/// Returns the refusing member and the reason, if the event is a permanent refusal of the node
/// `local`.
fn refusal(event: &ClusterEvent, local: &UniqueAddress) -> Option<(UniqueAddress, JoinRefusal)> {
    match event {
        ClusterEvent::JoinRefused { joiner, by, why: reason } if joiner == local => {
            (*reason != JoinRefusal::Full).then(|| (by.clone(), reason.clone()))
        }
        _ => None,
    }
}

/// Returns the downed member, if the event reports a downing.
pub(super) fn downed_member(event: &ClusterEvent) -> Option<&Member> {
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
