//! Link liveness detection (keepalive). Any received frame counts as a sign of life, and silence
//! triggers a `Ping`.
//!
//! A `Ping` and its `Pong` reset the timers of both sides, so both sides would send their next
//! `Ping` at the same time. The side that pinged last therefore waits an extra quarter of the
//! interval. On an idle link, the sides then take turns, with a single `Ping` per interval in
//! total.
//!
//! A busy link is also pinged, but less often, because the `Pong` measures the round-trip time.
//!
//! A paused process has sent no pings, so after a process pause, the node pings the peer before
//! declaring the link dead.

use std::time::{Duration, Instant};

use crate::association::lifecycle::deadline;

/// The liveness state of a link: when the peer was last heard from, and when the peer was last
/// pinged.
#[derive(Debug, Clone)]
pub(crate) struct Liveness {
    started: Instant,
    last_received: Instant,
    /// The time of this side's last `Ping`.
    last_ping: Option<Instant>,
    nonce: u64,
}

/// The result of a liveness check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LivenessAction {
    /// No action is needed yet.
    Wait,
    /// Send a `Ping` with this nonce.
    Ping(u64),
    /// The liveness timeout has expired, so the link is dead.
    Dead,
}

impl Liveness {
    /// Starts monitoring at `now`, as if a frame had just arrived.
    pub(crate) fn new(now: Instant) -> Self {
        Self { started: now, last_received: now, last_ping: None, nonce: 0 }
    }

    /// Records that a frame arrived at `at`.
    pub(crate) fn record_frame(&mut self, at: Instant) {
        self.last_received = self.last_received.max(at);
    }

    /// Checks the link at `now`, and returns the required action. Requests at most one `Ping` per
    /// interval.
    pub(crate) fn check(
        &mut self,
        now: Instant,
        interval: Duration,
        timeout: Duration,
    ) -> LivenessAction {
        let late_by = now.saturating_duration_since(self.next_check(interval, timeout));
        if late_by >= interval {
            self.last_received = deadline(self.last_received, late_by);
        }
        if now >= deadline(self.last_received, timeout) {
            return LivenessAction::Dead;
        }
        if now < self.next_ping(interval) {
            return LivenessAction::Wait;
        }
        LivenessAction::Ping(self.record_ping(now))
    }

    /// Records a `Ping` sent at `now`, and returns the nonce to use.
    pub(crate) fn record_ping(&mut self, now: Instant) -> u64 {
        self.nonce += 1;
        self.last_ping = Some(now);
        self.nonce
    }

    /// Returns the time of the next check.
    pub(crate) fn next_check(&self, interval: Duration, timeout: Duration) -> Instant {
        self.next_ping(interval).min(deadline(self.last_received, timeout))
    }

    fn next_ping(&self, interval: Duration) -> Instant {
        let by_silence = deadline(self.last_received, interval);
        let by_turn = |last_ping| deadline(deadline(last_ping, interval), interval / 4);
        match self.last_ping {
            None => by_silence.min(deadline(self.started, interval * 2)),
            Some(last_ping) => by_silence
                .max(by_turn(last_ping))
                .min(deadline(last_ping, interval * BUSY_PING_INTERVALS)),
        }
    }
}

/// The number of ping intervals between two pings on a link that is never silent.
const BUSY_PING_INTERVALS: u32 = 4;

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(3);
    const TIMEOUT: Duration = Duration::from_secs(10);

    #[test]
    fn silent_link_is_pinged_then_declared_dead() {
        let start = Instant::now();
        let at = |s: u64| start + Duration::from_secs(s);
        let mut liveness = Liveness::new(start);
        assert_eq!(liveness.check(at(2), INTERVAL, TIMEOUT), LivenessAction::Wait);
        assert_eq!(liveness.check(at(3), INTERVAL, TIMEOUT), LivenessAction::Ping(1));
        assert_eq!(liveness.check(at(4), INTERVAL, TIMEOUT), LivenessAction::Wait);
        assert_eq!(liveness.check(at(6), INTERVAL, TIMEOUT), LivenessAction::Wait);
        assert_eq!(liveness.check(at(7), INTERVAL, TIMEOUT), LivenessAction::Ping(2));
        assert_eq!(liveness.check(at(10), INTERVAL, TIMEOUT), LivenessAction::Dead);
    }

    #[test]
    fn paused_process_pings_before_declaring_link_dead() {
        let start = Instant::now();
        let at = |s: u64| start + Duration::from_secs(s);
        let mut liveness = Liveness::new(start);
        assert_eq!(liveness.check(at(60), INTERVAL, TIMEOUT), LivenessAction::Ping(1));
        assert_eq!(liveness.next_check(INTERVAL, TIMEOUT), at(60) + INTERVAL * 5 / 4);
        assert_eq!(liveness.check(at(64), INTERVAL, TIMEOUT), LivenessAction::Ping(2));
        assert_eq!(liveness.check(at(67), INTERVAL, TIMEOUT), LivenessAction::Dead);
    }

    #[test]
    fn sides_of_idle_link_alternate_pings() {
        let start = Instant::now();
        let mut sides = [Liveness::new(start), Liveness::new(start)];
        let mut pinging_sides = Vec::new();
        // Both sides check at the same instants, and the round trip takes no time.
        for quarter in 1..=60 {
            let now = start + INTERVAL / 4 * quarter;
            for side in 0..2 {
                if let LivenessAction::Ping(_) = sides[side].check(now, INTERVAL, TIMEOUT) {
                    pinging_sides.push(side);
                    for side in &mut sides {
                        side.record_frame(now);
                    }
                }
            }
        }
        let turns: Vec<usize> = (0..15).map(|turn| turn % 2).collect();
        assert_eq!(pinging_sides, turns);
    }

    #[test]
    fn any_frame_postpones_liveness_timeout() {
        let start = Instant::now();
        let at = |s: u64| start + Duration::from_secs(s);
        let mut liveness = Liveness::new(start);
        liveness.record_frame(at(5));
        assert_eq!(
            liveness.check(at(6), INTERVAL, TIMEOUT),
            LivenessAction::Ping(1),
            "a busy link is pinged to measure the round-trip time"
        );
        liveness.record_frame(at(9));
        assert_eq!(liveness.check(at(10), INTERVAL, TIMEOUT), LivenessAction::Wait);
        assert_eq!(liveness.next_check(INTERVAL, TIMEOUT), at(12));
    }
}
