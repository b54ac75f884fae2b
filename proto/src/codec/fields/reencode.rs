//! Decodes a value and encodes it again, without naming its type.

use std::marker::PhantomData;

use crate::codec::guard::take_skipped;
use crate::codec::{Codec, CodecFault};

/// Returns this build's encoding of the value in the given bytes.
pub(in crate::codec) type Reencode = fn(&[u8], When) -> Result<Option<Vec<u8>>, CodecFault>;

/// When a decoded value is encoded again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::codec) enum When {
    Always,
    /// Only if the type may have skipped a field.
    Skipped,
}

pub(in crate::codec) struct Reencoder<M, C>(PhantomData<(M, C)>);

impl<M, C: Codec<M>> Reencoder<M, C> {
    /// `None` for a codec without names, so that no code is compiled for it.
    pub(in crate::codec) const FUNCTION: Option<Reencode> = match C::NAME.as_bytes() {
        b"json" | b"messagepack" | b"cbor" => Some(|bytes, when| {
            take_skipped();
            let value = C::decode(bytes)?;
            if !take_skipped() && when == When::Skipped {
                return Ok(None);
            }
            let mut out = Vec::with_capacity(bytes.len());
            C::encode(&value, &mut out).map(|()| Some(out))
        }),
        _ => None,
    };
}
