//! The properties, and their documented exceptions.
//!
//! 1. A value is read with the same meaning, or refused with the name of an altered member.
//! 2. A change that the guide's table allows is never refused.
//! 3. `verify` and `SchemaTable` predict each refusal.

use tellwire::codec::schema::{self, Change, SchemaTable, Scope};

use crate::builds::Direction;
use crate::meaning::Meaning;
use crate::outcomes::Outcome;
use crate::pairs::{self, Kind, Obstacle, Sample, Side, Value};

/// A way from a writer to a reader.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Path {
    Tell,
    Reply,
    SharedState,
    /// Through a node of the reader's build to a node of the writer's build.
    Gateway,
    Replay,
    State,
    Row,
    Reminder,
    Journal,
    /// To the reader, which commits the state again, and back to the writer.
    StateAndBack,
    RowAndBack,
}

/// The checker of the outcomes in one direction.
pub(crate) struct Judge {
    pub(crate) direction: Direction,
    /// Whether the values are read from a copy of the store.
    pub(crate) is_copy: bool,
    pub(crate) violations: Vec<String>,
    samples: Vec<Sample>,
    changes: Vec<Change>,
}

impl Path {
    /// Returns whether the reader stores the value again, so that a mistake would be permanent.
    fn is_written_back(self) -> bool {
        matches!(self, Self::State | Self::Row | Self::StateAndBack | Self::RowAndBack)
    }

    fn is_round_trip(self) -> bool {
        matches!(self, Self::Gateway | Self::StateAndBack | Self::RowAndBack)
    }
}

impl Judge {
    pub(crate) fn new(direction: Direction) -> Self {
        let Direction { writer, reader } = direction;
        let builds = if writer.side == Side::Old { [writer, reader] } else { [reader, writer] };
        let [old, new] = builds.map(|build| SchemaTable::of(&build.registry()));
        let samples = (writer.side.version().samples)();
        // A project keeps the earlier table as text.
        let old: SchemaTable = old.with_layouts().to_string().parse().unwrap();
        let changes = [old.changes_to(&new), old.refusals_between(&new)].concat();
        Self { direction, is_copy: false, violations: Vec::new(), samples, changes }
    }

    /// Returns the writer's samples with their indexes.
    pub(crate) fn values(&self) -> Vec<(usize, Value)> {
        self.samples.iter().map(|sample| sample.value.clone()).enumerate().collect()
    }

    /// Returns whether the schema hashes forbid every read.
    pub(crate) fn is_mismatch(&self) -> bool {
        self.direction.hashes_differ() && !self.direction.evolves()
    }

    pub(crate) fn check(&mut self, path: Path, index: usize, outcome: &Outcome) {
        let sample = &self.samples[index];
        let violation = match outcome {
            Outcome::Read(read) => self.check_read(path, sample, read),
            Outcome::NotWritten(error) => self.check_not_written(sample, error),
            Outcome::Refused(error) => self.check_refusal(path, sample, error),
            Outcome::Lost => Some("lost"),
        };
        if let Some(violation) = violation {
            self.report(violation, path, index, outcome);
        }
    }

    /// Checks that `verify` has reported a stored value exactly if the reader refuses it.
    pub(crate) fn check_verify(
        &mut self,
        path: Path,
        index: usize,
        outcome: &Outcome,
        has_failed: bool,
    ) {
        if matches!(outcome, Outcome::Refused(_)) != has_failed {
            self.report("`verify` disagrees with the reader", path, index, outcome);
        }
    }

    fn check_read(&self, path: Path, sample: &Sample, read: &Meaning) -> Option<&'static str> {
        let evolves = self.direction.evolves();
        // A build that ignores a field deletes it.
        let ignored =
            of_kind(sample, Kind::IgnoredField).filter(|_| evolves && path.is_round_trip());
        let deleted: Vec<_> = ignored.map(|obstacle| obstacle.id).collect();
        if sample.value.meaning.is_read_as(read, &deleted) {
            return None;
        }
        // The builds declare `by_position`, because some pairs have an opaque part.
        if has(sample, Kind::ChangedOpaque) && !self.direction.hashes_differ() {
            return None;
        }
        // A build that has merged two variants cannot give the original back.
        if path.is_round_trip() && has(sample, Kind::AbsorbedVariant) {
            return None;
        }
        Some("misread")
    }

    fn check_not_written(&self, sample: &Sample, error: &str) -> Option<&'static str> {
        if self.is_mismatch() || of_kind(sample, Kind::Miswritten).any(|it| is_named(it, error)) {
            None
        } else if has(sample, Kind::Miswritten) {
            Some("not written, without the path")
        } else {
            Some("not written, without a reason")
        }
    }

    fn check_refusal(&self, path: Path, sample: &Sample, error: &str) -> Option<&'static str> {
        if self.is_mismatch() {
            let is_predicted = self.changes.iter().any(Change::is_incompatible);
            return (!is_predicted).then_some("not predicted by `SchemaTable`");
        }
        // An opaque part can be neither converted nor compared.
        let is_opaque = has(sample, Kind::Opaque) || has(sample, Kind::ChangedOpaque);
        if is_opaque && (self.direction.hashes_differ() || pairs::current().is_edited) {
            let is_predicted = self.changes.iter().any(|change| self.applies(change, path));
            return (!is_predicted).then_some("not predicted by `SchemaTable`");
        }
        let reasons =
            || sample.obstacles.iter().filter(|it| self.may_refuse(path, sample, it.kind));
        if reasons().next().is_none() {
            return Some("refused, although the change is allowed");
        }
        let named: Vec<_> = reasons().filter(|reason| is_named(reason, error)).collect();
        if named.is_empty() {
            return Some("refused without the path");
        }
        // The table knows the types as they are read, and not as they are written.
        let is_predicted = named.iter().any(|reason| {
            let is_about = |change: &Change| {
                self.applies(change, path) && is_named(reason, &change.to_string())
            };
            reason.kind == Kind::Miswritten || self.changes.iter().any(is_about)
        });
        (!is_predicted).then_some("not predicted by `SchemaTable`")
    }

    /// Returns whether a change predicts refusals by a build that reads on the path.
    fn applies(&self, change: &Change, path: Path) -> bool {
        let Change::Refused { reader, scope, .. } = change else { return false };
        let side = if *reader == schema::Build::Earlier { Side::Old } else { Side::New };
        (side == self.direction.reader.side || path.is_round_trip())
            && (*scope != Scope::States || path.is_written_back())
    }

    /// Returns whether an obstacle is a reason for a refusal, according to the messages guide.
    fn may_refuse(&self, path: Path, sample: &Sample, kind: Kind) -> bool {
        let evolves = self.direction.evolves();
        match kind {
            Kind::Miswritten | Kind::Unconvertible => true,
            Kind::UnknownField | Kind::Replaced => !evolves,
            Kind::UnknownFieldInContainer => !evolves || path.is_written_back(),
            // On the way back, the writer may need the deleted field.
            Kind::IgnoredField => !evolves || path.is_round_trip(),
            // On the way back, the field is unknown to the writer.
            Kind::AddedField | Kind::AddedFieldInContainer => {
                let is_lost = kind == Kind::AddedFieldInContainer && path.is_written_back();
                path.is_round_trip() && (!evolves || is_lost || has(sample, Kind::IgnoredField))
            }
            Kind::AbsorbedVariant | Kind::AbsorbingVariant => path.is_round_trip(),
            Kind::Opaque | Kind::ChangedOpaque => false,
        }
    }

    fn report(&mut self, violation: &str, path: Path, index: usize, outcome: &Outcome) {
        let Direction { writer, reader } = self.direction;
        let copy = if self.is_copy { " in a copy" } else { "" };
        self.violations.push(format!(
            "* {violation}: {path:?}{copy}, {} to {}: {} gives {outcome:?}",
            writer.name, reader.name, self.samples[index].source
        ));
    }
}

fn of_kind(sample: &Sample, kind: Kind) -> impl Iterator<Item = &'static Obstacle> {
    sample.obstacles.iter().filter(move |obstacle| obstacle.kind == kind)
}

fn has(sample: &Sample, kind: Kind) -> bool {
    of_kind(sample, kind).next().is_some()
}

/// Returns whether a text names the obstacle. Some types write their names in capitals.
fn is_named(obstacle: &Obstacle, text: &str) -> bool {
    obstacle.names.iter().any(|name| text.contains(name) || text.contains(&name.to_uppercase()))
}
