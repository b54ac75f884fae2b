//! Entities as their actors know them, and how one handles a message.
//!
//! The [task of an actor](super::task) waits for messages for as long as the actor lives. An entity
//! is one of millions, so it has a task only while there are some, and what runs it hands it one
//! after the other.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;

use super::{Actor, Context};
use crate::codec::RemoteMessage;
use crate::event::Reason;
use crate::node::core::Core;
use crate::node::error::TellError;
use crate::node::mailbox::Envelope;
use crate::node::mailbox::sink::DeliverError;
use crate::node::peer::reply_to::ReplyTo;
use crate::node::schedule::panics::panics;
use crate::path::ActorPath;

/// An entity: an actor of a kind that is known by its key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entity {
    /// The kind that it is of.
    pub kind: Arc<str>,
    /// Its key.
    pub key: Arc<str>,
    /// The number of the stay of its shard on this node, higher than those of all stays before: a
    /// fencing token for what the entity does elsewhere.
    pub number: u64,
}

/// What an entity does after a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Handled {
    GoesOn,
    /// Whether its kept state is to go with it.
    Stops {
        forgets: bool,
    },
    /// It has panicked.
    Failed,
}

/// A reply that waits until the state of its entity is kept.
#[derive(Debug, Default)]
pub(crate) struct HeldReply {
    /// Whether replies wait at all.
    pub(crate) is_wanted: bool,
    is_forgotten: bool,
    /// Its wire name and its bytes.
    reply: Option<(ReplyTo, (String, Vec<u8>))>,
}

impl HeldReply {
    pub(super) fn hold<R: RemoteMessage>(
        &mut self,
        asker: ReplyTo,
        reply: &R,
    ) -> Result<(), TellError> {
        match asker.encode(reply) {
            Ok(encoded) => self.reply = Some((asker, encoded)),
            Err(why) => {
                asker.fail(why.reason());
                return Err(why);
            }
        }
        Ok(())
    }

    /// Sends the reply, or says why the message has come to nothing.
    pub(crate) fn release(&mut self, kept: Result<(), String>) {
        let Some((asker, (wire_name, payload))) = self.reply.take() else { return };
        match kept {
            Ok(()) => asker.relay(&wire_name, &payload),
            Err(why) => asker.fail_with(why),
        }
    }
}

impl Entity {
    pub(crate) fn new(kind: Arc<str>, key: Arc<str>, number: u64) -> Self {
        Self { kind, key, number }
    }
}

impl Context {
    /// Makes the context of an entity, whose kind is registered at `path` with this number.
    pub(crate) fn of_entity(core: Arc<Core>, path: ActorPath, number: u64, entity: Entity) -> Self {
        let mut cx = Self::new(core, path, number);
        cx.entity = Some(entity);
        cx
    }

    /// Returns which entity handles the message, if it is one.
    #[must_use]
    pub fn entity(&self) -> Option<&Entity> {
        self.entity.as_ref()
    }

    /// Stops the entity after this message, and forgets its state where that is
    /// [kept](crate::service::entity::EntitiesBuilder::kept_in).
    pub fn forget(&mut self) {
        (self.is_stopping, self.held.is_forgotten) = (true, true);
    }

    /// Has an entity handle a message, and returns what it does then.
    pub(crate) fn handle<'a, T: Send + 'a, A: Actor<T>>(
        &'a mut self,
        actor: &'a mut A,
        message: T,
        envelope: Envelope,
    ) -> impl Future<Output = Handled> + Send + 'a {
        // At once: it has to be accounted for even if this is dropped before it begins.
        let span = self.open(envelope, std::any::type_name::<T>());
        async move {
            let has_panicked = {
                let receiving = pin!(span.around(actor.receive(message, self)));
                panics(receiving).await
            };
            if has_panicked {
                if let Some(held_back) = self.core().log.admit() {
                    tracing::error!(entity = ?self.entity, held_back, "an entity panicked");
                }
                self.give_up_on(Reason::Panicked, "the entity panicked while it handled it");
                return Handled::Failed;
            }
            if std::mem::take(&mut self.is_unhandled) {
                self.is_stopping = false;
                self.give_up_on(Reason::ActorStopped, "the actor has ended before it");
                return Handled::Stops { forgets: false };
            }
            self.close();
            match std::mem::take(&mut self.is_stopping) {
                true => Handled::Stops { forgets: std::mem::take(&mut self.held.is_forgotten) },
                false => Handled::GoesOn,
            }
        }
    }

    /// Returns the reply that waits until the state is kept.
    pub(crate) fn held(&mut self) -> &mut HeldReply {
        &mut self.held
    }

    /// Ends the message at hand of an entity that ends before its handler does.
    #[cold]
    pub(crate) fn end_early(&mut self, has_begun: bool) {
        if !has_begun {
            return self.give_up_on(Reason::ActorStopped, "the entity has ended before it");
        }
        self.reply = self.reply.take().or_else(|| Some(self.held.reply.take()?.0));
        self.break_off();
        self.give_up_on(Reason::ActorStopped, "the entity had begun to handle it");
    }

    /// Ends the message at hand, which was not handled: its sender is told why.
    #[cold]
    pub(crate) fn give_up_on(&mut self, reason: Reason, why: &str) {
        self.mark_failed();
        // A reply that waits for the state would speak of one that is never kept.
        let held = self.held.reply.take().map(|(asker, _)| asker);
        if let Some(asker) = self.reply.take().or(held) {
            asker.fail(reason);
        } else if let Some(source) = self.source.take() {
            let why = DeliverError { reason, detail: Some(why.to_owned()) };
            source.reject(why, Envelope::default());
        }
    }
}
