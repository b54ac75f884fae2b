//! Durable storage for journals, follower offsets, entity states and stored messages.
//!
//! ```text
//! tasks ── Write ──▶ writer thread ── one commit for all waiting writes ──▶ backend
//! ```
//!
//! A [`Store`] is a handle to a [backend]: a file or memory (`redb`), a PostgreSQL database
//! (`postgres`), or its stand-in for tests (`simulated`). An acknowledged write is durable. If the
//! disk is full or fails, the write is refused, earlier writes are unaffected, and the next write
//! tries again.

#![cfg_attr(
    not(all(feature = "entities", feature = "postgres", feature = "simulation")),
    allow(dead_code, unused_imports, reason = "each feature uses only a part of the interface")
)]

mod attributes;
mod backend;
mod blocking;
mod clock;
pub(crate) mod clock_steps;
pub(crate) mod collections;
mod delta;
pub(crate) mod directory;
mod entities;
mod health;
pub(crate) mod hosts;
pub(crate) mod id_types;
mod identity;
pub(crate) mod indexes;
mod journals;
pub(crate) mod layouts;
mod op;
pub(crate) mod pending;
pub(crate) mod pending_listing;
mod position;
#[cfg(feature = "postgres")]
mod postgres;
pub(crate) mod receipts;
mod record;
#[cfg(feature = "store")]
mod redb;
#[cfg(any(feature = "postgres", all(feature = "store", feature = "testkit")))]
mod shared;
#[cfg(all(feature = "store", feature = "testkit"))]
pub(crate) mod simulated;
pub(crate) mod top_up;
pub(crate) mod transfer;
mod upkeep;
#[cfg(feature = "store")]
pub(crate) mod url;

#[cfg(feature = "admin")]
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;

pub(crate) use self::backend::{
    Backend, Capabilities, DELETED_FORMAT, JournalCache, LaggingFollower, OffsetStorage, Session,
};
use self::blocking::{WRITE_QUEUE_CAPACITY, recv_from_thread};
pub(crate) use self::clock::age_of;
pub(crate) use self::delta::{PartDelta, VersionEntry, fork_part_id, fork_start};
pub(crate) use self::entities::{EncodedState, Version, slot_of};
pub(crate) use self::journals::{
    DeliveryTask, JournalUse, Journals, OpenJournal, RetentionHold, TailedJournal,
};
pub(crate) use self::op::{
    FormatName, Outcome, SYNC_FOLLOWER, Write, WriteError, WriteOp, is_snapshot_follower,
    new_follower_marker, removal_marker, snapshot_follower, snapshot_name,
};
pub(crate) use self::position::{
    Gaps, Position, SHARED_PREFIX, StoredPosition, eq_ignoring_term, key_without_term, retry_key,
    was_handled,
};
pub use self::record::Retention;
pub(crate) use self::record::{
    ParkedEntry, ParkedRun, Progress, ReadLimit, Record, RecordStamp, Snapshot, StoredRecord, Term,
};
#[cfg(feature = "store")]
use self::redb::RedbBackend;
#[cfg(test)]
pub(crate) use self::redb::excess_positions;
use self::upkeep::Upkeep;
use crate::deterministic::watch;
use crate::files::display_path;
use crate::lease::{Attempt, Lease, LeaseError, Taken};

/// A handle to the storage for journals and entity states: a file, a PostgreSQL database, or
/// memory.
///
/// - [`Store::open`] opens a file, which can be open in only one process at a time.
/// - `Store::connect` opens a database that many nodes can share, with the `postgres` feature.
/// - [`Store::in_memory`] creates a store whose data is lost when the store is closed.
/// - [`Store::open_read_only`] and `Store::connect_read_only` open an existing store for tools that
///   only read.
///
/// A store holds any number of journals, which are opened with
/// [`Node::journal`](crate::Node::journal). In a file or a database, a write is durable when it is
/// acknowledged.
///
/// Cloning a `Store` is cheap. Dropping the last clone closes the store, and blocks until the store
/// is closed. Journals and running followers hold clones. A running node also holds a clone during
/// its periodic checks, so shut the node down before you open the file again.
///
/// # Failures
///
/// If the disk is full or fails, or the database is unreachable, operations return a
/// [`StoreError`]. A failed write may still have taken effect. The handle remains usable, because
/// the store reopens the file or reconnects by itself. The exception is a
/// [corrupt](StoreError::Damaged) file, which must be restored from a [backup](Self::back_up).
///
/// # Examples
///
/// ```no_run
/// # use tellwire::Node;
/// # async fn start(node: Node) -> Result<(), Box<dyn std::error::Error>> {
/// use tellwire::Store;
///
/// let store = Store::open("clinic.db")?;
/// let visits = node.journal::<String>("visits", &store)?;
/// visits.append(&"ada, 9:15".to_owned()).await?;
/// store.back_up("clinic-backup.db").await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Store(Arc<Inner>);

/// A weak handle, which does not keep the store open.
pub(crate) struct WeakStore(Weak<Inner>);

struct Inner {
    session: Box<dyn Session>,
    backend: Arc<dyn Backend>,
    /// A counter that increases with each commit.
    committed: watch::Receiver<u64>,
    /// The open journals and running followers, tracked to prevent duplicates.
    journals: Arc<Journals>,
    upkeep: Upkeep,
}

/// The error returned when a store cannot be opened, read or written. Previously acknowledged
/// writes are not undone.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The file is already open, in this process or in another process. Within a process, clone the
    /// [`Store`] instead of opening the file again.
    #[error("{} is already open in this or another process", path.display())]
    InUse {
        /// The path of the file.
        path: PathBuf,
    },
    /// The store was written by a newer version of this library.
    #[error(
        "{} has format version {version}, which requires a newer version of tellwire",
        path.display()
    )]
    Newer {
        /// The path of the file, or the name of the database.
        path: PathBuf,
        /// The format version of the store.
        version: u32,
    },
    /// The file is not a store, or the store is truncated or corrupt.
    ///
    /// A gap between the records of a journal also causes this error for readers, folds, followers
    /// and worker groups, in a file and in PostgreSQL. In a file, a sync detects gaps too.
    #[error("{} is corrupt or is not a store: {why}", path.display())]
    Damaged {
        /// The path of the file, or the name of the database.
        path: PathBuf,
        /// A description of the damage.
        why: String,
    },
    /// The disk is full.
    #[error("no space left on the disk for {}", path.display())]
    Full {
        /// The path of the file.
        path: PathBuf,
    },
    /// The operating system failed to open, read or write the file.
    #[error("{}: {why}", display_path(path))]
    File {
        /// The path of the file.
        path: PathBuf,
        /// The error message, usually from the operating system.
        why: String,
    },
    /// The database is unreachable or rejected the request. A write that fails with this error may
    /// still have been committed.
    #[error("store {store}: {why}")]
    #[doc(alias = "Unavailable")]
    Away {
        /// The name of the database.
        store: String,
        /// The error message of the server, or the reason why the server could not be reached.
        why: String,
    },
    /// The journal was [deleted](crate::service::journal::Journal::delete).
    #[error("journal `{journal}` was deleted, and its name cannot be used again")]
    Deleted {
        /// The name of the journal.
        journal: String,
    },
    /// A journal cannot both be [synced](crate::service::journal::Journal::sync) and have the
    /// policy [`Retention::UntilConfirmed`]. This is a programming error.
    #[error(
        "journal `{journal}` cannot be synced and use `Retention::UntilConfirmed`, which deletes \
         records that no peer has received; keep all records, or use `Retention::For`; if the \
         journal is no longer synced, remove its follower `{SYNC_FOLLOWER}`"
    )]
    Synced {
        /// The name of the journal.
        journal: String,
    },
    /// A transaction was to mark a record of a [worker
    /// group](crate::service::journal::Journal::share) as handled. Nothing was written. This is a
    /// programming error.
    #[error(
        "`handled` cannot detect duplicates in a worker group; use `follow` with `named` instead \
         of `share`, or remove `handled` and make the handler idempotent"
    )]
    SharedRecord,
    /// A conditional write was refused, because the next record would not have had the expected
    /// number. Nothing was written.
    #[error(
        "conditional write refused: the next record would not have the expected number (the last \
         record is {highest})"
    )]
    Refused {
        /// The number of the last record.
        highest: u64,
    },
    /// The store is the destination of a [copy](Store::copy_to) that is still running or was
    /// interrupted. Only another copy makes the store usable.
    #[error("{store} holds an unfinished copy; wait for the copy, or run it again")]
    UnfinishedCopy {
        /// The path of the file, or the name of the database.
        store: String,
    },
    /// The file or database holds no store, and was opened [read-only](Store::open_read_only).
    #[error("there is no store at {store}; check the path, or the name of the database")]
    NotFound {
        /// The path of the file, or the name of the database.
        store: String,
    },
    /// The store was opened [read-only](Store::open_read_only). Nothing was written.
    #[error("{store} was opened read-only; use `Store::open` or `Store::connect` to write")]
    ReadOnly {
        /// The path of the file, or the name of the database.
        store: String,
    },
}

debug_in_words!(StoreError);

#[cfg(feature = "store")]
impl Store {
    /// Opens a store in a file, and creates the file if necessary.
    ///
    /// All data in the file is read and verified. After a crash, opening takes a few seconds per
    /// GB.
    ///
    /// A missing file may be on a disk that is not mounted yet. This method therefore creates no
    /// directories, refuses a dangling symbolic link, and on Linux creates no file beneath a mount
    /// point of `/etc/fstab` that is not mounted. If something else mounts the disk, keep the store
    /// in a subdirectory, because an empty mount point looks like a first start.
    ///
    /// # Compaction
    ///
    /// When the data would fit into an eighth of a file of at least 8 MiB, the store copies itself
    /// to a smaller file in the same directory and renames the copy, while remaining in use.
    /// Compaction is impossible if the file is bind-mounted on its own, or if the program cannot
    /// create files in the directory. Such a file never shrinks, and after a failed write the file
    /// is refused until you remove the restriction or remount the disk.
    ///
    /// # Corruption
    ///
    /// All checksums are verified by this method, by [`back_up`](Self::back_up), and before
    /// compaction. While the store is open, each page read from disk is verified too, which costs 1
    /// MiB of memory per GiB. An altered record is therefore never delivered or rewritten. Once
    /// corruption is found, the store stops reading and writing. Three cases remain:
    ///
    /// - Corruption in pages that are not read, or are served from the cache, is found only by the
    ///   next full check. Until then, appends continue into a file that the next `open` will
    ///   refuse. Take backups regularly, since each backup is a full check.
    /// - If the process crashes within 0.5 s of a write and exactly that write is then corrupted,
    ///   the damage looks like a torn write. `open` discards the write and logs the fact.
    ///   `process::exit` counts as a crash, because the `Store` is not dropped.
    /// - A program built with `panic = "abort"` may abort whenever it opens a corrupt file.
    ///
    /// # Errors
    /// Returns [`StoreError`] if the file is already open, is corrupt, was written by a newer
    /// version, or cannot be accessed. The file is left unchanged.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, StoreError> {
        let store = Self::open_for_copy(path)?;
        store.check_finished().map(|()| store)
    }

    /// Like [`open`](Self::open), on a thread that may block.
    pub(crate) async fn open_without_blocking(path: PathBuf) -> Result<Self, StoreError> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let failed = |why: String| StoreError::File { path: path.clone(), why };
        let target = path.clone();
        let thread = std::thread::Builder::new().name("tellwire-open".to_owned());
        let spawned = thread.spawn(move || drop(sender.send(Self::open(target))));
        spawned.map_err(|error| failed(error.to_string()))?;
        let opened = recv_from_thread(receiver).await;
        opened.unwrap_or_else(|| Err(failed("the store thread terminated unexpectedly".into())))
    }

    /// Like [`open`](Self::open), but also opens the destination of an interrupted
    /// [copy](Self::copy_to). Such a store refuses all writes until another copy has finished.
    ///
    /// # Errors
    /// Returns the errors of [`open`](Self::open), except for [`StoreError::UnfinishedCopy`].
    pub fn open_for_copy(path: impl AsRef<Path>) -> Result<Self, StoreError> {
        Ok(Self::from_tables(RedbBackend::open(check_path(path.as_ref())?)?))
    }

    /// Opens an existing store in a file for reading, for example to verify or
    /// [copy](Self::copy_to) the store.
    ///
    /// The file is never created or changed, so neither the file nor its directory needs to be
    /// writable. Recovery from a crash and upgrades of the format take place in memory. Every write
    /// fails with [`StoreError::ReadOnly`].
    ///
    /// # Errors
    /// Returns [`StoreError::NotFound`] if the file is missing or empty, and otherwise the errors
    /// of [`open`](Self::open). In particular, a file that a node has open is refused.
    pub fn open_read_only(path: impl AsRef<Path>) -> Result<Self, StoreError> {
        let store = Self::from_tables(RedbBackend::open_read_only(check_path(path.as_ref())?)?);
        store.check_finished().map(|()| store)
    }

    /// Creates a store in memory. The data is lost when the store is closed or the process exits.
    #[must_use]
    pub fn in_memory() -> Self {
        #[cfg(feature = "testkit")]
        if crate::deterministic::is_clock_paused() {
            return Self::inline();
        }
        Self::from_tables(RedbBackend::in_memory())
    }
}

impl Store {
    fn new(
        backend: Arc<dyn Backend>,
        session: impl Session + 'static,
        committed: watch::Receiver<u64>,
        journals: Arc<Journals>,
    ) -> Self {
        let session = Box::new(session);
        Self(Arc::new(Inner { session, backend, committed, journals, upkeep: Upkeep::default() }))
    }

    /// Writes a backup of the store to a new file, while the store remains in use.
    ///
    /// The backup is an ordinary store that contains all writes acknowledged before the call. Only
    /// the file's owner can read the backup.
    ///
    /// The file appears under the name `to` only when the whole backup is on disk. If the future is
    /// dropped before then, no backup is created.
    ///
    /// # Restoring
    ///
    /// To restore a backup, stop the program and copy the backup over the store's file. What the
    /// followers of a journal then receive depends on which store was restored.
    ///
    /// **The journal's store was restored.** Followers receive everything that is appended after
    /// the restore, regardless of the clock. This includes records recovered by a sync, which a
    /// follower may have handled before. Records parked since the backup are redelivered if the
    /// backup contains them, even if you discarded them.
    ///
    /// **A follower's store was restored.** With the next record, the follower again receives the
    /// records handled since the backup, as far as the journal retains them. The log reports the
    /// redelivery and any missing records. Records discarded since the backup are redelivered too.
    /// Records parked before the backup and successfully retried afterwards are not. The journal's
    /// store may have been restored as well.
    ///
    /// Automatic redelivery requires that the follower's node uses the restored store as its
    /// `offset_store`, and that the backup is newer than the follower's first record. Otherwise,
    /// and for worker groups, call `remove_follower(name)` and then `follow` or `share` on the
    /// journal before restarting the follower. All records are then delivered again.
    ///
    /// **The journal ran from a backup, and then returned to its newer file.** A follower whose
    /// store was also restored receives the records that only the newer file has. The exception is
    /// a follower without transactions whose program has restarted since. For such a follower, call
    /// `remove_follower(name)` and `follow`.
    ///
    /// **A follower starts with an empty or wrong store.** Delivery continues from the confirmed
    /// offset, and both nodes log the mismatch. Stop the follower and put the right store in place.
    /// If that store is lost, keep the new store and call `remove_follower(name)` and `follow`. The
    /// actor then receives the retained records that it lacks, after the records handled in the
    /// meantime. A new follower that starts after deleted records logs a similar message on its own
    /// node only, and needs no action.
    ///
    /// # Errors
    /// Returns [`Damaged`](StoreError::Damaged) if the store is corrupt, which is checked first.
    /// Returns another [`StoreError`] if the backup cannot be written. An existing file is never
    /// overwritten.
    #[doc(alias = "backup")]
    #[doc(alias = "copy")]
    pub async fn back_up(&self, to: impl AsRef<Path>) -> Result<(), StoreError> {
        let to = check_path(to.as_ref())?.to_owned();
        let path = to.clone();
        let copied = self.run_on_new_thread("tellwire-backup", move |store, is_wanted| {
            store.backend().back_up(&path, is_wanted)
        });
        let failed = |reason: &str| StoreError::File { path: to.clone(), why: reason.to_owned() };
        let copied = copied.await.map_err(|error| failed(&error.to_string()))?;
        copied.unwrap_or_else(|| Err(failed("the backup thread terminated unexpectedly")))
    }

    /// Returns the leases shared by all nodes that use the same database, for use with
    /// [`NodeBuilder::lease`](crate::NodeBuilder::lease).
    ///
    /// A store in a file has no leases, so every attempt to acquire a lease from such a store
    /// fails.
    pub fn leases(&self) -> impl Lease + use<> {
        Leases(self.clone())
    }

    /// Applies the operations atomically, and waits until the write is durable.
    pub(crate) async fn write(&self, ops: Vec<WriteOp>) -> Result<Outcome, StoreError> {
        self.write_or_reject(ops).await.map_err(|failure| failure.error)
    }

    /// Like [`write`](Self::write), but distinguishes a rejection from an outage.
    pub(crate) async fn write_or_reject(
        &self,
        mut ops: Vec<WriteOp>,
    ) -> Result<Outcome, WriteError> {
        self.check_writable()?;
        let mut journals: Vec<_> = ops.iter().filter_map(WriteOp::appends_to).collect();
        journals.dedup();
        let journals: Vec<_> = journals.into_iter().cloned().collect();
        let check = || journals.iter().try_for_each(|journal| self.check_not_deleted(journal));
        check()?;
        let new_layouts = self.0.backend.layouts().extract(&mut ops);
        let outcome = self.0.session.write(ops).await;
        match outcome {
            Err(_) | Ok(Outcome::Stale) => check()?,
            Ok(Outcome::Written(_) | Outcome::Merged { .. }) => {
                self.0.backend.layouts().confirm(new_layouts);
            }
            Ok(Outcome::AlreadyHandled | Outcome::Refused { .. }) => {}
        }
        match outcome? {
            Outcome::Refused { highest } => Err(StoreError::Refused { highest }.into()),
            outcome => Ok(outcome),
        }
    }

    /// Applies an operation whose outcome is a number.
    pub(crate) async fn write_and_count(&self, op: WriteOp) -> Result<u64, StoreError> {
        let outcome = self.write(vec![op]).await?;
        Ok(if let Outcome::Written(count) = outcome { count } else { 0 })
    }

    /// Fails if the journal is known to be deleted.
    pub(crate) fn check_not_deleted(&self, journal: &str) -> Result<(), StoreError> {
        if self.backend().is_deleted(journal) {
            return Err(StoreError::Deleted { journal: journal.to_owned() });
        }
        Ok(())
    }

    /// Queues a best-effort write, for data that can be reconstructed if lost. Returns `false` if
    /// the write queue is full.
    pub(crate) fn try_write(&self, op: WriteOp) -> bool {
        self.check_writable().is_ok() && self.0.session.try_write(op)
    }

    /// Returns the names of a journal's running and stored followers.
    #[cfg(feature = "admin")]
    pub(crate) fn followers_of(&self, journal: &str) -> BTreeSet<String> {
        let running =
            self.journals().followers().into_iter().filter(|(name, _)| **name == *journal);
        running.map(|(_, follower)| follower).chain(self.backend().followers(journal)).collect()
    }

    /// Returns the running and stored followers of all journals that are open in this process.
    #[cfg(feature = "admin")]
    pub(crate) fn followers(&self) -> BTreeSet<(Arc<str>, String)> {
        let mut all = BTreeSet::from_iter(self.journals().followers());
        for journal in self.journals().opened() {
            let stored = self.backend().followers(&journal).into_iter();
            all.extend(stored.map(|follower| (Arc::clone(&journal), follower)));
        }
        all
    }

    /// Stops a follower and deletes its offset. Returns whether the follower existed.
    pub(crate) async fn forget(
        &self,
        journal: &Arc<str>,
        follower: &str,
    ) -> Result<bool, StoreError> {
        let was_running = self.journals().stop(journal, follower).await;
        self.journals().release(journal, follower);
        let forget = WriteOp::Forget { journal: Arc::clone(journal), follower: follower.into() };
        let mut ops = vec![forget];
        if self.capabilities().is_shared && !self.backend().is_deleted(journal) {
            let journal = Arc::clone(journal);
            let receiver = removal_marker(follower).into();
            let progress = Some(Progress { last: clock::wall_micros(), unhandled: Vec::new() });
            ops.push(WriteOp::SaveProgress { journal, receiver, progress, time: 0 });
        }
        Ok(matches!(self.write(ops).await?, Outcome::Written(1..)) || was_running)
    }

    pub(crate) fn downgrade(&self) -> WeakStore {
        WeakStore(Arc::downgrade(&self.0))
    }

    /// Returns whether both handles refer to the same store.
    pub(crate) fn ptr_eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub(crate) fn backend(&self) -> &dyn Backend {
        &*self.0.backend
    }

    pub(crate) fn session(&self) -> &dyn Session {
        &*self.0.session
    }

    pub(crate) fn capabilities(&self) -> Capabilities {
        self.0.backend.capabilities()
    }

    pub(crate) fn journals(&self) -> &Journals {
        &self.0.journals
    }

    /// Returns a watch channel that is notified after each commit.
    pub(crate) fn committed(&self) -> watch::Receiver<u64> {
        self.0.committed.clone()
    }
}

/// Refuses a path that cannot name the file of a store.
fn check_path(path: &Path) -> Result<&Path, StoreError> {
    let text = path.to_string_lossy();
    let (path, reason) = if text.is_empty() {
        ("\"\"", "expected a file path, but the path is empty")
    } else if ["postgres://", "postgresql://"].iter().any(|scheme| text.starts_with(scheme)) {
        // Omit the rest of the URL, which may contain a password.
        ("postgres://…", "expected a file path; use `Store::connect` to open a database")
    } else {
        return Ok(path);
    };
    Err(StoreError::File { path: path.into(), why: reason.to_owned() })
}

/// The `Lease` implementation returned by `Store::leases`.
struct Leases(Store);

impl Leases {
    fn shared(&self) -> Result<Arc<dyn Lease>, LeaseError> {
        let backend = self.0.backend();
        backend.check_not_read_only().map_err(|error| LeaseError::new(error.to_string()))?;
        let unsupported = || {
            LeaseError::new(
                "a file store does not support leases, because only one process can use it",
            )
        };
        self.0.session().leases().ok_or_else(unsupported)
    }
}

#[async_trait]
impl Lease for Leases {
    async fn take(
        &self,
        name: &str,
        holder: &str,
        duration: Duration,
    ) -> Result<Taken, LeaseError> {
        self.shared()?.take(name, holder, duration).await
    }

    async fn take_unless_expired(
        &self,
        name: &str,
        holder: &str,
        time: Duration,
    ) -> Result<Attempt, LeaseError> {
        self.shared()?.take_unless_expired(name, holder, time).await
    }

    async fn give_back(&self, name: &str, holder: &str) -> Result<(), LeaseError> {
        self.shared()?.give_back(name, holder).await
    }

    fn id(&self) -> Option<String> {
        self.shared().ok()?.id()
    }
}

debug_by!(Leases, |leases| leases.0);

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

debug_by!(Store, |store| store.0.backend.to_string());

#[cfg(all(test, feature = "postgres", feature = "testkit", unix))]
mod tests;
