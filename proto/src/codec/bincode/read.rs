//! Bincode deserializer, compatible with bincode 2 in its standard configuration. `write.rs`
//! documents the format.
//!
//! The deserializer enforces no limits itself, and relies on a
//! [`Guard`](crate::codec::guard::Guard) between the deserializer and the message type. The
//! deserializer never allocates, because the guard requests strings and bytes in borrowed form.

use std::fmt;

use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error, IntoDeserializer, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};

use super::{U16, U32, U64, U128};

/// A deserializer that consumes a byte slice from the front.
pub(super) struct Reader<'de> {
    pub(super) left: &'de [u8],
    /// The format-level cause of the decoding error, if known.
    pub(super) flaw: Option<Flaw>,
}

/// A format-level cause of a decoding error: truncated input or an unsupported type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    /// The input is truncated, and this many more bytes were expected.
    Ends(usize),
    /// The type requires a self-describing format.
    NeedsNames,
}

/// A decoding error. The error is zero-sized to keep the result of each field small; the cause is
/// recorded in the [`Reader`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::codec) struct Unread;

impl<'de> Reader<'de> {
    pub(super) fn new(bytes: &'de [u8]) -> Self {
        Self { left: bytes, flaw: None }
    }

    #[inline]
    fn take(&mut self, bytes: usize) -> Result<&'de [u8], Unread> {
        match self.left.split_at_checked(bytes) {
            Some((taken, left)) => {
                self.left = left;
                Ok(taken)
            }
            None => Err(self.ends(bytes)),
        }
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Unread> {
        match self.left.split_first_chunk() {
            Some((taken, left)) => {
                self.left = left;
                Ok(*taken)
            }
            None => Err(self.ends(N)),
        }
    }

    /// Reads a variable-length integer. `largest` is the prefix of the widest permitted form.
    #[inline]
    fn number(&mut self, largest: u8) -> Result<u64, Unread> {
        let [first] = self.array()?;
        match first {
            0..U16 => Ok(first.into()),
            _ if first > largest => Err(Unread),
            U16 => Ok(u16::from_le_bytes(self.array()?).into()),
            U32 => Ok(u32::from_le_bytes(self.array()?).into()),
            _ => Ok(u64::from_le_bytes(self.array()?)),
        }
    }

    #[inline]
    fn length(&mut self) -> Result<usize, Unread> {
        usize::try_from(self.number(U64)?).map_err(|_| Unread)
    }

    fn large_number(&mut self) -> Result<u128, Unread> {
        match self.left.first() {
            Some(&U128) => {
                let [_] = self.array()?;
                Ok(u128::from_le_bytes(self.array()?))
            }
            _ => self.number(U64).map(u128::from),
        }
    }

    fn letter(&mut self) -> Result<char, Unread> {
        let bytes = match self.left.first() {
            None | Some(0..0x80) => 1,
            Some(0xc2..0xe0) => 2,
            Some(0xe0..0xf0) => 3,
            Some(0xf0..0xf5) => 4,
            Some(_) => return Err(Unread),
        };
        let letter = std::str::from_utf8(self.take(bytes)?).map_err(|_| Unread)?;
        letter.chars().next().ok_or(Unread)
    }

    #[cold]
    fn ends(&mut self, wanted: usize) -> Unread {
        self.flaw = Some(Flaw::Ends(wanted - self.left.len()));
        Unread
    }

    #[cold]
    fn needs_names<T>(&mut self) -> Result<T, Unread> {
        self.flaw = Some(Flaw::NeedsNames);
        Err(Unread)
    }
}

/// Decodes a zigzag-encoded integer: 0, 1, 2, 3, 4, … become 0, -1, 1, -2, 2, …
#[inline]
fn unfolded(number: u64) -> i64 {
    (number >> 1) as i64 ^ -((number & 1) as i64)
}

macro_rules! as_number {
    ($($method:ident, $visit:ident: $type:ty, $largest:ident, $convert:expr;)*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unread> {
            let convert: fn(u64) -> $type = $convert;
            visitor.$visit(convert(self.number($largest)?))
        }
    )*};
}

macro_rules! in_memory {
    ($($method:ident, $visit:ident: $type:ty;)*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unread> {
            visitor.$visit(<$type>::from_le_bytes(self.array()?))
        }
    )*};
}

#[allow(clippy::cast_possible_truncation, reason = "the first byte says how large they are")]
impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = Unread;

    as_number! {
        deserialize_u16, visit_u16: u16, U16, |it| it as u16;
        deserialize_u32, visit_u32: u32, U32, |it| it as u32;
        deserialize_u64, visit_u64: u64, U64, |it| it;
        deserialize_i16, visit_i16: i16, U16, |it| unfolded(it) as i16;
        deserialize_i32, visit_i32: i32, U32, |it| unfolded(it) as i32;
        deserialize_i64, visit_i64: i64, U64, |it| unfolded(it);
    }
    in_memory! {
        deserialize_u8, visit_u8: u8;
        deserialize_i8, visit_i8: i8;
        deserialize_f32, visit_f32: f32;
        deserialize_f64, visit_f64: f64;
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unread> {
        visitor.visit_u128(self.large_number()?)
    }

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unread> {
        let number = self.large_number()?;
        visitor.visit_i128((number >> 1) as i128 ^ -((number & 1) as i128))
    }

    #[inline]
    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unread> {
        match self.array()? {
            [0] => visitor.visit_bool(false),
            [1] => visitor.visit_bool(true),
            [_] => Err(Unread),
        }
    }

    fn deserialize_char<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unread> {
        visitor.visit_char(self.letter()?)
    }

    #[inline]
    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unread> {
        let length = self.length()?;
        let text = std::str::from_utf8(self.take(length)?).map_err(|_| Unread)?;
        visitor.visit_borrowed_str(text)
    }

    #[inline]
    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unread> {
        self.deserialize_str(visitor)
    }

    #[inline]
    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unread> {
        let length = self.length()?;
        visitor.visit_borrowed_bytes(self.take(length)?)
    }

    #[inline]
    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unread> {
        self.deserialize_bytes(visitor)
    }

    #[inline]
    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unread> {
        match self.array()? {
            [0] => visitor.visit_none(),
            [1] => visitor.visit_some(self),
            [_] => Err(Unread),
        }
    }

    #[inline]
    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unread> {
        visitor.visit_unit()
    }

    #[inline]
    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Unread> {
        visitor.visit_unit()
    }

    #[inline]
    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Unread> {
        visitor.visit_newtype_struct(self)
    }

    #[inline]
    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unread> {
        let length = self.length()?;
        self.deserialize_tuple(length, visitor)
    }

    #[inline]
    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        left: usize,
        visitor: V,
    ) -> Result<V::Value, Unread> {
        visitor.visit_seq(Parts { reader: self, left })
    }

    #[inline]
    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Unread> {
        self.deserialize_tuple(length, visitor)
    }

    #[inline]
    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unread> {
        let left = self.length()?;
        visitor.visit_map(Parts { reader: self, left })
    }

    #[inline]
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Unread> {
        self.deserialize_tuple(fields.len(), visitor)
    }

    #[inline]
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Unread> {
        visitor.visit_enum(self)
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Unread> {
        self.needs_names()
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Unread> {
        self.needs_names()
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Unread> {
        self.needs_names()
    }

    #[inline]
    fn is_human_readable(&self) -> bool {
        false
    }
}

/// Access to the remaining elements or fields of a compound value.
struct Parts<'a, 'de> {
    reader: &'a mut Reader<'de>,
    left: usize,
}

impl<'de> SeqAccess<'de> for Parts<'_, 'de> {
    type Error = Unread;

    #[inline]
    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Unread> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;
        seed.deserialize(&mut *self.reader).map(Some)
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        Some(self.left)
    }
}

impl<'de> MapAccess<'de> for Parts<'_, 'de> {
    type Error = Unread;

    #[inline]
    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Unread> {
        self.next_element_seed(seed)
    }

    #[inline]
    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Unread> {
        seed.deserialize(&mut *self.reader)
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        Some(self.left)
    }
}

impl<'de> EnumAccess<'de> for &mut Reader<'de> {
    type Error = Unread;
    type Variant = Self;

    #[inline]
    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Unread> {
        let variant = u32::try_from(self.number(U32)?).map_err(|_| Unread)?;
        let variant: serde::de::value::U32Deserializer<Unread> = variant.into_deserializer();
        Ok((seed.deserialize(variant)?, self))
    }
}

impl<'de> VariantAccess<'de> for &mut Reader<'de> {
    type Error = Unread;

    #[inline]
    fn unit_variant(self) -> Result<(), Unread> {
        Ok(())
    }

    #[inline]
    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Unread> {
        seed.deserialize(self)
    }

    #[inline]
    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Unread> {
        self.deserialize_tuple(length, visitor)
    }

    #[inline]
    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Unread> {
        self.deserialize_tuple(fields.len(), visitor)
    }
}

impl Error for Unread {
    /// Discards the type's error message, which may quote the payload.
    #[cold]
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self
    }
}

impl fmt::Display for Unread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("it cannot be read")
    }
}

impl std::error::Error for Unread {}
