//! Replies from a build in which the row of a protocol has another refusal, or none.

use super::dropped::pending_check;
use super::{LocalTypes, Usage, check_decoding, convert, descriptor, wire_name};
use crate::codec::{CodecRegistry, DecodeError, RemoteMessage, Success};

/// Decodes the [`Success`] in a reply that has failed to decode as an `R` with `error`.
///
/// `registry` is `None` if the format is only a wire name.
#[cold]
#[inline(never)]
pub(crate) fn decode_success<R: RemoteMessage>(
    error: DecodeError,
    usage: Usage,
    registry: Option<&CodecRegistry>,
    format: &str,
    bytes: &[u8],
) -> Result<R, DecodeError> {
    let Success { format, bytes, decode } = Success::<R>::find(format, bytes)?.ok_or(error)?;
    let wire_name = wire_name(&format);
    let Some(registry) = registry else {
        return check_decoding(None, wire_name, &bytes, || decode(wire_name, &bytes));
    };
    let local = LocalTypes { registry, own: &[descriptor::<R>()] };
    let conversion = local.plan_layouts(&format, usage)?;
    let reply = decode(wire_name, &convert(conversion.as_ref(), &bytes)?)?;
    if let Some(check) = pending_check::<R>(usage, registry, &format) {
        check.apply(&bytes)?;
    }
    Ok(reply)
}
