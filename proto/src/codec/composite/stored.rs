//! The choice of a codec for a stored value, which may be a composite.

use super::container::Codecs;
use super::{MadeOf, decode};
use crate::codec::{self, Codec, CodecError, RemoteMessage, catch_panic};

/// Encodes a value that outlives this process or this build, and returns the name of the codec.
///
/// The result differs from that of [`codec::encode`] only for a composite, whose parts get their
/// own codecs.
///
/// # Errors
/// Returns the same errors as [`codec::encode_checked`].
#[doc(hidden)]
pub fn encode_stored<M: RemoteMessage>(
    message: &M,
    out: &mut Vec<u8>,
) -> Result<&'static str, CodecError> {
    let own = |out| codec::encode_own(message, out).map(|()| M::Codec::NAME);
    let Some(composite) = M::MADE.filter(MadeOf::is_framed) else {
        return own(out);
    };
    #[cfg(feature = "json")]
    let fits_json = || catch_panic(|| Ok((composite.fits_json)(message))) == Ok(true);
    #[cfg(not(feature = "json"))]
    let fits_json = || false;
    let in_json = composite.in_json.filter(|_| composite.codecs == Codecs::Json && fits_json());
    let encoding = in_json.or_else(|| M::ENCODINGS.first()?.first());
    let Some(encoding) = encoding else { return own(out) };
    codec::encode_checked(encoding, message, out).map(|()| encoding.codec())
}

/// Decodes a value that this build has encoded with [`encode_stored`], in `codec`.
/// Returns `None` if the value cannot be decoded.
#[doc(hidden)]
pub fn decode_stored<M: RemoteMessage>(codec: &str, bytes: &[u8]) -> Option<M> {
    if codec == M::Codec::NAME {
        return catch_panic(|| M::Codec::decode(bytes)).ok();
    }
    decode(&format!("{codec}:{}", M::MANIFEST), bytes)?.ok()
}
