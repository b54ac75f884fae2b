//! What members of a group are told and asked: messages with a type, and ones that are encoded
//! already.

use std::time::Duration;

use crate::codec::{Codec, RemoteMessage, decode_reply, encode};
use crate::node::{AskError, Encoded, RemoteRef, TellError};

/// A message for whichever member gets it.
pub(in crate::service) trait Message {
    /// Tells it to a member; with `if_ready`, only if it would not be held back because the actor
    /// is slow.
    fn tell(&self, to: &RemoteRef, sender: Option<&str>, if_ready: bool) -> Result<(), TellError>;

    /// Keeps it, to be told later.
    fn keep(&self, sender: Option<&str>) -> Result<Kept, TellError>;
}

/// A message to which the reply is an `R`.
pub(in crate::service) trait Question<R>: Message {
    /// Asks a member.
    async fn ask(&self, actor: &RemoteRef, wait: Duration) -> Result<R, AskError>;
}

/// A message that is told later.
pub(in crate::service) struct Kept {
    pub(in crate::service) name: String,
    /// Its size in bytes.
    pub(in crate::service) size: usize,
    pub(in crate::service) tell: Tell,
}

/// Tells the message, which was encoded as this node does, in the form that the receiver takes.
pub(in crate::service) type Tell = Box<dyn Fn(&RemoteRef) -> Result<(), TellError> + Send>;

/// A message that is encoded already.
pub(in crate::service) struct Untyped<'a> {
    pub(in crate::service) wire_name: &'a str,
    pub(in crate::service) payload: &'a [u8],
}

impl<M: RemoteMessage> Message for M {
    fn tell(&self, to: &RemoteRef, sender: Option<&str>, if_ready: bool) -> Result<(), TellError> {
        if if_ready { to.tell_if_ready(sender, self) } else { to.tell_as(sender, self) }
    }

    fn keep(&self, sender: Option<&str>) -> Result<Kept, TellError> {
        let (mut bytes, sender) = (Vec::new(), sender.map(str::to_owned));
        encode(self, &mut bytes)?;
        let size = bytes.len();
        let tell = move |to: &RemoteRef| {
            let registry = &to.core().registry;
            let name = format!("{}:{}", <M::Codec as Codec<M>>::NAME, M::MANIFEST);
            match decode_reply::<M>(registry.find(&name), &name, &bytes) {
                Ok(message) => to.tell_as(sender.as_deref(), &message),
                // Its own codec does not read what it has written.
                Err(_) => Err(TellError::UnknownToPeer { manifest: M::MANIFEST }),
            }
        };
        Ok(Kept { name: M::MANIFEST.to_owned(), size, tell: Box::new(tell) })
    }
}

impl<M: RemoteMessage, R: RemoteMessage> Question<R> for M {
    async fn ask(&self, actor: &RemoteRef, wait: Duration) -> Result<R, AskError> {
        actor.ask(self, wait).await
    }
}

impl Message for Untyped<'_> {
    fn tell(&self, to: &RemoteRef, sender: Option<&str>, if_ready: bool) -> Result<(), TellError> {
        to.tell_encoded_as(sender, (self.wire_name, self.payload), if_ready)
    }

    fn keep(&self, sender: Option<&str>) -> Result<Kept, TellError> {
        let sender = sender.map(str::to_owned);
        let (name, payload) = (self.wire_name.to_owned(), self.payload.to_owned());
        let (manifest, size) = (name.clone(), payload.len());
        let tell = move |to: &RemoteRef| {
            to.tell_encoded_as(sender.as_deref(), (name.as_str(), payload.as_slice()), false)
        };
        Ok(Kept { name: manifest, size, tell: Box::new(tell) })
    }
}

impl Question<Encoded> for Untyped<'_> {
    async fn ask(&self, actor: &RemoteRef, wait: Duration) -> Result<Encoded, AskError> {
        actor.ask_encoded(self.wire_name, self.payload, wait).await
    }
}
