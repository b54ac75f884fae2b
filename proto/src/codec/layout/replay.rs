//! The second half of a conversion, which presents the output of `rewrite` to the reader's type,
//! and encodes the resulting value.

use std::any::TypeId;

use serde::Deserialize;

use super::Traced;
use super::deserializer::{Container, Output, Request, STOP, Source, Stop};
use super::scalar::{Scalar, Value};
use super::tagged::{BORROWED, NUMBERS, Tagged};
use crate::codec::bincode::Reader;
use crate::codec::bincode::bulk::unguarded_visitor;
use crate::codec::guard::Budget;
use crate::codec::{CodecFault, shorten};

/// Builds a value from tagged bytes, and appends its encoding to `out`. Charges the memory of the
/// value's elements to `budget`.
pub(super) fn replay(
    traced: &Traced,
    tagged: &Tagged<'_>,
    budget: &mut Budget,
    out: &mut Vec<u8>,
) -> Result<(), CodecFault> {
    let limit = budget.memory;
    let mut source = Replay {
        input: Reader::new(&tagged.bytes),
        borrowed: &tagged.borrowed,
        frames: Vec::new(),
        memory: Some(limit),
    };
    let outcome = traced.traceable.run(&mut source, Some(Output { traced, bytes: out }));
    budget.memory = source.memory.ok_or(CodecFault::TooMuchMemory { limit })?;
    let mut path: Vec<&str> = source.frames.iter().filter_map(|frame| frame.member).collect();
    let reason = match outcome {
        Ok(encoded) if source.is_complete() => return encoded,
        Err(Stop { missing_field: Some(field) }) => {
            path.push(field);
            "is missing, and has no default; add `#[serde(default)]` or an alias"
        }
        Ok(_) | Err(_) => "is rejected by its type",
    };
    Err(CodecFault::Decode(shorten(format_args!("{} {reason}", describe_path(&path)))))
}

/// Returns the subject of an error message.
pub(super) fn describe_path(path: &[&str]) -> String {
    if path.is_empty() { "the value".to_owned() } else { format!("`{}`", path.join(".")) }
}

struct Replay<'de> {
    input: Reader<'de>,
    /// The borrowed values that have not been presented yet.
    borrowed: &'de [(Scalar, Value<'de>)],
    /// The open containers, which stay open after an error.
    frames: Vec<Frame>,
    /// The memory that elements may still take, or `None` once the limit is exceeded.
    memory: Option<usize>,
}

struct Frame {
    container: Container,
    names: &'static [&'static str],
    /// The current field or variant.
    member: Option<&'static str>,
    /// The number of elements that have not been presented yet. For a struct or an enum, 1 until
    /// the last name has been presented.
    remaining: u64,
    /// The tag that all elements share, in a sequence of [`NUMBERS`].
    shared_tag: Option<u8>,
}

impl<'de> Replay<'de> {
    fn is_complete(&self) -> bool {
        self.frames.is_empty() && self.input.remaining.is_empty() && self.borrowed.is_empty()
    }

    #[inline]
    fn read<T: Deserialize<'de>>(&mut self) -> Result<T, Stop> {
        T::deserialize(&mut self.input).map_err(|_| STOP)
    }

    fn next_borrowed(&mut self, scalar: Scalar) -> Result<Value<'de>, Stop> {
        let [(written, value), rest @ ..] = self.borrowed else { return Err(STOP) };
        if *written != scalar {
            return Err(STOP);
        }
        self.borrowed = rest;
        Ok(*value)
    }

    #[inline]
    fn next_tag(&mut self) -> Result<u8, Stop> {
        self.frames.last().and_then(|frame| frame.shared_tag).map_or_else(|| self.read(), Ok)
    }

    fn charge(&mut self, size: usize) -> Result<(), Stop> {
        self.memory = self.memory.and_then(|memory| memory.checked_sub(size));
        self.memory.map(drop).ok_or(STOP)
    }
}

impl<'de> Source<'de> for Replay<'de> {
    #[inline(always)]
    fn scalar(&mut self, scalar: Scalar) -> Result<Value<'de>, Stop> {
        match self.next_tag()? {
            tag if tag == scalar as u8 => scalar.read(&mut self.input).map_err(|_| STOP),
            BORROWED => self.next_borrowed(scalar),
            // The type requests something other than it did when it was traced.
            _ => Err(STOP),
        }
    }

    fn open(&mut self, &Request { container, names, .. }: &Request) -> Result<bool, Stop> {
        let shared_tag = match self.next_tag()? {
            NUMBERS if container == Container::Seq => Some(self.read()?),
            tag if tag == container as u8 => None,
            _ => return Err(STOP),
        };
        let has_names = matches!(container, Container::Struct | Container::Enum);
        let count = if has_names { 1 } else { self.read()? };
        let is_option = container == Container::Option;
        let remaining = if is_option { 0 } else { count };
        self.frames.push(Frame { container, names, member: None, remaining, shared_tag });
        Ok(!is_option || count > 0)
    }

    fn close(&mut self) -> Result<(), Stop> {
        self.frames.last().filter(|frame| frame.remaining == 0).ok_or(STOP)?;
        self.frames.pop();
        Ok(())
    }

    fn next_element(&mut self, size: usize) -> Result<bool, Stop> {
        let frame = self.frames.last_mut().ok_or(STOP)?;
        let Some(remaining) = frame.remaining.checked_sub(1) else { return Ok(false) };
        frame.remaining = remaining;
        // The elements of a tuple are part of their parent's memory.
        let size = if frame.container == Container::Tuple { 0 } else { size };
        self.charge(size).and(Ok(true))
    }

    fn take_numbers(&mut self, visitor: TypeId) -> Option<&'de [u8]> {
        let frame = self.frames.last_mut()?;
        let tag = frame.shared_tag?;
        let visitors = [
            (Scalar::U8, unguarded_visitor::<u8>()),
            (Scalar::I8, unguarded_visitor::<i8>()),
            (Scalar::F32, unguarded_visitor::<f32>()),
            (Scalar::F64, unguarded_visitor::<f64>()),
        ];
        let (scalar, _) =
            visitors.iter().find(|(scalar, id)| *scalar as u8 == tag && *id == Some(visitor))?;
        let size = usize::try_from(frame.remaining).ok()?.checked_mul(scalar.bulk_width()?)?;
        let (bytes, remaining) = self.input.remaining.split_at_checked(size)?;
        self.memory = Some(self.memory?.checked_sub(size)?);
        self.input.remaining = remaining;
        frame.remaining = 0;
        Some(bytes)
    }

    fn next_value(&mut self, size: usize) -> Result<(), Stop> {
        self.charge(size)
    }

    fn next_name(&mut self) -> Result<Option<&'static str>, Stop> {
        // A visitor may retry after an error, so the names end instead. `close` then fails.
        let Ok(number) = self.read::<usize>() else { return Ok(None) };
        let frame = self.frames.last_mut().filter(|frame| frame.remaining > 0).ok_or(STOP)?;
        let is_field = frame.container != Container::Enum;
        let Some(position) = number.checked_sub(is_field.into()) else {
            frame.member = None;
            frame.remaining = 0;
            return Ok(None);
        };
        let name = *frame.names.get(position).ok_or(STOP)?;
        frame.member = Some(name);
        frame.remaining = is_field.into();
        Ok(Some(name))
    }
}
