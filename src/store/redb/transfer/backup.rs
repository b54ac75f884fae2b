//! Online backups: copying a store while the store remains in use.

use std::io::{self, ErrorKind};
use std::path::{self, Path, PathBuf};
use std::sync::Arc;
use std::{fs, mem};

use redb::{DatabaseError, ReadTransaction};

use super::copy::{next_batch, write_batch};
use crate::deterministic::HashMap;
use crate::files::{fsync_parent, private_options};
use crate::store::StoreError;
use crate::store::redb::file::io::disk::{Disk, with_suffix};
use crate::store::redb::file::recovery::State;
use crate::store::redb::schema::RedbBackend;

impl RedbBackend {
    /// Writes a backup to the new file `destination`. Aborts with an error once `is_wanted` returns
    /// false.
    pub(crate) fn write_backup(
        &self,
        destination: &Path,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<(), StoreError> {
        let file = path::absolute(destination).unwrap_or_else(|_| destination.to_owned());
        let unfinished = with_suffix(&file, ".unfinished");
        let copy = Self::unopened(Some(destination.to_owned()), Box::new(unfinished.clone()));
        if fs::symlink_metadata(&file).is_ok() {
            return Err(copy.file_error("the file already exists"));
        }
        create_empty(&unfinished).map_err(|error| copy.db_error(error))?;
        let written = copy.start().and_then(|copy| {
            self.copy_to(&copy, is_wanted)?;
            copy.mark_as_backup()?;
            copy.finish()?;
            publish(&unfinished, &file).map_err(|error| copy.io_error(&error))
        });
        written.inspect_err(|_| {
            // A partial backup would only waste disk space.
            drop(fs::remove_file(&unfinished));
        })
    }

    fn copy_to(&self, copy: &Self, is_wanted: &dyn Fn() -> bool) -> Result<(), StoreError> {
        let mut last_copied = HashMap::default();
        let current_file = || self.with_file(|_, guard| Ok(Arc::downgrade(guard)));
        for _ in 0..MAX_RETRIES {
            let before = current_file()?;
            match self.copy_all(copy, is_wanted, &mut last_copied) {
                // The store has moved to another file or reopened its file, so retry.
                Err(_) if current_file().is_ok_and(|now| !now.ptr_eq(&before)) => {}
                copied => return copied,
            }
        }
        self.copy_all(copy, is_wanted, &mut last_copied)
    }

    /// Copies the records after `last_copied`, and all other tables.
    fn copy_all(
        &self,
        copy: &Self,
        is_wanted: &dyn Fn() -> bool,
        last_copied: &mut HashMap<u32, u64>,
    ) -> Result<(), StoreError> {
        // Read from a snapshot, so that concurrent appends cannot prolong the backup forever.
        let source = self.begin_verified_read()?;
        while is_wanted() {
            if self.copy_batch(&source, copy, last_copied)? {
                return Ok(());
            }
        }
        Err(copy.file_error("the backup was cancelled because the caller is no longer waiting"))
    }

    /// Copies the next batch of records, and all other tables along with the last batch. Returns
    /// whether the copy is complete.
    fn copy_batch(
        &self,
        source: &ReadTransaction,
        copy: &Self,
        last_copied: &mut HashMap<u32, u64>,
    ) -> Result<bool, StoreError> {
        let (records, is_last_batch) =
            next_batch(source, last_copied).map_err(|error| self.db_error(error))?;
        write_batch(copy, &records, is_last_batch.then_some(source))?;
        last_copied.extend(records.into_iter().map(|(key, _)| key));
        Ok(is_last_batch)
    }

    /// Closes the file, and verifies that all writes reached the disk.
    fn finish(&self) -> Result<(), StoreError> {
        let state = mem::replace(&mut *self.state.write(), State::Closed(None));
        let State::Open(opened) = state else { return Err(self.file_error("the disk has failed")) };
        let guard = Arc::clone(&opened.guard);
        drop(opened);
        guard.failure().map_or(Ok(()), |error| Err(self.io_error(error)))
    }
}

/// The maximum number of retries after the store has moved or reopened its file during a backup.
const MAX_RETRIES: usize = 16;

/// Creates an empty file, replacing a partial backup left by a crash. Fails if another backup is
/// currently writing the file.
fn create_empty(unfinished: &PathBuf) -> Result<(), DatabaseError> {
    if let Err(DatabaseError::DatabaseAlreadyOpen) = unfinished.open() {
        return Err(DatabaseError::DatabaseAlreadyOpen);
    }
    fs::remove_file(unfinished).or_else(|error| match error.kind() {
        ErrorKind::NotFound => Ok(()),
        _ => Err(error),
    })?;
    private_options().create_new(true).open(unfinished)?;
    Ok(())
}

/// Durably gives the finished backup its final name. Fails if a file with the name already exists.
fn publish(unfinished: &Path, destination: &Path) -> io::Result<()> {
    match fs::hard_link(unfinished, destination) {
        Ok(()) => fs::remove_file(unfinished)?,
        // Some file systems do not support hard links.
        Err(_) if fs::symlink_metadata(destination).is_err() => {
            fs::rename(unfinished, destination)?
        }
        Err(error) => return Err(error),
    }
    fsync_parent(destination).inspect_err(|_| drop(fs::remove_file(destination)))
}
