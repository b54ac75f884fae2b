//! The deserializer that applies the rules for numbers to every nested value.

use std::fmt;

use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess, Unexpected,
    VariantAccess, Visitor,
};

use super::wide::WideVisitor;
use super::{Attempt, Reading, Syntax, whole};

/// Wraps a seed, a deserializer or one of its accessors.
pub(super) struct Exact<'a, T> {
    pub(super) inner: T,
    pub(super) attempt: &'a Attempt<'a>,
}

/// Wraps the visitor of a type that has asked for a value of the kind `WANTS`.
struct ExactVisitor<'a, V, const WANTS: u8> {
    visitor: V,
    attempt: &'a Attempt<'a>,
}

const ANY: u8 = 0;
const INTEGER: u8 = 1;
const SINGLE: u8 = 2;
const CONTAINER: u8 = 3;

/// Forwards methods of the wrapped value with a wrapped visitor.
macro_rules! forward_wrapped {
    ($wants:ident: $($method:ident($($name:ident: $type:ty),*))*) => {$(
        #[inline(always)]
        fn $method<V: Visitor<'de>>(
            self, $($name: $type,)* visitor: V
        ) -> Result<V::Value, Self::Error> {
            let Self { inner, attempt } = self;
            inner.$method($($name,)* ExactVisitor::<V, $wants> { visitor, attempt })
        }
    )*};
}

/// Forwards the methods for values to which no rule applies.
macro_rules! forward_plain {
    ($($method:ident($($name:ident: $type:ty)?))*) => {$(
        #[inline(always)]
        fn $method<V: Visitor<'de>>(
            self, $($name: $type,)? visitor: V
        ) -> Result<V::Value, D::Error> {
            self.inner.$method($($name,)? visitor)
        }
    )*};
}

macro_rules! read_wide {
    ($($method:ident => $visit:ident($type:ty))*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
            let Self { inner, attempt } = self;
            match attempt.syntax {
                #[cfg(feature = "json")]
                Syntax::Json(_) => visitor.$visit(super::wide::from_json(inner)?),
                Syntax::MessagePack => {
                    visitor.$visit(inner.deserialize_any(WideVisitor(<$type>::from_be_bytes))?)
                }
                #[cfg(not(feature = "json"))]
                Syntax::Json(_) => inner.$method(visitor),
                Syntax::Cbor => inner.$method(ExactVisitor::<V, INTEGER> { visitor, attempt }),
            }
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Exact<'_, D> {
    type Error = D::Error;

    forward_wrapped! { ANY: deserialize_any() }
    forward_wrapped! { SINGLE: deserialize_f32() }
    forward_wrapped! { INTEGER:
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64()
    }
    forward_wrapped! { CONTAINER:
        deserialize_option() deserialize_seq() deserialize_map() deserialize_tuple(len: usize)
        deserialize_newtype_struct(name: &'static str)
        deserialize_tuple_struct(name: &'static str, len: usize)
        deserialize_struct(name: &'static str, fields: &'static [&'static str])
        deserialize_enum(name: &'static str, variants: &'static [&'static str])
    }
    forward_plain! {
        deserialize_bool() deserialize_char() deserialize_f64() deserialize_str()
        deserialize_string() deserialize_bytes() deserialize_byte_buf() deserialize_unit()
        deserialize_unit_struct(name: &'static str) deserialize_identifier()
        deserialize_ignored_any()
    }
    read_wide! { deserialize_i128 => visit_i128(i128) deserialize_u128 => visit_u128(u128) }

    #[inline]
    fn is_human_readable(&self) -> bool {
        if self.inner.is_human_readable() {
            return true;
        }
        self.attempt.note(Reading { text_forms: true, ..Reading::default() });
        self.attempt.reading.text_forms
    }
}

macro_rules! forward_visit {
    ($($method:ident($($name:ident: $type:ty)?))*) => {$(
        #[inline(always)]
        fn $method<E: Error>(self, $($name: $type)?) -> Result<V::Value, E> {
            self.visitor.$method($($name)?)
        }
    )*};
}

macro_rules! visit_nested {
    ($($method:ident($access:ident))*) => {$(
        #[inline(always)]
        fn $method<A: $access<'de>>(self, inner: A) -> Result<V::Value, A::Error> {
            self.visitor.$method(Exact { inner, attempt: self.attempt })
        }
    )*};
}

impl<'de, V: Visitor<'de>, const WANTS: u8> Visitor<'de> for ExactVisitor<'_, V, WANTS> {
    type Value = V::Value;

    forward_visit! {
        visit_none() visit_unit() visit_bool(value: bool) visit_char(value: char)
        visit_i8(value: i8) visit_i16(value: i16) visit_i32(value: i32) visit_i64(value: i64)
        visit_u8(value: u8) visit_u16(value: u16) visit_u32(value: u32) visit_u64(value: u64)
        visit_i128(value: i128) visit_u128(value: u128)
        visit_str(value: &str) visit_borrowed_str(value: &'de str) visit_string(value: String)
        visit_bytes(value: &[u8]) visit_borrowed_bytes(value: &'de [u8])
        visit_byte_buf(value: Vec<u8>)
    }
    visit_nested! {
        visit_some(Deserializer) visit_newtype_struct(Deserializer)
        visit_seq(SeqAccess) visit_map(MapAccess) visit_enum(EnumAccess)
    }

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.visitor.expecting(f)
    }

    #[inline]
    fn visit_f32<E: Error>(self, number: f32) -> Result<V::Value, E> {
        match self.as_integer(number.into()) {
            Some(integer) => visit_integer(self.visitor, integer),
            None => self.visitor.visit_f32(number),
        }
    }

    #[inline]
    fn visit_f64<E: Error>(self, mut number: f64) -> Result<V::Value, E> {
        if let Some(integer) = self.as_integer(number) {
            return visit_integer(self.visitor, integer);
        }
        let attempt = self.attempt;
        let is_rounded = || match attempt.syntax {
            Syntax::Json(json) => attempt.rounded.contains(number, json),
            _ => false,
        };
        if (WANTS == SINGLE && overflows_f32(number)) || (WANTS == ANY && is_rounded()) {
            return Err(E::invalid_value(Unexpected::Float(number), &self));
        }
        if WANTS == ANY && overflows_f32(number) {
            attempt.note(Reading { narrow_floats: true, ..Reading::default() });
            if attempt.reading.narrow_floats {
                number = f64::from(f32::MAX).copysign(number);
            }
        }
        self.visitor.visit_f64(number)
    }
}

impl<V, const WANTS: u8> ExactVisitor<'_, V, WANTS> {
    /// Returns the integer that the visitor gets in place of a float, if any.
    #[inline]
    fn as_integer(&self, number: f64) -> Option<i64> {
        match WANTS {
            INTEGER => whole(number),
            // A negative zero may be meant for a float, which keeps the sign.
            ANY if number.to_bits() != (-0.0_f64).to_bits() => {
                let integer = whole(number)?;
                self.attempt.note(Reading { whole_floats: true, ..Reading::default() });
                self.attempt.reading.whole_floats.then_some(integer)
            }
            _ => None,
        }
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Exact<'_, S> {
    type Value = S::Value;

    #[inline(always)]
    fn deserialize<D: Deserializer<'de>>(self, inner: D) -> Result<S::Value, D::Error> {
        self.inner.deserialize(Exact { inner, attempt: self.attempt })
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Exact<'_, A> {
    type Error = A::Error;

    #[inline(always)]
    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        self.inner.next_element_seed(Exact { inner: seed, attempt: self.attempt })
    }

    #[inline(always)]
    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Exact<'_, A> {
    type Error = A::Error;

    #[inline(always)]
    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        match self.attempt.syntax {
            // A key is a string, even if it stands for a number.
            Syntax::Json(_) => self.inner.next_key_seed(seed),
            _ => self.inner.next_key_seed(Exact { inner: seed, attempt: self.attempt }),
        }
    }

    #[inline(always)]
    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.inner.next_value_seed(Exact { inner: seed, attempt: self.attempt })
    }

    #[inline(always)]
    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'de, 'a, A: EnumAccess<'de>> EnumAccess<'de> for Exact<'a, A> {
    type Error = A::Error;
    type Variant = Exact<'a, A::Variant>;

    #[inline(always)]
    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self::Variant), A::Error> {
        let (name, inner) = self.inner.variant_seed(seed)?;
        Ok((name, Exact { inner, attempt: self.attempt }))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Exact<'_, A> {
    type Error = A::Error;

    forward_wrapped! { CONTAINER:
        tuple_variant(len: usize) struct_variant(fields: &'static [&'static str])
    }

    #[inline(always)]
    fn unit_variant(self) -> Result<(), A::Error> {
        self.inner.unit_variant()
    }

    #[inline(always)]
    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        self.inner.newtype_variant_seed(Exact { inner: seed, attempt: self.attempt })
    }
}

fn visit_integer<'de, V: Visitor<'de>, E: Error>(visitor: V, integer: i64) -> Result<V::Value, E> {
    match u64::try_from(integer) {
        Ok(unsigned) => visitor.visit_u64(unsigned),
        Err(_) => visitor.visit_i64(integer),
    }
}

#[expect(clippy::cast_possible_truncation, reason = "the cast is the one that serde makes")]
fn overflows_f32(number: f64) -> bool {
    number.is_finite() && (number as f32).is_infinite()
}
