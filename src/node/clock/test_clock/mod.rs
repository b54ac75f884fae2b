//! A wall clock that a test controls.

mod advance;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use tokio::sync::Notify;

#[cfg(feature = "entities")]
pub(crate) use self::advance::Delays;
pub use self::advance::Overdue;
pub(crate) use self::advance::{TaskName, Timetable};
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
    followers: Arc<Mutex<Followers>>,
}

/// The work that a skip of the clock affects.
#[derive(Debug, Default)]
struct Followers {
    timetables: Vec<Weak<dyn Timetable>>,
    /// The kinds that have ever had a timetable.
    kinds: BTreeSet<Arc<str>>,
    sleepers: Vec<Weak<Sleeper>>,
    /// How long `advance` has waited for each task.
    task_waits: BTreeMap<TaskName, Duration>,
}

/// The state of a ticker.
#[derive(Debug, Default)]
pub(crate) struct Sleeper {
    /// The end of the sleep, including skipped time, or `None` during a round of work.
    until: Mutex<Option<Instant>>,
    skipped: Notify,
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
        Self { state: Arc::new(Mutex::new(state)), followers: Arc::default() }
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

    /// Makes [`advance`](Self::advance) stop at the messages of `timetable`, while it exists.
    #[cfg(any(test, feature = "entities"))]
    pub(crate) fn follow(&self, timetable: &Arc<dyn Timetable>, kind: Option<&Arc<str>>) {
        let mut followers = self.followers.lock();
        followers.timetables.retain(|timetable| timetable.strong_count() > 0);
        followers.timetables.push(Arc::downgrade(timetable));
        followers.kinds.extend(kind.cloned());
    }

    #[cfg(feature = "entities")]
    pub(super) fn add_sleeper(&self) -> Arc<Sleeper> {
        let sleeper = Arc::<Sleeper>::default();
        let mut followers = self.followers.lock();
        followers.sleepers.retain(|sleeper| sleeper.strong_count() > 0);
        followers.sleepers.push(Arc::downgrade(&sleeper));
        sleeper
    }

    /// Sleeps until `duration` has passed or has been skipped.
    #[cfg(feature = "entities")]
    pub(super) async fn sleep(&self, sleeper: &Sleeper, duration: Duration) {
        let until = *sleeper.until.lock().insert(self.instant() + duration);
        while self.instant() < until {
            let remaining = until.saturating_duration_since(self.instant());
            drop(tokio::time::timeout(remaining, sleeper.skipped.notified()).await);
        }
        *sleeper.until.lock() = None;
    }

    /// Returns the monotonic time, plus the time that was skipped.
    pub(super) fn instant(&self) -> Instant {
        now() + self.skipped()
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
        for sleeper in self.sleepers() {
            sleeper.skipped.notify_one();
        }
    }

    fn has_busy_ticker(&self) -> bool {
        let is_busy = |sleeper: &Arc<Sleeper>| {
            sleeper.until.lock().is_none_or(|until| until <= self.instant())
        };
        self.sleepers().iter().any(is_busy)
    }

    fn timetables(&self) -> Vec<Arc<dyn Timetable>> {
        self.followers.lock().timetables.iter().filter_map(Weak::upgrade).collect()
    }

    fn sleepers(&self) -> Vec<Arc<Sleeper>> {
        self.followers.lock().sleepers.iter().filter_map(Weak::upgrade).collect()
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

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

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
