//! Mappings: the steps that convert values from a writer's layout into one of this program's types.
//!
//! A mapping is computed once for a pair of layouts. A difference that cannot be converted becomes
//! a step that refuses, so that only the values which contain the difference fail.
//!
//! Two fields or variants match if they share a name or an alias. A position alone is no match,
//! because a member may have been replaced, and an alias that names two members is refused. A
//! missing field takes its serde default, and a number converts only if the result is exact. A `T`
//! is read as `Some`, and a `Some` as its content. A change from `bool` to an enum or from `Option`
//! to `Vec` is refused, although the bytes agree. An error gives the path of the difference, but
//! never a value.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::compare::{Comparison, Match, OpaqueParts, Rules, TooComplex};
use super::{Layout, MAX_LAYOUT_BYTES, Member, Node, NodeId, ROOT, Scalar, Traced, UNIT};
/// The conversion from a writer's layout into a type of this program.
#[derive(Debug)]
pub(in crate::codec) struct Mapping {
    pub(super) writer: Layout,
    pub(super) reader: &'static Traced,
    /// The steps, starting with that of the whole value.
    pub(super) steps: Vec<Step>,
}

/// A reader's side of a comparison.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub(super) layout: &'a Layout,
    /// The index of the variant with `#[serde(other)]`, for each enum that has one.
    pub(super) catch_alls: &'a BTreeMap<NodeId, usize>,
    /// The paths of the fields that the reader discards.
    pub(super) ignored: &'a [&'a str],
}

pub(super) type StepId = usize;

#[derive(Debug)]
pub(super) enum Step {
    Scalar {
        from: Scalar,
        to: Scalar,
    },
    Option(StepId),
    /// Reads a `T` as an `Option<T>`.
    Wrap(StepId),
    /// Reads an `Option<T>` as a `T`, and refuses `None`.
    Unwrap(StepId),
    Seq(StepId),
    Map([StepId; 2]),
    Tuple(Vec<StepId>),
    Struct(StructStep),
    Enum(Vec<MemberStep>),
    /// The end of a sentence about the value, such as "was written as str, and is u64 here".
    Refuse(String),
}

#[derive(Debug)]
pub(super) struct StructStep {
    pub(super) nodes: Pair,
    /// The writer's fields.
    pub(super) fields: Vec<MemberStep>,
    /// The reader's fields that the writer lacks.
    pub(super) missing: Vec<String>,
    /// Whether the reader expects a unit.
    pub(super) is_unit: bool,
}

/// What happens to one of the writer's fields or variants.
#[derive(Debug)]
pub(super) struct MemberStep {
    pub(super) name: String,
    /// The member's content in the writer's layout.
    pub(super) node: NodeId,
    pub(super) action: Action,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// Presents the name at `position` among the reader's names, and converts the content.
    Read {
        position: usize,
        step: StepId,
    },
    /// Presents the reader's `#[serde(other)]` variant, and skips the content.
    CatchAll {
        position: usize,
    },
    Ignore,
    Unknown,
    /// The field is unknown, and a field of that name is missing in another struct.
    Moved,
    Ambiguous,
}

impl Mapping {
    /// Compares two layouts. `ignored` lists the paths of the fields that the reader discards.
    /// Returns `None` if the plain decoder reads the writer's values.
    pub(in crate::codec) fn compare(
        writer: Layout,
        reader: &'static Traced,
        rules: Rules,
        ignored: &[&str],
    ) -> Option<Arc<Self>> {
        let target = Target { layout: &reader.layout, catch_alls: &reader.catch_alls, ignored };
        let steps = Builder::new(&writer, target, rules).steps()?;
        Some(Arc::new(Self { writer, reader, steps }))
    }
}

pub(super) struct Builder<'a> {
    comparison: Comparison<'a>,
    catch_alls: &'a BTreeMap<NodeId, usize>,
    /// The reason for which an opaque part is refused.
    opaque: &'static str,
    /// The reader's structs, with the names of the fields that they discard.
    ignored: BTreeSet<(NodeId, &'a str)>,
    /// The subject of each step, including the steps that are yet to be built.
    pairs: Vec<Pair>,
    ids: BTreeMap<Pair, StepId>,
    /// The number of steps, elements and members that the mapping may still contain.
    items_left: usize,
}

/// The subject of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pair {
    /// The writer's node, or `None` if the bytes already have the reader's layout.
    pub(super) from: Option<NodeId>,
    pub(super) to: NodeId,
}

impl<'a> Builder<'a> {
    pub(super) fn new(writer: &'a Layout, reader: Target<'a>, rules: Rules) -> Self {
        let Target { layout, catch_alls, ignored } = reader;
        Self {
            comparison: Comparison::new(writer, layout, rules),
            catch_alls,
            opaque: if rules.opaque == OpaqueParts::MayDiffer { OPAQUE_MAY_DIFFER } else { OPAQUE },
            ignored: ignored.iter().flat_map(|path| resolve(layout, path)).collect(),
            pairs: Vec::new(),
            ids: BTreeMap::new(),
            items_left: 2 * writer.size() + 16 * layout.size() + MAX_LAYOUT_BYTES / ITEM_BYTES,
        }
    }

    /// Returns the steps, or `None` if the plain decoder reads the writer's values.
    pub(super) fn steps(&mut self) -> Option<Vec<Step>> {
        let too_complex = || Step::Refuse("has a layout that is too complex to convert".to_owned());
        self.build().unwrap_or_else(|TooComplex| Some(vec![too_complex()]))
    }

    fn build(&mut self) -> Result<Option<Vec<Step>>, TooComplex> {
        if self.comparison.is_alike(ROOT, ROOT)? {
            return Ok(None);
        }
        self.step_id(Some(ROOT), ROOT);
        let mut steps = Vec::new();
        while let Some(pair) = self.pairs.get(steps.len()).copied() {
            self.charge(1)?;
            steps.push(self.step(pair)?);
        }
        mark_moved_fields(&mut steps);
        Ok(Some(steps))
    }

    fn charge(&mut self, items: usize) -> Result<(), TooComplex> {
        self.items_left = self.items_left.checked_sub(items).ok_or(TooComplex)?;
        Ok(())
    }

    fn step_id(&mut self, from: Option<NodeId>, to: NodeId) -> StepId {
        let pair = Pair { from, to };
        *self.ids.entry(pair).or_insert_with(|| {
            self.pairs.push(pair);
            self.pairs.len() - 1
        })
    }

    fn step(&mut self, pair: Pair) -> Result<Step, TooComplex> {
        let Comparison { writer, reader, .. } = self.comparison;
        let to = reader.node(pair.to);
        let differing = match pair.from {
            Some(from) if !self.comparison.is_alike(from, pair.to)? => Some(writer.node(from)),
            _ => None,
        };
        let from = differing.unwrap_or(to);
        let mut child = |from: &NodeId, to: &NodeId| self.step_id(differing.and(Some(*from)), *to);
        Ok(match (from, to) {
            (Node::Scalar(Scalar::Opaque), _) | (_, Node::Scalar(Scalar::Opaque)) => {
                Step::Refuse(self.opaque.to_owned())
            }
            (Node::Scalar(from), Node::Scalar(to)) if from.converts_to(*to) => {
                Step::Scalar { from: *from, to: *to }
            }
            (Node::Option(from), Node::Option(to)) => Step::Option(child(from, to)),
            (_, Node::Option(to)) if *from != UNIT => Step::Wrap(self.step_id(pair.from, *to)),
            (Node::Option(from), _) if *to != UNIT => Step::Unwrap(child(from, &pair.to)),
            (Node::Seq(from), Node::Seq(to)) => Step::Seq(child(from, to)),
            (Node::Map([from_key, from_value]), Node::Map([to_key, to_value])) => {
                Step::Map([child(from_key, to_key), child(from_value, to_value)])
            }
            (Node::Tuple(from), Node::Tuple(to)) if from.len() == to.len() => {
                let steps = from.iter().zip(to).map(|(from, to)| child(from, to)).collect();
                self.charge(to.len())?;
                Step::Tuple(steps)
            }
            (Node::Enum(from), Node::Enum(to)) => {
                let mut variants = self.members(differing.and(Some(from)), to, true)?;
                if let Some(index) = self.catch_alls.get(&pair.to) {
                    let position = position(to, *index);
                    for variant in variants.iter_mut().filter(|it| it.action == Action::Unknown) {
                        variant.action = Action::CatchAll { position };
                    }
                }
                Step::Enum(variants)
            }
            _ => match from.fields().zip(to.fields()) {
                Some(_) => self.struct_step(Pair { from: differing.and(pair.from), ..pair })?,
                None => Step::Refuse(format!(
                    "was written as {}, and is {} in this build; give the changed type a new version",
                    describe(from),
                    describe(to)
                )),
            },
        })
    }

    fn struct_step(&mut self, nodes: Pair) -> Result<Step, TooComplex> {
        let Comparison { writer, reader, .. } = self.comparison;
        let from = nodes.from.and_then(|id| writer.node(id).fields());
        let node = reader.node(nodes.to);
        let to = node.fields().unwrap_or_default();
        let mut fields = self.members(from, to, from.is_some_and(|from| from.len() == to.len()))?;
        for (step, field) in fields.iter_mut().zip(from.unwrap_or_default()) {
            let is_ignored = |name: &String| self.ignored.contains(&(nodes.to, name));
            if step.action == Action::Unknown && field.names.iter().any(is_ignored) {
                step.action = Action::Ignore;
            }
        }
        let position_of = |field: &MemberStep| match field.action {
            Action::Read { position, .. } => Some(position),
            _ => None,
        };
        let present: BTreeSet<usize> = fields.iter().filter_map(position_of).collect();
        let missing =
            to.iter().zip(positions(to)).filter(|(_, position)| !present.contains(position));
        let missing = missing.map(|(field, _)| field.name().to_owned()).collect();
        self.charge(to.len())?;
        let is_unit = matches!(node, Node::Scalar(_));
        Ok(Step::Struct(StructStep { nodes, fields, missing, is_unit }))
    }

    /// Returns a step for each of the writer's members, which are the reader's if `from` is `None`.
    fn members(
        &mut self,
        from: Option<&'a [Member]>,
        to: &'a [Member],
        may_rename: bool,
    ) -> Result<Vec<MemberStep>, TooComplex> {
        let matches = self.comparison.match_members(from.unwrap_or(to), to, may_rename)?;
        self.charge(from.unwrap_or(to).iter().map(|it| 1 + it.name().len() / ITEM_BYTES).sum())?;
        let positions: Vec<usize> = positions(to).collect();
        let Comparison { writer, reader, .. } = self.comparison;
        let is_option = |layout: &Layout, id| matches!(layout.node(id), Node::Option(_));
        let step = |(member, found): (&Member, Match)| {
            let counterpart = found.index().and_then(|it| to.get(it).zip(positions.get(it)));
            let action = match (found, counterpart) {
                (Match::Ambiguous, _) => Action::Ambiguous,
                // Another name and another type are more likely a replacement than a rename.
                (Match::SamePosition(_), Some((counterpart, _)))
                    if from.is_some()
                        && is_option(writer, member.node)
                            != is_option(reader, counterpart.node) =>
                {
                    Action::Unknown
                }
                (_, Some((counterpart, position))) => Action::Read {
                    position: *position,
                    step: self.step_id(from.and(Some(member.node)), counterpart.node),
                },
                (_, None) => Action::Unknown,
            };
            MemberStep { name: member.name().to_owned(), node: member.node, action }
        };
        Ok(from.unwrap_or(to).iter().zip(matches).map(step).collect())
    }
}

/// Finds the fields that seem to have moved to another struct, where they would take defaults.
fn mark_moved_fields(steps: &mut [Step]) {
    let mut missing = BTreeSet::new();
    for step in &*steps {
        if let Step::Struct(step) = step {
            missing.extend(step.missing.iter().cloned());
        }
    }
    for step in steps {
        let Step::Struct(step) = step else { continue };
        for field in step.fields.iter_mut().filter(|field| missing.contains(&field.name)) {
            if field.action == Action::Unknown {
                field.action = Action::Moved;
            }
        }
    }
}

/// Returns the position of each member's first name in the list of names that serde passes.
pub(super) fn positions(members: &[Member]) -> impl Iterator<Item = usize> {
    members.iter().scan(0, |next, member| Some(std::mem::replace(next, *next + member.names.len())))
}

fn position(members: &[Member], index: usize) -> usize {
    positions(members).nth(index).unwrap_or_default()
}

fn describe(node: &Node) -> String {
    match node {
        Node::Tuple(elements) => format!("a tuple of {}", elements.len()),
        _ => node.kind().to_owned(),
    }
}

/// Finds the structs that a path such as `lines.discount` leads to, and returns each with the last
/// name of the path.
///
/// A path names fields, and optionally variants. It stands for a field of a type, so it also
/// applies wherever else that type occurs, such as at every level of a tree.
fn resolve<'a>(layout: &Layout, path: &'a str) -> Vec<(NodeId, &'a str)> {
    let mut found = Vec::new();
    let mut seen = BTreeSet::new();
    let mut open = vec![(ROOT, path.trim())];
    while let Some((id, path)) = open.pop() {
        if !seen.insert((id, path)) {
            continue;
        }
        let node = layout.node(id);
        if node.fields().is_some() {
            found.push((id, path));
        } else {
            open.extend(node.children().into_iter().map(|child| (child, path)));
        }
        if let Node::Struct(members) | Node::Enum(members) = node {
            for member in members {
                let rest = |name: &String| path.strip_prefix(name.as_str())?.strip_prefix('.');
                open.extend(member.names.iter().filter_map(rest).map(|rest| (member.node, rest)));
            }
        }
    }
    found
}

/// The approximate memory of a step or a member in bytes.
const ITEM_BYTES: usize = 64;
pub(super) const OPAQUE: &str = "cannot be converted, because its layout could not be traced; give \
    the changed type a new version";
const OPAQUE_MAY_DIFFER: &str = "could not be traced, and the schema hash has changed; give the \
    changed type a new version, or, if this part is unchanged, put the writer's hash into `earlier`";
