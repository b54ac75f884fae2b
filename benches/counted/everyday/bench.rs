//! The harness, which warms a case up and measures it.

use std::cell::Cell;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use tellwire::prelude::*;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::sync::Notify;

use crate::measured;

/// The name of a case, and a function that sets the case up and measures it once.
pub type Case = (&'static str, fn(&Bench) -> Outcome);

pub type Outcome<T = ()> = Result<T, BoxError>;

/// The timeout of every call, which is long enough for a loaded machine under Callgrind.
pub const WAIT: Duration = Duration::from_secs(600);

pub struct Bench {
    /// The name of the case.
    pub name: &'static str,
    /// The factor by which the number of operations is multiplied.
    scale: f64,
    clock: Cell<Clock>,
    runtime: Runtime,
    directory: TempDir,
}

/// The state of tokio's clock during the measurement.
#[derive(Clone, Copy, PartialEq)]
pub enum Clock {
    Running,
    /// No time slice ends, no cache expires and no heartbeat is sent, however slow the machine is.
    Frozen,
}

impl Bench {
    pub fn new(name: &'static str, scale: f64, clock: Clock) -> Outcome<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(Self { name, scale, clock: clock.into(), runtime, directory: tempfile::tempdir()? })
    }

    /// Runs the case, and exits without stopping its nodes.
    pub fn run(self, case: fn(&Bench) -> Outcome) -> Outcome {
        let _context = self.runtime.enter();
        case(&self)?;
        self.directory.close()?;
        std::process::exit(0);
    }

    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        // Erasing the type compiles the scheduler's loop once for each `T`.
        let future: Pin<&mut dyn Future<Output = T>> = pin!(future);
        self.runtime.block_on(future)
    }

    /// Keeps the clock running, for a case that waits for timers.
    pub fn needs_timers(&self) {
        self.clock.set(Clock::Running);
    }

    /// Opens a store in a new file.
    pub fn store(&self) -> Outcome<Store> {
        Ok(Store::open(self.directory.path().join("store"))?)
    }

    /// Returns the number of operations in a round of nominally `count` operations.
    pub fn scaled(&self, count: u64) -> u64 {
        (count as f64 * self.scale).ceil() as u64
    }

    /// Measures a round of operations, after an equal round that warms the link and the caches.
    pub fn rounds(&self, count: u64, mut round: impl AsyncFnMut(u64) -> Outcome) -> Outcome {
        self.measure(self.scaled(count), &mut |count| self.block_on(round(count)))
    }

    /// Measures calls that are made one after another.
    pub fn calls(&self, count: u64, mut call: impl AsyncFnMut(usize) -> Outcome) -> Outcome {
        self.rounds(count, async |count| {
            for index in 0..count as usize {
                call(index).await?;
            }
            Ok(())
        })
    }

    /// Measures calls that each lead to one call of [`arrive`], without waiting in between.
    pub fn flow(&self, count: u64, mut send: impl AsyncFnMut(usize) -> Outcome) -> Outcome {
        self.rounds(count, async |count| {
            let arrived = expect(count);
            for index in 0..count as usize {
                send(index).await?;
            }
            arrived.await;
            Ok(())
        })
    }

    /// Measures calls that many tasks make at the same time.
    pub fn concurrent<F>(
        &self,
        count: u64,
        call: impl Fn(usize) -> F + Clone + Send + 'static,
    ) -> Outcome
    where
        F: Future<Output = Outcome> + Send,
    {
        self.rounds(count, async |count| {
            let tasks = Vec::from_iter((0..TASKS).map(|task| {
                let call = call.clone();
                tokio::spawn(async move {
                    for index in (task..count as usize).step_by(TASKS) {
                        call(index).await?;
                    }
                    Outcome::Ok(())
                })
            }));
            for task in tasks {
                task.await??;
            }
            Ok(())
        })
    }

    fn measure(&self, count: u64, round: &mut dyn FnMut(u64) -> Outcome) -> Outcome {
        let mut _frozen = None;
        if self.clock.get() == Clock::Frozen {
            // The first call may wait for a timer, for example until a singleton has started.
            round(1)?;
            _frozen = Some(freeze_clock());
        }
        round(count)?;
        let start = Instant::now();
        measured(&mut || round(count))?;
        println!("{count} {:.0}", start.elapsed().as_nanos() as f64 / count as f64);
        Ok(())
    }
}

/// Returns a future that completes after `count` further calls of [`arrive`].
pub fn expect(count: u64) -> impl Future<Output = ()> {
    PENDING.store(count, Ordering::Relaxed);
    ARRIVED.notified()
}

pub fn arrive() {
    if PENDING.fetch_sub(1, Ordering::Relaxed) == 1 {
        ARRIVED.notify_one();
    }
}

/// Stops tokio's clock until the result is dropped.
pub fn freeze_clock() -> FrozenClock {
    // A paused clock jumps to the next timer whenever all tasks wait, even for a socket, unless a
    // blocking task is running.
    let (sender, dropped) = mpsc::channel();
    tokio::task::spawn_blocking(move || {
        let is_stuck = dropped.recv_timeout(WAIT) == Err(RecvTimeoutError::Timeout);
        assert!(!is_stuck, "the case is stuck; call `needs_timers` if it waits for a timer");
    });
    tokio::time::pause();
    FrozenClock { _ends_blocking_task: sender }
}

pub struct FrozenClock {
    _ends_blocking_task: mpsc::Sender<()>,
}

impl Drop for FrozenClock {
    fn drop(&mut self) {
        tokio::time::resume();
    }
}

static PENDING: AtomicU64 = AtomicU64::new(0);
static ARRIVED: Notify = Notify::const_new();

/// The number of tasks in a concurrent case.
const TASKS: usize = 50;
