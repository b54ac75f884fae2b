//! The storage interface, which the file, PostgreSQL and the simulated database implement.
//!
//! | Trait | Content | Calls |
//! |---|---|---|
//! | [`Session`] | Writes, leases and the directory | Async |
//! | [`EntityStorage`] | Reads of states, rows, stored messages, receipts and indexes | Async |
//! | [`Backend`] and its supertraits | Reads of journals, offsets and syncs; copies | Blocking |
//!
//! Every change is a [`WriteOp`]. Services never ask which backend they have: where backends really
//! differ, a service checks the [`Capabilities`].
//!
//! The folders `redb/` and `postgres/` both have `entities/`, `log/`, `offsets/`, `sync/`,
//! `transfer/`, `writer/` and `schema/`, so the two halves of a rule are in folders of the same
//! name.
//!
//! A build with the feature `entities` but without `store` has this interface, and no way to open a
//! store.

mod entities;
mod journals;

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;

pub(crate) use self::entities::EntityStorage;
pub(crate) use self::journals::{
    DELETED_FORMAT, JournalCache, JournalInfo, LaggingFollower, LogStorage, OffsetStorage,
    SyncStorage,
};
use super::blocking::Readers;
use super::directory::Directory;
use super::health::Health;
use super::id_types::{IdPage, IdQuery};
use super::layouts::Layouts;
use super::top_up::TopUp;
use super::transfer::Transfer;
use super::{Outcome, StoreError, WriteError, WriteOp};
use crate::lease::claims::Claims;
use crate::lease::{Attempt, Lease, LeaseError};

/// The ways in which backends differ. The default describes a file.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Capabilities {
    /// Several processes use the store at the same time. The store then has leases, which kinds and
    /// followers need, and its [cache](JournalCache) may be outdated. Positions are keyed by node,
    /// and are read on demand.
    pub(crate) is_shared: bool,
    /// A failover may lose acknowledged writes while this process keeps running. Readers and
    /// transactions then check that their last record still exists.
    pub(crate) may_lose_commits: bool,
    /// The store has a clock, which decides when stored messages are due. A host estimates that
    /// clock, and suspends timed messages if its own clock differs.
    pub(crate) has_clock: bool,
}

/// The blocking half of a backend.
///
/// The methods of [`JournalCache`], and methods documented as cached, read from memory and never
/// block. All other methods may perform I/O and must run on a blocking thread.
pub(crate) trait Backend:
    LogStorage + OffsetStorage + SyncStorage + Transfer + fmt::Display + Send + Sync + 'static
{
    /// Cached.
    fn capabilities(&self) -> Capabilities;
    /// Returns the status of the most recent write. Cached.
    fn health(&self) -> &Health;
    /// Returns what this process knows about the stored layouts. Cached.
    fn layouts(&self) -> &Layouts;
    /// Reads a text from the table `about`.
    fn about(&self, name: &str) -> Result<Option<String>, StoreError>;
    /// Finds the types of the IDs in a collection. Waits at most a few seconds for a server.
    fn id_types(&self, query: &IdQuery) -> Result<IdPage, StoreError>;
    /// Creates an error that names this store.
    fn store_error(&self, reason: &str) -> StoreError;
    /// Copies the store into a new file. Aborts as soon as `is_wanted` returns `false`.
    fn back_up(&self, to: &Path, is_wanted: &dyn Fn() -> bool) -> Result<(), StoreError>;

    /// Like [`about`](Self::about), but fails during an outage instead of waiting.
    fn about_once(&self, name: &str) -> Result<Option<String>, StoreError> {
        self.about(name)
    }

    /// Returns the random ID that was chosen when the store was created. Cached.
    fn id(&self) -> u128 {
        self.identity().id()
    }

    /// Returns whether the data is in a file that only this process has open. Cached.
    fn is_file(&self) -> bool {
        false
    }

    /// Returns whether the store holds states or stored messages of this kind that no other process
    /// can read.
    fn has_local_states(&self, _kind: &str) -> bool {
        false
    }

    /// Fails if the store was opened read-only. Cached.
    fn check_not_read_only(&self) -> Result<(), StoreError> {
        if self.identity().is_read_only() {
            return Err(StoreError::ReadOnly { store: self.to_string() });
        }
        Ok(())
    }
}

/// The async half of a backend. Dropping the session closes the store.
#[async_trait]
pub(crate) trait Session: EntityStorage {
    /// Applies the operations atomically, and waits until the write is durable.
    async fn write(&self, ops: Vec<WriteOp>) -> Result<Outcome, WriteError>;
    /// Queues a best-effort write. Returns `false` if the queue is full.
    fn try_write(&self, op: WriteOp) -> bool;
    /// Returns the leases of a shared store.
    fn leases(&self) -> Option<Arc<dyn Lease>>;
    /// Returns the limit on the threads for blocking reads, or `None` if reads run on the caller's
    /// thread, as they do in a simulated run.
    fn readers(&self) -> Option<&Readers>;

    /// Returns the directory of a shared store.
    fn directory(&self) -> Option<Arc<dyn Directory>> {
        None
    }

    /// Returns the watched leases of a store that has a directory.
    fn claims(&self) -> Option<Arc<dyn Claims>> {
        None
    }

    /// Lets the time pass that a read on the caller's thread would take.
    async fn delay_read(&self) {}

    /// Tops up a lease of a shared store.
    async fn top_up_lease(&self, _request: TopUp) -> Result<Attempt, LeaseError> {
        Err(LeaseError::new("the store has no leases"))
    }
}
