//! The errors of encoding and decoding, whose text never includes the content of a message.

use std::fmt;

use thiserror::Error;

use super::shape;
use crate::event;

/// The reason why a message could not be encoded or decoded.
///
/// Retrying the same message does not help. Faults appear in logs and dead letters and are reported
/// to peers, so a fault identifies the position and the type, but never includes the message
/// content.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CodecFault {
    /// The codec cannot represent the value. The error is in the sending program, and the message
    /// was not sent.
    #[error("the value cannot be encoded: {0}")]
    Encode(String),
    /// The bytes are not a valid message of this type. Either the sender is faulty, or the two
    /// nodes have different types under the same manifest.
    #[error("the bytes are not a message of this type: {0}")]
    Decode(String),
    /// The message is followed by trailing bytes. The possible causes are the same as for
    /// [`Decode`](Self::Decode).
    #[error("{extra} bytes follow the message")]
    Trailing {
        /// The number of trailing bytes.
        extra: usize,
    },
    /// The sender's values are nested too deeply. Use a flatter type.
    #[error("values are nested more than {limit} deep")]
    TooDeep {
        /// The maximum nesting depth.
        limit: usize,
    },
    /// The sender's message has too many elements for its encoded length.
    #[error("more than {limit} elements, too many for the length of the input")]
    TooManyElements {
        /// The maximum number of elements for this input.
        limit: usize,
    },
    /// The elements need too much memory for the encoded length of the message.
    ///
    /// The error occurs when many elements are tiny on the wire but have a large Rust type. Either
    /// the sender is faulty, or the large parts of the type should be put in a `Box`.
    #[error(
        "the elements need more than {limit} bytes of memory, too much for the length of the input"
    )]
    TooMuchMemory {
        /// The memory limit for this input, in bytes.
        limit: usize,
    },
    /// The message exceeds the codec's size limit. The sender should split the message.
    #[error("the message is longer than {limit} bytes")]
    TooLarge {
        /// The maximum message size in bytes.
        limit: usize,
    },
    /// The type's serialization or conversion code panicked on this node.
    #[error("the conversion code of the type panicked")]
    Panicked,
    /// Code on this node requested a type other than the registered type.
    #[error("registered for `{registered}`, not for `{asked}`")]
    WrongType {
        /// The registered Rust type.
        registered: &'static str,
        /// The requested Rust type.
        asked: &'static str,
    },
}

impl CodecFault {
    /// Creates an [`Encode`](Self::Encode) fault from a codec's error.
    ///
    /// The text is shortened to a single line. Quoted text is removed, because a quotation usually
    /// contains message content.
    pub fn encode(reason: impl fmt::Display) -> Self {
        Self::Encode(shorten(without_quotes(&reason.to_string())))
    }

    /// Creates a [`Decode`](Self::Decode) fault from a codec's error, shortened to a single line
    /// and with quoted text removed.
    ///
    /// For serde codecs, [`guard::deserialize`](super::guard::deserialize) produces better
    /// messages. To use your own text unchanged, construct [`Decode`](Self::Decode) directly, and
    /// describe the position of the error rather than the content.
    pub fn decode(reason: impl fmt::Display) -> Self {
        Self::Decode(shorten(without_quotes(&reason.to_string())))
    }

    /// Adds the byte offset at which decoding stopped to a [`Decode`](Self::Decode) fault. Other
    /// faults are returned unchanged.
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

/// An error encoding or decoding a message, with the message's manifest and codec.
///
/// The message was not sent or delivered. The [`CodecFault`] identifies the cause. Retrying does
/// not help.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{codec}:{manifest}{}: {fault}", describe_parts(manifest))]
pub struct CodecError {
    pub(super) manifest: &'static str,
    pub(super) codec: &'static str,
    pub(super) fault: CodecFault,
}

impl CodecError {
    /// Returns the manifest of the message.
    #[must_use]
    pub fn manifest(&self) -> &'static str {
        self.manifest
    }

    /// Returns the name of the codec.
    #[must_use]
    pub fn codec(&self) -> &'static str {
        self.codec
    }

    /// Returns the cause of the error.
    #[must_use]
    pub fn fault(&self) -> &CodecFault {
        &self.fault
    }
}

/// Returns the parts of a composite in parentheses, or an empty string for another manifest.
#[doc(hidden)]
#[must_use]
pub fn describe_parts(manifest: &str) -> String {
    shape::Shape::find(manifest).map(|shape| format!(" ({shape})")).unwrap_or_default()
}

/// Shortens text to a single line of about `MAX_ERROR_TEXT_BYTES` bytes.
pub(super) fn shorten(text: impl fmt::Display) -> String {
    event::brief(text, MAX_ERROR_TEXT_BYTES)
}

/// Replaces the text between the first and the last quotation mark with an ellipsis.
fn without_quotes(text: &str) -> String {
    let is_quote = |letter| matches!(letter, '"' | '\'' | '`');
    match (text.find(is_quote), text.rfind(is_quote)) {
        (Some(begin), Some(end)) if begin < end => format!("{}…{}", &text[..=begin], &text[end..]),
        // An unclosed quotation extends to the end of the text, unless the mark is an apostrophe.
        (Some(begin), _) if !text[begin..].starts_with('\'') => format!("{}…", &text[..=begin]),
        _ => text.to_owned(),
    }
}

/// The length limit for text in an error, in bytes: enough for two type names and a position, but
/// short enough for a log line.
const MAX_ERROR_TEXT_BYTES: usize = 256;

#[cfg(test)]
mod tests {
    use super::{CodecFault, MAX_ERROR_TEXT_BYTES};

    #[test]
    fn parser_error_is_shortened_to_one_line() {
        let text = format!("a\nb\u{1b}[2J{}", "ü".repeat(10_000));
        for fault in [CodecFault::encode(&text), CodecFault::decode(&text)] {
            let (CodecFault::Encode(text) | CodecFault::Decode(text)) = fault else { panic!() };
            assert!(text.len() <= MAX_ERROR_TEXT_BYTES + 8, "{} bytes", text.len());
            assert!(text.starts_with(r"a\nb\u{1b}[2Jü") && text.ends_with('…'), "{text}");
        }
    }

    #[test]
    fn quoted_text_is_removed_from_parser_error() {
        for (message, expected) in [
            (
                r#"invalid type: string "4111 \"x\" 4111", expected u64"#,
                r#"invalid type: string "…", expected u64"#,
            ),
            ("unknown field `4111`4111`, expected one of `card`, `cents`", "unknown field `…`"),
            ("found \"4111", "found \"…"),
            ("`4111`", "`…`"),
            ("the end can't be here", "the end can't be here"),
        ] {
            assert_eq!(CodecFault::decode(message), CodecFault::Decode(expected.to_owned()));
        }
    }

    #[test]
    fn byte_offset_is_added_only_to_decode_faults() {
        let fault = CodecFault::decode("bad tag 7").at_byte(3);
        assert_eq!(fault, CodecFault::Decode("at byte 3: bad tag 7".to_owned()));
        assert_eq!(CodecFault::TooDeep { limit: 1 }.at_byte(3), CodecFault::TooDeep { limit: 1 });
    }

    #[test]
    fn unquoted_text_is_unchanged() {
        assert_eq!(CodecFault::decode("bad tag 7"), CodecFault::Decode("bad tag 7".to_owned()));
    }
}
