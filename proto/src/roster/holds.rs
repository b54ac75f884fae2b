//! Holds: the times before which a lease from an earlier epoch may still be valid.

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
