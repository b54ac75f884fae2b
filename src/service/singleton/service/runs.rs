//! Singleton lifecycle on this node: starting a run, draining its messages, and stopping the actor.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::{LEAVE_NOTICE_TIMEOUT, PROCESS_PAUSED, SingletonConfig, TICK_INTERVAL, Task};
use crate::backoff::Backoff;
use crate::diagnostic::Code;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::node::gate::Pass;
use crate::node::{LocalActor, Node};
use crate::service::group::service::INTERNAL_SINGLETON_PREFIX;
use crate::service::pause::PauseDetector;
use crate::service::singleton::election::MEMBERSHIP_LOST;
use crate::service::singleton::lease::SingletonLease;
use crate::service::singleton::run::{Run, RunScope};
use crate::service::state::Members;
use crate::service::watch::FlushBarrier;

impl Task {
    /// Starts a run of the singleton. `number` is the run number agreed among the members.
    ///
    /// `reported_number` is the number passed to the factory. It equals `number`, unless the
    /// singleton has a lease, which supplies its own number.
    pub(super) fn start_run(&mut self, number: u64, reported_number: u64) {
        // Take the token first, so that a concurrent leave of this node also waits for this run.
        let run = self.singletons.runs.token();
        let Some(node) = self.config.node.upgrade().filter(|_| !self.is_node_stopping()) else {
            return;
        };
        let pass = self.core.gate.pass();
        if !self.core.gate.is_open(pass) {
            return self.stopped();
        }
        (self.started_at, self.run) = (now(), Some(run));
        let result = self.call_factory(&node, reported_number, pass);
        // The time spent in the factory is not a process pause.
        self.pauses = PauseDetector::start();
        match result {
            Ok(actor) => {
                // The factory may have spawned the actor at another path.
                actor.require_pass(pass);
                self.record_run_number(number);
                self.starting = actor.starting().map(|started| (reported_number, started));
                self.actor = Some(actor);
                if self.starting.is_none() {
                    self.started(reported_number);
                }
            }
            Err(error) => self.abort_start(error),
        }
    }

    /// Marks the run `number` as started and adds the actor to the singleton's group, so that other
    /// members can find the actor.
    pub(super) fn started(&mut self, number: u64) {
        self.starting = None;
        let Some(actor) = &self.actor else { return };
        // Keep the path open, because the messages that peers have queued for this actor are not
        // rerouted.
        self.core.directory.keep_open(actor.path().local());
        if let Err(error) = self.groups.join_unchecked(&self.config.name, actor.path().clone()) {
            return self.abort_start(error.to_string());
        }
        tracing::info!(singleton = self.config.name, number, "singleton started on this node");
        self.config.current_run.send_replace(Some(number));
        self.failure = None;
    }

    fn abort_start(&mut self, error: String) {
        self.record_failure(self.singletons.take_failure(&self.config.name).unwrap_or(error));
        match &self.actor {
            Some(actor) => actor.stop(),
            None => self.stopped(),
        }
    }

    /// Logs a start failure and records the failure as the singleton's diagnostic.
    fn record_failure(&mut self, error: String) {
        let singleton = &self.config.name;
        let code = Code::SingletonStartFailed;
        if let Some(held_back) = self.core.log.admit_once((code, singleton, &error)) {
            tracing::warn!(%code, singleton, error, held_back, "{}; retrying", code.title());
        }
        self.fail(code, &error);
    }

    /// Calls the factory to start the actor. A panic in the factory is returned as an error.
    fn call_factory(&mut self, node: &Node, number: u64, pass: Pass) -> Result<LocalActor, String> {
        let SingletonConfig { path, from, start, .. } = &mut self.config;
        let Core { directory, gate, .. } = &*self.core;
        let ended = self.core.tasks.interrupted.child_token();
        self.guarded = Some(ended.clone().drop_guard());
        let scope = RunScope { gate: Arc::clone(gate), pass, ended };
        let run = Run { number, path: path.clone(), scope };
        let start = AssertUnwindSafe(|| start(node, run));
        let start = || gate.with_reserved(path.local(), pass, || catch_unwind(start));
        let result = directory.with_default_rule(path.local(), from.as_ref(), start);
        let result = result.map_err(|_| "the singleton factory panicked".to_owned())?;
        result.map_err(|error| error.to_string())
    }

    /// Stops the local run and waits for the actor to terminate.
    ///
    /// The actor first processes its pending messages, unless `immediately` is set or
    /// `forced_stop_reason` cuts the drain short.
    pub(super) async fn stop_run(&mut self, immediately: bool, reason: &str) {
        let Some(actor) = self.actor.take() else { return };
        self.starting = None;
        self.config.current_run.send_replace(None);
        // The singleton of a service receives no tells that would have to wait for a handoff.
        if !immediately && !self.config.name.starts_with(INTERNAL_SINGLETON_PREFIX) {
            self.groups.begin_handover(&self.core, &self.config.name);
            self.publish(Some(self.handoff_diagnostic(self.core.address())));
        }
        let removal = self.groups.leave(&self.config.name, actor.path());
        let mut interrupt_reason = immediately.then_some(reason);
        if !immediately {
            // Members stop sending to the actor once they learn that the actor has left its group.
            if let Some(removal) = removal {
                drop(removal.reached(Members::All, LEAVE_NOTICE_TIMEOUT).await);
            }
            interrupt_reason = self.drain(&actor).await;
        }
        if interrupt_reason.is_some() {
            actor.interrupt();
            self.guarded = None;
        }
        self.core.unregister(actor.path().local());
        let reason = self.wait_for_stop(&actor, interrupt_reason).await.unwrap_or(reason);
        self.guarded = None;
        self.groups.end_handover(&self.core, &self.config.name);
        tracing::info!(singleton = self.config.name, reason, "singleton stopped on this node");
    }

    /// Waits for an unregistered actor to terminate, and interrupts the actor if
    /// `forced_stop_reason` requires an immediate stop.
    ///
    /// Returns the reason for the interruption, whether the interruption happened before or during
    /// this call.
    async fn wait_for_stop<'a>(
        &mut self,
        actor: &LocalActor,
        mut interrupt_reason: Option<&'a str>,
    ) -> Option<&'a str> {
        let start = now();
        let mut warnings = Backoff::new(WARN_AFTER, Duration::MAX);
        let mut warn_after = warnings.next_delay();
        loop {
            if interrupt_reason.is_none() {
                interrupt_reason =
                    self.forced_stop_reason(TICK_INTERVAL).inspect(|_| actor.interrupt());
            }
            if timeout(TICK_INTERVAL, actor.stopped()).await.is_ok() {
                return interrupt_reason;
            }
            let waited = now().saturating_duration_since(start);
            if waited > warn_after {
                warn_after = warnings.next_delay();
                let singleton = &self.config.name;
                if self.may_run() {
                    tracing::warn!(
                        singleton,
                        ?waited,
                        "singleton has not stopped yet and cannot start on another node"
                    );
                } else {
                    tracing::warn!(
                        singleton,
                        ?waited,
                        "singleton has not stopped yet and may run on two nodes at once"
                    );
                }
            }
        }
    }

    /// Returns the reason why the local run must stop immediately, if any. Either another member
    /// may already be running the singleton, or the deadline for leaving has passed.
    ///
    /// `wait` is the longest time that the task may have waited since the previous check.
    fn forced_stop_reason(&mut self, wait: Duration) -> Option<&'static str> {
        if !self.may_run() {
            return Some(MEMBERSHIP_LOST);
        }
        if self.was_paused(wait) {
            return Some(PROCESS_PAUSED);
        }
        self.singletons.drain_deadline.get().filter(|deadline| now() >= **deadline)?;
        tracing::warn!(singleton = self.config.name, "{LEAVE_DEADLINE_PASSED}");
        Some(LEAVE_DEADLINE_PASSED)
    }

    /// Drains the actor: waits until the actor has handled all messages sent so far.
    ///
    /// Messages can be queued in front of the mailbox, or held by senders that receive more credit
    /// as the actor progresses. Each sending node signals when its queue is empty. After that,
    /// messages can only come from senders that were themselves waiting for capacity, and a quiet
    /// period allows for those.
    ///
    /// The actor's descendants must be idle too. They need no quiet period, because a child with a
    /// timer or with senders of its own would never have one.
    ///
    /// Returns the reason if the drain had to be cut short.
    async fn drain(&mut self, actor: &LocalActor) -> Option<&'static str> {
        let path = actor.path().local();
        let mut senders = self.core.peers.remote();
        senders.push(Arc::clone(self.core.peers.local()));
        let mut barrier = FlushBarrier::start(&self.core, senders, path);
        let quiet_period = QUIET_PERIOD + 4 * barrier.round_trip().min(MAX_ROUND_TRIP);
        let mut last_turns = None;
        let mut last_turns_below = None;
        let mut idle_since = now();
        let settle_deadline = now() + SETTLE_TIMEOUT;
        let mut stop_reason = self.forced_stop_reason(LEAVE_NOTICE_TIMEOUT);
        while stop_reason.is_none() && timeout(DRAIN_POLL_INTERVAL, actor.stopped()).await.is_err()
        {
            let is_flushed = barrier.is_complete();
            let turns = self.core.directory.fetch_count_if_idle(path);
            let descendants = actor.descendants();
            let turns_below = self.turns_if_idle(&descendants);
            // Descendants are read one by one, so a message between two of them can be missed. That
            // message shows as a turn in the next poll.
            let is_unsettled =
                turns_below != last_turns_below || descendants.iter().any(LocalActor::has_pipes);
            let is_busy = turns_below.is_none() || is_unsettled && now() < settle_deadline;
            last_turns_below = turns_below;
            let awaits_pipes = actor.has_pipes() && now() < settle_deadline;
            if !is_flushed || awaits_pipes || turns.is_none() || turns != last_turns {
                (last_turns, idle_since) = (turns, now());
            }
            if !is_busy && now().saturating_duration_since(idle_since) >= quiet_period {
                break;
            }
            stop_reason = self.forced_stop_reason(DRAIN_POLL_INTERVAL);
        }
        stop_reason
    }

    /// Returns how often `actors` have fetched messages, or `None` if one of them has work left.
    fn turns_if_idle(&self, actors: &[LocalActor]) -> Option<u64> {
        let directory = &self.core.directory;
        actors.iter().map(|actor| directory.fetch_count_if_idle(actor.path().local())).sum()
    }

    /// Returns whether this node may run the singleton: the node is an active cluster member and
    /// has not lost the lease.
    pub(super) fn may_run(&self) -> bool {
        let is_lease_lost = self.lease.as_ref().is_some_and(SingletonLease::is_lost);
        let view = self.singletons.cluster.view();
        let view = view.borrow();
        view.may_run_exclusive_work()
            && !self.config.takeover.must_stop(&view.standing)
            && !is_lease_lost
    }

    /// Records that the local run has ended, and allows other members to start the singleton.
    pub(super) fn stopped(&mut self) {
        let was_starting = self.starting.take().is_some();
        if self.actor.take().is_some() {
            tracing::info!(singleton = self.config.name, "singleton stopped by itself");
            let is_unexpected = self.failure.is_none() && !self.core.directory.is_closing();
            let is_early =
                is_unexpected && (was_starting || now() < self.started_at + MIN_RUN_DURATION);
            if let Some(error) = self.singletons.take_failure(&self.config.name) {
                self.record_failure(error);
            } else if is_early {
                let code = Code::SingletonStoppedEarly;
                tracing::warn!(
                    %code,
                    singleton = self.config.name,
                    "{STOPPED_EARLY}; retrying in 1 s"
                );
                self.failure = Some(self.problem(code, STOPPED_EARLY));
            }
        }
        self.config.current_run.send_replace(None);
        (self.pending_run, self.run) = (None, None);
        self.guarded = None;
        if let Some(lease) = &mut self.lease {
            lease.end_run();
        }
        let answer = self.candidate.on_stopped(now());
        for (_, asker) in self.waiting_claimants.drain() {
            asker.reply_from_service(&answer);
        }
    }
}

/// The quiet period that ends a drain, to which the time for two exchanges with the senders is
/// added. The period allows for senders that were waiting for capacity when the actor left its
/// group.
const QUIET_PERIOD: Duration = Duration::from_millis(200);
/// How long a drain waits for piped futures, which may never complete, and for a poll interval in
/// which no descendant receives a message, which may never come.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a stopping singleton is checked for remaining work. Mailboxes do not signal that they
/// are idle.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A run that ends by itself within this time counts as a failed start, because not all actor
/// frameworks report start failures.
const MIN_RUN_DURATION: Duration = Duration::from_secs(1);
/// The message for a run shorter than `MIN_RUN_DURATION`. The message names two possible causes,
/// because not all actor frameworks distinguish them.
const STOPPED_EARLY: &str = "\
    singleton stopped immediately after starting: either its startup failed or one of its first \
    messages stopped it";
/// The reason reported when a run is interrupted at the deadline for leaving the cluster.
const LEAVE_DEADLINE_PASSED: &str =
    "singleton did not finish before the deadline for leaving the cluster";
/// The delay before the first warning about a run that does not stop. Later warnings use
/// exponential backoff.
const WARN_AFTER: Duration = Duration::from_secs(10);
/// The upper bound on the round-trip time used for the quiet period. A longer measurement spans an
/// outage and does not predict the next round trip.
const MAX_ROUND_TRIP: Duration = Duration::from_millis(750);
