//! JSON, and composites in serde's standard JSON representation. Untyped callers receive this form,
//! and stores use it if all parts are JSON or built in.

use std::io;

use serde::Serialize;
use serde::de::{DeserializeOwned, DeserializeSeed, IgnoredAny};
use serde_json::ser::Formatter;
use serde_json::value::RawValue;

use super::framed::Writer;
use super::guard::{Budget, Guard};
use super::numbers::{self, Attempt, Census, Failure, Syntax};
use super::shape::Shape;
use super::{Codec, CodecFault};

/// Appends the JSON of a value to `out`.
///
/// # Errors
/// Returns `CodecFault` if JSON cannot represent the value, for example because of a NaN.
pub fn encode<M: Serialize>(message: &M, out: &mut Vec<u8>) -> Result<(), CodecFault> {
    let mut has_null = false;
    let mut json = serde_json::Serializer::with_formatter(out, NullWatch(&mut has_null));
    message.serialize(&mut json).map_err(CodecFault::encode)?;
    // serde_json writes `null` for a float that is not finite.
    if has_null && Census::of(message).non_finite > 0 {
        return Err(CodecFault::encode(
            "JSON has no NaN or infinity; use `None` instead, or a codec such as MessagePack",
        ));
    }
    Ok(())
}

/// Decodes exactly one value.
///
/// # Errors
/// Returns `CodecFault` if the bytes are not the JSON of an `M`.
#[inline]
pub fn decode<M: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<M, CodecFault> {
    decode_to_depth(bytes, Budget::for_input(bytes.len()).depth)
}

/// Like [`decode`], with another limit on the nesting depth.
///
/// # Errors
/// Returns the errors of `decode`.
#[inline]
pub fn decode_to_depth<M: Serialize + DeserializeOwned>(
    bytes: &[u8],
    depth: usize,
) -> Result<M, CodecFault> {
    let budget = Budget { depth, ..Budget::for_input(bytes.len()) };
    numbers::decode(Syntax::Json(bytes), |attempt| read(bytes, budget, attempt))
}

/// The name of the codec.
pub(super) const NAME: &str = "json";

/// The codec for the current version of a composite.
pub(super) struct CompositeJson;

impl<M: Serialize + DeserializeOwned> Codec<M> for CompositeJson {
    const NAME: &'static str = NAME;

    fn encode(message: &M, out: &mut Vec<u8>) -> Result<(), CodecFault> {
        encode(message, out)
    }

    fn decode(bytes: &[u8]) -> Result<M, CodecFault> {
        decode(bytes)
    }
}

/// The compact format, which also records whether it has written a `null`.
struct NullWatch<'a>(&'a mut bool);

impl Formatter for NullWatch<'_> {
    #[inline]
    fn write_null<W: io::Write + ?Sized>(&mut self, out: &mut W) -> io::Result<()> {
        *self.0 = true;
        out.write_all(b"null")
    }
}

#[inline]
fn read<M: DeserializeOwned>(
    bytes: &[u8],
    budget: Budget,
    attempt: &Attempt<'_>,
) -> Result<M, Failure> {
    let mut json = serde_json::Deserializer::from_slice(bytes);
    let guard = Guard::new(budget);
    let decoded = guard.seed().deserialize(attempt.wrap(&mut json));
    let message = match guard.finish_by(decoded, syntax_error_message) {
        Ok(message) => message,
        Err(fault) => {
            return Err(Failure { fault, position: json.into_iter::<IgnoredAny>().byte_offset() });
        }
    };
    // JSON allows trailing whitespace, but no other bytes after the value.
    json.end().map_err(|error| Failure::trailing(bytes_from(bytes, &error)))?;
    Ok(message)
}

/// Returns the parser's message for a syntax error or truncated input. Other errors concern the
/// type and may quote the payload, so their messages are not used.
fn syntax_error_message(error: &serde_json::Error) -> Option<String> {
    (error.is_syntax() || error.is_eof()).then(|| error.to_string())
}

/// Returns the number of bytes from the error's position to the end of the input.
fn bytes_from(bytes: &[u8], error: &serde_json::Error) -> usize {
    let lines_before = error.line().saturating_sub(1);
    let line_start: usize =
        bytes.split_inclusive(|byte| *byte == b'\n').take(lines_before).map(<[u8]>::len).sum();
    bytes.len().saturating_sub(line_start + error.column().saturating_sub(1))
}

/// Returns whether a value is written as `null`, without serializing the whole value.
pub(super) fn is_null<T: Serialize>(value: &T) -> bool {
    let mut start = [0];
    // The buffer is too small for almost every value.
    drop(serde_json::to_writer(&mut start[..], value));
    start == *b"n"
}

/// Converts a composite of the given shape to the framed codec, whose decoder converts the parts
/// of older versions.
pub(super) fn to_framed(shape: &Shape, bytes: &[u8]) -> Result<Vec<u8>, CodecFault> {
    let mut framed = Vec::new();
    write_content(shape, bytes, &mut Writer::new(&mut framed))?;
    Ok(framed)
}

fn write_content(shape: &Shape, bytes: &[u8], out: &mut Writer<'_>) -> Result<(), CodecFault> {
    let write = |shape: &Shape, part: &RawValue, out: &mut Writer<'_>| {
        if !matches!(shape, Shape::Plain(_)) {
            out.begin_nested();
        }
        write_content(shape, part.get().as_bytes(), out)
    };
    match shape {
        Shape::Plain(manifest) => out.encoded_part((NAME, manifest), |out| {
            out.extend_from_slice(bytes);
            Ok(())
        }),
        Shape::Result(ok, err) => {
            let result: Result<&RawValue, &RawValue> = split(bytes)?;
            out.flag(result.is_err());
            match result {
                Ok(part) => write(ok, part, out),
                Err(part) => write(err, part, out),
            }
        }
        Shape::Option(shape) => {
            let option: Option<&RawValue> = split(bytes)?;
            out.flag(option.is_some());
            option.into_iter().try_for_each(|part| write(shape, part, out))
        }
        Shape::Vec(shape) => {
            let list: Vec<&RawValue> = split(bytes)?;
            out.count(list.len())?;
            list.into_iter().try_for_each(|part| write(shape, part, out))
        }
    }
}

/// Returns whether a `Result` is an `Err`, and the JSON of its part.
pub(super) fn split_result(bytes: &[u8]) -> Option<(bool, &[u8])> {
    let result: Result<&RawValue, &RawValue> = split(bytes).ok()?;
    let (Ok(part) | Err(part)) = result;
    Some((result.is_err(), part.get().as_bytes()))
}

/// Parses a container, and leaves its parts unparsed.
fn split<'a, T: serde::Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, CodecFault> {
    serde_json::from_slice(bytes).map_err(CodecFault::decode)
}
