//! Opening and recovery: opens a store's file, and reopens the file after each disk failure.
//!
//! An I/O failure closes the file, and the next access reopens the file. Corruption is permanent.
//!
//! ```text
//!   Closed, until somebody asks ──▶ Open ── what it reads makes no sense ──▶ Damaged, for good
//!                       ▲             │
//!                       └─ a failure ─┘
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
use redb::{Database, DatabaseError, ReadableTable, StorageBackend};

use super::cache::{Contents, Known};
use super::entities::enter_slots;
use super::exact::enter_backup;
use super::integrity::{ALTERED, Image, falls_back};
use super::io::disk::{Disk, PAGE, keep_name, with_end};
use super::io::guard::{Guard, Guarded};
use super::io::mount::Mount;
use super::schema::{
    ABOUT, CONFIRMED, FORMATS, Failure, HANDLED, JOURNALS, RECORDS, SNAPSHOTS, Tables, VERSION,
};
use super::version_vector::{PARTS, RUNS};
use crate::files::private;
use crate::store::StoreError;

/// The state of a store's file.
#[derive(Debug)]
pub(super) enum State {
    Open(Opened),
    /// The file is closed. After a failed attempt to reopen the file, holds the error and the end
    /// of the backoff.
    Closed(Option<(StoreError, Instant)>),
    Damaged(StoreError),
}

#[derive(Debug)]
pub(super) struct Opened {
    /// `None` only during `drop`.
    database: Option<Database>,
    pub(super) guard: Arc<Guard>,
    /// Held exclusively by the first write, which shows whether the file is intact. Readers must
    /// not see the changes of the first write before the changes are on disk.
    proof: RwLock<()>,
}

/// The `Disk` of an in-memory store.
#[derive(Debug)]
struct Memory;

impl Tables {
    /// Opens the file of a store, creating the file if necessary.
    pub(in crate::store) fn open(path: &Path) -> Result<Self, StoreError> {
        // The program may change its working directory later.
        let place = path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let tables = Self::closed(Some(path.to_owned()), Box::new(place));
        let is_new = fs::metadata(path).map_or(true, |file| file.len() == 0);
        if !tables.is_there(path)? {
            tables.make(path)?;
        }
        let tables = tables.begin()?;
        if is_new {
            tracing::info!("a new store begins at {tables}");
        }
        Ok(tables)
    }

    pub(in crate::store) fn in_memory() -> Self {
        let closed = || Self::closed(None, Box::new(Memory));
        // Opening memory cannot fail. If opening failed anyway, each call would report the error.
        closed().begin().unwrap_or_else(|_| closed())
    }

    pub(super) fn closed(path: Option<PathBuf>, disk: Box<dyn Disk>) -> Self {
        let (state, known) = (RwLock::new(State::Closed(None)), Known::default());
        let (unsynced, health, has_outgrown, asked_times) = Default::default();
        Self { path, disk, state, unsynced, known, health, has_outgrown, asked_times, id: 0 }
    }

    /// Opens the file for the first time.
    pub(super) fn begin(mut self) -> Result<Self, StoreError> {
        let (opened, id) = self.start()?;
        // Remove any sibling file left by a crash.
        self.disk.clear();
        (self.state, self.id) = (RwLock::new(State::Open(opened)), id);
        Ok(self)
    }

    /// Returns whether the file exists. A dangling symbolic link is an error, because the target
    /// may be on a disk that is not mounted yet.
    fn is_there(&self, path: &Path) -> Result<bool, StoreError> {
        match (fs::metadata(path), fs::read_link(path)) {
            (Ok(_), _) => Ok(true),
            (Err(error), _) if error.kind() != ErrorKind::NotFound => Err(self.failed(&error)),
            (_, Ok(to)) => {
                let why = format!("it is a link to {}, where there is no file", to.display());
                Err(self.error_of(&why))
            }
            _ => Ok(false),
        }
    }

    /// Creates the file under a temporary name and then renames the file, so that a crash or a full
    /// disk cannot leave a partial store.
    fn make(&self, path: &Path) -> Result<(), StoreError> {
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
        if folder.is_some_and(|folder| !folder.exists()) {
            return Err(self.error_of("its folder does not exist"));
        }
        // The suffix is unlikely to collide with a user's file.
        let new = with_end(path, ".unfinished");
        let make = || {
            let file = private().create(true).truncate(false).open(&new);
            file.map_err(|error| self.failed(&error))?;
            Self::closed(self.path.clone(), Box::new(new.clone())).begin()
        };
        let made = make().or_else(|error| match error {
            StoreError::InUse { .. } => Err(error),
            // The temporary file is left over from an interrupted attempt.
            _ => fs::remove_file(&new).map_or(Err(error), |()| make()),
        })?;
        // While the temporary file is open here, no other process can create the store.
        let is_there = self.is_there(path)?;
        let kept = if is_there { fs::remove_file(&new) } else { fs::rename(&new, path) };
        // A faster process may already have renamed the same temporary file.
        let kept = kept.or_else(|error| if path.exists() { Ok(()) } else { Err(error) });
        kept.and_then(|()| keep_name(path)).map_err(|error| self.failed(&error))?;
        drop(made);
        Ok(())
    }

    /// Opens the file, and returns the database and the store ID. If the page cache may hold data
    /// that the disk lacks, the store first moves into a copy.
    fn start(&self) -> Result<(Opened, u128), StoreError> {
        let guard = Guard::open(&*self.disk).map_err(|error| self.error(error))?;
        self.note_unsynced(&guard);
        if self.is_unsynced(&guard) { self.renew(&guard) } else { self.start_in(guard) }
    }

    /// Remembers the unsynced state of a file that is being opened or closed.
    fn note_unsynced(&self, guard: &Guard) {
        let mut unsynced = self.unsynced.lock();
        // If both the store and the file know of a failure, the later mount takes precedence.
        let is_over = |since: Mount| since.is_over(guard.mount());
        *unsynced = unsynced.filter(|since| !is_over(*since)).or(guard.unsynced()).or(*unsynced);
    }

    /// Returns whether the page cache may hold data that the disk lacks.
    fn is_unsynced(&self, guard: &Guard) -> bool {
        self.unsynced.lock().is_some_and(|since| !since.is_over(guard.mount()))
    }

    /// Opens the store in the given file: either the original, or a copy made after a failed write.
    pub(super) fn start_in(&self, guard: Guard) -> Result<(Opened, u128), StoreError> {
        let guard = Arc::new(guard);
        // A file written by another program can make redb panic.
        let started = catch_unwind(AssertUnwindSafe(|| self.start_with(&guard)));
        let started = started.unwrap_or_else(|_| Err(self.damaged("it cannot be read")));
        started.map_err(|error| {
            self.note_unsynced(&guard);
            // Prefer the original I/O error to redb's interpretation of the failure.
            match guard.failure() {
                Some(failure) => self.failed(failure),
                None if matches!(error, StoreError::Damaged { .. }) => {
                    guard.cut_off().map_or(error, |failure| self.failed(&failure))
                }
                None => error,
            }
        })
    }

    fn start_with(&self, guard: &Arc<Guard>) -> Result<(Opened, u128), StoreError> {
        let file = Guarded(Arc::clone(guard));
        let length = file.len().map_err(|error| self.failed(&error))?;
        if length == 0 && self.id != 0 {
            return Err(self.error_of("it is empty"));
        }
        // Verify the header first, because redb rewrites the header with a valid checksum over any
        // corrupt contents.
        let image = (length >= PAGE as u64).then(|| Image::of(guard)).transpose();
        let image = image.map_err(|error| self.failed(&error))?;
        let has_whole_head = image.as_ref().is_none_or(Image::has_whole_head);
        if !has_whole_head && !image.as_ref().is_some_and(Image::was_in_use) {
            return Err(self.damaged(ALTERED));
        }
        let [is_repaired, has_fallen_back] = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
        let (repaired, fallen_back) = (Arc::clone(&is_repaired), Arc::clone(&has_fallen_back));
        let mut builder = Database::builder();
        // Later versions of redb read file format 3.
        builder.create_with_file_format_v3(true).set_cache_size(CACHE);
        builder.set_repair_callback(move |repair| {
            repaired.store(true, Ordering::Relaxed);
            fallen_back.fetch_or(falls_back(repair), Ordering::Relaxed);
        });
        let mut database = builder.create_with_backend(file).map_err(|error| self.error(error))?;
        // During a repair, redb has already verified the whole file.
        let is_whole = length == 0 || is_repaired.load(Ordering::Relaxed);
        let was_tried = guard.was_tried().map_err(|error| self.failed(&error))?;
        let has_failed = self.unsynced.lock().is_some();
        // If the file is not a copy, the file is the original and the page cache matches the disk.
        let is_copy = self.is_unsynced(guard);
        let is_checked = is_whole || has_failed || length <= self.disk.small() || was_tried;
        let is_whole = match (is_whole, is_checked) {
            (true, _) => Ok(true),
            (_, true) => database.check_integrity().map_err(Failure::from),
            // Verify only the checksums, which needs a single pass over the file.
            _ => image.map_or(Ok(false), Image::has_whole_pages),
        };
        if !is_whole.map_err(|error| self.error(error))? {
            return Err(self.damaged(ALTERED));
        }
        let (guard, proof) = (Arc::clone(guard), RwLock::default());
        let opened = Opened { database: Some(database), guard, proof };
        let (id, is_changed) = self.identify(&opened)?;
        let contents = opened.with(|database| Contents::read(&database.begin_read()?));
        let contents = contents.map_err(|error| self.error(error))?;
        let has_all =
            |it: &Database| contents.has_all_of(&self.known.contents(), &it.begin_read()?);
        if !opened.with(has_all).map_err(|error| self.error(error))? {
            return Err(self.error_of("a copy without the last writes lies in its place"));
        }
        if is_checked || is_changed {
            let _trial = opened.guard.begin_trial();
            opened.guard.settle().map_err(|error| self.failed(&error))?;
        }
        let proved = match has_failed {
            true if is_copy => opened.guard.replace(&*self.disk),
            true => opened.guard.prove(),
            false => Ok(()),
        };
        proved.map_err(|error| self.failed(&error))?;
        *self.unsynced.lock() = None;
        if self.id == 0 && (has_fallen_back.load(Ordering::Relaxed) || !has_whole_head) {
            tracing::warn!(
                store = %self,
                "the last write before a crash is not whole, and is left out: it was cut short \
                 before it was acknowledged, unless the disk has damaged it since"
            );
        }
        // Update the cache last, so that no record becomes visible before the record is durable.
        *self.known.contents_mut() = contents;
        Ok((opened, id))
    }

    /// Verifies the store's format version and ID, and returns the ID and whether the file was
    /// modified.
    ///
    /// A new store receives an ID, a store in an earlier format is upgraded, and a backup is marked
    /// as restored.
    fn identify(&self, opened: &Opened) -> Result<(u128, bool), StoreError> {
        let said = |error: Failure| self.error(error);
        let is_new =
            opened.with(|database| Ok(database.begin_read()?.list_tables()?.next().is_none()));
        let is_new = self.id == 0 && is_new.map_err(said)?;
        if is_new {
            opened.with(furnish).map_err(said)?;
        }
        match opened.with(about).map_err(said)? {
            (None, _) => Err(self.damaged("it does not say its version")),
            (Some(version), _) if version > VERSION => {
                Err(StoreError::Newer { path: self.path(), version })
            }
            (_, id) if self.id != 0 && id != self.id => {
                Err(self.error_of("another store lies in its place"))
            }
            (Some(VERSION), id) if id != 0 => {
                let is_backup = opened.with(enter_backup).map_err(said)?;
                let is_renewed = opened.with(enter_slots).map_err(said)?;
                Ok((id, is_new || is_backup || is_renewed))
            }
            _ => {
                opened.with(furnish).map_err(said)?;
                Ok((opened.with(about).map_err(said)?.1, true))
            }
        }
    }

    /// Runs a read, retrying once after a disk failure.
    pub(super) fn with<T>(
        &self,
        read: impl Fn(&Database) -> Result<T, Failure>,
    ) -> Result<T, StoreError> {
        self.with_file(|database, _| read(database))
    }

    /// Runs a read like `with`, and also passes the file to the closure.
    pub(super) fn with_file<T>(
        &self,
        read: impl Fn(&Database, &Arc<Guard>) -> Result<T, Failure>,
    ) -> Result<T, StoreError> {
        let read = |opened: &Opened| {
            let _proof = opened.proof.read();
            opened.with(|database| read(database, &opened.guard))
        };
        self.once(read).or_else(|(error, is_closed)| match is_closed {
            true => self.once(read).map_err(|(error, _)| error),
            false => Err(error),
        })
    }

    /// Runs a write. If an error is returned, the changes may nevertheless have been committed.
    pub(super) fn write<T>(
        &self,
        write: impl FnOnce(&Database) -> Result<T, Failure>,
    ) -> Result<T, StoreError> {
        let write = |opened: &Opened| {
            let proof = || opened.proof.write();
            let _proof = opened.guard.is_draft().then(|| (proof(), opened.guard.begin_trial()));
            opened.guard.check_length()?;
            let written = opened.with(write)?;
            opened.guard.settle()?;
            opened.guard.check_place(&*self.disk)?;
            Ok(written)
        };
        self.once(write).map_err(|(error, _)| error)
    }

    /// Grows the disk space reserve to `bytes`, or as far as possible, and returns the size of the
    /// reserve. The next commit may use all but `kept` bytes of the reserve.
    pub(super) fn set_aside(&self, bytes: u64, kept: u64) -> Result<u64, StoreError> {
        self.once(|opened| Ok(opened.guard.set_aside(bytes, kept))).map_err(|(error, _)| error)
    }

    /// Releases the disk space reserve.
    pub(super) fn release(&self) -> Result<(), StoreError> {
        let release = |opened: &Opened| {
            opened.guard.release();
            Ok(())
        };
        self.once(release).map_err(|(error, _)| error)
    }

    /// Returns the length of the file in bytes.
    pub(super) fn length(&self) -> Result<u64, StoreError> {
        let length = |opened: &Opened| Ok(Guarded(Arc::clone(&opened.guard)).len()?);
        self.once(length).map_err(|(error, _)| error)
    }

    /// Runs an operation without retrying, reopening the file first if necessary.
    ///
    /// The flag returned with an error is true if a disk failure has closed the file.
    fn once<T>(
        &self,
        act: impl FnOnce(&Opened) -> Result<T, Failure>,
    ) -> Result<T, (StoreError, bool)> {
        self.reopen().map_err(|error| (error, false))?;
        let state = self.state.read();
        let State::Open(opened) = &*state else {
            return Err((self.error_of("its disk has failed"), true));
        };
        let done = catch_unwind(AssertUnwindSafe(|| act(opened)));
        let error = match (done, opened.guard.failure()) {
            (Ok(Ok(done)), _) => return Ok(done),
            (_, Some(failure)) => self.failed(failure),
            (Ok(Err(error)), None) => self.error(error),
            (Err(_), None) => self.damaged("some of it makes no sense"),
        };
        let is_damaged = matches!(error, StoreError::Damaged { .. });
        if is_damaged {
            opened.guard.stop();
            // Report the corruption even if a read discovered it.
            self.health.note(Some(error.clone()));
        } else if opened.guard.failure().is_none() {
            return Err((error, false));
        }
        drop(state);
        self.close(if is_damaged { State::Damaged(error.clone()) } else { State::Closed(None) });
        Err((error, !is_damaged))
    }

    /// Reopens the file if the file is closed and the backoff has elapsed.
    fn reopen(&self) -> Result<(), StoreError> {
        if matches!(&*self.state.read(), State::Open(_)) {
            return Ok(());
        }
        let mut state = self.state.write();
        let began = Instant::now();
        match &*state {
            State::Open(_) => return Ok(()),
            State::Damaged(error) => return Err(error.clone()),
            State::Closed(Some((error, until))) if began < *until => return Err(error.clone()),
            State::Closed(_) => {}
        }
        match self.start() {
            Ok((opened, _)) => {
                *state = State::Open(opened);
                Ok(())
            }
            Err(error) => {
                // Back off, because each attempt can be slow, and a copy takes disk space that
                // other programs may need.
                let times = if self.unsynced.lock().is_some() { REST } else { 1 };
                let until = Instant::now() + began.elapsed() * times;
                *state = State::Closed(Some((error.clone(), until)));
                Err(error)
            }
        }
    }

    /// Closes the file after a failure, unless the file has been reopened in the meantime.
    fn close(&self, next: State) {
        let mut state = self.state.write();
        if let State::Open(opened) = &*state {
            if opened.guard.failure().is_some() {
                self.note_unsynced(&opened.guard);
                *state = next;
            }
        }
    }
}

impl Opened {
    pub(super) fn with<T>(
        &self,
        act: impl FnOnce(&Database) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.database.as_ref().map_or_else(|| Err(redb::Error::PreviousIo.into()), act)
    }
}

impl Drop for Opened {
    fn drop(&mut self) {
        let database = self.database.take();
        // A database that has panicked may panic again when dropped.
        drop(catch_unwind(AssertUnwindSafe(|| drop(database))));
    }
}

impl Disk for Memory {
    fn open(&self) -> Result<Box<dyn StorageBackend>, DatabaseError> {
        Ok(Box::new(InMemoryBackend::new()))
    }

    fn nameless(&self) -> io::Result<Box<dyn StorageBackend>> {
        Err(ErrorKind::Unsupported.into())
    }

    fn beside(&self) -> io::Result<Box<dyn Disk>> {
        Ok(Box::new(Self))
    }

    fn replace(&self) -> io::Result<()> {
        Ok(())
    }

    fn clear(&self) {}
}

/// Returns the format version and the ID of a store. The ID is 0 if missing.
fn about(database: &Database) -> Result<(Option<u32>, u128), Failure> {
    // Another program's database does not have this table.
    let about = database.begin_read()?.open_table(ABOUT)?;
    let (version, id) = (about.get("version")?, about.get("id")?);
    let version = version.and_then(|it| it.value().try_into().ok()).map(u32::from_le_bytes);
    let id = id.and_then(|it| it.value().try_into().ok()).map_or(0, u128::from_le_bytes);
    Ok((version, id))
}

/// Initializes a new store, or upgrades a store in an earlier format by adding the missing tables.
fn furnish(database: &Database) -> Result<(), Failure> {
    let write = database.begin_write()?;
    {
        let mut about = write.open_table(ABOUT)?;
        about.insert("version", &VERSION.to_le_bytes()[..])?;
        let has_id = about.get("id")?.is_some_and(|id| id.value().iter().any(|byte| *byte != 0));
        if !has_id {
            // The ID distinguishes stores, so use the operating system's random source.
            let mut id = [0; 16];
            getrandom::fill(&mut id).map_err(io::Error::other)?;
            about.insert("id", &id[..])?;
        }
        write.open_table(JOURNALS)?;
        write.open_table(FORMATS)?;
        write.open_table(RECORDS)?;
        write.open_table(CONFIRMED)?;
        write.open_table(HANDLED)?;
        write.open_table(SNAPSHOTS)?;
        write.open_table(PARTS)?;
        write.open_table(RUNS)?;
    }
    Ok(write.commit()?)
}

/// The backoff after a failed move into a copy, as a multiple of the duration of the attempt.
const REST: u32 = 9;
/// The size of redb's cache in bytes. The operating system's page cache applies in addition.
const CACHE: usize = 64 << 20;
