//! Page checksums for detecting corruption while a file is open: [`VerifiedFile`].
//!
//! redb verifies no checksums on reads, and computes a new checksum for each page that it rewrites.
//! Corruption that occurs while the file is open would therefore be delivered as records, or made
//! permanent.
//!
//! This layer keeps a checksum of each page in memory, computed when the page is written or first
//! read. The first read can be trusted because all retained data is read and
//! [checked](crate::store::redb::file::integrity) when the file is opened. The checksums take 1 MiB
//! of memory per GiB of file.

use std::io::{self, ErrorKind};

use parking_lot::Mutex;
use redb::StorageBackend;

use super::disk::PAGE_SIZE;
use crate::store::redb::file::integrity::CHECKSUM_MISMATCH;

/// A file whose reads are verified against in-memory page checksums.
#[derive(Debug)]
pub(crate) struct VerifiedFile {
    file: Box<dyn StorageBackend>,
    /// The checksums, indexed by page number. Locked during writes, so that the checksums and the
    /// file stay consistent.
    checksums: Mutex<Vec<u32>>,
}

impl VerifiedFile {
    pub(crate) fn new(file: Box<dyn StorageBackend>) -> Self {
        Self { file, checksums: Mutex::default() }
    }
}

impl StorageBackend for VerifiedFile {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let bytes = self.file.read(offset, length)?;
        let found = page_checksums(offset, &bytes);
        let mut checksums = self.checksums.lock();
        if verify_or_record(&mut checksums, &found) {
            return Ok(bytes);
        }
        // A concurrent write may have changed the page, so read again under the lock.
        let bytes = self.file.read(offset, length)?;
        if verify_or_record(&mut checksums, &page_checksums(offset, &bytes)) {
            Ok(bytes)
        } else {
            Err(io::Error::new(ErrorKind::InvalidData, CHECKSUM_MISMATCH))
        }
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        let mut checksums = self.checksums.lock();
        self.file.set_len(length)?;
        for checksum in checksums.iter_mut().skip(page_of(length)) {
            *checksum = NO_CHECKSUM;
        }
        Ok(())
    }

    fn sync_data(&self, eventual: bool) -> io::Result<()> {
        self.file.sync_data(eventual)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let new = page_checksums(offset, bytes);
        let mut checksums = self.checksums.lock();
        let written = self.file.write(offset, bytes);
        for (page, checksum) in new {
            *entry(&mut checksums, page) = if written.is_ok() { checksum } else { NO_CHECKSUM };
        }
        written
    }
}

/// Returns the number and checksum of each page that overlaps `bytes`, which start at the offset
/// `offset`. A partially covered page has the checksum `NO_CHECKSUM`.
fn page_checksums(offset: u64, bytes: &[u8]) -> Vec<(usize, u32)> {
    let rest_of_page = PAGE_SIZE - usize::try_from(offset % PAGE_SIZE as u64).unwrap_or(0);
    let (first, others) = bytes.split_at(rest_of_page.min(bytes.len()));
    let chunks =
        Some(first).filter(|chunk| !chunk.is_empty()).into_iter().chain(others.chunks(PAGE_SIZE));
    let checksum = |chunk: &[u8]| match chunk.len() {
        PAGE_SIZE => crc32fast::hash(chunk).max(NO_CHECKSUM + 1),
        _ => NO_CHECKSUM,
    };
    (page_of(offset)..).zip(chunks.map(checksum)).collect()
}

/// Returns whether the checksums in `found` match the known checksums, and stores the checksums of
/// pages read for the first time.
fn verify_or_record(checksums: &mut Vec<u32>, found: &[(usize, u32)]) -> bool {
    found.iter().filter(|(_, checksum)| *checksum != NO_CHECKSUM).all(|(page, checksum)| {
        let known = entry(checksums, *page);
        if *known == UNREAD {
            *known = *checksum;
        }
        [NO_CHECKSUM, *checksum].contains(known)
    })
}

fn entry(checksums: &mut Vec<u32>, page: usize) -> &mut u32 {
    checksums.resize(checksums.len().max(page + 1), UNREAD);
    &mut checksums[page]
}

fn page_of(offset: u64) -> usize {
    usize::try_from(offset / PAGE_SIZE as u64).unwrap_or(usize::MAX)
}

/// The placeholder for a page that has been neither read nor written.
const UNREAD: u32 = 0;
/// The placeholder for a partially changed page, which has no checksum until the whole page is
/// written.
const NO_CHECKSUM: u32 = 1;
