//! Compares an input with the output that this build writes for the decoded value.
//!
//! A difference is only a suspicion. An alias, for example, looks like a dropped and an added
//! field.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

use super::aliases::Aliases;
use super::order::{self, Pairing};
use super::syntax::{Entry, Kind, Value};

/// The reason why an inspection ends early.
pub(super) enum Stop {
    /// The result is known.
    Decided,
    /// The work would be out of proportion to the value.
    Exhausted,
    /// A specimen lacks a difference that it was cut for.
    Vanished,
}

/// A struct or a map of the input.
pub(super) struct Record<'a> {
    pub(super) value: Value<'a>,
    /// The entries of the corresponding record in the output, or its own if there is no output.
    pub(super) written: Vec<Entry<'a>>,
    /// The entries that only the output has.
    pub(super) added: Vec<Entry<'a>>,
    /// The entries that only the input has.
    dropped: Vec<Entry<'a>>,
    /// The added entries by their encoded values.
    pub(super) added_by_value: BTreeMap<&'a [u8], Entry<'a>>,
    /// The entries that only the input has, by their encoded values.
    pub(super) dropped_by_value: BTreeMap<&'a [u8], Entry<'a>>,
    /// A hash of the written names.
    pub(super) names: u64,
    /// A hash of the dropped and the added names.
    pub(super) differences: u64,
    /// Whether the output has no corresponding record, as in a field with `skip_serializing`.
    pub(super) is_hidden: bool,
    /// Whether the output has a corresponding record, and neither record is too large for a struct.
    may_be_struct: bool,
}

/// An entry of the input.
#[derive(Clone, Copy)]
pub(super) struct Place<'a> {
    pub(super) record: Value<'a>,
    pub(super) entry: Entry<'a>,
    /// Whether the output has an entry with the same name.
    pub(super) is_written: bool,
    /// Whether only a probe can tell which of several added entries has the entry's content.
    pub(super) is_ambiguous: bool,
    /// See [`Record::may_be_field`].
    pub(super) may_be_field: bool,
    /// A hash of the names of the entry and of its ancestors.
    pub(super) path: u64,
    /// See [`Record::is_hidden`].
    pub(super) is_hidden: bool,
    /// A hash of the record's first written value, if that value may be the tag of an enum.
    pub(super) tag: u64,
}

pub(super) trait Visitor<'a> {
    /// Visits a record, before the entries of the record.
    fn record(&mut self, _record: &Record<'a>, _ancestors: &[Place<'a>]) -> Result<(), Stop> {
        Ok(())
    }

    /// Visits an entry that is not null, and that the output lacks. Returns whether to visit the
    /// content of the entry too.
    fn dropped(
        &mut self,
        record: &Record<'a>,
        place: Place<'a>,
        ancestors: &[Place<'a>],
    ) -> Result<bool, Stop>;

    /// Visits a text of the input that may name a variant, if the output has another text.
    fn changed(
        &mut self,
        _read: Value<'a>,
        _written: Value<'a>,
        _ancestors: &[Place<'a>],
    ) -> Result<(), Stop> {
        Ok(())
    }
}

/// Visits the records in which the input `read` and the output `written` differ. Without an output,
/// every entry counts as dropped.
pub(super) fn compare<'a>(
    read: Value<'a>,
    written: Option<Value<'a>>,
    aliases: &Aliases,
    pairing: Pairing,
    visitor: &mut dyn Visitor<'a>,
) -> Result<(), Stop> {
    let budget = scan_budget(read.bytes.len() + written.map_or(0, |written| written.bytes.len()));
    let has_output = written.is_some();
    let mut walk = Walk { visitor, aliases, pairing, has_output, ancestors: Vec::new(), budget };
    walk.value(read, written, 0)
}

/// Returns how many bytes a walk over documents of this total length may scan.
pub(super) fn scan_budget(length: usize) -> usize {
    length.saturating_mul(SCANS).saturating_add(FREE_BYTES)
}

/// Returns whether a value looks like the name of a field or a variant, and not like an ID.
pub(super) fn is_identifier(value: Value<'_>) -> bool {
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"_-.:$ ".contains(byte);
    let text = value.content();
    may_be_tag(value)
        && text.first().is_some_and(|first| !first.is_ascii_digit())
        && text.iter().all(is_allowed)
}

/// Returns whether a value is a short text, and not an ID or a time.
fn may_be_tag(value: Value<'_>) -> bool {
    let text = value.content();
    value.kind() == Kind::Text
        && text.len() <= MAX_IDENTIFIER_BYTES
        && text.iter().filter(|byte| byte.is_ascii_digit()).count() <= MAX_IDENTIFIER_DIGITS
}

pub(super) fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

struct Walk<'v, 'a> {
    visitor: &'v mut dyn Visitor<'a>,
    aliases: &'v Aliases,
    pairing: Pairing,
    has_output: bool,
    ancestors: Vec<Place<'a>>,
    /// The number of bytes that may still be scanned.
    budget: usize,
}

impl<'a> Walk<'_, 'a> {
    fn value(
        &mut self,
        read: Value<'a>,
        written: Option<Value<'a>>,
        depth: usize,
    ) -> Result<(), Stop> {
        if let Some(written) = written.filter(|written| may_replace_variant(read, *written)) {
            return self.visitor.changed(read, written, &self.ancestors);
        }
        let written_bytes = written.map_or(&[][..], |written| written.bytes);
        // No type reads beyond `MAX_DEPTH`, so a deeper value is inside an unknown field.
        if !read.is_container() || read.bytes == written_bytes || depth > MAX_DEPTH {
            return Ok(());
        }
        let remaining = self.budget.checked_sub(read.bytes.len() + written_bytes.len());
        self.budget = remaining.ok_or(Stop::Exhausted)?;
        if read.kind() == Kind::List {
            self.list(read, written, depth + 1)
        } else {
            self.map(read, written, depth + 1)
        }
    }

    fn list(
        &mut self,
        read: Value<'a>,
        written: Option<Value<'a>>,
        depth: usize,
    ) -> Result<(), Stop> {
        let elements = || written.into_iter().flat_map(Value::elements);
        // A written set is shorter if a catch-all variant has replaced several unknown variants.
        let first_text = elements().next().filter(|element| element.kind() == Kind::Text);
        let mut partner_of = self.partners(read.elements(), elements)?;
        for element in read.elements() {
            self.value(element, partner_of(element).or(first_text), depth)?;
        }
        Ok(())
    }

    fn map(
        &mut self,
        read: Value<'a>,
        written: Option<Value<'a>>,
        depth: usize,
    ) -> Result<(), Stop> {
        let entries = Vec::from_iter(written.into_iter().flat_map(Value::entries));
        let by_name: BTreeMap<_, _> = entries.iter().map(|it| (it.name(), it.value)).collect();
        let entries =
            if self.has_output { written.map(|_| entries) } else { Some(read.entries().collect()) };
        let is_hidden = written.is_none_or(|written| written.kind() != Kind::Map);
        let record = Record { is_hidden, ..Record::new(read, &by_name, entries) };
        self.visitor.record(&record, &self.ancestors)?;
        let parent = self.ancestors.last().map(|parent| parent.path);
        let tag = record.written.first().map(|it| it.value).filter(|it| is_identifier(*it));
        let tag = hash(tag.map(Value::content));
        // The content of a key that this build spells differently is under one of the added keys.
        let dropped = record.dropped.iter().map(|dropped| dropped.value);
        let added = || record.added_contents().map(|added| added.value);
        let mut partner_of = self.partners(dropped, added)?;
        for entry in read.entries().filter(|entry| entry.value.kind() != Kind::Null) {
            let mut partner = by_name.get(entry.name()).copied();
            if partner.is_some_and(|partner| partner.bytes == entry.value.bytes) {
                continue;
            }
            let content = match partner {
                None => record.find_content(entry, self.aliases),
                Some(partner) => Content::Found(partner),
            };
            let place = Place {
                record: read,
                entry,
                is_written: partner.is_some(),
                is_ambiguous: matches!(content, Content::Ambiguous),
                may_be_field: record.may_be_field(entry),
                path: hash((parent, entry.name())),
                is_hidden,
                tag,
            };
            if partner.is_none() {
                if !self.visitor.dropped(&record, place, &self.ancestors)? {
                    continue;
                }
                partner = match content {
                    Content::Found(content) => Some(content),
                    Content::Hidden => None,
                    _ if has_content(entry.value) => partner_of(entry.value),
                    _ => None,
                };
            }
            self.ancestors.push(place);
            self.value(entry.value, partner, depth)?;
            self.ancestors.pop();
        }
        Ok(())
    }

    /// Returns a function that finds the written element for each element in turn.
    fn partners<R, W, I>(
        &mut self,
        read: R,
        written: W,
    ) -> Result<impl FnMut(Value<'a>) -> Option<Value<'a>> + use<'a, R, W, I>, Stop>
    where
        R: Iterator<Item = Value<'a>>,
        W: Fn() -> I,
        I: Iterator<Item = Value<'a>>,
    {
        let by_content = if self.pairing == Pairing::Content && written().nth(1).is_some() {
            order::by_content(read, written(), &mut self.budget)?
        } else {
            BTreeMap::new()
        };
        let mut by_position = order::by_position(written);
        // The position advances for every element.
        Ok(move |element: Value<'a>| {
            by_content.get(&element.start).copied().or(by_position(element))
        })
    }
}

impl<'a> Record<'a> {
    fn new(
        read: Value<'a>,
        by_name: &BTreeMap<&'a [u8], Value<'a>>,
        written: Option<Vec<Entry<'a>>>,
    ) -> Self {
        let mut absent = by_name.clone();
        let mut dropped = Vec::new();
        for entry in read.entries() {
            absent.remove(entry.name());
            dropped.extend((!by_name.contains_key(entry.name())).then_some(entry));
        }
        let is_small = dropped.len().max(by_name.len()) <= MAX_FIELDS;
        let may_be_struct = is_small && written.is_some();
        let written = written.unwrap_or_default();
        let added =
            Vec::from_iter(written.iter().copied().filter(|it| absent.contains_key(it.name())));
        let by_value =
            |entries: &[Entry<'a>]| entries.iter().map(|it| (it.value.bytes, *it)).collect();
        // A sum does not depend on the order of a hash map.
        let names = |entries: &[Entry<'a>]| {
            entries.iter().fold(0, |sum: u64, entry| sum.wrapping_add(hash(entry.name())))
        };
        Self {
            value: read,
            added_by_value: by_value(&added),
            dropped_by_value: by_value(&dropped),
            names: names(&written),
            differences: hash([names(&dropped), names(&added)]),
            is_hidden: false,
            written,
            added,
            dropped,
            may_be_struct,
        }
    }

    /// Returns whether an entry of the record looks like a field, and not like an entry of a map.
    pub(super) fn may_be_field(&self, entry: Entry<'_>) -> bool {
        self.may_be_struct && is_identifier(entry.key)
    }

    /// Returns whether the value of a dropped entry reappears under another name, and not only
    /// because another dropped entry has the same value.
    fn keeps_value(&self, entry: Entry<'_>) -> bool {
        let copies =
            |all: &[Entry<'_>]| all.iter().filter(|it| it.value.bytes == entry.value.bytes).count();
        copies(&self.added) >= copies(&self.dropped)
    }

    /// Returns whether the record has only respelled keys: each added value is that of a dropped
    /// entry, and the value of `entry` is among them.
    pub(super) fn only_respells(&self, entry: Entry<'_>) -> bool {
        self.may_be_struct
            && self.keeps_value(entry)
            && self.added.iter().all(|it| self.dropped_by_value.contains_key(it.value.bytes))
    }

    /// Finds the content of a dropped field, which the output has only under an alias.
    fn find_content(&self, entry: Entry<'a>, aliases: &Aliases) -> Content<'a> {
        if !has_content(entry.value) || !self.may_be_field(entry) {
            return Content::InOrder;
        }
        if self.keeps_value(entry) {
            return Content::Found(entry.value);
        }
        let mut content = Content::Hidden;
        for added in self.added_contents() {
            match aliases.get(entry.key, added.key) {
                Some(true) => return Content::Found(added.value),
                Some(false) => {}
                None => content = Content::Ambiguous,
            }
        }
        content
    }

    fn added_contents(&self) -> impl Iterator<Item = &Entry<'a>> {
        self.added.iter().filter(|added| has_content(added.value))
    }
}

/// Where the output has the content of an entry.
enum Content<'a> {
    Found(Value<'a>),
    /// Under the next added key, if anywhere.
    InOrder,
    /// Nowhere.
    Hidden,
    /// See [`Place::is_ambiguous`].
    Ambiguous,
}

/// Returns whether a value is a list or a map that is not empty.
pub(super) fn has_content(value: Value<'_>) -> bool {
    value.is_container() && !value.is_empty()
}

/// Returns whether `written` may be a catch-all variant that has replaced `read`.
fn may_replace_variant(read: Value<'_>, written: Value<'_>) -> bool {
    read.kind() == Kind::Text
        && written.kind() == Kind::Text
        && written.content() != read.content()
        && read.bytes.len() <= MAX_VARIANT_BYTES
}

/// Returns whether a text looks like a time, a number or a version.
pub(super) fn starts_with_digit(text: Value<'_>) -> bool {
    text.content().first().is_some_and(u8::is_ascii_digit)
}

const MAX_VARIANT_BYTES: usize = 128;
const MAX_IDENTIFIER_BYTES: usize = 64;
const MAX_IDENTIFIER_DIGITS: usize = 4;
/// The number of entries beyond which a record is taken for a map.
const MAX_FIELDS: usize = 128;
pub(super) const MAX_DEPTH: usize = 128;
/// How often a walk may scan each byte. A byte is scanned once for each enclosing container.
const SCANS: usize = 16;
/// The bytes that a walk may scan in addition, so that a small value may have any depth.
const FREE_BYTES: usize = 64 << 20;
