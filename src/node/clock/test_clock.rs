//! A wall clock that a test controls.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant, SystemTime};

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::now;

/// A wall clock for tests, which can be set, stepped, advanced and made to drift.
///
/// Between changes, the clock advances with tokio's time, which may be paused. A node adopts a step
/// of more than a minute only after the step has persisted for a minute. Clones share the same
/// clock.
///
/// Each node of a [`Network`](crate::testkit::Network) has its own test clock. For other nodes, use
/// [`NodeBuilder::wall_clock`](crate::node::NodeBuilder::wall_clock).
///
/// ```
/// use std::time::{Duration, SystemTime};
/// use tellwire::testkit::TestClock;
///
/// let clock = TestClock::new(SystemTime::UNIX_EPOCH);
/// clock.step_ahead(Duration::from_secs(86_400));
/// assert!(clock.time() >= SystemTime::UNIX_EPOCH + Duration::from_secs(86_400));
/// ```
#[derive(Debug, Clone)]
pub struct TestClock {
    state: Arc<Mutex<TestClockState>>,
    timetables: Arc<Mutex<Vec<Weak<dyn Timetable>>>>,
}

/// The error returned when [`TestClock::advance`] cannot continue, because no node handles a stored
/// message that is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a stored message has been due for {} s, and no node has handled it", MAX_WAIT.as_secs())]
#[non_exhaustive]
pub struct Overdue;

/// The stored messages that follow a test clock.
#[async_trait]
pub(crate) trait Timetable: Send + Sync {
    /// Returns the earliest due time in Unix milliseconds, ignoring parked messages.
    async fn earliest_due(&self) -> Option<u64>;
    /// Returns the number of deliveries so far, or `None` while a delivery is running.
    fn past_deliveries(&self) -> Option<u64>;
    /// Announces that the clock has skipped ahead.
    fn wake(&self);
}

/// The state of a test clock at its latest change.
#[derive(Debug, Clone, Copy)]
struct TestClockState {
    at: Instant,
    since_1970: Duration,
    /// The drift in parts per million. A negative value makes the clock run slow.
    drift: i32,
    /// The total time that `advance` has skipped.
    skipped: Duration,
}

impl TestClock {
    /// Creates a clock that starts at `time`.
    #[must_use]
    pub fn new(time: SystemTime) -> Self {
        let since_1970 = since_1970(time);
        let state = TestClockState { at: now(), since_1970, drift: 0, skipped: Duration::ZERO };
        Self { state: Arc::new(Mutex::new(state)), timetables: Arc::default() }
    }

    /// Returns the clock's current time, which is never before the Unix epoch.
    #[must_use]
    pub fn time(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + self.since_1970()
    }

    /// Sets the clock to `time`.
    pub fn set(&self, time: SystemTime) {
        self.update(|state| state.since_1970 = since_1970(time));
    }

    /// Moves the clock forward.
    pub fn step_ahead(&self, by: Duration) {
        self.update(|state| state.since_1970 = state.since_1970.saturating_add(by).min(MAX_TIME));
    }

    /// Moves the clock back, but not before the Unix epoch.
    pub fn step_back(&self, by: Duration) {
        self.update(|state| state.since_1970 = state.since_1970.saturating_sub(by));
    }

    /// Makes the clock gain `per_million` microseconds per second from now on, or lose time if the
    /// value is negative.
    ///
    /// A quartz clock drifts by up to 100 parts per million. A value of -1,000,000 stops the clock.
    pub fn drift(&self, per_million: i32) {
        self.update(|state| state.drift = per_million.max(-1_000_000));
    }

    /// Lets `duration` pass for the reminders, declared schedules, delayed posts and retries of the
    /// nodes that use this clock.
    ///
    /// The clock skips to each stored message in turn, and waits until the message has been
    /// handled. Unlike a step, a skip is adopted immediately. Timers and timeouts are not affected,
    /// because they follow tokio's clock. Give all nodes that share a store the same clock.
    ///
    /// # Errors
    /// Returns [`Overdue`] if a due message is not handled within five minutes.
    pub async fn advance(&self, duration: Duration) -> Result<(), Overdue> {
        self.advance_with(&[], duration).await
    }

    /// Like [`advance`](Self::advance), but `others` skip the same time.
    pub(crate) async fn advance_with(
        &self,
        others: &[Self],
        duration: Duration,
    ) -> Result<(), Overdue> {
        let target = self.since_1970().saturating_add(duration).min(MAX_TIME);
        let mut waiting = None;
        let mut follow_ups = 0;
        loop {
            let due = self.earliest_due().await;
            let time = self.since_1970();
            // The last messages may post further messages, after the target.
            let is_late = |time: Duration| time > target + FOLLOW_UP_TIME;
            let has_ended = is_late(time) && follow_ups >= MAX_LATE_FOLLOW_UPS;
            let horizon = if has_ended { target + FOLLOW_UP_TIME } else { time.max(target) };
            let due = due.filter(|due| *due <= horizon);
            let gap = due.unwrap_or(target).saturating_sub(time);
            if !gap.is_zero() {
                for clock in others.iter().chain([self]) {
                    clock.skip(gap);
                }
                #[cfg(any(feature = "entities", feature = "store"))]
                if let Some(run) = crate::deterministic::run::current() {
                    run.skip(gap);
                }
            }
            let Some(due) = due else { return Ok(()) };
            let handled = waiting.take_if(|(awaited, _)| *awaited != due);
            follow_ups += usize::from(handled.is_some() && is_late(due));
            let waited = now() - waiting.get_or_insert((due, now())).1;
            if waited >= MAX_WAIT {
                return Err(Overdue);
            }
            sleep((waited / 4).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)).await;
        }
    }

    /// Makes [`advance`](Self::advance) stop at the messages of `timetable`, while it exists.
    #[cfg(feature = "entities")]
    pub(crate) fn follow(&self, timetable: &Arc<dyn Timetable>) {
        let mut timetables = self.timetables.lock();
        timetables.retain(|timetable| timetable.strong_count() > 0);
        timetables.push(Arc::downgrade(timetable));
    }

    pub(super) fn skipped(&self) -> Duration {
        self.state.lock().skipped
    }

    fn skip(&self, time: Duration) {
        self.step_ahead(time);
        self.update(|state| state.skipped = state.skipped.saturating_add(time).min(MAX_TIME));
        for timetable in &self.timetables() {
            timetable.wake();
        }
    }

    /// Reads the timetables in turn. A delivery may meanwhile replace its message by a post to a
    /// timetable that has already been read, so such a pass is repeated.
    async fn earliest_due(&self) -> Option<Duration> {
        let timetables = self.timetables();
        let deliveries = || timetables.iter().map(|timetable| timetable.past_deliveries()).sum();
        let mut earliest = None;
        for _ in 0..MAX_PASSES {
            let before: Option<u64> = deliveries();
            for timetable in &timetables {
                let due = timetable.earliest_due().await.map(Duration::from_millis);
                earliest = earliest.into_iter().chain(due).min();
            }
            let is_due = earliest.is_some_and(|due| due <= self.since_1970());
            if is_due || before.is_some() && before == deliveries() {
                break;
            }
        }
        earliest
    }

    fn timetables(&self) -> Vec<Arc<dyn Timetable>> {
        self.timetables.lock().iter().filter_map(Weak::upgrade).collect()
    }

    fn update(&self, change: impl FnOnce(&mut TestClockState)) {
        let mut state = self.state.lock();
        let at = now();
        *state = TestClockState { at, since_1970: state.read(at), ..*state };
        change(&mut state);
    }

    pub(super) fn since_1970(&self) -> Duration {
        self.state.lock().read(now())
    }
}

impl TestClockState {
    fn read(&self, now: Instant) -> Duration {
        let elapsed = now.saturating_duration_since(self.at);
        let drift = elapsed.mul_f64(f64::from(self.drift.unsigned_abs()) / 1e6);
        let elapsed = match self.drift {
            ..0 => elapsed.saturating_sub(drift),
            0.. => elapsed.saturating_add(drift),
        };
        self.since_1970.saturating_add(elapsed).min(MAX_TIME)
    }
}

fn since_1970(time: SystemTime) -> Duration {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().min(MAX_TIME)
}

/// The upper limit of a test clock: the year 9999, which every platform can represent.
const MAX_TIME: Duration = Duration::from_secs(253_370_764_800);
/// How long `advance` waits for a single due message.
const MAX_WAIT: Duration = Duration::from_secs(300);
/// How long after its target `advance` still waits for new messages that are due.
const FOLLOW_UP_TIME: Duration = Duration::from_secs(1);
/// How many further messages `advance` waits for after that time, such as a slow task's outcome.
/// The limit lets `advance` return although entities keep posting.
const MAX_LATE_FOLLOW_UPS: usize = 16;
const MAX_PASSES: usize = 16;
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(2);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// A kind whose only message is at `places[index]`.
    struct Kind {
        places: Arc<Mutex<[Option<u64>; 2]>>,
        index: usize,
    }

    #[async_trait]
    impl Timetable for Kind {
        async fn earliest_due(&self) -> Option<u64> {
            let due = self.places.lock()[self.index];
            sleep(SECOND / 10).await;
            due
        }

        fn past_deliveries(&self) -> Option<u64> {
            self.places.lock()[self.index].is_none().then_some(1)
        }

        fn wake(&self) {}
    }

    #[tokio::test(start_paused = true)]
    async fn advance_waits_for_the_outcome_of_a_task_whenever_the_task_ends() {
        for end in (50..3_000).step_by(100) {
            let clock = TestClock::new(SystemTime::UNIX_EPOCH);
            let places = Arc::new(Mutex::new([None, Some(0)]));
            let kinds = [0, 1].map(|index| {
                Arc::new(Kind { places: Arc::clone(&places), index }) as Arc<dyn Timetable>
            });
            clock.timetables.lock().extend(kinds.iter().map(Arc::downgrade));
            let delivering = async {
                sleep(Duration::from_millis(end)).await;
                *places.lock() = [Some(end), None];
                sleep(SECOND).await;
                *places.lock() = [None, None];
            };
            let advancing = async {
                clock.advance(Duration::ZERO).await.unwrap();
                assert_eq!(*places.lock(), [None, None], "the task ended after {end} ms");
            };
            tokio::join!(delivering, advancing);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn test_clock_can_be_set_stepped_and_made_to_drift() {
        let clock = TestClock::new(SystemTime::UNIX_EPOCH + 100 * SECOND);
        let seconds = || clock.since_1970().as_secs();
        tokio::time::sleep(5 * SECOND).await;
        assert_eq!(seconds(), 105);
        clock.step_ahead(1_000 * SECOND);
        clock.step_back(100 * SECOND);
        assert_eq!(seconds(), 1_005);
        clock.drift(500_000);
        tokio::time::sleep(10 * SECOND).await;
        clock.drift(-1_000_000);
        tokio::time::sleep(10 * SECOND).await;
        assert_eq!(seconds(), 1_020);
        clock.step_back(5_000 * SECOND);
        assert_eq!(seconds(), 0);
        clock.set(SystemTime::UNIX_EPOCH + Duration::MAX / 4_000_000_000);
        clock.step_ahead(Duration::MAX);
        assert_eq!(clock.since_1970(), MAX_TIME);
    }
}
