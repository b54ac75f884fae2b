//! The framed codec of composites, in which each part is encoded with the codec of its own type.
//!
//! ```text
//! Result  0, part | 1, part
//! Option  0       | 1, part
//! Vec     count (u32), parts
//! part    length of the wire name (u8), wire name, length (u32), bytes
//!         | 0, length (u32), bytes     the wire name is that of the previous part
//!         | 255, composite             a nested composite that is framed too
//! ```
//!
//! Numbers are little-endian. The parts name their versions, so a single decoder reads every
//! version of a composite.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::composite::{self, MadeOf};
use super::guard::{Budget, with_share};
use super::layout::Check;
use super::macros::Linked;
use super::shape::Shape;
use super::{Bincode, Codec, CodecEntry, CodecFault, RemoteMessage};

/// The name of the framed codec on the wire.
#[doc(hidden)]
pub const FRAMED: &str = "parts";

/// Appends the parts of a composite to a buffer.
pub(super) struct Writer<'a> {
    out: &'a mut Vec<u8>,
    /// The codec and the manifest of the previous part.
    previous: (&'a str, &'a str),
    check: Option<Check>,
}

/// Reads the parts of a composite, which share the decoding budget of the whole input.
pub(super) struct Reader<'a> {
    rest: &'a [u8],
    input_len: usize,
    /// The wire name of the previous part.
    previous: &'a str,
    /// The number of bytes that the elements of lists may still take.
    memory: usize,
}

impl<'a> Writer<'a> {
    pub(super) fn new(out: &'a mut Vec<u8>) -> Self {
        Self { out, previous: ("", ""), check: None }
    }

    /// Creates a writer that checks each part.
    pub(super) fn checking(out: &'a mut Vec<u8>, check: Check) -> Self {
        Self { check: Some(check.for_frame()), ..Self::new(out) }
    }

    pub(super) fn flag(&mut self, flag: bool) {
        self.out.push(u8::from(flag));
    }

    pub(super) fn count(&mut self, count: usize) -> Result<(), CodecFault> {
        self.out.extend(length_bytes(count)?);
        Ok(())
    }

    /// Appends a part in the preferred codec of the version with this index.
    pub(super) fn part<T: RemoteMessage>(
        &mut self,
        part: &T,
        version: usize,
    ) -> Result<(), CodecFault> {
        if let Some(composite) = T::MADE.filter(MadeOf::is_framed) {
            self.begin_nested();
            return (composite.write_framed)(part, version, self);
        }
        let encoding = T::ENCODINGS.get(version).and_then(|encodings| encodings.first());
        let encoding = encoding.ok_or_else(|| CodecFault::encode("unknown version of a part"))?;
        let check = self.check;
        self.encoded_part((encoding.codec(), encoding.manifest()), |out| {
            let written = match check {
                Some(check) => encoding.encode_checked(part, out, check),
                None => encoding.encode(part, out),
            };
            written.map_err(|error| error.fault)
        })
    }

    pub(super) fn begin_nested(&mut self) {
        self.out.push(NESTED);
    }

    /// Appends a part with this codec and manifest, whose bytes `encode` appends.
    pub(super) fn encoded_part(
        &mut self,
        name: (&'a str, &'a str),
        encode: impl FnOnce(&mut Vec<u8>) -> Result<(), CodecFault>,
    ) -> Result<(), CodecFault> {
        let (codec, manifest) = name;
        if std::mem::replace(&mut self.previous, name) == name {
            self.out.push(SAME_NAME);
        } else {
            let length = u8::try_from(codec.len() + 1 + manifest.len()).ok();
            let length = length.filter(|length| *length != NESTED);
            self.out.push(length.ok_or_else(|| CodecFault::encode("a wire name is too long"))?);
            self.out.extend([codec, ":", manifest].into_iter().flat_map(str::bytes));
        }
        self.out.extend([0; LENGTH_BYTES]);
        let start = self.out.len();
        encode(self.out).map_err(|fault| in_part(fault, codec, manifest))?;
        let length = length_bytes(self.out.len() - start)?;
        self.out[start - LENGTH_BYTES..start].copy_from_slice(&length);
        Ok(())
    }
}

impl<'a> Reader<'a> {
    /// Decodes a composite with `read`, which must consume all of `bytes`.
    pub(super) fn decode<M>(
        bytes: &'a [u8],
        read: impl FnOnce(&mut Self) -> Result<M, CodecFault>,
    ) -> Result<M, CodecFault> {
        let memory = Budget::for_input(bytes.len()).memory;
        let mut reader = Self { rest: bytes, input_len: bytes.len(), previous: "", memory };
        let message = read(&mut reader)?;
        match reader.rest.len() {
            0 => Ok(message),
            extra => Err(CodecFault::Trailing { extra }),
        }
    }

    pub(super) fn flag(&mut self) -> Result<bool, CodecFault> {
        match self.take(1)? {
            [0] => Ok(false),
            [1] => Ok(true),
            _ => Err(self.fault("expected 0 or 1")),
        }
    }

    pub(super) fn list<T: RemoteMessage + Serialize + DeserializeOwned>(
        &mut self,
    ) -> Result<Vec<T>, CodecFault> {
        let mut list = Vec::new();
        for _ in 0..self.length()? {
            let limit = Budget::for_input(self.input_len).memory;
            let remaining = self.memory.checked_sub(size_of::<T>());
            self.memory = remaining.ok_or(CodecFault::TooMuchMemory { limit })?;
            list.push(self.part()?);
        }
        Ok(list)
    }

    pub(super) fn part<T: RemoteMessage + Serialize + DeserializeOwned>(
        &mut self,
    ) -> Result<T, CodecFault> {
        let (name, bytes) = match (self.take(1)?, T::MADE) {
            ([NESTED], Some(composite)) => return (composite.read_framed)(self),
            (first, _) => self.encoded_part(first)?,
        };
        let (codec, manifest) = name.split_once(':').unwrap_or_default();
        let part = with_share(bytes.len(), self.input_len, || decode_part(name, bytes));
        let unknown = || self.fault(&format!("expected a version of `{}`", T::MANIFEST));
        part.ok_or_else(unknown)?.map_err(|fault| in_part(fault, codec, manifest))
    }

    /// Returns the wire name and the bytes of the part whose first byte is `first`.
    fn encoded_part(&mut self, first: &[u8]) -> Result<(&'a str, &'a [u8]), CodecFault> {
        match *first {
            [SAME_NAME] => {}
            [length] if length != NESTED => {
                let name = std::str::from_utf8(self.take(length.into())?);
                self.previous = name.map_err(|_| self.fault("expected a wire name"))?;
            }
            _ => return Err(self.fault("expected a part that is not a composite")),
        }
        let length = self.length()?;
        Ok((self.previous, self.take(length)?))
    }

    /// Copies a composite of the given shape, and passes its bincode parts through `convert`.
    fn copy(
        &mut self,
        shape: &Shape,
        out: &mut Writer<'a>,
        convert: &mut ConvertPart<'_>,
    ) -> Result<(), CodecFault> {
        let (count, part) = match shape {
            Shape::Plain(_) => return Err(self.fault("expected a part that is not a composite")),
            Shape::Vec(part) => {
                let count = self.length()?;
                out.count(count)?;
                (count, part)
            }
            Shape::Option(part) => (self.flag().inspect(|flag| out.flag(*flag))?.into(), part),
            Shape::Result(ok, err) => {
                (1, if self.flag().inspect(|flag| out.flag(*flag))? { err } else { ok })
            }
        };
        for _ in 0..count {
            let first = self.take(1)?;
            if first == [NESTED] {
                out.begin_nested();
                self.copy(part, out, convert)?;
                continue;
            }
            let (name, bytes) = self.encoded_part(first)?;
            let name = name.split_once(':').ok_or_else(|| self.fault("expected a wire name"))?;
            out.encoded_part(name, |out| {
                if name.0 == <Bincode as Codec<()>>::NAME {
                    return convert(part, bytes, out);
                }
                out.extend_from_slice(bytes);
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Returns the first result of `find` for a part of a composite of the given shape.
    fn find<T>(
        &mut self,
        shape: &Shape,
        find: &mut FindInPart<'_, T>,
    ) -> Result<Option<T>, CodecFault> {
        let (count, part) = match shape {
            Shape::Plain(_) => return Err(self.fault("expected a part that is not a composite")),
            Shape::Vec(part) => (self.length()?, part),
            Shape::Option(part) => (self.flag()?.into(), part),
            Shape::Result(ok, err) => (1, if self.flag()? { err } else { ok }),
        };
        for _ in 0..count {
            let found = match self.take(1)? {
                [NESTED] => self.find(part, find)?,
                first => self.encoded_part(first).map(|(name, bytes)| find(name, bytes))?,
            };
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    fn length(&mut self) -> Result<usize, CodecFault> {
        let bytes = self.take(LENGTH_BYTES)?.try_into().unwrap_or_default();
        Ok(usize::try_from(u32::from_le_bytes(bytes)).unwrap_or(usize::MAX))
    }

    fn take(&mut self, count: usize) -> Result<&'a [u8], CodecFault> {
        let split = self.rest.split_at_checked(count);
        let (taken, rest) = split.ok_or_else(|| self.fault("more bytes were expected"))?;
        self.rest = rest;
        Ok(taken)
    }

    fn fault(&self, reason: &str) -> CodecFault {
        CodecFault::Decode(reason.to_owned()).at_byte(self.input_len - self.rest.len())
    }
}

/// A function that appends a converted copy of a bincode part with the given shape.
type ConvertPart<'a> = dyn FnMut(&Shape, &[u8], &mut Vec<u8>) -> Result<(), CodecFault> + 'a;

/// Appends a framed composite to `out`, in which `convert` has replaced each bincode part.
pub(super) fn map_bincode_parts(
    shape: &Shape,
    bytes: &[u8],
    out: &mut Vec<u8>,
    convert: &mut ConvertPart<'_>,
) -> Result<(), CodecFault> {
    Reader::decode(bytes, |reader| reader.copy(shape, &mut Writer::new(out), convert))
}

/// A function that examines a part, given its wire name and its bytes.
type FindInPart<'a, T> = dyn FnMut(&str, &[u8]) -> Option<T> + 'a;

/// Returns the first result of `find` for a part. A malformed composite is left to its decoder.
pub(super) fn find_in_parts<T>(
    shape: &Shape,
    bytes: &[u8],
    find: &mut FindInPart<'_, T>,
) -> Option<T> {
    let mut reader = Reader { rest: bytes, input_len: bytes.len(), previous: "", memory: 0 };
    reader.find(shape, find).ok().flatten()
}

/// Returns the flag of a `Result`, and the wire name and the bytes of its part. A nested composite
/// has no wire name.
pub(super) fn split_result(bytes: &[u8]) -> Option<(bool, Option<&str>, &[u8])> {
    let split = Reader::decode(bytes, |reader| {
        let flag = reader.flag()?;
        match reader.take(1)? {
            [NESTED] => Ok((flag, None, std::mem::take(&mut reader.rest))),
            first => reader.encoded_part(first).map(|(name, part)| (flag, Some(name), part)),
        }
    });
    split.ok()
}

/// Decodes a part. Returns `None` if `wire_name` is not a version and codec of `T`.
fn decode_part<T: RemoteMessage + Serialize + DeserializeOwned>(
    wire_name: &str,
    bytes: &[u8],
) -> Option<Result<T, CodecFault>> {
    let (codec, manifest) = wire_name.split_once(':')?;
    if (codec, manifest) == (T::Codec::NAME, T::MANIFEST) {
        return Some(T::Codec::decode(bytes));
    }
    if T::MADE.is_some() {
        // A framed composite is never a plain part, which bounds the depth of the recursion.
        let decoded = (codec != FRAMED).then(|| composite::decode(wire_name, bytes))??;
        return Some(decoded.map_err(|error| error.fault));
    }
    let entries = LINKED.get(manifest).map_or(&[][..], Vec::as_slice);
    if let Some(entry) = entries.iter().find(|entry| entry.codec() == codec && entry.decodes::<T>())
    {
        return Some(entry.decode(bytes).map_err(|error| error.fault));
    }
    // A stored JSON composite also has its built-in parts in JSON.
    #[cfg(feature = "json")]
    if (codec, manifest) == (super::json::NAME, T::MANIFEST) {
        return Some(super::json::decode(bytes));
    }
    None
}

/// Adds the wire name of a part to the description of its fault.
pub(super) fn in_part(fault: CodecFault, codec: &str, manifest: &str) -> CodecFault {
    let describe = |reason| format!("in `{codec}:{manifest}`: {reason}");
    match fault {
        CodecFault::Encode(reason) => CodecFault::Encode(describe(reason)),
        CodecFault::Decode(reason) => CodecFault::Decode(describe(reason)),
        fault => fault,
    }
}

fn length_bytes(length: usize) -> Result<[u8; LENGTH_BYTES], CodecFault> {
    let length = u32::try_from(length).ok();
    length.map(u32::to_le_bytes).ok_or(CodecFault::TooLarge { limit: Bincode::MAX_BYTES })
}

/// The entries of all tables in the program, by manifest.
pub(super) static LINKED: LazyLock<BTreeMap<&str, Vec<&CodecEntry>>> = LazyLock::new(|| {
    let mut linked = BTreeMap::<_, Vec<_>>::new();
    for entry in inventory::iter::<Linked>().flat_map(|table| (table.0)()) {
        linked.entry(entry.manifest()).or_default().push(entry);
    }
    linked
});

const SAME_NAME: u8 = 0;
const NESTED: u8 = 255;
const LENGTH_BYTES: usize = size_of::<u32>();
