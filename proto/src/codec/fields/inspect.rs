//! Applies a rule to one value, and chooses the suspicious fields that are probed.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use super::diff::{self, Place, Record, Stop, Visitor};
use super::probe::{Digest, Probes, Reading, name_of, text_of};
use super::reencode::{Reencode, When};
use super::syntax::{Entry, Syntax, Value};
use crate::codec::catch_panic;
use crate::codec::guard::watch_ignored;

/// What a reader refuses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rule {
    /// An unknown field together with a missing field, which may be the same field.
    Renamed,
    Unknown,
    UnknownOrMissing,
}

/// Why a value is refused.
pub(super) enum Finding {
    /// The paths of the unknown fields and variants.
    Unknown(BTreeSet<String>),
    Missing(String),
    Renamed {
        unknown: String,
        missing: String,
    },
    Undecided,
}

/// A type in a codec with names.
#[derive(Debug)]
pub(super) struct Reader {
    pub(super) syntax: Syntax,
    pub(super) reencode: Reencode,
    /// The paths of the fields that the build discards.
    pub(super) ignored: Vec<String>,
}

impl Reader {
    /// Inspects a value. A value that cannot be decoded passes, because its decoder reports it.
    pub(super) fn inspect(&self, rule: Rule, bytes: &[u8]) -> Option<Finding> {
        let when = if rule == Rule::UnknownOrMissing { When::Always } else { When::Skipped };
        let written = catch_panic(|| (self.reencode)(bytes, when)).ok()??;
        if written == bytes || Digest::of(&written) == Digest::of(bytes) {
            return None;
        }
        let (read, written) = self.syntax.parse(bytes).zip(self.syntax.parse(&written))?;
        let mut survey = Survey::default();
        let is_complete = diff::compare(read, written, &mut survey).is_ok();
        let is_suspicious = match rule {
            Rule::Renamed => survey.has_dropped && !survey.added.is_empty(),
            Rule::Unknown => {
                let differs = survey.has_dropped || survey.has_changed;
                !is_complete || differs && !self.ignores_all_of(bytes)
            }
            Rule::UnknownOrMissing => true,
        };
        if !is_suspicious {
            return None;
        }
        let max = if rule == Rule::Renamed { MAX_PROBES_FOR_RENAMES } else { MAX_PROBES };
        let probes = Probes::new(self.reencode, bytes, written.bytes, max);
        let mut inspection = Inspection::new(rule, &self.ignored, probes, survey.added);
        let outcome = diff::compare(read, written, &mut inspection);
        // Only a value that is written back loses a field that the probes have not reached.
        let is_undecided = matches!(outcome, Err(Stop::Exhausted)) && rule != Rule::Renamed;
        inspection.finding.or(is_undecided.then_some(Finding::Undecided))
    }

    /// Returns whether the guard sees all fields that the type skips, and all of them are ignored.
    fn ignores_all_of(&self, bytes: &[u8]) -> bool {
        let decode = || catch_panic(|| (self.reencode)(bytes, When::Skipped));
        !self.ignored.is_empty() && {
            let (_, seen) = watch_ignored(decode);
            let is_ignored = |path| self.ignored.contains(path);
            !seen.has_buffered && !seen.paths.is_empty() && seen.paths.iter().all(is_ignored)
        }
    }
}

/// The differences of a value, which are found without probes.
#[derive(Default)]
struct Survey<'a> {
    has_dropped: bool,
    has_changed: bool,
    added: Added<'a>,
}

/// For each name that this build adds, the first record that lacks it.
type Added<'a> = BTreeMap<&'a [u8], (Value<'a>, Entry<'a>)>;

impl<'a> Visitor<'a> for Survey<'a> {
    fn record(&mut self, record: &Record<'a>) -> Result<(), Stop> {
        for entry in record.added.iter().take(MAX_PROBES.saturating_sub(self.added.len())) {
            self.added.entry(entry.name()).or_insert((record.value, *entry));
        }
        Ok(())
    }

    fn dropped(&mut self, _: &Record<'a>, _: Place<'a>, _: &[Place<'a>]) -> Result<bool, Stop> {
        self.has_dropped = true;
        Ok(true)
    }

    fn changed(&mut self, _: Value<'a>, _: &[Place<'a>]) -> Result<(), Stop> {
        self.has_changed = true;
        Ok(())
    }
}

struct Inspection<'a> {
    rule: Rule,
    ignored: &'a [String],
    probes: Probes<'a>,
    added: Added<'a>,
    sampler: Sampler,
    /// The names of unknown fields, whose content needs no inspection.
    unknown: BTreeSet<&'a [u8]>,
    /// The names of fields that this build writes, but does not read.
    computed: BTreeSet<&'a [u8]>,
    /// The first missing field of each probed record, by the offset of the record.
    missing: BTreeMap<usize, Option<String>>,
    /// Whether each probed ancestor belongs to a map, by the offset of its key.
    in_map: BTreeMap<usize, bool>,
    finding: Option<Finding>,
}

impl<'a> Visitor<'a> for Inspection<'a> {
    fn record(&mut self, record: &Record<'a>) -> Result<(), Stop> {
        let is_checked = self.rule == Rule::UnknownOrMissing && !record.added.is_empty();
        if is_checked && self.sampler.admits(&[], &[], record, &self.probes) {
            if let Some(name) = self.missing_in(record)? {
                self.finding = Some(Finding::Missing(name));
                return Err(Stop::Decided);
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
        let name = place.entry.name();
        let may_be_renamed = !record.added.is_empty() || self.added.contains_key(name);
        if self.is_computed(ancestors) {
            return Ok(false);
        }
        let parent = ancestors.last().map_or(&[][..], |parent| parent.entry.name());
        if (self.rule != Rule::Renamed || may_be_renamed)
            && self.sampler.admits(name, parent, record, &self.probes)
        {
            self.unknown.remove(name);
            if self.rule == Rule::Renamed {
                self.check_renamed(record, place, ancestors)?;
            } else {
                self.check_unknown(record, place, ancestors)?;
            }
        }
        Ok(!self.unknown.contains(name))
    }

    fn changed(&mut self, read: Value<'a>, ancestors: &[Place<'a>]) -> Result<(), Stop> {
        let field = ancestors.last().map_or(&[][..], |field| field.entry.name());
        if self.rule != Rule::Renamed
            && !self.is_computed(ancestors)
            && self.sampler.admits_text(field, read, &self.probes)
            && self.probes.is_unknown_variant(read)?
        {
            self.report_variant(read, ancestors)?;
        }
        Ok(())
    }
}

impl<'a> Inspection<'a> {
    fn new(rule: Rule, ignored: &'a [String], probes: Probes<'a>, added: Added<'a>) -> Self {
        Self {
            rule,
            ignored,
            probes,
            added,
            sampler: Sampler::default(),
            unknown: BTreeSet::new(),
            computed: BTreeSet::new(),
            missing: BTreeMap::new(),
            in_map: BTreeMap::new(),
            finding: None,
        }
    }

    fn is_computed(&self, ancestors: &[Place<'a>]) -> bool {
        let is_computed = |it: &Place<'_>| it.is_written && self.computed.contains(it.entry.name());
        !self.computed.is_empty() && ancestors.iter().any(is_computed)
    }

    fn check_unknown(
        &mut self,
        record: &Record<'a>,
        place: Place<'a>,
        ancestors: &[Place<'a>],
    ) -> Result<(), Stop> {
        if let Some(path) = self.unknown_path(place, ancestors)? {
            return self.report(path);
        }
        let may_be_variant = !record.added.is_empty() && !self.unknown.contains(place.entry.name());
        if may_be_variant && self.probes.has_spare() && self.probes.has_unknown_key(place)? {
            return self.report_variant(place.entry.key, ancestors);
        }
        Ok(())
    }

    /// Reports an unknown variant, unless `ignore` lists the variant or its field.
    fn report_variant(&mut self, name: Value<'a>, ancestors: &[Place<'a>]) -> Result<(), Stop> {
        let Some(parent) = self.parent_path(ancestors)? else { return Ok(()) };
        let path = format!("{parent}{}", text_of(name));
        let is_listed =
            |listed: &String| *listed == path || parent.strip_suffix('.') == Some(listed);
        if self.ignored.iter().any(is_listed) { Ok(()) } else { self.report(path) }
    }

    fn report(&mut self, path: String) -> Result<(), Stop> {
        let finding = self.finding.get_or_insert(Finding::Unknown(BTreeSet::new()));
        let Finding::Unknown(paths) = finding else { return Err(Stop::Decided) };
        paths.insert(path);
        if paths.len() < MAX_PATHS { Ok(()) } else { Err(Stop::Decided) }
    }

    /// Refuses an unknown field if its record lacks a field, or if another record lacks its name.
    fn check_renamed(
        &mut self,
        record: &Record<'a>,
        place: Place<'a>,
        ancestors: &[Place<'a>],
    ) -> Result<(), Stop> {
        let mut missing = self.missing_in(record)?;
        if let (None, Some(&(other, added))) = (&missing, self.added.get(place.entry.name())) {
            missing = self.probes.is_missing(other, added)?.then(|| name_of(added));
        }
        let Some(missing) = missing else { return Ok(()) };
        let Some(unknown) = self.unknown_path(place, ancestors)? else { return Ok(()) };
        self.finding = Some(Finding::Renamed { unknown, missing });
        Err(Stop::Decided)
    }

    fn missing_in(&mut self, record: &Record<'a>) -> Result<Option<String>, Stop> {
        if let Some(known) = self.missing.get(&record.value.start) {
            return Ok(known.clone());
        }
        let mut missing = None;
        for added in &record.added {
            if self.probes.is_missing(record.value, *added)? {
                missing = Some(name_of(*added));
                break;
            }
        }
        if !record.added.is_empty() {
            self.missing.insert(record.value.start, missing.clone());
        }
        Ok(missing)
    }

    /// Returns the path of an entry that the type neither reads nor ignores.
    fn unknown_path(
        &mut self,
        place: Place<'a>,
        ancestors: &[Place<'a>],
    ) -> Result<Option<String>, Stop> {
        let keys = ancestors.iter().chain([&place]).map(|it| name_of(it.entry));
        if self.ignored.contains(&Vec::from_iter(keys).join(".")) {
            self.unknown.insert(place.entry.name());
            return Ok(None);
        }
        let Reading::Unread(mut path) = self.probes.reading(place)? else { return Ok(None) };
        self.unknown.insert(place.entry.name());
        if path.is_none() {
            path = self.parent_path(ancestors)?.map(|parent| parent + &name_of(place.entry));
        }
        Ok(path.filter(|path| !self.ignored.contains(path)))
    }

    /// Returns the names of the fields among the ancestors, each followed by a dot. The keys of
    /// maps are no part of a path. Returns `None` if the type does not read an ancestor.
    fn parent_path(&mut self, ancestors: &[Place<'a>]) -> Result<Option<String>, Stop> {
        let mut path = String::new();
        for place in ancestors {
            let is_in_map = match self.in_map.get(&place.entry.key.start) {
                Some(is_in_map) => *is_in_map,
                None if matches!(self.probes.reading(*place)?, Reading::Read) => {
                    self.probes.is_in_map(*place)?
                }
                None => {
                    self.computed.extend(place.is_written.then(|| place.entry.name()));
                    return Ok(None);
                }
            };
            self.in_map.insert(place.entry.key.start, is_in_map);
            if !is_in_map {
                path = format!("{path}{}.", name_of(place.entry));
            }
        }
        Ok(Some(path))
    }
}

/// Chooses the fields to probe, because a probe for each element of a list would take quadratic
/// time. Each name is probed. While probes are spare, so is each name in each type of record, then
/// in each variant and parent, and then a few more times.
#[derive(Default)]
struct Sampler {
    seen: BTreeSet<u64>,
    variants: usize,
    repeats: usize,
}

impl Sampler {
    fn admits(
        &mut self,
        name: &[u8],
        parent: &[u8],
        record: &Record<'_>,
        probes: &Probes<'_>,
    ) -> bool {
        // The keys of a large map, which this build may spell differently, count as one name.
        let name = (record.dropped <= MAX_FIELDS).then_some(name);
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let variant = [parent, record.tag].map(|it| it.get(..MAX_TAG_BYTES).unwrap_or(it));
        let classes = [
            hasher.hash_one(name),
            hasher.hash_one((name, record.class)),
            hasher.hash_one((name, record.class, variant)),
        ];
        self.admits_classes(classes, probes)
    }

    /// Like `admits`, for a changed text in a field.
    fn admits_text(&mut self, field: &[u8], text: Value<'_>, probes: &Probes<'_>) -> bool {
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let field = field.get(..MAX_TAG_BYTES).unwrap_or(field);
        let classes = [0, hasher.hash_one(field), hasher.hash_one((field, text.bytes))];
        self.admits_classes(classes, probes)
    }

    fn admits_classes(&mut self, classes: [u64; 3], probes: &Probes<'_>) -> bool {
        let take = |count: &mut usize, max| {
            *count += 1;
            *count <= max
        };
        let is_admitted = match classes.iter().position(|class| !self.seen.contains(class)) {
            Some(0) => true,
            _ if !probes.has_spare() => false,
            Some(1) => true,
            Some(_) => take(&mut self.variants, MAX_VARIANTS),
            None => take(&mut self.repeats, MAX_REPEATS),
        };
        if is_admitted {
            self.seen.extend(classes);
        }
        is_admitted
    }
}

const MAX_PROBES: usize = 1024;
/// The limit for messages and records, which any peer can send.
const MAX_PROBES_FOR_RENAMES: usize = 128;
/// The number of unknown fields that an error lists.
const MAX_PATHS: usize = 32;
/// The number of dropped entries beyond which a record is taken for a map.
const MAX_FIELDS: usize = 128;
const MAX_VARIANTS: usize = 32;
const MAX_REPEATS: usize = 4;
const MAX_TAG_BYTES: usize = 64;
