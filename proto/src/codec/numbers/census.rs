//! A serializer that only counts the floats that are not finite.

use std::fmt::{Display, Error};

use serde::ser::{self, Serialize, Serializer};

/// The number of unusual floats in a value.
#[derive(Debug, Default)]
pub(in crate::codec) struct Census {
    /// Infinite values of type `f32`.
    pub(super) infinite_singles: usize,
    /// NaNs and infinite values of either type.
    pub(in crate::codec) non_finite: usize,
}

impl Census {
    pub(in crate::codec) fn of(value: &impl Serialize) -> Self {
        let mut census = Self::default();
        // If the type refuses to be serialized, the floats up to that point still count.
        value.serialize(&mut census).unwrap_or_default();
        census
    }
}

/// Implements the methods whose arguments contain no float.
macro_rules! skip {
    ($output:ty, |$this:ident| $result:expr; $($method:ident($($type:ty),*))*) => {$(
        fn $method(self, $(_: $type),*) -> Result<$output, Error> {
            let $this = self;
            Ok($result)
        }
    )*};
}

/// Implements the methods whose last argument is a nested value.
macro_rules! descend {
    ($($method:ident($($type:ty),*))*) => {$(
        fn $method<T: Serialize + ?Sized>(self, $(_: $type,)* value: &T) -> Result<(), Error> {
            value.serialize(self)
        }
    )*};
}

impl Serializer for &mut Census {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    skip! { (), |_census| ();
        serialize_bool(bool) serialize_char(char) serialize_str(&str) serialize_bytes(&[u8])
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64)
        serialize_i128(i128) serialize_u128(u128) serialize_none() serialize_unit()
        serialize_unit_struct(Name) serialize_unit_variant(Name, u32, Name)
    }

    skip! { Self, |census| census;
        serialize_seq(Option<usize>) serialize_map(Option<usize>) serialize_tuple(usize)
        serialize_tuple_struct(Name, usize) serialize_tuple_variant(Name, u32, Name, usize)
        serialize_struct(Name, usize) serialize_struct_variant(Name, u32, Name, usize)
    }

    descend! {
        serialize_some() serialize_newtype_struct(Name) serialize_newtype_variant(Name, u32, Name)
    }

    fn serialize_f32(self, number: f32) -> Result<(), Error> {
        self.infinite_singles += usize::from(number.is_infinite());
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Result<(), Error> {
        self.non_finite += usize::from(!number.is_finite());
        Ok(())
    }

    fn collect_str<T: Display + ?Sized>(self, _: &T) -> Result<(), Error> {
        Ok(())
    }
}

macro_rules! compounds {
    ($($compound:ident: $($method:ident($($type:ty)?))*;)*) => {$(
        impl ser::$compound for &mut Census {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(
                &mut self, $(_: $type,)? value: &T
            ) -> Result<(), Error> {
                value.serialize(&mut **self)
            })*

            fn end(self) -> Result<(), Error> {
                Ok(())
            }
        }
    )*};
}

compounds! {
    SerializeSeq: serialize_element();
    SerializeTuple: serialize_element();
    SerializeTupleStruct: serialize_field();
    SerializeTupleVariant: serialize_field();
    SerializeMap: serialize_key() serialize_value();
    SerializeStruct: serialize_field(Name);
    SerializeStructVariant: serialize_field(Name);
}

type Name = &'static str;
