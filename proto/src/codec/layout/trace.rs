//! The tracer, which finds the layout of a type by calling its `Deserialize` repeatedly.
//!
//! Each call is a *probe*. A probe follows a path to a field, variant or element, records what the
//! type requests there, and then fails on purpose, so that no validator sees a value. Only the
//! earlier elements of a tuple must be built, from *samples*. If a type accepts no sample, the
//! later elements are opaque.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use super::deserializer::{Container, Request, STOP, Source, Stop};
use super::scalar::{Scalar, Value};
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
    opaque: Option<String>,
    pub(super) passes_samples: OnceLock<bool>,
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
        let traced = catch_unwind(AssertUnwindSafe(|| Tracer::trace(self))).ok().flatten();
        let mut all = TRACED.write().unwrap_or_else(PoisonError::into_inner);
        *all.entry(self.key()).or_insert_with(|| Some(Box::leak(Box::new(traced?))))
    }
}

impl Traced {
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

    /// Returns the path of the first part that the tracer has not reached, if there is one.
    #[must_use]
    pub fn opaque_part(&self) -> Option<&str> {
        self.opaque.as_deref()
    }

    /// Traces the type again, and returns the struct and the index of each field that may be
    /// missing. A field that no probe reaches counts as having a default.
    pub(super) fn find_defaults(&self) -> Option<BTreeSet<(NodeId, usize)>> {
        let mut tracer = Tracer { defaults: Some(BTreeSet::new()), ..Tracer::new(self.traceable) };
        catch_unwind(AssertUnwindSafe(|| tracer.node())).ok()??;
        tracer.defaults.filter(|_| tracer.nodes == self.layout.nodes)
    }
}

struct Tracer {
    traceable: Traceable,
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
    /// The fields and variants around the current node.
    names: Vec<&'static str>,
    opaque: Option<String>,
    /// The number of requests that probes may still answer.
    requests_left: Cell<usize>,
}

/// For the names of each struct so far, a list without the aliases. A sample must not give a field
/// twice.
type FieldNames = BTreeMap<&'static [&'static str], Vec<&'static str>>;

/// A field or a variant whose content has not been traced yet.
struct Untraced {
    position: usize,
    names: Vec<&'static str>,
    identifier: Option<u64>,
}

impl Tracer {
    fn new(traceable: Traceable) -> Self {
        Self {
            traceable,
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

    fn trace(traceable: Traceable) -> Option<Traced> {
        let mut tracer = Self::new(traceable);
        tracer.node()?;
        tracer.nodes.first().filter(|root| **root != Node::Scalar(Scalar::Opaque))?;
        let Self { catch_alls, opaque, .. } = tracer;
        let layout = Arc::new(Layout { nodes: tracer.nodes });
        let text = layout.to_text()?;
        Some(Traced {
            traceable,
            layout,
            hash: layout_hash(&text),
            text,
            catch_alls,
            opaque,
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
            Some(Finding::Identifier(_) | Finding::Missing(_)) | None => {
                let node = self.opaque();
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

    fn opaque(&mut self) -> Node {
        self.opaque.get_or_insert_with(|| self.names.join("."));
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
                (0..request.length).map(|step| self.child(step)).collect::<Option<_>>()?,
            ),
            Container::Struct => {
                let Some(fields) = self.group_aliases(request.names) else {
                    return Some(self.opaque());
                };
                let names = fields.iter().filter_map(|field| field.names.first().copied());
                self.field_names.insert(request.names, names.collect());
                let fields = self.members(fields)?;
                self.note_defaults(id, &fields);
                Node::Struct(fields)
            }
            Container::Enum => {
                let Some(variants) = self.group_aliases(request.names) else {
                    return Some(self.opaque());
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
            self.names.push(member.names.first()?);
            let node = self.child(member.position)?;
            self.names.pop();
            Some(Member { names: member.names.into_iter().map(str::to_owned).collect(), node })
        };
        members.into_iter().map(trace).collect()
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
            Finding::Scalar(_) | Finding::Container(_) | Finding::Missing(_) => None,
        }
    }

    /// Runs a probe. If the probe fails early, varies the latest sample, which is the likely cause.
    fn probe(&self, goal: Goal) -> Option<Finding> {
        let mut choices = Vec::new();
        for _ in 0..MAX_ATTEMPTS {
            let mut probe = Probe {
                path: &self.path,
                goal,
                field_names: &self.field_names,
                frames: Vec::new(),
                choices: &choices,
                samples: 0,
                requests_left: &self.requests_left,
                finding: None,
            };
            let stop = self.traceable.run(&mut probe, None).err();
            if let Some(Finding::Missing(field)) = &mut probe.finding {
                *field = stop.and_then(|stop| stop.missing_field);
            }
            // A probe that has used up its path has not failed because of a sample.
            if probe.finding.is_some() || probe.has_arrived() {
                return probe.finding;
            }
            let samples = probe.samples;
            choices.resize(samples, 0);
            let latest = choices.last_mut().filter(|choice| **choice + 1 < TEXTS.len())?;
            *latest += 1;
        }
        None
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Goal {
    /// The type's request at the end of the path.
    Request,
    /// The identifier of the last name on the path.
    Identifier,
    /// The field that a struct misses if it gets as many fields as the last step of the path says.
    Missing,
}

#[derive(Clone, Copy)]
enum Finding {
    Scalar(Scalar),
    Container(Request),
    Identifier(Option<u64>),
    Missing(Option<&'static str>),
}

struct Probe<'a> {
    /// The rest of the path.
    path: &'a [usize],
    goal: Goal,
    field_names: &'a FieldNames,
    frames: Vec<Frame>,
    /// For each sample in turn, which of its alternatives is used.
    choices: &'a [usize],
    samples: usize,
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

    fn next_choice(&mut self) -> usize {
        self.samples += 1;
        self.choices.get(self.samples - 1).copied().unwrap_or(0)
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
            Scalar::Str => Value::Str(pick(&TEXTS, self.next_choice())?),
            Scalar::Bytes => Value::Bytes(pick(&BYTE_STRINGS, self.next_choice())?),
            _ => Value::Unsigned(pick(&[1, 0, 100], self.next_choice())?),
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
                request.length = self.next_choice() % 2;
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
                pick(names, self.next_choice() + self.frames.len()).map(Some)
            }
            (None, _) => Ok(field()),
        }
    }

    fn identify(&mut self, identifier: Option<u64>) -> Result<(), Stop> {
        if self.goal == Goal::Identifier && self.has_arrived() {
            return Err(self.finish(Finding::Identifier(identifier)));
        }
        Ok(())
    }

    fn skips_key(&self) -> bool {
        self.frames.last().is_some_and(|frame| frame.target == Some(1))
    }
}

fn is_array(visitor: &str) -> bool {
    visitor
        .split('<')
        .next()
        .is_some_and(|path| path.starts_with("serde") && path.ends_with("::ArrayVisitor"))
}

fn pick<T: Copy>(alternatives: &[T], choice: usize) -> Result<T, Stop> {
    choice.checked_rem(alternatives.len()).and_then(|it| alternatives.get(it)).copied().ok_or(STOP)
}

/// A position outside every list of names, for which a probe presents an unknown name.
const UNKNOWN_NAME: usize = usize::MAX;
/// The maximum number of calls for one probe, which allows for a few dozen validated samples.
const MAX_ATTEMPTS: usize = 200;
/// The maximum number of requests for one type, which bounds the time that tracing takes.
const MAX_REQUESTS: usize = 1 << 20;
const MAX_SAMPLE_DEPTH: usize = 16;
/// Strings that common types accept: numbers, times, addresses and versions.
pub(super) const TEXTS: [&str; 11] = [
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
];
/// Byte strings with the lengths of common IDs and digests.
pub(super) const BYTE_STRINGS: [&[u8]; 4] = [&[1; 16], &[1; 32], &[1; 12], &[1; 20]];
