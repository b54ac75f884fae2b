//! The send path of a reference: encodes a message in the negotiated version, and offers the
//! message to the peer's outbox.

use std::sync::atomic::Ordering;

use super::{EncodedMessage, RemoteRef};
use crate::codec::RemoteMessage;
use crate::format::Descriptor;
use crate::node::error::TellError;
use crate::node::lineage::{Lineage, OWN_PREFIX};
use crate::node::losses;
use crate::node::outbox::acks::Position;
use crate::node::outbox::{AskHeader, Form, OfferError, Outgoing, WireName};
use crate::node::peer::encode::{
    SendFailure, encode_forms, encode_within, recycle_scratch, with_scratch,
};
use crate::node::peer::negotiation::ChosenEncoding;
use crate::trace::Trace;

impl RemoteRef {
    /// Makes the first attempt to queue a message. If the outbox is full, stores the encoded
    /// message in `unsent`.
    ///
    /// The caller prepares to wait only after this attempt has failed, because the preparation
    /// costs more than the tell.
    #[inline]
    pub(super) fn offer_first<M: RemoteMessage>(
        &self,
        message: &M,
        ask: Option<AskHeader<'_>>,
        unsent: &mut Option<EncodedMessage>,
    ) -> Result<(), SendFailure> {
        let chosen = self.peer.negotiation.choose::<M>()?;
        if ChosenEncoding::<M>::HAS_ALTERNATIVES && chosen.is_provisional {
            return self.offer_undecided(self.sender.as_deref(), message, ask, ask.is_none());
        }
        with_scratch(|scratch| {
            encode_within(message, &chosen, self.peer.max_message(), scratch)?;
            let sender = self.sender.as_deref();
            let name = chosen.wire_name();
            let offered = self.offer_encoded(
                sender,
                name,
                const { may_be_service_manifest(M::MANIFEST) },
                scratch,
                ask,
                ask.is_none(),
            );
            if matches!(offered, Err(SendFailure::Full)) {
                *unsent = Some(EncodedMessage { wire_name: name, bytes: std::mem::take(scratch) });
            }
            offered
        })
    }

    /// Retries queueing a message until the outbox has capacity.
    ///
    /// Encoding is the most expensive part of sending a large message, so the bytes are reused
    /// unless the negotiated version or format has changed. Callers box this future: most sends
    /// never need it, and its size would otherwise be added to every send future.
    pub(super) async fn offer_again<M: RemoteMessage>(
        &self,
        message: &M,
        ask: Option<AskHeader<'_>>,
        mut unsent: Option<EncodedMessage>,
    ) -> Result<(), SendFailure> {
        let mut can_wait = ask.is_none();
        loop {
            let capacity = self.peer.outbox.capacity_available();
            let chosen = self.peer.negotiation.choose::<M>()?;
            if ChosenEncoding::<M>::HAS_ALTERNATIVES && chosen.is_provisional {
                match self.offer_undecided(self.sender.as_deref(), message, ask, can_wait) {
                    Err(SendFailure::Full) => capacity.await,
                    other => return other,
                }
                can_wait = false;
                continue;
            }
            let wire_name = chosen.wire_name();
            let bytes = match unsent.take().filter(|encoded| encoded.wire_name == wire_name) {
                Some(encoded) => encoded.bytes,
                None => {
                    let mut bytes = Vec::new();
                    encode_within(message, &chosen, self.peer.max_message(), &mut bytes)?;
                    bytes
                }
            };
            match self.offer_encoded(
                self.sender.as_deref(),
                wire_name,
                const { may_be_service_manifest(M::MANIFEST) },
                &bytes,
                ask,
                can_wait,
            ) {
                Err(SendFailure::Full) => capacity.await,
                other => {
                    recycle_scratch(bytes);
                    return other;
                }
            }
            unsent = Some(EncodedMessage { wire_name, bytes });
            // Other senders may always win the new credit, so flow control may hold a message that
            // has already waited once.
            can_wait = false;
        }
    }

    pub(super) fn offer<M: RemoteMessage>(
        &self,
        sender: Option<&str>,
        message: &M,
        ask: Option<AskHeader<'_>>,
        can_wait: bool,
    ) -> Result<(), SendFailure> {
        let chosen = self.peer.negotiation.choose::<M>()?;
        if ChosenEncoding::<M>::HAS_ALTERNATIVES && chosen.is_provisional {
            return self.offer_undecided(sender, message, ask, can_wait);
        }
        with_scratch(|scratch| {
            encode_within(message, &chosen, self.peer.max_message(), scratch)?;
            self.offer_encoded(
                sender,
                chosen.wire_name(),
                const { may_be_service_manifest(M::MANIFEST) },
                scratch,
                ask,
                can_wait,
            )
        })
    }

    /// Queues a message in all of its versions and formats, because the peer's choice is not yet
    /// known.
    #[cold]
    fn offer_undecided<M: RemoteMessage>(
        &self,
        sender: Option<&str>,
        message: &M,
        ask: Option<AskHeader<'_>>,
        can_wait: bool,
    ) -> Result<(), SendFailure> {
        let forms = encode_forms(message, self.peer.max_message())?;
        self.offer_forms(sender, M::MANIFEST, &forms, ask, can_wait)
    }

    pub(super) fn offer_forms(
        &self,
        sender: Option<&str>,
        manifest: &'static str,
        forms: &[(Form, Vec<u8>)],
        ask: Option<AskHeader<'_>>,
        can_wait: bool,
    ) -> Result<(), SendFailure> {
        let unknown = || SendFailure::other(TellError::UnknownToPeer { manifest });
        let (Form { name, .. }, payload) = forms.first().ok_or_else(unknown)?;
        let tell = Outgoing {
            target: self.path.local(),
            target_id: &self.id,
            manifest: *name,
            sender,
            ask,
            trace: &Trace::current(),
            key: self.key(),
            can_wait,
            payload,
        };
        let offered = self.peer.outbox.offer_undecided(&tell, forms);
        offered.map_err(|error| SendFailure::from_offer(error, payload.len()))?;
        // The negotiation may have completed in the meantime.
        self.peer.decide_forms();
        Ok(())
    }

    #[inline(always)]
    pub(super) fn offer_encoded(
        &self,
        sender: Option<&str>,
        manifest: WireName,
        may_be_service: bool,
        payload: &[u8],
        ask: Option<AskHeader<'_>>,
        can_wait: bool,
    ) -> Result<(), SendFailure> {
        let outgoing = Outgoing {
            target: self.path.local(),
            target_id: &self.id,
            manifest,
            sender,
            ask,
            trace: &Trace::current(),
            key: self.key(),
            can_wait,
            payload,
        };
        let offered = if self.peer.has_failed_actor.load(Ordering::Relaxed) {
            self.offer_locally(&outgoing)
        } else if may_be_service {
            self.offer_for_service(&outgoing)
        } else {
            self.peer.outbox.offer_tell(&outgoing)
        };
        let position = offered.map_err(|error| SendFailure::from_offer(error, payload.len()))?;
        let Some(position) = position else { return Ok(()) };
        if let Some(ask) = ask {
            self.peer.record_ask_positions([(ask.correlation, position)]);
            if outgoing.target == losses::ADMIN_PATH && self.peer.inputs.is_some() {
                self.peer.outbox.mark_service_frame(position);
            }
        }
        Ok(())
    }

    /// Queues a message for an actor on this node, and marks the message if it is the actor's own.
    #[cold]
    fn offer_locally(&self, tell: &Outgoing<'_>) -> Result<Option<Position>, OfferError> {
        if !Lineage::includes(&self.path) {
            return self.peer.outbox.offer_tell(tell);
        }
        let sender = format!("{OWN_PREFIX}{}", tell.sender.unwrap_or_default());
        self.peer.outbox.offer_tell(&Outgoing { sender: Some(&sender), ..*tell })
    }

    /// Queues a message that may belong to a built-in service, whatever its target path is.
    /// Services retransmit their messages, so the loss of such a message is not a dead letter.
    #[cold]
    fn offer_for_service(&self, tell: &Outgoing<'_>) -> Result<Option<Position>, OfferError> {
        let Descriptor { codec, manifest, .. } = *tell.manifest.descriptor;
        if self.peer.inputs.is_some()
            && tell.target != losses::PUBLISHED_PATH
            && self.core.directory.services().owns_manifest(codec, manifest)
        {
            self.peer.outbox.offer_service_message(tell)
        } else {
            self.peer.outbox.offer_tell(tell)
        }
    }

    /// Tries to queue an already encoded message.
    pub(in crate::node) fn offer_untyped(
        &self,
        sender: Option<&str>,
        name: WireName,
        payload: &[u8],
        ask: Option<AskHeader<'_>>,
        can_wait: bool,
    ) -> Result<(), SendFailure> {
        let limit = self.peer.max_message();
        if payload.len() > limit {
            return Err(SendFailure::other(TellError::TooLarge { size: payload.len(), limit }));
        }
        self.offer_encoded(sender, name, false, payload, ask, can_wait)
    }
}

/// Returns `false` for the manifests of application types and plain types, so that their send path
/// skips the service lookup.
///
/// Plain types have the same prefix as service messages, but continue in lower case, except for
/// `String` and the paths.
pub(super) const fn may_be_service_manifest(manifest: &str) -> bool {
    match manifest.as_bytes() {
        b"tellwire.v1.String" | b"tellwire.v1.ActorPath" | b"tellwire.v1.TypedPath" => false,
        [b't', b'e', b'l', b'l', b'w', b'i', b'r', b'e', b'.', b'v', _, b'.', first, ..] => {
            first.is_ascii_uppercase()
        }
        _ => false,
    }
}
