//! The neutral rows in which the contents of a store travel between backends.

use crate::store::StoreError;

/// A table of neutral rows. Each variant lists its columns; `?` marks a nullable column.
///
/// A journal is its number, an ID has 32 hexadecimal digits, a flag is 0 or 1, and a list is a text
/// of comma-separated numbers. A format is a text with its hashes, because each backend numbers
/// formats in its own way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Table {
    /// Journal, name, wire name of the first record?
    Journals,
    /// Journal, number, time, cumulative size, original time, format, message.
    Records,
    /// Journal, first record, ID.
    Terms,
    /// Journal, ID, last number, its time, last record that runs cover? The last column marks the
    /// local part, which is omitted until a sync has changed it.
    Parts,
    /// Journal, part ID, first and last number in the part, first number in the journal.
    Runs,
    /// Journal, follower, offset, start and end of the latest run of parked records.
    Offsets,
    /// Journal, receiver, last record handled, list of unhandled records.
    Acks,
    /// Journal, follower, number, time of parking, reason, format, time, message, retry flag.
    Parked,
    /// Journal, its name, name of the fold, number, format?, state.
    Snapshots,
    /// Journal, number, time. Only files have age marks.
    AgeMarks,
    /// Key, time, number, exactness flag?
    Positions,
    /// Key, list of range bounds.
    Gaps,
    /// Kind, shard, epoch.
    Epochs,
    /// Kind, slot, key, wire name, hashes?, state, generation?, revision?
    States,
    /// Kind, key, generation, collection, ID, format, value. Exporters omit dropped generations.
    Rows,
    /// Kind, slot, key, due time, ID, name?, scheduled time, recurrence?, attempts, takeovers,
    /// error?, format with attributes, message.
    Messages,
    /// Kind, key, ID, expiry time, format, reply.
    Receipts,
    /// Kind, name, build, cursor?, time of the last declaration.
    Indexes,
    /// Kind, key, name, value, slot.
    IndexEntries,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Value {
    Null,
    /// At most `i64::MAX`, at which PostgreSQL saturates times that mean "never".
    Number(u64),
    Text(String),
    Bytes(Vec<u8>),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Row(pub(in crate::store) Vec<Value>);

/// A row whose value does not fit its column, which only an edit with SQL can cause.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("a row has an invalid value in column {0}")]
pub(in crate::store) struct InvalidColumn(usize);

/// Receives the rows of a table. An error ends the read.
pub(crate) type Sink<'a> = &'a mut dyn FnMut(Row) -> Result<(), StoreError>;

/// A type into which a [`Value`] can be converted.
pub(in crate::store) trait FromValue<'a>: Sized {
    fn from_value(value: &'a Value) -> Option<Self>;
}

impl Table {
    /// All tables, each after the tables that it refers to.
    pub(in crate::store) const ALL: &[Self] = &[
        Self::Journals,
        Self::Records,
        Self::Terms,
        Self::Parts,
        Self::Runs,
        Self::Offsets,
        Self::Acks,
        Self::Parked,
        Self::Snapshots,
        Self::AgeMarks,
        Self::Positions,
        Self::Gaps,
        Self::Epochs,
        Self::States,
        Self::Rows,
        Self::Messages,
        Self::Receipts,
        Self::Indexes,
        Self::IndexEntries,
    ];

    /// Returns a description for people.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Journals => "journals",
            Self::Records => "records",
            Self::Terms => "terms",
            Self::Parts => "sync parts",
            Self::Runs => "sync runs",
            Self::Offsets => "offsets",
            Self::Acks => "acknowledgements",
            Self::Parked => "parked records",
            Self::Snapshots => "snapshots",
            Self::AgeMarks => "age marks",
            Self::Positions => "positions",
            Self::Gaps => "position gaps",
            Self::Epochs => "shard epochs",
            Self::States => "states",
            Self::Rows => "rows",
            Self::Messages => "stored messages",
            Self::Receipts => "receipts",
            Self::Indexes => "indexes",
            Self::IndexEntries => "index entries",
        }
    }

    /// Returns whether both backends have the table.
    pub(super) fn is_portable(self) -> bool {
        self != Self::AgeMarks
    }

    /// Returns whether the rows belong to the journal in their first column. Exporters omit the
    /// rows that the deletion of a journal has left behind.
    pub(in crate::store) fn belongs_to_journal(self) -> bool {
        use Table::{Acks, AgeMarks, Offsets, Parked, Parts, Records, Runs, Snapshots, Terms};
        matches!(
            self,
            Records | Terms | Parts | Runs | Offsets | Acks | Parked | Snapshots | AgeMarks
        )
    }
}

impl Row {
    pub(in crate::store) fn get<'a, T: FromValue<'a>>(
        &'a self,
        column: usize,
    ) -> Result<T, InvalidColumn> {
        self.0.get(column).and_then(T::from_value).ok_or(InvalidColumn(column))
    }

    /// Returns the approximate size in memory, in bytes.
    pub(in crate::store) fn size(&self) -> usize {
        let heap = |value: &Value| match value {
            Value::Null | Value::Number(_) => 0,
            Value::Text(text) => text.len(),
            Value::Bytes(bytes) => bytes.len(),
        };
        self.0.iter().map(|value| size_of::<Value>() + heap(value)).sum()
    }
}

/// Implements the conversions between a type and a variant of [`Value`].
macro_rules! convert {
    ($($type:ty: $variant:ident($value:ident) => $encode:expr, $decode:expr;)+) => {$(
        #[allow(clippy::extra_unused_lifetimes, reason = "only some of the types borrow")]
        impl<'a> From<$type> for Value {
            fn from($value: $type) -> Self {
                Self::$variant($encode)
            }
        }

        impl<'a> FromValue<'a> for $type {
            fn from_value(value: &'a Value) -> Option<Self> {
                let Value::$variant($value) = value else { return None };
                $decode
            }
        }
    )+};
}

convert! {
    bool: Number(flag) => flag.into(), Some(*flag != 0);
    u16: Number(number) => number.into(), (*number).try_into().ok();
    u32: Number(number) => number.into(), (*number).try_into().ok();
    u64: Number(number) => number.min(i64::MAX.unsigned_abs()), Some(*number);
    u128: Text(id) => format!("{id:032x}"), u128::from_str_radix(id, 16).ok();
    &'a str: Text(text) => text.to_owned(), Some(text);
    &'a [u8]: Bytes(bytes) => bytes.to_vec(), Some(bytes);
    Vec<u64>: Text(list) => Vec::from_iter(list.iter().map(u64::to_string)).join(","),
        list.split_terminator(',').map(|number| number.parse().ok()).collect();
}

impl<T: Into<Value>> From<Option<T>> for Value {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, Into::into)
    }
}

impl<'a, T: FromValue<'a>> FromValue<'a> for Option<T> {
    fn from_value(value: &'a Value) -> Option<Self> {
        if *value == Value::Null { Some(None) } else { T::from_value(value).map(Some) }
    }
}
