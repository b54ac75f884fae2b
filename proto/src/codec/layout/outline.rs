//! Outlines: what decides how a type reads other layouts, in a form that outlives its build.
//!
//! The text of an outline is that of a layout with two pseudo-aliases. `-default` marks a field
//! that may be missing, and `-other` marks the variant with `#[serde(other)]`.

use std::collections::{BTreeMap, BTreeSet};

use super::{Layout, Node, NodeId, Traced};

/// A layout, with the defaults and catch-all variants of its type.
#[derive(Debug)]
pub(in crate::codec) struct Outline {
    pub(super) layout: Layout,
    /// The structs and names of the fields that may be missing.
    pub(super) defaults: BTreeSet<(NodeId, String)>,
    pub(super) catch_alls: BTreeMap<NodeId, usize>,
}

impl Traced {
    /// Returns the text of the type's outline, or `None` if the outline exceeds a limit.
    pub(in crate::codec) fn outline(&self) -> Option<String> {
        let mut layout = Layout::clone(&self.layout);
        let defaults = self.find_defaults()?.into_iter().map(|field| (field, DEFAULT));
        let catch_alls = self.catch_alls.iter().map(|(id, index)| ((*id, *index), OTHER));
        for ((id, index), mark) in defaults.chain(catch_alls) {
            if let Node::Struct(members) | Node::Enum(members) = layout.nodes.get_mut(id)? {
                members.get_mut(index)?.names.push(mark.to_owned());
            }
        }
        layout.to_text()
    }
}

impl Outline {
    pub(in crate::codec) fn parse(text: &str) -> Option<Self> {
        let mut layout = Layout::parse(text)?;
        let mut defaults = BTreeSet::new();
        let mut catch_alls = BTreeMap::new();
        for (id, node) in layout.nodes.iter_mut().enumerate() {
            let (Node::Struct(members) | Node::Enum(members)) = node else { continue };
            for (index, member) in members.iter_mut().enumerate() {
                match &member.names[..] {
                    [name, .., mark] if mark == DEFAULT => _ = defaults.insert((id, name.clone())),
                    [_, .., mark] if mark == OTHER => _ = catch_alls.insert(id, index),
                    _ => continue,
                }
                member.names.pop();
            }
        }
        Some(Self { layout, defaults, catch_alls })
    }
}

const DEFAULT: &str = "-default";
const OTHER: &str = "-other";
