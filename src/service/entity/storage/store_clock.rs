//! The clock of stored messages: the database server's clock, or the node's wall clock for a file.
//!
//! All hosts share the server's clock, so a reminder does not depend on which host has set it. A
//! host estimates the server's time from the replies to its queries. If the two clocks differ by
//! more than a minute, either one may be wrong. The host then keeps the last time on which both
//! agreed, and delivers no timed messages, because a reminder that fires early cannot be undone.
//!
//! If the two clocks have never agreed, the host follows the server.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;

use crate::node::clock::ticker::Ticker;
use crate::node::clock::{WallClock, now};
use crate::time::CLOCK_TOLERANCE_MS;

/// The clock of one kind. Times are milliseconds since the Unix epoch.
#[derive(Debug)]
pub(crate) struct StoreClock {
    wall: WallClock,
    created_at: Instant,
    state: Mutex<State>,
    /// Set once the store has been asked for its time. Until then, a wrong clock of the host would
    /// end up in the due times of reminders.
    pub(crate) synchronized: OnceCell<()>,
    /// Cancelled by the first time that the server reports.
    pub(crate) first_answer: CancellationToken,
}

#[derive(Debug, Default)]
struct State {
    /// The server's time at an instant, once the server has answered.
    anchor: Option<(Instant, u64)>,
    has_agreed: bool,
    /// How far the server's clock is ahead of the host's, if the difference is too large.
    skew: Option<i64>,
    /// Whether the server's clock has been too far ahead since the last `take_was_ahead`.
    was_ahead: bool,
}

impl StoreClock {
    pub(crate) fn new(wall: WallClock) -> Self {
        Self {
            created_at: wall.instant(),
            wall,
            state: Mutex::default(),
            synchronized: OnceCell::new(),
            first_answer: CancellationToken::new(),
        }
    }

    pub(crate) fn now(&self) -> u64 {
        let estimate = self.state.lock().estimate(self.instant());
        estimate.unwrap_or_else(|| self.wall.ms())
    }

    /// Returns the monotonic age of this clock, and the time at that age.
    pub(crate) fn sample(&self) -> (Duration, u64) {
        loop {
            let before = self.instant();
            let time = self.now();
            // A pause of the thread, or a skip of a test clock, would look like a step.
            if ms_between(before, self.instant()) < 1_000 {
                return (before.saturating_duration_since(self.created_at), time);
            }
        }
    }

    /// Returns the monotonic time from which this clock is extrapolated.
    pub(crate) fn instant(&self) -> Instant {
        self.wall.instant()
    }

    pub(crate) fn ticker(&self) -> Ticker {
        self.wall.ticker()
    }

    /// Returns the difference between the clocks in milliseconds, if it suspends timed messages.
    pub(crate) fn skew(&self) -> Option<i64> {
        self.state.lock().skew
    }

    /// Returns whether the server's clock has been too far ahead since the previous call.
    pub(crate) fn take_was_ahead(&self) -> bool {
        std::mem::take(&mut self.state.lock().was_ahead)
    }

    /// Takes the server's time from the reply to a query that was sent at the
    /// [`instant`](Self::instant) `requested_at`.
    pub(crate) fn observe(&self, requested_at: Instant, server_time: Option<u64>) {
        let Some(earliest) = server_time else { return };
        let instant = self.instant();
        let latest = earliest.saturating_add(ms_between(requested_at, instant) + 1);
        let host = self.wall.ms();
        let skew = signed(host.clamp(earliest, latest)) - signed(host);
        let mut state = self.state.lock();
        if state.anchor.is_none() {
            self.first_answer.cancel();
        }
        let estimate = state.estimate(instant);
        // A step of the host's clock toward a steady server is a correction, and needs no wait.
        let agrees = |time: u64| time.abs_diff(time.clamp(earliest, latest)) <= CLOCK_TOLERANCE_MS;
        let is_corrected = estimate.is_some_and(agrees) && agrees(self.wall.unconfirmed_ms());
        state.skew = Some(skew).filter(|_| !agrees(host) && !is_corrected);
        state.was_ahead |= state.skew.is_some_and(|skew| skew > 0);
        if state.skew.is_some() && state.has_agreed {
            return;
        }
        state.has_agreed |= state.skew.is_none();
        // A slow reply says little about the time, so keep an estimate that is consistent with it.
        let corrected = estimate.unwrap_or(host).clamp(earliest, latest);
        if estimate != Some(corrected) {
            state.anchor = Some((instant, corrected));
        }
    }
}

impl State {
    fn estimate(&self, instant: Instant) -> Option<u64> {
        self.anchor.map(|(at, time)| time.saturating_add(ms_between(at, instant)))
    }
}

/// Returns the time since `instant` in milliseconds.
pub(crate) fn elapsed_ms(instant: Instant) -> u64 {
    ms_between(instant, now())
}

pub(crate) fn ms_between(earlier: Instant, later: Instant) -> u64 {
    u64::try_from(later.saturating_duration_since(earlier).as_millis()).unwrap_or(u64::MAX / 2)
}

fn signed(time: u64) -> i64 {
    i64::try_from(time).unwrap_or(i64::MAX)
}

#[cfg(all(test, feature = "testkit"))]
mod tests {
    use super::*;
    use crate::node::clock::TestClock;
    use crate::time::system_time;

    const START: u64 = 1_000_000_000;

    fn clock() -> StoreClock {
        StoreClock::new(WallClock::from(&TestClock::new(system_time(START))))
    }

    #[tokio::test(start_paused = true)]
    async fn clock_follows_server_and_ignores_slow_replies() {
        let clock = clock();
        assert_eq!(clock.now(), START);
        clock.observe(now(), Some(START + 30_000));
        let requested_at = now();
        tokio::time::sleep(Duration::from_secs(2)).await;
        clock.observe(requested_at, Some(START + 30_000));
        assert_eq!((clock.now(), clock.skew()), (START + 32_000, None));
    }

    #[tokio::test(start_paused = true)]
    async fn correction_of_the_host_ends_the_skew_at_once() {
        let host = TestClock::new(system_time(START + 3_600_000));
        let clock = StoreClock::new(WallClock::from(&host));
        clock.observe(now(), Some(START));
        assert!(clock.skew().is_some());
        host.step_back(Duration::from_secs(3_600));
        clock.observe(now(), Some(START));
        assert_eq!(clock.skew(), None);
        // The server's time is rounded down to a millisecond.
        assert!((START..=START + 1).contains(&clock.now()));
    }

    #[tokio::test(start_paused = true)]
    async fn common_step_of_host_and_server_is_not_a_correction() {
        let host = TestClock::new(system_time(START));
        let clock = StoreClock::new(WallClock::from(&host));
        clock.observe(now(), Some(START));
        host.step_ahead(Duration::from_secs(3_600));
        clock.observe(now(), Some(START + 3_600_000));
        assert_eq!((clock.now(), clock.skew()), (START, Some(3_600_000)));
    }

    #[tokio::test(start_paused = true)]
    async fn large_step_of_server_is_not_followed_until_clocks_agree() {
        let clock = clock();
        clock.observe(now(), Some(START));
        clock.observe(now(), Some(START + 3_600_000));
        assert_eq!((clock.now(), clock.skew()), (START, Some(3_600_000)));
        clock.observe(now(), Some(START + 5_000));
        assert_eq!((clock.now(), clock.skew()), (START + 5_000, None));
    }
}
