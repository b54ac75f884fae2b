//! The wait for a quiet cluster before rebalancing: how long it has lasted, and who prolongs it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::address::UniqueAddress;
use crate::entity::view::{Duty, View};

/// The history that decides when rebalancing stops waiting, and which hosts then take part.
#[derive(Debug, Default)]
pub(super) struct Delay {
    /// The time since which the cluster has never been quiet.
    since: Option<Instant>,
    /// The time at which the loads were last seen to be uneven.
    imbalanced_at: Option<Instant>,
    /// The current and former members that have changed within `STABLE_AFTER`.
    changed_at: BTreeMap<UniqueAddress, Instant>,
}

impl Delay {
    /// Records the members that were removed, or whose duty or reachability has changed.
    pub(super) fn record_changes(&mut self, now: Instant, previous: &View, view: &View) {
        self.changed_at.retain(|_, at| now < *at + STABLE_AFTER);
        for (member, info) in &view.members {
            let known = previous.members.get(member).map(|known| (known.duty, known.is_reachable));
            if known.unwrap_or((Duty::None, true)) != (info.duty, info.is_reachable) {
                self.changed_at.insert(member.clone(), now);
            }
        }
        for member in previous.members.keys().filter(|member| !view.members.contains_key(member)) {
            self.changed_at.insert(member.clone(), now);
        }
    }

    /// Starts or continues the wait.
    pub(super) fn prolong(&mut self, now: Instant, is_imbalanced: bool) {
        self.since.get_or_insert(now);
        if is_imbalanced {
            self.imbalanced_at = Some(now);
        }
    }

    pub(super) fn end(&mut self) {
        self.since = None;
    }

    pub(super) fn has_lasted(&self, now: Instant, duration: Duration) -> bool {
        self.since.is_some_and(|since| now >= since + duration)
    }

    /// Returns whether the loads were uneven recently. A host that comes and goes makes them uneven
    /// only while it is present.
    pub(super) fn was_imbalanced(&self, now: Instant) -> bool {
        self.imbalanced_at.is_some_and(|at| now < at + STABLE_AFTER)
    }

    pub(super) fn is_stable(&self, member: &UniqueAddress) -> bool {
        !self.changed_at.contains_key(member)
    }

    /// Returns the members that are not stable.
    pub(super) fn changed(&self) -> impl Iterator<Item = &UniqueAddress> {
        self.changed_at.keys()
    }
}

/// How long a host must be unchanged to take part in a rebalance that has stopped waiting.
const STABLE_AFTER: Duration = Duration::from_secs(20);
