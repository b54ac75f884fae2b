//! The file of a database as the database sees it. What goes wrong on the disk is kept from it as
//! far as that can be; after the first failure that cannot, it gets no further.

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

/// A file, from its opening to its first failure.
#[derive(Debug)]
pub(crate) struct Guard {
    file: Box<dyn StorageBackend>,
    /// Which one it is; none if nobody can take it away.
    place: Option<Metadata>,
    /// How long it was made last.
    length: AtomicU64,
    /// What is not written yet, as long as the file has not proved to be whole.
    draft: RwLock<Option<Draft>>,
    spare: Mutex<Spare>,
    failure: OnceLock<io::Error>,
    /// Since when the system remembers what was written there.
    mount: Mount,
    /// The mount in which the disk has missed some of what the file seems to have. The file says so
    /// as well, if it can.
    unsynced: Mutex<Option<Mount>>,
}

/// What the database is given.
#[derive(Debug)]
pub(crate) struct Guarded(pub(crate) Arc<Guard>);

/// The first write to a file.
pub(crate) struct Trial<'a>(&'a Guard);

/// Changes to a file, in their order.
#[derive(Debug)]
struct Draft {
    changes: Vec<Change<'static>>,
    /// The length of the file with them.
    length: u64,
}

#[derive(Debug)]
enum Change<'a> {
    Write(u64, Cow<'a, [u8]>),
    Length(u64),
    Sync,
}

/// Room on the disk that nobody else can take.
#[derive(Debug)]
struct Spare {
    /// None where no file can be without a name.
    file: Option<Box<dyn StorageBackend>>,
    length: u64,
    /// Bytes that are not to be given back yet.
    kept: u64,
}

impl Guard {
    /// Opens the file.
    pub(crate) fn open(disk: &dyn Disk) -> Result<Self, DatabaseError> {
        // Looked at first: the file may be of a later mount, but never of an earlier one.
        let mount = disk.mount();
        let (place, file) = (disk.place()?, Box::new(Verified::new(disk.open()?)));
        // This also tells of what the system could not write while nobody asked.
        let has_lost = file.sync_data(false).is_err();
        let noted = Mount::unsynced(&*file)?;
        // An earlier version does not say in which mount it was. It may have been this one.
        if has_lost || noted.is_some_and(|since| !since.is_known()) {
            note_unsynced(&*file, mount);
        }
        let unsynced = Mutex::new(if has_lost { Some(mount) } else { noted });
        let draft = RwLock::new(Some(Draft::of(&*file)?));
        let spare = Mutex::new(Spare { file: disk.nameless().ok(), length: 0, kept: 0 });
        let (length, failure) = (file.len()?.into(), OnceLock::new());
        Ok(Self { file, place, length, draft, spare, failure, mount, unsynced })
    }

    /// Copies all of another file into this one, which is empty, and counts the bytes that this
    /// takes.
    pub(crate) fn copy(&mut self, from: &Self, bytes: &mut u64) -> io::Result<()> {
        copy(&*from.file, &*self.file, bytes)?;
        *self.draft.get_mut() = Some(Draft::of(&*self.file)?);
        *self.length.get_mut() = self.file.len()?;
        Ok(())
    }

    /// Has the file take the place of the one that it lies beside, for good.
    pub(crate) fn replace(&self, disk: &dyn Disk) -> io::Result<()> {
        self.file.sync_data(false)?;
        // Until its name is sure to outlive a crash, nobody may build on it either.
        self.mount.note(&*self.file)?;
        disk.replace()?;
        Mount::clear_note(&*self.file)
    }

    /// Notes that the disk has all of the file after all.
    pub(crate) fn prove(&self) -> io::Result<()> {
        Mount::clear_note(&*self.file)?;
        *self.unsynced.lock() = None;
        Ok(())
    }

    /// Writes what was kept back, and from then on each change at once.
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

    /// Notes in the file that a write is tried, until that is dropped. Damage may end the process.
    pub(crate) fn begin_trial(&self) -> Trial<'_> {
        // If it cannot be noted, the next process finds out by itself.
        drop(TRIED.put_on(&*self.file));
        Trial(self)
    }

    /// Returns whether a process has died of the first write.
    pub(crate) fn was_tried(&self) -> io::Result<bool> {
        TRIED.is_on(&*self.file)
    }

    /// Keeps the database from reading and writing anything more of a file that is damaged.
    pub(crate) fn stop(&self) {
        drop(self.failure.set(ErrorKind::InvalidData.into()));
    }

    /// The same for one that the store has left. A backup may still read it, and must not take that
    /// for damage.
    pub(crate) fn retire(&self) {
        drop(self.failure.set(io::Error::other("the store has moved into another file")));
    }

    /// Fails if the path leads to another file or to nothing: what is written to one without a name
    /// is lost.
    pub(crate) fn check_place(&self, disk: &dyn Disk) -> io::Result<()> {
        let Some(file) = &self.place else { return Ok(()) };
        self.noted(match disk.place() {
            Ok(Some(there)) if !is_same(file, &there) => {
                Err(io::Error::new(ErrorKind::NotFound, "another file lies in its place"))
            }
            Err(error) if is_nowhere(&error) => Err(error),
            // The program may have given up the right to look there.
            _ => Ok(()),
        })
    }

    /// Fails if somebody has cut off the file: the next write would make it as long as it was, with
    /// zeros in between.
    pub(crate) fn check_length(&self) -> io::Result<()> {
        if self.place.is_none() {
            return Ok(());
        }
        let (there, said) = (self.file.len()?, self.length.load(Ordering::Acquire));
        self.noted(if there < said { Err(cut_off(there, said)) } else { Ok(()) })
    }

    /// Returns whether nothing was written yet.
    pub(crate) fn is_draft(&self) -> bool {
        self.draft.read().is_some()
    }

    /// Returns since when the system remembers what was written to the file.
    pub(crate) fn mount(&self) -> Mount {
        self.mount
    }

    /// Returns the mount in which the disk has missed some of what the file seems to have.
    pub(crate) fn unsynced(&self) -> Option<Mount> {
        *self.unsynced.lock()
    }

    /// Says how much of the file is there, if its end is missing.
    pub(crate) fn cut_off(&self) -> Option<io::Error> {
        let (there, said) = (self.file.len().ok()?, length(&*self.file).ok()?);
        (said > there).then(|| cut_off(there, said))
    }

    pub(crate) fn failure(&self) -> Option<&io::Error> {
        self.failure.get()
    }

    /// Takes so many bytes of the disk for when there are no others, or as many as it gets; returns
    /// how many it has. What comes next leaves `kept` of them.
    pub(crate) fn set_aside(&self, bytes: u64, kept: u64) -> u64 {
        let mut spare = self.spare.lock();
        spare.kept = kept;
        spare.grow(bytes)
    }

    /// Gives all of that back to the disk.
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
                // Shorter at first, so that nobody takes it for cut off meanwhile.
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

    /// Does what needs room, with some that was set aside if there is no other.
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
            // The first failure is the cause of the others.
            drop(self.failure.set(error));
            kind.into()
        })
    }
}

impl Drop for Trial<'_> {
    fn drop(&mut self) {
        // If it stays, that costs a check.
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

    /// Reads what the file would say with the changes.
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
                // Some of it may be there.
                drop(file.set_len(self.length));
                break;
            }
            self.length += STEP as u64;
        }
        self.length
    }

    /// Gives some back to the disk, if there is more than has to be kept.
    fn give(&mut self) -> bool {
        let length = self.length.saturating_sub(STEP as u64);
        let is_given =
            self.length > self.kept && self.file.iter().all(|file| file.set_len(length).is_ok());
        self.length = length;
        is_given
    }
}

/// Copies bytes that begin at `from` of a file into those that begin at `at`, where the two
/// overlap.
pub(crate) fn lay_over(bytes: &mut [u8], at: u64, over: &[u8], from: u64) {
    let (start, skipped) = (to_usize(from.saturating_sub(at)), to_usize(at.saturating_sub(from)));
    if let (Some(bytes), Some(over)) = (bytes.get_mut(start..), over.get(skipped..)) {
        let length = bytes.len().min(over.len());
        bytes[..length].copy_from_slice(&over[..length]);
    }
}

/// Notes in a file that the disk may lack some of it, for the processes after this one.
fn note_unsynced(file: &dyn StorageBackend, since: Mount) {
    // If it cannot be written, this process knows it all the same.
    drop(since.note(file));
}

fn is_nowhere(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

fn to_usize(length: u64) -> usize {
    usize::try_from(length).unwrap_or(usize::MAX)
}

/// Bytes that are set aside, and given back, at a time.
const STEP: usize = 64 << 10;
