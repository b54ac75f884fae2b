//! The async half of the PostgreSQL backend: writes, and the reads of entities.

use std::ops::RangeInclusive;
use std::sync::Arc;

use async_trait::async_trait;
use tokio::sync::oneshot;
use tokio_postgres::Row;

use super::PostgresBackend;
use super::connection::link::{Arg, number};
use super::entities::collections::ReadRevisedState;
use super::entities::states::{ListKeys, ReadState, ReadVersion};
use super::reads::{ABOUT, unescape};
use super::writer::batch::{continues_position, escape};
use super::writer::closed_error;
use crate::lease::claims::Claims;
use crate::lease::{Attempt, Lease, LeaseError};
use crate::store::backend::{EntityStorage, Session};
use crate::store::blocking::{Readers, WriterThread, recv_from_thread};
use crate::store::collections::{Revision, RowQuery, StoredRows, SweepScope};
use crate::store::directory::Directory;
use crate::store::indexes::{IndexStatus, IndexedState, PageQuery, PageResult};
use crate::store::pending::{BucketQuery, DueBucket, DueKeys, DueQuery, DueRows, DueScan, Timed};
use crate::store::pending_listing::{Backlog, ListedRow, Selection};
use crate::store::receipts::{ReceiptQuery, StoredReplies};
use crate::store::top_up::TopUp;
use crate::store::{EncodedState, Outcome, StoreError, Version, WriteError, WriteOp};

pub(super) struct PostgresSession {
    backend: Arc<PostgresBackend>,
    writer: WriterThread,
    readers: Readers,
}

impl PostgresSession {
    pub(super) fn new(backend: Arc<PostgresBackend>, writer: WriterThread) -> Self {
        Self { backend, writer, readers: Readers::default() }
    }

    /// Runs a query on the store's thread, and retries it while the server is unavailable.
    async fn call(&self, sql: &'static str, args: Vec<Arg>) -> Result<Vec<Row>, StoreError> {
        let (sender, receiver) = oneshot::channel();
        let backend = Arc::clone(&self.backend);
        self.backend.runtime.spawn(async move { drop(sender.send(backend.rows(sql, args).await)) });
        recv_from_thread(receiver).await.unwrap_or_else(|| Err(closed_error(&self.backend)))
    }

    async fn register_follower(&self, journal: &str, follower: &str) -> Result<u64, StoreError> {
        let args = vec![Arg::text(escape(journal)), Arg::text(escape(follower))];
        let rows = self.call(FOLLOW, args).await?;
        let confirmed = rows.first().and_then(|row| row.get::<_, Option<i64>>(0));
        let forgotten =
            || self.backend.target.error("the follower was deleted while it was starting");
        confirmed.map(i64::unsigned_abs).ok_or_else(forgotten)
    }

    /// Writes a transaction for the record after the actor's previous commit. The writer does not
    /// read the gaps for such a write, so a refused record may yet be one that was skipped.
    async fn continue_position(&self, mut ops: Vec<WriteOp>) -> Result<Outcome, WriteError> {
        let outcome = self.writer.write(ops.clone()).await?;
        if !matches!(outcome, Outcome::AlreadyHandled) {
            return Ok(outcome);
        }
        for op in &mut ops {
            if let WriteOp::SetPosition { number, previous_committed, .. } = op {
                // Only a position that is past the record can have skipped it.
                *previous_committed = *number;
            }
        }
        self.writer.write(ops).await
    }

    async fn delete_chunk(&self, journal: &str) -> Result<u64, StoreError> {
        let rows = self.call(DELETE, vec![Arg::text(escape(journal))]).await?;
        // NULL means that the journal never had a record.
        let row = rows.first().filter(|row| row.get::<_, Option<i64>>(0).is_some());
        Ok(row.inspect(|_| self.backend.cache.set_deleted(journal)).map_or(0, |row| number(row, 0)))
    }
}

#[async_trait]
impl Session for PostgresSession {
    async fn write(&self, ops: Vec<WriteOp>) -> Result<Outcome, WriteError> {
        // These operations are safe to repeat and may be slow, so they bypass the writer's batches.
        let result = match &ops[..] {
            [WriteOp::RegisterFollower { journal, follower }] => {
                self.register_follower(journal, follower).await?
            }
            [WriteOp::AddFollower { journal, follower, number }] => {
                let journal = Arg::text(escape(journal));
                let args = vec![journal, Arg::text(escape(follower)), Arg::number(*number)];
                self.call(INSERT_FOLLOWER, args).await.map(|_| 0)?
            }
            [WriteOp::Delete { journal }] => self.delete_chunk(journal).await?,
            [WriteOp::ExpireReceipts { now }] => self.backend.delete_expired_receipts(*now).await?,
            [WriteOp::SweepRows { scope }] => self.backend.sweep_rows(scope).await?,
            [WriteOp::Index { kind, name, change }] => {
                self.backend.write_index(kind, name, change.clone()).await?.into()
            }
            [WriteOp::Forget { journal, follower }, ..] => {
                let args = vec![Arg::text(escape(journal)), Arg::text(escape(follower))];
                self.call(AWAIT_REGISTRATIONS, args).await?;
                return self.writer.write(ops).await;
            }
            _ => {
                self.backend.expiry.include(&ops);
                if ops.iter().any(continues_position) {
                    return self.continue_position(ops).await;
                }
                return self.writer.write(ops).await;
            }
        };
        Ok(Outcome::Written(result))
    }

    fn try_write(&self, op: WriteOp) -> bool {
        self.writer.try_write(op)
    }

    fn leases(&self) -> Option<Arc<dyn Lease>> {
        Some(Arc::new(Arc::clone(&self.backend)))
    }

    fn directory(&self) -> Option<Arc<dyn Directory>> {
        Some(Arc::new(Arc::clone(&self.backend)))
    }

    fn claims(&self) -> Option<Arc<dyn Claims>> {
        Some(Arc::new(Arc::clone(&self.backend)))
    }

    async fn top_up_lease(&self, request: TopUp) -> Result<Attempt, LeaseError> {
        self.backend.top_up(request).await
    }

    fn readers(&self) -> Option<&Readers> {
        Some(&self.readers)
    }
}

#[async_trait]
impl EntityStorage for PostgresSession {
    async fn entity(
        &self,
        kind: Arc<str>,
        key: Arc<str>,
    ) -> Result<Option<EncodedState>, StoreError> {
        self.backend.request(ReadState { kind, key }).await
    }

    async fn entity_with_revision(
        &self,
        kind: Arc<str>,
        key: Arc<str>,
    ) -> Result<(Option<EncodedState>, Revision), StoreError> {
        self.backend.request(ReadRevisedState(ReadState { kind, key })).await
    }

    async fn rows(&self, query: RowQuery) -> Result<StoredRows, StoreError> {
        self.backend.request(query).await
    }

    async fn has_dropped_rows(&self, scope: SweepScope) -> Result<bool, StoreError> {
        self.backend.read_has_dropped(scope).await
    }

    async fn version(&self, kind: Arc<str>, key: Arc<str>) -> Result<Version, StoreError> {
        self.backend.request(ReadVersion(ReadState { kind, key })).await
    }

    async fn keys(
        &self,
        kind: Arc<str>,
        slots: RangeInclusive<u16>,
        after: Arc<str>,
        limit: usize,
    ) -> Result<Vec<Arc<str>>, StoreError> {
        self.backend.request(ListKeys { kind, slots, after, limit }).await
    }

    async fn state_page(&self, query: PageQuery) -> Result<PageResult, StoreError> {
        self.backend.read_page(query).await
    }

    async fn layout(&self, name: String) -> Result<Option<String>, StoreError> {
        let rows = self.call(ABOUT, vec![Arg::text(name)]).await?;
        Ok(rows.first().map(|row| unescape(row.get(0))))
    }

    async fn due_buckets(&self, query: BucketQuery) -> Result<Timed<Vec<DueBucket>>, StoreError> {
        self.backend.request(query).await
    }

    async fn due_keys(&self, scan: DueScan) -> Result<Timed<DueKeys>, StoreError> {
        let previous = scan.horizon;
        Ok(self.backend.request(scan).await?.with_horizon(previous))
    }

    async fn due_rows(&self, query: DueQuery) -> Result<Timed<DueRows>, StoreError> {
        self.backend.read_due_rows(query).await
    }

    async fn pending_kinds(&self) -> Result<Vec<Arc<str>>, StoreError> {
        self.backend.read_pending_kinds().await
    }

    async fn list_pending(
        &self,
        kind: Arc<str>,
        selection: Selection,
    ) -> Result<Vec<ListedRow>, StoreError> {
        self.backend.read_listing(&kind, selection).await
    }

    async fn pending_payload(
        &self,
        kind: Arc<str>,
        row: &ListedRow,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        self.backend.read_payload(&kind, row).await
    }

    async fn backlog(&self, kind: Arc<str>) -> Result<Timed<Backlog>, StoreError> {
        self.backend.read_backlog(&kind).await
    }

    async fn receipts(&self, query: ReceiptQuery) -> Result<StoredReplies, StoreError> {
        self.backend.request(query).await
    }

    async fn has_receipts(&self, kind: Arc<str>, key: Arc<str>) -> Result<bool, StoreError> {
        self.backend.read_has_receipts(&kind, &key).await
    }

    async fn may_have_expired_receipts(&self, _: u64) -> Result<bool, StoreError> {
        // A query would cost as much as the deletion.
        Ok(true)
    }

    async fn indexes(&self, kind: Arc<str>) -> Result<Vec<IndexStatus>, StoreError> {
        self.backend.read_indexes(&kind).await
    }

    async fn index_entries(
        &self,
        kind: Arc<str>,
        name: Arc<str>,
        keys: Vec<String>,
    ) -> Result<Vec<IndexedState>, StoreError> {
        self.backend.read_entries(&kind, &name, &keys).await
    }
}

const DELETE: &str = "SELECT tellwire.delete_3($1)";
/// A registration holds an advisory lock until its commit, because a removal cannot see the new row
/// before then.
const FOLLOW: &str = "SELECT tellwire.follow_2($1, $2) \
    FROM pg_advisory_xact_lock_shared(hashtextextended('tellwire follow/' || $1 || '/' || $2, 0))";
const INSERT_FOLLOWER: &str = "INSERT INTO tellwire.confirmed (journal, follower, number) \
    SELECT id, $2, $3 FROM tellwire.journals, \
    pg_advisory_xact_lock_shared(hashtextextended('tellwire follow/' || $1 || '/' || $2, 0)) \
    WHERE name = $1 ON CONFLICT DO NOTHING";
const AWAIT_REGISTRATIONS: &str =
    "SELECT FROM pg_advisory_xact_lock(hashtextextended('tellwire follow/' || $1 || '/' || $2, 0))";
