//! Compares a value as it was read with the same value as this build writes it.
//!
//! A difference is only a suspicion. An alias, for example, looks like a dropped and an added
//! field.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use super::syntax::{Entry, Kind, Value};

/// The reason why an inspection ends early.
pub(super) enum Stop {
    /// The result is known.
    Decided,
    /// The work would be out of proportion to the value.
    Exhausted,
}

/// A struct or a map of the value that was read.
pub(super) struct Record<'a> {
    pub(super) value: Value<'a>,
    /// The entries that only this build writes.
    pub(super) added: Vec<Entry<'a>>,
    /// The number of entries that this build does not write.
    pub(super) dropped: usize,
    /// A hash of the names that this build writes and adds, which stands for the Rust type.
    pub(super) class: u64,
    /// The first value that this build writes, which is the tag of a tagged enum.
    pub(super) tag: &'a [u8],
}

/// An entry of the value that was read.
#[derive(Clone, Copy)]
pub(super) struct Place<'a> {
    pub(super) record: Value<'a>,
    pub(super) entry: Entry<'a>,
    /// Whether this build writes an entry with the same name.
    pub(super) is_written: bool,
}

pub(super) trait Visitor<'a> {
    /// Visits a record before its entries.
    fn record(&mut self, record: &Record<'a>) -> Result<(), Stop>;

    /// Visits an entry that is not null, and that this build does not write. Returns whether the
    /// content of the entry is visited too.
    fn dropped(
        &mut self,
        record: &Record<'a>,
        place: Place<'a>,
        ancestors: &[Place<'a>],
    ) -> Result<bool, Stop>;

    /// Visits a text that this build writes as another text, and that may name a variant.
    fn changed(&mut self, read: Value<'a>, ancestors: &[Place<'a>]) -> Result<(), Stop>;
}

/// Visits the records in which two values differ.
pub(super) fn compare<'a>(
    read: Value<'a>,
    written: Value<'a>,
    visitor: &mut dyn Visitor<'a>,
) -> Result<(), Stop> {
    let length = read.bytes.len() + written.bytes.len();
    let budget = length.saturating_mul(SCANS).saturating_add(FREE_BYTES);
    Walk { visitor, ancestors: Vec::new(), budget }.value(read, Some(written), 0)
}

struct Walk<'v, 'a> {
    visitor: &'v mut dyn Visitor<'a>,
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
        if read.kind() == Kind::Text && written.is_some_and(|it| may_replace_variant(read, it)) {
            return self.visitor.changed(read, &self.ancestors);
        }
        let written_bytes = written.map_or(&[][..], |written| written.bytes);
        // No type reads a deeper value, so such a value is inside an unknown field.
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

    /// Pairs elements by position, or by their first field if a set has changed their order.
    fn list(
        &mut self,
        read: Value<'a>,
        written: Option<Value<'a>>,
        depth: usize,
    ) -> Result<(), Stop> {
        let elements = || written.into_iter().flat_map(Value::elements);
        let first = elements().next().and_then(|element| element.entries().next());
        let tag_of = |element: Value<'a>| {
            let name = first?.name();
            element.entries().find(|entry| entry.name() == name).map(|entry| entry.value.content())
        };
        let by_tag = OnceCell::<BTreeMap<_, _>>::new();
        let index = || elements().filter_map(|it| Some((tag_of(it)?, it))).collect();
        // A set is shorter if several unknown variants have become one.
        let first_text = elements().next().filter(|element| element.kind() == Kind::Text);
        let mut in_order = elements();
        for element in read.elements() {
            let mut partner = in_order.next().or(first_text);
            if let Some(tag) = tag_of(element).filter(|tag| partner.and_then(tag_of) != Some(tag)) {
                partner = by_tag.get_or_init(index).get(tag).copied().or(partner);
            }
            self.value(element, partner, depth)?;
        }
        Ok(())
    }

    fn map(
        &mut self,
        read: Value<'a>,
        written: Option<Value<'a>>,
        depth: usize,
    ) -> Result<(), Stop> {
        let entries = || written.into_iter().flat_map(Value::entries);
        let by_name: BTreeMap<_, _> = entries().map(|entry| (entry.name(), entry.value)).collect();
        let record = Record::new(read, &by_name, entries());
        self.visitor.record(&record)?;
        // The content of an alias is written under one of the added names.
        let mut renamed = record.added.iter().map(|it| it.value).filter(|it| it.is_container());
        for entry in read.entries().filter(|entry| entry.value.kind() != Kind::Null) {
            let mut partner = by_name.get(entry.name()).copied();
            let place = Place { record: read, entry, is_written: partner.is_some() };
            if partner.is_none() {
                if !self.visitor.dropped(&record, place, &self.ancestors)? {
                    continue;
                }
                partner = entry.value.is_container().then(|| renamed.next()).flatten();
            }
            self.ancestors.push(place);
            self.value(entry.value, partner, depth)?;
            self.ancestors.pop();
        }
        Ok(())
    }
}

impl<'a> Record<'a> {
    fn new(
        read: Value<'a>,
        by_name: &BTreeMap<&'a [u8], Value<'a>>,
        written: impl Iterator<Item = Entry<'a>>,
    ) -> Self {
        let mut absent = by_name.clone();
        let mut dropped = 0;
        for entry in read.entries() {
            absent.remove(entry.name());
            dropped += usize::from(!by_name.contains_key(entry.name()));
        }
        let mut written = written.peekable();
        let tag = written.peek().map_or(&[][..], |entry| entry.value.bytes);
        let added = written.filter(|entry| absent.contains_key(entry.name())).collect();
        let mut class = DefaultHasher::new();
        for name in by_name.keys().chain(absent.keys()) {
            name.hash(&mut class);
        }
        Self { value: read, added, dropped, class: class.finish(), tag }
    }
}

/// A written text that starts with a digit is rather a time or a version that the type renews.
fn may_replace_variant(read: Value<'_>, written: Value<'_>) -> bool {
    written.kind() == Kind::Text
        && written.content() != read.content()
        && read.bytes.len() <= MAX_VARIANT_BYTES
        && !written.content().first().is_some_and(u8::is_ascii_digit)
}

const MAX_VARIANT_BYTES: usize = 128;
const MAX_DEPTH: usize = 128;
/// How often a walk may scan each byte. A byte is scanned once for each container around it.
const SCANS: usize = 16;
/// The bytes that a walk may scan in addition, so that a small value may have any depth.
const FREE_BYTES: usize = 16 << 20;
