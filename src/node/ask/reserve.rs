//! The reserve of a full table of asks, which keeps one busy target from blocking all others.
//!
//! The reserve is an eighth of the table. The queue of one entity is as large as the table, and
//! would otherwise block a whole peer.

use crate::deterministic::HashMap;
use crate::hash::fnv1a;

/// The asks that were admitted beyond the limit of their table.
#[derive(Debug, Default)]
pub(super) struct Reserve {
    /// The hash of each ask's target and key, by correlation number.
    targets: HashMap<u64, u64>,
    /// The number of asks with each hash.
    counts: HashMap<u64, usize>,
}

impl Reserve {
    pub(super) fn len(&self) -> usize {
        self.targets.len()
    }

    /// Adds an ask, unless the reserve or the target's share is used up. `limit` is the limit of
    /// the table.
    #[cold]
    pub(super) fn admit(
        &mut self,
        correlation: u64,
        (path, key): (&str, Option<&str>),
        limit: usize,
    ) -> bool {
        let target = fnv1a(path.bytes().chain([0]).chain(key.unwrap_or_default().bytes()));
        let has_share = self.counts.get(&target).is_none_or(|count| *count < MAX_PER_TARGET);
        let is_admitted = has_share && self.len() < limit / 8;
        if is_admitted {
            *self.counts.entry(target).or_default() += 1;
            self.targets.insert(correlation, target);
        }
        is_admitted
    }

    #[inline]
    pub(super) fn release(&mut self, correlation: u64) {
        if !self.targets.is_empty() {
            self.remove(correlation);
        }
    }

    #[cold]
    fn remove(&mut self, correlation: u64) {
        let Some(target) = self.targets.remove(&correlation) else { return };
        match self.counts.get_mut(&target) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.counts.remove(&target)),
        }
    }
}

/// The share of one actor or entity.
const MAX_PER_TARGET: usize = 16;
