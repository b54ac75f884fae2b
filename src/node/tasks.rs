//! Task tracking: the tasks of a node, and the cancellation tokens that end them.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::node::mailbox::deferred::{DecodeJob, Decoders};
#[cfg(feature = "simulation")]
use crate::node::schedule::process::Process;

/// A boxed task. Using one type for all tasks avoids instantiating the runtime's generic code for
/// each caller.
type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The owner of all tasks of a node.
pub(crate) struct Tasks {
    /// The origin of all [ticks](Self::ticks).
    created_at: Instant,
    /// Cancelled in the first step of a shutdown. Stops the listener and the admission of new
    /// peers.
    pub(crate) closing: CancellationToken,
    /// Cancelled to stop the actors, even in the middle of a message.
    pub(crate) interrupted: CancellationToken,
    /// Mirrors `interrupted`, for actors that never wait.
    is_interrupted: AtomicBool,
    /// Cancelled in the last step of a shutdown. Ends every task.
    pub(crate) cancel: CancellationToken,
    pub(crate) actors: TaskTracker,
    pub(crate) drivers: TaskTracker,
    /// Tracks the final writes that are due when the node closes, such as the release of a lease.
    pub(crate) final_writes: TaskTracker,
    /// Tracks the releases of the cluster's leases, for which a shutdown waits until its deadline.
    pub(crate) lease_releases: TaskTracker,
    /// The tells that were buffered before the first contact with the cluster. A shutdown waits for
    /// them before anything else.
    pub(crate) first_tells: TaskTracker,
    /// Has a token for each actor with pending pipes, for which a graceful shutdown waits.
    pub(crate) pipes: TaskTracker,
    others: TaskTracker,
    decoders: Arc<Decoders>,
    pub(crate) runtime: Handle,
    /// The simulated process that can pause and kill the tasks.
    #[cfg(feature = "simulation")]
    process: Option<Arc<Process>>,
}

impl Tasks {
    pub(crate) fn new(runtime: Handle) -> Self {
        let cancel = CancellationToken::new();
        Self {
            created_at: Instant::now(),
            closing: cancel.child_token(),
            interrupted: cancel.child_token(),
            is_interrupted: AtomicBool::new(false),
            cancel,
            actors: TaskTracker::new(),
            drivers: TaskTracker::new(),
            final_writes: TaskTracker::new(),
            lease_releases: TaskTracker::new(),
            first_tells: TaskTracker::new(),
            pipes: TaskTracker::new(),
            others: TaskTracker::new(),
            decoders: Arc::new(Decoders::new()),
            runtime,
            #[cfg(feature = "simulation")]
            process: None,
        }
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn in_process(self, process: Option<Arc<Process>>) -> Self {
        Self { process, ..self }
    }

    /// Returns an interval that ticks immediately, and then together with all others of the same
    /// period. Tasks that tick together share a wakeup, and their queries share a round trip.
    pub(crate) fn ticks(&self, period: Duration) -> Interval {
        let mut ticks = interval_at(self.created_at, period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        ticks
    }

    /// Returns the next time at which the [ticks](Self::ticks) with this period occur.
    #[cfg(feature = "entities")]
    pub(crate) fn next_tick(&self, period: Duration) -> Instant {
        let now = Instant::now();
        let since_tick = (now - self.created_at).as_nanos() % period.as_nanos();
        now + period - Duration::from_nanos(u64::try_from(since_tick).unwrap_or_default())
    }

    /// Spawns a task that is cancelled when the node stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.start_until_cancelled(Box::pin(task));
    }

    /// Spawns the task of an actor, which ends with the actor's registration or on an interrupt.
    pub(crate) fn spawn_actor(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.start(Box::pin(self.actors.track_future(task)));
    }

    /// Spawns the task that drives the association with a peer.
    pub(crate) fn spawn_driver(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.start(Box::pin(self.drivers.track_future(task)));
    }

    /// Spawns a tracked task that is not cancelled, and must detect the node's shutdown itself.
    pub(crate) fn spawn_uncancelled(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.start(Box::pin(self.others.track_future(task)));
    }

    /// Spawns an untracked task, which may outlive the node's other tasks and must end on its own.
    pub(crate) fn spawn_detached(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.start(Box::pin(task));
    }

    /// Spawns a task that `set` owns.
    pub(crate) fn spawn_in<T: Send + 'static>(
        &self,
        set: &mut JoinSet<T>,
        task: impl Future<Output = T> + Send + 'static,
    ) {
        let task: Pin<Box<dyn Future<Output = T> + Send>> = Box::pin(task);
        #[cfg(feature = "simulation")]
        if let Some(process) = &self.process {
            set.spawn_on(Arc::clone(process).schedule(task), &self.runtime);
            return;
        }
        set.spawn_on(task, &self.runtime);
    }

    /// Decodes a message on a blocking thread. A shutdown waits for the decoding.
    pub(crate) fn decode(&self, decoding: DecodeJob) {
        // A thread would finish at an unpredictable point of a simulated run.
        #[cfg(feature = "testkit")]
        if crate::deterministic::run::current().is_some() {
            return self.spawn_uncancelled(async move { decoding() });
        }
        if self.decoders.add(decoding) {
            let decoders = Arc::clone(&self.decoders);
            self.others.spawn_blocking_on(move || decoders.work(), &self.runtime);
        }
    }

    /// Runs disk I/O on a blocking thread. Returns `None` if `work` panics.
    pub(crate) async fn run_blocking<T>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T>
    where
        T: Send + 'static,
    {
        self.others.spawn_blocking_on(work, &self.runtime).await.ok()
    }

    /// Stops all actors, even in the middle of a message.
    pub(crate) fn interrupt(&self) {
        self.is_interrupted.store(true, Ordering::Release);
        self.interrupted.cancel();
    }

    #[inline]
    pub(crate) fn is_interrupted(&self) -> bool {
        self.is_interrupted.load(Ordering::Relaxed)
    }

    /// Waits until every task has ended.
    pub(crate) async fn wait_for_all(&self) {
        for tasks in [&self.drivers, &self.actors, &self.others] {
            tasks.close();
            tasks.wait().await;
        }
    }

    // Separate from `spawn`, because a generic function would instantiate this future for each task
    // type.
    fn start_until_cancelled(&self, task: Task) {
        let cancel = self.cancel.clone();
        let until_cancelled = async move {
            cancel.run_until_cancelled_owned(task).await;
        };
        self.start(Box::pin(self.others.track_future(until_cancelled)));
    }

    fn start(&self, task: Task) {
        // The tasks that close a killed node run outside its process.
        #[cfg(feature = "simulation")]
        if let Some(process) = self.process.as_ref().filter(|process| !process.is_killed()) {
            return process.spawn(task);
        }
        self.runtime.spawn(task);
    }
}
