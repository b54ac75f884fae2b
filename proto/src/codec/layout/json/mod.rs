//! The JSON form of bincode, in which an operator reads and edits a value without its Rust type.
//!
//! | Layout | JSON |
//! |---|---|
//! | Struct | An object |
//! | Enum | `"Variant"`, or `{"Variant": content}` |
//! | List, tuple | An array |
//! | Map | An object if the keys are strings, and otherwise an array of `[key, value]` |
//! | Option | `null` or the content; `[content]` if the content is an option or a unit |
//! | Unit | `null` |
//! | Integer | A number; a string from 2^53, where other tools would round a number |
//! | Float | A number, `"NaN"`, `"inf"` or `"-inf"` |
//! | Bytes | A string of hexadecimal digits |

mod parse;
mod print;
#[cfg(test)]
mod tests;

use super::{Layout, Member, Node, NodeId, Scalar};
use crate::codec::shape::Shape;

/// Converts between the bincode of one layout and JSON with the names of its fields.
#[derive(Debug)]
pub struct JsonForm {
    layout: Layout,
}

/// What happens to a key that is not a field of its struct.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnknownKeys {
    /// The key is an error.
    Refuse,
    /// The key and its value are dropped.
    Drop,
}

/// The error returned when JSON does not fit a layout. It contains keys, but no values.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{path}` {problem}")]
pub struct JsonMismatch {
    /// The place of the problem, such as `lines[2].count`, or `.` for the whole value.
    pub path: String,
    /// What is wrong there.
    pub problem: JsonProblem,
}

/// The cause of a [`JsonMismatch`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JsonProblem {
    /// The value is not valid JSON of the given kind, or is out of range.
    #[error("is not a valid {0}")]
    Invalid(&'static str),
    /// The struct has no such field.
    #[error("is not a field of the type")]
    UnknownField,
    /// The enum has no such variant.
    #[error("is not a variant of the type")]
    UnknownVariant,
    /// The object lacks a field of the struct.
    #[error("is missing")]
    Missing,
    /// The object has a field twice, possibly under an alias.
    #[error("is given twice")]
    Repeated,
    /// The layout does not describe this part.
    #[error("has no known layout, and can only be given as bytes")]
    Opaque,
    /// Matching the names would take too long.
    #[error("exceeds the limit on the number of fields and variants")]
    TooLarge,
}

impl JsonForm {
    /// Returns a value as JSON, from which [`to_bincode`](Self::to_bincode) restores the bytes.
    ///
    /// Returns `None` if there is no such JSON of at most `max_bytes`: the bytes are malformed or
    /// deeply nested, reach an opaque part, or contain an unusual NaN.
    #[must_use]
    pub fn to_json(&self, bytes: &[u8], max_bytes: usize) -> Option<String> {
        let json = print::print(&self.layout, bytes, max_bytes)?;
        (self.to_bincode(&json, UnknownKeys::Refuse).ok()? == bytes).then_some(json)
    }

    /// Encodes JSON in this layout. Only the type's own decoder can tell whether it is valid.
    ///
    /// # Errors
    /// Returns the first place at which the JSON does not fit the layout.
    pub fn to_bincode(&self, json: &str, unknown: UnknownKeys) -> Result<Vec<u8>, JsonMismatch> {
        parse::parse(&self.layout, json, unknown)
    }

    pub(in crate::codec) fn new(layout: Layout) -> Self {
        Self { layout }
    }

    /// Joins the layouts of a composite's parts. A part without a layout is opaque.
    pub(in crate::codec) fn of_composite(shape: &Shape, layout_of: LayoutOf<'_>) -> Self {
        let mut nodes = Vec::new();
        add_shape(shape, layout_of, &mut nodes);
        Self::new(Layout { nodes })
    }
}

/// Returns the layout of the part with a manifest.
type LayoutOf<'a> = &'a dyn Fn(&str) -> Option<Layout>;

fn add_shape(shape: &Shape, layout_of: LayoutOf<'_>, nodes: &mut Vec<Node>) -> NodeId {
    let id = nodes.len();
    nodes.push(Node::Scalar(Scalar::Opaque));
    let mut add = |part| add_shape(part, layout_of, nodes);
    let variant = |name: &str, node| Member { names: vec![name.to_owned()], node };
    let node = match shape {
        Shape::Option(part) => Node::Option(add(part)),
        Shape::Vec(part) => Node::Seq(add(part)),
        Shape::Result(ok, err) => {
            Node::Enum(vec![variant("Ok", add(ok)), variant("Err", add(err))])
        }
        Shape::Plain(manifest) => {
            if let Some(layout) = Layout::of_builtin(manifest).or_else(|| layout_of(manifest)) {
                nodes.truncate(id);
                nodes.extend(layout.nodes.iter().map(|node| node.shifted(id)));
            }
            return id;
        }
    };
    if let Some(slot) = nodes.get_mut(id) {
        *slot = node;
    }
    id
}

/// Returns whether a node's JSON can be `null`, so that an option must put it into an array.
fn is_nullable(node: &Node) -> bool {
    matches!(node, Node::Option(_) | Node::Scalar(Scalar::Unit))
}

/// Returns whether a map with these keys is an object.
fn is_text(key: &Node) -> bool {
    *key == Node::Scalar(Scalar::Str)
}
