//! Simulated disk with fault injection.
//!
//! On a test's request, the disk fails, fills up, disappears, reappears, or loses data that was not
//! fsynced.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::mem;
use std::sync::Arc;
use std::thread::{self, ThreadId};

use parking_lot::{Mutex, MutexGuard};
use redb::{DatabaseError, StorageBackend};

use crate::store::redb::io::disk::Disk;
use crate::store::redb::io::mount::Mount;

/// A simulated location of a store's file or its sibling file. Clones share the same disk.
#[derive(Debug, Clone)]
pub(super) struct Double {
    world: Arc<Mutex<World>>,
    is_beside: bool,
    /// The process using the disk. A dead process cannot open files.
    process: u32,
}

#[derive(Debug)]
pub(super) struct World {
    rng: fastrand::Rng,
    files: BTreeMap<u32, File>,
    /// The file at the store's path. `beside` is the sibling file.
    pub(super) named: u32,
    beside: Option<u32>,
    /// The file previously at the store's path, if a power failure could still undo the rename.
    former: Option<u32>,
    last: u32,
    /// The capacity of the disk in pages. `others` counts the pages used by other programs.
    pub(super) size: usize,
    pub(super) others: usize,
    /// The maximum file size in bytes.
    pub(super) largest: usize,
    /// The value returned by `Disk::small`.
    pub(super) small: u64,
    pub(super) is_there: bool,
    /// The number of mounts so far.
    mounts: u64,
    /// The number of the current process. All earlier processes are dead.
    process: u32,
    /// The number of calls that succeed before a call fails, or `None` for no failure.
    pub(super) reads: Option<u32>,
    pub(super) writes: Option<u32>,
    pub(super) syncs: Option<u32>,
    /// The number of calls that succeed before the process is killed, or `None` for no kill.
    pub(super) calls: Option<u32>,
    /// The number of upcoming reads that fail.
    pub(super) bad_reads: u32,
    /// The total number of bytes read.
    pub(super) read: usize,
    /// A thread that must not block on the disk. `has_waited` is set if the thread accesses the
    /// disk.
    pub(super) hurried: Option<ThreadId>,
    pub(super) has_waited: bool,
}

#[derive(Debug, Clone, Default)]
struct File {
    /// The contents in the page cache, as seen by processes.
    memory: Vec<u8>,
    /// The contents that survive a power failure.
    disk: Vec<u8>,
    /// The pages modified since their last writeback.
    dirty: BTreeSet<usize>,
    /// The pages with allocated disk space.
    placed: BTreeSet<usize>,
    /// The pages written to disk at least once.
    written: BTreeSet<usize>,
    /// The pages whose first writeback failed. Until the next mount, the kernel treats their blocks
    /// as written, but later writes to the blocks never persist.
    barren: BTreeSet<usize>,
    /// Whether a writeback error has occurred and has not been reported yet.
    has_lost: bool,
    is_open: bool,
}

#[derive(Debug)]
struct Handle {
    world: Arc<Mutex<World>>,
    process: u32,
    file: u32,
}

impl Double {
    pub(super) fn new(seed: u64) -> Self {
        let world = World {
            rng: fastrand::Rng::with_seed(seed),
            files: BTreeMap::from([(0, File::default())]),
            named: 0,
            beside: None,
            former: None,
            last: 0,
            size: usize::MAX,
            others: 0,
            largest: usize::MAX,
            small: 8 << 20,
            is_there: true,
            mounts: 1,
            process: 0,
            reads: None,
            writes: None,
            syncs: None,
            calls: None,
            bad_reads: 0,
            read: 0,
            hurried: None,
            has_waited: false,
        };
        Self { world: Arc::new(Mutex::new(world)), is_beside: false, process: 0 }
    }

    /// Returns the disk as seen by the current process.
    pub(super) fn of_living(&self) -> Self {
        Self { process: self.world().process, ..self.clone() }
    }

    pub(super) fn world(&self) -> MutexGuard<'_, World> {
        self.world.lock()
    }

    fn handle(&self, world: &World, file: u32) -> Box<dyn StorageBackend> {
        Box::new(Handle { world: Arc::clone(&self.world), process: world.process, file })
    }
}

impl Disk for Double {
    fn open(&self) -> Result<Box<dyn StorageBackend>, DatabaseError> {
        let mut world = self.world();
        let file = if self.is_beside { world.beside } else { Some(world.named) };
        let is_there = world.is_there && world.process == self.process;
        let file = file.filter(|_| is_there).ok_or(io::Error::from(ErrorKind::NotFound))?;
        if mem::replace(&mut world.file(file).is_open, true) {
            return Err(DatabaseError::DatabaseAlreadyOpen);
        }
        Ok(self.handle(&world, file))
    }

    fn nameless(&self) -> io::Result<Box<dyn StorageBackend>> {
        let mut world = World::reach(&self.world, self.process)?;
        let file = world.make();
        Ok(self.handle(&world, file))
    }

    fn beside(&self) -> io::Result<Box<dyn Disk>> {
        if self.is_beside {
            return Err(ErrorKind::Unsupported.into());
        }
        let mut world = World::reach(&self.world, self.process)?;
        world.beside = Some(world.make());
        Ok(Box::new(Self { is_beside: true, ..self.clone() }))
    }

    fn replace(&self) -> io::Result<()> {
        let mut world = World::reach(&self.world, self.process)?;
        let beside = world.beside.take().ok_or(ErrorKind::NotFound)?;
        let former = mem::replace(&mut world.named, beside);
        // Simulate the fsync of the directory.
        let fails = fails(&mut world.syncs);
        world.former = fails.then_some(former);
        if fails { Err(failure()) } else { Ok(()) }
    }

    fn clear(&self) {
        if let (false, Ok(mut world)) = (self.is_beside, World::reach(&self.world, self.process)) {
            world.beside = None;
        }
    }

    fn mount(&self) -> Mount {
        Mount { boot: 1, number: self.world().mounts }
    }

    fn small(&self) -> u64 {
        self.world().small
    }
}

impl World {
    /// Locks the disk for a call by `process`. Fails if the disk is gone or the process is dead.
    fn reach(world: &Mutex<Self>, process: u32) -> io::Result<MutexGuard<'_, Self>> {
        let mut world = world.lock();
        world.has_waited |= world.hurried == Some(thread::current().id());
        if world.process == process && fails(&mut world.calls) {
            world.kill();
        }
        if world.is_there && world.process == process { Ok(world) } else { Err(failure()) }
    }

    /// Clears the scheduled faults, frees the space of other programs, and reattaches the disk.
    pub(super) fn mend(&mut self) {
        (self.reads, self.writes, self.syncs, self.calls) = (None, None, None, None);
        (self.others, self.is_there) = (0, true);
    }

    /// Kills the process like `kill -9`: the page cache retains everything that the process wrote.
    pub(super) fn kill(&mut self) {
        (self.process, self.calls) = (self.process + 1, None);
        let named = [Some(self.named), self.beside, self.former];
        self.files.retain(|file, _| named.contains(&Some(*file)));
        self.files.values_mut().for_each(|file| file.is_open = false);
    }

    /// Simulates a power failure: each sector that was not fsynced is randomly kept or lost.
    pub(super) fn cut_power(&mut self) {
        self.kill();
        if let Some(former) = self.former.take().filter(|_| self.rng.bool()) {
            self.named = former;
        }
        for file in self.files.values_mut() {
            if self.rng.bool() {
                fit(&mut file.disk, file.memory.len());
            }
            for page in mem::take(&mut file.dirty) {
                file.write_back(
                    page,
                    match self.rng.u8(..3) {
                        0 => 0,
                        1 => u8::MAX,
                        _ => self.rng.u8(..),
                    },
                );
            }
        }
        self.mount();
    }

    /// Remounts the disk, after writing back all dirty pages that can be written.
    pub(super) fn mount_again(&mut self) {
        for file in self.files.values_mut() {
            assert!(!file.is_open, "a disk in use cannot be unmounted");
            file.disk.resize(file.memory.len(), 0);
            for page in mem::take(&mut file.dirty) {
                file.write_back(page, u8::MAX);
            }
        }
        self.mount();
    }

    /// Starts a new mount, resetting the page cache to the contents of the disk.
    fn mount(&mut self) {
        self.mounts += 1;
        for file in self.files.values_mut() {
            file.memory.clone_from(&file.disk);
            file.barren.clear();
            file.has_lost = false;
        }
    }

    /// Evicts a random subset of the clean pages from the page cache.
    pub(super) fn forget(&mut self) {
        for file in self.files.values_mut() {
            for page in (0..file.memory.len() / PAGE).filter(|page| !file.dirty.contains(page)) {
                let range = page * PAGE..(page + 1) * PAGE;
                if self.rng.u8(..4) == 0 {
                    match file.disk.get(range.clone()) {
                        Some(there) => file.memory[range].copy_from_slice(there),
                        None => file.memory[range].fill(0),
                    }
                }
            }
        }
    }

    /// Simulates background writeback of some dirty pages, with random failures.
    pub(super) fn lose(&mut self) {
        for file in self.files.values_mut() {
            for page in file.dirty.clone() {
                match self.rng.u8(..4) {
                    0 => file.fail(page),
                    1 => file.write_back(page, u8::MAX),
                    _ => continue,
                }
                file.dirty.remove(&page);
            }
        }
    }

    /// Returns the number of free pages.
    pub(super) fn room(&self) -> usize {
        let placed: usize = self.files.values().map(|file| file.placed.len()).sum();
        self.size.saturating_sub(placed + self.others)
    }

    /// Returns the contents of the store's file, so that a test can modify them while the file is
    /// open.
    pub(super) fn bytes(&mut self) -> &mut Vec<u8> {
        let named = self.named;
        &mut self.file(named).memory
    }

    /// Replaces the store's file with a new file containing `bytes`.
    pub(super) fn put(&mut self, bytes: Vec<u8>) {
        self.named = self.make();
        let file = self.file(self.named);
        file.written = (0..bytes.len() / PAGE).collect();
        (file.memory, file.disk) = (bytes.clone(), bytes);
    }

    fn make(&mut self) -> u32 {
        self.last += 1;
        self.files.insert(self.last, File::default());
        self.last
    }

    fn file(&mut self, file: u32) -> &mut File {
        self.files.get_mut(&file).unwrap()
    }

    fn write(&mut self, file: u32, at: usize, bytes: &[u8]) -> io::Result<()> {
        let fails = fails(&mut self.writes);
        // A write either lies within a page or starts at a page boundary.
        let step = if fails { SECTOR } else { PAGE };
        for (index, part) in bytes.chunks(step).enumerate() {
            let at = at + index * step;
            if fails && self.rng.u8(..4) == 0 {
                break;
            }
            if !self.file(file).placed.contains(&(at / PAGE)) {
                if self.room() == 0 {
                    return Err(ErrorKind::StorageFull.into());
                }
                self.file(file).placed.insert(at / PAGE);
            }
            let (file, end) = (self.file(file), at + part.len());
            if file.memory.len() < end {
                fit(&mut file.memory, end);
            }
            file.memory[at..end].copy_from_slice(part);
            file.dirty.insert(at / PAGE);
        }
        if fails { Err(failure()) } else { Ok(()) }
    }

    fn sync(&mut self, file: u32) -> io::Result<()> {
        let fails = fails(&mut self.syncs);
        let file = self.files.get_mut(&file).unwrap();
        fit(&mut file.disk, file.memory.len());
        for page in mem::take(&mut file.dirty) {
            if fails && self.rng.bool() {
                file.fail(page);
            } else {
                file.write_back(page, u8::MAX);
            }
        }
        if !mem::take(&mut file.has_lost) && !fails {
            return Ok(());
        }
        // Postpone a scheduled kill: no store can recover if killed before recording the failed
        // fsync.
        self.calls = self.calls.map(|calls| calls.max(8));
        Err(failure())
    }
}

/// Resizes like `Vec::resize`, which takes a second per GB in unoptimized builds.
fn fit(bytes: &mut Vec<u8>, length: usize) {
    match length.checked_sub(bytes.len()) {
        Some(missing) => bytes.extend_from_slice(&vec![0; missing]),
        None => bytes.truncate(length),
    }
}

impl File {
    /// Simulates a failed writeback of a page.
    fn fail(&mut self, page: usize) {
        self.has_lost = true;
        if !self.written.contains(&page) {
            self.barren.insert(page);
        }
    }

    /// Writes the sectors selected by the bit mask `sectors` to disk, unless the page is in
    /// `barren`.
    fn write_back(&mut self, page: usize, sectors: u8) {
        if self.barren.contains(&page) {
            return;
        }
        self.written.insert(page);
        for sector in (0..PAGE / SECTOR).filter(|sector| sectors >> sector & 1 == 1) {
            let at = page * PAGE + sector * SECTOR;
            let there = self.disk.get_mut(at..at + SECTOR);
            if let (Some(there), Some(here)) = (there, self.memory.get(at..at + SECTOR)) {
                there.copy_from_slice(here);
            }
        }
    }

    fn resize(&mut self, length: usize) {
        fit(&mut self.memory, length);
        if let Some(gone) = self.disk.get_mut(length..) {
            gone.fill(0);
        }
        self.dirty.retain(|page| page * PAGE < length);
        for pages in [&mut self.placed, &mut self.written, &mut self.barren] {
            pages.retain(|page| page * PAGE < length);
        }
    }
}

impl Handle {
    fn world(&self) -> io::Result<MutexGuard<'_, World>> {
        World::reach(&self.world, self.process)
    }
}

impl StorageBackend for Handle {
    fn len(&self) -> io::Result<u64> {
        Ok(self.world()?.file(self.file).memory.len() as u64)
    }

    fn read(&self, at: u64, length: usize) -> io::Result<Vec<u8>> {
        let (mut world, at) = (self.world()?, usize::try_from(at).unwrap());
        if fails(&mut world.reads) || world.bad_reads > 0 {
            world.bad_reads = world.bad_reads.saturating_sub(1);
            return Err(failure());
        }
        world.read += length;
        let bytes = world.file(self.file).memory.get(at..at + length);
        bytes.map(<[u8]>::to_vec).ok_or(ErrorKind::UnexpectedEof.into())
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        let (mut world, length) = (self.world()?, usize::try_from(length).unwrap());
        if length > world.largest.max(world.file(self.file).memory.len()) {
            return Err(ErrorKind::FileTooLarge.into());
        }
        world.file(self.file).resize(length);
        Ok(())
    }

    fn sync_data(&self, _: bool) -> io::Result<()> {
        self.world()?.sync(self.file)
    }

    fn write(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.world()?.write(self.file, usize::try_from(at).unwrap(), bytes)
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let mut world = self.world.lock();
        if world.process == self.process {
            world.file(self.file).is_open = false;
            let named = [Some(world.named), world.beside, world.former];
            if !named.contains(&Some(self.file)) {
                world.files.remove(&self.file);
            }
        }
    }
}

/// Counts down a call, and returns whether the call must fail.
fn fails(after: &mut Option<u32>) -> bool {
    let fails = *after == Some(0);
    *after = after.and_then(|after| after.checked_sub(1));
    fails
}

fn failure() -> io::Error {
    io::Error::other("the disk has failed")
}

pub(super) const PAGE: usize = 4_096;
const SECTOR: usize = 512;
