//! Accepted-name list: the wire names that a peer's codec registry accepts.
//!
//! The list is text, sorted by codec and then by manifest. Each line consists of `codec:manifest`,
//! optionally a space and the schema hash as 16 hexadecimal digits, and a line feed. The registry
//! fingerprint is the hash of exactly this text. The list is untrusted input, so each line is
//! validated and the size is bounded. Lookups do not allocate.
//!
//! A line `evolve:<manifest>` says that the peer declares `evolve` for the manifest.
//!
//! Schema hashes are exchanged once in this list, before any message, rather than at the first use
//! of each name. A sender therefore knows in advance whether the peer would refuse a message.

use thiserror::Error;

use super::format::Descriptor;
use super::grammar::{is_codec_name, is_manifest};

/// The wire names and schema hashes that a peer's registry accepts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Accepted {
    text: String,
    /// The start offset of each line in `text`.
    starts: Vec<u32>,
}

/// An error in a list of accepted names received from a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum ListFault {
    /// A line is not `codec:manifest` with an optional hash.
    #[error("malformed line in the codec registry list")]
    Malformed,
    /// A line is out of order or repeats a name.
    #[error("the codec registry list is out of order or contains a duplicate name")]
    OutOfOrder,
    /// The list exceeds the limit on names or bytes.
    #[error("the codec registry list has more than {MAX_NAMES} names or {MAX_LIST_BYTES} bytes")]
    TooLong,
}

impl Accepted {
    /// Validates and appends the lines of a part of the list.
    ///
    /// # Errors
    /// Returns `ListFault` if a line is malformed or out of order, or if the list becomes too long.
    pub fn add(&mut self, lines: &str) -> Result<(), ListFault> {
        if self.text.len() + lines.len() > MAX_LIST_BYTES {
            return Err(ListFault::TooLong);
        }
        if !lines.is_empty() && !lines.ends_with('\n') {
            return Err(ListFault::Malformed);
        }
        lines.split_terminator('\n').try_for_each(|line| self.add_line(line))
    }

    /// Returns the total size of the lines in bytes.
    pub fn bytes(&self) -> usize {
        self.text.len()
    }

    /// Looks up a name. Returns `None` if the name is not accepted, and otherwise the name's
    /// optional schema hash.
    pub fn find(&self, codec: &str, manifest: &str) -> Option<Option<u64>> {
        let key = (codec, manifest);
        let index = self.starts.binary_search_by(|start| {
            self.line_at(*start).map_or(("", ""), AcceptedName::key).cmp(&key)
        });
        let start = self.starts.get(index.ok()?)?;
        self.line_at(*start).map(|line| line.schema)
    }

    /// Returns whether this node and the peer match the fields of a type by name, even if their
    /// schema hashes differ.
    pub fn may_evolve(&self, local: &Descriptor) -> bool {
        let is_marked = local.evolution.is_marked || self.find(EVOLVE, local.manifest).is_some();
        is_marked && local.marked_if(true).can_evolve()
    }

    /// Returns the codec, manifest and schema hash of each name, in sorted order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str, Option<u64>)> {
        let lines = self.starts.iter().filter_map(|start| self.line_at(*start));
        let lines = lines.filter(|line| line.codec != EVOLVE);
        lines.map(|line| (line.codec, line.manifest, line.schema))
    }

    fn add_line(&mut self, line: &str) -> Result<(), ListFault> {
        let parsed = AcceptedName::parse(line).ok_or(ListFault::Malformed)?;
        let last = self.starts.last().and_then(|start| self.line_at(*start));
        if last.is_some_and(|last| last.key() >= parsed.key()) {
            return Err(ListFault::OutOfOrder);
        }
        if self.starts.len() >= MAX_NAMES {
            return Err(ListFault::TooLong);
        }
        let start = u32::try_from(self.text.len()).map_err(|_| ListFault::TooLong)?;
        self.starts.push(start);
        self.text.push_str(line);
        self.text.push('\n');
        Ok(())
    }

    fn line_at(&self, start: u32) -> Option<AcceptedName<'_>> {
        let rest = self.text.get(usize::try_from(start).ok()?..)?;
        AcceptedName::split(rest.split('\n').next()?)
    }
}

/// A parsed line of the list: a wire name and its optional schema hash.
#[derive(Debug, Clone, Copy)]
struct AcceptedName<'a> {
    codec: &'a str,
    manifest: &'a str,
    schema: Option<u64>,
}

impl<'a> AcceptedName<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        Self::split(line).filter(|line| is_codec_name(line.codec) && is_manifest(line.manifest))
    }

    /// Splits a line without validating the codec name or the manifest.
    fn split(line: &'a str) -> Option<Self> {
        let (name, schema) = match line.split_once(' ') {
            Some((name, digits)) => (name, Some(parse_schema(digits)?)),
            None => (line, None),
        };
        let (codec, manifest) = name.split_once(':')?;
        Some(Self { codec, manifest, schema })
    }

    fn key(self) -> (&'a str, &'a str) {
        (self.codec, self.manifest)
    }
}

/// Parses a schema hash of exactly 16 lower-case hexadecimal digits.
pub(super) fn parse_schema(digits: &str) -> Option<u64> {
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    let is_valid = digits.len() == 16 && digits.bytes().all(is_digit);
    is_valid.then(|| u64::from_str_radix(digits, 16).ok()).flatten()
}

/// The word that takes the place of the codec in the line for an `evolve` declaration.
pub(super) const EVOLVE: &str = "evolve";
/// The maximum number of names in a peer's list.
pub(crate) const MAX_NAMES: usize = 65_536;
/// The maximum size of a peer's list in bytes.
pub(crate) const MAX_LIST_BYTES: usize = 4 * 1024 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    fn accepted(lines: &str) -> Result<Accepted, ListFault> {
        let mut accepted = Accepted::default();
        accepted.add(lines).map(|()| accepted)
    }

    #[test]
    fn names_are_found_with_their_hashes() {
        let mut list = accepted("a:x.v1.A\na:x.v1.B 00000000000000ff\n").unwrap();
        list.add("a-b:x.v1.A\n").unwrap();
        assert_eq!(list.find("a", "x.v1.A"), Some(None));
        assert_eq!(list.find("a", "x.v1.B"), Some(Some(255)));
        assert_eq!(list.find("a-b", "x.v1.A"), Some(None));
        for (codec, manifest) in [("a", "x.v1.C"), ("b", "x.v1.A"), ("", ""), ("a", "x.v1")] {
            assert_eq!(list.find(codec, manifest), None, "{codec}:{manifest}");
        }
        assert_eq!(list.iter().count(), 3);
        assert_eq!(Accepted::default().find("a", "x.v1.A"), None);
    }

    #[test]
    fn order_is_checked_across_parts() {
        let mut list = accepted("b:x.v1.A\n").unwrap();
        for lines in ["b:x.v1.A\n", "a:x.v1.Z\n", "b:x.v1.A 0000000000000001\n"] {
            assert_eq!(list.add(lines), Err(ListFault::OutOfOrder), "{lines:?}");
        }
        assert_eq!(list.add("b:x.v1.B\n"), Ok(()));
    }

    #[test]
    fn malformed_lines_are_refused() {
        for lines in [
            "a:x.v1.A",
            "\n",
            "a:x.v1.A\n\n",
            "x.v1.A\n",
            ":x.v1.A\n",
            "a:\n",
            "A:x.v1.A\n",
            "a:no-version\n",
            "a:x.v1.\u{1b}[2J\n",
            "a:x.v1.A\r\n",
            "a:x.v1.A 0\n",
            "a:x.v1.A 00000000000000FF\n",
            "a:x.v1.A 00000000000000ff \n",
            "a:x.v1.A +0000000000000ff\n",
        ] {
            assert_eq!(accepted(lines), Err(ListFault::Malformed), "{lines:?}");
        }
        assert_eq!(accepted(""), Ok(Accepted::default()));
    }

    #[test]
    fn list_beyond_name_or_byte_limit_is_rejected() {
        let mut list = Accepted::default();
        for number in 0..MAX_NAMES {
            list.add(&format!("a:x.v1.N{number:05}\n")).unwrap();
        }
        assert_eq!(list.add("a:x.v1.O\n"), Err(ListFault::TooLong));

        let mut list = Accepted::default();
        let mut number = 0;
        let padding = "x".repeat(180);
        let fault = loop {
            number += 1;
            if let Err(fault) = list.add(&format!("a:v1.{number:09}{padding}\n")) {
                break fault;
            }
        };
        assert_eq!(fault, ListFault::TooLong);
        assert!(list.text.len() <= MAX_LIST_BYTES && list.starts.len() < MAX_NAMES);
    }
}
