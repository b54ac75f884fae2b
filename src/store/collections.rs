//! The rows of collections: sorted maps that belong to one entity.
//!
//! The [`Version`](super::Version) of a state does not cover the entity's rows, so each commit that
//! changes rows stores a new [`Revision`] next to the state. The first revision becomes the
//! entity's *generation*, which is part of the key of each row. Deleting the state therefore hides
//! all rows at once, and records the generation as *dropped* until its rows have been swept.

use std::sync::Arc;

use super::{EncodedState, Store, StoreError, WriteOp};

/// Identifies the rows of an entity, for a compare-and-set. A revision is random, because a counter
/// could repeat after a database failover.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Revision(u64);

/// A change to the rows of an entity. It has no effect on an entity without a stored state.
#[derive(Debug, Clone)]
pub(crate) enum RowChange {
    /// Replaces the revision. The whole write is [stale](super::Outcome::Stale) unless the stored
    /// revision is `base`. It must follow the write or the check of the state, and precede `Set`.
    Revise { base: Revision, new: Revision },
    /// Writes or removes a row.
    Set { collection: Arc<str>, id: Vec<u8>, value: Option<EncodedState> },
    /// Removes rows, like a `Set` for each ID.
    Remove { collection: Arc<str>, ids: Vec<Vec<u8>> },
}

/// A range of IDs in one collection of an entity.
#[derive(Debug, Clone)]
pub(crate) struct RowQuery {
    pub(crate) kind: Arc<str>,
    pub(crate) key: Arc<str>,
    pub(crate) collection: Arc<str>,
    /// The lowest ID.
    pub(crate) start: Vec<u8>,
    /// The first ID that is too high.
    pub(crate) end: Vec<u8>,
    pub(crate) is_reversed: bool,
    pub(crate) limit: usize,
}

/// The answer to a [`RowQuery`], from one snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct StoredRows {
    pub(crate) revision: Revision,
    /// The IDs and the values, up to the limit of the query and [`MAX_PAGE_BYTES`].
    pub(crate) rows: Vec<(Vec<u8>, EncodedState)>,
    pub(crate) has_more: bool,
}

/// The kind and the key of the entity to which a sweep is limited, or `None` for all entities.
pub(crate) type SweepScope = Option<(Arc<str>, Arc<str>)>;

impl Revision {
    /// The revision of an entity that has never had a row.
    pub(crate) const NONE: Self = Self(0);

    /// The result is a positive `bigint`, and has a successor.
    pub(crate) fn from_random(random: u64) -> Self {
        Self(random >> 2 | 1)
    }
}

impl From<u64> for Revision {
    fn from(number: u64) -> Self {
        Self(number)
    }
}

impl From<Revision> for u64 {
    fn from(revision: Revision) -> Self {
        revision.0
    }
}

impl Store {
    /// Like [`entity`](Self::entity), but also returns the revision of the entity's rows.
    pub(crate) async fn entity_with_revision(
        &self,
        kind: &Arc<str>,
        key: &Arc<str>,
    ) -> Result<(Option<EncodedState>, Revision), StoreError> {
        let read = self.session().entity_with_revision(Arc::clone(kind), Arc::clone(key));
        let (mut state, revision) = read.await?;
        self.add_layouts(state.iter_mut().map(|(format, _)| format).collect()).await?;
        Ok((state, revision))
    }

    /// Reads rows of an entity. Concurrent calls share round trips.
    pub(crate) async fn rows(&self, query: RowQuery) -> Result<StoredRows, StoreError> {
        let mut stored = self.session().rows(query).await?;
        self.add_layouts(stored.rows.iter_mut().map(|(_, (format, _))| format).collect()).await?;
        Ok(stored)
    }

    /// Deletes some rows of dropped generations, and returns whether more may remain.
    pub(crate) async fn sweep_rows(&self, scope: SweepScope) -> Result<bool, StoreError> {
        // A needless write would wake an idle disk, and raise the format of a file without rows.
        if !self.session().has_dropped_rows(scope.clone()).await? {
            return Ok(false);
        }
        Ok(self.write_and_count(WriteOp::SweepRows { scope }).await? >= MAX_SWEPT as u64)
    }
}

/// The size of values, in bytes, that a page exceeds only with its first row.
pub(crate) const MAX_PAGE_BYTES: usize = 4 << 20;

/// The number of rows and generations at which a [`WriteOp::SweepRows`] stops.
pub(crate) const MAX_SWEPT: usize = 1_000;
