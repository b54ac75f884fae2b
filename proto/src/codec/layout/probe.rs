//! Probes: the single calls of a type's `Deserialize` from which the tracer builds a layout.
//!
//! A probe follows a path to a field, variant or element, records what the type requests there, and
//! then fails on purpose, so that no validator sees a value. Only the earlier elements of a tuple
//! must be built, from *samples*.

use std::cell::Cell;
use std::collections::BTreeMap;

use super::Traceable;
use super::deserializer::{Container, Request, STOP, Source, Stop};
use super::scalar::{Scalar, Value};

/// For the names of each struct so far, a list without the aliases. A sample must not give a field
/// twice.
pub(super) type FieldNames = BTreeMap<&'static [&'static str], Vec<&'static str>>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    /// The type's request at the end of the path.
    Request,
    /// The identifier of the last name on the path.
    Identifier,
    /// The field that a struct misses if it gets as many fields as the last step of the path says.
    Missing,
}

#[derive(Clone, Copy)]
pub(super) enum Finding {
    Scalar(Scalar),
    Container(Request),
    /// The key for a name, if keys are comparable. Aliases have equal identifiers.
    Identifier(Option<u64>),
    Missing(Option<&'static str>),
    /// A value on the way has rejected every sample.
    NoSample,
}

/// How far a probe searches for samples that a type accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Search {
    /// Tries the first few alternatives of the latest sample. This search yields the
    /// [basic layout](super::Traced::basic), so its samples and their order must not change.
    Basic,
    /// Tries all alternatives, also of the earlier samples, because a validator may check a whole
    /// struct. Reaches every part that the basic search reaches.
    Full,
}

/// Runs a probe. If the probe fails early, varies the latest sample, which is the likely cause.
pub(super) fn probe(
    (traceable, search): (Traceable, Search),
    (path, goal): (&[usize], Goal),
    field_names: &FieldNames,
    requests_left: &Cell<usize>,
) -> Option<Finding> {
    let mut choices = Vec::new();
    for _ in 0..search.max_attempts() {
        let mut probe = Probe {
            path,
            goal,
            search,
            field_names,
            frames: Vec::new(),
            choices: &choices,
            samples: Vec::new(),
            requests_left,
            finding: None,
        };
        let stop = traceable.run(&mut probe, None).err();
        if let Some(Finding::Missing(field)) = &mut probe.finding {
            *field = stop.and_then(|stop| stop.missing_field);
        }
        // A probe that has used up its path has not failed because of a sample.
        if probe.finding.is_some() || probe.has_arrived() {
            return probe.finding;
        }
        let has_rejected_sample = probe.frames.iter().any(|frame| frame.is_sampling);
        let Some(next) = search.next_choices(&probe.samples) else {
            return has_rejected_sample.then_some(Finding::NoSample);
        };
        choices = next;
    }
    Some(Finding::NoSample)
}

impl Search {
    /// Returns the maximum number of calls for one probe, which allows for a few dozen validated
    /// samples.
    fn max_attempts(self) -> usize {
        match self {
            Self::Basic => 200,
            Self::Full => 400,
        }
    }

    fn numbers(self) -> &'static [u128] {
        match self {
            Self::Basic => &NUMBERS[..BASIC_NUMBERS],
            Self::Full => &NUMBERS,
        }
    }

    /// Advances one sample to its next alternative, and forgets the later samples.
    fn next_choices(self, samples: &[Sample]) -> Option<Vec<usize>> {
        let varied = match self {
            Self::Basic => (samples.last()?.choice + 1 < BASIC_CHOICES).then(|| samples.len() - 1),
            Self::Full => samples.iter().rposition(|it| it.choice + 1 < it.alternatives),
        }?;
        let mut choices: Vec<_> = samples.iter().take(varied + 1).map(|it| it.choice).collect();
        *choices.last_mut()? += 1;
        Some(choices)
    }
}

/// A value that a probe has made up.
struct Sample {
    choice: usize,
    alternatives: usize,
}

struct Probe<'a> {
    /// The rest of the path.
    path: &'a [usize],
    goal: Goal,
    search: Search,
    field_names: &'a FieldNames,
    frames: Vec<Frame>,
    /// For each sample in turn, which of its alternatives is used.
    choices: &'a [usize],
    samples: Vec<Sample>,
    requests_left: &'a Cell<usize>,
    finding: Option<Finding>,
}

/// An open container.
struct Frame {
    request: Request,
    /// The step that the path takes, or `None` within a sample.
    target: Option<usize>,
    /// The number of elements or names that have been presented.
    presented: usize,
    /// Whether the current element is a sample.
    is_sampling: bool,
}

impl Probe<'_> {
    fn is_sampling(&self) -> bool {
        self.frames.last().is_some_and(|frame| frame.is_sampling)
    }

    fn has_arrived(&self) -> bool {
        let is_at_target = |frame: &Frame| !frame.is_sampling && frame.presented > 0;
        self.path.is_empty() && self.frames.last().is_some_and(is_at_target)
    }

    /// Ends the probe. A type may ignore the error and continue, so only the first finding counts.
    fn finish(&mut self, finding: Finding) -> Stop {
        if self.path.is_empty() {
            self.finding.get_or_insert(finding);
        }
        STOP
    }

    fn count_request(&self) -> Result<(), Stop> {
        self.requests_left.set(self.requests_left.get().checked_sub(1).ok_or(STOP)?);
        Ok(())
    }

    fn next_choice(&mut self, alternatives: usize) -> usize {
        let choice = self.choices.get(self.samples.len()).copied().unwrap_or(0);
        self.samples.push(Sample { choice, alternatives });
        choice
    }

    fn choose<T: Copy>(&mut self, alternatives: &[T]) -> Result<T, Stop> {
        pick(alternatives, self.next_choice(alternatives.len()))
    }

    fn frame(&mut self) -> Result<&mut Frame, Stop> {
        self.frames.last_mut().ok_or(STOP)
    }
}

impl Source<'static> for Probe<'_> {
    fn scalar(&mut self, scalar: Scalar) -> Result<Value<'static>, Stop> {
        self.count_request()?;
        if !self.is_sampling() {
            return Err(self.finish(Finding::Scalar(scalar)));
        }
        Ok(match scalar {
            Scalar::Unit => Value::Unit,
            Scalar::Bool => Value::Bool(false),
            Scalar::F32 => Value::F32(1.0),
            Scalar::F64 => Value::F64(1.0),
            Scalar::Char => Value::Char('a'),
            Scalar::Str => Value::Str(self.choose(&TEXTS)?),
            Scalar::Bytes => Value::Bytes(self.choose(&BYTE_STRINGS)?),
            _ => Value::Unsigned(self.choose(self.search.numbers())?),
        })
    }

    fn open(&mut self, request: &Request) -> Result<bool, Stop> {
        self.count_request()?;
        let mut request = *request;
        let target = if self.is_sampling() {
            if self.frames.iter().filter(|frame| frame.is_sampling).count() > MAX_SAMPLE_DEPTH {
                return Err(STOP);
            }
            if request.container == Container::Seq {
                request.length = self.next_choice(2);
            }
            None
        } else {
            let (step, rest) =
                self.path.split_first().ok_or_else(|| self.finish(Finding::Container(request)))?;
            self.path = rest;
            Some(*step)
        };
        self.frames.push(Frame { request, target, presented: 0, is_sampling: target.is_none() });
        Ok(target.is_some())
    }

    fn close(&mut self) -> Result<(), Stop> {
        // A container on the path succeeds only if the type has ignored the probe's error.
        self.frames.pop().filter(|frame| frame.target.is_none()).map(drop).ok_or(STOP)
    }

    fn next_element(&mut self, _: usize) -> Result<bool, Stop> {
        let frame = self.frame()?;
        let index = frame.presented;
        frame.presented += 1;
        let Some(target) = frame.target else { return Ok(index < frame.request.length) };
        frame.is_sampling = index < target;
        // A visitor that skips errors would never end if the container did not.
        Ok(index <= target)
    }

    fn next_value(&mut self, _: usize) -> Result<(), Stop> {
        let frame = self.frame()?;
        frame.is_sampling = false;
        if frame.target == Some(1) { Ok(()) } else { Err(STOP) }
    }

    fn next_name(&mut self) -> Result<Option<&'static str>, Stop> {
        let seeks_missing = self.goal == Goal::Missing && self.path.is_empty();
        let field_names = self.field_names;
        let frame = self.frame()?;
        let Frame { request: Request { container, names, .. }, target, presented, .. } = *frame;
        frame.presented += 1;
        let field = || field_names.get(names).map_or(names, Vec::as_slice).get(presented).copied();
        match (target, container) {
            (Some(count), _) if seeks_missing => {
                frame.is_sampling = presented < count;
                if frame.is_sampling {
                    return Ok(field());
                }
                self.finish(Finding::Missing(None));
                Ok(None)
            }
            (Some(_), _) if presented > 0 => Ok(None),
            (Some(position), _) => Ok(Some(names.get(position).unwrap_or(&"\0"))),
            // The variant changes with the depth, so that a sample of a recursive enum ends.
            (None, Container::Enum) => {
                pick(names, self.next_choice(names.len()) + self.frames.len()).map(Some)
            }
            (None, _) => Ok(field()),
        }
    }

    fn identify(&mut self, key_type: &str, discriminant: u64) -> Result<(), Stop> {
        if self.goal == Goal::Identifier && self.has_arrived() {
            // Only the keys that serde derives are known to be enums with a variant for each field.
            let identifier = key_type.ends_with("::__Field").then_some(discriminant);
            return Err(self.finish(Finding::Identifier(identifier)));
        }
        Ok(())
    }

    fn skips_key(&self) -> bool {
        self.frames.last().is_some_and(|frame| frame.target == Some(1))
    }
}

fn pick<T: Copy>(alternatives: &[T], choice: usize) -> Result<T, Stop> {
    choice.checked_rem(alternatives.len()).and_then(|it| alternatives.get(it)).copied().ok_or(STOP)
}

/// The number of alternatives that the basic search tries for a sample.
const BASIC_CHOICES: usize = 11;
/// The number of integers among which the basic search chooses.
const BASIC_NUMBERS: usize = 3;
const MAX_SAMPLE_DEPTH: usize = 16;
/// Integers that common types accept, including status codes, years and ports.
const NUMBERS: [u128; 6] = [1, 0, 100, 20, 200, 2000];
/// Strings that common types accept: numbers, times, addresses, versions, names and codes.
pub(super) const TEXTS: [&str; 30] = [
    "1",
    "2000-01-01T00:00:00Z",
    "2000-01-01",
    "00:00:00",
    "2000-01-01T00:00:00",
    "a@example.com",
    "https://example.com/",
    "1.0.0",
    "/user/a",
    "tcp://System@127.0.0.1:1",
    "00000000-0000-0000-0000-000000000000",
    "Monday",
    "January",
    "UTC",
    "PT1S",
    "2000-01-01T00:00:00+00:00[UTC]",
    "tcp://System@127.0.0.1:1/user/a",
    "tcp://127.0.0.1:1",
    "127.0.0.1",
    "127.0.0.1:1",
    "example.com",
    "text/plain",
    "+12025550100",
    "USD",
    "US",
    "en",
    "abcdefgh",
    "61",
    "00000000000000000000000000",
    "tcp://System@127.0.0.1:1/user/a#1",
];
/// Byte strings with the lengths of common IDs and digests.
pub(super) const BYTE_STRINGS: [&[u8]; 4] = [&[1; 16], &[1; 32], &[1; 12], &[1; 20]];
