//! The shutdown of a node. In this order, it takes nothing new, lets its actors finish, flushes,
//! says goodbye, and ends every task and socket.
//!
//! ```text
//! begin ── actors work ──────────────────▶ 3/4 ── flush, goodbye ──▶ deadline
//!          nothing new from peers               nothing new at all
//! ```

use std::fmt;
use std::process::{ExitCode, Termination};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task;
use tokio::time::{Instant, sleep, timeout_at};

use crate::event::Reason;
use crate::node::core::Core;

/// The result of a shutdown: what it left undone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShutdownReport {
    /// The number of messages that actors did not handle, or not to the end; each is a dead letter,
    /// and its sender was told, unless it was in the mailbox of another framework. Not among them
    /// is what an actor has that blocks its thread, which nobody can stop.
    pub unhandled: u64,
    /// The number of tells and replies that were not flushed, or may not have arrived; each is a
    /// dead letter. Not among them are asks, whose callers are told.
    pub unflushed: u64,
    /// Whether every association, and every actor, ended in order before the deadline, and services
    /// have handed over what this node alone had.
    pub in_time: bool,
    /// Whether no cluster counts on this node any more, as far as it knows: it was in none, or
    /// a member that stays has heard that it is gone. If not, they may have to find that out.
    pub has_left: bool,
}

impl ShutdownReport {
    /// Returns whether nothing was left undone.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.unhandled == 0 && self.unflushed == 0 && self.in_time && self.has_left
    }
}

/// For `main` to return: the exit code is 0 if nothing was left undone, else 1.
impl Termination for ShutdownReport {
    fn report(self) -> ExitCode {
        if self.is_whole() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}

impl fmt::Display for ShutdownReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_whole() {
            return f.write_str("the node has ended; nothing was left undone");
        }
        f.write_str("the node has ended")?;
        if self.unhandled > 0 {
            write!(f, "; messages that actors did not handle: {}", self.unhandled)?;
        }
        if self.unflushed > 0 {
            write!(
                f,
                "; tells and replies that were not sent, or may be lost: {}",
                self.unflushed
            )?;
        }
        if !self.in_time {
            f.write_str(
                "; it did not end in order before the deadline, or could not hand all over",
            )?;
        }
        if !self.has_left {
            f.write_str("; its cluster may not know that it has left, and find it unreachable")?;
        }
        Ok(())
    }
}

/// A shutdown under way.
#[derive(Debug)]
pub(crate) struct Shutdown {
    begun: Instant,
    deadline: Duration,
    /// The task that asked for it, which may be an actor's.
    asking: Option<task::Id>,
    unhandled_before: u64,
    /// Whether a service of the user has handed over all that it had to.
    is_handed_over: AtomicBool,
    ending: Arc<Ending>,
}

/// What the shutdowns of one node have in common: several may be under way, and each reports what
/// all of them have left undone.
#[derive(Debug, Default)]
struct Ending {
    /// The counts when the first one began.
    unhandled: OnceLock<u64>,
    unsent: OnceLock<u64>,
    /// The report of the first one that is over.
    report: watch::Sender<Option<ShutdownReport>>,
}

/// Starts a shutdown in the background that leaves the actors no time: others may do their work
/// already.
pub(crate) fn begin(core: &Arc<Core>, has_left: bool) {
    let shutdown = Shutdown::new(core, core.settings.association.drain_timeout);
    let shared = Arc::clone(core);
    // Not one of the node's tracked tasks: the shutdown waits for those, and would wait for itself.
    core.tasks.spawn_detached(async move {
        let report = shutdown.run(&shared, has_left).await;
        tracing::info!(?report, "the node has shut down");
    });
}

/// Waits until the node has ended, for whatever reason, and returns what was left undone.
#[cfg(feature = "signal")]
pub(crate) async fn reported(core: &Core) -> ShutdownReport {
    let mut reports = ending(core).report.subscribe();
    let report = reports.wait_for(Option::is_some).await.map(|report| report.clone());
    report.ok().flatten().unwrap_or_default()
}

/// Returns what was left undone, if the node has ended already.
pub(crate) fn last_report(core: &Core) -> Option<ShutdownReport> {
    ending(core).report.borrow().clone()
}

impl Core {
    /// Returns whether a shutdown has begun, or the node ends without one.
    pub(crate) fn is_stopping(&self) -> bool {
        self.slots.get::<Ending>().is_some_and(|it| it.unhandled.get().is_some())
            || self.directory.is_closing()
            || self.tasks.closing.is_cancelled()
    }
}

fn ending(core: &Core) -> Arc<Ending> {
    core.slots.get_or(Arc::<Ending>::default)
}

impl Ending {
    fn keep(&self, report: &ShutdownReport) {
        self.report.send_if_modified(|kept| {
            let is_first = kept.is_none();
            kept.get_or_insert_with(|| report.clone());
            is_first
        });
    }
}

impl Shutdown {
    /// Begins a shutdown for the task that calls this.
    pub(crate) fn new(core: &Core, deadline: Duration) -> Self {
        let (begun, asking, ending) = (Instant::now(), task::try_id(), ending(core));
        let unhandled_before = *ending.unhandled.get_or_init(|| unhandled(core));
        let is_handed_over = AtomicBool::new(true);
        let deadline = deadline.min(LONGEST);
        Self { begun, deadline, asking, unhandled_before, is_handed_over, ending }
    }

    /// Has services hand over what this node alone has. They get most of the time, as what they do
    /// not hand over is lost.
    pub(crate) async fn hand_over(&self, core: &Core) {
        let is_whole = core.directory.services().hand_over(self.deadline / 8 * 5).await;
        self.is_handed_over.store(is_whole, Ordering::Relaxed);
    }

    /// Returns how much time is left to leave the cluster.
    pub(crate) fn time_to_leave(&self) -> Duration {
        (self.deadline / 4 * 3).saturating_sub(self.begun.elapsed())
    }

    /// Returns when leaving is over, however far it has come: the rest of the time is for saying
    /// what was left undone.
    pub(crate) fn left_by(&self) -> Instant {
        self.begun + self.deadline / 16 * 15
    }

    /// Refuses what peers send from now on, and waits until the actors have handled what they have,
    /// and no peer waits for a reply.
    pub(crate) async fn finish_work(&self, core: &Core) {
        core.directory.close_to_peers();
        let until = self.begun + self.deadline / 4 * 3;
        // Twice in a row: at the first look a message may have been on its way between two actors.
        let mut quiet_looks = 0;
        while quiet_looks < 2 && Instant::now() < until {
            quiet_looks = if self.is_quiet(core) { quiet_looks + 1 } else { 0 };
            sleep(POLL_INTERVAL).await;
        }
        let callers = self.callers(core);
        core.unregister_all();
        // Some may have been unregistered before, with messages left.
        while core.tasks.actors.len() > callers && Instant::now() < until {
            sleep(POLL_INTERVAL).await;
            // One may have been registered at that very moment.
            core.unregister_all();
        }
    }

    fn is_quiet(&self, core: &Core) -> bool {
        core.directory.is_idle(self.asking)
            && core.peers.own().outbox.is_drained()
            && core.peers.unanswered() <= self.callers(core)
    }

    /// Returns how many actors wait for this shutdown, and may owe a reply that long, once all the
    /// others are idle: one or none.
    fn callers(&self, core: &Core) -> usize {
        usize::from(self.asking.is_some() && !core.directory.is_idle(None))
    }

    /// Shuts down everything but the membership, which the caller has ended before, and knows
    /// whether the others know.
    pub(crate) async fn run(self, core: &Arc<Core>, has_left: bool) -> ShutdownReport {
        let until = self.begun + self.deadline;
        let unsent_before = *self.ending.unsent.get_or_init(|| unsent(core));
        core.tasks.closing.cancel();
        core.unregister_all();
        core.tasks.interrupt();
        core.tasks.actors.close();
        // One that blocks its thread ends when that does, perhaps in time.
        let half = Instant::now() + until.saturating_duration_since(Instant::now()) / 2;
        let is_over =
            timeout_at(half.max(Instant::now() + SHORT), core.tasks.actors.wait()).await.is_ok();
        if !is_over {
            tracing::warn!(
                actors = core.tasks.actors.len(),
                "actors do not end: they block their threads, or wait for a store"
            );
        }
        core.peers.own().outbox.close();
        for peer in core.peers.remote() {
            peer.outbox.close();
            peer.stop();
        }
        core.tasks.drivers.close();
        let in_time = timeout_at(until, core.tasks.drivers.wait()).await.is_ok() && is_over;
        core.tasks.last_writes.close();
        drop(
            timeout_at(until.min(Instant::now() + LAST_WRITES), core.tasks.last_writes.wait())
                .await,
        );
        core.tasks.cancel.cancel();
        // A link whose peer takes nothing more goes on trying for a second, without this.
        drop(timeout_at(until.max(Instant::now() + SHORT), core.tasks.ended()).await);
        let report = ShutdownReport {
            unhandled: unhandled(core) - self.unhandled_before,
            unflushed: unsent(core) - unsent_before,
            in_time: in_time
                && self.is_handed_over.load(Ordering::Relaxed)
                && !core.directory.services().is_undone(),
            has_left,
        };
        self.ending.keep(&report);
        core.observers.end();
        report
    }
}

/// Returns how many messages actors have left behind.
fn unhandled(core: &Core) -> u64 {
    let counts = core.observers.counts();
    counts.iter().find(|(reason, _)| *reason == Reason::ActorStopped).map_or(0, |(_, count)| *count)
}

fn unsent(core: &Core) -> u64 {
    core.observers.counters.unsent.load(Ordering::Relaxed)
}

/// A time for as good as ever, a year, that can be added to any other.
pub(crate) const LONGEST: Duration = Duration::from_secs(365 * 24 * 60 * 60);
/// How often a shutdown checks for remaining work. A notification would add a cost to each message.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long a store may take for the last writes. Without them, a lease runs out by itself.
const LAST_WRITES: Duration = Duration::from_secs(2);
/// What tasks that were told to end get for it.
const SHORT: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_returns_the_report_says_by_its_exit_code_whether_all_was_done() {
        let code = |report: ShutdownReport| format!("{:?}", report.report());
        let whole = ShutdownReport { in_time: true, has_left: true, ..ShutdownReport::default() };
        assert_eq!(code(whole.clone()), format!("{:?}", ExitCode::SUCCESS));
        let late = ShutdownReport { unhandled: 301, ..whole };
        assert_eq!(code(late), format!("{:?}", ExitCode::FAILURE));
    }
}
