//! Routable messages: an abstraction over typed and already encoded messages, so that routing is
//! written once for both.

use std::any::Any;
#[cfg(feature = "entities")]
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::codec::{RemoteMessage, decode_reply, encode_stored};
use crate::event::{DeadLetter, Reason};
use crate::node::clock::now;
use crate::node::core::Core;
use crate::node::observers::Counters;
use crate::node::{AskError, Encoded, RemoteRef, TellError};
#[cfg(feature = "entities")]
use crate::node::{Received, ReplyTo, mailbox::route::Original, outbox::WireName};
use crate::trace::Trace;

/// A message that can be sent to a receiver chosen later.
pub(in crate::service) trait Message {
    /// Tells the message to `to`. With `if_ready`, fails instead of holding the message back for a
    /// slow actor.
    fn tell(&self, to: &RemoteRef, sender: Option<&str>, if_ready: bool) -> Result<(), TellError>;

    /// Makes an owned, encoded copy of the message that can be sent later.
    fn buffer(&self, sender: Option<&str>) -> Result<BufferedTell, TellError>;

    /// Forwards the message to `to` as an ask, whose reply goes to `reply_to`.
    #[cfg(feature = "entities")]
    fn relay(&self, to: &RemoteRef, sender: &str, reply_to: ReplyTo) -> Result<(), AskError>;
}

/// A message with a reply of type `R`.
pub(in crate::service) trait Askable<R> {
    /// Asks `actor`, and waits up to `timeout` for the reply.
    async fn ask(&self, actor: &RemoteRef, timeout: Duration) -> Result<R, AskError>;
}

/// A message that is already encoded.
pub(in crate::service) struct Untyped<'a> {
    pub(in crate::service) wire_name: &'a str,
    pub(in crate::service) payload: &'a [u8],
}

/// A message that this node passes on. If the message has fields that this build does not know, the
/// receiver gets the sender's encoding.
#[cfg(feature = "entities")]
pub(in crate::service) struct Forwarded<M> {
    pub(in crate::service) message: M,
    pub(in crate::service) original: Option<Arc<Original>>,
}

/// A tell that waits in a [`PendingQueue`](super::pending::PendingQueue).
pub(in crate::service) struct BufferedTell {
    name: String,
    /// The encoded size in bytes.
    pub(super) size: usize,
    pub(super) since: Instant,
    /// The sender's rule for choosing among several receivers.
    pub(in crate::service) choice: Option<Box<dyn Any + Send>>,
    /// The trace of the sender, which the message continues.
    trace: Trace,
    tell: Tell,
}

type Tell = Box<dyn Fn(&RemoteRef) -> Result<(), TellError> + Send>;

impl BufferedTell {
    fn new(name: String, size: usize, tell: Tell) -> Self {
        Self { name, size, since: now(), choice: None, trace: Trace::current(), tell }
    }

    /// Sends the message, in a format that the receiver accepts.
    pub(in crate::service) fn send(&self, to: &RemoteRef) -> Result<(), TellError> {
        self.trace.in_scope(|| (self.tell)(to))
    }

    /// Reports the message as a dead letter.
    pub(super) fn discard(&self, core: &Core, reason: Reason, detail: &str) {
        Counters::add(&core.observers.counters.unsent, 1);
        core.observers.dead_letter(reason, 1, || {
            let mut letter = DeadLetter::new(reason);
            letter.manifest = Some(self.name.clone());
            letter.detail = Some(detail.to_owned());
            letter
        });
    }
}

debug_by!(BufferedTell, |tell| tell.name);

impl<M: RemoteMessage> Message for M {
    fn tell(&self, to: &RemoteRef, sender: Option<&str>, if_ready: bool) -> Result<(), TellError> {
        if if_ready { to.tell_if_ready(sender, self) } else { to.tell_as(sender, self) }
    }

    fn buffer(&self, sender: Option<&str>) -> Result<BufferedTell, TellError> {
        let mut bytes = Vec::new();
        let sender = sender.map(str::to_owned);
        let codec = encode_stored(self, &mut bytes)?;
        let size = bytes.len();
        let tell = move |to: &RemoteRef| {
            let registry = &to.core().registry;
            let name = format!("{codec}:{}", M::MANIFEST);
            match decode_reply::<M>(registry.find(&name), &name, &bytes) {
                Ok(message) => to.tell_as(sender.as_deref(), &message),
                // The codec cannot decode its own output.
                Err(_) => Err(TellError::UnknownToPeer { manifest: M::MANIFEST }),
            }
        };
        Ok(BufferedTell::new(M::MANIFEST.to_owned(), size, Box::new(tell)))
    }

    #[cfg(feature = "entities")]
    fn relay(&self, to: &RemoteRef, sender: &str, reply_to: ReplyTo) -> Result<(), AskError> {
        to.relay(sender, self, reply_to)
    }
}

impl<M: RemoteMessage, R: RemoteMessage> Askable<R> for M {
    async fn ask(&self, actor: &RemoteRef, timeout: Duration) -> Result<R, AskError> {
        actor.ask(self, timeout).await
    }
}

impl Message for Untyped<'_> {
    fn tell(&self, to: &RemoteRef, sender: Option<&str>, if_ready: bool) -> Result<(), TellError> {
        to.tell_encoded_as(sender, (self.wire_name, self.payload), if_ready)
    }

    fn buffer(&self, sender: Option<&str>) -> Result<BufferedTell, TellError> {
        let sender = sender.map(str::to_owned);
        let name = self.wire_name.to_owned();
        let payload = self.payload.to_owned();
        let manifest = name.clone();
        let size = payload.len();
        let tell = move |to: &RemoteRef| {
            to.tell_encoded_as(sender.as_deref(), (name.as_str(), payload.as_slice()), false)
        };
        Ok(BufferedTell::new(manifest, size, Box::new(tell)))
    }

    #[cfg(feature = "entities")]
    fn relay(&self, to: &RemoteRef, sender: &str, reply_to: ReplyTo) -> Result<(), AskError> {
        to.relay_encoded(sender, (self.wire_name, self.payload), reply_to)
    }
}

#[cfg(feature = "entities")]
impl Message for Received {
    fn tell(&self, to: &RemoteRef, sender: Option<&str>, if_ready: bool) -> Result<(), TellError> {
        Untyped { wire_name: &self.wire_name(), payload: &self.payload }.tell(to, sender, if_ready)
    }

    fn buffer(&self, sender: Option<&str>) -> Result<BufferedTell, TellError> {
        Untyped { wire_name: &self.wire_name(), payload: &self.payload }.buffer(sender)
    }

    fn relay(&self, to: &RemoteRef, sender: &str, reply_to: ReplyTo) -> Result<(), AskError> {
        Untyped { wire_name: &self.wire_name(), payload: &self.payload }.relay(to, sender, reply_to)
    }
}

#[cfg(feature = "entities")]
impl<M: Message> Message for Forwarded<M> {
    fn tell(&self, to: &RemoteRef, sender: Option<&str>, if_ready: bool) -> Result<(), TellError> {
        match named(self.original.as_deref(), to)? {
            Some(original) => to.tell_original(sender, original, if_ready),
            None => self.message.tell(to, sender, if_ready),
        }
    }

    fn buffer(&self, sender: Option<&str>) -> Result<BufferedTell, TellError> {
        let buffered = self.message.buffer(sender)?;
        let Some(original) = self.original.clone() else { return Ok(buffered) };
        let size = buffered.size + original.payload.len();
        let sender = sender.map(str::to_owned);
        let tell = move |to: &RemoteRef| match named(Some(&original), to)? {
            Some(original) => to.tell_original(sender.as_deref(), original, false),
            None => (buffered.tell)(to),
        };
        Ok(BufferedTell { size, tell: Box::new(tell), ..buffered })
    }

    fn relay(&self, to: &RemoteRef, sender: &str, reply_to: ReplyTo) -> Result<(), AskError> {
        match named(self.original.as_deref(), to)? {
            Some(original) => to.relay_original(sender, original, reply_to),
            None => self.message.relay(to, sender, reply_to),
        }
    }
}

/// Returns the name and the payload with which the original of a message can be sent to `to`.
#[cfg(feature = "entities")]
fn named<'a>(
    original: Option<&'a Original>,
    to: &RemoteRef,
) -> Result<Option<(WireName, &'a [u8])>, TellError> {
    let Some(original) = original else { return Ok(None) };
    Ok(to.name_of(original)?.map(|name| (name, &*original.payload)))
}

impl Askable<Encoded> for Untyped<'_> {
    async fn ask(&self, actor: &RemoteRef, timeout: Duration) -> Result<Encoded, AskError> {
        actor.ask_encoded(self.wire_name, self.payload, timeout).await
    }
}
