//! Holds: the times before which a lease from an earlier epoch may still be valid.
//!
//! A hold delays only work that has no owner, because an evicted seat may still be running that
//! work. A handoff between live seats does not wait. Claims of singletons, and the hosts' reports
//! of their shards, are exchanged during the hold. A further eviction does not extend the wait of
//! work that was already found to have no owner, because the newly evicted seat cannot have owned
//! that work.
//!
//! Each roster carries the remaining time of earlier holds, for nodes that are new or have skipped
//! an epoch. When the lease shrinks, the roster also carries a hold for the old, longer lease,
//! which delays only later evictions and those nodes.

use std::time::{Duration, Instant};

use super::value::Terms;

/// The ends of the two holds, on this node's clock.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Holds {
    /// The hold for work that the gate suspends.
    pub(super) short: Option<Instant>,
    /// The hold for work outside the gate.
    pub(super) long: Option<Instant>,
}

impl Holds {
    /// Extends the holds to those of an epoch that this node has just learned.
    pub(super) fn extend(&mut self, now: Instant, terms: &Terms) {
        let end = |hold: Duration| (!hold.is_zero()).then(|| now + hold);
        self.short = self.short.max(end(terms.hold));
        self.long = self.long.max(end(terms.long_hold));
    }

    /// Returns what remains of the short hold and of the long hold.
    pub(super) fn remaining(&self, now: Instant) -> [Duration; 2] {
        [self.short, self.long]
            .map(|until| until.map_or(Duration::ZERO, |until| until.saturating_duration_since(now)))
    }
}
