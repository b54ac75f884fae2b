//! JSON conversion of replies with primitive types, which every node knows.

use serde_json::Value;

use crate::codec::{Bincode, Codec, RemoteMessage};
use crate::node::Encoded;

macro_rules! decode_primitive {
    ($reply:ident: $($type:ty),*) => {
        $(if $reply.wire_name == format!("{}:{}", <Bincode as Codec<$type>>::NAME, <$type>::MANIFEST) {
            let value: $type = <Bincode as Codec<$type>>::decode(&$reply.payload).ok()?;
            return serde_json::to_value(value).ok();
        })*
    };
}

impl Encoded {
    /// Returns the message as JSON, if the message is encoded as JSON or is a primitive value: a
    /// number, a `bool`, a `String` or `()`.
    ///
    /// Returns `None` for any other message, or if the payload cannot be decoded.
    #[must_use]
    pub fn to_json(&self) -> Option<Value> {
        if self.wire_name.starts_with("json:") {
            return serde_json::from_slice(&self.payload).ok();
        }
        decode_primitive!(self: (), bool, i8, i16, i32, i64, u8, u16, u32, u64, f32, f64, String);
        None
    }
}

/// Encodes JSON as the primitive type with this wire name. Returns `None` for any other type.
#[cfg(feature = "entities")]
pub(super) fn encode_primitive(wire_name: &str, json: &str) -> serde_json::Result<Option<Vec<u8>>> {
    macro_rules! encode {
        ($($type:ty),*) => {
            $(if wire_name == crate::format::wire_name(&crate::format::of::<$type>()) {
                let mut bytes = Vec::new();
                let done = crate::codec::encode::<$type>(&serde_json::from_str(json)?, &mut bytes);
                return Ok(done.ok().map(|()| bytes));
            })*
        };
    }
    encode!((), bool, i8, i16, i32, i64, u8, u16, u32, u64, f32, f64, String);
    Ok(None)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn json_and_primitive_replies_convert_to_json() {
        let reply = |wire_name: &str, payload: &[u8]| {
            Encoded { wire_name: wire_name.to_owned(), payload: payload.to_vec() }.to_json()
        };
        assert_eq!(reply("json:a.v1.A", br#"{"b":1}"#), Some(json!({"b": 1})));
        assert_eq!(reply("bincode:tellwire.v1.String", b"\x02ok"), Some(json!("ok")));
        assert_eq!(reply("bincode:tellwire.v1.unit", b""), Some(Value::Null));
        assert_eq!(reply("bincode:a.v1.A", b"\x01"), None);
    }
}
