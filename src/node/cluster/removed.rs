//! The quarantine of members that the cluster has removed: [`PendingQuarantines`].
//!
//! A member that was downed is quarantined at once, since others do its work from then on. One that
//! has left may still answer, flush its tells and say goodbye, so it is quarantined after a grace
//! period, and again one later while this node waits for its replies. So is one that was removed
//! before this node came, when it turns up: it may have slept, and find nobody else who knows.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::{Duration, Instant};

use crate::address::UniqueAddress;
use crate::membership::member::MemberStatus;

/// The incarnations to quarantine, by time. There are no more than were removed within the grace
/// period.
#[derive(Debug)]
pub(crate) struct PendingQuarantines {
    grace: Duration,
    /// When each is due, and when at the latest.
    due: BinaryHeap<Reverse<(Instant, UniqueAddress, Instant)>>,
}

impl PendingQuarantines {
    /// Makes an empty list; `grace` is the time from a member's regular leaving to its quarantine.
    pub(crate) fn new(grace: Duration) -> Self {
        Self { grace, due: BinaryHeap::new() }
    }

    /// Schedules the quarantine of a removed member, which had the status `previous` before.
    pub(crate) fn handle_removed(
        &mut self,
        now: Instant,
        node: &UniqueAddress,
        previous: MemberStatus,
    ) {
        let grace = if previous == MemberStatus::Down { Duration::ZERO } else { self.grace };
        self.due.push(Reverse((now + grace, node.clone(), now + grace * MOST_GRACES)));
    }

    /// Schedules that of a node which was removed and has a link, unless it is scheduled. It may
    /// have left in order.
    pub(crate) fn handle_met(&mut self, now: Instant, node: &UniqueAddress) {
        if !self.due.iter().any(|Reverse((_, due, _))| due == node) {
            self.handle_removed(now, node, MemberStatus::Exiting);
        }
    }

    /// Takes the next incarnation that is due; one that this node still waits for gets more time.
    pub(crate) fn poll(
        &mut self,
        now: Instant,
        is_awaited: impl Fn(&UniqueAddress) -> bool,
    ) -> Option<UniqueAddress> {
        while self.poll_timeout().is_some_and(|at| at <= now) {
            let Reverse((_, node, latest)) = self.due.pop()?;
            if now >= latest || !is_awaited(&node) {
                return Some(node);
            }
            self.due.push(Reverse((now + self.grace, node, latest)));
        }
        None
    }

    /// Returns when the next one is due.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.due.peek().map(|Reverse((at, ..))| *at)
    }
}

/// The grace periods that a node gets at most while it is awaited: a minute, by default.
const MOST_GRACES: u32 = 12;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::address::Uid;

    #[test]
    fn the_dead_are_fenced_at_once_and_who_has_left_after_a_grace() {
        let node = |uid| UniqueAddress::new("mem://Test@peer:1".parse().unwrap(), Uid::new(uid));
        let (now, grace) = (Instant::now(), Duration::from_secs(5));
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
        assert_eq!(quarantines.poll(now + MOST_GRACES * grace, |_| true), Some(node(1)));
    }
}
