//! Tests of converting values that contain sequences of fixed-width numbers.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::{Plain, Usage, decode, plain, read, write};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Before<T> {
    data: T,
    id: u32,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct After<T> {
    id: u32,
    data: T,
}

macro_rules! assert_converts {
    ($from:expr, $to:expr) => {
        let converted = read(plain(Before { data: $from, id: 300 }));
        assert_eq!(converted.ok(), Some(plain(After { id: 300, data: $to })));
    };
}

#[test]
fn numbers_are_converted_into_any_sequence() {
    for length in [0, 1, 64, 255] {
        let bytes: Vec<u8> = (0..length).rev().collect();
        let wide: Vec<f64> = bytes.iter().copied().map(f64::from).collect();
        let nested = (vec![vec![-1_i8; length.into()]; 2], vec![0.5_f32; length.into()]);
        assert_converts!(bytes.clone(), bytes.clone());
        assert_converts!(bytes.clone(), VecDeque::from(bytes.clone()));
        assert_converts!(bytes.clone(), wide.clone());
        assert_converts!(wide.clone(), wide.clone().into_boxed_slice());
        assert_converts!(nested.clone(), nested.clone());
    }
}

#[test]
fn truncated_numbers_are_refused() {
    let (format, bytes) = write(&plain(Before { data: vec![0.5_f32; 10], id: 1 }));
    for length in 0..=bytes.len() {
        let read = decode::<Plain<After<Vec<f32>>>>(Usage::Stored, &format, &bytes[..length]);
        assert_eq!(read.is_ok(), length == bytes.len());
    }
}
