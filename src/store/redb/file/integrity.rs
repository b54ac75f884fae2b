//! Integrity check: verifies the checksums of a whole file.
//!
//! redb verifies checksums only during crash recovery, and never on reads. The check therefore
//! opens a second, read-only instance of redb on an image of the file that appears to have crashed,
//! and aborts the repair after the verification. The check reads the retained data once, and the
//! main instance remains in use meanwhile.
//!
//! # Why not `Database::check_integrity`
//!
//! The image edits a copy of redb's private header, which pins the version of redb. Opening a small
//! file also calls redb's public check, but in redb 2.6.4 that check cannot replace the image:
//!
//! - It needs exclusive access, and panics while any transaction is open. A backup, a copy or a
//!   compaction would stop all reads and writes for three passes over the file.
//! - It repairs as it checks. If the last commit is damaged, it falls back to the previous commit
//!   and writes that one to the file, which discards acknowledged writes.
//! - It comes too late for the header. redb ignores the header's checksum when it opens a cleanly
//!   closed file, and at once writes the header back with a new, valid checksum.
//! - A second instance on a snapshot of a live file would check redb's system tables too. No read
//!   transaction protects their pages from reuse, so an intact file could appear damaged.

use std::io::{self, ErrorKind};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};

use redb::{Database, DatabaseError, ReadTransaction, RepairSession, StorageBackend, StorageError};

use super::io::disk::{PAGE_SIZE, stated_length};
use super::io::guard::{Guard, GuardedFile, overlay};
use crate::store::StoreError;
use crate::store::redb::schema::{DbError, RedbBackend, corrupted};

/// A read-only view of a file as of a single commit.
#[derive(Debug, Clone)]
pub(crate) struct FileImage {
    guard: Arc<Guard>,
    /// A copy of the header page, which points to all other pages.
    header: Vec<u8>,
}

impl RedbBackend {
    /// Begins a read transaction, and verifies on disk all data visible to the transaction,
    /// including pages that redb has cached.
    pub(crate) fn begin_verified_read(&self) -> Result<ReadTransaction, StoreError> {
        let (read, image) = self.with_file(|database, guard| {
            let _between_commits = database.begin_write()?;
            Ok((database.begin_read()?, FileImage::capture(guard)?))
        })?;
        match image.verify_tables().map_err(|error| self.db_error(error)) {
            Ok(true) => Ok(read),
            // Mark the store as damaged, so that no further writes are acknowledged into a file
            // that the next `open` would refuse.
            Ok(false) | Err(StoreError::Damaged { .. }) => {
                self.with_database(|_| Err(corrupted(CHECKSUM_MISMATCH.to_owned())))
            }
            Err(error) => Err(error),
        }
    }
}

impl FileImage {
    /// Captures the current header. No commit may be in progress.
    pub(crate) fn capture(guard: &Arc<Guard>) -> io::Result<Self> {
        let header = GuardedFile(Arc::clone(guard)).read(0, PAGE_SIZE)?;
        Ok(Self { guard: Arc::clone(guard), header })
    }

    /// Returns whether the header marks the file as not cleanly closed.
    pub(crate) fn needs_recovery(&self) -> bool {
        self.header[FLAGS_OFFSET] & RECOVERY_REQUIRED_FLAG != 0
    }

    /// Verifies the header and the user tables.
    ///
    /// An open read transaction keeps the pages of the user tables from being reused. The pages of
    /// redb's system tables have no such protection, and are skipped.
    fn verify_tables(mut self) -> Result<bool, DbError> {
        let is_intact = self.verify_header();
        let slot = self.commit_slot_offset();
        self.header[slot + HAS_SYSTEM_ROOT_OFFSET] = 0;
        Ok(is_intact && self.verify_pages()?)
    }

    /// Verifies the header's record of the last commit.
    pub(crate) fn verify_header(&self) -> bool {
        let mut image = self.clone();
        // With these flags, redb verifies only the header before attempting to write.
        image.header[FLAGS_OFFSET] |= RECOVERY_REQUIRED_FLAG | TWO_PHASE_COMMIT_FLAG;
        catch_unwind(AssertUnwindSafe(|| image.open(|_| {}))).is_ok_and(|opened| {
            !matches!(opened, Err(DatabaseError::Storage(StorageError::Corrupted(_))))
        })
    }

    /// Verifies all pages reachable from the header. The pages must not be written concurrently.
    pub(crate) fn verify_pages(mut self) -> Result<bool, DbError> {
        if self.header[self.commit_slot_offset()] < MIN_VERIFIABLE_FORMAT {
            return Ok(true);
        }
        self.header[FLAGS_OFFSET] &= PRIMARY_SLOT_FLAG;
        let verdict = Arc::new(OnceLock::new());
        let callback_verdict = Arc::clone(&verdict);
        let on_repair = move |repair: &mut RepairSession| {
            if repair.progress() > 0.0 {
                callback_verdict.get_or_init(|| !is_falling_back(repair));
                repair.abort();
            }
        };
        match (catch_unwind(AssertUnwindSafe(|| self.open(on_repair))), verdict.get()) {
            (_, Some(is_intact)) => Ok(*is_intact),
            (Ok(Err(error)), None) => Err(error.into()),
            (Ok(Ok(())), None) => {
                Err(io::Error::other("the file's checksums cannot be verified").into())
            }
            (Err(_), None) => Ok(false),
        }
    }

    fn open(self, on_repair: impl Fn(&mut RepairSession) + 'static) -> Result<(), DatabaseError> {
        let mut builder = Database::builder();
        builder.set_cache_size(CACHE_BYTES).set_repair_callback(on_repair);
        builder.create_with_backend(self).map(drop)
    }

    /// Returns the header offset of the last commit's slot.
    fn commit_slot_offset(&self) -> usize {
        COMMIT_SLOT_OFFSETS[usize::from(self.header[FLAGS_OFFSET] & PRIMARY_SLOT_FLAG)]
    }
}

impl StorageBackend for FileImage {
    fn len(&self) -> io::Result<u64> {
        Ok(stated_length(&self.header))
    }

    fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = GuardedFile(Arc::clone(&self.guard)).read(offset, length)?;
        overlay(&mut bytes, offset, &self.header, 0);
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
pub(crate) fn is_falling_back(repair: &RepairSession) -> bool {
    (0.1..0.5).contains(&repair.progress())
}

/// The error message for a checksum mismatch.
pub(crate) const CHECKSUM_MISMATCH: &str =
    "checksum mismatch: the data differs from what was written";
/// The header offset of the byte containing the following flags.
const FLAGS_OFFSET: usize = 9;
const PRIMARY_SLOT_FLAG: u8 = 1;
const RECOVERY_REQUIRED_FLAG: u8 = 2;
const TWO_PHASE_COMMIT_FLAG: u8 = 4;
/// The header offsets of the two commit slots. Each slot starts with the file format version.
const COMMIT_SLOT_OFFSETS: [usize; 2] = [64, 192];
/// The offset, within a commit slot, of the byte indicating whether redb has system tables.
const HAS_SYSTEM_ROOT_OFFSET: usize = 2;
/// The redb file format of new stores. redb cannot verify earlier formats in this way.
const MIN_VERIFIABLE_FORMAT: u8 = 3;
/// The cache size for the check, in bytes. A small cache suffices because each page is read once.
const CACHE_BYTES: usize = 1 << 20;
