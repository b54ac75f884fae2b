//! Bincode deserializer, compatible with bincode 2 in its standard configuration. `write.rs`
//! documents the encoding.
//!
//! The deserializer enforces no limits itself, and relies on a [`Guard`] between the deserializer
//! and the message type. The guard requests strings and bytes in borrowed form, so the deserializer
//! allocates only for a bulk copy of numbers that are present in the input.

use std::any::TypeId;
use std::fmt;

use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error, IntoDeserializer, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};

use super::{U16, U32, U64, U128, bulk};
use crate::codec::guard::Guard;

/// A deserializer that consumes a byte slice from the front.
pub(in crate::codec) struct Reader<'de> {
    pub(in crate::codec) remaining: &'de [u8],
    /// The cause of the decoding error, if known.
    pub(super) cause: Option<ReadCause>,
    /// The guard to which bulk copies are charged.
    guard: Option<&'de Guard>,
}

/// A cause of a decoding error that the reader itself detects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadCause {
    /// The input is truncated, and this many more bytes were expected.
    Truncated(usize),
    /// The type requires a self-describing format.
    NotSelfDescribing,
}

/// A decoding error. The error is zero-sized to keep the result of each field small; the cause is
/// recorded in the [`Reader`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::codec) struct ReadError;

impl<'de> Reader<'de> {
    pub(in crate::codec) fn new(bytes: &'de [u8]) -> Self {
        Self { remaining: bytes, cause: None, guard: None }
    }

    /// Creates a reader for the seeds of `guard`.
    #[inline]
    pub(super) fn guarded(bytes: &'de [u8], guard: &'de Guard) -> Self {
        Self { remaining: bytes, cause: None, guard: Some(guard) }
    }

    /// Reads a long sequence into a `Vec` of fixed-width numbers, in bulk if possible.
    #[inline(never)]
    fn read_numbers<V: Visitor<'de>>(
        &mut self,
        length: usize,
        width: usize,
        visitor: V,
    ) -> Result<V::Value, ReadError> {
        let is_bulk = self.charge_bulk(length, width, typeid::of::<V>());
        // For an empty sequence, the guard still checks the depth and charges the end.
        let mut list = self.deserialize_tuple(if is_bulk { 0 } else { length }, visitor)?;
        if is_bulk {
            bulk::decode(&mut list, self.take(length * width)?);
        }
        Ok(list)
    }

    /// Charges a sequence to the guard, if the sequence can be copied in bulk for `visitor`.
    fn charge_bulk(&self, length: usize, width: usize, visitor: TypeId) -> bool {
        length.saturating_mul(width) <= self.remaining.len()
            && bulk::is_plain_visitor(visitor)
            && self.guard.is_some_and(|guard| guard.try_charge(length, width))
    }

    #[inline]
    fn take(&mut self, len: usize) -> Result<&'de [u8], ReadError> {
        match self.remaining.split_at_checked(len) {
            Some((taken, remaining)) => {
                self.remaining = remaining;
                Ok(taken)
            }
            None => Err(self.truncated(len)),
        }
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], ReadError> {
        match self.remaining.split_first_chunk() {
            Some((taken, remaining)) => {
                self.remaining = remaining;
                Ok(*taken)
            }
            None => Err(self.truncated(N)),
        }
    }

    /// Reads a variable-length integer. `max_prefix` is the prefix of the widest permitted form.
    #[inline]
    fn read_varint(&mut self, max_prefix: u8) -> Result<u64, ReadError> {
        let [first] = self.array()?;
        match first {
            0..U16 => Ok(first.into()),
            _ if first > max_prefix => Err(ReadError),
            U16 => Ok(u16::from_le_bytes(self.array()?).into()),
            U32 => Ok(u32::from_le_bytes(self.array()?).into()),
            _ => Ok(u64::from_le_bytes(self.array()?)),
        }
    }

    #[inline]
    fn read_length(&mut self) -> Result<usize, ReadError> {
        usize::try_from(self.read_varint(U64)?).map_err(|_| ReadError)
    }

    fn read_varint_128(&mut self) -> Result<u128, ReadError> {
        match self.remaining.first() {
            Some(&U128) => {
                let [_] = self.array()?;
                Ok(u128::from_le_bytes(self.array()?))
            }
            _ => self.read_varint(U64).map(u128::from),
        }
    }

    fn read_char(&mut self) -> Result<char, ReadError> {
        let len = match self.remaining.first() {
            None | Some(0..0x80) => 1,
            Some(0xc2..0xe0) => 2,
            Some(0xe0..0xf0) => 3,
            Some(0xf0..0xf5) => 4,
            Some(_) => return Err(ReadError),
        };
        let text = std::str::from_utf8(self.take(len)?).map_err(|_| ReadError)?;
        text.chars().next().ok_or(ReadError)
    }

    #[cold]
    fn truncated(&mut self, wanted: usize) -> ReadError {
        self.cause = Some(ReadCause::Truncated(wanted - self.remaining.len()));
        ReadError
    }

    #[cold]
    fn not_self_describing<T>(&mut self) -> Result<T, ReadError> {
        self.cause = Some(ReadCause::NotSelfDescribing);
        Err(ReadError)
    }
}

/// Decodes a zigzag-encoded integer: 0, 1, 2, 3, 4, … become 0, -1, 1, -2, 2, …
#[inline]
fn zigzag_decode(number: u64) -> i64 {
    (number >> 1) as i64 ^ -((number & 1) as i64)
}

macro_rules! varint {
    ($($method:ident, $visit:ident: $type:ty, $largest:ident, $convert:expr;)*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
            let convert: fn(u64) -> $type = $convert;
            visitor.$visit(convert(self.read_varint($largest)?))
        }
    )*};
}

macro_rules! fixed_width {
    ($($method:ident, $visit:ident: $type:ty;)*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
            visitor.$visit(<$type>::from_le_bytes(self.array()?))
        }
    )*};
}

#[allow(clippy::cast_possible_truncation, reason = "the prefix byte bounds the width of the value")]
impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = ReadError;

    varint! {
        deserialize_u16, visit_u16: u16, U16, |number| number as u16;
        deserialize_u32, visit_u32: u32, U32, |number| number as u32;
        deserialize_u64, visit_u64: u64, U64, |number| number;
        deserialize_i16, visit_i16: i16, U16, |number| zigzag_decode(number) as i16;
        deserialize_i32, visit_i32: i32, U32, |number| zigzag_decode(number) as i32;
        deserialize_i64, visit_i64: i64, U64, |number| zigzag_decode(number);
    }
    fixed_width! {
        deserialize_u8, visit_u8: u8;
        deserialize_i8, visit_i8: i8;
        deserialize_f32, visit_f32: f32;
        deserialize_f64, visit_f64: f64;
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        visitor.visit_u128(self.read_varint_128()?)
    }

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        let number = self.read_varint_128()?;
        visitor.visit_i128((number >> 1) as i128 ^ -((number & 1) as i128))
    }

    #[inline]
    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        match self.array()? {
            [0] => visitor.visit_bool(false),
            [1] => visitor.visit_bool(true),
            [_] => Err(ReadError),
        }
    }

    fn deserialize_char<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        visitor.visit_char(self.read_char()?)
    }

    #[inline]
    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        let length = self.read_length()?;
        let text = std::str::from_utf8(self.take(length)?).map_err(|_| ReadError)?;
        visitor.visit_borrowed_str(text)
    }

    #[inline]
    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        self.deserialize_str(visitor)
    }

    #[inline]
    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        let length = self.read_length()?;
        visitor.visit_borrowed_bytes(self.take(length)?)
    }

    #[inline]
    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        self.deserialize_bytes(visitor)
    }

    #[inline]
    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        match self.array()? {
            [0] => visitor.visit_none(),
            [1] => visitor.visit_some(self),
            [_] => Err(ReadError),
        }
    }

    #[inline]
    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        visitor.visit_unit()
    }

    #[inline]
    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, ReadError> {
        visitor.visit_unit()
    }

    #[inline]
    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, ReadError> {
        visitor.visit_newtype_struct(self)
    }

    #[inline]
    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        let length = self.read_length()?;
        match bulk::element_width(typeid::of::<V::Value>()) {
            Some(width) if length >= bulk::MIN_LENGTH => self.read_numbers(length, width, visitor),
            _ => self.deserialize_tuple(length, visitor),
        }
    }

    #[inline]
    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        remaining: usize,
        visitor: V,
    ) -> Result<V::Value, ReadError> {
        visitor.visit_seq(CompoundAccess { reader: self, remaining })
    }

    #[inline]
    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, ReadError> {
        self.deserialize_tuple(length, visitor)
    }

    #[inline]
    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        let remaining = self.read_length()?;
        visitor.visit_map(CompoundAccess { reader: self, remaining })
    }

    #[inline]
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ReadError> {
        self.deserialize_tuple(fields.len(), visitor)
    }

    #[inline]
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ReadError> {
        visitor.visit_enum(self)
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, ReadError> {
        self.not_self_describing()
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, _: V) -> Result<V::Value, ReadError> {
        self.not_self_describing()
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, ReadError> {
        self.not_self_describing()
    }

    #[inline]
    fn is_human_readable(&self) -> bool {
        false
    }
}

/// Access to the remaining elements or fields of a compound value.
struct CompoundAccess<'a, 'de> {
    reader: &'a mut Reader<'de>,
    remaining: usize,
}

impl<'de> SeqAccess<'de> for CompoundAccess<'_, 'de> {
    type Error = ReadError;

    #[inline]
    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, ReadError> {
        let Some(remaining) = self.remaining.checked_sub(1) else { return Ok(None) };
        self.remaining = remaining;
        seed.deserialize(&mut *self.reader).map(Some)
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        Some(self.remaining)
    }
}

impl<'de> MapAccess<'de> for CompoundAccess<'_, 'de> {
    type Error = ReadError;

    #[inline]
    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, ReadError> {
        self.next_element_seed(seed)
    }

    #[inline]
    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, ReadError> {
        seed.deserialize(&mut *self.reader)
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        Some(self.remaining)
    }
}

impl<'de> EnumAccess<'de> for &mut Reader<'de> {
    type Error = ReadError;
    type Variant = Self;

    #[inline]
    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), ReadError> {
        let variant = u32::try_from(self.read_varint(U32)?).map_err(|_| ReadError)?;
        let variant: serde::de::value::U32Deserializer<ReadError> = variant.into_deserializer();
        Ok((seed.deserialize(variant)?, self))
    }
}

impl<'de> VariantAccess<'de> for &mut Reader<'de> {
    type Error = ReadError;

    #[inline]
    fn unit_variant(self) -> Result<(), ReadError> {
        Ok(())
    }

    #[inline]
    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, ReadError> {
        seed.deserialize(self)
    }

    #[inline]
    fn tuple_variant<V: Visitor<'de>>(
        self,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, ReadError> {
        self.deserialize_tuple(length, visitor)
    }

    #[inline]
    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ReadError> {
        self.deserialize_tuple(fields.len(), visitor)
    }
}

impl Error for ReadError {
    /// Discards the type's error message, which may quote the payload.
    #[cold]
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self
    }
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("invalid bincode data")
    }
}

impl std::error::Error for ReadError {}
