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

use super::disk::{
    Disk, FIRST_WRITE_MARKER, checked_length, copy_file, is_disk_full, is_same_file,
    read_with_retry, truncated,
};
use super::mount::Mount;
use super::verified::VerifiedFile;

/// An open database file, usable until the first I/O failure.
#[derive(Debug)]
pub(crate) struct Guard {
    file: Box<dyn StorageBackend>,
    /// The identity of the file, or `None` if the file cannot be moved or deleted.
    identity: Option<Metadata>,
    /// The expected length of the file, as last set.
    length: AtomicU64,
    /// Changes buffered in memory until the file has proved to be intact.
    buffer: RwLock<Option<WriteBuffer>>,
    reserve: Mutex<SpaceReserve>,
    failure: OnceLock<io::Error>,
    /// The file system mount through which the file was opened.
    mount: Mount,
    /// The mount during which a write failed to reach the disk, so that the page cache may differ
    /// from the disk. Also recorded in the file, if possible.
    unsynced: Mutex<Option<Mount>>,
}

/// The storage backend passed to redb.
#[derive(Debug)]
pub(crate) struct GuardedFile(pub(crate) Arc<Guard>);

/// A guard that keeps `FIRST_WRITE_MARKER` in the file during the first write.
pub(crate) struct FirstWriteGuard<'a>(&'a Guard);

/// Buffered changes to a file, in order.
#[derive(Debug)]
struct WriteBuffer {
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
struct SpaceReserve {
    /// `None` if anonymous files are unavailable.
    file: Option<Box<dyn StorageBackend>>,
    length: u64,
    /// The number of bytes that must not be released yet.
    min_bytes: u64,
}

impl Guard {
    /// Opens the file, and checks whether an earlier write failed to reach the disk.
    pub(crate) fn open(disk: &dyn Disk) -> Result<Self, DatabaseError> {
        // Read the mount first, so that the file can belong to a later mount but never to an
        // earlier mount.
        let mount = disk.mount();
        let identity = disk.identity()?;
        let file = Box::new(VerifiedFile::new(disk.open()?));
        // The fsync also reports earlier background writeback errors.
        let sync_failed = file.sync_data(false).is_err();
        let marked = Mount::read_unsynced(&*file)?;
        // If the marker names no mount, assume the current mount.
        if sync_failed || marked.is_some_and(|mount| !mount.is_known()) {
            write_unsynced_marker(&*file, mount);
        }
        let unsynced = Mutex::new(if sync_failed { Some(mount) } else { marked });
        let buffer = RwLock::new(Some(WriteBuffer::new(&*file)?));
        let reserve =
            Mutex::new(SpaceReserve { file: disk.anonymous_file().ok(), length: 0, min_bytes: 0 });
        let length = file.len()?.into();
        let failure = OnceLock::new();
        Ok(Self { file, identity, length, buffer, reserve, failure, mount, unsynced })
    }

    /// Copies the whole file of `source` into this empty file, and adds the required disk space to
    /// `required_bytes`.
    pub(crate) fn copy_from(&mut self, source: &Self, required_bytes: &mut u64) -> io::Result<()> {
        copy_file(&*source.file, &*self.file, required_bytes)?;
        *self.buffer.get_mut() = Some(WriteBuffer::new(&*self.file)?);
        *self.length.get_mut() = self.file.len()?;
        Ok(())
    }

    /// Durably replaces the store's file with this sibling file.
    pub(crate) fn replace(&self, disk: &dyn Disk) -> io::Result<()> {
        self.file.sync_data(false)?;
        // Until the rename is durable, the new file must not be trusted either.
        self.mount.mark_unsynced(&*self.file)?;
        disk.replace()?;
        Mount::clear_unsynced(&*self.file)
    }

    /// Clears the unsynced marker, after a check has shown that the disk has the whole file.
    pub(crate) fn clear_unsynced(&self) -> io::Result<()> {
        Mount::clear_unsynced(&*self.file)?;
        *self.unsynced.lock() = None;
        Ok(())
    }

    /// Flushes the buffered changes, and writes all further changes directly.
    pub(crate) fn flush(&self) -> io::Result<()> {
        if !self.is_buffering() {
            return Ok(());
        }
        let mut buffer = self.buffer.write();
        for change in buffer.iter().flat_map(|buffer| &buffer.changes) {
            self.apply(change)?;
        }
        *buffer = None;
        Ok(())
    }

    /// Marks the file until the returned `FirstWriteGuard` is dropped, because corruption can abort
    /// the process during the first write.
    pub(crate) fn begin_first_write(&self) -> FirstWriteGuard<'_> {
        // If the marker cannot be written, the next process discovers any corruption independently.
        drop(FIRST_WRITE_MARKER.set(&*self.file));
        FirstWriteGuard(self)
    }

    /// Returns whether an earlier process died during its first write.
    pub(crate) fn first_write_crashed(&self) -> io::Result<bool> {
        FIRST_WRITE_MARKER.is_set(&*self.file)
    }

    /// Rejects all further I/O because the file is corrupt.
    pub(crate) fn poison(&self) {
        drop(self.failure.set(ErrorKind::InvalidData.into()));
    }

    /// Rejects all further I/O because the store has moved to another file. A backup may still be
    /// reading this file, and must not mistake the error for corruption.
    pub(crate) fn retire(&self) {
        drop(self.failure.set(io::Error::other("the store has moved to another file")));
    }

    /// Fails if the path now refers to a different file or to no file, because writes to an
    /// unlinked file are lost.
    pub(crate) fn check_identity(&self, disk: &dyn Disk) -> io::Result<()> {
        let Some(file) = &self.identity else { return Ok(()) };
        self.record_failure(match disk.identity() {
            Ok(Some(current)) if !is_same_file(file, &current) => {
                Err(io::Error::new(ErrorKind::NotFound, "the file was replaced by another file"))
            }
            Err(error) if is_not_found(&error) => Err(error),
            // Ignore other errors: the program may have dropped the permission to access the path.
            _ => Ok(()),
        })
    }

    /// Fails if another program has truncated the file. The next write would otherwise extend the
    /// file again and fill the gap with zeros.
    pub(crate) fn check_length(&self) -> io::Result<()> {
        if self.identity.is_none() {
            return Ok(());
        }
        let actual = self.file.len()?;
        let expected = self.length.load(Ordering::Acquire);
        self.record_failure(if actual < expected {
            Err(truncated(actual, expected))
        } else {
            Ok(())
        })
    }

    /// Returns whether changes are still being buffered instead of written.
    pub(crate) fn is_buffering(&self) -> bool {
        self.buffer.read().is_some()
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
    pub(crate) fn truncation_error(&self) -> Option<io::Error> {
        let actual = self.file.len().ok()?;
        let expected = checked_length(&*self.file).ok()?;
        (expected > actual).then(|| truncated(actual, expected))
    }

    pub(crate) fn failure(&self) -> Option<&io::Error> {
        self.failure.get()
    }

    /// Grows the disk space reserve to `bytes`, or as far as possible, and returns the size of the
    /// reserve. Subsequent writes may use all but `min_bytes` bytes of the reserve.
    pub(crate) fn reserve_space(&self, bytes: u64, min_bytes: u64) -> u64 {
        let mut reserve = self.reserve.lock();
        reserve.min_bytes = min_bytes;
        reserve.grow(bytes)
    }

    /// Releases the whole disk space reserve.
    pub(crate) fn release_reserve(&self) {
        let mut reserve = self.reserve.lock();
        reserve.min_bytes = 0;
        while reserve.shrink() {}
    }

    fn submit(&self, submit: Change<'_>) -> io::Result<()> {
        self.check_usable()?;
        if let Some(buffer) = &mut *self.buffer.write() {
            buffer.push(submit);
            return Ok(());
        }
        self.apply(&submit)
    }

    fn apply(&self, change: &Change<'_>) -> io::Result<()> {
        self.record_failure(match change {
            Change::Write(offset, bytes) => self.with_reserve(|| self.file.write(*offset, bytes)),
            Change::Length(length) => {
                // Lower the expected length first, so that a concurrent check does not report a
                // truncation.
                self.length.fetch_min(*length, Ordering::AcqRel);
                self.with_reserve(|| self.file.set_len(*length))
                    .inspect(|()| self.length.store(*length, Ordering::Release))
            }
            Change::Sync => self.file.sync_data(false).inspect_err(|_| {
                *self.unsynced.lock() = Some(self.mount);
                write_unsynced_marker(&*self.file, self.mount);
            }),
        })
    }

    /// Runs an operation that needs disk space, releasing reserved space and retrying while the
    /// disk is full.
    fn with_reserve(&self, operation: impl Fn() -> io::Result<()>) -> io::Result<()> {
        loop {
            match operation() {
                Err(error) if is_disk_full(&error) && self.reserve.lock().shrink() => {}
                result => return result,
            }
        }
    }

    fn check_usable(&self) -> io::Result<()> {
        self.failure().map_or(Ok(()), |failure| Err(failure.kind().into()))
    }

    fn record_failure<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.map_err(|error| {
            let kind = error.kind();
            // Keep only the first failure, which is the cause of any later failures.
            drop(self.failure.set(error));
            kind.into()
        })
    }
}

impl Drop for FirstWriteGuard<'_> {
    fn drop(&mut self) {
        // A leftover marker only costs an extra integrity check.
        drop(FIRST_WRITE_MARKER.clear(&*self.0.file));
    }
}

impl StorageBackend for GuardedFile {
    fn len(&self) -> io::Result<u64> {
        let Self(guard) = self;
        guard.check_usable()?;
        if let Some(buffer) = &*guard.buffer.read() {
            return Ok(buffer.length);
        }
        guard.record_failure(guard.file.len())
    }

    fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let Self(guard) = self;
        guard.check_usable()?;
        if let Some(buffer) = &*guard.buffer.read() {
            return guard.record_failure(buffer.read(&*guard.file, offset, length));
        }
        guard.record_failure(read_with_retry(&*guard.file, offset, length))
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.0.submit(Change::Length(length))
    }

    fn sync_data(&self, _: bool) -> io::Result<()> {
        self.0.submit(Change::Sync)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.submit(Change::Write(offset, bytes.into()))
    }
}

impl WriteBuffer {
    fn new(file: &dyn StorageBackend) -> io::Result<Self> {
        let length = checked_length(file)?;
        let grown = (length > file.len()?).then_some(Change::Length(length));
        Ok(Self { changes: grown.into_iter().collect(), length })
    }

    fn push(&mut self, change: Change<'_>) {
        self.changes.push(match change {
            Change::Write(offset, bytes) => Change::Write(offset, bytes.into_owned().into()),
            Change::Length(length) => {
                self.length = length;
                Change::Length(length)
            }
            Change::Sync => Change::Sync,
        });
    }

    /// Reads from the file as if the buffered changes had been applied.
    fn read(&self, file: &dyn StorageBackend, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        if offset + length as u64 > self.length {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let available = to_usize(file.len()?.saturating_sub(offset)).min(length);
        let mut bytes =
            if available > 0 { read_with_retry(file, offset, available)? } else { Vec::new() };
        bytes.resize(length, 0);
        for change in &self.changes {
            match change {
                Change::Write(write_offset, changed) => {
                    overlay(&mut bytes, offset, changed, *write_offset)
                }
                Change::Length(end) => {
                    let retained = to_usize(end.saturating_sub(offset)).min(length);
                    bytes[retained..].fill(0);
                }
                Change::Sync => {}
            }
        }
        Ok(bytes)
    }
}

impl SpaceReserve {
    fn grow(&mut self, length: u64) -> u64 {
        let Some(file) = &self.file else { return u64::MAX };
        while self.length < length {
            if file.write(self.length, &[0; RESERVE_STEP_BYTES]).is_err() {
                // Undo a partial write.
                drop(file.set_len(self.length));
                break;
            }
            self.length += RESERVE_STEP_BYTES as u64;
        }
        self.length
    }

    /// Releases `RESERVE_STEP_BYTES` bytes if the reserve is larger than `min_bytes`. Returns
    /// whether space was released.
    fn shrink(&mut self) -> bool {
        let length = self.length.saturating_sub(RESERVE_STEP_BYTES as u64);
        let is_released = self.length > self.min_bytes
            && self.file.iter().all(|file| file.set_len(length).is_ok());
        self.length = length;
        is_released
    }
}

/// Copies the overlapping range of `patch` into `bytes`. `bytes` starts at the file offset
/// `offset`, and `patch` at the file offset `patch_offset`.
pub(crate) fn overlay(bytes: &mut [u8], offset: u64, patch: &[u8], patch_offset: u64) {
    let start = to_usize(patch_offset.saturating_sub(offset));
    let skipped = to_usize(offset.saturating_sub(patch_offset));
    if let (Some(bytes), Some(patch)) = (bytes.get_mut(start..), patch.get(skipped..)) {
        let length = bytes.len().min(patch.len());
        bytes[..length].copy_from_slice(&patch[..length]);
    }
}

/// Writes the unsynced marker, which tells later processes that the disk may lack part of the file.
fn write_unsynced_marker(file: &dyn StorageBackend, mount: Mount) {
    // If the marker cannot be written, at least this process remembers the failure.
    drop(mount.mark_unsynced(file));
}

fn is_not_found(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

fn to_usize(length: u64) -> usize {
    usize::try_from(length).unwrap_or(usize::MAX)
}

/// The granularity in bytes for reserving and releasing disk space.
const RESERVE_STEP_BYTES: usize = 64 << 10;
