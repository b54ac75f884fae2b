//! Entity states, which are written back, and therefore must not lose another build's fields.

use super::dropped::pending_check;
use super::{KeptFields, Usage, decode_for, descriptor, with_codec};
use crate::codec::{CodecError, CodecRegistry, DecodeError, RemoteMessage};

/// A decoded state.
pub(crate) struct State<S> {
    pub(crate) value: S,
    /// The unknown fields that each commit must store again.
    pub(crate) kept: Option<KeptFields>,
}

/// Decodes a state. Fails on an unknown field that cannot be kept.
pub(crate) fn decode_state<S: RemoteMessage>(
    registry: &CodecRegistry,
    format: &str,
    bytes: &[u8],
) -> Result<State<S>, DecodeError> {
    let decoded = decode_for(Usage::State, registry, format, bytes)?;
    Ok(State { value: decoded.value, kept: decoded.kept })
}

/// Fails if this build would refuse a field of a state that it has just encoded and decoded again.
pub(crate) fn check_encoded<S: RemoteMessage>(
    registry: &CodecRegistry,
    format: &str,
    bytes: &[u8],
) -> Result<(), CodecError> {
    match pending_check::<S>(Usage::State, registry, format).map(|check| check.apply(bytes)) {
        Some(Err(DecodeError::Codec(error))) => Err(error),
        _ => Ok(()),
    }
}

/// Returns the format and the bytes of a state that is encoded with `codec`, with its kept fields.
pub(crate) fn encode_state<S: RemoteMessage>(
    (codec, bytes): (&str, Vec<u8>),
    kept: Option<&KeptFields>,
) -> Result<(String, Vec<u8>), CodecError> {
    let Some(kept) = kept else { return Ok((with_codec::<S>(codec), bytes)) };
    let bytes = kept.add_to(&bytes).map_err(|fault| descriptor::<S>().error(fault))?;
    Ok((kept.format.clone(), bytes))
}
