//! Restarts: an actor whose state is replaced after a failure, while its mailbox and its
//! registration remain.
//!
//! The task remains too, and so do the actor's queue, path, groups and watches.
//!
//! - The delay and the limit count the failures since the actor last succeeded with a message from
//!   someone else, or ran for a minute without a failure. Rare failures thus never add up, and an
//!   actor's own timer is no sign of health.
//! - There is no delay after a failure in someone else's message. That message is not repeated, so
//!   a delay would only stall the other senders.
//! - An error from `on_start` restarts the actor even without `restart_on_error`, because the actor
//!   has no started state with which to continue.
//! - A stop during a restart delay ends the actor, and its queued messages become dead letters. A
//!   shutdown shortens the delay and drains the queue, but never waits for an actor whose start has
//!   failed.
//! - A singleton gets a new run instead of a restart. A fresh state with the old `run.number` would
//!   repeat the values that the actor derives from that number.

use std::future::Future;
use std::time::{Duration, Instant};

use super::{Actor, ActorBuilder, Context};
use crate::backoff::Backoff;
use crate::diagnostic::{Code, Diagnostic, Subject, SubjectKind};
use crate::event::NodeEvent;
use crate::node::clock::now;
use crate::node::observers::Counters;

/// An actor that a factory creates again after each failure.
///
/// [`Node::restarting`](crate::Node::restarting) and [`Node::serve`](crate::Node::serve) create
/// such actors.
pub struct Restarting<A> {
    factory: Box<dyn FnMut() -> A + Send>,
    /// `None` before the start hook, and after a failure.
    actor: Option<A>,
}

/// The failures after which an actor restarts.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum RestartOn {
    #[default]
    Nothing,
    /// A panic, or an error of the start hook.
    Panic,
    /// Also an error of a handler.
    Error,
}

/// The place where an actor has failed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FailedIn {
    /// The factory or the start hook.
    Start,
    /// A timer, a pipe, or a message from the actor, a descendant or one of their pipes.
    OwnMessage,
    OtherMessage,
}

/// The restart policy of an actor, and its recent failures.
pub(super) struct Restarts<A> {
    pub(super) on: RestartOn,
    /// Drops the state of a failed actor.
    pub(super) discard: fn(&mut A),
    /// The highest registration number among the children of earlier starts, or 0.
    pub(super) last_earlier_child: u64,
    /// Whether the actor is part of its task's [lineage](crate::node::lineage).
    pub(super) is_in_lineage: bool,
    backoff: Backoff,
    limit: Option<u32>,
    /// The failures since the actor was last healthy.
    failures: u32,
    /// The time at which the start hook of the current state has succeeded.
    running_since: Option<Instant>,
    last_restart: Option<Instant>,
}

impl<A> Restarting<A> {
    pub(crate) fn new(factory: impl FnMut() -> A + Send + 'static) -> Self {
        Self { factory: Box::new(factory), actor: None }
    }
}

impl<T: Send, A: Actor<T>> Actor<T> for Restarting<A> {
    // The task catches only the panics of a future, so the handler must be called inside of one.
    async fn receive(&mut self, message: T, cx: &mut Context) {
        let Some(actor) = &mut self.actor else { unreachable!("the start hook creates the actor") };
        actor.receive(message, cx).await;
    }

    fn on_start(&mut self, cx: &mut Context) -> impl Future<Output = ()> + Send {
        self.actor.insert((self.factory)()).on_start(cx)
    }

    async fn on_stop(&mut self, cx: &mut Context) {
        if let Some(actor) = &mut self.actor {
            actor.on_stop(cx).await;
        }
    }
}

impl<T, A> ActorBuilder<T, Restarting<A>> {
    /// Sets the delays between consecutive restarts, which double from `first` up to `max`. The
    /// defaults are 10 ms and 1 s, and each delay is at least 1 ms.
    ///
    /// A delay follows only a failure in the actor's start or in one of its own messages: a timer,
    /// a pipe, or a tell from the actor or its children. The first of the failures that
    /// [`max_restarts`](Self::max_restarts) counts has no delay.
    pub fn restart_delay(mut self, first: Duration, max: Duration) -> Self {
        self.restarts().backoff = Backoff::new(first.max(MIN_DELAY), max.max(MIN_DELAY));
        self
    }

    /// Stops the actor if it fails again after `count` consecutive restarts. Its watchers then get
    /// `Cause::Panicked`. The count is reset when the actor handles a message from someone else
    /// without a failure, or runs for a minute without one. Timers, pipes, and tells from the actor
    /// or its children do not reset the count, whichever reference or group they are sent through.
    /// The node tracks the origin of tells from the actor's first restart on.
    ///
    /// There is no limit by default, because a few bad messages from one peer would end the actor.
    pub fn max_restarts(mut self, count: u32) -> Self {
        self.restarts().limit = Some(count);
        self
    }

    /// Also restarts the actor when a handler returns an error. By default, the actor continues
    /// with its state.
    pub fn restart_on_error(mut self) -> Self {
        self.restarts().on = RestartOn::Error;
        self
    }

    /// Enables restarts, and returns their policy.
    pub(super) fn restarts(&mut self) -> &mut Restarts<Restarting<A>> {
        self.restarts.get_or_insert_with(|| {
            Box::new(Restarts {
                on: RestartOn::Panic,
                discard: |failed| drop(failed.actor.take()),
                last_earlier_child: 0,
                is_in_lineage: false,
                backoff: Backoff::new(FIRST_DELAY, MAX_DELAY),
                limit: None,
                failures: 0,
                running_since: None,
                last_restart: None,
            })
        })
    }

    pub(crate) fn with_restarts(mut self) -> Self {
        self.restarts();
        self
    }
}

impl<A> Restarts<A> {
    pub(super) fn record_start(&mut self) {
        self.running_since = Some(now());
    }

    /// Records that the actor has handled a message from someone else.
    pub(super) fn record_success(&mut self) {
        self.failures = 0;
    }

    /// Counts a failure, and returns the delay before the restart, or `None` at the limit.
    pub(super) fn next_delay(&mut self, failed_in: FailedIn) -> Option<Duration> {
        let has_lasted =
            self.running_since.take().is_some_and(|since| now() >= since + HEALTHY_RUN);
        let earlier = if has_lasted { 0 } else { self.failures };
        self.failures = earlier.saturating_add(1);
        if self.limit.is_some_and(|limit| earlier >= limit) {
            return None;
        }
        if failed_in == FailedIn::OtherMessage {
            return Some(if earlier < MAX_UNDELAYED { Duration::ZERO } else { MIN_DELAY });
        }
        Some(earlier.checked_sub(1).map_or(Duration::ZERO, |step| self.backoff.delay_after(step)))
    }

    /// Reports a restart as an event and a metric, and a repeated restart as a diagnostic.
    pub(super) fn report(&mut self, cx: &Context) {
        let Context { core, path, .. } = cx;
        let failures = self.failures;
        Counters::add(&core.observers.counters.actor_restarts, 1);
        core.observers.publish_event(NodeEvent::ActorRestarted { path: path.clone(), failures });
        if let Some(held_back) = core.log.admit() {
            tracing::warn!(%path, failures, held_back, "actor failed and is restarted");
        }
        let last = self.last_restart.replace(now());
        if failures > 1 || last.is_some_and(|last| now() < last + REPEAT_WINDOW) {
            let subject = Subject::new(SubjectKind::Actor, path.local());
            let message = "the actor has failed repeatedly, and loses its state at each restart";
            let diagnostic = Diagnostic::new(Code::ActorRestarting, subject, message);
            core.diagnostics().report(diagnostic.on_node(core.address()));
        }
    }
}

debug_by!(Restarting<A>, |restarting| is_running: restarting.actor.is_some());

pub(super) const FIRST_DELAY: Duration = Duration::from_millis(10);
const MAX_DELAY: Duration = Duration::from_secs(1);
/// The shortest delay, which keeps a failing start hook from occupying a thread.
const MIN_DELAY: Duration = Duration::from_millis(1);
/// The time without a failure after which earlier failures no longer count.
const HEALTHY_RUN: Duration = Duration::from_secs(60);
/// The number of consecutive failures after which every restart takes `MIN_DELAY`. The start hook
/// may provoke a bad message from another actor or task, and such a loop must not occupy a thread.
const MAX_UNDELAYED: u32 = 1_000;
/// The time within which a second restart raises a diagnostic.
const REPEAT_WINDOW: Duration = Duration::from_secs(60);
