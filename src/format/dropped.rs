//! Checks for the fields that a codec with names drops, because this build does not know them.
//!
//! Each check follows the decoding of its value on the same thread, and does nothing unless the
//! guard has seen the type skip or buffer a part of the value.

use super::{LocalTypes, Usage, descriptor};
use crate::codec::format::FieldCheck;
use crate::codec::guard::{take_dropped, take_skipped};
use crate::codec::{
    CodecEntry, CodecFault, CodecRegistry, DecodeError, RemoteMessage, decode_reply,
};

/// The check of the messages of a type in a codec with names.
#[derive(Clone, Copy)]
pub(crate) struct MessageCheck(fn(&CodecEntry) -> Option<FieldCheck>);

impl MessageCheck {
    /// Returns `None` if the messages that `entry` decodes as an `M` need no check.
    pub(crate) fn new<M: RemoteMessage>(entry: &CodecEntry) -> Option<Self> {
        let check = Self(|entry| {
            FieldCheck::of_message(descriptor::<M>(), Some(entry), &entry.wire_name())
        });
        check.0(entry).map(|_| check)
    }

    /// Checks a message of which the type may have dropped a field.
    pub(crate) fn apply(self, entry: &CodecEntry, bytes: &[u8]) -> Result<(), Box<CodecFault>> {
        match self.0(entry).map(|check| check.apply(bytes)) {
            Some(Err(DecodeError::Codec(error))) => Err(Box::new(error.fault().clone())),
            _ => Ok(()),
        }
    }
}

/// Like [`decode_reply`], but refuses a renamed field.
#[inline]
pub(crate) fn decode_message<M: RemoteMessage>(
    found: Option<&'static CodecEntry>,
    wire_name: &str,
    bytes: &[u8],
) -> Result<M, DecodeError> {
    check_decoding(found, wire_name, bytes, || decode_reply(found, wire_name, bytes))
}

/// Runs `decode` for a message, and refuses a renamed field.
#[inline]
pub(crate) fn check_decoding<M: RemoteMessage>(
    found: Option<&'static CodecEntry>,
    wire_name: &str,
    bytes: &[u8],
    decode: impl FnOnce() -> Result<M, DecodeError>,
) -> Result<M, DecodeError> {
    take_dropped();
    let message = decode();
    if message.is_ok() && take_dropped() {
        if let Some(check) = FieldCheck::of_message(descriptor::<M>(), found, wire_name) {
            check.apply(bytes)?;
        }
    }
    message
}

/// Like [`decode`](super::decode), but also finds out whether a codec with names drops a field.
#[cfg(any(feature = "entities", feature = "store"))]
pub(crate) fn decode_watching<M: RemoteMessage>(
    registry: &CodecRegistry,
    format: &str,
    bytes: &[u8],
) -> Result<super::Decoded<M>, DecodeError> {
    let mut decoded =
        super::Decoder::new(Usage::Stored, registry, format)?.decode_unchecked(bytes)?;
    let check = pending_check::<M>(Usage::Stored, registry, format);
    if let Some(check) = check.filter(|check| check.has_unknown(bytes)) {
        check.apply(bytes)?;
        decoded.has_dropped = true;
    }
    Ok(decoded)
}

/// Returns the check for the value that this thread has just decoded, if it needs one.
#[inline]
pub(super) fn pending_check<M: RemoteMessage>(
    usage: Usage,
    registry: &CodecRegistry,
    format: &str,
) -> Option<FieldCheck> {
    let check =
        || FieldCheck::new(LocalTypes { registry, own: &[descriptor::<M>()] }, format, usage);
    let has_skipped = take_skipped();
    let is_suspect = if usage == Usage::Message { take_dropped() } else { has_skipped };
    is_suspect.then(check).flatten()
}
