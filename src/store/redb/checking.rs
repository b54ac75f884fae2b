//! Whether a file still has what was written: all of it is held against its checksums.
//!
//! The database does that only when it finds a file as a crash leaves it, and never when it reads.
//! So a second one is shown such a file, which it cannot write, and is stopped once it has looked.
//! That takes one read of what is kept, and the first one goes on meanwhile.

use std::io::{self, ErrorKind};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};

use redb::{Database, DatabaseError, ReadTransaction, RepairSession, StorageBackend, StorageError};

use super::io::disk::{PAGE, said_length};
use super::io::guard::{Guard, Guarded, lay_over};
use super::schema::{Failure, Tables, corrupted};
use crate::store::StoreError;

/// A file as one commit has left it.
#[derive(Debug, Clone)]
pub(super) struct Image {
    guard: Arc<Guard>,
    /// Its first page, which says where all else is.
    head: Vec<u8>,
}

impl Tables {
    /// Begins to read, and checks all that this read can see on the disk, also what is in memory.
    pub(super) fn read_checked(&self) -> Result<ReadTransaction, StoreError> {
        let (read, image) = self.with_file(|database, guard| {
            let _between_commits = database.begin_write()?;
            Ok((database.begin_read()?, Image::of(guard)?))
        })?;
        match image.has_whole_tables().map_err(|error| self.error(error)) {
            Ok(true) => Ok(read),
            // So that nothing more is acknowledged which the next start would refuse.
            Ok(false) | Err(StoreError::Damaged { .. }) => {
                self.with(|_| Err(corrupted(ALTERED.to_owned())))
            }
            Err(error) => Err(error),
        }
    }
}

impl Image {
    /// Takes it while no commit is under way.
    pub(super) fn of(guard: &Arc<Guard>) -> io::Result<Self> {
        let head = Guarded(Arc::clone(guard)).read(0, PAGE)?;
        Ok(Self { guard: Arc::clone(guard), head })
    }

    /// Returns whether the file was not closed.
    pub(super) fn was_in_use(&self) -> bool {
        self.head[FLAGS] & WAS_IN_USE != 0
    }

    /// Checks the tables, which stay as long as somebody reads them. The pages in which the
    /// database keeps its own notes do not.
    fn has_whole_tables(mut self) -> Result<bool, Failure> {
        let is_whole = self.has_whole_head();
        let commit = self.commit();
        self.head[commit + HAS_NOTES] = 0;
        Ok(is_whole && self.has_whole_pages()?)
    }

    /// Checks what the head says of the last commit.
    pub(super) fn has_whole_head(&self) -> bool {
        let mut image = self.clone();
        // It then looks at the head alone, before it tries to write.
        image.head[FLAGS] |= WAS_IN_USE | HAS_TWO_PHASES;
        catch_unwind(AssertUnwindSafe(|| image.open(|_| {}))).is_ok_and(|opened| {
            !matches!(opened, Err(DatabaseError::Storage(StorageError::Corrupted(_))))
        })
    }

    /// Checks all that the head leads to, in a file that nobody writes.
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

    /// Returns where the head tells of the last commit.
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

/// Returns whether the database has found that the last commit is not whole, and turns to the one
/// before. It tells of this step only then.
pub(super) fn falls_back(repair: &RepairSession) -> bool {
    (0.1..0.5).contains(&repair.progress())
}

/// Says that a checksum is wrong.
pub(super) const ALTERED: &str = "some of it is not what was written";
/// The byte of the head that has these flags.
const FLAGS: usize = 9;
const WHICH_COMMIT: u8 = 1;
const WAS_IN_USE: u8 = 2;
const HAS_TWO_PHASES: u8 = 4;
/// Where the head tells of the last two commits. Each begins with the format of the file.
const COMMITS: [usize; 2] = [64, 192];
/// The byte there that says whether the database has notes of its own.
const HAS_NOTES: usize = 2;
/// The format in which stores are made. The database does not check an earlier one in this way.
const CHECKED_FORMAT: u8 = 3;
/// Bytes that are kept in memory: each page is read once.
const CACHE: usize = 1 << 20;
