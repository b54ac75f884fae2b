//! Entity states, which are written back, and therefore must not lose another build's fields.

use std::mem;
use std::sync::OnceLock;

use super::dropped::pending_check;
use super::{KeptFields, Usage, decode_for, descriptor, wire_name, with_codec};
use crate::codec::{
    CodecEntry, CodecError, CodecRegistry, DecodeError, RemoteMessage, decode_reply, encode_stored,
};

/// A decoded state.
pub(crate) struct State<S> {
    pub(crate) value: S,
    /// The unknown fields that each commit must store again.
    pub(crate) kept: Option<KeptFields>,
}

/// Encodes and checks the states of one type, with one registry. Each turn of an entity does both,
/// so this build's format is resolved only once.
#[derive(Default)]
pub(crate) struct StateWriter(OnceLock<OwnFormat>);

/// This build's format of a state that is encoded with `codec`.
struct OwnFormat {
    codec: &'static str,
    format: String,
    wire_name: String,
    entry: Option<&'static CodecEntry>,
}

impl StateWriter {
    /// Writes a state with its kept fields into `format` and `bytes`, which must be empty.
    pub(crate) fn write<S: RemoteMessage>(
        &self,
        registry: &CodecRegistry,
        state: &S,
        kept: Option<&KeptFields>,
        format: &mut String,
        bytes: &mut Vec<u8>,
    ) -> Result<(), CodecError> {
        let codec = encode_stored(state, bytes)?;
        let own = self.resolve(registry, codec, with_codec::<S>);
        if kept.is_none() && own.codec == codec {
            format.push_str(&own.format);
        } else {
            (*format, *bytes) = encode_state::<S>((codec, mem::take(bytes)), kept)?;
        }
        Ok(())
    }

    /// Fails if [`decode_state`] would fail.
    pub(crate) fn check<S: RemoteMessage>(
        &self,
        registry: &CodecRegistry,
        format: &str,
        bytes: &[u8],
    ) -> Result<(), DecodeError> {
        let Some(own) = self.0.get().filter(|own| own.format == format) else {
            return decode_for::<S>(Usage::State, registry, format, bytes).map(drop);
        };
        let _state: S = decode_reply(own.entry, &own.wire_name, bytes)?;
        if let Some(check) = pending_check::<S>(Usage::State, registry, format) {
            check.apply(bytes)?;
        }
        Ok(())
    }

    fn resolve(
        &self,
        registry: &CodecRegistry,
        codec: &'static str,
        format_with: fn(&str) -> String,
    ) -> &OwnFormat {
        self.0.get_or_init(|| {
            let format = format_with(codec);
            let wire_name = wire_name(&format).to_owned();
            let entry = registry.find(&wire_name);
            OwnFormat { codec, format, wire_name, entry }
        })
    }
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
