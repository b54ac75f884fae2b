//! Refuses an integer that does not fit its field, which prost would truncate to 32 bits.
//!
//! prost types have no descriptors, but the type of a field depends only on the tags that lead to
//! it. The check therefore learns each type by decoding probes: messages with only that one field.

use std::collections::HashMap;
use std::marker::PhantomData;

use prost::Message;
use tellwire_proto::codec::CodecFault;

use crate::Protobuf;

/// Fails if decoding `bytes` into `message` has truncated an integer.
pub(crate) fn check<M: Message + Default>(message: &M, bytes: &[u8]) -> Result<(), CodecFault> {
    // An integer of fewer than five bytes fits every field.
    let has_long_varint = bytes.windows(4).any(|run| run.iter().all(|byte| *byte >= 0x80));
    if !has_long_varint || message.encode_to_vec() == bytes {
        return Ok(());
    }
    let mut checker = Checker::<M> {
        path: Vec::new(),
        fields: HashMap::new(),
        budget: BASE_BUDGET.saturating_add(bytes.len().saturating_mul(BUDGET_PER_BYTE)),
        message: PhantomData,
    };
    let mut remaining = bytes;
    checker.walk(ROOT, &mut remaining).map_err(|fault| fault.at_byte(bytes.len() - remaining.len()))
}

struct Checker<M> {
    /// The keys of the fields that enclose the current field.
    path: Vec<u64>,
    /// The fields seen so far, by the ID of the enclosing field and their own key.
    fields: HashMap<(usize, u64), Field>,
    /// The remaining work that probes may cause.
    budget: usize,
    message: PhantomData<M>,
}

#[derive(Clone, Copy)]
struct Field {
    id: usize,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// `int32` or an enum.
    Signed32,
    /// `uint32`, or `sint32`, whose encoded form is unsigned.
    Unsigned32,
    /// A message, a map entry or a group.
    Nested,
    /// A field that is unknown, or that truncates nothing.
    Other,
}

impl<M: Message + Default> Checker<M> {
    /// Checks the fields of a message or group. prost has already accepted the bytes, so the walk
    /// merely ends at anything that it cannot parse.
    fn walk(&mut self, parent: usize, input: &mut &[u8]) -> Result<(), CodecFault> {
        if self.path.len() > Protobuf::MAX_DEPTH {
            return Err(CodecFault::TooDeep { limit: Protobuf::MAX_DEPTH });
        }
        while let Some(key) = read_varint(input) {
            match key & WIRE_TYPE {
                VARINT => {
                    let Some(value) = read_varint(input) else { break };
                    if i32::try_from(value).is_err() {
                        let kind = self.field(parent, key)?.kind;
                        self.check_value(kind, key, value)?;
                    }
                }
                DELIMITED => {
                    let length = read_varint(input).and_then(|length| length.try_into().ok());
                    let Some(content) = length.and_then(|length| take(input, length)) else {
                        break;
                    };
                    self.walk_delimited(parent, key, content)?;
                }
                START_GROUP => {
                    let id = self.field(parent, key)?.id;
                    self.descend(id, key, input)?;
                }
                FIXED_64 if take(input, 8).is_some() => {}
                FIXED_32 if take(input, 4).is_some() => {}
                _ => break,
            }
        }
        Ok(())
    }

    fn walk_delimited(
        &mut self,
        parent: usize,
        key: u64,
        mut content: &[u8],
    ) -> Result<(), CodecFault> {
        if content.len() < 5 {
            return Ok(());
        }
        let Field { id, kind } = self.field(parent, key)?;
        match kind {
            Kind::Nested => self.descend(id, key, &mut content),
            Kind::Other => Ok(()),
            Kind::Signed32 | Kind::Unsigned32 => std::iter::from_fn(|| read_varint(&mut content))
                .try_for_each(|value| self.check_value(kind, key, value)),
        }
    }

    fn descend(&mut self, id: usize, key: u64, input: &mut &[u8]) -> Result<(), CodecFault> {
        self.path.push(key);
        self.walk(id, input)?;
        self.path.pop();
        Ok(())
    }

    fn check_value(&self, kind: Kind, key: u64, value: u64) -> Result<(), CodecFault> {
        let fits = match kind {
            Kind::Signed32 => i32::try_from(i64::from_le_bytes(value.to_le_bytes())).is_ok(),
            Kind::Unsigned32 => u32::try_from(value).is_ok(),
            Kind::Nested | Kind::Other => true,
        };
        if fits {
            return Ok(());
        }
        let tags = self.path.iter().chain([&key]).map(|key| (key >> 3).to_string());
        Err(CodecFault::Decode(format!(
            "an integer does not fit the 32-bit field {}; declare the field with the writer's type",
            Vec::from_iter(tags).join(".")
        )))
    }

    fn field(&mut self, parent: usize, key: u64) -> Result<Field, CodecFault> {
        if let Some(field) = self.fields.get(&(parent, key)) {
            return Ok(*field);
        }
        // The time that prost needs to encode a probe is quadratic in its depth.
        let cost = FIELD_COST + self.path.len().pow(2);
        let exhausted = || CodecFault::Decode("too many distinct fields to check".to_owned());
        self.budget = self.budget.checked_sub(cost).ok_or_else(exhausted)?;
        let field = Field { id: self.fields.len() + 1, kind: self.classify(key) };
        self.fields.insert((parent, key), field);
        Ok(field)
    }

    fn classify(&self, key: u64) -> Kind {
        if key & WIRE_TYPE == START_GROUP {
            return Kind::Nested;
        }
        // A packed field also accepts a single varint.
        let with = |value| {
            let mut field = Vec::new();
            write_varint(key & !WIRE_TYPE, &mut field);
            write_varint(value, &mut field);
            self.probe(field)
        };
        let Some(small) = with(SAMPLE) else {
            // Zeros are valid in bytes, text and packed fixed-size numbers, but not in a message.
            let is_opaque = self.probe(delimited(key, &[0; 8])).is_some();
            return if is_opaque { Kind::Other } else { Kind::Nested };
        };
        match with(SAMPLE | 1 << 31) {
            // The field is unknown or a `bool` if no bit matters, and wide if bit 32 matters.
            Some(large) if large != small && with(SAMPLE | 1 << 32).as_ref() == Some(&small) => {
                // A negative `int32` takes ten bytes.
                if large.len() > small.len() { Kind::Signed32 } else { Kind::Unsigned32 }
            }
            _ => Kind::Other,
        }
    }

    /// Decodes a message that has only `field` at the current path, and encodes it again.
    fn probe(&self, mut field: Vec<u8>) -> Option<Vec<u8>> {
        for &key in self.path.iter().rev() {
            field = if key & WIRE_TYPE == START_GROUP {
                group(key, &field)
            } else {
                delimited(key, &field)
            };
        }
        M::decode(&*field).ok().map(|message| message.encode_to_vec())
    }
}

fn delimited(key: u64, content: &[u8]) -> Vec<u8> {
    let mut field = Vec::new();
    write_varint(key, &mut field);
    write_varint(content.len() as u64, &mut field);
    field.extend_from_slice(content);
    field
}

fn group(key: u64, content: &[u8]) -> Vec<u8> {
    let mut field = Vec::new();
    write_varint(key, &mut field);
    field.extend_from_slice(content);
    write_varint(key & !WIRE_TYPE | END_GROUP, &mut field);
    field
}

fn take<'a>(input: &mut &'a [u8], length: usize) -> Option<&'a [u8]> {
    let (taken, rest) = input.split_at_checked(length)?;
    *input = rest;
    Some(taken)
}

fn read_varint(input: &mut &[u8]) -> Option<u64> {
    let last = input.iter().take(10).position(|byte| *byte < 0x80)?;
    let bytes = take(input, last + 1)?;
    Some(bytes.iter().rev().fold(0, |value, byte| value << 7 | u64::from(byte & 0x7f)))
}

fn write_varint(mut value: u64, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    out.push(value.to_le_bytes()[0]);
}

/// The bits of a key that hold the wire type. The other bits are the tag.
const WIRE_TYPE: u64 = 7;
const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const DELIMITED: u64 = 2;
const START_GROUP: u64 = 3;
const END_GROUP: u64 = 4;
const FIXED_32: u64 = 5;
/// The ID of the message itself.
const ROOT: usize = 0;
/// A value of five bytes that fits every integer field, and is unlikely to be a declared default.
const SAMPLE: u64 = 0x7654_3211;
/// The work that probes may cause, which keeps the check linear in the size of the message. A field
/// costs `FIELD_COST` plus the square of its depth.
const BASE_BUDGET: usize = 1 << 18;
const BUDGET_PER_BYTE: usize = 8;
const FIELD_COST: usize = 32;
