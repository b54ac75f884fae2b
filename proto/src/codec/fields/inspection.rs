//! Probes the marked differences, and decides whether they violate a rule.

use std::collections::{BTreeMap, BTreeSet};

use super::diff::{Place, Record, Stop, Visitor, hash};
use super::inspect::{Finding, MAX_PATHS, Rule};
use super::probe::{Probes, Reading, name_of, text_of};
use super::shapes::Marks;
use super::syntax::Value;

/// The entries that count as unread once a probe has shown that one entry is unread.
#[derive(Clone, Copy)]
pub(super) enum Scope {
    /// All entries with its path. This saves probes, but the variants of an enum may share a path.
    Path,
    /// Only the entry itself.
    Entry,
}

/// The path of the first unknown field with each name, if the field's own record lacks nothing.
pub(super) type Strays = BTreeMap<Vec<u8>, String>;

pub(super) struct Inspection<'a> {
    rule: Rule,
    scope: Scope,
    ignored: &'a [String],
    probes: Probes<'a>,
    marks: &'a Marks,
    /// The scopes of unknown fields, whose content needs no inspection.
    unknown: BTreeSet<u64>,
    /// The scopes of fields that this build writes, but does not read.
    computed: BTreeSet<u64>,
    /// The first missing field of each probed record, by the offset of the record.
    missing: BTreeMap<usize, Option<String>>,
    /// Whether each probed ancestor belongs to a map, by the offset of its key.
    in_map: BTreeMap<usize, bool>,
    /// Whether all keys of each probed record are read, by the offset of the record.
    closed: BTreeMap<usize, bool>,
    /// The number of marked keys and texts that were reached.
    pub(super) visited: usize,
    pub(super) strays: Strays,
    pub(super) finding: Option<Finding>,
}

impl<'a> Visitor<'a> for Inspection<'a> {
    fn record(&mut self, record: &Record<'a>, _: &[Place<'a>]) -> Result<(), Stop> {
        if self.rule == Rule::UnknownOrMissing && self.marks.contains(&record.value.start) {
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
        if self.is_computed(ancestors) || is_listed(self.ignored, place, ancestors) {
            return Ok(false);
        }
        if self.needs_probe(place)? {
            self.unknown.remove(&self.scope.of(place));
            if self.rule == Rule::Renamed {
                self.check_renamed(record, place, ancestors)?;
            } else {
                self.check_unknown(record, place, ancestors)?;
            }
        }
        Ok(!self.unknown.contains(&self.scope.of(place)))
    }

    fn changed(
        &mut self,
        read: Value<'a>,
        written: Value<'a>,
        ancestors: &[Place<'a>],
    ) -> Result<(), Stop> {
        let is_marked = self.marks.contains(&read.start);
        self.visited += usize::from(is_marked);
        if is_marked
            && !self.is_computed(ancestors)
            && self.probes.is_unknown_variant(read, written)?
        {
            self.report_variant(read, ancestors)?;
        }
        Ok(())
    }
}

impl<'a> Inspection<'a> {
    pub(super) fn new(
        rule: Rule,
        scope: Scope,
        ignored: &'a [String],
        probes: Probes<'a>,
        marks: &'a Marks,
    ) -> Self {
        Self {
            rule,
            scope,
            ignored,
            probes,
            marks,
            unknown: BTreeSet::new(),
            computed: BTreeSet::new(),
            missing: BTreeMap::new(),
            in_map: BTreeMap::new(),
            closed: BTreeMap::new(),
            visited: 0,
            strays: Strays::new(),
            finding: None,
        }
    }

    /// In the scope of entries, one mark stands for all keys of a record that do not look like
    /// fields, because a single probe clears all keys of a map.
    fn needs_probe(&mut self, place: Place<'a>) -> Result<bool, Stop> {
        let is_marked = self.marks.contains(&place.entry.key.start);
        self.visited += usize::from(is_marked);
        if place.may_be_field || matches!(self.scope, Scope::Path) {
            return Ok(is_marked);
        }
        if is_marked && !self.closed.contains_key(&place.record.start) {
            self.closed.insert(place.record.start, self.probes.reads_every_key(place)?);
        }
        Ok(self.closed.get(&place.record.start) == Some(&false))
    }

    fn is_computed(&self, ancestors: &[Place<'a>]) -> bool {
        let is_computed =
            |it: &Place<'_>| it.is_written && self.computed.contains(&self.scope.of(*it));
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
        let may_be_variant =
            !record.added.is_empty() && !self.unknown.contains(&self.scope.of(place));
        if may_be_variant && self.probes.has_unknown_key(place)? {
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

    /// Refuses an unknown field if its record lacks a field, or is not written back.
    fn check_renamed(
        &mut self,
        record: &Record<'a>,
        place: Place<'a>,
        ancestors: &[Place<'a>],
    ) -> Result<(), Stop> {
        let Some(unknown) = self.unknown_path(place, ancestors)? else { return Ok(()) };
        if let Some(missing) = self.missing_in(record)? {
            self.finding = Some(Finding::Renamed { unknown, missing });
            return Err(Stop::Decided);
        }
        if record.is_hidden {
            self.finding = Some(Finding::Unwritten(unknown));
            return Err(Stop::Decided);
        }
        self.strays.entry(place.entry.name().to_vec()).or_insert(unknown);
        Ok(())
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
        let Reading::Unread(mut path) = self.probes.reading(place)? else { return Ok(None) };
        self.unknown.insert(self.scope.of(place));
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
                    self.computed.extend(place.is_written.then_some(self.scope.of(*place)));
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

/// Probes whether one of the marked records lacks the field with a name.
pub(super) struct Destinations<'a> {
    pub(super) probes: Probes<'a>,
    pub(super) marks: &'a Marks,
    pub(super) name: &'a [u8],
    pub(super) missing: Option<String>,
}

impl<'a> Visitor<'a> for Destinations<'a> {
    fn record(&mut self, record: &Record<'a>, _: &[Place<'a>]) -> Result<(), Stop> {
        if self.missing.is_some() || !self.marks.contains(&record.value.start) {
            return Ok(());
        }
        if let Some(&added) = record.added.iter().find(|added| added.name() == self.name) {
            self.missing = self.probes.is_missing(record.value, added)?.then(|| name_of(added));
        }
        Ok(())
    }

    fn dropped(&mut self, _: &Record<'a>, _: Place<'a>, _: &[Place<'a>]) -> Result<bool, Stop> {
        Ok(true)
    }
}

impl Scope {
    /// Returns a hash that all entries in the scope of `place` share.
    fn of(self, place: Place<'_>) -> u64 {
        match self {
            Self::Path => place.path,
            Self::Entry => hash(place.entry.key.start),
        }
    }
}

/// Returns whether `ignore` lists the keys that lead to an entry.
pub(super) fn is_listed(ignored: &[String], place: Place<'_>, ancestors: &[Place<'_>]) -> bool {
    ignored.iter().any(|path| {
        let mut parents = ancestors.iter().map(|parent| parent.entry.name());
        let rest = parents
            .try_fold(path.as_bytes(), |rest, name| rest.strip_prefix(name)?.strip_prefix(b"."));
        rest == Some(place.entry.name())
    })
}
