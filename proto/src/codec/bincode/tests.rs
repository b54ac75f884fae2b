//! Differential tests against the `bincode` crate, covering the serde data model.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::fmt;

use bincode::config::standard;
use bincode::serde::{decode_from_slice, encode_to_vec};
use fastrand::Rng;
use serde::de::{DeserializeSeed, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Reader, Values, append};
use crate::codec::guard::{Budget, Guard};
use crate::codec::layout::Check;
use crate::codec::{Bincode, Codec, CodecFault};

/// A test value with a variant for each kind of serde data.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Value {
    Nothing,
    Flag(bool),
    Small(u8, i8),
    Unsigned(u16, u32, u64, u128),
    Signed { short: i16, int: i32, long: i64, longest: i128 },
    Floating(f32, f64),
    Letter(char),
    Text(String),
    Bytes(CString),
    Size(usize, isize),
    Unit((), Empty),
    Maybe(Option<Box<Value>>),
    List(Vec<Value>),
    Map(BTreeMap<String, Value>),
    Tuple((u16, Newtype), [i32; 3]),
    Numbers(Vec<u8>, Box<[i8]>, Vec<f32>, Vec<f64>),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Empty;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Newtype(Option<u64>);

/// Returns a random number of any magnitude, often near a boundary where the encoded width changes.
fn number(rng: &mut Rng) -> u128 {
    let edge = rng.choice([0, 125, 250, 1 << 15, 1 << 16, 1 << 31, 1 << 32, 1 << 63, 1 << 64]);
    if rng.bool() {
        edge.unwrap_or(0_u128).wrapping_add(rng.u128(0..4)).wrapping_sub(2)
    } else {
        rng.u128(..) >> rng.u32(0..128)
    }
}

fn text(rng: &mut Rng) -> String {
    (0..rng.usize(0..9)).map(|_| rng.char(..)).collect()
}

/// Returns a list that is about as likely to be copied in bulk as not.
fn list<T>(rng: &mut Rng, element: fn(&mut Rng) -> T) -> Vec<T> {
    let limit = if rng.u8(0..50) == 0 { 300 } else { 16 };
    (0..rng.usize(0..limit)).map(|_| element(rng)).collect()
}

#[allow(
    clippy::cast_possible_truncation,
    clippy::cast_possible_wrap,
    reason = "any value is a valid test input"
)]
fn value(rng: &mut Rng, depth: u32) -> Value {
    let mut next = || number(rng);
    let numbers = [next(), next(), next(), next()];
    let [a, b, c, d] = numbers;
    let i = a as i16;
    let j = b as i32;
    let k = c as i64;
    let l = d as i128;
    let inner = depth.saturating_sub(1);
    match rng.u8(0..if depth == 0 { 13 } else { 16 }) {
        0 => Value::Nothing,
        1 => Value::Flag(rng.bool()),
        2 => Value::Small(a as u8, b as i8),
        3 => Value::Unsigned(a as u16, b as u32, c as u64, d),
        4 => Value::Signed { short: i, int: j, long: k, longest: l },
        5 => Value::Floating(rng.f32(), rng.f64()),
        6 => Value::Letter(rng.char(..)),
        7 => Value::Text(text(rng)),
        8 => Value::Bytes(CString::new(vec![7; rng.usize(0..300)]).unwrap()),
        9 => Value::Size(c as usize, k as isize),
        10 => Value::Unit((), Empty),
        11 => Value::Tuple((a as u16, Newtype(rng.bool().then_some(c as u64))), [j, !j, 1]),
        12 => Value::Numbers(
            list(rng, |rng| rng.u8(..)),
            list(rng, |rng| rng.i8(..)).into(),
            list(rng, Rng::f32),
            list(rng, Rng::f64),
        ),
        13 => Value::Maybe(rng.bool().then(|| Box::new(value(rng, inner)))),
        14 => Value::List((0..rng.usize(0..5)).map(|_| value(rng, inner)).collect()),
        _ => {
            let entry = |rng: &mut Rng| (text(rng), value(rng, inner));
            Value::Map((0..rng.usize(0..5)).map(|_| entry(rng)).collect())
        }
    }
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    append(value, &mut bytes, Bincode::MAX_BYTES).unwrap();
    bytes
}

#[test]
fn encoding_matches_bincode_crate() {
    for seed in 0..20_000 {
        let value = value(&mut Rng::with_seed(seed), 4);
        let bytes = encode(&value);
        assert_eq!(bytes, encode_to_vec(&value, standard()).unwrap(), "seed {seed}: {value:?}");
        let mut checked = Vec::new();
        Check::STORED.append(&value, &mut checked, None).unwrap();
        assert_eq!(checked, bytes, "seed {seed}");
        assert_eq!(Bincode::decode(&bytes), Ok(value), "seed {seed}");
    }
}

#[test]
fn decoding_of_corrupted_input_matches_bincode_crate() {
    let mut decoded = 0;
    let mut rejected = 0;
    for seed in 0..100_000 {
        let rng = &mut Rng::with_seed(seed);
        let mut bytes = encode(&value(rng, 2));
        for _ in 0..rng.u8(0..3) {
            let index = rng.usize(0..bytes.len());
            bytes[index] = if rng.bool() { rng.u8(248..) } else { rng.u8(..) };
        }
        if rng.u8(0..4) == 0 {
            bytes.truncate(rng.usize(1..=bytes.len()));
        }
        let theirs = decode_from_slice::<Value, _>(&bytes, standard().with_limit::<100_000>());
        let ours: Result<Value, _> = Bincode::decode(&bytes);
        match (ours, theirs) {
            (Ok(ours), Ok((theirs, _))) => {
                // Compare the `Debug` output, because NaN is not equal to itself.
                assert_eq!(format!("{ours:?}"), format!("{theirs:?}"), "seed {seed}");
                decoded += 1;
            }
            (Err(CodecFault::Trailing { extra }), Ok((_, consumed))) => {
                assert_eq!(consumed + extra, bytes.len(), "seed {seed}");
            }
            (Err(_), Err(_)) => rejected += 1,
            (ours, theirs) => panic!("seed {seed}: {ours:?}, {theirs:?}"),
        }
    }
    assert!(decoded > 10_000 && rejected > 10_000, "{decoded} decoded, {rejected} rejected");
}

#[test]
fn fault_reports_missing_and_trailing_bytes() {
    let fault = |bytes| <Bincode as Codec<(u8, String)>>::decode(bytes).unwrap_err().to_string();
    assert!(
        fault(&[1, 5, b'a']).contains("4 more bytes were expected"),
        "{}",
        fault(&[1, 5, b'a'])
    );
    assert_eq!(
        <Bincode as Codec<(u8, String)>>::decode(&[1, 1, b'a', 0, 0]),
        Err(CodecFault::Trailing { extra: 2 })
    );
}

#[test]
fn message_beyond_the_limit_is_refused_while_encoding() {
    let mut out = vec![9];
    assert_eq!(append(&"1234567", &mut out, 8), Ok(()));
    assert_eq!(append(&"12345678", &mut out, 8), Err(CodecFault::TooLarge { limit: 8 }));
}

#[test]
fn bulk_copy_keeps_the_payload_of_nan() {
    let narrow = [0x7f80_0001, 0xffc1_2345, 0x8000_0000].repeat(5);
    let wide = [0x7ff0_0000_0000_0001, 0xfff8_0000_0001_2345, 1].repeat(5);
    let floats: (Vec<f32>, Vec<f64>) = (
        narrow.iter().copied().map(f32::from_bits).collect(),
        wide.iter().copied().map(f64::from_bits).collect(),
    );
    let bytes = encode(&floats);
    assert_eq!(bytes, encode_to_vec(&floats, standard()).unwrap());
    let read: (Vec<f32>, Vec<f64>) = Bincode::decode(&bytes).unwrap();
    assert!(read.0.into_iter().map(f32::to_bits).eq(narrow));
    assert!(read.1.into_iter().map(f64::to_bits).eq(wide));
}

#[test]
fn bulk_copy_fails_exactly_as_the_ordinary_path_does() {
    type Lists = (Vec<u8>, Vec<Vec<f64>>, Box<[f32]>);
    let lists: Lists = (vec![1; 9], vec![vec![2.0; 8], vec![3.0; 10]], [4.0; 8].into());
    let bytes = encode(&lists);
    let compare = |budget, bytes: &[u8]| {
        let [bulk, ordinary] = [true, false].map(|is_bulk| {
            let guard = Guard::new(budget);
            let mut reader =
                if is_bulk { Reader::guarded(bytes, &guard) } else { Reader::new(bytes) };
            let outcome = guard.seed::<Lists>().deserialize(&mut reader);
            let Reader { remaining, cause, .. } = reader;
            (remaining.len(), cause, guard.finish(outcome))
        });
        assert_eq!(bulk, ordinary, "{budget:?}, {} bytes", bytes.len());
    };
    let ample = Budget::for_input(bytes.len());
    for limit in 0..400 {
        compare(Budget { depth: limit, ..ample }, &bytes);
        compare(Budget { elements: limit, ..ample }, &bytes);
        compare(Budget { memory: limit, ..ample }, &bytes);
        compare(ample, &bytes[..limit.min(bytes.len())]);
    }
}

#[test]
fn bulk_copy_keeps_the_size_limit() {
    let message = (vec![0.5_f32; 10], 7_u8);
    for limit in 0..42 {
        let mut out = Vec::new();
        assert_eq!(append(&message, &mut out, limit), Err(CodecFault::TooLarge { limit }));
        assert!(out.len() <= limit);
    }
    assert_eq!(append(&message, &mut Vec::new(), 42), Ok(()));
}

/// A list of bytes whose iterator claims a length.
#[derive(Deserialize)]
struct Claimed(Vec<u8>, usize);

struct Claiming<'a>(std::slice::Iter<'a, u8>, usize);

impl<'a> Iterator for Claiming<'a> {
    type Item = &'a u8;

    fn next(&mut self) -> Option<&'a u8> {
        self.0.next()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.1, Some(self.1))
    }
}

impl Serialize for Claimed {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(Claiming(self.0.iter(), self.1))
    }
}

#[test]
fn iterator_with_a_wrong_length_is_refused() {
    for actual in 0..20 {
        for claimed in (0..20).chain([usize::MAX]) {
            let mut out = Vec::new();
            let list = Claimed(vec![7; actual], claimed);
            match append(&list, &mut out, Bincode::MAX_BYTES) {
                Ok(()) => assert_eq!((claimed, out), (actual, encode(&list.0))),
                Err(fault) => assert!(claimed != actual && matches!(fault, CodecFault::Encode(_))),
            }
        }
    }
    for actual in [1, 19, 20, 21] {
        let written = Check::STORED.append(&Claimed(vec![7; actual], 20), &mut Vec::new(), None);
        assert_eq!(written.is_ok(), actual == 20);
    }
}

#[test]
fn own_visitor_of_a_vector_sees_every_element() {
    struct Doubled(Vec<u8>);
    struct Doubling;

    impl<'de> Visitor<'de> for Doubling {
        type Value = Vec<u8>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("bytes")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Vec<u8>, A::Error> {
            let mut list = Vec::new();
            while let Some(byte) = access.next_element::<u8>()? {
                list.push(2 * byte);
            }
            Ok(list)
        }
    }

    impl<'de> Deserialize<'de> for Doubled {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            deserializer.deserialize_seq(Doubling).map(Self)
        }
    }

    let read = Values::decode(&encode(&vec![3_u8; 100]), |values| values.read::<Doubled>());
    assert_eq!(read.unwrap().0, [6; 100]);
}
