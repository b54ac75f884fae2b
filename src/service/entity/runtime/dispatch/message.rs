//! Messages for entities, and the slots through which the untyped runtime passes them.
//!
//! A message keeps its original type until its turn begins, so that the message can be encoded
//! again if the shard moves first.
//!
//! The runtime does not know the type of a message. On the way from a mailbox to a handler, the
//! message is in a [`Slot`] on the stack or in a typed queue, so that no allocation is needed. Rare
//! paths box the slot.

use std::any::Any;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use crate::codec::RemoteMessage;
use crate::event::Reason;
use crate::node::core::Core;
use crate::node::hooks;
use crate::node::mailbox::sink::DeliverError;
use crate::node::{Delivery, Encoded, Envelope, RemoteRef, TellError};

/// A message for an entity that handles `T`.
pub(crate) enum Message<T> {
    Native(T, Encode<T>),
    Convertible(Box<dyn Convertible<T>>),
}

/// A queued message with its envelope.
pub(crate) type Queued<T> = Delivery<Message<T>>;
/// Prepares an accepted message `M` for the queue of an entity that handles `T`.
pub(crate) type Wrap<M, T> = Arc<dyn Fn(M) -> Message<T> + Send + Sync>;

type Encode<T> = fn(&RemoteRef, &T) -> Result<Encoded, TellError>;

/// A message of an accepted type other than `T`.
pub(crate) trait Convertible<T>: Send {
    fn convert(self: Box<Self>) -> T;
    fn encode(&self, to: &RemoteRef) -> Result<Encoded, TellError>;
}

struct Unconverted<M, F> {
    message: M,
    convert: Arc<F>,
}

/// The place for one message and its envelope.
pub(crate) struct Slot<T>(pub(crate) Option<Queued<T>>);

/// A [`Slot`] for messages of any type. All slots that a runtime sees have the type of its kind.
pub(crate) trait AnySlot: Send {
    fn envelope(&mut self) -> Option<&mut Envelope>;
    /// Encodes the message in a version and format that the peer accepts, and returns it with its
    /// envelope. The slot must not be empty.
    fn encode(&self, to: &RemoteRef) -> Result<(Encoded, &Envelope), TellError>;
    /// Takes the message, and converts it into the type that the entity handles. Returns `None` if
    /// the application's conversion panics.
    fn convert(&mut self) -> Option<AnyMessage>;
    fn clear(&mut self);
    fn as_any(&mut self) -> &mut dyn Any;
}

/// A slot that owns its message.
pub(crate) type BoxedMessage = Box<dyn AnySlot>;
/// A value of the type that an entity handles.
pub(crate) type AnyMessage = Box<dyn Any + Send>;
/// Prepares an accepted message `M` that does not arrive through a mailbox.
pub(crate) type WrapBoxed<M> = Arc<dyn Fn(M) -> BoxedMessage + Send + Sync>;

impl<T: Send + 'static> Message<T> {
    /// Returns the wrapper for messages that need no conversion.
    pub(crate) fn native() -> Wrap<T, T>
    where
        T: RemoteMessage,
    {
        Arc::new(|message| Self::Native(message, RemoteRef::encode_value))
    }

    /// Returns the wrapper for messages that `convert` turns into `T`.
    pub(crate) fn converted<M: RemoteMessage>(
        convert: impl Fn(M) -> T + Send + Sync + 'static,
    ) -> Wrap<M, T> {
        let convert = Arc::new(convert);
        Arc::new(move |message| {
            Self::Convertible(Box::new(Unconverted { message, convert: Arc::clone(&convert) }))
        })
    }

    /// Converts the message into the type that the entity handles. Returns `None` if the
    /// application's conversion panics.
    pub(crate) fn into_inner(self) -> Option<T> {
        match self {
            Self::Native(message, _) => Some(message),
            Self::Convertible(message) => catch_unwind(AssertUnwindSafe(|| message.convert())).ok(),
        }
    }

    fn encode(&self, to: &RemoteRef) -> Result<Encoded, TellError> {
        match self {
            Self::Native(message, encode) => encode(to, message),
            Self::Convertible(message) => message.encode(to),
        }
    }
}

impl<M: RemoteMessage, T, F: Fn(M) -> T + Send + Sync> Convertible<T> for Unconverted<M, F> {
    fn convert(self: Box<Self>) -> T {
        (self.convert)(self.message)
    }

    fn encode(&self, to: &RemoteRef) -> Result<Encoded, TellError> {
        to.encode_value(&self.message)
    }
}

impl<T: Send + 'static> Slot<T> {
    pub(crate) fn new(message: Message<T>, envelope: Envelope) -> Self {
        Self(Some(Delivery::new(message, envelope)))
    }

    /// Returns the boxing counterpart of a wrapper.
    pub(crate) fn boxing<M: 'static>(wrap: &Wrap<M, T>) -> WrapBoxed<M> {
        let wrap = Arc::clone(wrap);
        Arc::new(move |message| Box::new(Self::new(wrap(message), Envelope::default())))
    }

    /// Takes the message for its handler. Rejects the message if the application's conversion
    /// panics.
    pub(crate) fn take_converted(&mut self) -> Option<(T, Envelope)> {
        let Delivery { message, envelope, .. } = self.0.take()?;
        let Some(message) = message.into_inner() else {
            reject(envelope, Reason::Panicked);
            return None;
        };
        Some((message, envelope))
    }

    /// Returns the content of a slot of this type.
    pub(crate) fn of(slot: &mut dyn AnySlot) -> &mut Option<Queued<T>> {
        match slot.as_any().downcast_mut::<Self>() {
            Some(slot) => &mut slot.0,
            None => unreachable!("the message was wrapped for this kind"),
        }
    }
}

impl<T: Send + 'static> AnySlot for Slot<T> {
    fn envelope(&mut self) -> Option<&mut Envelope> {
        Some(&mut self.0.as_mut()?.envelope)
    }

    fn encode(&self, to: &RemoteRef) -> Result<(Encoded, &Envelope), TellError> {
        let Some(queued) = &self.0 else { unreachable!("only queued messages are encoded") };
        Ok((queued.message.encode(to)?, &queued.envelope))
    }

    fn convert(&mut self) -> Option<AnyMessage> {
        Some(Box::new(self.0.take()?.message.into_inner()?))
    }

    fn clear(&mut self) {
        self.0 = None;
    }

    fn as_any(&mut self) -> &mut dyn Any {
        self
    }
}

impl dyn AnySlot + '_ {
    /// Takes the envelope, and leaves the message in the slot.
    pub(crate) fn take_envelope(&mut self) -> Envelope {
        self.envelope().map(mem::take).unwrap_or_default()
    }

    pub(crate) fn set_envelope(&mut self, envelope: Envelope) {
        if let Some(own) = self.envelope() {
            *own = envelope;
        }
    }

    /// Turns the message into a dead letter, and notifies its sender.
    pub(crate) fn reject(&mut self, error: impl Into<DeliverError>) {
        reject(self.take_envelope(), error);
        self.clear();
    }
}

/// Marks the shutdown report as incomplete if queued messages are lost during a shutdown,
/// regardless of their dead letter reason.
pub(crate) fn record_lost_messages(core: &Core, lost: &[BoxedMessage]) {
    if !lost.is_empty() && core.is_stopping() {
        hooks::mark_handover_incomplete(core);
    }
}

/// Turns a message into a dead letter, and notifies its sender.
pub(crate) fn reject(mut envelope: Envelope, error: impl Into<DeliverError>) {
    match (envelope.source.take(), envelope.reply.take()) {
        (Some(source), reply) => source.reject(error, Envelope { reply, ..envelope }),
        (None, Some(reply)) => reply.fail(error.into().reason),
        (None, None) => {}
    }
}
