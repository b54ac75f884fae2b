//! Encodes JSON as bincode in a single pass. `serde_json` limits the depth.

use std::fmt::{self, Write as _};

use serde::de::{DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::{JsonMismatch, JsonProblem, UnknownKeys, is_nullable, is_text};
use crate::codec::layout::scalar::{Scalar, Value, write};
use crate::codec::layout::{Layout, Member, Node, NodeId, ROOT, UNIT};
use crate::codec::shorten;

pub(super) fn parse(
    layout: &Layout,
    json: &str,
    unknown: UnknownKeys,
) -> Result<Vec<u8>, JsonMismatch> {
    let steps_left = json.len().saturating_mul(STEPS_PER_BYTE).saturating_add(MIN_STEPS);
    let mut parser = Parser { layout, unknown, path: String::new(), problem: None, steps_left };
    let mut input = serde_json::Deserializer::from_str(json);
    let mut out = Vec::new();
    if parser.at(ROOT, &mut out).deserialize(&mut input).and_then(|()| input.end()).is_ok() {
        return Ok(out);
    }
    let path = parser.path.strip_prefix('.').unwrap_or(&parser.path);
    Err(JsonMismatch {
        path: shorten(if path.is_empty() { "." } else { path }),
        problem: parser.problem.unwrap_or(JsonProblem::Invalid("JSON document")),
    })
}

/// The state of one conversion. After an error, `path` and `problem` describe it, because the
/// errors of `serde_json` quote values.
struct Parser<'a> {
    layout: &'a Layout,
    unknown: UnknownKeys,
    path: String,
    problem: Option<JsonProblem>,
    /// The number of names that may still be compared.
    steps_left: usize,
}

/// The place at which the next JSON value is encoded.
struct Slot<'p, 'a> {
    parser: &'p mut Parser<'a>,
    node: &'p Node,
    out: &'p mut Vec<u8>,
}

impl<'a> Parser<'a> {
    fn at<'p>(&'p mut self, id: NodeId, out: &'p mut Vec<u8>) -> Slot<'p, 'a> {
        Slot { node: self.layout.node(id), parser: self, out }
    }

    /// Extends the path while `step` runs. A failed step leaves its path behind.
    fn inside<T, E: Error>(
        &mut self,
        segment: fmt::Arguments<'_>,
        step: impl FnOnce(&mut Self) -> Result<T, E>,
    ) -> Result<T, E> {
        let length = self.path.len();
        self.path.write_fmt(segment).map_err(E::custom)?;
        let result = step(self)?;
        self.path.truncate(length);
        Ok(result)
    }

    fn find<'m, E: Error>(
        &mut self,
        members: &'m [Member],
        name: &str,
    ) -> Result<Option<(usize, &'m Member)>, E> {
        for (index, member) in members.iter().enumerate() {
            let steps_left = self.steps_left.checked_sub(member.names.len());
            self.steps_left = steps_left.ok_or_else(|| self.fail::<E>(JsonProblem::TooLarge))?;
            if member.is_named(name) {
                return Ok(Some((index, member)));
            }
        }
        Ok(None)
    }

    /// Records a problem, unless a value further inside has one.
    fn fail<E: Error>(&mut self, problem: JsonProblem) -> E {
        E::custom(self.problem.get_or_insert(problem))
    }
}

impl<'de> DeserializeSeed<'de> for Slot<'_, '_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<(), D::Error> {
        let Slot { parser, node, out } = self;
        let result = match node {
            Node::Scalar(Scalar::Opaque) => return Err(parser.fail(JsonProblem::Opaque)),
            // The text of a number is needed, because `serde_json` would round it.
            Node::Scalar(scalar) => <&RawValue>::deserialize(input)
                .and_then(|json| write_scalar(*scalar, json.get(), out).ok_or_else(invalid)),
            Node::Option(_) => input.deserialize_option(Slot { parser, node, out }),
            _ => input.deserialize_any(Slot { parser, node, out }),
        };
        result.map_err(|_| parser.fail(JsonProblem::Invalid(node.kind())))
    }
}

impl<'de> Visitor<'de> for Slot<'_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.node.kind())
    }

    fn visit_none<E: Error>(self) -> Result<(), E> {
        write(false, self.out);
        Ok(())
    }

    fn visit_some<D: Deserializer<'de>>(self, input: D) -> Result<(), D::Error> {
        let Node::Option(child) = self.node else { return Err(invalid()) };
        write(true, self.out);
        if is_nullable(self.parser.layout.node(*child)) {
            return input.deserialize_seq(self);
        }
        self.parser.at(*child, self.out).deserialize(input)
    }

    fn visit_str<E: Error>(mut self, name: &str) -> Result<(), E> {
        let content = self.variant::<E>(name)?;
        if *self.parser.layout.node(content) == UNIT { Ok(()) } else { Err(invalid()) }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<(), A::Error> {
        let layout = self.parser.layout;
        match self.node {
            Node::Seq(child) => self.list(layout.node(*child), items),
            Node::Map(entry @ [key, _]) if !is_text(layout.node(*key)) => {
                self.list(&Node::Tuple(entry.to_vec()), items)
            }
            Node::Tuple(children) => self.tuple(children, items),
            Node::Option(child) => self.tuple(&[*child], items),
            _ => Err(invalid()),
        }
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<(), A::Error> {
        match self.node {
            Node::Struct(fields) => self.fields(fields, entries),
            Node::Map([key, value]) if is_text(self.parser.layout.node(*key)) => {
                self.map(*value, entries)
            }
            Node::Enum(_) => {
                let name: String = entries.next_key()?.ok_or_else(invalid::<A::Error>)?;
                let content = self.variant::<A::Error>(&name)?;
                self.parser.inside(format_args!(".{name}"), |parser| {
                    entries.next_value_seed(parser.at(content, self.out))
                })
            }
            _ => Err(invalid()),
        }
    }
}

impl<'de> Slot<'_, '_> {
    /// Writes the index of a variant, and returns the node of its content.
    fn variant<E: Error>(&mut self, name: &str) -> Result<NodeId, E> {
        let Node::Enum(variants) = self.node else { return Err(invalid()) };
        let found = self.parser.find::<E>(variants, name)?;
        let Some((index, variant)) = found else {
            return Err(self.parser.fail(JsonProblem::UnknownVariant));
        };
        write(index, self.out);
        Ok(variant.node)
    }

    fn list<A: SeqAccess<'de>>(self, item: &Node, mut items: A) -> Result<(), A::Error> {
        let mut bytes = Vec::new();
        let mut length = 0_usize;
        while let Some(()) = self.parser.inside(format_args!("[{length}]"), |parser| {
            items.next_element_seed(Slot { parser, node: item, out: &mut bytes })
        })? {
            length += 1;
        }
        write(length, self.out);
        self.out.append(&mut bytes);
        Ok(())
    }

    /// `serde_json` refuses further items.
    fn tuple<A: SeqAccess<'de>>(self, children: &[NodeId], mut items: A) -> Result<(), A::Error> {
        for (index, child) in children.iter().enumerate() {
            self.parser.inside(format_args!("[{index}]"), |parser| {
                let item = items.next_element_seed(parser.at(*child, self.out))?;
                item.ok_or_else(|| parser.fail::<A::Error>(JsonProblem::Missing))
            })?;
        }
        Ok(())
    }

    fn map<A: MapAccess<'de>>(self, value: NodeId, mut entries: A) -> Result<(), A::Error> {
        let mut bytes = Vec::new();
        let mut length = 0_usize;
        while let Some(key) = entries.next_key::<String>()? {
            write(&key, &mut bytes);
            self.parser.inside(format_args!(".{key}"), |parser| {
                entries.next_value_seed(parser.at(value, &mut bytes))
            })?;
            length += 1;
        }
        write(length, self.out);
        self.out.append(&mut bytes);
        Ok(())
    }

    fn fields<A: MapAccess<'de>>(self, fields: &[Member], mut entries: A) -> Result<(), A::Error> {
        let mut encoded: Vec<Option<Vec<u8>>> = vec![None; fields.len()];
        while let Some(key) = entries.next_key::<String>()? {
            self.parser.inside(format_args!(".{key}"), |parser| {
                let Some((index, field)) = parser.find::<A::Error>(fields, &key)? else {
                    return match parser.unknown {
                        UnknownKeys::Drop => entries.next_value::<IgnoredAny>().map(drop),
                        UnknownKeys::Refuse => Err(parser.fail(JsonProblem::UnknownField)),
                    };
                };
                let Some(bytes @ None) = encoded.get_mut(index) else {
                    return Err(parser.fail(JsonProblem::Repeated));
                };
                entries.next_value_seed(parser.at(field.node, bytes.insert(Vec::new())))
            })?;
        }
        for (field, bytes) in fields.iter().zip(encoded) {
            let bytes = self.parser.inside(format_args!(".{}", field.name()), |parser| {
                bytes.ok_or_else(|| parser.fail::<A::Error>(JsonProblem::Missing))
            })?;
            self.out.extend(bytes);
        }
        Ok(())
    }
}

fn write_scalar(scalar: Scalar, json: &str, out: &mut Vec<u8>) -> Option<()> {
    let string = json.starts_with('"').then(|| serde_json::from_str::<String>(json));
    let string = string.transpose().ok()?;
    let number = string.as_deref().unwrap_or(json);
    // A finite number that is out of range would be parsed as an infinity.
    let may_be_infinite = !number.contains(|letter: char| letter.is_ascii_digit());
    let bytes;
    let value = match scalar {
        Scalar::Unit => (json == "null").then_some(Value::Unit)?,
        Scalar::Bool => Value::Bool(json.parse().ok()?),
        Scalar::F32 => {
            Value::F32(number.parse().ok().filter(|it: &f32| it.is_finite() || may_be_infinite)?)
        }
        Scalar::F64 => {
            Value::F64(number.parse().ok().filter(|it: &f64| it.is_finite() || may_be_infinite)?)
        }
        Scalar::Char => Value::Char(string.as_deref()?.parse().ok()?),
        Scalar::Str => Value::Str(string.as_deref()?),
        Scalar::Bytes => {
            bytes = hex::decode(string.as_deref()?).ok()?;
            Value::Bytes(&bytes)
        }
        _ if number.starts_with('-') => Value::Signed(number.parse().ok()?),
        _ => Value::Unsigned(number.parse().ok()?),
    };
    scalar.write(value, out)
}

/// Returns an error that the enclosing [`Slot`] describes.
fn invalid<E: Error>() -> E {
    E::custom("invalid value")
}

/// The limit on compared names is `MIN_STEPS`, plus `STEPS_PER_BYTE` for each byte of JSON. Only a
/// long list of a type with about a thousand fields or variants comes near the limit.
const STEPS_PER_BYTE: usize = 64;
const MIN_STEPS: usize = 1 << 20;
