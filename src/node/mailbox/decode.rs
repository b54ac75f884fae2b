//! Message decoding, with panic isolation for user-defined codecs and conversions.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::codec::guard::{take_dropped, take_skipped};
use crate::codec::{CodecEntry, CodecError, CodecFault, Decode};
use crate::event::Reason;
use crate::format::MessageCheck;
use crate::node::mailbox::rejected::Rejected;
use crate::node::mailbox::sink::DeliverError;
use crate::node::mailbox::{Delivery, Envelope};

/// A conversion from an accepted message type `M` to the type `T` that the actor handles.
pub(crate) trait Convert<M, T>: Fn(M) -> T + Clone + Send + Sync + 'static {}

impl<M, T, F: Fn(M) -> T + Clone + Send + Sync + 'static> Convert<M, T> for F {}

/// The decoding function of a route, and the check of the fields if its messages need one.
pub(super) struct Decoder<M> {
    pub(super) from_bytes: Decode<M>,
    pub(super) check: Option<MessageCheck>,
}

impl<M> Decoder<M> {
    #[inline]
    pub(super) fn decode(self, codec: &CodecEntry, bytes: &[u8]) -> Result<M, Box<CodecFault>> {
        let Some(check) = self.check else { return (self.from_bytes)(bytes) };
        take_dropped();
        let message = (self.from_bytes)(bytes);
        if message.is_ok() && take_dropped() {
            check.apply(codec, bytes)?;
        }
        message
    }

    /// Like `decode`, but also returns whether the type may have skipped a field.
    pub(super) fn decode_watching(
        self,
        codec: &CodecEntry,
        bytes: &[u8],
    ) -> Result<(M, bool), Box<CodecFault>> {
        take_skipped();
        take_dropped();
        let message = (self.from_bytes)(bytes)?;
        let has_skipped = take_skipped();
        if let Some(check) = self.check.filter(|_| take_dropped()) {
            check.apply(codec, bytes)?;
        }
        Ok((message, has_skipped))
    }
}

impl<M> Clone for Decoder<M> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<M> Copy for Decoder<M> {}

/// Decodes a message, and passes the message and its envelope to `consume`.
#[inline]
pub(super) fn decode_delivery<M, T>(
    codec: &'static CodecEntry,
    decoder: Decoder<M>,
    convert: &impl Convert<M, T>,
    payload: &[u8],
    mut envelope: Envelope,
    consume: impl FnOnce(Delivery<T>),
) -> Result<(), Rejected> {
    envelope.set_bytes(payload.len());
    let envelope_slot = &mut envelope;
    let from_bytes = |bytes: &[u8]| decoder.decode(codec, bytes);
    let result = decode(codec, from_bytes, convert, payload, |message| {
        consume(Delivery::new(message, std::mem::take(envelope_slot)));
    });
    result.map_err(|error| Rejected::new(*error, envelope))
}

/// Decodes a message, converts it, and passes the result to `consume`.
///
/// The three steps share a function because returning the message between steps would move the
/// message in memory once more, which costs more than the step itself.
#[inline]
pub(super) fn decode<M, T, R>(
    codec: &'static CodecEntry,
    from_bytes: impl Fn(&[u8]) -> Result<M, Box<CodecFault>>,
    convert: &impl Convert<M, T>,
    payload: &[u8],
    consume: impl FnOnce(T) -> R,
) -> Result<R, Box<DeliverError>> {
    let mut is_decoded = false;
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let message = from_bytes(payload)?;
        is_decoded = true;
        // The conversion is user code, and may also panic.
        Ok::<_, Box<CodecFault>>(consume(convert(message)))
    }));
    match outcome {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(fault)) => Err(undecodable(&codec.error(*fault))),
        Err(_) if is_decoded => Err(Box::new(DeliverError {
            reason: Reason::Panicked,
            detail: Some("the conversion of the message panicked".to_owned()),
        })),
        Err(_) => Err(undecodable(&codec.error(CodecFault::Panicked))),
    }
}

#[cold]
fn undecodable(error: &CodecError) -> Box<DeliverError> {
    let reason = match error.fault() {
        CodecFault::Panicked => Reason::Panicked,
        _ => Reason::Undecodable,
    };
    Box::new(DeliverError { reason, detail: Some(error.to_string()) })
}
