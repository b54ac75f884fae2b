//! Listings and summaries of [stored messages](super::pending), for operators.
//!
//! A table may hold millions of future reminders, so no read may depend on their number. Parked and
//! overdue rows are found by probing each bucket of the index on kind, bucket, due time and ID.

use std::sync::Arc;

use super::pending::{Attributes, RowStatus};

/// The rows of a kind that a listing returns, up to [`MAX_LISTED`].
#[derive(Debug, Clone)]
pub(crate) enum Selection {
    /// The rows of the entity with this key, ordered by due time and ID.
    Entity(Arc<str>),
    /// The first [`MAX_OLDEST`] rows, ordered by due time and ID.
    #[cfg_attr(not(feature = "admin"), allow(dead_code, reason = "only operators list them"))]
    Oldest,
    /// The parked rows, ordered by ID.
    Parked,
    /// The row with this ID, if it is parked.
    ParkedWithId(u64),
    /// The rows after the row with this key, due time and ID, in that order.
    After(Arc<str>, u64, u64),
    /// Examines up to [`MAX_SEARCHED`] rows like `After`, and selects those whose message starts
    /// with `prefix`. Also selects the last row examined, so that a search can continue after it.
    Search { after: (Arc<str>, u64, u64), prefix: Vec<u8> },
}

/// A stored message without its payload.
#[derive(Debug, Clone)]
pub(crate) struct ListedRow {
    pub(crate) id: u64,
    pub(crate) key: String,
    /// The name of a reminder, or `None` for a post.
    pub(crate) name: Option<String>,
    pub(crate) status: RowStatus,
    pub(crate) recurrence: Option<String>,
    /// The [format](crate::format) of the message.
    pub(crate) format: String,
    pub(crate) attributes: Attributes,
}

/// A summary of the stored messages of a kind.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// The number of parked rows, up to [`MAX_COUNTED`].
    pub(crate) parked: u64,
    /// The earliest due time among the other rows. A new post and an urgent row are due from their
    /// creation.
    pub(crate) earliest_due: Option<u64>,
}

/// The maximum number of rows in a listing.
pub(crate) const MAX_LISTED: usize = 1_000;
/// The number of rows that one [`Selection::Search`] examines, which bounds its duration.
pub(super) const MAX_SEARCHED: usize = 5_000;
/// The number of rows in [`Selection::Oldest`]. A listing may read as many from each bucket.
pub(super) const MAX_OLDEST: usize = 100;
/// The number of parked rows at which counting stops, which bounds the cost of a summary.
pub(crate) const MAX_COUNTED: u64 = 100_000;
/// The maximum number of kinds that are read from a store.
pub(super) const MAX_KINDS: usize = 1_024;
