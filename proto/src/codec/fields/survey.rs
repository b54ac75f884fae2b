//! Counts the differences between an input and its output, without probes.

use std::collections::{BTreeMap, BTreeSet};

use super::diff::{Place, Record, Stop, Visitor, has_content, starts_with_digit};
use super::shapes::Marks;
use super::syntax::Value;

/// The differences of a value, which are found without probes.
#[derive(Default)]
pub(super) struct Survey<'a> {
    /// The differences to which the survey is limited.
    marks: Option<&'a Marks>,
    pub(super) count: usize,
    pub(super) has_dropped: bool,
    pub(super) has_changed: bool,
    pub(super) added: Added<'a>,
    /// The outermost values that contain [hidden](Record::is_hidden) records, by their offsets.
    pub(super) hidden: BTreeMap<usize, Value<'a>>,
    /// The first [ambiguous](Place::is_ambiguous) key, by its name and its record's differences.
    pub(super) ambiguous: BTreeMap<(&'a [u8], u64), usize>,
    /// Up to `MAX_DISPLACED + 1` texts and keys of containers that the output lacks in their place.
    displaced: BTreeSet<&'a [u8]>,
    /// Whether the output has a field, but no record for a record in that field.
    has_unpaired: bool,
}

/// For each name that this build adds, the offsets of up to `MAX_MOVES + 1` records that lack it.
pub(super) type Added<'a> = BTreeMap<&'a [u8], Vec<usize>>;

impl<'a> Survey<'a> {
    pub(super) fn of_marks(marks: &'a Marks) -> Self {
        Self { marks: Some(marks), ..Self::default() }
    }

    /// Returns whether the differences may come from comparing different elements of a collection.
    pub(super) fn may_be_reordered(&self, output: &[u8]) -> bool {
        let is_written =
            |text: &&[u8]| output.windows(text.len().max(1)).any(|window| window == *text);
        self.has_unpaired
            || self.displaced.len() > MAX_DISPLACED
            || self.displaced.iter().any(is_written)
    }

    fn note_displaced(&mut self, text: Value<'a>) {
        if self.displaced.len() <= MAX_DISPLACED && text.bytes.len() <= MAX_DISPLACED_BYTES {
            self.displaced.insert(text.bytes);
        }
    }

    /// Counts a difference, and returns whether the survey covers it.
    fn covers(&mut self, value: Value<'_>) -> bool {
        let is_covered = self.marks.is_none_or(|marks| marks.contains(&value.start));
        self.count += usize::from(is_covered);
        is_covered
    }
}

impl<'a> Visitor<'a> for Survey<'a> {
    fn record(&mut self, record: &Record<'a>, ancestors: &[Place<'a>]) -> Result<(), Stop> {
        let is_written = ancestors.last().is_none_or(|parent| parent.is_written);
        self.has_unpaired |= is_written && record.written.is_empty() && has_content(record.value);
        if record.is_hidden && has_content(record.value) && self.marks.is_none() {
            let field = ancestors.iter().rfind(|parent| !parent.is_hidden);
            let outermost = field.map_or(record.value, |field| field.entry.value);
            self.hidden.insert(outermost.start, outermost);
        }
        if !record.added.is_empty() && self.covers(record.value) {
            for entry in &record.added {
                let records = self.added.entry(entry.name()).or_default();
                if records.len() <= MAX_MOVES {
                    records.push(record.value.start);
                }
            }
        }
        Ok(())
    }

    fn dropped(
        &mut self,
        record: &Record<'a>,
        place: Place<'a>,
        _: &[Place<'a>],
    ) -> Result<bool, Stop> {
        let key = place.entry.key;
        self.has_dropped |= self.covers(key);
        if has_content(place.entry.value) {
            self.note_displaced(key);
        }
        if place.is_ambiguous && self.marks.is_none() {
            self.ambiguous.entry((key.content(), record.differences)).or_insert(key.start);
            return Ok(false);
        }
        Ok(true)
    }

    fn changed(
        &mut self,
        read: Value<'a>,
        written: Value<'a>,
        ancestors: &[Place<'a>],
    ) -> Result<(), Stop> {
        self.has_changed |= self.covers(read);
        let is_field = ancestors.last().is_some_and(|it| it.entry.value.start == read.start);
        if is_field && !starts_with_digit(written) {
            self.note_displaced(read);
        }
        Ok(())
    }
}

/// The number of records that are probed for a field which may have moved there.
pub(super) const MAX_MOVES: usize = 32;
/// The number of texts that are looked up in the output.
const MAX_DISPLACED: usize = 8;
const MAX_DISPLACED_BYTES: usize = 128;
