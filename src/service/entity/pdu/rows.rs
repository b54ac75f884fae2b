//! The IDs of the rows of collections, and the message that reads rows.

use std::fmt;
use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds};

use serde::{Deserialize, Serialize};

use self::sealed::{Encode, Sealed};
use crate::codec::{Bincode, RemoteMessage};

/// The type of the IDs in a [`Collection`](crate::entity::Collection): `u64` or `String`.
///
/// Numbers are sorted by value, and strings by their UTF-8 bytes. A string has at most 512 bytes.
#[diagnostic::on_unimplemented(message = "the ID of a row is a `u64` or a `String`, not `{Self}`")]
pub trait RowId: sealed::Sealed + Clone + Send + Sync + 'static {
    /// The form in which methods take an ID: `u64` or `&str`.
    type Arg<'a>: sealed::Encode + Copy + Send;

    /// Returns the ID in the form that methods take.
    fn as_arg(&self) -> Self::Arg<'_>;
}

/// Selects a page of the rows of a [`Collection`](crate::entity::Collection).
///
/// ```
/// use tellwire::entity::Span;
///
/// let latest = Span::<u64>::all().reverse().limit(50);
/// let unread = Span::<u64>::range(120..);
/// let in_march = Span::<String>::prefix("2027-03");
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct Span<I> {
    range: RowRange,
    after: Option<Vec<u8>>,
    id_type: PhantomData<fn() -> I>,
}

/// A [`Span`] with encoded IDs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RowRange {
    /// The lowest ID.
    pub(crate) start: Vec<u8>,
    /// The first ID that is too high.
    pub(crate) end: Vec<u8>,
    pub(crate) is_reversed: bool,
    pub(crate) limit: usize,
}

/// A read of committed rows.
///
/// The answer is a [`ReadAnswer::Page`](super::states::ReadAnswer::Page), with each ID as the
/// `value` of its entry.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReadRows {
    pub(crate) accepted: Vec<String>,
    pub(crate) selection: RowSelection,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct RowSelection {
    pub(crate) collection: String,
    pub(crate) range: RowRange,
    pub(crate) max_bytes: usize,
}

/// The type of an ID. Its number is the first byte of the encoded ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IdType {
    Number = 0,
    Text = 1,
}

pub(crate) mod sealed {
    pub trait Sealed: Sized {
        const TYPE: super::IdType;

        /// Returns `None` for an ID of another type.
        fn decode(id: &[u8]) -> Option<Self>;
    }

    pub trait Encode {
        /// Returns bytes that sort like the IDs.
        fn encode(self) -> Vec<u8>;
    }
}

impl RowId for u64 {
    type Arg<'a> = Self;

    fn as_arg(&self) -> Self {
        *self
    }
}

impl RowId for String {
    type Arg<'a> = &'a str;

    fn as_arg(&self) -> &str {
        self
    }
}

impl Sealed for u64 {
    const TYPE: IdType = IdType::Number;

    fn decode(id: &[u8]) -> Option<Self> {
        Some(Self::from_be_bytes(id.strip_prefix(&[Self::TYPE as u8])?.try_into().ok()?))
    }
}

impl Sealed for String {
    const TYPE: IdType = IdType::Text;

    fn decode(id: &[u8]) -> Option<Self> {
        Self::from_utf8(id.strip_prefix(&[Self::TYPE as u8])?.to_vec()).ok()
    }
}

impl Encode for u64 {
    fn encode(self) -> Vec<u8> {
        [&[IdType::Number as u8][..], &self.to_be_bytes()].concat()
    }
}

impl Encode for &str {
    fn encode(self) -> Vec<u8> {
        [&[IdType::Text as u8], self.as_bytes()].concat()
    }
}

impl<I: RowId> Span<I> {
    /// Selects all rows, in ascending order of their IDs.
    pub fn all() -> Self {
        Self::between(Vec::new(), vec![ABOVE_ALL])
    }

    /// Selects the rows whose IDs are in a range.
    pub fn range<'a>(ids: impl RangeBounds<I::Arg<'a>>) -> Self {
        let start = match ids.start_bound() {
            Bound::Included(id) => id.encode(),
            Bound::Excluded(id) => successor(id.encode()),
            Bound::Unbounded => Vec::new(),
        };
        let end = match ids.end_bound() {
            Bound::Included(id) => successor(id.encode()),
            Bound::Excluded(id) => id.encode(),
            Bound::Unbounded => vec![ABOVE_ALL],
        };
        Self::between(start, end)
    }

    /// Reads the rows in descending order.
    pub fn reverse(mut self) -> Self {
        self.range.is_reversed = true;
        self
    }

    /// Sets the maximum number of rows, up to 1,000. The default is 100. A page also ends at
    /// 4 MiB, but its first row may be larger. A limit of 0 gives an empty page without `next`.
    pub fn limit(mut self, rows: usize) -> Self {
        self.range.limit = rows;
        self
    }

    /// Skips the rows up to this ID, in the direction of the span. Pass the
    /// [`next`](crate::entity::RowPage::next) of the previous page, or `None` for the first page.
    pub fn after(mut self, id: impl Into<Option<I>>) -> Self {
        self.after = id.into().map(|id| id.as_arg().encode());
        self
    }

    pub(crate) fn into_range(self) -> RowRange {
        let mut range = self.range;
        if let Some(id) = self.after {
            range.skip_through(id);
        }
        range.bounded()
    }

    fn between(start: Vec<u8>, end: Vec<u8>) -> Self {
        let range = RowRange { start, end, is_reversed: false, limit: DEFAULT_PAGE_ROWS };
        Self { range, after: None, id_type: PhantomData }
    }
}

impl Span<String> {
    /// Selects the rows whose IDs begin with `prefix`.
    pub fn prefix(prefix: &str) -> Self {
        Self::between(prefix.encode(), [prefix.encode(), vec![ABOVE_ALL]].concat())
    }
}

impl RowRange {
    /// Returns the range that contains the IDs of all types, with the largest pages.
    pub(crate) fn all() -> Self {
        Self { start: Vec::new(), end: vec![ABOVE_ALL], is_reversed: false, limit: MAX_PAGE_ROWS }
    }

    /// Returns the range that contains only this ID.
    pub(crate) fn single(id: Vec<u8>) -> Self {
        Self { start: id.clone(), end: successor(id), is_reversed: false, limit: 1 }.bounded()
    }

    pub(crate) fn is_single(&self) -> bool {
        self.end.strip_suffix(&[0]) == Some(&self.start)
    }

    pub(crate) fn contains(&self, id: &[u8]) -> bool {
        *self.start <= *id && *id < *self.end
    }

    /// Excludes an ID, and all IDs that are read before it.
    pub(crate) fn skip_through(&mut self, id: Vec<u8>) {
        if self.is_reversed {
            self.end = id.min(std::mem::take(&mut self.end));
        } else {
            self.start = successor(id).max(std::mem::take(&mut self.start));
        }
    }

    /// Excludes the IDs of the other type. A bound of the other type comes from a reader that has
    /// another declaration, and whose range therefore stays as it is.
    pub(crate) fn of_type(mut self, id_type: IdType) -> Self {
        if ![&self.start, &self.end].iter().any(|bound| id_type.other().is_type_of(bound)) {
            self.start = self.start.max(vec![id_type as u8]);
            self.end = self.end.min(vec![id_type as u8 + 1]);
        }
        self
    }

    /// Applies the limits of a page.
    pub(crate) fn bounded(mut self) -> Self {
        // No ID is long enough for the rest of a bound to affect a comparison.
        self.start.truncate(MAX_ID_BYTES + 2);
        self.end.truncate(MAX_ID_BYTES + 2);
        Self { limit: self.limit.min(MAX_PAGE_ROWS), ..self }
    }
}

impl IdType {
    pub(crate) fn other(self) -> Self {
        match self {
            Self::Number => Self::Text,
            Self::Text => Self::Number,
        }
    }

    pub(crate) fn is_type_of(self, id: &[u8]) -> bool {
        id.first() == Some(&(self as u8))
    }
}

impl fmt::Display for IdType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Number => "numbers",
            Self::Text => "strings",
        })
    }
}

impl RemoteMessage for ReadRows {
    const MANIFEST: &'static str = "tellwire.v1.ReadRows";
    type Codec = Bincode;
}

/// Returns an encoded ID as text, for an operator.
pub(crate) fn id_text(id: &[u8]) -> String {
    let text = || String::from_utf8_lossy(id.get(1..).unwrap_or_default()).into_owned();
    <u64 as Sealed>::decode(id).map_or_else(text, |number| number.to_string())
}

/// Returns the lowest bytes that are higher than `id`.
fn successor(mut id: Vec<u8>) -> Vec<u8> {
    id.push(0);
    id
}

/// A byte that is higher than the first byte of an ID, and than every byte of UTF-8.
const ABOVE_ALL: u8 = 0xff;

/// The maximum length of a string ID in bytes.
pub(crate) const MAX_ID_BYTES: usize = 512;

const DEFAULT_PAGE_ROWS: usize = 100;
const MAX_PAGE_ROWS: usize = 1_000;
