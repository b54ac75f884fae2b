//! The simulated run of the current thread: its random numbers and its wall clock.
//!
//! A run begins when a simulated network or an in-memory store is created on a runtime whose clock
//! is paused, and ends with the last of them or with the runtime. Production code never pauses the
//! clock, so it never gets predictable random numbers, even if another crate enables `testkit`.

use std::cell::RefCell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::is_clock_paused;

/// The state of a simulated run.
#[derive(Debug)]
pub(crate) struct Run {
    participants: mpsc::WeakSender<()>,
    rng: Mutex<fastrand::Rng>,
    /// The key of all hash tables. A table draws no random number, because a process-wide cache
    /// creates its table only in the first run.
    hash_seed: AtomicU64,
    #[cfg(any(feature = "entities", feature = "store"))]
    started_at: tokio::time::Instant,
    /// The time that the wall clock has skipped.
    #[cfg(any(feature = "entities", feature = "store"))]
    skipped: Mutex<Duration>,
    /// Notified at each skip.
    #[cfg(any(feature = "entities", feature = "store"))]
    pub(crate) skips: Arc<tokio::sync::Notify>,
}

/// A guard that keeps the run of this thread from ending.
#[derive(Debug)]
pub(crate) struct Participant {
    _alive: mpsc::Sender<()>,
}

thread_local! {
    static CURRENT: RefCell<Weak<Run>> = const { RefCell::new(Weak::new()) };
}

/// Returns the run of this thread, if any.
pub(crate) fn current() -> Option<Arc<Run>> {
    CURRENT.try_with(|current| current.borrow().upgrade()).ok().flatten()
}

/// Joins the run of this thread, and begins a run if necessary. Returns `None` unless tokio's clock
/// is paused.
pub(crate) fn enter() -> Option<Participant> {
    is_clock_paused().then(|| join().unwrap_or_else(begin))
}

/// Joins the run of this thread, unless there is no run or all of its participants have left.
fn join() -> Option<Participant> {
    let alive = current()?.participants.upgrade()?;
    Some(Participant { _alive: alive })
}

/// Begins a new run on this thread. Must be called inside the run's runtime.
pub(crate) fn begin() -> Participant {
    let (alive, mut all_gone) = mpsc::channel(1);
    let run = Arc::new(Run {
        participants: alive.downgrade(),
        rng: Mutex::new(fastrand::Rng::with_seed(0)),
        hash_seed: AtomicU64::new(0),
        #[cfg(any(feature = "entities", feature = "store"))]
        started_at: tokio::time::Instant::now(),
        #[cfg(any(feature = "entities", feature = "store"))]
        skipped: Mutex::default(),
        #[cfg(any(feature = "entities", feature = "store"))]
        skips: Arc::default(),
    });
    CURRENT.set(Arc::downgrade(&run));
    // A task owns the run, so that the run ends with the runtime even if a participant is leaked.
    tokio::spawn(async move {
        all_gone.recv().await;
        drop(run);
    });
    Participant { _alive: alive }
}

impl Run {
    /// Makes all further random numbers depend on `seed`, without repeating earlier numbers.
    pub(crate) fn mix_in(&self, seed: u64) {
        let mut rng = self.rng.lock();
        let mixed = rng.u64(..) ^ seed;
        rng.seed(mixed);
        self.hash_seed.store(mixed, Ordering::Relaxed);
    }

    pub(super) fn hash_seed(&self) -> u64 {
        self.hash_seed.load(Ordering::Relaxed)
    }

    pub(super) fn next_u64(&self) -> u64 {
        self.rng.lock().u64(..)
    }

    pub(super) fn fill(&self, bytes: &mut [u8]) {
        self.rng.lock().fill(bytes);
    }

    /// Returns the time since the run began, including skipped time.
    #[cfg(any(feature = "entities", feature = "store"))]
    pub(crate) fn elapsed(&self) -> Duration {
        self.started_at.elapsed().saturating_add(*self.skipped.lock())
    }

    /// Returns the monotonic time, plus the time that was skipped.
    #[cfg(any(feature = "entities", feature = "store"))]
    pub(crate) fn instant(&self) -> std::time::Instant {
        self.started_at.into_std() + self.elapsed()
    }

    /// Moves the wall clock forward.
    #[cfg(any(feature = "entities", feature = "store"))]
    pub(crate) fn skip(&self, time: Duration) {
        let mut skipped = self.skipped.lock();
        *skipped = skipped.saturating_add(time);
        self.skips.notify_waiters();
    }
}

/// The time at which simulated wall clocks start, since the Unix epoch: 2026-01-01 00:00:00 UTC.
pub(crate) const START_TIME: Duration = Duration::from_secs(1_767_225_600);

#[cfg(test)]
mod tests {
    use super::*;

    fn runtime(is_paused: bool) -> tokio::runtime::Runtime {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_time().start_paused(is_paused).build().unwrap()
    }

    #[test]
    fn run_needs_a_paused_clock_and_ends_with_its_runtime() {
        assert!(enter().is_none());
        assert!(runtime(false).block_on(async { enter().is_none() }));
        let draw = || runtime(true).block_on(async { (enter(), current().unwrap().next_u64()) });
        let (first, second) = (draw(), draw());
        assert_eq!(first.1, second.1);
        assert!(current().is_none());
    }
}
