//! Clocks: the monotonic clock, which is tokio's so that tests can pause time, and the wall clock.
//!
//! A wall clock can be wrong by years, briefly or permanently. No lasting decision therefore
//! depends on the wall clock alone. Ages are measured on the monotonic clock, from the time at
//! which this node learned of the item.

#[cfg(feature = "testkit")]
pub(crate) mod test_clock;
#[cfg(feature = "entities")]
pub(crate) mod ticker;

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;

#[cfg(feature = "testkit")]
pub(crate) use self::test_clock::TestClock;

/// Returns the current time of tokio's clock.
pub(crate) fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// Returns the deadline for a timeout that a caller has chosen, such as `Duration::MAX`.
#[inline]
pub(crate) fn deadline_after(timeout: Duration) -> Instant {
    /// A century, which is effectively infinite but cannot overflow an `Instant`.
    const MAX_TIMEOUT: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);
    now() + timeout.min(MAX_TIMEOUT)
}

/// Sleeps until `time`, or forever if `time` is `None`.
pub(crate) async fn sleep_until(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time.into()).await,
        None => std::future::pending().await,
    }
}

/// Returns by how many milliseconds the system's wall clock is ahead of its monotonic clock. The
/// value changes when the machine is suspended, and when the wall clock is set.
#[cfg(target_os = "linux")]
pub(crate) fn wall_clock_lead_ms() -> i64 {
    use rustix::time::{ClockId, clock_gettime};

    let read_ms = |clock| {
        let time = clock_gettime(clock);
        time.tv_sec.saturating_mul(1_000).saturating_add(time.tv_nsec / 1_000_000)
    };
    // The coarse clocks take only a few nanoseconds to read.
    measure_lead_ms(|| read_ms(ClockId::RealtimeCoarse), || read_ms(ClockId::MonotonicCoarse))
}

/// Returns by how many milliseconds the system's wall clock is ahead of its monotonic clock. The
/// value changes when the machine is suspended, and when the wall clock is set.
#[cfg(not(target_os = "linux"))]
pub(crate) fn wall_clock_lead_ms() -> i64 {
    static ORIGIN: std::sync::LazyLock<Instant> = std::sync::LazyLock::new(Instant::now);
    let ms = |time: Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
    let wall = || ms(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default());
    measure_lead_ms(wall, || ms(ORIGIN.elapsed()))
}

/// Subtracts two clocks. The measurement is repeated if the thread was preempted between the reads,
/// because the pause would look like a step of the wall clock.
fn measure_lead_ms(wall: impl Fn() -> i64, monotonic: impl Fn() -> i64) -> i64 {
    /// The longest tick of a coarse clock.
    const TICK_MS: u64 = 10;
    loop {
        let before = monotonic();
        let lead = wall().saturating_sub(before);
        if monotonic().abs_diff(before) <= TICK_MS {
            return lead;
        }
    }
}

/// A point in time, on both the monotonic clock and the wall clock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Moment {
    pub(crate) instant: Instant,
    pub(crate) since_1970: Duration,
}

/// The wall clock of a node. Clones share the same clock.
///
/// The clock ignores a large jump of its source, caused for example by a faulty time server, until
/// the jump has persisted for a minute. Until then, the clock advances with the monotonic clock.
#[derive(Debug, Clone, Default)]
pub(crate) struct WallClock {
    source: Source,
    reading: Arc<Mutex<Option<Reading>>>,
}

#[derive(Debug, Clone, Default)]
enum Source {
    #[default]
    System,
    #[cfg(feature = "testkit")]
    Test(TestClock),
}

/// The latest reading of a wall clock, and the monotonic time of the reading.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reading {
    since_1970: Duration,
    at: Instant,
    /// The time since which the source has disagreed with the expected time.
    diverged_since: Option<Instant>,
}

impl WallClock {
    /// Returns the time since the Unix epoch, or zero for an earlier time.
    pub(crate) fn since_1970(&self) -> Duration {
        self.reading().since_1970
    }

    /// Reads the clock, so that a later reading can tell whether the clock has been set.
    pub(crate) fn reading(&self) -> Reading {
        let (now, source) = self.source.read();
        let mut reading = self.reading.lock();
        let next = Reading::next(*reading, now, source);
        *reading = Some(next);
        next
    }

    /// Returns the time since the Unix epoch, in milliseconds.
    pub(crate) fn ms(&self) -> u64 {
        u64::try_from(self.since_1970().as_millis()).unwrap_or(u64::MAX)
    }

    /// Like [`ms`](Self::ms), but includes a large step that has not been adopted yet.
    #[cfg(feature = "entities")]
    pub(crate) fn unconfirmed_ms(&self) -> u64 {
        u64::try_from(self.source.read().1.as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns the monotonic time, plus the time that a test clock has skipped.
    #[cfg(feature = "entities")]
    pub(crate) fn instant(&self) -> Instant {
        match &self.source {
            Source::System => now(),
            #[cfg(feature = "testkit")]
            Source::Test(clock) => clock.instant(),
        }
    }

    #[cfg(all(feature = "entities", feature = "testkit"))]
    pub(crate) fn test_clock(&self) -> Option<&TestClock> {
        match &self.source {
            Source::System => None,
            Source::Test(clock) => Some(clock),
        }
    }

    /// Reads both clocks.
    pub(crate) fn moment(&self) -> Moment {
        Moment { instant: now(), since_1970: self.since_1970() }
    }
}

impl Source {
    /// Returns the monotonic time that belongs to this source, and the time since the Unix epoch.
    fn read(&self) -> (Instant, Duration) {
        match self {
            // The system clock does not pause with tokio's clock, so `std`'s monotonic clock is
            // used.
            Self::System => {
                let since_1970 = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
                (Instant::now(), since_1970.unwrap_or_default())
            }
            #[cfg(feature = "testkit")]
            Self::Test(clock) => (now() + clock.skipped(), clock.since_1970()),
        }
    }
}

impl Reading {
    /// Returns the instant at which the wall clock now reaches the time that `deadline` stood for
    /// at an `earlier` reading. Returns `None` unless the clock has been set or suspended since.
    pub(crate) fn translate(&self, earlier: &Self, deadline: Instant) -> Option<Instant> {
        let expected = earlier.since_1970 + self.at.saturating_duration_since(earlier.at);
        let step = self.since_1970.abs_diff(expected);
        if step < Duration::from_secs(1) {
            None
        } else if self.since_1970 > expected {
            Some(deadline.checked_sub(step).unwrap_or_else(now))
        } else {
            deadline.checked_add(step)
        }
    }

    fn next(last: Option<Self>, now: Instant, source: Duration) -> Self {
        let adopted = Self { since_1970: source, at: now, diverged_since: None };
        let Some(last) = last else { return adopted };
        let expected = last.since_1970.saturating_add(now.saturating_duration_since(last.at));
        let diverged_since = last.diverged_since.unwrap_or(now);
        let is_small_step = source.abs_diff(expected) <= MAX_IMMEDIATE_STEP;
        if is_small_step || now.saturating_duration_since(diverged_since) >= STEP_CONFIRMATION_TIME
        {
            return adopted;
        }
        Self { since_1970: expected, at: now, diverged_since: Some(diverged_since) }
    }
}

#[cfg(feature = "testkit")]
impl From<&TestClock> for WallClock {
    fn from(clock: &TestClock) -> Self {
        Self { source: Source::Test(clock.clone()), reading: Arc::default() }
    }
}

/// The largest jump that is adopted immediately. Ordinary clock corrections are within this range.
const MAX_IMMEDIATE_STEP: Duration = Duration::from_secs(60);
/// How long a larger jump must persist before being adopted.
const STEP_CONFIRMATION_TIME: Duration = Duration::from_secs(60);

#[cfg(all(test, feature = "testkit"))]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn preemption_between_reads_does_not_change_the_lead() {
        for reads_before_pause in 0..4 {
            let reads = std::cell::Cell::new(0);
            let time = || if reads.replace(reads.get() + 1) < reads_before_pause { 0 } else { 300 };
            assert_eq!(measure_lead_ms(|| time() + 5_000, time), 5_000);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn wall_clock_adopts_large_step_only_after_one_minute() {
        let test = TestClock::new(SystemTime::UNIX_EPOCH + 1_000_000 * SECOND);
        let clock = WallClock::from(&test);
        let seconds = async |after: Duration| {
            tokio::time::sleep(after).await;
            clock.since_1970().as_secs()
        };
        assert_eq!(seconds(SECOND).await, 1_000_001);
        test.step_ahead(50 * SECOND);
        assert_eq!(seconds(SECOND).await, 1_000_052, "a small step is adopted immediately");
        test.step_back(500_000 * SECOND);
        assert_eq!(seconds(SECOND).await, 1_000_053);
        test.step_ahead(500_000 * SECOND);
        assert_eq!(seconds(SECOND).await, 1_000_054);
        test.step_ahead(1_000_000 * SECOND);
        assert_eq!(seconds(SECOND).await, 1_000_055);
        assert_eq!(seconds(59 * SECOND).await, 1_000_114);
        assert_eq!(seconds(SECOND).await, 2_000_115, "a persistent step is adopted");
    }
}
