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
use crate::files::{copy_ownership, fsync_parent, private_options};

/// The location of a store's file, and the file system operations on the location.
pub(crate) trait Disk: fmt::Debug + Send + Sync {
    /// Opens the existing file for exclusive use. Never creates the file.
    fn open(&self) -> Result<Box<dyn StorageBackend>, DatabaseError>;

    /// Opens an empty anonymous file in the same directory. The file disappears when the process
    /// exits.
    fn anonymous_file(&self) -> io::Result<Box<dyn StorageBackend>>;

    /// Creates an empty sibling file that can later replace the store's file. The caller must have
    /// the store's file open.
    fn create_sibling(&self) -> io::Result<Box<dyn Disk>>;

    /// Durably replaces the store's file with the sibling file.
    fn replace(&self) -> io::Result<()>;

    /// Removes any leftover sibling file.
    fn remove_sibling(&self);

    /// Returns the metadata identifying the file currently at the path, or `None` if the file
    /// cannot be moved or deleted.
    fn identity(&self) -> io::Result<Option<Metadata>> {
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
    fn seal_delay(&self) -> Option<Duration> {
        None
    }

    /// Returns the size in bytes up to which a file counts as small. For a small file, each `open`
    /// also verifies the free page list, and the file is normally not compacted.
    fn small_file_bytes(&self) -> u64 {
        8 << 20
    }
}

impl Disk for PathBuf {
    fn open(&self) -> Result<Box<dyn StorageBackend>, DatabaseError> {
        lock_file(File::options().read(true).write(true).open(self)?, self)
    }

    fn anonymous_file(&self) -> io::Result<Box<dyn StorageBackend>> {
        if cfg!(not(unix)) {
            return Err(ErrorKind::Unsupported.into());
        }
        let name = with_suffix(self, &format!(".{:016x}", fastrand::u64(..)));
        let file = private_options().read(true).create_new(true).open(&name)?;
        fs::remove_file(name)?;
        Ok(Box::new(FileBackend::new(file).map_err(io::Error::other)?))
    }

    fn create_sibling(&self) -> io::Result<Box<dyn Disk>> {
        let sibling = with_suffix(self, SIBLING_SUFFIX);
        // Remove any file left by a crash, whose permissions are unknown.
        self.remove_sibling();
        let file = private_options().create_new(true).open(&sibling)?;
        if !copy_ownership(&file, self)? {
            let path = self.display();
            tracing::warn!(
                %path,
                "could not preserve the file's owner and group while rewriting the store"
            );
        }
        Ok(Box::new(sibling))
    }

    fn replace(&self) -> io::Result<()> {
        let path = fs::canonicalize(self)?;
        fs::rename(with_suffix(&path, SIBLING_SUFFIX), &path)?;
        fsync_parent(&path)
    }

    fn remove_sibling(&self) {
        // Usually the file does not exist.
        drop(fs::remove_file(with_suffix(self, SIBLING_SUFFIX)));
    }

    fn identity(&self) -> io::Result<Option<Metadata>> {
        let metadata = fs::metadata(self)?;
        // A deleted file that is bind-mounted remains visible until unmounted, and is then lost.
        #[cfg(unix)]
        if std::os::unix::fs::MetadataExt::nlink(&metadata) == 0 {
            return Err(io::Error::new(ErrorKind::NotFound, "the file was removed"));
        }
        Ok(Some(metadata))
    }

    fn seal_delay(&self) -> Option<Duration> {
        Some(SEAL_DELAY)
    }

    #[cfg(target_os = "linux")]
    fn mount(&self) -> Mount {
        Mount::of(self)
    }
}

/// Locks a file that was opened at `path` for exclusive use.
pub(super) fn lock_file(file: File, path: &Path) -> Result<Box<dyn StorageBackend>, DatabaseError> {
    let opened = file.metadata()?;
    let file = FileBackend::new(file)?;
    // The previous holder of the lock may have just replaced the file through compaction.
    if is_same_file(&opened, &fs::metadata(path)?) {
        Ok(Box::new(file))
    } else {
        Err(DatabaseError::DatabaseAlreadyOpen)
    }
}

/// Returns whether both metadata values describe the same file. Always true on platforms other than
/// Unix.
#[cfg_attr(not(unix), expect(unused_variables, reason = "only Unix exposes file identities"))]
pub(crate) fn is_same_file(first: &Metadata, second: &Metadata) -> bool {
    #[cfg(unix)]
    {
        use std::os::unix::fs::MetadataExt;
        (first.dev(), first.ino()) == (second.dev(), second.ino())
    }
    #[cfg(not(unix))]
    true
}

/// Resolves symbolic links in `path`, and appends `suffix` to the file name.
pub(crate) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned()).into_os_string();
    name.push(suffix);
    name.into()
}

/// Returns whether the error was caused by a full disk or an exceeded quota.
pub(crate) fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// Reads from the file, retrying once on failure.
pub(crate) fn read_with_retry(
    file: &dyn StorageBackend,
    offset: u64,
    length: usize,
) -> io::Result<Vec<u8>> {
    file.read(offset, length).or_else(|_| file.read(offset, length))
}

/// A marker in the database file, visible to this process and later processes.
///
/// Markers use the unused space after redb's header in the first page.
pub(crate) struct Marker {
    offset: u64,
    bytes: &'static [u8],
}

impl Marker {
    pub(crate) fn is_set(&self, file: &dyn StorageBackend) -> io::Result<bool> {
        Ok(file.len()? >= PAGE_SIZE as u64
            && read_with_retry(file, self.offset, self.bytes.len())? == self.bytes)
    }

    pub(crate) fn set(&self, file: &dyn StorageBackend) -> io::Result<()> {
        if file.len()? < PAGE_SIZE as u64 || read_with_retry(file, 0, 4)? != b"redb" {
            return Ok(());
        }
        file.write(self.offset, self.bytes).or_else(|_| file.write(self.offset, self.bytes))
    }

    pub(crate) fn clear(&self, file: &dyn StorageBackend) -> io::Result<()> {
        if self.is_set(file)? {
            file.write(self.offset, &vec![0; self.bytes.len()])
        } else {
            Ok(())
        }
    }
}

/// Returns the length of a database file.
///
/// After a power failure while the file was growing, the header can state a greater length than the
/// file has. redb recovers without the missing end, so the stated length is returned in this case.
/// A file truncated by another program is refused, because redb would panic.
pub(crate) fn checked_length(file: &dyn StorageBackend) -> io::Result<u64> {
    let actual = file.len()?;
    let header =
        read_with_retry(file, 0, PAGE_SIZE.min(usize::try_from(actual).unwrap_or(PAGE_SIZE)))?;
    if header.len() < PAGE_SIZE {
        let has_magic = !header.is_empty() && b"redb".starts_with(&header[..header.len().min(4)]);
        return if has_magic { Err(truncated(actual, PAGE_SIZE as u64)) } else { Ok(actual) };
    }
    let needs_recovery = header.starts_with(b"redb") && header[9] & 2 != 0;
    let page_size = header_field(&header, 12);
    let region_header_pages = header_field(&header, 16);
    let trailing_pages = header_field(&header, 28);
    let pages = page_count(&header);
    let stated = stated_length(&header);
    // A single region at least doubles in size, and a file with several regions grows by whole
    // regions. Any other difference means that another program truncated the file.
    let has_grown = trailing_pages == 0
        || pages + 1 + region_header_pages >= 2 * u128::from(actual) / page_size.max(1);
    if !header.starts_with(b"redb") || stated <= actual {
        Ok(actual)
    } else if needs_recovery && has_grown && stated - actual <= MAX_GROWTH_BYTES {
        Ok(stated)
    } else {
        Err(truncated(actual, stated))
    }
}

/// Returns the file length stated in the database header.
pub(crate) fn stated_length(header: &[u8]) -> u64 {
    u64::try_from(page_count(header) * header_field(header, 12)).unwrap_or(u64::MAX)
}

fn page_count(header: &[u8]) -> u128 {
    let [region_header_pages, region_data_pages, full_regions, trailing_pages] =
        [16, 20, 24, 28].map(|offset| header_field(header, offset));
    1 + full_regions * (region_header_pages + region_data_pages)
        + if trailing_pages > 0 { region_header_pages + trailing_pages } else { 0 }
}

fn header_field(header: &[u8], offset: usize) -> u128 {
    u32::from_le_bytes(header[offset..].first_chunk().copied().unwrap_or_default()).into()
}

/// Returns the error for a truncated file, which has `actual` of `expected` bytes.
pub(crate) fn truncated(actual: u64, expected: u64) -> io::Error {
    let reason = format!("the file is truncated: only {actual} of {expected} bytes are present");
    io::Error::new(ErrorKind::UnexpectedEof, reason)
}

/// Copies a whole file into an empty file, and fsyncs the copy.
///
/// Adds the required disk space to `required_bytes`. The count is complete even if the disk fills
/// up.
pub(crate) fn copy_file(
    from: &dyn StorageBackend,
    to: &dyn StorageBackend,
    required_bytes: &mut u64,
) -> io::Result<()> {
    let length = from.len()?;
    to.set_len(length)?;
    let mut full_error = None;
    for offset in (0..length).step_by(COPY_CHUNK_BYTES) {
        let remaining = usize::try_from(length - offset).unwrap_or(COPY_CHUNK_BYTES);
        let chunk = read_with_retry(from, offset, remaining.min(COPY_CHUNK_BYTES))?;
        // Leave holes for data that was never written, which needs no disk space.
        if chunk.chunks(PAGE_SIZE).all(is_zero) {
            continue;
        }
        *required_bytes += chunk.len() as u64;
        if full_error.is_none() {
            match to.write(offset, &chunk) {
                Err(error) if is_disk_full(&error) => {
                    // Free the space now, because other programs may need it while the count
                    // continues.
                    to.set_len(0)?;
                    full_error = Some(error);
                }
                written => written?,
            }
        }
    }
    full_error.map_or_else(|| to.sync_data(false), Err)
}

fn is_zero(page: &[u8]) -> bool {
    page == &[0; PAGE_SIZE][..page.len()]
}

/// The suffix of the sibling file, chosen to avoid collisions with user files.
const SIBLING_SUFFIX: &str = ".unfinished-move";
/// The delay before the sealing commit. Long enough that a busy store never needs the extra commit.
const SEAL_DELAY: Duration = Duration::from_millis(500);
/// The page size in bytes.
pub(crate) const PAGE_SIZE: usize = 4_096;
/// The maximum number of bytes by which a file can grow at once.
const MAX_GROWTH_BYTES: u64 = 16 << 30;
/// The number of bytes copied at a time.
const COPY_CHUNK_BYTES: usize = 64 << 10;
/// Marks that the first write to the file is in progress. If the marker is present on opening, the
/// previous process died during the write.
pub(crate) const FIRST_WRITE_MARKER: Marker =
    Marker { offset: PAGE_SIZE as u64 - 16, bytes: b"is tried" };
