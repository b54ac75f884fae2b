//! The life of a built-in actor around the message loop: the start, the restarts and the end.

use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::sleep;

use super::{Task, Tick};
use crate::event::{NodeEvent, Reason};
use crate::node::actor::Actor;
use crate::node::actor::context::MessageKind;
use crate::node::actor::handle::Control;
use crate::node::actor::restart::{FIRST_DELAY, FailedIn};
use crate::node::lineage::Lineage;
use crate::node::mailbox::Envelope;
use crate::node::mailbox::directory::{Directory, MessageOrigin};
use crate::node::mailbox::services::Turnover;
use crate::node::mailbox::sink::DeliverError;
use crate::node::schedule::cancellation::cancelled;
use crate::node::schedule::panics::{discard, panics};

impl<T: Send + 'static, A: Actor<T>> Task<T, A> {
    #[expect(clippy::manual_async_fn, reason = "an `async fn` would store the task twice")]
    pub(in crate::node::actor) fn run(mut self) -> impl Future<Output = ()> + Send {
        async move {
            self.run_until_ended().await;
            self.shut_down();
        }
    }

    /// Runs the actor until a stop or an interruption, and then ends the actor's dependents.
    async fn run_until_ended(&mut self) {
        self.control.registration.record_task();
        let control = Arc::clone(&self.control);
        let gate = Arc::clone(&self.context.core.gate);
        // A child never starts if a stop is requested during the wait for the predecessor.
        let is_obsolete = match &mut self.kinship {
            Some(kinship) => Box::pin(kinship.outlast_predecessor()).await && self.is_stopping(),
            None => false,
        };
        if is_obsolete {
            return;
        }
        let has_panicked = {
            let mut life = pin!(Some(self.live()));
            let has_panicked = {
                let Some(living) = life.as_mut().as_pin_mut() else { unreachable!("just set") };
                let living = pin!(panics(living));
                let interrupted = cancelled(&control.interrupted);
                // An interruption before the first poll keeps the actor from starting.
                let may_start = !control.interrupted.is_cancelled();
                tokio::select! { biased;
                    has_panicked = gate.guard(|| control.pass.get(), living), if may_start => {
                        Some(has_panicked)
                    }
                    () = interrupted => None,
                }
            };
            // An interrupted handler still owns the message, and the destructor may panic.
            drop(catch_unwind(AssertUnwindSafe(|| life.set(None))));
            has_panicked
        };
        match has_panicked {
            // A handler can panic before returning a future.
            Some(true) => {
                let is_in_handler = std::mem::take(&mut self.is_handling);
                self.report_panic(is_in_handler);
                self.end_after_failure(true);
            }
            Some(false) => {}
            None => tracing::trace!(path = %self.context.path, "actor interrupted by the node"),
        }
        // The interruption has reached the children too, including suspended children.
        self.end_dependents().await;
    }

    /// Runs the start hook, the messages and the stop hook, and starts over after each restart.
    async fn live(&mut self) {
        loop {
            let starting = async { self.actor.on_start(&mut self.context).await };
            let mut has_panicked = panics(pin!(starting)).await;
            let mut failed_in = FailedIn::Start;
            if !has_panicked && !self.context.has_failed {
                if let Some(restarts) = &mut self.restarts {
                    restarts.record_start();
                }
                has_panicked = self.serve().await;
                let is_own = self.is_own_message();
                failed_in = if is_own { FailedIn::OwnMessage } else { FailedIn::OtherMessage };
            }
            if has_panicked {
                self.report_panic(failed_in != FailedIn::Start);
            } else if !self.context.has_failed {
                break;
            }
            if let (Some(restarts), Some(last)) = (&mut self.restarts, self.context.last_child()) {
                restarts.last_earlier_child = last;
            }
            self.end_dependents().await;
            if !Box::pin(self.restart(failed_in)).await {
                return self.end_after_failure(has_panicked);
            }
            if self.restarts.as_ref().is_some_and(|restarts| !restarts.is_in_lineage) {
                return self.live_in_lineage().await;
            }
        }
        self.end_dependents().await;
        if !self.context.is_unhandled {
            self.context.run_stop_hook(&mut self.actor).await;
        }
    }

    /// Runs the rest of the actor's life, in which messages to the actor are marked as its own.
    #[cold]
    fn live_in_lineage(&mut self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        if let Some(restarts) = &mut self.restarts {
            restarts.is_in_lineage = true;
        }
        self.context.core.peers.local().has_failed_actor.store(true, Ordering::Relaxed);
        Box::pin(Lineage::extended_by(&self.context.path).scope(self.live()))
    }

    /// Ends the actor's timers, pipes and children.
    async fn end_dependents(&mut self) {
        if self.context.has_dependents() {
            // Boxed, so that the rare wait does not enlarge every actor.
            Box::pin(self.context.end_dependents()).await;
        }
    }

    /// Discards a failed actor, and waits for the next start. Returns `false` if the actor stops.
    async fn restart(&mut self, failed_in: FailedIn) -> bool {
        // An unregistered actor restarts only in order to drain the queue.
        let is_wanted = failed_in != FailedIn::Start
            || self.control.registration.is_open_to(MessageOrigin::ThisNode);
        // A singleton gets a new run instead, because a new state must not reuse a run number.
        let is_singleton = self.control.pass.get().is_some() && self.kinship.is_none();
        let may_restart = is_wanted && !self.is_stopping() && !is_singleton;
        let Some(restarts) = self.restarts.as_mut().filter(|_| may_restart) else { return false };
        let Some(delay) = restarts.next_delay(failed_in) else { return false };
        self.has_failures = true;
        // The panic hook has reported a panicking destructor, and the state is gone either way.
        drop(catch_unwind(AssertUnwindSafe(|| (restarts.discard)(&mut self.actor))));
        self.context.reset();
        self.tick = Tick::NotDue;
        // A failing start hook must not be blamed on the sender of the previous message.
        self.inbox.take_source_of_last();
        let directory = &self.context.core.directory;
        let may_start = back_off(delay, failed_in, &self.control, directory).await;
        if may_start {
            restarts.report(&self.context);
        }
        may_start
    }

    #[cold]
    fn report_panic(&mut self, is_in_handler: bool) {
        self.context.mark_failed();
        if let Some(reply_to) = self.context.reply.take() {
            reply_to.fail(Reason::Panicked);
        }
        if is_in_handler {
            self.reject_current(Reason::Panicked, "the actor panicked while handling this message");
        }
    }

    fn end_after_failure(&self, has_panicked: bool) {
        let path = &self.context.path;
        if has_panicked {
            tracing::error!(%path, "actor panicked and is stopped");
        } else {
            tracing::error!(%path, "actor failed and is stopped");
        }
        self.control.has_panicked.store(true, Ordering::Release);
    }

    /// Unregisters the actor. An interrupted message and all queued messages become dead letters,
    /// and the senders are notified.
    fn shut_down(mut self) {
        let has_panicked = self.control.has_panicked.load(Ordering::Acquire);
        let stopping = Turnover::Stopping { registered: &self.control.registration, has_panicked };
        self.context.core.directory.services().notify_turnover(stopping);
        self.context.core.unregister_exactly(&self.control.registration);
        // The event follows the release of the path. Otherwise, a subscriber could mistake the
        // panicked actor for its replacement.
        if has_panicked {
            self.life.record_panic();
            let path = self.context.path.clone();
            self.context.core.observers.publish_event(NodeEvent::ActorPanicked { path });
        }
        if self.is_handling {
            self.context.fail_interrupted();
        }
        if self.is_handling || self.context.is_unhandled {
            self.context.report_outcome(false);
            let detail = if self.is_handling {
                "the actor stopped while handling this message"
            } else {
                "the actor stopped before receiving this message"
            };
            self.reject_current(Reason::ActorStopped, detail);
        }
        let mut remaining = self.inbox.close();
        for paused in self.paused.drain() {
            discard(paused.message);
            paused.envelope.reject(Reason::ActorStopped);
        }
        while let Some(envelope) = remaining.pop_undecoded() {
            if envelope.source.is_none() && envelope.reply.is_none() {
                // A local message has no route through which to report the loss.
                let detail = "the actor stopped before receiving this message";
                self.context.report_lost(Reason::ActorStopped, detail);
            }
            envelope.reject(Reason::ActorStopped);
        }
    }

    /// Reports the current tell as a dead letter.
    fn reject_current(&self, reason: Reason, detail: &str) {
        let source = self.context.source.as_ref().or_else(|| self.inbox.source_of_last());
        if let Some(source) = source {
            let error = DeliverError { reason, detail: Some(detail.to_owned()) };
            source.reject(error, Envelope::default());
        } else if self.context.kind == MessageKind::Tell && !self.is_tick() {
            // A local message has no route through which to report the loss.
            self.context.report_lost(reason, detail);
        }
    }
}

/// Waits for the delay before a restart. Returns `false` if the actor stops instead.
async fn back_off(
    delay: Duration,
    failed_in: FailedIn,
    control: &Control,
    directory: &Directory,
) -> bool {
    if delay.is_zero() {
        tokio::task::yield_now().await;
    } else {
        tokio::select! { biased;
            () = control.stop_requested.notified() => return false,
            () = directory.closed_to_peers() => {
                if failed_in == FailedIn::Start {
                    return false;
                }
                sleep(delay.min(FIRST_DELAY)).await;
            }
            () = sleep(delay) => {}
        }
    }
    !control.is_stop_requested.load(Ordering::Acquire)
}
