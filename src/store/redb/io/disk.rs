//! Disk abstraction and file utilities.
//!
//! Like a peer, the disk is not trusted: a disk can fail, fill up, return wrong data, disappear and
//! reappear. File access passes through these layers:
//!
//! ```text
//! database ──▶ Guard ──▶ Verified ──▶ file of a Disk
//! ```
//!
//! After a failed fsync, Linux keeps serving the unwritten data from the page cache, and discards
//! the data under memory pressure. Rewriting the data in place does not help: on ext4, a block
//! whose first write failed reads as zeros after the next mount, regardless of later fsyncs. The
//! store must therefore continue in a copy of such a file.

use std::fmt;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use redb::backends::FileBackend;
use redb::{DatabaseError, StorageBackend};

use super::mount::Mount;
use crate::files::{inherit, private};

/// The location of a store's file, and the file system operations on the location.
pub(crate) trait Disk: fmt::Debug + Send + Sync {
    /// Opens the existing file for exclusive use. Never creates the file.
    fn open(&self) -> Result<Box<dyn StorageBackend>, DatabaseError>;

    /// Opens an empty anonymous file in the same directory. The file disappears when the process
    /// exits.
    fn nameless(&self) -> io::Result<Box<dyn StorageBackend>>;

    /// Creates an empty sibling file that can later replace the store's file. The caller must have
    /// the store's file open.
    fn beside(&self) -> io::Result<Box<dyn Disk>>;

    /// Durably replaces the store's file with the sibling file.
    fn replace(&self) -> io::Result<()>;

    /// Removes any leftover sibling file.
    fn clear(&self);

    /// Returns the metadata identifying the file currently at the path, or `None` if the file
    /// cannot be moved or deleted.
    fn place(&self) -> io::Result<Option<Metadata>> {
        Ok(None)
    }

    /// Returns the identity of the current file system mount, which bounds the lifetime of the page
    /// cache.
    fn mount(&self) -> Mount {
        Mount::default()
    }

    /// Returns the delay between the last write and the sealing commit, or `None` if no data
    /// survives a crash.
    ///
    /// The sealing commit lets recovery distinguish corruption of the last write from a torn write.
    fn until_sealed(&self) -> Option<Duration> {
        None
    }

    /// Returns the size in bytes up to which a file counts as small. For a small file, each `open`
    /// also verifies the free page list, and the file is normally not compacted.
    fn small(&self) -> u64 {
        8 << 20
    }
}

impl Disk for PathBuf {
    fn open(&self) -> Result<Box<dyn StorageBackend>, DatabaseError> {
        let file = File::options().read(true).write(true).open(self)?;
        let opened = file.metadata()?;
        let file = FileBackend::new(file)?;
        // The previous holder of the lock may have just replaced the file through compaction.
        if is_same(&opened, &fs::metadata(self)?) {
            Ok(Box::new(file))
        } else {
            Err(DatabaseError::DatabaseAlreadyOpen)
        }
    }

    fn nameless(&self) -> io::Result<Box<dyn StorageBackend>> {
        if cfg!(not(unix)) {
            return Err(ErrorKind::Unsupported.into());
        }
        let name = with_end(self, &format!(".{:016x}", fastrand::u64(..)));
        let file = private().read(true).create_new(true).open(&name)?;
        fs::remove_file(name)?;
        Ok(Box::new(FileBackend::new(file).map_err(io::Error::other)?))
    }

    fn beside(&self) -> io::Result<Box<dyn Disk>> {
        let beside = with_end(self, MOVING);
        // Remove any file left by a crash, whose permissions are unknown.
        self.clear();
        let file = private().create_new(true).open(&beside)?;
        if !inherit(&file, self)? {
            let path = self.display();
            tracing::warn!(%path, "the store is written anew, and cannot keep its owner and group");
        }
        Ok(Box::new(beside))
    }

    fn replace(&self) -> io::Result<()> {
        let path = fs::canonicalize(self)?;
        fs::rename(with_end(&path, MOVING), &path)?;
        keep_name(&path)
    }

    fn clear(&self) {
        // Usually the file does not exist.
        drop(fs::remove_file(with_end(self, MOVING)));
    }

    fn place(&self) -> io::Result<Option<Metadata>> {
        let there = fs::metadata(self)?;
        // A deleted file that is bind-mounted remains visible until unmounted, and is then lost.
        #[cfg(unix)]
        if std::os::unix::fs::MetadataExt::nlink(&there) == 0 {
            return Err(io::Error::new(ErrorKind::NotFound, "the file was removed"));
        }
        Ok(Some(there))
    }

    fn until_sealed(&self) -> Option<Duration> {
        Some(UNTIL_SEALED)
    }

    #[cfg(target_os = "linux")]
    fn mount(&self) -> Mount {
        Mount::of(self)
    }
}

/// Fsyncs the parent directory, so that the file's name survives a machine crash.
pub(crate) fn keep_name(path: &Path) -> io::Result<()> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    // Only Unix can open a directory like a file.
    if cfg!(unix) { File::open(folder.unwrap_or(Path::new(".")))?.sync_all() } else { Ok(()) }
}

/// Returns whether both metadata values describe the same file. Always true on platforms other than
/// Unix.
pub(crate) fn is_same(one: &Metadata, other: &Metadata) -> bool {
    #[cfg(unix)]
    {
        use std::os::unix::fs::MetadataExt;
        (one.dev(), one.ino()) == (other.dev(), other.ino())
    }
    #[cfg(not(unix))]
    true
}

/// Resolves symbolic links in `path`, and appends the suffix `end` to the file name.
pub(crate) fn with_end(path: &Path, end: &str) -> PathBuf {
    let mut name = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned()).into_os_string();
    name.push(end);
    name.into()
}

/// Returns whether the error was caused by a full disk or an exceeded quota.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// Reads from the file, retrying once on failure.
pub(crate) fn read(file: &dyn StorageBackend, at: u64, length: usize) -> io::Result<Vec<u8>> {
    file.read(at, length).or_else(|_| file.read(at, length))
}

/// A marker in the database file, visible to this process and later processes: an offset and the
/// bytes to write there.
///
/// Markers use the unused space after redb's header in the first page.
pub(crate) struct Mark(u64, &'static [u8]);

impl Mark {
    pub(crate) fn is_on(&self, file: &dyn StorageBackend) -> io::Result<bool> {
        Ok(file.len()? >= PAGE as u64 && read(file, self.0, self.1.len())? == self.1)
    }

    pub(crate) fn put_on(&self, file: &dyn StorageBackend) -> io::Result<()> {
        if file.len()? < PAGE as u64 || read(file, 0, 4)? != b"redb" {
            return Ok(());
        }
        file.write(self.0, self.1).or_else(|_| file.write(self.0, self.1))
    }

    pub(crate) fn take_off(&self, file: &dyn StorageBackend) -> io::Result<()> {
        if self.is_on(file)? { file.write(self.0, &vec![0; self.1.len()]) } else { Ok(()) }
    }
}

/// Returns the length of a database file.
///
/// After a power failure while the file was growing, the header can state a greater length than the
/// file has. redb recovers without the missing end, so the stated length is returned in this case.
/// A file truncated by another program is refused, because redb would panic.
pub(crate) fn length(file: &dyn StorageBackend) -> io::Result<u64> {
    let there = file.len()?;
    let head = read(file, 0, PAGE.min(usize::try_from(there).unwrap_or(PAGE)))?;
    if head.len() < PAGE {
        let is_begun = !head.is_empty() && b"redb".starts_with(&head[..head.len().min(4)]);
        return if is_begun { Err(cut_off(there, PAGE as u64)) } else { Ok(there) };
    }
    let was_in_use = head.starts_with(b"redb") && head[9] & 2 != 0;
    let (page, about, last) = (number(&head, 12), number(&head, 16), number(&head, 28));
    let (pages, said) = (pages(&head), said_length(&head));
    // A single region at least doubles in size, and a file with several regions grows by whole
    // regions. Any other difference means that another program truncated the file.
    let has_grown = last == 0 || pages + 1 + about >= 2 * u128::from(there) / page.max(1);
    match head.starts_with(b"redb") && said > there {
        true if was_in_use && has_grown && said - there <= GROWTH => Ok(said),
        true => Err(cut_off(there, said)),
        false => Ok(there),
    }
}

/// Returns the file length stated in the database header.
pub(crate) fn said_length(head: &[u8]) -> u64 {
    u64::try_from(pages(head) * number(head, 12)).unwrap_or(u64::MAX)
}

fn pages(head: &[u8]) -> u128 {
    let [about, most, full, last] = [16, 20, 24, 28].map(|at| number(head, at));
    1 + full * (about + most) + if last > 0 { about + last } else { 0 }
}

fn number(head: &[u8], at: usize) -> u128 {
    u32::from_le_bytes(head[at..].first_chunk().copied().unwrap_or_default()).into()
}

/// Returns the error for a truncated file, which has `there` of the expected `said` bytes.
pub(crate) fn cut_off(there: u64, said: u64) -> io::Error {
    let why = format!("it ends too early: {there} of {said} bytes are there");
    io::Error::new(ErrorKind::UnexpectedEof, why)
}

/// Copies a whole file into an empty file, and fsyncs the copy.
///
/// Adds the required disk space to `bytes`. The count is complete even if the disk fills up.
pub(crate) fn copy(
    from: &dyn StorageBackend,
    to: &dyn StorageBackend,
    bytes: &mut u64,
) -> io::Result<()> {
    let length = from.len()?;
    to.set_len(length)?;
    let mut full = None;
    for at in (0..length).step_by(PART) {
        let rest = usize::try_from(length - at).unwrap_or(PART);
        let part = read(from, at, rest.min(PART))?;
        // Leave holes for data that was never written, which needs no disk space.
        if part.chunks(PAGE).all(is_zero) {
            continue;
        }
        *bytes += part.len() as u64;
        if full.is_none() {
            match to.write(at, &part) {
                Err(error) if is_full(&error) => {
                    // Free the space now, because other programs may need it while the count
                    // continues.
                    to.set_len(0)?;
                    full = Some(error);
                }
                written => written?,
            }
        }
    }
    full.map_or_else(|| to.sync_data(false), Err)
}

fn is_zero(page: &[u8]) -> bool {
    page == &[0; PAGE][..page.len()]
}

/// The suffix of the sibling file, chosen to avoid collisions with user files.
const MOVING: &str = ".unfinished-move";
/// The delay before the sealing commit. Long enough that a busy store never needs the extra commit.
const UNTIL_SEALED: Duration = Duration::from_millis(500);
/// The page size in bytes.
pub(crate) const PAGE: usize = 4_096;
/// The maximum number of bytes by which a file can grow at once.
const GROWTH: u64 = 16 << 30;
/// The number of bytes copied at a time.
const PART: usize = 64 << 10;
/// Marks that the first write to the file is in progress. If the marker is present on opening, the
/// previous process died during the write.
pub(crate) const TRIED: Mark = Mark(PAGE as u64 - 16, b"is tried");
