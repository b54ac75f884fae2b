//! Vacancies: the shards without an owner, and the time from which each may be assigned.
//!
//! A shard waits for the hold that was in force when all members had answered that they do not own
//! it. A member that is evicted later cannot have owned the shard, so a host in a crash loop does
//! not keep the shard waiting.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use crate::address::UniqueAddress;
use crate::entity::view::View;

/// The shards that this coordinator has found without an owner, and has not assigned since.
#[derive(Debug, Default)]
pub(super) struct Vacancies {
    /// The end of each shard's hold.
    holds: BTreeMap<u16, Option<Instant>>,
    /// The members at the time when the current series of holds began.
    steady: BTreeSet<UniqueAddress>,
}

impl Vacancies {
    /// Records that exactly these shards have no owner, and removes and returns those whose hold
    /// has ended. `hold_until` is the end of the current hold.
    pub(super) fn take_due(
        &mut self,
        now: Instant,
        vacant: impl Iterator<Item = u16>,
        hold_until: Option<Instant>,
    ) -> BTreeSet<u16> {
        let previous = std::mem::take(&mut self.holds);
        let mut due = BTreeSet::new();
        for shard in vacant {
            let until = previous.get(&shard).copied().unwrap_or(hold_until);
            if until.is_some_and(|until| now < until) {
                self.holds.insert(shard, until);
            } else {
                due.insert(shard);
            }
        }
        due
    }

    /// Returns the earliest end of a shard's hold.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.holds.values().flatten().min().copied()
    }

    /// Updates the steady members. A member that joins during a hold is not steady, because it may
    /// be the failed host again.
    pub(super) fn update_members(&mut self, view: &View, is_held: bool) {
        if !is_held {
            self.steady.clear();
        } else if self.steady.is_empty() {
            self.steady = view.members.keys().cloned().collect();
        }
    }

    pub(super) fn is_steady(&self, member: &UniqueAddress) -> bool {
        self.steady.contains(member)
    }
}
