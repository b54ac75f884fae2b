//! Message serialization for a peer, using a thread-local scratch buffer.

use std::cell::RefCell;

use crate::codec::RemoteMessage;
use crate::node::error::TellError;
use crate::node::outbox::acks::Position;
use crate::node::outbox::{Form, OfferError, send_budget};
use crate::node::peer::Peer;
use crate::node::peer::negotiation::{Chosen, forms};

/// Encodes a reply and appends the reply to the outbox of the caller's node. Returns the reply's
/// position in the outbox.
pub(crate) fn encode_reply<R: RemoteMessage>(
    peer: &Peer,
    correlation: u64,
    reply: &R,
    chosen: &Chosen<R>,
) -> Result<Option<Position>, TellError> {
    with_scratch(|scratch| {
        encode_within(reply, chosen, peer.max_message(), scratch)?;
        let replied = peer.reply(correlation, chosen.wire_name(), scratch);
        Ok(replied.map_err(|why| Unsent::of(why, scratch.len()))?)
    })
}

#[inline]
pub(crate) fn encode_within<M: RemoteMessage>(
    message: &M,
    chosen: &Chosen<M>,
    limit: usize,
    out: &mut Vec<u8>,
) -> Result<(), Unsent> {
    chosen.encoding.encode(message, out).map_err(Unsent::because)?;
    if out.len() > limit {
        return Err(Unsent::because(TellError::TooLarge { size: out.len(), limit }));
    }
    Ok(())
}

/// Encodes a message in all of its forms, for a peer whose accepted forms are not known yet.
pub(crate) fn encode_forms<M: RemoteMessage>(
    message: &M,
    limit: usize,
) -> Result<Vec<(Form, Vec<u8>)>, Unsent> {
    let mut encoded = Vec::new();
    for (chosen, form) in forms::<M>() {
        let mut bytes = Vec::new();
        match encode_within(message, &chosen, limit, &mut bytes) {
            Ok(()) => encoded.push((form, bytes)),
            Err(why) if form.is_last_resort => return Err(why),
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
pub(crate) enum Unsent {
    Full,
    Because(Box<TellError>),
}

impl Unsent {
    #[cold]
    pub(crate) fn because(why: impl Into<TellError>) -> Self {
        Self::Because(Box::new(why.into()))
    }

    /// Converts the outbox's refusal of a message of `size` bytes.
    #[cold]
    pub(crate) fn of(refused: OfferError, size: usize) -> Self {
        match refused {
            OfferError::Full => Self::Full,
            OfferError::Closed => Self::because(TellError::Stopped),
            OfferError::TooLarge { limit } => Self::because(TellError::TooLarge { size, limit }),
            // Valid names always fit in a frame, so the payload must have overflowed the `u32`
            // length.
            OfferError::Unframeable => {
                Self::because(TellError::TooLarge { size, limit: MAX_FRAMED })
            }
        }
    }
}

impl From<Unsent> for TellError {
    #[cold]
    fn from(unsent: Unsent) -> Self {
        match unsent {
            Unsent::Full => Self::Full,
            Unsent::Because(why) => *why,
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
        if scratch.capacity() > SCRATCH_KEPT {
            *scratch = Vec::new();
            send_budget::give_way();
        }
        result
    })
}

/// Stores `buffer` as this thread's scratch buffer, unless `buffer` is too large to retain.
pub(crate) fn give_back(buffer: Vec<u8>) {
    if buffer.capacity() <= SCRATCH_KEPT {
        SCRATCH.set(buffer);
    } else {
        send_budget::give_way();
    }
}

thread_local! {
    static SCRATCH: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// The maximum frame size in bytes, imposed by the `u32` length field.
const MAX_FRAMED: usize = u32::MAX as usize;
/// The maximum capacity in bytes of the scratch buffer that a thread retains.
const SCRATCH_KEPT: usize = 256 * 1024;
