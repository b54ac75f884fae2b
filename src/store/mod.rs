//! Durable storage for journals, follower offsets and entity states.
//!
//! ```text
//! tasks ── Write ──▶ writer thread ── one commit for all waiting writes ──▶ backend
//! ```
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

/// A file that holds journals, opened by one process at a time; or memory.
///
/// Cheap to clone. The last clone closes it, and waits for that.
#[derive(Clone)]
pub struct Store(Arc<Inner>);

/// A store that others may close.
pub(crate) struct WeakStore(Weak<Inner>);

struct Inner {
    tables: Arc<dyn Backend>,
    /// None once it is being closed.
    writes: Option<mpsc::Sender<Write>>,
    writer: Option<JoinHandle<()>>,
    /// Counts the commits.
    committed: watch::Receiver<u64>,
    /// What runs or is open, so that nothing is twice.
    journals: Arc<Journals>,
    /// Limits the threads that reads may occupy.
    readers: Arc<Semaphore>,
    #[cfg(feature = "testkit")]
    simulation: Option<simulated::Simulation>,
}

/// Why a store could not be opened, read or written. What was acknowledged before stands.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// Another process has it open, or this one by another call; clone the [`Store`] instead.
    #[error("{} is open already, in this process or another one", path.display())]
    InUse {
        /// The file.
        path: PathBuf,
    },
    /// A later version of the library has written it.
    #[error("{} has the format {version}, which only later versions know", path.display())]
    Newer {
        /// The file, or the database.
        path: PathBuf,
        /// The version of its format.
        version: u32,
    },
    /// The file is no store, or a part of it is missing or garbled.
    #[error("{} is no store, or is damaged: {why}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// There is no room on the disk.
    #[error("there is no room for {} on its disk", path.display())]
    Full {
        /// The file.
        path: PathBuf,
    },
    /// The system refuses to open, read or write the file.
    #[error("{}: {why}", shown(path))]
    File {
        /// The file.
        path: PathBuf,
        /// The words of the system.
        why: String,
    },
    /// The database that has it does not answer, or refuses to do what it is asked. What was to be
    /// written may be written all the same.
    #[error("the store {store}: {why}")]
    Away {
        /// The database.
        store: String,
        /// What it says, or what keeps it from that.
        why: String,
    },
    /// The next record has another number than the one that was asked for. Nothing was written.
    #[error("the last record is {highest}, so the next one has another number")]
    Refused {
        /// The number of the last record.
        highest: u64,
    },
}

debug_in_words!(StoreError);

impl Store {
    /// Opens the file, or makes it. All that it has is read and checked; after a crash, that takes
    /// some seconds for each GB.
    ///
    /// # Errors
    /// [`StoreError`]; the file stays as it is.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, StoreError> {
        let path = path.as_ref();
        if ["postgres://", "postgresql://"].iter().any(|it| path.to_string_lossy().starts_with(it))
        {
            // Without the rest, which may have a password.
            let why = "that is no file: `Store::connect` opens a database".to_owned();
            return Err(StoreError::File { path: "postgres://…".into(), why });
        }
        Ok(Self::new(Tables::open(path)?))
    }

    /// Makes a store that ends with the process.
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
        // Without a thread, each write is refused like one to a closed store.
        Self(Arc::new(Inner::new(tables, Some(writes), writer.ok(), committed, journals)))
    }

    /// Writes a copy of the store into a new file, while the store is in use: a backup.
    ///
    /// It has all that was acknowledged before the call, and is a store like any other. Only its
    /// owner can read it. The name is there as soon as all of the copy is on its disk. If the
    /// future is dropped before, there is none.
    ///
    /// # Errors
    /// [`StoreError`] says why there is no copy: [`Damaged`](StoreError::Damaged) if the store is,
    /// which is checked first. A file that is there already stays as it is.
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

    /// Returns leases that all nodes can ask for which use the same database, for
    /// [`NodeBuilder::lease`](crate::NodeBuilder::lease). A store in a file has none: asking for
    /// one is an error.
    pub fn leases(&self) -> impl Lease + use<> {
        Leases(self.clone())
    }

    /// Returns the format of the first record of a journal as `codec:manifest`, if there is one.
    /// It may block where nodes share the store.
    pub(crate) fn first_format(&self, journal: &str) -> Result<Option<Arc<str>>, StoreError> {
        match (self.tables().first_format(journal), self.tables().shared()) {
            (None, Some(shared)) => shared.read_first_format(journal),
            (known, _) => Ok(known),
        }
    }

    /// Returns the number of the last record, whoever has appended it; 0 if there is none. It may
    /// block where nodes share the store.
    pub(crate) fn newest(&self, journal: &str) -> Result<u64, StoreError> {
        let shared = self.tables().shared();
        shared.map_or_else(|| Ok(self.tables().last(journal)), |it| it.read_last(journal))
    }

    /// Writes, all or nothing, and waits until that is durable.
    pub(crate) async fn write(&self, steps: Vec<Step>) -> Result<Outcome, StoreError> {
        #[cfg(feature = "testkit")]
        self.cross_simulated_link().await?;
        let (done, written) = oneshot::channel();
        let write = Write { steps, done: Some(done) };
        if let Some(writes) = &self.0.writes {
            // An error is the writer's end, which `written` shows too.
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

    /// Writes some time soon, for what can be found out again; returns false if there is too much
    /// else to write.
    pub(crate) fn write_later(&self, step: Step) -> bool {
        let write = Write { steps: vec![step], done: None };
        self.0.writes.as_ref().is_some_and(|writes| writes.try_send(write).is_ok())
    }

    /// Returns who follows a journal, or has.
    #[cfg(feature = "admin")]
    pub(crate) fn followers_of(&self, journal: &str) -> BTreeSet<String> {
        let present = self.journals().followers().into_iter().filter(|(of, _)| **of == *journal);
        present.map(|(_, follower)| follower).chain(self.tables().followers(journal)).collect()
    }

    /// Returns the same for each journal that this process has opened.
    #[cfg(feature = "admin")]
    pub(crate) fn followers(&self) -> BTreeSet<(Arc<str>, String)> {
        let mut all = BTreeSet::from_iter(self.journals().followers());
        for journal in self.journals().opened() {
            let known = self.tables().followers(&journal).into_iter();
            all.extend(known.map(|follower| (Arc::clone(&journal), follower)));
        }
        all
    }

    /// Ends a follower, and forgets how far it has come; returns whether the journal knew it.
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
        // Where nodes share the store, only the server knows.
        Ok(has_followed || is_known || matches!(forgotten, Outcome::Written(1..)))
    }

    pub(crate) fn downgrade(&self) -> WeakStore {
        WeakStore(Arc::downgrade(&self.0))
    }

    /// Returns whether both are the same store.
    pub(crate) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub(crate) fn tables(&self) -> &dyn Backend {
        &*self.0.tables
    }

    pub(crate) fn journals(&self) -> &Journals {
        &self.0.journals
    }

    /// Changes with each commit.
    pub(crate) fn committed(&self) -> watch::Receiver<u64> {
        self.0.committed.clone()
    }
}

/// The leases of a store.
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
    /// Returns the store, unless it is closed.
    pub(crate) fn upgrade(&self) -> Option<Store> {
        self.0.upgrade().map(Store)
    }

    /// Returns whether it is open, and another one.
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

/// Writes that may wait for the writer, beyond which their callers do.
const MOST_WAITING: usize = 4_096;
