//! Decoding of the text files that people save.

use std::borrow::Cow;
use std::io;

/// The error returned by [`decode_text`]. The caller adds the name of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the text is not valid {encoding}; save it as UTF-8")]
pub struct MalformedText {
    encoding: &'static str,
}

/// Decodes a file as UTF-8, or in the encoding that its byte order mark names, and removes the
/// mark.
pub fn decode_text(bytes: &[u8]) -> Result<Cow<'_, str>, MalformedText> {
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    // Binary data and UTF-16 without a mark can be valid UTF-8, but then contain NUL characters.
    if is_malformed || text.contains('\0') {
        return Err(MalformedText { encoding: encoding.name() });
    }
    Ok(text)
}

/// Decodes a file like [`decode_text`], but replaces what is malformed. This function is for ASCII
/// formats, whose parsers refuse a replacement character unless it is in a comment.
#[must_use]
pub fn decode_text_lossy(bytes: &[u8]) -> Cow<'_, str> {
    encoding_rs::UTF_8.decode(bytes).0
}

impl From<MalformedText> for io::Error {
    fn from(error: MalformedText) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_mark_selects_the_encoding() {
        for bytes in [
            &b"a\xc3\xa9"[..],
            b"\xef\xbb\xbfa\xc3\xa9",
            b"\xff\xfea\0\xe9\0",
            b"\xfe\xff\0a\0\xe9",
        ] {
            assert_eq!(decode_text(bytes).as_deref(), Ok("aé"), "{bytes:?}");
        }
    }

    #[test]
    fn malformed_text_is_refused() {
        for (bytes, encoding) in [
            (&b"caf\xe9"[..], "UTF-8"),
            (b"a\0b\0", "UTF-8"),
            (b"\xff\xfea\0b", "UTF-16LE"),
            (b"\xfe\xff\xd8\x00\0a", "UTF-16BE"),
        ] {
            assert_eq!(decode_text(bytes), Err(MalformedText { encoding }), "{bytes:?}");
        }
    }
}
