//! Graceful shutdown of a node.
//!
//! The node stops accepting new messages, lets its actors finish, flushes its outboxes, says
//! goodbye to its peers, and finally ends every task and socket.
//!
//! ```text
//! start ── actors finish their work ──────▶ 3/4 ── flush, goodbye ──▶ deadline
//!          no new messages from peers              no new messages at all
//! ```
//!
//! Before the actors finish their work, the node hands off its entities and announces that it is
//! leaving. Entities wait for messages that are still in flight from peers; for a peer that was
//! just partitioned, this takes about 10 s.

use std::fmt;
use std::process::{ExitCode, Termination};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::task;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::deterministic::watch;
use crate::event::Reason;
use crate::node::core::Core;

/// The outcome of a shutdown, including any work that was left unfinished.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShutdownReport {
    /// The number of messages that actors did not handle, or did not finish handling.
    ///
    /// Each such message is a dead letter. Its sender was notified, unless the message was in the
    /// mailbox of another framework. The count excludes the messages of an actor that blocks its
    /// thread, because such an actor cannot be stopped.
    pub unhandled: u64,
    /// The number of tells and replies that were not flushed, or may not have arrived.
    ///
    /// Each such message is a dead letter. Asks are not counted, because their callers receive an
    /// error. Nor are messages to clients that had already disconnected.
    pub unflushed: u64,
    /// Whether all associations and actors ended cleanly before the deadline, and services handed
    /// off everything that only this node held. The last member of a cluster must also have
    /// released the cluster's leases.
    pub in_time: bool,
    /// Whether the node is known to have left its cluster.
    ///
    /// The value is `true` if the node was not in a cluster, or if a remaining member has learned
    /// of the departure. Otherwise, the other members may have to detect the departure as a
    /// failure.
    ///
    /// A member that is partitioned at that moment may still count the node. The value can stay
    /// `false` for a node that has downed itself while leaving.
    pub has_left: bool,
}

impl ShutdownReport {
    /// Returns `true` if the shutdown was clean and left no work unfinished.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.unhandled == 0 && self.unflushed == 0 && self.in_time && self.has_left
    }
}

/// Lets `main` return the report. The exit code is 0 after a clean shutdown, and 1 otherwise.
impl Termination for ShutdownReport {
    fn report(self) -> ExitCode {
        if self.is_clean() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}

impl fmt::Display for ShutdownReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_clean() {
            return f.write_str("node shut down cleanly");
        }
        f.write_str("node shut down")?;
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
                "; the shutdown, a handoff or the release of a lease did not complete before the \
                 deadline",
            )?;
        }
        if !self.has_left {
            f.write_str(
                "; the cluster may not know that the node has left, and may mark it unreachable",
            )?;
        }
        Ok(())
    }
}

/// A shutdown in progress.
#[derive(Debug)]
pub(crate) struct Shutdown {
    started_at: Instant,
    deadline: Duration,
    /// The task that requested the shutdown, which may be an actor's task.
    requester: Option<task::Id>,
    unhandled_before: u64,
    /// Whether the handoff hooks of all services finished in time.
    is_handed_over: AtomicBool,
    shared: Arc<SharedShutdown>,
}

/// The state shared by all shutdowns of one node. Several shutdowns may run concurrently, and each
/// reports the work left unfinished by all of them.
#[derive(Debug, Default)]
struct SharedShutdown {
    /// The baseline counts, recorded by the first shutdown.
    unhandled: OnceLock<u64>,
    unsent: OnceLock<u64>,
    /// The report of the first shutdown to finish.
    report: watch::Sender<Option<ShutdownReport>>,
}

/// Starts a shutdown in the background without giving the actors time to finish, because other
/// nodes may already have taken over their work.
pub(crate) fn begin(core: &Arc<Core>, has_left: bool) {
    let shutdown = Shutdown::new(core, core.settings.association.drain_timeout);
    let shared = Arc::clone(core);
    // The task is untracked, because the shutdown waits for tracked tasks and would wait for
    // itself.
    core.tasks.spawn_detached(async move {
        let report = shutdown.run(&shared, has_left).await;
        tracing::info!(?report, "node shut down");
    });
}

/// Waits until the node has stopped for any reason, and returns the shutdown report.
#[cfg(feature = "signal")]
pub(crate) async fn wait_for_report(core: &Core) -> ShutdownReport {
    let mut reports = shared_shutdown(core).report.subscribe();
    let report = reports.wait_for(Option::is_some).await.map(|report| report.clone());
    report.ok().flatten().unwrap_or_default()
}

/// Returns the shutdown report, if the node has already stopped.
pub(crate) fn last_report(core: &Core) -> Option<ShutdownReport> {
    shared_shutdown(core).report.borrow().clone()
}

impl Core {
    /// Returns whether a shutdown has begun, or the node is stopping without a shutdown.
    pub(crate) fn is_stopping(&self) -> bool {
        self.slots.get::<SharedShutdown>().is_some_and(|shared| shared.unhandled.get().is_some())
            || self.is_finishing()
    }

    /// Returns whether a shutdown is waiting for the actors to become idle, or is further along.
    /// Timers and stored messages would keep the actors busy, and are no longer delivered.
    pub(crate) fn is_finishing(&self) -> bool {
        self.directory.is_closing() || self.tasks.closing.is_cancelled()
    }

    /// Gives connected clients up to `limit` to react to a departure that the members have known of
    /// since `announced_at`. Clients take no part in gossip, so nothing else waits for them.
    pub(crate) async fn wait_for_clients_to_reroute(&self, announced_at: Instant, limit: Duration) {
        if self.peers.remote().iter().any(|peer| peer.address.is_nowhere() && peer.is_linked()) {
            sleep_until(announced_at + CLIENT_REROUTE_TIME.min(limit)).await;
        }
    }
}

fn shared_shutdown(core: &Core) -> Arc<SharedShutdown> {
    core.slots.get_or_init(Arc::<SharedShutdown>::default)
}

impl SharedShutdown {
    fn record_report(&self, report: &ShutdownReport) {
        self.report.send_if_modified(|stored| {
            let is_first = stored.is_none();
            stored.get_or_insert_with(|| report.clone());
            is_first
        });
    }
}

impl Shutdown {
    /// Begins a shutdown on behalf of the calling task.
    pub(crate) fn new(core: &Core, deadline: Duration) -> Self {
        let started_at = Instant::now();
        let requester = task::try_id();
        let shared = shared_shutdown(core);
        let unhandled_before = *shared.unhandled.get_or_init(|| unhandled(core));
        let is_handed_over = AtomicBool::new(true);
        let deadline = deadline.min(MAX_DEADLINE);
        Self { started_at, deadline, requester, unhandled_before, is_handed_over, shared }
    }

    /// Gives the tells of a node that has only just started a chance to find their receivers.
    pub(crate) async fn send_first_tells(&self, core: &Core) {
        core.tasks.first_tells.close();
        drop(timeout_at(self.started_at + self.deadline / 4, core.tasks.first_tells.wait()).await);
    }

    /// Lets the services hand off what only this node holds. The services get most of the deadline,
    /// because anything that is not handed off is lost.
    pub(crate) async fn hand_over(&self, core: &Core) {
        let is_complete = core.directory.services().run_handoff_hooks(self.deadline / 8 * 5).await;
        self.is_handed_over.store(is_complete, Ordering::Relaxed);
    }

    /// Returns the time that remains for leaving the cluster.
    pub(crate) fn time_to_leave(&self) -> Duration {
        (self.deadline / 4 * 3).saturating_sub(self.started_at.elapsed())
    }

    /// Returns the time at which leaving the cluster is abandoned, regardless of progress. The rest
    /// of the deadline is reserved for reporting unfinished work.
    pub(crate) fn leave_deadline(&self) -> Instant {
        self.started_at + self.deadline / 16 * 15
    }

    /// Refuses further messages from peers, and waits until the actors have drained their mailboxes
    /// and no peer is waiting for a reply.
    pub(crate) async fn finish_work(&self, core: &Core) {
        core.directory.close_to_peers();
        let deadline = self.started_at + self.deadline / 4 * 3;
        // Two consecutive checks must succeed, because a message may have been in transit between
        // two actors during the first check.
        let mut idle_polls = 0;
        while idle_polls < 2 && Instant::now() < deadline {
            idle_polls = if self.is_idle(core) { idle_polls + 1 } else { 0 };
            sleep(POLL_INTERVAL).await;
        }
        let callers = self.callers(core);
        core.unregister_all();
        // Actors that were unregistered earlier may still have queued messages.
        while core.tasks.actors.len() > callers && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            // An actor may have been registered concurrently with the previous call.
            core.unregister_all();
        }
    }

    fn is_idle(&self, core: &Core) -> bool {
        // A pipe may never end, and the stop hooks of all actors still need their time.
        let may_await_pipes = self.started_at.elapsed() < self.deadline / 2;
        core.directory.is_idle(self.requester)
            && (!may_await_pipes || core.tasks.pipes.is_empty())
            && core.peers.local().outbox.is_drained()
            && core.peers.unanswered() <= self.callers(core)
    }

    /// Returns 1 if an actor is waiting for this shutdown and may owe a reply until the end, and 0
    /// otherwise. The result is valid once all other actors are idle.
    fn callers(&self, core: &Core) -> usize {
        usize::from(self.requester.is_some() && !core.directory.is_idle(None))
    }

    /// Shuts down everything except the membership, which the caller has already ended. `has_left`
    /// states whether the other members know of the departure.
    pub(crate) async fn run(self, core: &Arc<Core>, has_left: bool) -> ShutdownReport {
        let deadline = self.started_at + self.deadline;
        let unsent_before = *self.shared.unsent.get_or_init(|| unsent(core));
        core.tasks.closing.cancel();
        core.unregister_all();
        core.tasks.interrupt();
        core.tasks.actors.close();
        // An actor that blocks its thread ends only when the blocking call returns, which may still
        // happen in time.
        let halfway = Instant::now() + deadline.saturating_duration_since(Instant::now()) / 2;
        let actors_stopped =
            timeout_at(halfway.max(Instant::now() + MIN_GRACE), core.tasks.actors.wait())
                .await
                .is_ok();
        if !actors_stopped {
            tracing::warn!(
                actors = core.tasks.actors.len(),
                "actors did not stop in time; they are blocking their threads or waiting for a \
                 store"
            );
        }
        core.peers.local().outbox.close();
        for peer in core.peers.remote() {
            let has_vanished = peer.address.is_nowhere() && !peer.is_linked();
            peer.has_vanished.store(has_vanished, Ordering::Relaxed);
            peer.outbox.close();
            peer.stop();
        }
        core.tasks.drivers.close();
        let in_time =
            timeout_at(deadline, core.tasks.drivers.wait()).await.is_ok() && actors_stopped;
        let has_released = wait_for_lease_releases(core, deadline).await;
        core.tasks.final_writes.close();
        drop(
            timeout_at(
                deadline.min(Instant::now() + FINAL_WRITES_TIMEOUT),
                core.tasks.final_writes.wait(),
            )
            .await,
        );
        core.tasks.cancel.cancel();
        // A link whose peer has stopped reading keeps trying for a second. The shutdown need not
        // wait for that link.
        drop(timeout_at(deadline.max(Instant::now() + MIN_GRACE), core.tasks.wait_for_all()).await);
        let report = ShutdownReport {
            unhandled: unhandled(core) - self.unhandled_before,
            unflushed: unsent(core) - unsent_before,
            in_time: in_time
                && has_released
                && self.is_handed_over.load(Ordering::Relaxed)
                && !core.directory.services().handoff_failed(),
            has_left,
        };
        self.shared.record_report(&report);
        core.observers.close();
        report
    }
}

/// Returns whether the cluster's leases were released in time, if this node had to release them.
async fn wait_for_lease_releases(core: &Core, deadline: Instant) -> bool {
    core.tasks.lease_releases.close();
    let has_released = timeout_at(deadline, core.tasks.lease_releases.wait()).await.is_ok();
    if !has_released {
        tracing::warn!("cluster lease was not released; the next cluster waits for its expiry");
    }
    has_released
}

/// Returns the number of messages that stopped actors have left unhandled.
fn unhandled(core: &Core) -> u64 {
    let counts = core.observers.dead_letter_counts();
    counts.iter().find(|(reason, _)| *reason == Reason::ActorStopped).map_or(0, |(_, count)| *count)
}

fn unsent(core: &Core) -> u64 {
    core.observers.counters.unsent.load(Ordering::Relaxed)
}

/// The cap on deadlines: a year, which is effectively infinite but cannot overflow an `Instant`.
pub(crate) const MAX_DEADLINE: Duration = Duration::from_secs(365 * 24 * 60 * 60);
/// How often a shutdown checks for remaining work. A notification would add a cost to each message.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The time within which a client learns of a change. A member collects changes for up to 50 ms,
/// and the rest allows for round trips.
const CLIENT_REROUTE_TIME: Duration = Duration::from_millis(250);
/// The timeout for the final writes to a store. If the writes fail, a lease simply expires.
const FINAL_WRITES_TIMEOUT: Duration = Duration::from_secs(2);
/// The minimum time that cancelled tasks get to finish.
const MIN_GRACE: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_code_reflects_whether_shutdown_was_clean() {
        let code = |report: ShutdownReport| format!("{:?}", report.report());
        let clean = ShutdownReport { in_time: true, has_left: true, ..ShutdownReport::default() };
        assert_eq!(code(clean.clone()), format!("{:?}", ExitCode::SUCCESS));
        let unclean = ShutdownReport { unhandled: 301, ..clean };
        assert_eq!(code(unclean), format!("{:?}", ExitCode::FAILURE));
    }
}
