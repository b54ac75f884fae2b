//! Requests: posts whose replies are posted back to their senders.

use super::effects::PostTarget;
use crate::codec::RemoteMessage;
use crate::node::actor::effect_error::MAX_PAYLOAD_BYTES;
use crate::node::{Context, EffectError};
use crate::service::entity::pdu::Payload;
use crate::service::entity::storage::attempt::Retry;
use crate::service::entity::storage::declared::encode_message;
use crate::service::entity::storage::request::{self, GaveUp, Request, Requester};

impl Context {
    /// [Posts](Self::post) a message to an entity, and has the reply posted back.
    ///
    /// This entity later receives the continuation `then` as an ordinary message, and reads the
    /// reply with [`outcome`](Self::outcome). Each committed request has exactly one outcome.
    /// Neither entity waits for the other, so requests in both directions cannot deadlock.
    ///
    /// The receiver handles the request like an ask, and must reply within its turn. The turn is
    /// rolled back if the handler does not reply, forwards the message or opens a stream. A failed
    /// turn is retried, and the outcome is [`GaveUp`] where a post would be parked. A request
    /// cannot be cancelled, and outcomes have no order.
    ///
    /// If the sender crashes, moves or is passivated, the work continues, and the outcome waits in
    /// the store. If the sender was forgotten, the outcome activates the sender with its default
    /// state. A continuation whose handler fails is retried and parked like a post.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`post`](Self::post). Also fails if this entity does not accept
    /// `then` or could not decode it, if both messages together exceed 1 MiB, or if the caller is a
    /// task. Nothing is staged.
    pub fn request<M: RemoteMessage>(
        &mut self,
        to: &impl PostTarget<M>,
        message: &M,
        then: &impl RemoteMessage,
    ) -> Result<(), EffectError> {
        let payload = self.encode_request(message, then)?.encode();
        self.post_internal(to.entity_ref(), request::REQUEST, payload, request::traced())
    }

    /// Returns the reply to a [request](Self::request), or the output of a
    /// [task](Self::start_task), while the entity handles the continuation.
    ///
    /// # Errors
    ///
    /// Returns [`EffectError::NoOutcome`] for any other message, and [`EffectError::Decode`] if the
    /// reply is not an `R`. Returns [`EffectError::Encode`] if `R` is a Postcard type without a
    /// schema hash. If the handler returns the error, the continuation is retried.
    pub fn outcome<R: RemoteMessage>(&self) -> Result<Result<R, GaveUp>, EffectError> {
        let outcome = self.staged_outcome().ok_or(EffectError::NoOutcome)?;
        crate::format::check_storable::<R>()?;
        match outcome {
            Ok(reply) => reply.decode_reply(self.core()).map(Ok).map_err(EffectError::Decode),
            Err(gave_up) => Ok(Err(gave_up.clone())),
        }
    }

    pub(super) fn encode_request<M: RemoteMessage, C: RemoteMessage>(
        &self,
        message: &M,
        then: &C,
    ) -> Result<Request, EffectError> {
        self.check_may_request()?;
        self.check_accepts::<C>()?;
        let message = encode_message(self.core(), message)?;
        let then = encode_message(self.core(), then)?;
        self.wrap_request(message.into(), then.into(), Vec::new())
    }

    /// Fails unless this entity can receive an outcome. A task cannot, even in another attempt.
    pub(super) fn check_may_request(&self) -> Result<(), EffectError> {
        self.entity_store()?;
        if self.attempt().is_some() {
            self.set_retry(Retry::Never);
            return Err(EffectError::InTask);
        }
        Ok(())
    }

    pub(super) fn wrap_request(
        &self,
        message: Payload,
        then: Payload,
        accepted: Vec<String>,
    ) -> Result<Request, EffectError> {
        let size = message.bytes.0.len() + then.bytes.0.len();
        if size > MAX_PAYLOAD_BYTES {
            return Err(EffectError::TooLarge { size, limit: MAX_PAYLOAD_BYTES });
        }
        let entity = self.entity().ok_or(EffectError::NotPersistent)?;
        let requester = Requester {
            kind: entity.kind.to_string(),
            key: entity.key.to_string(),
            then,
            accepted,
        };
        Ok(Request { requester, message, quota: None })
    }
}
