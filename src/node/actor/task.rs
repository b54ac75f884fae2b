//! The task that runs one actor.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio_util::sync::DropGuard;

use super::{Actor, Context, Stop};
use crate::event::{NodeEvent, Reason};
use crate::node::mailbox::Envelope;
use crate::node::mailbox::bounded::Inbox;
use crate::node::mailbox::directory::{Life, Registered};
use crate::node::mailbox::sink::DeliverError;
use crate::node::schedule::coop_budget::{CoopBudget, noting_wait};
use crate::node::schedule::panics::panics;

/// Runs one actor.
pub(super) struct Task<T, A> {
    pub(super) actor: A,
    pub(super) inbox: Inbox<T>,
    pub(super) context: Context,
    /// Whether the actor handles a message at the moment.
    pub(super) is_handling: bool,
    pub(super) place: Arc<Registered>,
    pub(super) stop: Arc<Stop>,
    /// Tells the handle, whatever ends the task.
    pub(super) _stopped: DropGuard,
    /// The last to go: whoever watches the actor has had all that it said.
    pub(super) life: Arc<Life>,
}

impl<T: Send + 'static, A: Actor<T>> Task<T, A> {
    pub(super) async fn run(mut self) {
        let interrupted = self.stop.interrupted.clone();
        if interrupted.run_until_cancelled(self.serve()).await.is_none() {
            tracing::trace!(path = %self.context.path, "the node ended its actor");
        }
        self.end();
    }

    /// Handles messages until there is a reason to stop.
    async fn serve(&mut self) {
        let mut turn = CoopBudget::default();
        while !self.is_stopping() {
            let mut message = None;
            let Some(envelope) = self.inbox.pop(&mut message) else {
                match self.refill().await {
                    Refill::Ended => return,
                    Refill::Waited => turn = CoopBudget::default(),
                    Refill::Ready => {}
                }
                continue;
            };
            if let Some(message) = message {
                let span = self.context.open(envelope, std::any::type_name::<T>());
                self.is_handling = true;
                let has_panicked = {
                    // Pinned where it is made: each function in between would move the message.
                    let cx = &mut self.context;
                    let receiving = pin!(span.around(self.actor.receive(message, cx)));
                    panics(receiving).await
                };
                self.is_handling = false;
                if has_panicked {
                    return self.report_panic();
                }
                self.context.close();
            }
            if turn.is_over() {
                tokio::task::yield_now().await;
                turn = CoopBudget::default();
            }
        }
    }

    /// Gets more messages from the mailbox, and waits for them if there are none.
    async fn refill(&mut self) -> Refill {
        // Biased: a stopped actor takes no more messages.
        let refilled = noting_wait(async {
            tokio::select! { biased;
                () = self.stop.asked.notified() => true,
                is_open = self.inbox.refill() => is_open,
            }
        });
        match refilled.await {
            (_, false) => Refill::Ended,
            (true, true) => Refill::Waited,
            (false, true) => Refill::Ready,
        }
    }

    fn is_stopping(&self) -> bool {
        self.context.is_stopping
            || self.stop.is_asked.load(Ordering::Acquire)
            || self.context.core.tasks.is_interrupted()
    }

    #[cold]
    fn report_panic(&mut self) {
        self.context.mark_failed();
        if let Some(asker) = self.context.reply.take() {
            asker.fail(Reason::Panicked);
        }
        tracing::error!(path = %self.context.path, "the actor panicked and is stopped");
        self.interrupted(Reason::Panicked, "the actor panicked while it handled it");
        self.note_panic();
    }

    fn note_panic(&self) {
        self.life.note_panic();
        let path = self.context.path.clone();
        self.context.core.observers.publish_event(NodeEvent::ActorPanicked { path });
    }

    /// Ends the registration; a message that was interrupted and what waits become dead letters,
    /// and their senders are told.
    fn end(mut self) {
        self.context.core.unregister_exactly(&self.place);
        if self.stop.has_panicked.load(Ordering::Acquire) {
            self.note_panic();
        }
        if self.is_handling {
            self.context.break_off();
        }
        if self.is_handling || self.context.is_unhandled {
            self.context.end(false);
            let detail = match self.is_handling {
                true => "the actor had begun to handle it",
                false => "the actor had ended before it got it",
            };
            self.interrupted(Reason::ActorStopped, detail);
        }
        let mut left = self.inbox.close();
        while let Some(mut envelope) = left.pop_unread() {
            if let Some(source) = envelope.source.take() {
                source.reject(Reason::ActorStopped, envelope);
            }
        }
    }

    /// Reports the tell that the actor was handling.
    fn interrupted(&self, reason: Reason, detail: &str) {
        let source = self.context.source.as_ref().or_else(|| self.inbox.source_of_last());
        if let Some(source) = source {
            let why = DeliverError { reason, detail: Some(detail.to_owned()) };
            source.reject(why, Envelope::default());
        }
    }
}

/// How an actor has got more messages.
enum Refill {
    /// At once.
    Ready,
    /// After others have run.
    Waited,
    /// There will never be any more.
    Ended,
}
