//! Composites in serde's standard JSON representation. Untyped callers receive this form, and
//! stores use it if all parts are JSON or built in.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::framed::Writer;
use super::shape::Shape;
use super::{Codec, CodecFault, guard};

/// The name of the codec.
pub(super) const NAME: &str = "json";

/// The codec for the current version of a composite.
pub(super) struct CompositeJson;

impl<M: Serialize + DeserializeOwned> Codec<M> for CompositeJson {
    const NAME: &'static str = NAME;

    fn encode(message: &M, out: &mut Vec<u8>) -> Result<(), CodecFault> {
        serde_json::to_writer(out, message).map_err(CodecFault::encode)
    }

    fn decode(bytes: &[u8]) -> Result<M, CodecFault> {
        decode(bytes)
    }
}

pub(super) fn decode<M: DeserializeOwned>(bytes: &[u8]) -> Result<M, CodecFault> {
    let mut json = serde_json::Deserializer::from_slice(bytes);
    let message = guard::deserialize(&mut json, bytes.len())?;
    json.end().map_err(CodecFault::decode)?;
    Ok(message)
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

/// Parses a container, and leaves its parts unparsed.
fn split<'a, T: serde::Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, CodecFault> {
    serde_json::from_slice(bytes).map_err(CodecFault::decode)
}
