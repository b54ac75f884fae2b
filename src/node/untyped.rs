//! Untyped messaging: tells and asks by wire name and payload, for gateways and the command line.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

#[cfg(feature = "entities")]
use crate::codec::RemoteMessage;
use crate::event::Reason;
use crate::format;
#[cfg(feature = "entities")]
use crate::format::{Descriptor, Supplier};
use crate::node::ask::Answer;
use crate::node::error::{AskError, TellError};
#[cfg(feature = "entities")]
use crate::node::mailbox::route::Original;
use crate::node::outbox::{AskHeader, WireName};
use crate::node::peer::Peer;
use crate::node::peer::encode::SendFailure;
#[cfg(feature = "entities")]
use crate::node::peer::encode::encode_within;
use crate::node::peer::wire_names::{resolve_format, resolve_name};
use crate::node::remote_ref::RemoteRef;

/// An encoded message with its wire name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Encoded {
    /// The format and the manifest, such as `json:shop.v1.AddItem`.
    pub wire_name: String,
    /// The message, encoded in the format that `wire_name` specifies.
    pub payload: Vec<u8>,
}

impl RemoteRef {
    /// Sends an already encoded message without waiting. The program needs no Rust type for the
    /// message.
    ///
    /// `wire_name` consists of the format and the manifest, such as `json:shop.v1.AddItem` or
    /// `json:Option<shop.v1.AddItem>`. Before the first link to the peer, the node cannot check
    /// whether the peer accepts the message. If the peer does not, the message becomes a dead
    /// letter.
    ///
    /// A gateway, which knows messages only by name, accepts names without a Rust type through
    /// `CodecRegistry::with_names`. The gateway sends with this method, `send_encoded`,
    /// `ask_encoded` or `ask_stream_encoded`, and chooses the formats of replies with
    /// `NodeBuilder::replies_in`.
    ///
    /// # Errors
    ///
    /// Returns `TellError` if the message could not be queued. Nothing was sent.
    pub fn tell_encoded(&self, wire_name: &str, payload: &[u8]) -> Result<(), TellError> {
        self.tell_encoded_as(self.sender(), (wire_name, payload), false)
    }

    /// Like [`tell_encoded`](Self::tell_encoded), but names `sender` as the sender. With
    /// `if_ready`, returns `Full` if flow control would hold the message back.
    pub(crate) fn tell_encoded_as(
        &self,
        sender: Option<&str>,
        (wire_name, payload): (&str, &[u8]),
        if_ready: bool,
    ) -> Result<(), TellError> {
        let name = resolve_name(self.peer(), wire_name)?;
        Ok(self.offer_untyped(sender, name, payload, None, if_ready)?)
    }

    /// Sends an already encoded message, waiting for capacity in the outbox. A slow actor makes
    /// this method wait too (backpressure).
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped before it completes, nothing is sent.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`tell_encoded`](Self::tell_encoded), except [`TellError::Full`].
    pub async fn send_encoded(&self, wire_name: &str, payload: &[u8]) -> Result<(), TellError> {
        let name = resolve_name(self.peer(), wire_name)?;
        Ok(self.offer_when_ready(name, payload, None).await?)
    }

    /// Sends an already encoded message as an ask, and returns the reply without decoding it.
    ///
    /// The reply uses the first format of its type that this node accepts, or otherwise the type's
    /// first format. To receive a reply whose type this program lacks, use
    /// [`NodeBuilder::replies_in_json`] or [`NodeBuilder::replies_in_any_format`].
    ///
    /// [`NodeBuilder::replies_in_json`]: crate::node::NodeBuilder::replies_in_json
    /// [`NodeBuilder::replies_in_any_format`]: crate::node::NodeBuilder::replies_in_any_format
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe in the same way as [`ask`](Self::ask).
    ///
    /// # Errors
    ///
    /// Returns [`AskError`] if the ask fails or times out. The variant indicates whether the actor
    /// may have processed the message.
    pub async fn ask_encoded(
        &self,
        wire_name: &str,
        payload: &[u8],
        wait: Duration,
    ) -> Result<Encoded, AskError> {
        self.ask_untyped(resolve_name, wire_name, payload, wait).await
    }

    /// Like [`tell_encoded`](Self::tell_encoded), for a recorded message with its writer's format.
    pub(crate) fn tell_in_format(&self, format: &str, payload: &[u8]) -> Result<(), TellError> {
        let name = resolve_format(self.peer(), format)?;
        Ok(self.offer_untyped(self.sender(), name, payload, None, false)?)
    }

    /// Like [`ask_encoded`](Self::ask_encoded), for a recorded message with its writer's format.
    pub(crate) async fn ask_in_format(
        &self,
        format: &str,
        payload: &[u8],
        wait: Duration,
    ) -> Result<Encoded, AskError> {
        self.ask_untyped(resolve_format, format, payload, wait).await
    }

    async fn ask_untyped(
        &self,
        resolve: fn(&Peer, &str) -> Result<WireName, TellError>,
        format: &str,
        payload: &[u8],
        wait: Duration,
    ) -> Result<Encoded, AskError> {
        if self.is_calling_actor() {
            return Err(AskError::SelfAsk);
        }
        let name = resolve(self.peer(), format)?;
        let wire_name = format::wire_name(format);
        let (done, answer) = oneshot::channel();
        let done = Mutex::new(Some(done));
        let completion = move |answer: Answer<'_>| {
            let done = done.lock().take();
            // Sending fails only if the caller has stopped waiting.
            if let Some(done) = done {
                drop(done.send(into_result(answer, wait)));
            }
        };
        let open = self.open_ask(Arc::new(completion), wait)?;
        let ask = Some(open.header(wait));
        let sending = self.offer_when_ready(name, payload, ask);
        let mut answer = pin!(answer);
        // Biased, so that an ask that has timed out is not sent.
        let result = tokio::select! { biased;
            result = answer.as_mut() => result,
            sent = sending => {
                sent.map_err(TellError::from)?;
                answer.await
            }
        };
        std::mem::forget(open);
        let stopped = Err(AskError::Failed(Reason::NodeStopped));
        result.unwrap_or(stopped).map_err(|error| self.examine_error(error, wire_name))
    }

    /// Forwards an incoming ask in encoded form, like [`relay`](Self::relay).
    #[cfg(feature = "entities")]
    pub(crate) fn relay_encoded(
        &self,
        sender: &str,
        (wire_name, payload): (&str, &[u8]),
        reply_to: crate::node::peer::reply_to::ReplyTo,
    ) -> Result<(), AskError> {
        self.relay_with(reply_to, |ask| {
            let name = resolve_name(self.peer(), wire_name).map_err(SendFailure::other)?;
            self.offer_untyped(Some(sender), name, payload, Some(ask), false)
        })
    }

    /// Encodes a value in a version and format that the peer accepts, so that a service can embed
    /// the value in its own message. The wire name is a whole format.
    #[cfg(feature = "entities")]
    pub(crate) fn encode_value<M: RemoteMessage>(&self, value: &M) -> Result<Encoded, TellError> {
        let chosen = self.peer().negotiation.choose::<M>()?;
        let descriptor = chosen.encoding.descriptor();
        let mut payload = Vec::new();
        encode_within(value, &chosen, self.peer().max_message() / 2, &mut payload)?;
        let wire_name =
            format::fit(&descriptor.sent_format(), self.peer().max_message()).into_owned();
        Ok(Encoded { wire_name, payload })
    }

    /// Returns the name under which a message can be forwarded as its sender has encoded it, or
    /// `None` if the peer could not read that encoding.
    #[cfg(feature = "entities")]
    pub(crate) fn name_of(&self, original: &Original) -> Result<Option<WireName>, TellError> {
        let interned = original.description.interned(Supplier::Anyone);
        let check = |it: &Descriptor| self.peer().negotiation.check(it.codec, it.manifest);
        if interned.is_some_and(|format| check(&format.descriptor).is_err()) {
            return Ok(None);
        }
        self.peer().name_of(interned)
    }

    /// Forwards a tell under a name from [`name_of`](Self::name_of).
    #[cfg(feature = "entities")]
    pub(crate) fn tell_original(
        &self,
        sender: Option<&str>,
        (name, payload): (WireName, &[u8]),
        if_ready: bool,
    ) -> Result<(), TellError> {
        Ok(self.offer_untyped(sender, name, payload, None, if_ready)?)
    }

    /// Forwards an ask under a name from [`name_of`](Self::name_of).
    #[cfg(feature = "entities")]
    pub(crate) fn relay_original(
        &self,
        sender: &str,
        (name, payload): (WireName, &[u8]),
        reply_to: crate::node::peer::reply_to::ReplyTo,
    ) -> Result<(), AskError> {
        self.relay_with(reply_to, |ask| {
            self.offer_untyped(Some(sender), name, payload, Some(ask), false)
        })
    }

    async fn offer_when_ready(
        &self,
        name: WireName,
        payload: &[u8],
        ask: Option<AskHeader<'_>>,
    ) -> Result<(), SendFailure> {
        let mut can_wait = ask.is_none();
        loop {
            let capacity = self.capacity_available();
            match self.offer_untyped(self.sender(), name, payload, ask, can_wait) {
                Err(SendFailure::Full) => capacity.await,
                offered => return offered,
            }
            // Other senders may always win the new credit, so flow control may hold a message that
            // has already waited once.
            can_wait = false;
        }
    }
}

fn into_result(answer: Answer<'_>, wait: Duration) -> Result<Encoded, AskError> {
    match answer {
        Answer::Reply(reply) => {
            let payload = reply.local_payload().map_err(AskError::Reply)?.into_owned();
            Ok(Encoded { wire_name: reply.wire_name.to_owned(), payload })
        }
        Answer::Failed(reason) => Err(AskError::Failed(reason)),
        Answer::ActorFailed(text) => Err(AskError::ActorFailed(text.to_owned())),
        Answer::TimedOut => Err(AskError::Timeout(wait)),
    }
}
