//! Message encodings: the encoder for a single version and format of a message type.
//!
//! An encoder is a function pointer with the format and version erased. A list of encodings can
//! therefore be a constant, and choosing an encoding for a peer does not allocate.

use std::fmt;

use super::part::Write;
use super::{Codec, CodecError, CodecFault, catch_panic};

/// An encoder for messages of type `M`, for a single manifest and format.
///
/// [`remote_messages!`](crate::remote_messages) lists the encodings of a type in
/// [`RemoteMessage::ENCODINGS`](super::RemoteMessage::ENCODINGS).
pub struct Encoding<M> {
    manifest: &'static str,
    codec: &'static str,
    schema: Option<u64>,
    encode: Write<M>,
    /// The encoder for this version of the message as a part of a composite.
    part: Option<Write<M>>,
    /// For a composite, the check whether a peer accepts all parts.
    parts_accepted: Option<AreTaken>,
}

/// A predicate that returns whether a peer accepts a given format, manifest and schema hash.
pub(crate) type Accepts<'a> = &'a dyn Fn(&str, &str, Option<u64>) -> bool;
/// A predicate that returns whether a peer accepts all parts of a composite.
#[doc(hidden)]
pub type AreTaken = fn(Accepts<'_>) -> bool;

impl<M: 'static> Encoding<M> {
    /// Creates an encoding of `M` itself, without version conversion, in the format `C`.
    #[must_use]
    pub const fn new<C: Codec<M>>(manifest: &'static str, schema: Option<u64>) -> Self {
        let part = match C::PART {
            Some(part) => Some(part.write),
            None => None,
        };
        Self { manifest, codec: C::NAME, schema, encode: C::encode, part, parts_accepted: None }
    }

    /// Creates an encoding that converts the message to the older version `O` before encoding.
    ///
    /// The conversion takes a reference, because a tell borrows its message.
    #[must_use]
    pub const fn older<O, C>(manifest: &'static str) -> Self
    where
        O: for<'a> From<&'a M>,
        C: Codec<O>,
    {
        let encode = |message: &M, out: &mut Vec<u8>| C::encode(&O::from(message), out);
        let part: Option<Write<M>> = match C::PART {
            Some(_) => Some(|message, out| match C::PART {
                Some(part) => (part.write)(&O::from(message), out),
                None => Err(CodecFault::encode("the format does not support composite messages")),
            }),
            None => None,
        };
        Self { manifest, codec: C::NAME, schema: None, encode, part, parts_accepted: None }
    }

    /// Marks this encoding as the encoding of a composite.
    pub(super) const fn into_composite(self, parts_accepted: AreTaken) -> Self {
        let Self { manifest, codec, schema, encode, .. } = self;
        let part = Some(encode);
        let parts_accepted = Some(parts_accepted);
        Self { manifest, codec, schema, encode, part, parts_accepted }
    }

    /// Marks this encoding as the framed encoding of a composite, which cannot be a bincode part.
    pub(super) const fn into_framed(self, parts_accepted: AreTaken) -> Self {
        Self { part: None, ..self.into_composite(parts_accepted) }
    }

    /// Returns the encoder for the message as a part of a composite.
    pub(super) const fn part(&self) -> Option<Write<M>> {
        self.part
    }

    /// Returns the acceptance check of a composite, or `None` for other messages. Peers do not list
    /// the names of composites, so the parts must be checked instead.
    #[doc(hidden)]
    pub fn are_taken(&self) -> Option<AreTaken> {
        self.parts_accepted
    }

    /// Returns whether a peer accepts this encoding. `accepts` reports whether the peer accepts a
    /// given name.
    pub(super) fn is_accepted(&self, accepts: Accepts<'_>) -> bool {
        match self.parts_accepted {
            Some(parts_accepted) => parts_accepted(accepts),
            None => accepts(self.codec, self.manifest, self.schema),
        }
    }

    /// Returns the manifest, by which peers look up the decoder.
    #[must_use]
    pub const fn manifest(&self) -> &'static str {
        self.manifest
    }

    /// Returns the name of the format.
    #[must_use]
    pub const fn codec(&self) -> &'static str {
        self.codec
    }

    /// Returns the schema hash. If the hash is `None`, the registry's hash for the manifest
    /// applies, or no hash is compared.
    #[must_use]
    pub const fn schema(&self) -> Option<u64> {
        self.schema
    }

    /// Encodes `message` and appends the bytes to `out`. Catches panics in the type's serialization
    /// and conversion code.
    ///
    /// # Errors
    /// Returns `CodecError` if the format cannot represent the message or the type's code panics.
    /// `out` is then left unchanged.
    #[inline]
    pub fn encode(&self, message: &M, out: &mut Vec<u8>) -> Result<(), CodecError> {
        let start = out.len();
        catch_panic(|| (self.encode)(message, out)).map_err(|fault| {
            out.truncate(start);
            CodecError { manifest: self.manifest, codec: self.codec, fault }
        })
    }
}

impl<M> fmt::Debug for Encoding<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Encoding({}:{})", self.codec, self.manifest)
    }
}
