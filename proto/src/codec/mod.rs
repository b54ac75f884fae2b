//! Message formats: typed messages to bytes and back, and which types a node accepts.
//!
//! A message type names itself on the wire with a manifest and a format ([`RemoteMessage`]), both
//! written once in [`remote_messages!`](crate::remote_messages). [`encode`] is the way out; a
//! [`CodecRegistry`] of [`CodecEntry`]s is the way in.
//!
//! This module sits below everything that does IO and imports only words of the crate. It may not
//! trust the bytes it decodes: whatever a peer sends ends as a value or as a [`CodecError`], never
//! as a panic, an overflowing stack or an allocation out of proportion to the input. Formats built
//! on serde decode through [`guard`], and [`encode`] and [`CodecEntry::decode`] contain panics, as
//! far as the program is built with unwinding panics.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use thiserror::Error;

use crate::event;

#[doc(hidden)]
pub use self::accepted::{Accepted, ListFault};
#[doc(hidden)]
pub use self::anything::{ANY_FORMAT, ANY_JSON, ANY_REPLY, ANYTHING, MADE_IN_JSON};
pub use self::bincode::Bincode;
#[doc(hidden)]
pub use self::bytes::Bytes;
#[doc(hidden)]
pub use self::encoding::AreTaken;
pub use self::encoding::Encoding;
#[doc(hidden)]
pub use self::entry::Decode;
pub use self::entry::{CodecEntry, Origin};
#[doc(hidden)]
pub use self::made::MadeOf;
pub use self::made::{MADE, spelled};
pub use self::part::Part;
#[doc(hidden)]
pub use self::plain::PLAIN;
pub use self::registry::{CodecRegistry, DecodeError, RegistryError};
#[doc(hidden)]
pub use self::registry::{Mismatch, decode_reply};
#[cfg(feature = "kameo")]
#[doc(hidden)]
pub use self::reply::RemoteReply;

pub mod guard;
pub mod schema;

#[doc(hidden)]
pub mod macros;

mod accepted;
mod anything;
mod bincode;
mod bytes;
mod encoding;
mod entry;
mod grammar;
mod made;
mod named;
mod part;
mod plain;
mod registry;
#[cfg(feature = "kameo")]
mod reply;

/// Returns whether a text is a format and a manifest, as in `json:shop.v1.AddItem`.
#[doc(hidden)]
pub fn is_wire_name(text: &str) -> bool {
    let is_name =
        |(codec, manifest)| grammar::is_codec_name(codec) && grammar::is_manifest(manifest);
    text.split_once(':').is_some_and(is_name)
}

/// A message type: its name on the wire, and the formats in which it travels.
///
/// Implement it with [`remote_messages!`](crate::remote_messages), which registers the type as
/// well.
#[diagnostic::on_unimplemented(
    message = "`{Self}` has no name on the wire",
    note = "add a line for it to `tellwire::remote_messages!`, or derive `RemoteMessage`"
)]
pub trait RemoteMessage: Sized + Send + 'static {
    /// The name of the type on the wire: 1 to 200 bytes of `[A-Za-z0-9._-]` with a version segment,
    /// such as `shop.v1.AddItem`.
    const MANIFEST: &'static str;
    /// The format in which the type is sent, where the peer accepts it.
    type Codec: Codec<Self>;
    /// A hash of the type's shape, so that two nodes whose types differ behind the manifest notice.
    /// `None` is not compared.
    const SCHEMA: Option<u64> = None;
    /// The ways to send the type: its versions, the newest first, each in its formats, the
    /// preferred one first.
    ///
    /// A peer is sent the first one that it accepts. One that never says what it accepts is sent
    /// the oldest version in its first format.
    const ENCODINGS: &'static [&'static [Encoding<Self>]] =
        &[&[Encoding::new::<Self::Codec>(Self::MANIFEST, Self::SCHEMA)]];
    /// Tells whether a reply says that nothing was done, as an `Err` does. Whoever answers a record
    /// of a journal so gets it again.
    const IS_FAILURE: fn(&Self) -> bool = |_| false;
    /// What an error says, for the log of the node whose actor returns it: the words of its
    /// `Display`, if it has some.
    #[doc(hidden)]
    const WORDS: fn(&Self) -> Option<String> = |_| None;
    /// What only types have that are made of others.
    #[doc(hidden)]
    const MADE: Option<MadeOf<Self>> = None;
    /// Finds the codec entry of such a type for an actor that takes it: no registry has it.
    #[doc(hidden)]
    const ENTRY: fn(&str) -> Option<&'static CodecEntry> = |_| None;
}

/// A wire format for messages of type `M`.
///
/// Implementations are zero-sized marker types. They need not contain panics, which their callers
/// do, but they must bound depth, element counts and allocations by themselves; for a serde format,
/// [`guard::deserialize`] does it. The feature `testkit` brings a test suite for implementations,
/// `testkit::codec`. It checks all of this, and that no small input takes more than 50 ms.
pub trait Codec<M>: 'static {
    /// The name of the format on the wire: 1 to 32 bytes of `[a-z0-9-]`.
    const NAME: &'static str;
    /// How a message travels inside a `Result`, an `Option` or a `Vec`: a format for types with
    /// serde says `Some(Part::of_serde())`. Without it, older versions are not converted there.
    const PART: Option<Part<M>> = None;

    /// Appends the encoded message to `out`.
    ///
    /// # Errors
    /// Fails if the message cannot be represented. What was appended until then is unspecified.
    fn encode(message: &M, out: &mut Vec<u8>) -> Result<(), CodecFault>;

    /// Decodes exactly one message from all of `bytes`.
    ///
    /// # Errors
    /// Fails if the bytes are not one message of this type, or cost more than their length
    /// justifies.
    fn decode(bytes: &[u8]) -> Result<M, CodecFault>;
}

/// Why a message could not be encoded or decoded.
///
/// None of these goes away by trying the same message again. They end in logs, dead letters and at
/// peers, so they say which place and which type, and never what a message says.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CodecFault {
    /// A value that the format cannot represent. The sending program's fault; nothing was sent.
    #[error("the value cannot be encoded: {0}")]
    Encode(String),
    /// Bytes that are not a message of this type. The sender's fault, or of two nodes whose types
    /// differ behind the same manifest.
    #[error("the bytes are not a message of this type: {0}")]
    Decode(String),
    /// Bytes after the message. The sender's fault, as for [`Decode`](Self::Decode).
    #[error("{extra} bytes follow the message")]
    Trailing {
        /// Number of bytes after the message.
        extra: usize,
    },
    /// Values nested too deeply. The sender's fault; a flatter type is the cure.
    #[error("values are nested more than {limit} deep")]
    TooDeep {
        /// Number of levels that would have been accepted.
        limit: usize,
    },
    /// More elements than the length of the input justifies. The sender's fault.
    #[error("more than {limit} elements, too many for the length of the input")]
    TooManyElements {
        /// Number of elements that would have been accepted.
        limit: usize,
    },
    /// Elements that take more memory than the length of the input justifies: many that are tiny on
    /// the wire, of a type that is large here. The sender's fault, or the type's, where `Box` is
    /// the cure.
    #[error("elements of more than {limit} bytes of memory, too many for the length of the input")]
    TooMuchMemory {
        /// Bytes of memory that would have been accepted.
        limit: usize,
    },
    /// A message longer than the codec handles. The sender's fault; splitting it is the cure.
    #[error("the message is longer than {limit} bytes")]
    TooLarge {
        /// Bytes that would have been accepted.
        limit: usize,
    },
    /// A panic in the conversion code of the type. That type's fault, on this node.
    #[error("the conversion code of the type panicked")]
    Panicked,
    /// A request for another type than the registered one. The calling code's fault, on this node.
    #[error("registered for `{registered}`, not for `{asked}`")]
    WrongType {
        /// The registered Rust type.
        registered: &'static str,
        /// The Rust type that was asked for.
        asked: &'static str,
    },
}

impl CodecFault {
    /// Builds [`Encode`](Self::Encode) from what a format reports, shortened to one brief line, and
    /// without what it quotes: that is the message mostly.
    pub fn encode(reason: impl fmt::Display) -> Self {
        Self::Encode(brief(without_quotes(&reason.to_string())))
    }

    /// Builds [`Decode`](Self::Decode) from what a format reports, in the same way.
    ///
    /// [`guard::deserialize`] does better for serde formats. Words of your own belong into
    /// [`Decode`](Self::Decode) itself; let them name the place, and not what is there.
    pub fn decode(reason: impl fmt::Display) -> Self {
        Self::Decode(brief(without_quotes(&reason.to_string())))
    }

    /// Adds to a [`Decode`](Self::Decode) at which byte of the message the format stopped; the
    /// other faults name what they count.
    #[must_use]
    pub fn at_byte(self, offset: usize) -> Self {
        match self {
            Self::Decode(reason) => Self::Decode(format!("at byte {offset}: {reason}")),
            Self::Encode(_)
            | Self::Trailing { .. }
            | Self::TooDeep { .. }
            | Self::TooManyElements { .. }
            | Self::TooMuchMemory { .. }
            | Self::TooLarge { .. }
            | Self::Panicked
            | Self::WrongType { .. } => self,
        }
    }
}

/// Which message could not be encoded or decoded, and why.
///
/// Nothing was sent or delivered. [`CodecFault`] says whose fault it is; retrying does not help.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{codec}:{manifest}: {fault}")]
pub struct CodecError {
    manifest: &'static str,
    codec: &'static str,
    fault: CodecFault,
}

impl CodecError {
    /// Returns the manifest of the message.
    #[must_use]
    pub fn manifest(&self) -> &'static str {
        self.manifest
    }

    /// Returns the name of the format.
    #[must_use]
    pub fn codec(&self) -> &'static str {
        self.codec
    }

    /// Returns what went wrong.
    #[must_use]
    pub fn fault(&self) -> &CodecFault {
        &self.fault
    }
}

/// Appends `message` to `out` in the first format of its type.
///
/// # Errors
/// Fails if the message cannot be represented or its conversion code panics; `out` is then as it
/// was.
pub fn encode<M: RemoteMessage>(message: &M, out: &mut Vec<u8>) -> Result<(), CodecError> {
    Encoding::new::<M::Codec>(M::MANIFEST, M::SCHEMA).encode(message, out)
}

/// Runs conversion code of a user's type, and turns a panic into a fault.
///
/// # Errors
/// The fault of the conversion, or its panic.
#[inline]
pub fn catch_panic<T>(convert: impl FnOnce() -> Result<T, CodecFault>) -> Result<T, CodecFault> {
    // A panic can only leave a value that nobody gets to see, or bytes that `encode` cuts off.
    catch_unwind(AssertUnwindSafe(convert)).unwrap_or(Err(CodecFault::Panicked))
}

/// Returns a text as one brief line.
fn brief(text: impl fmt::Display) -> String {
    event::brief(text, BRIEF_BYTES)
}

/// Leaves out all from the first quotation mark to the last.
fn without_quotes(text: &str) -> String {
    let is_quote = |letter| matches!(letter, '"' | '\'' | '`');
    match (text.find(is_quote), text.rfind(is_quote)) {
        (Some(begin), Some(end)) if begin < end => format!("{}…{}", &text[..=begin], &text[end..]),
        // One that is never closed quotes all that follows, unless it is an apostrophe.
        (Some(begin), _) if !text[begin..].starts_with('\'') => format!("{}…", &text[..=begin]),
        _ => text.to_owned(),
    }
}

/// Bytes of quoted text: enough for two type names and a position, little enough for a log line.
const BRIEF_BYTES: usize = 256;

#[cfg(test)]
mod tests {
    use super::{BRIEF_BYTES, CodecFault};

    #[test]
    fn what_a_parser_says_is_one_short_line() {
        let text = format!("a\nb\u{1b}[2J{}", "ü".repeat(10_000));
        for fault in [CodecFault::encode(&text), CodecFault::decode(&text)] {
            let (CodecFault::Encode(text) | CodecFault::Decode(text)) = fault else { panic!() };
            assert!(text.len() <= BRIEF_BYTES + 8, "{} bytes", text.len());
            assert!(text.starts_with(r"a\nb\u{1b}[2Jü") && text.ends_with('…'), "{text}");
        }
    }

    #[test]
    fn what_a_parser_quotes_is_left_out() {
        for (said, told) in [
            (
                r#"invalid type: string "4111 \"x\" 4111", expected u64"#,
                r#"invalid type: string "…", expected u64"#,
            ),
            ("unknown field `4111`4111`, expected one of `card`, `cents`", "unknown field `…`"),
            ("found \"4111", "found \"…"),
            ("`4111`", "`…`"),
            ("the end can't be here", "the end can't be here"),
        ] {
            assert_eq!(CodecFault::decode(said), CodecFault::Decode(told.to_owned()));
        }
    }

    #[test]
    fn only_a_refusal_is_said_to_be_at_a_byte() {
        let refusal = CodecFault::decode("bad tag 7").at_byte(3);
        assert_eq!(refusal, CodecFault::Decode("at byte 3: bad tag 7".to_owned()));
        assert_eq!(CodecFault::TooDeep { limit: 1 }.at_byte(3), CodecFault::TooDeep { limit: 1 });
    }

    #[test]
    fn other_words_stay_as_they_are() {
        assert_eq!(CodecFault::decode("bad tag 7"), CodecFault::Decode("bad tag 7".to_owned()));
    }
}
