//! Integers beyond 64 bits, which the parsers would wrap or round.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::fmt;

use serde::de::{Error, Visitor};

use super::whole;

/// Reads a 128-bit integer from MessagePack. The function converts 16 big-endian bytes.
pub(super) struct WideVisitor<T>(pub(super) fn([u8; 16]) -> T);

impl<T: TryFrom<i128>> Visitor<'_> for WideVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(EXPECTED)
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<T, E> {
        fit(Some(number.into()))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<T, E> {
        fit(Some(number.into()))
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<T, E> {
        fit(whole(number).map(i128::from))
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<T, E> {
        bytes.try_into().map(self.0).map_err(|_| E::invalid_length(bytes.len(), &EXPECTED))
    }
}

/// Reads a 128-bit integer from the text of a JSON value.
#[cfg(feature = "json")]
pub(super) fn from_json<'de, T, D>(json: D) -> Result<T, D::Error>
where
    T: TryFrom<i128> + std::str::FromStr,
    D: serde::Deserializer<'de>,
{
    let text = <&serde_json::value::RawValue as serde::Deserialize>::deserialize(json)?.get();
    text.parse().or_else(|_| fit(text.parse().ok().and_then(whole).map(i128::from)))
}

/// The floats that the parser makes of the long integers in a JSON input, if they would be printed
/// as another number. The input is searched at most once.
#[derive(Debug, Default)]
pub(super) struct RoundedIntegers(OnceCell<BTreeSet<u64>>);

impl RoundedIntegers {
    pub(super) fn contains(&self, number: f64, json: &[u8]) -> bool {
        if number.abs() < TWO_TO_63 {
            return false;
        }
        let rounded = self.0.get_or_init(|| words(json).filter_map(rounded_bits).collect());
        // Without its feature `float_roundtrip`, the parser may miss the nearest float.
        let bits = number.to_bits();
        rounded.range(bits - MAX_PARSER_ERROR..=bits + MAX_PARSER_ERROR).next().is_some()
    }
}

fn fit<T: TryFrom<i128>, E: Error>(number: Option<i128>) -> Result<T, E> {
    number.and_then(|number| number.try_into().ok()).ok_or_else(|| E::custom(EXPECTED))
}

/// Returns the numbers and keywords of a JSON input.
fn words(json: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    json.split(move |byte| {
        is_quoted ^= *byte == b'"' && !is_escaped;
        is_escaped = *byte == b'\\' && !is_escaped;
        is_quoted || !(byte.is_ascii_alphanumeric() || b"+-.".contains(byte))
    })
}

fn rounded_bits(word: &[u8]) -> Option<u64> {
    let word = std::str::from_utf8(word).ok()?;
    let is_integer = word.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-');
    let is_short = word.parse::<u64>().is_ok() || word.parse::<i64>().is_ok();
    let number: f64 = word.parse().ok().filter(|_| is_integer && !is_short)?;
    (number.to_string() != word).then_some(number.to_bits())
}

const EXPECTED: &str = "an integer in the range of the type";
const TWO_TO_63: f64 = 9_223_372_036_854_775_808.0;
/// In units of the last place.
const MAX_PARSER_ERROR: u64 = 4;
