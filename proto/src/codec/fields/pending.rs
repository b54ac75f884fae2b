//! The differences that must each be cleared, without any assumption about their types.
//!
//! Two structs may write the same names and still read different fields, because of
//! `skip_serializing` or `skip_deserializing`. No single probe confirms such a field for all
//! records, so each difference is probed in its own record.

use std::collections::BTreeMap;

use super::aliases::Rename;
use super::diff::{MAX_DEPTH, Place};
use super::shapes::Marks;
use super::syntax::Value;

#[derive(Default)]
pub(super) struct Pending<'a> {
    marks: Marks,
    /// The records in which a key that does not look like a field is marked.
    maps: Marks,
    /// The offsets of the texts that the output lacks in their place, by the text.
    texts: BTreeMap<&'a [u8], Vec<usize>>,
}

impl<'a> Pending<'a> {
    pub(super) fn insert(&mut self, value: Value<'_>) {
        self.marks.insert(value.start);
    }

    /// Marks a dropped key. Of the keys of a map, the first one stands for all.
    pub(super) fn insert_key(&mut self, place: Place<'_>) {
        if place.may_be_field || self.maps.insert(place.record.start) {
            self.insert(place.entry.key);
        }
    }

    pub(super) fn insert_text(&mut self, text: Value<'a>) {
        self.texts.entry(text.bytes).or_default().push(text.start);
    }

    /// Returns the marks without the confirmed aliases, and without the texts that the output has
    /// as often as the input, as in a set with another order.
    pub(super) fn finish(
        mut self,
        aliases: &[Rename<'_>],
        read: Value<'a>,
        written: Option<Value<'a>>,
    ) -> Marks {
        for alias in aliases {
            self.marks.remove(&alias.old.start);
        }
        let mut lost: BTreeMap<_, _> = self.texts.keys().map(|text| (*text, 0)).collect();
        if let Some(written) = written.filter(|_| !lost.is_empty()) {
            count(read, 1, 0, &mut lost);
            count(written, -1, 0, &mut lost);
        }
        for (text, offsets) in self.texts {
            if lost.get(text).is_none_or(|count| *count > 0) {
                self.marks.extend(offsets);
            }
        }
        self.marks
    }
}

/// Adds `change` to the count of a text for each occurrence within `value`.
fn count<'a>(value: Value<'a>, change: i64, depth: usize, counts: &mut BTreeMap<&'a [u8], i64>) {
    if let Some(count) = counts.get_mut(value.bytes) {
        *count += change;
    }
    if depth <= MAX_DEPTH {
        for part in value.elements().chain(value.entries().map(|entry| entry.value)) {
            count(part, change, depth + 1, counts);
        }
    }
}
