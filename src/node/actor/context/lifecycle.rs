//! The side of a context that the message loop uses: beginning and finishing a message, reporting
//! failures, and preparing an actor to restart or stop.

use std::pin::pin;
#[cfg(any(feature = "entities", feature = "store"))]
use std::sync::Arc;

use super::{Context, MessageKind};
use crate::event::Reason;
use crate::node::actor::Actor;
use crate::node::actor::restart::RestartOn;
use crate::node::actor::span::HandlingSpan;
use crate::node::mailbox::Envelope;
#[cfg(any(feature = "entities", feature = "store"))]
use crate::node::peer::reply_to::CompletionCallback;
use crate::node::schedule::panics::panics;

impl Context {
    /// Stops or restarts an actor whose start hook has returned an error.
    pub(in crate::node::actor) fn fail_start(&mut self) {
        match self.restart_on {
            RestartOn::Nothing => self.stop(),
            RestartOn::Panic | RestartOn::Error => self.has_failed = true,
        }
    }

    /// Discards the last message, so that it is not blamed for a later failure.
    pub(in crate::node::actor) fn reset(&mut self) {
        self.load_envelope(Envelope::default());
        self.span = HandlingSpan::none();
        self.has_failed = false;
    }

    /// Stops the actor, and marks the current message as unhandled.
    #[cfg(any(feature = "actix", feature = "kameo", feature = "ractor", feature = "tower"))]
    pub(crate) fn stop_unhandled(&mut self) {
        (self.is_stopping, self.is_unhandled) = (true, true);
    }

    /// Prepares the context for the next message, whose type name is `message`. Returns the span in
    /// which to handle the message.
    #[inline(always)]
    pub(in crate::node::actor) fn begin_message(
        &mut self,
        envelope: Envelope,
        message: &'static str,
    ) -> HandlingSpan {
        let span = HandlingSpan::new(&envelope.trace, &self.path, message);
        self.span.clone_from(&span);
        if self.is_bare && envelope.is_bare() {
            // A bare envelope owns no resources. Forgetting it saves two no-op drops per message.
            std::mem::forget(envelope);
        } else {
            self.load_envelope(envelope);
        }
        span
    }

    fn load_envelope(&mut self, envelope: Envelope) {
        self.is_bare = envelope.is_bare();
        self.is_own_message = envelope.is_own;
        self.kind = if envelope.reply.is_some() { MessageKind::Awaited } else { MessageKind::Tell };
        #[cfg(feature = "otel")]
        {
            self.trace = envelope.trace;
        }
        self.source = envelope.source.filter(|_| envelope.reply.is_none());
        #[cfg(any(feature = "entities", feature = "store"))]
        {
            self.handling = envelope.reply.as_ref().and_then(|reply| reply.callback()).cloned();
        }
        (self.sender, self.reply) = (envelope.sender, envelope.reply);
    }

    /// Runs the stop hook of an actor. A panic is logged, and has no other effect.
    pub(crate) async fn run_stop_hook<T, A: Actor<T>>(&mut self, actor: &mut A) {
        self.load_envelope(Envelope::default());
        if panics(pin!(async { actor.on_stop(self).await })).await {
            tracing::error!(path = %self.path, "actor panicked while stopping");
        }
    }

    /// Finishes the current message after the handler has returned.
    #[inline]
    pub(in crate::node::actor) fn finish_message(&mut self) {
        self.span = HandlingSpan::none();
        if !self.is_bare {
            self.report_outcome(!self.is_unhandled);
        }
    }

    /// Returns the callback for the outcome of the current message, if a service of the node
    /// delivered the message.
    #[cfg(any(feature = "entities", feature = "store"))]
    pub(crate) fn handling(&self) -> Option<&Arc<dyn CompletionCallback>> {
        self.handling.as_ref()
    }

    /// Reports to the waiting caller or service whether the message was handled.
    pub(in crate::node::actor) fn report_outcome(&mut self, is_handled: bool) {
        #[cfg(any(feature = "entities", feature = "store"))]
        {
            self.handling = None;
        }
        match self.reply.take() {
            Some(reply) if is_handled => reply.confirm(),
            Some(reply) if reply.callback().is_some() => reply.fail(Reason::ActorStopped),
            // Dropping the handle fails an unanswered ask with `NoReply`.
            reply => drop(reply),
        }
    }

    /// Fails an ask whose handler was interrupted, and reports a dead letter.
    ///
    /// The caller gets `NoReply` instead of `ActorStopped`, because the ask may have taken effect.
    #[cold]
    pub(crate) fn fail_interrupted(&mut self) {
        let Some(reply_to) = self.reply.take_if(|reply| !reply.is_journal_delivery()) else {
            return;
        };
        self.report_interrupted();
        reply_to.fail(Reason::NoReply);
    }

    /// Reports the ask whose handler was interrupted as a dead letter.
    pub(in crate::node::actor) fn report_interrupted(&self) {
        self.report_lost(Reason::ActorStopped, "the actor was interrupted while handling this ask");
    }

    /// Returns the tracing span of the current message.
    pub(in crate::node::actor) fn span(&self) -> HandlingSpan {
        self.span.clone()
    }

    /// Marks the message's tracing span as failed, if the message is traced.
    pub(in crate::node::actor) fn mark_failed(&self) {
        self.span.mark_failed();
    }

    /// [Reports](Self::report_error) the error that a handler or a hook returned, if any.
    #[inline]
    pub(crate) fn log_failure(&mut self, failure: Option<String>) {
        if let Some(error) = failure {
            self.report_error(error);
        }
    }

    /// Fails an ask with the text of a handler's error, and logs the error of any other message.
    #[cold]
    pub(in crate::node::actor) fn report_error(&mut self, error: String) {
        // An entity sends the text when it has rolled its turn back.
        #[cfg(feature = "entities")]
        if self.entity.is_some() {
            return self.log_error(error);
        }
        if !self.is_ask() {
            return self.log_error(error);
        }
        self.has_failed |= self.restart_on == RestartOn::Error;
        tracing::debug!(path = %self.path, error, "actor rejected an ask");
        self.fail(error);
    }

    #[cold]
    fn log_error(&mut self, error: String) {
        self.mark_failed();
        self.has_failed |= self.restart_on == RestartOn::Error;
        if let Some(reply) = self.reply.take_if(|reply| reply.callback().is_some()) {
            reply.fail_with(&error);
        }
        #[cfg(not(feature = "entities"))]
        let key = None::<&str>;
        #[cfg(feature = "entities")]
        let key = self.entity.as_ref().map(|entity| &*entity.key);
        #[cfg(feature = "entities")]
        {
            self.staged.record_failure(Reason::NoReply, &error);
            if self.staged.reports_error() {
                return tracing::debug!(path = %self.path, key, error, "entity rejected an ask");
            }
        }
        if let Some(held_back) = self.core.log.admit() {
            tracing::warn!(path = %self.path, key, error, held_back, "actor handler returned an error");
        }
    }
}
