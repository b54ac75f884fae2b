//! Predicts the refusals of a conversion, by following its steps without a value.

use std::collections::BTreeSet;

use super::mapping::{Action, Builder, MemberStep, OPAQUE, Step, StepId, StructStep, Target};
use super::unknown::{AMBIGUOUS, MOVED, NONE, Place, UNKNOWN_VARIANT, UnknownFields};
use super::{Layout, Outline, Rules};

/// A difference for which a reader refuses values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::codec) struct Obstacle {
    /// The fields and variants that lead to the difference, separated by dots.
    pub(in crate::codec) path: String,
    /// The end of a sentence about the path.
    pub(in crate::codec) reason: String,
    /// Whether the reader refuses every value that has the field, and not only a new variant, a
    /// `None` or a large number.
    pub(in crate::codec) is_total: bool,
}

/// Returns what `reader` refuses in the values of `writer`. A type that occurs repeatedly is
/// reported under one of its paths for each kind of place.
pub(in crate::codec) fn predict(
    writer: &Outline,
    reader: &Outline,
    ignored: &[&str],
    (rules, unknown): (Rules, UnknownFields),
) -> Vec<Obstacle> {
    let target = Target { layout: &reader.layout, catch_alls: &reader.catch_alls, ignored };
    let steps = Builder::new(&writer.layout, target, rules).steps().unwrap_or_default();
    let mut walk = Walk {
        writer: &writer.layout,
        reader,
        unknown,
        open: vec![Visit { step: 0, place: Place::Fixed, path: String::new() }],
        obstacles: Vec::new(),
    };
    let mut seen = BTreeSet::new();
    while let Some(visit) = walk.open.pop() {
        if let Some(step) = steps.get(visit.step).filter(|_| seen.insert((visit.step, visit.place)))
        {
            walk.step(step, &visit);
        }
    }
    walk.obstacles.sort_by(|a, b| (&a.path, &a.reason).cmp(&(&b.path, &b.reason)));
    walk.obstacles.dedup();
    walk.obstacles
}

struct Walk<'a> {
    writer: &'a Layout,
    reader: &'a Outline,
    unknown: UnknownFields,
    open: Vec<Visit>,
    obstacles: Vec<Obstacle>,
}

struct Visit {
    step: StepId,
    place: Place,
    path: String,
}

impl Walk<'_> {
    fn step(&mut self, step: &Step, visit: &Visit) {
        let Visit { path, .. } = visit;
        let inside = visit.place.max(Place::Variable);
        let mut follow = |step: &StepId, place| {
            self.open.push(Visit { step: *step, place, path: path.clone() });
        };
        match step {
            Step::Scalar { from, to } if from.always_fits(*to) => {}
            Step::Scalar { to, .. } => {
                self.refuse_some(
                    path,
                    &format!("may have a value that does not fit into {}", to.name()),
                );
            }
            Step::Option(child) | Step::Wrap(child) | Step::Seq(child) => follow(child, inside),
            Step::Unwrap(child) => {
                follow(child, inside);
                self.refuse_some(path, NONE);
            }
            Step::Map([key, value]) => {
                follow(key, Place::Key);
                follow(value, inside);
            }
            Step::Tuple(children) => {
                for child in children {
                    follow(child, inside);
                }
            }
            Step::Struct(step) => self.fields(step, visit),
            Step::Enum(variants) => {
                for variant in variants {
                    self.variant(variant, inside, join(path, &variant.name));
                }
            }
            Step::Refuse(reason) => self.refuse_all(path, reason),
        }
    }

    fn fields(&mut self, step: &StructStep, visit: &Visit) {
        for field in &step.fields {
            let path = join(&visit.path, &field.name);
            match field.action {
                Action::Read { step, .. } => {
                    self.open.push(Visit { step, place: visit.place, path })
                }
                Action::Ignore => self.skip(field, &path),
                Action::Unknown => match self.unknown.treat_field(step, visit.place) {
                    Ok(_) => self.skip(field, &path),
                    Err(problem) => self.refuse_all(&path, &problem.reason),
                },
                Action::Moved => self.refuse_all(&path, &MOVED.reason),
                Action::Ambiguous | Action::CatchAll { .. } => self.refuse_all(&path, AMBIGUOUS),
            }
        }
        for name in &step.missing {
            if !self.reader.defaults.contains(&(step.nodes.to, name.clone())) {
                self.refuse_all(&join(&visit.path, name), "is missing, and has no default");
            }
        }
    }

    fn variant(&mut self, variant: &MemberStep, place: Place, path: String) {
        match variant.action {
            Action::Read { step, .. } => self.open.push(Visit { step, place, path }),
            Action::CatchAll { .. }
                if self.unknown.may_drop_variant(self.writer.node(variant.node)) =>
            {
                self.skip(variant, &path);
            }
            Action::CatchAll { .. } | Action::Unknown | Action::Ignore | Action::Moved => {
                self.refuse_some(&path, UNKNOWN_VARIANT);
            }
            Action::Ambiguous => self.refuse_all(&path, AMBIGUOUS),
        }
    }

    /// The end of an opaque part cannot be found.
    fn skip(&mut self, member: &MemberStep, path: &str) {
        if self.writer.has_opaque_part(member.node) {
            self.refuse_all(path, OPAQUE);
        }
    }

    fn refuse_all(&mut self, path: &str, reason: &str) {
        self.obstacles.push(Obstacle { path: path.into(), reason: reason.into(), is_total: true });
    }

    fn refuse_some(&mut self, path: &str, reason: &str) {
        self.obstacles.push(Obstacle { path: path.into(), reason: reason.into(), is_total: false });
    }
}

fn join(path: &str, name: &str) -> String {
    if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") }
}
