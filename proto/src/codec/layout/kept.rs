//! The fields that a state does not know, and stores again with each commit.
//!
//! A field can be kept if only struct fields lead to it, because every value of the state then has
//! exactly one place for it. The field is written behind the known fields of its struct, and the
//! value's layout is extended in the same way.
//!
//! A field inside a list, map, tuple, option or enum is not kept. After a handler has changed the
//! container, tellwire would have to guess which element each field belongs to.
//!
//! Handoffs, rolled-back turns and `update` preserve the kept fields, whereas `replace`, `forget`
//! and `purge` drop them.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::mapping::{Mapping, positions};
use super::{Layout, Member, Node, NodeId, ROOT, Rewritten};
use crate::codec::CodecFault;

/// The way to a struct: for each field around it, the position among the reader's names.
pub(super) type Path = Vec<usize>;

/// The unknown fields that a conversion has found.
#[derive(Debug, Default)]
pub(in crate::codec) struct Found(BTreeMap<Path, Fields>);

/// The unknown fields of one struct.
#[derive(Debug, Default)]
struct Fields {
    /// The writer's struct, and the index of the field.
    members: Vec<(NodeId, usize)>,
    bytes: Vec<u8>,
}

/// The encoded unknown fields of nested structs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::codec) struct Insertions {
    layout: Arc<Layout>,
    bytes: BTreeMap<Path, Vec<u8>>,
}

impl Found {
    pub(super) fn add(&mut self, path: &[usize], member: (NodeId, usize), bytes: &[u8]) {
        let fields = self.0.entry(path.to_vec()).or_default();
        fields.members.push(member);
        fields.bytes.extend_from_slice(bytes);
    }

    pub(in crate::codec) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the text of the reader's layout with these fields, or `None` if it exceeds a limit.
    pub(in crate::codec) fn extended_layout(&self, mapping: &Mapping) -> Option<String> {
        let reader = &mapping.reader.layout;
        let mut nodes = vec![Node::Struct(Vec::new())];
        nodes.extend(reader.nodes.iter().map(|node| node.shifted(1)));
        nodes.extend(mapping.writer.nodes.iter().map(|node| node.shifted(1 + reader.nodes.len())));
        let root = self.extend(mapping, ROOT, &mut Path::new(), &mut nodes)?;
        *nodes.get_mut(ROOT)? = root;
        Layout { nodes }.to_text()
    }

    /// Returns the top-level fields, which follow the encoded state, and the nested fields.
    pub(in crate::codec) fn into_bytes(mut self, mapping: &Mapping) -> (Vec<u8>, Insertions) {
        let top_level = self.0.remove(&Path::new()).unwrap_or_default().bytes;
        let bytes = self.0.into_iter().map(|(path, fields)| (path, fields.bytes)).collect();
        (top_level, Insertions { layout: Arc::clone(&mapping.reader.layout), bytes })
    }

    /// Returns an extended copy of the struct at `path`. Other uses of its type lack the fields.
    fn extend(
        &self,
        mapping: &Mapping,
        id: NodeId,
        path: &mut Path,
        nodes: &mut Vec<Node>,
    ) -> Option<Node> {
        let reader = &mapping.reader.layout;
        let known = reader.node(id).fields()?;
        let mut fields = Vec::new();
        for (field, position) in known.iter().zip(positions(known)) {
            path.push(position);
            if has_entry_below(&self.0, path) {
                let node = self.extend(mapping, field.node, path, nodes)?;
                fields.push(Member { names: field.names.clone(), node: nodes.len() });
                nodes.push(node);
            } else {
                fields.push(field.shifted(1));
            }
            path.pop();
        }
        for (owner, index) in self.0.get(path).map_or(&[][..], |found| &found.members) {
            let field = mapping.writer.node(*owner).fields()?.get(*index)?;
            fields.push(field.shifted(1 + reader.nodes.len()));
        }
        Some(Node::Struct(fields))
    }
}

impl Insertions {
    /// Returns the memory of the fields in bytes.
    pub(in crate::codec) fn size(&self) -> usize {
        self.bytes.iter().map(|(path, bytes)| size_of_val(&path[..]) + bytes.len()).sum()
    }

    /// Inserts the fields into a value in the reader's layout. Fails if the value lacks a field of
    /// that layout, whose place a kept field would take.
    pub(in crate::codec) fn insert_into(&self, value: &[u8]) -> Result<Vec<u8>, CodecFault> {
        let mut limits = Rewritten::new(value.len());
        let mut out = Vec::with_capacity(value.len() + self.size());
        let mut input = value;
        self.copy_struct(ROOT, &mut Path::new(), &mut limits, &mut input, &mut out)?;
        if input.is_empty() { Ok(out) } else { Err(CodecFault::Trailing { extra: input.len() }) }
    }

    fn copy_struct(
        &self,
        id: NodeId,
        path: &mut Path,
        limits: &mut Rewritten,
        input: &mut &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), CodecFault> {
        let fields = self.layout.node(id).fields().unwrap_or_default();
        for (field, position) in fields.iter().zip(positions(fields)) {
            path.push(position);
            if has_entry_below(&self.bytes, path) {
                self.copy_struct(field.node, path, limits, input, out)?;
            } else {
                limits.copy_node(&self.layout, field.node, input, out)?;
            }
            path.pop();
        }
        out.extend_from_slice(self.bytes.get(path).map_or(&[], Vec::as_slice));
        Ok(())
    }
}

/// Returns whether a map has an entry for the struct at `path`, or for a struct inside it.
fn has_entry_below<T>(entries: &BTreeMap<Path, T>, path: &Path) -> bool {
    entries.range::<Path, _>(path..).next().is_some_and(|(found, _)| found.starts_with(path))
}
