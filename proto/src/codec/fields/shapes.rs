//! Chooses the differences to probe, so that the number of probes depends on the shapes in a value
//! and not on the number of its elements.
//!
//! serde does not reveal which Rust type has read a record. Differences are therefore grouped into
//! *classes* by the name of the field. Within a class, a *feature* such as the path or a tag may
//! indicate another type, so one difference is chosen for each value of each feature. A feature
//! with more values than a type would declare is data, such as an ID or the key of a map.
//!
//! The chosen differences find most violations quickly, but prove nothing about the others. Those
//! are kept as [`Pending`], and the keys that may be aliases also as [`Suspects`].

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::aliases::Suspects;
use super::diff::{Place, Record, Stop, Visitor, hash, is_identifier};
use super::inspect::Rule;
use super::inspection::is_listed;
use super::pending::Pending;
use super::survey::Survey;
use super::syntax::{Entry, Value};

/// The offsets of the keys, records and texts that are probed.
pub(super) type Marks = BTreeSet<usize>;

/// Collects the first difference of each shape.
pub(super) struct Shapes<'s, 'a> {
    rule: Rule,
    ignored: &'s [String],
    survey: &'s Survey<'a>,
    classes: BTreeMap<u64, Class>,
    marks: Marks,
    suspects: Suspects<'a>,
    pending: Pending<'a>,
    /// The number of features that may still be looked up.
    work_left: usize,
    /// The number of values of features that may still be stored.
    room: usize,
}

#[derive(Default)]
struct Class {
    count: usize,
    /// For each value of each feature, the offset of the first difference with that value.
    features: BTreeMap<Feature, BTreeMap<u64, usize>>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Feature {
    /// The key of the entry, or the text that was read.
    Name,
    /// The text that this build writes instead.
    Replacement,
    Path,
    /// The name of the ancestor at this distance.
    Ancestor(usize),
    /// The tag of the record around the record, as in an adjacently tagged enum.
    OuterTag,
    /// The value of the field whose name has this hash, which may be a tag.
    Text(u64),
    /// All written names of the record together.
    Names,
    /// Each written name of the record.
    WrittenName,
    /// Each name that this build adds to the record.
    AddedName,
    /// The path and all differences of the record together.
    Outline,
}

impl<'s, 'a> Shapes<'s, 'a> {
    pub(super) fn new(
        rule: Rule,
        ignored: &'s [String],
        survey: &'s Survey<'a>,
        document: Value<'a>,
    ) -> Self {
        Self {
            rule,
            ignored,
            survey,
            classes: BTreeMap::new(),
            marks: Marks::new(),
            suspects: Suspects::default(),
            pending: Pending::default(),
            work_left: document.bytes.len().saturating_mul(WORK_PER_BYTE).saturating_add(FREE_WORK),
            room: MAX_VALUES,
        }
    }

    /// Returns the differences to probe first, the keys that may be aliases, and all differences.
    pub(super) fn finish(mut self) -> (Marks, Suspects<'a>, Pending<'a>) {
        for (feature, firsts) in self.classes.into_values().flat_map(|class| class.features) {
            if feature.telling_counts().contains(&firsts.len()) {
                self.marks.extend(firsts.into_values());
            }
        }
        (self.marks, self.suspects, self.pending)
    }

    fn note_entry(
        &mut self,
        offset: usize,
        difference: Difference<'_, 'a>,
        ancestors: &[Place<'a>],
    ) -> Result<(), Stop> {
        let Difference { record, entry, twin, is_added } = difference;
        // The keys of a map, which this build may spell differently, form a single class.
        let field = |it: Entry<'a>| record.may_be_field(it).then(|| it.name());
        // A type may omit an empty value, which says nothing about other values of the field.
        let is_omitted = twin.is_none() && entry.value.is_empty();
        let class = hash((is_added, is_omitted, field(entry), twin.map(field)));
        let mut features = vec![(Feature::Name, hash(entry.name()))];
        if self.rule == Rule::Renamed {
            let added = record.added.iter().take(MAX_NAMES + 1);
            features.extend(added.map(|it| (Feature::AddedName, hash(it.name()))));
        }
        // A value that reappears under another name is not lost, whichever type has read the value.
        if twin.is_none() {
            features.extend(location(ancestors));
            features.push((Feature::Names, record.names));
            let path = ancestors.last().map(|parent| parent.path);
            features.push((Feature::Outline, hash((path, record.names, record.differences))));
            let written = record.written.iter().take(MAX_NAMES + 1);
            features.extend(written.map(|it| (Feature::WrittenName, hash(it.name()))));
            // Empty fields are common, so for them only the usual place of a tag counts.
            let count = if entry.value.is_empty() { 1 } else { MAX_NAMES };
            let texts = record.written.iter().take(count).filter(|it| is_identifier(it.value));
            features.extend(texts.map(|it| (Feature::Text(hash(it.name())), hash(it.value.bytes))));
        }
        self.note(offset, class, &features)
    }

    fn note(&mut self, offset: usize, class: u64, features: &[(Feature, u64)]) -> Result<(), Stop> {
        self.work_left = self.work_left.checked_sub(features.len()).ok_or(Stop::Exhausted)?;
        let class = self.classes.entry(class).or_default();
        class.count += 1;
        if class.count <= REPEATS {
            self.marks.insert(offset);
        }
        for (feature, value) in features {
            if class.features.len() >= MAX_FEATURES && !class.features.contains_key(feature) {
                continue;
            }
            let firsts = class.features.entry(*feature).or_default();
            if firsts.len() <= *feature.telling_counts().end() && !firsts.contains_key(value) {
                self.room = self.room.checked_sub(1).ok_or(Stop::Exhausted)?;
                firsts.insert(*value, offset);
            }
        }
        Ok(())
    }
}

/// An entry that only the input or only this build's output has.
#[derive(Clone, Copy)]
struct Difference<'r, 'a> {
    record: &'r Record<'a>,
    entry: Entry<'a>,
    /// An entry that only the other side has, with the same value.
    twin: Option<Entry<'a>>,
    is_added: bool,
}

impl<'a> Visitor<'a> for Shapes<'_, 'a> {
    fn record(&mut self, record: &Record<'a>, ancestors: &[Place<'a>]) -> Result<(), Stop> {
        if self.rule == Rule::UnknownOrMissing {
            for entry in record.added.iter().copied() {
                let twin = record.dropped_by_value.get(entry.value.bytes).copied();
                let difference = Difference { record, entry, twin, is_added: true };
                self.note_entry(record.value.start, difference, ancestors)?;
            }
            if record.added.iter().any(|it| !record.dropped_by_value.contains_key(it.value.bytes)) {
                self.pending.insert(record.value);
            }
        }
        Ok(())
    }

    fn dropped(
        &mut self,
        record: &Record<'a>,
        place: Place<'a>,
        ancestors: &[Place<'a>],
    ) -> Result<bool, Stop> {
        if is_listed(self.ignored, place, ancestors) {
            return Ok(false);
        }
        let entry = place.entry;
        let may_have_moved = self.survey.added.contains_key(entry.name());
        let is_hidden = record.is_hidden && !self.survey.hidden.is_empty();
        if self.rule != Rule::Renamed || !record.added.is_empty() || may_have_moved || is_hidden {
            let twin = record.added_by_value.get(entry.value.bytes).copied();
            let difference = Difference { record, entry, twin, is_added: false };
            self.note_entry(entry.key.start, difference, ancestors)?;
            // The probe of all aliases also passes an unknown field beside a computed field,
            // which is harmless only if no other field can have replaced the unknown field.
            let is_simple = self.rule == Rule::Renamed && record.added.len() == 1;
            let may_be_alias = is_simple && place.may_be_field && !may_have_moved;
            if may_be_alias && twin.is_none() && !entry.value.is_empty() {
                self.suspects.insert(record, entry.key);
            }
            if !record.only_respells(entry) {
                self.pending.insert_key(place);
            }
        }
        Ok(true)
    }

    fn changed(
        &mut self,
        read: Value<'a>,
        written: Value<'a>,
        ancestors: &[Place<'a>],
    ) -> Result<(), Stop> {
        if self.rule == Rule::Renamed {
            return Ok(());
        }
        self.pending.insert_text(read);
        let field = ancestors.last().filter(|it| it.may_be_field).map(|it| it.entry.name());
        let texts =
            [(Feature::Name, hash(read.bytes)), (Feature::Replacement, hash(written.bytes))];
        let features = Vec::from_iter(texts.into_iter().chain(location(ancestors)));
        self.note(read.start, hash(field), &features)
    }
}

impl Feature {
    /// Returns the numbers of distinct values with which the feature may indicate a type.
    fn telling_counts(self) -> RangeInclusive<usize> {
        match self {
            Self::WrittenName | Self::AddedName => 1..=MAX_NAMES,
            Self::Text(_) => 2..=MAX_VARIANTS,
            _ => 1..=MAX_VARIANTS,
        }
    }
}

/// Returns the features that describe where a difference is.
fn location(ancestors: &[Place<'_>]) -> impl Iterator<Item = (Feature, u64)> {
    let parent = ancestors.last();
    let names = ancestors.iter().rev().take(MAX_ANCESTORS).enumerate();
    [
        (Feature::Path, parent.map_or(0, |parent| parent.path)),
        (Feature::OuterTag, parent.map_or(0, |parent| parent.tag)),
    ]
    .into_iter()
    .chain(names.map(|(distance, it)| (Feature::Ancestor(distance), hash(it.entry.name()))))
}

/// The first differences of a class, which are probed even if their features are equal, because the
/// elements of a tuple have one path.
const REPEATS: usize = 3;
/// The number of values beyond which a feature is data.
const MAX_VARIANTS: usize = 32;
/// The number of names beyond which the records of a class are maps.
const MAX_NAMES: usize = 128;
const MAX_ANCESTORS: usize = 3;
const MAX_FEATURES: usize = 64;
/// The number of stored values of features, which limits the memory to a few tens of megabytes.
const MAX_VALUES: usize = 1 << 16;
const WORK_PER_BYTE: usize = 4;
const FREE_WORK: usize = 1 << 20;
