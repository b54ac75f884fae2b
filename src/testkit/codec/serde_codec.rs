//! The [`SerdeCodec`] trait bound, which identifies codecs built on serde.

use std::collections::HashMap;

use super::odd::{
    Claim, NestedFields, NestedLists, NestedMaps, NestedOptions, NestedVariants, Panics, Refuses,
};
use super::zoo::{
    Blob, Choices, Floats, Less, Maps, More, NestedChoices, Numbers, SelfDescribed, Shapes,
    StructuredKeys, Texts,
};
use crate::codec::Codec;

/// Declares [`SerdeCodec`] and implements the trait for every codec that supports all listed types.
macro_rules! serde_codec {
    ($($message:ty),* $(,)?) => {
        /// A codec built on serde. Implemented for every codec that supports all sample types.
        pub trait SerdeCodec: $(Codec<$message> +)* Codec<Panics<Self>> + Sized {}

        impl<C> SerdeCodec for C where C: $(Codec<$message> +)* Codec<Panics<C>> {}
    };
}

serde_codec! {
    Numbers, Floats, Texts, Blob, Choices, NestedChoices, Shapes, Maps, StructuredKeys, SelfDescribed,
    More, Less, Claim, Refuses, Vec<()>, Vec<u8>, Vec<u64>, Vec<u128>, Vec<String>, String,
    HashMap<(), ()>, HashMap<u64, u64>, NestedVariants, NestedOptions, NestedLists, NestedMaps, NestedFields,
}
