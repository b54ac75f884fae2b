//! Stores for simulated runs: an in-memory store without threads, and handles that reach such a
//! store through a simulated connection.

use std::sync::Arc;

use async_trait::async_trait;

use super::redb::InlineWriter;
use super::{Inner, Journals, Outcome, RedbBackend, Store, StoreError, WriteError, WriteOp};
use crate::deterministic::{run, watch};
use crate::lease::Lease;

/// A node's connection to a simulated database.
#[async_trait]
pub(crate) trait SimulatedLink: Send + Sync {
    /// Transmits a request or response. Returns false if the message is lost.
    async fn transmit(&self, leg: Leg) -> bool;
    fn is_up(&self) -> bool;
    /// Announces that a write has arrived, and returns the fault that the write suffers, if any.
    fn before_commit(&self, ops: &[WriteOp]) -> Option<CommitFault>;
    fn leases(&self) -> Arc<dyn Lease>;
    /// Returns the database's time in Unix milliseconds, or `None` if it has no clock of its own.
    fn server_time(&self) -> Option<u64>;
}

/// A message between a node and its database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Leg {
    /// A write, which never overtakes an earlier write of the same connection.
    Write,
    /// Any other request.
    Request,
    Response,
}

/// The ways in which a write can fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(feature = "simulation"), expect(dead_code, reason = "only simulations use faults"))]
pub(crate) enum CommitFault {
    /// The connection breaks before the write is stored.
    Lost,
    /// The connection breaks after the write is stored.
    Unanswered,
    /// The database rejects the write.
    Refused,
}

impl Store {
    /// Creates an in-memory store that reads and writes on the caller's thread.
    pub(crate) fn inline() -> Self {
        // Enter the run first, so that the ID of the store is not random.
        let run = run::enter();
        let tables = Arc::new(RedbBackend::in_memory());
        let (commits, committed) = watch::channel(0);
        let journals = Arc::<Journals>::default();
        let writer = InlineWriter::new(Arc::clone(&tables), Arc::clone(&journals), commits, run);
        let mut inner = Inner::new(tables, None, None, committed, journals);
        inner.inline_writer = Some(Arc::new(writer));
        Self(Arc::new(inner))
    }

    pub(crate) fn is_inline(&self) -> bool {
        self.0.inline_writer.is_some()
    }

    /// Returns a handle that reaches the contents of this [inline](Self::inline) store through
    /// `link`, as another process would.
    pub(crate) fn with_simulated_link(&self, link: Arc<dyn SimulatedLink>) -> Self {
        let Inner { backend, committed, journals, inline_writer, .. } = &*self.0;
        let mut inner =
            Inner::new(Arc::clone(backend), None, None, committed.clone(), journals.connect());
        inner.inline_writer.clone_from(inline_writer);
        inner.link = Some(link);
        Self(Arc::new(inner))
    }

    /// Crosses the simulated link, if any. Returns `StoreError::Away` if the message is lost.
    pub(crate) async fn cross_link(&self, leg: Leg) -> Result<(), StoreError> {
        match &self.0.link {
            Some(link) if !link.transmit(leg).await => Err(away(CONNECTION_LOST)),
            _ => Ok(()),
        }
    }

    /// Runs a read at the database's end of the simulated link, if any.
    pub(crate) async fn read_across<T>(
        &self,
        read: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        self.cross_link(Leg::Request).await?;
        let result = read();
        // Other tasks run during a real read, too.
        tokio::task::yield_now().await;
        self.cross_link(Leg::Response).await?;
        result
    }

    /// Sends a write in a task of its own. As with a real database, the write proceeds even if the
    /// caller is cancelled or suspended.
    pub(super) async fn write_across(
        &self,
        link: &Arc<dyn SimulatedLink>,
        ops: Vec<WriteOp>,
    ) -> Result<Outcome, WriteError> {
        let (store, link) = (self.clone(), Arc::clone(link));
        let write = tokio::spawn(async move { store.round_trip(&*link, ops).await });
        write.await.unwrap_or_else(|_| Err(away(CONNECTION_LOST).into()))
    }

    async fn round_trip(
        &self,
        link: &dyn SimulatedLink,
        ops: Vec<WriteOp>,
    ) -> Result<Outcome, WriteError> {
        self.cross_link(Leg::Write).await?;
        let result = match link.before_commit(&ops) {
            None => self.write_directly(ops).await,
            Some(CommitFault::Lost) => Err(away(CONNECTION_LOST).into()),
            Some(CommitFault::Refused) => {
                Err(WriteError { error: away("the database refused the write"), is_rejected: true })
            }
            Some(CommitFault::Unanswered) => {
                drop(self.write_directly(ops).await);
                Err(away(CONNECTION_LOST).into())
            }
        };
        self.cross_link(Leg::Response).await?;
        result
    }
}

fn away(reason: &str) -> StoreError {
    StoreError::Away { store: "in a simulated database".to_owned(), why: reason.to_owned() }
}

const CONNECTION_LOST: &str = "the connection was lost";
