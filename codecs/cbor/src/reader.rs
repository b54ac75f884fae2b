//! Lenient CBOR deserializer, which accepts the different representations that other encoders
//! choose for the same value.
//!
//! `minicbor_serde` decodes scalar values. This module decides which representations are valid for
//! a type. The module also traverses lists, maps and enums itself, so that the same rules apply to
//! nested values.

use minicbor_serde::error::DecodeError;
use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess, VariantAccess, Visitor,
};

type Result<T> = std::result::Result<T, DecodeError>;

/// A deserializer over the remaining input.
pub(crate) struct Reader<'de>(minicbor_serde::Deserializer<'de>);

impl<'de> Reader<'de> {
    pub(crate) fn new(bytes: &'de [u8]) -> Self {
        Self(minicbor_serde::Deserializer::new(bytes))
    }

    /// Returns the number of bytes consumed so far.
    pub(crate) fn position(&self) -> usize {
        self.0.decoder().position()
    }

    /// Peeks at the initial byte of the next value, which identifies the value's type.
    #[inline]
    fn peek(&self) -> Option<u8> {
        self.0.decoder().input().get(self.position()).copied()
    }

    /// Reads any number as a float. An integer or a bignum is rounded to the nearest float.
    #[inline]
    fn read_float(&mut self) -> Result<f64> {
        Ok(match self.peek() {
            Some(INTEGER..=NEGATIVE_64 | BIGNUM..=NEGATIVE_BIGNUM) => {
                self.0.decoder_mut().i128()? as f64
            }
            _ => self.0.decoder_mut().f64()?,
        })
    }
}

/// Delegates the methods to `minicbor_serde`, except that a value whose initial byte matches
/// `$bytes` is handled by `$other`.
macro_rules! forward_scalars {
    ($($method:ident)*, except $bytes:pat => $other:ident) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            match self.peek() {
                Some($bytes) => self.$other(visitor),
                _ => self.0.$method(visitor),
            }
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = DecodeError;

    // The caller decides whether a float stands for an integer.
    forward_scalars! {
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128,
        except FLOAT_16..=FLOAT_64 => deserialize_f64
    }

    // `deserialize_any` concatenates the chunks of an indefinite-length string.
    forward_scalars! {
        deserialize_str deserialize_string deserialize_bytes deserialize_byte_buf
        deserialize_identifier deserialize_bool deserialize_char deserialize_unit
        deserialize_ignored_any,
        except INDEFINITE_BYTES | INDEFINITE_TEXT => deserialize_any
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.peek() {
            Some(LIST..=INDEFINITE_LIST) => self.deserialize_seq(visitor),
            Some(MAP..=INDEFINITE_MAP) => self.deserialize_map(visitor),
            Some(UNDEFINED) => self.deserialize_option(visitor),
            _ => self.0.deserialize_any(visitor),
        }
    }

    #[inline]
    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.deserialize_f64(visitor)
    }

    #[inline]
    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_f64(self.read_float()?)
    }

    #[inline]
    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.peek() {
            Some(NULL | UNDEFINED) => {
                self.0.decoder_mut().skip()?;
                visitor.visit_none()
            }
            _ => visitor.visit_some(self),
        }
    }

    #[inline]
    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    #[inline]
    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let remaining = self.0.decoder_mut().array()?;
        let mut items = Items { reader: self, remaining };
        let value = visitor.visit_seq(&mut items)?;
        items.end()?;
        Ok(value)
    }

    #[inline]
    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    #[inline]
    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let remaining = self.0.decoder_mut().map()?;
        let mut items = Items { reader: self, remaining };
        let value = visitor.visit_map(&mut items)?;
        items.end()?;
        Ok(value)
    }

    #[inline]
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        self.deserialize_map(visitor)
    }

    #[inline]
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        let has_content = matches!(self.peek(), Some(MAP..=INDEFINITE_MAP));
        let remaining = if has_content { self.0.decoder_mut().map()? } else { Some(1) };
        let mut items = Items { reader: self, remaining };
        if items.advance_or_end() {
            return Err(Error::custom("missing enum variant name"));
        }
        visitor.visit_enum(Variant { items, has_content })
    }

    #[inline]
    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value> {
        self.deserialize_unit(visitor)
    }

    serde::forward_to_deserialize_any! { tuple_struct }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// Sequential access to the items of a list or map.
struct Items<'a, 'de> {
    reader: &'a mut Reader<'de>,
    /// The number of remaining items, or `None` for an indefinite-length list or map, which ends
    /// with a break marker.
    remaining: Option<u64>,
}

impl Items<'_, '_> {
    /// Returns whether the collection has ended. If not, counts the next item as consumed.
    #[inline]
    fn advance_or_end(&mut self) -> bool {
        if self.remaining.is_none() && self.reader.peek() == Some(BREAK) {
            let after_break = self.reader.position() + 1;
            self.reader.0.decoder_mut().set_position(after_break);
            self.remaining = Some(0);
        }
        let has_ended = self.remaining == Some(0);
        self.remaining = self.remaining.map(|remaining| remaining.saturating_sub(1));
        has_ended
    }

    /// Checks that the visitor has consumed every item.
    #[inline]
    fn end(&mut self) -> Result<()> {
        if self.advance_or_end() {
            Ok(())
        } else {
            Err(Error::custom("more items than the type expects"))
        }
    }
}

impl<'de> SeqAccess<'de> for Items<'_, 'de> {
    type Error = DecodeError;

    #[inline]
    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        if self.advance_or_end() { Ok(None) } else { seed.deserialize(&mut *self.reader).map(Some) }
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        self.remaining.and_then(|remaining| remaining.try_into().ok())
    }
}

impl<'de> MapAccess<'de> for Items<'_, 'de> {
    type Error = DecodeError;

    #[inline]
    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        self.next_element_seed(seed)
    }

    #[inline]
    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        seed.deserialize(&mut *self.reader)
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        SeqAccess::size_hint(self)
    }
}

/// An enum variant, encoded either as the name alone or as a map from the name to the content.
struct Variant<'a, 'de> {
    items: Items<'a, 'de>,
    has_content: bool,
}

impl<'de> Variant<'_, 'de> {
    #[inline]
    fn content<T>(mut self, read: impl FnOnce(&mut Reader<'de>) -> Result<T>) -> Result<T> {
        if !self.has_content {
            return Err(Error::custom("missing content for enum variant"));
        }
        let content = read(self.items.reader)?;
        self.items.end()?;
        Ok(content)
    }
}

impl<'de> EnumAccess<'de> for Variant<'_, 'de> {
    type Error = DecodeError;
    type Variant = Self;

    #[inline]
    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self)> {
        let name = seed.deserialize(&mut *self.items.reader)?;
        Ok((name, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_, 'de> {
    type Error = DecodeError;

    #[inline]
    fn unit_variant(self) -> Result<()> {
        if self.has_content {
            Err(Error::custom("unexpected content for unit variant"))
        } else {
            Ok(())
        }
    }

    #[inline]
    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value> {
        self.content(|reader| seed.deserialize(reader))
    }

    #[inline]
    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.content(|reader| reader.deserialize_seq(visitor))
    }

    #[inline]
    fn struct_variant<V: Visitor<'de>>(
        self,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        self.content(|reader| reader.deserialize_map(visitor))
    }
}

// Initial bytes of CBOR values (RFC 8949, appendix B). `INDEFINITE_*` marks an indefinite-length
// value, which ends with `BREAK`.
const INTEGER: u8 = 0x00;
const NEGATIVE_64: u8 = 0x3b;
const INDEFINITE_BYTES: u8 = 0x5f;
const INDEFINITE_TEXT: u8 = 0x7f;
const LIST: u8 = 0x80;
const INDEFINITE_LIST: u8 = 0x9f;
const MAP: u8 = 0xa0;
const INDEFINITE_MAP: u8 = 0xbf;
const BIGNUM: u8 = 0xc2;
const NEGATIVE_BIGNUM: u8 = 0xc3;
const NULL: u8 = 0xf6;
const UNDEFINED: u8 = 0xf7;
const FLOAT_16: u8 = 0xf9;
const FLOAT_64: u8 = 0xfb;
const BREAK: u8 = 0xff;
