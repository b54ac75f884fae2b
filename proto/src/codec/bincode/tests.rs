//! Differential tests against the `bincode` crate, covering the serde data model.

use std::collections::BTreeMap;
use std::ffi::CString;

use bincode::config::standard;
use bincode::serde::{decode_from_slice, encode_to_vec};
use fastrand::Rng;
use serde::{Deserialize, Serialize};

use super::append;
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
    match rng.u8(0..if depth == 0 { 12 } else { 15 }) {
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
        12 => Value::Maybe(rng.bool().then(|| Box::new(value(rng, inner)))),
        13 => Value::List((0..rng.usize(0..5)).map(|_| value(rng, inner)).collect()),
        _ => {
            let entry = |rng: &mut Rng| (text(rng), value(rng, inner));
            Value::Map((0..rng.usize(0..5)).map(|_| entry(rng)).collect())
        }
    }
}

fn encode(value: &Value) -> Vec<u8> {
    let mut bytes = Vec::new();
    Bincode::encode(value, &mut bytes).unwrap();
    bytes
}

#[test]
fn encoding_matches_bincode_crate() {
    for seed in 0..20_000 {
        let value = value(&mut Rng::with_seed(seed), 4);
        let bytes = encode(&value);
        assert_eq!(bytes, encode_to_vec(&value, standard()).unwrap(), "seed {seed}: {value:?}");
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
