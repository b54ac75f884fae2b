//! Probes, which decode a changed copy of a value to learn how the type treats one of its fields.

use super::diff::{Place, Stop};
use super::reencode::{Reencode, When};
use super::syntax::{Entry, Kind, Value};
use crate::codec::catch_panic;
use crate::codec::guard::watch_ignored;

pub(super) struct Probes<'a> {
    reencode: Reencode,
    document: &'a [u8],
    written: &'a [u8],
    /// The digest of what the unchanged document is written as, unless that varies.
    expected: Option<Digest>,
    limit: usize,
    used: usize,
}

/// How a type treats an entry.
pub(super) enum Reading {
    Read,
    /// The entry has no effect. The guard knows its path unless serde has buffered the entry.
    Unread(Option<String>),
}

/// The frequency of each byte, which does not depend on the order of a hash map or set.
#[derive(PartialEq, Eq)]
pub(super) struct Digest([usize; 256]);

impl<'a> Probes<'a> {
    pub(super) fn new(
        reencode: Reencode,
        document: &'a [u8],
        written: &'a [u8],
        max: usize,
    ) -> Self {
        let limit = (MAX_BYTES / document.len().max(1)).min(max).max(MIN_PROBES);
        Self { reencode, document, written, expected: Some(Digest::of(written)), limit, used: 0 }
    }

    /// Returns whether enough probes remain for one that only confirms an earlier result.
    pub(super) fn has_spare(&self) -> bool {
        self.used < self.limit / 2
    }

    /// An entry is unread if neither another type of value nor its absence affects decoding.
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

    /// Returns whether the type would read a field that it adds to a record. That excludes a
    /// computed field, and a field that the record has under an alias.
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

    /// Returns whether a text has disappeared, and any other text would have been read alike, as by
    /// a variant with `#[serde(other)]`.
    pub(super) fn is_unknown_variant(&mut self, text: Value<'_>) -> Result<bool, Stop> {
        let written = self.replace(text, &text.syntax.text(MARKER))?;
        let count =
            |all: &[u8]| all.windows(text.bytes.len()).filter(|it| *it == text.bytes).count();
        Ok(!self.is_affected(written)? && count(self.written) < count(self.document))
    }

    /// Returns whether the key of an entry that the type reads is an unknown variant. Unlike a
    /// field that is read but not written, such an entry leaves a trace.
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

    fn is_affected(&mut self, written: Option<Vec<u8>>) -> Result<bool, Stop> {
        let Some(written) = written.filter(|written| !has_marker(written)) else { return Ok(true) };
        if self.expected.as_ref().is_none_or(|expected| *expected == Digest::of(&written)) {
            return Ok(false);
        }
        // A default such as the current time differs without any change.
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

    /// Returns what a document is written as, or `None` if the type refuses the document.
    fn run(&mut self, document: &[u8]) -> Result<Option<Vec<u8>>, Stop> {
        if self.used == self.limit {
            return Err(Stop::Exhausted);
        }
        self.used += 1;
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

/// Returns the name of an entry, as a path spells it.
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
/// The total size of the probes of a value, unless that would leave fewer than `MIN_PROBES`.
const MAX_BYTES: usize = 64 << 20;
const MIN_PROBES: usize = 32;
