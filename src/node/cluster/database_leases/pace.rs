//! The pace of a relay's renewals. Slow commits queue up behind each other, so a renewal waits for
//! the answer to the previous one. The wait is limited, because a connection may hang.

use std::time::{Duration, Instant};

#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The time of the latest renewal, until it is answered.
    unanswered: Option<Instant>,
}

impl Pace {
    /// Returns whether a renewal that is due is sent now.
    pub(super) fn try_send(&mut self, now: Instant) -> bool {
        let is_held = self.unanswered.is_some_and(|at| now < at + MAX_HOLD);
        if !is_held {
            self.unanswered = Some(now);
        }
        !is_held
    }

    /// Records the result of a renewal.
    pub(super) fn record_result(&mut self, requested_at: Instant) {
        self.unanswered.take_if(|at| *at <= requested_at);
    }
}

/// After this time, a hanging connection has been replaced.
const MAX_HOLD: Duration = Duration::from_millis(2_500);

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Returns whether the relay has its lease without a gap. The database commits one renewal at a
    /// time. Both arguments are in milliseconds.
    fn keeps_lease(commit: u64, round_trip: u64) -> bool {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let (mut pace, mut pending) = (Pace::default(), VecDeque::new());
        let (mut busy_until, mut lease_until) = (0, 0);
        (0..120_000).step_by(50).all(|ms| {
            while let Some(&(sent, _)) = pending.front().filter(|(_, answered)| *answered <= ms) {
                pending.pop_front();
                pace.record_result(at(sent));
                lease_until = sent + 6_000;
            }
            if ms % 900 == 0 && pace.try_send(at(ms)) {
                busy_until = ms.max(busy_until) + commit;
                pending.push_back((ms, busy_until + round_trip));
            }
            ms < 20_000 || ms < lease_until
        })
    }

    #[test]
    fn lease_survives_slow_commits_and_slow_networks() {
        for (commit, round_trip) in [(0, 0), (1_000, 0), (2_500, 0), (1_500, 1_000), (0, 3_000)] {
            assert!(keeps_lease(commit, round_trip), "{commit} ms and {round_trip} ms");
        }
    }
}
