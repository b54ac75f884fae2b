//! The default codec, which joins the bincode reader and writer with the layouts of types.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::bincode::{MAX_BYTES, Values, append};
use super::layout::{Check, Traceable, Traced};
use super::{Codec, CodecFault, Part};

/// The bincode 2 codec: little-endian, with variable-length integers and messages of up to 64 MiB.
///
/// Bincode is the default codec, intended for Rust programs that share their message types. Few
/// libraries exist for other languages.
///
/// The codec is compact and fast, because it contains no names. Links and stores describe each
/// type's layout once instead, so a build with a changed type reads a value by name or refuses it.
/// The serde attributes `flatten`, `tag`, `untagged` and `skip_serializing_if`, and `skip` on any
/// but the last variants, require a self-describing codec. A node refuses to send or store a
/// value that its own type would read as another value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bincode;

impl Bincode {
    /// The maximum size of an encoded message in bytes (64 MiB), for both encoding and decoding.
    pub const MAX_BYTES: usize = MAX_BYTES;
}

impl<M: Serialize + DeserializeOwned> Codec<M> for Bincode {
    const NAME: &'static str = "bincode";
    const PART: Option<Part<M>> = Some(Part::of_serde());
    const LAYOUT: Option<Traceable> = Some(Traceable::of::<M>());

    #[inline]
    fn encode(message: &M, out: &mut Vec<u8>) -> Result<(), CodecFault> {
        append(message, out, Self::MAX_BYTES)
    }

    #[inline]
    fn decode(bytes: &[u8]) -> Result<M, CodecFault> {
        Values::decode(bytes, |values| values.read())
    }

    fn encode_checked(message: &M, out: &mut Vec<u8>, traced: &Traced) -> Result<(), CodecFault> {
        Check::STORED.append(message, out, Some(traced))
    }

    fn encode_with_check(
        message: &M,
        out: &mut Vec<u8>,
        traced: Option<&Traced>,
        check: Check,
    ) -> Result<(), CodecFault> {
        check.append(message, out, traced)
    }
}
