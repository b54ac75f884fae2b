//! Message encodings: the encoder for a single version and codec of a message type.
//!
//! An encoder is a function pointer with the codec and version erased. A list of encodings can
//! therefore be a constant, and choosing an encoding for a peer does not allocate.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::bincode::{has_omitted, take_omitted};
use super::format::{Descriptor, Evolution, Parts};
use super::framed::FRAMED;
use super::layout::{Check, Traced};
use super::part::Write;
use super::verdicts::Slot;
use super::{Codec, CodecError, CodecFault, RemoteMessage, catch_panic};

/// An encoder for messages of type `M`, for a single manifest and codec.
///
/// [`remote_messages!`](crate::remote_messages) lists the encodings of a type in
/// [`RemoteMessage::ENCODINGS`](super::RemoteMessage::ENCODINGS).
pub struct Encoding<M> {
    descriptor: Descriptor,
    encode: Write<M>,
    /// The checked writer. `None` if there is nothing to check, so that no code is compiled for it.
    pub(super) checked: Option<WriteChecked<M>>,
    /// The encoder for this version of the message as a part of a composite.
    part: Option<Write<M>>,
    /// The checked writer for an older version as a part of a composite.
    pub(super) checked_part: Option<WriteChecked<M>>,
}

/// A function like [`Codec::encode_with_check`].
pub(super) type WriteChecked<M> =
    fn(&M, &mut Vec<u8>, Option<&Traced>, Check) -> Result<(), CodecFault>;

/// A predicate that returns whether a peer accepts a given codec, manifest and schema hash.
pub(crate) type Accepts<'a> = &'a dyn Fn(&str, &str, Option<u64>) -> bool;
/// A predicate that returns whether a peer accepts all parts of a composite.
#[doc(hidden)]
pub type AreTaken = fn(Accepts<'_>) -> bool;

impl<M: 'static> Encoding<M> {
    /// Creates an encoding of `M` itself, without version conversion, in the codec `C`.
    #[must_use]
    pub const fn new<C: Codec<M>>(manifest: &'static str, schema: Option<u64>) -> Self {
        let part = match C::PART {
            Some(part) => Some(part.write),
            None => None,
        };
        let descriptor = Descriptor::new::<M, C>(manifest).with_schema(schema);
        let checked: WriteChecked<M> = C::encode_with_check;
        let checked = if descriptor.needs_layout() { Some(checked) } else { None };
        Self { descriptor, encode: C::encode, checked, part, checked_part: None }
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
                None => Err(CodecFault::encode(NO_PARTS)),
            }),
            None => None,
        };
        let mut descriptor = Descriptor::new::<O, C>(manifest);
        descriptor.is_older = true;
        let checked: WriteChecked<M> = |message, out, traced, check| {
            C::encode_with_check(&O::from(message), out, traced, check)
        };
        let checked = if descriptor.needs_layout() { Some(checked) } else { None };
        let checked_part: WriteChecked<M> = |message, out, traced, check| match C::PART {
            Some(part) => (part.write_checked)(&O::from(message), out, traced, check),
            None => Err(CodecFault::encode(NO_PARTS)),
        };
        let checked_part = if part.is_some() { Some(checked_part) } else { None };
        Self { descriptor, encode, checked, part, checked_part }
    }

    /// Sets the declarations about changes of the type.
    #[doc(hidden)]
    #[must_use]
    pub const fn evolving(mut self, evolution: Evolution) -> Self {
        self.descriptor.evolution = evolution;
        self
    }

    /// Marks this encoding as the encoding of a composite.
    pub(super) const fn into_composite(mut self, parts: Parts, checked: WriteChecked<M>) -> Self {
        self.descriptor.parts = Some(parts);
        Self { part: Some(self.encode), checked: Some(checked), ..self }
    }

    /// Marks this encoding as the framed encoding of a composite, which cannot be a bincode part.
    pub(super) const fn into_framed(self, parts: Parts, checked: WriteChecked<M>) -> Self {
        Self { part: None, ..self.into_composite(parts, checked) }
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

    /// Returns the name of the codec.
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
    /// and conversion code. Unlike a node, this method does not check that the type reads the bytes
    /// back as the same value.
    ///
    /// # Errors
    /// Returns `CodecError` if the codec cannot represent the message or the type's code panics.
    /// `out` is then left unchanged.
    #[inline]
    pub fn encode(&self, message: &M, out: &mut Vec<u8>) -> Result<(), CodecError> {
        self.guarded(out, |out| (self.encode)(message, out))
    }

    /// Like [`encode`](Self::encode), but refuses a value that its own type would misread.
    pub(super) fn encode_checked(
        &self,
        message: &M,
        out: &mut Vec<u8>,
        check: Check,
    ) -> Result<(), CodecError> {
        let Some(checked) = self.checked else { return self.encode(message, out) };
        self.guarded(out, |out| checked(message, out, self.descriptor.layout_to_write()?, check))
    }

    #[inline(always)]
    fn guarded(
        &self,
        out: &mut Vec<u8>,
        write: impl FnOnce(&mut Vec<u8>) -> Result<(), CodecFault>,
    ) -> Result<(), CodecError> {
        let start = out.len();
        catch_panic(|| write(out)).map_err(|fault| {
            out.truncate(start);
            CodecError { manifest: self.manifest(), codec: self.codec(), fault }
        })
    }
}

impl<M: RemoteMessage> Encoding<M> {
    /// Encodes a message for a link into the empty buffer `out`, and refuses a value that its own
    /// type would misread. A type whose samples have passed is checked only if it omits a field.
    #[doc(hidden)]
    #[inline(always)]
    pub fn encode_sent(&self, message: &M, out: &mut Vec<u8>) -> Result<(), CodecError> {
        debug_assert!(out.is_empty());
        if const { Slot::of(M::MANIFEST) }.is_trusted(self.verdict_key()) {
            // The box keeps the result in a register.
            let encode = || (self.encode)(message, out).map_err(Box::new);
            match catch_unwind(AssertUnwindSafe(encode)) {
                Ok(Ok(())) if !has_omitted() => return Ok(()),
                Ok(Ok(())) => {}
                Ok(Err(fault)) => return Err(self.fail(*fault, out)),
                Err(_) => return Err(self.fail(CodecFault::Panicked, out)),
            }
        }
        self.encode_doubtful(message, out)
    }

    /// Identifies the code that writes and reads the type. The address of the encoding would not
    /// do, because each use of a constant may have its own copy.
    #[inline(always)]
    fn verdict_key(&self) -> usize {
        self.checked.map_or(0, |checked| checked as usize)
    }

    #[cold]
    fn fail(&self, fault: CodecFault, out: &mut Vec<u8>) -> CodecError {
        out.clear();
        self.descriptor.error(fault)
    }

    #[cold]
    #[inline(never)]
    fn encode_doubtful(&self, message: &M, out: &mut Vec<u8>) -> Result<(), CodecError> {
        let slot = const { Slot::of(M::MANIFEST) };
        let decide = || needs_no_check(&self.descriptor);
        if !take_omitted() && slot.is_trusted_or(self.verdict_key(), &decide) {
            self.encode(message, out)?;
            if !take_omitted() {
                return Ok(());
            }
        }
        out.clear();
        self.encode_checked(message, out, Check::SENT)
    }
}

/// Returns whether the checked writer would accept every value that omits no field.
fn needs_no_check(descriptor: &Descriptor) -> bool {
    // Without frames, a composite writes even those parts in bincode that prefer another codec.
    let is_described = |part: &Descriptor| [FRAMED, part.codec].contains(&descriptor.codec);
    descriptor.layout_to_write().is_ok_and(|traced| traced.is_none_or(Traced::passes_samples))
        && descriptor.part_descriptors().iter().all(|it| is_described(it) && needs_no_check(it))
}

impl<M> fmt::Debug for Encoding<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Encoding({}:{})", self.descriptor.codec, self.descriptor.manifest)
    }
}

const NO_PARTS: &str = "the format does not support composite messages";
