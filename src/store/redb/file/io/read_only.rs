//! Read-only access to a file.
//!
//! redb writes to every file that it opens, and so do recovery and format upgrades. A copy-on-write
//! layer keeps these few pages in memory.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::PathBuf;

use parking_lot::RwLock;
use redb::{DatabaseError, StorageBackend};

use super::disk::{Disk, PAGE_SIZE, lock_file};
use super::guard::overlay;

/// The location of a file that is never changed, in a directory that is never changed.
#[derive(Debug)]
pub(crate) struct ReadOnlyDisk(pub(crate) PathBuf);

/// A file whose changes stay in memory.
#[derive(Debug)]
struct CopyOnWrite {
    file: Box<dyn StorageBackend>,
    changes: RwLock<Changes>,
}

#[derive(Debug)]
struct Changes {
    /// The written pages, by offset.
    pages: BTreeMap<u64, Vec<u8>>,
    length: u64,
    /// The length of the part of the file that was never truncated.
    retained: u64,
}

impl Disk for ReadOnlyDisk {
    fn open(&self) -> Result<Box<dyn StorageBackend>, DatabaseError> {
        let file = lock_file(File::open(&self.0)?, &self.0)?;
        Ok(Box::new(CopyOnWrite::new(file)?))
    }

    fn anonymous_file(&self) -> io::Result<Box<dyn StorageBackend>> {
        Err(ErrorKind::ReadOnlyFilesystem.into())
    }

    fn create_sibling(&self) -> io::Result<Box<dyn Disk>> {
        Err(ErrorKind::ReadOnlyFilesystem.into())
    }

    fn replace(&self) -> io::Result<()> {
        Ok(())
    }

    fn remove_sibling(&self) {}
}

impl CopyOnWrite {
    fn new(file: Box<dyn StorageBackend>) -> io::Result<Self> {
        let length = file.len()?;
        let changes = Changes { pages: BTreeMap::new(), length, retained: length };
        Ok(Self { file, changes: RwLock::new(changes) })
    }

    /// Reads from the file, and returns zeros for the bytes after `retained`.
    fn read_file(&self, offset: u64, length: usize, retained: u64) -> io::Result<Vec<u8>> {
        let available = usize::try_from(retained.saturating_sub(offset)).unwrap_or(length);
        let mut bytes = match available.min(length) {
            0 => Vec::new(),
            available => self.file.read(offset, available)?,
        };
        bytes.resize(length, 0);
        Ok(bytes)
    }
}

impl StorageBackend for CopyOnWrite {
    fn len(&self) -> io::Result<u64> {
        Ok(self.changes.read().length)
    }

    fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let changes = self.changes.read();
        let end = offset.saturating_add(length as u64);
        if end > changes.length {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let mut bytes = self.read_file(offset, length, changes.retained)?;
        for (start, page) in changes.pages.range(page_start(offset)..end) {
            overlay(&mut bytes, offset, page, *start);
        }
        Ok(bytes)
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        let mut changes = self.changes.write();
        changes.length = length;
        changes.retained = changes.retained.min(length);
        changes.pages.retain(|start, _| *start < length);
        if let Some(last) = changes.pages.get_mut(&page_start(length)) {
            overlay(last, page_start(length), &[0; PAGE_SIZE], length);
        }
        Ok(())
    }

    fn sync_data(&self, _: bool) -> io::Result<()> {
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let Changes { pages, length, retained } = &mut *self.changes.write();
        let end = offset.saturating_add(bytes.len() as u64);
        for start in (page_start(offset)..end).step_by(PAGE_SIZE) {
            let page = match pages.entry(start) {
                Entry::Occupied(page) => page.into_mut(),
                Entry::Vacant(page) => page.insert(self.read_file(start, PAGE_SIZE, *retained)?),
            };
            overlay(page, start, bytes, offset);
        }
        *length = end.max(*length);
        Ok(())
    }
}

fn page_start(offset: u64) -> u64 {
    offset - offset % PAGE_SIZE as u64
}
