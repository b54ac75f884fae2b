//! Store reads: runs blocking reads on the node's blocking threads.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::node::core::Core;
use crate::store::indexes::{IndexStatus, IndexedState, PageQuery, PageResult};
use crate::store::pending::{DueKeys, DueRows, DueScan, Timed};
use crate::store::pending_listing::{ListedRow, Selection};
use crate::store::receipts::{ReceiptQuery, StoredReplies};
use crate::store::{EncodedState, RedbBackend, Store, StoreError, layouts};

impl Store {
    /// Runs `read` on a blocking thread, once one of this store's threads is free. Returns `None`
    /// if `read` panics or the runtime shuts down.
    pub(super) async fn run_blocking<T: Send + 'static>(
        &self,
        core: &Core,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        #[cfg(feature = "testkit")]
        if self.is_inline() {
            // The callers have no error for a lost request, so the read outlasts an outage.
            while self.cross_link(crate::store::Leg::Request).await.is_err() {}
            return Some(read());
        }
        let permit = self.read_permit().await?;
        // The thread holds the permit, because it continues if the caller is cancelled.
        core.tasks.run_blocking(move || permit.run(read)).await
    }
}

#[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only entities have states"))]
impl Store {
    /// Returns the stored state of an entity, if any.
    pub(in crate::service) async fn entity(
        &self,
        core: &Core,
        kind: &Arc<str>,
        key: &Arc<str>,
    ) -> Result<Option<EncodedState>, StoreError> {
        let kind = Arc::clone(kind);
        let key = Arc::clone(key);
        let mut state = match self.backend().shared() {
            Some(shared) => shared.entity(kind, key).await?,
            None => self.read_local(core, move |tables| tables.entity(&kind, &key)).await?,
        };
        self.add_layouts(core, state.iter_mut().map(|(format, _)| format).collect()).await?;
        Ok(state)
    }

    /// Lists up to `limit` keys of stored entities in a range of slots, ordered by slot and key. In
    /// the first slot, the list starts after the key `after`.
    pub(in crate::service) async fn keys(
        &self,
        core: &Core,
        kind: &Arc<str>,
        slots: RangeInclusive<u16>,
        after: Arc<str>,
        limit: usize,
    ) -> Result<Vec<Arc<str>>, StoreError> {
        let kind = Arc::clone(kind);
        match self.backend().shared() {
            Some(shared) => shared.keys(kind, slots, after, limit).await,
            None => {
                let list = move |tables: &RedbBackend| tables.keys(&kind, &slots, &after, limit);
                self.read_local(core, list).await
            }
        }
    }

    /// Runs a scan of the stored messages.
    pub(in crate::service) async fn due_keys(
        &self,
        core: &Core,
        scan: DueScan,
    ) -> Result<Timed<DueKeys>, StoreError> {
        if let Some(shared) = self.backend().shared() {
            return shared.due_keys(scan).await;
        }
        self.read_timed(core, move |tables, _| tables.due_keys(&scan)).await
    }

    /// Returns the due messages of an entity. A database uses its own clock instead of `now`.
    pub(in crate::service) async fn due_rows(
        &self,
        core: &Core,
        kind: &Arc<str>,
        key: &Arc<str>,
        posts_after: u64,
        now: u64,
    ) -> Result<Timed<DueRows>, StoreError> {
        let kind = Arc::clone(kind);
        let key = Arc::clone(key);
        let mut due = match self.backend().shared() {
            Some(shared) => shared.due_rows(kind, key, posts_after).await?,
            None => {
                let read = self.read_timed(core, move |tables, time| {
                    tables.due_rows(&kind, &key, posts_after, time.unwrap_or(now))
                });
                read.await?
            }
        };
        self.add_layouts(core, due.value.rows.iter_mut().map(|row| &mut row.format).collect())
            .await?;
        Ok(due)
    }

    /// Returns the kinds that have stored messages.
    pub(in crate::service) async fn pending_kinds(
        &self,
        core: &Core,
    ) -> Result<Vec<Arc<str>>, StoreError> {
        match self.backend().shared() {
            Some(shared) => shared.pending_kinds().await,
            None => self.read_local(core, RedbBackend::pending_kinds).await,
        }
    }

    /// Lists stored messages of a kind, without their payloads.
    pub(in crate::service) async fn list_pending(
        &self,
        core: &Core,
        kind: &Arc<str>,
        selection: Selection,
    ) -> Result<Vec<ListedRow>, StoreError> {
        if let Some(shared) = self.backend().shared() {
            return shared.list_pending(kind, selection).await;
        }
        let kind = Arc::clone(kind);
        self.read_local(core, move |tables| tables.list_pending(&kind, &selection)).await
    }

    /// Returns the payload of a listed message, or `None` if its row has changed.
    pub(in crate::service) async fn pending_payload(
        &self,
        core: &Core,
        kind: &Arc<str>,
        row: &ListedRow,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        if let Some(shared) = self.backend().shared() {
            return shared.pending_payload(kind, row).await;
        }
        let kind = Arc::clone(kind);
        let row = row.clone();
        self.read_local(core, move |tables| tables.pending_payload(&kind, &row)).await
    }

    /// Looks up receipts of an entity. Concurrent calls share round trips.
    pub(in crate::service) async fn receipts(
        &self,
        core: &Core,
        query: ReceiptQuery,
    ) -> Result<StoredReplies, StoreError> {
        let mut replies = match self.backend().shared() {
            Some(shared) => shared.receipts(query).await?,
            None => self.read_local(core, move |tables| tables.receipts(&query)).await?,
        };
        let formats = replies.iter_mut().flatten().map(|(format, _)| format);
        self.add_layouts(core, formats.collect()).await?;
        Ok(replies)
    }

    pub(in crate::service) async fn has_receipts(
        &self,
        core: &Core,
        kind: Arc<str>,
        key: Arc<str>,
    ) -> Result<bool, StoreError> {
        match self.backend().shared() {
            Some(shared) => shared.has_receipts(&kind, &key).await,
            None => self.read_local(core, move |tables| tables.has_receipts(&kind, &key)).await,
        }
    }

    pub(in crate::service) async fn state_page(
        &self,
        core: &Core,
        query: PageQuery,
    ) -> Result<PageResult, StoreError> {
        let mut page = match self.backend().shared() {
            Some(shared) => shared.state_page(query).await?,
            None => self.read_local(core, move |tables| tables.state_page(&query)).await?,
        };
        let rows = page.iter_mut().flat_map(|page| &mut page.rows);
        self.add_layouts(core, rows.map(|row| &mut row.state.0).collect()).await?;
        Ok(page)
    }

    /// Returns the registered indexes of a kind.
    pub(in crate::service) async fn indexes(
        &self,
        core: &Core,
        kind: Arc<str>,
    ) -> Result<Vec<IndexStatus>, StoreError> {
        match self.backend().shared() {
            Some(shared) => shared.indexes(&kind).await,
            None => self.read_local(core, move |tables| tables.indexes(&kind)).await,
        }
    }

    /// Returns the entries that some states have in an index.
    pub(in crate::service) async fn index_entries(
        &self,
        core: &Core,
        kind: Arc<str>,
        name: Arc<str>,
        keys: Vec<String>,
    ) -> Result<Vec<IndexedState>, StoreError> {
        match self.backend().shared() {
            Some(shared) => shared.index_entries(&kind, &name, &keys).await,
            None => {
                self.read_local(core, move |tables| tables.index_entries(&kind, &name, &keys)).await
            }
        }
    }

    /// Adds the texts of their layouts to stored formats.
    async fn add_layouts(
        &self,
        core: &Core,
        mut formats: Vec<&mut String>,
    ) -> Result<(), StoreError> {
        let mut add_known = || {
            let mut unknown = BTreeSet::new();
            for format in &mut formats {
                self.backend().layouts().add_known(format, &mut unknown);
            }
            unknown
        };
        let unknown = add_known();
        if !unknown.is_empty() {
            let store = self.clone();
            let loaded = self.run_blocking(core, move || layouts::load(store.backend(), &unknown));
            loaded.await.unwrap_or_else(|| Err(self.backend().store_error(INTERRUPTED)))?;
            add_known();
        }
        Ok(())
    }

    /// Like [`read_local`](Self::read_local), and also reads the clock of a simulated database.
    pub(in crate::service) async fn read_timed<T: Send + 'static>(
        &self,
        core: &Core,
        read: impl FnOnce(&RedbBackend, Option<u64>) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<Timed<T>, StoreError> {
        let store = self.clone();
        self.read_local(core, move |tables| {
            let server_time = store.simulated_time();
            Ok(Timed { value: read(tables, server_time)?, server_time })
        })
        .await
    }

    pub(in crate::service) async fn read_local<T: Send + 'static>(
        &self,
        core: &Core,
        read: impl FnOnce(&RedbBackend) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        #[cfg(feature = "testkit")]
        if let Some(tables) = self.backend().local().filter(|_| self.is_inline()) {
            return self.read_across(|| read(tables)).await;
        }
        let store = self.clone();
        let read = self.run_blocking(core, move || store.backend().local().map(read)).await;
        read.flatten().unwrap_or_else(|| Err(self.backend().store_error(INTERRUPTED)))
    }
}

const INTERRUPTED: &str = "the read was interrupted";
