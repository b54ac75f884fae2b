//! The disk under a store, taken for what a peer is: it fails, fills up, lies, goes away and comes
//! back.
//!
//! ```text
//! database ──▶ Guard ──▶ Verified ──▶ file of a Disk
//! ```
//! After a sync that has failed, Linux shows what it could not write as if it were written, and
//! forgets it when it needs the memory. To write it again in its place does not help: on ext4, a
//! block whose first write has failed has zeros after the next mount, whatever was synced there
//! since. So nothing may build on such a file, but only on a copy.

use std::fmt;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use redb::backends::FileBackend;
use redb::{DatabaseError, StorageBackend};

use super::mount::Mount;
use crate::files::{inherit, private};

/// Where the file of a store lies.
pub(crate) trait Disk: fmt::Debug + Send + Sync {
    /// Opens the file that is there, for one user at a time. It makes none.
    fn open(&self) -> Result<Box<dyn StorageBackend>, DatabaseError>;

    /// Opens an empty file beside it that has no name, and so ends with the process.
    fn nameless(&self) -> io::Result<Box<dyn StorageBackend>>;

    /// Makes an empty file beside it, which may take its place. Only who has the file open may do
    /// that.
    fn beside(&self) -> io::Result<Box<dyn Disk>>;

    /// Puts the file beside it in its place, for good.
    fn replace(&self) -> io::Result<()>;

    /// Removes what is left of a file beside it.
    fn clear(&self);

    /// Returns which file lies there; none where nobody can take it away.
    fn place(&self) -> io::Result<Option<Metadata>> {
        Ok(None)
    }

    /// Returns since when the system remembers what was written there.
    fn mount(&self) -> Mount {
        Mount::default()
    }

    /// Returns the time from the last write to one more commit, by which damage in that write is
    /// told from a crash in its middle; none where nothing outlives a crash.
    fn until_sealed(&self) -> Option<Duration> {
        None
    }

    /// Returns the bytes of a small file: which of its pages are free is checked each time too, and
    /// it does not become smaller.
    fn small(&self) -> u64 {
        8 << 20
    }
}

impl Disk for PathBuf {
    fn open(&self) -> Result<Box<dyn StorageBackend>, DatabaseError> {
        let file = File::options().read(true).write(true).open(self)?;
        let opened = file.metadata()?;
        let file = FileBackend::new(file)?;
        // Who had it open may have moved it into a smaller one just now.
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
        // What a crash has left there may have any mode.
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
        // There mostly is none.
        drop(fs::remove_file(with_end(self, MOVING)));
    }

    fn place(&self) -> io::Result<Option<Metadata>> {
        let there = fs::metadata(self)?;
        // One that is mounted alone is seen until it is not mounted any more, and then it is lost.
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

/// Makes sure that the name of a file outlives a crash of the machine, as its content does.
pub(crate) fn keep_name(path: &Path) -> io::Result<()> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    // Elsewhere, folders cannot be opened like files.
    if cfg!(unix) { File::open(folder.unwrap_or(Path::new(".")))?.sync_all() } else { Ok(()) }
}

/// Returns whether it is one file, where one that is open can be replaced.
pub(crate) fn is_same(one: &Metadata, other: &Metadata) -> bool {
    #[cfg(unix)]
    {
        use std::os::unix::fs::MetadataExt;
        (one.dev(), one.ino()) == (other.dev(), other.ino())
    }
    #[cfg(not(unix))]
    true
}

/// Returns the path of the file with a longer name, where links lead to the file itself.
pub(crate) fn with_end(path: &Path, end: &str) -> PathBuf {
    let mut name = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned()).into_os_string();
    name.push(end);
    name.into()
}

/// Returns whether something has failed for want of room.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// Reads, and once more if that fails.
pub(crate) fn read(file: &dyn StorageBackend, at: u64, length: usize) -> io::Result<Vec<u8>> {
    file.read(at, length).or_else(|_| file.read(at, length))
}

/// What is noted in the file of a database, for this process and those after it: the first page has
/// room behind what the database writes.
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

/// Returns the length of the file of a database. What says that may be on the disk without the end
/// of the file, if the power has gone while that grew; the database knows how to go on without what
/// was there. A file that something else has cut off is refused here: the database would panic.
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
    // One region at least doubles, and several grow by whole ones. Otherwise the end was cut off by
    // something else.
    let has_grown = last == 0 || pages + 1 + about >= 2 * u128::from(there) / page.max(1);
    match head.starts_with(b"redb") && said > there {
        true if was_in_use && has_grown && said - there <= GROWTH => Ok(said),
        true => Err(cut_off(there, said)),
        false => Ok(there),
    }
}

/// Returns the length that the first page of a database says its file has.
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

/// Says that so many bytes are there of a file that had more.
pub(crate) fn cut_off(there: u64, said: u64) -> io::Error {
    let why = format!("it ends too early: {there} of {said} bytes are there");
    io::Error::new(ErrorKind::UnexpectedEof, why)
}

/// Copies all of a file into an empty one, and syncs that. Counts the bytes that this takes, also
/// those for which there is no room.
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
        // What was never written has no place on the disk, and needs none.
        if part.chunks(PAGE).all(is_zero) {
            continue;
        }
        *bytes += part.len() as u64;
        if full.is_none() {
            match to.write(at, &part) {
                Err(error) if is_full(&error) => {
                    // Others may need the room until this is all counted.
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

/// How the name of a file beside another one ends. Nobody gives it to a file of his own.
const MOVING: &str = ".unfinished-move";
/// Long enough that a busy store never waits for it.
const UNTIL_SEALED: Duration = Duration::from_millis(500);
/// Bytes of a page.
pub(crate) const PAGE: usize = 4_096;
/// Bytes by which a file may grow at once.
const GROWTH: u64 = 16 << 30;
/// Bytes that are copied at a time.
const PART: usize = 64 << 10;
/// The first write to it is being tried. If that is so when it is opened, the last process has died
/// of it.
pub(crate) const TRIED: Mark = Mark(PAGE as u64 - 16, b"is tried");
