//! Finds the opaque part of an encoded value, to explain why the value cannot be decoded.

use serde::Deserialize;

use super::check::UNREADABLE;
use super::replay::describe_path;
use super::scalar::Scalar;
use super::{Layout, MAX_DEPTH, Node, NodeId, ROOT, Traced};
use crate::codec::bincode::Reader;

impl Traced {
    /// Describes the first opaque part that `bytes` contain, if there is one.
    pub(in crate::codec) fn describe_opaque_part(&self, bytes: &[u8]) -> Option<String> {
        let mut cursor = Cursor { layout: &self.layout, input: Reader::new(bytes), path: vec![] };
        let is_opaque = matches!(cursor.skip(ROOT, 0), Err(Halt::Opaque));
        is_opaque.then(|| format!("{} {UNREADABLE}", describe_path(&cursor.path)))
    }
}

struct Cursor<'a> {
    layout: &'a Layout,
    input: Reader<'a>,
    /// The fields and variants around the current value, which stay after a halt.
    path: Vec<&'a str>,
}

enum Halt {
    Opaque,
    Malformed,
}

impl Cursor<'_> {
    fn skip(&mut self, id: NodeId, depth: usize) -> Result<(), Halt> {
        let node = self.layout.node(id);
        let members = match node {
            _ if depth > MAX_DEPTH => return Err(Halt::Malformed),
            Node::Scalar(Scalar::Opaque) => return Err(Halt::Opaque),
            Node::Scalar(scalar) => {
                return scalar.read(&mut self.input).map(drop).map_err(|_| Halt::Malformed);
            }
            Node::Tuple(ids) => return self.skip_repeated(ids, 1, depth),
            Node::Option(_) | Node::Seq(_) | Node::Map(_) => {
                let count = self.number()?;
                return self.skip_repeated(&node.children(), count, depth);
            }
            Node::Struct(fields) => fields.as_slice(),
            Node::Enum(variants) => {
                std::slice::from_ref(variants.get(self.number()?).ok_or(Halt::Malformed)?)
            }
        };
        for member in members {
            self.path.push(member.name());
            self.skip(member.node, depth + 1)?;
            self.path.pop();
        }
        Ok(())
    }

    fn skip_repeated(&mut self, ids: &[NodeId], count: usize, depth: usize) -> Result<(), Halt> {
        for _ in 0..count {
            let before = self.input.remaining.len();
            for id in ids {
                self.skip(*id, depth + 1)?;
            }
            // Any number of elements without bytes may be claimed.
            if self.input.remaining.len() == before {
                break;
            }
        }
        Ok(())
    }

    fn number(&mut self) -> Result<usize, Halt> {
        usize::deserialize(&mut self.input).map_err(|_| Halt::Malformed)
    }
}
