//! Prints bincode as JSON. Every value adds to the output, so its limit also bounds the work.

use std::fmt::{self, Write as _};

use super::{is_nullable, is_text};
use crate::codec::bincode::Reader;
use crate::codec::layout::scalar::{Scalar, Value};
use crate::codec::layout::{Layout, MAX_DEPTH, Member, Node, NodeId, ROOT, UNIT};

/// Prints the value at the front of `bytes`.
pub(super) fn print(layout: &Layout, bytes: &[u8], max_bytes: usize) -> Option<String> {
    let mut printer = Printer { layout, input: Reader::new(bytes), out: String::new(), max_bytes };
    printer.value(ROOT, MAX_DEPTH)?;
    Some(printer.out)
}

struct Printer<'a> {
    layout: &'a Layout,
    input: Reader<'a>,
    out: String,
    max_bytes: usize,
}

impl Printer<'_> {
    /// Prints a value with at most `levels` levels of nesting.
    fn value(&mut self, id: NodeId, levels: usize) -> Option<()> {
        let levels = levels.checked_sub(1)?;
        let layout = self.layout;
        match layout.node(id) {
            Node::Scalar(scalar) => self.scalar(*scalar),
            Node::Option(child) => match self.number(Scalar::U8)? {
                0 => self.put("null"),
                _ if is_nullable(layout.node(*child)) => self.tuple(&[*child], levels),
                _ => self.value(*child, levels),
            },
            Node::Seq(child) => {
                let length = self.number(Scalar::U64)?;
                self.list(ARRAY, 0..length, |this, _| this.value(*child, levels))
            }
            Node::Map(entry) => self.map(*entry, levels),
            Node::Tuple(children) => self.tuple(children, levels),
            Node::Struct(fields) => self.object(fields, levels),
            Node::Enum(variants) => {
                let variant = variants.get(self.number(Scalar::U32)?)?;
                if *layout.node(variant.node) == UNIT {
                    return self.string(variant.name());
                }
                self.object(std::slice::from_ref(variant), levels)
            }
        }
    }

    fn map(&mut self, [key, value]: [NodeId; 2], levels: usize) -> Option<()> {
        let length = self.number(Scalar::U64)?;
        if !is_text(self.layout.node(key)) {
            return self.list(ARRAY, 0..length, |this, _| this.tuple(&[key, value], levels));
        }
        self.list(OBJECT, 0..length, |this, _| {
            this.value(key, levels)?;
            this.put(':')?;
            this.value(value, levels)
        })
    }

    fn tuple(&mut self, children: &[NodeId], levels: usize) -> Option<()> {
        self.list(ARRAY, children.iter(), |this, child| this.value(*child, levels))
    }

    fn object(&mut self, members: &[Member], levels: usize) -> Option<()> {
        self.list(OBJECT, members.iter(), |this, member| {
            this.string(member.name())?;
            this.put(':')?;
            this.value(member.node, levels)
        })
    }

    fn list<T>(
        &mut self,
        [open, close]: [char; 2],
        items: impl Iterator<Item = T>,
        print: impl Fn(&mut Self, T) -> Option<()>,
    ) -> Option<()> {
        self.put(open)?;
        for (index, item) in items.enumerate() {
            if index > 0 {
                self.put(',')?;
            }
            print(self, item)?;
        }
        self.put(close)
    }

    fn scalar(&mut self, scalar: Scalar) -> Option<()> {
        match scalar.read(&mut self.input).ok()? {
            Value::Unit => self.put("null"),
            Value::Bool(flag) => self.put(flag),
            Value::Unsigned(number) if number < EXACT_BELOW => self.put(number),
            Value::Signed(number) if number.unsigned_abs() < EXACT_BELOW => self.put(number),
            Value::F32(number) if number.is_finite() => self.put(format_args!("{number:?}")),
            Value::F64(number) if number.is_finite() => self.put(format_args!("{number:?}")),
            Value::Unsigned(number) => self.string(&number.to_string()),
            Value::Signed(number) => self.string(&number.to_string()),
            Value::F32(number) => self.string(&number.to_string()),
            Value::F64(number) => self.string(&number.to_string()),
            Value::Char(letter) => self.string(&letter.to_string()),
            Value::Str(text) => self.string(text),
            Value::Bytes(bytes) => {
                self.put('"')?;
                self.put(hex::encode(bytes))?;
                self.put('"')
            }
        }
    }

    fn number(&mut self, scalar: Scalar) -> Option<usize> {
        scalar.read(&mut self.input).ok()?.to_integer()
    }

    fn string(&mut self, text: &str) -> Option<()> {
        let text = Some(text).filter(|text| text.len() <= self.max_bytes)?;
        self.put(serde_json::to_string(text).ok()?)
    }

    fn put(&mut self, text: impl fmt::Display) -> Option<()> {
        write!(self.out, "{text}").ok()?;
        (self.out.len() <= self.max_bytes).then_some(())
    }
}

const ARRAY: [char; 2] = ['[', ']'];
const OBJECT: [char; 2] = ['{', '}'];
/// Tools that read JSON numbers as `f64` keep the integers below this magnitude.
const EXACT_BELOW: u128 = 1 << f64::MANTISSA_DIGITS;
