//! Probes, which decode a changed copy of a value to learn how the type treats a field.

use std::cell::Cell;

use super::aliases::Rename;
use super::diff::{Place, Stop, starts_with_digit};
use super::reencode::{Reencode, When};
use super::syntax::{Entry, Kind, Value};
use crate::codec::guard::{MARKER, watch_ignored};
use crate::codec::{CodecFault, catch_panic};

pub(super) struct Probes<'a> {
    reencode: Reencode,
    document: &'a [u8],
    /// `None` if the type cannot write the value. A probe then shows only whether decoding fails.
    written: Option<&'a [u8]>,
    /// The digest of the output for the unchanged document, or `None` if that output varies.
    expected: Option<Digest>,
    budget: &'a Budget,
}

/// What the probes of one value may still decode.
pub(super) struct Budget {
    probes: Cell<usize>,
    bytes: Cell<usize>,
}

/// How a type treats an entry.
pub(super) enum Reading {
    Read,
    /// The entry has no effect. The guard knows the entry's path, unless serde has buffered the
    /// entry.
    Unread(Option<String>),
}

/// The frequency of each byte, which does not depend on the order of a hash map or set.
#[derive(PartialEq, Eq)]
pub(super) struct Digest([usize; 256]);

impl<'a> Probes<'a> {
    pub(super) fn new(
        reencode: Reencode,
        document: &'a [u8],
        written: Option<&'a [u8]>,
        budget: &'a Budget,
    ) -> Self {
        Self { reencode, document, written, expected: written.map(Digest::of), budget }
    }

    /// An entry is unread if decoding is affected neither by a value of another type nor by the
    /// absence of the entry.
    pub(super) fn reading(&mut self, place: Place<'_>) -> Result<Reading, Stop> {
        let Entry { key, value } = place.entry;
        let written = self.replace(value, &other_type(value))?;
        if self.is_affected(written)? {
            return Ok(Reading::Read);
        }
        let (written, ignored) = watch_ignored(|| self.replace(key, &key.syntax.text(MARKER)));
        if self.is_affected(written?)? || place.is_hidden && self.takes_any_value(place)? {
            return Ok(Reading::Read);
        }
        let parent = ignored.paths.iter().find_map(|path| path.strip_suffix(MARKER));
        Ok(Reading::Unread(parent.map(|parent| format!("{parent}{}", name_of(place.entry)))))
    }

    /// Returns whether an unknown key affects the record of an entry, as it does in a map. Such a
    /// record has no unknown fields.
    pub(super) fn reads_every_key(&mut self, place: Place<'_>) -> Result<bool, Stop> {
        let Place { record, entry, .. } = place;
        let other = place.is_hidden.then(|| other_type(entry.value));
        let value = other.as_deref().unwrap_or(entry.value.bytes);
        let written = self.add(record, [&record.syntax.text(MARKER), value])?;
        Ok(written.is_none_or(|written| has_marker(&written)))
    }

    /// Returns whether the type reads any of the containers, which are in the order of the input.
    pub(super) fn reads_any<'v>(
        &mut self,
        containers: impl Iterator<Item = Value<'v>>,
    ) -> Result<bool, Stop> {
        self.is_affected_by_all(containers.map(|container| (container, other_type(container))))
    }

    /// Returns whether the type would read the field `added` if `record` had that field. A computed
    /// field is not missing, and neither is a field that the record has under an alias.
    pub(super) fn is_missing(&mut self, record: Value<'_>, added: Entry<'_>) -> Result<bool, Stop> {
        if self.add(record, added.encoded())?.is_none() {
            return Ok(false);
        }
        let written = self.add(record, [added.key.bytes, &other_type(added.value)])?;
        self.is_affected(written)
    }

    /// Returns whether an entry and `added` are the same field, which the type takes only once.
    pub(super) fn is_alias(&mut self, place: Place<'_>, added: Entry<'_>) -> Result<bool, Stop> {
        let Place { record, entry, .. } = place;
        if self.add(record, added.encoded())?.is_some() {
            return Ok(false);
        }
        let entries =
            record.entries().map(|it| if it.key.start == entry.key.start { added } else { it });
        Ok(self.replace(record, &record.syntax.map(entries.map(Entry::encoded)))?.is_some())
    }

    /// Returns whether the output has lost `text`, and the type reads an arbitrary text in the same
    /// way, as a variant with `#[serde(other)]` does.
    pub(super) fn is_unknown_variant(
        &mut self,
        text: Value<'_>,
        replacement: Value<'_>,
    ) -> Result<bool, Stop> {
        let written = self.replace(text, &text.syntax.text(MARKER))?;
        let count =
            |all: &[u8]| all.windows(text.bytes.len()).filter(|it| *it == text.bytes).count();
        Ok(!self.is_affected(written)?
            && count(self.written.unwrap_or_default()) < count(self.document)
            // A type may renew a time or a version, whatever text it has read.
            && (!starts_with_digit(replacement) || self.is_variant(text)?))
    }

    /// Returns whether the key of an entry that the type reads is an unknown variant. Removing
    /// such an entry changes the output, unlike removing a field that is read but not written.
    pub(super) fn has_unknown_key(&mut self, place: Place<'_>) -> Result<bool, Stop> {
        let key = place.entry.key;
        let renamed = self.replace(key, &key.syntax.text(MARKER))?;
        if self.is_affected(renamed)? {
            return Ok(false);
        }
        let removed = self.remove(place)?;
        self.is_affected(removed)
    }

    /// Returns whether an entry that the type reads belongs to a map rather than to a struct.
    pub(super) fn is_in_map(&mut self, place: Place<'_>) -> Result<bool, Stop> {
        let Place { record, entry, .. } = place;
        if place.is_hidden {
            return Ok(self.add(record, entry.encoded())?.is_some());
        }
        let renamed = self.replace(entry.key, &record.syntax.text(MARKER))?;
        if let Some(written) = renamed {
            return Ok(has_marker(&written));
        }
        // Either the field is required, or the keys of the map have another type.
        Ok(self.remove(place)?.is_some())
    }

    /// Returns whether an entry is an optional field of any type, or a part of such a value. Only a
    /// field is refused when it is repeated.
    fn takes_any_value(&mut self, place: Place<'_>) -> Result<bool, Stop> {
        let Place { record, entry, .. } = place;
        let text = record.syntax.text(MARKER);
        Ok(self.add(record, entry.encoded())?.is_none()
            || self.replace(record, &text)?.is_some()
                && self.replace(record, &record.syntax.list(&text))?.is_some())
    }

    /// Returns whether the type reads a text as the name of a variant. The guard cannot see a
    /// buffered name, but serde then also accepts an index for a tag, and a map for a unit variant.
    fn is_variant(&mut self, text: Value<'_>) -> Result<bool, Stop> {
        let syntax = text.syntax;
        let marker = syntax.text(MARKER);
        let (written, seen) = watch_ignored(|| self.replace(text, &marker));
        if written?.is_some() && seen.has_marker
            || self.replace(text, syntax.large_index())?.is_some()
        {
            return Ok(true);
        }
        let Some(unit) = syntax.unit() else {
            // A buffered string also accepts bytes, and an enum does not.
            return Ok(seen.has_buffered && self.replace(text, EMPTY_CBOR_BYTES)?.is_none());
        };
        let variant = syntax.map([[marker.as_slice(), unit]].into_iter());
        Ok(self.replace(text, &variant)?.is_some())
    }

    /// Returns whether one of the keys is no alias in its record.
    pub(super) fn is_affected_by(&mut self, renames: &[Rename<'_>]) -> Result<bool, Stop> {
        self.is_affected_by_all(renames.iter().map(|rename| (rename.old, rename.new.bytes)))
    }

    /// Probes replacements together, except for those within an earlier one.
    fn is_affected_by_all<'v>(
        &mut self,
        replacements: impl Iterator<Item = (Value<'v>, impl AsRef<[u8]>)>,
    ) -> Result<bool, Stop> {
        let mut document = Vec::with_capacity(self.document.len());
        let mut start = 0;
        for (old, new) in replacements {
            let Some(before) = self.document.get(start..old.start) else { continue };
            document.extend_from_slice(before);
            document.extend_from_slice(new.as_ref());
            start = old.start + old.bytes.len();
        }
        document.extend_from_slice(self.document.get(start..).unwrap_or_default());
        let written = self.run(&document)?;
        self.is_affected(written)
    }

    fn add(&mut self, record: Value<'_>, entry: [&[u8]; 2]) -> Result<Option<Vec<u8>>, Stop> {
        let entries = record.entries().map(|it| [it.key.bytes, it.value.bytes]);
        self.replace(record, &record.syntax.map(entries.chain([entry])))
    }

    fn remove(&mut self, place: Place<'_>) -> Result<Option<Vec<u8>>, Stop> {
        let Place { record, entry, .. } = place;
        let others = record.entries().filter(|other| other.key.start != entry.key.start);
        self.replace(record, &record.syntax.map(others.map(Entry::encoded)))
    }

    /// Returns whether the output of a probe shows that the change has affected decoding.
    fn is_affected(&mut self, written: Option<Vec<u8>>) -> Result<bool, Stop> {
        let Some(written) = written.filter(|written| !has_marker(written)) else { return Ok(true) };
        if self.expected.as_ref().is_none_or(|expected| *expected == Digest::of(&written)) {
            return Ok(false);
        }
        // A default such as the current time changes the output even for the unchanged document.
        let again = self.run(self.document)?.map(|written| Digest::of(&written));
        if again != self.expected {
            self.expected = None;
        }
        Ok(self.expected.is_some())
    }

    fn replace(&mut self, old: Value<'_>, new: &[u8]) -> Result<Option<Vec<u8>>, Stop> {
        let before = self.document.get(..old.start).unwrap_or_default();
        let after = self.document.get(old.start + old.bytes.len()..).unwrap_or_default();
        self.run(&[before, new, after].concat())
    }

    /// Returns the output for a document, or `None` if the type refuses the document.
    fn run(&mut self, document: &[u8]) -> Result<Option<Vec<u8>>, Stop> {
        self.budget.charge(self.document.len())?;
        let written = catch_panic(|| (self.reencode)(document, When::Always));
        Ok(match written {
            Ok(_) | Err(CodecFault::Encode(_)) if self.written.is_none() => Some(Vec::new()),
            written => written.ok().flatten(),
        })
    }
}

impl Budget {
    pub(super) fn new(bytes: usize) -> Self {
        Self { probes: Cell::new(MAX_PROBES), bytes: Cell::new(bytes) }
    }

    /// Returns a budget for probes of short specimens, whose number grows with the bytes.
    pub(super) fn for_specimens(bytes: usize) -> Self {
        Self { probes: Cell::new(bytes / MIN_SPECIMEN_BYTES), bytes: Cell::new(bytes) }
    }

    pub(super) fn charge(&self, bytes: usize) -> Result<(), Stop> {
        self.probes.set(self.probes.get().checked_sub(1).ok_or(Stop::Exhausted)?);
        self.bytes.set(self.bytes.get().checked_sub(bytes).ok_or(Stop::Exhausted)?);
        Ok(())
    }
}

impl Digest {
    pub(super) fn of(bytes: &[u8]) -> Self {
        let mut counts = [0; 256];
        for byte in bytes {
            counts[usize::from(*byte)] += 1;
        }
        Self(counts)
    }
}

/// Returns the name of an entry, in the spelling of a path.
pub(super) fn name_of(entry: Entry<'_>) -> String {
    text_of(entry.key)
}

pub(super) fn text_of(text: Value<'_>) -> String {
    let name = text.content();
    String::from_utf8_lossy(name.get(..MAX_NAME_BYTES).unwrap_or(name)).into_owned()
}

fn other_type(value: Value<'_>) -> Vec<u8> {
    let text = value.syntax.text(MARKER);
    if value.kind() == Kind::Text { value.syntax.list(&text) } else { text }
}

fn has_marker(bytes: &[u8]) -> bool {
    bytes.windows(MARKER.len()).any(|window| window == MARKER.as_bytes())
}

const EMPTY_CBOR_BYTES: &[u8] = &[0x40];
const MAX_NAME_BYTES: usize = 256;
const MAX_PROBES: usize = 1024;
/// The length whose decoding costs about as much as the preparation of a probe.
const MIN_SPECIMEN_BYTES: usize = 128;
