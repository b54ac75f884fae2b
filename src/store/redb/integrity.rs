//! Integrity check: verifies the checksums of a whole file.
//!
//! redb verifies checksums only during crash recovery, and never on reads. The check therefore
//! opens a second, read-only instance of redb on an image of the file that appears to have crashed,
//! and aborts the repair after the verification. The check reads the retained data once, and the
//! main instance remains in use meanwhile.

use std::io::{self, ErrorKind};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};

use redb::{Database, DatabaseError, ReadTransaction, RepairSession, StorageBackend, StorageError};

use super::io::disk::{PAGE, said_length};
use super::io::guard::{Guard, Guarded, lay_over};
use super::schema::{Failure, Tables, corrupted};
use crate::store::StoreError;

/// A read-only view of a file as of a single commit.
#[derive(Debug, Clone)]
pub(super) struct Image {
    guard: Arc<Guard>,
    /// A copy of the header page, which points to all other pages.
    head: Vec<u8>,
}

impl Tables {
    /// Begins a read transaction, and verifies on disk all data visible to the transaction,
    /// including pages that redb has cached.
    pub(super) fn read_checked(&self) -> Result<ReadTransaction, StoreError> {
        let (read, image) = self.with_file(|database, guard| {
            let _between_commits = database.begin_write()?;
            Ok((database.begin_read()?, Image::of(guard)?))
        })?;
        match image.has_whole_tables().map_err(|error| self.error(error)) {
            Ok(true) => Ok(read),
            // Mark the store as damaged, so that no further writes are acknowledged into a file
            // that the next `open` would refuse.
            Ok(false) | Err(StoreError::Damaged { .. }) => {
                self.with(|_| Err(corrupted(ALTERED.to_owned())))
            }
            Err(error) => Err(error),
        }
    }
}

impl Image {
    /// Captures the current header. No commit may be in progress.
    pub(super) fn of(guard: &Arc<Guard>) -> io::Result<Self> {
        let head = Guarded(Arc::clone(guard)).read(0, PAGE)?;
        Ok(Self { guard: Arc::clone(guard), head })
    }

    /// Returns whether the header marks the file as not cleanly closed.
    pub(super) fn was_in_use(&self) -> bool {
        self.head[FLAGS] & WAS_IN_USE != 0
    }

    /// Verifies the header and the user tables.
    ///
    /// An open read transaction keeps the pages of the user tables from being reused. The pages of
    /// redb's system tables have no such protection, and are skipped.
    fn has_whole_tables(mut self) -> Result<bool, Failure> {
        let is_whole = self.has_whole_head();
        let commit = self.commit();
        self.head[commit + HAS_NOTES] = 0;
        Ok(is_whole && self.has_whole_pages()?)
    }

    /// Verifies the header's record of the last commit.
    pub(super) fn has_whole_head(&self) -> bool {
        let mut image = self.clone();
        // With these flags, redb verifies only the header before attempting to write.
        image.head[FLAGS] |= WAS_IN_USE | HAS_TWO_PHASES;
        catch_unwind(AssertUnwindSafe(|| image.open(|_| {}))).is_ok_and(|opened| {
            !matches!(opened, Err(DatabaseError::Storage(StorageError::Corrupted(_))))
        })
    }

    /// Verifies all pages reachable from the header. The pages must not be written concurrently.
    pub(super) fn has_whole_pages(mut self) -> Result<bool, Failure> {
        if self.head[self.commit()] < CHECKED_FORMAT {
            return Ok(true);
        }
        self.head[FLAGS] &= WHICH_COMMIT;
        let found = Arc::new(OnceLock::new());
        let noted = Arc::clone(&found);
        let look = move |repair: &mut RepairSession| {
            if repair.progress() > 0.0 {
                noted.get_or_init(|| !falls_back(repair));
                repair.abort();
            }
        };
        match (catch_unwind(AssertUnwindSafe(|| self.open(look))), found.get()) {
            (_, Some(is_whole)) => Ok(*is_whole),
            (Ok(Err(error)), None) => Err(error.into()),
            (Ok(Ok(())), None) => Err(io::Error::other("it cannot be checked").into()),
            (Err(_), None) => Ok(false),
        }
    }

    fn open(self, look: impl Fn(&mut RepairSession) + 'static) -> Result<(), DatabaseError> {
        let mut builder = Database::builder();
        builder.set_cache_size(CACHE).set_repair_callback(look);
        builder.create_with_backend(self).map(drop)
    }

    /// Returns the header offset of the last commit's slot.
    fn commit(&self) -> usize {
        COMMITS[usize::from(self.head[FLAGS] & WHICH_COMMIT)]
    }
}

impl StorageBackend for Image {
    fn len(&self) -> io::Result<u64> {
        Ok(said_length(&self.head))
    }

    fn read(&self, at: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Guarded(Arc::clone(&self.guard)).read(at, length)?;
        lay_over(&mut bytes, at, &self.head, 0);
        Ok(bytes)
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn sync_data(&self, _: bool) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn write(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }
}

/// Returns whether redb found the last commit corrupt and is falling back to the previous commit.
/// redb reports progress in this range only during a fallback.
pub(super) fn falls_back(repair: &RepairSession) -> bool {
    (0.1..0.5).contains(&repair.progress())
}

/// The error message for a checksum mismatch.
pub(super) const ALTERED: &str = "some of it is not what was written";
/// The header offset of the byte containing the following flags.
const FLAGS: usize = 9;
const WHICH_COMMIT: u8 = 1;
const WAS_IN_USE: u8 = 2;
const HAS_TWO_PHASES: u8 = 4;
/// The header offsets of the two commit slots. Each slot starts with the file format version.
const COMMITS: [usize; 2] = [64, 192];
/// The offset, within a commit slot, of the byte indicating whether redb has system tables.
const HAS_NOTES: usize = 2;
/// The redb file format of new stores. redb cannot verify earlier formats in this way.
const CHECKED_FORMAT: u8 = 3;
/// The cache size for the check, in bytes. A small cache suffices because each page is read once.
const CACHE: usize = 1 << 20;
