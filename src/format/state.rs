//! Entity states, which are written back, and therefore must not lose another build's fields.

use std::collections::BTreeSet;

use super::{KeptFields, LocalTypes, Usage, decode_watching, descriptor, with_codec};
use crate::codec::{CodecError, CodecFault, CodecRegistry, DecodeError, RemoteMessage};
use crate::event::brief;

/// A decoded state.
pub(crate) struct State<S> {
    pub(crate) value: S,
    /// The unknown fields that each commit must store again.
    pub(crate) kept: Option<KeptFields>,
    /// The paths of the unknown fields that the next commit deletes. Only a codec with names,
    /// without `evolve`, has such fields.
    pub(crate) dropped: BTreeSet<String>,
}

/// Decodes a state. If the type evolves, fails on an unknown field that cannot be kept.
pub(crate) fn decode_state<S: RemoteMessage>(
    registry: &CodecRegistry,
    format: &str,
    bytes: &[u8],
) -> Result<State<S>, DecodeError> {
    let (decoded, dropped) = decode_watching::<S>(Usage::State, registry, format, bytes)?;
    if let Some(path) = dropped.first() {
        refuse_if_evolving(LocalTypes { registry, own: &[descriptor::<S>()] }, format, path)?;
    }
    Ok(State { value: decoded.value, kept: decoded.kept, dropped })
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

fn refuse_if_evolving(local: LocalTypes<'_>, format: &str, path: &str) -> Result<(), DecodeError> {
    let Some(state) = local.own.first().filter(|_| local.is_evolving(format)) else {
        return Ok(());
    };
    let path = brief(path, MAX_PATH_BYTES);
    let reason = format!(
        "`{path}` is present but unknown to this build; restore the field, or add \
         `ignore(\"{path}\")`; to delete the field without a new build, set `entity.ignore` to \
         `{}:{path}`",
        state.manifest
    );
    Err(state.error(CodecFault::Decode(reason)).into())
}

/// The length at which the path of a field is cut off in an error.
const MAX_PATH_BYTES: usize = 256;
