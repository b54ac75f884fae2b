//! Message accounting invariant: every tell has exactly one outcome. See [`Accounted`].

use super::{Invariant, Look};
use crate::event::Reason;
use crate::node::Stats;

/// Checks that every tell has at most one outcome, either a delivery or a single dead letter. In a
/// quiescent network, every tell must have an outcome.
///
/// The invariant sums the statistics of all nodes, so use this invariant only in tests without
/// asks: a delivered ask that gets no reply also counts as a dead letter. A tell reported as lost
/// with a crashed node may have been delivered before the crash, so after any crash such dead
/// letters count as uncertain.
///
/// The guarantee is documented at [`crate::event::Reason`]: every undelivered message becomes
/// exactly one dead letter with a reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Accounted;

impl Invariant for Accounted {
    fn name(&self) -> &str {
        "every tell has exactly one outcome"
    }

    fn check(&mut self, view: &Look<'_>) -> Result<(), String> {
        let totals = Totals::collect(view);
        let confirmed = totals.delivered + totals.dead;
        if confirmed > totals.sent {
            Err(totals.describe("more outcomes than tells sent"))
        } else {
            Ok(())
        }
    }

    fn check_end(&mut self, view: &Look<'_>) -> Result<(), String> {
        self.check(view)?;
        let totals = Totals::collect(view);
        let ended = totals.delivered + totals.dead + totals.uncertain;
        // Tells that a crashed node had received but not yet delivered cannot be counted.
        let has_pending = ended < totals.sent && view.crashed.count == 0;
        if has_pending { Err(totals.describe("some tells have no outcome")) } else { Ok(()) }
    }
}

#[derive(Debug, Default)]
struct Totals {
    sent: u64,
    delivered: u64,
    dead: u64,
    /// The number of dead letters whose messages may have been delivered.
    uncertain: u64,
}

impl Totals {
    fn collect(view: &Look<'_>) -> Self {
        let mut totals = Self::default();
        let has_crashed = view.crashed.count > 0;
        for (_, node) in view.nodes() {
            totals.add(&node.stats(), has_crashed);
        }
        for stats in &view.crashed.stats {
            totals.add(stats, true);
        }
        totals
    }

    fn add(&mut self, stats: &Stats, has_crashed: bool) {
        let uncertain = |reason| if has_crashed { stats.dead_letters_for(reason) } else { 0 };
        let uncertain = UNCERTAIN_REASONS.map(uncertain).iter().sum::<u64>();
        self.sent += stats.tells_sent;
        self.delivered += stats.delivered;
        self.dead += stats.dead_letters_total() - uncertain;
        self.uncertain += uncertain;
    }

    fn describe(&self, problem: &str) -> String {
        let Self { sent, delivered, dead, uncertain } = self;
        format!(
            "{problem}: {sent} sent, {delivered} delivered, {dead} dead letters, {uncertain} \
             uncertain"
        )
    }
}

/// The dead letter reasons of tells that were written to a link and may have been delivered before
/// the receiver crashed.
const UNCERTAIN_REASONS: [Reason; 3] =
    [Reason::LinkLost, Reason::NewIncarnation, Reason::Quarantined];
