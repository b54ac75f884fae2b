//! Applies a rule to one value.

use std::collections::BTreeSet;

use super::aliases::{Aliases, Learner, Suspects};
use super::diff::{self, Stop, Visitor};
use super::inspection::{Inspection, Scope};
use super::order::Pairing;
use super::positions::Positions;
use super::probe::{Budget, Digest, Probes};
use super::reencode::{Reencode, When};
use super::shapes::{Marks, Shapes};
use super::specimen::{Cut, Specimen};
use super::survey::{Added, Survey};
use super::syntax::{Syntax, Value};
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
    /// An unknown field, whose name more records lack than are probed.
    MaybeMoved(String),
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
    /// Whether a value passes if the type cannot write it. In such a value, an added field cannot
    /// be told from a renamed one.
    pub(super) accepts_unwritable: bool,
}

impl Reader {
    /// Inspects a value. A value that cannot be decoded passes, because its decoder reports it.
    pub(super) fn inspect(&self, rule: Rule, bytes: &[u8]) -> Option<Finding> {
        let when = if rule == Rule::UnknownOrMissing { When::Always } else { When::Skipped };
        let written = match catch_panic(|| (self.reencode)(bytes, when)) {
            Err(CodecFault::Encode(_)) if self.accepts_unwritable => return None,
            Err(CodecFault::Encode(_)) => return self.inspect_unwritable(bytes),
            result => result.ok()??,
        };
        if written == bytes || Digest::of(&written) == Digest::of(bytes) {
            return None;
        }
        let Some(pair) = self.pair(bytes, &written) else { return Some(Finding::Undecided) };
        let mut search = Search::new(self, rule, pair);
        let survey = search.survey().ok();
        let differs = survey.as_ref().is_none_or(|survey| match rule {
            Rule::Renamed => survey.has_dropped && !survey.added.is_empty(),
            Rule::Unknown => survey.has_dropped || survey.has_changed,
            Rule::UnknownOrMissing => true,
        });
        if !differs || rule != Rule::UnknownOrMissing && self.ignores_all_of(bytes) {
            return None;
        }
        survey.map_or(Some(Finding::Undecided), |survey| search.run(survey))
    }

    /// Inspects a value that the type reads but cannot write, such as a variant with
    /// `skip_serializing`. Without an output, any unknown field may have been renamed.
    fn inspect_unwritable(&self, bytes: &[u8]) -> Option<Finding> {
        let Ignored { mut paths, has_buffered } = self.watch(bytes);
        paths.retain(|path| !self.ignored.contains(path));
        if !paths.is_empty() {
            return Some(Finding::Unknown(paths.into_iter().take(MAX_PATHS).collect()));
        }
        if !has_buffered {
            return None;
        }
        let Some(read) = self.syntax.parse(bytes) else { return Some(Finding::Undecided) };
        let pair = Pair { input: bytes, read, written: None };
        Search::new(self, Rule::Unknown, pair).run(Survey::default())
    }

    fn pair<'a>(&self, input: &'a [u8], output: &'a [u8]) -> Option<Pair<'a>> {
        let written = Some(self.syntax.parse(output)?);
        Some(Pair { input, read: self.syntax.parse(input)?, written })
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

/// An input, and the output that this build writes for it.
#[derive(Clone, Copy)]
struct Pair<'a> {
    /// The bytes of `read`, with any whitespace around them.
    input: &'a [u8],
    read: Value<'a>,
    /// `None` if the type cannot write the value.
    written: Option<Value<'a>>,
}

/// The search for a finding in one value.
struct Search<'a> {
    reader: &'a Reader,
    rule: Rule,
    whole: Pair<'a>,
    aliases: Aliases,
    pairing: Pairing,
    budget: Budget,
}

impl<'a> Search<'a> {
    fn new(reader: &'a Reader, rule: Rule, whole: Pair<'a>) -> Self {
        let free = if rule == Rule::Renamed { FREE_BYTES_FOR_RENAMES } else { FREE_BYTES };
        let budget = Budget::new(whole.input.len().saturating_mul(DECODINGS).max(free));
        Self {
            reader,
            rule,
            whole,
            aliases: Aliases::default(),
            pairing: Pairing::Position,
            budget,
        }
    }

    fn run(&mut self, survey: Survey<'a>) -> Option<Finding> {
        self.find(survey).unwrap_or(Some(Finding::Undecided))
    }

    fn find(&mut self, mut survey: Survey<'a>) -> Result<Option<Finding>, Stop> {
        for _ in 0..MAX_ALIAS_DEPTH {
            if survey.ambiguous.is_empty() {
                return self.sample(&survey.added);
            }
            self.learn(&survey.ambiguous.into_values().collect())?;
            survey = self.survey()?;
        }
        Err(Stop::Exhausted)
    }

    /// Surveys the whole value, and pairs elements by content if a collection has another order.
    fn survey(&mut self) -> Result<Survey<'a>, Stop> {
        let mut survey = Survey::default();
        self.compare(self.whole, &mut survey)?;
        let output = self.whole.written.map_or(&[][..], |written| written.bytes);
        if self.pairing == Pairing::Position && survey.may_be_reordered(output) {
            self.pairing = Pairing::Content;
            return self.survey();
        }
        Ok(survey)
    }

    /// Probes one difference of each shape, then all other aliases at once, and then the rest.
    fn sample(&mut self, added: &Added<'a>) -> Result<Option<Finding>, Stop> {
        let mut positions = Positions::default();
        let ignored = &self.reader.ignored;
        let mut shapes = Shapes::new(self.rule, ignored, added, self.whole.read, &mut positions);
        let walked = self.compare(self.whole, &mut shapes);
        let (marks, suspects) = shapes.finish();
        if let Some(finding) = self.probe(&marks, Scope::Path)? {
            return Ok(Some(finding));
        }
        walked?;
        if let Some(finding) = self.confirm(&suspects, &mut positions)? {
            return Ok(Some(finding));
        }
        // Each shape has passed, so the end of the budget is no reason to refuse the value.
        let batches = positions.batches(added);
        Ok(batches.iter().map_while(|marks| self.probe(marks, Scope::Entry).ok()).flatten().next())
    }

    /// Confirms that a key which is an alias in one record is an alias in all of them.
    fn confirm(
        &mut self,
        suspects: &Suspects<'a>,
        positions: &mut Positions<'a>,
    ) -> Result<Option<Finding>, Stop> {
        self.learn(&suspects.examples)?;
        let mut renames = suspects.renames(&self.aliases);
        if renames.is_empty() {
            return Ok(None);
        }
        let mut probes = self.probes(self.whole);
        for _ in 0..MAX_FALSE_ALIASES {
            let Some(rename) = probes.find_false_alias(&renames)? else {
                positions.exclude(&renames);
                return Ok(None);
            };
            if let Some(finding) = self.probe(&Marks::from([rename.old.start]), Scope::Entry)? {
                return Ok(Some(finding));
            }
            // Records with these names ignore the key, or read it in another way.
            renames.retain(|it| it.group != rename.group || it.old.bytes != rename.old.bytes);
        }
        Err(Stop::Exhausted)
    }

    fn learn(&mut self, marks: &Marks) -> Result<(), Stop> {
        let learned = self.in_specimen(marks, |pair, marks| {
            let probes = self.probes(pair);
            let mut learner = Learner { probes, marks, learned: Aliases::default() };
            self.compare(pair, &mut learner).map(|()| learner.learned)
        })?;
        self.aliases.extend(learned);
        Ok(())
    }

    fn probe(&self, marks: &Marks, scope: Scope) -> Result<Option<Finding>, Stop> {
        self.in_specimen(marks, |pair, marks| {
            let mut survey = Survey::of_marks(marks);
            let surveyed = self.compare(pair, &mut survey);
            let ignored = &self.reader.ignored;
            let mut inspection =
                Inspection::new(self.rule, scope, ignored, self.probes(pair), survey.added, marks);
            let walked = self.compare(pair, &mut inspection).and(surveyed);
            if inspection.finding.is_some() {
                Ok(inspection.finding)
            } else {
                walked.map(|()| None)
            }
        })
    }

    /// Calls `probe` with the smallest document that has all of the marked differences.
    fn in_specimen<T: Default>(
        &self,
        marks: &Marks,
        probe: impl FnOnce(Pair<'_>, &Marks) -> Result<T, Stop>,
    ) -> Result<T, Stop> {
        if marks.is_empty() {
            return Ok(T::default());
        }
        let Pair { input, read, written } = self.whole;
        let is_large = input.len().saturating_mul(marks.len()) > MAX_BYTES_WITHOUT_SPECIMEN;
        let cuts = Cut::ALL.into_iter().filter(|_| is_large);
        for Specimen { bytes, marks } in cuts.filter_map(|cut| cut.apply(read, marks)) {
            let output = catch_panic(|| (self.reader.reencode)(&bytes, When::Always));
            let pair = match &output {
                Ok(_) | Err(CodecFault::Encode(_)) if written.is_none() => read
                    .syntax
                    .parse(&bytes)
                    .map(|read| Pair { input: &bytes, read, written: None }),
                Ok(Some(output)) => self.reader.pair(&bytes, output),
                _ => None,
            };
            if let Some(pair) = pair.filter(|pair| self.differs_at(*pair, &marks)) {
                return probe(pair, &marks);
            }
        }
        probe(self.whole, marks)
    }

    /// Returns whether the input and the output differ at each mark.
    fn differs_at<'p>(&self, pair: Pair<'p>, marks: &'p Marks) -> bool {
        let mut survey = Survey::of_marks(marks);
        self.compare(pair, &mut survey).is_ok() && survey.count == marks.len()
    }

    fn compare<'p>(&self, pair: Pair<'p>, visitor: &mut dyn Visitor<'p>) -> Result<(), Stop> {
        diff::compare(pair.read, pair.written, &self.aliases, self.pairing, visitor)
    }

    fn probes<'p>(&'p self, pair: Pair<'p>) -> Probes<'p> {
        let written = pair.written.map(|written| written.bytes);
        Probes::new(self.reader.reencode, pair.input, written, &self.budget)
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
/// The nesting of records with several aliases, each level of which takes one more comparison.
const MAX_ALIAS_DEPTH: usize = 8;
/// The number of shapes in which a key may turn out not to be the alias that it is elsewhere.
const MAX_FALSE_ALIASES: usize = 4;
/// The number of unknown fields that an error lists.
pub(super) const MAX_PATHS: usize = 32;
