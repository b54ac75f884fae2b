//! Bincode serializer, compatible with bincode 2 in its standard configuration.
//!
//! | Value | Encoding |
//! |---|---|
//! | `u8`, `i8`, `bool` | A single byte |
//! | Other unsigned integers | A byte below 251, or 251, 252, 253 or 254 and 2, 4, 8 or 16 bytes |
//! | Other signed integers | Zigzag-encoded (0, -1, 1, -2, 2, …), then as unsigned |
//! | Floats | The IEEE 754 bytes |
//! | `char` | UTF-8 |
//! | Strings, bytes, lists, maps | The length as a `u64`, then the content |
//! | `Option` | 0, or 1 followed by the value |
//! | Enums | The variant index as a `u32`, then the fields |
//! | Structs, tuples | The fields in order |
//!
//! All numbers are little-endian.

use std::any::TypeId;
use std::cell::Cell;
use std::fmt;

use serde::ser::{
    Error, Serialize, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant,
    SerializeTuple, SerializeTupleStruct, SerializeTupleVariant, Serializer,
};

use super::{U16, U32, U64, U128, bulk};
use crate::codec::CodecFault;

/// A serializer that appends to a buffer, up to a size limit.
pub(in crate::codec) struct Writer<'a> {
    pub(in crate::codec) out: &'a mut Vec<u8>,
    /// The number of bytes that may still be written.
    remaining: usize,
    /// The size limit in bytes, which is the initial value of `remaining`.
    limit: usize,
}

thread_local! {
    /// Whether a struct has left out a field. The flag is not part of the writer, so that it
    /// reaches a link through any codec that writes bincode. A stale flag costs a needless check.
    static HAS_OMITTED: Cell<bool> = const { Cell::new(false) };
}

/// Returns whether this thread has left out a field since the last call of [`take_omitted`].
#[inline(always)]
pub(in crate::codec) fn has_omitted() -> bool {
    HAS_OMITTED.get()
}

/// Like [`has_omitted`], but also clears the flag.
pub(in crate::codec) fn take_omitted() -> bool {
    HAS_OMITTED.replace(false)
}

/// Notes that a value has left out a field, so that a link checks the value.
#[inline(always)]
pub fn note_omitted() {
    HAS_OMITTED.set(true);
}

/// Notes a tuple struct or variant that is shorter than a pair, and may thus have left out an
/// element. The length is a constant unless the type has `skip_serializing_if`.
#[inline(always)]
pub fn note_tuple(length: usize) {
    if length < 2 {
        note_omitted();
    }
}

/// An encoding error. The error is boxed to fit a machine word, because the result of every field
/// reserves space for the error.
#[derive(Debug)]
pub(in crate::codec) struct WriteError(pub(in crate::codec) Box<CodecFault>);

impl<'a> Writer<'a> {
    #[inline]
    pub(in crate::codec) fn new(out: &'a mut Vec<u8>, limit: usize) -> Self {
        Self { out, remaining: limit, limit }
    }

    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), WriteError> {
        match self.remaining.checked_sub(bytes.len()) {
            Some(remaining) => self.remaining = remaining,
            None => return Err(self.too_large()),
        }
        self.out.extend_from_slice(bytes);
        Ok(())
    }

    #[inline(always)]
    fn write_varint(&mut self, number: u64) -> Result<(), WriteError> {
        let [a, b, c, d, e, f, g, h] = number.to_le_bytes();
        if number < U16.into() {
            self.write(&[a])
        } else if number <= u16::MAX.into() {
            self.write(&[U16, a, b])
        } else if number <= u32::MAX.into() {
            self.write(&[U32, a, b, c, d])
        } else {
            self.write(&[U64, a, b, c, d, e, f, g, h])
        }
    }

    /// Writes the length of a list or a map.
    #[inline]
    pub(in crate::codec) fn write_length(
        &mut self,
        length: Option<usize>,
    ) -> Result<(), WriteError> {
        match length {
            Some(length) => self.write_varint(length as u64),
            None => Err(unknown_length()),
        }
    }

    /// Returns the width of the items, if a sequence of `length` items can be written in bulk.
    #[inline]
    pub(in crate::codec) fn bulk_width(&self, item: TypeId, length: usize) -> Option<usize> {
        let width = bulk::item_width(item)?;
        let fits = length >= bulk::MIN_LENGTH && length.saturating_mul(width) <= self.remaining;
        fits.then_some(width)
    }

    /// Writes `length` items, for which [`bulk_width`](Self::bulk_width) has returned `width`.
    #[inline]
    pub(in crate::codec) fn write_bulk<I: Iterator<Item: Serialize>>(
        &mut self,
        items: I,
        length: usize,
        width: usize,
    ) -> Result<(), WriteError> {
        let start = self.out.len();
        // The additional slot reveals an iterator with too many items.
        self.out.resize(start + (length + 1) * width, 0);
        let count = bulk::encode(items, self.out.split_at_mut(start).1);
        self.out.truncate(start + length * width);
        self.remaining = self.remaining.saturating_sub(length * width);
        if count == length { Ok(()) } else { Err(wrong_length()) }
    }

    #[cold]
    fn too_large(&self) -> WriteError {
        WriteError(Box::new(CodecFault::TooLarge { limit: self.limit }))
    }
}

#[cold]
fn unknown_length() -> WriteError {
    WriteError(Box::new(CodecFault::encode(
        "the length of a list or map must be known in advance, which the serde attribute \
         `flatten` prevents",
    )))
}

#[cold]
fn wrong_length() -> WriteError {
    WriteError(Box::new(CodecFault::encode(
        "the iterator of a list yields another number of elements than its `size_hint` promises",
    )))
}

/// Zigzag-encodes an integer: 0, -1, 1, -2, 2, … become 0, 1, 2, 3, 4, …
#[inline]
fn zigzag_encode(number: i64) -> u64 {
    ((number << 1) ^ (number >> (i64::BITS - 1))) as u64
}

macro_rules! varint {
    ($($method:ident: $type:ty,)*) => {$(
        #[inline]
        fn $method(self, value: $type) -> Result<(), WriteError> {
            self.write_varint(value.into())
        }
    )*};
}

macro_rules! signed_varint {
    ($($method:ident: $type:ty,)*) => {$(
        #[inline]
        fn $method(self, value: $type) -> Result<(), WriteError> {
            self.write_varint(zigzag_encode(value.into()))
        }
    )*};
}

macro_rules! fixed_width {
    ($($method:ident: $type:ty,)*) => {$(
        #[inline]
        fn $method(self, value: $type) -> Result<(), WriteError> {
            self.write(&value.to_le_bytes())
        }
    )*};
}

impl Serializer for &mut Writer<'_> {
    type Ok = ();
    type Error = WriteError;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    varint! { serialize_u16: u16, serialize_u32: u32, serialize_u64: u64, }
    signed_varint! { serialize_i16: i16, serialize_i32: i32, serialize_i64: i64, }
    fixed_width! { serialize_u8: u8, serialize_i8: i8, serialize_f32: f32, serialize_f64: f64, }

    fn serialize_u128(self, value: u128) -> Result<(), WriteError> {
        match u64::try_from(value) {
            Ok(small) => self.write_varint(small),
            Err(_) => {
                self.write(&[U128])?;
                self.write(&value.to_le_bytes())
            }
        }
    }

    fn serialize_i128(self, value: i128) -> Result<(), WriteError> {
        self.serialize_u128(((value << 1) ^ (value >> (i128::BITS - 1))) as u128)
    }

    #[inline]
    fn serialize_bool(self, value: bool) -> Result<(), WriteError> {
        self.write(&[value.into()])
    }

    #[inline]
    fn serialize_char(self, value: char) -> Result<(), WriteError> {
        self.write(value.encode_utf8(&mut [0; 4]).as_bytes())
    }

    #[inline]
    fn serialize_str(self, value: &str) -> Result<(), WriteError> {
        self.serialize_bytes(value.as_bytes())
    }

    #[inline]
    fn serialize_bytes(self, value: &[u8]) -> Result<(), WriteError> {
        self.write_varint(value.len() as u64)?;
        self.write(value)
    }

    #[inline]
    fn serialize_none(self) -> Result<(), WriteError> {
        self.write(&[0])
    }

    #[inline]
    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), WriteError> {
        self.write(&[1])?;
        value.serialize(self)
    }

    #[inline]
    fn serialize_unit(self) -> Result<(), WriteError> {
        Ok(())
    }

    #[inline]
    fn serialize_unit_struct(self, _: &'static str) -> Result<(), WriteError> {
        Ok(())
    }

    #[inline]
    fn serialize_unit_variant(
        self,
        _: &'static str,
        variant: u32,
        _: &'static str,
    ) -> Result<(), WriteError> {
        self.write_varint(variant.into())
    }

    #[inline]
    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<(), WriteError> {
        value.serialize(self)
    }

    #[inline]
    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        variant: u32,
        _: &'static str,
        value: &T,
    ) -> Result<(), WriteError> {
        self.write_varint(variant.into())?;
        value.serialize(self)
    }

    #[inline]
    fn serialize_seq(self, length: Option<usize>) -> Result<Self, WriteError> {
        self.write_length(length)?;
        Ok(self)
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<(), WriteError> {
        let mut items = items.into_iter();
        let Some(length) = bulk::exact_length(items.size_hint()) else {
            return Err(unknown_length());
        };
        self.write_varint(length as u64)?;
        if let Some(width) = self.bulk_width(typeid::of::<I::Item>(), length) {
            return self.write_bulk(items, length, width);
        }
        let mut count = 0;
        items.try_for_each(|item| {
            count += 1;
            item.serialize(&mut *self)
        })?;
        if count == length { Ok(()) } else { Err(wrong_length()) }
    }

    #[inline]
    fn serialize_tuple(self, _: usize) -> Result<Self, WriteError> {
        Ok(self)
    }

    #[inline]
    fn serialize_tuple_struct(self, _: &'static str, length: usize) -> Result<Self, WriteError> {
        note_tuple(length);
        Ok(self)
    }

    #[inline]
    fn serialize_tuple_variant(
        self,
        _: &'static str,
        variant: u32,
        _: &'static str,
        length: usize,
    ) -> Result<Self, WriteError> {
        note_tuple(length);
        self.write_varint(variant.into())?;
        Ok(self)
    }

    #[inline]
    fn serialize_map(self, length: Option<usize>) -> Result<Self, WriteError> {
        self.write_length(length)?;
        Ok(self)
    }

    #[inline]
    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Self, WriteError> {
        Ok(self)
    }

    #[inline]
    fn serialize_struct_variant(
        self,
        _: &'static str,
        variant: u32,
        _: &'static str,
        _: usize,
    ) -> Result<Self, WriteError> {
        self.write_varint(variant.into())?;
        Ok(self)
    }

    #[inline]
    fn is_human_readable(&self) -> bool {
        false
    }
}

/// Implements serde's compound serializers, which write their elements consecutively.
macro_rules! impl_compound {
    ($($compound:ident: $part:ident,)*) => {$(
        impl $compound for &mut Writer<'_> {
            type Ok = ();
            type Error = WriteError;

            #[inline]
            fn $part<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), WriteError> {
                value.serialize(&mut **self)
            }

            #[inline]
            fn end(self) -> Result<(), WriteError> {
                Ok(())
            }
        }
    )*};
}

impl_compound! {
    SerializeSeq: serialize_element,
    SerializeTuple: serialize_element,
    SerializeTupleStruct: serialize_field,
    SerializeTupleVariant: serialize_field,
}

macro_rules! impl_named_compound {
    ($($compound:ident,)*) => {$(
        impl $compound for &mut Writer<'_> {
            type Ok = ();
            type Error = WriteError;

            #[inline]
            fn serialize_field<T: Serialize + ?Sized>(
                &mut self,
                _: &'static str,
                value: &T,
            ) -> Result<(), WriteError> {
                value.serialize(&mut **self)
            }

            #[inline]
            fn skip_field(&mut self, _: &'static str) -> Result<(), WriteError> {
                note_omitted();
                Ok(())
            }

            #[inline]
            fn end(self) -> Result<(), WriteError> {
                Ok(())
            }
        }
    )*};
}

impl_named_compound! { SerializeStruct, SerializeStructVariant, }

impl SerializeMap for &mut Writer<'_> {
    type Ok = ();
    type Error = WriteError;

    #[inline]
    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), WriteError> {
        key.serialize(&mut **self)
    }

    #[inline]
    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), WriteError> {
        value.serialize(&mut **self)
    }

    #[inline]
    fn end(self) -> Result<(), WriteError> {
        Ok(())
    }
}

impl Error for WriteError {
    #[cold]
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self(Box::new(CodecFault::encode(message)))
    }
}

impl fmt::Display for WriteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl std::error::Error for WriteError {}
