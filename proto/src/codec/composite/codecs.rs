//! The codecs for a single version of a composite: bincode, framed and JSON.

use super::decodable::{DecodableVersion, version_cache};
use super::{Composite, part_versions};
use crate::codec::bincode::Values;
use crate::codec::framed::{FRAMED, Reader, Writer};
#[cfg(feature = "json")]
use crate::codec::json;
use crate::codec::layout::{Check, Traced};
use crate::codec::{Bincode, Codec, CodecFault};

/// The codec for a single version of a composite. `AT` indexes the sendable versions when encoding,
/// and the decodable versions when decoding.
pub(super) struct Version<const AT: usize>;

impl<M: Composite, const AT: usize> Codec<M> for Version<AT> {
    const NAME: &'static str = <Bincode as Codec<M>>::NAME;

    fn encode(message: &M, out: &mut Vec<u8>) -> Result<(), CodecFault> {
        encode(message, AT, out, None)
    }

    fn encode_with_check(
        message: &M,
        out: &mut Vec<u8>,
        _: Option<&Traced>,
        check: Check,
    ) -> Result<(), CodecFault> {
        encode(message, AT, out, Some(check))
    }

    fn decode(bytes: &[u8]) -> Result<M, CodecFault> {
        decode_version(AT, bytes)
    }
}

fn encode<M: Composite>(
    message: &M,
    index: usize,
    out: &mut Vec<u8>,
    check: Option<Check>,
) -> Result<(), CodecFault> {
    let start = out.len();
    message.write(part_versions(index, M::PART_VERSIONS), out, check)?;
    let limit = Bincode::MAX_BYTES;
    if out.len() - start > limit { Err(CodecFault::TooLarge { limit }) } else { Ok(()) }
}

pub(super) fn decode_version<M: Composite>(index: usize, bytes: &[u8]) -> Result<M, CodecFault> {
    Values::decode(bytes, &*version::<M>(index)?.read)
}

fn version<M: Composite>(index: usize) -> Result<&'static DecodableVersion<M>, CodecFault> {
    let version = version_cache::<M>().and_then(|cache| cache.versions.get(index));
    version.ok_or_else(|| CodecFault::decode("unknown version of the composite message"))
}

/// The framed codec. `AT` indexes the sendable versions, and the decoder reads all versions.
pub(super) struct Framed<const AT: usize>;

impl<M: Composite, const AT: usize> Codec<M> for Framed<AT> {
    const NAME: &'static str = FRAMED;

    fn encode(message: &M, out: &mut Vec<u8>) -> Result<(), CodecFault> {
        message.write_framed(part_versions(AT, M::PART_VERSIONS), &mut Writer::new(out))
    }

    fn encode_with_check(
        message: &M,
        out: &mut Vec<u8>,
        _: Option<&Traced>,
        check: Check,
    ) -> Result<(), CodecFault> {
        message.write_framed(part_versions(AT, M::PART_VERSIONS), &mut Writer::checking(out, check))
    }

    fn decode(bytes: &[u8]) -> Result<M, CodecFault> {
        Reader::decode(bytes, M::read_framed)
    }
}

/// The decoder for the JSON of the decodable version at index `AT`.
#[cfg(feature = "json")]
pub(super) struct JsonVersion<const AT: usize>;

#[cfg(feature = "json")]
impl<M: Composite, const AT: usize> Codec<M> for JsonVersion<AT> {
    const NAME: &'static str = json::NAME;

    fn encode(_: &M, _: &mut Vec<u8>) -> Result<(), CodecFault> {
        Err(CodecFault::encode("older versions are not encoded in JSON"))
    }

    fn decode(bytes: &[u8]) -> Result<M, CodecFault> {
        decode_json_version(AT, bytes)
    }
}

#[cfg(feature = "json")]
pub(super) fn decode_json_version<M: Composite>(
    index: usize,
    bytes: &[u8],
) -> Result<M, CodecFault> {
    if index == 0 {
        return json::decode(bytes);
    }
    Framed::<0>::decode(&json::to_framed(&version::<M>(index)?.shape, bytes)?)
}
