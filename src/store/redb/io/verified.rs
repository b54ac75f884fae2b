//! A file that gives back what it was given, or says that it is damaged: [`Verified`].
//!
//! The database looks at no checksum when it reads, and gives a new one to whatever it writes anew.
//! So damage that comes while the file is open would be read as records, or made to last. Here each
//! page has a checksum in memory, from when it was written or first read: all that is kept is read
//! when the file is opened, and is [checked](crate::store::redb::checking) then. That takes 1 MiB
//! for each GiB.

use std::io::{self, ErrorKind};

use parking_lot::Mutex;
use redb::StorageBackend;

use super::disk::PAGE;
use crate::store::redb::checking::ALTERED;

/// A file with the checksums of its pages.
#[derive(Debug)]
pub(crate) struct Verified {
    file: Box<dyn StorageBackend>,
    /// By the number of the page. Locked while the file changes, so that the two agree.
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
        // It may have been written meanwhile.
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

/// Returns the pages that some bytes of the file lie in, each with its checksum if it is whole.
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

/// Returns whether what was found is what is known, and notes it where nothing is.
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

/// Stands for a page that was neither read nor written yet.
const UNREAD: u32 = 0;
/// Stands for one that has no checksum until all of it is written: a part of it has changed.
const NONE: u32 = 1;
