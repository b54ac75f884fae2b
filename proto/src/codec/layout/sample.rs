//! Samples, which show whether a type writes what it reads, so that its values need no check.
//!
//! A sample is made from the layout, with content in every option, list and map. The type decodes
//! the sample, and must write the same bytes again without a disagreement.

use super::scalar::{Scalar, Value, write};
use super::serializer::Walker;
use super::trace::{BYTE_STRINGS, TEXTS};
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
        let mut sampler = Sampler { layout: &self.layout, counts, nodes_left: MAX_NODES };
        'samples: for number in 0..sampler.count(ROOT)? {
            for choice in 0..TEXTS.len() * BYTE_STRINGS.len() {
                let mut sample = Vec::new();
                sampler.append(ROOT, number, choice, &mut sample)?;
                let mut written = Vec::new();
                let mut walker = Walker::new(&mut written, Some(&self.layout));
                match catch_panic(|| Ok((self.traceable.reread)(&sample, &mut walker))).ok()? {
                    _ if walker.disagreement.is_some() => return None,
                    Ok(_) if written == sample => continue 'samples,
                    // A validator has rejected or normalized the content.
                    Ok(_) | Err(_) => {}
                }
            }
            return None;
        }
        Some(())
    }
}

struct Sampler<'a> {
    layout: &'a Layout,
    counts: Vec<Count>,
    /// The number of values that samples may still contain.
    nodes_left: usize,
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

    /// Appends the sample with this number. `choice` varies the content of its scalars.
    fn append(
        &mut self,
        id: NodeId,
        number: usize,
        choice: usize,
        out: &mut Vec<u8>,
    ) -> Option<()> {
        self.nodes_left = self.nodes_left.checked_sub(1)?;
        let node = self.layout.node(id);
        match node {
            Node::Scalar(scalar) => return scalar.write(content(*scalar, choice)?, out),
            Node::Enum(variants) => {
                let mut number = number % self.count(id)?;
                for (index, variant) in variants.iter().enumerate() {
                    let Some(rest) = number.checked_sub(self.count(variant.node)?) else {
                        write(index, out);
                        return self.append(variant.node, number, choice, out);
                    };
                    number = rest;
                }
                return None;
            }
            Node::Option(_) | Node::Seq(_) | Node::Map(_) => out.push(1),
            Node::Tuple(_) | Node::Struct(_) => {}
        }
        node.children().into_iter().try_for_each(|child| self.append(child, number, choice, out))
    }
}

fn content(scalar: Scalar, choice: usize) -> Option<Value<'static>> {
    Some(match scalar {
        Scalar::Unit => Value::Unit,
        Scalar::Bool => Value::Bool(true),
        Scalar::Char => Value::Char('a'),
        Scalar::Str => Value::Str(TEXTS.get(choice % TEXTS.len())?),
        Scalar::Bytes => Value::Bytes(BYTE_STRINGS.get(choice / TEXTS.len())?),
        _ => Value::Unsigned(1),
    })
}

/// The maximum number of values in all samples of a type, which bounds the time that they take.
const MAX_NODES: usize = 1 << 16;
