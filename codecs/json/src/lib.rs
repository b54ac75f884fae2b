//! JSON codec for tellwire messages.
//!
//! JSON is readable in a packet capture and supported by every language, but is twice as large as
//! the default format and about three times as slow. The decoder ignores unknown fields, so a type
//! can gain optional fields without changing its manifest.
//!
//! JSON cannot represent NaN or infinity. Such values are encoded as `null`, which fails to decode
//! as a number. All other numbers round-trip exactly.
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
use serde::de::{DeserializeOwned, DeserializeSeed, IgnoredAny};
use tellwire_proto::codec::guard::{Budget, Guard};
use tellwire_proto::codec::{Codec, CodecFault, Part};

/// The JSON codec. The output is compact, without whitespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Json;

impl<M: Serialize + DeserializeOwned> Codec<M> for Json {
    const NAME: &'static str = "json";
    const PART: Option<Part<M>> = Some(Part::of_serde());

    fn encode(message: &M, out: &mut Vec<u8>) -> Result<(), CodecFault> {
        serde_json::to_writer(out, message).map_err(CodecFault::encode)
    }

    fn decode(bytes: &[u8]) -> Result<M, CodecFault> {
        let mut deserializer = serde_json::Deserializer::from_slice(bytes);
        let guard = Guard::new(budget(bytes.len()));
        let decoded = guard.seed().deserialize(&mut deserializer);
        let message = match guard.finish_by(decoded, syntax_error_message) {
            Ok(message) => message,
            Err(fault) => {
                let position = deserializer.into_iter::<IgnoredAny>().byte_offset();
                return Err(fault.at_byte(position));
            }
        };
        // JSON allows trailing whitespace, but no other bytes after the value.
        deserializer
            .end()
            .map_err(|error| CodecFault::Trailing { extra: bytes_from(bytes, &error) })?;
        Ok(message)
    }
}

/// Returns the parser's message for a syntax error or truncated input. Other errors concern the
/// type and may quote the payload, so their messages are not used.
fn syntax_error_message(error: &serde_json::Error) -> Option<String> {
    (error.is_syntax() || error.is_eof()).then(|| error.to_string())
}

fn budget(input_len: usize) -> Budget {
    let mut budget = Budget::for_input(input_len);
    budget.depth = MAX_DEPTH;
    budget
}

/// Returns the number of bytes from the error's position to the end of the input.
fn bytes_from(bytes: &[u8], error: &serde_json::Error) -> usize {
    let lines_before = error.line().saturating_sub(1);
    let line_start: usize =
        bytes.split_inclusive(|byte| *byte == b'\n').take(lines_before).map(<[u8]>::len).sum();
    bytes.len().saturating_sub(line_start + error.column().saturating_sub(1))
}

/// The maximum nesting depth. The value is below the parser's own limit of 128, so that the guard
/// fails first and the error reports the limit.
const MAX_DEPTH: usize = 120;
