//! Singleton lifecycle on this node: starting a run, draining its messages, and stopping the actor.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::{NOTICE, Plan, STOOD_STILL, TICK_INTERVAL, Task};
use crate::backoff::Backoff;
use crate::diagnostic::Code;
use crate::node::clock::now;
use crate::node::{LocalActor, Node};
use crate::service::group::service::OF_SERVICES;
use crate::service::pause::PauseDetector;
use crate::service::singleton::Run;
use crate::service::singleton::election::OUT;
use crate::service::singleton::lease::Right;
use crate::service::state::Members;
use crate::service::watch::Rest;

impl Task {
    /// Starts a run of the singleton. `number` is the run number agreed among the members.
    ///
    /// `shown` is the number passed to the factory. It equals `number`, unless the singleton has a
    /// lease, which supplies its own number.
    pub(super) fn start_run(&mut self, number: u64, shown: u64) {
        // Take the token first, so that a concurrent leave of this node also waits for this run.
        let run = self.singletons.runs.token();
        let Some(node) = self.plan.node.upgrade().filter(|_| !self.is_node_going()) else { return };
        (self.begun, self.run) = (now(), Some(run));
        let begun = self.begin(&node, shown);
        // The time spent in the factory is not a process pause.
        self.pauses = PauseDetector::start();
        match begun {
            Ok(actor) => {
                self.note_number(number);
                self.starting = actor.starting().map(|started| (shown, started));
                self.actor = Some(actor);
                if self.starting.is_none() {
                    self.started(shown);
                }
            }
            Err(error) => self.give_up_start(error),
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
        if let Err(error) = self.groups.seat(&self.plan.name, actor.path().clone()) {
            return self.give_up_start(error.to_string());
        }
        tracing::info!(singleton = self.plan.name, number, "it runs here");
        self.plan.runs.send_replace(Some(number));
        self.failure = None;
    }

    fn give_up_start(&mut self, error: String) {
        self.note_failure(self.singletons.take_failure(&self.plan.name).unwrap_or(error));
        match &self.actor {
            Some(actor) => actor.stop(),
            None => self.stopped(),
        }
    }

    /// Logs a start failure and records the failure as the singleton's diagnostic.
    fn note_failure(&mut self, error: String) {
        let singleton = &self.plan.name;
        let code = Code::SingletonStartFailed;
        if let Some(held_back) = self.core.log.admit_once((code, singleton, &error)) {
            tracing::warn!(%code, singleton, error, held_back, "{}; retrying", code.title());
        }
        self.fail(code, &error);
    }

    /// Calls the factory to start the actor. A panic in the factory is returned as an error.
    fn begin(&mut self, node: &Node, number: u64) -> Result<LocalActor, String> {
        let Plan { path, from, start, .. } = &mut self.plan;
        let run = Run { number, path: path.clone() };
        let start = AssertUnwindSafe(|| start(node, run));
        let directory = &self.core.directory;
        let begun = directory.guarded(path.local(), from.as_ref(), || catch_unwind(start));
        let begun = begun.map_err(|_| "its factory panicked".to_owned())?;
        begun.map_err(|error| error.to_string())
    }

    /// Stops the local run and waits for the actor to terminate.
    ///
    /// The actor first processes its pending messages, unless `at_once` is set or `lack_of_time`
    /// cuts the drain short.
    pub(super) async fn stop_run(&mut self, at_once: bool, why: &str) {
        let Some(actor) = self.actor.take() else { return };
        self.starting = None;
        self.plan.runs.send_replace(None);
        // The singleton of a service receives no tells that would have to wait for a handoff.
        if !at_once && !self.plan.name.starts_with(OF_SERVICES) {
            self.groups.begin_hand_over(&self.core, &self.plan.name);
            self.publish(Some(self.finishes_on(self.core.address())));
        }
        let left = self.groups.leave(&self.plan.name, actor.path());
        let mut cut_short = at_once.then_some(why);
        if !at_once {
            // Members stop sending to the actor once they learn that the actor has left its group.
            if let Some(left) = left {
                drop(left.reached(Members::All, NOTICE).await);
            }
            cut_short = self.finish(&actor).await;
        }
        if cut_short.is_some() {
            actor.interrupt();
        }
        self.core.unregister(actor.path().local());
        let why = self.when_stopped(&actor, cut_short).await.unwrap_or(why);
        self.groups.end_hand_over(&self.core, &self.plan.name);
        tracing::info!(singleton = self.plan.name, why, "it has stopped here");
    }

    /// Waits for an unregistered actor to terminate, and interrupts the actor if `lack_of_time`
    /// requires an immediate stop.
    ///
    /// Returns the reason for the interruption, whether the interruption happened before or during
    /// this call.
    async fn when_stopped<'a>(
        &mut self,
        actor: &LocalActor,
        mut cut_short: Option<&'a str>,
    ) -> Option<&'a str> {
        let begun = now();
        let mut warnings = Backoff::new(WARN_AFTER, Duration::MAX);
        let mut warn_after = warnings.next_delay();
        loop {
            if cut_short.is_none() {
                cut_short = self.lack_of_time(TICK_INTERVAL).inspect(|_| actor.interrupt());
            }
            if timeout(TICK_INTERVAL, actor.stopped()).await.is_ok() {
                return cut_short;
            }
            let waited = now().saturating_duration_since(begun);
            if waited > warn_after {
                warn_after = warnings.next_delay();
                let others =
                    if self.takes_part() { "starts nowhere else" } else { "may run twice" };
                tracing::warn!(
                    singleton = self.plan.name,
                    ?waited,
                    "it does not stop, and {others}"
                );
            }
        }
    }

    /// Returns the reason why the local run must stop immediately, if any. Either another member
    /// may already be running the singleton, or the deadline for leaving has passed.
    ///
    /// `wait` is the longest time that the task may have waited since the previous check.
    fn lack_of_time(&mut self, wait: Duration) -> Option<&'static str> {
        if !self.takes_part() {
            return Some(OUT);
        }
        if self.has_stood_still(wait) {
            return Some(STOOD_STILL);
        }
        self.singletons.leaves_by.get().filter(|by| now() >= **by)?;
        tracing::warn!(singleton = self.plan.name, "{TOO_SLOW}");
        Some(TOO_SLOW)
    }

    /// Drains the actor: waits until the actor has handled all messages sent so far.
    ///
    /// Messages can be queued in front of the mailbox, or held by senders that receive more credit
    /// as the actor progresses. Each sending node signals when its queue is empty. After that,
    /// messages can only come from senders that were themselves waiting for capacity, and a quiet
    /// period allows for those.
    ///
    /// Returns the reason if the drain had to be cut short.
    async fn finish(&mut self, actor: &LocalActor) -> Option<&'static str> {
        let path = actor.path().local();
        let mut senders = self.core.peers.remote();
        senders.push(Arc::clone(self.core.peers.own()));
        let mut rest = Rest::of(&self.core, senders, path);
        let quiet = QUIET + 4 * rest.round_trip().min(LONGEST_ROUND_TRIP);
        let (mut last, mut since) = (None, now());
        let mut lack = self.lack_of_time(NOTICE);
        while lack.is_none() && timeout(DRAIN_POLL_INTERVAL, actor.stopped()).await.is_err() {
            let has_come = rest.has_come();
            let turns = self.core.directory.turns_if_idle(path);
            if !has_come || turns.is_none() || turns != last {
                (last, since) = (turns, now());
            }
            if now().saturating_duration_since(since) >= quiet {
                break;
            }
            lack = self.lack_of_time(DRAIN_POLL_INTERVAL);
        }
        lack
    }

    /// Returns whether this node may run the singleton: the node is an active cluster member and
    /// has not lost the lease.
    pub(super) fn takes_part(&self) -> bool {
        let has_lost = self.right.as_ref().is_some_and(Right::is_lost);
        self.singletons.cluster.view().borrow().takes_part() && !has_lost
    }

    /// Records that the local run has ended, and allows other members to start the singleton.
    pub(super) fn stopped(&mut self) {
        let was_starting = self.starting.take().is_some();
        if self.actor.take().is_some() {
            tracing::info!(singleton = self.plan.name, "it has ended by itself");
            let is_news = self.failure.is_none() && !self.core.directory.is_closing();
            let is_early = is_news && (was_starting || now() < self.begun + AT_ITS_START);
            if let Some(why) = self.singletons.take_failure(&self.plan.name) {
                self.note_failure(why);
            } else if is_early {
                let code = Code::SingletonStoppedEarly;
                tracing::warn!(%code, singleton = self.plan.name, "{ENDS_EARLY}; tried again in a second");
                self.failure = Some(self.problem(code, ENDS_EARLY));
            }
        }
        self.plan.runs.send_replace(None);
        (self.begins, self.run) = (None, None);
        self.right.iter_mut().for_each(Right::end_run);
        let answer = self.candidate.stopped(now());
        self.askers.drain().for_each(|(_, asker)| asker.answer(&answer));
    }
}

/// The quiet period that ends a drain, to which the time for two exchanges with the senders is
/// added. The period allows for senders that were waiting for capacity when the actor left its
/// group.
const QUIET: Duration = Duration::from_millis(200);
/// How often a stopping singleton is checked for remaining work. Mailboxes do not signal that they
/// are idle.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A run that ends by itself within this time counts as a failed start, because not all actor
/// frameworks report start failures.
const AT_ITS_START: Duration = Duration::from_secs(1);
/// The message for a run shorter than `AT_ITS_START`. The message names two possible causes,
/// because not all actor frameworks distinguish them.
const ENDS_EARLY: &str = "it has ended right after its start: that has failed, or one of its \
                          first messages has ended it";
/// The reason reported when a run is interrupted at the deadline for leaving the cluster.
const TOO_SLOW: &str = "it has not finished in the time that leaving may take";
/// The delay before the first warning about a run that does not stop. Later warnings use
/// exponential backoff.
const WARN_AFTER: Duration = Duration::from_secs(10);
/// The upper bound on the round-trip time used for the quiet period. A longer measurement spans an
/// outage and does not predict the next round trip.
const LONGEST_ROUND_TRIP: Duration = Duration::from_millis(750);
