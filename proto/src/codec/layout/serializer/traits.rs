//! The implementations of serde's traits, which translate each call into the steps of a walk.

use serde::ser::{
    Serialize, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
    SerializeTupleStruct, SerializeTupleVariant, Serializer,
};

use super::{Cause, Digest, Expected, Parts, Place};
use crate::codec::bincode::{WriteError, bulk};
use crate::codec::layout::Node;
use crate::codec::layout::scalar::Scalar;

macro_rules! scalars {
    ($($method:ident $scalar:ident $type:ty,)*) => {$(
        #[inline]
        fn $method(self, value: $type) -> Result<Digest, WriteError> {
            self.scalar(Scalar::$scalar, |writer| writer.$method(value))
        }
    )*};
}

impl<'w, 'a> Serializer for Place<'w, 'a> {
    type Ok = Digest;
    type Error = WriteError;
    type SerializeSeq = Parts<'w, 'a>;
    type SerializeTuple = Parts<'w, 'a>;
    type SerializeTupleStruct = Parts<'w, 'a>;
    type SerializeTupleVariant = Parts<'w, 'a>;
    type SerializeMap = Entries<'w, 'a>;
    type SerializeStruct = Parts<'w, 'a>;
    type SerializeStructVariant = Parts<'w, 'a>;

    scalars! {
        serialize_u8 U8 u8, serialize_u16 U16 u16, serialize_u32 U32 u32, serialize_u64 U64 u64,
        serialize_i8 I8 i8, serialize_i16 I16 i16, serialize_i32 I32 i32, serialize_i64 I64 i64,
        serialize_u128 U128 u128, serialize_i128 I128 i128, serialize_f32 F32 f32,
        serialize_f64 F64 f64, serialize_bool Bool bool, serialize_char Char char,
        serialize_str Str &str, serialize_bytes Bytes &[u8],
    }

    #[inline]
    fn serialize_unit(self) -> Result<Digest, WriteError> {
        self.scalar(Scalar::Unit, |_| Ok(()))
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<Digest, WriteError> {
        self.serialize_unit()
    }

    #[inline]
    fn serialize_none(mut self) -> Result<Digest, WriteError> {
        self.option(false)?;
        Ok(self.walker.digest(()))
    }

    fn serialize_some<T: Serialize + ?Sized>(mut self, value: &T) -> Result<Digest, WriteError> {
        let id = self.option(true)?;
        self.open_repeated(id.map(|id| [id; 2]))?.single(value)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<Digest, WriteError> {
        self.open_newtype()?.single(value)
    }

    fn serialize_seq(mut self, length: Option<usize>) -> Result<Parts<'w, 'a>, WriteError> {
        self.walker.writer.write_length(length)?;
        let id = self.match_layout(|node| if let Node::Seq(id) = node { Some(*id) } else { None });
        Ok(Parts { announced: length, ..self.open_repeated(id.map(|id| [id; 2]))? })
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<Digest, WriteError> {
        let mut items = items.into_iter();
        let length = bulk::exact_length(items.size_hint());
        let mut parts = self.serialize_seq(length)?;
        let bulk_length = length.filter(|_| !parts.walker.wants_digest).unwrap_or(0);
        let width = parts.walker.writer.bulk_width(typeid::of::<I::Item>(), bulk_length);
        while let Some(item) = items.next() {
            SerializeSeq::serialize_element(&mut parts, &item)?;
            // The other numbers agree or disagree with the layout as the first one does.
            if let Some(width) = width {
                parts.walker.writer.write_bulk(items, bulk_length - 1, width)?;
                parts.written = bulk_length;
                break;
            }
        }
        Ok(parts.close())
    }

    fn serialize_map(mut self, length: Option<usize>) -> Result<Entries<'w, 'a>, WriteError> {
        self.walker.writer.write_length(length)?;
        let ids =
            self.match_layout(|node| if let Node::Map(ids) = node { Some(*ids) } else { None });
        let announced = length.map(|entries| entries.saturating_mul(2));
        Ok(Entries { parts: Parts { announced, ..self.open_repeated(ids)? }, key: 0 })
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn serialize_tuple(mut self, _: usize) -> Result<Parts<'w, 'a>, WriteError> {
        let ids =
            self.match_layout(|node| if let Node::Tuple(ids) = node { Some(ids) } else { None });
        self.open(ids.map(|ids| Expected::Elements(ids)))
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn serialize_tuple_struct(
        self,
        _: &'static str,
        length: usize,
    ) -> Result<Parts<'w, 'a>, WriteError> {
        self.walker.has_long_tuple |= length > 2;
        self.serialize_tuple(length)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn serialize_struct(mut self, _: &'static str, _: usize) -> Result<Parts<'w, 'a>, WriteError> {
        let fields = self.match_layout(Node::fields);
        self.open(fields.map(Expected::Fields))
    }

    #[inline]
    fn serialize_unit_variant(
        mut self,
        name: &'static str,
        index: u32,
        variant: &'static str,
    ) -> Result<Digest, WriteError> {
        self.select(name, index, variant)?;
        let digest = self.walker.digest(variant);
        self.serialize_unit().and(Ok(digest))
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        mut self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<Digest, WriteError> {
        let variant = self.select(name, index, variant)?;
        Parts { variant, ..self.open_newtype()? }.single(value)
    }

    #[inline]
    fn serialize_tuple_variant(
        mut self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        length: usize,
    ) -> Result<Parts<'w, 'a>, WriteError> {
        let variant = self.select(name, index, variant)?;
        Ok(Parts { variant, ..self.serialize_tuple_struct(name, length)? })
    }

    #[inline]
    fn serialize_struct_variant(
        mut self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        length: usize,
    ) -> Result<Parts<'w, 'a>, WriteError> {
        let variant = self.select(name, index, variant)?;
        Ok(Parts { variant, ..self.serialize_struct(name, length)? })
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

impl SerializeSeq for Parts<'_, '_> {
    type Ok = Digest;
    type Error = WriteError;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), WriteError> {
        let digest = self.part(None, value)?;
        self.digest = self.digest.wrapping_add(digest);
        Ok(())
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn end(self) -> Result<Digest, WriteError> {
        Ok(self.close())
    }
}

/// The serializer for the entries of a map.
pub(super) struct Entries<'w, 'a> {
    parts: Parts<'w, 'a>,
    /// The digest of the latest key.
    key: Digest,
}

impl SerializeMap for Entries<'_, '_> {
    type Ok = Digest;
    type Error = WriteError;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), WriteError> {
        self.key = self.parts.part(None, key)?;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), WriteError> {
        let entry = (self.key, self.parts.part(None, value)?);
        self.parts.digest = self.parts.digest.wrapping_add(self.parts.walker.digest(entry));
        Ok(())
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn end(self) -> Result<Digest, WriteError> {
        Ok(self.parts.close())
    }
}

macro_rules! impl_tuples {
    ($($compound:ident: $part:ident,)*) => {$(
        impl $compound for Parts<'_, '_> {
            type Ok = Digest;
            type Error = WriteError;

            #[cfg_attr(not(debug_assertions), inline(always))]
            fn $part<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), WriteError> {
                self.ordered(None, value)
            }

            #[cfg_attr(not(debug_assertions), inline(always))]
            fn end(self) -> Result<Digest, WriteError> {
                Ok(self.close())
            }
        }
    )*};
}

impl_tuples! {
    SerializeTuple: serialize_element,
    SerializeTupleStruct: serialize_field,
    SerializeTupleVariant: serialize_field,
}

macro_rules! impl_structs {
    ($($compound:ident,)*) => {$(
        impl $compound for Parts<'_, '_> {
            type Ok = Digest;
            type Error = WriteError;

            #[cfg_attr(not(debug_assertions), inline(always))]
            fn serialize_field<T: Serialize + ?Sized>(
                &mut self,
                field: &'static str,
                value: &T,
            ) -> Result<(), WriteError> {
                self.ordered(Some(field), value)
            }

            fn skip_field(&mut self, field: &'static str) -> Result<(), WriteError> {
                self.written += 1;
                self.walker.disagree(Cause::Omitted, Some(field));
                Ok(())
            }

            #[cfg_attr(not(debug_assertions), inline(always))]
            fn end(self) -> Result<Digest, WriteError> {
                Ok(self.close())
            }
        }
    )*};
}

impl_structs! { SerializeStruct, SerializeStructVariant, }
