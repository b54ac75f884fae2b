//! The pace of a relay's renewals.
//!
//! Slow commits queue up behind each other, so a renewal waits for the answer to the previous one.
//! The wait is limited, because a connection may hang. On a slow network, renewals must overlap
//! instead, or the lease would end between two answers. A queue makes the latency grow from one
//! answer to the next, and a slow network does not.
//!
//! A late answer still counts. After 2 s without any answer, later requests use a new connection.

use std::time::{Duration, Instant};

use crate::roster::WATCHED_ANCHOR_RELIED_ON;

#[derive(Debug)]
pub(super) struct Pace {
    /// The time of the latest renewal, until it is answered.
    unanswered: Option<Instant>,
    /// The latency of the latest result, or zero after a failure.
    latency: Duration,
    /// For how long an unanswered renewal holds back the next one.
    hold: Duration,
}

impl Pace {
    /// Returns whether a renewal that is due is sent now.
    pub(super) fn try_send(&mut self, now: Instant) -> bool {
        let is_held = self.unanswered.is_some_and(|at| now < at + self.hold);
        if !is_held {
            self.unanswered = Some(now);
        }
        !is_held
    }

    /// Records the result of a renewal. `answered_at` is `None` for a failure.
    pub(super) fn record_result(&mut self, requested_at: Instant, answered_at: Option<Instant>) {
        self.unanswered.take_if(|at| *at <= requested_at);
        let latency = answered_at.map_or(Duration::ZERO, |at| at - requested_at);
        let is_queueing = latency > std::mem::replace(&mut self.latency, latency) + JITTER;
        let slack = WATCHED_ANCHOR_RELIED_ON.saturating_sub(latency + RENEWAL_INTERVAL);
        self.hold = if is_queueing { MAX_HOLD } else { slack.min(MAX_HOLD) };
    }
}

impl Default for Pace {
    fn default() -> Self {
        Self { unanswered: None, latency: Duration::ZERO, hold: MAX_HOLD }
    }
}

/// After this time, a hanging connection has been replaced.
const MAX_HOLD: Duration = Duration::from_millis(2_500);
/// The longest time from the end of a hold until the next renewal is due.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// The growth of the latency that does not count as a queue.
const JITTER: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Returns whether each relay has its lease without a gap. The database commits one renewal at
    /// a time. The times are in milliseconds.
    fn keeps_lease(relays: u64, commit: u64, round_trip: u64) -> bool {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let new = |index| (index * 300, Pace::default(), VecDeque::new(), 0);
        let mut relays = Vec::from_iter((0..relays).map(new));
        let mut busy_until = 0;
        (0..120_000).step_by(50).all(|ms| {
            relays.iter_mut().all(|(offset, pace, pending, lease_until)| {
                while let Some(&(sent, _)) = pending.front().filter(|(_, answer)| *answer <= ms) {
                    pending.pop_front();
                    pace.record_result(at(sent), Some(at(ms)));
                    *lease_until = sent + 6_000;
                }
                if ms % 900 == *offset && pace.try_send(at(ms)) {
                    busy_until = ms.max(busy_until) + commit;
                    pending.push_back((ms, busy_until + round_trip));
                }
                ms < 20_000 || ms < *lease_until
            })
        })
    }

    #[test]
    fn lease_survives_slow_commits_and_slow_networks() {
        let commits = [(1, 0, 0), (1, 1_000, 0), (1, 2_500, 0), (1, 1_500, 1_000), (3, 850, 0)];
        let networks = [(1, 0, 3_000), (3, 0, 4_000), (3, 0, 5_000), (1, 500, 4_000)];
        for (relays, commit, round_trip) in commits.into_iter().chain(networks) {
            assert!(keeps_lease(relays, commit, round_trip), "{relays}, {commit}, {round_trip}");
        }
    }
}
