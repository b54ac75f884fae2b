//! Deferred sends: messages that are encoded now, and sent after a persistent entity's commit.

use super::offer::may_be_service_manifest;
use super::{EncodedMessage, RemoteRef};
use crate::codec::RemoteMessage;
use crate::event::{DeadLetter, Reason};
use crate::node::error::TellError;
use crate::node::outbox::{AskHeader, Form};
use crate::node::peer::encode::{SendFailure, encode_forms, encode_within};
use crate::node::peer::negotiation::ChosenEncoding;
use crate::node::peer::reply_to::ReplyTo;
use crate::trace::Trace;

/// An encoded message with its target and its sender.
pub(crate) struct Prepared {
    to: RemoteRef,
    sender: String,
    manifest: &'static str,
    body: Body,
    /// The trace in which the message was prepared, and which the message continues.
    trace: Trace,
}

enum Body {
    Decided(EncodedMessage),
    /// The message in all of its versions and formats, because the peer has not yet announced what
    /// it accepts.
    Undecided(Vec<(Form, Vec<u8>)>),
}

impl RemoteRef {
    /// Encodes a message from `sender` without sending it.
    pub(crate) fn prepare<M: RemoteMessage>(
        &self,
        sender: &str,
        message: &M,
    ) -> Result<Prepared, TellError> {
        let chosen = self.peer.negotiation.choose::<M>()?;
        let limit = self.peer.max_message();
        let body = if ChosenEncoding::<M>::HAS_ALTERNATIVES && chosen.is_provisional {
            Body::Undecided(encode_forms(message, limit)?)
        } else {
            let mut bytes = Vec::new();
            encode_within(message, &chosen, limit, &mut bytes)?;
            Body::Decided(EncodedMessage { wire_name: chosen.wire_name(), bytes })
        };
        let sender = sender.to_owned();
        Ok(Prepared {
            to: self.clone(),
            sender,
            manifest: M::MANIFEST,
            body,
            trace: Trace::current(),
        })
    }
}

impl Prepared {
    /// Sends the message as a tell. There is no caller to return an error to, so a refused message
    /// becomes a dead letter.
    pub(crate) fn tell(self) {
        if let Err(error) = self.offer(None) {
            let error = TellError::from(error);
            let is_stopped = error == TellError::Stopped;
            let reason = if is_stopped { Reason::NodeStopped } else { error.reason() };
            self.to.core.observers.dead_letter(reason, 1, || {
                let mut letter = DeadLetter::new(reason);
                letter.target = Some(self.to.path.clone());
                letter.peer = Some(self.to.peer.address.clone());
                letter.detail = Some(format!("`{}` was not sent after the commit", self.manifest));
                letter
            });
        }
    }

    /// Sends the message as an ask. The reply or a refusal goes to `reply_to`.
    pub(crate) fn relay(self, reply_to: ReplyTo) {
        if self.to.relay_with(reply_to, |ask| self.offer(Some(ask))).is_err() {
            tracing::debug!(to = %self.to, manifest = self.manifest, "failed to forward ask");
        }
    }

    fn offer(&self, ask: Option<AskHeader<'_>>) -> Result<(), SendFailure> {
        let sender = Some(self.sender.as_str());
        self.trace.in_scope(|| match &self.body {
            Body::Decided(EncodedMessage { wire_name, bytes }) => {
                let may_be_service = may_be_service_manifest(self.manifest);
                self.to.offer_encoded(sender, *wire_name, may_be_service, bytes, ask, false)
            }
            Body::Undecided(forms) => self.to.offer_forms(sender, self.manifest, forms, ask, false),
        })
    }
}
