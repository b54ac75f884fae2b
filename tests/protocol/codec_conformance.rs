//! Tests of the codec conformance suite: the provided codecs pass, and faulty codecs are detected.

use std::collections::BTreeMap;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tellwire::codec::{Bincode, Codec, CodecFault};
use tellwire::testkit::codec::{
    Gap, conforms, conforms_within, message_conforms, message_conforms_within,
};
use tellwire_cbor::Cbor;
use tellwire_json::Json;
use tellwire_messagepack::MessagePack;
use tellwire_postcard::Postcard;
use tellwire_protobuf::Protobuf;

/// Returns the peak heap usage of `run` on the current thread, in bytes.
fn peak_heap(run: &mut dyn FnMut()) -> usize {
    usize::try_from(allocation_counter::measure(run).bytes_max).unwrap_or(usize::MAX)
}

#[test]
fn bincode_conforms_with_bounded_memory() {
    conforms_within::<Bincode>(&[Gap::SelfDescription], peak_heap);
}

#[test]
fn json_conforms_with_bounded_memory() {
    conforms_within::<Json>(&[Gap::NonFinite, Gap::NestedOptions, Gap::StructuredKeys], peak_heap);
}

#[test]
fn postcard_conforms_with_bounded_memory() {
    conforms_within::<Postcard>(&[Gap::SelfDescription], peak_heap);
}

#[test]
fn messagepack_conforms_with_bounded_memory() {
    conforms_within::<MessagePack>(&[Gap::NestedOptions], peak_heap);
}

#[test]
fn cbor_conforms_with_bounded_memory() {
    conforms_within::<Cbor>(&[Gap::NestedOptions], peak_heap);
}

#[test]
fn protobuf_conforms_with_bounded_memory() {
    let tree =
        |inner| Tree { name: "té".to_owned(), bytes: vec![7; 300], numbers: vec![1], inner };
    let messages = [tree(vec![tree(Vec::new()), Tree::default()])];
    message_conforms_within::<Protobuf, _>(&messages, &[Gap::Framing], peak_heap);
}

/// A recursive Protocol Buffers message.
#[derive(Clone, PartialEq, prost::Message)]
struct Tree {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bytes = "vec", tag = "2")]
    bytes: Vec<u8>,
    #[prost(uint64, repeated, tag = "3")]
    numbers: Vec<u64>,
    #[prost(message, repeated, tag = "4")]
    inner: Vec<Tree>,
}

#[test]
fn long_sparse_list_is_rejected_before_exhausting_memory() {
    sparse_lists_are_bounded::<Bincode>();
    sparse_lists_are_bounded::<Postcard>();
    sparse_lists_are_bounded::<MessagePack>();
    sparse_lists_are_bounded::<Cbor>();
}

/// A type whose `None` takes one byte on the wire and 264 bytes in memory.
type Sparse = Option<[u64; 32]>;

type SparseMaps = Vec<BTreeMap<u8, Sparse>>;

fn sparse_lists_are_bounded<C: Codec<Vec<Sparse>> + Codec<SparseMaps>>() {
    let list = |length| -> Vec<Sparse> { vec![None; length] };
    let mut few = Vec::new();
    <C as Codec<Vec<Sparse>>>::encode(&list(15_000), &mut few).expect("a list");
    assert!(
        <C as Codec<Vec<Sparse>>>::decode(&few) == Ok(list(15_000)),
        "a list within the limit must decode"
    );

    let mut many = Vec::new();
    <C as Codec<Vec<Sparse>>>::encode(&list(200_000), &mut many).expect("a list");
    let limit = 64 * many.len() + (4 << 20);
    let mut fault = None;
    let peak = peak_heap(&mut || fault = <C as Codec<Vec<Sparse>>>::decode(&many).err());
    assert_eq!(fault, Some(CodecFault::TooMuchMemory { limit }));
    assert!(
        peak <= 3 * limit,
        "peak usage of {peak} bytes exceeds three times the limit of {limit}"
    );

    let mut maps = Vec::new();
    let pairs = vec![BTreeMap::from([(7, None)]); 100_000];
    <C as Codec<SparseMaps>>::encode(&pairs, &mut maps).expect("a list");
    let outcome = <C as Codec<SparseMaps>>::decode(&maps);
    let limit = 64 * maps.len() + (4 << 20);
    assert_eq!(
        outcome.err(),
        Some(CodecFault::TooMuchMemory { limit }),
        "the limit also applies to map values"
    );
}

#[test]
#[should_panic(expected = "declare `Gap::NonFinite`")]
fn undeclared_gap_fails_conformance() {
    conforms::<Json>(&[Gap::NestedOptions, Gap::StructuredKeys]);
}

#[test]
#[should_panic(expected = "`Gap::StructuredKeys` is declared but does not apply")]
fn declared_gap_that_does_not_occur_fails_conformance() {
    conforms::<Bincode>(&[Gap::SelfDescription, Gap::StructuredKeys]);
}

#[test]
#[should_panic(expected = "`Gap::Framing` is declared but does not apply")]
fn declared_framing_gap_fails_if_framing_works() {
    message_conforms::<Bincode, _>(&["tea".to_owned()], &[Gap::Framing]);
}

/// Declares a codec with a single defect.
macro_rules! flawed {
    ($name:ident, |$message:ident, $out:ident| $encode:expr, |$bytes:ident| $decode:expr) => {
        struct $name;

        impl<M: Serialize + DeserializeOwned> Codec<M> for $name {
            const NAME: &'static str = "flawed";

            fn encode($message: &M, $out: &mut Vec<u8>) -> Result<(), CodecFault> {
                $encode
            }

            fn decode($bytes: &[u8]) -> Result<M, CodecFault> {
                $decode
            }
        }
    };
}

flawed!(
    Overwriting,
    |message, out| {
        out.clear();
        Bincode::encode(message, out)
    },
    |bytes| Bincode::decode(bytes)
);

flawed!(Lenient, |message, out| Bincode::encode(message, out), |bytes| {
    match Bincode::decode(bytes) {
        Err(CodecFault::Trailing { extra }) => Bincode::decode(&bytes[..bytes.len() - extra]),
        outcome => outcome,
    }
});

flawed!(Padding, |message, out| Bincode::encode(message, out), |bytes| {
    match Bincode::decode(bytes) {
        Err(CodecFault::Decode(_)) => Bincode::decode(&[bytes, &[0]].concat()),
        outcome => outcome,
    }
});

flawed!(Panicking, |message, out| Bincode::encode(message, out), |bytes| {
    assert!(!bytes.ends_with(b"\x80"), "a byte that no message ends with");
    Bincode::decode(bytes)
});

flawed!(HidesDepthError, |message, out| Bincode::encode(message, out), |bytes| {
    match Bincode::decode(bytes) {
        Err(CodecFault::TooDeep { .. }) => Err(CodecFault::decode("too deep")),
        outcome => outcome,
    }
});

flawed!(RepairsText, |message, out| Bincode::encode(message, out), |bytes| {
    match Bincode::decode(bytes) {
        Err(CodecFault::Decode(_)) if bytes.len() == 9 => {
            Bincode::decode(&bytes.iter().map(|byte| byte & 0x7f).collect::<Vec<_>>())
        }
        outcome => outcome,
    }
});

flawed!(Wasteful, |message, out| Bincode::encode(message, out), |bytes| {
    drop(std::hint::black_box(vec![0_u8; 5 << 20]));
    Bincode::decode(bytes)
});

#[test]
#[should_panic(expected = "held 52")]
fn codec_that_wastes_memory_is_detected() {
    message_conforms_within::<Wasteful, _>(&["tea".to_owned()], &[], peak_heap);
}

#[test]
#[should_panic(expected = "overwrote the existing contents")]
fn codec_that_overwrites_buffer_is_detected() {
    conforms::<Overwriting>(&[Gap::SelfDescription]);
}

#[test]
#[should_panic(expected = "followed by [0]")]
fn codec_that_ignores_trailing_bytes_is_detected() {
    message_conforms::<Lenient, _>(&["tea".to_owned()], &[]);
}

#[test]
#[should_panic(expected = "was accepted after 0 bytes")]
fn codec_that_accepts_truncated_message_is_detected() {
    message_conforms::<Padding, _>(&["tea".to_owned()], &[]);
}

#[test]
#[should_panic(expected = "panicked on")]
fn codec_that_panics_is_detected() {
    message_conforms::<Panicking, _>(&["tea".to_owned()], &[]);
}

#[test]
#[should_panic(expected = "deeply nested")]
fn codec_that_hides_depth_error_is_detected() {
    conforms::<HidesDepthError>(&[Gap::SelfDescription]);
}

#[test]
#[should_panic(expected = "[ff] gave Ok")]
fn codec_that_repairs_invalid_utf8_is_detected() {
    conforms::<RepairsText>(&[Gap::SelfDescription]);
}
