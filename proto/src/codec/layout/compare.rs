//! The comparison of a writer's layout with a reader's.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::{Layout, MAX_DEPTH, Member, Node, NodeId, ROOT, Scalar, Traced, UNIT};

/// What a comparison may assume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::codec) struct Rules {
    pub(in crate::codec) matching: Matching,
    pub(in crate::codec) opaque: OpaqueParts,
}

/// The rule by which fields and variants correspond.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::codec) enum Matching {
    /// Like `Regrouping`, but two unmatched names at the same position count as a rename, as in
    /// plain bincode. Only for values that were stored without the word `!exact`, because one
    /// member may have replaced the other.
    Positional,
    /// By a shared name or alias. Fields may be regrouped, because plain bincode reads such a
    /// change correctly.
    Regrouping,
    /// Only by a shared name or alias, for types that evolve.
    ByName,
}

/// What the schema hashes say about the parts that a tracer has not reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::codec) enum OpaqueParts {
    /// Such a part matches anything, because the other build may have a better tracer.
    Unchanged,
    Unknown,
    /// Such a part matches nothing.
    MayDiffer,
}

/// The counterpart of a writer's field or variant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Match {
    /// The reader's member with this index.
    One(usize),
    /// The reader's member with this index, which only its position has selected.
    SamePosition(usize),
    None,
    /// The aliases name several of the reader's members.
    Ambiguous,
}

/// The comparison has exceeded its work limit.
#[derive(Debug)]
pub(super) struct TooComplex;

pub(super) struct Comparison<'a> {
    pub(super) writer: &'a Layout,
    pub(super) reader: &'a Layout,
    rules: Rules,
    /// The reader's enums with `#[serde(other)]`, if appended variants are left to the decoder.
    catch_alls: Option<&'a BTreeMap<NodeId, usize>>,
    /// The pairs of the writer's and the reader's nodes that are known to have the same encoding.
    alike: BTreeSet<(NodeId, NodeId)>,
    work_left: usize,
}

/// Consecutive values without the structs and tuples around them.
#[derive(Default)]
struct Flattened<'a> {
    leaves: Vec<NodeId>,
    /// For each name, the leaves of the fields with that name.
    fields: BTreeMap<&'a str, Vec<Range<usize>>>,
    /// For each leaf, the innermost field around the leaf.
    owners: Vec<Option<&'a Member>>,
    /// The outermost field that consists of the leaves from a start to an end.
    groups: BTreeMap<(usize, usize), &'a Member>,
}

impl Traced {
    /// Returns whether the type's plain decoder never misreads a value of the writer's layout.
    pub(in crate::codec) fn reads_in_place(&self, writer: &str) -> bool {
        let Some(writer) = Layout::parse(writer) else { return false };
        let rules = Rules { matching: Matching::Regrouping, opaque: OpaqueParts::Unknown };
        let mut comparison = Comparison::new(&writer, &self.layout, rules);
        comparison.catch_alls = Some(&self.catch_alls);
        comparison.is_alike(ROOT, ROOT).unwrap_or(false)
    }
}

impl<'a> Comparison<'a> {
    pub(super) fn new(writer: &'a Layout, reader: &'a Layout, rules: Rules) -> Self {
        let work_left = WORK_PER_ITEM * (writer.size() + reader.size());
        Self { writer, reader, rules, catch_alls: None, alike: BTreeSet::new(), work_left }
    }

    fn charge(&mut self, work: usize) -> Result<(), TooComplex> {
        self.work_left = self.work_left.checked_sub(work).ok_or(TooComplex)?;
        Ok(())
    }

    /// Returns whether the reader's plain decoder reads the writer's node without misreading it.
    pub(super) fn is_alike(&mut self, writer: NodeId, reader: NodeId) -> Result<bool, TooComplex> {
        let mut assumed = BTreeSet::new();
        let mut open = vec![(writer, reader)];
        while let Some(pair) = open.pop() {
            if self.alike.contains(&pair) || !assumed.insert(pair) {
                continue;
            }
            let Some(children) = self.child_pairs(pair.0, pair.1)? else { return Ok(false) };
            self.charge(1 + children.len())?;
            open.extend(children);
        }
        self.alike.extend(assumed);
        Ok(true)
    }

    /// Returns the counterpart of each of the writer's members. `may_rename` is whether positions
    /// have a meaning.
    pub(super) fn match_members(
        &mut self,
        writer: &'a [Member],
        reader: &'a [Member],
        may_rename: bool,
    ) -> Result<Vec<Match>, TooComplex> {
        self.charge(writer.iter().chain(reader).map(|member| member.names.len()).sum())?;
        let mut indexes = BTreeMap::new();
        for (index, member) in reader.iter().enumerate() {
            indexes.extend(member.names.iter().map(|name| (name, index)));
        }
        let uses_positions = may_rename && self.rules.matching == Matching::Positional;
        let mut named = BTreeSet::<usize>::new();
        let mut matches = Vec::new();
        for (index, member) in writer.iter().enumerate() {
            let found: BTreeSet<usize> =
                member.names.iter().filter_map(|name| indexes.get(name)).copied().collect();
            named.extend(&found);
            matches.push(match found.first() {
                None => Match::None,
                Some(only) if found.len() == 1 => Match::One(*only),
                Some(_) if uses_positions && found.contains(&index) => Match::SamePosition(index),
                Some(_) => Match::Ambiguous,
            });
        }
        let has_moved =
            |(index, found): (usize, &Match)| matches!(found, Match::One(to) if *to != index);
        // Positions say nothing once a member has moved.
        let uses_positions = uses_positions && !matches.iter().enumerate().any(has_moved);
        for (index, found) in matches.iter_mut().enumerate().take(reader.len()) {
            if uses_positions && *found == Match::None && !named.contains(&index) {
                *found = Match::SamePosition(index);
            }
        }
        Ok(matches)
    }

    /// Returns the pairs of nodes that must be alike for these two nodes to be alike, or `None` if
    /// the two nodes differ in themselves.
    fn child_pairs(
        &mut self,
        writer: NodeId,
        reader: NodeId,
    ) -> Result<Option<Vec<(NodeId, NodeId)>>, TooComplex> {
        let (from, to) = (self.writer.node(writer), self.reader.node(reader));
        let is_lenient = self.rules.matching != Matching::ByName;
        let by_position = || from.children().into_iter().zip(to.children()).collect();
        let is_byte = |layout: &Layout, id| *layout.node(id) == Node::Scalar(Scalar::U8);
        Ok(match (from, to) {
            (Node::Scalar(Scalar::Opaque), _) | (_, Node::Scalar(Scalar::Opaque)) => {
                let is_alike = match self.rules.opaque {
                    OpaqueParts::Unchanged => true,
                    // Values stay readable when a better tracer reaches their opaque parts.
                    OpaqueParts::Unknown => is_lenient || *from == OPAQUE_NODE,
                    OpaqueParts::MayDiffer => false,
                };
                is_alike.then(Vec::new)
            }
            (Node::Scalar(from), Node::Scalar(to)) => {
                let is_alike = from.is_encoded_like(*to) && (is_lenient || from.converts_to(*to));
                is_alike.then(Vec::new)
            }
            (Node::Scalar(blob), Node::Seq(element)) => {
                (blob.is_blob() && is_byte(self.reader, *element)).then(Vec::new)
            }
            (Node::Seq(element), Node::Scalar(blob)) => {
                (blob.is_blob() && is_byte(self.writer, *element)).then(Vec::new)
            }
            (Node::Option(_), Node::Option(_))
            | (Node::Seq(_), Node::Seq(_))
            | (Node::Map(_), Node::Map(_)) => Some(by_position()),
            (Node::Seq(_), Node::Map(_)) | (Node::Map(_), Node::Seq(_)) if is_lenient => {
                self.leaf_pairs(&from.children(), &to.children())?
            }
            (Node::Tuple(from), Node::Tuple(to)) if from.len() == to.len() => Some(by_position()),
            (Node::Struct(from), Node::Struct(to)) if from.len() == to.len() => {
                self.have_stayed(from, to)?.then(by_position)
            }
            // A struct replaces a tuple to complete the layout. An opaque element can have any
            // number of leaves.
            (Node::Tuple(elements), Node::Struct(fields))
                if is_lenient
                    && elements.len() == fields.len()
                    && elements.iter().any(|id| *self.writer.node(*id) == OPAQUE_NODE) =>
            {
                Some(by_position())
            }
            (Node::Enum(from), Node::Enum(to)) => {
                let variants = self.compared_variants(from, to.len(), reader);
                self.have_stayed(variants, to)?.then(by_position)
            }
            _ if is_lenient && (is_product(from) || is_product(to)) => {
                self.leaf_pairs(&[writer], &[reader])?
            }
            _ => None,
        })
    }

    /// Returns the writer's variants that need a counterpart in the reader's enum `reader`, which
    /// has `count` variants. If a conversion is possible, it gives a better error than the decoder.
    fn compared_variants(
        &self,
        writer: &'a [Member],
        count: usize,
        reader: NodeId,
    ) -> &'a [Member] {
        let Some(catch_alls) = self.catch_alls else { return writer };
        let Some((shared, appended)) = writer.split_at_checked(count) else { return writer };
        // `#[serde(other)]` takes an appended variant, but leaves its content unread.
        let has_content = |variant: &Member| *self.writer.node(variant.node) != UNIT;
        if catch_alls.contains_key(&reader) && appended.iter().any(has_content) {
            return writer;
        }
        shared
    }

    fn have_stayed(
        &mut self,
        writer: &'a [Member],
        reader: &'a [Member],
    ) -> Result<bool, TooComplex> {
        let matches = self.match_members(writer, reader, true)?;
        Ok(matches.into_iter().enumerate().all(|(index, found)| found.index() == Some(index)))
    }

    /// Pairs the leaves of two sequences of values that are grouped differently. Returns `None` if
    /// their numbers differ, if a field has moved, or if a name has no counterpart.
    fn leaf_pairs(
        &mut self,
        writer: &[NodeId],
        reader: &[NodeId],
    ) -> Result<Option<Vec<(NodeId, NodeId)>>, TooComplex> {
        let (mut from, mut to) = (Flattened::default(), Flattened::default());
        for id in writer {
            self.flatten(self.writer, *id, None, 0, &mut from)?;
        }
        for id in reader {
            self.flatten(self.reader, *id, None, 0, &mut to)?;
        }
        let has_moved = from
            .fields
            .iter()
            .any(|(name, leaves)| to.fields.get(name).is_some_and(|other| other != leaves));
        if has_moved || from.leaves.len() != to.leaves.len() {
            return Ok(None);
        }
        let owners = from.owners.iter().zip(&to.owners).filter_map(|(from, to)| from.zip(*to));
        let groups = from.groups.iter().filter_map(|(at, from)| Some((*from, *to.groups.get(at)?)));
        for (written, read) in owners.chain(groups) {
            self.charge(written.names.len() + read.names.len())?;
            let is_matched = to.has_field(written) || from.has_field(read);
            if !is_matched && self.rules.matching != Matching::Positional {
                return Ok(None);
            }
        }
        Ok(Some(from.leaves.into_iter().zip(to.leaves).collect()))
    }

    fn flatten(
        &mut self,
        layout: &'a Layout,
        id: NodeId,
        owner: Option<&'a Member>,
        depth: usize,
        out: &mut Flattened<'a>,
    ) -> Result<(), TooComplex> {
        self.charge(1)?;
        match layout.node(id) {
            _ if depth > MAX_DEPTH => return Err(TooComplex),
            Node::Scalar(Scalar::Unit) => {}
            Node::Tuple(elements) => {
                for element in elements {
                    self.flatten(layout, *element, owner, depth + 1, out)?;
                }
            }
            Node::Struct(fields) => {
                for field in fields {
                    let start = out.leaves.len();
                    self.flatten(layout, field.node, Some(field), depth + 1, out)?;
                    self.charge(field.names.len())?;
                    if start < out.leaves.len() {
                        out.groups.insert((start, out.leaves.len()), field);
                    }
                    for name in &field.names {
                        out.fields.entry(name).or_default().push(start..out.leaves.len());
                    }
                }
            }
            _ => {
                out.leaves.push(id);
                out.owners.push(owner);
            }
        }
        Ok(())
    }
}

impl Match {
    pub(super) fn index(self) -> Option<usize> {
        match self {
            Self::One(index) | Self::SamePosition(index) => Some(index),
            Self::None | Self::Ambiguous => None,
        }
    }
}

impl Flattened<'_> {
    fn has_field(&self, field: &Member) -> bool {
        field.names.iter().any(|name| self.fields.contains_key(name.as_str()))
    }
}

fn is_product(node: &Node) -> bool {
    matches!(node, Node::Tuple(_) | Node::Struct(_))
}

static OPAQUE_NODE: Node = Node::Scalar(Scalar::Opaque);
/// The work that a comparison may do for each node and name of the two layouts. A difference is
/// examined once for each container around it.
const WORK_PER_ITEM: usize = 256;
