//! MessagePack codec for tellwire messages.
//!
//! MessagePack is a compact, self-describing format with libraries in nearly every language. Choose
//! MessagePack to communicate with programs in other languages when JSON is too large or too slow.
//! Fields are encoded with their names, so a type can gain optional fields without changing its
//! manifest.
//!
//! # Interoperability
//!
//! The encoder represents Rust values as follows, and uses no extension types:
//!
//! - A struct is a map keyed by field name.
//! - An enum is the name of the variant, or a map from the name to the variant's content.
//! - `Vec<u8>` is a list of numbers, unless the type asks serde to serialize bytes.
//! - A 128-bit integer is 16 bytes in big-endian order.
//! - `Some(None)` and `Some(())` are encoded as `nil`, and therefore decode as `None`.
//! - A type with a binary form, such as a UUID or an IP address, is written in that form.
//!
//! The decoder also reads the text forms of such types, as other languages send them. A message
//! must use the same form throughout. Inside an internally tagged or untagged enum and a flattened
//! struct, serde reads an address only as text, so declare the field as a `String` there.
//!
//! A number of any width is accepted if the value fits the type. A whole float below 2⁵³ is
//! accepted for an integer, because JavaScript sends large integers as floats.
//!
//! # Size and speed
//!
//! The table compares MessagePack with the default format for a small order (2 line items) and a
//! large order (315 line items), as measured by `cargo bench --bench codecs`.
//! `docs/reference/performance.md` in the tellwire repository compares all codecs.
//!
//! | format | small | encode | decode | large | encode | decode |
//! |---|---:|---:|---:|---:|---:|---:|
//! | `MessagePack` | 159 B | 37 ns | 175 ns | 15.7 kB | 3.3 µs | 19 µs |
//! | `Bincode` | 95 B | 54 ns | 124 ns | 9.6 kB | 4.9 µs | 12 µs |
//!
//! # Example
//!
//! ```
//! use serde::{Deserialize, Serialize};
//! use tellwire_messagepack::MessagePack;
//!
//! #[derive(Serialize, Deserialize)]
//! struct AddItem {
//!     sku: String,
//! }
//!
//! tellwire::remote_messages! {
//!     pub table SHOP, codec = MessagePack;
//!     "shop.v1.AddItem" => AddItem,
//! }
//!
//! let mut bytes = Vec::new();
//! tellwire::codec::encode(&AddItem { sku: "tea".into() }, &mut bytes)?;
//! assert_eq!(bytes, b"\x81\xa3sku\xa3tea");
//! # Ok::<(), tellwire::codec::CodecError>(())
//! ```
#![forbid(unsafe_code)]

use rmp_serde::decode::Error;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use tellwire_proto::codec::numbers::{self, Attempt, Failure, Syntax};
use tellwire_proto::codec::{Codec, CodecFault, Part, guard};

/// The MessagePack codec. Struct fields are encoded with their names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MessagePack;

impl<M: Serialize + DeserializeOwned> Codec<M> for MessagePack {
    const NAME: &'static str = "messagepack";
    const PART: Option<Part<M>> = Some(Part::of_serde());

    fn encode(message: &M, out: &mut Vec<u8>) -> Result<(), CodecFault> {
        let mut serializer = rmp_serde::Serializer::new(out).with_struct_map();
        message.serialize(&mut serializer).map_err(CodecFault::encode)
    }

    fn decode(bytes: &[u8]) -> Result<M, CodecFault> {
        numbers::decode(Syntax::MessagePack, |attempt| read(bytes, attempt))
    }
}

#[inline]
fn read<M: DeserializeOwned>(bytes: &[u8], attempt: &Attempt<'_>) -> Result<M, Failure> {
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(bytes);
    let message = guard::deserialize(attempt.wrap(&mut deserializer), bytes.len());
    let message = message.map_err(|fault| {
        let (unread, _) = count_unread::<M>(bytes, attempt);
        Failure { fault, position: bytes.len() - unread }
    })?;
    // The deserializer does not expose its position, so detect trailing bytes by reading another
    // value. The read fails with `InvalidMarkerRead` only at the end of the input; anywhere else,
    // the read succeeds or fails with a different error.
    match bool::deserialize(&mut deserializer) {
        Err(Error::InvalidMarkerRead(_)) => Ok(message),
        _ => match count_unread::<IgnoredAny>(bytes, attempt) {
            (extra, Ok(_)) => Err(Failure::trailing(extra)),
            (unread, Err(fault)) => Err(Failure { fault, position: bytes.len() - unread }),
        },
    }
}

/// Decodes the input again to find the number of unread bytes after the first value, or after the
/// position of the error. Returns the count and the decoding result.
fn count_unread<M: DeserializeOwned>(
    bytes: &[u8],
    attempt: &Attempt<'_>,
) -> (usize, Result<M, CodecFault>) {
    let mut deserializer = rmp_serde::Deserializer::new(bytes);
    let message = guard::deserialize(attempt.wrap(&mut deserializer), bytes.len());
    (deserializer.get_ref().len(), message)
}
