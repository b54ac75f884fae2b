//! Queries for pages of stored states.

use std::fmt;
use std::ops::{Bound, RangeBounds};
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::hex;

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
pub struct Query(pub(crate) Selection);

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
}

/// The error returned when a text is not a [`Cursor`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid cursor; expected the text of the cursor from an earlier page")]
#[non_exhaustive]
pub struct ParseCursorError;

impl Query {
    /// Selects all states of a kind, in an arbitrary but stable order.
    pub fn all() -> Self {
        Self(Selection {
            index: None,
            start: Vec::new(),
            end: vec![ABOVE_TEXT],
            is_reversed: false,
            after: None,
            limit: 100,
        })
    }

    /// Selects the entries of an index, sorted by value and then by key. An entity appears once for
    /// each of its matching values.
    pub fn index(name: &str) -> Self {
        Self(Selection { index: Some(name.to_owned()), ..Self::all().0 })
    }

    /// Keeps the entries with this value.
    pub fn equals(self, value: &str) -> Self {
        self.range(value..=value)
    }

    /// Keeps the entries whose values begin with `prefix`.
    pub fn prefix(self, prefix: &str) -> Self {
        self.narrow(prefix.into(), followed_by(prefix, ABOVE_TEXT))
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
    pub fn reverse(self) -> Self {
        Self(Selection { is_reversed: true, ..self.0 })
    }

    /// Sets the maximum number of states, which is limited to the range from 1 to 1,000. The
    /// default is 100. A page also ends at 4 MiB, but always has room for one state.
    pub fn limit(self, states: usize) -> Self {
        Self(Selection { limit: states.clamp(1, MAX_PAGE_STATES), ..self.0 })
    }

    /// Continues after an earlier page of the same query. `None` selects the first page.
    pub fn after(self, cursor: impl Into<Option<Cursor>>) -> Self {
        Self(Selection { after: cursor.into().map(|Cursor { value, key }| (value, key)), ..self.0 })
    }

    fn narrow(self, start: Vec<u8>, end: Vec<u8>) -> Self {
        Self(Selection { start: self.0.start.max(start), end: self.0.end.min(end), ..self.0 })
    }
}

impl Selection {
    /// Returns whether the query has an option that only applies to an index, but no index.
    #[cfg(feature = "store")]
    pub(crate) fn lacks_index(&self) -> bool {
        self.index.is_none()
            && (self.is_reversed || !self.start.is_empty() || self.end != [ABOVE_TEXT])
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", hex::encode(self.key.as_bytes()), hex::encode(&self.value))
    }
}

impl FromStr for Cursor {
    type Err = ParseCursorError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (key, value) = text.trim().split_once('.').unwrap_or((text.trim(), ""));
        let key = hex::decode(key).and_then(|key| String::from_utf8(key).ok());
        let parts = key.filter(|key| !key.is_empty()).zip(hex::decode(value));
        parts.map(|(key, value)| Self { value, key }).ok_or(ParseCursorError)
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

fn followed_by(text: &str, byte: u8) -> Vec<u8> {
    [text.as_bytes(), &[byte]].concat()
}

/// A byte that is higher than every byte of UTF-8.
const ABOVE_TEXT: u8 = 0xff;

pub(crate) const MAX_PAGE_STATES: usize = 1_000;
