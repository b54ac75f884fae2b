//! Wire format: frames, frame headers and the string dictionary.
//!
//! This page specifies protocol version 1, and the golden bytes in `tests/protocol/wire_format.rs`
//! pin the format. The module belongs to layer 1: it performs no I/O, imports nothing else from the
//! crate, and does not interpret frame bodies. Higher layers define the contents of control, gossip
//! and hello bodies.
//!
//! Applications never need the items of this module, so the items are hidden from this page.
//!
//! All integers are big-endian. A `text` field is 1 to 512 bytes of UTF-8.
//!
//! # Frame
//!
//! ```text
//!  0        4      5                4 + length
//!  +--------+------+------------------+
//!  | length | kind | body             |
//!  | u32    | u8   | length - 1 bytes |
//!  +--------+------+------------------+
//! ```
//!
//! `length` counts the kind and the body, and ranges from 1 to the reader's limit. A reader rejects
//! a length of 0 or above its limit before allocating memory. The reader must then close the link,
//! because the start of the next frame is unknown.
//!
//! | kind | name    | body                                         | sent             |
//! |-----:|---------|----------------------------------------------|------------------|
//! |    1 | HELLO   | magic and versions, then opaque              | dialler, first   |
//! |    2 | CONTROL | opaque                                       | any time         |
//! |    3 | GOSSIP  | opaque                                       | any time         |
//! |    4 | TELL    | header, then payload                         | any time         |
//! |    5 | REPLY   | header, then payload                         | any time         |
//! |    6 | DEFINE  | a dictionary id and its text                 | before first use |
//! |    7 | CHUNK   | header, then a piece of another frame's body | any time         |
//! |    8 | FAILURE | an actor's error message for an ask          | any time         |
//! |    9 | LAST    | the final receive count, as u64              | before closing   |
//! |   10 | PROOF   | opaque                                       | in the handshake |
//! |   11 | PACKS   | empty                                        | once             |
//! |   12 | PACKED  | a compressed batch of frames                 | after a PACKS    |
//! |   13 | BULK    | a byte count, as u32                         | any time         |
//!
//! A reader counts and skips frames of unknown kinds.
//!
//! # HELLO
//!
//! ```text
//!  +-----------+-----+-----+----------------+
//!  | "T W R 1" | min | max | opaque         |
//!  | 4 bytes   | u8  | u8  | rest           |
//!  +-----------+-----+-----+----------------+
//! ```
//!
//! `min..=max` is the range of protocol versions that the sender supports, with `1 <= min <= max`.
//! This layout and the enclosing frame are the same in every protocol version.
//!
//! # TELL
//!
//! ```text
//!  +-------+--------+----------+----------+-------------+------------+---------+
//!  | flags | target | manifest | sender   | correlation | extensions | payload |
//!  | u8    | TextRef| TextRef  | TextRef  | u64         | see below  | rest    |
//!  +-------+--------+----------+----------+-------------+------------+---------+
//!                               if SENDER   if ASK        if EXT
//!
//!  flags:  bit 0 SENDER   bit 1 ASK   bit 2 EXT   bits 3-7 zero
//! ```
//!
//! # REPLY
//!
//! ```text
//!  +-------+-------------+----------+------------+---------+
//!  | flags | correlation | manifest | extensions | payload |
//!  | u8    | u64         | TextRef  | see below  | rest    |
//!  +-------+-------------+----------+------------+---------+
//!                                     if EXT
//!
//!  flags:  bit 2 EXT   other bits zero
//! ```
//!
//! # TextRef
//!
//! ```text
//!  +------------+              +--------+--------+---------------+
//!  | 1 ..= 1024 |      or      | 0      | length | text          |
//!  | u16        |              | u16    | u16    | 1..=512 bytes |
//!  +------------+              +--------+--------+---------------+
//!   id in the dictionary        literal
//! ```
//!
//! # Extensions
//!
//! ```text
//!  +-------+----+--------+-------+----+--------+-------+ ...
//!  | bytes | id | length | value | id | length | value |
//!  | u16   | u8 | u16    |       | u8 | u16    |       |
//!  +-------+----+--------+-------+----+--------+-------+ ...
//! ```
//!
//! `bytes` is the exact total size of the records that follow. Readers skip unknown ids, so an
//! extension may carry only information that a receiver can do without.
//!
//! # DEFINE
//!
//! ```text
//!  +-----+---------------+
//!  | id  | text          |
//!  | u16 | 1..=512 bytes |
//!  +-----+---------------+
//! ```
//!
//! The sender binds `id`, from 1 to 1024, to `text` for this direction of this link. The definition
//! may arrive at any time before its first use. Repeating a definition is harmless, but binding an
//! id to a different text is an error. A dictionary holds at most 1024 entries and 64 KiB of text;
//! any text that does not fit is sent as a literal.
//!
//! # CHUNK
//!
//! ```text
//!  +---------+-------+-------+------+-------+
//!  | message | flags | total | kind | bytes |
//!  | u32     | u8    | u32   | u8   | rest  |
//!  +---------+-------+-------+------+-------+
//!                     if FIRST
//!
//!  flags:  bit 0 FIRST   bit 1 LAST   bits 2-7 zero
//! ```
//!
//! The `bytes` of all chunks with the same `message` number, concatenated in order, form the body
//! of a frame of `kind`, which is TELL or REPLY. `total` is the size of this body. Frames of other
//! kinds may appear between the chunks of a message, but chunks of another message may not. Every
//! chunk carries at least one byte of the message, and the first chunk carries the whole message
//! header. The message takes effect with its last chunk; if the link closes earlier, no part of the
//! message is delivered.
//!
//! A reader rejects a `total` above its limit before buffering any data, and closes the link if a
//! chunk violates these rules.
//!
//! # FAILURE
//!
//! ```text
//!  +-------------+-----------------+
//!  | correlation | text            |
//!  | u64         | 0..=1024 bytes  |
//!  +-------------+-----------------+
//! ```
//!
//! A FAILURE frame ends an ask. For readers that do not know this kind, a CONTROL frame follows and
//! ends the same ask without a text.
//!
//! # BULK
//!
//! BULK frames are used on links that have a second stream in each direction, which also carries
//! frames. The given number of bytes from the second stream takes effect at the position of the
//! BULK frame, before the following frames of the first stream. Only later CONTROL, GOSSIP and
//! FAILURE frames may overtake these bytes. A count of 0 announces that the sender reads its second
//! stream; no data is sent on the second stream before this announcement.
//!
//! # Versions and upgrades
//!
//! * Both sides use the highest version contained in both HELLO ranges. If there is no such
//!   version, they close the link.
//! * A release supports its own version and the previous version, which allows rolling upgrades.
//! * A new extension id, or a new frame kind that older readers can skip, does not require a new
//!   version.
//! * A new flag, a moved field or a changed meaning of a field requires a new version. Within a
//!   version, reserved flags are an error and are never ignored.
//! * The numbers of kinds, flags and extensions are never reused.
//!
//! # Example
//!
//! A TELL with the payload `hi`, using literals for the target and the manifest:
//!
//! ```
//! let frame = [
//!     &[0, 0, 0, 42][..], // the length of the rest of the frame
//!     &[4, 0],            // kind TELL, no flags
//!     &[0, 0, 0, 10],     // the target is a literal of 10 bytes
//!     b"/user/echo",
//!     &[0, 0, 0, 20], // the manifest is a literal of 20 bytes
//!     b"bincode:echo.v1.Ping",
//!     b"hi",
//! ]
//! .concat();
//! # use tellwire::wire::{FrameKind, TellHeader, TextRef, split_frame};
//! # let (raw, rest) = split_frame(&frame).unwrap();
//! # let manifest = TextRef::Literal("bincode:echo.v1.Ping");
//! # let header = TellHeader::new(TextRef::Literal("/user/echo"), manifest);
//! # assert_eq!((raw.kind, rest), (FrameKind::TELL, &[][..]));
//! # assert_eq!(TellHeader::parse(raw.body)?, (header, &b"hi"[..]));
//! # Ok::<(), tellwire::wire::FrameError>(())
//! ```
#![warn(clippy::indexing_slicing)]

mod decoder;
mod dictionary;
mod encoder;
mod header;
mod plain_tells;
mod text_ids;

#[doc(hidden)]
pub use decoder::{FrameDecoder, RawFrame, split_frame};
#[doc(hidden)]
pub use dictionary::{Define, Definitions, Dictionary, TextId, TextRef};
#[doc(hidden)]
pub use encoder::{FrameMark, abandon, begin, finish};
#[doc(hidden)]
pub use header::{
    ChunkHeader, ChunkStart, Extensions, Failure, HelloPrefix, ReplyHeader, TellHeader,
};
#[doc(hidden)]
pub use plain_tells::PlainTells;

/// The kind of a frame, which determines the meaning of the body. Unknown kinds are passed to the
/// caller unchanged.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct FrameKind(pub u8);

impl FrameKind {
    /// The first frame of a link: the magic bytes, the supported versions and the handshake data.
    pub const HELLO: Self = Self(1);
    /// A control message of the association.
    pub const CONTROL: Self = Self(2);
    /// A message of the membership protocol.
    pub const GOSSIP: Self = Self(3);
    /// A tell or ask addressed to an actor path.
    pub const TELL: Self = Self(4);
    /// The reply to an ask.
    pub const REPLY: Self = Self(5);
    /// The definition of a dictionary id.
    pub const DEFINE: Self = Self(6);
    /// A piece of a frame that is too large to send at once.
    pub const CHUNK: Self = Self(7);
    /// The failure of an ask, with the actor's error message.
    pub const FAILURE: Self = Self(8);
    /// The final receive count of a stopping node, which refuses all messages beyond the count.
    pub const LAST: Self = Self(9);
    /// A challenge or proof of the shared secret exchange.
    pub const PROOF: Self = Self(10);
    /// The announcement that the sender accepts compressed frames.
    pub const PACKS: Self = Self(11);
    /// A compressed batch of frames.
    pub const PACKED: Self = Self(12);
    /// The position at which frames from the link's second stream take effect.
    pub const BULK: Self = Self(13);
    /// A message of the failover protocol. Sent only to members that have announced support.
    pub const ROSTER: Self = Self(14);
    /// The notice that the caller of an ask has stopped waiting.
    pub const CANCEL: Self = Self(15);
    /// The format of the messages that use a wire name, including the sender's layout.
    pub const DESCRIBE: Self = Self(16);
    /// A message about possible successors of the cluster. Sent only to members that have announced
    /// support.
    pub const SUCCESSION: Self = Self(17);
}

/// A violation of the wire format.
///
/// A decoding error is the peer's fault, and the same bytes always fail again. Do not retry unless
/// the variant says otherwise. A decoder or dictionary is unchanged after an error.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FrameError {
    /// The peer sent a frame of length 0, which cannot hold a kind. Close the link.
    #[error("frame of length 0")]
    ZeroLength,
    /// A frame exceeds the size limit. When decoding, the peer is at fault and the link must be
    /// closed. When encoding, the caller may retry with a smaller message.
    #[error("{}", too_large_message(*length, *limit))]
    TooLarge {
        /// The length of the frame's kind and body, in bytes.
        length: usize,
        /// The maximum allowed length, in bytes.
        limit: usize,
    },
    /// The peer sent a body that ends in the middle of a field.
    #[error("frame body is truncated in {what}")]
    Truncated {
        /// The name of the truncated field.
        what: &'static str,
    },
    /// The peer set a flag that is unknown to this version.
    #[error("reserved flags {flags:#010b} are set")]
    ReservedFlags {
        /// The reserved bits that were set.
        flags: u8,
    },
    /// The peer sent a string that is not valid UTF-8.
    #[error("{what} is not valid UTF-8")]
    NotUtf8 {
        /// The name of the invalid field.
        what: &'static str,
    },
    /// A string from the peer or the caller is empty or longer than `TEXT_LIMIT`.
    #[error("invalid text length of {len} bytes; expected 1 to {TEXT_LIMIT}")]
    TextLength {
        /// The length of the string, in bytes.
        len: usize,
    },
    /// The peer sent a dictionary id that is 0 or above `DICTIONARY_ENTRIES`.
    #[error("text id {id} is out of range; expected 1 to {DICTIONARY_ENTRIES}")]
    IdOutOfRange {
        /// The invalid id.
        id: u16,
    },
    /// The peer used a dictionary id before defining the id.
    #[error("text id {id} is not defined")]
    UnknownId {
        /// The undefined id.
        id: u16,
    },
    /// The peer redefined a dictionary id with a different string. Close the link.
    #[error("text id {id} is already defined with a different text")]
    Redefined {
        /// The id, which stays bound to its first string.
        id: u16,
    },
    /// A definition from the peer would make the dictionary exceed `DICTIONARY_BYTES`. Close the
    /// link.
    #[error("dictionary is full (limit {DICTIONARY_BYTES} bytes of text)")]
    DictionaryFull,
    /// A `HELLO` does not start with the magic bytes, so the peer is using another protocol. Close
    /// the link.
    #[error("bad magic {:08x}", u32::from_be_bytes(*found))]
    BadMagic {
        /// The four bytes received instead of the magic bytes.
        found: [u8; 4],
    },
    /// The peer's `HELLO` offers no valid protocol version. Close the link.
    #[error("version range {min} to {max} is empty or contains 0")]
    VersionRange {
        /// The lowest version offered.
        min: u8,
        /// The highest version offered.
        max: u8,
    },
    /// The caller's extensions are too large for their length field. Send fewer extensions.
    #[error("extensions of {len} bytes exceed the limit of {EXTENSIONS_LIMIT}")]
    ExtensionsLength {
        /// The size of the record, or of all records, in bytes.
        len: usize,
    },
}

fn too_large_message(length: usize, limit: usize) -> String {
    let default_message = || format!("frame of {length} bytes exceeds the limit of {limit}");
    other_protocol(length).map_or_else(default_message, str::to_owned)
}

/// Detects a foreign protocol from the four bytes that were read as a frame length. Returns a
/// diagnostic message for TLS, HTTP and the PROXY protocol, and `None` otherwise.
#[doc(hidden)]
#[must_use]
pub fn other_protocol(length: usize) -> Option<&'static str> {
    Some(match u32::try_from(length).unwrap_or_default().to_be_bytes() {
        _ if is_tls_record(length) => "the peer speaks TLS, but this node uses plain text",
        first if HTTP_PREFIXES.contains(&&first) => {
            "the peer speaks HTTP, but this node expects the tellwire protocol"
        }
        first if PROXY_PREFIXES.contains(&&first) => {
            "a proxy between the nodes uses the PROXY protocol; disable the PROXY protocol in the \
             proxy"
        }
        _ => return None,
    })
}

/// Returns whether the four bytes that were read as a length start a TLS alert or handshake record.
pub(crate) fn is_tls_record(length: usize) -> bool {
    matches!(u32::try_from(length).unwrap_or_default().to_be_bytes(), [0x15 | 0x16, 0x03, ..])
}

/// The first four bytes of HTTP requests and responses.
const HTTP_PREFIXES: [&[u8; 4]; 10] =
    [b"GET ", b"HEAD", b"POST", b"PUT ", b"DELE", b"OPTI", b"PATC", b"CONN", b"PRI ", b"HTTP"];
/// The first four bytes of versions 1 and 2 of the PROXY protocol, which load balancers use to
/// forward the client's address.
const PROXY_PREFIXES: [&[u8; 4]; 2] = [b"PROX", b"\r\n\r\n"];

/// A cursor over the unread part of a frame body. Each read takes the field's name for use in
/// errors.
struct BodyReader<'a>(&'a [u8]);

impl<'a> BodyReader<'a> {
    #[inline]
    fn array<const N: usize>(&mut self, field: &'static str) -> Result<[u8; N], FrameError> {
        let (bytes, rest) =
            self.0.split_first_chunk().ok_or(FrameError::Truncated { what: field })?;
        self.0 = rest;
        Ok(*bytes)
    }

    #[inline]
    fn bytes(&mut self, len: usize, field: &'static str) -> Result<&'a [u8], FrameError> {
        let (bytes, rest) =
            self.0.split_at_checked(len).ok_or(FrameError::Truncated { what: field })?;
        self.0 = rest;
        Ok(bytes)
    }

    #[inline]
    fn u8(&mut self, field: &'static str) -> Result<u8, FrameError> {
        self.array(field).map(u8::from_be_bytes)
    }

    #[inline]
    fn u16(&mut self, field: &'static str) -> Result<u16, FrameError> {
        self.array(field).map(u16::from_be_bytes)
    }

    #[inline]
    fn u32(&mut self, field: &'static str) -> Result<u32, FrameError> {
        self.array(field).map(u32::from_be_bytes)
    }

    #[inline]
    fn u64(&mut self, field: &'static str) -> Result<u64, FrameError> {
        self.array(field).map(u64::from_be_bytes)
    }
}

/// The maximum length of the error message in a `FAILURE` frame, in bytes.
#[doc(hidden)]
pub const FAILURE_TEXT_LIMIT: usize = 1024;
/// The magic bytes at the start of every `HELLO` body.
#[doc(hidden)]
pub const MAGIC: [u8; 4] = *b"TWR1";
/// The protocol version that this module specifies.
#[doc(hidden)]
pub const PROTOCOL_VERSION: u8 = 1;
/// The default frame size limit of a decoder: 16 MiB for the message plus 64 KiB for the header.
#[doc(hidden)]
pub const DEFAULT_LIMIT: usize = 16 * 1024 * 1024 + 64 * 1024;
/// The maximum length of a path or manifest string, in bytes.
#[doc(hidden)]
pub const TEXT_LIMIT: usize = 512;
/// The maximum number of dictionary entries, which is also the highest id.
#[doc(hidden)]
pub const DICTIONARY_ENTRIES: u16 = 1024;
/// The maximum total length of the strings in a dictionary, in bytes.
#[doc(hidden)]
pub const DICTIONARY_BYTES: usize = 64 * 1024;
/// The maximum total size of a header's extensions, in bytes.
#[doc(hidden)]
pub const EXTENSIONS_LIMIT: usize = 65_535;

/// The size of a frame's length prefix, in bytes. The length does not include the prefix.
const PREFIX_BYTES: usize = 4;
