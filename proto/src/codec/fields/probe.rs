//! Probes, which decode a changed copy of a value to learn how the type treats a field.

use super::diff::{Place, Stop};
use super::reencode::{Reencode, When};
use super::syntax::{Entry, Kind, Value};
use crate::codec::catch_panic;
use crate::codec::guard::watch_ignored;

pub(super) struct Probes<'a> {
    reencode: Reencode,
    document: &'a [u8],
    written: &'a [u8],
    /// The digest of the output for the unchanged document, or `None` if that output varies.
    expected: Option<Digest>,
    /// The number of probes that may still run.
    remaining: usize,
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
    /// Creates probes that together decode about `max_bytes` at most.
    pub(super) fn new(
        reencode: Reencode,
        document: &'a [u8],
        written: &'a [u8],
        max_bytes: usize,
    ) -> Self {
        let remaining = (max_bytes / document.len().max(1)).min(MAX_PROBES);
        Self { reencode, document, written, expected: Some(Digest::of(written)), remaining }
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
        if self.is_affected(written?)? {
            return Ok(Reading::Read);
        }
        let parent = ignored.paths.iter().find_map(|path| path.strip_suffix(MARKER));
        Ok(Reading::Unread(parent.map(|parent| format!("{parent}{}", name_of(place.entry)))))
    }

    /// Returns whether the type would read the field `added` if `record` had that field. A computed
    /// field is not missing, and neither is a field that the record has under an alias.
    pub(super) fn is_missing(&mut self, record: Value<'_>, added: Entry<'_>) -> Result<bool, Stop> {
        let with = |value: &[u8]| {
            let entries = record.entries().map(Entry::encoded);
            record.syntax.map(entries.map(|[key, it]| [key, it]).chain([[added.key.bytes, value]]))
        };
        if self.replace(record, &with(added.value.bytes))?.is_none() {
            return Ok(false);
        }
        let written = self.replace(record, &with(&other_type(added.value)))?;
        self.is_affected(written)
    }

    /// Returns whether the output has lost `text`, and the type reads an arbitrary text in the same
    /// way, as a variant with `#[serde(other)]` does.
    pub(super) fn is_unknown_variant(&mut self, text: Value<'_>) -> Result<bool, Stop> {
        let written = self.replace(text, &text.syntax.text(MARKER))?;
        let count =
            |all: &[u8]| all.windows(text.bytes.len()).filter(|it| *it == text.bytes).count();
        Ok(!self.is_affected(written)? && count(self.written) < count(self.document))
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
        let renamed = self.replace(entry.key, &record.syntax.text(MARKER))?;
        if let Some(written) = renamed {
            return Ok(has_marker(&written));
        }
        // Either the field is required, or the keys of the map have another type.
        Ok(self.remove(place)?.is_some())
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
        self.remaining = self.remaining.checked_sub(1).ok_or(Stop::Exhausted)?;
        Ok(catch_panic(|| (self.reencode)(document, When::Always)).ok().flatten())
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

/// A text that no value contains by chance.
const MARKER: &str = "tellwireprobeqzx";
const MAX_NAME_BYTES: usize = 256;
const MAX_PROBES: usize = 1024;
