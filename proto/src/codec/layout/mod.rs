//! Layouts: descriptions of how bincode arranges the fields and variants of a type.
//!
//! Bincode stores positions and no names. A value therefore travels with its writer's layout, and a
//! reader whose layout differs converts the bytes before it decodes them:
//!
//! ```text
//! writer's bytes ──rewrite──▶ tagged bytes ──replay──▶ value ──bincode──▶ reader's bytes
//! ```
//!
//! | Module | Job |
//! |---|---|
//! | `trace` | Finds the layout of a type through its `Deserialize` |
//! | `probe` | Makes one call of `Deserialize` for the tracer |
//! | `text` | Prints and parses layouts |
//! | `serializer` | Writes a value, and notes where it disagrees with its layout |
//! | `check` | Refuses a value that its own type would read as another value |
//! | `sample` | Finds the types whose values need no check |
//! | `compare` | Matches the fields and variants of two layouts |
//! | `mapping` | Turns the comparison into the steps of a conversion |
//! | `rewrite` | Runs these steps on the writer's bytes, without a Rust type |
//! | `tagged` | Holds the result of these steps |
//! | `unknown` | Decides what happens to the members that the reader does not know |
//! | `replay` | Presents the result to the type, which supplies the defaults of missing fields |
//! | `kept` | Puts the fields that a state does not know back into its encoding |
//! | `json` | Shows a value to an operator by field name, and reads that form back |
//! | `outline` | Describes a reader whose Rust type is not available |
//! | `predict` | Lists what the steps of a conversion would refuse, without a value |
//!
//! A writer's layout is untrusted input. Its size and depth are limited, and the work of every step
//! is proportional to the size of its input.
//!
//! # Design
//!
//! - **No rule depends on which build is newer.** Either build's `evolve` applies to both, so the
//!   declaration can be deployed together with the first change, and a rollback needs no further
//!   rules.
//! - **Payloads, wire names and schema hashes do not depend on layouts,** so stored values need no
//!   migration.
//! - **The sender describes, and the receiver converts.** A tell therefore carries no layout, and
//!   does not wait for the peer's list of types. A queued tell stays valid if another build
//!   replaces the peer. The sender's type need not be registered. An older version that
//!   `until understood` sends has the `evolve` of its own registration.
//! - **A conversion produces bytes instead of a value.** Custom sinks, `ask_encoded` and other
//!   untyped readers therefore get bytes in the node's own layout. Likewise, `tell_encoded` and
//!   other untyped sends are described by the type that the node has registered for the wire name.
//!   A conversion runs on the link's task, even for a large message.
//! - **Every part passes through the reader's type,** even if its layout is unchanged. A layout
//!   does not reveal whether a type validates or normalizes its content.

mod check;
mod compare;
mod deserializer;
#[cfg(feature = "json")]
mod json;
mod kept;
mod mapping;
mod outline;
mod predict;
mod probe;
mod replay;
mod rewrite;
mod sample;
mod scalar;
mod serializer;
mod tagged;
#[cfg(test)]
mod tests;
mod text;
mod trace;
mod unknown;

use std::collections::BTreeSet;

pub(super) use self::check::Check;
pub(super) use self::compare::{Matching, OpaqueParts, Rules};
pub use self::deserializer::Traceable;
#[cfg(feature = "json")]
pub use self::json::{JsonForm, JsonMismatch, JsonProblem, UnknownKeys};
pub(super) use self::kept::{Found, Insertions};
pub(super) use self::mapping::Mapping;
pub(super) use self::outline::Outline;
pub(super) use self::predict::{Obstacle, predict};
pub(super) use self::rewrite::{Policy, Rewritten};
use self::scalar::Scalar;
pub use self::text::{MAX_LAYOUT_BYTES, layout_hash};
pub(super) use self::trace::OpaquePart;
pub use self::trace::Traced;
pub(super) use self::unknown::UnknownFields;

/// The layout of a type, as a graph whose root is the first node. A recursive type has a cycle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Layout {
    nodes: Vec<Node>,
}

/// An index into the nodes of a layout.
type NodeId = usize;

/// A type within a layout. A newtype has no node, because bincode does not encode it.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Node {
    Scalar(Scalar),
    Option(NodeId),
    Seq(NodeId),
    Map([NodeId; 2]),
    Tuple(Vec<NodeId>),
    Struct(Vec<Member>),
    Enum(Vec<Member>),
}

/// A field or a variant.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Member {
    /// The name and the aliases. serde does not reveal which of them is the name.
    names: Vec<String>,
    node: NodeId,
}

impl Layout {
    /// Returns the layout of a built-in message type.
    pub(super) fn of_builtin(manifest: &str) -> Option<Self> {
        let name = manifest.strip_prefix("tellwire.v1.")?;
        let is_text = matches!(name, "String" | "ActorPath" | "TypedPath");
        let scalar = Scalar::from_name(if is_text { "str" } else { name })?;
        Some(Self { nodes: vec![Node::Scalar(scalar)] })
    }

    /// Returns whether the layout has a part that the tracer has not reached.
    pub(super) fn is_incomplete(&self) -> bool {
        self.has_opaque_part(ROOT)
    }

    /// Returns whether a value of a node can contain a part that the tracer has not reached.
    fn has_opaque_part(&self, id: NodeId) -> bool {
        let mut seen = BTreeSet::new();
        let mut open = vec![id];
        while let Some(id) = open.pop() {
            if *self.node(id) == Node::Scalar(Scalar::Opaque) {
                return true;
            } else if seen.insert(id) {
                open.extend(self.node(id).children());
            }
        }
        false
    }

    /// The parser and the tracer create only valid IDs.
    #[inline]
    fn node(&self, id: NodeId) -> &Node {
        self.nodes.get(id).unwrap_or(&UNIT)
    }

    /// Returns the number of nodes, elements and names.
    fn size(&self) -> usize {
        let size = |node: &Node| match node {
            Node::Tuple(elements) => elements.len(),
            Node::Struct(members) | Node::Enum(members) => {
                members.iter().map(|member| member.names.len()).sum()
            }
            Node::Scalar(_) | Node::Option(_) | Node::Seq(_) | Node::Map(_) => 0,
        };
        self.nodes.len() + self.nodes.iter().map(size).sum::<usize>()
    }
}

impl Node {
    /// Returns the fields of a struct. A unit counts as a struct, so that it can gain fields.
    #[inline]
    fn fields(&self) -> Option<&[Member]> {
        match self {
            Self::Struct(fields) => Some(fields),
            Self::Scalar(Scalar::Unit) => Some(&[]),
            _ => None,
        }
    }

    fn kind(&self) -> &'static str {
        match self {
            Self::Scalar(scalar) => scalar.name(),
            Self::Option(_) => "option",
            Self::Seq(_) => "seq",
            Self::Map(_) => "map",
            Self::Tuple(_) => "tuple",
            Self::Struct(_) => "struct",
            Self::Enum(_) => "enum",
        }
    }

    fn children(&self) -> Vec<NodeId> {
        match self {
            Self::Scalar(_) => Vec::new(),
            Self::Option(child) | Self::Seq(child) => vec![*child],
            Self::Map(children) => children.to_vec(),
            Self::Tuple(children) => children.clone(),
            Self::Struct(members) | Self::Enum(members) => {
                members.iter().map(|member| member.node).collect()
            }
        }
    }

    fn shifted(&self, offset: usize) -> Self {
        let shift_all = |members: &[Member]| members.iter().map(|it| it.shifted(offset)).collect();
        match self {
            Self::Scalar(scalar) => Self::Scalar(*scalar),
            Self::Option(child) => Self::Option(child + offset),
            Self::Seq(child) => Self::Seq(child + offset),
            Self::Map(children) => Self::Map(children.map(|child| child + offset)),
            Self::Tuple(children) => Self::Tuple(children.iter().map(|it| it + offset).collect()),
            Self::Struct(fields) => Self::Struct(shift_all(fields)),
            Self::Enum(variants) => Self::Enum(shift_all(variants)),
        }
    }
}

impl Member {
    /// Returns a name for errors.
    fn name(&self) -> &str {
        self.names.first().map_or("", String::as_str)
    }

    fn is_named(&self, name: &str) -> bool {
        self.names.iter().any(|own| own == name)
    }

    fn shifted(&self, offset: usize) -> Self {
        Self { names: self.names.clone(), node: self.node + offset }
    }
}

const ROOT: NodeId = 0;
static UNIT: Node = Node::Scalar(Scalar::Unit);
/// The maximum nesting depth of a layout's text and of a value, which is that of the guard.
const MAX_DEPTH: usize = 128;
