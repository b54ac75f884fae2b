//! Entity message handling: the entity's identity in its `Context`, and the handling of a single
//! message.
//!
//! The [task of an ordinary actor](super::task) waits for messages for the actor's whole life. A
//! node may have millions of entities, so an entity has a task only while messages are queued, and
//! the entity service passes the messages to the entity individually.

use std::any::Any;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;

use super::effect_error::EffectError;
use super::forgotten::ForgottenState;
use super::staged::{EntityHost, HeldTurn, StagedEffects};
use super::{Actor, Context};
use crate::codec::RemoteMessage;
use crate::event::Reason;
use crate::node::core::Core;
use crate::node::mailbox::Envelope;
use crate::node::mailbox::sink::DeliverError;
use crate::node::peer::turn::{Commit, Turn};
use crate::node::schedule::panics::poll_catching;
use crate::path::ActorPath;

/// The identity of an entity, an actor that is addressed by a kind and a key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EntityId {
    /// The entity's kind.
    pub kind: Arc<str>,
    /// The entity's key.
    pub key: Arc<str>,
    /// The epoch of the shard's placement on this node, which is higher than all earlier epochs of
    /// the shard. Use the epoch as a fencing token for the entity's external effects.
    ///
    /// Without a roster, an entity does not wait for a manually downed member to stop itself,
    /// unlike a singleton.
    ///
    /// When two clusters merge, a shard of the surviving cluster may have a lower epoch than the
    /// dissolved cluster has used, and a system that checks fencing tokens then rejects the shard's
    /// writes. Such shards therefore move to another host, with their states, and get higher
    /// epochs. This repair needs a node of the other cluster that joined without restarting. If
    /// there is no such node, restart the hosts one at a time.
    pub number: u64,
}

/// The outcome of handling a message, which determines whether the entity continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Handled {
    Continues,
    /// The entity stops. If `deletes_state` is set, its persisted state is deleted too.
    Stops {
        deletes_state: bool,
    },
    /// The handler panicked.
    Failed,
}

impl EntityId {
    pub(crate) fn new(kind: Arc<str>, key: Arc<str>, epoch: u64) -> Self {
        Self { kind, key, number: epoch }
    }
}

impl Context {
    /// Creates the context of an entity. The entity's kind is registered at `path`, with the
    /// registration number `registration`.
    pub(crate) fn for_entity(
        core: Arc<Core>,
        path: ActorPath,
        registration: u64,
        entity: EntityId,
        host: Arc<dyn EntityHost>,
    ) -> Self {
        let mut cx = Self::new(core, path, registration);
        cx.entity = Some(entity);
        cx.staged.host = Some(host);
        cx
    }

    /// Returns the identity of the entity that handles the message, or `None` in an ordinary actor.
    #[must_use]
    pub fn entity(&self) -> Option<&EntityId> {
        self.entity.as_ref()
    }

    /// Stops the entity after the current message, and deletes its state, its rows, its timers,
    /// its reminders, and the posts that it has sent to itself in earlier turns.
    ///
    /// Posts from other senders and a declared schedule remain, and start the entity again with its
    /// initial state. The deletion takes effect with the commit, so later reads in the same turn
    /// still see the rows.
    ///
    /// `state` is the state that the handler has received, as in `cx.forget(state)`. An entity
    /// without a state, such as a custom actor, passes `&()`.
    ///
    /// A turn fails if it changes the state, puts a row, sets a reminder or starts a timer after
    /// this call, because the deletion would discard that change. To start over, assign a new state
    /// instead of calling this method.
    pub fn forget<S: RemoteMessage>(&mut self, state: &S) {
        self.stage_forget(Some(ForgottenState::new(state)));
    }

    /// Stages the deletion. Without a `state`, later changes are not detected.
    pub(crate) fn stage_forget(&mut self, state: Option<ForgottenState>) {
        if self.entity.is_some() {
            self.staged.deletes_state = true;
            self.staged.forgotten = state.map(Box::new);
        } else {
            self.stop();
        }
    }

    /// Returns whether the handler has called [`forget`](Self::forget).
    pub(crate) fn is_forgetting(&self) -> bool {
        self.staged.deletes_state
    }

    /// Fails the turn because of an effect that [`forget`](Self::forget) would discard.
    #[cold]
    pub(crate) fn fail_after_forget(&mut self) -> EffectError {
        self.log_failure(Some(EffectError::Forgotten.to_string()));
        EffectError::Forgotten
    }

    /// Runs an entity's handler for a message, or its start hook if `message` is `None`. Returns
    /// whether the entity continues. The caller must then [take the
    /// effects](StagedEffects::finish).
    pub(crate) fn handle<'a, T: Send + 'a, A: Actor<T>>(
        &'a mut self,
        actor: &'a mut A,
        message: Option<T>,
        envelope: Envelope,
    ) -> impl Future<Output = Handled> + Send + 'a {
        // The envelope is taken immediately, so that the message is accounted for even if the
        // future is dropped before its first poll.
        let span = self.begin_message(envelope, std::any::type_name::<T>());
        let commit = self.staged.host().and_then(EntityHost::commits);
        let turn = commit.map(|commit| self.begin_turn(commit));
        async move {
            let panic = {
                let handler = async {
                    match message {
                        Some(message) => actor.receive(message, self).await,
                        None => actor.on_start(self).await,
                    }
                };
                let mut handler = pin!(Turn::scope(turn, span.instrument(handler)));
                poll_fn(|cx| poll_catching(handler.as_mut(), cx)).await
            };
            if let Some(panic) = panic {
                self.fail_panicked(&*panic);
                return Handled::Failed;
            }
            if std::mem::take(&mut self.is_unhandled) {
                self.fail_current(
                    Reason::ActorStopped,
                    "the actor stopped before handling this message",
                );
                return Handled::Stops { deletes_state: false };
            }
            self.finish_message();
            let deletes_state = self.staged.take_forget();
            if std::mem::take(&mut self.is_stopping) || deletes_state {
                Handled::Stops { deletes_state }
            } else {
                Handled::Continues
            }
        }
    }

    /// Fails the current message after a panic. The text of the panic may quote the state, so a
    /// sender never receives it. Only a stored message keeps the text, like an error of the
    /// handler.
    #[cold]
    fn fail_panicked(&mut self, panic: &(dyn Any + Send)) {
        if let Some(held_back) = self.core().log.admit() {
            tracing::error!(entity = ?self.entity, held_back, "entity panicked");
        }
        let detail = "the entity panicked while handling this message";
        let formatted = panic.downcast_ref::<String>().map(String::as_str);
        let text = formatted.or_else(|| panic.downcast_ref::<&str>().copied());
        if let Some(text) = text.filter(|_| self.staged.stored.is_some()) {
            self.staged.record_failure(Reason::Panicked, &format!("{detail}: {text}"));
        }
        self.fail_current(Reason::Panicked, detail);
    }

    fn begin_turn(&mut self, commit: Commit) -> Arc<Turn> {
        let ask = self.reply.as_ref().filter(|_| self.is_ask());
        let held = HeldTurn::begin(commit, ask, self.source.clone());
        let turn = Arc::clone(&held.turn);
        if let Some(reply_to) = &mut self.reply {
            reply_to.join(&turn);
        }
        self.staged.open = Some(held);
        turn
    }

    /// Returns the details of the reminder or post that is being handled, or `None` for any other
    /// message.
    #[must_use]
    pub fn stored(&self) -> Option<&super::staged::StoredMessage> {
        self.staged.stored.as_deref()
    }

    /// Returns whether a turn is open, which is not the case in a stop hook.
    pub(crate) fn is_in_turn(&self) -> bool {
        self.staged.open.is_some()
    }

    /// Returns the kind of the entity that handles the message.
    pub(crate) fn entity_host(&self) -> Option<&dyn EntityHost> {
        self.staged.host()
    }

    /// Returns the effects that wait for the commit of the entity's state.
    pub(crate) fn staged(&mut self) -> &mut StagedEffects {
        &mut self.staged
    }

    /// Returns the [staged effects](Self::staged) for reading.
    pub(crate) fn staged_ref(&self) -> &StagedEffects {
        &self.staged
    }

    /// Fails the current message of an entity that stops before its handler completes.
    #[cold]
    pub(crate) fn fail_unfinished(&mut self, has_started: bool) {
        if !has_started {
            return self.fail_current(
                Reason::ActorStopped,
                "the entity stopped before handling this message",
            );
        }
        // An idempotent ask or a request is repeated, so it is not a dead letter.
        if self.staged.open.as_ref().is_some_and(|open| open.is_recorded) {
            return self.fail_current(Reason::ActorStopped, "the handler was interrupted");
        }
        if self.has_replied() {
            self.report_interrupted();
        }
        self.fail_interrupted();
        self.fail_current(Reason::ActorStopped, "the entity stopped while handling this message");
    }

    /// Returns whether the message is an ask whose reply handle has been used or taken.
    pub(crate) fn has_replied(&self) -> bool {
        self.reply.is_none() && self.staged.open.as_ref().is_some_and(|open| open.is_ask)
    }

    /// Fails the current message as a panic would, after its handler has been dropped.
    #[cold]
    pub(crate) fn fail_aborted(&mut self, detail: &str) {
        if let Some(reply_to) = self.reply.take() {
            reply_to.fail_now(detail);
        }
        // A reply that the handler has already staged is replaced by the same text.
        if let Some(mut open) = self.staged.open.take_if(|open| open.is_ask) {
            open.roll_back(detail);
            open.release(Ok::<_, &str>(()));
        }
        self.fail_current(Reason::Panicked, detail);
    }

    /// Fails the current message as unhandled, and reports the reason to the sender.
    #[cold]
    pub(crate) fn fail_current(&mut self, reason: Reason, detail: &str) {
        self.mark_failed();
        (self.is_stopping, self.staged.deletes_state) = (false, false);
        self.staged.record_failure(reason, detail);
        if let Some(open) = self.staged.open.take() {
            open.abort(reason);
        }
        if let Some(reply_to) = self.reply.take() {
            reply_to.fail(reason);
        } else if let Some(source) = self.source.take() {
            let error = DeliverError { reason, detail: Some(detail.to_owned()) };
            source.reject(error, Envelope::default());
        }
    }
}
