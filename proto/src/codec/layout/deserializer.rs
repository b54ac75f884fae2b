//! The deserializer through which a type is both traced and converted.
//!
//! An application compiles each of its types once for every deserializer. This one therefore has no
//! logic of its own, and passes each request to a [`Source`] behind a trait object.

use std::any::{TypeId, type_name};
use std::fmt;
use std::hash::{Hash, Hasher};

use serde::Serialize;
use serde::de::value::BorrowedStrDeserializer;
use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};

use super::check::{Check, Reread, reread};
use super::scalar::{Scalar, Value};
use super::{MAX_DEPTH, Traced};
use crate::codec::CodecFault;
use crate::codec::bincode::bulk;

/// A type whose layout can be traced, and into which values can be converted.
#[derive(Debug, Clone, Copy)]
pub struct Traceable {
    run: Run,
    pub(super) reread: Reread,
}

/// Deserializes a value, and encodes the value into the output if there is one.
type Run = fn(Erased<'_, '_>, Option<Output<'_>>) -> Result<Result<(), CodecFault>, Stop>;

pub(super) struct Output<'a> {
    pub(super) traced: &'a Traced,
    pub(super) bytes: &'a mut Vec<u8>,
}

/// The answers to the requests of a type's `Deserialize`.
pub(super) trait Source<'de> {
    fn scalar(&mut self, scalar: Scalar) -> Result<Value<'de>, Stop>;
    /// Enters a container. Returns `false` only for an option without a value.
    fn open(&mut self, request: &Request) -> Result<bool, Stop>;
    /// Leaves the innermost container, after its visitor has succeeded.
    fn close(&mut self) -> Result<(), Stop>;
    /// Returns whether the container has another element or entry, which takes `size` bytes of
    /// memory.
    fn next_element(&mut self, size: usize) -> Result<bool, Stop>;
    /// Moves from the key of an entry to its value, which takes `size` bytes of memory.
    fn next_value(&mut self, size: usize) -> Result<(), Stop>;
    /// Returns the name of the next field, or of the variant.
    fn next_name(&mut self) -> Result<Option<&'static str>, Stop>;

    /// Like [`scalar`](Self::scalar) for an unsigned integer of at most 64 bits. The result fits
    /// into registers.
    fn unsigned(&mut self, scalar: Scalar) -> Option<u64> {
        self.scalar(scalar).ok()?.to_integer()
    }

    /// Like [`unsigned`](Self::unsigned), for a signed integer.
    fn signed(&mut self, scalar: Scalar) -> Option<i64> {
        self.scalar(scalar).ok()?.to_integer()
    }

    /// Receives the type and the discriminant of the key that the type has chosen for the latest
    /// name.
    fn identify(&mut self, _key_type: &str, _discriminant: u64) -> Result<(), Stop> {
        Ok(())
    }

    /// Takes all elements of the sequence that was just opened, if they can be copied in bulk for
    /// the visitor with this id.
    fn take_numbers(&mut self, _visitor: TypeId) -> Option<&'de [u8]> {
        None
    }

    /// Returns whether only the value of the next entry is wanted, and no entry will be built.
    fn skips_key(&self) -> bool {
        false
    }
}

/// A type's request for a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Request {
    pub(super) container: Container,
    /// The name that the type gives to its enum.
    pub(super) name: &'static str,
    /// The fields or variants, in which aliases are next to their names.
    pub(super) names: &'static [&'static str],
    /// The length of a tuple.
    pub(super) length: usize,
    /// The name of the visitor's type, which identifies a repeated type. `None` for a variant,
    /// because the visitors of an enum's variants share a name.
    pub(super) visitor: Option<&'static str>,
}

/// A type with parts. The discriminant is the tag in a tagged value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Container {
    Option = 32,
    Seq,
    Map,
    Tuple,
    Struct,
    Enum,
}

/// The end of a deserialization. The type's own message is discarded, because it may quote a value.
#[derive(Clone, Copy)]
pub(super) struct Stop {
    pub(super) missing_field: Option<&'static str>,
}

pub(super) const STOP: Stop = Stop { missing_field: None };

impl Traceable {
    pub(in crate::codec) const fn of<M: Serialize + DeserializeOwned>() -> Self {
        let run: Run = |input, output| {
            let value = M::deserialize(input)?;
            let Some(Output { traced, bytes }) = output else { return Ok(Ok(())) };
            Ok(Check::STORED.append(&value, bytes, Some(traced)))
        };
        Self { run, reread: reread::<M> }
    }

    /// Returns a key for caches. Types with the same key have the same code, and thus the same
    /// layout.
    pub(super) fn key(self) -> usize {
        self.run as usize
    }

    pub(super) fn run(
        self,
        source: &mut dyn Source<'_>,
        output: Option<Output<'_>>,
    ) -> Result<Result<(), CodecFault>, Stop> {
        (self.run)(Erased { source, newtypes: 0 }, output)
    }
}

struct Erased<'a, 'de> {
    source: &'a mut dyn Source<'de>,
    /// The number of newtypes directly around this value, which the source does not see.
    newtypes: usize,
}

/// Access to the elements of a sequence or a tuple, or to the entries of a map.
struct Elements<'a, 'de>(&'a mut dyn Source<'de>);
/// Access to the fields of a struct, or to the variant of an enum.
struct Members<'a, 'de>(&'a mut dyn Source<'de>);

impl Request {
    fn new<V>(container: Container) -> Self {
        Self { container, name: "", names: &[], length: 0, visitor: Some(type_name::<V>()) }
    }
}

impl<'a, 'de> Erased<'a, 'de> {
    fn new(source: &'a mut dyn Source<'de>) -> Self {
        Self { source, newtypes: 0 }
    }

    fn elements<V: Visitor<'de>>(self, request: &Request, visitor: V) -> Result<V::Value, Stop> {
        self.source.open(request)?;
        let value = visitor.visit_seq(Elements(self.source))?;
        self.source.close().and(Ok(value))
    }

    fn fields<V: Visitor<'de>>(self, request: &Request, visitor: V) -> Result<V::Value, Stop> {
        self.source.open(request)?;
        let value = visitor.visit_map(Members(self.source))?;
        self.source.close().and(Ok(value))
    }
}

macro_rules! integers {
    ($read:ident: $($method:ident $visit:ident $scalar:ident,)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
            let number = self.source.$read(Scalar::$scalar).and_then(narrow);
            visitor.$visit(number.ok_or(STOP)?)
        }
    )*};
}

macro_rules! wide_integers {
    ($($method:ident $visit:ident $scalar:ident,)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
            visitor.$visit(self.source.scalar(Scalar::$scalar)?.to_integer().ok_or(STOP)?)
        }
    )*};
}

macro_rules! other_scalars {
    ($($method:ident $visit:ident $scalar:ident,)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
            match self.source.scalar(Scalar::$scalar)? {
                Value::$scalar(value) => visitor.$visit(value),
                _ => Err(STOP),
            }
        }
    )*};
}

impl<'de> Deserializer<'de> for Erased<'_, 'de> {
    type Error = Stop;

    integers! { unsigned:
        deserialize_u8 visit_u8 U8, deserialize_u16 visit_u16 U16,
        deserialize_u32 visit_u32 U32, deserialize_u64 visit_u64 U64,
    }
    integers! { signed:
        deserialize_i8 visit_i8 I8, deserialize_i16 visit_i16 I16,
        deserialize_i32 visit_i32 I32, deserialize_i64 visit_i64 I64,
    }
    wide_integers! { deserialize_u128 visit_u128 U128, deserialize_i128 visit_i128 I128, }
    other_scalars! {
        deserialize_bool visit_bool Bool, deserialize_char visit_char Char,
        deserialize_f32 visit_f32 F32, deserialize_f64 visit_f64 F64,
        deserialize_str visit_borrowed_str Str, deserialize_string visit_borrowed_str Str,
        deserialize_bytes visit_borrowed_bytes Bytes, deserialize_byte_buf visit_borrowed_bytes Bytes,
    }
    serde::forward_to_deserialize_any! { identifier ignored_any }

    /// Fails, as bincode does.
    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Stop> {
        Err(STOP)
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        self.source.scalar(Scalar::Unit)?;
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        if self.newtypes == MAX_DEPTH {
            return Err(STOP);
        }
        visitor.visit_newtype_struct(Self { newtypes: self.newtypes + 1, ..self })
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        let value = if self.source.open(&Request::new::<V>(Container::Option))? {
            visitor.visit_some(Erased::new(self.source))?
        } else {
            visitor.visit_none()?
        };
        self.source.close().and(Ok(value))
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        self.source.open(&Request::new::<V>(Container::Seq))?;
        let is_numeric = bulk::element_width(typeid::of::<V::Value>()).is_some();
        let numbers = if is_numeric { self.source.take_numbers(typeid::of::<V>()) } else { None };
        let mut list = visitor.visit_seq(Elements(self.source))?;
        if let Some(bytes) = numbers {
            bulk::decode(&mut list, bytes);
        }
        self.source.close().and(Ok(list))
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        self.elements(&Request { length, ..Request::new::<V>(Container::Tuple) }, visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        self.source.open(&Request::new::<V>(Container::Map))?;
        let value = visitor.visit_map(Elements(self.source))?;
        self.source.close().and(Ok(value))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Stop> {
        self.fields(&Request { names, ..Request::new::<V>(Container::Struct) }, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Stop> {
        self.source.open(&Request { name, names, ..Request::new::<V>(Container::Enum) })?;
        let value = visitor.visit_enum(Members(self.source))?;
        self.source.close().and(Ok(value))
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

impl<'de> SeqAccess<'de> for Elements<'_, 'de> {
    type Error = Stop;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Stop> {
        if !self.0.next_element(size_of::<S::Value>())? {
            return Ok(None);
        }
        seed.deserialize(Erased::new(self.0)).map(Some)
    }
}

impl<'de> MapAccess<'de> for Elements<'_, 'de> {
    type Error = Stop;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, key: K) -> Result<Option<K::Value>, Stop> {
        self.next_element_seed(key)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, value: V) -> Result<V::Value, Stop> {
        self.0.next_value(size_of::<V::Value>())?;
        value.deserialize(Erased::new(self.0))
    }

    fn next_entry_seed<K: DeserializeSeed<'de>, V: DeserializeSeed<'de>>(
        &mut self,
        key: K,
        value: V,
    ) -> Result<Option<(K::Value, V::Value)>, Stop> {
        if self.0.skips_key() {
            return self.next_value_seed(value).and(Err(STOP));
        }
        let Some(key) = self.next_key_seed(key)? else { return Ok(None) };
        Ok(Some((key, self.next_value_seed(value)?)))
    }
}

impl<'de> MapAccess<'de> for Members<'_, 'de> {
    type Error = Stop;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, key: K) -> Result<Option<K::Value>, Stop> {
        let Some(name) = self.0.next_name()? else { return Ok(None) };
        let key = key.deserialize(BorrowedStrDeserializer::<Stop>::new(name))?;
        let mut discriminant = Discriminant(0);
        std::mem::discriminant(&key).hash(&mut discriminant);
        self.0.identify(type_name::<K::Value>(), discriminant.finish())?;
        Ok(Some(key))
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, value: V) -> Result<V::Value, Stop> {
        value.deserialize(Erased::new(self.0))
    }
}

impl<'a, 'de> EnumAccess<'de> for Members<'a, 'de> {
    type Error = Stop;
    type Variant = Erased<'a, 'de>;

    fn variant_seed<K: DeserializeSeed<'de>>(
        mut self,
        key: K,
    ) -> Result<(K::Value, Self::Variant), Stop> {
        Ok((self.next_key_seed(key)?.ok_or(STOP)?, Erased::new(self.0)))
    }
}

impl<'de> VariantAccess<'de> for Erased<'_, 'de> {
    type Error = Stop;

    fn unit_variant(self) -> Result<(), Stop> {
        self.source.scalar(Scalar::Unit).map(drop)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Stop> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Stop> {
        let request = Request { length, visitor: None, ..Request::new::<()>(Container::Tuple) };
        self.elements(&request, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Stop> {
        let request = Request { names, visitor: None, ..Request::new::<()>(Container::Struct) };
        self.fields(&request, visitor)
    }
}

#[inline]
fn narrow<Wide, Narrow: TryFrom<Wide>>(number: Wide) -> Option<Narrow> {
    Narrow::try_from(number).ok()
}

/// A hasher that records the number of an enum's variant, which Rust reveals only through `Hash`.
struct Discriminant(u64);

impl Hasher for Discriminant {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = self.0.rotate_left(u8::BITS) ^ u64::from(*byte);
        }
    }

    #[inline]
    fn write_usize(&mut self, number: usize) {
        self.0 ^= number as u64;
    }

    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }
}

impl de::Error for Stop {
    fn custom<T: fmt::Display>(_: T) -> Self {
        STOP
    }

    fn missing_field(field: &'static str) -> Self {
        Self { missing_field: Some(field) }
    }
}

impl fmt::Display for Stop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "tellwire stopped the deserialization while it traced or converted a layout; return \
             this error from `Deserialize`, or declare `by_position` for the message type",
        )
    }
}

/// A type that unwraps the error prints this text, and ends a program that aborts on a panic.
impl fmt::Debug for Stop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Stop {}
