//! Queries for pages of stored states.

use std::fmt;
use std::ops::{Bound, RangeBounds};
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::hash;

/// Selects a page of stored states for [`Node::find`](crate::Node::find).
///
/// Several conditions must all hold. Values are compared by their UTF-8 bytes, so pad numbers with
/// zeros.
///
/// ```
/// use tellwire::entity::Query;
///
/// let unpaid = Query::index("status").equals("unpaid");
/// let newest_of_ada = Query::index("customer").prefix("ada/").reverse().limit(20);
/// let in_march = Query::index("date").range("2027-03".."2027-04");
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct Query {
    selection: Selection,
    /// The sum of the hashes of the `equals` and `prefix` conditions.
    conditions: u64,
    /// The fingerprint in the query's cursor.
    cursor_origin: Option<Fingerprint>,
}

/// A hash of the parts of a query that must be the same for all its pages. It leaves out `range`,
/// whose bounds often follow the clock, and the direction, which changes for a previous page.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Fingerprint([u8; 4]);

/// The content of a [`Query`], as it is sent to a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Selection {
    pub(crate) index: Option<String>,
    /// The lowest value.
    pub(crate) start: Vec<u8>,
    /// The first value that is too high.
    pub(crate) end: Vec<u8>,
    pub(crate) is_reversed: bool,
    /// The value and the key of the last entry of the previous page.
    pub(crate) after: Option<(Vec<u8>, String)>,
    pub(crate) limit: usize,
}

/// The position after a page, for [`Query::after`].
///
/// A cursor never expires. Its text form, which serde uses too, is safe in a URL, and reveals the
/// last key and index value of its page.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Cursor {
    pub(crate) value: Vec<u8>,
    pub(crate) key: String,
    /// `None` if the text form has no fingerprint. Every query accepts such a cursor.
    pub(crate) origin: Option<Fingerprint>,
}

/// The error returned when a text is not a [`Cursor`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid cursor; expected the text of the cursor from an earlier page")]
#[non_exhaustive]
pub struct ParseCursorError;

impl Query {
    /// Selects all states of a kind, in an arbitrary but stable order.
    pub fn all() -> Self {
        let selection = Selection {
            index: None,
            start: Vec::new(),
            end: vec![ABOVE_TEXT],
            is_reversed: false,
            after: None,
            limit: 100,
        };
        Self { selection, conditions: 0, cursor_origin: None }
    }

    /// Selects the entries of an index, sorted by value and then by key. An entity appears once for
    /// each of its matching values.
    pub fn index(name: &str) -> Self {
        let mut query = Self::all();
        query.selection.index = Some(name.to_owned());
        query
    }

    /// Keeps the entries with this value.
    pub fn equals(self, value: &str) -> Self {
        self.with_condition(b"equals", value).range(value..=value)
    }

    /// Keeps the entries whose values begin with `prefix`.
    pub fn prefix(self, prefix: &str) -> Self {
        self.with_condition(b"prefix", prefix)
            .narrow(prefix.into(), followed_by(prefix, ABOVE_TEXT))
    }

    /// Keeps the entries whose values are in a range.
    pub fn range<'a>(self, values: impl RangeBounds<&'a str>) -> Self {
        let start = match values.start_bound().cloned() {
            Bound::Included(value) => value.into(),
            Bound::Excluded(value) => followed_by(value, 0),
            Bound::Unbounded => Vec::new(),
        };
        let end = match values.end_bound().cloned() {
            Bound::Included(value) => followed_by(value, 0),
            Bound::Excluded(value) => value.into(),
            Bound::Unbounded => vec![ABOVE_TEXT],
        };
        self.narrow(start, end)
    }

    /// Reads the index in descending order.
    pub fn reverse(mut self) -> Self {
        self.selection.is_reversed = true;
        self
    }

    /// Sets the maximum number of states, up to 1,000. The default is 100. A page also ends at
    /// 4 MiB, but its first state may be larger. A limit of 0 gives an empty page without `next`.
    pub fn limit(mut self, states: usize) -> Self {
        self.selection.limit = states.min(MAX_PAGE_STATES);
        self
    }

    /// Continues after an earlier page of the same query. `None` selects the first page.
    ///
    /// The [`limit`](Self::limit), the [`range`](Self::range) and the direction may change between
    /// pages. After any other change, the query fails with
    /// [`ReadError::CursorMismatch`](crate::entity::ReadError::CursorMismatch).
    pub fn after(mut self, cursor: impl Into<Option<Cursor>>) -> Self {
        let cursor: Option<Cursor> = cursor.into();
        self.cursor_origin = cursor.as_ref().and_then(|cursor| cursor.origin);
        self.selection.after = cursor.map(|Cursor { value, key, .. }| (value, key));
        self
    }

    /// Returns the fingerprint for the query's cursors. It must be the same in every release.
    pub(crate) fn fingerprint(&self, kind: &str) -> Fingerprint {
        let index = self.selection.index.as_deref().unwrap_or_default();
        let sum = hash_text(b"kind", kind)
            .wrapping_add(hash_text(b"index", index))
            .wrapping_add(self.conditions);
        let [a, b, c, d, ..] = sum.to_be_bytes();
        Fingerprint([a, b, c, d])
    }

    /// Returns the approximate size of the encoded query in bytes.
    pub(crate) fn size(&self) -> usize {
        let Selection { index, start, end, after, .. } = &self.selection;
        let cursor = after.as_ref().map_or(0, |(value, key)| value.len() + key.len());
        index.as_ref().map_or(0, String::len) + start.len() + end.len() + cursor
    }

    /// Returns the content for a host, or `None` if the cursor belongs to another query.
    pub(crate) fn into_selection(self, kind: &str) -> Option<Selection> {
        if self.cursor_origin.is_some_and(|origin| origin != self.fingerprint(kind)) {
            return None;
        }
        let mut selection = self.selection;
        // No value is long enough for the rest of a bound to affect a comparison.
        selection.start.truncate(MAX_VALUE_BYTES + 1);
        selection.end.truncate(MAX_VALUE_BYTES + 1);
        if let Some((value, _)) = &mut selection.after {
            value.truncate(MAX_VALUE_BYTES + 1);
        }
        Some(selection)
    }

    fn with_condition(mut self, name: &[u8], value: &str) -> Self {
        self.conditions = self.conditions.wrapping_add(hash_text(name, value));
        self
    }

    fn narrow(mut self, start: Vec<u8>, end: Vec<u8>) -> Self {
        self.selection.start = self.selection.start.max(start);
        self.selection.end = self.selection.end.min(end);
        self
    }
}

impl Selection {
    /// Returns whether the query has an option that only applies to an index, but no index.
    pub(crate) fn lacks_index(&self) -> bool {
        self.index.is_none()
            && (self.is_reversed || !self.start.is_empty() || self.end != [ABOVE_TEXT])
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", hex::encode(self.key.as_bytes()), hex::encode(&self.value))?;
        match self.origin {
            Some(Fingerprint(bytes)) => write!(f, ".{}", hex::encode(bytes)),
            None => Ok(()),
        }
    }
}

impl FromStr for Cursor {
    type Err = ParseCursorError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut parts = text.trim().splitn(3, '.').map(|part| hex::decode(part).ok());
        let key = parts.next().flatten().and_then(|key| String::from_utf8(key).ok());
        let key = key.filter(|key| !key.is_empty()).ok_or(ParseCursorError)?;
        let value = parts.next().unwrap_or(Some(Vec::new())).ok_or(ParseCursorError)?;
        let origin = parts.next().map(|bytes| {
            bytes.and_then(|bytes| bytes.try_into().ok()).map(Fingerprint).ok_or(ParseCursorError)
        });
        Ok(Self { value, key, origin: origin.transpose()? })
    }
}

impl Serialize for Cursor {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Cursor {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

/// Hashes a label, and as much of a text as can affect a query.
fn hash_text(label: &[u8], text: &str) -> u64 {
    hash::spread(hash::fnv1a(label.iter().copied().chain(text.bytes().take(MAX_VALUE_BYTES + 1))))
}

fn followed_by(text: &str, byte: u8) -> Vec<u8> {
    [text.as_bytes(), &[byte]].concat()
}

/// A byte that is higher than every byte of UTF-8.
const ABOVE_TEXT: u8 = 0xff;

pub(crate) const MAX_PAGE_STATES: usize = 1_000;

/// The maximum length of a value in an index.
pub(crate) const MAX_VALUE_BYTES: usize = 512;
