//! The tracer, which finds the layout of a type by calling its `Deserialize` repeatedly.
//!
//! A node traces its registered types when it starts, and any other type at its first use. Each
//! call is a [probe](super::probe). A part that no probe can reach is *opaque*, such as a tuple
//! element after a type that rejects every sample. A type has no layout if a probe panics, if the
//! whole type is opaque, or if the probes or the layout exceed a limit.
//!
//! # Basic layouts
//!
//! The released version has fewer samples, and finds only a type's *basic layout*. For
//! `(Weekday, u8)`, the basic layout is `tuple(str,opaque)`. With `evolve` and without a schema
//! hash, that version refuses a writer's layout that describes one of its opaque parts.
//!
//! The tracer therefore starts with the samples of the released version, and traces the type again
//! with all samples if a part is opaque. If the two layouts differ, the format has both, so an
//! unchanged type stays readable during an upgrade and after a rollback.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use super::deserializer::{Container, Request};
use super::probe::{FieldNames, Finding, Goal, Search, probe};
use super::scalar::Scalar;
use super::{
    Layout, MAX_DEPTH, MAX_LAYOUT_BYTES, Member, Node, NodeId, Traceable, UNIT, layout_hash,
};

/// The layout of one of this program's types.
#[derive(Debug)]
pub struct Traced {
    pub(super) traceable: Traceable,
    pub(in crate::codec) layout: Arc<Layout>,
    text: String,
    hash: u64,
    /// The index of the variant with `#[serde(other)]`, for each enum that has one.
    pub(super) catch_alls: BTreeMap<NodeId, usize>,
    opaque: Option<OpaquePart>,
    /// The hash and the text of the basic layout, if that layout differs.
    basic: Option<(u64, String)>,
    pub(super) passes_samples: OnceLock<bool>,
}

/// A part of a type that the tracer has not reached.
#[derive(Debug)]
pub(in crate::codec) struct OpaquePart {
    /// The fields, variants and tuple indexes that lead to the part, separated by dots.
    pub(in crate::codec) path: String,
    /// Whether the part is behind a value that rejects every sample. Otherwise, the part makes no
    /// request that bincode can answer.
    pub(in crate::codec) is_behind_validator: bool,
}

impl Traceable {
    /// Returns the type's layout, which is traced on first use. Returns `None` if the type's code
    /// panics, or if the type is too large.
    pub(in crate::codec) fn trace(self) -> Option<&'static Traced> {
        // The leak is bounded by the types of the program.
        static TRACED: RwLock<BTreeMap<usize, Option<&'static Traced>>> =
            RwLock::new(BTreeMap::new());
        if let Some(known) = TRACED.read().unwrap_or_else(PoisonError::into_inner).get(&self.key())
        {
            return *known;
        }
        let traced = catch_unwind(AssertUnwindSafe(|| Traced::new(self))).ok().flatten();
        let mut all = TRACED.write().unwrap_or_else(PoisonError::into_inner);
        *all.entry(self.key()).or_insert_with(|| Some(Box::leak(Box::new(traced?))))
    }
}

impl Traced {
    fn new(traceable: Traceable) -> Option<Self> {
        let basic = Tracer::new(traceable, Search::Basic).trace()?;
        if basic.opaque.is_none() {
            return Some(basic);
        }
        let full = Tracer::new(traceable, Search::Full).trace()?;
        let basic = (basic.hash != full.hash).then_some((basic.hash, basic.text));
        Some(Self { basic, ..full })
    }

    /// Returns the text form of the layout.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns the hash of the text.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// Returns the hash and the text of the basic layout, if that layout has more opaque parts.
    pub(in crate::codec) fn basic(&self) -> Option<(u64, &str)> {
        self.basic.as_ref().map(|(hash, text)| (*hash, text.as_str()))
    }

    /// Returns the first part that the tracer has not reached, if there is one.
    pub(in crate::codec) fn opaque_part(&self) -> Option<&OpaquePart> {
        self.opaque.as_ref()
    }

    /// Traces the type again, and returns the struct and the index of each field that may be
    /// missing. A field that no probe reaches counts as having a default.
    pub(super) fn find_defaults(&self) -> Option<BTreeSet<(NodeId, usize)>> {
        let mut tracer = Tracer::new(self.traceable, Search::Full);
        tracer.defaults = Some(BTreeSet::new());
        catch_unwind(AssertUnwindSafe(|| tracer.node())).ok()??;
        tracer.defaults.filter(|_| tracer.nodes == self.layout.nodes)
    }
}

struct Tracer {
    traceable: Traceable,
    search: Search,
    nodes: Vec<Node>,
    catch_alls: BTreeMap<NodeId, usize>,
    /// The fields that may be missing, if they are wanted.
    defaults: Option<BTreeSet<(NodeId, usize)>>,
    /// The path to the current node. A step is a position in a tuple, in a map's entry, or in the
    /// names of a struct or an enum.
    path: Vec<usize>,
    /// The nodes that a repeated request refers to: all structs and enums so far, and the other
    /// containers around the current node.
    known: BTreeMap<Request, NodeId>,
    field_names: FieldNames,
    /// The fields, variants and tuple indexes around the current node.
    names: Vec<String>,
    opaque: Option<OpaquePart>,
    /// The number of requests that probes may still answer.
    requests_left: Cell<usize>,
}

/// A field or a variant whose content has not been traced yet.
struct Untraced {
    position: usize,
    names: Vec<&'static str>,
    identifier: Option<u64>,
}

impl Tracer {
    fn new(traceable: Traceable, search: Search) -> Self {
        Self {
            traceable,
            search,
            nodes: Vec::new(),
            catch_alls: BTreeMap::new(),
            defaults: None,
            path: Vec::new(),
            known: BTreeMap::new(),
            field_names: FieldNames::new(),
            names: Vec::new(),
            opaque: None,
            requests_left: Cell::new(MAX_REQUESTS),
        }
    }

    fn trace(mut self) -> Option<Traced> {
        self.node()?;
        self.nodes.first().filter(|root| **root != Node::Scalar(Scalar::Opaque))?;
        let Self { traceable, nodes, catch_alls, opaque, .. } = self;
        let layout = Arc::new(Layout { nodes });
        let text = layout.to_text()?;
        Some(Traced {
            traceable,
            layout,
            hash: layout_hash(&text),
            text,
            catch_alls,
            opaque,
            basic: None,
            passes_samples: OnceLock::new(),
        })
    }

    fn node(&mut self) -> Option<NodeId> {
        let finding = self.probe(Goal::Request);
        let is_too_large = self.path.len() > MAX_DEPTH || self.nodes.len() > MAX_LAYOUT_BYTES / 2;
        if is_too_large || self.requests_left.get() == 0 {
            return None;
        }
        let id = self.nodes.len();
        let request = match finding {
            Some(Finding::Container(request)) => request,
            Some(Finding::Scalar(scalar)) => {
                self.nodes.push(Node::Scalar(scalar));
                return Some(id);
            }
            Some(Finding::Identifier(_) | Finding::Missing(_) | Finding::NoSample) | None => {
                let node = self.opaque(finding);
                self.nodes.push(node);
                return Some(id);
            }
        };
        if let Some(known) = self.known.get(&request) {
            return Some(*known);
        }
        self.known.extend(request.visitor.map(|_| (request, id)));
        self.nodes.push(UNIT.clone());
        *self.nodes.get_mut(id)? = self.container(id, &request)?;
        if request.names.is_empty() {
            // The name of a type is not unique, so it is trusted only as far as necessary.
            self.known.remove(&request);
        }
        Some(id)
    }

    fn opaque(&mut self, finding: Option<Finding>) -> Node {
        let is_behind_validator = matches!(finding, Some(Finding::NoSample));
        self.opaque
            .get_or_insert_with(|| OpaquePart { path: self.names.join("."), is_behind_validator });
        Node::Scalar(Scalar::Opaque)
    }

    fn container(&mut self, id: NodeId, request: &Request) -> Option<Node> {
        Some(match request.container {
            Container::Option => Node::Option(self.child(0)?),
            Container::Seq => Node::Seq(self.child(0)?),
            Container::Map => Node::Map([self.child(0)?, self.child(1)?]),
            // The elements of an array have one type, so they need no samples.
            Container::Tuple if request.length > 0 && request.visitor.is_some_and(is_array) => {
                Node::Tuple(vec![self.child(0)?; request.length])
            }
            Container::Tuple => Node::Tuple(
                (0..request.length)
                    .map(|step| self.named_child(step.to_string(), step))
                    .collect::<Option<_>>()?,
            ),
            Container::Struct => {
                let Some(fields) = self.group_aliases(request.names) else {
                    return Some(self.opaque(None));
                };
                let names = fields.iter().filter_map(|field| field.names.first().copied());
                self.field_names.insert(request.names, names.collect());
                let fields = self.members(fields)?;
                self.note_defaults(id, &fields);
                Node::Struct(fields)
            }
            Container::Enum => {
                let Some(variants) = self.group_aliases(request.names) else {
                    return Some(self.opaque(None));
                };
                let catch_all = self.identify(UNKNOWN_NAME).flatten().and_then(|identifier| {
                    variants.iter().position(|variant| variant.identifier == Some(identifier))
                });
                self.catch_alls.extend(catch_all.map(|index| (id, index)));
                Node::Enum(self.members(variants)?)
            }
        })
    }

    /// serde reports the first missing field that has no default, so each probe presents only the
    /// fields before the field in question.
    fn note_defaults(&mut self, id: NodeId, fields: &[Member]) {
        let Some(mut defaults) = self.defaults.take() else { return };
        for (index, field) in fields.iter().enumerate() {
            self.path.push(index);
            let finding = self.probe(Goal::Missing);
            self.path.pop();
            if !matches!(finding, Some(Finding::Missing(Some(name))) if field.is_named(name)) {
                defaults.insert((id, index));
            }
        }
        self.defaults = Some(defaults);
    }

    fn group_aliases(&mut self, names: &[&'static str]) -> Option<Vec<Untraced>> {
        let mut members = Vec::<Untraced>::new();
        for (position, name) in names.iter().copied().enumerate() {
            let identifier = self.identify(position)?;
            match members.last_mut() {
                Some(last) if identifier.is_some() && last.identifier == identifier => {
                    last.names.push(name);
                }
                _ => members.push(Untraced { position, names: vec![name], identifier }),
            }
        }
        Some(members)
    }

    fn members(&mut self, members: Vec<Untraced>) -> Option<Vec<Member>> {
        let trace = |member: Untraced| {
            let node = self.named_child((*member.names.first()?).to_owned(), member.position)?;
            Some(Member { names: member.names.into_iter().map(str::to_owned).collect(), node })
        };
        members.into_iter().map(trace).collect()
    }

    fn named_child(&mut self, name: String, step: usize) -> Option<NodeId> {
        self.names.push(name);
        let child = self.child(step);
        self.names.pop();
        child
    }

    fn child(&mut self, step: usize) -> Option<NodeId> {
        self.path.push(step);
        let child = self.node();
        self.path.pop();
        child
    }

    /// Returns the identifier for the name at `position`, or `None` if the type rejects the name.
    fn identify(&mut self, position: usize) -> Option<Option<u64>> {
        self.path.push(position);
        let finding = self.probe(Goal::Identifier);
        self.path.pop();
        match finding? {
            Finding::Identifier(identifier) => Some(identifier),
            Finding::Scalar(_)
            | Finding::Container(_)
            | Finding::Missing(_)
            | Finding::NoSample => None,
        }
    }

    fn probe(&self, goal: Goal) -> Option<Finding> {
        let subject = (self.traceable, self.search);
        probe(subject, (&self.path, goal), &self.field_names, &self.requests_left)
    }
}

fn is_array(visitor: &str) -> bool {
    visitor
        .split('<')
        .next()
        .is_some_and(|path| path.starts_with("serde") && path.ends_with("::ArrayVisitor"))
}

/// A position outside every list of names, for which a probe presents an unknown name.
const UNKNOWN_NAME: usize = usize::MAX;
/// The maximum number of requests for one type, which bounds the time that tracing takes.
const MAX_REQUESTS: usize = 1 << 20;
