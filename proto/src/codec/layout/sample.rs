//! Samples, which show whether a type writes what it reads, so that its values need no check.
//!
//! A sample is made from the layout, with content in every option, list and map. The type decodes
//! the sample, and must write the same bytes again without a disagreement.
//!
//! serde does not tell a writer when `skip_serializing_if` omits an element of a tuple. Each sample
//! is therefore repeated with each such element empty. The condition can also hold for other
//! values, but the plain writer can tell only that a pair has lost an element. A type with a longer
//! tuple struct or tuple variant therefore fails its samples.
//!
//! Stored values always use the checked writer, and a link decides once for each type. If all
//! samples come back unchanged, the link uses the plain writer, and checks only a value that omits
//! a field. Unlike tracing, sampling runs the type's validators and its `Serialize`.
//!
//! A link uses the checked writer for a type that is recursive or partly opaque, or whose validator
//! rejects every sample. A build with `panic = "abort"` makes no samples, and checks every type
//! that has a layout. A type without a layout gets the plain writer, which refuses a value that
//! omits a field if the output decodes to another value.

use super::probe::{BYTE_STRINGS, TEXTS};
use super::scalar::{Scalar, Value, write};
use super::serializer::Walker;
use super::{Layout, Node, NodeId, ROOT, Traced};
use crate::codec::catch_panic;

impl Traced {
    /// Returns whether a sample of each variant passes the checked writer. A recursive type never
    /// does, because its values can be too deep.
    pub(in crate::codec) fn passes_samples(&self) -> bool {
        // A type's code may panic on a sample, which would end such a program.
        cfg!(panic = "unwind") && *self.passes_samples.get_or_init(|| self.try_samples().is_some())
    }

    fn try_samples(&self) -> Option<()> {
        let counts = vec![Count::Unknown; self.layout.nodes.len()];
        let mut sampler =
            Sampler { layout: &self.layout, counts, nodes_left: MAX_NODES, elements: 0 };
        'samples: for number in 0..sampler.count(ROOT)? {
            for choice in 0..TEXTS.len() * BYTE_STRINGS.len() {
                let sample = Sample { number, choice, emptied: None, is_empty: false };
                if self.comes_back(&sampler.encode(sample)?)? {
                    for element in 0..sampler.elements {
                        let emptied = Sample { emptied: Some(element), ..sample };
                        self.comes_back(&sampler.encode(emptied)?)?;
                    }
                    continue 'samples;
                }
            }
            return None;
        }
        Some(())
    }

    /// Returns whether the type writes a sample unchanged, which a validator may reject or
    /// normalize. Returns `None` after a disagreement or a panic.
    fn comes_back(&self, sample: &[u8]) -> Option<bool> {
        let mut written = Vec::new();
        let mut walker = Walker::new(&mut written, Some(&self.layout));
        let outcome = catch_panic(|| Ok((self.traceable.reread)(sample, &mut walker))).ok()?;
        let agrees = walker.disagreement.is_none() && !walker.has_long_tuple;
        agrees.then(|| outcome.is_ok() && written == sample)
    }
}

/// What distinguishes the samples of a type.
#[derive(Clone, Copy)]
struct Sample {
    /// Selects the variants.
    number: usize,
    /// Varies the content of the scalars.
    choice: usize,
    /// The element that is empty, counting through all tuples.
    emptied: Option<usize>,
    /// Whether the current value is part of that element.
    is_empty: bool,
}

struct Sampler<'a> {
    layout: &'a Layout,
    counts: Vec<Count>,
    /// The number of values that samples may still contain.
    nodes_left: usize,
    /// The number of elements in the tuples of the latest sample.
    elements: usize,
}

#[derive(Clone, Copy)]
enum Count {
    Unknown,
    InProgress,
    Known(usize),
}

impl Sampler<'_> {
    /// Returns the number of samples that reach every variant on every path below a node, or `None`
    /// if the node is recursive.
    fn count(&mut self, id: NodeId) -> Option<usize> {
        match self.counts.get_mut(id)? {
            Count::Known(count) => return Some(*count),
            Count::InProgress => return None,
            count @ Count::Unknown => *count = Count::InProgress,
        }
        let node = self.layout.node(id);
        let mut total = 0_usize;
        for child in node.children() {
            let count = self.count(child)?;
            let is_enum = matches!(node, Node::Enum(_));
            total = if is_enum { total.checked_add(count)? } else { total.max(count) };
        }
        *self.counts.get_mut(id)? = Count::Known(total.max(1));
        Some(total.max(1))
    }

    fn encode(&mut self, sample: Sample) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        self.elements = 0;
        self.append(ROOT, sample, &mut out).and(Some(out))
    }

    fn append(&mut self, id: NodeId, sample: Sample, out: &mut Vec<u8>) -> Option<()> {
        self.nodes_left = self.nodes_left.checked_sub(1)?;
        let node = self.layout.node(id);
        match node {
            Node::Scalar(scalar) => return scalar.write(content(*scalar, sample)?, out),
            Node::Enum(variants) => {
                let mut number = sample.number % self.count(id)?;
                for (index, variant) in variants.iter().enumerate() {
                    let Some(rest) = number.checked_sub(self.count(variant.node)?) else {
                        write(index, out);
                        return self.append(variant.node, Sample { number, ..sample }, out);
                    };
                    number = rest;
                }
                return None;
            }
            Node::Option(_) | Node::Seq(_) | Node::Map(_) if sample.is_empty => {
                out.push(0);
                return Some(());
            }
            Node::Option(_) | Node::Seq(_) | Node::Map(_) => out.push(1),
            Node::Tuple(_) | Node::Struct(_) => {}
        }
        node.children().into_iter().try_for_each(|child| {
            let is_element = matches!(node, Node::Tuple(_));
            let is_empty = sample.is_empty || is_element && sample.emptied == Some(self.elements);
            self.elements += usize::from(is_element);
            self.append(child, Sample { is_empty, ..sample }, out)
        })
    }
}

fn content(scalar: Scalar, Sample { choice, is_empty, .. }: Sample) -> Option<Value<'static>> {
    Some(match scalar {
        Scalar::Unit => Value::Unit,
        Scalar::Bool => Value::Bool(!is_empty),
        Scalar::Char => Value::Char('a'),
        Scalar::Str if is_empty => Value::Str(""),
        Scalar::Bytes if is_empty => Value::Bytes(&[]),
        Scalar::Str => Value::Str(TEXTS.get(choice % TEXTS.len())?),
        Scalar::Bytes => Value::Bytes(BYTE_STRINGS.get(choice / TEXTS.len())?),
        _ => Value::Unsigned((!is_empty).into()),
    })
}

/// The maximum number of values in all samples of a type, which bounds the time that they take.
const MAX_NODES: usize = 1 << 16;
