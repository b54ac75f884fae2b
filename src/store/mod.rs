//! Durable storage for journals, follower offsets and entity states.
//!
//! ```text
//! tasks ── Write ──▶ writer thread ── one commit for all waiting writes ──▶ backend
//! ```
//!
//! A [`Store`] is a handle to one of two [backends](backend): a file or memory (`redb`), or a
//! PostgreSQL database (`postgres`). An acknowledged write is durable. If the disk is full or
//! fails, the write is refused, earlier writes are unaffected, and the next write tries again.

mod backend;
mod blocking;
mod clock;
mod delta;
#[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only entities have states"))]
mod entities;
mod health;
mod journals;
mod op;
mod position;
#[cfg(feature = "postgres")]
mod postgres;
mod record;
mod redb;
#[cfg(feature = "testkit")]
mod simulated;

#[cfg(feature = "admin")]
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

pub(crate) use self::backend::{Backend, Behind, SharedBackend};
use self::blocking::{MAX_THREADS, from_thread};
pub(crate) use self::delta::{Passed, Progress, begin_of, part_of};
pub(crate) use self::entities::{KeptState, Version, slot_of};
pub(crate) use self::journals::{Feeding, Hold, Journals, OpenJournal};
pub(crate) use self::op::{
    Outcome, Step, Write, done_by_new, is_snapshot_follower, snapshot_follower,
};
pub(crate) use self::position::{Gaps, Position, is_of_any_term, of_any_term, was_handled};
pub use self::record::Keep;
pub(crate) use self::record::{Aside, Record, Snapshot, Stored, Term};
pub(crate) use self::redb::Tables;
#[cfg(test)]
pub(crate) use self::redb::too_many;
#[cfg(feature = "testkit")]
pub(crate) use self::simulated::SimulatedLink;
use crate::files::shown;
use crate::lease::{Lease, LeaseError, Taken};

/// A handle to the storage for journals and entity states: a file, a PostgreSQL database, or
/// memory.
///
/// A file can be open in only one process at a time.
///
/// Cloning a `Store` is cheap. Dropping the last clone closes the store, and blocks until the store
/// is closed.
#[derive(Clone)]
pub struct Store(Arc<Inner>);

/// A weak handle, which does not keep the store open.
pub(crate) struct WeakStore(Weak<Inner>);

struct Inner {
    tables: Arc<dyn Backend>,
    /// The queue of the writer thread, or `None` while the store is closing.
    writes: Option<mpsc::Sender<Write>>,
    writer: Option<JoinHandle<()>>,
    /// A counter that increases with each commit.
    committed: watch::Receiver<u64>,
    /// The open journals and running followers, tracked to prevent duplicates.
    journals: Arc<Journals>,
    /// Limits the number of threads that reads may occupy.
    readers: Arc<Semaphore>,
    #[cfg(feature = "testkit")]
    simulation: Option<simulated::Simulation>,
}

/// The error returned when a store cannot be opened, read or written. Previously acknowledged
/// writes are not undone.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The file is already open, in this process or in another process. Within a process, clone the
    /// [`Store`] instead of opening the file again.
    #[error("{} is open already, in this process or another one", path.display())]
    InUse {
        /// The path of the file.
        path: PathBuf,
    },
    /// The store was written by a newer version of this library.
    #[error("{} has the format {version}, which only later versions know", path.display())]
    Newer {
        /// The path of the file, or the name of the database.
        path: PathBuf,
        /// The format version of the store.
        version: u32,
    },
    /// The file is not a store, or the store is truncated or corrupt.
    #[error("{} is no store, or is damaged: {why}", path.display())]
    Damaged {
        /// The path of the file, or the name of the database.
        path: PathBuf,
        /// A description of the damage.
        why: String,
    },
    /// The disk is full.
    #[error("there is no room for {} on its disk", path.display())]
    Full {
        /// The path of the file.
        path: PathBuf,
    },
    /// The operating system failed to open, read or write the file.
    #[error("{}: {why}", shown(path))]
    File {
        /// The path of the file.
        path: PathBuf,
        /// The error message, usually from the operating system.
        why: String,
    },
    /// The database is unreachable or rejected the request. A write that fails with this error may
    /// still have been committed.
    #[error("the store {store}: {why}")]
    Away {
        /// The name of the database.
        store: String,
        /// The error message of the server, or the reason why the server could not be reached.
        why: String,
    },
    /// A conditional write was refused, because the next record would not have had the expected
    /// number. Nothing was written.
    #[error("the last record is {highest}, so the next one has another number")]
    Refused {
        /// The number of the last record.
        highest: u64,
    },
}

debug_in_words!(StoreError);

impl Store {
    /// Opens a store in a file, and creates the file if necessary.
    ///
    /// All data in the file is read and verified. After a crash, opening takes a few seconds per
    /// GB.
    ///
    /// # Errors
    /// Returns [`StoreError`] if the file is already open, is corrupt, was written by a newer
    /// version, or cannot be accessed. The file is left unchanged.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, StoreError> {
        let path = path.as_ref();
        if ["postgres://", "postgresql://"].iter().any(|it| path.to_string_lossy().starts_with(it))
        {
            // Omit the rest of the URL, which may contain a password.
            let why = "that is no file: `Store::connect` opens a database".to_owned();
            return Err(StoreError::File { path: "postgres://…".into(), why });
        }
        Ok(Self::new(Tables::open(path)?))
    }

    /// Creates a store in memory. The data is lost when the store is closed or the process exits.
    #[must_use]
    pub fn in_memory() -> Self {
        Self::new(Tables::in_memory())
    }

    fn new(tables: Tables) -> Self {
        let tables = Arc::new(tables);
        let (writes, gathered) = mpsc::channel(MOST_WAITING);
        let (commits, committed) = watch::channel(0);
        let journals = Arc::<Journals>::default();
        let (at, used) = (Arc::clone(&tables), Arc::clone(&journals));
        let writer = thread::Builder::new()
            .name("tellwire-store".to_owned())
            .spawn(move || self::redb::run_writer(&at, used, gathered, commits));
        // If the thread cannot be spawned, every write fails as if the store were closed.
        Self(Arc::new(Inner::new(tables, Some(writes), writer.ok(), committed, journals)))
    }

    /// Writes a backup of the store to a new file, while the store remains in use.
    ///
    /// The backup is an ordinary store that contains all writes acknowledged before the call. Only
    /// the file's owner can read the backup.
    ///
    /// The file appears under the name `to` only when the whole backup is on disk. If the future is
    /// dropped before then, no backup is created.
    ///
    /// # Errors
    /// Returns [`Damaged`](StoreError::Damaged) if the store is corrupt, which is checked first.
    /// Returns another [`StoreError`] if the backup cannot be written. An existing file is never
    /// overwritten.
    #[doc(alias = "backup")]
    #[doc(alias = "copy")]
    pub async fn back_up(&self, to: impl AsRef<Path>) -> Result<(), StoreError> {
        let to = to.as_ref().to_owned();
        let path = to.clone();
        let copied = self.on_own_thread("tellwire-backup", move |store, is_wanted| {
            store.tables().back_up(&path, is_wanted)
        });
        let failed = |why: &str| StoreError::File { path: to.clone(), why: why.to_owned() };
        let copied = copied.await.map_err(|error| failed(&error.to_string()))?;
        copied.unwrap_or_else(|| Err(failed("the thread that writes it has ended")))
    }

    /// Returns the leases shared by all nodes that use the same database, for use with
    /// [`NodeBuilder::lease`](crate::NodeBuilder::lease).
    ///
    /// A store in a file has no leases, so every attempt to acquire a lease from such a store
    /// fails.
    pub fn leases(&self) -> impl Lease + use<> {
        Leases(self.clone())
    }

    /// Returns the format of a journal's first record as `codec:manifest`, if there is a record.
    /// May block in a shared store.
    pub(crate) fn first_format(&self, journal: &str) -> Result<Option<Arc<str>>, StoreError> {
        match (self.tables().first_format(journal), self.tables().shared()) {
            (None, Some(shared)) => shared.read_first_format(journal),
            (known, _) => Ok(known),
        }
    }

    /// Returns the number of the last record appended by any node, or 0 if there is no record. May
    /// block in a shared store.
    pub(crate) fn newest(&self, journal: &str) -> Result<u64, StoreError> {
        let shared = self.tables().shared();
        shared.map_or_else(|| Ok(self.tables().last(journal)), |it| it.read_last(journal))
    }

    /// Applies the steps atomically, and waits until the write is durable.
    pub(crate) async fn write(&self, steps: Vec<Step>) -> Result<Outcome, StoreError> {
        #[cfg(feature = "testkit")]
        self.cross_simulated_link().await?;
        let (done, written) = oneshot::channel();
        let write = Write { steps, done: Some(done) };
        if let Some(writes) = &self.0.writes {
            // Sending fails only if the writer has ended, which `written` also reports.
            drop(writes.send(write).await);
        }
        let ended = || self.0.tables.error_of("the thread that writes has ended");
        let outcome = from_thread(written).await.unwrap_or_else(|| Err(ended()))?;
        #[cfg(feature = "testkit")]
        self.cross_simulated_link().await?;
        match outcome {
            Outcome::Refused { highest } => Err(StoreError::Refused { highest }),
            outcome => Ok(outcome),
        }
    }

    /// Queues a best-effort write, for data that can be reconstructed if lost. Returns `false` if
    /// the write queue is full.
    pub(crate) fn write_later(&self, step: Step) -> bool {
        let write = Write { steps: vec![step], done: None };
        self.0.writes.as_ref().is_some_and(|writes| writes.try_send(write).is_ok())
    }

    /// Returns the names of a journal's running and stored followers.
    #[cfg(feature = "admin")]
    pub(crate) fn followers_of(&self, journal: &str) -> BTreeSet<String> {
        let present = self.journals().followers().into_iter().filter(|(of, _)| **of == *journal);
        present.map(|(_, follower)| follower).chain(self.tables().followers(journal)).collect()
    }

    /// Returns the running and stored followers of all journals that are open in this process.
    #[cfg(feature = "admin")]
    pub(crate) fn followers(&self) -> BTreeSet<(Arc<str>, String)> {
        let mut all = BTreeSet::from_iter(self.journals().followers());
        for journal in self.journals().opened() {
            let known = self.tables().followers(&journal).into_iter();
            all.extend(known.map(|follower| (Arc::clone(&journal), follower)));
        }
        all
    }

    /// Stops a follower and deletes its offset. Returns whether the follower existed.
    pub(crate) async fn forget(
        &self,
        journal: &Arc<str>,
        follower: &str,
    ) -> Result<bool, StoreError> {
        let has_followed = self.journals().stop(journal, follower).await;
        self.journals().release(journal, follower);
        let is_known = self.tables().confirmed(journal, follower).is_some();
        let (journal, follower) = (Arc::clone(journal), follower.into());
        let forgotten = self.write(vec![Step::Forget { journal, follower }]).await?;
        // In a shared store, the follower may be known only to the server.
        Ok(has_followed || is_known || matches!(forgotten, Outcome::Written(1..)))
    }

    pub(crate) fn downgrade(&self) -> WeakStore {
        WeakStore(Arc::downgrade(&self.0))
    }

    /// Returns whether both handles refer to the same store.
    pub(crate) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub(crate) fn tables(&self) -> &dyn Backend {
        &*self.0.tables
    }

    pub(crate) fn journals(&self) -> &Journals {
        &self.0.journals
    }

    /// Returns a watch channel that is notified after each commit.
    pub(crate) fn committed(&self) -> watch::Receiver<u64> {
        self.0.committed.clone()
    }
}

/// The `Lease` implementation returned by `Store::leases`.
struct Leases(Store);

impl Leases {
    fn shared(&self) -> Result<Arc<dyn Lease>, LeaseError> {
        #[cfg(feature = "testkit")]
        if let Some(simulation) = &self.0.0.simulation {
            return Ok(simulation.link.leases());
        }
        let shared = self.0.tables().shared();
        let none = || LeaseError::new("a store in a file has no leases: only one process uses it");
        Ok(shared.ok_or_else(none)?.leases())
    }
}

#[async_trait]
impl Lease for Leases {
    async fn take(&self, name: &str, holder: &str, time: Duration) -> Result<Taken, LeaseError> {
        self.shared()?.take(name, holder, time).await
    }

    async fn give_back(&self, name: &str, holder: &str) -> Result<(), LeaseError> {
        self.shared()?.give_back(name, holder).await
    }

    fn id(&self) -> Option<String> {
        self.shared().ok()?.id()
    }
}

debug_by!(Leases, |it| it.0);

impl WeakStore {
    /// Returns a strong handle, unless the store is closed.
    pub(crate) fn upgrade(&self) -> Option<Store> {
        self.0.upgrade().map(Store)
    }

    /// Returns whether this handle refers to an open store other than `store`.
    pub(crate) fn is_other(&self, store: &Store) -> bool {
        self.0.strong_count() > 0 && !self.0.ptr_eq(&Arc::downgrade(&store.0))
    }
}

impl Inner {
    fn new(
        tables: Arc<dyn Backend>,
        writes: Option<mpsc::Sender<Write>>,
        writer: Option<JoinHandle<()>>,
        committed: watch::Receiver<u64>,
        journals: Arc<Journals>,
    ) -> Self {
        Self {
            tables,
            writes,
            writer,
            committed,
            journals,
            readers: Arc::new(Semaphore::new(MAX_THREADS)),
            #[cfg(feature = "testkit")]
            simulation: None,
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.writes = None;
        if let Some(Err(_)) = self.writer.take().map(JoinHandle::join) {
            tracing::error!(store = %self.tables, "the thread that writes has panicked");
        }
    }
}

debug_by!(Store, |it| it.0.tables.to_string());

/// The capacity of the write queue. Further callers wait for capacity.
const MOST_WAITING: usize = 4_096;
