//! A cheap proof that a type which buffers its input has dropped no field.
//!
//! The guard cannot see what serde drops inside a tagged enum or under `flatten`. It therefore
//! hashes the buffered keys with their nesting, but regardless of their order within a record. The
//! decoded value is then serialized into the same hash, without an output. If the hashes are equal,
//! the value has every key of the input, and a message needs no check of its fields.
//!
//! A struct or enum that is not buffered reports its ignored fields, so its keys are not hashed.
//! The serializer recognizes such a type by its name. A wrong guess makes the hashes differ, and so
//! does another order of the records in a plain struct, map or set. Both only cost the check.

mod written;

use std::cell::Cell;

use serde::Serialize;

use self::written::Writer;
use crate::codec::{CodecFault, catch_panic};
use crate::hash::spread;

/// The keys of one decoding.
#[derive(Debug, Default)]
pub(super) struct Keys {
    hash: Cell<u64>,
    /// A Bloom filter of the names of the structs and enums that are not buffered.
    plain: Cell<u128>,
    expected: Cell<Expected>,
    has_buffered: Cell<bool>,
    /// Whether a buffered key was requested as a string, as `serde_json::Value` does.
    has_maps: Cell<bool>,
}

/// Which text counts as a buffered key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Expected {
    #[default]
    Nothing,
    /// Only the name of a field, as in a struct with `flatten`.
    Name,
    Text,
}

/// A record whose entries are being hashed. The hash of an entry covers its key and its content.
#[derive(Default)]
pub(super) struct Record {
    /// The hash of all that precedes the record, once the record has a buffered key.
    outer: Option<u64>,
    /// The sum over the finished entries, which does not depend on their order.
    sum: u64,
}

/// The keys of a finished decoding.
#[derive(Clone, Copy)]
struct Read {
    hash: u64,
    plain: u128,
    has_maps: bool,
}

/// Returns whether a type may have dropped a field on this thread since the previous call.
#[inline]
pub fn take_dropped() -> bool {
    MAY_HAVE_DROPPED.replace(false)
}

/// Reports that a type has dropped a part of its input.
#[inline]
pub(super) fn report_dropped() {
    MAY_HAVE_DROPPED.set(true);
    UNCONFIRMED.set(None);
}

/// Clears the suspicion against the value that this thread has just decoded, if the value has all
/// buffered keys.
#[inline]
pub(in crate::codec) fn confirm_keys<M: Serialize>(value: &M, is_human_readable: bool) {
    if MAY_HAVE_DROPPED.get() {
        compare(value, is_human_readable);
    }
}

#[inline(never)]
fn compare<M: Serialize>(value: &M, is_human_readable: bool) {
    let Some(read) = UNCONFIRMED.take() else { return };
    let hash = Cell::new(0);
    let writer = Writer::new(&read, &hash, is_human_readable);
    let written = catch_panic(|| value.serialize(writer).map_err(CodecFault::encode));
    MAY_HAVE_DROPPED.set(written.is_err() || hash.get() != read.hash);
}

impl Keys {
    #[inline(always)]
    pub(super) fn note_plain(&self, name: &str) {
        self.plain.set(self.plain.get() | bit(name));
    }

    #[inline(always)]
    pub(super) fn note_buffered(&self) {
        self.has_buffered.set(true);
    }

    /// Runs `read` for the next key of a record.
    #[inline(always)]
    pub(super) fn read_key<T>(
        &self,
        record: &mut Record,
        expected: Expected,
        read: impl FnOnce() -> T,
    ) -> T {
        self.expected.set(expected);
        let key = record.key(&self.hash, read);
        self.expected.set(Expected::Nothing);
        key
    }

    /// Hashes a text if it is a buffered key. `shape` is that of the type's request.
    #[inline(always)]
    pub(super) fn note_text(&self, text: &[u8], shape: u8) {
        let expected = self.expected.get();
        if expected == Expected::Text || shape == super::NAME && expected == Expected::Name {
            self.expected.set(Expected::Nothing);
            if shape == super::OPEN {
                self.has_maps.set(true);
            }
            add_key(&self.hash, text);
        }
    }

    #[inline(always)]
    pub(super) fn end_record(&self, record: &mut Record) {
        record.end(&self.hash);
    }

    /// Ends a successful decoding. A buffered value is suspect until [`confirm_keys`] clears it.
    #[inline]
    pub(super) fn finish(&self) {
        if self.has_buffered.get() {
            let read = Read {
                hash: self.hash.get(),
                plain: self.plain.get(),
                has_maps: self.has_maps.get(),
            };
            let is_suspect = MAY_HAVE_DROPPED.replace(true);
            UNCONFIRMED.set((!is_suspect).then_some(read));
        }
    }
}

impl Record {
    /// Runs `visit` for a key, and begins an entry if `visit` has hashed the key.
    #[inline(always)]
    fn key<T>(&mut self, hash: &Cell<u64>, visit: impl FnOnce() -> T) -> T {
        let before = hash.replace(0);
        let result = visit();
        if hash.get() == 0 {
            hash.set(before);
        } else if self.outer.is_some() {
            self.sum = self.sum.wrapping_add(spread(before));
        } else {
            self.outer = Some(before);
        }
        result
    }

    #[inline(always)]
    fn end(&mut self, hash: &Cell<u64>) {
        if let Some(outer) = self.outer.take() {
            hash.set(mix(!outer ^ self.sum.wrapping_add(spread(hash.get()))));
        }
    }
}

/// Returns the bit of a type in [`Keys::plain`], which is a constant for a derived type.
#[inline(always)]
fn bit(name: &str) -> u128 {
    let byte = |byte: Option<&u8>| byte.copied().map_or(0, usize::from);
    let name = name.as_bytes();
    1 << ((name.len() * 37 + byte(name.first()) * 11 + byte(name.last())) % 128)
}

/// Hashes a key. A peer that causes a collision changes only how its own message is read.
#[inline(always)]
fn add_key(hash: &Cell<u64>, key: &[u8]) {
    let mut state = hash.get();
    let mut rest = key;
    while let Some((word, others @ [_, ..])) = rest.split_first_chunk() {
        state = mix(state ^ u64::from_le_bytes(*word));
        rest = others;
    }
    let half = |bytes: &[u8; 4]| u64::from(u32::from_le_bytes(*bytes));
    let last = match (rest.first_chunk().zip(rest.last_chunk()), rest) {
        (Some((low, high)), _) => half(low) | (half(high) << 32),
        (None, &[first, second, third]) => half(&[first, second, third, 0]),
        (None, &[first, second]) => half(&[first, second, 0, 0]),
        (None, &[first]) => first.into(),
        (None, _) => 1 << 32,
    };
    hash.set(mix(state ^ last).wrapping_add(key.len() as u64));
}

#[inline(always)]
fn mix(word: u64) -> u64 {
    word.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29)
}

thread_local! {
    static MAY_HAVE_DROPPED: Cell<bool> = const { Cell::new(false) };
    /// The keys of the latest decoding, if they are the only reason for `MAY_HAVE_DROPPED`.
    static UNCONFIRMED: Cell<Option<Read>> = const { Cell::new(None) };
}
