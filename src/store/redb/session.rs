//! The session of a store in a file or in memory, with its writer and its reader threads.

use std::sync::Arc;
use std::thread;

use async_trait::async_trait;
use parking_lot::RwLock;
use tokio::sync::mpsc;

use super::entities::reads::TableAccess;
use super::schema::RedbBackend;
use super::writer;
#[cfg(feature = "testkit")]
use super::writer::inline::InlineWriter;
use crate::deterministic::watch;
use crate::lease::Lease;
use crate::store::backend::Session;
use crate::store::blocking::{Readers, WRITE_QUEUE_CAPACITY, WriterThread};
use crate::store::pending::Timed;
use crate::store::{Journals, Outcome, Store, StoreError, WriteError, WriteOp};

struct FileSession {
    tables: Arc<RedbBackend>,
    /// The tables for the reader threads, or `None` once the store is closed. A read holds the
    /// lock, so that closing waits for a read whose caller was cancelled.
    open_tables: Arc<RwLock<Option<Arc<RedbBackend>>>>,
    readers: Readers,
    writer: WriterThread,
}

/// The session of a store in a simulated run, which reads and writes on the caller's thread.
#[cfg(feature = "testkit")]
struct InlineSession(Arc<InlineWriter>);

impl Store {
    pub(in crate::store) fn from_tables(tables: RedbBackend) -> Self {
        let tables = Arc::new(tables);
        let (writes, queue) = mpsc::channel(WRITE_QUEUE_CAPACITY);
        let (commits, committed) = watch::channel(0);
        let journals = Arc::<Journals>::default();
        let writer_tables = Arc::clone(&tables);
        let writer_journals = Arc::clone(&journals);
        let thread = thread::Builder::new()
            .name("tellwire-store".to_owned())
            .spawn(move || writer::run(&writer_tables, writer_journals, queue, commits));
        let session = FileSession {
            tables: Arc::clone(&tables),
            open_tables: Arc::new(RwLock::new(Some(Arc::clone(&tables)))),
            readers: Readers::default(),
            // If the thread cannot be spawned, every write fails as if the store were closed.
            writer: WriterThread::new(Arc::clone(&tables) as _, writes, thread.ok()),
        };
        Self::new(tables, session, committed, journals)
    }

    /// Creates an in-memory store that reads and writes on the caller's thread.
    #[cfg(feature = "testkit")]
    pub(crate) fn inline() -> Self {
        let (commits, committed) = watch::channel(0);
        let journals = Arc::<Journals>::default();
        let writer = InlineWriter::new(Arc::clone(&journals), commits);
        Self::new(Arc::clone(writer.tables()) as _, InlineSession(writer), committed, journals)
    }
}

impl TableAccess for FileSession {
    async fn read_timed<T: Send + 'static>(
        &self,
        read: impl FnOnce(&RedbBackend, Option<u64>) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<Timed<T>, StoreError> {
        let tables = Arc::clone(&self.open_tables);
        let read = move || tables.read().as_ref().map(|tables| read(tables, None));
        let interrupted = || self.tables.file_error("the read was interrupted");
        let value = self.readers.run(read).await.flatten().ok_or_else(interrupted)??;
        Ok(Timed { value, server_time: None })
    }
}

#[async_trait]
impl Session for FileSession {
    async fn write(&self, ops: Vec<WriteOp>) -> Result<Outcome, WriteError> {
        self.writer.write(ops).await
    }

    fn try_write(&self, op: WriteOp) -> bool {
        self.writer.try_write(op)
    }

    fn leases(&self) -> Option<Arc<dyn Lease>> {
        None
    }

    fn readers(&self) -> Option<&Readers> {
        Some(&self.readers)
    }
}

impl Drop for FileSession {
    fn drop(&mut self) {
        *self.open_tables.write() = None;
    }
}

#[cfg(feature = "testkit")]
impl TableAccess for InlineSession {
    async fn read_timed<T: Send + 'static>(
        &self,
        read: impl FnOnce(&RedbBackend, Option<u64>) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<Timed<T>, StoreError> {
        let value = read(self.0.tables(), None);
        // Other tasks run during a real read, too.
        tokio::task::yield_now().await;
        Ok(Timed { value: value?, server_time: None })
    }
}

#[cfg(feature = "testkit")]
#[async_trait]
impl Session for InlineSession {
    async fn write(&self, ops: Vec<WriteOp>) -> Result<Outcome, WriteError> {
        let outcome = self.0.write(ops);
        // Other tasks run during a real commit, too.
        tokio::task::yield_now().await;
        outcome
    }

    fn try_write(&self, op: WriteOp) -> bool {
        self.0.write(vec![op]).is_ok()
    }

    fn leases(&self) -> Option<Arc<dyn Lease>> {
        None
    }

    fn readers(&self) -> Option<&Readers> {
        None
    }
}
