//! Reads the user's input, up to a limit.

use std::io::{self, Read};

use tellwire_proto::config::decode_text;

/// Reads text, or returns `None` as soon as more than `limit` bytes of it are not whitespace.
///
/// Whitespace has a separate, higher limit, because `state` prints indented JSON.
pub(crate) fn read_within(mut source: impl Read, limit: usize) -> io::Result<Option<String>> {
    let mut bytes = Vec::new();
    let mut significant = 0;
    loop {
        let start = bytes.len();
        if source.by_ref().take(CHUNK_BYTES).read_to_end(&mut bytes)? == 0 {
            return Ok(Some(decode_text(&bytes)?.into_owned()));
        }
        // In UTF-16, a zero byte pads each ASCII character.
        let is_significant = |byte: &&u8| **byte != 0 && !byte.is_ascii_whitespace();
        significant += bytes[start..].iter().filter(is_significant).count();
        if significant > limit || bytes.len() - significant > MAX_WHITESPACE_BYTES {
            return Ok(None);
        }
    }
}

const CHUNK_BYTES: u64 = 64 << 10;
/// The deepest indentation of the largest state: 64 spaces for each digit and its comma.
const MAX_WHITESPACE_BYTES: usize = 33 * (8 << 20);
