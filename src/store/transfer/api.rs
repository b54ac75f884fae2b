//! The public interface for copying a store.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use tokio::time::sleep;

use super::copy::{OnProgress, copy};
use super::{USE_CHECK_INTERVAL, USE_CHECKS};
use crate::store::{Store, StoreError};

/// A copy of a store, which runs when it is awaited. Created by [`Store::copy_to`].
#[must_use = "nothing is copied until the builder is awaited"]
pub struct CopyBuilder<'a> {
    source: &'a Store,
    destination: &'a Store,
    on_progress: Box<OnProgress>,
}

/// The progress of a [copy](Store::copy_to).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct CopyProgress {
    /// The current phase.
    pub phase: CopyPhase,
    /// The number of rows that this phase has processed.
    pub rows: u64,
    /// An upper bound on the rows of this phase, which is usually exact.
    pub total: u64,
}

/// A phase of a [copy](Store::copy_to).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum CopyPhase {
    /// Rows are written to the destination.
    Copying,
    /// The destination is read, and compared with the source.
    Verifying,
}

/// The result of a verified [copy](Store::copy_to).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyReport {
    pub(super) counts: Vec<(&'static str, u64)>,
    pub(super) warnings: Vec<String>,
}

/// The error returned by [`Store::copy_to`]. The source is unchanged.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CopyError {
    /// The destination holds data, and was left unchanged.
    #[error("{store} is not empty; copy into a new file or database")]
    NotEmpty {
        /// The name of the destination.
        store: String,
    },
    /// A node may be using the source or the destination.
    #[error("{store} is in use: {why}; stop all nodes that use the store")]
    InUse {
        /// The name of the store.
        store: String,
        /// The evidence.
        why: String,
    },
    /// The destination does not return the rows that were written, and stays unfinished.
    #[error("the {data} in {store} differ from those in the source; the copy cannot be used")]
    Mismatch {
        /// The name of the destination.
        store: String,
        /// The data that differs, as named by [`CopyReport::counts`].
        data: &'static str,
    },
    /// A store could not be read or written.
    #[error(transparent)]
    Store(#[from] StoreError),
}

debug_in_words!(CopyError);

impl Store {
    /// Copies the whole store into an empty store. Either store may be a file or a database.
    ///
    /// The destination takes over the ID of this store, so a service continues with the same
    /// idempotency tokens, record numbers and offsets. Use only one of the two stores afterwards.
    /// Rows are streamed, and are read back and compared before the destination becomes usable.
    ///
    /// No node may use either store: neither handle may have a clone, and no other process may be
    /// connected. Nodes, journals and transactions hold clones, so drop them first.
    ///
    /// Another process is recognized by the advisory lock that its connections hold, by its
    /// application name, or by a last statement that called a tellwire function. The copy
    /// [warns](CopyReport::warnings) if PostgreSQL hides the statements of some other session, or
    /// if the source is a standby. A disconnected node goes unnoticed unless it returns during the
    /// copy.
    ///
    /// The copy holds one batch of 1 MiB in memory. Each file adds its usual cache: up to 64 MiB of
    /// pages, and the metadata of all journals and positions.
    ///
    /// # Between a file and a database
    ///
    /// Files and databases track the progress of followers differently. A *position* is the last
    /// record that an actor has handled, among the records that one run of a program has appended
    /// to a journal.
    ///
    /// - A database also keys a position by node or follower name. The first node that uses the
    ///   database as its `offset_store` and receives records for the actor adopts the file's
    ///   positions. A file receives the furthest position of each actor path.
    /// - In a database that has received a copy of a file, each read for a follower costs one more
    ///   query.
    /// - Only a file has the marks by which retention dates records with wrong timestamps. A copy
    ///   into a database drops them.
    /// - Only a database stores the followers of a journal without records. A copy into a file
    ///   drops them.
    ///
    /// Leases, the directory of nodes, the outcomes of recent calls and clock samples are never
    /// copied.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the process ends or the copy fails, the destination is either
    /// untouched, complete, or [unfinished](StoreError::UnfinishedCopy). An unfinished store
    /// accepts nothing but another copy, for which [`open_for_copy`](Self::open_for_copy) or
    /// `connect_for_copy` opens it.
    ///
    /// # Errors
    ///
    /// The future returns [`CopyError`] if a store is in use or fails, or if the destination is not
    /// empty. The error never contains a password.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn run() -> Result<(), tellwire::BoxError> {
    /// use tellwire::Store;
    ///
    /// let old = Store::open_read_only("shop.db")?;
    /// let new = Store::open_for_copy("/data/shop.db")?;
    /// let copy = old.copy_to(&new).on_progress(|progress| eprintln!("{progress:?}"));
    /// println!("{}", copy.await?);
    /// # Ok(()) }
    /// ```
    #[doc(alias = "migrate")]
    pub fn copy_to<'a>(&'a self, destination: &'a Self) -> CopyBuilder<'a> {
        CopyBuilder { source: self, destination, on_progress: Box::new(|_| {}) }
    }

    /// Fails if the store is the destination of an unfinished copy.
    pub(in crate::store) fn check_finished(&self) -> Result<(), StoreError> {
        if self.backend().identity().is_unfinished() {
            return Err(StoreError::UnfinishedCopy { store: self.backend().to_string() });
        }
        Ok(())
    }

    /// Fails if the store is read-only, or if a write could be lost because of a copy.
    pub(in crate::store) fn check_writable(&self) -> Result<(), StoreError> {
        self.backend().check_not_read_only()?;
        if self.backend().identity().is_locked() {
            return Err(self.backend().store_error("the store cannot be written during a copy"));
        }
        self.check_finished()
    }

    /// Runs a bulk operation on a thread of its own.
    pub(super) async fn run_transfer<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self, &dyn Fn() -> bool) -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        let failed = |reason: &str| self.backend().store_error(reason);
        let output = self.run_on_new_thread("tellwire-transfer", work).await;
        let output = output.map_err(|error| failed(&error.to_string()))?;
        output.ok_or_else(|| failed("the transfer thread terminated unexpectedly"))
    }

    async fn wait_until_sole_handle(&self) -> Result<(), CopyError> {
        for _ in 0..USE_CHECKS {
            if Arc::strong_count(&self.0) == 1 {
                return Ok(());
            }
            sleep(USE_CHECK_INTERVAL).await;
        }
        Err(CopyError::in_use(self.backend(), "this process holds a clone of the `Store`"))
    }
}

impl CopyBuilder<'_> {
    /// Sets a function that is called after every few thousand rows. It runs on the thread of the
    /// copy, which waits for it.
    pub fn on_progress(self, callback: impl FnMut(CopyProgress) + Send + 'static) -> Self {
        Self { on_progress: Box::new(callback), ..self }
    }

    async fn run(self) -> Result<CopyReport, CopyError> {
        let Self { source, destination, mut on_progress } = self;
        destination.backend().check_not_read_only()?;
        source.wait_until_sole_handle().await?;
        destination.wait_until_sole_handle().await?;
        // A database needs a real thread, which a store in a simulated run does not provide.
        let runner = if destination.is_inline() { source } else { destination };
        let source = source.clone();
        let destination = destination.clone();
        let copied = runner.run_transfer(move |_, is_wanted| {
            source.check_finished()?;
            copy(source.backend(), destination.backend(), &mut *on_progress, is_wanted)
        });
        copied.await?
    }
}

impl<'a> IntoFuture for CopyBuilder<'a> {
    type Output = Result<CopyReport, CopyError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}

impl fmt::Debug for CopyBuilder<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("CopyBuilder").field(self.source).field(self.destination).finish()
    }
}

impl CopyReport {
    /// Returns the number of rows copied.
    #[must_use]
    pub fn rows(&self) -> u64 {
        self.counts().map(|(_, rows)| rows).sum()
    }

    /// Returns the number of rows for each sort of data that the store holds, such as `records` or
    /// `states`.
    pub fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.counts.iter().copied().filter(|(_, rows)| *rows > 0)
    }

    /// Returns the reasons why a node may have been using a store unnoticed, such as a database
    /// connection that could not be identified, and names the entities whose rows were skipped
    /// because an SQL edit has left them without a state. The warnings are also logged.
    pub fn warnings(&self) -> impl Iterator<Item = &str> {
        self.warnings.iter().map(String::as_str)
    }
}

impl fmt::Display for CopyReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rows copied and verified: {}", self.rows())?;
        self.counts().try_for_each(|(data, rows)| write!(f, "\n{rows:>12}  {data}"))
    }
}

impl CopyError {
    pub(in crate::store) fn in_use(store: impl fmt::Display, why: impl Into<String>) -> Self {
        Self::InUse { store: store.to_string(), why: why.into() }
    }
}
