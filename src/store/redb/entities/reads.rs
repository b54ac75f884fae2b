//! The entity reads of a file and of a simulated database, which differ only in where a read runs.

use std::ops::RangeInclusive;
use std::sync::Arc;

use async_trait::async_trait;

use crate::store::backend::{Backend, EntityStorage};
use crate::store::collections::{Revision, RowQuery, StoredRows, SweepScope};
use crate::store::indexes::{IndexStatus, IndexedState, PageQuery, PageResult};
use crate::store::pending::{BucketQuery, DueBucket, DueKeys, DueQuery, DueRows, DueScan, Timed};
use crate::store::pending_listing::{Backlog, ListedRow, Selection};
use crate::store::receipts::{ReceiptQuery, StoredReplies};
use crate::store::redb::schema::RedbBackend;
use crate::store::{EncodedState, StoreError, Version};

/// A way to run a read of the tables.
pub(crate) trait TableAccess: Send + Sync {
    /// Passes the tables to `read`, with the store's time if the store has a clock.
    fn read_timed<T: Send + 'static>(
        &self,
        read: impl FnOnce(&RedbBackend, Option<u64>) -> Result<T, StoreError> + Send + 'static,
    ) -> impl Future<Output = Result<Timed<T>, StoreError>> + Send;

    fn read_tables<T: Send + 'static>(
        &self,
        read: impl FnOnce(&RedbBackend) -> Result<T, StoreError> + Send + 'static,
    ) -> impl Future<Output = Result<T, StoreError>> + Send {
        async { Ok(self.read_timed(|tables, _| read(tables)).await?.value) }
    }
}

#[async_trait]
impl<A: TableAccess> EntityStorage for A {
    async fn entity(
        &self,
        kind: Arc<str>,
        key: Arc<str>,
    ) -> Result<Option<EncodedState>, StoreError> {
        self.read_tables(move |tables| tables.entity(&kind, &key)).await
    }

    async fn entity_with_revision(
        &self,
        kind: Arc<str>,
        key: Arc<str>,
    ) -> Result<(Option<EncodedState>, Revision), StoreError> {
        self.read_tables(move |tables| tables.entity_with_revision(&kind, &key)).await
    }

    async fn rows(&self, query: RowQuery) -> Result<StoredRows, StoreError> {
        self.read_tables(move |tables| tables.rows(&query)).await
    }

    async fn has_dropped_rows(&self, scope: SweepScope) -> Result<bool, StoreError> {
        self.read_tables(move |tables| tables.has_dropped_rows(&scope)).await
    }

    async fn version(&self, kind: Arc<str>, key: Arc<str>) -> Result<Version, StoreError> {
        let state = self.entity(kind, key).await?;
        Ok(state.map_or(Version::NONE, |(format, state)| Version::of(&format, &state)))
    }

    async fn keys(
        &self,
        kind: Arc<str>,
        slots: RangeInclusive<u16>,
        after: Arc<str>,
        limit: usize,
    ) -> Result<Vec<Arc<str>>, StoreError> {
        self.read_tables(move |tables| tables.keys(&kind, &slots, &after, limit)).await
    }

    async fn state_page(&self, query: PageQuery) -> Result<PageResult, StoreError> {
        self.read_tables(move |tables| tables.state_page(&query)).await
    }

    async fn layout(&self, name: String) -> Result<Option<String>, StoreError> {
        self.read_tables(move |tables| tables.about(&name)).await
    }

    async fn due_buckets(&self, query: BucketQuery) -> Result<Timed<Vec<DueBucket>>, StoreError> {
        self.read_timed(move |tables, _| tables.due_buckets(&query)).await
    }

    async fn due_keys(&self, scan: DueScan) -> Result<Timed<DueKeys>, StoreError> {
        self.read_timed(move |tables, _| tables.due_keys(&scan)).await
    }

    async fn due_rows(&self, query: DueQuery) -> Result<Timed<DueRows>, StoreError> {
        self.read_timed(move |tables, time| tables.due_rows(&query, time.unwrap_or(query.now)))
            .await
    }

    async fn pending_kinds(&self) -> Result<Vec<Arc<str>>, StoreError> {
        self.read_tables(RedbBackend::pending_kinds).await
    }

    async fn list_pending(
        &self,
        kind: Arc<str>,
        selection: Selection,
    ) -> Result<Vec<ListedRow>, StoreError> {
        self.read_tables(move |tables| tables.list_pending(&kind, &selection)).await
    }

    async fn pending_payload(
        &self,
        kind: Arc<str>,
        row: &ListedRow,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let row = row.clone();
        self.read_tables(move |tables| tables.pending_payload(&kind, &row)).await
    }

    async fn backlog(&self, kind: Arc<str>) -> Result<Timed<Backlog>, StoreError> {
        self.read_timed(move |tables, _| tables.backlog(&kind)).await
    }

    async fn receipts(&self, query: ReceiptQuery) -> Result<StoredReplies, StoreError> {
        self.read_tables(move |tables| tables.receipts(&query)).await
    }

    async fn has_receipts(&self, kind: Arc<str>, key: Arc<str>) -> Result<bool, StoreError> {
        self.read_tables(move |tables| tables.has_receipts(&kind, &key)).await
    }

    async fn may_have_expired_receipts(&self, now: u64) -> Result<bool, StoreError> {
        self.read_tables(move |tables| tables.has_expired_receipts(now)).await
    }

    async fn indexes(&self, kind: Arc<str>) -> Result<Vec<IndexStatus>, StoreError> {
        self.read_tables(move |tables| tables.indexes(&kind)).await
    }

    async fn index_entries(
        &self,
        kind: Arc<str>,
        name: Arc<str>,
        keys: Vec<String>,
    ) -> Result<Vec<IndexedState>, StoreError> {
        self.read_tables(move |tables| tables.index_entries(&kind, &name, &keys)).await
    }
}
