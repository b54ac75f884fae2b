//! Postcard codec for tellwire messages.
//!
//! Like the default format, postcard uses variable-length integers and encodes fields in order,
//! without names. Unlike bincode, postcard is maintained, and it is slightly faster. Choose
//! postcard when the format needs a written specification and a maintainer, or when the peer is an
//! embedded device. Few libraries exist for other languages.
//!
//! The format is not self-describing. The order and types of the fields define the schema, so a
//! changed type needs a new manifest. Nodes compare the layouts of their types, and refuse a
//! message whose fields or variants have moved. A node does not start if it cannot trace the whole
//! layout of a type. The serde attributes `flatten`, `tag`, `untagged` and `skip_serializing_if`
//! are not supported.
//!
//! # Size and speed
//!
//! The table compares postcard with the default format for a small order (2 line items) and a large
//! order (315 line items), as measured by `cargo bench --bench codecs`.
//! `docs/reference/performance.md` in the tellwire repository compares all codecs.
//!
//! | format | small | encode | decode | large | encode | decode |
//! |---|---:|---:|---:|---:|---:|---:|
//! | `Postcard` | 93 B | 40 ns | 95 ns | 9.7 kB | 3.8 µs | 10 µs |
//! | `Bincode` | 95 B | 54 ns | 124 ns | 9.6 kB | 4.9 µs | 12 µs |
//!
//! # Example
//!
//! ```
//! use serde::{Deserialize, Serialize};
//! use tellwire_postcard::Postcard;
//!
//! #[derive(Serialize, Deserialize)]
//! struct AddItem {
//!     sku: String,
//!     pieces: u32,
//! }
//!
//! tellwire::remote_messages! {
//!     pub table SHOP, codec = Postcard;
//!     "shop.v1.AddItem" => AddItem,
//! }
//!
//! let mut bytes = Vec::new();
//! tellwire::codec::encode(&AddItem { sku: "tea".into(), pieces: 300 }, &mut bytes)?;
//! assert_eq!(bytes, b"\x03tea\xac\x02");
//! # Ok::<(), tellwire::codec::CodecError>(())
//! ```
#![forbid(unsafe_code)]

mod omissions;

use postcard::ser_flavors::Flavor;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tellwire_proto::codec::format::{Traceable, Traced};
use tellwire_proto::codec::{Bincode, Codec, CodecFault, Part, guard};

use self::omissions::Watched;

/// The codec for version 1 of the postcard format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Postcard;

impl<M: Serialize + DeserializeOwned> Codec<M> for Postcard {
    const NAME: &'static str = "postcard";
    const PART: Option<Part<M>> = Some(Part::of_serde());
    // Both codecs arrange a type's fields and variants in the same way.
    const LAYOUT: Option<Traceable> = <Bincode as Codec<M>>::LAYOUT;

    fn encode(message: &M, out: &mut Vec<u8>) -> Result<(), CodecFault> {
        postcard::serialize_with_flavor(&Watched(message), AppendWriter(out))
            .map_err(CodecFault::encode)
    }

    // A value that departs from its layout in bincode does so in postcard too.
    fn encode_checked(message: &M, out: &mut Vec<u8>, traced: &Traced) -> Result<(), CodecFault> {
        let start = out.len();
        Bincode::encode_checked(message, out, traced)?;
        out.truncate(start);
        Self::encode(message, out)
    }

    // Without inlining, the decoded message is moved two more times on the way to the caller. For a
    // short message, the moves cost a fifth of the decoding time.
    #[inline]
    fn decode(bytes: &[u8]) -> Result<M, CodecFault> {
        let mut deserializer = postcard::Deserializer::from_bytes(bytes);
        let decoded = guard::deserialize(&mut deserializer, bytes.len());
        let remaining = deserializer.finalize().map_or(0, <[u8]>::len);
        let message = decoded.map_err(|fault| fault.at_byte(bytes.len() - remaining))?;
        if remaining > 0 {
            return Err(CodecFault::Trailing { extra: remaining });
        }
        Ok(message)
    }
}

/// A writer that appends to a buffer.
struct AppendWriter<'a>(&'a mut Vec<u8>);

impl Flavor for AppendWriter<'_> {
    type Output = ();

    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.0.push(byte);
        Ok(())
    }

    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn finalize(self) -> postcard::Result<()> {
        Ok(())
    }
}
