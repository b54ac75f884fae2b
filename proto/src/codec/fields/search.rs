//! Clears each difference between an input and its output, or finds a reason to refuse the value.

use super::aliases::{Aliases, Learner, Rename, Suspects};
use super::diff::{self, Stop, Visitor};
use super::inspect::{Finding, Reader, Rule};
use super::inspection::{Destinations, Inspection, Scope, Strays};
use super::order::Pairing;
use super::probe::{Budget, Probes};
use super::reencode::When;
use super::shapes::{Marks, Shapes};
use super::specimen::Cut;
use super::survey::{Added, MAX_MOVES, Survey};
use super::syntax::Value;
use crate::codec::{CodecFault, catch_panic};

/// An input, and the output that this build writes for it.
#[derive(Clone, Copy)]
pub(super) struct Pair<'a> {
    /// The bytes of `read`, with any whitespace around them.
    pub(super) input: &'a [u8],
    pub(super) read: Value<'a>,
    /// `None` if the type cannot write the value.
    pub(super) written: Option<Value<'a>>,
}

/// The search for a finding in one value.
pub(super) struct Search<'a> {
    reader: &'a Reader,
    rule: Rule,
    whole: Pair<'a>,
    aliases: Aliases,
    pairing: Pairing,
    budget: Budget,
}

impl<'a> Search<'a> {
    pub(super) fn new(reader: &'a Reader, rule: Rule, whole: Pair<'a>) -> Self {
        let budget = Budget::new(allowance(rule, whole, DECODINGS));
        Self {
            reader,
            rule,
            whole,
            aliases: Aliases::default(),
            pairing: Pairing::Position,
            budget,
        }
    }

    pub(super) fn run(&mut self, survey: Survey<'a>) -> Option<Finding> {
        self.find(survey).unwrap_or_else(|_| Some(self.reader.undecided(self.whole.input)))
    }

    fn find(&mut self, mut survey: Survey<'a>) -> Result<Option<Finding>, Stop> {
        for _ in 0..MAX_ALIAS_DEPTH {
            if survey.ambiguous.is_empty() {
                return self.clear(survey);
            }
            self.learn(&survey.ambiguous.into_values().collect())?;
            survey = self.survey()?;
        }
        Err(Stop::Exhausted)
    }

    /// Surveys the whole value, and pairs elements by content if a collection has another order.
    pub(super) fn survey(&mut self) -> Result<Survey<'a>, Stop> {
        let mut survey = Survey::default();
        self.compare(self.whole, &mut survey)?;
        let output = self.whole.written.map_or(&[][..], |written| written.bytes);
        if self.pairing == Pairing::Position && survey.may_be_reordered(output) {
            self.pairing = Pairing::Content;
            return self.survey();
        }
        Ok(survey)
    }

    /// Probes one difference of each shape, then the aliases together, and then each other
    /// difference.
    fn clear(&mut self, mut survey: Survey<'a>) -> Result<Option<Finding>, Stop> {
        let hidden = survey.hidden.values().copied();
        if self.rule == Rule::Renamed
            && !survey.hidden.is_empty()
            && !self.probes(self.whole).reads_any(hidden)?
        {
            survey.hidden.clear();
        }
        let Pair { read, written, .. } = self.whole;
        let mut shapes = Shapes::new(self.rule, &self.reader.ignored, &survey, read);
        let walked = self.compare(self.whole, &mut shapes);
        let (marks, suspects, pending) = shapes.finish();
        let mut strays = Strays::new();
        let probe =
            |pair: Pair<'_>, marks: &Marks| self.probe(pair, marks, Scope::Path, &mut strays);
        if let Some(finding) = self.in_specimen(&marks, probe)? {
            return Ok(Some(finding));
        }
        walked?;
        let marks = pending.finish(&self.confirm(&suspects)?, read, written);
        self.budget = Budget::for_specimens(allowance(self.rule, self.whole, SWEEP_DECODINGS));
        match self.sweep(self.whole, &marks, &Marks::new(), &mut strays)? {
            Some(finding) => Ok(Some(finding)),
            None => self.find_moved(strays, &survey.added),
        }
    }

    /// Returns the keys that one probe confirms as aliases in all of their records.
    fn confirm(&mut self, suspects: &Suspects<'a>) -> Result<Vec<Rename<'a>>, Stop> {
        self.learn(&suspects.examples())?;
        let renames = suspects.renames(&self.aliases);
        let is_confirmed =
            renames.is_empty() || !self.probes(self.whole).is_affected_by(&renames)?;
        Ok(if is_confirmed { renames } else { Vec::new() })
    }

    /// Probes every mark. Divides the marks among ever shorter specimens, so that the cost of a
    /// probe does not depend on the number of records.
    fn sweep(
        &self,
        pair: Pair<'_>,
        marks: &Marks,
        collections: &Marks,
        strays: &mut Strays,
    ) -> Result<Option<Finding>, Stop> {
        let length = pair.input.len();
        let offsets = Vec::from_iter(marks.iter().copied());
        let chunks = offsets.chunks(offsets.len().div_ceil(PARTS).max(MIN_PART));
        let parts = Vec::from_iter(chunks.map(|chunk| Marks::from_iter(chunk.iter().copied())));
        let is_short = parts.len() < 2 || length.saturating_mul(marks.len()) <= MAX_BYTES_IN_PART;
        let shrinks = |part: &Marks| {
            let specimen = Cut::ALL.first().and_then(|cut| cut.apply(pair.read, part, collections));
            specimen.is_some_and(|specimen| specimen.bytes.len() < length - length / 4)
        };
        if is_short || !parts.iter().any(shrinks) {
            return self.probe(pair, marks, Scope::Entry, strays);
        }
        for part in &parts {
            if let Some(finding) = self.sweep_part(pair, part, collections, strays)? {
                return Ok(Some(finding));
            }
        }
        Ok(None)
    }

    fn sweep_part(
        &self,
        pair: Pair<'_>,
        marks: &Marks,
        collections: &Marks,
        strays: &mut Strays,
    ) -> Result<Option<Finding>, Stop> {
        for specimen in Cut::ALL.iter().filter_map(|cut| cut.apply(pair.read, marks, collections)) {
            self.budget.charge(pair.input.len() / PARTS + specimen.bytes.len())?;
            let output = self.reencode(&specimen.bytes);
            let Some(part) = self.pair(&specimen.bytes, &output) else { continue };
            match self.sweep(part, &specimen.marks, &specimen.collections, strays) {
                Err(Stop::Vanished) => break,
                result => return result,
            }
        }
        self.probe(pair, marks, Scope::Entry, strays)
    }

    /// Refuses an unknown field if another record lacks a field of that name.
    fn find_moved(&self, strays: Strays, added: &Added<'a>) -> Result<Option<Finding>, Stop> {
        for (name, unknown) in strays {
            let Some(others) = added.get(name.as_slice()) else { continue };
            let marks = others.iter().copied().collect();
            let missing = self.in_specimen(&marks, |pair, marks| {
                self.budget.charge(self.whole.input.len())?;
                let probes = self.probes(pair);
                let mut destinations = Destinations { probes, marks, name: &name, missing: None };
                self.compare(pair, &mut destinations).map(|()| destinations.missing)
            })?;
            match missing {
                Some(missing) => return Ok(Some(Finding::Renamed { unknown, missing })),
                None if others.len() > MAX_MOVES => return Ok(Some(Finding::MaybeMoved(unknown))),
                None => {}
            }
        }
        Ok(None)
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

    fn probe(
        &self,
        pair: Pair<'_>,
        marks: &Marks,
        scope: Scope,
        strays: &mut Strays,
    ) -> Result<Option<Finding>, Stop> {
        if marks.is_empty() {
            return Ok(None);
        }
        let ignored = &self.reader.ignored;
        let mut inspection = Inspection::new(self.rule, scope, ignored, self.probes(pair), marks);
        let walked = self.compare(pair, &mut inspection);
        if inspection.finding.is_some() {
            return Ok(inspection.finding);
        }
        walked?;
        strays.extend(inspection.strays);
        // A mark is not visited within an unknown field either, but that mark needs no probe.
        let is_complete = inspection.visited == marks.len() || self.differs_at(pair, marks);
        if is_complete { Ok(None) } else { Err(Stop::Vanished) }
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
        let Pair { input, read, .. } = self.whole;
        let is_large = input.len().saturating_mul(marks.len()) > MAX_BYTES_WITHOUT_SPECIMEN;
        let cuts = Cut::ALL.into_iter().filter(|_| is_large);
        for specimen in cuts.filter_map(|cut| cut.apply(read, marks, &Marks::new())) {
            let output = self.reencode(&specimen.bytes);
            let pair = self.pair(&specimen.bytes, &output);
            if let Some(pair) = pair.filter(|pair| self.differs_at(*pair, &specimen.marks)) {
                return probe(pair, &specimen.marks);
            }
        }
        probe(self.whole, marks)
    }

    fn reencode(&self, specimen: &[u8]) -> Output {
        catch_panic(|| (self.reader.reencode)(specimen, When::Always))
    }

    /// Returns `None` if the type refuses the specimen.
    fn pair<'p>(&self, input: &'p [u8], output: &'p Output) -> Option<Pair<'p>> {
        match output {
            Ok(_) | Err(CodecFault::Encode(_)) if self.whole.written.is_none() => {
                Some(Pair { input, read: self.reader.syntax.parse(input)?, written: None })
            }
            Ok(Some(output)) => self.reader.pair(input, output),
            _ => None,
        }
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

type Output = Result<Option<Vec<u8>>, CodecFault>;

/// Returns how many bytes a stage of the search may decode.
fn allowance(rule: Rule, whole: Pair<'_>, decodings: usize) -> usize {
    let free = if rule == Rule::Renamed { FREE_BYTES_FOR_RENAMES } else { FREE_BYTES };
    whole.input.len().saturating_mul(decodings).max(free)
}

/// How many times the length of a value its probes may decode in total.
const DECODINGS: usize = 32;
/// The same limit for the stage that probes every difference.
const SWEEP_DECODINGS: usize = 64;
/// The bytes that the probes of a smaller value may decode.
const FREE_BYTES: usize = 64 << 20;
/// The same limit for messages and records, which any peer can send.
const FREE_BYTES_FOR_RENAMES: usize = 16 << 20;
/// The bytes that probes decode faster than a specimen is made.
const MAX_BYTES_WITHOUT_SPECIMEN: usize = 16 << 10;
/// The nesting of records with several aliases, each level of which takes one more comparison.
const MAX_ALIAS_DEPTH: usize = 16;
/// The number of specimens into which a document is divided at once.
const PARTS: usize = 8;
/// The number of marks below which a specimen of their own costs more than it saves.
const MIN_PART: usize = 3;
/// The bytes that probes decode faster than a specimen is divided.
const MAX_BYTES_IN_PART: usize = 2 << 10;
