//! Fault isolation between redb and the disk.
//!
//! The guard hides disk failures from redb where possible. After the first failure that cannot be
//! hidden, the guard rejects all further I/O.

use std::borrow::Cow;
use std::fs::Metadata;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, RwLock};
use redb::{DatabaseError, StorageBackend};

use super::disk::{Disk, TRIED, copy, cut_off, is_full, is_same, length, read};
use super::mount::Mount;
use super::verified::Verified;

/// An open database file, usable until the first I/O failure.
#[derive(Debug)]
pub(crate) struct Guard {
    file: Box<dyn StorageBackend>,
    /// The identity of the file, or `None` if the file cannot be moved or deleted.
    place: Option<Metadata>,
    /// The expected length of the file, as last set.
    length: AtomicU64,
    /// Changes buffered in memory until the file has proved to be intact.
    draft: RwLock<Option<Draft>>,
    spare: Mutex<Spare>,
    failure: OnceLock<io::Error>,
    /// The file system mount through which the file was opened.
    mount: Mount,
    /// The mount during which a write failed to reach the disk, so that the page cache may differ
    /// from the disk. Also recorded in the file, if possible.
    unsynced: Mutex<Option<Mount>>,
}

/// The storage backend passed to redb.
#[derive(Debug)]
pub(crate) struct Guarded(pub(crate) Arc<Guard>);

/// A guard that keeps the `TRIED` marker in the file during the first write.
pub(crate) struct Trial<'a>(&'a Guard);

/// Buffered changes to a file, in order.
#[derive(Debug)]
struct Draft {
    changes: Vec<Change<'static>>,
    /// The length of the file with the changes applied.
    length: u64,
}

#[derive(Debug)]
enum Change<'a> {
    Write(u64, Cow<'a, [u8]>),
    Length(u64),
    Sync,
}

/// Reserved disk space, held in an anonymous file so that other programs cannot use the space.
#[derive(Debug)]
struct Spare {
    /// `None` if anonymous files are unavailable.
    file: Option<Box<dyn StorageBackend>>,
    length: u64,
    /// The number of bytes that must not be released yet.
    kept: u64,
}

impl Guard {
    /// Opens the file, and checks whether an earlier write failed to reach the disk.
    pub(crate) fn open(disk: &dyn Disk) -> Result<Self, DatabaseError> {
        // Read the mount first, so that the file can belong to a later mount but never to an
        // earlier mount.
        let mount = disk.mount();
        let (place, file) = (disk.place()?, Box::new(Verified::new(disk.open()?)));
        // The fsync also reports earlier background writeback errors.
        let has_lost = file.sync_data(false).is_err();
        let noted = Mount::unsynced(&*file)?;
        // Earlier releases do not record the mount, so assume the current mount.
        if has_lost || noted.is_some_and(|since| !since.is_known()) {
            note_unsynced(&*file, mount);
        }
        let unsynced = Mutex::new(if has_lost { Some(mount) } else { noted });
        let draft = RwLock::new(Some(Draft::of(&*file)?));
        let spare = Mutex::new(Spare { file: disk.nameless().ok(), length: 0, kept: 0 });
        let (length, failure) = (file.len()?.into(), OnceLock::new());
        Ok(Self { file, place, length, draft, spare, failure, mount, unsynced })
    }

    /// Copies the whole file of `from` into this empty file, and adds the required disk space to
    /// `bytes`.
    pub(crate) fn copy(&mut self, from: &Self, bytes: &mut u64) -> io::Result<()> {
        copy(&*from.file, &*self.file, bytes)?;
        *self.draft.get_mut() = Some(Draft::of(&*self.file)?);
        *self.length.get_mut() = self.file.len()?;
        Ok(())
    }

    /// Durably replaces the store's file with this sibling file.
    pub(crate) fn replace(&self, disk: &dyn Disk) -> io::Result<()> {
        self.file.sync_data(false)?;
        // Until the rename is durable, the new file must not be trusted either.
        self.mount.note(&*self.file)?;
        disk.replace()?;
        Mount::clear_note(&*self.file)
    }

    /// Clears the unsynced marker, after a check has shown that the disk has the whole file.
    pub(crate) fn prove(&self) -> io::Result<()> {
        Mount::clear_note(&*self.file)?;
        *self.unsynced.lock() = None;
        Ok(())
    }

    /// Flushes the buffered changes, and writes all further changes directly.
    pub(crate) fn settle(&self) -> io::Result<()> {
        if !self.is_draft() {
            return Ok(());
        }
        let mut draft = self.draft.write();
        for change in draft.iter().flat_map(|draft| &draft.changes) {
            self.apply(change)?;
        }
        *draft = None;
        Ok(())
    }

    /// Marks the file until the returned `Trial` is dropped, because corruption can abort the
    /// process during the first write.
    pub(crate) fn begin_trial(&self) -> Trial<'_> {
        // If the marker cannot be written, the next process discovers any corruption independently.
        drop(TRIED.put_on(&*self.file));
        Trial(self)
    }

    /// Returns whether an earlier process died during its first write.
    pub(crate) fn was_tried(&self) -> io::Result<bool> {
        TRIED.is_on(&*self.file)
    }

    /// Rejects all further I/O because the file is corrupt.
    pub(crate) fn stop(&self) {
        drop(self.failure.set(ErrorKind::InvalidData.into()));
    }

    /// Rejects all further I/O because the store has moved to another file. A backup may still be
    /// reading this file, and must not mistake the error for corruption.
    pub(crate) fn retire(&self) {
        drop(self.failure.set(io::Error::other("the store has moved into another file")));
    }

    /// Fails if the path now refers to a different file or to no file, because writes to an
    /// unlinked file are lost.
    pub(crate) fn check_place(&self, disk: &dyn Disk) -> io::Result<()> {
        let Some(file) = &self.place else { return Ok(()) };
        self.noted(match disk.place() {
            Ok(Some(there)) if !is_same(file, &there) => {
                Err(io::Error::new(ErrorKind::NotFound, "another file lies in its place"))
            }
            Err(error) if is_nowhere(&error) => Err(error),
            // Ignore other errors: the program may have dropped the permission to access the path.
            _ => Ok(()),
        })
    }

    /// Fails if another program has truncated the file. The next write would otherwise extend the
    /// file again and fill the gap with zeros.
    pub(crate) fn check_length(&self) -> io::Result<()> {
        if self.place.is_none() {
            return Ok(());
        }
        let (there, said) = (self.file.len()?, self.length.load(Ordering::Acquire));
        self.noted(if there < said { Err(cut_off(there, said)) } else { Ok(()) })
    }

    /// Returns whether changes are still being buffered instead of written.
    pub(crate) fn is_draft(&self) -> bool {
        self.draft.read().is_some()
    }

    /// Returns the file system mount through which the file was opened.
    pub(crate) fn mount(&self) -> Mount {
        self.mount
    }

    /// Returns the mount during which a write failed to reach the disk, if any.
    pub(crate) fn unsynced(&self) -> Option<Mount> {
        *self.unsynced.lock()
    }

    /// Returns an error stating the actual and expected length, if the file is truncated.
    pub(crate) fn cut_off(&self) -> Option<io::Error> {
        let (there, said) = (self.file.len().ok()?, length(&*self.file).ok()?);
        (said > there).then(|| cut_off(there, said))
    }

    pub(crate) fn failure(&self) -> Option<&io::Error> {
        self.failure.get()
    }

    /// Grows the disk space reserve to `bytes`, or as far as possible, and returns the size of the
    /// reserve. Subsequent writes may use all but `kept` bytes of the reserve.
    pub(crate) fn set_aside(&self, bytes: u64, kept: u64) -> u64 {
        let mut spare = self.spare.lock();
        spare.kept = kept;
        spare.grow(bytes)
    }

    /// Releases the whole disk space reserve.
    pub(crate) fn release(&self) {
        let mut spare = self.spare.lock();
        spare.kept = 0;
        while spare.give() {}
    }

    fn change(&self, change: Change<'_>) -> io::Result<()> {
        self.check()?;
        if let Some(draft) = &mut *self.draft.write() {
            draft.add(change);
            return Ok(());
        }
        self.apply(&change)
    }

    fn apply(&self, change: &Change<'_>) -> io::Result<()> {
        self.noted(match change {
            Change::Write(at, bytes) => self.fit(|| self.file.write(*at, bytes)),
            Change::Length(length) => {
                // Lower the expected length first, so that a concurrent check does not report a
                // truncation.
                self.length.fetch_min(*length, Ordering::AcqRel);
                self.fit(|| self.file.set_len(*length))
                    .inspect(|()| self.length.store(*length, Ordering::Release))
            }
            Change::Sync => self.file.sync_data(false).inspect_err(|_| {
                *self.unsynced.lock() = Some(self.mount);
                note_unsynced(&*self.file, self.mount);
            }),
        })
    }

    /// Runs an operation that needs disk space, releasing reserved space and retrying while the
    /// disk is full.
    fn fit(&self, act: impl Fn() -> io::Result<()>) -> io::Result<()> {
        loop {
            match act() {
                Err(error) if is_full(&error) && self.spare.lock().give() => {}
                done => return done,
            }
        }
    }

    fn check(&self) -> io::Result<()> {
        self.failure().map_or(Ok(()), |failure| Err(failure.kind().into()))
    }

    fn noted<T>(&self, outcome: io::Result<T>) -> io::Result<T> {
        outcome.map_err(|error| {
            let kind = error.kind();
            // Keep only the first failure, which is the cause of any later failures.
            drop(self.failure.set(error));
            kind.into()
        })
    }
}

impl Drop for Trial<'_> {
    fn drop(&mut self) {
        // A leftover marker only costs an extra integrity check.
        drop(TRIED.take_off(&*self.0.file));
    }
}

impl StorageBackend for Guarded {
    fn len(&self) -> io::Result<u64> {
        let Self(guard) = self;
        guard.check()?;
        if let Some(draft) = &*guard.draft.read() {
            return Ok(draft.length);
        }
        guard.noted(guard.file.len())
    }

    fn read(&self, at: u64, length: usize) -> io::Result<Vec<u8>> {
        let Self(guard) = self;
        guard.check()?;
        if let Some(draft) = &*guard.draft.read() {
            return guard.noted(draft.read(&*guard.file, at, length));
        }
        guard.noted(read(&*guard.file, at, length))
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.0.change(Change::Length(length))
    }

    fn sync_data(&self, _: bool) -> io::Result<()> {
        self.0.change(Change::Sync)
    }

    fn write(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.change(Change::Write(at, bytes.into()))
    }
}

impl Draft {
    fn of(file: &dyn StorageBackend) -> io::Result<Self> {
        let length = length(file)?;
        let grown = (length > file.len()?).then_some(Change::Length(length));
        Ok(Self { changes: grown.into_iter().collect(), length })
    }

    fn add(&mut self, change: Change<'_>) {
        self.changes.push(match change {
            Change::Write(at, bytes) => Change::Write(at, bytes.into_owned().into()),
            Change::Length(length) => {
                self.length = length;
                Change::Length(length)
            }
            Change::Sync => Change::Sync,
        });
    }

    /// Reads from the file as if the buffered changes had been applied.
    fn read(&self, file: &dyn StorageBackend, at: u64, length: usize) -> io::Result<Vec<u8>> {
        if at + length as u64 > self.length {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let there = to_usize(file.len()?.saturating_sub(at)).min(length);
        let mut bytes = if there > 0 { read(file, at, there)? } else { Vec::new() };
        bytes.resize(length, 0);
        for change in &self.changes {
            match change {
                Change::Write(to, changed) => lay_over(&mut bytes, at, changed, *to),
                Change::Length(end) => {
                    let kept = to_usize(end.saturating_sub(at)).min(length);
                    bytes[kept..].fill(0);
                }
                Change::Sync => {}
            }
        }
        Ok(bytes)
    }
}

impl Spare {
    fn grow(&mut self, length: u64) -> u64 {
        let Some(file) = &self.file else { return u64::MAX };
        while self.length < length {
            if file.write(self.length, &[0; STEP]).is_err() {
                // Undo a partial write.
                drop(file.set_len(self.length));
                break;
            }
            self.length += STEP as u64;
        }
        self.length
    }

    /// Releases `STEP` bytes if the reserve is larger than `kept`. Returns whether space was
    /// released.
    fn give(&mut self) -> bool {
        let length = self.length.saturating_sub(STEP as u64);
        let is_given =
            self.length > self.kept && self.file.iter().all(|file| file.set_len(length).is_ok());
        self.length = length;
        is_given
    }
}

/// Copies the overlapping range of `over` into `bytes`. `bytes` starts at the file offset `at`, and
/// `over` at the file offset `from`.
pub(crate) fn lay_over(bytes: &mut [u8], at: u64, over: &[u8], from: u64) {
    let (start, skipped) = (to_usize(from.saturating_sub(at)), to_usize(at.saturating_sub(from)));
    if let (Some(bytes), Some(over)) = (bytes.get_mut(start..), over.get(skipped..)) {
        let length = bytes.len().min(over.len());
        bytes[..length].copy_from_slice(&over[..length]);
    }
}

/// Writes the unsynced marker, which tells later processes that the disk may lack part of the file.
fn note_unsynced(file: &dyn StorageBackend, since: Mount) {
    // If the marker cannot be written, at least this process remembers the failure.
    drop(since.note(file));
}

fn is_nowhere(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

fn to_usize(length: u64) -> usize {
    usize::try_from(length).unwrap_or(usize::MAX)
}

/// The granularity in bytes for reserving and releasing disk space.
const STEP: usize = 64 << 10;
