//! A serializer that only hashes the keys which a decoding of its value would buffer.

use std::cell::Cell;
use std::fmt::{Display, Error};

use serde::ser::{self, Serialize, Serializer};

use super::{Read, Record, add_key, bit};

#[derive(Clone, Copy)]
pub(super) struct Writer<'a> {
    read: &'a Read,
    hash: &'a Cell<u64>,
    place: Place,
    is_human_readable: bool,
}

/// Where a value is written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Plain,
    Buffered,
    /// The key of a buffered map.
    Key,
}

pub(super) struct Container<'a> {
    content: Writer<'a>,
    record: Record,
    /// The record around the content of a buffered variant, whose only key is the variant's name.
    variant: Record,
}

impl<'a> Writer<'a> {
    #[inline]
    pub(super) fn new(read: &'a Read, hash: &'a Cell<u64>, is_human_readable: bool) -> Self {
        Self { read, hash, place: Place::Plain, is_human_readable }
    }

    #[inline(always)]
    fn container(self, is_buffered: bool) -> Container<'a> {
        let place = if is_buffered { Place::Buffered } else { Place::Plain };
        let content = Self { place, ..self };
        Container { content, record: Record::default(), variant: Record::default() }
    }

    #[inline(always)]
    fn is_buffered(self, name: Name) -> bool {
        self.read.plain & bit(name) == 0
    }

    #[inline(always)]
    fn variant(self, name: Name, variant: Name) -> Container<'a> {
        let is_buffered = self.is_buffered(name);
        let mut container = self.container(is_buffered);
        if is_buffered {
            container.variant.key(self.hash, || add_key(self.hash, variant.as_bytes()));
        }
        container
    }
}

impl Container<'_> {
    #[inline(always)]
    fn value<T: Serialize + ?Sized>(&self, value: &T) -> Result<(), Error> {
        value.serialize(self.content)
    }

    #[inline(always)]
    fn key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        if self.content.place == Place::Plain {
            return Ok(());
        }
        let writer = Writer { place: Place::Key, ..self.content };
        self.record.key(writer.hash, || key.serialize(writer))
    }

    #[inline(always)]
    fn field<T: Serialize + ?Sized>(&mut self, name: Name, value: &T) -> Result<(), Error> {
        if self.content.place == Place::Buffered {
            let hash = self.content.hash;
            self.record.key(hash, || add_key(hash, name.as_bytes()));
        }
        self.value(value)
    }

    #[inline(always)]
    fn close(mut self) {
        self.record.end(self.content.hash);
        self.variant.end(self.content.hash);
    }
}

/// Implements the methods that ignore their arguments.
macro_rules! skip {
    ($output:ty, |$this:ident| $result:expr; $($method:ident($($type:ty),*))*) => {$(
        #[inline(always)]
        fn $method(self, $(_: $type),*) -> Result<$output, Error> {
            let $this = self;
            Ok($result)
        }
    )*};
}

impl<'a> Serializer for Writer<'a> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Container<'a>;
    type SerializeTuple = Container<'a>;
    type SerializeTupleStruct = Container<'a>;
    type SerializeTupleVariant = Container<'a>;
    type SerializeMap = Container<'a>;
    type SerializeStruct = Container<'a>;
    type SerializeStructVariant = Container<'a>;

    skip! { (), |_writer| ();
        serialize_bool(bool) serialize_char(char) serialize_bytes(&[u8])
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64)
        serialize_i128(i128) serialize_u128(u128) serialize_f32(f32) serialize_f64(f64)
        serialize_none() serialize_unit() serialize_unit_struct(Name)
    }

    skip! { Container<'a>, |writer| writer.container(writer.place != Place::Plain);
        serialize_seq(Option<usize>) serialize_tuple(usize) serialize_tuple_struct(Name, usize)
    }

    #[inline(always)]
    fn serialize_str(self, text: &str) -> Result<(), Error> {
        if self.place == Place::Key {
            add_key(self.hash, text.as_bytes());
        }
        Ok(())
    }

    #[inline(always)]
    fn serialize_unit_variant(self, _: Name, _: u32, variant: Name) -> Result<(), Error> {
        self.serialize_str(variant)
    }

    #[inline(always)]
    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        value.serialize(self)
    }

    #[inline(always)]
    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: Name,
        value: &T,
    ) -> Result<(), Error> {
        value.serialize(self)
    }

    #[inline(always)]
    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Name,
        _: u32,
        variant: Name,
        value: &T,
    ) -> Result<(), Error> {
        let container = self.variant(name, variant);
        container.value(value).map(|()| container.close())
    }

    #[inline(always)]
    fn serialize_tuple_variant(
        self,
        name: Name,
        _: u32,
        variant: Name,
        _: usize,
    ) -> Result<Container<'a>, Error> {
        Ok(self.variant(name, variant))
    }

    #[inline(always)]
    fn serialize_struct_variant(
        self,
        name: Name,
        _: u32,
        variant: Name,
        _: usize,
    ) -> Result<Container<'a>, Error> {
        Ok(self.variant(name, variant))
    }

    /// A map without a length is a struct with `flatten`.
    #[inline(always)]
    fn serialize_map(self, length: Option<usize>) -> Result<Container<'a>, Error> {
        Ok(self.container(length.is_none() || self.place != Place::Plain || self.read.has_maps))
    }

    #[inline(always)]
    fn serialize_struct(self, name: Name, _: usize) -> Result<Container<'a>, Error> {
        Ok(self.container(self.is_buffered(name)))
    }

    #[inline(always)]
    fn collect_str<T: Display + ?Sized>(self, _: &T) -> Result<(), Error> {
        Ok(())
    }

    #[inline(always)]
    fn is_human_readable(&self) -> bool {
        self.is_human_readable
    }
}

macro_rules! containers {
    ($($container:ident: $($method:ident($($name:ident)?) => $target:ident),*;)*) => {$(
        impl ser::$container for Container<'_> {
            type Ok = ();
            type Error = Error;

            $(#[inline(always)]
            fn $method<T: Serialize + ?Sized>(
                &mut self, $($name: Name,)? value: &T
            ) -> Result<(), Error> {
                self.$target($($name,)? value)
            })*

            #[inline(always)]
            fn end(self) -> Result<(), Error> {
                self.close();
                Ok(())
            }
        }
    )*};
}

containers! {
    SerializeSeq: serialize_element() => value;
    SerializeTuple: serialize_element() => value;
    SerializeTupleStruct: serialize_field() => value;
    SerializeTupleVariant: serialize_field() => value;
    SerializeMap: serialize_key() => key, serialize_value() => value;
    SerializeStruct: serialize_field(name) => field;
    SerializeStructVariant: serialize_field(name) => field;
}

type Name = &'static str;
