//! Quarantine of removed members. See [`PendingQuarantines`].
//!
//! A downed member is quarantined immediately, because other members take over its work. A member
//! that left gracefully may still send replies, flush its tells and say goodbye, so it is
//! quarantined after a grace period. The grace period is extended while this node waits for replies
//! from the member.
//!
//! A member that was removed before this node joined gets the same grace period when it connects.
//! Such a member may have been paused, and may find no other node that knows of its removal.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::{Duration, Instant};

use crate::address::UniqueAddress;
use crate::membership::member::MemberStatus;

/// The incarnations to quarantine, ordered by due time. The size is bounded by the number of
/// members removed within the grace period.
#[derive(Debug)]
pub(crate) struct PendingQuarantines {
    grace: Duration,
    scheduled: BinaryHeap<Reverse<ScheduledQuarantine>>,
}

/// The pending quarantine of an incarnation. The derived order compares `due` first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ScheduledQuarantine {
    due: Instant,
    node: UniqueAddress,
    /// The time beyond which the grace period is not extended.
    deadline: Instant,
}

impl PendingQuarantines {
    /// Creates an empty schedule. `grace` is the time from a member's graceful departure to its
    /// quarantine.
    pub(crate) fn new(grace: Duration) -> Self {
        Self { grace, scheduled: BinaryHeap::new() }
    }

    /// Schedules the quarantine of a removed member. `previous` is the member's status before the
    /// removal.
    pub(crate) fn handle_removed(
        &mut self,
        now: Instant,
        node: &UniqueAddress,
        previous: MemberStatus,
    ) {
        let grace = if previous == MemberStatus::Down { Duration::ZERO } else { self.grace };
        self.scheduled.push(Reverse(ScheduledQuarantine {
            due: now + grace,
            node: node.clone(),
            deadline: now + grace * MAX_GRACE_PERIODS,
        }));
    }

    /// Schedules the quarantine of a removed node that has a link to this node, unless the
    /// quarantine is already scheduled. The node gets the grace period, because it may have left
    /// gracefully.
    pub(crate) fn handle_connected(&mut self, now: Instant, node: &UniqueAddress) {
        if !self.scheduled.iter().any(|Reverse(quarantine)| quarantine.node == *node) {
            self.handle_removed(now, node, MemberStatus::Exiting);
        }
    }

    /// Removes and returns the next incarnation that is due. An incarnation for which `is_awaited`
    /// returns `true` gets another grace period instead, up to the deadline.
    pub(crate) fn poll(
        &mut self,
        now: Instant,
        is_awaited: impl Fn(&UniqueAddress) -> bool,
    ) -> Option<UniqueAddress> {
        while self.poll_timeout().is_some_and(|due| due <= now) {
            let Reverse(ScheduledQuarantine { node, deadline, .. }) = self.scheduled.pop()?;
            if now >= deadline || !is_awaited(&node) {
                return Some(node);
            }
            let due = now + self.grace;
            self.scheduled.push(Reverse(ScheduledQuarantine { due, node, deadline }));
        }
        None
    }

    /// Returns the time at which the next quarantine is due.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.scheduled.peek().map(|Reverse(quarantine)| quarantine.due)
    }
}

/// The maximum number of grace periods for a node whose replies are awaited. With the default
/// settings, the total is one minute.
const MAX_GRACE_PERIODS: u32 = 12;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::address::Uid;

    #[test]
    fn quarantine_is_immediate_after_downing_and_delayed_after_leaving() {
        let node = |uid| UniqueAddress::new("mem://Test@peer:1".parse().unwrap(), Uid::new(uid));
        let now = Instant::now();
        let grace = Duration::from_secs(5);
        let mut quarantines = PendingQuarantines::new(grace);
        quarantines.handle_removed(now, &node(1), MemberStatus::Exiting);
        quarantines.handle_removed(now, &node(2), MemberStatus::Down);
        let mut poll = |now, is_awaited| quarantines.poll(now, |_| is_awaited);
        assert_eq!((poll(now, true), poll(now, true)), (Some(node(2)), None));
        assert_eq!(poll(now + grace, true), None);
        assert_eq!(poll(now + grace, false), None);
        assert_eq!(poll(now + 2 * grace, false), Some(node(1)));
        assert_eq!(quarantines.poll_timeout(), None);
        quarantines.handle_removed(now, &node(1), MemberStatus::Exiting);
        assert_eq!(quarantines.poll(now + MAX_GRACE_PERIODS * grace, |_| true), Some(node(1)));
    }
}
