//! A serializer that reports omitted fields, which postcard's own serializer ignores.
//!
//! A link checks a value that omits a field, because its type may read it as another value.

use std::fmt::Display;

use serde::ser::{
    Serialize, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
    SerializeTupleStruct, SerializeTupleVariant, Serializer,
};
use tellwire_proto::codec::{note_omitted, note_tuple};

/// A value or a serializer whose omitted fields are reported.
pub(crate) struct Watched<T>(pub(crate) T);

impl<T: Serialize + ?Sized> Serialize for Watched<&T> {
    #[inline]
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(Watched(serializer))
    }
}

/// Forwards the methods for values without parts.
macro_rules! leaves {
    ($($method:ident($($name:ident: $type:ty),*))*) => {$(
        #[inline]
        fn $method(self, $($name: $type),*) -> Result<S::Ok, S::Error> {
            self.0.$method($($name),*)
        }
    )*};
}

/// Forwards the methods for values with a single part.
macro_rules! wrappers {
    ($($method:ident($($name:ident: $type:ty),*))*) => {$(
        #[inline]
        fn $method<T>(self, $($name: $type,)* value: &T) -> Result<S::Ok, S::Error>
        where
            T: Serialize + ?Sized,
        {
            self.0.$method($($name,)* &Watched(value))
        }
    )*};
}

/// Forwards the methods that start a value with several parts.
macro_rules! containers {
    ($($method:ident($($name:ident: $type:ty),*) -> $parts:ident $first:block)*) => {$(
        type $parts = Watched<S::$parts>;

        #[inline]
        fn $method(self, $($name: $type),*) -> Result<Self::$parts, S::Error> {
            $first
            self.0.$method($($name),*).map(Watched)
        }
    )*};
}

type Name = &'static str;

impl<S: Serializer> Serializer for Watched<S> {
    type Ok = S::Ok;
    type Error = S::Error;

    leaves! {
        serialize_u8(value: u8) serialize_u16(value: u16) serialize_u32(value: u32)
        serialize_i8(value: i8) serialize_i16(value: i16) serialize_i32(value: i32)
        serialize_u64(value: u64) serialize_u128(value: u128) serialize_f32(value: f32)
        serialize_i64(value: i64) serialize_i128(value: i128) serialize_f64(value: f64)
        serialize_bool(value: bool) serialize_char(value: char)
        serialize_str(value: &str) serialize_bytes(value: &[u8])
        serialize_none() serialize_unit() serialize_unit_struct(name: Name)
        serialize_unit_variant(name: Name, index: u32, variant: Name)
    }

    wrappers! {
        serialize_some()
        serialize_newtype_struct(name: Name)
        serialize_newtype_variant(name: Name, index: u32, variant: Name)
    }

    containers! {
        serialize_seq(length: Option<usize>) -> SerializeSeq {}
        serialize_map(length: Option<usize>) -> SerializeMap {}
        serialize_tuple(length: usize) -> SerializeTuple {}
        serialize_tuple_struct(name: Name, length: usize)
            -> SerializeTupleStruct { note_tuple(length); }
        serialize_tuple_variant(name: Name, index: u32, variant: Name, length: usize)
            -> SerializeTupleVariant { note_tuple(length); }
        serialize_struct(name: Name, length: usize) -> SerializeStruct {}
        serialize_struct_variant(name: Name, index: u32, variant: Name, length: usize)
            -> SerializeStructVariant {}
    }

    fn collect_str<T: Display + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        self.0.collect_str(value)
    }

    #[inline]
    fn is_human_readable(&self) -> bool {
        self.0.is_human_readable()
    }
}

/// Implements serde's compound serializers. The braces contain any further methods.
macro_rules! compounds {
    ($($compound:ident: $($method:ident($($key:ident)?))* { $($more:tt)* })*) => {$(
        impl<S: $compound> $compound for Watched<S> {
            type Ok = S::Ok;
            type Error = S::Error;

            $(#[inline]
            fn $method<T>(&mut self, $($key: Name,)? value: &T) -> Result<(), S::Error>
            where
                T: Serialize + ?Sized,
            {
                self.0.$method($($key,)? &Watched(value))
            })*

            $($more)*

            #[inline]
            fn end(self) -> Result<S::Ok, S::Error> {
                self.0.end()
            }
        }
    )*};
}

macro_rules! skip_field {
    () => {
        #[inline]
        fn skip_field(&mut self, key: Name) -> Result<(), S::Error> {
            note_omitted();
            self.0.skip_field(key)
        }
    };
}

compounds! {
    SerializeSeq: serialize_element() {}
    SerializeMap: serialize_key() serialize_value() {}
    SerializeTuple: serialize_element() {}
    SerializeTupleStruct: serialize_field() {}
    SerializeTupleVariant: serialize_field() {}
    SerializeStruct: serialize_field(key) { skip_field!(); }
    SerializeStructVariant: serialize_field(key) { skip_field!(); }
}
