//! Applies a rule to one value.

use std::collections::{BTreeMap, BTreeSet};

use super::diff::{self, Place, Record, Stop, Visitor};
use super::probe::{Digest, Probes, Reading, name_of, text_of};
use super::reencode::{Reencode, When};
use super::shapes::{Marks, Shapes};
use super::specimen::{Cut, Specimen};
use super::syntax::{Entry, Syntax, Value};
use crate::codec::guard::{Ignored, watch_ignored};
use crate::codec::{CodecFault, catch_panic};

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
    /// The check has reached a limit.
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
        let written = match catch_panic(|| (self.reencode)(bytes, when)) {
            Err(CodecFault::Encode(_)) => return self.inspect_unwritable(bytes),
            result => result.ok()??,
        };
        if written == bytes || Digest::of(&written) == Digest::of(bytes) {
            return None;
        }
        let Some(pair) = self.pair(bytes, &written) else { return Some(Finding::Undecided) };
        let mut survey = Survey::default();
        let is_complete = pair.compare(&mut survey).is_ok();
        let differs = match rule {
            Rule::Renamed => survey.has_dropped && !survey.added.is_empty(),
            Rule::Unknown => survey.has_dropped || survey.has_changed,
            Rule::UnknownOrMissing => true,
        };
        if is_complete && !differs || rule != Rule::UnknownOrMissing && self.ignores_all_of(bytes) {
            return None;
        }
        let mut shapes = Shapes::new(rule, &self.ignored, &survey.added, pair.read);
        let is_complete = pair.compare(&mut shapes).is_ok();
        let finding = self.probe(rule, pair, &shapes.into_marks());
        finding.or((!is_complete).then_some(Finding::Undecided))
    }

    /// Inspects a value that the type reads but cannot write, such as a variant with
    /// `skip_serializing`. Without an output, any field that the type skips may have been renamed.
    fn inspect_unwritable(&self, bytes: &[u8]) -> Option<Finding> {
        let mut paths = self.watch(bytes).paths;
        paths.retain(|path| !self.ignored.contains(path));
        let paths = BTreeSet::from_iter(paths.into_iter().take(MAX_PATHS));
        (!paths.is_empty()).then_some(Finding::Unknown(paths))
    }

    /// Probes the marked differences, in the smallest document that has all of them.
    fn probe(&self, rule: Rule, whole: Pair<'_>, marks: &Marks) -> Option<Finding> {
        if marks.is_empty() {
            return None;
        }
        let length = whole.read.bytes.len();
        let free = if rule == Rule::Renamed { FREE_BYTES_FOR_RENAMES } else { FREE_BYTES };
        let max_bytes = length.saturating_mul(DECODINGS).max(free);
        let is_large = length.saturating_mul(marks.len()) > MAX_BYTES_WITHOUT_SPECIMEN;
        let cuts = Cut::ALL.into_iter().filter(|_| is_large);
        for Specimen { bytes, marks } in cuts.filter_map(|cut| cut.apply(whole.read, marks)) {
            let written = catch_panic(|| (self.reencode)(&bytes, When::Always)).ok().flatten();
            let pair = written.as_ref().and_then(|written| self.pair(&bytes, written));
            if let Some(pair) = pair.filter(|pair| pair.differs_at(&marks)) {
                return self.probe_in(rule, pair, &marks, max_bytes);
            }
        }
        self.probe_in(rule, whole, marks, max_bytes)
    }

    fn probe_in(
        &self,
        rule: Rule,
        pair: Pair<'_>,
        marks: &Marks,
        max_bytes: usize,
    ) -> Option<Finding> {
        let mut survey = Survey { marks: Some(marks), ..Survey::default() };
        let is_surveyed = pair.compare(&mut survey).is_ok();
        let probes = Probes::new(self.reencode, pair.input, pair.written.bytes, max_bytes);
        let mut inspection = Inspection::new(rule, &self.ignored, probes, survey.added, marks);
        let is_complete = pair.compare(&mut inspection).is_ok() && is_surveyed;
        inspection.finding.or((!is_complete).then_some(Finding::Undecided))
    }

    fn pair<'a>(&self, input: &'a [u8], output: &'a [u8]) -> Option<Pair<'a>> {
        Some(Pair { input, read: self.syntax.parse(input)?, written: self.syntax.parse(output)? })
    }

    /// Returns whether the guard sees all fields that the type skips, and all of them are ignored.
    fn ignores_all_of(&self, bytes: &[u8]) -> bool {
        !self.ignored.is_empty() && {
            let seen = self.watch(bytes);
            let is_ignored = |path| self.ignored.contains(path);
            !seen.has_buffered && !seen.paths.is_empty() && seen.paths.iter().all(is_ignored)
        }
    }

    fn watch(&self, bytes: &[u8]) -> Ignored {
        watch_ignored(|| catch_panic(|| (self.reencode)(bytes, When::Skipped))).1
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

/// An input, and the output that this build writes for it.
#[derive(Clone, Copy)]
struct Pair<'a> {
    /// The bytes of `read`, with any whitespace around them.
    input: &'a [u8],
    read: Value<'a>,
    written: Value<'a>,
}

impl<'a> Pair<'a> {
    fn compare(self, visitor: &mut dyn Visitor<'a>) -> Result<(), Stop> {
        diff::compare(self.read, self.written, visitor)
    }

    /// Returns whether the input and the output differ at each mark.
    fn differs_at(self, marks: &'a Marks) -> bool {
        let mut survey = Survey { marks: Some(marks), ..Survey::default() };
        self.compare(&mut survey).is_ok() && survey.count == marks.len()
    }
}

/// The differences of a value, which are found without probes.
#[derive(Default)]
struct Survey<'a> {
    /// The differences to which the survey is limited.
    marks: Option<&'a Marks>,
    count: usize,
    has_dropped: bool,
    has_changed: bool,
    added: Added<'a>,
}

/// For each name that this build adds, the first record that lacks it.
pub(super) type Added<'a> = BTreeMap<&'a [u8], (Value<'a>, Entry<'a>)>;

impl Survey<'_> {
    /// Counts a difference, and returns whether the survey covers it.
    fn covers(&mut self, value: Value<'_>) -> bool {
        let is_covered = self.marks.is_none_or(|marks| marks.contains(&value.start));
        self.count += usize::from(is_covered);
        is_covered
    }
}

impl<'a> Visitor<'a> for Survey<'a> {
    fn record(&mut self, record: &Record<'a>, _: &[Place<'a>]) -> Result<(), Stop> {
        if !record.added.is_empty() && self.covers(record.value) {
            for entry in &record.added {
                self.added.entry(entry.name()).or_insert((record.value, *entry));
            }
        }
        Ok(())
    }

    fn dropped(&mut self, _: &Record<'a>, place: Place<'a>, _: &[Place<'a>]) -> Result<bool, Stop> {
        self.has_dropped |= self.covers(place.entry.key);
        Ok(true)
    }

    fn changed(&mut self, read: Value<'a>, _: Value<'a>, _: &[Place<'a>]) -> Result<(), Stop> {
        self.has_changed |= self.covers(read);
        Ok(())
    }
}

struct Inspection<'a> {
    rule: Rule,
    ignored: &'a [String],
    probes: Probes<'a>,
    added: Added<'a>,
    marks: &'a Marks,
    /// The paths of unknown fields, whose content needs no inspection.
    unknown: BTreeSet<u64>,
    /// The paths of fields that this build writes, but does not read.
    computed: BTreeSet<u64>,
    /// The first missing field of each probed record, by the offset of the record.
    missing: BTreeMap<usize, Option<String>>,
    /// Whether each probed ancestor belongs to a map, by the offset of its key.
    in_map: BTreeMap<usize, bool>,
    finding: Option<Finding>,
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
        if self.marks.contains(&place.entry.key.start) {
            self.unknown.remove(&place.path);
            if self.rule == Rule::Renamed {
                self.check_renamed(record, place, ancestors)?;
            } else {
                self.check_unknown(record, place, ancestors)?;
            }
        }
        Ok(!self.unknown.contains(&place.path))
    }

    fn changed(
        &mut self,
        read: Value<'a>,
        _: Value<'a>,
        ancestors: &[Place<'a>],
    ) -> Result<(), Stop> {
        if self.marks.contains(&read.start)
            && !self.is_computed(ancestors)
            && self.probes.is_unknown_variant(read)?
        {
            self.report_variant(read, ancestors)?;
        }
        Ok(())
    }
}

impl<'a> Inspection<'a> {
    fn new(
        rule: Rule,
        ignored: &'a [String],
        probes: Probes<'a>,
        added: Added<'a>,
        marks: &'a Marks,
    ) -> Self {
        Self {
            rule,
            ignored,
            probes,
            added,
            marks,
            unknown: BTreeSet::new(),
            computed: BTreeSet::new(),
            missing: BTreeMap::new(),
            in_map: BTreeMap::new(),
            finding: None,
        }
    }

    fn is_computed(&self, ancestors: &[Place<'a>]) -> bool {
        let is_computed = |it: &Place<'_>| it.is_written && self.computed.contains(&it.path);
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
        let may_be_variant = !record.added.is_empty() && !self.unknown.contains(&place.path);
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

    /// Refuses an unknown field if its record lacks a field, or if another record lacks its name.
    fn check_renamed(
        &mut self,
        record: &Record<'a>,
        place: Place<'a>,
        ancestors: &[Place<'a>],
    ) -> Result<(), Stop> {
        let Some(unknown) = self.unknown_path(place, ancestors)? else { return Ok(()) };
        let mut missing = self.missing_in(record)?;
        if let (None, Some(&(other, added))) = (&missing, self.added.get(place.entry.name())) {
            missing = self.probes.is_missing(other, added)?.then(|| name_of(added));
        }
        let Some(missing) = missing else { return Ok(()) };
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
        let Reading::Unread(mut path) = self.probes.reading(place)? else { return Ok(None) };
        self.unknown.insert(place.path);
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
                    self.computed.extend(place.is_written.then_some(place.path));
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

/// How many times the length of a value its probes may decode in total.
const DECODINGS: usize = 32;
/// The bytes that the probes of a smaller value may decode.
const FREE_BYTES: usize = 64 << 20;
/// The same limit for messages and records, which any peer can send.
const FREE_BYTES_FOR_RENAMES: usize = 16 << 20;
/// The bytes that probes decode faster than a specimen is made.
const MAX_BYTES_WITHOUT_SPECIMEN: usize = 16 << 10;
/// The number of unknown fields that an error lists.
const MAX_PATHS: usize = 32;
