//! Specimens: short copies of a value that keep the differences to be probed.
//!
//! A probe decodes a whole document. A specimen omits the elements that no probe concerns, so the
//! cost of a probe does not depend on the length of a list.
//!
//! If the type refuses the specimen, the probes use the whole value.

use super::diff::{MAX_DEPTH, scan_budget};
use super::shapes::Marks;
use super::syntax::{Entry, Kind, Value};

#[derive(Default)]
pub(super) struct Specimen {
    pub(super) bytes: Vec<u8>,
    /// The marks, as offsets in `bytes`.
    pub(super) marks: Marks,
    /// The offsets of the containers that have lost elements. If the type accepts the specimen,
    /// they are collections, which may be shortened further.
    pub(super) collections: Marks,
}

/// The sizes beyond which the parts of a value are shortened.
#[derive(Clone, Copy)]
pub(super) struct Cut {
    elements: usize,
    entries: usize,
    text_bytes: usize,
}

impl Cut {
    /// The cuts to try in turn. A type may refuse a cut, because a list is a tuple or an array, a
    /// map is a struct, or a text is validated.
    pub(super) const ALL: [Self; 3] = [
        Self { elements: 1, entries: 32, text_bytes: 1024 },
        Self { elements: 32, entries: 128, text_bytes: 1024 },
        Self { elements: 32, entries: 128, text_bytes: usize::MAX },
    ];

    /// Returns `None` if the work would be out of proportion to the document.
    pub(super) fn apply(
        self,
        document: Value<'_>,
        marks: &Marks,
        collections: &Marks,
    ) -> Option<Specimen> {
        let specimen = Specimen::default();
        let budget = scan_budget(document.bytes.len());
        let mut copier = Copier { cut: self, marks, collections, specimen, budget };
        copier.value(document, 0)?;
        Some(copier.specimen)
    }
}

struct Copier<'m> {
    cut: Cut,
    marks: &'m Marks,
    collections: &'m Marks,
    specimen: Specimen,
    /// The number of bytes that may still be scanned.
    budget: usize,
}

impl Copier<'_> {
    fn value(&mut self, value: Value<'_>, depth: usize) -> Option<()> {
        self.budget = self.budget.checked_sub(value.bytes.len())?;
        self.copy_mark(value);
        match value.kind() {
            Kind::List if depth <= MAX_DEPTH => self.list(value, depth + 1)?,
            Kind::Map if depth <= MAX_DEPTH => self.map(value, depth + 1)?,
            Kind::Text if value.bytes.len() > self.cut.text_bytes => {
                self.push(&value.syntax.text(SHORT_TEXT));
            }
            _ => self.push(value.bytes),
        }
        Some(())
    }

    /// Keeps the first element too, because an empty list may be invalid or omitted.
    fn list(&mut self, list: Value<'_>, depth: usize) -> Option<()> {
        let is_short = list.elements().nth(self.cut.elements).is_none();
        let is_whole = !self.note_collection(list, is_short);
        let is_kept =
            |(index, it): &(usize, Value<'_>)| is_whole || *index == 0 || self.has_mark(*it);
        let kept = Vec::from_iter(list.elements().enumerate().filter(is_kept).map(|(_, it)| it));
        self.push(&list.syntax.open(Kind::List, kept.len()));
        for (index, element) in kept.into_iter().enumerate() {
            self.push(list.syntax.separator(index));
            self.value(element, depth)?;
        }
        self.push(list.syntax.close(Kind::List));
        Some(())
    }

    /// Keeps all entries of a record that is probed, because an omitted entry would seem missing.
    fn map(&mut self, map: Value<'_>, depth: usize) -> Option<()> {
        let is_short = map.entries().nth(self.cut.entries).is_none();
        let is_whole = self.marks.contains(&map.start)
            || map.entries().any(|entry| self.has_mark(entry.key))
            || !self.note_collection(map, is_short);
        let is_kept =
            |(index, it): &(usize, Entry<'_>)| is_whole || *index == 0 || self.has_mark(it.value);
        let kept = Vec::from_iter(map.entries().enumerate().filter(is_kept).map(|(_, it)| it));
        self.push(&map.syntax.open(Kind::Map, kept.len()));
        for (index, entry) in kept.into_iter().enumerate() {
            self.push(map.syntax.separator(index));
            self.copy_mark(entry.key);
            self.push(entry.key.bytes);
            self.push(map.syntax.colon());
            self.value(entry.value, depth)?;
        }
        self.push(map.syntax.close(Kind::Map));
        Some(())
    }

    /// Returns whether a container is shortened, and notes its offset if so.
    fn note_collection(&mut self, container: Value<'_>, is_short: bool) -> bool {
        let is_collection = !is_short || self.collections.contains(&container.start);
        self.specimen.collections.extend(is_collection.then_some(self.specimen.bytes.len()));
        is_collection
    }

    fn has_mark(&self, value: Value<'_>) -> bool {
        self.marks.range(value.start..value.start + value.bytes.len()).next().is_some()
    }

    fn copy_mark(&mut self, value: Value<'_>) {
        if self.marks.contains(&value.start) {
            self.specimen.marks.insert(self.specimen.bytes.len());
        }
    }

    fn push(&mut self, bytes: &[u8]) {
        self.specimen.bytes.extend_from_slice(bytes);
    }
}

/// The replacement for a long text, which is also valid as base64 and as hexadecimal digits.
const SHORT_TEXT: &str = "AAAA";
