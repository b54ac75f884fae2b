//! Idempotent asks, from the caller's side.

use std::time::Duration;

use sha2::{Digest, Sha256};
use tokio::time::sleep_until;

use super::typed_ref::TypedEntityRef;
use crate::backoff::Backoff;
use crate::codec::encode_checked;
use crate::codec::{CodecError, DecodeError, RemoteMessage};
use crate::event::OneLine;
use crate::node::clock::{deadline_after, now};
use crate::node::core::Core;
use crate::node::{AskError, Handles};
use crate::service::entity::error::may_have_run;
use crate::service::entity::pdu::{
    Answer, AskOnce, Fingerprint, FingerprintedAsk, IdempotentAsk, MAX_ID_BYTES, Payload,
    encodings, wire_names,
};
use crate::service::entity::routing::reference::{EntityRef, MAX_RETRY_DELAY, MIN_RETRY_DELAY};
use crate::service::routing::RouteAskError;

/// The error returned by [`EntityRef::ask_once`]. Repeating the call with the same ID is safe after
/// any error.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AskOnceError {
    /// The handler or the activation has failed, panicked or timed out, or the store has rejected
    /// the commit. Nothing is stored, so the ID may run again.
    #[error("the entity failed: {}", OneLine(.0))]
    Failed(String),
    /// No attempt of this call has reached the handler.
    #[error("the message was not handled: {0}")]
    NotHandled(RouteAskError),
    /// The kind has no store. Nothing has run.
    #[error("`ask_once` requires a kind with `persist_in`")]
    Unsupported,
    /// The ID is empty or longer than 255 bytes. Nothing was sent.
    #[error("invalid idempotency ID; expected 1 to {MAX_ID_BYTES} bytes")]
    InvalidId,
    /// The turn is committed, but this node cannot decode its reply.
    #[error("the message was handled, but its reply cannot be decoded: {0}")]
    Reply(DecodeError),
    /// The turn may have been committed. Repeat the call with the same ID to find out.
    #[error("the outcome is unknown, so repeat the call with the same ID: {0}")]
    Unknown(RouteAskError),
    /// The ID already has a stored reply, for a request with another
    /// [fingerprint](EntityRef::ask_once_with_fingerprint). Nothing has run.
    #[error("the idempotency ID was already used for a request with another fingerprint")]
    FingerprintMismatch,
}

debug_in_words!(AskOnceError);

impl EntityRef {
    /// Asks a persistent entity with an idempotency key, so that retries take effect only once.
    ///
    /// The entity stores its reply under `id`, in the same transaction as its state. A later call
    /// with the same `id` receives that reply without running the handler, whatever its message.
    /// Each entity has its own IDs, and keeps them for 24 hours by default (`keep_replies`). To
    /// detect an ID that is reused for another message, call
    /// [`ask_once_with_fingerprint`](Self::ask_once_with_fingerprint).
    ///
    /// The call retries lost asks and failed commits until the timeout `wait`. The handler may
    /// therefore run more than once, but at most one of its turns is committed. If one attempt gets
    /// no answer, that attempt may still be committed, so the call no longer returns an error that
    /// means that nothing has run. The call then ends with the reply, or with
    /// [`AskOnceError::Reply`], [`AskOnceError::FingerprintMismatch`] or [`AskOnceError::Unknown`].
    ///
    /// # The reply
    ///
    /// The handler must reply within its turn, with at most 1 MiB. The turn is rolled back if the
    /// handler does not reply, forwards the ask or opens a stream.
    ///
    /// The reply is stored in the newest version that both the host and the first caller support. A
    /// later caller that cannot read this version gets [`AskOnceError::Reply`].
    ///
    /// A turn can commit a reply that exceeds the caller's `inbound.max_message`, and the call then
    /// ends with [`AskOnceError::Unknown`]. A caller with a higher limit can fetch the stored
    /// reply. To roll the turn back instead, the handler returns the error `TooLarge` that it gets
    /// from `reply`.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, the outcome is unknown until the call
    /// is repeated.
    ///
    /// # Errors
    ///
    /// Returns [`AskOnceError`], whose variant tells whether the turn may have been committed.
    #[doc(alias = "idempotent")]
    pub async fn ask_once<M: RemoteMessage, R: RemoteMessage>(
        &self,
        id: &str,
        message: &M,
        wait: Duration,
    ) -> Result<R, AskOnceError> {
        let reply = self.ask_until_answered(&wrap::<M, R>(self.core(), id, message)?, wait).await?;
        reply.decode_reply(self.core()).map_err(AskOnceError::Reply)
    }

    /// Like [`ask_once`](Self::ask_once), but detects an `id` that is reused for another request.
    ///
    /// The `fingerprint` identifies the content of the request, and must be the same for each
    /// retry, also in later builds. The body of an HTTP request is a good choice. It may have any
    /// length, because only its hash is sent and stored. Fingerprints are compared only if both
    /// the first call and the repeat have one.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe, like `ask_once`.
    ///
    /// # Errors
    ///
    /// Returns [`AskOnceError::FingerprintMismatch`] if the ID has a stored reply with another
    /// fingerprint. Otherwise returns the same errors as `ask_once`.
    pub async fn ask_once_with_fingerprint<M: RemoteMessage, R: RemoteMessage>(
        &self,
        id: &str,
        fingerprint: &[u8],
        message: &M,
        wait: Duration,
    ) -> Result<R, AskOnceError> {
        let ask = with_fingerprint(wrap::<M, R>(self.core(), id, message)?, fingerprint);
        let reply = self.ask_until_answered(&ask, wait).await?;
        reply.decode_reply(self.core()).map_err(AskOnceError::Reply)
    }

    pub(super) async fn ask_until_answered(
        &self,
        ask: &impl IdempotentAsk,
        wait: Duration,
    ) -> Result<Payload, AskOnceError> {
        if !ask.ask().has_valid_id() {
            return Err(AskOnceError::InvalidId);
        }
        let entity = self.reporting_lost_asks();
        let deadline = deadline_after(wait);
        let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        let mut unanswered = None;
        let last = loop {
            match entity.ask(ask, deadline.saturating_duration_since(now())).await {
                Ok(Answer::Reply(reply)) => return Ok(reply),
                // The receipt also keeps any unanswered attempt from being committed.
                Ok(Answer::Mismatch) => return Err(AskOnceError::FingerprintMismatch),
                Ok(Answer::Failed(error)) => break AskOnceError::Failed(error),
                Ok(Answer::Unsupported) => break AskOnceError::Unsupported,
                // An earlier error says more about the cause.
                Err(RouteAskError::Ask(AskError::Timeout(_))) => {
                    unanswered.get_or_insert(AskError::Timeout(wait).into());
                }
                Err(error) if may_have_run(&error) => unanswered = Some(error),
                // This includes the attempt after the deadline, which sends nothing.
                Err(error) => break AskOnceError::NotHandled(error),
            }
            sleep_until(deadline.min(now() + backoff.next_delay()).into()).await;
        };
        // An unanswered attempt may still be committed, whatever became of the later attempts.
        Err(unanswered
            .inspect(|_| self.count_unknown_outcome())
            .map_or(last, AskOnceError::Unknown))
    }
}

impl<E> TypedEntityRef<E> {
    /// Asks the entity with an idempotency key, like [`EntityRef::ask_once`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe, but the entity may still process the message.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`EntityRef::ask_once`].
    pub async fn ask_once<M: RemoteMessage>(
        &self,
        id: &str,
        message: &M,
        wait: Duration,
    ) -> Result<E::Reply, AskOnceError>
    where
        E: Handles<M>,
    {
        self.untyped().ask_once(id, message, wait).await
    }

    /// Asks the entity with an idempotency key and a fingerprint, like
    /// [`EntityRef::ask_once_with_fingerprint`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe, but the entity may still process the message.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`EntityRef::ask_once_with_fingerprint`].
    pub async fn ask_once_with_fingerprint<M: RemoteMessage>(
        &self,
        id: &str,
        fingerprint: &[u8],
        message: &M,
        wait: Duration,
    ) -> Result<E::Reply, AskOnceError>
    where
        E: Handles<M>,
    {
        self.untyped().ask_once_with_fingerprint(id, fingerprint, message, wait).await
    }
}

fn wrap<M: RemoteMessage, R: RemoteMessage>(
    core: &Core,
    id: &str,
    message: &M,
) -> Result<AskOnce, AskOnceError> {
    let mut forms = crate::format::check_storable::<R>()
        .and_then(|()| forms_of(message))
        .map_err(|error| AskOnceError::NotHandled(AskError::Tell(error.into()).into()))?;
    let share = core.settings.inbound.max_message / forms.len().max(1);
    for form in &mut forms {
        form.fit_format(share);
    }
    Ok(AskOnce { id: id.to_owned(), accepted: wire_names::<R>(), forms })
}

pub(super) fn with_fingerprint(ask: AskOnce, fingerprint: &[u8]) -> FingerprintedAsk {
    let bytes = Sha256::digest(fingerprint).into_iter().take(size_of::<Fingerprint>());
    FingerprintedAsk { fingerprint: bytes.fold(0, |hash, byte| hash << 8 | u128::from(byte)), ask }
}

/// Encodes a message in all its forms. Only the preferred form has to succeed.
fn forms_of<M: RemoteMessage>(message: &M) -> Result<Vec<Payload>, CodecError> {
    let mut forms = Vec::new();
    for encoding in encodings() {
        let mut bytes = Vec::new();
        match encode_checked(encoding, message, &mut bytes) {
            Ok(()) => forms.push((encoding.descriptor().sent_format(), bytes).into()),
            Err(error) if forms.is_empty() => return Err(error),
            Err(_) => {}
        }
    }
    Ok(forms)
}
