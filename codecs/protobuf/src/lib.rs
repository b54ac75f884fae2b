//! Protocol Buffers codec for tellwire messages.
//!
//! Choose Protocol Buffers when a `.proto` file is the contract with other languages. Messages are
//! prost 0.14 types, either generated from a `.proto` file by your build or derived in Rust.
//! Neither this crate nor tellwire needs `protoc`. Fields can be added and removed according to the
//! Protocol Buffers rules without changing the manifest.
//!
//! # Integers
//!
//! An integer that does not fit a 32-bit field is refused, whereas other implementations truncate
//! it. The format does not record whether the writer's field was `int64`, `uint64` or `sint64`, so
//! a change between those types still changes values.
//!
//! The check encodes a message again if the message may hold a large integer. If the result differs
//! from the input, the check examines each distinct field path, and refuses a message that has
//! hundreds of them at a depth of 20 or more.
//!
//! # Protection against malicious input
//!
//! * Nesting deeper than 100 levels fails with [`CodecFault::TooDeep`], in both known and unknown
//!   fields. Do not enable prost's `no-recursion-limit` feature, which removes the limit. Any crate
//!   in a build can enable the feature.
//! * The length of a string or byte field is checked against the input before the data is copied.
//!   No memory is reserved on the basis of a claimed length.
//! * Every element consumes at least one byte of input, and a nested message consumes at least two.
//!   In memory, an element has the size of its Rust type, so a list of empty messages allocates
//!   that size for every two bytes of input. Keep the messages in `repeated` fields small, or box
//!   their large fields.
//!
//! The format does not mark the end of a message. A message truncated between two fields decodes as
//! a shorter message. Trailing bytes are parsed as further fields, and unknown fields are ignored.
//! The length prefix of a tellwire frame protects against both cases.
//!
//! # Size and speed
//!
//! The table compares Protocol Buffers with the default format for a small order (2 line items) and
//! a large order (315 line items), as measured by `cargo bench --bench codecs`.
//! `docs/reference/performance.md` in the tellwire repository compares all codecs. The decode times
//! exclude the [check of integers](#integers), which usually adds the time to encode.
//!
//! | format | small | encode | decode | large | encode | decode |
//! |---|---:|---:|---:|---:|---:|---:|
//! | `Protobuf` | 94 B | 34 ns | 121 ns | 11.2 kB | 4.3 µs | 15 µs |
//! | `Bincode` | 95 B | 54 ns | 124 ns | 9.6 kB | 4.9 µs | 12 µs |
//!
//! # Example
//!
//! ```
//! use tellwire_protobuf::Protobuf;
//!
//! #[derive(Clone, PartialEq, prost::Message)]
//! struct AddItem {
//!     #[prost(string, tag = "1")]
//!     sku: String,
//! }
//!
//! tellwire::remote_messages! {
//!     pub table SHOP, codec = Protobuf;
//!     "shop.v1.AddItem" => AddItem,
//! }
//!
//! let mut bytes = Vec::new();
//! tellwire::codec::encode(&AddItem { sku: "tea".into() }, &mut bytes)?;
//! assert_eq!(bytes, b"\x0a\x03tea");
//! # Ok::<(), tellwire::codec::CodecError>(())
//! ```
#![forbid(unsafe_code)]

mod widths;

use prost::{DecodeError, Message};
use tellwire_proto::codec::{Codec, CodecFault};

/// The Protocol Buffers codec, for prost messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Protobuf;

impl Protobuf {
    /// The maximum nesting depth of messages and groups. The limit is fixed by prost.
    pub const MAX_DEPTH: usize = 100;
}

impl<M: Message + Default> Codec<M> for Protobuf {
    const NAME: &'static str = "protobuf";

    fn encode(message: &M, out: &mut Vec<u8>) -> Result<(), CodecFault> {
        message.encode(out).map_err(CodecFault::encode)
    }

    fn decode(bytes: &[u8]) -> Result<M, CodecFault> {
        let mut remaining = bytes;
        let message = M::decode(&mut remaining)
            .map_err(|error| to_fault(&error).at_byte(bytes.len() - remaining.len()))?;
        widths::check(&message, bytes)?;
        Ok(message)
    }
}

/// Converts a prost error into a `CodecFault`. prost keeps the error kind private, so excessive
/// nesting can be detected only from the error text.
fn to_fault(error: &DecodeError) -> CodecFault {
    if error.to_string().ends_with("recursion limit reached") {
        return CodecFault::TooDeep { limit: Protobuf::MAX_DEPTH };
    }
    CodecFault::Decode(describe_error(&format!("{error:?}")))
}

/// Extracts the error kind and the field path from the `Debug` output of a prost error.
///
/// The `Display` output may quote the payload. In the `Debug` output, such as `DecodeError {
/// description: InvalidString, stack: [("Order", "id")] }`, prost's error kind and the program's
/// field names can be separated from any payload data.
fn describe_error(error: &str) -> String {
    let (head, fields) = error.rsplit_once(", stack: [").unwrap_or_default();
    let kind = head.rsplit_once("description: ").map_or("", |(_, kind)| kind);
    let kind = kind.split(|letter: char| !letter.is_ascii_alphanumeric()).next();
    let kind = kind.filter(|kind| !kind.is_empty()).unwrap_or("invalid data");
    let names: Vec<_> = fields.split('"').skip(1).step_by(2).collect();
    let fields: Vec<_> = names.chunks(2).map(|field| field.join(".")).collect();
    if fields.is_empty() { kind.to_owned() } else { format!("{kind} in {}", fields.join(", ")) }
}
