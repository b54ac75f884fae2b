//! Message serialization for a peer, using a thread-local scratch buffer.

use std::cell::RefCell;

use crate::codec::RemoteMessage;
use crate::node::error::TellError;
use crate::node::outbox::acks::Position;
use crate::node::outbox::{Form, OfferError, send_budget};
use crate::node::peer::caller::Caller;
use crate::node::peer::negotiation::{ChosenEncoding, forms};

/// Encodes a reply and appends the reply to the outbox of the caller's node. Returns the reply's
/// position in the outbox.
pub(crate) fn encode_reply<R: RemoteMessage>(
    caller: &Caller,
    reply: &R,
    chosen: &ChosenEncoding<R>,
) -> Result<Option<Position>, TellError> {
    with_scratch(|scratch| {
        encode_within(reply, chosen, caller.max_reply(), scratch)?;
        let replied = caller.peer.reply(caller.correlation, chosen.wire_name(), scratch);
        Ok(replied.map_err(|error| SendFailure::from_offer(error, scratch.len()))?)
    })
}

/// Encodes a message into the empty buffer `out`.
#[inline(always)]
pub(crate) fn encode_within<M: RemoteMessage>(
    message: &M,
    chosen: &ChosenEncoding<M>,
    limit: usize,
    out: &mut Vec<u8>,
) -> Result<(), SendFailure> {
    chosen.encoding.encode_sent(message, out).map_err(SendFailure::other)?;
    if out.len() > limit {
        return Err(SendFailure::other(TellError::TooLarge { size: out.len(), limit }));
    }
    Ok(())
}

/// Encodes a message in all of its forms, for a peer whose accepted forms are not known yet.
pub(crate) fn encode_forms<M: RemoteMessage>(
    message: &M,
    limit: usize,
) -> Result<Vec<(Form, Vec<u8>)>, SendFailure> {
    let mut encoded: Vec<(Form, _)> = Vec::new();
    for (chosen, form) in forms::<M>() {
        let mut bytes = Vec::new();
        match encode_within(message, &chosen, limit, &mut bytes) {
            Ok(()) => encoded.push((form, bytes)),
            // Bincode cannot encode every part that the framed format can.
            Err(error) if form.is_fallback => {
                match encoded.last_mut().filter(|_| M::MADE.is_some()) {
                    Some((framed, _)) => framed.is_fallback = true,
                    None => return Err(error),
                }
            }
            // Skip this form, because the peer may accept another.
            Err(_) => {}
        }
    }
    Ok(encoded)
}

/// The reason why a message was not sent.
///
/// Every tell reserves space for this error, so the `TellError` is boxed to keep the size to a
/// machine word.
pub(crate) enum SendFailure {
    Full,
    Other(Box<TellError>),
}

impl SendFailure {
    #[cold]
    pub(crate) fn other(error: impl Into<TellError>) -> Self {
        Self::Other(Box::new(error.into()))
    }

    /// Converts the outbox's refusal of a message of `size` bytes.
    #[cold]
    pub(crate) fn from_offer(error: OfferError, size: usize) -> Self {
        match error {
            OfferError::Full => Self::Full,
            OfferError::Closed => Self::other(TellError::Stopped),
            OfferError::TooLarge { limit } => Self::other(TellError::TooLarge { size, limit }),
            OfferError::TooManyFormats => Self::other(TellError::TooManyFormats),
            // Valid names always fit in a frame, so the payload must have overflowed the `u32`
            // length.
            OfferError::Unframeable => {
                Self::other(TellError::TooLarge { size, limit: MAX_FRAME_BYTES })
            }
        }
    }
}

impl From<SendFailure> for TellError {
    #[cold]
    fn from(failure: SendFailure) -> Self {
        match failure {
            SendFailure::Full => Self::Full,
            SendFailure::Other(error) => *error,
        }
    }
}

/// Calls `run` with this thread's scratch buffer. A nested call, from a codec that itself sends a
/// tell, gets a temporary buffer.
pub(crate) fn with_scratch<T>(run: impl FnOnce(&mut Vec<u8>) -> T) -> T {
    SCRATCH.with(|scratch| {
        let Ok(mut scratch) = scratch.try_borrow_mut() else { return run(&mut Vec::new()) };
        scratch.clear();
        let result = run(&mut scratch);
        if scratch.capacity() > MAX_SCRATCH_BYTES {
            *scratch = Vec::new();
            send_budget::yield_soon();
        }
        result
    })
}

/// Stores `buffer` as this thread's scratch buffer, unless `buffer` is too large to retain.
pub(crate) fn recycle_scratch(buffer: Vec<u8>) {
    if buffer.capacity() <= MAX_SCRATCH_BYTES {
        SCRATCH.set(buffer);
    } else {
        send_budget::yield_soon();
    }
}

thread_local! {
    static SCRATCH: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// The maximum frame size in bytes, imposed by the `u32` length field.
const MAX_FRAME_BYTES: usize = u32::MAX as usize;
/// The maximum capacity in bytes of the scratch buffer that a thread retains.
const MAX_SCRATCH_BYTES: usize = 256 * 1024;
