//! How a store comes from its file, and again after each failure of the disk.
//!
//! ```text
//!   Closed, until somebody asks ──▶ Open ── what it reads makes no sense ──▶ Damaged, for good
//!                       ▲             │
//!                       └─ a failure ─┘
//! ```
//! Nothing is written to a file before it has proved to be this store, and as whole as the first
//! write can tell.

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
use super::checking::{ALTERED, Image, falls_back};
use super::entities::enter_slots;
use super::exact::enter_backup;
use super::io::disk::{Disk, PAGE, keep_name, with_end};
use super::io::guard::{Guard, Guarded};
use super::io::mount::Mount;
use super::schema::{
    ABOUT, CONFIRMED, FORMATS, Failure, HANDLED, JOURNALS, RECORDS, SNAPSHOTS, Tables, VERSION,
};
use super::version_vector::{PARTS, RUNS};
use crate::files::private;
use crate::store::StoreError;

/// Whether the file is at hand.
#[derive(Debug)]
pub(super) enum State {
    Open(Opened),
    /// Maybe with what has kept it from being opened, and until when nobody tries again.
    Closed(Option<(StoreError, Instant)>),
    Damaged(StoreError),
}

#[derive(Debug)]
pub(super) struct Opened {
    /// None only while it is being closed.
    database: Option<Database>,
    pub(super) guard: Arc<Guard>,
    /// Held by the first write, which shows whether the file is whole: nobody may see what it has
    /// written before the disk has it.
    proof: RwLock<()>,
}

/// Where a store lies that ends with the process.
#[derive(Debug)]
struct Memory;

impl Tables {
    /// Opens the file of a store, or makes it.
    pub(in crate::store) fn open(path: &Path) -> Result<Self, StoreError> {
        // The program may go on in another folder.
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
        // Memory does not fail; if it did, each call would say so.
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
        // What a crash may have left.
        self.disk.clear();
        (self.state, self.id) = (RwLock::new(State::Open(opened)), id);
        Ok(self)
    }

    /// Returns whether there is a file. A link that leads to none is no place for a new one: it may
    /// lead to a disk that is not there yet.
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

    /// Makes the file under another name first, so that a crash or a full disk leaves no half of
    /// one.
    fn make(&self, path: &Path) -> Result<(), StoreError> {
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
        if folder.is_some_and(|folder| !folder.exists()) {
            return Err(self.error_of("its folder does not exist"));
        }
        // A name that nobody gives to a file of his own.
        let new = with_end(path, ".unfinished");
        let make = || {
            let file = private().create(true).truncate(false).open(&new);
            file.map_err(|error| self.failed(&error))?;
            Self::closed(self.path.clone(), Box::new(new.clone())).begin()
        };
        let made = make().or_else(|error| match error {
            StoreError::InUse { .. } => Err(error),
            // The rest of one that was never finished.
            _ => fs::remove_file(&new).map_or(Err(error), |()| make()),
        })?;
        // As long as it is open here, no other process makes one.
        let is_there = self.is_there(path)?;
        let kept = if is_there { fs::remove_file(&new) } else { fs::rename(&new, path) };
        // One that was faster has moved this very file.
        let kept = kept.or_else(|error| if path.exists() { Ok(()) } else { Err(error) });
        kept.and_then(|()| keep_name(path)).map_err(|error| self.failed(&error))?;
        drop(made);
        Ok(())
    }

    /// Opens the file, and returns the id of its store. If the system may show some of it that the
    /// disk lacks, the store first moves into a new one.
    fn start(&self) -> Result<(Opened, u128), StoreError> {
        let guard = Guard::open(&*self.disk).map_err(|error| self.error(error))?;
        self.note_unsynced(&guard);
        if self.is_unsynced(&guard) { self.renew(&guard) } else { self.start_in(guard) }
    }

    /// Notes what is known of a file that is about to be closed, or opened.
    fn note_unsynced(&self, guard: &Guard) {
        let mut unsynced = self.unsynced.lock();
        // The later one of two counts.
        let is_over = |since: Mount| since.is_over(guard.mount());
        *unsynced = unsynced.filter(|since| !is_over(*since)).or(guard.unsynced()).or(*unsynced);
    }

    /// Returns whether the system may show something that the disk lacks.
    fn is_unsynced(&self, guard: &Guard) -> bool {
        self.unsynced.lock().is_some_and(|since| !since.is_over(guard.mount()))
    }

    /// Opens the store in a file that is whole, or in a copy of one that is not.
    pub(super) fn start_in(&self, guard: Guard) -> Result<(Opened, u128), StoreError> {
        let guard = Arc::new(guard);
        // A file that something else has written may make the database panic.
        let started = catch_unwind(AssertUnwindSafe(|| self.start_with(&guard)));
        let started = started.unwrap_or_else(|_| Err(self.damaged("it cannot be read")));
        started.map_err(|error| {
            self.note_unsynced(&guard);
            // Whatever the database makes of a failure, the disk has said why.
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
        // First: the database writes the head anew, with a checksum of whatever it has found there.
        let image = (length >= PAGE as u64).then(|| Image::of(guard)).transpose();
        let image = image.map_err(|error| self.failed(&error))?;
        let has_whole_head = image.as_ref().is_none_or(Image::has_whole_head);
        if !has_whole_head && !image.as_ref().is_some_and(Image::was_in_use) {
            return Err(self.damaged(ALTERED));
        }
        let [is_repaired, has_fallen_back] = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
        let (repaired, fallen_back) = (Arc::clone(&is_repaired), Arc::clone(&has_fallen_back));
        let mut builder = Database::builder();
        // The third format of the file is the one that later versions of the database read.
        builder.create_with_file_format_v3(true).set_cache_size(CACHE);
        builder.set_repair_callback(move |repair| {
            repaired.store(true, Ordering::Relaxed);
            fallen_back.fetch_or(falls_back(repair), Ordering::Relaxed);
        });
        let mut database = builder.create_with_backend(file).map_err(|error| self.error(error))?;
        // It has checked all of the file itself.
        let is_whole = length == 0 || is_repaired.load(Ordering::Relaxed);
        let was_tried = guard.was_tried().map_err(|error| self.failed(&error))?;
        let has_failed = self.unsynced.lock().is_some();
        // Otherwise it is the file itself, of which the system shows what the disk has.
        let is_copy = self.is_unsynced(guard);
        let is_checked = is_whole || has_failed || length <= self.disk.small() || was_tried;
        let is_whole = match (is_whole, is_checked) {
            (true, _) => Ok(true),
            (_, true) => database.check_integrity().map_err(Failure::from),
            // By its checksums alone, for which it is read only once.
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
        // Nobody hears of a record before it is sure to stay.
        *self.known.contents_mut() = contents;
        Ok((opened, id))
    }

    /// Checks whose the file is, and returns its id, and whether it was changed: a new store gets
    /// an id, one of an earlier format what that lacks, and a backup a note that it was put back.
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

    /// Reads, and once more if the disk fails.
    pub(super) fn with<T>(
        &self,
        read: impl Fn(&Database) -> Result<T, Failure>,
    ) -> Result<T, StoreError> {
        self.with_file(|database, _| read(database))
    }

    /// The same, for who needs the file too.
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

    /// Writes. After a failure, what was to be written may be there all the same.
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

    /// Takes so many bytes of the disk for when there are no others, or as many as it gets; returns
    /// how many it has. The next commit leaves `kept` of them.
    pub(super) fn set_aside(&self, bytes: u64, kept: u64) -> Result<u64, StoreError> {
        self.once(|opened| Ok(opened.guard.set_aside(bytes, kept))).map_err(|(error, _)| error)
    }

    /// Gives back to the disk what was set aside.
    pub(super) fn release(&self) -> Result<(), StoreError> {
        let release = |opened: &Opened| {
            opened.guard.release();
            Ok(())
        };
        self.once(release).map_err(|(error, _)| error)
    }

    /// Returns the length of the file.
    pub(super) fn length(&self) -> Result<u64, StoreError> {
        let length = |opened: &Opened| Ok(Guarded(Arc::clone(&opened.guard)).len()?);
        self.once(length).map_err(|(error, _)| error)
    }

    /// Does something with the file at hand. With an error comes whether the disk has failed, so
    /// that the file is closed.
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
            // Also if it was a read that has found it.
            self.health.note(Some(error.clone()));
        } else if opened.guard.failure().is_none() {
            return Err((error, false));
        }
        drop(state);
        self.close(if is_damaged { State::Damaged(error.clone()) } else { State::Closed(None) });
        Err((error, !is_damaged))
    }

    /// Opens the file again if it is closed.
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
                // It may take long each time, and a copy takes room that others may need.
                let times = if self.unsynced.lock().is_some() { REST } else { 1 };
                let until = Instant::now() + began.elapsed() * times;
                *state = State::Closed(Some((error.clone(), until)));
                Err(error)
            }
        }
    }

    /// Closes the file after a failure, unless it was opened again since.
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
        // One that has panicked may do so again.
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

/// Returns the version of a store, and its id, which is 0 if it has none.
fn about(database: &Database) -> Result<(Option<u32>, u128), Failure> {
    // A database of another program has no such table.
    let about = database.begin_read()?.open_table(ABOUT)?;
    let (version, id) = (about.get("version")?, about.get("id")?);
    let version = version.and_then(|it| it.value().try_into().ok()).map(u32::from_le_bytes);
    let id = id.and_then(|it| it.value().try_into().ok()).map_or(0, u128::from_le_bytes);
    Ok((version, id))
}

/// Gives a store what it lacks: a new one all, one of an earlier format some tables.
fn furnish(database: &Database) -> Result<(), Failure> {
    let write = database.begin_write()?;
    {
        let mut about = write.open_table(ABOUT)?;
        about.insert("version", &VERSION.to_le_bytes()[..])?;
        let has_id = about.get("id")?.is_some_and(|id| id.value().iter().any(|byte| *byte != 0));
        if !has_id {
            // Stores are told apart by it.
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

/// How many times as long as a try to move into a new file it takes until the next one.
const REST: u32 = 9;
/// Bytes of the file that are kept in memory; the system has a cache of its own.
const CACHE: usize = 64 << 20;
