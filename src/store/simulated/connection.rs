//! A process's connection to a simulated database: its writes, its cache and its polling.

use std::sync::{Arc, Once, Weak};

use async_trait::async_trait;
use tokio::runtime::Handle;

use super::{CommitFault, Leg, Server, SimulatedLink};
use crate::deterministic::watch;
use crate::lease::claims::Claims;
use crate::lease::{Attempt, Lease, LeaseError};
use crate::store::backend::{JournalCache, OffsetStorage, Session};
use crate::store::blocking::Readers;
use crate::store::directory::Directory;
use crate::store::health::Health;
use crate::store::layouts::Layouts;
use crate::store::pending::Timed;
use crate::store::redb::{RedbBackend, TableAccess};
use crate::store::shared::{self, FollowerOffset, JournalRange, MetadataCache, SharedServer};
use crate::store::top_up::TopUp;
use crate::store::{Journals, Outcome, Store, StoreError, WriteError, WriteOp};

pub(super) struct Connection {
    pub(super) server: Arc<Server>,
    pub(super) link: Arc<dyn SimulatedLink>,
    pub(super) cache: MetadataCache,
    pub(super) layouts: Layouts,
    pub(super) health: Health,
    journals: Weak<Journals>,
    commits: watch::Sender<u64>,
    /// Starts the polling. A test may connect before its runtime exists.
    polling: Once,
}

impl Server {
    /// Returns a store that reaches this server through `link`.
    pub(crate) fn connect(self: &Arc<Self>, link: Arc<dyn SimulatedLink>) -> Store {
        let (commits, committed) = watch::channel(0);
        let journals = self.journals.connect();
        let connection = Arc::new(Connection {
            server: Arc::clone(self),
            link,
            cache: MetadataCache::default(),
            layouts: Layouts::default(),
            health: Health::default(),
            journals: Arc::downgrade(&journals),
            commits,
            polling: Once::new(),
        });
        Store::new(Arc::clone(&connection) as _, connection, committed, journals)
    }
}

impl Connection {
    /// Returns the tables, unless the connection is down.
    pub(super) fn tables(&self) -> Result<&RedbBackend, StoreError> {
        if self.link.is_up() { Ok(self.server.tables()) } else { Err(away(CONNECTION_LOST)) }
    }

    /// Runs a request that, unlike other requests, does not wait for an outage to end.
    pub(super) async fn call_once<T: Send>(
        &self,
        call: impl FnOnce(&Server) -> T + Send,
    ) -> Result<T, StoreError> {
        self.link.delay().await;
        let result = self.tables().map(|_| call(&self.server));
        self.link.delay().await;
        result
    }

    /// Transmits a message, and keeps the health status current.
    async fn cross(&self, leg: Leg) -> Result<(), StoreError> {
        if !self.link.is_up() && !self.link.is_closed() {
            self.health.record(Some(away(CONNECTION_LOST)));
        }
        if !self.link.transmit(leg).await {
            return Err(away(CONNECTION_LOST));
        }
        self.health.record(None);
        Ok(())
    }

    fn start_polling(self: &Arc<Self>) {
        self.polling.call_once(|| {
            let journals = Weak::clone(&self.journals);
            tokio::spawn(shared::poll(Arc::clone(self), journals, self.commits.clone()));
        });
    }

    async fn round_trip(&self, ops: Vec<WriteOp>, is_awaited: bool) -> Result<Outcome, WriteError> {
        self.cross(Leg::Write).await?;
        let mut journals: Vec<_> = ops.iter().filter_map(changed_journal).cloned().collect();
        journals.dedup();
        let fault = if is_awaited { self.link.before_commit(&ops) } else { None };
        let result = match fault {
            None => self.server.write(ops, self.link.server_time()),
            Some(CommitFault::Lost) => Err(away(CONNECTION_LOST).into()),
            Some(CommitFault::Refused) => {
                Err(WriteError { error: away("the database refused the write"), is_rejected: true })
            }
            Some(CommitFault::Unanswered) => {
                drop(self.server.write(ops, self.link.server_time()));
                Err(away(CONNECTION_LOST).into())
            }
        };
        let ranges = self.current_ranges(&journals);
        // Other tasks run during a real commit, too.
        tokio::task::yield_now().await;
        self.cross(Leg::Response).await?;
        if result.is_ok() {
            self.announce(ranges);
        }
        result
    }

    /// Updates the cache after a commit, and wakes the followers and tails of this process.
    fn announce(&self, ranges: Vec<JournalRange>) {
        for range in ranges {
            if range.is_deleted {
                self.cache.set_deleted(&range.journal);
            } else {
                self.cache.advance_last(&range.journal, range.last);
            }
            if let Some(journals) = self.journals.upgrade() {
                journals.announce(&range.journal, self.last(&range.journal));
            }
        }
        self.commits.send_modify(|count| *count += 1);
    }

    fn current_ranges(&self, journals: &[Arc<str>]) -> Vec<JournalRange> {
        let tables = self.server.tables();
        let retry_request = tables.retry_generation();
        let range = |journal: &Arc<str>| {
            let info = tables.journal(journal)?;
            Some(JournalRange {
                journal: journal.to_string(),
                first: info.first,
                last: info.last,
                retry_request,
                is_deleted: info.is_deleted(),
            })
        };
        journals.iter().filter_map(range).collect()
    }

    /// Runs a query of the polling task, which fails at once during an outage.
    async fn poll<T: Send>(&self, query: impl FnOnce() -> T + Send) -> Option<T> {
        self.link.delay().await;
        self.link.is_up().then(query)
    }
}

impl TableAccess for Arc<Connection> {
    async fn read_timed<T: Send + 'static>(
        &self,
        read: impl FnOnce(&RedbBackend, Option<u64>) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<Timed<T>, StoreError> {
        self.cross(Leg::Request).await?;
        let server_time = self.link.server_time();
        let value = read(self.server.tables(), server_time);
        // Other tasks run during a real read, too.
        tokio::task::yield_now().await;
        self.cross(Leg::Response).await?;
        Ok(Timed { value: value?, server_time })
    }
}

#[async_trait]
impl Session for Arc<Connection> {
    async fn write(&self, ops: Vec<WriteOp>) -> Result<Outcome, WriteError> {
        self.start_polling();
        // As with a real database, the write proceeds even if the caller is cancelled or suspended.
        let connection = Self::clone(self);
        let write = tokio::spawn(async move { connection.round_trip(ops, true).await });
        write.await.unwrap_or_else(|_| Err(away(CONNECTION_LOST).into()))
    }

    fn try_write(&self, op: WriteOp) -> bool {
        let connection = Self::clone(self);
        let write = async move { connection.round_trip(vec![op], false).await };
        self.link.is_up() && Handle::try_current().map(|runtime| runtime.spawn(write)).is_ok()
    }

    fn leases(&self) -> Option<Arc<dyn Lease>> {
        Some(Self::clone(self))
    }

    fn directory(&self) -> Option<Arc<dyn Directory>> {
        Some(Self::clone(self))
    }

    fn claims(&self) -> Option<Arc<dyn Claims>> {
        Some(Arc::<Connection>::clone(self))
    }

    async fn top_up_lease(&self, request: TopUp) -> Result<Attempt, LeaseError> {
        self.top_up(&request).await
    }

    fn readers(&self) -> Option<&Readers> {
        None
    }

    async fn delay_read(&self) {
        self.start_polling();
        // If the outage lasts, the read itself fails.
        drop(self.cross(Leg::Request).await);
    }
}

#[async_trait]
impl SharedServer for Connection {
    fn cache(&self) -> &MetadataCache {
        &self.cache
    }

    async fn read_ends(&self, journals: &[Arc<str>]) -> Option<Vec<JournalRange>> {
        self.poll(|| self.current_ranges(journals)).await
    }

    async fn read_starts(&self, journals: &[Arc<str>]) -> Option<Vec<JournalRange>> {
        self.read_ends(journals).await
    }

    async fn read_offsets(&self, journals: &[Arc<str>]) -> Option<Vec<FollowerOffset>> {
        let offsets = |journal: &Arc<str>| {
            let info = self.server.tables().journal(journal);
            let confirmed = info.map(|info| info.confirmed.clone()).unwrap_or_default();
            let journal = journal.to_string();
            confirmed.into_iter().map(move |(follower, confirmed)| FollowerOffset {
                journal: journal.clone(),
                follower,
                confirmed,
            })
        };
        self.poll(|| journals.iter().flat_map(offsets).collect()).await
    }
}

debug_by!(Connection, |connection| is_up: connection.link.is_up());

/// Returns the journal whose cached range an operation may change.
fn changed_journal(op: &WriteOp) -> Option<&Arc<str>> {
    match op {
        WriteOp::Delete { journal } => Some(journal),
        op => op.appends_to(),
    }
}

pub(super) fn away(reason: &str) -> StoreError {
    StoreError::Away { store: NAME.to_owned(), why: reason.to_owned() }
}

pub(super) const NAME: &str = "in a simulated database";
const CONNECTION_LOST: &str = "the connection was lost";
