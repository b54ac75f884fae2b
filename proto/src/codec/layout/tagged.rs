//! Tagged values: the output of `rewrite`, and the input of `replay`.
//!
//! A tagged value is bincode in the reader's types, with these additions:
//!
//! - Every value starts with a tag, the discriminant of its `Scalar` or `Container`.
//! - In an unchanged sequence of fixed-width numbers, [`NUMBERS`] and one tag stand for all tags.
//! - A long string or byte string stays in the writer's bytes, and [`BORROWED`] stands for it.
//! - A variant is the position of its name among the reader's names.
//! - A field starts with that position plus 1, and 0 ends a struct. Fields stay in the writer's
//!   order, and missing fields stay absent.

use super::scalar::{Scalar, Value, write};

/// The tag of a sequence of fixed-width numbers that have no tags of their own.
pub(super) const NUMBERS: u8 = 64;
/// The tag that stands for the next of the [borrowed values](Tagged::borrowed).
pub(super) const BORROWED: u8 = 255;

/// A tagged value, which borrows from the writer's bytes.
#[derive(Default)]
pub(super) struct Tagged<'de> {
    pub(super) bytes: Vec<u8>,
    /// The long strings and byte strings, which are thus neither copied nor validated again.
    pub(super) borrowed: Vec<(Scalar, Value<'de>)>,
}

impl<'de> Tagged<'de> {
    /// Creates an empty value with room for the tagged form of a short input.
    pub(super) fn for_input(input: &[u8]) -> Self {
        let capacity = input.len().saturating_mul(3).clamp(MIN_CAPACITY, MAX_CAPACITY);
        Self { bytes: Vec::with_capacity(capacity), borrowed: Vec::new() }
    }

    /// Returns the number of bytes, including the borrowed bytes.
    pub(super) fn size(&self) -> usize {
        let borrowed = self.borrowed.iter().map(|(_, value)| blob_length(*value));
        self.bytes.len() + borrowed.sum::<usize>()
    }

    #[inline]
    pub(super) fn push(&mut self, tag: u8) {
        self.bytes.push(tag);
    }

    /// Appends a length or a position.
    #[inline]
    pub(super) fn push_number(&mut self, number: u64) {
        match u8::try_from(number) {
            // Bincode encodes a small number as itself.
            Ok(byte) if byte < LONG => self.bytes.push(byte),
            _ => write(number, &mut self.bytes),
        }
    }

    /// Starts the field whose name has this position.
    #[inline]
    pub(super) fn push_field(&mut self, position: usize) {
        self.push_number(position as u64 + 1);
    }

    /// Appends a value of the type `from` as the type `to`. Returns `None` unless that type holds
    /// the value exactly.
    pub(super) fn push_scalar(
        &mut self,
        value: Value<'de>,
        from: Scalar,
        to: Scalar,
    ) -> Option<()> {
        if from == to && blob_length(value) >= usize::from(LONG) {
            self.push(BORROWED);
            self.borrowed.push((to, value));
            return Some(());
        }
        self.push(to as u8);
        to.write(value, &mut self.bytes)
    }

    /// Appends the scalar at the front of `input` as it is, after the start of its `field` if it
    /// has one, and returns the rest of the input. Does nothing if the scalar is malformed, or if
    /// it is better borrowed.
    #[inline(always)]
    pub(super) fn copy_scalar(
        &mut self,
        field: Option<usize>,
        scalar: Scalar,
        input: &'de [u8],
    ) -> Option<&'de [u8]> {
        // The first byte of a short string is its length.
        if scalar.is_blob() && *input.first()? >= LONG {
            return None;
        }
        let rest = scalar.skip(input)?;
        let length = input.len() - rest.len();
        if let Some(position) = field {
            self.push_field(position);
        }
        self.push(scalar as u8);
        // A copy of a fixed size needs no call.
        if let Some(chunk) = input.first_chunk::<16>().filter(|chunk| length <= chunk.len()) {
            let end = self.bytes.len() + length;
            self.bytes.extend_from_slice(chunk);
            self.bytes.truncate(end);
        } else {
            self.bytes.extend_from_slice(input.get(..length).unwrap_or_default());
        }
        Some(rest)
    }
}

/// Returns the length of a string or a byte string, and 0 for other values.
fn blob_length(value: Value<'_>) -> usize {
    match value {
        Value::Str(text) => text.len(),
        Value::Bytes(bytes) => bytes.len(),
        _ => 0,
    }
}

/// The length in bytes from which a string is borrowed. Bincode encodes a smaller number in one
/// byte.
const LONG: u8 = 251;
/// The range of the initial capacity in bytes. The input of a part includes the rest of its
/// composite, so the capacity must not grow with the input indefinitely.
const MIN_CAPACITY: usize = 64;
const MAX_CAPACITY: usize = 1024;
