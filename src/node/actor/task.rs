//! The message loop of a built-in actor.

mod life;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::children::Kinship;
use super::handle::{Control, StoppedGuard};
use super::own::OwnMessage;
use super::restart::Restarts;
use super::timers::TimerDecoder;
use super::{Actor, Context};
use crate::event::Reason;
use crate::node::diagnostics::OverloadReports;
use crate::node::mailbox::bounded::Inbox;
use crate::node::mailbox::directory::RegistrationGuard;
use crate::node::mailbox::paused::Paused;
use crate::node::mailbox::{Delivery, Envelope};
use crate::node::peer::reply_to::shedding::{Shedding, Verdict};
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
    /// Whether failures count towards the next restart.
    pub(super) has_failures: bool,
    pub(super) restarts: Option<Box<Restarts<A>>>,
    pub(super) control: Arc<Control>,
    /// Present if the actor is a child.
    pub(super) kinship: Option<Box<Kinship>>,
    /// Signals `LocalActor::stopped`, regardless of how the task ends.
    pub(super) _stopped: StoppedGuard,
    /// Dropped last, so that watchers are notified only after all messages that the actor has sent.
    pub(super) life: Arc<RegistrationGuard>,
}

/// Whether the message of a timer or a pipe comes next. These messages alternate with those of the
/// mailbox, so that neither kind starves the other.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Tick {
    NotDue,
    Due,
    /// The current message is from a timer or a pipe. The mailbox comes next, even if more are due.
    Taken,
    /// A pipe or a timer has panicked instead of yielding a message.
    Panicked,
}

impl<T: Send + 'static, A: Actor<T>> Task<T, A> {
    /// Handles messages until the actor stops or fails, or its mailbox is closed. Returns whether
    /// the actor has panicked.
    async fn serve(&mut self) -> bool {
        let mut budget = CoopBudget::default();
        while !self.is_stopping() {
            // A single poll can handle many messages, and the lease can expire in between.
            if self.control.pass.get().is_some_and(|pass| !self.context.core.gate.is_open(pass)) {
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
                if self.has_failures {
                    self.record_success();
                }
            }
            if budget.consume() {
                tokio::task::yield_now().await;
                budget = CoopBudget::default();
            }
            if self.context.own.is_some() && self.check_own() {
                return true;
            }
        }
        false
    }

    #[cold]
    fn record_success(&mut self) {
        self.has_failures = self.is_own_message();
        if let Some(restarts) = self.restarts.as_mut().filter(|_| !self.has_failures) {
            restarts.record_success();
        }
    }

    /// Returns whether the current message is from a timer, a pipe, this actor or a descendant.
    fn is_own_message(&self) -> bool {
        self.is_tick() || self.context.is_own_message
    }

    /// Returns whether the current message is from a timer or a pipe.
    fn is_tick(&self) -> bool {
        matches!(self.tick, Tick::Taken | Tick::Panicked)
    }

    /// Decides whether a timer or a pipe comes next. Returns whether one of them has panicked.
    #[cold]
    fn check_own(&mut self) -> bool {
        let Some(own) = &mut self.context.own else { return false };
        own.finish_message();
        self.tick = match self.tick {
            Tick::Panicked => return true,
            Tick::NotDue | Tick::Due if own.is_due() => Tick::Due,
            Tick::NotDue | Tick::Due | Tick::Taken => Tick::NotDue,
        };
        false
    }

    /// Takes the message of a timer or a pipe, if one is still due.
    #[cold]
    #[inline(never)]
    fn pop_tick(&mut self, message: &mut Option<T>) -> Envelope {
        self.tick = Tick::Taken;
        // A tick that fails must not be blamed on the sender of the previous message.
        self.inbox.take_source_of_last();
        let cx = &mut self.context;
        match cx.own.as_mut().and_then(|own| own.pop(&cx.core)) {
            Some(OwnMessage::Value(value)) => *message = value.downcast().ok().map(|value| *value),
            Some(OwnMessage::Encoded(tick)) => {
                let mut decoders = self.decoders.iter();
                let decoder = decoders.find(|decoder| decoder.message_type == tick.message_type);
                *message = decoder.and_then(|decoder| decoder.decode(&tick));
                if message.is_none() {
                    cx.report_lost(Reason::Undecodable, "the message of a timer cannot be decoded");
                }
            }
            Some(OwnMessage::Panic) => {
                cx.reset();
                self.tick = Tick::Panicked;
            }
            None => {}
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
        let needs_screening = if envelope.reply.is_some() {
            envelope.is_paused() || !envelope.is_clear(&self.shedding)
        } else {
            envelope.is_notice()
        };
        if needs_screening {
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
    /// is an ask that is skipped or shed, or an outdated notice.
    fn admit(&mut self, mut delivery: Delivery<T>, message: &mut Option<T>) -> Envelope {
        if delivery.envelope.is_outdated_notice() || self.is_about_earlier_child(&delivery.envelope)
        {
            return Envelope::default();
        }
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

    /// Returns whether a message reports the end of a child from before the last restart.
    fn is_about_earlier_child(&self, envelope: &Envelope) -> bool {
        let Some(restarts) = &self.restarts else { return false };
        let parent = || envelope.sender.as_ref()?.parent();
        ended_incarnation(envelope).is_some_and(|ended| ended <= restarts.last_earlier_child)
            && parent().is_some_and(|parent| parent == self.context.path)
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
            () = self.control.stop_requested.notified() => {}
            () = resumed => {}
        }
        Refill::Ready
    }

    /// Takes more messages from the mailbox. If the mailbox is empty, waits for a message, a timer
    /// or a pipe.
    async fn refill(&mut self) -> Refill {
        let Some(own) = &mut self.context.own else {
            return refill_mailbox(&mut self.inbox, &self.control).await;
        };
        tokio::select! { biased;
            refill = refill_mailbox(&mut self.inbox, &self.control) => return refill,
            () = own.due() => self.tick = Tick::Due,
        }
        Refill::Ready
    }

    fn is_stopping(&self) -> bool {
        self.context.is_stopping
            || self.control.is_stop_requested.load(Ordering::Acquire)
            || self.context.core.tasks.is_interrupted()
    }
}

/// Returns the incarnation that has ended, if the message is the notice of a watch.
fn ended_incarnation(envelope: &Envelope) -> Option<u64> {
    envelope.source.as_ref()?.ended.as_ref()?.incarnation
}

async fn refill_mailbox<T>(inbox: &mut Inbox<T>, control: &Control) -> Refill {
    // The select is biased, so that a stopped actor takes no more messages. The future is pinned
    // here, because `track_pending` would store it twice.
    let refilled = pin!(async {
        tokio::select! { biased;
            () = control.stop_requested.notified() => true,
            is_open = inbox.refill() => is_open,
        }
    });
    let (has_waited, is_open) = track_pending(refilled).await;
    if !is_open {
        Refill::Ended
    } else if has_waited {
        Refill::Waited
    } else {
        Refill::Ready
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
