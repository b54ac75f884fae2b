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

use crate::store::redb::file::io::disk::Disk;
use crate::store::redb::file::io::mount::Mount;

/// A simulated location of a store's file or its sibling file. Clones share the same disk.
#[derive(Debug, Clone)]
pub(super) struct SimDisk {
    state: Arc<Mutex<DiskState>>,
    is_sibling: bool,
    /// The process using the disk. A dead process cannot open files.
    process: u32,
}

#[derive(Debug)]
pub(super) struct DiskState {
    rng: fastrand::Rng,
    files: BTreeMap<u32, File>,
    /// The file at the store's path. `beside` is the sibling file.
    pub(super) store_file: u32,
    sibling: Option<u32>,
    /// The file previously at the store's path, if a power failure could still undo the rename.
    replaced: Option<u32>,
    last_file: u32,
    /// The capacity of the disk in pages. `other_pages` counts the pages used by other programs.
    pub(super) capacity_pages: usize,
    pub(super) other_pages: usize,
    /// The maximum file size in bytes.
    pub(super) max_file_bytes: usize,
    /// The value returned by `Disk::small`.
    pub(super) small_file_bytes: u64,
    pub(super) is_attached: bool,
    /// The number of mounts so far.
    mounts: u64,
    /// The number of the current process. All earlier processes are dead.
    process: u32,
    /// The number of calls that succeed before a call fails, or `None` for no failure.
    pub(super) fail_read_after: Option<u32>,
    pub(super) fail_write_after: Option<u32>,
    pub(super) fail_sync_after: Option<u32>,
    /// The number of calls that succeed before the process is killed, or `None` for no kill.
    pub(super) kill_after: Option<u32>,
    /// The number of upcoming reads that fail.
    pub(super) failing_reads: u32,
    /// The total number of bytes read.
    pub(super) bytes_read: usize,
    /// A thread that must not block on the disk. `has_blocked` is set if the thread accesses the
    /// disk.
    pub(super) nonblocking_thread: Option<ThreadId>,
    pub(super) has_blocked: bool,
}

#[derive(Debug, Clone, Default)]
struct File {
    /// The contents in the page cache, as seen by processes.
    page_cache: Vec<u8>,
    /// The contents that survive a power failure.
    disk: Vec<u8>,
    /// The pages modified since their last writeback.
    dirty: BTreeSet<usize>,
    /// The pages with allocated disk space.
    allocated: BTreeSet<usize>,
    /// The pages written to disk at least once.
    written: BTreeSet<usize>,
    /// The pages whose first writeback failed. Until the next mount, the kernel treats their blocks
    /// as written, but later writes to the blocks never persist.
    unwritable: BTreeSet<usize>,
    /// Whether a writeback error has occurred and has not been reported yet.
    has_writeback_error: bool,
    is_open: bool,
}

#[derive(Debug)]
struct Handle {
    state: Arc<Mutex<DiskState>>,
    process: u32,
    file: u32,
}

impl SimDisk {
    pub(super) fn new(seed: u64) -> Self {
        let state = DiskState {
            rng: fastrand::Rng::with_seed(seed),
            files: BTreeMap::from([(0, File::default())]),
            store_file: 0,
            sibling: None,
            replaced: None,
            last_file: 0,
            capacity_pages: usize::MAX,
            other_pages: 0,
            max_file_bytes: usize::MAX,
            small_file_bytes: 8 << 20,
            is_attached: true,
            mounts: 1,
            process: 0,
            fail_read_after: None,
            fail_write_after: None,
            fail_sync_after: None,
            kill_after: None,
            failing_reads: 0,
            bytes_read: 0,
            nonblocking_thread: None,
            has_blocked: false,
        };
        Self { state: Arc::new(Mutex::new(state)), is_sibling: false, process: 0 }
    }

    /// Returns the disk as seen by the current process.
    pub(super) fn for_current_process(&self) -> Self {
        Self { process: self.state().process, ..self.clone() }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, DiskState> {
        self.state.lock()
    }

    fn handle(&self, state: &DiskState, file: u32) -> Box<dyn StorageBackend> {
        Box::new(Handle { state: Arc::clone(&self.state), process: state.process, file })
    }
}

impl Disk for SimDisk {
    fn open(&self) -> Result<Box<dyn StorageBackend>, DatabaseError> {
        let mut state = self.state();
        let file = if self.is_sibling { state.sibling } else { Some(state.store_file) };
        let is_accessible = state.is_attached && state.process == self.process;
        let file = file.filter(|_| is_accessible).ok_or(io::Error::from(ErrorKind::NotFound))?;
        if mem::replace(&mut state.file(file).is_open, true) {
            return Err(DatabaseError::DatabaseAlreadyOpen);
        }
        Ok(self.handle(&state, file))
    }

    fn anonymous_file(&self) -> io::Result<Box<dyn StorageBackend>> {
        let mut state = DiskState::access(&self.state, self.process)?;
        let file = state.create_file();
        Ok(self.handle(&state, file))
    }

    fn create_sibling(&self) -> io::Result<Box<dyn Disk>> {
        if self.is_sibling {
            return Err(ErrorKind::Unsupported.into());
        }
        let mut state = DiskState::access(&self.state, self.process)?;
        state.sibling = Some(state.create_file());
        Ok(Box::new(Self { is_sibling: true, ..self.clone() }))
    }

    fn replace(&self) -> io::Result<()> {
        let mut state = DiskState::access(&self.state, self.process)?;
        let sibling = state.sibling.take().ok_or(ErrorKind::NotFound)?;
        let replaced = mem::replace(&mut state.store_file, sibling);
        // Simulate the fsync of the directory.
        let fails = should_fail(&mut state.fail_sync_after);
        state.replaced = fails.then_some(replaced);
        if fails { Err(disk_error()) } else { Ok(()) }
    }

    fn remove_sibling(&self) {
        if let (false, Ok(mut state)) =
            (self.is_sibling, DiskState::access(&self.state, self.process))
        {
            state.sibling = None;
        }
    }

    fn mount(&self) -> Mount {
        Mount { boot: 1, number: self.state().mounts }
    }

    fn small_file_bytes(&self) -> u64 {
        self.state().small_file_bytes
    }
}

impl DiskState {
    /// Locks the disk for a call by `process`. Fails if the disk is gone or the process is dead.
    fn access(state: &Mutex<Self>, process: u32) -> io::Result<MutexGuard<'_, Self>> {
        let mut state = state.lock();
        state.has_blocked |= state.nonblocking_thread == Some(thread::current().id());
        if state.process == process && should_fail(&mut state.kill_after) {
            state.kill();
        }
        if state.is_attached && state.process == process { Ok(state) } else { Err(disk_error()) }
    }

    /// Clears the scheduled faults, frees the space of other programs, and reattaches the disk.
    pub(super) fn clear_faults(&mut self) {
        (self.fail_read_after, self.fail_write_after, self.fail_sync_after, self.kill_after) =
            (None, None, None, None);
        (self.other_pages, self.is_attached) = (0, true);
    }

    /// Kills the process like `kill -9`: the page cache retains everything that the process wrote.
    pub(super) fn kill(&mut self) {
        (self.process, self.kill_after) = (self.process + 1, None);
        let linked = [Some(self.store_file), self.sibling, self.replaced];
        self.files.retain(|file, _| linked.contains(&Some(*file)));
        for file in self.files.values_mut() {
            file.is_open = false;
        }
    }

    /// Simulates a power failure: each sector that was not fsynced is randomly kept or lost.
    pub(super) fn cut_power(&mut self) {
        self.kill();
        if let Some(replaced) = self.replaced.take().filter(|_| self.rng.bool()) {
            self.store_file = replaced;
        }
        for file in self.files.values_mut() {
            if self.rng.bool() {
                fast_resize(&mut file.disk, file.page_cache.len());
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
    pub(super) fn remount(&mut self) {
        for file in self.files.values_mut() {
            assert!(!file.is_open, "a disk in use cannot be unmounted");
            file.disk.resize(file.page_cache.len(), 0);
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
            file.page_cache.clone_from(&file.disk);
            file.unwritable.clear();
            file.has_writeback_error = false;
        }
    }

    /// Evicts a random subset of the clean pages from the page cache.
    pub(super) fn evict_pages(&mut self) {
        for file in self.files.values_mut() {
            for page in
                (0..file.page_cache.len() / PAGE_SIZE).filter(|page| !file.dirty.contains(page))
            {
                let range = page * PAGE_SIZE..(page + 1) * PAGE_SIZE;
                if self.rng.u8(..4) == 0 {
                    match file.disk.get(range.clone()) {
                        Some(on_disk) => file.page_cache[range].copy_from_slice(on_disk),
                        None => file.page_cache[range].fill(0),
                    }
                }
            }
        }
    }

    /// Simulates background writeback of some dirty pages, with random failures.
    pub(super) fn write_back_with_failures(&mut self) {
        for file in self.files.values_mut() {
            for page in file.dirty.clone() {
                match self.rng.u8(..4) {
                    0 => file.fail_write_back(page),
                    1 => file.write_back(page, u8::MAX),
                    _ => continue,
                }
                file.dirty.remove(&page);
            }
        }
    }

    /// Returns the number of free pages.
    pub(super) fn free_pages(&self) -> usize {
        let allocated: usize = self.files.values().map(|file| file.allocated.len()).sum();
        self.capacity_pages.saturating_sub(allocated + self.other_pages)
    }

    /// Returns the contents of the store's file, so that a test can modify them while the file is
    /// open.
    pub(super) fn bytes(&mut self) -> &mut Vec<u8> {
        let store_file = self.store_file;
        &mut self.file(store_file).page_cache
    }

    /// Replaces the store's file with a new file containing `bytes`.
    pub(super) fn replace_file(&mut self, bytes: Vec<u8>) {
        self.store_file = self.create_file();
        let file = self.file(self.store_file);
        file.written = (0..bytes.len() / PAGE_SIZE).collect();
        (file.page_cache, file.disk) = (bytes.clone(), bytes);
    }

    fn create_file(&mut self) -> u32 {
        self.last_file += 1;
        self.files.insert(self.last_file, File::default());
        self.last_file
    }

    fn file(&mut self, file: u32) -> &mut File {
        self.files.get_mut(&file).unwrap()
    }

    fn write(&mut self, file: u32, offset: usize, bytes: &[u8]) -> io::Result<()> {
        let fails = should_fail(&mut self.fail_write_after);
        // A write either lies within a page or starts at a page boundary.
        let step = if fails { SECTOR_SIZE } else { PAGE_SIZE };
        for (index, chunk) in bytes.chunks(step).enumerate() {
            let offset = offset + index * step;
            if fails && self.rng.u8(..4) == 0 {
                break;
            }
            if !self.file(file).allocated.contains(&(offset / PAGE_SIZE)) {
                if self.free_pages() == 0 {
                    return Err(ErrorKind::StorageFull.into());
                }
                self.file(file).allocated.insert(offset / PAGE_SIZE);
            }
            let file = self.file(file);
            let end = offset + chunk.len();
            if file.page_cache.len() < end {
                fast_resize(&mut file.page_cache, end);
            }
            file.page_cache[offset..end].copy_from_slice(chunk);
            file.dirty.insert(offset / PAGE_SIZE);
        }
        if fails { Err(disk_error()) } else { Ok(()) }
    }

    fn sync(&mut self, file: u32) -> io::Result<()> {
        let fails = should_fail(&mut self.fail_sync_after);
        let file = self.files.get_mut(&file).unwrap();
        fast_resize(&mut file.disk, file.page_cache.len());
        for page in mem::take(&mut file.dirty) {
            if fails && self.rng.bool() {
                file.fail_write_back(page);
            } else {
                file.write_back(page, u8::MAX);
            }
        }
        if !mem::take(&mut file.has_writeback_error) && !fails {
            return Ok(());
        }
        // Postpone a scheduled kill: no store can recover if killed before recording the failed
        // fsync.
        self.kill_after = self.kill_after.map(|calls| calls.max(8));
        Err(disk_error())
    }
}

/// Resizes like `Vec::resize`, which takes a second per GB in unoptimized builds.
fn fast_resize(bytes: &mut Vec<u8>, length: usize) {
    match length.checked_sub(bytes.len()) {
        Some(missing) => bytes.extend_from_slice(&vec![0; missing]),
        None => bytes.truncate(length),
    }
}

impl File {
    /// Simulates a failed writeback of a page.
    fn fail_write_back(&mut self, page: usize) {
        self.has_writeback_error = true;
        if !self.written.contains(&page) {
            self.unwritable.insert(page);
        }
    }

    /// Writes the sectors selected by the bit mask `sectors` to disk, unless the page is in
    /// `unwritable`.
    fn write_back(&mut self, page: usize, sectors: u8) {
        if self.unwritable.contains(&page) {
            return;
        }
        self.written.insert(page);
        for sector in (0..PAGE_SIZE / SECTOR_SIZE).filter(|sector| sectors >> sector & 1 == 1) {
            let offset = page * PAGE_SIZE + sector * SECTOR_SIZE;
            let on_disk = self.disk.get_mut(offset..offset + SECTOR_SIZE);
            if let (Some(on_disk), Some(cached)) =
                (on_disk, self.page_cache.get(offset..offset + SECTOR_SIZE))
            {
                on_disk.copy_from_slice(cached);
            }
        }
    }

    fn resize(&mut self, length: usize) {
        fast_resize(&mut self.page_cache, length);
        if let Some(truncated) = self.disk.get_mut(length..) {
            truncated.fill(0);
        }
        self.dirty.retain(|page| page * PAGE_SIZE < length);
        for pages in [&mut self.allocated, &mut self.written, &mut self.unwritable] {
            pages.retain(|page| page * PAGE_SIZE < length);
        }
    }
}

impl Handle {
    fn state(&self) -> io::Result<MutexGuard<'_, DiskState>> {
        DiskState::access(&self.state, self.process)
    }
}

impl StorageBackend for Handle {
    fn len(&self) -> io::Result<u64> {
        Ok(self.state()?.file(self.file).page_cache.len() as u64)
    }

    fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut state = self.state()?;
        let offset = usize::try_from(offset).unwrap();
        if should_fail(&mut state.fail_read_after) || state.failing_reads > 0 {
            state.failing_reads = state.failing_reads.saturating_sub(1);
            return Err(disk_error());
        }
        state.bytes_read += length;
        let bytes = state.file(self.file).page_cache.get(offset..offset + length);
        bytes.map(<[u8]>::to_vec).ok_or(ErrorKind::UnexpectedEof.into())
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        let mut state = self.state()?;
        let length = usize::try_from(length).unwrap();
        if length > state.max_file_bytes.max(state.file(self.file).page_cache.len()) {
            return Err(ErrorKind::FileTooLarge.into());
        }
        state.file(self.file).resize(length);
        Ok(())
    }

    fn sync_data(&self, _: bool) -> io::Result<()> {
        self.state()?.sync(self.file)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.state()?.write(self.file, usize::try_from(offset).unwrap(), bytes)
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        if state.process == self.process {
            state.file(self.file).is_open = false;
            let linked = [Some(state.store_file), state.sibling, state.replaced];
            if !linked.contains(&Some(self.file)) {
                state.files.remove(&self.file);
            }
        }
    }
}

/// Counts down a call, and returns whether the call must fail.
fn should_fail(after: &mut Option<u32>) -> bool {
    let fails = *after == Some(0);
    *after = after.and_then(|after| after.checked_sub(1));
    fails
}

fn disk_error() -> io::Error {
    io::Error::other("the disk has failed")
}

pub(super) const PAGE_SIZE: usize = 4_096;
const SECTOR_SIZE: usize = 512;
