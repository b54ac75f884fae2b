//! Message encodings: the encoder for a single version and format of a message type.
//!
//! An encoder is a function pointer with the format and version erased. A list of encodings can
//! therefore be a constant, and choosing an encoding for a peer does not allocate.

use std::fmt;

use super::format::{Descriptor, Evolution, Parts};
use super::part::Write;
use super::{Codec, CodecError, CodecFault, catch_panic};

/// An encoder for messages of type `M`, for a single manifest and format.
///
/// [`remote_messages!`](crate::remote_messages) lists the encodings of a type in
/// [`RemoteMessage::ENCODINGS`](super::RemoteMessage::ENCODINGS).
pub struct Encoding<M> {
    descriptor: Descriptor,
    encode: Write<M>,
    /// The encoder for this version of the message as a part of a composite.
    part: Option<Write<M>>,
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
        let descriptor = Descriptor::new::<M, C>(manifest).with_schema(schema);
        Self { descriptor, encode: C::encode, part }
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
        let mut descriptor = Descriptor::new::<O, C>(manifest);
        descriptor.is_older = true;
        Self { descriptor, encode, part }
    }

    /// Sets the declarations about changes of the type.
    #[doc(hidden)]
    #[must_use]
    pub const fn evolving(mut self, evolution: Evolution) -> Self {
        self.descriptor.evolution = evolution;
        self
    }

    /// Marks this encoding as the encoding of a composite.
    pub(super) const fn into_composite(mut self, parts: Parts) -> Self {
        self.descriptor.parts = Some(parts);
        Self { part: Some(self.encode), ..self }
    }

    /// Marks this encoding as the framed encoding of a composite, which cannot be a bincode part.
    pub(super) const fn into_framed(self, parts: Parts) -> Self {
        Self { part: None, ..self.into_composite(parts) }
    }

    /// Returns the encoder for the message as a part of a composite.
    pub(super) const fn part(&self) -> Option<Write<M>> {
        self.part
    }

    /// Returns the acceptance check of a composite, or `None` for other messages. Peers do not list
    /// the names of composites, so the parts must be checked instead.
    #[doc(hidden)]
    pub fn are_taken(&self) -> Option<AreTaken> {
        self.descriptor.parts_accepted()
    }

    /// Returns the properties that two builds compare.
    #[doc(hidden)]
    pub const fn descriptor(&self) -> &Descriptor {
        &self.descriptor
    }

    /// Returns whether a peer accepts this encoding. `accepts` reports whether the peer accepts a
    /// given name.
    pub(super) fn is_accepted(&self, accepts: Accepts<'_>) -> bool {
        match self.are_taken() {
            Some(parts_accepted) => parts_accepted(accepts),
            None => accepts(self.codec(), self.manifest(), self.schema()),
        }
    }

    /// Returns the manifest, by which peers look up the decoder.
    #[must_use]
    pub const fn manifest(&self) -> &'static str {
        self.descriptor.manifest
    }

    /// Returns the name of the format.
    #[must_use]
    pub const fn codec(&self) -> &'static str {
        self.descriptor.codec
    }

    /// Returns the schema hash. If the hash is `None`, the registry's hash for the manifest
    /// applies, or no hash is compared.
    #[must_use]
    pub const fn schema(&self) -> Option<u64> {
        self.descriptor.schema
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
            CodecError { manifest: self.manifest(), codec: self.codec(), fault }
        })
    }
}

impl<M> fmt::Debug for Encoding<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Encoding({}:{})", self.descriptor.codec, self.descriptor.manifest)
    }
}
