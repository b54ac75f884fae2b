//! JSON conversion of replies with primitive types, which every node knows.

use serde::Serialize;
use serde::de::IgnoredAny;

use crate::codec::{Bincode, Codec, RemoteMessage, json};
use crate::node::{Encoded, TypedPath};
use crate::path::ActorPath;

macro_rules! decode_primitive {
    ($reply:ident: $($type:ty),* => $print:expr) => {
        $(if $reply.wire_name == format!("{}:{}", <Bincode as Codec<$type>>::NAME, <$type>::MANIFEST) {
            let value: $type = <Bincode as Codec<$type>>::decode(&$reply.payload).ok()?;
            return $print(&value);
        })*
    };
}

impl Encoded {
    /// Returns the message as JSON text, if the message is encoded as JSON or is a primitive value:
    /// a number, a `bool`, a `String`, a path or `()`. A float that is not finite becomes the
    /// string `"NaN"`, `"inf"` or `"-inf"`.
    ///
    /// Returns `None` for any other message, or if the payload cannot be decoded.
    #[must_use]
    pub fn to_json(&self) -> Option<String> {
        if self.wire_name.starts_with("json:") {
            // The text is kept, because parsing would round large numbers and reorder fields.
            let text = String::from_utf8(self.payload.clone()).ok();
            return text.filter(|text| serde_json::from_str::<IgnoredAny>(text).is_ok());
        }
        decode_primitive!(self: (), bool, i8, i16, i32, i64, u8, u16, u32, u64, String => print);
        decode_primitive!(self: ActorPath, TypedPath<()> => print);
        decode_primitive!(self: f32, f64 => print_float);
        None
    }
}

fn print(value: &impl Serialize) -> Option<String> {
    let mut text = Vec::new();
    json::encode(value, &mut text).ok()?;
    String::from_utf8(text).ok()
}

fn print_float(float: &(impl Serialize + ToString)) -> Option<String> {
    print(float).or_else(|| print(&float.to_string()))
}

/// Encodes JSON as the primitive type with this wire name. Returns `None` for any other type.
#[cfg(feature = "entities")]
pub(super) fn encode_primitive(
    wire_name: &str,
    text: &str,
) -> Result<Option<Vec<u8>>, crate::codec::CodecFault> {
    macro_rules! encode {
        ($($type:ty),*) => {
            $(if wire_name == crate::format::wire_name(&crate::format::of::<$type>()) {
                let mut bytes = Vec::new();
                let done = crate::codec::encode::<$type>(&json::decode(text.as_bytes())?, &mut bytes);
                return Ok(done.ok().map(|()| bytes));
            })*
        };
    }
    encode!((), bool, i8, i16, i32, i64, u8, u16, u32, u64, f32, f64, String);
    encode!(ActorPath, TypedPath<()>);
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_and_primitive_replies_convert_to_json() {
        let reply = |wire_name: &str, payload: &[u8]| {
            Encoded { wire_name: wire_name.to_owned(), payload: payload.to_vec() }.to_json()
        };
        assert_eq!(reply("json:a.v1.A", br#"{"b":1}"#), Some(r#"{"b":1}"#.into()));
        assert_eq!(reply("bincode:tellwire.v1.String", b"\x02ok"), Some(r#""ok""#.into()));
        assert_eq!(reply("bincode:tellwire.v1.unit", b""), Some("null".into()));
        assert_eq!(reply("bincode:a.v1.A", b"\x01"), None);
    }
}
