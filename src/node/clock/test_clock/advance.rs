//! Skipping time: stops at each stored message, and lets the periodic work catch up.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::{MAX_TIME, TestClock};
use crate::deterministic::is_clock_paused;
use crate::node::clock::now;

/// The error returned when [`TestClock::advance`] cannot continue, because no node handles a stored
/// message that is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub struct Overdue {
    unhosted_kind: Option<&'static str>,
}

/// The kind and the key of a task.
pub(crate) type TaskName = (Arc<str>, Arc<str>);

/// The tasks that do not start or end at the due times of their rows.
#[derive(Default)]
#[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only entities have tasks"))]
pub(crate) struct Delays {
    pub(crate) hanging: BTreeSet<TaskName>,
    /// The keys that wait for their rates, each with the end of its wait in Unix milliseconds.
    pub(crate) held: BTreeMap<TaskName, u64>,
}

/// The stored messages that follow a test clock.
#[async_trait]
pub(crate) trait Timetable: Send + Sync {
    /// Returns the earliest due time in Unix milliseconds, ignoring parked messages and the inputs
    /// of the hanging tasks.
    async fn earliest_due(&self, delays: &Delays) -> Option<u64>;

    /// Returns the number of deliveries so far, or `None` while a delivery is running.
    fn past_deliveries(&self) -> Option<u64> {
        Some(0)
    }

    fn running_tasks(&self) -> Vec<TaskName> {
        Vec::new()
    }

    /// Returns the entries for [`Delays::held`].
    fn held_keys(&self) -> Vec<(TaskName, u64)> {
        Vec::new()
    }

    /// Returns the kinds in the same store that have due messages and no host.
    async fn unhosted_kinds(&self) -> Vec<Arc<str>> {
        Vec::new()
    }

    /// Announces that the clock has skipped ahead.
    fn wake(&self) {}
}

/// Measures how long `advance` waits for tasks.
struct TaskWatch {
    /// The wait after which a task counts as hanging.
    patience: Duration,
    checked_at: Instant,
    /// Whether the earliest message has not moved for [`QUEUE_WAIT`].
    is_stalled: bool,
    /// Whether a task that does not hang was running at the last check.
    is_waiting: bool,
}

impl TestClock {
    /// Lets `duration` pass for the reminders, declared schedules, delayed posts, retries, rates of
    /// tasks and stored replies of the nodes that use this clock.
    ///
    /// The clock skips to each stored message in turn, and waits until the message has been
    /// handled. Unlike a step, a skip is adopted immediately. Timers and timeouts are not affected,
    /// because they follow tokio's clock. Give all nodes that share a store the same clock.
    ///
    /// Once the clock has waited 10 s for a task, or ten minutes if tokio's clock is paused, the
    /// task counts as hanging. The clock logs a warning, and skips ahead while the task keeps
    /// running, for example to a deadline that cancels the task. With a `duration` of zero, no task
    /// counts as hanging.
    ///
    /// # Errors
    /// Returns [`Overdue`] if a due message is not handled within five minutes, or is for a kind
    /// that no node has hosted.
    pub async fn advance(&self, duration: Duration) -> Result<(), Overdue> {
        let patience = if is_clock_paused() { VIRTUAL_PATIENCE } else { REAL_PATIENCE };
        self.advance_with(&[], duration, patience).await?;
        self.check_hosts().await
    }

    /// Like [`advance`](Self::advance), but `others` skip the same time, and a task counts as
    /// hanging after `patience`.
    pub(crate) async fn advance_with(
        &self,
        others: &[Self],
        duration: Duration,
        patience: Duration,
    ) -> Result<(), Overdue> {
        let target = self.since_1970().saturating_add(duration).min(MAX_TIME);
        let patience = if duration.is_zero() { MAX_TIME } else { patience };
        let mut tasks =
            TaskWatch { patience, checked_at: now(), is_stalled: false, is_waiting: false };
        let mut waiting = None;
        let mut polled_since = None;
        let mut follow_ups = 0;
        loop {
            let due = self.earliest_due(&mut tasks).await;
            let time = self.since_1970();
            // The last messages may post further messages, after the target.
            let is_late = |time: Duration| time > target + FOLLOW_UP_TIME;
            let has_ended = is_late(time) && follow_ups >= MAX_LATE_FOLLOW_UPS;
            let horizon = if has_ended { target + FOLLOW_UP_TIME } else { time.max(target) };
            let due = due.filter(|due| *due <= horizon);
            let gap = due.unwrap_or(target).saturating_sub(time);
            if !gap.is_zero() {
                self.skip_with(others, gap);
                self.wait_for_tickers(others).await;
            }
            let Some(due) = due else { return Ok(()) };
            let handled = waiting.take_if(|(awaited, _)| *awaited != due);
            follow_ups += usize::from(handled.is_some() && is_late(due));
            polled_since = polled_since.filter(|_| handled.is_none());
            // The wait for a task has a limit of its own.
            if tasks.is_waiting && !duration.is_zero() {
                waiting = Some((due, now()));
            }
            let waited = now() - waiting.get_or_insert((due, now())).1;
            tasks.is_stalled = waited >= QUEUE_WAIT;
            if waited >= MAX_WAIT {
                return Err(Overdue { unhosted_kind: None });
            }
            let waited = now() - *polled_since.get_or_insert_with(now);
            sleep((waited / 4).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)).await;
        }
    }

    /// Makes this clock, `others` and the clock of the simulated run skip ahead.
    pub(crate) fn skip_with(&self, others: &[Self], time: Duration) {
        for clock in others.iter().chain([self]) {
            clock.skip(time);
        }
        #[cfg(any(feature = "entities", feature = "store"))]
        if let Some(run) = crate::deterministic::run::current() {
            run.skip(time);
        }
    }

    /// Waits until the periodic work that a skip has made due is done, unless that work is stuck.
    async fn wait_for_tickers(&self, others: &[Self]) {
        let began = now();
        while others.iter().chain([self]).any(Self::has_busy_ticker) && now() - began < TICKER_WAIT
        {
            sleep(((now() - began) / 4).max(MIN_POLL_INTERVAL)).await;
        }
    }

    /// Reads the timetables in turn. A delivery may meanwhile replace its message by a post to a
    /// timetable that has already been read, so such a pass is repeated.
    async fn earliest_due(&self, tasks: &mut TaskWatch) -> Option<Duration> {
        let timetables = self.timetables();
        let deliveries = || timetables.iter().map(|timetable| timetable.past_deliveries()).sum();
        let mut earliest = None;
        for _ in 0..MAX_PASSES {
            let before: Option<u64> = deliveries();
            let hanging = self.hanging_tasks(tasks, &timetables);
            let held = timetables.iter().flat_map(|timetable| timetable.held_keys()).collect();
            let delays = Delays { hanging, held };
            for timetable in &timetables {
                let due = timetable.earliest_due(&delays).await.map(Duration::from_millis);
                earliest = earliest.into_iter().chain(due).min();
            }
            let is_due = earliest.is_some_and(|due| due <= self.since_1970());
            if is_due || before.is_some() && before == deliveries() {
                break;
            }
        }
        earliest
    }

    /// Fails if messages are due for a kind that has never had a host, as after a typo. A kind
    /// whose hosts the test has stopped is no error.
    async fn check_hosts(&self) -> Result<(), Overdue> {
        let began = now();
        loop {
            let mut kinds = Vec::new();
            for timetable in self.timetables() {
                kinds.extend(timetable.unhosted_kinds().await);
            }
            kinds.retain(|kind| !self.followers.lock().kinds.contains(kind));
            let Some(kind) = kinds.first() else { return Ok(()) };
            if now() - began >= HOST_WAIT {
                return Err(Overdue { unhosted_kind: Some(intern(kind)) });
            }
            sleep(MAX_POLL_INTERVAL).await;
        }
    }

    /// Returns the running tasks that have used up their time, over all attempts and all calls of
    /// `advance`. An empty key stands for the tasks that are queued behind them.
    fn hanging_tasks(
        &self,
        watch: &mut TaskWatch,
        timetables: &[Arc<dyn Timetable>],
    ) -> BTreeSet<TaskName> {
        let elapsed = now() - std::mem::replace(&mut watch.checked_at, now());
        let running: Vec<_> =
            timetables.iter().flat_map(|timetable| timetable.running_tasks()).collect();
        let waits = &mut self.followers.lock().task_waits;
        let (mut hanging, others): (BTreeSet<_>, _) = running.into_iter().partition(|task| {
            let waited = waits.entry(task.clone()).or_default();
            let before = std::mem::replace(waited, *waited + elapsed);
            if before < watch.patience && *waited >= watch.patience {
                let (kind, key) = task;
                tracing::warn!(%kind, %key, ?waited, "task hangs; the test clock skips ahead");
            }
            *waited >= watch.patience
        });
        watch.is_waiting = !others.is_empty();
        if watch.is_stalled {
            let queued = hanging.iter().map(|(kind, _)| (Arc::clone(kind), Arc::default()));
            hanging.extend(queued.collect::<Vec<_>>());
        }
        hanging
    }
}

impl fmt::Display for Overdue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.unhosted_kind {
            Some(kind) => {
                write!(f, "a stored message is due for `{kind}`, but no node hosts that kind")
            }
            None => write!(
                f,
                "a stored message has been due for {} s, and no node has handled it",
                MAX_WAIT.as_secs()
            ),
        }
    }
}

/// Returns a lasting copy of a name, because [`Overdue`] is `Copy`. Each name is leaked once.
fn intern(name: &str) -> &'static str {
    static NAMES: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
    let mut names = NAMES.lock();
    let interned = names.get(name).copied().unwrap_or_else(|| name.to_owned().leak());
    names.insert(interned);
    interned
}

/// How long `advance` waits for a single due message.
const MAX_WAIT: Duration = Duration::from_secs(300);
/// How long `advance` waits for a task in real time.
const REAL_PATIENCE: Duration = Duration::from_secs(10);
/// How long `advance` waits for a task in virtual time, where waiting costs little.
const VIRTUAL_PATIENCE: Duration = Duration::from_secs(600);
/// How long a task may stay queued until the hanging tasks count as the cause.
const QUEUE_WAIT: Duration = Duration::from_secs(2);
/// How long a skip waits for periodic work, which may belong to a frozen host.
const TICKER_WAIT: Duration = Duration::from_secs(5);
/// How long a node may take to learn of a host.
const HOST_WAIT: Duration = Duration::from_secs(2);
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
    use std::time::SystemTime;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// A kind whose only message is at `places[index]`.
    struct Kind {
        places: Arc<Mutex<[Option<u64>; 2]>>,
        index: usize,
    }

    #[async_trait]
    impl Timetable for Kind {
        async fn earliest_due(&self, _: &Delays) -> Option<u64> {
            let due = self.places.lock()[self.index];
            sleep(SECOND / 10).await;
            due
        }

        fn past_deliveries(&self) -> Option<u64> {
            self.places.lock()[self.index].is_none().then_some(1)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn advance_waits_for_the_outcome_of_a_task_whenever_the_task_ends() {
        for end in (50..3_000).step_by(100) {
            let clock = TestClock::new(SystemTime::UNIX_EPOCH);
            let places = Arc::new(Mutex::new([None, Some(0)]));
            let kinds = [0, 1].map(|index| {
                Arc::new(Kind { places: Arc::clone(&places), index }) as Arc<dyn Timetable>
            });
            for kind in &kinds {
                clock.follow(kind, None);
            }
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
}
