//! JSON codec for tellwire messages.
//!
//! JSON is readable in a packet capture and supported by every language, but is twice as large as
//! the default format and about three times as slow. The decoder ignores unknown fields, so a type
//! can gain optional fields without changing its manifest. A node refuses a message that has an
//! unknown field and lacks another, because the field may have been renamed.
//!
//! JSON cannot represent NaN or infinity, so a message with such a value is refused. All other
//! numbers round-trip exactly. A whole float below 2⁵³ is accepted for an integer.
//!
//! # Size and speed
//!
//! The table compares JSON with the default format for a small order (2 line items) and a large
//! order (315 line items), as measured by `cargo bench --bench codecs`.
//! `docs/reference/performance.md` in the tellwire repository compares all codecs.
//!
//! | format | small | encode | decode | large | encode | decode |
//! |---|---:|---:|---:|---:|---:|---:|
//! | `Json` | 179 B | 143 ns | 344 ns | 20.2 kB | 17.3 µs | 40 µs |
//! | `Bincode` | 95 B | 54 ns | 124 ns | 9.6 kB | 4.9 µs | 12 µs |
//!
//! # Example
//!
//! ```
//! use serde::{Deserialize, Serialize};
//! use tellwire_json::Json;
//!
//! #[derive(Serialize, Deserialize)]
//! struct AddItem {
//!     sku: String,
//! }
//!
//! tellwire::remote_messages! {
//!     pub table SHOP, codec = Json;
//!     "shop.v1.AddItem" => AddItem,
//! }
//!
//! let mut bytes = Vec::new();
//! tellwire::codec::encode(&AddItem { sku: "tea".into() }, &mut bytes)?;
//! assert_eq!(bytes, br#"{"sku":"tea"}"#);
//! # Ok::<(), tellwire::codec::CodecError>(())
//! ```
#![forbid(unsafe_code)]

use serde::Serialize;
use serde::de::DeserializeOwned;
// The dependency enables the exact parsing of floats.
use serde_json as _;
use tellwire_proto::codec::{Codec, CodecFault, Part, json};

/// The JSON codec. The output is compact, without whitespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Json;

impl<M: Serialize + DeserializeOwned> Codec<M> for Json {
    const NAME: &'static str = "json";
    const PART: Option<Part<M>> = Some(Part::of_serde());

    fn encode(message: &M, out: &mut Vec<u8>) -> Result<(), CodecFault> {
        json::encode(message, out)
    }

    fn decode(bytes: &[u8]) -> Result<M, CodecFault> {
        json::decode_to_depth(bytes, MAX_DEPTH)
    }
}

/// The maximum nesting depth. The value is below the parser's own limit of 128, so that the guard
/// fails first and the error reports the limit.
const MAX_DEPTH: usize = 120;
