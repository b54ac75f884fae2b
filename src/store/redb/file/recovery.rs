//! Opening and recovery: opens a store's file, and reopens the file after each disk failure.
//!
//! An I/O failure closes the file, and the next access reopens the file. Corruption is permanent.
//!
//! ```text
//! Closed ── next access ──▶ Open ── corruption ──▶ Damaged (permanent)
//!    ▲                        │
//!    └───── I/O failure ──────┘
//! ```
//!
//! Nothing is written to a file until the file has been identified as this store, and has proved
//! intact as far as the first write can tell.

use std::fs;
use std::io::{self, ErrorKind};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{self, Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use parking_lot::RwLock;
use redb::backends::InMemoryBackend;
use redb::{Database, DatabaseError, ReadableTable, StorageBackend, WriteTransaction};

use super::integrity::{CHECKSUM_MISMATCH, FileImage, is_falling_back};
use super::io::disk::{Disk, PAGE_SIZE, with_suffix};
use super::io::guard::{Guard, GuardedFile};
use super::io::mount::Mount;
use super::io::read_only::ReadOnlyDisk;
use super::io::unmounted::missing_mount;
use crate::deterministic::fill_random;
use crate::files::{fsync_parent, private_options};
use crate::store::StoreError;
use crate::store::identity::{Access, Identity, UNFINISHED_VERSION};
use crate::store::layouts::Layouts;
use crate::store::redb::cache::{Metadata, MetadataCache};
use crate::store::redb::entities::states::migrate_to_slots;
use crate::store::redb::offsets::exact::finish_restore;
use crate::store::redb::schema::{
    ABOUT, CONFIRMED, DbError, FORMAT_VERSION, FORMATS, HANDLED, JOURNALS, RECORDS, RedbBackend,
    SNAPSHOTS,
};
use crate::store::redb::sync::version_vector::{PARTS, RUNS};

/// The state of a store's file.
#[derive(Debug)]
pub(crate) enum State {
    Open(OpenFile),
    /// The file is closed. After a failed attempt to reopen the file, holds the error and the end
    /// of the backoff.
    Closed(Option<(StoreError, Instant)>),
    Damaged(StoreError),
}

#[derive(Debug)]
pub(crate) struct OpenFile {
    /// `None` only during `drop`.
    database: Option<Database>,
    pub(crate) guard: Arc<Guard>,
    /// Held exclusively by the first write, which shows whether the file is intact. Readers must
    /// not see the changes of the first write before the changes are on disk.
    first_write_lock: RwLock<()>,
}

/// The failure of an operation on the file.
struct AttemptError {
    error: StoreError,
    /// Whether a disk failure has closed the file, so that a retry reopens the file.
    is_closed: bool,
}

/// The `Disk` of an in-memory store.
#[derive(Debug)]
struct MemoryDisk;

impl RedbBackend {
    /// Opens the file of a store, creating the file if necessary.
    pub(in crate::store) fn open(path: &Path) -> Result<Self, StoreError> {
        // The program may change its working directory later.
        let absolute = path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let backend = Self::unopened(Some(path.to_owned()), Box::new(absolute));
        let is_new = fs::metadata(path).map_or(true, |file| file.len() == 0);
        if !backend.file_exists(path)? {
            backend.create_file(path)?;
        }
        let backend = backend.start()?;
        if is_new {
            tracing::info!("created a new store at {backend}");
        }
        Ok(backend)
    }

    /// Opens the existing file of a store, without changing the file or its directory.
    pub(in crate::store) fn open_read_only(path: &Path) -> Result<Self, StoreError> {
        let absolute = path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let mut backend = Self::unopened(Some(path.to_owned()), Box::new(ReadOnlyDisk(absolute)));
        backend.identity = Identity::new(Access::ReadOnly);
        // Opening a named pipe would block.
        if !backend.file_exists(path)? || !path.is_file() {
            return Err(StoreError::NotFound { store: backend.to_string() });
        }
        backend.start()
    }

    pub(in crate::store) fn in_memory() -> Self {
        let unopened = || Self::unopened(None, Box::new(MemoryDisk));
        // Opening memory cannot fail. If opening failed anyway, each call would report the error.
        unopened().start().unwrap_or_else(|_| unopened())
    }

    pub(crate) fn unopened(path: Option<PathBuf>, disk: Box<dyn Disk>) -> Self {
        let state = RwLock::new(State::Closed(None));
        let cache = MetadataCache::default();
        let (unsynced, health, hit_size_limit, retry_generation, identity) = Default::default();
        Self {
            path,
            disk,
            state,
            unsynced,
            cache,
            health,
            hit_size_limit,
            retry_generation,
            identity,
            layouts: Layouts::default(),
        }
    }

    /// Opens the file for the first time.
    pub(crate) fn start(mut self) -> Result<Self, StoreError> {
        let (opened, id) = self.load()?;
        // Remove any sibling file left by a crash.
        self.disk.remove_sibling();
        self.state = RwLock::new(State::Open(opened));
        self.identity.set_id(id);
        Ok(self)
    }

    /// Returns whether the file exists. A dangling symbolic link is an error, because the target
    /// may be on a disk that is not mounted yet.
    fn file_exists(&self, path: &Path) -> Result<bool, StoreError> {
        match (fs::metadata(path), fs::read_link(path)) {
            (Ok(_), _) => Ok(true),
            (Err(error), _) if error.kind() != ErrorKind::NotFound => Err(self.io_error(&error)),
            (_, Ok(target)) => {
                let reason = format!(
                    "the path is a symbolic link to {}, which does not exist",
                    target.display()
                );
                Err(self.file_error(&reason))
            }
            _ => Ok(false),
        }
    }

    /// Creates the file under a temporary name and then renames the file, so that a crash or a full
    /// disk cannot leave a partial store.
    fn create_file(&self, path: &Path) -> Result<(), StoreError> {
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        if parent.is_some_and(|parent| !parent.exists()) {
            return Err(self.file_error("the parent directory does not exist"));
        }
        if let Some(point) = missing_mount(parent.unwrap_or(Path::new("."))) {
            return Err(self.file_error(&format!(
                "no store was created, because /etc/fstab lists a file system at {} that is not \
                 mounted; mount it, or create an empty file to start a new store without it",
                point.display()
            )));
        }
        // The suffix is unlikely to collide with a user's file.
        let temporary = with_suffix(path, ".unfinished");
        let created = self.create_temporary(&temporary).or_else(|error| match error {
            StoreError::InUse { .. } => Err(error),
            // The temporary file is left over from an interrupted attempt.
            _ => fs::remove_file(&temporary)
                .map_or(Err(error), |()| self.create_temporary(&temporary)),
        })?;
        // While the temporary file is open here, no other process can create the store.
        let exists = self.file_exists(path)?;
        let renamed =
            if exists { fs::remove_file(&temporary) } else { fs::rename(&temporary, path) };
        // A faster process may already have renamed the same temporary file.
        let renamed = renamed.or_else(|error| if path.exists() { Ok(()) } else { Err(error) });
        renamed.and_then(|()| fsync_parent(path)).map_err(|error| self.io_error(&error))?;
        drop(created);
        Ok(())
    }

    /// Opens a store in the file `temporary`, and creates the file if necessary.
    fn create_temporary(&self, temporary: &Path) -> Result<Self, StoreError> {
        let file = private_options().create(true).truncate(false).open(temporary);
        file.map_err(|error| self.io_error(&error))?;
        Self::unopened(self.path.clone(), Box::new(temporary.to_owned())).start()
    }

    /// Opens the file, and returns the database and the store ID. If the page cache may hold data
    /// that the disk lacks, a writable store first moves into a copy.
    fn load(&self) -> Result<(OpenFile, u128), StoreError> {
        let guard = Guard::open(&*self.disk).map_err(|error| self.db_error(error))?;
        self.update_unsynced(&guard);
        if self.is_unsynced(&guard) && !self.identity.is_read_only() {
            self.recover_into_copy(&guard)
        } else {
            self.load_from(guard)
        }
    }

    /// Remembers the unsynced state of a file that is being opened or closed.
    fn update_unsynced(&self, guard: &Guard) {
        let mut unsynced = self.unsynced.lock();
        // If both the store and the file know of a failure, the later mount takes precedence.
        let was_remounted = |mount: Mount| mount.was_remounted(guard.mount());
        *unsynced =
            unsynced.filter(|mount| !was_remounted(*mount)).or(guard.unsynced()).or(*unsynced);
    }

    /// Returns whether the page cache may hold data that the disk lacks.
    fn is_unsynced(&self, guard: &Guard) -> bool {
        self.unsynced.lock().is_some_and(|mount| !mount.was_remounted(guard.mount()))
    }

    /// Opens the store in the given file: either the original, or a copy made after a failed write.
    pub(crate) fn load_from(&self, guard: Guard) -> Result<(OpenFile, u128), StoreError> {
        let guard = Arc::new(guard);
        // A file written by another program can make redb panic.
        let loaded = catch_unwind(AssertUnwindSafe(|| self.open_database(&guard)));
        let loaded = loaded.unwrap_or_else(|_| Err(self.damaged("the file cannot be read")));
        loaded.map_err(|error| {
            self.update_unsynced(&guard);
            // Prefer the original I/O error to redb's interpretation of the failure.
            match guard.failure() {
                Some(failure) => self.io_error(failure),
                None if matches!(error, StoreError::Damaged { .. }) => {
                    guard.truncation_error().map_or(error, |failure| self.io_error(&failure))
                }
                None => error,
            }
        })
    }

    fn open_database(&self, guard: &Arc<Guard>) -> Result<(OpenFile, u128), StoreError> {
        let file = GuardedFile(Arc::clone(guard));
        let length = file.len().map_err(|error| self.io_error(&error))?;
        if length == 0 && self.identity.id() != 0 {
            return Err(self.file_error("the file is empty"));
        }
        // Verify the header first, because redb rewrites the header with a valid checksum over any
        // corrupt contents.
        let image = (length >= PAGE_SIZE as u64).then(|| FileImage::capture(guard)).transpose();
        let image = image.map_err(|error| self.io_error(&error))?;
        let is_header_intact = image.as_ref().is_none_or(FileImage::verify_header);
        if !is_header_intact && !image.as_ref().is_some_and(FileImage::needs_recovery) {
            return Err(self.damaged(CHECKSUM_MISMATCH));
        }
        let [is_repaired, has_fallen_back] = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
        let repaired = Arc::clone(&is_repaired);
        let fallen_back = Arc::clone(&has_fallen_back);
        let mut builder = Database::builder();
        // Later versions of redb read file format 3.
        builder.create_with_file_format_v3(true).set_cache_size(CACHE_BYTES);
        builder.set_repair_callback(move |repair| {
            repaired.store(true, Ordering::Relaxed);
            fallen_back.fetch_or(is_falling_back(repair), Ordering::Relaxed);
        });
        let mut database =
            builder.create_with_backend(file).map_err(|error| self.db_error(error))?;
        // During a repair, redb has already verified the whole file.
        let is_intact = length == 0 || is_repaired.load(Ordering::Relaxed);
        let first_write_crashed =
            guard.first_write_crashed().map_err(|error| self.io_error(&error))?;
        let has_failed = self.unsynced.lock().is_some();
        // If the file is not a copy, the file is the original and the page cache matches the disk.
        let is_copy = self.is_unsynced(guard);
        let is_fully_checked = is_intact
            || has_failed
            || length <= self.disk.small_file_bytes()
            || first_write_crashed;
        let is_intact = match (is_intact, is_fully_checked) {
            (true, _) => Ok(true),
            (_, true) => database.check_integrity().map_err(DbError::from),
            // Verify only the checksums, which needs a single pass over the file.
            _ => image.map_or(Ok(false), FileImage::verify_pages),
        };
        if !is_intact.map_err(|error| self.db_error(error))? {
            return Err(self.damaged(CHECKSUM_MISMATCH));
        }
        let guard = Arc::clone(guard);
        let first_write_lock = RwLock::default();
        let opened = OpenFile { database: Some(database), guard, first_write_lock };
        let (id, is_changed) = self.identify(&opened)?;
        let metadata = opened.with_database(|database| Metadata::read(&database.begin_read()?));
        let metadata = metadata.map_err(|error| self.db_error(error))?;
        let contains_all = |database: &Database| {
            metadata.contains_all(&self.cache.read(), &database.begin_read()?)
        };
        if !opened.with_database(contains_all).map_err(|error| self.db_error(error))? {
            return Err(
                self.file_error("the file was replaced by a copy that lacks the latest writes")
            );
        }
        if is_fully_checked || is_changed {
            let _first_write = opened.guard.begin_first_write();
            opened.guard.flush().map_err(|error| self.io_error(&error))?;
        }
        if has_failed {
            let synced = if is_copy {
                opened.guard.replace(&*self.disk)
            } else {
                opened.guard.clear_unsynced()
            };
            synced.map_err(|error| self.io_error(&error))?;
        }
        *self.unsynced.lock() = None;
        if self.identity.id() == 0 && (has_fallen_back.load(Ordering::Relaxed) || !is_header_intact)
        {
            tracing::warn!(
                store = %self,
                "discarded an incomplete last write after a crash; the write was never \
                 acknowledged, unless the disk corrupted it later"
            );
        }
        // Update the cache last, so that no record becomes visible before the record is durable.
        *self.cache.write() = metadata;
        Ok((opened, id))
    }

    /// Verifies the store's format version and ID, and returns the ID and whether the file was
    /// modified.
    ///
    /// A new store receives an ID, a store in an earlier format is upgraded, and a backup is marked
    /// as restored. A read-only store keeps these changes in memory.
    fn identify(&self, opened: &OpenFile) -> Result<(u128, bool), StoreError> {
        let to_store_error = |error: DbError| self.db_error(error);
        let is_new = opened
            .with_database(|database| Ok(database.begin_read()?.list_tables()?.next().is_none()));
        let is_new = self.identity.id() == 0 && is_new.map_err(to_store_error)?;
        if is_new && self.identity.is_read_only() {
            return Err(StoreError::NotFound { store: self.to_string() });
        } else if is_new {
            opened.with_database(initialize).map_err(to_store_error)?;
        }
        match opened.with_database(read_version_and_id).map_err(to_store_error)? {
            (None, _) => Err(self.damaged("the format version is missing")),
            (Some(version), _) if version > FORMAT_VERSION && version != UNFINISHED_VERSION => {
                Err(StoreError::Newer { path: self.path(), version })
            }
            (_, id) if self.identity.id() != 0 && id != self.identity.id() => {
                Err(self.file_error("the file was replaced by another store"))
            }
            (Some(UNFINISHED_VERSION), id) => {
                self.identity.mark_unfinished();
                Ok((id, false))
            }
            (Some(version), id) => {
                let is_outdated = version < FORMAT_VERSION || id == 0;
                if is_outdated {
                    opened.with_database(initialize).map_err(to_store_error)?;
                }
                let is_backup = opened.with_database(finish_restore).map_err(to_store_error)?;
                let is_migrated = opened.with_database(migrate_to_slots).map_err(to_store_error)?;
                let (_, id) = opened.with_database(read_version_and_id).map_err(to_store_error)?;
                Ok((id, is_new || is_outdated || is_backup || is_migrated))
            }
        }
    }

    /// Runs a read, retrying once after a disk failure.
    pub(crate) fn with_database<T>(
        &self,
        read: impl Fn(&Database) -> Result<T, DbError>,
    ) -> Result<T, StoreError> {
        self.with_file(|database, _| read(database))
    }

    /// Runs a read like `with_database`, and also passes the file to the closure.
    pub(crate) fn with_file<T>(
        &self,
        read: impl Fn(&Database, &Arc<Guard>) -> Result<T, DbError>,
    ) -> Result<T, StoreError> {
        let read = |opened: &OpenFile| {
            let _first_write = opened.first_write_lock.read();
            opened.with_database(|database| read(database, &opened.guard))
        };
        self.attempt(read).or_else(|AttemptError { error, is_closed }| {
            if is_closed { self.attempt(read).map_err(|failed| failed.error) } else { Err(error) }
        })
    }

    /// Runs a write. If an error is returned, the changes may nevertheless have been committed.
    pub(crate) fn write<T>(
        &self,
        write: impl FnOnce(&Database) -> Result<T, DbError>,
    ) -> Result<T, StoreError> {
        let write = |opened: &OpenFile| {
            let lock = || opened.first_write_lock.write();
            let _first_write =
                opened.guard.is_buffering().then(|| (lock(), opened.guard.begin_first_write()));
            opened.guard.check_length()?;
            let written = opened.with_database(write)?;
            opened.guard.flush()?;
            opened.guard.check_identity(&*self.disk)?;
            Ok(written)
        };
        self.attempt(write).map_err(|failed| failed.error)
    }

    /// Grows the disk space reserve to `bytes`, or as far as possible, and returns the size of the
    /// reserve. The next commit may use all but `min_bytes` bytes of the reserve.
    pub(crate) fn reserve_space(&self, bytes: u64, min_bytes: u64) -> Result<u64, StoreError> {
        self.attempt(|opened| Ok(opened.guard.reserve_space(bytes, min_bytes)))
            .map_err(|failed| failed.error)
    }

    /// Releases the disk space reserve.
    pub(crate) fn release_reserve(&self) -> Result<(), StoreError> {
        let release = |opened: &OpenFile| {
            opened.guard.release_reserve();
            Ok(())
        };
        self.attempt(release).map_err(|failed| failed.error)
    }

    /// Returns the length of the file in bytes.
    pub(crate) fn length(&self) -> Result<u64, StoreError> {
        let length = |opened: &OpenFile| Ok(GuardedFile(Arc::clone(&opened.guard)).len()?);
        self.attempt(length).map_err(|failed| failed.error)
    }

    /// Runs an operation without retrying, reopening the file first if necessary.
    fn attempt<T>(
        &self,
        operation: impl FnOnce(&OpenFile) -> Result<T, DbError>,
    ) -> Result<T, AttemptError> {
        self.reopen().map_err(|error| AttemptError { error, is_closed: false })?;
        let state = self.state.read();
        let State::Open(opened) = &*state else {
            return Err(AttemptError {
                error: self.file_error("the disk has failed"),
                is_closed: true,
            });
        };
        let result = catch_unwind(AssertUnwindSafe(|| operation(opened)));
        let error = match (result, opened.guard.failure()) {
            (Ok(Ok(value)), _) => return Ok(value),
            (_, Some(failure)) => self.io_error(failure),
            (Ok(Err(error)), None) => self.db_error(error),
            (Err(_), None) => self.damaged("the file contains invalid data"),
        };
        let is_damaged = matches!(error, StoreError::Damaged { .. });
        if is_damaged {
            opened.guard.poison();
            // Report the corruption even if a read discovered it.
            self.health.record(Some(error.clone()));
        } else if opened.guard.failure().is_none() {
            return Err(AttemptError { error, is_closed: false });
        }
        drop(state);
        self.close(if is_damaged { State::Damaged(error.clone()) } else { State::Closed(None) });
        Err(AttemptError { error, is_closed: !is_damaged })
    }

    /// Reopens the file if the file is closed and the backoff has elapsed.
    fn reopen(&self) -> Result<(), StoreError> {
        if matches!(&*self.state.read(), State::Open(_)) {
            return Ok(());
        }
        let mut state = self.state.write();
        let started = Instant::now();
        match &*state {
            State::Open(_) => return Ok(()),
            State::Damaged(error) => return Err(error.clone()),
            State::Closed(Some((error, retry_at))) if started < *retry_at => {
                return Err(error.clone());
            }
            State::Closed(_) => {}
        }
        match self.load() {
            Ok((opened, _)) => {
                *state = State::Open(opened);
                Ok(())
            }
            Err(error) => {
                // Back off, because each attempt can be slow, and a copy takes disk space that
                // other programs may need.
                let factor = if self.unsynced.lock().is_some() { BACKOFF_FACTOR } else { 1 };
                let retry_at = Instant::now() + started.elapsed() * factor;
                *state = State::Closed(Some((error.clone(), retry_at)));
                Err(error)
            }
        }
    }

    /// Closes the file after a failure, unless the file has been reopened in the meantime.
    fn close(&self, next: State) {
        let mut state = self.state.write();
        if let State::Open(opened) = &*state {
            if opened.guard.failure().is_some() {
                self.update_unsynced(&opened.guard);
                *state = next;
            }
        }
    }
}

impl OpenFile {
    pub(crate) fn with_database<T>(
        &self,
        operation: impl FnOnce(&Database) -> Result<T, DbError>,
    ) -> Result<T, DbError> {
        self.database.as_ref().map_or_else(|| Err(redb::Error::PreviousIo.into()), operation)
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        let database = self.database.take();
        // A database that has panicked may panic again when dropped.
        drop(catch_unwind(AssertUnwindSafe(|| drop(database))));
    }
}

impl Disk for MemoryDisk {
    fn open(&self) -> Result<Box<dyn StorageBackend>, DatabaseError> {
        Ok(Box::new(InMemoryBackend::new()))
    }

    fn anonymous_file(&self) -> io::Result<Box<dyn StorageBackend>> {
        Err(ErrorKind::Unsupported.into())
    }

    fn create_sibling(&self) -> io::Result<Box<dyn Disk>> {
        Ok(Box::new(Self))
    }

    fn replace(&self) -> io::Result<()> {
        Ok(())
    }

    fn remove_sibling(&self) {}
}

/// Returns the format version and the ID of a store. The ID is 0 if missing.
fn read_version_and_id(database: &Database) -> Result<(Option<u32>, u128), DbError> {
    // Another program's database does not have this table.
    let about = database.begin_read()?.open_table(ABOUT)?;
    let version = about.get("version")?;
    let id = about.get("id")?;
    let version = version.and_then(|entry| entry.value().try_into().ok()).map(u32::from_le_bytes);
    let id = id.and_then(|entry| entry.value().try_into().ok()).map_or(0, u128::from_le_bytes);
    Ok((version, id))
}

/// Initializes a new store, or raises the format of a store and adds the missing base tables.
fn initialize(database: &Database) -> Result<(), DbError> {
    let write = database.begin_write()?;
    {
        let mut about = write.open_table(ABOUT)?;
        about.insert("version", &FORMAT_VERSION.to_le_bytes()[..])?;
        let has_id = about.get("id")?.is_some_and(|id| id.value().iter().any(|byte| *byte != 0));
        if !has_id {
            let mut id = [0; 16];
            fill_random(&mut id)?;
            about.insert("id", &id[..])?;
        }
    }
    create_base_tables(&write)?;
    Ok(write.commit()?)
}

/// Creates the tables that readers expect in every store.
pub(crate) fn create_base_tables(write: &WriteTransaction) -> Result<(), DbError> {
    write.open_table(JOURNALS)?;
    write.open_table(FORMATS)?;
    write.open_table(RECORDS)?;
    write.open_table(CONFIRMED)?;
    write.open_table(HANDLED)?;
    write.open_table(SNAPSHOTS)?;
    write.open_table(PARTS)?;
    write.open_table(RUNS)?;
    Ok(())
}

/// The backoff after a failed move into a copy, as a multiple of the duration of the attempt.
const BACKOFF_FACTOR: u32 = 9;
/// The size of redb's cache in bytes. The operating system's page cache applies in addition.
const CACHE_BYTES: usize = 64 << 20;
