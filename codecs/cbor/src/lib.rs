//! CBOR codec for tellwire messages.
//!
//! CBOR (RFC 8949) is a self-describing binary format with libraries in most languages. Choose CBOR
//! when the wire format must be a formal standard. Fields are encoded with their names, so a type
//! can gain optional fields without changing its manifest.
//!
//! # Interoperability
//!
//! The encoder represents Rust values as follows:
//!
//! - A struct is a map keyed by field name.
//! - An enum is the name of the variant, or a map from the name to the variant's content.
//! - `()` is an empty list.
//! - `Vec<u8>` is a list of numbers, unless the type asks serde to serialize bytes.
//! - An integer beyond 64 bits is a bignum.
//! - `Some(None)` is encoded as `null`, and therefore decodes as `None`.
//!
//! The decoder accepts numbers of any width if the value fits the type; lists, maps and text of
//! definite or indefinite length; and `undefined` in place of `null`. The only supported tags are
//! bignums.
//!
//! An integer is accepted for a float, and is rounded to the nearest float if necessary. A float is
//! accepted for an integer if the value is a whole number below 2⁵³, because JavaScript sends large
//! integers as floats. A type with a binary form, such as a UUID, is also read from its text form.
//!
//! # Size and speed
//!
//! The table compares CBOR with the default format for a small order (2 line items) and a large
//! order (315 line items), as measured by `cargo bench --bench codecs`.
//! `docs/reference/performance.md` in the tellwire repository compares all codecs.
//!
//! | format | small | encode | decode | large | encode | decode |
//! |---|---:|---:|---:|---:|---:|---:|
//! | `Cbor` | 159 B | 132 ns | 185 ns | 15.8 kB | 12.0 µs | 19 µs |
//! | `Bincode` | 95 B | 54 ns | 124 ns | 9.6 kB | 4.9 µs | 12 µs |
//!
//! # Example
//!
//! ```
//! use serde::{Deserialize, Serialize};
//! use tellwire_cbor::Cbor;
//!
//! #[derive(Serialize, Deserialize)]
//! struct AddItem {
//!     sku: String,
//! }
//!
//! tellwire::remote_messages! {
//!     pub table SHOP, codec = Cbor;
//!     "shop.v1.AddItem" => AddItem,
//! }
//!
//! let mut bytes = Vec::new();
//! tellwire::codec::encode(&AddItem { sku: "tea".into() }, &mut bytes)?;
//! assert_eq!(bytes, b"\xa1\x63sku\x63tea");
//! # Ok::<(), tellwire::codec::CodecError>(())
//! ```
#![forbid(unsafe_code)]

mod reader;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tellwire_proto::codec::numbers::{self, Failure, Syntax};
use tellwire_proto::codec::{Codec, CodecFault, Part, guard};

use crate::reader::Reader;

/// The CBOR codec. Struct fields are encoded with their names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cbor;

impl<M: Serialize + DeserializeOwned> Codec<M> for Cbor {
    const NAME: &'static str = "cbor";
    const PART: Option<Part<M>> = Some(Part::of_serde());

    fn encode(message: &M, out: &mut Vec<u8>) -> Result<(), CodecFault> {
        message.serialize(&mut minicbor_serde::Serializer::new(out)).map_err(CodecFault::encode)
    }

    fn decode(bytes: &[u8]) -> Result<M, CodecFault> {
        numbers::decode(Syntax::Cbor, |attempt| {
            let mut reader = Reader::new(bytes);
            let decoded = guard::deserialize(attempt.wrap(&mut reader), bytes.len());
            let position = reader.position();
            let message = decoded.map_err(|fault| Failure { fault, position })?;
            if position < bytes.len() {
                return Err(Failure::trailing(bytes.len() - position));
            }
            Ok(message)
        })
    }
}
