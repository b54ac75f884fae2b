//! The rules for numbers and text forms that JSON, MessagePack and CBOR share.
//!
//! * An integer arrives exactly, or is refused. A whole float below 2⁵³ is read as an integer,
//!   because JavaScript has no other numbers.
//! * A float may be rounded, but never becomes infinite or `null`.
//! * A type with a binary form and a text form, such as a UUID, is read from either.
//!
//! A type chooses its form before it sees the input, and serde buffers the content of tagged enums
//! and flattened structs before their types are known. [`decode`] therefore reads a value as it was
//! written, and tries another reading only if that fails and another reading could differ.

mod census;
mod exact;
mod wide;

use std::cell::Cell;

use serde::{Deserializer, Serialize};

pub(super) use self::census::Census;
use self::exact::Exact;
use super::CodecFault;
use super::guard::confirm_keys;

/// The format of an input.
#[derive(Debug, Clone, Copy)]
pub enum Syntax<'a> {
    /// JSON, with the whole input.
    Json(&'a [u8]),
    /// MessagePack, in which a 128-bit integer is 16 bytes.
    MessagePack,
    /// CBOR.
    Cbor,
}

/// A failed attempt to decode an input.
#[derive(Debug)]
pub struct Failure {
    /// The cause, without a position.
    pub fault: CodecFault,
    /// The number of bytes that were read.
    pub position: usize,
}

/// One pass over an input.
#[derive(Debug)]
pub struct Attempt<'a> {
    syntax: Syntax<'a>,
    reading: Reading,
    /// The choices that would have made a difference so far.
    relevant: Cell<Reading>,
    rounded: wide::RoundedIntegers,
}

/// The choices that an attempt makes. The default reads every value as it was written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Reading {
    /// Types are asked for their text forms.
    text_forms: bool,
    /// A whole float of an unknown type is an integer.
    whole_floats: bool,
    /// A float of an unknown type is limited to the range of `f32`.
    narrow_floats: bool,
}

/// Decodes a value with `read`, which must pass its deserializer through [`Attempt::wrap`].
///
/// # Errors
/// Returns the fault of the attempt that has read the most input.
#[inline]
pub fn decode<M: Serialize>(
    syntax: Syntax<'_>,
    read: impl Fn(&Attempt<'_>) -> Result<M, Failure>,
) -> Result<M, CodecFault> {
    let attempt = Attempt::new(syntax, Reading::default());
    match read(&attempt) {
        Ok(message) if !attempt.relevant.get().narrow_floats => {
            confirm_keys(&message, matches!(syntax, Syntax::Json(_)));
            Ok(message)
        }
        Ok(message) => attempt.refuse_overflow(message, &read),
        Err(failure) => attempt.retry(failure, &read),
    }
}

impl Failure {
    /// Returns the failure for `extra` bytes after a complete value.
    #[must_use]
    pub fn trailing(extra: usize) -> Self {
        Self { fault: CodecFault::Trailing { extra }, position: usize::MAX }
    }
}

impl<'a> Attempt<'a> {
    /// Returns a deserializer that applies this module's rules to `inner`.
    #[inline]
    pub fn wrap<'de, D: Deserializer<'de>>(
        &self,
        inner: D,
    ) -> impl Deserializer<'de, Error = D::Error> {
        Exact { inner, attempt: self }
    }

    #[inline]
    fn new(syntax: Syntax<'a>, reading: Reading) -> Self {
        Self {
            syntax,
            reading,
            relevant: Cell::default(),
            rounded: wide::RoundedIntegers::default(),
        }
    }

    /// Tries the other readings after this attempt has failed.
    #[cold]
    fn retry<M: Serialize>(
        &self,
        mut furthest: Failure,
        read: Read<'_, M>,
    ) -> Result<M, CodecFault> {
        for (text_forms, whole_floats) in [(true, false), (false, true), (true, true)] {
            let reading = Reading { text_forms, whole_floats, narrow_floats: false };
            let is_relevant = self.relevant.get().or(reading) == self.relevant.get();
            if !is_relevant || !matches!(furthest.fault, CodecFault::Decode(_)) {
                continue;
            }
            let attempt = Self::new(self.syntax, reading);
            match read(&attempt) {
                Ok(message) => return attempt.refuse_overflow(message, read),
                Err(failure) if failure.position > furthest.position => furthest = failure,
                Err(_) => {}
            }
            self.note(attempt.relevant.get());
        }
        Err(furthest.fault.at_byte(furthest.position))
    }

    /// Refuses a message in which serde has cast a buffered float to an infinite `f32`.
    #[cold]
    fn refuse_overflow<M: Serialize>(
        &self,
        message: M,
        read: Read<'_, M>,
    ) -> Result<M, CodecFault> {
        let count = |message: &M| Census::of(message).infinite_singles;
        let infinite = if self.relevant.get().narrow_floats { count(&message) } else { 0 };
        let narrow = Self::new(self.syntax, Reading { narrow_floats: true, ..self.reading });
        if infinite == 0 || read(&narrow).is_ok_and(|other| count(&other) == infinite) {
            return Ok(message);
        }
        Err(CodecFault::decode("a number is too large for f32"))
    }

    fn note(&self, relevant: Reading) {
        self.relevant.set(self.relevant.get().or(relevant));
    }
}

impl Reading {
    fn or(self, other: Self) -> Self {
        Self {
            text_forms: self.text_forms || other.text_forms,
            whole_floats: self.whole_floats || other.whole_floats,
            narrow_floats: self.narrow_floats || other.narrow_floats,
        }
    }
}

type Read<'r, M> = &'r dyn Fn(&Attempt<'_>) -> Result<M, Failure>;

/// Returns the integer that a float stands for, unless the float has a fraction or may be the
/// rounded form of another integer.
#[expect(clippy::cast_possible_truncation, reason = "the number is whole and in range")]
fn whole(number: f64) -> Option<i64> {
    (number.fract() == 0.0 && number.abs() <= MAX_SAFE_INTEGER).then_some(number as i64)
}

/// 2⁵³ - 1. No other integer is rounded to a float of up to this magnitude.
const MAX_SAFE_INTEGER: f64 = 9_007_199_254_740_991.0;
