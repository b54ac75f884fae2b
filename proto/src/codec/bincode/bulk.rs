//! Bulk copies of sequences of `u8`, `i8`, `f32` and `f64`, the numbers that have a fixed width.
//!
//! Serde passes a sequence element by element, which is 50 times as slow as a copy. The reader and
//! the writer therefore recognize these sequences by their type ids, and the optimizer removes the
//! test for all other types. Both take the ordinary path unless the copy is certain to succeed, so
//! the bytes and the errors are the same on both paths.
//!
//! An application compiles the generic functions for each of its sequences, so they are kept small.

use std::any::TypeId;
use std::fmt;
use std::sync::LazyLock;

use castaway::cast;
use serde::de::{Deserialize, DeserializeSeed, Deserializer, Visitor};
use serde::ser::{Impossible, Serialize, Serializer};

use crate::codec::guard::{Budget, Guard};

/// The length from which a copy is faster than a loop over the elements.
pub(super) const MIN_LENGTH: usize = 8;

/// Defines functions that return the width of a number `N`, given the id of a type made from `N`.
macro_rules! widths {
    ($($(#[$doc:meta])* $name:ident<$number:ident>: $type:ty;)*) => {$(
        $(#[$doc])*
        #[inline]
        pub(in crate::codec) fn $name(id: TypeId) -> Option<usize> {
            type Of<$number> = $type;
            if id == TypeId::of::<Of<u8>>() || id == TypeId::of::<Of<i8>>() {
                Some(1)
            } else if id == TypeId::of::<Of<f32>>() {
                Some(4)
            } else if id == TypeId::of::<Of<f64>>() {
                Some(8)
            } else {
                None
            }
        }
    )*};
}

widths! {
    /// Returns the width of the elements, if `id` is that of a `Vec` of fixed-width numbers.
    element_width<N>: Vec<N>;
    /// Returns the width of the number, if `id` is that of a reference to a fixed-width number.
    item_width<N>: &'static N;
}

/// Returns the length of a sequence if it is known, as serde's own `collect_seq` does.
#[inline]
pub(in crate::codec) fn exact_length((lower, upper): (usize, Option<usize>)) -> Option<usize> {
    if upper == Some(lower) { upper } else { None }
}

/// Encodes references to numbers into `room` until either ends, and returns how many there were.
// As arguments, the buffers are known not to overlap, and the loop over a `zip` compiles to a copy.
#[inline(never)]
pub(super) fn encode<I: Iterator<Item: Serialize>>(items: I, room: &mut [u8]) -> usize {
    let Some(width) = item_width(typeid::of::<I::Item>()) else { return 0 };
    let mut count = 0;
    for (slot, item) in room.chunks_exact_mut(width).zip(items) {
        let Ok(()) = item.serialize(Slot(slot)) else { break };
        count += 1;
    }
    count
}

/// Returns whether `id` is that of serde's own visitor for a `Vec` of fixed-width numbers, inside a
/// guard. Any other visitor may give the elements another meaning.
pub(super) fn is_plain_visitor(id: TypeId) -> bool {
    fn visitor<N: Deserialize<'static>>() -> Option<TypeId> {
        let mut found = None;
        let guard = Guard::new(Budget::for_input(0));
        drop(guard.seed::<Vec<N>>().deserialize(FindVisitor(&mut found)));
        found
    }

    static VISITORS: LazyLock<[Option<TypeId>; 4]> =
        LazyLock::new(|| [visitor::<u8>(), visitor::<i8>(), visitor::<f32>(), visitor::<f64>()]);
    VISITORS.contains(&Some(id))
}

/// Returns the id of serde's own visitor for a `Vec<N>`, without a guard.
pub(in crate::codec) fn unguarded_visitor<N: Deserialize<'static>>() -> Option<TypeId> {
    let mut found = None;
    drop(Vec::<N>::deserialize(FindVisitor(&mut found)));
    found
}

/// Replaces `list`, which is a `Vec` of fixed-width numbers, with the numbers in `bytes`.
#[inline]
pub(in crate::codec) fn decode<T>(list: &mut T, bytes: &[u8]) {
    if let Ok(list) = cast!(&mut *list, &mut Vec<u8>) {
        *list = bytes.to_vec();
    } else if let Ok(list) = cast!(&mut *list, &mut Vec<i8>) {
        decode_each(list, bytes, i8::from_le_bytes);
    } else if let Ok(list) = cast!(&mut *list, &mut Vec<f32>) {
        decode_each(list, bytes, f32::from_le_bytes);
    } else if let Ok(list) = cast!(&mut *list, &mut Vec<f64>) {
        decode_each(list, bytes, f64::from_le_bytes);
    }
}

#[inline(never)]
fn decode_each<N, const WIDTH: usize>(
    list: &mut Vec<N>,
    bytes: &[u8],
    number: impl Fn([u8; WIDTH]) -> N,
) {
    let chunks = bytes.chunks_exact(WIDTH);
    *list = chunks.map(|chunk| number(chunk.try_into().unwrap_or([0; WIDTH]))).collect();
}

/// A deserializer that notes the type of a sequence's visitor, which serde keeps private.
struct FindVisitor<'a>(&'a mut Option<TypeId>);

impl<'de> Deserializer<'de> for FindVisitor<'_> {
    type Error = super::ReadError;

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
        *self.0 = Some(typeid::of::<V>());
        self.deserialize_any(visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
        Err(super::ReadError)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct tuple tuple_struct map struct enum identifier ignored_any
    }
}

/// A serializer that writes one number into a slice of the number's width.
struct Slot<'a>(&'a mut [u8]);

type Name = &'static str;
type Never = Impossible<(), fmt::Error>;

macro_rules! fill {
    ($($method:ident($type:ty);)*) => {$(
        #[inline]
        fn $method(self, number: $type) -> fmt::Result {
            *self.0.first_chunk_mut().ok_or(fmt::Error)? = number.to_le_bytes();
            Ok(())
        }
    )*};
}

macro_rules! refuse {
    ($output:ty: $($method:ident$(<$value:ident>)?($($type:ty),*);)*) => {$(
        #[inline]
        fn $method$(<$value: Serialize + ?Sized>)?(
            self $(, _: $type)*
        ) -> Result<$output, fmt::Error> {
            Err(fmt::Error)
        }
    )*};
}

impl Serializer for Slot<'_> {
    type Ok = ();
    type Error = fmt::Error;
    type SerializeSeq = Never;
    type SerializeTuple = Never;
    type SerializeTupleStruct = Never;
    type SerializeTupleVariant = Never;
    type SerializeMap = Never;
    type SerializeStruct = Never;
    type SerializeStructVariant = Never;

    fill! { serialize_u8(u8); serialize_i8(i8); serialize_f32(f32); serialize_f64(f64); }
    refuse! { ():
        serialize_bool(bool); serialize_char(char); serialize_str(&str); serialize_bytes(&[u8]);
        serialize_u16(u16); serialize_u32(u32); serialize_u64(u64);
        serialize_i16(i16); serialize_i32(i32); serialize_i64(i64);
        serialize_none(); serialize_some<T>(&T); serialize_unit(); serialize_unit_struct(Name);
        serialize_unit_variant(Name, u32, Name); serialize_newtype_struct<T>(Name, &T);
        serialize_newtype_variant<T>(Name, u32, Name, &T);
    }
    refuse! { Never:
        serialize_seq(Option<usize>); serialize_map(Option<usize>); serialize_tuple(usize);
        serialize_tuple_struct(Name, usize); serialize_tuple_variant(Name, u32, Name, usize);
        serialize_struct(Name, usize); serialize_struct_variant(Name, u32, Name, usize);
    }

    // The provided method would be compiled for every sequence within a sequence.
    #[inline]
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, _: I) -> fmt::Result {
        Err(fmt::Error)
    }
}
