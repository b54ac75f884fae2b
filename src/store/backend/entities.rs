//! The reads of entity data.

use std::ops::RangeInclusive;
use std::sync::Arc;

use async_trait::async_trait;

use crate::store::collections::{Revision, RowQuery, StoredRows, SweepScope};
use crate::store::indexes::{IndexStatus, IndexedState, PageQuery, PageResult};
use crate::store::pending::{BucketQuery, DueBucket, DueKeys, DueQuery, DueRows, DueScan, Timed};
use crate::store::pending_listing::{Backlog, ListedRow, Selection};
use crate::store::receipts::{ReceiptQuery, StoredReplies};
use crate::store::{EncodedState, StoreError, Version};

/// Read access to states, rows, stored messages, receipts and indexes.
///
/// Formats are returned as stored. The methods of the same names on [`Store`](crate::store::Store)
/// add the texts of their layouts.
#[async_trait]
pub(crate) trait EntityStorage: Send + Sync {
    /// Returns the stored state of an entity, if any.
    async fn entity(
        &self,
        kind: Arc<str>,
        key: Arc<str>,
    ) -> Result<Option<EncodedState>, StoreError>;

    /// Returns the stored state of an entity and the revision of its rows, from one snapshot.
    async fn entity_with_revision(
        &self,
        kind: Arc<str>,
        key: Arc<str>,
    ) -> Result<(Option<EncodedState>, Revision), StoreError>;

    /// Reads rows of an entity's current generation.
    async fn rows(&self, query: RowQuery) -> Result<StoredRows, StoreError>;

    /// Returns whether any dropped generation waits for a sweep.
    async fn has_dropped_rows(&self, scope: SweepScope) -> Result<bool, StoreError>;

    /// Returns the version of an entity's stored state.
    async fn version(&self, kind: Arc<str>, key: Arc<str>) -> Result<Version, StoreError>;

    /// Lists up to `limit` keys of stored entities in a range of slots, ordered by slot and key. In
    /// the first slot, the list starts after the key `after`.
    async fn keys(
        &self,
        kind: Arc<str>,
        slots: RangeInclusive<u16>,
        after: Arc<str>,
        limit: usize,
    ) -> Result<Vec<Arc<str>>, StoreError>;

    /// Reads a page of states.
    async fn state_page(&self, query: PageQuery) -> Result<PageResult, StoreError>;

    /// Reads the entry of a [layout](crate::store::layouts) in the table `about`.
    async fn layout(&self, name: String) -> Result<Option<String>, StoreError>;

    /// Returns the buckets that have stored messages, in order.
    async fn due_buckets(&self, query: BucketQuery) -> Result<Timed<Vec<DueBucket>>, StoreError>;

    /// Runs a scan of the stored messages.
    async fn due_keys(&self, scan: DueScan) -> Result<Timed<DueKeys>, StoreError>;

    /// Returns the due messages of an entity.
    async fn due_rows(&self, query: DueQuery) -> Result<Timed<DueRows>, StoreError>;

    /// Returns the kinds that have stored messages.
    async fn pending_kinds(&self) -> Result<Vec<Arc<str>>, StoreError>;

    /// Lists stored messages of a kind, without their payloads.
    async fn list_pending(
        &self,
        kind: Arc<str>,
        selection: Selection,
    ) -> Result<Vec<ListedRow>, StoreError>;

    /// Returns the payload of a listed message, or `None` if its row has changed.
    async fn pending_payload(
        &self,
        kind: Arc<str>,
        row: &ListedRow,
    ) -> Result<Option<Vec<u8>>, StoreError>;

    /// Summarizes the stored messages of a kind.
    async fn backlog(&self, kind: Arc<str>) -> Result<Timed<Backlog>, StoreError>;

    /// Looks up receipts of an entity.
    async fn receipts(&self, query: ReceiptQuery) -> Result<StoredReplies, StoreError>;

    /// Returns whether an entity has any receipt.
    async fn has_receipts(&self, kind: Arc<str>, key: Arc<str>) -> Result<bool, StoreError>;

    /// Returns `false` only if no receipt expires by the time `now`. A needless write would wake an
    /// idle disk, and raise the format of a file without receipts.
    async fn may_have_expired_receipts(&self, now: u64) -> Result<bool, StoreError>;

    /// Returns the registered indexes of a kind, sorted by name.
    async fn indexes(&self, kind: Arc<str>) -> Result<Vec<IndexStatus>, StoreError>;

    /// Returns the entries of some states in an index, with the states' versions in the same
    /// snapshot. Keys without a state are left out.
    async fn index_entries(
        &self,
        kind: Arc<str>,
        name: Arc<str>,
        keys: Vec<String>,
    ) -> Result<Vec<IndexedState>, StoreError>;
}
