//! The text form of a layout. Stores keep this text, so the grammar can only be extended.
//!
//! `docs/internals/compatibility.md` has the grammar. An example is
//! `struct(id:u64,status:enum(Open,Paid:u32),parts:seq(#0))`, in which `#0` repeats the outer
//! struct.

use std::fmt::Write as _;

use sha2::{Digest, Sha256};

use super::{Layout, MAX_DEPTH, Member, Node, NodeId, ROOT, Scalar, UNIT};

/// The maximum length of a layout's text in bytes, which is about 2,000 fields and variants. A
/// larger type has no layout.
pub const MAX_LAYOUT_BYTES: usize = 32 * 1024;

/// Returns the hash by which formats and stores refer to a layout.
///
/// The hash is cryptographic, so that a peer cannot supply another text for a hash in use.
#[must_use]
pub fn layout_hash(text: &str) -> u64 {
    Sha256::digest(text).iter().take(8).fold(0, |hash, byte| hash << 8 | u64::from(*byte))
}

impl Layout {
    /// Parses a layout. Returns `None` if the text is malformed or exceeds a limit.
    pub(in crate::codec) fn parse(text: &str) -> Option<Self> {
        let rest = Some(text).filter(|text| text.len() <= MAX_LAYOUT_BYTES)?;
        let mut parser = Parser { rest, nodes: Vec::new(), containers: Vec::new() };
        parser.layout(0)?;
        parser.rest.is_empty().then_some(Self { nodes: parser.nodes })
    }

    /// Prints the layout. Returns `None` if the text would exceed a limit of the parser.
    pub(super) fn to_text(&self) -> Option<String> {
        let numbers = vec![None; self.nodes.len()];
        let mut printer = Printer { layout: self, text: String::new(), numbers, next_number: 0 };
        printer.layout(ROOT, 0)?;
        Some(printer.text).filter(|text| text.len() <= MAX_LAYOUT_BYTES)
    }
}

struct Parser<'a> {
    rest: &'a str,
    nodes: Vec<Node>,
    /// The containers in the order of their opening parentheses.
    containers: Vec<NodeId>,
}

impl<'a> Parser<'a> {
    fn layout(&mut self, depth: usize) -> Option<NodeId> {
        if self.skip('#') {
            let number: usize = self.word().parse().ok()?;
            return self.containers.get(number).copied();
        }
        let kind = self.word();
        if !self.skip('(') {
            return Some(self.add(Node::Scalar(Scalar::from_name(kind)?)));
        }
        let depth = Some(depth + 1).filter(|depth| *depth <= MAX_DEPTH)?;
        let id = self.add(UNIT.clone());
        self.containers.push(id);
        let node = match kind {
            "struct" => Node::Struct(self.list(|parser| parser.member(depth))?),
            "enum" => Node::Enum(self.list(|parser| parser.member(depth))?),
            _ => match (kind, &self.list(|parser| parser.layout(depth))?[..]) {
                ("option", [child]) => Node::Option(*child),
                ("seq", [child]) => Node::Seq(*child),
                ("map", [key, value]) => Node::Map([*key, *value]),
                ("tuple", children) => Node::Tuple(children.to_vec()),
                _ => return None,
            },
        };
        *self.nodes.get_mut(id)? = node;
        Some(id)
    }

    /// Parses items up to and including the closing parenthesis.
    fn list<T>(&mut self, item: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let mut items = Vec::new();
        while !self.skip(')') {
            if !items.is_empty() && !self.skip(',') {
                return None;
            }
            items.push(item(self)?);
        }
        Some(items)
    }

    fn member(&mut self, depth: usize) -> Option<Member> {
        let mut names = vec![unescape(self.word())?];
        while self.skip('|') {
            names.push(unescape(self.word())?);
        }
        let node = if self.skip(':') { self.layout(depth)? } else { self.add(UNIT.clone()) };
        Some(Member { names, node })
    }

    fn add(&mut self, node: Node) -> NodeId {
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    fn word(&mut self) -> &'a str {
        let length = self.rest.bytes().take_while(|byte| is_plain(*byte) || *byte == b'%').count();
        let (word, rest) = self.rest.split_at_checked(length).unwrap_or_default();
        self.rest = rest;
        word
    }

    fn skip(&mut self, symbol: char) -> bool {
        let Some(rest) = self.rest.strip_prefix(symbol) else { return false };
        self.rest = rest;
        true
    }
}

struct Printer<'a> {
    layout: &'a Layout,
    text: String,
    /// The number of each container that has been printed, by node.
    numbers: Vec<Option<usize>>,
    next_number: usize,
}

impl Printer<'_> {
    fn layout(&mut self, id: NodeId, depth: usize) -> Option<()> {
        let node = self.layout.node(id);
        let number = self.numbers.get_mut(id)?;
        if let Some(number) = number {
            return write!(self.text, "#{number}").ok();
        }
        self.text.push_str(node.kind());
        if matches!(node, Node::Scalar(_)) {
            return Some(());
        }
        let depth = Some(depth + 1).filter(|depth| *depth <= MAX_DEPTH)?;
        *number = Some(self.next_number);
        self.next_number += 1;
        self.text.push('(');
        for (index, child) in node.children().into_iter().enumerate() {
            self.text.extend((index > 0).then_some(','));
            match node {
                Node::Struct(members) | Node::Enum(members) => {
                    self.member(members.get(index)?, depth)?;
                }
                _ => self.layout(child, depth)?,
            }
        }
        self.text.push(')');
        Some(())
    }

    fn member(&mut self, member: &Member, depth: usize) -> Option<()> {
        for (index, name) in member.names.iter().enumerate() {
            self.text.extend((index > 0).then_some('|'));
            for byte in name.bytes() {
                if is_plain(byte) {
                    self.text.push(byte.into());
                } else {
                    write!(self.text, "%{byte:02x}").ok()?;
                }
            }
        }
        // A member with neither a name nor a layout would look like an empty list.
        if *self.layout.node(member.node) == UNIT && !member.name().is_empty() {
            return Some(());
        }
        self.text.push(':');
        self.layout(member.node, depth)
    }
}

fn is_plain(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'-')
}

fn unescape(word: &str) -> Option<String> {
    let mut pieces = word.split('%');
    let mut bytes = Vec::from(pieces.next()?);
    for piece in pieces {
        let (digits, rest) = piece.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8(bytes).ok()
}
