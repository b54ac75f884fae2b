//! Page checksums for detecting corruption while a file is open: [`Verified`].
//!
//! redb verifies no checksums on reads, and computes a new checksum for each page that it rewrites.
//! Corruption that occurs while the file is open would therefore be delivered as records, or made
//! permanent.
//!
//! This layer keeps a checksum of each page in memory, computed when the page is written or first
//! read. The first read can be trusted because all retained data is read and
//! [checked](crate::store::redb::checking) when the file is opened. The checksums take 1 MiB of
//! memory per GiB of file.

use std::io::{self, ErrorKind};

use parking_lot::Mutex;
use redb::StorageBackend;

use super::disk::PAGE;
use crate::store::redb::integrity::ALTERED;

/// A file whose reads are verified against in-memory page checksums.
#[derive(Debug)]
pub(crate) struct Verified {
    file: Box<dyn StorageBackend>,
    /// The checksums, indexed by page number. Locked during writes, so that the checksums and the
    /// file stay consistent.
    sums: Mutex<Vec<u32>>,
}

impl Verified {
    pub(crate) fn new(file: Box<dyn StorageBackend>) -> Self {
        Self { file, sums: Mutex::default() }
    }
}

impl StorageBackend for Verified {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read(&self, at: u64, length: usize) -> io::Result<Vec<u8>> {
        let bytes = self.file.read(at, length)?;
        let found = sums_of(at, &bytes);
        let mut sums = self.sums.lock();
        if agree(&mut sums, &found) {
            return Ok(bytes);
        }
        // A concurrent write may have changed the page, so read again under the lock.
        let bytes = self.file.read(at, length)?;
        match agree(&mut sums, &sums_of(at, &bytes)) {
            true => Ok(bytes),
            false => Err(io::Error::new(ErrorKind::InvalidData, ALTERED)),
        }
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        let mut sums = self.sums.lock();
        self.file.set_len(length)?;
        sums.iter_mut().skip(page_of(length)).for_each(|sum| *sum = NONE);
        Ok(())
    }

    fn sync_data(&self, eventual: bool) -> io::Result<()> {
        self.file.sync_data(eventual)
    }

    fn write(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        let new = sums_of(at, bytes);
        let mut sums = self.sums.lock();
        let written = self.file.write(at, bytes);
        for (page, sum) in new {
            *entry(&mut sums, page) = if written.is_ok() { sum } else { NONE };
        }
        written
    }
}

/// Returns the number and checksum of each page that overlaps `bytes`, which start at the offset
/// `at`. A partially covered page has the checksum `NONE`.
fn sums_of(at: u64, bytes: &[u8]) -> Vec<(usize, u32)> {
    let rest_of_page = PAGE - usize::try_from(at % PAGE as u64).unwrap_or(0);
    let (first, others) = bytes.split_at(rest_of_page.min(bytes.len()));
    let parts = Some(first).filter(|it| !it.is_empty()).into_iter().chain(others.chunks(PAGE));
    let sum = |part: &[u8]| match part.len() {
        PAGE => crc32fast::hash(part).max(NONE + 1),
        _ => NONE,
    };
    (page_of(at)..).zip(parts.map(sum)).collect()
}

/// Returns whether the checksums in `found` match the known checksums, and stores the checksums of
/// pages read for the first time.
fn agree(sums: &mut Vec<u32>, found: &[(usize, u32)]) -> bool {
    found.iter().filter(|(_, sum)| *sum != NONE).all(|(page, sum)| {
        let known = entry(sums, *page);
        if *known == UNREAD {
            *known = *sum;
        }
        [NONE, *sum].contains(known)
    })
}

fn entry(sums: &mut Vec<u32>, page: usize) -> &mut u32 {
    sums.resize(sums.len().max(page + 1), UNREAD);
    &mut sums[page]
}

fn page_of(at: u64) -> usize {
    usize::try_from(at / PAGE as u64).unwrap_or(usize::MAX)
}

/// The placeholder for a page that has been neither read nor written.
const UNREAD: u32 = 0;
/// The placeholder for a partially changed page, which has no checksum until the whole page is
/// written.
const NONE: u32 = 1;
