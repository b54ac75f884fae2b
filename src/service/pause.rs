//! Detection of process pauses, such as a suspended machine or a stopped process.
//!
//! During a long pause, the other members may down this node and take over its singletons and
//! shards. The node learns of that only some time after it resumes. A service therefore records
//! regularly that it is running, and treats a long gap as a pause. Each service chooses its own
//! tolerance and reaction.

use std::time::{Duration, Instant};

use crate::node::clock::now;

/// Measures the gap since the process was last known to be running.
#[derive(Debug, Clone, Copy)]
pub(super) struct PauseDetector {
    running_at: Instant,
}

impl PauseDetector {
    /// Starts measuring at the current time.
    pub(super) fn start() -> Self {
        Self { running_at: now() }
    }

    /// Returns the current gap if it is longer than `tolerance`. The measurement continues, so a
    /// pause is reported until the detector is replaced.
    #[cfg(feature = "entities")]
    pub(super) fn peek(&self, tolerance: Duration) -> Option<Duration> {
        self.pause_until(now(), tolerance)
    }

    /// Returns the current gap if the gap exceeds `tolerance`, and starts a new measurement, so
    /// each pause is reported once.
    pub(super) fn check(&mut self, tolerance: Duration) -> Option<Duration> {
        // The clock is read once, because a pause between two readings would go unnoticed.
        let now = now();
        let pause = self.pause_until(now, tolerance);
        self.running_at = now;
        pause
    }

    fn pause_until(&self, now: Instant, tolerance: Duration) -> Option<Duration> {
        Some(now.saturating_duration_since(self.running_at)).filter(|gap| *gap > tolerance)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const TOLERANCE: Duration = Duration::from_secs(5);

    #[tokio::test(start_paused = true)]
    async fn tolerated_gaps_do_not_add_up() {
        let mut detector = PauseDetector::start();
        for _ in 0..3 {
            advance(TOLERANCE).await;
            assert_eq!(detector.check(TOLERANCE), None);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn check_reports_a_pause_once() {
        let mut detector = PauseDetector::start();
        advance(2 * TOLERANCE).await;
        assert_eq!(detector.check(TOLERANCE), Some(2 * TOLERANCE));
        assert_eq!(detector.check(TOLERANCE), None);
    }
}
