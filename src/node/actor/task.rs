//! The message loop of a built-in actor.

use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio_util::sync::DropGuard;

use super::restart::Restarts;
use super::timers::{TimerDecoder, Timers};
use super::{Actor, Context, StopSignal};
use crate::event::{DeadLetter, NodeEvent, Reason};
use crate::node::clock::sleep_until;
use crate::node::diagnostics::OverloadReports;
use crate::node::mailbox::bounded::Inbox;
use crate::node::mailbox::directory::{MessageOrigin, RegistrationGuard, RegistrationState};
use crate::node::mailbox::paused::Paused;
use crate::node::mailbox::sink::DeliverError;
use crate::node::mailbox::{Delivery, Envelope};
use crate::node::peer::reply_to::shedding::{Shedding, Verdict};
use crate::node::schedule::cancellation::cancelled;
use crate::node::schedule::coop_budget::{CoopBudget, track_pending};
use crate::node::schedule::panics::panics;

/// The state of the task that runs an actor.
pub(super) struct Task<T, A> {
    pub(super) actor: A,
    pub(super) inbox: Inbox<T>,
    /// The messages of peers that have too many unread replies.
    pub(super) paused: Paused<T>,
    pub(super) shedding: Shedding,
    pub(super) overload_reports: OverloadReports,
    pub(super) context: Context,
    pub(super) decoders: Vec<TimerDecoder<T>>,
    pub(super) tick: Tick,
    /// Whether a handler is currently running.
    pub(super) is_handling: bool,
    /// Whether a handler has succeeded since the last failure.
    pub(super) has_handled: bool,
    pub(super) restarts: Option<Box<Restarts<A>>>,
    pub(super) registration: Arc<RegistrationState>,
    pub(super) stop: Arc<StopSignal>,
    /// Signals `LocalActor::stopped`, regardless of how the task ends.
    pub(super) _stopped: DropGuard,
    /// Dropped last, so that watchers are notified only after all messages that the actor has sent.
    pub(super) life: Arc<RegistrationGuard>,
}

/// Whether a timer comes next. Ticks alternate with messages, so that neither starves the other.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Tick {
    NotDue,
    Due,
    /// A tick has been handled. The mailbox comes next, even if another timer is due.
    Handled,
}

impl<T: Send + 'static, A: Actor<T>> Task<T, A> {
    pub(super) async fn run(mut self) {
        self.registration.record_task();
        let stop = Arc::clone(&self.stop);
        let gate = Arc::clone(&self.context.core.gate);
        let has_panicked = {
            let living = pin!(self.live());
            let living = pin!(panics(living));
            let interrupted = cancelled(&stop.interrupted);
            // An actor that is interrupted before its first poll never starts.
            let may_start = !stop.interrupted.is_cancelled();
            tokio::select! { biased;
                has_panicked = gate.guard(|| stop.pass.get(), living), if may_start => {
                    Some(has_panicked)
                }
                () = interrupted => None,
            }
        };
        match has_panicked {
            // A handler can panic before it returns its future.
            Some(true) => {
                self.is_handling = false;
                self.report_panic();
                self.end_after_failure(true);
            }
            Some(false) => {}
            None => tracing::trace!(path = %self.context.path, "actor interrupted by the node"),
        }
        self.shut_down();
    }

    /// Runs the start hook, the messages and the stop hook, and starts over after each restart.
    async fn live(&mut self) {
        loop {
            let starting = async { self.actor.on_start(&mut self.context).await };
            let mut has_panicked = panics(pin!(starting)).await;
            let has_started = !has_panicked && !self.context.has_failed;
            if has_started {
                has_panicked = self.serve().await;
            }
            if has_panicked {
                self.report_panic();
            } else if !self.context.has_failed {
                break;
            }
            if !Box::pin(self.restart(has_started)).await {
                return self.end_after_failure(has_panicked);
            }
        }
        if !self.context.is_unhandled {
            self.context.run_stop_hook(&mut self.actor).await;
        }
    }

    /// Discards a failed actor, and waits for its next start. Returns `false` if the actor stops.
    async fn restart(&mut self, has_started: bool) -> bool {
        // An unregistered actor goes on only while it works through its queue. A singleton gets a
        // new run instead of a restart, because a new state must not reuse a run number.
        let is_wanted = has_started || self.registration.is_open_to(MessageOrigin::ThisNode);
        let may_restart = is_wanted && !self.is_stopping() && self.stop.pass.get().is_none();
        let Some(restarts) = self.restarts.as_mut().filter(|_| may_restart) else { return false };
        let Some(delay) = restarts.next_delay(mem::take(&mut self.has_handled)) else {
            return false;
        };
        // The panic hook has reported a destructor that panics, and the state is gone either way.
        drop(catch_unwind(AssertUnwindSafe(|| (restarts.discard)(&mut self.actor))));
        self.context.reset();
        self.tick = Tick::NotDue;
        // A start hook that fails must not be blamed on the sender of the previous message.
        self.inbox.take_source_of_last();
        if delay.is_zero() {
            tokio::task::yield_now().await;
        } else {
            tokio::select! { biased;
                () = self.stop.requested.notified() => return false,
                () = self.context.core.directory.closed_to_peers() => return false,
                () = tokio::time::sleep(delay) => {}
            }
        }
        let may_start = !self.stop.is_requested.load(Ordering::Acquire);
        if may_start {
            restarts.report(&self.context);
        }
        may_start
    }

    /// Handles messages until the actor stops or fails, or its mailbox is closed. Returns whether
    /// the actor has panicked.
    async fn serve(&mut self) -> bool {
        let mut budget = CoopBudget::default();
        while !self.is_stopping() {
            // A single poll can handle many messages, and the lease can expire in between.
            if self.stop.pass.get().is_some_and(|pass| !self.context.core.gate.is_open(pass)) {
                tokio::task::yield_now().await;
                continue;
            }
            let mut message = None;
            let Some(envelope) = self.pop(&mut message) else {
                let refill = if self.paused.is_empty() {
                    self.refill().await
                } else {
                    Box::pin(self.refill_or_resume()).await
                };
                match refill {
                    Refill::Ended => break,
                    Refill::Waited => {
                        budget = CoopBudget::default();
                        self.shedding.reset();
                    }
                    Refill::Ready => {}
                }
                continue;
            };
            if let Some(message) = message {
                let span = self.context.begin_message(envelope, std::any::type_name::<T>());
                self.is_handling = true;
                let has_panicked = {
                    // The future is pinned where it is created, because each intermediate function
                    // would move the message.
                    let cx = &mut self.context;
                    let receiving = pin!(span.instrument(self.actor.receive(message, cx)));
                    panics(receiving).await
                };
                self.is_handling = false;
                if has_panicked {
                    return true;
                }
                self.context.finish_message();
                if self.context.has_failed {
                    break;
                }
                self.has_handled = true;
            }
            if budget.consume() {
                tokio::task::yield_now().await;
                budget = CoopBudget::default();
            }
            if !self.context.timers.is_empty() {
                self.check_timers();
            }
        }
        false
    }

    #[cold]
    fn check_timers(&mut self) {
        let is_due = self.tick != Tick::Handled && self.context.timers.is_due();
        self.tick = if is_due { Tick::Due } else { Tick::NotDue };
    }

    /// Takes the message of a due timer, if there still is one.
    #[cold]
    #[inline(never)]
    fn pop_tick(&mut self, message: &mut Option<T>) -> Envelope {
        self.tick = Tick::Handled;
        // A tick that fails must not be blamed on the sender of the previous message.
        self.inbox.take_source_of_last();
        let Context { core, timers, path, .. } = &mut self.context;
        if core.is_finishing() {
            *timers = Timers::default();
        }
        let Some(tick) = timers.pop_due(&core.clock) else { return Envelope::default() };
        let decoder =
            self.decoders.iter().find(|decoder| decoder.message_type == tick.message_type);
        *message = decoder.and_then(|decoder| decoder.decode(&tick));
        if message.is_none() {
            core.observers.dead_letter(Reason::Undecodable, 1, || {
                let mut letter = DeadLetter::new(Reason::Undecodable);
                letter.target = Some(path.clone());
                letter.detail = Some("the message of a timer cannot be decoded".to_owned());
                letter
            });
        }
        Envelope::default()
    }

    /// Takes the next message as [`Inbox::pop`] does. If the message is skipped or paused,
    /// `message` stays empty.
    #[inline(always)]
    fn pop(&mut self, message: &mut Option<T>) -> Option<Envelope> {
        if self.tick == Tick::Due {
            return Some(self.pop_tick(message));
        }
        if !self.paused.is_empty() {
            return self.pop_while_paused(message);
        }
        let envelope = self.inbox.pop(message)?;
        if envelope.is_paused() || !envelope.is_clear(&self.shedding) {
            return Some(self.screen(envelope, message));
        }
        Some(envelope)
    }

    #[cold]
    #[inline(never)]
    fn pop_while_paused(&mut self, message: &mut Option<T>) -> Option<Envelope> {
        if let Some(resumed) = self.paused.pop() {
            // The envelope of a resumed message already contains the route.
            self.inbox.take_source_of_last();
            return Some(self.admit(resumed, message));
        }
        let envelope = self.inbox.pop(message)?;
        Some(self.screen(envelope, message))
    }

    /// Decides whether a message from the mailbox is handled now, paused or skipped.
    #[cold]
    #[inline(never)]
    fn screen(&mut self, mut envelope: Envelope, message: &mut Option<T>) -> Envelope {
        let Some(decoded) = message.take() else { return envelope };
        envelope.source = envelope.source.or(self.inbox.take_source_of_last());
        let has_capacity = |peer: &_| self.context.core.may_hold_more(peer);
        match self.paused.admit(Delivery::new(decoded, envelope), has_capacity) {
            Some(delivery) => self.admit(delivery, message),
            None => Envelope::default(),
        }
    }

    /// Moves the message of `delivery` into `message` and returns its envelope, unless the message
    /// is an ask that is skipped or shed.
    fn admit(&mut self, mut delivery: Delivery<T>, message: &mut Option<T>) -> Envelope {
        let Context { core, path, .. } = &self.context;
        match delivery.envelope.judge(&mut self.shedding, core.settings.inbound.shed_asks) {
            Verdict::Run => {
                *message = Some(delivery.message);
                return delivery.envelope;
            }
            Verdict::Skip => delivery.envelope.skip(),
            Verdict::Shed => {
                self.overload_reports.report(core.diagnostics(), path, || self.inbox.queued());
                delivery.envelope.reject(Reason::MailboxFull);
            }
        }
        Envelope::default()
    }

    /// Waits for more messages from the mailbox, or until a paused message may be handled.
    async fn refill_or_resume(&mut self) -> Refill {
        let mut resumed = self.paused.ready();
        let refill = tokio::select! { biased;
            refill = self.refill() => refill,
            () = &mut resumed => return Refill::Ready,
        };
        if !matches!(refill, Refill::Ended) {
            return refill;
        }
        // The actor is unregistered, but still has to handle the paused messages.
        tokio::select! { biased;
            () = self.stop.requested.notified() => {}
            () = resumed => {}
        }
        Refill::Ready
    }

    /// Takes more messages from the mailbox. If the mailbox is empty, waits for a message or a
    /// timer.
    async fn refill(&mut self) -> Refill {
        if self.context.timers.is_empty() {
            return self.refill_mailbox().await;
        }
        let due = self.context.timers.next_due();
        tokio::select! { biased;
            refill = self.refill_mailbox() => return refill,
            () = sleep_until(due) => self.tick = Tick::Due,
        }
        Refill::Ready
    }

    async fn refill_mailbox(&mut self) -> Refill {
        // The select is biased, so that a stopped actor takes no more messages.
        let refilled = track_pending(async {
            tokio::select! { biased;
                () = self.stop.requested.notified() => true,
                is_open = self.inbox.refill() => is_open,
            }
        });
        let (has_waited, is_open) = refilled.await;
        if !is_open {
            Refill::Ended
        } else if has_waited {
            Refill::Waited
        } else {
            Refill::Ready
        }
    }

    fn is_stopping(&self) -> bool {
        self.context.is_stopping
            || self.stop.is_requested.load(Ordering::Acquire)
            || self.context.core.tasks.is_interrupted()
    }

    #[cold]
    fn report_panic(&mut self) {
        self.context.mark_failed();
        if let Some(reply_to) = self.context.reply.take() {
            reply_to.fail(Reason::Panicked);
        }
        self.reject_current(Reason::Panicked, "the actor panicked while handling this message");
    }

    fn end_after_failure(&self, has_panicked: bool) {
        let path = &self.context.path;
        if has_panicked {
            tracing::error!(%path, "actor panicked and is stopped");
        } else {
            tracing::error!(%path, "actor failed and is stopped");
        }
        self.stop.has_panicked.store(true, Ordering::Release);
    }

    /// Unregisters the actor. An interrupted message and all queued messages become dead letters,
    /// and their senders are notified.
    fn shut_down(mut self) {
        self.context.core.unregister_exactly(&self.registration);
        // The event follows the release of the path. Otherwise, a subscriber could mistake the
        // panicked actor for its replacement.
        if self.stop.has_panicked.load(Ordering::Acquire) {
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
            paused.envelope.reject(Reason::ActorStopped);
        }
        while let Some(envelope) = remaining.pop_undecoded() {
            envelope.reject(Reason::ActorStopped);
        }
    }

    /// Reports the tell that the actor was handling as a dead letter.
    fn reject_current(&self, reason: Reason, detail: &str) {
        let source = self.context.source.as_ref().or_else(|| self.inbox.source_of_last());
        if let Some(source) = source {
            let error = DeliverError { reason, detail: Some(detail.to_owned()) };
            source.reject(error, Envelope::default());
        }
    }
}

/// The result of refilling the actor's queue.
enum Refill {
    /// The actor can continue without having waited.
    Ready,
    /// The actor has waited, so other tasks have had a chance to run.
    Waited,
    /// The mailbox is closed, and no more messages will arrive.
    Ended,
}
